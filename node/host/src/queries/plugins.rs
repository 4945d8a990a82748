//! Lists the plugins of a zone's nodes with their health, and reports failing plugins as findings.

use super::ProviderQueries;
use crate::peers::query;
use futures::{StreamExt, stream};
use minicbor::{Decode, Encode};
use orbweave_api::finding::Finding;
use orbweave_api::plugin::{PluginState, PluginView};
use orbweave_core::Node;
use orbweave_core::interface::Input;
use orbweave_ingress::frame;
use orbweave_model::uses::PluginInterface;
use orbweave_model::{NodeId, WorkloadName};
use orbweave_net::Net;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;
use tokio::time::timeout;

/// The kind of [query](crate::peers::query) for the health of a node's plugins.
pub const PLUGINS_QUERY: u8 = 20;
/// Maximum size of one node's response.
pub const RESPONSE_BYTES_MAX: usize = 32 * 1024;
/// The code of the findings about failing plugins.
const FINDING_CODE: &str = "plugin-failing";
/// Timeout for one node's response. It allows for that node's wait for an unresponsive plugin.
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);
const CONCURRENT_QUERIES_MAX: usize = 64;
/// Time for which a plugin must accept no connections before its replicas move. It allows for a restart.
const MOVE_DELAY: Duration = Duration::from_secs(15);
const MONITOR_INTERVAL: Duration = Duration::from_secs(1);

/// A node's report on one of its plugins.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct PluginReport {
    #[n(0)]
    interface: String,
    #[n(1)]
    socket: String,
    #[n(2)]
    failure: Option<String>,
}

/// A member that advertises plugins.
struct PluginNode {
    id: NodeId,
    name: String,
    is_alive: bool,
    /// The interfaces, as its labels name them.
    interfaces: Vec<String>,
}

/// The workloads that are granted each interface.
type Grants = BTreeMap<String, Vec<WorkloadName>>;

/// Checks the plugins of this node.
pub async fn local_reports(handle: &ProviderQueries) -> Vec<PluginReport> {
    let report = |health: orbweave_providers::PluginHealth| PluginReport {
        interface: health.interface,
        socket: health.socket.display().to_string(),
        failure: health.failure,
    };
    handle.providers.check_plugins().await.into_iter().map(report).collect()
}

/// Reports to the core which workloads need a plugin that is not running, until the node stops.
pub async fn monitor(handle: ProviderQueries) {
    let mut reported = BTreeSet::new();
    while timeout(MONITOR_INTERVAL, handle.actor.wait_until_stopped()).await.is_err() {
        let interfaces = handle.providers.plugins_unreachable_for(MOVE_DELAY).await;
        let mut grants = Grants::new();
        if !interfaces.is_empty() {
            grants = handle.actor.query_node(collect_grants).await.unwrap_or_default();
        }
        let workloads: BTreeSet<_> =
            interfaces.iter().filter_map(|name| grants.remove(name)).flatten().collect();
        if workloads != reported {
            reported.clone_from(&workloads);
            let _ = handle.actor.report_sender().send(Input::FailingPlugins { workloads }).await;
        }
    }
}

/// Lists the plugins of this node.
pub async fn list_local(handle: &ProviderQueries) -> Vec<PluginView> {
    let reports = local_reports(handle).await;
    if reports.is_empty() {
        return Vec::new();
    }
    let facts = handle.actor.query_node(|node| (node.name(node.id()), collect_grants(node)));
    let (name, grants) = facts.await.unwrap_or_default();
    reports.into_iter().map(|report| reported_view(report, &name, &grants)).collect()
}

/// Lists the plugins of the other nodes of this zone.
pub async fn list_remote(handle: &ProviderQueries) -> Vec<PluginView> {
    let facts = handle.actor.query_node(|node| (other_nodes_with_plugins(node), collect_grants(node)));
    let (nodes, grants) = facts.await.unwrap_or_default();
    let queries: Vec<_> = nodes.iter().map(|node| list_on_node(&handle.net, node, &grants)).collect();
    stream::iter(queries).buffer_unordered(CONCURRENT_QUERIES_MAX).concat().await
}

