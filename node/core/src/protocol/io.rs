//! The inputs and outputs of a node.

use crate::event::Event;
use crate::job::ticket::Pack;
use crate::messaging::{DeliveryId, Publication};
use crate::protocol::register::StoreRequest;
use crate::protocol::vault::{Operation, Outcome};
use crate::workload::Link;
use orbweave_model::uses::Uses;
use orbweave_model::{Hash, InstanceId, NodeId, Wall, WorkloadName};
use orbweave_trust::{Noted, Release};
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

/// Identifies a reconciliation stream. The node numbers the streams that it opens, and the driver numbers
/// those opened by peers. The two sequences are independent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SyncId {
    /// The remote end of the stream.
    pub peer: NodeId,
    /// Whether this node opened the stream.
    pub ours: bool,
    /// The stream's sequence number.
    pub number: u64,
}

/// An ID, chosen by the driver, that matches a command with its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CommandId(pub u64);

/// Identifies a batch of disk writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct BatchId(pub u64);

/// An event that the executor reports for an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExecutorEvent {
    /// The component was compiled, or was found in the compilation cache.
    Compiled {
        /// Whether a cached compilation was used.
        cached: bool,
        /// Time taken to compile or load the component.
        took: Duration,
    },
    /// The instance is ready to serve requests.
    Running,
    /// The instance failed to start, or exited on its own.
    Failed {
        /// A description of the failure.
        reason: String,
    },
}

/// An input that the driver or simulator passes to a node.
#[derive(Debug, Clone)]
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
    Letter {
        /// The sender, as authenticated by the link.
        from: NodeId,
        /// The encoded message.
        bytes: Vec<u8>,
    },
    /// An instance of exclusive work requested an operation on its slot store.
    Vault {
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
        /// ID of this operation, repeated in the response, which is a [`StoreOutput`](crate::StoreOutput).
        id: CommandId,
        /// The store and the requested operation.
        request: Box<StoreRequest>,
    },
    /// A batch of a job finished on this node.
    Lot {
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
    /// The node should leave gracefully: hand over its work and notify its peers.
    Leave,
}

/// The start of the failure reason of an instance whose program exited or trapped. Such an instance is restarted
/// on the same node.
#[doc(hidden)]
pub const PROGRAM_ENDED_PREFIX: &str = "the program ended: ";

/// The parameters with which the executor starts an instance.
#[derive(Debug, Clone)]
pub struct Start {
    /// ID of the new instance.
    pub instance: InstanceId,
    /// The workload that the instance belongs to.
    pub workload: WorkloadName,
    /// The number of the slot in which the instance runs.
    pub slot: u32,
    /// The verified release of the component to run. A `Release` value can only be created by verifying a
    /// signed release.
    pub release: Release,
    /// Environment variables of the guest.
    pub env: Vec<(String, String)>,
    /// Memory limit in bytes.
    pub memory_bytes: u64,
    /// Maximum duration of one call.
    pub call_time: Duration,
    /// Maximum number of concurrent calls.
    pub concurrency: u32,
    /// HTTP path of the health check, if any. The check must succeed before the instance counts as running,
    /// and must keep succeeding afterwards.
    pub health: Option<String>,
    /// The component's imports that are served by other workloads.
    pub links: Vec<Link>,
    /// Whether the instance runs exclusive work. If so, calls in progress are aborted when the instance
    /// stops, because another node may then run the slot.
    pub exclusive: bool,
}

/// The parameters with which the executor runs a batch of a job's tasks.
#[derive(Debug, Clone)]
pub struct RunLot {
    /// Name of the job that the batch belongs to.
    pub job: WorkloadName,
    /// Hash that distinguishes the job from other jobs with the same name.
    pub identity: Hash,
    /// The batch number.
    pub lot: u32,
    /// Indexes of the batch's tasks.
    pub tasks: Range<u32>,
    /// The verified release of the component to run. A `Release` value can only be created by verifying a
    /// signed release.
    pub release: Release,
    /// The standard input of the tasks.
    pub input: LotInput,
    /// Nodes that may have the component and the input, most likely first.
    pub providers: Vec<NodeId>,
    /// Command-line arguments of each task, without the program's name.
    pub args: Vec<String>,
    /// Environment variables of each task.
    pub env: Vec<(String, String)>,
    /// Memory limit per task, in bytes.
    pub memory_bytes: u64,
    /// Maximum run time of one task.
    pub task_time: Duration,
    /// Number of times that a failed task is retried.
    pub retries: u32,
    /// Maximum number of concurrent tasks.
    pub width: u32,
    /// Maximum size in bytes of a single output that a task produces.
    pub output_bytes_max: u64,
    /// Maximum total size in bytes of the batch's outputs.
    pub outputs_bytes_max: u64,
    /// The external resources that the tasks may use.
    pub uses: Uses,
}

/// The source of standard input for the tasks of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LotInput {
    /// The tasks have no input.
    None,
    /// A blob that contains the submitted [inputs](crate::job::pack::Inputs), one per task.
    Given(Pack),
    /// Blobs that contain the [outputs](crate::job::pack::Outputs) of an upstream job. Either each task reads
    /// the output of one upstream task, or a single task reads all outputs.
    Written(Vec<Pack>),
}

/// The result of a finished batch of tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LotOutput {
    /// The blob that contains the output of each task.
    pub output: Pack,
    /// Number of tasks that failed on every attempt.
    pub failed: u32,
}

