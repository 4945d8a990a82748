//! Timer handling and probing.

use super::identity::SwimIdentity;
use super::peer::{PeerStatus, ProbeRound};
use super::wire::{DownNotice, Frame, Probe};
use super::{Event, Membership};
use foca::{State, Timer};
use orbweave_model::{Backoff, Mono, NodeId};
use rand::RngExt;
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

/// The delay after which a timer counts as having fired late, which indicates that the process is overloaded.
pub(super) const LATE_TIMER_THRESHOLD: Duration = Duration::from_millis(100);
/// Maximum value of this node's overload score, which rises with late timers and late responses. It limits
/// how far probe timeouts are lengthened.
const LOCAL_OVERLOAD_SCORE_MAX: u32 = 4;
/// Minimum interval at which this node notifies the same peer that the peer has been declared down.
const DOWN_NOTICE_INTERVAL: Duration = Duration::from_secs(1);

impl Membership {
    /// Fires all timers that are due. Obsolete timers have no effect. Pass in all received datagrams first,
    /// because an unread response looks like a failed probe.
    pub fn handle_timeout(&mut self, now: Mono) {
        if self.has_left {
            return;
        }
        self.advance_time(now);
        if self.next_timeout().is_some_and(|due| now.since(due) > LATE_TIMER_THRESHOLD) {
            self.local_overload_score = (self.local_overload_score + 1).min(LOCAL_OVERLOAD_SCORE_MAX);
        }
        self.expire_liveness_proofs();
        self.probe_peers_with_overdue_proofs();
        while let Some(&(at, node)) = self.peer_timers.first()
            && at <= self.now
        {
            self.peer_timers.remove(&(at, node));
            if let Some(peer) = self.peers.get_mut(&node) {
                peer.timer_due_at = None;
            }
            self.peers_needing_timer_update.push(node);
            self.handle_peer_timer(node);
            self.process_pending_actions_and_timers();
        }
        self.send_heartbeats();
        while let Some(entry) = self.swim_timers.first_entry()
            && entry.key().0 <= self.now
        {
            let timer = entry.remove();
            self.handle_swim_timer(timer);
            self.process_pending_actions_and_timers();
        }
        if self.next_down_peer_probe_at <= self.now {
            self.next_down_peer_probe_at = self.now + self.timing.down_probe_period;
            self.probe_next_down_peer();
        }
        self.expire_isolation_suspicion();
        self.process_pending_actions_and_timers();
    }

    /// Advances the clock to `now`. If `now` is far past the next timer, the process is assumed to have been
    /// frozen, and the gap is not counted as any peer being unresponsive.
    pub(super) fn advance_time(&mut self, now: Mono) {
        let gap = self.next_timeout().map(|due| now.since(due)).unwrap_or_default();
        self.set_now(now);
        if gap <= self.timing.late_wake {
            return;
        }
        self.isolation.pause_down_decisions_until(now + self.timing.thaw_grace, gap);
        self.next_down_peer_probe_at = now + self.timing.down_probe_period;
        // Move overdue timers forward, so that a datagram handled before they fire does not count the gap
        // again.
        self.watchers.iter_mut().for_each(|(_, due)| *due = now.max(*due));
        self.renew_liveness_proofs_after_freeze(gap);
        self.swim_timers = std::mem::take(&mut self.swim_timers)
            .into_iter()
            .map(|((at, n), timer)| ((at + gap, n), timer))
            .collect();
        let nodes: Vec<NodeId> = self.peers.keys().copied().collect();
        for node in nodes {
            let Some(peer) = self.peers.get_mut(&node) else { continue };
            peer.probe_round = None;
            // Keep this node's own verdict: it was broadcast, and must be retracted once the peer is seen.
            peer.unresponsive_reports.retain_only_from(self.local_id);
            peer.down_reports.clear();
            peer.next_probe_at = peer.next_probe_at.map(|at| at.max(now));
            self.peers_needing_timer_update.push(node);
            if peer.is_alive() {
                peer.unresponsive_since = None;
                self.start_probe_round(node);
            }
        }
        self.process_pending_actions_and_timers();
    }

    fn handle_peer_timer(&mut self, node: NodeId) {
        let now = self.now;
        let Some(peer) = self.peers.get_mut(&node) else { return };
        match (&peer.probe_round, peer.next_probe_at) {
            (Some(round), _) if round.deadline <= now => {
                let attempts = if peer.is_alive() && peer.unresponsive_since.is_none() {
                    usize::from(self.timing.watch_timing_for_rtt(peer.rtt).attempts)
                } else {
                    1
                };
                // If the timer fired late, the response may be waiting unread, so probe once more.
                let late =
                    now.since(round.deadline) > LATE_TIMER_THRESHOLD && round.sent_at.len() < attempts * 2;
                if round.sent_at.len() < attempts || late {
                    self.send_next_probe_of_round(node);
                } else {
                    self.handle_unanswered_probe_round(node);
                }
            }
            (None, Some(at)) if at <= now => match peer.status {
                PeerStatus::NotYetSeen => self.probe_not_yet_seen_peer(node),
                PeerStatus::Alive => self.start_probe_round(node),
                PeerStatus::Down | PeerStatus::Left => peer.next_probe_at = None,
            },
            _ => {}
        }
    }

