//! Queues on the disk and on the wire.
//!
//! A queue is a log of the messages from one publishing replica for one target. It is stored in numbered chunks,
//! which never change, so all nodes that hold a queue agree on every message's offset.

use super::custody::SUBSCRIBERS_MAX;
use super::envelope::{PACK_BYTES_MAX, PACK_MESSAGES_MAX};
use super::{TOPIC_BYTES_MAX, Urgency};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::{Hash, NodeId, WorkloadName, limit, wire};

/// Key prefix of all database entries of queues.
pub const QUEUE_ENTRIES: &str = "queue ";
/// Maximum number of topics that a chunk or a report names.
pub(crate) const TOPIC_SAMPLE_MAX: usize = 8;

/// A queue's random ID. Only the nodes that hold or carry its messages learn it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct QueueId(#[n(0)] pub u64);

/// The recipient of a queue's messages.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Target {
    /// Any one replica of this workload.
    #[n(0)]
    Workload(#[n(0)] WorkloadName),
    /// An instance on this node that waits for a reply.
    #[n(1)]
    Inbox(#[n(0)] WorkloadName, #[n(1)] NodeId),
    /// The subscribers that are not known yet, except these.
    #[n(2)]
    Unresolved(#[n(0)] Vec<WorkloadName>),
    /// The workload's replicas in this zone.
    #[n(3)]
    Site(#[n(0)] WorkloadName, #[n(1)] String),
    /// The replica in this slot.
    #[n(4)]
    Replica(#[n(0)] WorkloadName, #[n(1)] u32),
    /// This node's exporter of one kind of telemetry.
    #[n(5)]
    Telemetry(#[n(0)] u8),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Stage {
    #[n(0)]
    Waiting,
    /// The messages failed, and were moved out of the way of later ones.
    #[n(1)]
    Retrying,
    /// The messages wait for an operator.
    #[n(2)]
    SetAside,
}

/// What the messages of a queue have in common.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(map)]
pub struct QueueKey {
    #[n(0)]
    pub publisher: WorkloadName,
    /// The publisher's slot. Without one, the queue has no order relative to others.
    #[n(1)]
    pub slot: Option<u32>,
    /// The entry of the publisher's `publish` list that allowed the topics.
    #[n(2)]
    pub filter: String,
    #[n(3)]
    pub urgency: u8,
    #[n(4)]
    pub target: Target,
    #[n(5)]
    pub stage: Stage,
    #[n(6)]
    pub drops_oldest: bool,
    /// The node to which the messages are charged, unless they were published here.
    #[n(7)]
    pub from: Option<NodeId>,
    /// Identifies an unbroken run of messages: the publishing instance, or a transfer from another queue.
    #[n(8)]
    pub run: u64,
    /// For a side queue, the digest of its only topic.
    #[n(9)]
    pub topic: Option<u64>,
}

/// The place of a queue among those of one publishing replica: when its run began, and its offset in that run.
pub type Position = (u64, u64);

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Descriptor {
    #[n(0)]
    pub id: QueueId,
    #[n(1)]
    pub key: QueueKey,
    #[n(2)]
    pub position: Position,
}

/// A place in a queue: a chunk, and the numbers of messages and bytes before that place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
pub struct Mark {
    #[n(0)]
    pub chunk: u64,
    #[n(1)]
    pub message: u64,
    #[n(2)]
    pub bytes: u64,
}

/// Several messages.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Packed {
    #[n(0)]
    pub bytes: ByteVec,
    /// The size before compression with zstd, or `None` if the bytes are not compressed.
    #[n(1)]
    pub plain_bytes: Option<u32>,
}

/// Consecutive messages of a queue. Each chunk describes its queue, so that it survives the loss of other entries.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Chunk {
    #[n(0)]
    pub descriptor: Descriptor,
    #[n(1)]
    pub start: Mark,
    #[n(2)]
    pub end: Mark,
    /// The queue's first undelivered message when the chunk was written.
    #[n(3)]
    pub head: Mark,
    /// One topic more than [`TOPIC_SAMPLE_MAX`] means that there may be others.
    #[n(4)]
    pub topics: Vec<String>,
    /// For a copy, the lead of the holder's queue clock over that of the node that packed it.
    #[n(5)]
    pub clock_shift_ms: Option<i64>,
    #[n(6)]
    pub packed: Packed,
}

/// A database entry of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum QueueEntry {
    #[n(0)]
    Chunk(#[n(0)] Box<Chunk>),
    /// A queue's first undelivered message. It may outlive the queue, for nodes that return with an old copy.
    #[n(1)]
    Head(#[n(0)] Box<Descriptor>, #[n(1)] Mark),
    /// The lead of the queue clock over the wall clock, in milliseconds.
    #[n(2)]
    Clock(#[n(0)] i64),
}

/// What a node has of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Status {
    #[n(0)]
    pub head: Mark,
    #[n(1)]
    pub end_chunk: u64,
    /// Whether the node sends the messages.
    #[n(2)]
    pub is_owner: bool,
    /// Whether the node still appends to the queue.
    #[n(3)]
    pub is_open: bool,
    /// Whether the node created the queue.
    #[n(4)]
    pub is_origin: bool,
    /// Whether damage may have removed chunks.
    #[n(5)]
    pub has_holes: bool,
    /// The other node that has a complete copy.
    #[n(6)]
    pub copy_at: Option<NodeId>,
}

/// A queue in the response to a survey.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Holding {
    #[n(0)]
    pub group: u64,
    /// A hash of the queue's ID and the holder, which only a node that knows the ID can produce.
    #[n(1)]
    pub tag: u64,
    #[n(2)]
    pub position: Position,
    #[n(3)]
    pub status: Status,
    #[n(4)]
    pub topic: Option<u64>,
}

/// From a queue's owner to a node that keeps, or kept, its second copy.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct CopyRequest {
    #[n(0)]
    pub queue: QueueId,
    #[n(1)]
    pub request: u64,
    #[n(2)]
    pub status: Status,
    /// The sender's queue clock.
    #[n(3)]
    pub clock_ms: i64,
    #[n(4)]
    pub chunks: Vec<Chunk>,
}

/// A message about the copies of queues, between the nodes of a zone.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum QueueMessage {
    #[n(0)]
    Copy(#[n(0)] Box<CopyRequest>),
    /// The response to a request with this number: the end of the durable copy, or `None` for a refusal.
    #[n(1)]
    Copied(#[n(0)] QueueId, #[n(1)] u64, #[n(2)] Option<u64>),
    /// A request, with its number, for the receiver's queues in these groups.
    #[n(2)]
    Survey(#[n(0)] u64, #[n(1)] Vec<u64>),
    #[n(3)]
    Holdings(#[n(0)] u64, #[n(1)] Vec<Holding>),
}

impl Target {
    /// Returns the receiving workload, if it is known.
    pub fn workload(&self) -> Option<&WorkloadName> {
        match self {
            Self::Workload(name) | Self::Inbox(name, _) | Self::Site(name, _) | Self::Replica(name, _) => {
                Some(name)
            }
            Self::Unresolved(_) | Self::Telemetry(_) => None,
        }
    }
}

impl QueueKey {
    /// Returns whether two queues have the messages of one publishing replica and `publish` entry.
    pub(crate) fn is_of_same_entry(&self, other: &Self) -> bool {
        (&self.publisher, self.slot, &self.filter, self.urgency)
            == (&other.publisher, other.slot, &other.filter, other.urgency)
    }

    /// Returns the key of a queue whose messages have no order and no settings.
    pub(crate) fn unordered(
        publisher: WorkloadName,
        urgency: Urgency,
        target: Target,
        from: Option<NodeId>,
    ) -> Self {
        let (filter, urgency, stage) = (String::new(), urgency as u8, Stage::Waiting);
        Self {
            publisher,
            slot: None,
            filter,
            urgency,
            target,
            stage,
            drops_oldest: false,
            from,
            run: 0,
            topic: None,
        }
    }

    /// Identifies the queues that an ordered subscriber must receive one after another.
    pub(crate) fn group(&self) -> u64 {
        digest(&wire::encode(&Self { drops_oldest: false, from: None, run: 0, topic: None, ..self.clone() }))
    }

    /// Returns whether another node may send this key.
    pub(crate) fn is_valid(&self) -> bool {
        self.filter.len() <= TOPIC_BYTES_MAX
            && self.urgency <= Urgency::Expedited as u8
            && match &self.target {
                Target::Unresolved(known) => known.len() <= SUBSCRIBERS_MAX,
                Target::Site(_, zone) => zone.len() <= limit::NAME_BYTES_MAX,
                Target::Telemetry(_) => false,
                _ => true,
            }
    }
}

impl Chunk {
    /// Returns whether another node may send this chunk.
    pub(crate) fn is_valid(&self) -> bool {
        let Self { start, end, topics, .. } = self;
        let (count, bytes) = (end.message.wrapping_sub(start.message), end.bytes.wrapping_sub(start.bytes));
        self.descriptor.key.is_valid()
            && [start, end].iter().all(|mark| mark.is_valid())
            && start.chunk + 1 == end.chunk
            && (1..=PACK_MESSAGES_MAX as u64).contains(&count)
            && (self.packed.bytes.len() as u64..=PACK_BYTES_MAX as u64).contains(&bytes)
            && topics.len() <= TOPIC_SAMPLE_MAX + 1
            && topics.iter().all(|topic| topic.len() <= TOPIC_BYTES_MAX)
    }
}

impl Mark {
    /// Returns whether the numbers are so small that no sum of them overflows.
    pub(crate) fn is_valid(self) -> bool {
        self.chunk.max(self.message).max(self.bytes) < 1 << 60
    }
}

/// Returns a short hash.
pub(crate) fn digest(bytes: &[u8]) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = Hash::of(bytes).0;
    u64::from_le_bytes([a, b, c, d, e, f, g, h])
}
