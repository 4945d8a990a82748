//! The specification of a job, which is the body of its signed ticket.

use crate::common::{Quorum, concat_cbor_maps};
use crate::job::outcome::Receipt;
use crate::job::source::Source;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::isolation::{Denial, Isolation, JOB_PREFIX};
use orbweave_model::uses::Uses;
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Hash, NodeId, PublicKey, Resources, Selector, Wall, WorkloadName, limit};
use orbweave_state::record::Record;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of coordinators per job.
pub const STEWARDS_MAX: usize = 3;
/// Maximum number of batches per job. The number is limited because each batch needs a Paxos register on
/// every coordinator and an input reference in the ticket.
pub const LOTS_MAX: u32 = 1_024;
/// Maximum number of tasks per batch.
pub const LOT_MAX: u32 = 4_096;
/// Maximum total number of a job's arguments and environment variables.
pub const WORDS_MAX: usize = 1_024;
/// Maximum size, in bytes, of a batch's input. Also the default limit on the size of a batch's output.
pub const PACK_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// Hard limit on the size of a batch's output, in bytes. It also limits the input that a batch reads from
/// another job.
pub const OUTPUTS_BYTES_MAX: u64 = 64 * 1024 * 1024 * 1024;

/// Maximum time for a worker to fetch the input of a batch.
const INPUT_FETCH_TIME_MAX: Duration = Duration::from_secs(3_600);

/// A reference to a blob that holds the input or output of each task in a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub struct Pack {
    /// The hash of the blob.
    #[n(0)]
    pub hash: Hash,
    /// The size of the blob in bytes.
    #[n(1)]
    pub size: u64,
}

/// The specification of a job: the body of its ticket.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct JobSpec {
    /// The signed release of the component.
    #[n(0)]
    pub release: ByteVec,
    /// Arguments of every task, without the program's name.
    #[n(1)]
    pub args: Vec<String>,
    /// The environment of every task.
    #[n(2)]
    pub env: Vec<(String, String)>,
    /// Number of tasks.
    #[n(3)]
    pub tasks: u32,
    /// The batch size: the number of tasks sent to a worker together. The last batch may be smaller.
    #[n(4)]
    pub lot: u32,
    /// The standard input of the tasks, one pack per batch. Empty if the tasks have no input.
    #[n(5)]
    pub inputs: Vec<Pack>,
    /// The label selector that workers must match.
    #[n(6)]
    pub requires: Selector,
    /// Resources that one task requires while it runs.
    #[n(7)]
    pub need: Resources,
    /// Maximum running time of a task, in milliseconds.
    #[n(8)]
    pub task_ms: u64,
    /// The time after which no batch is started.
    #[n(9)]
    pub deadline: Wall,
    /// Maximum number of retries of a failed task.
    #[n(10)]
    pub retries: u32,
    /// The job's coordinators.
    #[n(11)]
    pub stewards: Vec<NodeId>,
    /// Whether the job is cancelled, in which case batches that have no final result yet must not run.
    #[n(12)]
    pub cancelled: bool,
    /// The job whose output is the standard input of this one. If both jobs have the same task count and
    /// batch size, each task reads the output of the matching task. If this job has one task, it reads all
    /// outputs in order.
    #[n(13)]
    pub source: Option<Source>,
}

/// Additional job settings, stored in the job's ticket next to its [`JobSpec`]. They are excluded from the
/// job's identity hash, because the first Orbweave release forwards them without interpreting them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
#[non_exhaustive]
pub struct JobOptions {
    /// Maximum number of bytes that a task may write to each of its outputs. `None` means [`PACK_BYTES_MAX`].
    #[n(14)]
    pub output_bytes_max: Option<u64>,
    /// The resources outside the mesh that the tasks may access.
    #[n(15)]
    pub uses: Option<Uses>,
    /// The expected running time of one task in milliseconds, for planning across contacts.
    #[doc(hidden)]
    #[n(16)]
    pub expected_task_ms: Option<u64>,
    /// The expected output size of one task in bytes, for planning across contacts.
    #[doc(hidden)]
    #[n(17)]
    pub expected_output_bytes: Option<u64>,
    /// The worker's folder whose objects are the input, as `NAME` or `NAME/PREFIX`.
    #[doc(hidden)]
    #[n(18)]
    pub input_folder: Option<String>,
    /// The key that set the job's schedule, if a restore has signed it again with another.
    #[doc(hidden)]
    #[n(19)]
    pub author_before_restore: Option<PublicKey>,
}

impl JobOptions {
    /// Checks that a job may use all the resources that it names.
    pub(crate) fn check_permissions(&self, isolation: &Isolation, name: &WorkloadName) -> Result<(), Denial> {
        let job = format!("{JOB_PREFIX}{name}");
        let folder = self.input_folder.as_ref().and_then(|folder| folder.split('/').next());
        folder.iter().try_for_each(|folder| isolation.check_folder(&job, folder))?;
        isolation.restrict(&job, &mut self.uses.clone().unwrap_or_default())
    }

