//! Reports on the state of replicated data, from one node's point of view.

use crate::exclusive::Change;
use crate::workload::WorkloadSpec;
use orbweave_model::{Namespace, NodeId, Wall, WorkloadName};
use orbweave_state::record::Record;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A report on one workload's voters and the data that they hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterGroupReport {
    /// The workload whose data the voters hold.
    pub workload: WorkloadName,
    /// The workload's namespace.
    pub namespace: Namespace,
    /// The kind of data that the voters hold.
    pub kind: VoterGroupKind,
    /// Whether the workload is deleted while its data is kept.
    pub is_deleted: bool,
    /// The ID of the current voter set. A [`VoterChangeRequest`](super::VoterChangeRequest) refers to this
    /// ID.
    pub voter_set_id: Change,
    /// The current voters.
    pub voters: Vec<VoterReport>,
    /// Number of voters that are alive and have all data.
    pub available_copies: usize,
    /// The target number of copies.
    pub target_copies: usize,
    /// The overall health of the workload's voter group.
    pub health: VoterGroupHealth,
    /// The change of voters that is in progress, if any. A change lasts until every live new voter has all
    /// the data.
    pub voter_change: Option<VoterChangeReport>,
    /// The reason why a missing copy is not being restored, or a drained voter is not being replaced.
    pub obstacle: Option<VoterChangeObstacle>,
    /// The size of each store. The sizes are exact if this node is a voter; otherwise they are the values
    /// that the voters last published.
    pub stores: Vec<StoreUsage>,
    /// Number of lost objects. An object is lost if a container's index lists it, but no voter had its
    /// contents when the data was last copied.
    pub lost_object_count: u64,
    /// Whether all voters would delete the data with the workload. Earlier releases keep that of exclusive work.
    pub can_delete_data: bool,
    /// Where the data belongs.
    pub home: VoterHome,
}

/// Where the data of a voter group belongs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VoterHome {
    /// The zones from which a missing voter of a store is replaced. Empty if that excludes no zone.
    pub zones: Vec<String>,
    /// The conditions on trusted labels that a voter must meet.
    pub trusted_labels: Vec<String>,
    /// The voters that are in the wrong zone, or lack a required trusted label.
    pub stray_voters: Vec<NodeId>,
    /// The voters that would bring the data home. Empty if there is no stray voter, or no node to take over.
    pub voters_at_home: Vec<NodeId>,
}

/// Describes the nodes that can become voters, in words that follow "add a node". Empty if any node can.
pub fn describe_suitable_nodes(zones: &[String], trusted_labels: &[String]) -> String {
    let zones = (!zones.is_empty()).then(|| format!(" to zone {}", zones.join(" or ")));
    let labels = (!trusted_labels.is_empty()).then(|| format!(" with {}", trusted_labels.join(", ")));
    labels.into_iter().chain(zones).collect()
}

/// One of several versions of a workload whose authors had not seen each other's.
#[derive(Debug, Clone)]
pub struct ConcurrentVersion {
    /// The signed record.
    pub record: Record,
    /// The specification in the record.
    pub spec: Arc<WorkloadSpec>,
    /// The number of nodes that were reachable when it was submitted, if known.
    pub reachable_nodes: Option<u32>,
}

/// Data that is kept read-only, because other data of the same workload is in use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetAsideReport {
    /// The workload that wrote the data.
    pub workload: WorkloadName,
    /// The ID of the data.
    pub created_at: Wall,
    /// The nodes that hold it, with their names.
    pub holders: BTreeMap<NodeId, String>,
    /// The names of those that this node cannot reach.
    pub unreachable_holders: Vec<String>,
    /// The number of nodes that held it, and have since been wiped or revoked.
    pub lost_copy_count: usize,
    /// Its stores and containers.
    pub stores: Vec<StoreUsage>,
}

/// The values of a workload's stores whose copies were found to differ under the same version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValueDamageReport {
    /// The workload that owns the stores.
    pub workload: WorkloadName,
    /// The keys that are not repaired yet.
    pub disputed_keys: Vec<String>,
    /// The number of repaired values, and the time of the last repair.
    pub repaired: Option<(u64, Wall)>,
}

