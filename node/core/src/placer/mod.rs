//! Places replicas on nodes. The placer [finds vacant slots](review) and schedules them, [evaluates
//! candidates](candidates), [offers](offers) the slots to the candidates, and [rebalances](rebalancing) this
//! node's slots to new members.
//!
//! Methods that make a decision read the rest of the node through a [view](view) and have no side effects.
//! Methods that mutate the placer take such a decision and the [`Context`]. Each decision can therefore be
//! tested in isolation.

mod candidates;
mod distances;
mod offers;
mod rebalancing;
mod review;
mod vacancies;
pub(crate) mod view;

pub(crate) use rebalancing::MEMBER_FLAP_WINDOW;
pub(crate) use vacancies::Vacancy;

use crate::catalogue::{Catalogue, DesiredWorkload};
use crate::context::Context;
use candidates::CandidateReport;
use orbweave_model::{Mono, NodeId, WorkloadName};
use rebalancing::RebalanceState;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use vacancies::Vacancies;

/// How long a node suspends placement when it first learns of other nodes, because its view of them is still
/// unreliable.
pub(crate) const PLACEMENT_PAUSE_AFTER_FIRST_PEERS: Duration = Duration::from_secs(4);
/// How long a node that knows no other node suspends placement.
const PLACEMENT_PAUSE_WHEN_ALONE: Duration = Duration::from_secs(1);
/// How long a node suspends placement after its peers declared it down.
pub(crate) const PLACEMENT_PAUSE_AFTER_DECLARED_DOWN: Duration = Duration::from_secs(2);

/// This node's placement state: vacant slots, pending offers and rebalancing.
#[derive(Debug)]
pub(crate) struct Placer {
    /// Whether this node knows enough about its peers to place slots.
    is_ready_to_place: bool,
    /// Earliest time at which placement may start.
    paused_until: Mono,
    /// New members that this node has not seen yet, each with the time until which its slots are left to it.
    awaited_members: BTreeMap<NodeId, Mono>,
    /// The times at which members that joined recently may resume placement, in ascending order.
    member_pause_ends: VecDeque<Mono>,
    vacancies: Vacancies,
    /// The resources and load that each candidate reported in its last response.
    candidate_reports: BTreeMap<NodeId, CandidateReport>,
    /// Number of offers made since the process started. Used to assign offer IDs.
    total_offers_made: u64,
    rebalance_state: RebalanceState,
}

impl Placer {
    pub fn new(now: Mono) -> Self {
        Self {
            is_ready_to_place: false,
            paused_until: now + PLACEMENT_PAUSE_WHEN_ALONE,
            awaited_members: BTreeMap::new(),
            member_pause_ends: VecDeque::new(),
            vacancies: Vacancies::default(),
            candidate_reports: BTreeMap::new(),
            total_offers_made: 0,
            rebalance_state: RebalanceState::default(),
        }
    }

    /// Returns the time at which the placer must next run, if it has any work scheduled.
    pub fn next_due(&self) -> Option<Mono> {
        let settles = (!self.is_ready_to_place).then_some(self.paused_until);
        [settles, self.vacancies.next_due(), self.rebalance_state.next_due()].into_iter().flatten().min()
    }

    /// Returns whether this node knows its zone well enough to place slots.
    pub fn is_ready_to_place(&self) -> bool {
        self.is_ready_to_place
    }

    /// Suspends placement for at least `time`.
    pub fn pause(&mut self, now: Mono, time: Duration) {
        self.paused_until = self.paused_until.max(now + time);
        self.is_ready_to_place = false;
        // Placer ranks are meaningless while the membership is incomplete.
        self.vacancies.clear();
    }

    /// Leaves a new member's slots to it for a moment, because its claims may arrive before it can be reached.
    pub fn await_member(&mut self, now: Mono, node: NodeId) {
        self.awaited_members.insert(node, now + PLACEMENT_PAUSE_AFTER_FIRST_PEERS);
    }

