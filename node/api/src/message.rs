//! Admin API types for messaging: a workload's topics, and the queues on a node.

use crate::explanation::NodeRef;
use orbweave_model::WorkloadName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The topics that a workload may publish and subscribe to.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TopicsView {
    /// The topics that the workload may publish to.
    #[serde(default)]
    pub publish: Vec<String>,
    /// The topics that the workload subscribes to. Each message is delivered to one of its replicas.
    #[serde(default)]
    pub subscribe: Vec<String>,
}

/// The messages queued on the responding node for one workload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct QueueView {
    /// The workload to which the messages are addressed. `None` if the responding node does not know all
    /// subscribers of their topic, or knows none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workload: Option<WorkloadName>,
    /// Number of queued messages.
    pub messages: u64,
    /// Total size of the messages in bytes.
    pub bytes: u64,
    /// Milliseconds since the oldest message was published.
    pub oldest_ms: u64,
    /// A sample of the messages' topics.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub topics: Vec<String>,
    /// The kind of next hop to which the queued messages will be sent.
    pub way: WayView,
    /// The next node on the messages' route, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<NodeRef>,
    /// The start of the next scheduled contact with the next-hop node (`next`), in milliseconds on the
    /// responding node's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contact_ms: Option<u64>,
}

/// The next hop of queued messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum WayView {
    /// The messages go to a replica on the responding node.
    Here,
    /// The messages go to another node, which is currently reachable.
    Node,
    /// The messages go to a node on scheduled links, during its next contact.
    Contact,
    /// The messages have no next hop yet, because no node that could accept them is reachable.
    Nowhere,
}
