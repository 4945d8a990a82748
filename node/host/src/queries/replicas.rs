//! What claims do not say of replicas: since when they are as they are, why one failed, and what can be called
//! of them. Each node knows it of those that it holds, and asks the others for theirs.

use crate::clock::wall_now;
use crate::inbox::ActorHandle;
use crate::ingress::Services;
use crate::journal::EventLog;
use crate::peers::query;
use crate::view;
use futures::future::join_all;
use minicbor::{Decode, Encode};
use orbweave_api::event::{Event, EventKind};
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

/// The longest answer of one node. What does not fit has no age.
pub const ANSWER_BYTES_MAX: usize = 1024 * 1024;
/// Nodes that are asked for one list.
const NODES_MAX: usize = 256;
/// A node that has not answered by then is passed over.
const PATIENCE: Duration = Duration::from_secs(2);
/// So much of a reason stands beside a replica: `why` has all of it.
const REASON_CHARS_MAX: usize = 160;

/// Queries the nodes that hold replicas.
#[derive(Clone)]
pub struct ReplicaQueries {
    pub actor: ActorHandle,
    pub net: Net,
    pub events: EventLog,
    pub services: Services,
}

/// What a node says of the replicas that it holds.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Held {
    #[n(0)]
    replicas: Vec<Replica>,
    /// Of the workload that was asked for, where it runs there.
    #[n(1)]
    functions: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
struct Replica {
    #[n(0)]
    workload: WorkloadName,
    #[n(1)]
    slot: u32,
    /// How long it has been in its phase.
    #[n(2)]
    since_ms: u64,
    /// Why nothing runs, where it failed.
    #[n(3)]
    failure: Option<String>,
}

/// All replicas of all workloads, as far as this node knows them without a query.
pub async fn instances(handle: &ReplicaQueries) -> Vec<InstanceView> {
    let all = |node: &Node| {
        node.workloads().iter().flat_map(|report| view::instances(node, report)).collect::<Vec<_>>()
    };
    let mut instances = handle.actor.ask(all).await.unwrap_or_default();
    complete(handle, &mut instances);
    instances
}

/// Adds to replicas what their holders say of them, as far as these answer in time, and gives what can be called of
/// the workload.
pub async fn ask(
    handle: &ReplicaQueries,
    workload: Option<&WorkloadName>,
    instances: &mut [InstanceView],
) -> Vec<String> {
    let me = handle.actor.id();
    let mut holders: BTreeSet<NodeId> = instances.iter().filter_map(|instance| instance.node).collect();
    // Whoever is not there would only be waited for.
    let alive = move |node: &Node| {
        holders.retain(|holder| *holder != me && node.sees_alive(*holder));
        holders
    };
    let ask = |node: NodeId| async move {
        let held = timeout(PATIENCE, ask_held(&handle.net, node, workload)).await.ok()?.ok()?;
        Some((node, held))
    };
    let asked = handle.actor.ask(alive).await.unwrap_or_default().into_iter().take(NODES_MAX).map(ask);
    let mut answers: BTreeMap<NodeId, Held> = join_all(asked).await.into_iter().flatten().collect();
    let functions = answers.values_mut().map(|held| std::mem::take(&mut held.functions));
    let functions = functions.max_by_key(Vec::len).unwrap_or_default();
    tell(instances, answers);
    functions
}

/// Adds what holders say. Nobody is believed about what it does not hold.
fn tell(instances: &mut [InstanceView], answers: BTreeMap<NodeId, Held>) {
    let by_slot = |(node, held): (NodeId, Held)| {
        held.replicas
            .into_iter()
            .map(move |replica| ((node, replica.workload.clone(), replica.slot), replica))
    };
    let told: BTreeMap<_, Replica> = answers.into_iter().flat_map(by_slot).collect();
    for instance in instances {
        let Some(node) = instance.node else { continue };
        let Some(replica) = told.get(&(node, instance.workload.clone(), instance.slot)) else { continue };
        instance.since_ms = replica.since_ms.max(1);
        if let Some(reason) = replica.failure.as_ref().filter(|_| is_to_run(instance)) {
            fail(instance, reason);
        }
    }
}

