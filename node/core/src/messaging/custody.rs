//! The custody transfer protocol of releases up to 0.3.0, and the entries that their custodians persist.
//!
//! There, a message has one custodian for each workload that must receive it. The custodian forwards the message,
//! and deletes it once the next node confirms that it has persisted it. Version 7 of the Bundle Protocol has
//! no custody transfer of its own.

use super::MessageId;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::{NodeId, Wall, WorkloadName};

/// Maximum number of subscribing workloads that a custody transfer lists by name in its [`Share`].
pub const SUBSCRIBERS_MAX: usize = 256;
/// Maximum number of offers or responses in one [`CustodyMessage`].
pub const OFFERS_MAX: usize = 256;

/// A subset of the workloads that subscribe to a message's topic.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Share {
    /// The subscribing workloads that are included by name.
    #[n(0)]
    pub subscribers: Vec<WorkloadName>,
    /// If present, all subscribers of the topic are included too, except for the workloads in this list. This
    /// form is used until the message reaches a node that knows the topic's subscribers.
    #[n(1)]
    pub all_but: Option<Vec<WorkloadName>>,
}

/// A message of the custody transfer protocol.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum CustodyMessage {
    /// Requests that the receiver take custody of a message.
    #[n(0)]
    Transfer(#[n(0)] Transfer),
    /// Offers messages without sending their contents, so that the receiver can report whether it needs them.
    /// Sent instead of a transfer if an earlier transfer may have arrived, or if the peer has never
    /// responded.
    #[n(1)]
    Offer(#[n(0)] Vec<Offered>),
    /// The receiver's responses to requests that it take custody of messages (transfers and offers).
    #[n(2)]
    Answer(#[n(0)] Vec<Answer>),
}

/// A request to take custody of a message.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Transfer {
    /// The request ID, repeated in the response.
    #[n(0)]
    pub ticket: u64,
    /// The message, encoded as an RFC 9171 bundle.
    #[n(1)]
    pub bundle: ByteVec,
    /// The subscribing workloads to which the receiver becomes responsible for delivering the message.
    #[n(2)]
    pub share: Share,
    /// The message's remaining lifetime in milliseconds. It is a duration rather than a timestamp because the
    /// nodes' clocks may differ.
    #[n(3)]
    pub left_ms: u64,
    /// The message's hop count: the number of its custody transfers, including this one.
    #[n(4)]
    pub hops: u32,
}

/// An offer to transfer a message, without the message itself.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Offered {
    /// The request ID, repeated in the response.
    #[n(0)]
    pub ticket: u64,
    /// The ID of the offered message.
    #[n(1)]
    pub message: MessageId,
    /// The subscribing workloads to which the receiver would become responsible for delivering the message.
    #[n(2)]
    pub share: Share,
    /// The size of the encoded message, in bytes.
    #[n(3)]
    pub bytes: u64,
    /// The message's hop count: the number of its custody transfers, including the offered one.
    #[n(4)]
    pub hops: u32,
    /// The message's remaining lifetime in milliseconds.
    #[n(5)]
    pub left_ms: u64,
}

/// The response to a transfer or an offer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Answer {
    /// The request ID of the transfer or offer to which this is the response.
    #[n(0)]
    pub ticket: u64,
    /// The receiver's decision on the transfer or offer.
    #[n(1)]
    pub reply: Reply,
}

/// A node's decision on a custody transfer or offer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Reply {
    /// The receiver has persisted the message or already handled it. The sender may delete it.
    #[n(0)]
    Taken,
    /// The receiver does not have the message. The sender should transfer it.
    #[n(1)]
    Wanted,
    /// The receiver currently has no capacity to store the message.
    #[n(2)]
    Full,
    /// The message cannot be decoded or has no recipients.
    #[n(3)]
    Refused,
}

/// One of the two database entries that a node persists for each message in its custody.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum CustodyEntry {
    /// The message itself, encoded as an RFC 9171 bundle.
    #[n(0)]
    Bundle(#[n(0)] ByteVec),
    /// The message's remaining recipients and expiry.
    #[n(1)]
    Custody(#[n(0)] Custody),
}

/// The persisted custody state of a message on one node.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Custody {
    /// The message ID.
    #[n(0)]
    pub message: MessageId,
    /// The subscribing workloads to which this node is responsible for delivering the message.
    #[n(1)]
    pub share: Share,
    /// When the message expires, by this node's clock.
    #[n(2)]
    pub expires: Wall,
    /// The message's remaining lifetime, in milliseconds, at the time when this entry was written.
    #[n(3)]
    pub left_ms: u64,
    /// The message's hop count: the number of its custody transfers so far.
    #[n(4)]
    pub hops: u32,
    /// The peer that transferred the message, or `None` if it was published on this node.
    #[n(5)]
    pub from: Option<NodeId>,
}