    /// Decodes the options from a ticket and checks their limits.
    pub fn of(record: &Record) -> Result<Self, WireError> {
        let what = "the options of a job";
        let options: Self = wire::decode_open(what, record.body(), limit::RECORD_BYTES_MAX)?;
        match options.uses.as_ref().and_then(Uses::beyond) {
            None => Ok(options),
            Some((beyond, max)) => {
                Err(WireError::Malformed { what, why: format!("more than {max} {beyond}") })
            }
        }
    }

    /// Returns the size limits for each output of a task, and for the total output of a batch of `tasks`
    /// tasks.
    pub fn output_bounds(&self, tasks: u64) -> (u64, u64) {
        let Some(each) = self.output_bytes_max else {
            // Coordinators of the first release would reject a larger output.
            return (PACK_BYTES_MAX, PACK_BYTES_MAX);
        };
        let each = each.min(OUTPUTS_BYTES_MAX);
        let has_files = self.uses.as_ref().is_some_and(|uses| uses.output_dir.is_some());
        let outputs = 2 + u64::from(has_files);
        let all = each.saturating_mul(outputs).saturating_mul(tasks).saturating_add(PACK_BYTES_MAX);
        (each, all.min(OUTPUTS_BYTES_MAX))
    }
}

impl JobSpec {
    /// Encodes the specification as a ticket body.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Encodes the specification together with `options` as a ticket body.
    pub fn encode_with(&self, options: &JobOptions) -> Vec<u8> {
        concat_cbor_maps(&self.encode(), &wire::encode(options))
    }

    /// Decodes the specification from a ticket. The result is cached in the record.
    pub fn of(record: &Record) -> Result<Arc<Self>, WireError> {
        record.read(|body| wire::decode_open("a job", body, limit::RECORD_BYTES_MAX))
    }

    /// Returns a hash that identifies the job across its tickets: a ticket that cancels a job has the same
    /// identity as the original.
    pub fn identity(&self, author: &PublicKey) -> Hash {
        let cancelled_spec = Self { cancelled: true, ..self.clone() };
        Hash::of(&[&cancelled_spec.encode()[..], author.as_bytes()].concat())
    }

    /// Returns the number of batches.
    pub fn lots(&self) -> u32 {
        self.tasks.div_ceil(self.lot.max(1))
    }

    /// Returns the task numbers of a batch.
    pub fn tasks_of(&self, batch: u32) -> std::ops::Range<u32> {
        let start = batch.saturating_mul(self.lot);
        start..start.saturating_add(self.lot).min(self.tasks)
    }

    /// Returns the maximum time that a worker needs for a batch: the time to fetch its input, plus the time
    /// limit of every task and retry.
    pub(crate) fn max_batch_duration(&self) -> Duration {
        let tries = u64::from(self.lot).saturating_mul(u64::from(self.retries) + 1);
        Duration::from_millis(self.task_ms.saturating_mul(tries)).saturating_add(INPUT_FETCH_TIME_MAX)
    }

    /// Returns whether a receipt is valid for this job. It must name the given `batch` and `identity` hash,
    /// and its output size and failure count must be within the limits.
    pub(crate) fn is_valid_receipt(&self, receipt: &Receipt, identity: Hash, batch: u32) -> bool {
        receipt.job == identity
            && receipt.lot == batch
            && batch < self.lots()
            && receipt.output.size <= OUTPUTS_BYTES_MAX
            && receipt.failed as usize <= self.tasks_of(batch).len()
    }

    /// Returns the number of coordinators that form a majority.
    pub fn majority(&self) -> usize {
        Quorum(&self.stewards).majority_size()
    }

    /// Validates the specification, and returns a description of the first violated limit, if any.
    pub fn flaw(&self) -> Option<String> {
        let mut coordinators = self.stewards.clone();
        coordinators.sort_unstable();
        coordinators.dedup();
        let words = self.args.len() + self.env.len();
        let is_large = |pack: &Pack| pack.size > PACK_BYTES_MAX;
        let flaws = [
            (self.tasks == 0, "it has no tasks".to_owned()),
            (!(1..=LOT_MAX).contains(&self.lot), format!("a batch must have 1 to {LOT_MAX} tasks")),
            (self.lots() > LOTS_MAX, format!("it has more than {LOTS_MAX} batches: make them larger")),
            (
                !self.inputs.is_empty() && self.inputs.len() as u64 != u64::from(self.lots()),
                "it must have an input for each batch, or none at all".to_owned(),
            ),
            (self.inputs.iter().any(is_large), format!("an input has more than {PACK_BYTES_MAX} bytes")),
            (words > WORDS_MAX, format!("it has more than {WORDS_MAX} arguments and variables")),
            (
                !(1..=STEWARDS_MAX).contains(&coordinators.len()) || coordinators.len() < self.stewards.len(),
                format!("it must have 1 to {STEWARDS_MAX} different coordinators"),
            ),
            (
                self.source.is_some() && !self.inputs.is_empty(),
                "its tasks cannot read both their own input and the output of another job".to_owned(),
            ),
            (
                self.source.as_ref().is_some_and(|s| !(1..=STEWARDS_MAX).contains(&s.stewards.len())),
                format!("its source job must have 1 to {STEWARDS_MAX} coordinators"),
            ),
            (self.task_ms == 0, "the time limit of its tasks is zero".to_owned()),
        ];
        flaws.into_iter().find(|(is_violated, _)| *is_violated).map(|(_, why)| why)
    }
}
