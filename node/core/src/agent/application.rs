//! Applications: groups of workloads that are deployed, updated and rolled back together.
//!
//! Each workload is placed and rolled out independently. All workloads updated by one change of an
//! application carry the number of that change, and if the rollout of one fails, the others are rolled back
//! too. Every node reaches the same decision from the claims. A new workload has no previous revision, so its
//! failure does not roll back the others.

use super::Agent;
use crate::catalogue::Catalogue;
use crate::workload::WorkloadSpec;
use orbweave_model::{NodeId, WorkloadName};

/// Returns the other workloads that were updated together with `name`, in the same deployment of their
/// application.
fn sibling_workloads<'a>(
    catalogue: &'a Catalogue,
    name: &'a WorkloadName,
    spec: &'a WorkloadSpec,
) -> impl Iterator<Item = &'a WorkloadName> {
    let names =
        spec.part_of.iter().filter_map(|part| catalogue.workloads_by_application().get(&part.application));
    let same = |other: &WorkloadName| {
        catalogue.workloads().get(other).is_some_and(|desired| desired.spec.part_of == spec.part_of)
    };
    names.flatten().filter(move |other| *other != name && same(other))
}

impl Agent {
    /// Finds a workload that was updated in the same deployment of the application and whose rollout failed.
    /// Returns its name and the first node that reported the failure.
    pub(super) fn find_failed_sibling(
        &self,
        catalogue: &Catalogue,
        name: &WorkloadName,
        spec: &WorkloadSpec,
    ) -> Option<(WorkloadName, NodeId)> {
        let failed = |other: &WorkloadName| {
            let mark = catalogue.workloads().get(other)?.revision_mark();
            Some((other.clone(), self.rollouts.get(other)?.failure_reporter(mark)?))
        };
        sibling_workloads(catalogue, name, spec).find_map(failed)
    }

    /// Queues for evaluation the other workloads that were updated in the same deployment of the application.
    /// Called when a rollout fails.
    pub(super) fn queue_sibling_workloads(&mut self, catalogue: &Catalogue, name: &WorkloadName) {
        let Some(desired) = catalogue.workloads().get(name) else { return };
        self.pending_changes
            .workloads_to_evaluate
            .extend(sibling_workloads(catalogue, name, &desired.spec).cloned());
    }
}
