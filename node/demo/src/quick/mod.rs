//! `orbweave demo --quick`: runs a mesh of five node processes on this machine, and fails some of them under
//! load. The results are measured from outside, from the responses.
//!
//! All traffic uses loopback, without link emulation.

mod faults;
mod files;
mod load;
mod outcome;

use super::attack;
use super::error::DemoError;
use super::fleet::{Fleet, POLL_INTERVAL};
use super::journal::EventJournal;
use super::timeline::Timeline;
use crate::DemoArgs;
use crate::assets::SATELLITE_IMAGE;
use crate::signals::wait_for_interrupt;
use bytes::Bytes;
use load::{Load, REQUEST_COUNT_MIN};
use orbweave_api::event::NodeEventKind;
use orbweave_api::types::{InstanceView, Phase};
use orbweave_model::NodeId;
use outcome::{Outcome, find_failed_requests, response_time_percentile_ms};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// Timeout for each setup step before the load starts: placing the replicas, and getting a first response
/// from each.
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Time from the start of the load until a node is killed.
const DELAY_BEFORE_NODE_KILL: Duration = Duration::from_secs(6);
/// Time from the start of the load until a node is frozen with SIGSTOP. The freeze happens later if the mesh
/// has not yet recovered from the earlier kill.
const DELAY_BEFORE_NODE_FREEZE: Duration = Duration::from_secs(14);
/// Minimum time for which the demo keeps a node frozen with SIGSTOP.
const NODE_FREEZE_DURATION_MIN: Duration = Duration::from_secs(8);

/// The name and `tier` label of each node of the short demo.
const NODE_NAMES_AND_TIERS: [(&str, &str); 5] =
    [("n1", "cloud"), ("n2", "edge"), ("n3", "edge"), ("n4", "ground"), ("n5", "orbit")];

/// Runs the short demo and prints the result. Stops the nodes and removes their files unless `--keep` is set.
pub async fn run(args: DemoArgs) -> Result<(), DemoError> {
    let timeline = Arc::new(Timeline::new());
    let mut fleet = Fleet::prepare(&NODE_NAMES_AND_TIERS)?;
    let result = tokio::select! {
        biased;
        interrupted = wait_for_interrupt() => Err(interrupted),
        result = run_script(&mut fleet, &timeline) => result,
    };
    timeline.remove_spinner();
    if args.keep && result.is_ok() {
        print_access_instructions(&fleet, &timeline);
        fleet.leave_nodes_running();
    } else {
        fleet.stop().await;
    }
    let outcome = result?;
    if args.json {
        let line = serde_json::to_string(&outcome).unwrap_or_default();
        // Ignore a closed pipe: the exit code still reports the result.
        let _ = writeln!(std::io::stdout(), "{line}");
    }
    let faults = outcome.failed_checks();
    if faults.is_empty() { Ok(()) } else { Err(DemoError::DidNotHold(faults)) }
}

