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

/// Returns the other workloads that were updated by the same change of an application.
fn changed_together<'a>(
    catalogue: &'a Catalogue,
    name: &'a WorkloadName,
    spec: &'a WorkloadSpec,
) -> impl Iterator<Item = &'a WorkloadName> {
    let names = spec.part_of.iter().filter_map(|part| catalogue.applications().get(&part.application));
    let same = |other: &WorkloadName| {
        catalogue.workloads().get(other).is_some_and(|desired| desired.spec.part_of == spec.part_of)
    };
    names.flatten().filter(move |other| *other != name && same(other))
}

impl Agent {
    /// Finds another workload of the same application change whose rollout failed. Returns it with the first
    /// holder that reported the failure.
    pub(super) fn find_failed_sibling(
        &self,
        catalogue: &Catalogue,
        name: &WorkloadName,
        spec: &WorkloadSpec,
    ) -> Option<(WorkloadName, NodeId)> {
        let failed = |other: &WorkloadName| {
            let mark = catalogue.workloads().get(other)?.mark();
            Some((other.clone(), self.rollouts.get(other)?.failed_on(mark)?))
        };
        changed_together(catalogue, name, spec).find_map(failed)
    }

    /// Schedules the other workloads of the same application change for evaluation. Called when a rollout
    /// fails.
    pub(super) fn touch_siblings(&mut self, catalogue: &Catalogue, name: &WorkloadName) {
        let Some(desired) = catalogue.workloads().get(name) else { return };
        self.changes.touched.extend(changed_together(catalogue, name, &desired.spec).cloned());
    }
}
