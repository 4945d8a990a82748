//! Replaces a schedule's coordinators with those that the planner wants, by a [handover](crate::schedule::handover).

use super::{Current, Schedule, ScheduleStatus, Schedules, SchedulesView, Statuses};
use crate::context::Context;
use crate::schedule::handover::{HANDOVERS_MAX, Handover, HandoverRecord, Version};
use crate::schedule::record::ticket_after_handovers;
use orbweave_model::{Hash, Mono, NodeId, Wall, WorkloadName, limit, wire};
use orbweave_state::record::RecordKind;
use orbweave_state::store::Store;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Time before and after a tick in which no handover is signed, so that one set of coordinators handles the tick.
const TICK_MARGIN: Duration = Duration::from_secs(5);
/// Upper limit of the size that one handover adds to a ticket.
const HANDOVER_BYTES_MAX: usize = 512;

impl Schedules {
    pub fn on_handovers_changed(&mut self, ctx: &Context, store: &Store, key: &str) {
        if let Some(current) = key.parse::<WorkloadName>().ok().and_then(|name| self.by_name.get_mut(&name)) {
            current.adopt_handovers(ctx, store);
        }
    }

    /// Returns the schedules that a node coordinates, each with all its coordinators.
    pub fn coordinated_by(&self, node: NodeId) -> impl Iterator<Item = (&WorkloadName, &[NodeId])> {
        let set = self.by_name.iter().filter(|(_, current)| current.calendar.is_some());
        set.map(|(name, current)| (name, &current.schedule.term.coordinators[..]))
            .filter(move |(_, nodes)| nodes.contains(&node))
    }

    /// Returns the schedules of a zone, each with its present and its wanted coordinators.
    pub fn coordinators_in(&self, zone: &str) -> impl Iterator<Item = (&WorkloadName, &[NodeId], &[NodeId])> {
        let of_zone =
            self.by_name.iter().filter(move |(_, of)| of.calendar.is_some() && of.schedule.term.zone == zone);
        of_zone.map(|(name, current)| {
            let present = &current.schedule.term.coordinators[..];
            (
                name,
                present,
                current.wanted_coordinators.as_deref().filter(|_| current.has_capacity()).unwrap_or(present),
            )
        })
    }

    pub fn set_wanted_coordinators(&mut self, mut wanted: BTreeMap<WorkloadName, Vec<NodeId>>) {
        self.by_name.iter_mut().for_each(|(name, current)| current.wanted_coordinators = wanted.remove(name));
    }
}

impl Current {
    pub(super) fn as_version(&self) -> Version {
        Version { hash: self.version, term: self.schedule.term.clone() }
    }

    /// Returns the records of handovers of the operator's present version, this node's first.
    fn handover_records(&self, ctx: &Context, store: &Store) -> Vec<(NodeId, Arc<HandoverRecord>)> {
        let decode =
            |body: &[u8]| wire::decode_open::<HandoverRecord>("handovers", body, limit::RECORD_BYTES_MAX);
        let records = store.rivals(RecordKind::SCHEDULE_HANDOVERS, self.schedule.name.as_str());
        let mut all: Vec<_> = records
            .filter_map(|record| Some((NodeId::from(record.id().author), record.read(decode).ok()?)))
            .collect();
        if !all.is_empty() {
            let signed_version = Hash::of(self.record.body());
            all.retain(|(_, record)| self.is_subject_of(record, signed_version));
            all.sort_by_key(|(author, _)| *author != ctx.me);
        }
        all
    }

    /// A site can have started one version more than once.
    fn is_subject_of(&self, record: &HandoverRecord, signed_version: Hash) -> bool {
        let is_same = |own: &Handover| record.chain.first().is_some_and(|theirs| theirs.site == own.site);
        record.signed_version == signed_version && self.start().is_none_or(is_same)
    }

    /// Follows the published handovers that continue the known ones.
    pub(super) fn adopt_handovers(&mut self, ctx: &Context, store: &Store) {
        let (records, verifier) = (self.handover_records(ctx, store), (ctx.mesh, &*ctx.signature_verifier));
        while self.handovers.len() < HANDOVERS_MAX {
            let (version, index) = (self.as_version(), self.handovers.len());
            let chained = records.iter().filter_map(|(_, record)| record.chain.get(index)).cloned();
            let mut candidates = chained.chain(self.merged_votes(&records, ctx));
            let Some(next) =
                candidates.find(|next| version.is_decided(next) && version.is_authentic(next, verifier))
            else {
                return;
            };
            let Version { hash, term } = version.followed_by(&next);
            self.handovers.push(next);
            (self.version, self.schedule) =
                (hash, Arc::new(Schedule { term, ..Schedule::clone(&self.schedule) }));
            (self.window, self.wanted_coordinators, self.next_blob_check_at) = (None, None, Mono(0));
            self.replaces_plan = true;
        }
    }

