//! Messages about job batches that run on nodes on scheduled links.
//!
//! A job's leader assigns a batch to such a node, announces the assignment to the zone, and has the batch
//! staged at the stations of the node's next passes. A station offers the batch in its pass. The node reports
//! the batch's state to every station that it meets, which forwards the report to the job's coordinators.
//! Stations persist nothing: the leader stages again after a restart, and the node keeps a result until it
//! learns that the batch has ended.

use crate::job::ticket::Pack;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::{Hash, NodeId, Resources, Selector, Wall, WorkloadName};

/// Maximum number of passes that an itinerary lists per direction.
pub(crate) const LEGS_MAX: usize = 16;
/// Maximum number of assignments or reports in one message.
pub(crate) const ITEMS_PER_MESSAGE_MAX: usize = 64;

/// Identifies a batch of a job.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(map)]
pub struct BatchRef {
    /// The job's name.
    #[n(0)]
    pub job: WorkloadName,
    /// The batch's index.
    #[n(1)]
    pub index: u32,
    /// The hash that distinguishes the job from others with the same name.
    #[n(2)]
    pub identity: Hash,
}

/// The transfers and computation that a batch is expected to need.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Demand {
    /// The job's component.
    #[n(0)]
    pub component: Pack,
    /// Size of the batch's input.
    #[n(1)]
    pub input_bytes: u64,
    /// Number of tasks in the batch.
    #[n(2)]
    pub tasks: u32,
    /// Expected running time of one task.
    #[n(3)]
    pub task_ms: u64,
    /// Expected size of the batch's output.
    #[n(4)]
    pub output_bytes: u64,
    /// The resources of one task.
    #[n(5)]
    pub need: Resources,
    /// The labels that the worker must have.
    #[n(6)]
    pub requires: Selector,
}

/// The progress of an assigned batch, as far as it is known on the ground.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Stage {
    /// The worker lacks the batch, or the given numbers of bytes of its component and of its input.
    #[n(0)]
    Upload(#[n(0)] u64, #[n(1)] u64),
    /// The worker has everything, and waits for free capacity.
    #[n(1)]
    Queued,
    /// The batch is running, and is expected to finish at the given time.
    #[n(2)]
    Running(#[n(0)] Wall),
    /// The batch has run. The given number of bytes of its output are not on the ground yet.
    #[n(3)]
    Download(#[n(0)] u64),
}

impl Stage {
    /// Returns the stage's position in a batch's life.
    pub(crate) fn rank(self) -> u8 {
        match self {
            Self::Upload(..) => 0,
            Self::Queued => 1,
            Self::Running(_) => 2,
            Self::Download(_) => 3,
        }
    }

    pub(crate) fn has_started(self) -> bool {
        matches!(self, Self::Running(_) | Self::Download(_))
    }
}

/// The part of a transfer that one pass carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Leg {
    /// The ground node at the other end of the pass.
    #[n(0)]
    pub station: NodeId,
    /// Start of the pass.
    #[n(1)]
    pub begins: Wall,
    /// End of the pass.
    #[n(2)]
    pub ends: Wall,
    /// Number of bytes that the pass carries.
    #[n(3)]
    pub bytes: u64,
    /// When the last of those bytes arrives.
    #[n(4)]
    pub arrives: Wall,
}

impl Leg {
    pub(crate) fn is_open(&self, now: Wall) -> bool {
        self.begins <= now && now < self.ends
    }
}

/// The predicted course of a batch. Of more than [`LEGS_MAX`] passes, the first ones and the last are listed.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Itinerary {
    /// The passes that carry the component and the input.
    #[n(0)]
    pub uploads: Vec<Leg>,
    /// When the batch starts. For a batch that has started, the time of the prediction.
    #[n(1)]
    pub starts_at: Wall,
    /// The passes that carry the output.
    #[n(2)]
    pub downloads: Vec<Leg>,
    /// When the result is on the ground.
    #[n(3)]
    pub result_at: Wall,
}

impl Itinerary {
    pub(crate) fn legs(&self) -> impl Iterator<Item = &Leg> {
        self.uploads.iter().chain(&self.downloads)
    }
}

/// The beginning of an output, which a station has downloaded. The next station continues from there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct PartialOutput {
    /// The whole output.
    #[n(0)]
    pub output: Pack,
    /// The station.
    #[n(1)]
    pub holder: NodeId,
    /// Number of bytes that the station has.
    #[n(2)]
    pub bytes: u64,
}

