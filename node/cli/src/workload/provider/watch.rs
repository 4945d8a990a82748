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

const MIGRATION_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time without progress after which a store migration counts as stalled. It is longer than the nodes' own
/// timeout for waiting for one another.
const MIGRATION_STALL_TIMEOUT: Duration = Duration::from_secs(45);
/// Maximum time to wait for the remaining nodes' reports after one node has reported a migration's outcome.
/// The reports state how long each node paused the store.
const REMAINING_REPORTS_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time to wait for the nodes to report the results of a bucket test. It exceeds each node's own
/// timeout for the test.
const BUCKET_TEST_REPORT_TIMEOUT: Duration = Duration::from_secs(15);
const CHECK_ADDRESS_HINT: &str =
    "check the address (its port, and whether the server uses TLS) and the credentials (--secret NAME)";
/// Interval between progress lines when standard error is not a terminal.
const PROGRESS_LINE_INTERVAL: Duration = Duration::from_secs(5);

/// Fetches the migration state from each reachable node that runs the workload in this zone. Fails if there
/// is no such node.
///
/// If `needs_all` is set, also fails if any of the workload's nodes is down. Copying a store's data requires
/// `needs_all`.
pub async fn fetch_migration_states(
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
            "wait until {node} is reachable again; or make sure that it is switched off, and run `orbweave \
             drain {node}`"
        )));
    }
    nodes.retain(|node| node.state != State::Down);
    if nodes.is_empty() {
        return Err(Failure::new(format!(
            "cannot check the provider, because no node of this zone runs {name}"
        ))
        .fix(
            "`orbweave ps` shows where the workload runs; `provider set --force` changes the provider \
             without a check",
        ));
    }
    Ok(nodes)
}

/// Waits until every node has checked the new provider.
pub async fn wait_until_provider_checked(
    client: &Client,
    name: &WorkloadName,
    needs_all: bool,
) -> Result<(), Failure> {
    let (bar, started) = (output::spinner().with_finish(ProgressFinish::AndClear), Instant::now());
    loop {
        let nodes = fetch_migration_states(client, name, needs_all).await?;
        if let Some(why) = first_migration_error(&nodes) {
            return Err(Failure::new(why).fix(CHECK_ADDRESS_HINT));
        }
        let Some(late) = nodes.iter().find(|node| node.state < State::Checked) else { return Ok(()) };
        if started.elapsed() > MIGRATION_STALL_TIMEOUT {
            return Err(Failure::new(format!(
                "timed out waiting for node {} to test its access to the provider",
                late.node
            ))
            .fix(format!("see `orbweave describe {name}`")));
        }
        bar.set_message(format!("{} is checking the provider", late.node));
        sleep(MIGRATION_POLL_INTERVAL).await;
    }
}

/// Waits until every node has tested the new bucket by listing its objects. If a node does not report in
/// time, prints a note instead of failing, because nodes of earlier releases never report.
pub async fn wait_until_bucket_tested(client: &Client, name: &WorkloadName) -> Result<(), Failure> {
    let (bar, started) = (output::spinner().with_finish(ProgressFinish::AndClear), Instant::now());
    loop {
        let nodes = fetch_migration_states(client, name, false).await?;
        if let Some(why) = first_migration_error(&nodes) {
            return Err(Failure::new(why).fix(format!("{CHECK_ADDRESS_HINT}. --force skips this check")));
        }
        let Some(late) = nodes.iter().find(|node| node.state < State::Checked) else { return Ok(()) };
        if started.elapsed() > BUCKET_TEST_REPORT_TIMEOUT {
            output::note(&format!(
                "node {} has not tested the bucket: it may be running an earlier version of Orbweave",
                late.node
            ));
            return Ok(());
        }
        bar.set_message(format!("{} is testing the bucket", late.node));
        sleep(MIGRATION_POLL_INTERVAL).await;
    }
}

/// Waits until the migration of a store to a new provider has completed or been cancelled.
pub async fn wait_for_migration_outcome(
    client: &Client,
    name: &WorkloadName,
) -> Result<MigrationView, Failure> {
    let bar = output::spinner().with_finish(ProgressFinish::AndClear);
    let (mut last, mut changed, mut last_printed) = (Default::default(), Instant::now(), Instant::now());
    loop {
        let nodes = fetch_migration_states(client, name, false).await?;
        let first = nodes.iter().max_by_key(|node| (node.state, node.keys)).cloned().unwrap_or_default();
        if last != (first.state, first.keys) {
            (last, changed) = ((first.state, first.keys), Instant::now());
        }
        let all_agree = nodes.iter().all(|node| node.state == first.state);
        if first.state >= State::Cancelled && (all_agree || changed.elapsed() > REMAINING_REPORTS_TIMEOUT) {
            let paused_ms = nodes.iter().map(|node| node.paused_ms).max().unwrap_or_default();
            return Ok(MigrationView { paused_ms, ..first });
        }
        let no_response = (first.state < State::Gathering).then(|| "no node is responding".to_owned());
        if let Some(why) = first_migration_error(&nodes)
            .or(no_response)
            .filter(|_| changed.elapsed() > MIGRATION_STALL_TIMEOUT)
        {
            return Err(Failure::new(format!("the outcome of the copy is unknown: {why}")).fix(format!(
                "once the old provider responds, run `orbweave provider resume {name}`; if the old provider \
                 is permanently lost, use `provider set --force`"
            )));
        }
        bar.set_message(match first.state >= State::Copying {
            true => format!("{} keys copied, {}", first.keys, words::bytes(first.bytes)),
            false => "preparing the nodes and emptying the new provider".to_owned(),
        });
        if bar.is_hidden() && last_printed.elapsed() > PROGRESS_LINE_INTERVAL {
            last_printed = Instant::now();
            output::note(&bar.message());
        }
        sleep(MIGRATION_POLL_INTERVAL).await;
    }
}

fn first_migration_error(nodes: &[MigrationView]) -> Option<String> {
    nodes.iter().find_map(|node| Some(format!("{}: {}", node.node, node.why.as_ref()?)))
}
