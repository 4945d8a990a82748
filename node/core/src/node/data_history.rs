//! Queries for drivers that keep state derived from a store, such as the copies of a database.

use super::Node;
use super::mirrors::current_data_id;
use orbweave_model::uses::Uses;
use orbweave_model::{Wall, WorkloadName};
use std::sync::Arc;

/// One linear history of a workload's stores. Deleting, replacing or recovering them starts another.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DataHistory {
    /// The ID of the stores.
    pub data_id: Wall,
    recovery_count: u64,
}

/// A complete mirror on this node.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnMirror {
    /// The workload that owns the stores.
    pub workload: WorkloadName,
    /// The ID of the stores.
    pub data_id: Wall,
    /// The time up to which it is known to have all writes.
    pub as_of: Wall,
    /// The number of its keys, and their size in bytes.
    pub size: (u64, u64),
    /// The number of recoveries of its home that it has followed.
    pub recovery_count: u64,
}

#[doc(hidden)]
impl Node {
    /// Returns the history that operations on a workload's stores currently reach.
    pub fn data_history(&self, name: &WorkloadName) -> Option<DataHistory> {
        let data_id = current_data_id(self.catalogue.workloads().get(name)?)?;
        let recovery_count = self.store_voters(name).map_or(0, |voters| voters.forced_change_count());
        Some(DataHistory { data_id, recovery_count })
    }

    /// Like [`Node::uses_of`], but also for a deleted workload whose data is kept.
    pub fn uses_of_data(&self, name: &WorkloadName) -> Option<&Arc<Uses>> {
        self.catalogue.workloads().get(name).map(|desired| &desired.uses)
    }

    /// Returns the mirrors from which this node serves reads itself.
    pub fn serving_mirrors(&self) -> Vec<OwnMirror> {
        let serves = |name: &WorkloadName, id: Wall| {
            let current = self.catalogue.workloads().get(name).and_then(current_data_id);
            self.mirrors.serving_data_id(name, current) == Some(id)
                && (self.is_being_restored(name) || !self.reads_home_as_mirror(name))
        };
        let own = self.mirrors.statuses(self.ctx.wall_time()).filter(|(name, of)| serves(name, of.data_id));
        own.filter_map(|(name, of)| {
            let (data_id, size) = (of.data_id, (of.key_count, of.size_bytes));
            let recovery_count = self.mirrors.recovery_count(&(name.clone(), data_id));
            Some(OwnMirror { workload: name.clone(), data_id, as_of: of.as_of?, size, recovery_count })
        })
        .collect()
    }

    /// Returns whether a copy that was derived from a mirror may go: the mirror is gone, and its data was deleted
    /// or its home is in reach.
    pub fn may_discard_mirror_copy(&self, name: &WorkloadName, data_id: Wall) -> bool {
        let has_home = || {
            !self.is_being_restored(name)
                && self.has_caught_up()
                && self.voter_group_report(name).is_some_and(|group| group.available_copies > 0)
                && self
                    .home_zone(name)
                    .is_some_and(|home| home == self.zone() || self.state_for_jobs().is_zone_alive(&home))
        };
        !self.has_mirror(name, data_id) && (self.catalogue.is_data_deleted(name, data_id) || has_home())
    }
}
