//! A cache of the state of remote zones, as reported by their own members, for views of the whole mesh. Node
//! records and claims stay in their zone, so gateways must be queried: directly by another gateway, and by
//! other nodes through a gateway of their own zone. It has only hubs: see [`coverage`](super::coverage) for leaves.
//!
//! A report is only as trustworthy as the member that sent it. It is displayed, but never used for decisions.

use super::hub::{self, HubCache};
use super::replicas::{self, ReplicaQueries};
use super::zone_query::Topic;
use crate::clock::{MeshClock, wall_now};
use crate::inbox::ActorHandle;
use crate::peers::query;
use crate::view::{self, sky};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use minicbor::{Decode, Encode};
use orbweave_api::types::{InstanceView, ZoneContent};
use orbweave_core::Node;
use orbweave_core::zone::ZoneReport;
use orbweave_ingress::frame;
use orbweave_model::NodeId;
use orbweave_net::Net;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Maximum size of one node's response to a zone query.
pub const RESPONSE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum number of zones that are queried concurrently.
const CONCURRENT_QUERIES_MAX: usize = 32;
/// Maximum number of nodes in a zone's report. Equals the maximum size of a zone.
const REPORTED_NODES_MAX: usize = 1_024;
/// Maximum number of replicas in a zone's report.
const REPORTED_REPLICAS_MAX: usize = 2_000;
/// Minimum interval between refreshes of the cache of remote zones.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3);
/// The same over a metered uplink: for a reader that waits, and for one that polls.
const METERED_REFRESH_INTERVALS: (Duration, Duration) = (Duration::from_secs(30), Duration::from_secs(300));
/// Maximum time that a reader of the cache waits for its refresh.
const REFRESH_WAIT_MAX: Duration = Duration::from_millis(1_500);
/// Time after which a gateway that has not responded is skipped.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// Time after which a zone's next gateway is queried as well.
const NEXT_GATEWAY_DELAY: Duration = Duration::from_millis(750);
const QUERIED_GATEWAYS_MAX: u32 = 3;
/// How long the last report of an unresponsive zone stays cached. The report is displayed with its age.
const REPORT_TTL_MS: u64 = 15 * 60 * 1_000;

/// The handles and the cache needed to query the gateways of other zones.
#[derive(Clone)]
pub struct ZoneQueries {
    pub actor: ActorHandle,
    pub net: Net,
    pub clock: MeshClock,
    pub replica_queries: ReplicaQueries,
    /// The name of this node's zone.
    pub own_zone_name: String,
    pub remote_zone_cache: Arc<Beyond>,
}

impl ZoneQueries {
    pub async fn is_in_leaf(&self) -> bool {
        self.actor.query_node(|node| node.uplink_report().is_some()).await.unwrap_or(false)
    }
}

/// A cache of the latest report from each remote zone.
#[derive(Default)]
pub struct Beyond {
    state: Mutex<ZoneCacheState>,
    /// When the latest refresh ended. Locked during a refresh.
    refreshed_at: Arc<tokio::sync::Mutex<Option<Instant>>>,
    pub(super) hub: HubCache,
}

#[derive(Default)]
struct ZoneCacheState {
    reports_by_zone: BTreeMap<String, ZoneContent>,
    /// Whether the latest refresh has succeeded over a metered uplink.
    is_metered: bool,
}

impl Beyond {
    fn lock_state(&self) -> MutexGuard<'_, ZoneCacheState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The response to a zone query. Contains the zones as JSON, with the same types as the admin API.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ZonesResponse {
    #[n(0)]
    #[cbor(with = "minicbor::bytes")]
    zones_json: Vec<u8>,
}

/// Returns the cached reports of remote zones immediately, and starts a background refresh if the refresh
/// interval has elapsed.
pub fn cached_remote_zone_reports(handle: &ZoneQueries) -> Vec<ZoneContent> {
    refresh_if_due(handle, METERED_REFRESH_INTERVALS.1);
    handle.remote_zone_cache.lock_state().reports_by_zone.values().cloned().collect()
}

fn refresh_if_due(handle: &ZoneQueries, metered_interval: Duration) {
    let interval =
        if handle.remote_zone_cache.lock_state().is_metered { metered_interval } else { REFRESH_INTERVAL };
    if let Ok(mut refreshed_at) = Arc::clone(&handle.remote_zone_cache.refreshed_at).try_lock_owned()
        && refreshed_at.is_none_or(|at| at.elapsed() > interval)
    {
        let handle = handle.clone();
        tokio::spawn(async move {
            refresh_zone_cache(&handle).await;
            *refreshed_at = Some(Instant::now());
        });
    }
}

/// Like [`cached_remote_zone_reports`], but waits briefly for the refresh.
pub async fn current_remote_zone_reports(handle: &ZoneQueries) -> Vec<ZoneContent> {
    refresh_if_due(handle, METERED_REFRESH_INTERVALS.0);
    drop(timeout(REFRESH_WAIT_MAX, handle.remote_zone_cache.refreshed_at.lock()).await);
    cached_remote_zone_reports(handle)
}

