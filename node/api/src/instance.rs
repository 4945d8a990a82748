//! A replica and its phase.

use orbweave_model::{InstanceId, NodeId, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How far an instance is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum Phase {
    /// The slot has no holder that this node knows.
    Unplaced,
    /// Claimed; nothing has begun.
    Claimed,
    /// The component is on its way.
    Fetching,
    /// The component is being compiled, or its compiled form looked up.
    Compiling,
    /// The instance is being made.
    Starting,
    /// It answers.
    Running,
    /// It finishes what it has and takes no more.
    Draining,
    /// It could not start, or ended; `describe` says why.
    Failed,
    /// Another zone keeps the slot, and its nodes know how far it is.
    Elsewhere,
}

/// One slot of one workload and who holds it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct InstanceView {
    /// The workload.
    pub workload: WorkloadName,
    /// The slot.
    pub slot: u32,
    /// The holder; none while unplaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The holder's name, or the zone that keeps the slot.
    #[serde(default)]
    pub node_name: String,
    /// How far it is.
    pub phase: Phase,
    /// Whether it runs in the other zone that keeps it, as that zone says.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub elsewhere_runs: bool,
    /// The epoch of the claim.
    pub epoch: u64,
    /// How long it has been in this phase; 0 where that is not known here. Of what other nodes hold it is
    /// known where these were asked, with `everywhere=true`.
    pub since_ms: u64,
    /// The generation of the specification that it runs, as far as is known here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
    /// The instance, where it is this node's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<InstanceId>,
    /// Why it is as it is, in a few words, where that is not plain.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
}
