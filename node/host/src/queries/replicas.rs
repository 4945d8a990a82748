//! Replica details that claims do not contain: time in the current phase, failure reason and exported
//! functions. Each node has these details for the replicas that it holds, and queries other holders for
//! theirs.

use crate::clock::wall_now;
use crate::inbox::ActorHandle;
use crate::ingress::LocalReplicaRegistry;
use crate::journal::EventLog;
use crate::peers::query;
use crate::view;
use futures::future::join_all;
use minicbor::{Decode, Encode};
use orbweave_api::event::{NodeEvent, NodeEventKind};
use orbweave_api::types::{InstanceView, Phase};
use orbweave_core::Node;
use orbweave_ingress::{frame, without_backtrace};
use orbweave_model::{NodeId, WorkloadName};
use orbweave_net::Net;
use orbweave_net::SendStream;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;
use tokio::time::timeout;

/// Maximum size of one node's response to a replica query. Replicas that do not fit in the response are
/// listed without their age.
pub const RESPONSE_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of nodes that are queried for one listing.
const QUERIED_NODES_MAX: usize = 256;
/// Timeout of a replica query. A node that has not responded by then is skipped.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum length of the failure reason shown beside a replica. The `orbweave why` command shows the full
/// reason.
const FAILURE_REASON_CHARS_MAX: usize = 160;

/// The handles needed to query other nodes for the details of the replicas that they hold.
#[derive(Clone)]
pub struct ReplicaQueries {
    pub actor: ActorHandle,
    pub net: Net,
    pub events: EventLog,
    pub local_replicas: LocalReplicaRegistry,
}

/// A node's report on the replicas that it holds.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct NodeReplicaReport {
    #[n(0)]
    replicas: Vec<ReplicaDetails>,
    /// The exported functions of the queried workload, if it runs on the reporting node.
    #[n(1)]
    exported_functions: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
struct ReplicaDetails {
    #[n(0)]
    workload: WorkloadName,
    #[n(1)]
    slot: u32,
    /// Time that the replica has spent in its current phase.
    #[n(2)]
    time_in_phase_ms: u64,
    /// The failure reason, if the replica failed.
    #[n(3)]
    failure: Option<String>,
}

/// Returns the replicas of all workloads from this node's local state, without querying other nodes.
pub async fn list_known_replicas(handle: &ReplicaQueries) -> Vec<InstanceView> {
    let all = |node: &Node| {
        node.workloads().iter().flat_map(|report| view::instance_views(node, report)).collect::<Vec<_>>()
    };
    let mut instances = handle.actor.query_node(all).await.unwrap_or_default();
    add_local_failure_details(handle, &mut instances);
    instances
}

/// Queries the nodes that hold the replicas in `instances`, and adds the details from the nodes that respond
/// in time. Returns the workload's exported functions.
pub async fn fetch_replica_details_from_nodes(
    handle: &ReplicaQueries,
    workload: Option<&WorkloadName>,
    instances: &mut [InstanceView],
) -> Vec<String> {
    let me = handle.actor.id();
    let mut holders: BTreeSet<NodeId> = instances.iter().filter_map(|instance| instance.node).collect();
    // Skip holders that are not alive, because their queries would only time out.
    let alive = move |node: &Node| {
        holders.retain(|holder| *holder != me && node.sees_alive(*holder));
        holders
    };
    let ask = |node: NodeId| async move {
        let report =
            timeout(QUERY_TIMEOUT, query_held_replicas(&handle.net, node, workload)).await.ok()?.ok()?;
        Some((node, report))
    };
    let queries =
        handle.actor.query_node(alive).await.unwrap_or_default().into_iter().take(QUERIED_NODES_MAX).map(ask);
    let mut reports: BTreeMap<NodeId, NodeReplicaReport> =
        join_all(queries).await.into_iter().flatten().collect();
    let functions = reports.values_mut().map(|report| std::mem::take(&mut report.exported_functions));
    let functions = functions.max_by_key(Vec::len).unwrap_or_default();
    apply_reports(instances, reports);
    functions
}

/// Adds the holders' reports to `instances`. Ignores reports about replicas that the reporting node does not
/// hold.
fn apply_reports(instances: &mut [InstanceView], reports: BTreeMap<NodeId, NodeReplicaReport>) {
    let by_slot = |(node, report): (NodeId, NodeReplicaReport)| {
        report
            .replicas
            .into_iter()
            .map(move |replica| ((node, replica.workload.clone(), replica.slot), replica))
    };
    let details: BTreeMap<_, ReplicaDetails> = reports.into_iter().flat_map(by_slot).collect();
    for instance in instances {
        let Some(node) = instance.node else { continue };
        let Some(replica) = details.get(&(node, instance.workload.clone(), instance.slot)) else { continue };
        instance.since_ms = replica.time_in_phase_ms.max(1);
        if let Some(reason) = replica.failure.as_ref().filter(|_| is_pending(instance)) {
            mark_failed(instance, reason);
        }
    }
}

