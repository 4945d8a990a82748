//! Collects the progress of a store migration from the nodes of this zone that run the store's workload.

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

/// Maximum size of one node's response to a migration query.
pub const RESPONSE_BYTES_MAX: usize = 8 * 1024;
const FAILURE_REASON_CHARS_MAX: usize = 1_000;
/// Timeout of a migration query. A node that has not responded by then is skipped.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns this node's report on the workload's migration.
pub fn local_migration_report(handle: &ProviderQueries, workload: &WorkloadName) -> Report {
    let report = handle.providers.migration(workload.as_str()).unwrap_or_default();
    Report { why: report.why.map(|why| why.chars().take(FAILURE_REASON_CHARS_MAX).collect()), ..report }
}

/// Queries each node that runs the workload for its progress. Ignores reports about a different migration
/// than this node's current one.
pub async fn query_migration_progress(
    handle: &ProviderQueries,
    workload: &WorkloadName,
) -> Vec<MigrationView> {
    let name = workload.clone();
    let read_state = move |node: &Node| {
        let id = node.uses_of(&name).and_then(|uses| {
            uses.provider_trial
                .as_ref()
                .map(|trial| trial.id)
                .or(uses.migration.as_ref().map(|migration| migration.id))
        });
        let writers = node.writers(&name).nodes.into_iter();
        (id, writers.map(|(writer, name)| (writer, name, node.counts(writer))).collect::<Vec<_>>())
    };
    let (id, writers) = handle.actor.query_node(read_state).await.unwrap_or_default();
    let query = |(writer, node, is_alive): (NodeId, String, bool)| async move {
        let report = match writer == handle.actor.id() {
            _ if !is_alive => {
                return MigrationView { node, state: MigrationState::Down, ..Default::default() };
            }
            true => Some(local_migration_report(handle, workload)),
            false => timeout(QUERY_TIMEOUT, query_node_migration(&handle.net, writer, workload))
                .await
                .ok()
                .and_then(Result::ok),
        };
        MigrationView {
            node,
            ..report.filter(|report| Some(report.id) == id).map(migration_view).unwrap_or_default()
        }
    };
    join_all(writers.into_iter().map(query)).await
}

fn migration_view(Report { is_checked, phase, progress, why, paused_ms, .. }: Report) -> MigrationView {
    let state = match phase {
        None if is_checked => MigrationState::Checked,
        None => MigrationState::Checking,
        Some(Phase::Gathering) => MigrationState::Gathering,
        Some(Phase::Copying | Phase::Frozen) => MigrationState::Copying,
        Some(Phase::Cancelled) => MigrationState::Cancelled,
        Some(Phase::Moved) => MigrationState::Moved,
    };
    // Replace control characters, because the reason is printed on a terminal.
    let why = why.map(|why| why.replace(char::is_control, " "));
    MigrationView { node: String::new(), state, keys: progress.keys, bytes: progress.bytes, paused_ms, why }
}

/// Queries a node for the progress of the migration of a workload's store.
async fn query_node_migration(net: &Net, node: NodeId, workload: &WorkloadName) -> io::Result<Report> {
    let mut recv = query::send_query(net, node, 9, Some(workload)).await?;
    frame::read_sole_head("a node's migration report", &mut recv, RESPONSE_BYTES_MAX).await
}