    /// Returns the handovers that coordinators have voted for, each with the signatures of all its voters.
    fn merged_votes(&self, records: &[(NodeId, Arc<HandoverRecord>)], ctx: &Context) -> Vec<Handover> {
        let (version, mut merged) = (self.as_version(), Vec::<Handover>::new());
        let votes = records.iter().filter(|(_, record)| record.chain.len() == self.handovers.len());
        let is_valid = |vote: &&Handover| {
            !vote.signatures.is_empty() && version.is_authentic(vote, (ctx.mesh, &*ctx.signature_verifier))
        };
        for vote in votes.filter_map(|(_, record)| record.vote.as_ref()).filter(is_valid) {
            match merged.iter_mut().find(|known| version.statement(known) == version.statement(vote)) {
                Some(known) => known.signatures.extend(&vote.signatures),
                None => merged.push(vote.clone()),
            }
        }
        merged
    }

    /// Returns whether the tickets of ticks have room for another handover.
    fn has_capacity(&self) -> bool {
        self.handovers.len() < HANDOVERS_MAX
            && ticket_after_handovers(&self.record, &self.handovers, Wall(u64::MAX)).len()
                + HANDOVER_BYTES_MAX
                <= limit::RECORD_BYTES_MAX
    }

    /// Publishes the handovers, so that they last as long as any coordinator does, and votes for the next one.
    pub(super) fn publish_handovers(
        &mut self,
        ctx: &mut Context,
        view: &SchedulesView<'_>,
        statuses: &Statuses,
        status: &ScheduleStatus,
    ) {
        let records = self.handover_records(ctx, view.store);
        let wants_change = self
            .wanted_coordinators
            .as_ref()
            .is_some_and(|wanted| *wanted != self.schedule.term.coordinators);
        if records.is_empty() && self.handovers.is_empty() && !wants_change {
            return;
        }
        let signed_version = Hash::of(self.record.body());
        let stored = records.iter().find(|(author, _)| *author == ctx.me).map(|(_, record)| &**record);
        let published =
            self.own_handovers.as_ref().filter(|own| self.is_subject_of(own, signed_version)).or(stored);
        // The earlier handovers are not all known yet.
        if published.is_some_and(|own| own.chain.len() > self.handovers.len()) {
            return;
        }
        let cast =
            published.filter(|own| own.chain.len() == self.handovers.len()).and_then(|own| own.vote.clone());
        let vote =
            cast.or_else(|| self.next_vote(ctx, view, (statuses, status), self.merged_votes(&records, ctx)));
        let record = HandoverRecord { signed_version, chain: self.handovers.clone(), vote };
        if published != Some(&record) && (record.vote.is_some() || !record.chain.is_empty()) {
            ctx.publish_record(
                RecordKind::SCHEDULE_HANDOVERS,
                self.schedule.name.as_str(),
                wire::encode(&record),
                Vec::new(),
            );
            self.own_handovers = Some(record);
        }
    }

    /// Returns the handover that this node signs now, if any. Only the first live coordinator proposes one, and the
    /// others follow it, so that votes are not split.
    fn next_vote(
        &self,
        ctx: &Context,
        view: &SchedulesView<'_>,
        (statuses, status): (&Statuses, &ScheduleStatus),
        proposals: Vec<Handover>,
    ) -> Option<Handover> {
        let (now, window, present) = (ctx.wall_time(), self.window?, &self.schedule.term.coordinators);
        let is_near = |tick: Wall| tick - TICK_MARGIN <= now && now <= tick + TICK_MARGIN;
        let is_ready = present.contains(&ctx.me)
            && status.has_blobs
            && view.has_caught_up
            && view.has_live_majority(ctx, present)
            && !window.latest.into_iter().chain(window.next).any(is_near)
            && self.has_capacity();
        let active_after = status.active_after.filter(|_| is_ready)?;
        let proposal = || {
            let wanted = self.wanted_coordinators.clone().filter(|wanted| wanted != present)?;
            let is_first = present.iter().find(|node| view.is_alive(ctx, **node)) == Some(&ctx.me);
            let starts_after =
                self.pending_tick(now, statuses).map_or(now, |tick| Wall(tick.0.saturating_sub(1)));
            is_first.then(|| Handover {
                coordinators: wanted,
                starts_after: starts_after.max(active_after),
                signatures: BTreeMap::new(),
                site: None,
            })
        };
        let mut next = proposals.into_iter().next().or_else(proposal)?;
        next.signatures = [(ctx.me, ctx.sign_statement(&self.as_version().statement(&next)))].into();
        let is_plausible = next.starts_after <= ctx.latest_plausible_timestamp();
        (is_plausible && view.has_live_majority(ctx, &next.coordinators)).then_some(next)
    }
}
