//! Admin API types for jobs.

use orbweave_model::{Hash, NodeId, PublicKey, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum JobState {
    /// Some batches have not finished.
    Running,
    /// All tasks succeeded.
    Succeeded,
    /// The outcome of every task is known, and some failed on every attempt or had no input.
    Failed,
    /// The job was cancelled before all tasks ran.
    Cancelled,
    /// The outcome of some tasks is unknown, because a majority of the job's coordinators is not responding,
    /// or no worker returned a receipt in time.
    Indeterminate,
}

/// The status of a job, as agreed by a majority of its coordinators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct JobView {
    /// The job's name.
    pub name: WorkloadName,
    /// The job's state.
    pub state: JobState,
    /// Total number of tasks.
    pub tasks: u32,
    /// Number of tasks that have finished, whatever their outcome.
    pub tasks_over: u32,
    /// Number of tasks that ran, according to their workers' receipts.
    pub tasks_ran: u32,
    /// Number of tasks that failed on every attempt or had no input.
    pub tasks_failed: u32,
    /// Number of batches into which the tasks are divided.
    pub lots: u32,
    /// Number of batches currently dispatched to workers.
    pub lots_running: u32,
    /// The job's coordinators.
    pub stewards: Vec<NodeId>,
    /// Number of the job's coordinators that responded to this status query.
    pub answering: u32,
    /// The reason why the job is waiting, if a coordinator reported one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// The hash of the job's component.
    pub component: Hash,
    /// The key of the operator that submitted the job.
    pub operator: PublicKey,
    /// The submission time, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// The time after which no task starts, in milliseconds since the Unix epoch.
    pub deadline_ms: u64,
    /// The finished batches. Included only when a single job is requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ends: Vec<LotView>,
}

/// A finished batch of tasks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LotView {
    /// The batch number.
    pub lot: u32,
    /// The batch's task numbers, as a half-open range.
    pub tasks: (u32, u32),
    /// The worker's receipt. `None` if no worker returned one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receipt: Option<ReceiptView>,
    /// The reason why there is no receipt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// Whether the batch is known not to have run, because its input was never produced.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub not_run: bool,
}

impl LotView {
    /// Returns the number of the batch's tasks that are known to have failed.
    pub fn failed(&self) -> u32 {
        if self.not_run {
            return self.tasks.1 - self.tasks.0;
        }
        self.receipt.as_ref().map_or(0, |receipt| receipt.failed)
    }
}

/// A worker's signed result for a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReceiptView {
    /// The node that ran the batch.
    pub worker: NodeId,
    /// The blob that holds the output of each task.
    pub output: Hash,
    /// The size of the output blob in bytes.
    pub bytes: u64,
    /// Number of tasks that failed on every attempt.
    pub failed: u32,
    /// The batch's running time in milliseconds.
    pub took_ms: u64,
}