    /// Probes a node that is not yet a member, and schedules the next attempt with backoff.
    pub(super) fn probe_not_yet_seen_peer(&mut self, node: NodeId) {
        let Some(peer) = self.peers.get(&node) else { return };
        let (backoff, announce, generation) =
            (peer.announce_backoff, peer.needs_announcements, peer.generation);
        let retry_at = self.now + backoff + self.random_jitter(backoff / 4);
        if announce {
            self.swim.announce(SwimIdentity { node, generation });
        }
        self.start_probe_round(node);
        let delays = Backoff { initial_delay: self.timing.announce_min, max_delay: self.timing.announce_max };
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.announce_backoff = delays.next_delay(backoff);
            // A response ends the round. A timeout is not treated as a failure.
            if let Some(round) = &mut peer.probe_round {
                round.deadline = retry_at;
            }
            peer.next_probe_at = Some(retry_at);
        }
        self.peers_needing_timer_update.push(node);
    }

    /// Starts a probe round for `node`, unless one is in progress.
    pub(super) fn start_probe_round(&mut self, node: NodeId) {
        let nonce = self.rng.random::<u32>();
        let Some(peer) = self.peers.get_mut(&node) else { return };
        if peer.probe_round.is_some() {
            return;
        }
        peer.next_probe_at = None;
        peer.probe_round =
            Some(Box::new(ProbeRound { first_nonce: nonce, sent_at: Vec::new(), deadline: self.now }));
        self.send_next_probe_of_round(node);
    }

    fn send_next_probe_of_round(&mut self, node: NodeId) {
        let (now, health_penalty) = (self.now, self.local_overload_score);
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let timeout = self.timing.watcher_probe_timeout(peer.rtt);
        let Some(round) = &mut peer.probe_round else { return };
        let nonce = round.first_nonce.wrapping_add(u32::try_from(round.sent_at.len()).unwrap_or_default());
        round.sent_at.push(now);
        round.deadline = now + timeout * (2 + health_penalty) / 2;
        self.peers_needing_timer_update.push(node);
        let probe = self.build_probe(node, nonce);
        self.send(node, Frame::Probe(probe).encode());
    }

    /// Sends a single probe regardless of the peer's status, without waiting for a response.
    pub(super) fn send_probe(&mut self, node: NodeId) {
        let nonce = self.rng.random::<u32>();
        let probe = self.build_probe(node, nonce);
        self.send(node, Frame::Probe(probe).encode());
    }

    /// Builds a probe or a response. Includes this node's load report if one is due for `to`.
    pub(super) fn build_probe(&mut self, to: NodeId, nonce: u32) -> Probe {
        let (now, version) = (self.now, self.load_report_version);
        let mut load = None;
        if !self.own_load_report.is_empty()
            && let Some(peer) = self.peers.get_mut(&to)
        {
            let due = peer.last_sent_load_report.as_deref().is_none_or(|&(sent_version, at)| {
                let interval =
                    if sent_version == version { self.timing.load_refresh } else { self.timing.load_spacing };
                now.since(at) >= interval
            });
            if due {
                peer.last_sent_load_report = Some(Box::new((version, now)));
                load = Some(self.own_load_report.clone());
            }
        }
        Probe { sender_generation: self.generation(), nonce, load_report: load }
    }

    fn handle_unanswered_probe_round(&mut self, node: NodeId) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let started_at = peer.probe_round.take().and_then(|round| round.sent_at.first().copied());
        if !peer.is_alive() {
            return;
        }
        peer.next_probe_at = Some(self.now + self.timing.watch_timing_for_rtt(peer.rtt).patience);
        if peer.last_seen < started_at {
            self.mark_missing(node);
        } else if !peer.is_watched {
            peer.next_probe_at = None;
        }
    }

    /// Probes the next down peer in round-robin order, in case a partition has healed.
    fn probe_next_down_peer(&mut self) {
        let after = self
            .last_probed_down_peer
            .and_then(|last| self.down_peers.range((Excluded(last), Unbounded)).next());
        self.last_probed_down_peer = after.or_else(|| self.down_peers.first()).copied();
        if let Some(node) = self.last_probed_down_peer {
            self.send_probe(node);
        }
    }

    /// Notifies `node` that this node considers its generation `down_generation` to be down.
    pub(super) fn send_down_notice(&mut self, node: NodeId, down_generation: u64) {
        let (now, generation) = (self.now, self.generation());
        let Some(peer) = self.peers.get_mut(&node) else { return };
        if peer.down_notice_sent_at.is_some_and(|at| now.since(at) < DOWN_NOTICE_INTERVAL) {
            return;
        }
        peer.down_notice_sent_at = Some(now);
        let known = Some(peer.generation.max(peer.highest_signed_generation))
            .filter(|known| *known > down_generation);
        self.send(
            node,
            Frame::DownNotice(DownNotice {
                sender_generation: generation,
                recipient_down_generation: down_generation,
                recipient_highest_generation: known,
            })
            .encode(),
        );
    }

    /// Updates the round-trip estimate and this node's overload score from a probe response. Returns whether
    /// the nonce matches an outstanding probe.
    pub(super) fn record_rtt_sample(&mut self, node: NodeId, nonce: u32) -> bool {
        let now = self.now;
        let Some(peer) = self.peers.get_mut(&node) else { return false };
        let pending_probe = peer.probe_round.as_ref().and_then(|round| round.find_probe(nonce));
        let Some((sent, is_latest)) = pending_probe else { return false };
        let sample = now.since(sent);
        peer.rtt = Some(peer.rtt.map_or(sample, |rtt| (rtt * 7 + sample) / 8));
        self.local_overload_score = if is_latest {
            self.local_overload_score.saturating_sub(1)
        } else {
            (self.local_overload_score + 1).min(LOCAL_OVERLOAD_SCORE_MAX)
        };
        true
    }

    /// Processes foca's outputs, replacing its timer durations with ones based on measured round-trip times.
    pub(super) fn process_swim_actions(&mut self) {
        if self.swim.has_pending_updates()
            && let Some(timer) = self.paused_gossip_timer.take()
        {
            self.set_swim_timer(self.timing.gossip_period, timer);
        }
        loop {
            let actions = self.swim.take_actions();
            if actions.outgoing_packets.is_empty()
                && actions.timers.is_empty()
                && actions.down_members.is_empty()
            {
                return;
            }
            for (to, bytes) in actions.outgoing_packets {
                if self.peers.contains_key(&to.node) {
                    self.send(to.node, Frame::Swim(&bytes).encode());
                }
            }
            for (after, timer) in actions.timers {
                let stretch = |duration: Duration, health_penalty: u32| duration * (2 + health_penalty) / 2;
                let rtt = |node: NodeId| self.peers.get(&node).and_then(|peer| peer.rtt);
                let after = match &timer {
                    Timer::SendIndirectProbe { probed_id, .. } => {
                        self.indirect_probe_delay = stretch(
                            self.timing.swim_probe_timeout(rtt(probed_id.node)),
                            self.local_overload_score,
                        );
                        self.indirect_probe_delay
                    }
                    // Leave time for the indirect probes, which take two round trips.
                    Timer::ProbeRandomMember(_) => self.timing.swim_period.max(self.indirect_probe_delay * 3),
                    Timer::ChangeSuspectToDown { member_id, incarnation, .. } => {
                        let wait =
                            self.timing.swim_suspicion.max(rtt(member_id.node).unwrap_or_default() * 8);
                        self.handle_swim_suspicion(*member_id, *incarnation);
                        stretch(wait, self.local_overload_score)
                    }
                    // Park the timer instead of waking up twice a second with nothing to gossip.
                    Timer::PeriodicGossip(_) if !self.swim.has_pending_updates() => {
                        self.paused_gossip_timer = Some(timer);
                        continue;
                    }
                    _ => after,
                };
                self.set_swim_timer(after, timer);
            }
            for id in actions.down_members {
                self.handle_swim_down(id);
            }
        }
    }

    fn set_swim_timer(&mut self, after: Duration, timer: Timer<SwimIdentity>) {
        self.swim_timer_sequence_number += 1;
        self.swim_timers.insert((self.now + after, self.swim_timer_sequence_number), timer);
    }

    fn handle_swim_suspicion(&mut self, id: SwimIdentity, incarnation: u16) {
        let Some(peer) = self.peers.get_mut(&id.node) else { return };
        if peer.is_alive() && peer.generation == id.generation {
            let is_new_suspect = !std::mem::replace(&mut peer.is_suspect_event_emitted, true);
            peer.suspected_incarnation = Some(incarnation);
            if is_new_suspect {
                self.emit_event(Event::Suspect { node: id.node });
            }
            self.start_probe_round(id.node);
        }
    }

    fn handle_swim_timer(&mut self, timer: Timer<SwimIdentity>) {
        if let Timer::ChangeSuspectToDown { member_id, .. } = &timer {
            let Some(peer) = self.peers.get(&member_id.node) else { return };
            if peer.suspected_incarnation.is_none() || peer.generation != member_id.generation {
                return; // The peer was seen since, or has a new generation.
            }
            let is_responsive = peer.unresponsive_since.is_none();
            // Members that left or were removed since the last check have raised the share of lost peers.
            self.update_isolation_suspicion();
            if is_responsive || self.are_down_decisions_paused() || self.is_seen_indirectly(member_id.node) {
                // Wait until this node's own probes have failed too, and until it stops suspecting that it is
                // isolated.
                self.start_probe_round(member_id.node);
                self.set_swim_timer(self.timing.swim_timeout_min * 2, timer);
                return;
            }
        }
        self.swim.handle_timer(timer);
    }

    /// Clears SWIM's suspicion of a peer that this node has seen.
    pub(super) fn refute_suspicion(&mut self, id: SwimIdentity, incarnation: u16) {
        self.swim.set_member_state(id, incarnation.saturating_add(1), State::Alive);
    }
}