/// A batch that a job's leader has assigned to a node on scheduled links.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Assignment {
    /// The batch.
    #[n(0)]
    pub batch: BatchRef,
    /// The leader's ballot, and a number that increases with each of its announcements.
    #[n(1)]
    pub version: (u64, u64),
    /// The node that runs the batch.
    #[n(2)]
    pub worker: NodeId,
    /// The job's deadline. Batches with earlier deadlines are transferred and started first.
    #[n(3)]
    pub deadline: Wall,
    /// The expected transfers and computation.
    #[n(4)]
    pub demand: Demand,
    /// The known progress.
    #[n(5)]
    pub stage: Stage,
    /// The predicted course, or `None` if the known passes cannot complete the batch.
    #[n(6)]
    pub itinerary: Option<Itinerary>,
    /// The largest part of the output that is on the ground.
    #[n(7)]
    pub partial_output: Option<PartialOutput>,
    /// If the batch goes before others with earlier deadlines, the time that orders it instead of its deadline.
    #[n(8)]
    pub priority: Option<Wall>,
}

impl Assignment {
    /// Returns the key by which the worker orders its batches, lowest first.
    pub(crate) fn queue_key(&self) -> Wall {
        self.priority.unwrap_or(self.deadline)
    }

    /// Returns when the result is expected on the ground.
    pub fn result_at(&self) -> Option<Wall> {
        self.itinerary.as_ref().map(|itinerary| itinerary.result_at)
    }

    /// Counts the downloaded part of the output as missing again, unless its station is one of `hosts`.
    pub(crate) fn forget_lost_output(&mut self, hosts: &[NodeId]) {
        if let Some(lost) = self.partial_output.take_if(|partial| !hosts.contains(&partial.holder)) {
            self.stage = Stage::Download(lost.output.size);
        }
    }

    pub(crate) fn legs(&self) -> impl Iterator<Item = &Leg> {
        self.itinerary.iter().flat_map(Itinerary::legs)
    }
}

/// Everything that a worker needs to run a batch, except the blobs.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct BatchOrder {
    #[n(0)]
    pub ticket: ByteVec,
    #[n(1)]
    pub index: u32,
    /// The outputs of another job that the batch reads.
    #[n(2)]
    pub upstream_outputs: Vec<Pack>,
    /// See [`Assignment::priority`].
    #[n(3)]
    pub priority: Option<Wall>,
}

/// A station's offer of a batch to its worker. A repeated offer requests a report.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct BatchOffer {
    #[n(0)]
    pub batch: BatchRef,
    #[n(1)]
    pub order: BatchOrder,
    /// Whether the component and the input can be fetched from the station.
    #[n(2)]
    pub has_blobs: bool,
}

/// The state of a batch on its worker.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum BatchState {
    /// The batch has not started. Contains the missing bytes of the component and of the input.
    #[n(0)]
    Waiting(#[n(0)] u64, #[n(1)] u64),
    /// The batch has been running for the given number of milliseconds.
    #[n(1)]
    Running(#[n(0)] u64),
    /// The batch has run. Contains the worker's signed receipt.
    #[n(2)]
    Finished(#[n(0)] ByteVec),
    /// The worker cannot run the batch, for the given reason, and has dropped it.
    #[n(3)]
    Refused(#[n(0)] String),
}

/// A worker's report on a batch.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct BatchReport {
    #[n(0)]
    pub batch: BatchRef,
    #[n(1)]
    pub worker: NodeId,
    /// The job's coordinators, to which a station forwards the report.
    #[n(2)]
    pub coordinators: Vec<NodeId>,
    /// The worker's time, which orders its reports.
    #[n(3)]
    pub at: Wall,
    #[n(4)]
    pub state: BatchState,
    /// Bytes of job data that the current pass has carried: down if the batch has finished, and otherwise up.
    #[n(5)]
    pub pass_bytes_used: u64,
    /// Bytes of the output that the forwarding station has, if it has any.
    #[n(6)]
    pub downloaded_bytes: Option<u64>,
    /// The reason why the last transfer failed.
    #[n(7)]
    pub transfer_error: Option<String>,
}

/// The measured cost of one task of a component.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct TaskCost {
    #[n(0)]
    pub component: Hash,
    #[n(1)]
    pub task_ms: u64,
    #[n(2)]
    pub output_bytes: u64,
}

#[cfg(test)]
mod tests;