    /// Records that a member has joined, and may therefore suspend its own placement for a while.
    pub fn expect_member_pause(&mut self, now: Mono) {
        while self.member_pause_ends.pop_front_if(|end| *end <= now).is_some() {}
        self.member_pause_ends.push_back(now + PLACEMENT_PAUSE_AFTER_FIRST_PEERS);
    }

    pub fn is_awaiting_member(&self, node: NodeId) -> bool {
        self.awaited_members.contains_key(&node)
    }

    pub fn stop_awaiting_member(&mut self, node: NodeId) {
        self.awaited_members.remove(&node);
    }

    /// Stops waiting for the members that were not seen in time, and returns them.
    pub fn take_overdue_members(&mut self, now: Mono) -> Vec<NodeId> {
        self.awaited_members.extract_if(.., |_, until| *until <= now).map(|(node, _)| node).collect()
    }

    /// Resumes placement if the pause has elapsed. Returns `true` if this call resumed it, in which case
    /// every workload must be evaluated.
    pub fn resume_if_due(&mut self, ctx: &Context) -> bool {
        let now = ctx.now.mono;
        if self.is_ready_to_place || now < self.paused_until {
            return false;
        }
        if ctx.clock.is_disputed(now) {
            // While clocks disagree, two nodes may each consider the other down. Wait, so that neither
            // duplicates the other's replicas.
            self.paused_until = now + PLACEMENT_PAUSE_WHEN_ALONE;
            return false;
        }
        self.is_ready_to_place = true;
        true
    }

    /// Returns the placement state of the slot batch (a group of consecutive slots that are placed together)
    /// that contains `slot`, if that batch has vacant slots.
    pub fn vacancy(&self, catalogue: &Catalogue, name: &WorkloadName, slot: u32) -> Option<&Vacancy> {
        let batch_size = catalogue.workloads().get(name).map(DesiredWorkload::placement_batch_size)?;
        self.vacancies.get(&(name.clone(), slot - slot % batch_size))
    }

    /// Returns the number of slot batches (groups of consecutive slots that are placed together) that have
    /// vacant slots.
    pub fn vacant_batch_count(&self) -> usize {
        self.vacancies.len()
    }

    /// Returns the number of candidate nodes that recently responded to an offer.
    pub fn candidate_report_count(&self) -> usize {
        self.candidate_reports.len()
    }

    /// Returns the workloads that have vacant slots. A workload appears once for each of its slot batches
    /// with a vacancy.
    pub fn workloads_with_vacant_slots(&self) -> impl Iterator<Item = &WorkloadName> {
        self.vacancies.iter().map(|((name, _), _)| name)
    }

    /// Cancels the backoff of the selected workloads' vacant slots, unless an offer is pending, and forgets
    /// that `node` refused them.
    ///
    /// The wait for higher-ranked placers still applies. Without it, several nodes would offer the same slots
    /// to different candidates, and each candidate would start a replica.
    pub fn reset_backoff(&mut self, now: Mono, node: NodeId, is_selected: impl Fn(&WorkloadName) -> bool) {
        let selected = self
            .vacancies
            .iter()
            .filter(|((name, _), vacancy)| vacancy.pending_offer.is_none() && is_selected(name));
        for batch in selected.map(|(batch, _)| batch.clone()).collect::<Vec<_>>() {
            self.vacancies.update(&batch, |vacancy| {
                vacancy.refusals_by_node.remove(&node);
                vacancy.last_refuser_with_outdated_records = None;
                (vacancy.next_attempt_at, vacancy.attempt_count) = (now.max(vacancy.rank_delay_ends_at), 0);
            });
        }
    }

    /// Returns the workloads whose vacant slots were recently offered to `node`.
    pub fn workloads_offered_to(&self, node: NodeId) -> impl Iterator<Item = &WorkloadName> {
        self.vacancies
            .iter()
            .filter(move |(_, vacancy)| vacancy.was_offered_to(node))
            .map(|((name, _), _)| name)
    }
}

#[cfg(test)]
mod tests;
