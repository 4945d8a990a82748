//! The messages between nodes. They arrive complete or not at all, and may be reordered. Any state in a message that
//! other nodes rely on is persisted before the message is sent.

use crate::exclusive::Change;
use crate::job::assignment::{Assignment, BatchOffer, BatchOrder, BatchRef, BatchReport, TaskCost};
use crate::job::message::JobMessage;
use crate::messaging::custody::CustodyMessage;
use crate::messaging::queue::QueueMessage;
use crate::messaging::session::SessionMessage;
use crate::protocol::mirror::MirrorMessage;
use crate::protocol::progress::ProgressMark;
use crate::protocol::register::RegisterMessage;
use crate::protocol::spares::SpareMessage;
use crate::protocol::store_copy::CopyMessage;
use crate::protocol::vault::message::VaultMessage;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{NodeId, Wall, WorkloadName, limit};

/// A message between nodes. A node ignores a variant that it does not know, and skips unknown trailing fields.
///
/// The optional [`ProgressMark`] is the sender's. It is added when the message is sent.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum PeerMessage {
    /// A message about a job.
    #[n(0)]
    Job(#[n(0)] JobMessage, #[n(1)] Option<ProgressMark>),
    /// A message about the slot store of exclusive work, with the ID of the sender's data if it knows that.
    #[n(1)]
    SlotStore(#[n(0)] VaultMessage, #[n(1)] Option<ProgressMark>, #[n(2)] Option<Wall>),
    /// A message of the custody protocol, by which releases up to 0.3.0 forward the messages that workloads publish.
    #[n(2)]
    Custody(#[n(0)] CustodyMessage, #[n(1)] Option<ProgressMark>),
    /// Messages of the protocol that replicates shared stores.
    #[n(3)]
    Registers(#[n(0)] Vec<RegisterMessage>, #[n(1)] Option<ProgressMark>),
    /// A message of the protocol that copies a workload's stores. Holds the workload, the session ID and the
    /// message. The node that receives the data chooses the session ID.
    #[n(16)]
    Copy(#[n(0)] WorkloadName, #[n(1)] u64, #[n(2)] CopyMessage),
    /// A signed record, sent directly to the peer so that it arrives sooner than by gossip.
    #[n(17)]
    SignedRecord(#[n(0)] ByteVec),
    /// A liveness probe, for a voter in another zone or before new exclusive work is accepted. Holds `true` if a
    /// gateway is to relay it to the nodes that the sender has no link to.
    #[n(18)]
    Ping(#[n(0)] Option<bool>),
    /// The response to `Ping`. If that asked for relaying, holds the node that has responded: the sender, or a node
    /// of another zone. Also holds how many nodes of its zone the responder reaches, including itself: 1 at
    /// first, and then the full number if a gateway has probed its zone for another one.
    #[n(19)]
    Pong(#[n(0)] Option<NodeId>, #[n(1)] Option<u32>),
    /// A digest of the sender's copy of a workload's stores, which another voter compares with its own. Holds
    /// the workload, the voter set, the sum of the registers' ballots, the sum of the checksums of their
    /// contents, the sender's progress mark, and the time of the highest known promise if that is far ahead.
    #[n(20)]
    StoreDigest(
        #[n(0)] WorkloadName,
        #[n(1)] Change,
        #[n(2)] u64,
        #[n(3)] Option<u64>,
        #[n(4)] Option<ProgressMark>,
        #[n(5)] Option<u64>,
    ),
    /// The sender's progress mark.
    #[n(21)]
    Progress(#[n(0)] ProgressMark),
    /// The latest progress marks of the receiver that the sender has seen.
    #[n(22)]
    SeenProgress(#[n(0)] Vec<ProgressMark>),
    /// Whether the sender can write to its disk. It is repeated while the sender cannot.
    #[n(23)]
    DiskStatus(#[n(0)] bool),
    /// A message about spare copies.
    #[n(24)]
    Spares(#[n(0)] SpareMessage),
    /// A message about the mirrors of a workload's stores, with the ID of its request.
    #[n(25)]
    Mirror(#[n(0)] WorkloadName, #[n(1)] u64, #[n(2)] MirrorMessage),
    /// The load of the sender's replicas, for the node that decides about scaling.
    #[n(26)]
    Load(#[n(0)] WorkloadName, #[n(1)] ReplicaLoad),
    /// A message about the copies of queues.
    #[n(27)]
    Queue(#[n(0)] QueueMessage),
    /// A message of the session with this ID, which carries the messages that workloads publish.
    #[n(28)]
    Session(#[n(0)] u64, #[n(1)] SessionMessage),
    /// A message between a leaf and the gateway that carries it.
    #[n(29)]
    Uplink(#[n(0)] super::uplink::UplinkMessage),
    /// A message between the voters of exclusive work, about slots that have no holder.
    #[n(31)]
    SlotRepair(#[n(0)] super::slot_repair::SlotRepairMessage),
    /// From a leader to the ground nodes of its zone: new or changed assignments.
    #[n(32)]
    BatchesAssigned(#[n(0)] Vec<Assignment>),
    /// From a leader to a station: fetch the batch's blobs, and offer it to its worker.
    #[n(33)]
    StageBatch(#[n(0)] Box<Assignment>, #[n(1)] BatchOrder),
    /// From a station to a worker.
    #[n(34)]
    OfferBatch(#[n(0)] BatchOffer),
    /// From a worker to a station, and from there to the coordinators.
    #[n(35)]
    BatchReports(#[n(0)] Vec<BatchReport>),
    /// From a coordinator to ground nodes, and from there to the given worker: the worker can drop the batch.
    #[n(36)]
    BatchEnded(#[n(0)] BatchRef, #[n(1)] NodeId, #[n(2)] Option<TaskCost>),
    /// From a station to the ground nodes of its zone: whether its current pass with the given node is
    /// failing.
    #[n(37)]
    PassFailing(#[n(0)] NodeId, #[n(1)] bool),
    /// Asks the receiver for its node record, which states its zone.
    #[n(38)]
    NodeRecordRequest,
}

/// The recent load of some replicas of a workload.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ReplicaLoad {
    /// The sum of their loads. A replica that uses its whole `concurrency` counts 100.
    #[n(0)]
    pub percent: u32,
    /// The rate of requests that they handled.
    #[n(1)]
    pub served_per_minute: u32,
    /// The rate of requests that they refused because of overload.
    #[n(2)]
    pub shed_per_minute: u32,
}

impl PeerMessage {
    /// Encodes the message.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Decodes a message.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        wire::decode_open("a peer message", bytes, limit::LETTER_BYTES_MAX)
    }

    /// Returns the field for the sender's progress mark, if the message has one.
    pub(crate) fn mark_mut(&mut self) -> Option<&mut Option<ProgressMark>> {
        match self {
            Self::Job(_, mark)
            | Self::SlotStore(_, mark, _)
            | Self::Custody(_, mark)
            | Self::Registers(_, mark) => Some(mark),
            _ => None,
        }
    }
}

impl From<JobMessage> for PeerMessage {
    fn from(message: JobMessage) -> Self {
        Self::Job(message, None)
    }
}

impl From<VaultMessage> for PeerMessage {
    fn from(message: VaultMessage) -> Self {
        Self::SlotStore(message, None, None)
    }
}

impl From<CustodyMessage> for PeerMessage {
    fn from(message: CustodyMessage) -> Self {
        Self::Custody(message, None)
    }
}

#[cfg(test)]
mod tests;
