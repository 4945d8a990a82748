//! Types for topic-based messaging between workloads: publications, deliveries and the wire format. See
//! [`crate::messages`] for how a node processes them.

mod address;
mod bundle;
pub mod custody;
pub(crate) mod envelope;
mod namespaces;
#[doc(hidden)]
pub mod queue;
#[doc(hidden)]
pub mod session;
#[doc(hidden)]
pub mod settings;
mod topic;

pub(crate) use address::MessageAddress;
pub use address::inbox;
pub use bundle::Message;
pub use topic::{FILTERS_MAX, TOPIC_BYTES_MAX, Topic, TopicError, TopicFilter, Topics};

use minicbor::{Decode, Encode};
use orbweave_model::{Hash, InstanceId, Wall, WorkloadName};
use std::fmt;
use std::time::Duration;

/// Maximum size of a message body, in bytes. A body of this size, with its envelope, fits in one node-to-node
/// message. Use a blob for larger data.
pub const BODY_BYTES_MAX: usize = 1_000_000;
/// Maximum lifetime of a message on a node of a release up to 0.3.0, and in its bundle.
pub const LIFETIME_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);
/// The lifetime of a [`Publication::new`], and of a reply.
pub const LIFETIME: Duration = Duration::from_secs(24 * 3_600);

/// The globally unique ID of a message: the hash of its envelope.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct MessageId(#[n(0)] pub Hash);

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The priority of a message. When not all messages can be sent, those with a higher priority are sent first.
/// The values match the priority classes of the Bundle Protocol before version 7.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Urgency {
    /// Lowest priority.
    Bulk,
    /// Default priority.
    #[default]
    Normal,
    /// Highest priority.
    Expedited,
}

impl From<u8> for Urgency {
    /// Converts a numeric priority. Unknown higher values, which newer versions may send, become `Expedited`.
    fn from(number: u8) -> Self {
        match number {
            0 => Self::Bulk,
            1 => Self::Normal,
            _ => Self::Expedited,
        }
    }
}

/// A request by an instance to publish a message.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Publication {
    /// The publishing workload.
    pub workload: WorkloadName,
    /// The topic, or the `reply_to` address of a received message.
    pub topic: String,
    /// The payload, at most [`BODY_BYTES_MAX`] bytes.
    pub body: Vec<u8>,
    /// The address for a reply: a topic or an [`inbox`].
    pub reply_to: Option<String>,
    /// Time after which the message expires.
    pub lifetime: Duration,
    /// The priority of the message.
    pub urgency: Urgency,
    /// The W3C `traceparent` of the span that publishes the message.
    #[doc(hidden)]
    pub traceparent: Option<String>,
    /// Whether the topic's lifetime applies instead of `lifetime`.
    #[doc(hidden)]
    pub has_topic_lifetime: bool,
    /// The publishing slot and instance. Without them, the message is not ordered across restarts.
    #[doc(hidden)]
    pub replica: Option<(u32, InstanceId)>,
    /// An instance increases this if another may have published since its last message, so that it follows that one.
    #[doc(hidden)]
    pub turn: u16,
}

impl Publication {
    /// Creates a publication with normal urgency, no reply address and a lifetime of one day.
    pub fn new(workload: WorkloadName, topic: impl Into<String>, body: Vec<u8>) -> Self {
        let (topic, urgency) = (topic.into(), Urgency::default());
        Self {
            workload,
            topic,
            body,
            reply_to: None,
            lifetime: LIFETIME,
            urgency,
            traceparent: None,
            has_topic_lifetime: false,
            replica: None,
            turn: 0,
        }
    }
}

/// The ID of a [`Delivery`], under which the driver reports the delivery's result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeliveryId(pub u64);

/// A message to deliver to a local instance.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delivery {
    /// The ID under which the driver must report the result of this delivery.
    pub id: DeliveryId,
    /// The receiving instance.
    pub instance: InstanceId,
    /// The workload of the receiving instance.
    pub workload: WorkloadName,
    /// The slot of the receiving instance.
    pub slot: u32,
    /// The message ID, which is the same for every redelivery on any node.
    pub message: MessageId,
    /// The topic or [`inbox`] that the message is addressed to.
    pub topic: String,
    /// The message body.
    pub body: Vec<u8>,
    /// The address for a reply, if the sender expects one.
    pub reply_to: Option<String>,
    /// When the message was published, by the publishing node's clock.
    pub published: Wall,
    /// The workload that published the message.
    #[doc(hidden)]
    pub publisher: WorkloadName,
    /// The W3C `traceparent` of the span that published the message.
    #[doc(hidden)]
    pub traceparent: Option<String>,
    /// `None` for a reply.
    #[doc(hidden)]
    pub sequence: Option<Sequence>,
}

/// The place of a message among those of its topic that one run of a publishing replica sent to one subscriber.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sequence {
    pub stream: u64,
    /// Counts from 1 for each stream and topic.
    pub number: u64,
}

/// A driver's command to the queues of its node.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueueCommand {
    /// Delivers a workload's messages that were set aside again: one, or all.
    Retry { workload: WorkloadName, message: Option<MessageId> },
    /// Deletes them.
    Discard { workload: WorkloadName, message: Option<MessageId> },
    /// Buffers records of one kind of telemetry. The oldest are dropped above `bytes_max`.
    Spool { signal: u8, records: Vec<Vec<u8>>, bytes_max: u64 },
    /// Removes buffered records that were exported.
    RemoveSpooled { queue: queue::QueueId, until: u64 },
}

/// The reason a message was not published. No part of the message is stored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PublishError {
    /// The topic is invalid.
    #[error(transparent)]
    Topic(#[from] TopicError),
    /// The workload's specification does not allow the topic.
    #[error("{workload} may not publish to {topic}: its specification does not allow that topic")]
    Denied {
        /// The publishing workload.
        workload: WorkloadName,
        /// The topic or inbox to which the workload tried to publish.
        topic: String,
    },
    /// The message body is longer than [`BODY_BYTES_MAX`].
    #[error(
        "a message of {len} bytes is too long: the limit is {BODY_BYTES_MAX} bytes; put the data in a store \
         or container, and send its key"
    )]
    TooLong {
        /// The length of the body in bytes.
        len: usize,
    },
    /// The message queue is full.
    #[error(
        "cannot accept the message, because {messages} messages ({bytes} bytes) are already queued: {whose}"
    )]
    Full {
        /// Number of queued messages that count against the quota.
        messages: usize,
        /// Total size of the queued messages that count against the quota.
        bytes: u64,
        /// The message queue quota that was exceeded: either the workload's or the node's.
        whose: Quota,
    },
    /// The namespace's quota on waiting messages is used up.
    #[doc(hidden)]
    #[error(
        "cannot accept the message, because {bytes} bytes of messages from namespace {namespace} are waiting on this \
         node, and its quota allows {bytes_max}: try again when some have been delivered"
    )]
    NamespaceFull { namespace: orbweave_model::Namespace, bytes: u64, bytes_max: u64 },
    /// The node cannot store the message, for example because its disk is not writable. Contains the reason.
    #[error("{0}")]
    Unwritable(String),
}

/// The message queue limit that was reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Quota {
    /// The limit on the messages that one workload may queue on a node, for one topic and subscriber or in all.
    #[error(
        "this topic has used its share of the node's storage for messages: try again when some have been \
         delivered, or start the node with a larger --message-storage"
    )]
    Workload,
    /// The limit on all messages queued on the node.
    #[error("this node's storage for messages is full: start the node with a larger --message-storage")]
    Node,
}
