//! The read-only view that leases have of the rest of the node.

use crate::voting::Votes;
use orbweave_model::{Mono, NodeId, Wall, WorkloadName};

/// The current state of the rest of the node, as needed by leases.
pub(crate) struct LeasesView<'a> {
    /// The generation of this incarnation of the node.
    pub node_generation: u64,
    pub is_leaving: bool,
    /// Start of the period in which this node has continuously observed which members are alive.
    pub liveness_observed_since: Mono,
    pub queries: &'a dyn LeaseQueries,
}

/// Queries that leases make of the rest of the node. They are computed on demand because they are rarely
/// needed.
pub(crate) trait LeaseQueries {
    fn is_alive(&self, node: NodeId) -> bool;
    /// Returns whether this node suspects that it is isolated from its zone, and so does not trust its own
    /// view of which members are alive.
    fn is_isolation_suspected(&self) -> bool;
    /// Returns the votes of each voter of a workload, from the vote records.
    fn votes_of(&self, name: &WorkloadName) -> Vec<(NodeId, Votes)>;
    /// Returns when a voter last sealed, if its vote record says so.
    fn last_seal_time(&self, name: &WorkloadName, voter: NodeId) -> Option<Wall>;
    /// Returns whether another live node is eligible to run a workload.
    fn can_run_elsewhere(&self, name: &WorkloadName) -> bool;
}
