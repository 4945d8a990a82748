//! The placer. It [finds vacant slots](review) and schedules them, [evaluates candidates](candidates),
//! [offers](offers) the slots to them, and [rebalances](rebalancing) this node's slots to new members.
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

pub(crate) use rebalancing::FLAP_WINDOW;
pub(crate) use vacancies::Vacancy;

use crate::catalogue::{Catalogue, Desired};
use crate::context::Context;
use candidates::CandidateReport;
use orbweave_model::{Mono, NodeId, WorkloadName};
use rebalancing::Rebalancing;
use std::collections::BTreeMap;
use std::time::Duration;
use vacancies::Vacancies;

/// How long a node suspends placement when it first learns of other nodes, because its view of them is still
/// unreliable.
pub(crate) const SETTLE_TIME: Duration = Duration::from_secs(4);
/// How long a node that knows no other node suspends placement.
const SETTLE_TIME_ALONE: Duration = Duration::from_secs(1);
/// How long a node suspends placement after its peers declared it down.
pub(crate) const SETTLE_TIME_AFTER_DECLARED_DOWN: Duration = Duration::from_secs(2);

/// This node's placement state: vacant slots, pending offers and rebalancing.
#[derive(Debug)]
pub(crate) struct Placer {
    /// Whether this node knows enough about its peers to place slots.
    is_settled: bool,
    /// Earliest time at which placement may start.
    settles_at: Mono,
    vacancies: Vacancies,
    /// The resources and load that each candidate reported in its last response.
    candidate_reports: BTreeMap<NodeId, CandidateReport>,
    /// Number of offers made since the process started. Used to assign offer IDs.
    offer_count: u64,
    rebalancing: Rebalancing,
}

impl Placer {
    pub fn new(now: Mono) -> Self {
        Self {
            is_settled: false,
            settles_at: now + SETTLE_TIME_ALONE,
            vacancies: Vacancies::default(),
            candidate_reports: BTreeMap::new(),
            offer_count: 0,
            rebalancing: Rebalancing::default(),
        }
    }

    /// Returns the time of the next scheduled action.
    pub fn next_due(&self) -> Option<Mono> {
        let settles = (!self.is_settled).then_some(self.settles_at);
        [settles, self.vacancies.next_due(), self.rebalancing.next_due()].into_iter().flatten().min()
    }

    /// Returns whether this node knows its zone well enough to place slots.
    pub fn is_settled(&self) -> bool {
        self.is_settled
    }

    /// Suspends placement for at least `time`.
    pub fn pause(&mut self, now: Mono, time: Duration) {
        self.settles_at = self.settles_at.max(now + time);
        self.is_settled = false;
        // Placer ranks are meaningless while the membership is incomplete.
        self.vacancies.clear();
    }

    /// Resumes placement if the pause has elapsed. Returns `true` if this call resumed it, in which case
    /// every workload must be evaluated.
    pub fn settle(&mut self, ctx: &Context) -> bool {
        let now = ctx.now.mono;
        if self.is_settled || now < self.settles_at {
            return false;
        }
        if ctx.clock.is_disputed(now) {
            // While clocks disagree, two nodes may each consider the other down. Wait, so that neither
            // duplicates the other's replicas.
            self.settles_at = now + SETTLE_TIME_ALONE;
            return false;
        }
        self.is_settled = true;
        true
    }

    /// Returns the vacancy of the batch that contains `slot`, if the batch has vacant slots.
    pub fn vacancy(&self, catalogue: &Catalogue, name: &WorkloadName, slot: u32) -> Option<&Vacancy> {
        let batch_size = catalogue.workloads().get(name).map(Desired::batch_size)?;
        self.vacancies.get(&(name.clone(), slot - slot % batch_size))
    }

    /// Returns the number of batches that have vacant slots.
    pub fn vacancy_count(&self) -> usize {
        self.vacancies.len()
    }

    /// Returns the number of candidates that responded recently.
    pub fn candidate_report_count(&self) -> usize {
        self.candidate_reports.len()
    }

    /// Returns the workloads that have vacant slots, once per batch.
    pub fn vacant_workloads(&self) -> impl Iterator<Item = &WorkloadName> {
        self.vacancies.iter().map(|((name, _), _)| name)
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
