//! Injects the two faults of the short demo: kills a replica that has a request in flight, then freezes and
//! thaws another. Also counts the replicas once the mesh has settled.

use super::files::{REPLICA_COUNT, WORKLOAD_NAME};
use super::load::Load;
use super::outcome::{RECOVERY_TIME_MAX, first_replacement_response};
use crate::error::DemoError;
use crate::fleet::{Fleet, POLL_INTERVAL};
use crate::journal::EventJournal;
use crate::timeline::{Timeline, now_ms};
use orbweave_api::event::NodeEventKind;
use orbweave_api::types::{InstanceView, Phase, Status};
use orbweave_ingress::in_flight_key;
use orbweave_model::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Maximum time to wait for a replica to have a request in flight.
const BUSY_REPLICA_WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between checks for a request in flight. It is much shorter than a request, so that the checks do
/// not miss requests.
const BUSY_REPLICA_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Time for which the number of replicas must stay correct before the mesh counts as settled.
const REPLICA_COUNT_STABLE_PERIOD: Duration = Duration::from_secs(3);
/// Timeout of a query to a node's admin API.
const ADMIN_QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Injects faults into the mesh under load, and tracks the holder of each slot.
pub struct FaultInjector<'s> {
    pub fleet: &'s mut Fleet,
    pub timeline: &'s Timeline,
    pub journal: &'s EventJournal,
    pub load_generator: &'s Load,
    pub holder_by_slot: BTreeMap<u32, NodeId>,
    /// Slots whose replica has already been replaced.
    pub replaced_slots: BTreeSet<u32>,
    /// Index of the node whose ingress receives the requests.
    pub ingress_node_index: usize,
}

/// An injected fault and its recovery time.
pub struct InjectedFault {
    /// The node that was killed or frozen.
    pub faulted_node: NodeId,
    /// Time of the fault, in milliseconds since the Unix epoch.
    pub injected_at_ms: u64,
    /// Time from the fault until the replacement replica first responded, or `None` if it did not respond in
    /// time.
    pub failover_ms: Option<u64>,
}

