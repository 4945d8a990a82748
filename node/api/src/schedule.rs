//! Jobs on a schedule: `GET /v1/schedules`, `GET /v1/schedules/{name}` and `GET /v1/schedules/{name}/next`.

use crate::finding::Finding;
use orbweave_model::{NodeId, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A schedule, as the responding node sees it. Only nodes of its zone know its jobs and its coordinators' state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScheduleView {
    /// The schedule's name.
    pub name: WorkloadName,
    /// The generation of the version in effect. Absent if the key that signed it is revoked.
    pub generation: Option<u64>,
    /// The zone of the coordinators, or `each site` where a schedule for sites does not run.
    pub zone: Option<String>,
    /// The names of the nodes that start and coordinate the jobs.
    pub coordinators: Vec<String>,
    /// The times and policies. Absent if the schedule is removed, or the key that signed it is revoked.
    pub timing: Option<Timing>,
    /// Whether a majority of the coordinators has this version, the component and the input, and has taken over.
    pub confirmed: bool,
    /// The next tick, in milliseconds since the Unix epoch.
    pub next_tick_ms: Option<u64>,
    /// The name of the latest job.
    pub last_job: Option<WorkloadName>,
    /// The problems, each with its remedy.
    pub problems: Vec<Finding>,
}

/// The times and policies of a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Timing {
    /// The cron expression.
    pub cron: String,
    /// The IANA name of the time zone.
    pub time_zone: String,
    /// The policy for missed ticks: `skip` or `latest`.
    pub missed: String,
    /// The policy for a tick while an earlier job is unfinished: `skip` or `allow`.
    pub overlap: String,
}

/// The values that an operator signs as part of a schedule's next version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NextVersion {
    /// The version's generation.
    pub generation: u64,
    /// Only later ticks belong to the version. In milliseconds since the Unix epoch.
    pub starts_after_ms: u64,
    /// The responding node's zone.
    pub zone: String,
    /// The responding node.
    pub origin: NodeId,
    /// The version's coordinators.
    pub coordinators: Vec<NodeId>,
    /// The earlier sets of coordinators that must stop first.
    pub predecessors: Vec<Vec<NodeId>>,
}
