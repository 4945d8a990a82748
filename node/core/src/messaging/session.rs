//! The protocol that carries a queue's messages to another node.
//!
//! A session is a stream of bytes from the queue's owner, through any gateways, to the receiver. The bytes are
//! [`Parcel`]s, each after its length as a big-endian `u32`. The receiver acknowledges bytes, so that a transfer
//! resumes where it stopped, and messages, so that the owner can delete them.

use super::queue::{Descriptor, Packed};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::NodeId;

/// Maximum number of failing topics that a receiver returns at once.
pub(crate) const RETURNED_TOPICS_MAX: usize = 64;

/// A message of the session whose random ID accompanies it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum SessionMessage {
    /// Starts the session, or finds its receiver again after a silence.
    #[n(0)]
    Open(#[n(0)] Box<Open>),
    /// Bytes of the stream, with their offset.
    #[n(1)]
    Data(#[n(0)] u64, #[n(1)] ByteVec),
    #[n(2)]
    Ack(#[n(0)] Ack),
    /// The receiver cannot be reached on this path, or must be found again.
    #[n(3)]
    Unreachable,
    /// The receiver does not have the earlier bytes. The owner must start another session.
    #[n(4)]
    Lost,
    /// The receiver has ended the session, because its messages all wait for failing ones.
    #[n(5)]
    Returned(#[n(0)] Returned),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Returned {
    /// The digest of each failing topic, with the offset of its first unhandled message.
    #[n(0)]
    pub topics: Vec<(u64, u64)>,
    /// The offset before which the messages of other topics are handled.
    #[n(1)]
    pub until: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Open {
    #[n(0)]
    pub descriptor: Descriptor,
    /// The offset of the first message that the owner still has.
    #[n(1)]
    pub head: u64,
    /// Whether the next node must take custody of the messages.
    #[n(2)]
    pub hands_over: bool,
    /// The number of nodes that have relayed this request.
    #[n(3)]
    pub hops: u8,
    /// Which of its possible next hops each node tries.
    #[n(4)]
    pub detour: u8,
    /// The node that has acknowledged bytes of this session.
    #[n(5)]
    pub receiver: Option<NodeId>,
    /// The first bytes of the stream.
    #[n(6)]
    pub data: ByteVec,
    /// If further messages wait, and the receiver may return its own: the number of all their topics, up to 9.
    #[n(7)]
    pub blocked_topic_count: Option<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Ack {
    /// The number of bytes that have arrived.
    #[n(0)]
    pub received: u64,
    /// The offset before which all messages are handled, or stored on the receiver's disk.
    #[n(1)]
    pub done: u64,
    /// The size of the unhandled messages that the receiver accepts, in KiB.
    #[n(2)]
    pub credit_kib: u32,
    /// Set in the response to [`SessionMessage::Open`].
    #[n(3)]
    pub receiver: Option<NodeId>,
}

/// Consecutive messages of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Parcel {
    /// The offset of the first message.
    #[n(0)]
    pub first: u64,
    /// The sender's queue clock.
    #[n(1)]
    pub clock_ms: i64,
    #[n(2)]
    pub packed: Packed,
}

/// Returns the next hop of a session: the node that has its earlier bytes or else the nearest, unless the attempts
/// so far call for a detour.
pub(crate) fn choose_hop(nodes: &[NodeId], receiver: Option<NodeId>, detour: u8) -> Option<NodeId> {
    let first = nodes.iter().position(|node| Some(*node) == receiver).unwrap_or(0);
    nodes.get((first + usize::from(detour)).checked_rem(nodes.len())?).copied()
}
