//! Datagrams between nodes: membership messages, offers and their responses, and urgent records.

use crate::exclusive::Change;
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Resources, WorkloadName, limit};
use orbweave_scheduler::coordinate::Coordinate;
use orbweave_scheduler::verdict::Verdict;

#[allow(deprecated)]
pub use crate::compat::wire::Message;

/// A datagram between nodes. An unknown variant from a newer version causes a decoding error and has no other
/// effect.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Datagram<'b> {
    /// An encoded message of the membership protocol, which has its own framing.
    #[n(0)]
    Membership(#[cbor(b(0), with = "minicbor::bytes")] &'b [u8]),
    /// An offer of a slot, from the node that is placing it to a candidate node.
    #[n(1)]
    Offer(#[n(0)] Offer),
    /// A candidate's response to an offer.
    #[n(2)]
    Answer(#[n(0)] Answer),
    /// An urgent record, sent directly to the receiver.
    #[n(3)]
    Record(#[cbor(b(0), with = "minicbor::bytes")] &'b [u8]),
    /// Digests of new records. The receiver requests the records that it lacks.
    #[n(4)]
    Rumour(#[cbor(b(0), with = "minicbor::bytes")] &'b [u8]),
    /// A request for records that were announced in a [`Datagram::Rumour`].
    #[n(5)]
    Ask(#[cbor(b(0), with = "minicbor::bytes")] &'b [u8]),
    /// A membership message between the gateways of different zones.
    #[n(6)]
    Between(#[cbor(b(0), with = "minicbor::bytes")] &'b [u8]),
    /// A request from a holder of exclusive work to a voter for a lease on a slot.
    #[n(7)]
    LeaseRequest(#[n(0)] LeaseRequest),
    /// A voter's response to a lease request.
    #[n(8)]
    LeaseAnswer(#[n(0)] LeaseAnswer),
    /// An encoded [`PeerMessage`](crate::peer_message::PeerMessage) that is short enough for a datagram.
    #[n(9)]
    PeerMessage(#[cbor(b(0), with = "minicbor::bytes")] &'b [u8]),
}

impl<'b> Datagram<'b> {
    /// Encodes the datagram.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Decodes a datagram.
    pub fn decode(bytes: &'b [u8]) -> Result<Self, WireError> {
        wire::decode_open("a datagram", bytes, limit::DATAGRAM_BYTES_MAX)
    }
}

/// A request to a voter to grant or renew the lease on a slot.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct LeaseRequest {
    /// The workload that the slot belongs to.
    #[n(0)]
    pub workload: WorkloadName,
    /// The number of the slot for which the lease is requested.
    #[n(1)]
    pub slot: u32,
    /// The requester's ballot, which must be higher than that of the previous lease holder.
    #[n(2)]
    pub ballot: u64,
    /// Request ID, which the response repeats.
    #[n(3)]
    pub round: u64,
}

/// A voter's response to a [`LeaseRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct LeaseAnswer {
    /// The workload that the slot belongs to.
    #[n(0)]
    pub workload: WorkloadName,
    /// The number of the slot for which the lease was requested.
    #[n(1)]
    pub slot: u32,
    /// ID of the request that this response belongs to, copied from the request's `round` field.
    #[n(2)]
    pub round: u64,
    /// The reason for a refusal, or `None` if the lease was granted and persisted.
    #[n(3)]
    pub refused: Option<Refusal>,
    /// The ballot under which the lease was granted.
    #[n(4)]
    pub ballot: Option<u64>,
    /// ID of the sender's voter set, or `None` for the initial set.
    #[n(5)]
    pub change: Option<Change>,
}

/// The reason why a voter refused a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Refusal {
    /// The highest ballot under which the voter has granted a lease on the slot.
    #[n(0)]
    pub highest: u64,
    /// Remaining duration of another node's lease on the slot, in milliseconds.
    #[n(1)]
    pub wait_ms: u64,
}

/// A placer's offer of one or more consecutive slots to the best candidate.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Offer {
    /// Offer ID, chosen by the placer and repeated in the response.
    #[n(0)]
    pub id: u64,
    /// The workload whose slots are offered.
    #[n(1)]
    pub workload: WorkloadName,
    /// The workload's generation, as known to the placer.
    #[n(2)]
    pub generation: u64,
    /// The first offered slot.
    #[n(3)]
    pub slot: u32,
    /// The highest epoch of any earlier claim on the slot, as known to the offering node. Only claims that it
    /// considers no longer in effect are counted.
    #[n(4)]
    pub epoch_seen: u64,
    /// Number of the workload's slots that the candidate holds, as known to the placer.
    #[n(5)]
    pub held: u32,
    /// The candidate's placement score, computed by the placer and recorded in the claim.
    #[n(6)]
    pub score: i64,
    /// Number of consecutive slots offered, or `None` for a single slot. An accepting candidate takes the
    /// first slot, and as many more as it has capacity for. Nodes of the previous version take only the
    /// first.
    #[n(7)]
    pub count: Option<u32>,
}

/// A candidate's response to an [`Offer`], with its actual resources and load.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Answer {
    /// ID of the offer.
    #[n(0)]
    pub id: u64,
    /// The candidate's decision. `Fits` means that it has claimed the slot and persisted the claim.
    #[n(1)]
    pub verdict: Verdict,
    /// The candidate's free resources.
    #[n(2)]
    pub free: Resources,
    /// Number of the workload's slots that the candidate holds.
    #[n(3)]
    pub held: u32,
    /// Total number of slots that the candidate holds.
    #[n(4)]
    pub load: u32,
}

/// A node's load, piggybacked on heartbeats, probes and their responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Load {
    /// The node's free resources.
    #[n(0)]
    pub free: Resources,
    /// Number of slots that the node holds.
    #[n(1)]
    pub slots: u32,
    /// The node's network coordinate, which is used to estimate round-trip times.
    #[n(2)]
    pub coordinate: Option<Coordinate>,
}
