//! The events that a host schedules for itself. [`step`](super::step) dispatches them when they are due.

use orbweave_core::ExecutorEvent;
use orbweave_core::durability::{FetchOutcome, StoreError};
use orbweave_core::io::{LotOutput, SyncId};
use orbweave_core::messages::{DeliveryId, MessageId};
use orbweave_core::register::StoreOutcome;
use orbweave_model::{Hash, InstanceId, WorkloadName};

/// A delayed event on a host.
#[derive(Debug)]
pub(crate) enum HostEvent {
    /// A disk transaction has finished.
    Synced,
    Fetched(Hash, Result<(), String>),
    Compiled(Hash),
    Executed(InstanceId, ExecutorEvent),
    /// An instance of exclusive work increments its counter.
    IncrementCounter(InstanceId),
    /// An instance performs an operation on its shared store.
    UseStore(InstanceId),
    /// A step of the host's client for stored data.
    Data(Box<DataStep>),
    /// An instance has finished handling a message.
    MessageHandled(Box<PendingDelivery>),
    /// A batch of a job has finished.
    BatchFinished((WorkloadName, u32), Result<LotOutput, String>),
    Linked {
        peer: u32,
    },
    /// The link to this incarnation of the peer times out, unless the peer has responded since.
    LinkTimeout {
        peer: u32,
        incarnation: u32,
    },
    /// A peer closed its end of the link. Ignored if a new link has been established since.
    LinkClosed {
        peer: u32,
    },
    StreamFailed(SyncId),
    /// The timer of the host's transport, in a run with paths.
    EndpointTimer,
    /// A peer responded with a renewed certificate.
    Certified(Vec<u8>),
}

/// A scheduled action of a host's storage client.
#[derive(Debug)]
pub(crate) enum DataStep {
    Operate,
    Sweep,
    Responded(u64, Answer),
    /// A transfer of an upload to host `to` has ended. `incarnation` is that host's incarnation at the start,
    /// or `None` if the transfer failed to start.
    Sent {
        upload: u64,
        to: usize,
        incarnation: Option<u32>,
    },
    Commit(u64),
    /// A download has ended. `from` is the source host and its incarnation; `fetch` is the id of the core's
    /// request, if it made one.
    Downloaded {
        workload: WorkloadName,
        upload: u64,
        from: (usize, u32),
        fetch: Option<u64>,
    },
    Fetched(u64, FetchOutcome),
    /// Deletes an upload that the index does not reference.
    Discard(WorkloadName, u64),
}

pub(crate) type Answer = Result<StoreOutcome, StoreError>;

/// A delivery that an instance is currently handling.
#[derive(Debug)]
pub(crate) struct PendingDelivery {
    pub id: DeliveryId,
    pub instance: InstanceId,
    pub message: MessageId,
    pub workload: WorkloadName,
}
