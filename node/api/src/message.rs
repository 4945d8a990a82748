//! Admin API types for messaging: a workload's topics, and the queues on a node.

use crate::explanation::NodeRef;
use orbweave_model::{Hash, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The topics that a workload may publish and subscribe to.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TopicsView {
    /// The topics that the workload may publish to.
    #[serde(default)]
    pub publish: Vec<String>,
    /// The topics that the workload subscribes to.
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

/// The messages queued on the responding node for one workload, with the state of their storage.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct QueueDetails {
    #[serde(flatten)]
    pub queue: QueueView,
    /// The zone that the messages are for, if the workload receives each message in every site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The slot that the messages are for, if every replica receives each message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot: Option<u32>,
    /// Whether the messages failed too often, and wait for an operator.
    #[serde(default)]
    pub set_aside: bool,
    /// Whether the messages wait until earlier ones of their publisher have arrived.
    #[serde(default)]
    pub awaits_earlier: bool,
    /// Number of messages without a second copy, although the zone has another node.
    #[serde(default)]
    pub uncopied: u64,
    /// The use of the fullest limit that applies to the messages, from 0 to 100.
    #[serde(default)]
    pub used_percent: u32,
    /// Whether the oldest messages are dropped at that limit. Otherwise new ones are refused.
    #[serde(default)]
    pub drops_oldest: bool,
    /// Estimated milliseconds until a limit is reached. Absent unless the backlog grows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub full_in_ms: Option<u64>,
}

impl From<QueueView> for QueueDetails {
    fn from(queue: QueueView) -> Self {
        Self {
            queue,
            zone: None,
            slot: None,
            set_aside: false,
            awaits_earlier: false,
            uncopied: 0,
            used_percent: 0,
            drops_oldest: false,
            full_in_ms: None,
        }
    }
}

/// A node's storage for messages.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MessageStorageView {
    /// Bytes in use, including copies and buffered telemetry.
    pub bytes: u64,
    /// The limit, from `--message-storage`.
    pub limit_bytes: u64,
    /// The part of `bytes` that is second copies for other nodes.
    pub copy_bytes: u64,
    /// The messages that the node has given up since it started.
    pub lost: LostMessages,
}

/// Counts of lost messages by cause. A message counts once for each recipient that did not get it.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct LostMessages {
    /// Their lifetime ended.
    pub expired: u64,
    /// They were dropped to make room for newer messages.
    pub displaced: u64,
    /// Their subscriber was deleted, or no longer subscribes.
    pub unwanted: u64,
    /// The database was damaged, and no reachable node had a copy.
    pub damaged: u64,
}

impl LostMessages {
    /// Returns each count with the name of its cause.
    pub fn by_cause(self) -> [(&'static str, u64); 4] {
        [
            ("expired", self.expired),
            ("displaced", self.displaced),
            ("unwanted", self.unwanted),
            ("damaged", self.damaged),
        ]
    }
}

/// A message that was set aside, because its subscriber failed to handle it too often.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AsideMessage {
    /// The message's ID.
    pub id: Hash,
    /// The node that holds the message.
    pub node: NodeRef,
    /// The topic.
    pub topic: String,
    /// The workload that published the message.
    pub publisher: WorkloadName,
    /// The time of publication, in milliseconds since the Unix epoch.
    pub published_ms: u64,
    /// The size of the body.
    pub bytes: u64,
    /// The last failure of the subscriber.
    pub reason: String,
}

/// The messages that were set aside for a workload on all reachable nodes.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct AsideList {
    /// The messages, oldest first.
    pub messages: Vec<AsideMessage>,
    /// Number of messages on the nodes that responded, including those that are not listed.
    pub total: u64,
    /// Whether the list leaves out messages of those nodes.
    pub cut: bool,
    /// The names of the nodes and zones that did not respond, or were not queried.
    pub missing: Vec<String>,
}

/// A message that was set aside, with its body.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AsideContent {
    #[serde(flatten)]
    pub message: AsideMessage,
    /// The body, in Base64.
    pub body_base64: String,
}

/// Selects messages that were set aside. Exactly one of the fields must be given.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AsideSelection {
    /// The ID of one message, or a prefix of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Selects all messages of the workload.
    #[serde(default)]
    pub all: bool,
}

/// The result of retrying or discarding messages that were set aside.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct AsideOutcome {
    /// Number of messages that were queued again, or deleted.
    pub messages: u64,
    /// The nodes on which selected messages may remain, by name, each with the reason.
    pub remaining: BTreeMap<String, String>,
    /// The names of the nodes that did not respond to the search for messages.
    pub missing: Vec<String>,
}