/// The kind of data that a group of voters holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VoterGroupKind {
    /// Key-value stores and containers.
    Stores,
    /// The leases and data of exclusive work.
    ExclusiveWork,
}

/// The health of a workload's voter group. The variants are ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum VoterGroupHealth {
    /// All copies are available.
    Healthy,
    /// All voters are ready, but the group has fewer than three voters.
    Unreplicated,
    /// At least one voter is not ready, but the ready voters still form a quorum.
    Degraded,
    /// No quorum is ready, so operations fail.
    Unavailable,
}

/// The state of one voter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterReport {
    /// The voter's node ID.
    pub node: NodeId,
    /// The node's name, or a prefix of its ID.
    pub name: String,
    /// The node's zone, if known.
    pub zone: Option<String>,
    /// The voter's state.
    pub state: VoterState,
    /// The reason why a running voter is no copy, if it is not simply joining.
    pub problem: Option<VoterProblem>,
    /// Whether the node is drained.
    pub is_drained: bool,
    /// Whether the node runs an Orbweave release that is too old to take part in automatic voter replacement.
    pub runs_outdated_release: bool,
}

/// The reason why a running voter does not count as a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VoterProblem {
    /// Its disk is full or fails. Its state is [`VoterState::Unreachable`].
    CannotWrite,
    /// Its database was wiped, damaged or rolled back. Its state is [`VoterState::Copying`].
    LostState,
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

/// A report on a change of a workload's voters that is in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterChangeReport {
    /// The previous voters.
    pub previous_voters: Vec<NodeId>,
    /// The new voters.
    pub new_voters: Vec<VoterReport>,
    /// Whether the voters have agreed on the change. Until then, the previous voters remain in effect.
    pub is_decided: bool,
}

/// A reason why the voters cannot be changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VoterChangeObstacle {
    /// No other node can become a voter. Growing from one copy needs two spare nodes.
    NoSpareNode,
    /// A voter is unreachable, and the delay before its replacement has not passed.
    WaitingForVoter,
    /// A voter is drained with its data kept in place.
    VoterInMaintenance,
    /// Too many voters run an Orbweave release that does not support automatic voter replacement.
    VotersTooOld,
    /// No majority of the voters is reachable, which is needed to choose new ones.
    NoQuorum,
    /// The history of voter changes has reached its size limit. The next deployment of the workload resets
    /// the history.
    VoterHistoryFull,
    /// The data was set aside, and so is never moved.
    DataSetAside,
}

/// The size of one store or container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreUsage {
    /// The name of the store or container in the manifest.
    pub name: String,
    /// Whether this is a container of objects rather than a key-value store.
    pub is_container: bool,
    /// Number of keys or objects.
    pub key_count: u64,
    /// The size in bytes, as counted towards the size limit.
    pub size_bytes: u64,
    /// The size limit. `None` if the manifest no longer names the store.
    pub bytes_max: Option<u64>,
}

/// A risk to a workload's data or availability if a given node were stopped now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStopRisk {
    /// The workload whose data is at risk.
    pub workload: WorkloadName,
    /// The consequence of stopping the node.
    pub kind: NodeStopRiskKind,
    /// The obstacle that prevents the mesh from removing the risk automatically. `None` if the mesh is
    /// already removing the risk, so that waiting helps.
    pub obstacle: Option<VoterChangeObstacle>,
}

impl NodeStopRisk {
    /// Returns whether the risk is to data that was set aside, rather than to the data in use.
    pub fn is_of_set_aside_data(&self) -> bool {
        self.obstacle == Some(VoterChangeObstacle::DataSetAside)
    }
}

/// The consequence of stopping a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeStopRiskKind {
    /// The node has the only reachable copy.
    OnlyCopy,
    /// Without this node, the remaining voters would not form a quorum.
    QuorumLost,
    /// A quorum remains, but the node's copy is being moved to another node.
    CopyBeingMoved,
    /// The consequence is unknown. This node cannot reach a quorum, so it cannot determine whether it has
    /// become a voter.
    Unknown,
}
