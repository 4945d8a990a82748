//! Reports failing providers: as events and log lines, as findings, and to other nodes.

use super::actor::wall_now;
use super::{NodeHandle, relay};
use crate::api::event::{Event, EventKind};
use crate::api::types::{LogLine, LogStream};
use crate::api::uses::OutageView;
use crate::doctor::providers::{self, Change, Tracker};
use futures::future::join_all;
use orbweave_core::Node;
use orbweave_model::{InstanceId, NodeId, WorkloadName};
use std::collections::BTreeSet;
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::time::timeout;

/// The longest response of one node, and the outages in it.
pub const RESPONSE_BYTES_MAX: usize = 256 * 1024;
const OUTAGES_MAX: usize = 64;
const CHECK_EVERY: Duration = Duration::from_secs(1);
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Other nodes that one command queries.
const NODES_MAX: usize = 32;

/// The outages on this node, of one workload or of all.
pub async fn own(handle: &NodeHandle, workload: Option<&WorkloadName>) -> Vec<OutageView> {
    let mut outages = handle.providers().outages();
    outages.retain(|outage| workload.is_none_or(|name| name.as_str() == outage.workload));
    if outages.is_empty() {
        return Vec::new();
    }
    let node = handle.ask(|node| node.name(node.id())).await.unwrap_or_default();
    let view = |outage: orbweave_providers::Outage| {
        Some(OutageView {
            workload: outage.workload.parse().ok()?,
            name: outage.name,
            provider: outage.url,
            node: node.clone(),
            since_ms: u64::try_from(outage.since.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()?,
            reason: outage.reason,
        })
    };
    outages.into_iter().filter_map(view).take(OUTAGES_MAX).collect()
}

/// The outages on the other nodes of this zone. A released node reports none.
pub async fn elsewhere(handle: &NodeHandle, workload: Option<&WorkloadName>) -> Vec<OutageView> {
    let name = workload.cloned();
    let nodes = handle.ask(move |node| users_of_providers(node, name)).await.unwrap_or_default();
    let query = async |(node, name): (NodeId, String)| {
        let response = timeout(QUERY_TIMEOUT, relay::ask_outages(handle, node, workload)).await;
        // The text is printed on a terminal.
        let plain = |text: String| text.replace(char::is_control, " ");
        let view = |outage: OutageView| OutageView {
            name: plain(outage.name),
            provider: plain(outage.provider),
            reason: plain(outage.reason),
            node: name.clone(),
            ..outage
        };
        response.into_iter().flatten().flatten().take(OUTAGES_MAX).map(view).collect::<Vec<_>>()
    };
    join_all(nodes.into_iter().map(query)).await.concat()
}

/// The other live nodes that run a workload with an external provider, with their names.
fn users_of_providers(node: &Node, workload: Option<WorkloadName>) -> Vec<(NodeId, String)> {
    let mut names = workload
        .map_or_else(|| node.workloads().into_iter().map(|known| known.name).collect(), |name| vec![name]);
    names.retain(|name| {
        node.uses_of(name).is_some_and(|uses| {
            uses.stores.values().any(|store| store.url.as_ref().is_some_and(|url| url.contains("://")))
                || uses.containers.values().any(|container| container.s3.is_some())
        })
    });
    let users: BTreeSet<_> = names.iter().flat_map(|name| node.writers(name).nodes).collect();
    users.into_iter().filter(|(user, _)| *user != node.id() && node.counts(*user)).take(NODES_MAX).collect()
}

/// Records the start and the end of each outage until the node stops.
pub async fn watch(handle: NodeHandle) {
    let (mut tracker, started) = (Tracker::default(), Instant::now());
    let mut probing = tokio::spawn(async {});
    while timeout(CHECK_EVERY, handle.stopped()).await.is_err() {
        let outages = own(&handle, None).await;
        if !outages.is_empty() && probing.is_finished() {
            let providers = handle.providers().clone();
            probing = tokio::spawn(async move { providers.probe_outages().await });
        }
        for change in tracker.update(outages, started.elapsed()) {
            record(&handle, change);
        }
    }
    probing.abort();
}

fn record(handle: &NodeHandle, change: Change) {
    // The kinds of event are a released enum.
    let (kind, text, workload) = match change {
        Change::Started(outage) => (EventKind::Trouble, providers::summary(&outage), outage.workload),
        Change::Ended(outage) => (EventKind::LinkUp, providers::recovery(&outage), outage.workload),
    };
    let (at_ms, node) = (wall_now().0, handle.id());
    let mut event = Event::new(at_ms, node, kind, text.clone());
    event.workload = Some(workload.clone());
    handle.keep(event);
    handle.log(
        LogLine { at_ms, node, workload, instance: InstanceId(0), stream: LogStream::Host, text }.into(),
    );
}
