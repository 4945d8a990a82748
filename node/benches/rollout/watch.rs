//! Tracks the minimum number of running replicas during a phase, as seen by one node.

use crate::support::{Node, secs, wait_for};
use orbweave_node::api::types::{RolloutState, WorkloadDetails};
use std::time::Duration;
use tokio::time::Instant;

/// Name of the workload that is updated.
pub const WORKLOAD: &str = "hello";
/// Maximum duration of a phase, after which it is considered hung.
const TIME_MAX: Duration = secs(600);

/// Observations from one phase of the run.
pub struct Span {
    pub started: Instant,
    pub ended: Instant,
    /// Minimum number of replicas that were running at the same time.
    pub min_running: u32,
    /// State of the rollout at the end of the phase, if there was a rollout.
    pub state: Option<RolloutState>,
}

impl Span {
    pub fn duration(&self) -> Duration {
        self.ended - self.started
    }
}

/// Polls the workload until `is_done` returns true. Every phase polls, so that the load of polling affects
/// all measurements equally.
pub async fn watch(node: &Node, description: &str, is_done: impl Fn(&WorkloadDetails) -> bool) -> Span {
    let (started, mut min_running) = (Instant::now(), u32::MAX);
    let path = format!("/v1/workloads/{WORKLOAD}");
    let last = wait_for(description, TIME_MAX, async || {
        // The request fails until the workload is first deployed.
        let described: WorkloadDetails = node.client.get(&path).await.ok()?;
        min_running = min_running.min(described.workload.running);
        is_done(&described).then_some(described)
    })
    .await;
    Span { started, ended: Instant::now(), min_running, state: last.rollout.map(|rollout| rollout.state) }
}
