//! `drain --wait`: waits until stopping a node loses neither data nor a quorum.

use crate::client::get_json_if_supported;
use crate::client::workloads::fetch_workload_details;
use crate::output;
use crate::output::progress::Progress;
use orbweave_api::Client;
use orbweave_api::drain::{Blocker, DrainView};
use orbweave_api::message::QueueView;
use orbweave_api::types::{InstanceView, NodeState, NodeView, Why, WorkloadView};
use orbweave_failure::Failure;
use orbweave_input::manifest::quantity::Span;
use std::time::Duration;
use tokio::time::Instant;

const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time after which `drain --wait` fails if the drain is blocked and needs operator action. The command does
/// not fail immediately, because a node that has just joined may still unblock the drain.
const BLOCKED_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time that `drain --wait` waits for the mesh to start copying data to a node that has just joined.
const DATA_COPY_START_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of entries in each list of a drain error: the remaining replicas, and the problems that
/// block the drain.
const ERROR_LIST_ENTRIES_MAX: usize = 20;

/// Waits until the node can safely be stopped. On timeout, or if the operator must act, returns an error that
/// lists the data and replicas at risk.
pub async fn wait_until_safe_to_stop(
    client: &Client,
    node: &NodeView,
    timeout: Duration,
) -> Result<(), Failure> {
    let (name, started) = (&node.name, Instant::now());
    let (mut progress, mut stuck_since) = (Progress::new(), None);
    loop {
        // Replicas first: they can publish messages until they stop.
        let mut replicas: Vec<InstanceView> = client.get("/v1/instances").await?;
        replicas.retain(|replica| replica.node == Some(node.id));
        let mut view = match get_json_if_supported(client, &format!("/v1/nodes/{}/drain", node.id)).await? {
            Some(view) => view,
            None => check_drain_on_older_node(client, node).await?,
        };
        if view.blockers.is_empty() && !replicas.is_empty() {
            view.blockers.push(Blocker::for_held_replicas(name, replicas.len()));
        }
        if view.may_improve && started.elapsed() < DATA_COPY_START_TIMEOUT.min(timeout / 2) {
            view.blockers.push(Blocker::new_self_resolving(
                "waiting for other nodes to take over the remaining copies".to_owned(),
            ));
        }
        let Some(first) = view.blockers.first() else {
            drop(progress);
            view.notes.iter().for_each(|note| output::note(note));
            output::note(&match view.needs_disk {
                false => format!(
                    "{name} holds no replicas and is safe to stop: no data is lost, and enough nodes remain for \
                     every majority vote"
                ),
                true => format!(
                    "{name} holds no replicas and is safe to stop, but read the notes above before you wipe its disk"
                ),
            });
            return Ok(());
        };
        progress.show(&match view.blockers.len() {
            1 => first.text.clone(),
            count => format!("{} (other blockers: {})", first.text, count - 1),
        });
        let needs_operator = view.blockers.iter().any(|blocker| blocker.fix.is_some());
        stuck_since = needs_operator.then(|| stuck_since.unwrap_or_else(Instant::now));
        let is_stuck = stuck_since.is_some_and(|since: Instant| since.elapsed() >= BLOCKED_DRAIN_TIMEOUT);
        if is_stuck || started.elapsed() >= timeout {
            let after = if is_stuck { String::new() } else { format!("after {}, ", Span(timeout)) };
            return Err(unsafe_to_stop_error(client, name, &after, &view, &replicas).await?);
        }
        tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
    }
}

async fn unsafe_to_stop_error(
    client: &Client,
    name: &str,
    message_prefix: &str,
    view: &DrainView,
    replicas: &[InstanceView],
) -> Result<Failure, Failure> {
    let mut text = format!("{message_prefix}it is not safe to stop {name}");
    for blocker in view.blockers.iter().take(ERROR_LIST_ENTRIES_MAX) {
        text.push_str(&format!("\n  {}", blocker.text));
    }
    if view.blockers.len() > ERROR_LIST_ENTRIES_MAX {
        text.push_str(&format!("\n  and {} more", view.blockers.len() - ERROR_LIST_ENTRIES_MAX));
    }
    for replica in replicas.iter().take(ERROR_LIST_ENTRIES_MAX) {
        let (workload, slot) = (&replica.workload, replica.slot);
        let why: Why = client.get(&format!("/v1/workloads/{workload}/why?slot={slot}")).await?;
        let reasons = why.reasons.iter().map(|r| format!("{} of {}: {}", r.nodes, why.places.len(), r.text));
        text.push_str(&format!("\n  {workload}/{slot}: {}", reasons.collect::<Vec<_>>().join("; ")));
    }
    let fix = match view.blockers.iter().find_map(|blocker| blocker.fix.as_deref()) {
        Some(fix) => fix,
        None if replicas.is_empty() => {
            "the drain continues: run this command again, or with a longer --timeout"
        }
        None => "the drain continues: add capacity for the replicas, and run this command again",
    };
    Ok(Failure::new(text).fix(format!("{fix}. To cancel the drain: `orbweave uncordon {name}`")))
}

/// Runs the drain checks that are possible with the admin API of an earlier version. Used when the node's
/// executable has been upgraded on disk, but the node has not been restarted.
async fn check_drain_on_older_node(client: &Client, node: &NodeView) -> Result<DrainView, Failure> {
    let (mut view, name) = (DrainView::default(), &node.name);
    let nodes: Vec<NodeView> = client.get("/v1/nodes").await?;
    let workloads: Vec<WorkloadView> = client.get("/v1/workloads").await?;
    for workload in workloads {
        let Some(details) = fetch_workload_details(client, &workload.name).await? else { continue };
        let exclusive = details.exclusive.map(|exclusive| [exclusive.voters, exclusive.before]);
        let sets = exclusive.or(details.stores.map(|stores| [stores.voters, stores.before]));
        let lacks_quorum = sets.iter().flatten().filter(|voters| voters.contains(&node.id)).any(|voters| {
            let remains = |other: &&NodeView| other.id != node.id && other.state == NodeState::Alive;
            nodes.iter().filter(remains).filter(|other| voters.contains(&other.id)).count()
                <= voters.len() / 2
        });
        if lacks_quorum {
            view.blockers.push(Blocker {
                text: format!("{}: the voters have no quorum without {name}", workload.name),
                fix: Some(format!(
                    "start the other voters, or: orbweave voters {} --replace --wait",
                    workload.name
                )),
            });
        }
    }
    let queues: Option<Vec<QueueView>> =
        if node.this { get_json_if_supported(client, "/v1/messages").await? } else { None };
    let messages: u64 = queues.iter().flatten().map(|queue| queue.messages).sum();
    if messages > 0 {
        view.blockers.push(Blocker::new_self_resolving(format!(
            "messages still queued on the disk of {name}: {messages}"
        )));
    }
    view.needs_disk = true;
    view.notes.push(format!(
        "the node that was queried is too old to check secrets, jobs and other nodes' messages: keep the disk of {name}"
    ));
    Ok(view)
}
