//! The values that a node's [inputs and outputs](crate::interface) carry.

use crate::job::ticket::Pack;
use crate::workload::Link;
use orbweave_model::uses::Uses;
use orbweave_model::{Hash, InstanceId, NodeId, WorkloadName};
use orbweave_trust::{Noted, Release};
use std::ops::Range;
use std::time::Duration;

#[allow(deprecated)]
pub use crate::compat::io::{Input, Output};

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
