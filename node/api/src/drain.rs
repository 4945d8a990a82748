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
    /// Whether a note may stop applying within seconds, because the voters may not have seen a new node yet,
    /// or a component is being copied.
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
    /// Creates a blocker that the mesh resolves by itself.
    pub fn pending(text: String) -> Self {
        Self { text, fix: None }
    }

    /// Creates a blocker for the replicas that a node still holds.
    pub fn replicas(node: &str, count: usize) -> Self {
        Self::pending(format!("{node} still holds {count} replica{}", if count == 1 { "" } else { "s" }))
    }
}

/// A node's current cordon record: the response of `GET /v1/nodes/{id}/cordon`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CordonView {
    /// Whether the node is open, cordoned or drained.
    pub service: crate::types::Service,
    /// The record's generation; 0 if there is none.
    pub generation: u64,
    /// The time at which the record was written, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// Whether the node is drained with its copies of data kept in place.
    pub keeps_data: bool,
}
