//! Follows the nodes while they check a provider, and while they copy.

use crate::output;
use indicatif::ProgressFinish;
use orbweave_api::Client;
use orbweave_api::uses::{MigrationState as State, MigrationView};
use orbweave_failure::Failure;
use orbweave_input::words;
use orbweave_model::WorkloadName;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const POLL: Duration = Duration::from_millis(100);
/// Longer than nodes wait for one another.
const STALLED_AFTER: Duration = Duration::from_secs(45);
/// Once one node knows the end, others have so long to say how long they paused.
const LAST_REPORTS: Duration = Duration::from_secs(2);
/// Longer than a node tries a bucket.
const BUCKET_REPORTS: Duration = Duration::from_secs(15);
const CHECK_ADDRESS: &str = "check the address (its port, and whether the server uses TLS) and the login \
    (--secret NAME)";
/// Off a terminal progress is a line so often.
const LINE_EVERY: Duration = Duration::from_secs(5);

/// The nodes of this zone that run the workload, if they can be asked. A copy needs all of them.
pub async fn nodes(
    client: &Client,
    name: &WorkloadName,
    needs_all: bool,
) -> Result<Vec<MigrationView>, Failure> {
    let mut nodes: Vec<MigrationView> = client.get(&format!("/v1/workloads/{name}/migration")).await?;
    if let Some(MigrationView { node, .. }) = nodes.iter().find(|node| needs_all && node.state == State::Down)
    {
        return Err(Failure::new(format!("{node} is out of reach, and may run {name} and write"))
            .fix(format!("wait for it; or make sure that it is off, and run `orbweave drain {node}`")));
    }
    nodes.retain(|node| node.state != State::Down);
    if nodes.is_empty() {
        return Err(Failure::new(format!("no node of this zone runs {name}, so none can be asked")).fix(
            "see `orbweave ps` for where it runs; `provider set --force` changes a provider without asking",
        ));
    }
    Ok(nodes)
}

/// Waits until every node has used the new provider.
pub async fn checked(client: &Client, name: &WorkloadName, needs_all: bool) -> Result<(), Failure> {
    let (bar, begun) = (output::spinner().with_finish(ProgressFinish::AndClear), Instant::now());
    loop {
        let nodes = nodes(client, name, needs_all).await?;
        if let Some(why) = trouble(&nodes) {
            return Err(Failure::new(why).fix(CHECK_ADDRESS));
        }
        let Some(late) = nodes.iter().find(|node| node.state < State::Checked) else { return Ok(()) };
        if begun.elapsed() > STALLED_AFTER {
            return Err(Failure::new(format!("{} has not tried the provider", late.node))
                .fix(format!("see `orbweave describe {name}`")));
        }
        bar.set_message(format!("{} tries the provider", late.node));
        sleep(POLL).await;
    }
}

/// Waits until every node has listed the new bucket. Released nodes never report, so silence is only noted.
pub async fn bucket_tried(client: &Client, name: &WorkloadName) -> Result<(), Failure> {
    let (bar, begun) = (output::spinner().with_finish(ProgressFinish::AndClear), Instant::now());
    loop {
        let nodes = nodes(client, name, false).await?;
        if let Some(why) = trouble(&nodes) {
            return Err(Failure::new(why).fix(format!("{CHECK_ADDRESS}. --force skips this check")));
        }
        let Some(late) = nodes.iter().find(|node| node.state < State::Checked) else { return Ok(()) };
        if begun.elapsed() > BUCKET_REPORTS {
            output::note(&format!("{} has not tried the bucket: it may run an earlier release", late.node));
            return Ok(());
        }
        bar.set_message(format!("{} tries the bucket", late.node));
        sleep(POLL).await;
    }
}

/// Waits until the store has moved, or will not.
pub async fn ended(client: &Client, name: &WorkloadName) -> Result<MigrationView, Failure> {
    let bar = output::spinner().with_finish(ProgressFinish::AndClear);
    let (mut last, mut changed, mut told) = (Default::default(), Instant::now(), Instant::now());
    loop {
        let nodes = nodes(client, name, false).await?;
        let first = nodes.iter().max_by_key(|node| (node.state, node.keys)).cloned().unwrap_or_default();
        if last != (first.state, first.keys) {
            (last, changed) = ((first.state, first.keys), Instant::now());
        }
        let all_know = nodes.iter().all(|node| node.state == first.state);
        if first.state >= State::Cancelled && (all_know || changed.elapsed() > LAST_REPORTS) {
            let paused_ms = nodes.iter().map(|node| node.paused_ms).max().unwrap_or_default();
            return Ok(MigrationView { paused_ms, ..first });
        }
        let silence = (first.state < State::Gathering).then(|| "no node answers".to_owned());
        if let Some(why) = trouble(&nodes).or(silence).filter(|_| changed.elapsed() > STALLED_AFTER) {
            return Err(Failure::new(format!("it is open how the copy ends: {why}")).fix(format!(
                "once the old provider answers, run `orbweave provider resume {name}`; if it is lost, `provider set --force`"
            )));
        }
        bar.set_message(match first.state >= State::Copying {
            true => format!("{} keys copied, {}", first.keys, words::bytes(first.bytes)),
            false => "the nodes get ready, and the new provider empty".to_owned(),
        });
        if bar.is_hidden() && told.elapsed() > LINE_EVERY {
            told = Instant::now();
            output::note(&bar.message());
        }
        sleep(POLL).await;
    }
}

fn trouble(nodes: &[MigrationView]) -> Option<String> {
    nodes.iter().find_map(|node| Some(format!("{}: {}", node.node, node.why.as_ref()?)))
}