/// Tells a member how the replicas are that this node holds.
pub async fn answer(
    handle: &ReplicaQueries,
    send: &mut SendStream,
    workload: &WorkloadName,
) -> io::Result<()> {
    let me = handle.actor.id();
    let own = move |node: &Node| {
        let mut own = Vec::new();
        for workload in node.workloads().into_iter().filter(|workload| node.held_of(&workload.name, me) > 0) {
            let here = node.slots(&workload.name).into_iter().filter(|slot| slot.here.is_some());
            own.extend(here.map(|slot| view::instance(node, &workload.name, &slot, String::new())));
        }
        own
    };
    let mut own = handle.actor.ask(own).await.unwrap_or_default();
    complete(handle, &mut own);
    let replica = |instance: InstanceView| Replica {
        workload: instance.workload,
        slot: instance.slot,
        since_ms: instance.since_ms,
        failure: (instance.phase == Phase::Failed).then_some(instance.note),
    };
    let replicas = own.into_iter().map(replica).collect();
    let mut held = Held { replicas, functions: handle.services.functions(workload) };
    let head = loop {
        match frame::head_bytes(&held, ANSWER_BYTES_MAX) {
            Some(head) => break head,
            None if held.replicas.is_empty() => return Err(io::Error::other("its functions are too many")),
            None => held.replicas.truncate(held.replicas.len() / 2),
        }
    };
    timeout(PATIENCE, send.write_all(&head)).await??;
    send.finish()
}

/// Adds to this node's own replicas what only its events say: of one that failed, since when and why.
pub fn complete(handle: &ReplicaQueries, instances: &mut [InstanceView]) {
    let me = handle.actor.id();
    let is_own = |instance: &InstanceView| instance.node == Some(me) && is_to_run(instance);
    let slots = instances.iter().filter(|instance| is_own(instance));
    let own: BTreeSet<(WorkloadName, u32)> = slots.map(|own| (own.workload.clone(), own.slot)).collect();
    if own.is_empty() {
        return;
    }
    let events = handle.events.events_that(|event| slot_of(event).is_some_and(|slot| own.contains(&slot)));
    let failures = failures(events);
    for instance in instances.iter_mut().filter(|instance| is_own(instance)) {
        if let Some(failure) = failures.get(&(instance.workload.clone(), instance.slot)) {
            failure.tell(instance, wall_now().0);
        }
    }
}

/// Whether it does not run, and shall.
fn is_to_run(instance: &InstanceView) -> bool {
    matches!(instance.phase, Phase::Claimed | Phase::Fetching | Phase::Compiling | Phase::Starting)
}

fn slot_of(event: &Event) -> Option<(WorkloadName, u32)> {
    event.workload.clone().zip(event.slot)
}

/// The last failure of a slot.
struct Failure {
    at_ms: u64,
    reason: String,
    /// Whether nothing has happened since.
    is_last: bool,
}

impl Failure {
    fn tell(&self, instance: &mut InstanceView, now_ms: u64) {
        // Since then it has not run, though its slot is in the same hands.
        instance.since_ms = instance.since_ms.min(now_ms.saturating_sub(self.at_ms)).max(1);
        if self.is_last && instance.phase == Phase::Claimed {
            fail(instance, &self.reason);
        }
    }
}

/// From events in their order.
fn failures(events: Vec<Event>) -> BTreeMap<(WorkloadName, u32), Failure> {
    let mut failures = BTreeMap::<_, Failure>::new();
    for event in events {
        let Some(slot) = slot_of(&event) else { continue };
        if matches!(event.kind, EventKind::Failed | EventKind::FetchFailed) {
            let reason = event.cause.unwrap_or(event.text);
            failures.insert(slot, Failure { at_ms: event.at_ms, reason, is_last: true });
        } else if let Some(failure) = failures.get_mut(&slot) {
            failure.is_last = false;
        }
    }
    failures
}

