//! Node events, which are streamed one per line to operators, `deploy --wait` and tests.

use orbweave_model::{InstanceId, NodeId, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[allow(deprecated)]
pub use crate::compat::{Event, EventKind};
pub use orbweave_model::EventKind as NodeEventKind;

/// An observation, decision or action of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "Event")]
#[non_exhaustive]
pub struct NodeEvent {
    /// The time of the event on the node's wall clock, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The node that reported the event.
    pub node: NodeId,
    /// The kind of event.
    pub kind: NodeEventKind,
    /// The workload that the event concerns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workload: Option<WorkloadName>,
    /// The slot that the event concerns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot: Option<u32>,
    /// The epoch of the claim that the event concerns. Epochs order the competing claims on a replica slot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// The instance that the event concerns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<InstanceId>,
    /// Another node that the event concerns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub about: Option<NodeId>,
    /// The duration of the operation in milliseconds, if applicable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub took_ms: Option<u64>,
    /// A human-readable description of the event.
    pub text: String,
    /// The cause of the event, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
}

impl NodeEvent {
    /// Creates an event with all optional fields unset.
    pub fn new(at_ms: u64, node: NodeId, kind: NodeEventKind, text: impl Into<String>) -> Self {
        Self {
            at_ms,
            node,
            kind,
            workload: None,
            slot: None,
            epoch: None,
            instance: None,
            about: None,
            took_ms: None,
            text: text.into(),
            cause: None,
        }
    }
}
