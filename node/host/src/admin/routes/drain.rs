//! The routes about drains. They perform the queries that the core needs for its verdict.

use crate::inbox::ActorHandle;
use crate::peers::query;
use crate::queries::coverage;
use crate::queries::forward::{self, Target};
use crate::queries::zones::{self, ZoneQueries};
use crate::secrets::{self, SecretsHandle};
use crate::view::zone_reports::Leaves;
use crate::{keys, view};
use axum::extract::{Path, State};
use axum::routing::get;
use axum::{Json, Router};
use futures::future::join_all;
use orbweave_api::ApiError;
use orbweave_api::drain::{Blocker, CordonView, DrainView};
use orbweave_api::types::{NodeState, NodeView, Service};
use orbweave_core::Node;
use orbweave_core::copies::drain::{
    DrainReport, Inquiry, KnownNode, Presence, QueriedNode, Reply, Step, Verdict,
};
use orbweave_dir::StateDir;
use orbweave_ingress::frame;
use orbweave_model::{NodeId, WorkloadName};
use orbweave_net::Net;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::time::Duration;
use tokio::time::timeout;

/// Maximum encoded size of a [`DrainReport`].
pub const DRAIN_REPORT_BYTES_MAX: usize = 128 * 1024;
/// Timeout for querying a node about a drain. It includes up to 2 s for the drained node to count the copies
/// of its secrets.
const DRAIN_QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of component hashes that a node lists in a [`DrainReport`].
const REPORTED_COMPONENTS_MAX: usize = 1_024;

/// Handles to the subsystems that provide the information needed to assess a drain.
#[derive(Clone)]
pub struct DrainQueries {
    pub actor: ActorHandle,
    pub net: Net,
    pub secrets: SecretsHandle,
    pub zones: ZoneQueries,
    pub dir: StateDir,
    pub databases: orbweave_data::Databases,
}

pub fn read_routes() -> Router<DrainQueries> {
    Router::new()
        .route("/v1/nodes/everywhere", get(list_nodes_of_all_zones))
        .route("/v1/nodes/forgotten", get(list_forgotten_nodes))
        .route("/v1/nodes/{id}/cordon", get(get_cordon))
        .route("/v1/nodes/{id}/needed-by", get(list_workloads_needing_node))
        .route("/v1/nodes/{id}/drain", get(get_drain_status))
}

/// Builds this node's report on the drain of `drained`.
pub async fn build_drain_report(handle: &DrainQueries, drained: NodeId) -> Option<DrainReport> {
    let (mut components, mut secrets) = (Vec::new(), Vec::new());
    if drained == handle.actor.id() {
        keys::report_held_keys(&handle.actor, &handle.dir).await?;
        secrets = secrets::secrets_at_risk(&handle.secrets, drained).await;
    }
    for component in
        handle.actor.query_node(Node::components).await?.into_iter().take(REPORTED_COMPONENTS_MAX)
    {
        if handle.net.has_blob(component).await.unwrap_or(false) {
            components.push(component);
        }
    }
    let mut report =
        handle.actor.query_node(move |node| node.drain_report(drained, components, secrets)).await?;
    report.add_lone_copies(crate::diagnostics::databases::irreplaceable_copies(&handle.databases));
    Some(report)
}

/// Returns the nodes of this zone, and those of other zones as they were last reported.
async fn list_nodes_of_all_zones(State(handle): State<DrainQueries>) -> Json<Vec<NodeView>> {
    zones::refresh_zone_cache(&handle.zones).await;
    let mut nodes = handle.actor.query_node(view::node_views).await.unwrap_or_default();
    let others = coverage::known_zones(&handle.zones, Leaves::All).await.zones;
    nodes.extend(others.into_iter().flat_map(|zone| zone.nodes));
    Json(nodes)
}

/// Returns the nodes that matter for a drain. Those of other leaves take no data, and so are not queried.
async fn nodes_for_drain(handle: &DrainQueries, drained: NodeId) -> Vec<KnownNode> {
    let own = handle.actor.query_node(view::node_views).await.unwrap_or_default();
    let is_own_in_leaf = own.iter().any(|node| node.id == drained) && handle.zones.is_in_leaf().await;
    let leaves = if is_own_in_leaf { Leaves::Named(handle.zones.own_zone_name.clone()) } else { Leaves::All };
    let mut nodes: Vec<KnownNode> = own.into_iter().map(to_known_node).collect();
    for zone in coverage::known_zones(&handle.zones, leaves).await.zones {
        let has_drained = zone.nodes.iter().any(|node| node.id == drained);
        for mut node in zone.nodes.into_iter().map(to_known_node) {
            node.can_take_data &= has_drained || !zone.leaf;
            // A site that is offline most likely runs.
            if !zone.in_reach && !zone.detailed {
                node.presence = Presence::Unknown;
            }
            nodes.push(node);
        }
    }
    nodes
}

async fn list_forgotten_nodes(State(handle): State<DrainQueries>) -> Json<BTreeMap<NodeId, String>> {
    Json(handle.actor.query_node(Node::forgotten_nodes).await.into_iter().flatten().collect())
}