fn fail(instance: &mut InstanceView, reason: &str) {
    instance.phase = Phase::Failed;
    let line = without_backtrace(reason).lines().next().unwrap_or_default();
    instance.note = line.chars().take(REASON_CHARS_MAX).collect();
}

/// How the replicas are that a node holds. One of an earlier version does not know the question.
async fn ask_held(net: &Net, node: NodeId, workload: Option<&WorkloadName>) -> io::Result<Held> {
    let mut recv = query::question(net, node, 6, workload).await?;
    frame::read_sole_head("what a node says of its replicas", &mut recv, ANSWER_BYTES_MAX).await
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

    fn event(at_ms: u64, kind: EventKind, cause: Option<&str>) -> Event {
        let mut event = Event::new(at_ms, HOLDER, kind, "hello/0 failed");
        (event.workload, event.slot) = ("hello".parse().ok(), Some(0));
        event.cause = cause.map(str::to_owned);
        event
    }

    #[test]
    fn what_failed_counts_from_its_failure_and_says_why() {
        let after = |events: Vec<Event>, phase| {
            let mut instance = instance(0, phase, 90_000);
            let all = failures(events);
            all.values().for_each(|failure| failure.tell(&mut instance, 100_000));
            (instance.phase, instance.since_ms, instance.note)
        };
        let failed = || {
            event(
                97_000,
                EventKind::Failed,
                Some("it trapped; error while executing at wasm backtrace:\n  0: main"),
            )
        };
        assert_eq!(after(vec![failed()], Phase::Claimed), (Phase::Failed, 3_000, "it trapped".to_owned()));
        let again = event(98_000, EventKind::FetchDone, None);
        assert_eq!(after(vec![failed(), again], Phase::Compiling), (Phase::Compiling, 3_000, String::new()));
        // It failed here before, was given up, and was claimed anew.
        let mut before = vec![event(1_000, EventKind::Failed, None), event(10_000, EventKind::Claim, None)];
        assert_eq!(after(before.clone(), Phase::Claimed), (Phase::Claimed, 90_000, String::new()));
        before.push(failed());
        assert_eq!(after(before, Phase::Claimed).0, Phase::Failed);
        assert_eq!(after(Vec::new(), Phase::Claimed), (Phase::Claimed, 90_000, String::new()));
    }

    #[test]
    fn a_holder_tells_of_its_own_replicas_alone() {
        let replica = |slot, since_ms, failure: Option<&str>| Replica {
            workload: "hello".parse().unwrap(),
            slot,
            since_ms,
            failure: failure.map(str::to_owned),
        };
        let mut instances = [
            instance(0, Phase::Running, 0),
            instance(1, Phase::Starting, 0),
            InstanceView { node: Some(NodeId([3; 32])), ..instance(2, Phase::Running, 0) },
        ];
        let replicas = vec![replica(0, 7_000, None), replica(1, 0, Some("no memory")), replica(2, 9, None)];
        let held = Held { replicas, functions: vec!["greet".to_owned()] };
        // The bytes that other versions read and write.
        let one = Held { replicas: vec![replica(1, 9, Some("x"))], functions: Vec::new() };
        let bytes = minicbor::to_vec(&one).unwrap();
        assert_eq!(data_encoding::HEXLOWER.encode(&bytes), "a20081a4006568656c6c6f010102090361780180");
        assert_eq!(minicbor::decode::<Held>(&bytes).unwrap(), one);
        tell(&mut instances, [(HOLDER, held)].into());
        let told = instances.map(|instance| (instance.phase, instance.since_ms, instance.note));
        let expected =
            [(Phase::Running, 7_000, ""), (Phase::Failed, 1, "no memory"), (Phase::Running, 0, "")];
        assert_eq!(told, expected.map(|(phase, since, note)| (phase, since, note.to_owned())));
    }
}
