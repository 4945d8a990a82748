//! Polls the nodes while they check a provider and while they copy data to it.

use crate::output;
use indicatif::ProgressFinish;
use orbweave_api::Client;
use orbweave_api::uses::{MigrationState as State, MigrationView};
use orbweave_failure::Failure;
use orbweave_input::words;
use orbweave_model::WorkloadName;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time without progress after which a migration counts as stalled. Longer than nodes wait for one another.
const STALLED_AFTER: Duration = Duration::from_secs(45);
/// Time that the other nodes get to report their pause once one node has reported the outcome.
const FINAL_REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time to wait for the results of a bucket test. Longer than a node's own timeout.
const BUCKET_REPORT_TIMEOUT: Duration = Duration::from_secs(15);
const CHECK_ADDRESS_HINT: &str =
    "check the address (its port, and whether the server uses TLS) and the credentials (--secret NAME)";
/// Interval between progress lines when standard error is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// Fetches the migration state of each reachable node of this zone that runs the workload. Fails if there is
/// none. With `needs_all`, which a copy requires, also fails if any is down.
pub async fn fetch_node_states(
    client: &Client,
    name: &WorkloadName,
    needs_all: bool,
) -> Result<Vec<MigrationView>, Failure> {
    let mut nodes: Vec<MigrationView> = client.get(&format!("/v1/workloads/{name}/migration")).await?;
    if let Some(MigrationView { node, .. }) = nodes.iter().find(|node| needs_all && node.state == State::Down)
    {
        return Err(Failure::new(format!(
            "{node} is unreachable, and may still be running {name} and writing to the store"
        ))
        .fix(format!(
            "wait until it is back; or make sure that it is switched off, and run `orbweave drain \
                 {node}`"
        )));
    }
    nodes.retain(|node| node.state != State::Down);
    if nodes.is_empty() {
        return Err(Failure::new(format!(
            "no node of this zone runs {name}, so none can check the provider"
        ))
        .fix(
            "`orbweave ps` shows where it runs; `provider set --force` changes the provider without a check",
        ));
    }
    Ok(nodes)
}

/// Waits until every node has checked the new provider.
pub async fn wait_until_checked(
    client: &Client,
    name: &WorkloadName,
    needs_all: bool,
) -> Result<(), Failure> {
    let (bar, started) = (output::spinner().with_finish(ProgressFinish::AndClear), Instant::now());
    loop {
        let nodes = fetch_node_states(client, name, needs_all).await?;
        if let Some(why) = first_error(&nodes) {
            return Err(Failure::new(why).fix(CHECK_ADDRESS_HINT));
        }
        let Some(late) = nodes.iter().find(|node| node.state < State::Checked) else { return Ok(()) };
        if started.elapsed() > STALLED_AFTER {
            return Err(Failure::new(format!("{} has not checked the provider", late.node))
                .fix(format!("see `orbweave describe {name}`")));
        }
        bar.set_message(format!("{} is checking the provider", late.node));
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until every node has listed the new bucket. Nodes of earlier releases never report, so a missing
/// report only causes a note.
pub async fn wait_until_bucket_tested(client: &Client, name: &WorkloadName) -> Result<(), Failure> {
    let (bar, started) = (output::spinner().with_finish(ProgressFinish::AndClear), Instant::now());
    loop {
        let nodes = fetch_node_states(client, name, false).await?;
        if let Some(why) = first_error(&nodes) {
            return Err(Failure::new(why).fix(format!("{CHECK_ADDRESS_HINT}. --force skips this check")));
        }
        let Some(late) = nodes.iter().find(|node| node.state < State::Checked) else { return Ok(()) };
        if started.elapsed() > BUCKET_REPORT_TIMEOUT {
            output::note(&format!("{} has not tested the bucket: it may run an earlier release", late.node));
            return Ok(());
        }
        bar.set_message(format!("{} is testing the bucket", late.node));
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the store has moved or the move has been cancelled.
pub async fn wait_for_outcome(client: &Client, name: &WorkloadName) -> Result<MigrationView, Failure> {
    let bar = output::spinner().with_finish(ProgressFinish::AndClear);
    let (mut last, mut changed, mut last_printed) = (Default::default(), Instant::now(), Instant::now());
    loop {
        let nodes = fetch_node_states(client, name, false).await?;
        let first = nodes.iter().max_by_key(|node| (node.state, node.keys)).cloned().unwrap_or_default();
        if last != (first.state, first.keys) {
            (last, changed) = ((first.state, first.keys), Instant::now());
        }
        let all_agree = nodes.iter().all(|node| node.state == first.state);
        if first.state >= State::Cancelled && (all_agree || changed.elapsed() > FINAL_REPORT_TIMEOUT) {
            let paused_ms = nodes.iter().map(|node| node.paused_ms).max().unwrap_or_default();
            return Ok(MigrationView { paused_ms, ..first });
        }
        let no_response = (first.state < State::Gathering).then(|| "no node is responding".to_owned());
        if let Some(why) = first_error(&nodes).or(no_response).filter(|_| changed.elapsed() > STALLED_AFTER) {
            return Err(Failure::new(format!("the outcome of the copy is unknown: {why}")).fix(format!(
                "once the old provider responds, run `orbweave provider resume {name}`; if it is lost, use \
                 `provider set --force`"
            )));
        }
        bar.set_message(match first.state >= State::Copying {
            true => format!("{} keys copied, {}", first.keys, words::bytes(first.bytes)),
            false => "preparing the nodes and emptying the new provider".to_owned(),
        });
        if bar.is_hidden() && last_printed.elapsed() > LINE_INTERVAL {
            last_printed = Instant::now();
            output::note(&bar.message());
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn first_error(nodes: &[MigrationView]) -> Option<String> {
    nodes.iter().find_map(|node| Some(format!("{}: {}", node.node, node.why.as_ref()?)))
}