/// Sends a member the details of the replicas that this node holds.
pub async fn send_replica_report(
    handle: &ReplicaQueries,
    send: &mut SendStream,
    workload: &WorkloadName,
) -> io::Result<()> {
    let me = handle.actor.id();
    let own = move |node: &Node| {
        let mut own = Vec::new();
        for workload in node.workloads().into_iter().filter(|workload| node.held_of(&workload.name, me) > 0) {
            let here = node.slots(&workload.name).into_iter().filter(|slot| slot.here.is_some());
            own.extend(here.map(|slot| view::instance_view(node, &workload.name, &slot, String::new())));
        }
        own
    };
    let mut own = handle.actor.query_node(own).await.unwrap_or_default();
    add_local_failure_details(handle, &mut own);
    let replica = |instance: InstanceView| ReplicaDetails {
        workload: instance.workload,
        slot: instance.slot,
        time_in_phase_ms: instance.since_ms,
        failure: (instance.phase == Phase::Failed).then_some(instance.note),
    };
    let replicas = own.into_iter().map(replica).collect();
    let mut report = NodeReplicaReport {
        replicas,
        exported_functions: handle.local_replicas.exported_functions(workload),
    };
    let head = loop {
        match frame::head_bytes(&report, RESPONSE_BYTES_MAX) {
            Some(head) => break head,
            None if report.replicas.is_empty() => {
                return Err(io::Error::other("the workload exports too many functions to report"));
            }
            None => report.replicas.truncate(report.replicas.len() / 2),
        }
    };
    timeout(QUERY_TIMEOUT, send.write_all(&head)).await??;
    send.finish()
}

/// Adds the time and reason of failures to this node's own replicas. Only the node's events contain these
/// details.
pub fn add_local_failure_details(handle: &ReplicaQueries, instances: &mut [InstanceView]) {
    let me = handle.actor.id();
    let is_own = |instance: &InstanceView| instance.node == Some(me) && is_pending(instance);
    let slots = instances.iter().filter(|instance| is_own(instance));
    let own: BTreeSet<(WorkloadName, u32)> = slots.map(|own| (own.workload.clone(), own.slot)).collect();
    if own.is_empty() {
        return;
    }
    let events =
        handle.events.matching_events(|event| slot_of_event(event).is_some_and(|slot| own.contains(&slot)));
    let failures = last_failures(events);
    for instance in instances.iter_mut().filter(|instance| is_own(instance)) {
        if let Some(failure) = failures.get(&(instance.workload.clone(), instance.slot)) {
            failure.apply_to(instance, wall_now().0);
        }
    }
}

/// Returns whether the replica is supposed to run but is not running yet.
fn is_pending(instance: &InstanceView) -> bool {
    matches!(instance.phase, Phase::Claimed | Phase::Fetching | Phase::Compiling | Phase::Starting)
}

fn slot_of_event(event: &NodeEvent) -> Option<(WorkloadName, u32)> {
    event.workload.clone().zip(event.slot)
}

/// The last failure of a slot.
struct SlotFailure {
    failed_at_ms: u64,
    reason: String,
    /// Whether the failure is the slot's most recent event.
    is_latest_event: bool,
}

impl SlotFailure {
    fn apply_to(&self, instance: &mut InstanceView, now_ms: u64) {
        // The replica has not run since the failure, although the slot has the same holder.
        instance.since_ms = instance.since_ms.min(now_ms.saturating_sub(self.failed_at_ms)).max(1);
        if self.is_latest_event && instance.phase == Phase::Claimed {
            mark_failed(instance, &self.reason);
        }
    }
}

/// Returns the last failure of each slot, given events in chronological order.
fn last_failures(events: Vec<NodeEvent>) -> BTreeMap<(WorkloadName, u32), SlotFailure> {
    let mut failures = BTreeMap::<_, SlotFailure>::new();
    for event in events {
        let Some(slot) = slot_of_event(&event) else { continue };
        if matches!(event.kind, NodeEventKind::Failed | NodeEventKind::FetchFailed) {
            let reason = event.cause.unwrap_or(event.text);
            failures.insert(slot, SlotFailure { failed_at_ms: event.at_ms, reason, is_latest_event: true });
        } else if let Some(failure) = failures.get_mut(&slot) {
            failure.is_latest_event = false;
        }
    }
    failures
}

