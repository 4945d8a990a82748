//! Admin API types for a replica and its lifecycle phase.

use orbweave_model::{InstanceId, NodeId, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The lifecycle phase of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum Phase {
    /// The slot has no known holder.
    Unplaced,
    /// The slot is claimed, but startup has not begun.
    Claimed,
    /// The component is being fetched.
    Fetching,
    /// The component is being compiled, or looked up in the compilation cache.
    Compiling,
    /// The component is being instantiated.
    Starting,
    /// The replica is serving requests.
    Running,
    /// The replica is finishing its pending requests, and accepts no new ones.
    Draining,
    /// The replica failed to start, or exited; `describe` shows the reason.
    Failed,
    /// The slot is assigned to another zone, and only that zone's nodes know its phase.
    Elsewhere,
}

/// One slot of a workload, and the node that holds it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct InstanceView {
    /// The workload that the slot belongs to.
    pub workload: WorkloadName,
    /// The slot number.
    pub slot: u32,
    /// The node that holds the slot; `None` while it is unplaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The name of the node that holds the slot, or the name of the zone to which the slot is assigned.
    #[serde(default)]
    pub node_name: String,
    /// The replica's phase.
    pub phase: Phase,
    /// Whether the slot is assigned to another zone that reports it as running.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub elsewhere_runs: bool,
    /// The epoch of the holder's claim on the slot.
    pub epoch: u64,
    /// Milliseconds that the replica has spent in its current phase, or 0 if unknown. For replicas on other
    /// nodes, the value is known only if the request specified `everywhere=true`.
    pub since_ms: u64,
    /// The generation of the specification that the replica runs, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
    /// The instance id, if the replica runs on the responding node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<InstanceId>,
    /// A short explanation of the replica's state, if one is needed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
}
