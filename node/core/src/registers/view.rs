//! The read-only view of the rest of the node that the shared stores use.

use crate::exclusive::Change;
use crate::protocol::store_copy::CopySourceVoterState;
use orbweave_model::{NodeId, Wall, WorkloadName};
use std::time::Duration;

/// A read-only snapshot of the node state that the registers need.
pub(crate) struct RegistersView<'a> {
    pub store_lookup: &'a dyn StoreLookup,
}

/// The voters of a workload's stores.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VoterSet {
    /// ID of this voter set.
    pub id: Change,
    pub nodes: Vec<NodeId>,
}

/// The limits that a manifest sets for a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StoreLimits {
    /// Maximum total size of keys and values, in bytes.
    pub total_bytes_max: u64,
    /// Time after which a value expires.
    pub value_ttl: Option<Duration>,
}

/// Queries about the voters and settings of workloads' stores.
pub(crate) trait StoreLookup {
    /// Returns the current voters of a workload's stores.
    fn voters(&self, workload: &WorkloadName) -> Option<VoterSet>;
    /// Returns the ID of the voter set in which this node currently votes for a workload's stores, if any.
    fn own_voter_set_id(&self, workload: &WorkloadName) -> Option<Change>;
    /// Returns whether a node may read and write shared stores.
    fn may_access_stores(&self, node: NodeId) -> bool;
    /// Returns the status with which this node serves the data of voter set `base` to the node `to`: its
    /// voter status, and whether it has that data. Returns `None` if this node must not serve the copy.
    fn copy_source_status(
        &self,
        workload: &WorkloadName,
        to: NodeId,
        base: Change,
    ) -> Option<(CopySourceVoterState, bool)>;
    /// Returns whether `node`, which runs an older release, may copy all of this node's store data for a
    /// workload.
    fn may_serve_copy_to_older_release(&self, workload: &WorkloadName, node: NodeId) -> bool;
    /// Returns the limits of a store, or `None` if the workload's manifest does not declare it.
    fn store_limits(&self, workload: &WorkloadName, store: &str) -> Option<StoreLimits>;
    /// Returns whether other voters have replaced this node for a workload's stores and have all the data.
    fn is_replaced_as_voter(&self, workload: &WorkloadName) -> bool;
    /// Returns the reachable nodes that have set aside the data created at `created_at`, or `None` if they are
    /// too few to have all its writes.
    fn set_aside_holders(&self, workload: &WorkloadName, created_at: Wall) -> Option<Vec<NodeId>>;
    fn store_creation_time(&self, workload: &WorkloadName) -> StoreCreation;
}

/// The creation time of a workload's stores, if they exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoreCreation {
    /// It is not known whether the stores exist, because the workload's specification may not have arrived
    /// yet.
    Unknown,
    Deleted,
    CreatedAt(Wall),
}