/// One write to the node's database. All writes in a batch become durable atomically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    /// Stores a record under its ID.
    PutRecord {
        /// The encoded record ID.
        key: Vec<u8>,
        /// The record's signed envelope.
        value: Vec<u8>,
    },
    /// Deletes a record that expired or was evicted.
    DropRecord {
        /// The encoded record ID.
        key: Vec<u8>,
    },
    /// Stores the node's own state, which it needs after a restart.
    PutSelf {
        /// The encoded state, opaque to the driver.
        value: Vec<u8>,
    },
    /// Stores an accepted release, so that older releases are still rejected after a restart. Each release
    /// has its own entry, so that accepting one does not rewrite all the others.
    PutRelease {
        /// The entry's key, which consists of the release's publisher and name.
        key: Vec<u8>,
        /// The encoded entry, opaque to the driver.
        value: Vec<u8>,
    },
    /// Stores local state other than records, such as that of a job or of exclusive work.
    PutEntry {
        /// The entry's database key, which identifies its owner (such as a job) and the item.
        key: Vec<u8>,
        /// The encoded entry, opaque to the driver.
        value: Vec<u8>,
    },
    /// Deletes an entry that was stored with [`Write::PutEntry`].
    DropEntry {
        /// The database key of the entry to delete, which identifies its owner (such as a job) and the item.
        key: Vec<u8>,
    },
}

impl From<Noted> for Write {
    fn from(Noted { key, value }: Noted) -> Self {
        Self::PutRelease { key, value }
    }
}

/// An action for the driver or simulator to perform. Most outputs are datagrams, so large and rare variants
/// are boxed.
#[derive(Debug, Clone)]
pub enum Output {
    /// Send a datagram; it may be lost.
    Datagram {
        /// The node to send the datagram to.
        to: NodeId,
        /// The encoded datagram, at most `limit::DATAGRAM_BYTES_MAX` bytes.
        bytes: Vec<u8>,
    },
    /// Send a message that may be longer than a datagram. It arrives complete or not at all, and may be
    /// reordered.
    Letter {
        /// The node to send the message to.
        to: NodeId,
        /// The encoded message, at most `limit::LETTER_BYTES_MAX` bytes.
        bytes: Vec<u8>,
    },
    /// Publish a record by gossip; it may be lost.
    Publish {
        /// The encoded record.
        bytes: Vec<u8>,
    },
    /// Send a frame on a reconciliation stream. If this node initiates the reconciliation, the first frame
    /// opens the stream.
    Sync {
        /// The reconciliation stream on which to send the frame.
        id: SyncId,
        /// The encoded frame.
        bytes: Vec<u8>,
    },
    /// Close a reconciliation stream once its frames are sent.
    SyncClose {
        /// The reconciliation stream to close.
        id: SyncId,
    },
    /// Replace this node's certificate with a renewed one.
    Renewed {
        /// The new certificate's signed envelope.
        certificate: Vec<u8>,
    },
    /// Try to establish a link to a node.
    Dial {
        /// The node that is expected at `addresses`.
        peer: NodeId,
        /// Addresses at which the node may be reachable.
        addresses: Vec<SocketAddr>,
    },
    /// Request a new certificate from a node, because this node's certificate has expired and peers reject
    /// its links.
    AskRenewal {
        /// The node that is expected at `addresses`.
        peer: NodeId,
        /// Addresses at which the node may be reachable.
        addresses: Vec<SocketAddr>,
    },
    /// Disconnect a peer whose certificate was revoked.
    Evict {
        /// The peer to disconnect.
        peer: NodeId,
    },
    /// Fetch and verify a blob from the first provider that has it.
    Fetch {
        /// Hash of the blob.
        hash: Hash,
        /// Size of the blob in bytes, as stated in the release.
        size: u64,
        /// Nodes that may have the blob, most likely first.
        providers: Vec<NodeId>,
    },
    /// Compile a locally stored component in advance, so that it starts quickly later.
    Prepare {
        /// The verified release of the component to compile. A `Release` value can only be created by
        /// verifying a signed release.
        release: Release,
    },
    /// Start an instance of a locally stored component.
    Start(Box<Start>),
    /// Run a batch of a job, after fetching its component and input.
    RunLot(Box<RunLot>),
    /// Abort a batch of a job whose result is not needed.
    StopLot {
        /// Name of the job that the batch belongs to.
        job: WorkloadName,
        /// The batch number.
        lot: u32,
    },
    /// The response to an operation on the slot store of exclusive work.
    Vault {
        /// ID of the operation.
        id: CommandId,
        /// The result, or the reason why the operation failed or may have failed.
        result: Result<Outcome, String>,
    },
    /// Allow or forbid members to fetch a blob of a job.
    Share {
        /// Hash of the blob.
        hash: Hash,
        /// Whether members may fetch the blob.
        with_members: bool,
    },
    /// Stop an instance.
    Stop {
        /// The instance to stop.
        instance: InstanceId,
    },
    /// Persist a batch of writes, then report [`Input::Persisted`].
    Persist {
        /// ID of the batch.
        batch: BatchId,
        /// The writes to persist atomically.
        writes: Vec<Write>,
    },
    /// The response to a command.
    Reply {
        /// ID of the command.
        id: CommandId,
        /// `Ok` once the command's effect is durable, or the reason why it was rejected.
        result: Result<(), String>,
    },
    /// Report an event to users and tests.
    Notify(Box<Event>),
    /// The routes or the running replicas changed.
    RoutesChanged,
}
