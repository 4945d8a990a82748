//! The reconcile queue, which schedules the evaluation of workloads. A workload is evaluated when one of its
//! inputs changes, and at least every five minutes in case a change was missed. The work done while idle
//! therefore does not grow with the mesh.

use crate::catalogue::{Catalogue, DesiredWorkload};
use orbweave_model::{Mono, NodeId, WorkloadName};
use orbweave_scheduler::lots;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

/// Interval between two steps of the periodic re-evaluation of all workloads (the sweep). Each step covers
/// one chunk of the workloads.
const REEVALUATION_CHUNK_INTERVAL: Duration = Duration::from_secs(10);
/// Number of chunks into which the periodic re-evaluation of all workloads (the sweep) is divided.
const REEVALUATION_CHUNK_COUNT: usize = 30;
/// Minimum interval between two evaluations of a large workload, because many of its claims change together.
const LARGE_WORKLOAD_EVALUATION_INTERVAL: Duration = Duration::from_millis(100);

/// The queue of workloads that need to be evaluated.
#[derive(Debug)]
pub(crate) struct ReconcileQueue {
    queued_workloads: BTreeSet<WorkloadName>,
    /// Time of the last evaluation of each large workload.
    last_evaluated_at: BTreeMap<WorkloadName, Mono>,
    /// Large workloads whose evaluation is postponed, with their due times.
    postponed_until_by_workload: BTreeMap<WorkloadName, Mono>,
    /// The last workload that the periodic sweep enqueued. The next chunk starts after it.
    last_swept_workload: Option<WorkloadName>,
    next_sweep_at: Mono,
}

impl ReconcileQueue {
    pub fn new(now: Mono) -> Self {
        Self {
            queued_workloads: BTreeSet::new(),
            last_evaluated_at: BTreeMap::new(),
            postponed_until_by_workload: BTreeMap::new(),
            last_swept_workload: None,
            next_sweep_at: now,
        }
    }

    pub fn enqueue(&mut self, name: WorkloadName) {
        self.queued_workloads.insert(name);
    }

    pub fn enqueue_many(&mut self, names: impl IntoIterator<Item = WorkloadName>) {
        self.queued_workloads.extend(names);
    }

    /// Enqueues all workloads in which `node` claims slots. Called when the validity of that node's claims
    /// may have changed.
    pub fn enqueue_workloads_claimed_by(&mut self, catalogue: &Catalogue, node: NodeId) {
        self.queued_workloads.extend(catalogue.workloads_claimed_by(node).iter().cloned());
    }

    /// Enqueues the workloads that run one replica per node. Called when a node may have become eligible for
    /// work.
    pub fn enqueue_per_node_workloads(&mut self, catalogue: &Catalogue) {
        let is_on_each = |name: &&WorkloadName| {
            catalogue.workloads().get(*name).is_some_and(DesiredWorkload::is_on_each_node)
        };
        self.queued_workloads
            .extend(catalogue.workloads_with_colocation_rules().iter().filter(is_on_each).cloned());
    }

    /// Returns whether the queue is empty, ignoring postponed workloads.
    pub fn is_empty(&self) -> bool {
        self.queued_workloads.is_empty()
    }

    /// Returns the time at which the first postponed workload is due.
    pub fn next_due(&self) -> Option<Mono> {
        self.postponed_until_by_workload.values().copied().min()
    }

    /// Returns the time until which the evaluation of a workload is postponed.
    pub fn postponed_until(&self, name: &WorkloadName) -> Option<Mono> {
        self.postponed_until_by_workload.get(name).copied()
    }

    /// Removes the queue's state for a workload whose specification no longer exists.
    pub fn remove_workload(&mut self, name: &WorkloadName) {
        self.last_evaluated_at.remove(name);
    }

    /// Removes and returns the workloads to evaluate, sorted by name. A large workload that was evaluated too
    /// recently is postponed.
    pub fn take_due(&mut self, now: Mono, catalogue: &Catalogue) -> Vec<WorkloadName> {
        for (name, _) in self.postponed_until_by_workload.extract_if(.., |_, at| *at <= now) {
            self.queued_workloads.insert(name);
        }
        let is_large = |name: &WorkloadName| {
            catalogue.workloads().get(name).is_some_and(|desired| lots::size(desired.spec.replicas) > 1)
        };
        let mut due = Vec::new();
        for name in std::mem::take(&mut self.queued_workloads) {
            if is_large(&name) {
                let next = self
                    .last_evaluated_at
                    .get(&name)
                    .map_or(now, |last| *last + LARGE_WORKLOAD_EVALUATION_INTERVAL);
                if next > now {
                    self.postponed_until_by_workload.insert(name, next);
                    continue;
                }
                self.last_evaluated_at.insert(name.clone(), now);
            }
            due.push(name);
        }
        due
    }

    /// Enqueues the next chunk of the periodic sweep, which re-evaluates all workloads, if that chunk is due.
    pub fn enqueue_periodic_chunk_if_due(&mut self, now: Mono, catalogue: &Catalogue) {
        if now < self.next_sweep_at {
            return;
        }
        self.next_sweep_at = now + REEVALUATION_CHUNK_INTERVAL;
        let chunk_size = catalogue.workloads().len().div_ceil(REEVALUATION_CHUNK_COUNT);
        let after = self.last_swept_workload.take();
        let from = after.as_ref().map_or(Unbounded, Excluded);
        let names = catalogue.workloads().range::<WorkloadName, _>((from, Unbounded)).map(|(name, _)| name);
        let names: Vec<WorkloadName> = names.take(chunk_size).cloned().collect();
        // After the last workload, the cursor resets and the next sweep starts.
        self.last_swept_workload = names.last().cloned();
        self.queued_workloads.extend(names);
    }
}

#[cfg(test)]
mod tests;
