//! The risks of stopping a node: the response of `GET /v1/nodes/{id}/drain`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Whether a drained node can be stopped.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DrainView {
    /// The reasons not to stop the node now. Empty if it can be stopped.
    pub blockers: Vec<Blocker>,
    /// Consequences of stopping the node that lose neither data nor a quorum.
    pub notes: Vec<String>,
    /// Whether some of the `notes` may no longer apply in a few seconds, because the voters may not have seen
    /// a new node yet, or a component is still being copied.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_improve: bool,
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
    pub fn self_resolving(text: String) -> Self {
        Self { text, fix: None }
    }

    /// Creates a blocker for the replicas that a node still holds.
    pub fn for_held_replicas(node: &str, count: usize) -> Self {
        Self::self_resolving(format!(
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
    /// Whether the node is drained with its copies of data kept in place.
    pub keeps_data: bool,
}
