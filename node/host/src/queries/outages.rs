//! Reports outages of providers (the backends of stores and containers) as events, log lines and doctor
//! findings, and exchanges outage lists with other nodes.

use super::ProviderQueries;
use crate::peers::query;
use futures::future::join_all;
use orbweave_api::uses::OutageView;
use orbweave_core::Node;
use orbweave_ingress::frame;
use orbweave_model::{NodeId, WorkloadName};
use orbweave_net::Net;
use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, UNIX_EPOCH};
use tokio::time::timeout;

/// Maximum size of one node's response to an outage query.
pub const RESPONSE_BYTES_MAX: usize = 256 * 1024;
const OUTAGES_PER_RESPONSE_MAX: usize = 64;
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of other nodes that one command queries.
const QUERIED_NODES_MAX: usize = 32;

/// Returns the provider outages on this node, for one workload or for all workloads.
pub async fn local_outages(handle: &ProviderQueries, workload: Option<&WorkloadName>) -> Vec<OutageView> {
    let mut outages = handle.providers.outages();
    outages.retain(|outage| workload.is_none_or(|name| name.as_str() == outage.workload_name));
    if outages.is_empty() {
        return Vec::new();
    }
    let node = handle.actor.query_node(|node| node.name(node.id())).await.unwrap_or_default();
    let view = |outage: orbweave_providers::Outage| {
        Some(OutageView {
            workload: outage.workload_name.parse().ok()?,
            name: outage.provider_name,
            provider: outage.provider_url,
            node: node.clone(),
            since_ms: u64::try_from(outage.started_at.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()?,
            reason: outage.reason,
        })
    };
    outages.into_iter().filter_map(view).take(OUTAGES_PER_RESPONSE_MAX).collect()
}

/// Queries the other nodes of this zone for their provider outages. Nodes that run an earlier release report
/// no outages.
pub async fn query_remote_outages(
    handle: &ProviderQueries,
    workload: Option<&WorkloadName>,
) -> Vec<OutageView> {
    let name = workload.cloned();
    let nodes =
        handle.actor.query_node(move |node| nodes_using_providers(node, name)).await.unwrap_or_default();
    let query = async |(node, name): (NodeId, String)| {
        let response = timeout(QUERY_TIMEOUT, query_outages(&handle.net, node, workload)).await;
        // Replace control characters, because the text is printed on a terminal.
        let plain = |text: String| text.replace(char::is_control, " ");
        let view = |outage: OutageView| OutageView {
            name: plain(outage.name),
            provider: plain(outage.provider),
            reason: plain(outage.reason),
            node: name.clone(),
            ..outage
        };
        response.into_iter().flatten().flatten().take(OUTAGES_PER_RESPONSE_MAX).map(view).collect::<Vec<_>>()
    };
    join_all(nodes.into_iter().map(query)).await.concat()
}

/// Returns the other live nodes that may use an external provider, with their names.
fn nodes_using_providers(node: &Node, workload: Option<WorkloadName>) -> Vec<(NodeId, String)> {
    let is_for_all = workload.is_none();
    let mut names = workload.map_or_else(|| node.workload_names().cloned().collect(), |name| vec![name]);
    names.retain(|name| {
        node.uses_of(name).is_some_and(|uses| {
            uses.stores.values().any(|store| store.url.as_ref().is_some_and(|url| url.contains("://")))
                || uses.containers.values().any(|container| container.s3.is_some())
                || uses.mqtt.is_some()
        })
    });
    let users: BTreeSet<_> = names.iter().flat_map(|name| node.writers(name).nodes).collect();
    // Any node may have run a job.
    let others = node.alive().into_iter().filter(|other| is_for_all && !node.is_scheduled(*other));
    let others: Vec<_> =
        others.map(|other| (other, node.name(other))).filter(|other| !users.contains(other)).collect();
    users
        .into_iter()
        .chain(others)
        .filter(|(user, _)| *user != node.id() && node.counts(*user))
        .take(QUERIED_NODES_MAX)
        .collect()
}

/// Queries a node for the failing providers of one workload, or of all workloads.
async fn query_outages(
    net: &Net,
    node: NodeId,
    workload: Option<&WorkloadName>,
) -> io::Result<Vec<OutageView>> {
    let mut recv = query::send_query(net, node, if workload.is_some() { 12 } else { 13 }, workload).await?;
    frame::read_sole_head("a node's failing providers", &mut recv, RESPONSE_BYTES_MAX).await
}
