//! The events that a host schedules for itself. [`step`](super::step) dispatches them when they are due.

use super::database::DatabaseStep;
use orbweave_core::contacts::Transfer;
use orbweave_core::copies::SpareFetch;
use orbweave_core::durability::{FetchOutcome, StoreError};
use orbweave_core::io::{LotOutput, SyncId};
use orbweave_core::messages::Delivery;
use orbweave_core::register::{Content, StoreOutcome};
use orbweave_core::{ExecutorEvent, StoredValue};
use orbweave_model::{Hash, InstanceId, Mono, WorkloadName};

/// A delayed event on a host.
#[derive(Debug)]
pub(crate) enum HostEvent {
    /// A disk transaction has finished.
    DiskSynced,
    /// A read of values reaches the disk.
    ValueReadDue(u64, Vec<StoredValue>),
    /// Its result reaches the node.
    ValuesRead(u64, Option<Vec<Option<Content>>>),
    /// A read of entries, up to this many bytes, reaches the disk.
    EntryReadDue(u64, Vec<Vec<u8>>, usize),
    /// Its result reaches the node.
    EntriesRead(u64, Option<Vec<Option<Vec<u8>>>>),
    BlobFetched(Hash, Result<(), String>),
    /// A step of a resumable transfer to the host has ended.
    TransferStep(Box<ActiveTransfer>),
    /// The transfer of a spare copy has ended. It had a source, given as host and incarnation, or none.
    SpareTransferEnded(Box<SpareFetch>, Option<(usize, u32)>),
    ComponentCompiled(Hash),
    InstanceStateChanged(InstanceId, ExecutorEvent),
    /// An instance of exclusive work increments its counter.
    IncrementCounter(InstanceId),
    /// An instance performs an operation on its shared store.
    StoreOperationDue(InstanceId),
    /// A scheduled step of the host's simulated storage client.
    DataClientStep(Box<StorageClientStep>),
    /// A scheduled step of the host's database client.
    DatabaseStep(Box<DatabaseStep>),
    /// An instance has finished handling a message.
    MessageHandled(Box<Delivery>),
    /// A batch of a job has finished.
    BatchFinished((WorkloadName, u32), Result<LotOutput, String>),
    HandshakeFinished {
        peer_index: u32,
    },
    /// The timeout of the link to one incarnation of a peer. The link is closed unless the peer has become
    /// reachable again.
    LinkTimeout {
        peer_index: u32,
        peer_incarnation: u32,
    },
    /// A peer closed its end of the link. Ignored if a new link has been established since.
    LinkClosed {
        peer_index: u32,
    },
    SyncStreamFailed(SyncId),
    /// The timer of the host's transport has expired. Occurs only in runs with a `[paths]` table.
    TransportTimer,
    /// A peer responded with a renewed certificate.
    CertificateRenewed(Vec<u8>),
}

/// A resumable transfer in progress.
#[derive(Debug)]
pub(crate) struct ActiveTransfer {
    pub request: Transfer,
    /// The sending host and its incarnation, if the transfer needs a link and had one at its start.
    pub sender: Option<(usize, u32)>,
    pub received_bytes: u64,
    /// The bytes that arrive at the end of the current step.
    pub step_bytes: u64,
    /// When the sender last responded.
    pub advanced_at: Mono,
}

/// A scheduled action of a host's storage client.
#[derive(Debug)]
pub(crate) enum StorageClientStep {
    RunOperations,
    SweepObjects,
    HandleResponse(u64, StoreResult),
    /// A transfer of an upload to `target_host` has ended. `incarnation` is that host's incarnation at the
    /// start of the transfer, or `None` if the transfer failed to start.
    UploadTransferFinished {
        upload_number: u64,
        target_host: usize,
        target_incarnation: Option<u32>,
    },
    CommitUpload(u64),
    /// A download of an object has ended. `source` is the source host and its incarnation. `fetch_id` is the
    /// id of the node's fetch request, if the node requested the download.
    DownloadFinished {
        workload: WorkloadName,
        upload_number: u64,
        source_host_and_incarnation: (usize, u32),
        fetch_id: Option<u64>,
    },
    ReportFetchOutcome(u64, FetchOutcome),
    /// Deletes the contents of an upload that the container's index does not reference.
    DiscardUpload(WorkloadName, u64),
}

pub(crate) type StoreResult = Result<StoreOutcome, StoreError>;