/// Builds the response to a member's zone query: the cached remote zones if `others` is set, and otherwise
/// this node's zone.
pub async fn build_zone_query_response(handle: &ZoneQueries, others: bool) -> ZonesResponse {
    let zones = if others {
        current_remote_zone_reports(handle).await
    } else {
        vec![build_local_zone_report(handle).await]
    };
    ZonesResponse { zones_json: serde_json::to_vec(&zones).unwrap_or_default() }
}

pub async fn build_local_zone_report(handle: &ZoneQueries) -> ZoneContent {
    let (nodes, mut instances, sky) = tokio::join!(
        handle.actor.query_node(view::node_views),
        replicas::list_known_replicas(&handle.replica_queries),
        sky::compute_orbital_view(&handle.actor, &handle.clock)
    );
    let mut nodes = nodes.unwrap_or_default();
    nodes.truncate(REPORTED_NODES_MAX);
    instances.retain(|instance| instance.node.is_some());
    let mut content = ZoneContent::new(handle.own_zone_name.clone(), wall_now().0, nodes, instances, sky);
    limit_replicas(&mut content);
    content
}

/// Cuts a report to its maximum size, and marks it. Each workload keeps a replica, so that its listing shows the mark.
fn limit_replicas(content: &mut ZoneContent) {
    // An earlier release cuts its report without a mark.
    if content.instances.len() >= REPORTED_REPLICAS_MAX {
        let mut listed = BTreeSet::new();
        let (first, further): (Vec<_>, Vec<_>) =
            content.instances.drain(..).partition(|instance| listed.insert(instance.workload.clone()));
        content.instances = first.into_iter().chain(further).take(REPORTED_REPLICAS_MAX).collect();
        content.truncated = true;
    }
}

/// Returns this zone and the other zones that are no leaves.
pub fn own_and_hubs(node: &Node) -> Vec<ZoneReport> {
    let (mut zones, statuses) = (node.zones(), node.zone_statuses());
    zones.retain(|zone| zone.own || statuses.get(&zone.name).is_none_or(|(_, status)| !status.is_leaf));
    zones
}

/// Refreshes the cache of remote zones.
pub async fn refresh_zone_cache(handle: &ZoneQueries) {
    let zones = handle.actor.query_node(own_and_hubs).await.unwrap_or_default();
    if zones.len() < 2 {
        *handle.remote_zone_cache.lock_state() = ZoneCacheState::default();
        return;
    }
    let (reports, is_metered) = if handle.is_in_leaf().await {
        let (reports, partial) = hub::query::<Vec<ZoneContent>>(handle, Topic::HubContents).await;
        let is_metered = handle.actor.query_node(view::fleet::is_own_uplink_metered).await == Some(true);
        (reports.unwrap_or_default(), is_metered && partial.is_none())
    } else {
        (query_hubs(handle, &zones).await, false)
    };
    let names: BTreeSet<&str> =
        zones.iter().filter(|zone| !zone.own).map(|zone| zone.name.as_str()).collect();
    let local_nodes: BTreeSet<NodeId> =
        handle.actor.query_node(|node| node.known().collect()).await.unwrap_or_default();
    let now = wall_now().0;
    let mut state = handle.remote_zone_cache.lock_state();
    state.is_metered = is_metered;
    for content in reports.into_iter().filter(|content| names.contains(content.zone.as_str())) {
        state.reports_by_zone.insert(content.zone.clone(), sanitize_report(content, &local_nodes, now));
    }
    // An unresponsive zone keeps its last report until that report expires.
    state.reports_by_zone.retain(|name, content| {
        names.contains(name.as_str()) && now.saturating_sub(content.at_ms) < REPORT_TTL_MS
    });
}

/// Queries the gateways of each other hub. A node that lacks links to them queries a gateway of its own zone.
async fn query_hubs(handle: &ZoneQueries, zones: &[ZoneReport]) -> Vec<ZoneContent> {
    let me = handle.actor.id();
    let linked_gateways = |zone: &ZoneReport| {
        let mut gateways = zone.gateways.clone();
        gateways.retain(|node| *node != me && handle.net.is_up(*node));
        gateways.sort_by_key(|node| !zone.leaders.contains(node));
        gateways
    };
    let remote: Vec<Vec<NodeId>> = zones.iter().filter(|zone| !zone.own).map(linked_gateways).collect();
    let lacks_links = |own: &&ZoneReport| match own.gateways.contains(&me) {
        true => remote.iter().all(Vec::is_empty),
        false => remote.iter().any(Vec::is_empty),
    };
    let own = zones.iter().find(|zone| zone.own).filter(lacks_links).map(linked_gateways);
    let queries = own.map(|own| (own, true)).into_iter().chain(remote.into_iter().map(|zone| (zone, false)));
    let queries: Vec<_> =
        queries.map(|(gateways, others)| query_gateways(handle, gateways, others)).collect();
    futures::stream::iter(queries).buffered(CONCURRENT_QUERIES_MAX).concat().await
}

