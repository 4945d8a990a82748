//! What the admin API says of messages: the topics of a workload, and what waits on a node.

use crate::explanation::NodeRef;
use orbweave_model::WorkloadName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The topics that a workload may publish and subscribe to.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TopicsView {
    /// Where it may publish.
    #[serde(default)]
    pub publish: Vec<String>,
    /// Of what one of its replicas gets each message.
    #[serde(default)]
    pub subscribe: Vec<String>,
}

/// Messages that wait on the answering node for one workload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct QueueView {
    /// Which gets them; none where the node knows of no subscriber, or of not all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workload: Option<WorkloadName>,
    /// How many there are.
    pub messages: u64,
    /// Their bytes.
    pub bytes: u64,
    /// How long ago the oldest was published.
    pub oldest_ms: u64,
    /// Some of their topics.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub topics: Vec<String>,
    /// Where they go.
    pub way: WayView,
    /// The next node on their way, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<NodeRef>,
    /// When its next contact begins, by the clock of the answering node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contact_ms: Option<u64>,
}

/// Where messages go.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum WayView {
    /// To an instance on the answering node.
    Here,
    /// To the next node, which is in reach.
    Node,
    /// To the next node, at its next contact.
    Contact,
    /// Nowhere yet: nobody is in reach who could take them.
    Nowhere,
}