fn mark_failed(instance: &mut InstanceView, reason: &str) {
    instance.phase = Phase::Failed;
    let line = without_backtrace(reason).lines().next().unwrap_or_default();
    instance.note = line.chars().take(FAILURE_REASON_CHARS_MAX).collect();
}

/// Queries a node for the state of the replicas that it holds. Earlier versions do not support this query.
async fn query_held_replicas(
    net: &Net,
    node: NodeId,
    workload: Option<&WorkloadName>,
) -> io::Result<NodeReplicaReport> {
    let mut recv = query::send_query(net, node, 6, workload).await?;
    frame::read_sole_head("a node's replica report", &mut recv, RESPONSE_BYTES_MAX).await
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOLDER: NodeId = NodeId([2; 32]);

    fn instance(slot: u32, phase: Phase, since_ms: u64) -> InstanceView {
        InstanceView {
            workload: "hello".parse().unwrap(),
            slot,
            node: Some(HOLDER),
            node_name: "b".to_owned(),
            phase,
            elsewhere_runs: false,
            epoch: 1,
            since_ms,
            generation: None,
            instance: None,
            note: String::new(),
        }
    }

    fn event(at_ms: u64, kind: NodeEventKind, cause: Option<&str>) -> NodeEvent {
        let mut event = NodeEvent::new(at_ms, HOLDER, kind, "hello/0 failed");
        (event.workload, event.slot) = ("hello".parse().ok(), Some(0));
        event.cause = cause.map(str::to_owned);
        event
    }

    #[test]
    fn failed_replica_shows_time_since_failure_and_reason() {
        let after = |events: Vec<NodeEvent>, phase| {
            let mut instance = instance(0, phase, 90_000);
            let all = last_failures(events);
            all.values().for_each(|failure| failure.apply_to(&mut instance, 100_000));
            (instance.phase, instance.since_ms, instance.note)
        };
        let failed = || {
            event(
                97_000,
                NodeEventKind::Failed,
                Some("it trapped; error while executing at wasm backtrace:\n  0: main"),
            )
        };
        assert_eq!(after(vec![failed()], Phase::Claimed), (Phase::Failed, 3_000, "it trapped".to_owned()));
        let again = event(98_000, NodeEventKind::FetchDone, None);
        assert_eq!(after(vec![failed(), again], Phase::Compiling), (Phase::Compiling, 3_000, String::new()));
        // The slot failed on this node earlier, was released, and was claimed again.
        let mut before =
            vec![event(1_000, NodeEventKind::Failed, None), event(10_000, NodeEventKind::Claim, None)];
        assert_eq!(after(before.clone(), Phase::Claimed), (Phase::Claimed, 90_000, String::new()));
        before.push(failed());
        assert_eq!(after(before, Phase::Claimed).0, Phase::Failed);
        assert_eq!(after(Vec::new(), Phase::Claimed), (Phase::Claimed, 90_000, String::new()));
    }

    #[test]
    fn holder_report_applies_only_to_its_own_replicas() {
        let replica = |slot, since_ms, failure: Option<&str>| ReplicaDetails {
            workload: "hello".parse().unwrap(),
            slot,
            time_in_phase_ms: since_ms,
            failure: failure.map(str::to_owned),
        };
        let mut instances = [
            instance(0, Phase::Running, 0),
            instance(1, Phase::Starting, 0),
            InstanceView { node: Some(NodeId([3; 32])), ..instance(2, Phase::Running, 0) },
        ];
        let replicas = vec![replica(0, 7_000, None), replica(1, 0, Some("no memory")), replica(2, 9, None)];
        let held = NodeReplicaReport { replicas, exported_functions: vec!["greet".to_owned()] };
        // The bytes that other versions read and write.
        let one =
            NodeReplicaReport { replicas: vec![replica(1, 9, Some("x"))], exported_functions: Vec::new() };
        let bytes = minicbor::to_vec(&one).unwrap();
        assert_eq!(data_encoding::HEXLOWER.encode(&bytes), "a20081a4006568656c6c6f010102090361780180");
        assert_eq!(minicbor::decode::<NodeReplicaReport>(&bytes).unwrap(), one);
        apply_reports(&mut instances, [(HOLDER, held)].into());
        let actual = instances.map(|instance| (instance.phase, instance.since_ms, instance.note));
        let expected =
            [(Phase::Running, 7_000, ""), (Phase::Failed, 1, "no memory"), (Phase::Running, 0, "")];
        assert_eq!(actual, expected.map(|(phase, since, note)| (phase, since, note.to_owned())));
    }
}