async fn run_script(fleet: &mut Fleet, timeline: &Arc<Timeline>) -> Result<Outcome, DemoError> {
    timeline.print_without_timestamp(
        "Five real node processes on this machine, labelled cloud, edge, edge, ground and orbit.\nAll \
         traffic uses loopback: link delay, loss and contacts are not emulated.\n",
    );
    fleet.start(timeline).await?;
    timeline.print_line("all nodes see each other");
    let journal = Arc::new(EventJournal::default());
    let _following: Vec<_> =
        fleet.nodes.iter().map(|n| journal.follow_node_events(n, Some(timeline.clone()))).collect();

    let manifest = files::write_demo_files(fleet.root_dir())?.display().to_string();
    timeline.print_line("orbweave deploy -f sea-watch.yaml --wait   (three replicas)");
    let output = fleet.run_command(0, &["deploy", "-f", &manifest, "--wait", "--timeout", "60s"]).await?;
    output.lines().for_each(|line| timeline.print_line(line));
    let holders = wait_until_replicas_running(fleet).await?;
    let names: Vec<_> =
        holders.iter().map(|(slot, id)| format!("slot {slot} on {}", timeline.node_name(*id))).collect();
    timeline.print_line(&format!("running: {}", names.join(", ")));

    let entry = select_ingress_node(fleet, &holders.values().copied().collect(), timeline)?;
    let load = Load::new(Bytes::from_static(SATELLITE_IMAGE), entry.1);
    let targets = warm_up_replicas(&load, &holders, timeline).await?;

    let interval = load.calibrate_request_interval().await;
    let rate = 1_000 / interval.as_millis().max(1);
    timeline.print_line(&format!(
        "sending {rate} requests per second, each with a satellite image of {} bytes",
        SATELLITE_IMAGE.len()
    ));
    let started = Instant::now();
    let loading = load.start(interval, timeline.clone());
    let replaced = BTreeSet::new();
    let mut injector = faults::FaultInjector {
        fleet,
        timeline,
        journal: &journal,
        load_generator: &load,
        holder_by_slot: holders,
        replaced_slots: replaced,
        ingress_node_index: entry.0,
    };

    sleep_until(started + DELAY_BEFORE_NODE_KILL).await;
    let kill = injector.kill_busy_replica().await?;
    sleep_until(started + DELAY_BEFORE_NODE_FREEZE).await;
    let freeze = injector.freeze_replica(NODE_FREEZE_DURATION_MIN).await?;
    let faulted = BTreeSet::from([kill.faulted_node, freeze.faulted_node]);
    let after_thaw_replicas = injector.wait_for_stable_replica_count().await;
    load.request_stop();
    let remaining = u32::try_from(REQUEST_COUNT_MIN.saturating_sub(load.sent_count())).unwrap_or_default();
    if remaining > 0 {
        timeline.print_line(&format!(
            "the remaining {remaining} requests will take {} s",
            (interval * remaining).as_secs()
        ));
    }
    let _ = loading.await;

    let refusals = attack::submit_forgeries(fleet, Some(timeline)).await?;
    let exchanges = load.completed_requests().clone();
    let failed = find_failed_requests(&exchanges, targets);
    for (sent_ms, why) in failed.iter().take(10) {
        timeline.print_timestamped(*sent_ms, "demo", &format!("this request failed: {why}"));
    }
    let retried = exchanges.iter().filter(|e| e.outcome.as_ref().is_ok_and(|a| a.attempt > 1)).count();
    let outcome = Outcome {
        nodes: fleet.nodes.len(),
        replicas: files::REPLICA_COUNT,
        requests: exchanges.len().min(REQUEST_COUNT_MIN),
        failed: failed.len(),
        retried,
        detect_ms: journal
            .find_earliest(|e| {
                e.kind == NodeEventKind::MemberDown
                    && e.about == Some(kill.faulted_node)
                    && e.at_ms >= kill.injected_at_ms
            })
            .map(|e| e.at_ms - kill.injected_at_ms),
        failover_ms: kill.failover_ms,
        failover_stop_ms: freeze.failover_ms,
        after_thaw_replicas,
        healthy_restarts: journal.count_restarts(files::WORKLOAD_NAME, &faulted),
        tampered_refused: refusals.all_nodes_rejected_tampered_component,
        unsigned_refused: refusals.all_nodes_rejected_unsigned_component,
        targets,
    };
    print_summary(&outcome, &exchanges, timeline);
    Ok(outcome)
}

