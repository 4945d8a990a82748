//! The workloads whose replicas a node may move by itself.

use super::{Catalogue, DesiredWorkload};
use orbweave_model::WorkloadName;
use orbweave_scheduler::contract::Replace;

impl Catalogue {
    /// Returns whether a workload's replicas may move without an operator.
    pub fn may_move(&self, name: &WorkloadName, desired: &DesiredWorkload) -> bool {
        let contract = self.partition_contracts().get(name);
        !desired.is_on_each_node() && contract.is_none_or(|contract| contract.replace != Replace::Never)
    }

    /// Exclusive work cannot start beside its predecessor, and some contracts wait for a holder to return.
    pub fn is_handed_over_at_stop(&self, name: &WorkloadName) -> bool {
        let is_movable = |desired| self.may_move(name, desired) && desired.spec.exclusive.is_none();
        self.workloads().get(name).is_some_and(is_movable)
            && self.partition_contracts().get(name).is_none_or(|contract| !contract.waits_at_all())
    }
}
