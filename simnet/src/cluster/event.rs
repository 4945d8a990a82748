//! The events that a host schedules for itself. [`step`](super::step) dispatches them when they are due.

use orbweave_core::ExecutorEvent;
use orbweave_core::durability::{FetchOutcome, StoreError};
use orbweave_core::io::{LotOutput, SyncId};
use orbweave_core::messages::{DeliveryId, MessageId};
use orbweave_core::register::StoreOutcome;
use orbweave_model::{Hash, InstanceId, WorkloadName};

/// What happens on a host by itself, later.
#[derive(Debug)]
pub(crate) enum Job {
    /// A transaction is over.
    Synced,
    Fetched(Hash, Result<(), String>),
    Compiled(Hash),
    Executed(InstanceId, ExecutorEvent),
    /// An instance of exclusive work counts.
    Counts(InstanceId),
    /// An instance uses the store that it shares with others.
    UsesStore(InstanceId),
    /// A step of its client of stored data.
    Data(Box<Step>),
    /// An instance is done with a message.
    Handled(Box<Handling>),
    /// A lot of a job ended.
    Ran((WorkloadName, u32), Result<LotOutput, String>),
    Linked {
        peer: u32,
    },
    /// The link to that life of the peer is down, unless it answered meanwhile.
    Silent {
        peer: u32,
        life: u32,
    },
    /// A peer closed its end of the link, unless there is another by now.
    Closed {
        peer: u32,
    },
    StreamFailed(SyncId),
    /// The timer of its transport, in a run with paths.
    Endpoint,
    /// A peer answered with a new certificate.
    Certified(Vec<u8>),
}

/// Something that a host does later.
#[derive(Debug)]
pub(crate) enum Step {
    Operate,
    Sweep,
    Answered(u64, Answer),
    /// An upload has reached another host, in this incarnation. None if the transfer failed to start.
    Sent {
        upload: u64,
        to: usize,
        life: Option<u32>,
    },
    Commit(u64),
    /// A download from a host in this incarnation ends. `fetch` is the core's request, if it made one.
    Downloaded {
        workload: WorkloadName,
        upload: u64,
        from: (usize, u32),
        fetch: Option<u64>,
    },
    Fetched(u64, FetchOutcome),
    /// An upload that the index no longer names is deleted.
    Discard(WorkloadName, u64),
}

pub(crate) type Answer = Result<StoreOutcome, StoreError>;

/// An instance that is at a message.
#[derive(Debug)]
pub(crate) struct Handling {
    pub id: DeliveryId,
    pub instance: InstanceId,
    pub message: MessageId,
    pub workload: WorkloadName,
}
