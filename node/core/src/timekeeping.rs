//! Corrects this node's clock using the times that peers report, and handles the effects of a correction on
//! the node's records.

use crate::context::clock::{Clock, Verdict};
use crate::interface::{Event, EventKind};
use crate::links::Links;
use crate::node::Node;
use crate::placer::PLACEMENT_PAUSE_AFTER_FIRST_PEERS;
use crate::trouble::span_in_words;
use orbweave_model::{Branch, HlcClock, NodeId, Wall, WorkloadName, limit};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::CERTIFICATE_LIFE_MAX;
use std::time::Duration;

/// Time after a process pause during which the times reported by peers are ignored, because those messages
/// may have been queued throughout the pause.
const PEER_TIME_DISTRUST_PERIOD_AFTER_PAUSE: Duration = Duration::from_secs(2);

impl Node {
    /// Handles a wall-clock time reported by an authenticated peer.
    pub(crate) fn on_peer_time(&mut self, peer: NodeId, peer_time: Wall) {
        let resumed_at = self.partition_detector.observing_since();
        if resumed_at > self.ctx.started_at
            && self.ctx.now.mono < resumed_at + PEER_TIME_DISTRUST_PERIOD_AFTER_PAUSE
        {
            return;
        }
        let before = self.ctx.wall_time();
        self.ctx.clock.on_peer_time(peer, self.ctx.now, peer_time);
        self.handle_clock_jump(before);
        self.report_clock_status();
    }

    /// Believes the system clock even if it is earlier than this node's certificate or its persisted time. A
    /// majority of peers can still outvote it. Call it at startup.
    #[doc(hidden)]
    pub fn trust_system_clock(&mut self) {
        let before = self.ctx.wall_time();
        self.ctx.clock = Clock::new(before.min(self.ctx.now.wall));
        self.handle_clock_jump(before);
    }

    /// Handles a jump of the wall clock away from `expected`, caused by a correction from peers or by a
    /// change of this machine's clock.
    pub(crate) fn handle_clock_jump(&mut self, expected: Wall) {
        let (before, wall) = (expected, self.ctx.wall_time());
        if before > wall + limit::CLOCK_AHEAD_MAX {
            self.recover_from_fast_clock();
        } else if wall > before + limit::CLOCK_AHEAD_MAX {
            // Records dated by the slow clock have already expired for peers, so republish them.
            self.next_record_refresh_at = self.ctx.now.mono;
        }
        if before.0.abs_diff(wall.0) > limit::CLOCK_AHEAD_MAX.as_millis() as u64 {
            self.schedule_all_subsystems();
            // Expired items may be valid again, including this node's certificate.
            self.catalogue.workloads().keys().cloned().collect::<Vec<_>>().iter().for_each(|name| {
                self.with_catalogue(|catalogue, ctx, view| catalogue.resolve_effective_spec(ctx, view, name))
            });
            self.with_links(Links::redial_all);
        }
    }

    /// Emits an event if this machine's clock has started or stopped disagreeing with its peers' clocks, or
    /// the kind of disagreement has changed.
    pub(crate) fn report_clock_status(&mut self) {
        let Some(verdict) = self.ctx.clock.poll_verdict_change(self.ctx.now.mono) else { return };
        let text = match verdict {
            Verdict::Fine if self.ctx.clock.is_confirmed_by_peer(self.ctx.now.mono) => {
                "this machine's clock agrees with its peers' clocks".to_owned()
            }
            Verdict::Fine => "this machine's clock no longer differs from any peer's".to_owned(),
            Verdict::Off(ahead_ms) => {
                format!(
                    "this machine's clock is {} its peers' clocks; using the peers' time",
                    span_in_words(ahead_ms)
                )
            }
            Verdict::Disputed(peer, ahead_ms) => {
                self.placer.pause(self.ctx.now.mono, PLACEMENT_PAUSE_AFTER_FIRST_PEERS);
                let (span, peer) = (span_in_words(ahead_ms), self.name(peer));
                format!(
                    "this machine's clock is {span} that of {peer}, and no third node can confirm which is \
                     correct"
                )
            }
        };
        self.ctx.emit_event(Event::new(EventKind::Clock, text));
    }

    pub(crate) fn drop_expired_records(&mut self) {
        if !self.ctx.may_expire_records() {
            return;
        }
        let partition_max = self.authority.genesis().partition_max();
        let spared = self.partition_detector.expiry_exemption_predicate(self.ctx.wall_time(), partition_max);
        // A site that has been alone for longer than planned has no other way to recognise its nodes.
        let is_of_site = self.is_renewal_overdue() || self.was_admitted_by_site();
        let retention = if is_of_site { CERTIFICATE_LIFE_MAX } else { partition_max };
        for record in self.records.take_expired(&self.ctx, spared) {
            self.records.drop_expired(&mut self.ctx, &record, retention);
            self.unindex_record(record.id());
        }
    }

    /// Recovers after this node's clock was ahead. Republishes this node's future-dated records, because
    /// peers do not apply them yet, and restores records that expired prematurely.
    fn recover_from_fast_clock(&mut self) {
        Branch::ClockMovedBack.mark();
        let horizon = self.ctx.latest_plausible_timestamp();
        self.ctx.hlc = HlcClock::after(self.records.latest_timestamp_before(horizon).unwrap_or_default());
        for record in self.records.restore_prematurely_expired(&self.ctx) {
            self.index_record(&record);
        }
        let is_ahead =
            |record: &&Record| record.id().author == self.ctx.me.into() && record.hlc().wall > horizon;
        let ahead: Vec<Record> = self.records.store().iter().filter(is_ahead).cloned().collect();
        ahead.iter().for_each(|record| self.republish_with_current_time(record));
        self.publish_node_record();
        self.placer.pause(self.ctx.now.mono, PLACEMENT_PAUSE_AFTER_FIRST_PEERS);
        self.links.linked_local_peers().collect::<Vec<_>>().into_iter().for_each(|peer| self.sync_with(peer));
    }

    /// Republishes one of this node's future-dated records with the current time.
    pub(crate) fn republish_with_current_time(&mut self, record: &Record) {
        let key = &record.id().key;
        match (record.id().kind, key.parse::<WorkloadName>()) {
            (RecordKind::NODE, _) => self.publish_node_record(),
            (RecordKind::CLAIM, Ok(name)) => {
                self.replica_agent.schedule_claim_publication(&self.ctx, &name);
            }
            (RecordKind::VOTE, Ok(name)) => {
                self.with_leases(|leases, ctx, _| leases.publish_votes(ctx, &name, Vec::new()));
            }
            (kind, _) => self.publish_record(kind, key, record.body().to_vec(), Vec::new()),
        }
    }
}