/// Lists the plugins of all nodes of this zone, sorted by interface and node.
pub async fn list_all(handle: &ProviderQueries) -> Vec<PluginView> {
    let (mut views, remote) = tokio::join!(list_local(handle), list_remote(handle));
    views.extend(remote);
    views.sort_by(|a, b| (&a.interface, &a.node).cmp(&(&b.interface, &b.node)));
    views
}

/// Returns a finding for each failing plugin. It is an error if a workload is granted the plugin.
pub fn findings(views: &[PluginView]) -> Vec<Finding> {
    let finding = |PluginView { interface, node, socket, reason, granted_to, .. }: &PluginView| {
        let what = format!("the plugin for {interface} is failing on {node}: {}", reason.as_ref()?);
        let fix = format!(
            "on {node}, check that the plugin runs and that the node's user may open {}; or restart the node \
             with other --plugin flags, or with --forget plugin",
            socket.as_ref()?
        );
        Some(match granted_to.is_empty() {
            true => Finding::warning(FINDING_CODE, what, fix),
            false => Finding::error(FINDING_CODE, what, fix),
        })
    };
    views.iter().filter(|view| view.state == PluginState::Failing).filter_map(finding).collect()
}

async fn list_on_node(net: &Net, node: &PluginNode, grants: &Grants) -> Vec<PluginView> {
    let reason = match node.is_alive {
        false => "the node is unreachable",
        true => match timeout(QUERY_TIMEOUT, query_reports(net, node.id)).await {
            Ok(Ok(reports)) => {
                return reports.into_iter().map(|report| reported_view(report, &node.name, grants)).collect();
            }
            _ => "the node did not respond",
        },
    };
    let view = |interface: &String| PluginView {
        interface: interface.clone(),
        node: node.name.clone(),
        socket: None,
        state: PluginState::Unknown,
        reason: Some(reason.to_owned()),
        granted_to: grants.get(interface).cloned().unwrap_or_default(),
    };
    node.interfaces.iter().map(view).collect()
}

async fn query_reports(net: &Net, node: NodeId) -> io::Result<Vec<PluginReport>> {
    let mut recv = query::send_query(net, node, PLUGINS_QUERY, None).await?;
    frame::read_sole_head("a node's plugins", &mut recv, RESPONSE_BYTES_MAX).await
}

fn reported_view(report: PluginReport, node: &str, grants: &Grants) -> PluginView {
    // The text may come from a peer, and is printed on a terminal.
    let plain = |text: String| text.replace(char::is_control, " ");
    PluginView {
        granted_to: grants.get(&report.interface).cloned().unwrap_or_default(),
        interface: plain(report.interface),
        node: node.to_owned(),
        socket: Some(plain(report.socket)),
        state: if report.failure.is_some() { PluginState::Failing } else { PluginState::Ready },
        reason: report.failure.map(plain),
    }
}

fn other_nodes_with_plugins(node: &Node) -> Vec<PluginNode> {
    let others = node.members().into_iter().filter(|m| m.node != node.id() && m.info.left != Some(true));
    let nodes = others.map(|member| PluginNode {
        id: member.node,
        is_alive: node.counts(member.node),
        interfaces: member
            .info
            .labels
            .iter()
            .filter_map(|(key, _)| PluginInterface::name_in_label(key))
            .collect(),
        name: member.name,
    });
    nodes.filter(|node| !node.interfaces.is_empty()).collect()
}

fn collect_grants(node: &Node) -> Grants {
    let mut grants = Grants::new();
    for workload in node.workloads() {
        for interface in node.uses_of(&workload.name).iter().flat_map(|uses| &uses.plugins) {
            grants.entry(interface.clone()).or_default().push(workload.name.clone());
        }
    }
    grants
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_golden::pinned;
    use orbweave_model::wire;

    #[test]
    fn report_encoding_is_stable() {
        let report =
            |failure| PluginReport { interface: "a:b/c".to_owned(), socket: "/s".to_owned(), failure };
        pinned!("plugin-reports", &wire::encode(&vec![report(None), report(Some("no".to_owned()))]));
    }
}
