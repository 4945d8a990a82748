//! What the admin API says of jobs.

use orbweave_model::{Hash, NodeId, PublicKey, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How a job is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum JobState {
    /// Not all of its lots are over.
    Running,
    /// Every task did what it should.
    Succeeded,
    /// Of every task it is known how it ended, and some failed to the last, or had nothing to read.
    Failed,
    /// It was called off before all of it ran.
    Cancelled,
    /// Of some tasks nobody can tell whether they ran: most stewards do not answer, or no
    /// worker gave a receipt in time.
    Indeterminate,
}

/// A job, as most of its stewards agree.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct JobView {
    /// Its name.
    pub name: WorkloadName,
    /// How it is.
    pub state: JobState,
    /// How many tasks it has.
    pub tasks: u32,
    /// Those that have an end.
    pub tasks_over: u32,
    /// Those of them that ran, as their workers signed.
    pub tasks_ran: u32,
    /// Those of them that failed to the last, or had nothing to read.
    pub tasks_failed: u32,
    /// How many lots they go in.
    pub lots: u32,
    /// Lots that workers have at the moment.
    pub lots_running: u32,
    /// Who look after it.
    pub stewards: Vec<NodeId>,
    /// Those of them that answered.
    pub answering: u32,
    /// What it waits for, where a steward knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// The component.
    pub component: Hash,
    /// Who handed it in.
    pub operator: PublicKey,
    /// When.
    pub created_ms: u64,
    /// Nothing of it begins after.
    pub deadline_ms: u64,
    /// Its lots that are over; only where one job was asked for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ends: Vec<LotView>,
}

/// A lot that is over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LotView {
    /// Which.
    pub lot: u32,
    /// Its first task, and the one after its last.
    pub tasks: (u32, u32),
    /// What its worker signed; none if nobody gave a receipt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receipt: Option<ReceiptView>,
    /// Why there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// Whether it certainly did not run: what it should read was never written.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub not_run: bool,
}

impl LotView {
    /// Tasks of it that did not do what they should, as far as that is certain.
    pub fn failed(&self) -> u32 {
        if self.not_run {
            return self.tasks.1 - self.tasks.0;
        }
        self.receipt.as_ref().map_or(0, |receipt| receipt.failed)
    }
}

/// What a worker signed of a lot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReceiptView {
    /// The worker.
    pub worker: NodeId,
    /// The blob that holds the output of each task.
    pub output: Hash,
    /// Its size.
    pub bytes: u64,
    /// Tasks that failed to the last.
    pub failed: u32,
    /// How long the lot took.
    pub took_ms: u64,
}