impl FaultInjector<'_> {
    /// Waits for a replica to have a request in flight, kills its node with SIGKILL, and waits for the
    /// replacement replica.
    pub async fn kill_busy_replica(&mut self) -> Result<InjectedFault, DemoError> {
        let (slot, victim, in_flight) = self.wait_for_busy_replica().await?;
        let Some(index) = self.fleet.index_of(victim) else { return Err(unknown_node_error(victim)) };
        let at_ms = now_ms();
        self.fleet.kill(index).await?;
        let name = self.timeline.node_name(victim);
        self.timeline.print_line(&format!(
            "kill -9 {name}, which holds slot {slot} (requests in flight: {in_flight})"
        ));
        let failover_ms = self.wait_for_replacement(slot, victim, at_ms).await;
        self.redirect_load_to_node_without_replica();
        Ok(InjectedFault { faulted_node: victim, injected_at_ms: at_ms, failover_ms })
    }

    /// Freezes a replica's node with SIGSTOP for at least `duration` and until the replica is replaced, then
    /// resumes the node.
    pub async fn freeze_replica(&mut self, duration: Duration) -> Result<InjectedFault, DemoError> {
        let healthy: BTreeSet<NodeId> = self.fleet.healthy_nodes().map(|(_, n)| n.node_id).collect();
        let entry = self.fleet.nodes.get(self.ingress_node_index).map(|n| n.node_id);
        let others = self.holder_by_slot.iter().filter(|(_, id)| healthy.contains(id) && Some(**id) != entry);
        // Prefer a replica that has held its slot from the start.
        let Some((&slot, &victim)) = others.min_by_key(|(slot, _)| self.replaced_slots.contains(*slot))
        else {
            return Err(unknown_node_error(NodeId([0; 32])));
        };
        let Some(index) = self.fleet.index_of(victim) else { return Err(unknown_node_error(victim)) };
        let (at_ms, thaw_at) = (now_ms(), Instant::now() + duration);
        self.fleet.freeze_node(index)?;
        let name = self.timeline.node_name(victim);
        self.timeline.print_line(&format!("freeze (SIGSTOP) {name}, which holds slot {slot}"));
        let failover_ms = self.wait_for_replacement(slot, victim, at_ms).await;
        sleep_until(thaw_at).await;
        self.fleet.resume_frozen_node(index)?;
        self.timeline.print_line(&format!("thaw (SIGCONT) {name}"));
        Ok(InjectedFault { faulted_node: victim, injected_at_ms: at_ms, failover_ms })
    }

    /// Waits until all nodes agree on the expected number of running replicas and that number is stable.
    /// Returns the sum of the replicas that each node runs locally. On timeout, returns the last sum.
    pub async fn wait_for_stable_replica_count(&self) -> u32 {
        let deadline = Instant::now() + RECOVERY_TIME_MAX;
        let mut steady_since: Option<Instant> = None;
        let mut last = 0;
        while Instant::now() < deadline {
            let (running, agreed) = self.count_replicas().await;
            last = running;
            if running == REPLICA_COUNT && agreed {
                let since = *steady_since.get_or_insert_with(Instant::now);
                if since.elapsed() >= REPLICA_COUNT_STABLE_PERIOD {
                    self.timeline
                        .print_line(&format!("{running} replicas are running, and the count is stable"));
                    return running;
                }
            } else {
                steady_since = None;
            }
            sleep(POLL_INTERVAL).await;
        }
        self.timeline.print_line(&format!(
            "{last} replicas are running; the count did not settle within {RECOVERY_TIME_MAX:?}"
        ));
        // A correct count that was not stable is a failure.
        if last == REPLICA_COUNT && steady_since.is_none() { 0 } else { last }
    }

    /// Waits until the ingress node reports a request in flight to one of the initial replicas. Returns that
    /// replica's slot, its node and its number of requests in flight.
    async fn wait_for_busy_replica(&self) -> Result<(u32, NodeId, u64), DemoError> {
        let Some(entry) = self.fleet.nodes.get(self.ingress_node_index) else {
            return Err(unknown_node_error(NodeId([0; 32])));
        };
        let deadline = Instant::now() + BUSY_REPLICA_WAIT_TIMEOUT;
        while Instant::now() < deadline {
            let status: Status = entry.client.get("/v1/status").await.map_err(DemoError::api(entry.name))?;
            let in_flight = |id: &NodeId| status.counters.get(&in_flight_key(*id)).copied().unwrap_or(0);
            let busiest = self.holder_by_slot.iter().map(|(slot, id)| (in_flight(id), *slot, *id)).max();
            if let Some((count, slot, id)) = busiest.filter(|(count, ..)| *count > 0) {
                return Ok((slot, id, count));
            }
            sleep(BUSY_REPLICA_POLL_INTERVAL).await;
        }
        let what = "a request in flight at a replica".to_owned();
        Err(DemoError::TooLate { what, within: BUSY_REPLICA_WAIT_TIMEOUT })
    }

    /// Waits for the first response from the slot's replacement replica. Returns the milliseconds since
    /// `since_ms`, or `None` on timeout.
    async fn wait_for_replacement(&mut self, slot: u32, victim: NodeId, since_ms: u64) -> Option<u64> {
        let deadline = Instant::now() + RECOVERY_TIME_MAX;
        while Instant::now() < deadline {
            let first = first_replacement_response(
                &self.load_generator.completed_requests(),
                slot,
                &victim.short(),
                since_ms,
            );
            if let Some((at_ms, node)) = first {
                let took_ms = at_ms - since_ms;
                let new = self.fleet.nodes.iter().map(|n| n.node_id).find(|id| id.short() == node);
                self.holder_by_slot.extend(new.map(|id| (slot, id)));
                self.replaced_slots.insert(slot);
                self.print_failure_detection_times(victim, since_ms);
                let name = new.map_or(node, |id| self.timeline.node_name(id));
                let text = format!(
                    "the replacement of slot {slot} on {name} responded {took_ms} ms after the fault"
                );
                self.timeline.print_timestamped(at_ms, "demo", &text);
                return Some(took_ms);
            }
            sleep(POLL_INTERVAL / 5).await;
        }
        self.timeline
            .print_line(&format!("no replacement of slot {slot} responded within {RECOVERY_TIME_MAX:?}"));
        None
    }

    fn print_failure_detection_times(&self, victim: NodeId, since_ms: u64) {
        let first_event = |kind| {
            self.journal.find_earliest(|e| e.kind == kind && e.about == Some(victim) && e.at_ms >= since_ms)
        };
        for (kind, word) in
            [(NodeEventKind::MemberSuspect, "suspected"), (NodeEventKind::MemberDown, "declared down")]
        {
            if let Some(event) = first_event(kind) {
                let (by, name) = (self.timeline.node_name(event.node), self.timeline.node_name(victim));
                self.timeline.print_line(&format!(
                    "{name} was {word} by {by} {} ms after the fault",
                    event.at_ms - since_ms
                ));
            }
        }
    }

    /// Redirects the load generator's requests if the current ingress node has received the replacement
    /// replica. The requests then go to a node without a replica, if there is one.
    fn redirect_load_to_node_without_replica(&mut self) {
        let holders: BTreeSet<NodeId> = self.holder_by_slot.values().copied().collect();
        if self.fleet.nodes.get(self.ingress_node_index).is_some_and(|n| !holders.contains(&n.node_id)) {
            return;
        }
        if let Some((index, node)) = self.fleet.healthy_nodes().find(|(_, n)| !holders.contains(&n.node_id)) {
            self.load_generator.set_ingress_port(node.first_port);
            self.timeline
                .print_line(&format!("requests now go through {}, which holds no replica", node.name));
            self.ingress_node_index = index;
        }
    }

    /// Returns the sum of the replicas that each node reports as running locally, and whether every node
    /// lists exactly the expected replicas.
    async fn count_replicas(&self) -> (u32, bool) {
        let (mut running, mut agreed) = (0, true);
        for (_, node) in self.fleet.healthy_nodes() {
            let request = node.client.get::<Vec<InstanceView>>("/v1/instances");
            let Ok(Ok(instances)) = timeout(ADMIN_QUERY_TIMEOUT, request).await else {
                agreed = false;
                continue;
            };
            let ours = || instances.iter().filter(|i| i.workload.as_str() == WORKLOAD_NAME);
            let live = ours().filter(|i| i.phase == Phase::Running).count();
            agreed &= live == REPLICA_COUNT as usize && ours().all(|i| i.phase == Phase::Running);
            // An instance that still runs on this node counts even if another node holds its slot.
            let runs_here = |i: &&InstanceView| {
                i.instance.is_some() || (i.node == Some(node.node_id) && i.phase == Phase::Running)
            };
            let own = ours().filter(runs_here).count();
            running += u32::try_from(own).unwrap_or(u32::MAX);
        }
        (running, agreed)
    }
}

fn unknown_node_error(node: NodeId) -> DemoError {
    let what = format!("a replica on a node of the demo (found {})", node.short());
    DemoError::TooLate { what, within: Duration::ZERO }
}