/// Waits until the first node reports all three slots as running, and returns the holder of each slot.
async fn wait_until_replicas_running(fleet: &mut Fleet) -> Result<BTreeMap<u32, NodeId>, DemoError> {
    let deadline = Instant::now() + SETUP_TIMEOUT;
    loop {
        let Some(node) = fleet.nodes.first_mut() else { return Ok(BTreeMap::new()) };
        let instances: Vec<InstanceView> =
            node.client.get("/v1/instances").await.map_err(DemoError::api(node.name))?;
        let holders: BTreeMap<u32, NodeId> = instances
            .iter()
            .filter(|i| i.workload.as_str() == files::WORKLOAD_NAME && i.phase == Phase::Running)
            .filter_map(|i| Some((i.slot, i.node?)))
            .collect();
        if holders.len() == files::REPLICA_COUNT as usize {
            return Ok(holders);
        }
        node.check_alive()?;
        if Instant::now() > deadline {
            let what = format!("{} running replicas", files::REPLICA_COUNT);
            return Err(DemoError::TooLate { what, within: SETUP_TIMEOUT });
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the index and port of a healthy node that holds no replica.
fn select_ingress_node(
    fleet: &Fleet,
    holders: &BTreeSet<NodeId>,
    timeline: &Timeline,
) -> Result<(usize, u16), DemoError> {
    let mut free = fleet.healthy_nodes().filter(|(_, n)| !holders.contains(&n.node_id));
    let Some((index, node)) = free.next() else {
        let what = "a node without a replica, to send requests through".to_owned();
        return Err(DemoError::TooLate { what, within: Duration::ZERO });
    };
    timeline.print_line(&format!("requests go through {}, which holds no replica", node.name));
    Ok((index, node.first_port))
}

/// Sends requests until every replica has responded once. Returns the number of targets (bright objects on
/// water) that the service found in the satellite image.
async fn warm_up_replicas(
    load: &Load,
    holders: &BTreeMap<u32, NodeId>,
    timeline: &Timeline,
) -> Result<usize, DemoError> {
    let deadline = Instant::now() + SETUP_TIMEOUT;
    let mut pending_slots: BTreeSet<u32> = holders.keys().copied().collect();
    let (mut targets, mut last_error) = (0, String::new());
    while !pending_slots.is_empty() {
        let exchange = load.send_request().await;
        match exchange.outcome {
            Ok(response) => {
                targets = response.targets;
                if pending_slots.remove(&response.slot) {
                    let took = exchange.completed_at_ms - exchange.sent_at_ms;
                    let text = format!(
                        "slot {} responded in {took} ms: {targets} targets found in the image",
                        response.slot
                    );
                    timeline.print_line(&text);
                }
            }
            Err(why) => last_error = why,
        }
        if Instant::now() > deadline {
            let what = format!("a response from each replica (last error: {last_error})");
            return Err(DemoError::TooLate { what, within: SETUP_TIMEOUT });
        }
    }
    Ok(targets)
}

fn print_summary(outcome: &Outcome, exchanges: &[load::RequestRecord], timeline: &Timeline) {
    let ms = |ms: Option<u64>| ms.map_or("never".to_owned(), |ms| format!("{ms} ms"));
    let refused = |yes: bool| if yes { "refused" } else { "NOT REFUSED" };
    timeline.print_without_timestamp(&format!(
        "\nResults on loopback, with five processes on one machine:\n  requests                 {} sent, {} \
         failed, {} retried on another replica\n  response times           {} ms at the median, {} ms at the \
         99th percentile\n  kill -9                  detected after {}, replacement responded after {}\n  \
         freeze                   replacement responded after {}\n  after the thaw           {} replicas, {} \
         restarts on healthy nodes\n  tampered, unsigned       {}, {}\n  targets in the image     {}",
        exchanges.len(),
        outcome.failed,
        outcome.retried,
        response_time_percentile_ms(exchanges, 50),
        response_time_percentile_ms(exchanges, 99),
        ms(outcome.detect_ms),
        ms(outcome.failover_ms),
        ms(outcome.failover_stop_ms),
        outcome.after_thaw_replicas,
        outcome.healthy_restarts,
        refused(outcome.tampered_refused),
        refused(outcome.unsigned_refused),
        outcome.targets,
    ));
}

fn print_access_instructions(fleet: &Fleet, timeline: &Timeline) {
    let root = fleet.root_dir().display();
    timeline.print_without_timestamp(&format!(
        "\nThe nodes keep running, with their files in {root}. To reach them:"
    ));
    for (_, node) in fleet.healthy_nodes() {
        let dir = node.state_dir.path().display();
        timeline.print_without_timestamp(&format!(
            "  {}  http://127.0.0.1:{}  orbweave --dir {dir} ps",
            node.name, node.first_port
        ));
    }
    if let Some((_, node)) = fleet.healthy_nodes().next() {
        timeline.print_without_timestamp(&format!(
            "  curl -H 'Host: {}' --data-binary @{root}/RGB.byte.tif http://127.0.0.1:{}/",
            files::INGRESS_HOST_NAME,
            node.first_port
        ));
    }
    timeline.print_without_timestamp("To stop them: orbweave --dir DIR down, for each directory above.");
}
