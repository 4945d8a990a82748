//! The inputs of a node.

use crate::durability::FetchOutcome;
use crate::io::{BatchId, CommandId, ExecutorEvent, LotOutput, SyncId};
use crate::messaging::{DeliveryId, Publication, QueueCommand};
use crate::protocol::contact_profile::ContactProfile;
use crate::protocol::register::{Content, StoreRequest};
use crate::protocol::reports::{ServingReport, TransferOutcome};
use crate::protocol::spares::{HeldKey, Ledger, SpareFetch};
use crate::protocol::stored_value::StoredValue;
use crate::protocol::vault::Operation;
use orbweave_model::{Hash, InstanceId, NodeId, Wall, WorkloadName};
use std::net::SocketAddr;
use std::time::Duration;
use strum::{IntoStaticStr, VariantNames};

/// An input that the driver or simulator passes to a node.
#[derive(Debug, Clone, IntoStaticStr, VariantNames)]
#[non_exhaustive]
pub enum Input {
    /// A link to an admitted peer is up.
    LinkUp {
        /// The peer at the other end of the link.
        peer: NodeId,
        /// The measured round-trip time.
        rtt: Duration,
    },
    /// The link to a peer is down.
    LinkDown {
        /// The peer at the other end of the link.
        peer: NodeId,
    },
    /// A new round-trip measurement for a link.
    Rtt {
        /// The peer at the other end of the link.
        peer: NodeId,
        /// The measured round-trip time.
        rtt: Duration,
    },
    /// Addresses of another node were found by discovery or supplied by a user.
    Found {
        /// The node to which the addresses belong.
        peer: NodeId,
        /// Addresses at which the node may be reachable.
        addresses: Vec<SocketAddr>,
    },
    /// A peer issued a new certificate for this node in response to a renewal request.
    Certified {
        /// The certificate's signed envelope, not yet verified.
        certificate: Vec<u8>,
    },
    /// A datagram arrived from an admitted peer.
    Datagram {
        /// The sender, as authenticated by the link.
        from: NodeId,
        /// The encoded datagram.
        bytes: Vec<u8>,
    },
    /// A record arrived by gossip.
    Gossip {
        /// The encoded record.
        bytes: Vec<u8>,
    },
    /// A frame arrived on a reconciliation stream.
    Sync {
        /// The reconciliation stream on which the frame arrived.
        id: SyncId,
        /// The encoded frame.
        bytes: Vec<u8>,
    },
    /// A reconciliation stream was closed.
    SyncClosed {
        /// The reconciliation stream that was closed.
        id: SyncId,
    },
    /// A blob fetch finished.
    Blob {
        /// Hash of the blob.
        hash: Hash,
        /// `Ok` if the blob is stored locally, or the reason for the failure.
        outcome: Result<(), String>,
    },
    /// The executor reported an event for an instance.
    Executor {
        /// The instance that the event concerns.
        instance: InstanceId,
        /// The reported event.
        event: ExecutorEvent,
    },
    /// A user submitted a signed record.
    Submit {
        /// ID of this command, repeated in the response.
        id: CommandId,
        /// The record's signed envelope.
        bytes: Vec<u8>,
    },
    /// A message, which may be longer than a datagram, arrived from an admitted peer.
    Message {
        /// The sender, as authenticated by the link.
        from: NodeId,
        /// The encoded message.
        bytes: Vec<u8>,
    },
    /// An instance of exclusive work requested an operation on its slot store.
    SlotStore {
        /// ID of this operation, repeated in the response.
        id: CommandId,
        /// The workload that owns the slot store.
        workload: WorkloadName,
        /// The number of the slot whose store is accessed.
        slot: u32,
        /// The requested operation.
        operation: Operation,
    },
    /// An instance requested an operation on a store that its workload's replicas share.
    Store {
        /// ID of this operation, repeated in [`Output::StoreResult`](super::Output::StoreResult).
        id: CommandId,
        /// The store and the requested operation.
        request: Box<StoreRequest>,
    },
    /// A batch of a job finished on this node.
    BatchFinished {
        /// Name of the job that the batch belongs to.
        job: WorkloadName,
        /// The batch number.
        lot: u32,
        /// The batch's output, or the reason why it did not run.
        outcome: Result<LotOutput, String>,
    },
    /// An instance published a message.
    Publish {
        /// ID of this command, repeated in the response.
        id: CommandId,
        /// The message that the instance published.
        publication: Box<Publication>,
    },
    /// An instance finished handling a delivered message, or the instance is gone.
    Delivered {
        /// ID of the delivery that finished.
        id: DeliveryId,
        /// `Ok` if the message was handled, or the reason why it must be redelivered.
        outcome: Result<(), String>,
    },
    /// Like [`Input::Publish`], for several messages of one instance. All are published, or none.
    #[doc(hidden)]
    PublishAll { id: CommandId, publications: Vec<Publication> },
    /// A delivery failed through no fault of the message. It is repeated, and does not count as an attempt.
    #[doc(hidden)]
    DeliveryPostponed { id: DeliveryId },
    /// An [`Output::ReadEntries`](super::Output::ReadEntries) finished: with the value of each key that was read, or
    /// with `None` if the database could not be read.
    #[doc(hidden)]
    EntriesRead { id: u64, entries: Option<Vec<Option<Vec<u8>>>> },
    /// A command to the queues of messages. The response is an [`Output::Reply`](super::Output::Reply).
    #[doc(hidden)]
    QueueCommand { id: CommandId, command: QueueCommand },
    /// Another node with a certificate of this mesh reported its wall-clock time. The time may be reported
    /// even if the link to that node is rejected.
    PeerTime {
        /// The node that reported its time.
        peer: NodeId,
        /// The wall-clock time that the peer reported.
        wall: Wall,
    },
    /// A batch of writes is durable.
    Persisted {
        /// ID of the batch of writes that became durable.
        batch: BatchId,
    },
    /// The disk started or stopped accepting writes. Sent on each change and after each failed attempt.
    /// Writes that were already submitted remain pending, and are reported with [`Input::Persisted`] once
    /// they are durable.
    Disk {
        /// Whether the disk accepts writes.
        writes: bool,
    },
    /// Commits an object upload whose bytes are durable on `holders`. Otherwise it is like [`Input::Store`].
    ///
    /// It fails without effect if `holders` are not a quorum of the voters. The driver then sends the bytes to the
    /// voters that lack them, and retries.
    FinishUpload {
        /// ID of this operation, repeated in the response.
        id: CommandId,
        /// The container and the `Finish` operation.
        request: Box<StoreRequest>,
        /// The nodes that have the object's bytes on disk.
        holders: Vec<NodeId>,
    },
    /// An [`Output::FetchObject`](super::Output::FetchObject) finished.
    ObjectFetched {
        /// ID of the fetch.
        id: u64,
        /// Whether the object is now stored locally.
        outcome: FetchOutcome,
    },
    /// An [`Output::Transfer`](super::Output::Transfer) ended.
    TransferEnded {
        /// Hash of the blob.
        hash: Hash,
        /// How much of the blob is now stored locally.
        outcome: TransferOutcome,
    },
    /// This node's addresses changed. Up to three changes are published immediately, and further ones at most every
    /// ten seconds.
    Addresses {
        /// The new addresses, each `ip:port` or `dns-name:port`.
        addresses: Vec<String>,
    },
    /// Discovery found a node that may belong to another mesh. Unlike with [`Input::Found`], each new address is
    /// dialled only a few times, unless the peer connects or has a node record.
    Discovered {
        /// The node to which the addresses belong.
        peer: NodeId,
        /// Addresses at which the node may be reachable.
        addresses: Vec<SocketAddr>,
    },
    /// Another member receives traffic from a peer to which this node has no usable link. For five seconds, the peer
    /// is suspect but is not declared down: it keeps its slots, but receives no work.
    PeerSeenIndirectly {
        /// The peer that is alive.
        peer: NodeId,
    },
    /// This node's configuration has a new contact profile. The response is an [`Output::Reply`](super::Output::Reply).
    ContactProfile {
        /// ID of this command, repeated in the response.
        id: CommandId,
        /// The contact plan and the capacity of the links.
        profile: Box<ContactProfile>,
        /// When the profile was written.
        written_at: Wall,
    },
    /// Local instances have handled requests.
    Served {
        /// The outcomes of the requests, by instance.
        reports: Vec<ServingReport>,
    },
    /// An [`Output::FetchSpare`](super::Output::FetchSpare) finished.
    SpareFetched {
        /// The transfer.
        fetch: SpareFetch,
        /// Whether its data is now on this node's disk.
        is_stored: bool,
    },
    /// A ledger has gained entries that other nodes may lack. The node itself notices the records that it accepts.
    LedgerChanged {
        /// The kind of ledger.
        ledger: Ledger,
    },
    /// The driver has looked for the mesh's keys in the state directory.
    Keys {
        /// The valid keys that it found.
        keys: Vec<HeldKey>,
    },
    /// The database is damaged. The node writes its whole persistent state from memory, and announces the batch with
    /// [`Output::FullState`](super::Output::FullState).
    RewriteState,
    /// An [`Output::ReadValues`](super::Output::ReadValues) finished.
    ValuesRead {
        /// ID of the read.
        id: u64,
        /// The contents of each value that the database has, or `None` if the database could not be read.
        contents: Option<Vec<Option<Content>>>,
    },
    /// A damaged database was replaced, without some of the values that it should have kept.
    ValuesLost {
        /// The missing values.
        values: Vec<StoredValue>,
    },
    /// The set of workloads that need a plugin of this node that is not running has changed.
    FailingPlugins {
        /// The workloads.
        workloads: std::collections::BTreeSet<WorkloadName>,
    },
    /// The traffic of this site's metered uplink has grown.
    #[doc(hidden)]
    UplinkUsed {
        /// The traffic in this month.
        usage: crate::fleet_records::UplinkUsage,
    },
    /// An [`Output::Fetch`](super::Output::Fetch) has made progress.
    #[doc(hidden)]
    Downloading {
        /// The component.
        hash: Hash,
        /// The share that has arrived.
        percent: u8,
    },
    /// Records have arrived without a link. The node replies once those that it accepts are durable.
    #[doc(hidden)]
    ImportRecords {
        /// ID of the command.
        id: CommandId,
        /// The signed records.
        records: Vec<Vec<u8>>,
    },
    /// The node should move its replicas to other nodes, and then act as on [`Input::Leave`].
    Stop,
    /// The node should leave now: drain its replicas and notify its peers.
    Leave,
    /// A frame of `length` bytes has started to arrive on a reconciliation stream.
    #[doc(hidden)]
    SyncFrameStarted { id: SyncId, length: usize },
    /// A message has been in transit for [`Self::SLOW_TRANSFER_TIME`]. The input follows again, with the same `id`
    /// and `has_ended`, once the message has arrived or failed.
    #[doc(hidden)]
    SlowTransfer { peer: NodeId, direction: Direction, id: u64, has_ended: bool },
}

/// The direction of a message, as this node sees it.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    Incoming,
    Outgoing,
}

impl Input {
    /// Size of the smallest frame whose [start](Self::SyncFrameStarted) must be reported. Smaller frames arrive
    /// within a session's timeout.
    #[doc(hidden)]
    pub const LARGE_SYNC_FRAME_BYTES_MIN: usize = 8 * 1024;

    /// Time after which a message must be reported as [slow](Self::SlowTransfer). It is well below the delay before
    /// a request is repeated.
    #[doc(hidden)]
    pub const SLOW_TRANSFER_TIME: Duration = Duration::from_millis(200);
}
