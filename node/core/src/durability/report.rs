//! The state of replicated data, as one node sees it.

use crate::exclusive::Change;
use orbweave_model::{Namespace, NodeId, WorkloadName};

/// The voters of one workload and the data that they hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupReport {
    /// The workload.
    pub workload: WorkloadName,
    /// Its namespace.
    pub namespace: Namespace,
    /// What the voters hold.
    pub kind: GroupKind,
    /// The workload is deleted, and its data is kept.
    pub is_deleted: bool,
    /// Identifies the current voter set. A [`VoterOrder`](super::VoterOrder) names it.
    pub set: Change,
    /// The current voters.
    pub voters: Vec<VoterReport>,
    /// Voters that are alive and have all data.
    pub copies: usize,
    /// The number of copies to aim for.
    pub wanted: usize,
    /// A summary of the above.
    pub health: Health,
    /// The change of voters in progress. It lasts until every live new voter has all data.
    pub change: Option<ChangeReport>,
    /// Why a missing copy is not being restored, or a drained voter not replaced.
    pub obstacle: Option<Obstacle>,
    /// Exact on a voter. Elsewhere, as the voters last published it.
    pub stores: Vec<StoreUsage>,
    /// Objects that the index lists and that no voter had when they were last copied.
    pub lost_objects: u64,
}

/// What voters hold.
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
    /// It has all copies.
    Healthy,
    /// All voters are ready, but there are fewer than three.
    Unreplicated,
    /// A voter is missing, and a quorum is ready.
    Degraded,
    /// No quorum is ready, so operations fail.
    Unavailable,
}

/// One voter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterReport {
    /// The node.
    pub node: NodeId,
    /// Its name, or the start of its id.
    pub name: String,
    /// Its zone, if known.
    pub zone: Option<String>,
    /// Its state.
    pub state: VoterState,
    /// It is drained.
    pub is_drained: bool,
    /// It runs a release that cannot take part in automatic replacement.
    pub is_too_old: bool,
}

/// The state of a voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VoterState {
    /// It is alive and has all data.
    Ready,
    /// It is alive and has copied this percentage of the data.
    Copying(u8),
    /// It is stopped, dead or cut off.
    Unreachable,
    /// Its key is revoked.
    Revoked,
}

/// A change of voters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeReport {
    /// The previous voters.
    pub from: Vec<NodeId>,
    /// The new voters.
    pub to: Vec<VoterReport>,
    /// The switch is decided. Until then the previous voters serve.
    pub is_decided: bool,
}

/// Why the voters stay as they are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// No other node can become a voter. Growing from one copy takes two.
    NoSpareNode,
    /// A voter is unreachable, and the delay before its replacement has not passed.
    WaitingForVoter,
    /// A voter is drained with its data kept in place.
    Maintenance,
    /// Too many voters run a release without automatic replacement.
    VotersTooOld,
    /// A majority of the voters is needed to choose new ones.
    NoQuorum,
    /// The history of changes is at its limit. The next deploy of the workload resets it.
    HistoryFull,
}

/// The size of one store or container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreUsage {
    /// Its name in the manifest.
    pub name: String,
    /// It is a container of objects.
    pub is_container: bool,
    /// Keys or objects.
    pub keys: u64,
    /// Bytes, as they count towards the limit.
    pub bytes: u64,
    /// The limit. None if the manifest no longer names the store.
    pub bytes_max: Option<u64>,
}

/// A reason not to stop a node now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Risk {
    /// The workload whose data is at risk.
    pub workload: WorkloadName,
    /// The risk.
    pub kind: RiskKind,
    /// Why waiting does not help. None while the mesh is resolving it.
    pub obstacle: Option<Obstacle>,
}

/// The consequence of stopping a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RiskKind {
    /// The node has the only reachable copy.
    OnlyCopy,
    /// The other voters are no quorum.
    Quorum,
    /// A quorum remains, but the node's copy is being moved to another node.
    Moving,
    /// No quorum is reachable from here, so the node may have become a voter unseen.
    Unknown,
}
