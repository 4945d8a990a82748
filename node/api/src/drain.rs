//! The risks of stopping a node: the response of `GET /v1/nodes/{id}/drain`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An assessment of whether a drained node can be stopped safely.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DrainView {
    /// The reasons not to stop the node now. Empty if it can be stopped.
    pub blockers: Vec<Blocker>,
    /// Side effects of stopping the node that are harmless enough not to block it: no data or quorum would be
    /// lost.
    pub notes: Vec<String>,
    /// Whether some of the `notes` may become obsolete within a few seconds. This is the case if the voters
    /// may not have seen a new node yet, or a component is still being copied.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_improve: bool,
    /// Whether a note names something that may exist only on the node's disk, such as keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_disk: bool,
}

/// A reason not to stop a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Blocker {
    /// A description of the risk.
    pub text: String,
    /// The action that the operator must take. `None` while the mesh is resolving the blocker itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fix: Option<String>,
}

impl Blocker {
    /// Creates a blocker that needs no operator action, because the mesh resolves it by itself.
    pub fn new_self_resolving(text: String) -> Self {
        Self { text, fix: None }
    }

    /// Creates a reason not to stop a node because it still holds `count` replicas.
    pub fn for_held_replicas(node: &str, count: usize) -> Self {
        Self::new_self_resolving(format!(
            "{node} still holds {count} replica{}",
            if count == 1 { "" } else { "s" }
        ))
    }
}

/// A node's current cordon record: the response of `GET /v1/nodes/{id}/cordon`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CordonView {
    /// Whether the node is open, cordoned or drained.
    pub service: crate::types::Service,
    /// The generation of the cordon record, or 0 if the node has no such record.
    pub generation: u64,
    /// The time at which the record was written, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// Whether the node was drained with the option to keep its copies of stored data, instead of moving them
    /// to other nodes.
    pub keeps_data: bool,
}
