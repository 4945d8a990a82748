//! The state of replicated data, as one node sees it.

use crate::exclusive::Change;
use orbweave_model::{Namespace, NodeId, WorkloadName};

/// The voters of one workload and the data that they hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupReport {
    /// The workload.
    pub workload: WorkloadName,
    /// The workload's namespace.
    pub namespace: Namespace,
    /// The kind of data that the voters hold.
    pub kind: GroupKind,
    /// Whether the workload is deleted while its data is kept.
    pub is_deleted: bool,
    /// The ID of the current voter set, to which a [`VoterOrder`](super::VoterOrder) refers.
    pub set: Change,
    /// The current voters.
    pub voters: Vec<VoterReport>,
    /// Number of voters that are alive and have all data.
    pub copies: usize,
    /// The target number of copies.
    pub wanted: usize,
    /// The overall health of the group.
    pub health: Health,
    /// The change of voters in progress. It lasts until every live new voter has all data.
    pub change: Option<ChangeReport>,
    /// The reason why a missing copy is not being restored, or a drained voter is not being replaced.
    pub obstacle: Option<Obstacle>,
    /// The size of each store. Exact on a voter; on other nodes, as the voters last published it.
    pub stores: Vec<StoreUsage>,
    /// Number of objects that the index lists but that no voter had when they were last copied.
    pub lost_objects: u64,
}

/// The kind of data that a group of voters holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupKind {
    /// Key-value stores and containers.
    Stores,
    /// The leases and data of exclusive work.
    Exclusive,
}

/// The health of a group, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// All copies are available.
    Healthy,
    /// All voters are ready, but there are fewer than three.
    Unreplicated,
    /// A voter is missing, and a quorum is ready.
    Degraded,
    /// No quorum is ready, so operations fail.
    Unavailable,
}

/// The state of one voter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterReport {
    /// The node.
    pub node: NodeId,
    /// The node's name, or a prefix of its ID.
    pub name: String,
    /// The node's zone, if known.
    pub zone: Option<String>,
    /// The voter's state.
    pub state: VoterState,
    /// Whether the node is drained.
    pub is_drained: bool,
    /// Whether the node runs a release that cannot take part in automatic replacement.
    pub is_too_old: bool,
}

/// The state of a voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VoterState {
    /// The voter is alive and has all data.
    Ready,
    /// The voter is alive and has copied this percentage of the data.
    Copying(u8),
    /// The voter is stopped, dead or cut off.
    Unreachable,
    /// The voter's key is revoked.
    Revoked,
}

/// A change of voters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeReport {
    /// The previous voters.
    pub from: Vec<NodeId>,
    /// The new voters.
    pub to: Vec<VoterReport>,
    /// Whether the switch is decided. Until then, the previous voters remain in effect.
    pub is_decided: bool,
}

/// A reason why the voters cannot be changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// No other node can become a voter. Growing from one copy needs two spare nodes.
    NoSpareNode,
    /// A voter is unreachable, and the delay before its replacement has not passed.
    WaitingForVoter,
    /// A voter is drained with its data kept in place.
    Maintenance,
    /// Too many voters run a release without automatic replacement.
    VotersTooOld,
    /// No majority of the voters is reachable, which is needed to choose new ones.
    NoQuorum,
    /// The history of changes is at its limit. The next deploy of the workload resets it.
    HistoryFull,
}

/// The size of one store or container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreUsage {
    /// The name in the manifest.
    pub name: String,
    /// Whether this is a container of objects rather than a key-value store.
    pub is_container: bool,
    /// Number of keys or objects.
    pub keys: u64,
    /// The size in bytes, as counted towards the limit.
    pub bytes: u64,
    /// The size limit. `None` if the manifest no longer names the store.
    pub bytes_max: Option<u64>,
}

/// A reason not to stop a node now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Risk {
    /// The workload whose data is at risk.
    pub workload: WorkloadName,
    /// The consequence of stopping the node.
    pub kind: RiskKind,
    /// The reason why waiting does not help. `None` while the mesh is resolving the risk.
    pub obstacle: Option<Obstacle>,
}

/// The consequence of stopping a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RiskKind {
    /// The node has the only reachable copy.
    OnlyCopy,
    /// The other voters do not form a quorum.
    Quorum,
    /// A quorum remains, but the node's copy is being moved to another node.
    Moving,
    /// No quorum is reachable from this node, so it is unknown whether the node has become a voter.
    Unknown,
}
