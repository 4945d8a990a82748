//! How far the migration of a store is, asked of the nodes of this zone that run its workload.

use super::ProviderQueries;
use crate::peers::query;
use futures::future::join_all;
use orbweave_api::uses::{MigrationState, MigrationView};
use orbweave_core::Node;
use orbweave_core::migration::{Phase, Report};
use orbweave_ingress::frame;
use orbweave_model::{NodeId, WorkloadName};
use orbweave_net::Net;
use std::io;
use std::time::Duration;
use tokio::time::timeout;

/// The longest answer of one node.
pub const ANSWER_BYTES_MAX: usize = 8 * 1024;
const WHY_CHARS_MAX: usize = 1_000;
/// A node that has not answered by then is passed over.
const ANSWER_TIME: Duration = Duration::from_secs(2);

/// What this node says.
pub fn own(handle: &ProviderQueries, workload: &WorkloadName) -> Report {
    let report = handle.providers.migration(workload.as_str()).unwrap_or_default();
    Report { why: report.why.map(|why| why.chars().take(WHY_CHARS_MAX).collect()), ..report }
}

/// What each says of the migration that this node knows.
pub async fn everywhere(handle: &ProviderQueries, workload: &WorkloadName) -> Vec<MigrationView> {
    let name = workload.clone();
    let known = move |node: &Node| {
        let id = node.uses_of(&name).and_then(|uses| {
            uses.trial
                .as_ref()
                .map(|trial| trial.id)
                .or(uses.migration.as_ref().map(|migration| migration.id))
        });
        let writers = node.writers(&name).nodes.into_iter();
        (id, writers.map(|(writer, name)| (writer, name, node.counts(writer))).collect::<Vec<_>>())
    };
    let (id, writers) = handle.actor.ask(known).await.unwrap_or_default();
    let ask = |(writer, node, is_alive): (NodeId, String, bool)| async move {
        let report = match writer == handle.actor.id() {
            _ if !is_alive => {
                return MigrationView { node, state: MigrationState::Down, ..Default::default() };
            }
            true => Some(own(handle, workload)),
            false => timeout(ANSWER_TIME, ask_migration(&handle.net, writer, workload))
                .await
                .ok()
                .and_then(Result::ok),
        };
        MigrationView { node, ..report.filter(|report| Some(report.id) == id).map(view).unwrap_or_default() }
    };
    join_all(writers.into_iter().map(ask)).await
}

fn view(Report { is_checked, phase, progress, why, paused_ms, .. }: Report) -> MigrationView {
    let state = match phase {
        None if is_checked => MigrationState::Checked,
        None => MigrationState::Checking,
        Some(Phase::Gathering) => MigrationState::Gathering,
        Some(Phase::Copying | Phase::Frozen) => MigrationState::Copying,
        Some(Phase::Cancelled) => MigrationState::Cancelled,
        Some(Phase::Moved) => MigrationState::Moved,
    };
    // It is printed on a terminal.
    let why = why.map(|why| why.replace(char::is_control, " "));
    MigrationView { node: String::new(), state, keys: progress.keys, bytes: progress.bytes, paused_ms, why }
}

/// How far the migration of a workload's store is on a node.
async fn ask_migration(net: &Net, node: NodeId, workload: &WorkloadName) -> io::Result<Report> {
    let mut recv = query::question(net, node, 9, Some(workload)).await?;
    frame::read_sole_head("what a node says of a migration", &mut recv, ANSWER_BYTES_MAX).await
}