fn parse_node_id(text: &str) -> Result<NodeId, ApiError> {
    text.parse::<NodeId>().map_err(|error| ApiError::bad_request(error.to_string()))
}

fn node_stopping_error() -> ApiError {
    ApiError::unavailable("the node is stopping")
}

async fn get_cordon(
    State(handle): State<DrainQueries>,
    Path(id): Path<String>,
) -> Result<Json<CordonView>, ApiError> {
    let id = parse_node_id(&id)?;
    let view = move |node: &Node| {
        let Some((record, since)) = node.cordon(id) else { return CordonView::default() };
        CordonView {
            service: view::service_view(record.service),
            generation: record.generation,
            since_ms: since.0,
            keeps_data: node.is_drained_keeping_data(id),
        }
    };
    handle.actor.query_node(view).await.map(Json).ok_or_else(node_stopping_error)
}

/// Returns the workloads whose data depends on a node. A node that has been replaced as a voter is still
/// needed until the new voters have the data.
async fn list_workloads_needing_node(
    State(handle): State<DrainQueries>,
    Path(id): Path<String>,
) -> Result<Json<Vec<WorkloadName>>, ApiError> {
    let id = parse_node_id(&id)?;
    let workloads = move |node: &Node| {
        // `store recover` would take a holder of other data for a source.
        let risks = node.risks_of_stopping(id).into_iter().filter(|risk| !risk.is_of_set_aside_data());
        risks.map(|risk| risk.workload).collect()
    };
    handle.actor.query_node(workloads).await.map(Json).ok_or_else(node_stopping_error)
}

async fn get_drain_status(
    State(handle): State<DrainQueries>,
    Path(id): Path<String>,
) -> Result<Json<DrainView>, ApiError> {
    let drained = parse_node_id(&id)?;
    let nodes = nodes_for_drain(&handle, drained).await;
    let mut inquiry = Inquiry { drained, nodes, replies: BTreeMap::new(), secrets_at_risk: None };
    loop {
        let step;
        (step, inquiry) = handle
            .actor
            .query_node(|node| (node.assess_drain(&inquiry), inquiry))
            .await
            .ok_or_else(node_stopping_error)?;
        match step {
            Step::Query(nodes) => {
                let query =
                    async |node: QueriedNode| (node.id, fetch_drain_reply(&handle, node, drained).await);
                inquiry.replies.extend(join_all(nodes.into_iter().map(query)).await);
            }
            Step::CountSecrets => {
                inquiry.secrets_at_risk = Some(secrets::secrets_at_risk(&handle.secrets, drained).await)
            }
            Step::Done(Verdict { blockers, notes, may_improve, needs_disk }) => {
                let blockers =
                    blockers.into_iter().map(|of| Blocker { text: of.text, fix: of.fix }).collect();
                return Ok(Json(DrainView { blockers, notes, may_improve, needs_disk }));
            }
        }
    }
}

fn to_known_node(node: NodeView) -> KnownNode {
    let presence = match node.state {
        NodeState::Alive => Presence::Alive,
        NodeState::Down => Presence::Down,
        NodeState::Left => Presence::Left,
        _ => Presence::Unknown,
    };
    let can_take_data = node.service == Service::Open && !node.scheduled;
    KnownNode { id: node.id, name: node.name, zone: node.zone, presence, can_take_data }
}

/// Queries a node about a drain, through the gateways if it is in another zone and this node has no link to it.
async fn fetch_drain_reply(handle: &DrainQueries, node: QueriedNode, drained: NodeId) -> Reply {
    if node.id == handle.actor.id() {
        return build_drain_report(handle, drained)
            .await
            .map_or(Reply::Unresponsive, |report| Reply::Report(report.into()));
    }
    let remote_zone = node.remote_zone.filter(|_| !handle.net.is_up(node.id));
    let target = Target { node: node.id, name: node.name, remote_zone };
    match timeout(DRAIN_QUERY_TIMEOUT, query_remote_drain_report(&handle.zones, &target, drained)).await {
        Ok(Ok(report)) => Reply::Report(report.into()),
        // An older version responds with an abort marker, which is not a valid head. So does an older gateway.
        Ok(Err(error)) if error.kind() == ErrorKind::InvalidData && target.remote_zone.is_none() => {
            Reply::UnsupportedVersion
        }
        Ok(Err(_)) | Err(_) => Reply::Unresponsive,
    }
}

/// Queries a node for its report on the drain of `drained`.
async fn query_remote_drain_report(
    zones: &ZoneQueries,
    target: &Target,
    drained: NodeId,
) -> io::Result<DrainReport> {
    let workload = "all".parse().map_err(io::Error::other)?;
    let mut recv = forward::send_request(
        zones,
        target,
        &query::Request { node: Some(drained), ..query::Request::new(11, workload) },
    )
    .await?;
    frame::read_sole_head("a node's report on a drain", &mut recv, DRAIN_REPORT_BYTES_MAX).await
}