/// Returns the first report of any of a zone's gateways. The link to one that has died stays up for a while.
async fn query_gateways(handle: &ZoneQueries, gateways: Vec<NodeId>, others: bool) -> Vec<ZoneContent> {
    let query = |(position, gateway): (u32, NodeId)| async move {
        sleep(NEXT_GATEWAY_DELAY * position).await;
        query_gateway(handle, gateway, others).await
    };
    let mut queries: FuturesUnordered<_> = (0..QUERIED_GATEWAYS_MAX).zip(gateways).map(query).collect();
    while let Some(reports) = queries.next().await {
        if !reports.is_empty() {
            return reports;
        }
    }
    Vec::new()
}

async fn query_gateway(handle: &ZoneQueries, gateway: NodeId, others: bool) -> Vec<ZoneContent> {
    let response = timeout(QUERY_TIMEOUT, query_zones(&handle.net, gateway, others)).await;
    // A node of an earlier version does not support this query.
    let zones = response.ok().and_then(Result::ok).map(|response| response.zones_json).unwrap_or_default();
    serde_json::from_slice(&zones).unwrap_or_default()
}

/// Removes untrusted entries from a remote zone's report: nodes that belong to a different zone, and nodes
/// that this node knows from its own records.
pub fn sanitize_report(mut content: ZoneContent, local_nodes: &BTreeSet<NodeId>, now: u64) -> ZoneContent {
    content.at_ms = content.at_ms.min(now);
    limit_replicas(&mut content);
    content.nodes.retain(|node| node.zone == content.zone && !local_nodes.contains(&node.id));
    content.nodes.truncate(REPORTED_NODES_MAX);
    for node in &mut content.nodes {
        // These fields are relative to the reporting node, and meaningless on this one.
        (node.this, node.rtt_us) = (false, None);
    }
    let theirs: BTreeSet<NodeId> = content.nodes.iter().map(|node| node.id).collect();
    let is_theirs = |node: &NodeId| theirs.contains(node);
    content.instances.retain(|instance: &InstanceView| instance.node.as_ref().is_some_and(is_theirs));
    content.sky.sites.retain(|site| is_theirs(&site.node));
    content.sky.orbits.retain(|orbit| is_theirs(&orbit.node));
    content.sky.passes.retain(|pass| is_theirs(&pass.node));
    content
}

/// Queries a node for the contents of its own zone or, if `others` is set, of the other zones.
async fn query_zones(net: &Net, node: NodeId, others: bool) -> io::Result<ZonesResponse> {
    let mut recv = query::send_query(net, node, if others { 8 } else { 7 }, None).await?;
    frame::read_sole_head("a node's zone report", &mut recv, RESPONSE_BYTES_MAX).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_api::sky::Sky;
    use orbweave_api::types::NodeView;
    use orbweave_model::Resources;

    fn node(id: u8, zone: &str) -> NodeView {
        let resources = serde_json::to_value(Resources::default()).unwrap();
        let view = serde_json::json!({
            "id": NodeId([id; 32]), "name": "x", "state": "Alive", "self": true, "zone": zone, "labels": {},
            "addresses": [], "capacity": resources, "free": resources, "rttUs": 7, "generation": 1,
        });
        serde_json::from_value(view).unwrap()
    }

    fn instance(id: u8) -> InstanceView {
        let view = serde_json::json!({
            "workload": "w", "slot": 0, "node": NodeId([id; 32]), "phase": "Running", "epoch": 1, "sinceMs": 0,
        });
        serde_json::from_value(view).unwrap()
    }

    #[test]
    fn zone_report_is_restricted_to_its_own_nodes() {
        let nodes = vec![node(1, "south"), node(2, "south"), node(3, "north")];
        let instances = vec![instance(1), instance(2), instance(3), instance(4)];
        let content = ZoneContent::new("south".to_owned(), 99, nodes, instances, Sky::default());
        let content = sanitize_report(content, &BTreeSet::from([NodeId([2; 32])]), 50);
        assert_eq!(content.nodes.iter().map(|node| node.id.0[0]).collect::<Vec<_>>(), [1]);
        assert_eq!((content.nodes[0].this, content.nodes[0].rtt_us), (false, None));
        assert_eq!(content.instances.len(), 1);
        assert_eq!(content.at_ms, 50, "a report cannot be dated in the future");
        assert!(!content.truncated);
    }

    #[test]
    fn a_report_that_is_cut_has_a_mark_and_a_replica_of_each_workload() {
        let last = InstanceView { workload: "z".parse().unwrap(), ..instance(1) };
        for count in [REPORTED_REPLICAS_MAX - 1, REPORTED_REPLICAS_MAX + 5] {
            let instances = [vec![instance(1); count], vec![last.clone()]].concat();
            let content =
                ZoneContent::new("south".to_owned(), 0, vec![node(1, "south")], instances, Sky::default());
            let content = sanitize_report(content, &BTreeSet::new(), 0);
            assert!(content.truncated && content.instances.contains(&last));
            assert_eq!(content.instances.len(), REPORTED_REPLICAS_MAX);
        }
    }
}
