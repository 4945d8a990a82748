//! Passes, the job batches that are planned for them, and routes: the responses of `GET /v1/contacts` and
//! `GET /v1/route`. Times are in milliseconds since the Unix epoch.

use orbweave_model::{NodeId, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The default of the parameter `hours`.
pub const HOURS_DEFAULT: u32 = 24;
/// The largest value of the parameter `hours`.
pub const HOURS_MAX: u32 = 7 * 24;
/// The default of the parameter `limit`.
pub const PASSES_DEFAULT: u32 = 20;
/// The largest value of the parameter `limit`.
pub const PASSES_MAX: u32 = 2_000;
/// Maximum number of stations in the parameter `without`.
pub const LOST_STATIONS_MAX: usize = 128;
/// The largest value of the parameter `bytes`.
pub const ROUTE_BYTES_MAX: u64 = 1 << 40;

/// The next passes in this zone, and the work that is planned for them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ContactsView {
    /// The time of the prediction, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The current and next passes, by start time. Passes over a station that is down, or that has reported
    /// the pass as failing, are omitted.
    pub passes: Vec<ContactView>,
    /// Whether `limit` has cut off further passes.
    pub has_more_passes: bool,
    /// The reason why there are no passes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// The batches that are assigned to nodes on scheduled links, by deadline.
    pub work: Vec<AssignedBatch>,
    /// The stations that are assumed to be lost. If there are any, `passes` shows the plan without them.
    pub without: Vec<NodeId>,
    /// The contact plans from operators that their nodes have not confirmed yet.
    pub undelivered_plans: Vec<UndeliveredPlan>,
}

/// A pass of a node on scheduled links over a ground node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ContactView {
    /// The node on scheduled links.
    pub node: NodeId,
    /// The ground node.
    pub station: NodeId,
    /// The start of the pass. For a pass in progress, this may be later than the true start.
    pub begins_ms: u64,
    /// The end of the pass.
    pub ends_ms: u64,
    /// Number of bytes that the pass can still carry to the node, including those that are queued.
    pub upload_bytes_max: u64,
    /// Number of bytes that the pass can still carry from the node, including those that are queued.
    pub download_bytes_max: u64,
    /// The transfers that are planned for the pass.
    pub queued: Vec<QueuedTransfer>,
}

/// The data of one job that a pass is planned to carry in one direction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct QueuedTransfer {
    /// The job's name.
    pub job: WorkloadName,
    /// Number of batches to which the data belongs.
    pub batches: u32,
    /// The direction of the transfer.
    pub direction: TransferDirection,
    /// Number of bytes.
    pub bytes: u64,
}

/// The direction of a transfer in a pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum TransferDirection {
    /// From the ground to the node on scheduled links.
    Up,
    /// From the node on scheduled links to the ground.
    Down,
}

/// A batch of a job that is assigned to a node on scheduled links.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AssignedBatch {
    /// The job's name.
    pub job: WorkloadName,
    /// The batch number.
    pub batch: u32,
    /// The job's deadline.
    pub deadline_ms: u64,
    /// The batch's progress, as far as it is known on the ground.
    pub stage: BatchStage,
    /// The current prediction.
    #[serde(flatten)]
    pub prediction: BatchPrediction,
    /// The prediction without the stations in the parameter `without`. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub without: Option<BatchPrediction>,
}

/// The progress of an assigned batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum BatchStage {
    /// The worker lacks the batch, its component or its input.
    Upload,
    /// The worker has everything, and waits for free capacity.
    Queued,
    /// The batch is running.
    Running,
    /// The batch has run, and its output is not on the ground yet.
    Download,
}

/// Where a batch runs, and when its result is expected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BatchPrediction {
    /// The node that runs the batch.
    pub worker: NodeId,
    /// When the batch starts. Absent if it has started, or if `resultMs` is absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub starts_ms: Option<u64>,
    /// When the result is on the ground. Absent if the known passes cannot complete the batch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_ms: Option<u64>,
    /// The station that receives the last part of the result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub through: Option<NodeId>,
    /// The time from the job's deadline to the result, in milliseconds. Present only if the result is late.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub late_by_ms: Option<u64>,
}

/// A contact plan from an operator that its node has not confirmed yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UndeliveredPlan {
    /// The node to which the plan applies.
    pub node: NodeId,
    /// When the operator signed the plan.
    pub since_ms: u64,
}

/// The earliest delivery of data from one node to another, ignoring queued work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RouteView {
    /// The time of the prediction, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// When the last byte arrives. Transfers between ground nodes are assumed to take no time.
    pub arrives_ms: u64,
    /// The hops, in order. Data that does not fit into one pass has hops for each of its parts.
    pub hops: Vec<HopView>,
}

/// A transfer from one node to the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct HopView {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// Number of bytes.
    pub bytes: u64,
    /// When the last of those bytes arrives.
    pub arrives_ms: u64,
    /// The pass that carries the data. Absent between two ground nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pass: Option<HopPass>,
}

/// The pass that carries a hop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct HopPass {
    /// The direction of the transfer.
    pub direction: TransferDirection,
    /// The start of the pass.
    pub begins_ms: u64,
    /// The end of the pass.
    pub ends_ms: u64,
}
