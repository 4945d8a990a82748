//! Determines what stopping a node would put at risk, using this node's state and reports from the drained
//! node and from the other voters of its stores.

mod assess;

use crate::inbox::ActorHandle;
use crate::peers::query;
use crate::queries::forward::{self, Target};
use crate::queries::zones::{self, ZoneQueries};
use crate::secrets::{self, SecretsHandle};
use crate::view;
use assess::{DrainFacts, Reply};
use axum::extract::{Path, State};
use axum::routing::get;
use axum::{Json, Router};
use futures::future::join_all;
use minicbor::{Decode, Encode};
use orbweave_api::ApiError;
use orbweave_api::drain::{CordonView, DrainView};
use orbweave_api::types::{NodeState, NodeView, Service, ZoneState};
use orbweave_core::durability::{NodeStopRiskKind, VoterReport, VoterState};
use orbweave_core::job::outcome::JobReport;
use orbweave_core::job::ticket::JobSpec;
use orbweave_core::messages::Way;
use orbweave_core::schedules::open_ticket;
use orbweave_core::{Node, cordon};
use orbweave_ingress::frame;
use orbweave_model::{Hash, NodeId, WorkloadName};
use orbweave_net::Net;
use orbweave_trust::Strict;
use std::collections::{BTreeMap, BTreeSet};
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
/// Maximum length of each list of names (jobs, secrets and workloads) in a [`DrainReport`].
const REPORTED_NAMES_MAX: usize = 64;
/// Maximum number of other nodes that are queried to confirm that they have received the drain record.
const QUERIED_PEERS_MAX: usize = 32;

/// Handles to the subsystems that provide the information needed to assess a drain.
#[derive(Clone)]
pub struct DrainQueries {
    pub actor: ActorHandle,
    pub net: Net,
    pub secrets: SecretsHandle,
    pub zones: ZoneQueries,
}

pub fn read_routes() -> Router<DrainQueries> {
    Router::new()
        .route("/v1/nodes/everywhere", get(list_nodes_of_all_zones))
        .route("/v1/nodes/{id}/cordon", get(get_cordon))
        .route("/v1/nodes/{id}/needed-by", get(list_workloads_needing_node))
        .route("/v1/nodes/{id}/drain", get(get_drain_status))
}

/// A node's response to a query about whether a drained node can be stopped. Nodes other than the drained
/// node fill in only `cordon_generation`, `stored_components`, `live_members` and `workloads_needing_node`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct DrainReport {
    /// The generation of the reporting node's newest cordon record for the drained node.
    #[n(0)]
    cordon_generation: u64,
    #[n(1)]
    replica_count: u32,
    #[n(2)]
    queued_message_count: u64,
    /// Number of queued messages that no other node can take over.
    #[n(3)]
    stranded_message_count: u64,
    /// Unfinished jobs that need the drained node, because their other coordinators do not form a majority.
    #[n(4)]
    unfinished_jobs_needing_node: Vec<WorkloadName>,
    /// Finished jobs that need the drained node, because their other coordinators do not form a majority.
    #[n(5)]
    finished_jobs_needing_node: Vec<WorkloadName>,
    /// The drained node's secrets that have too few copies on other nodes. Each entry is the secret's name,
    /// the number of other copies, and whether waiting will produce more copies.
    #[n(6)]
    secrets_at_risk: Vec<(String, u32, bool)>,
    /// The workload components that the reporting node stores.
    #[n(7)]
    stored_components: Vec<Hash>,
    /// A subset of the live members of the reporting node's zone. The querying node uses it to detect newly
    /// joined members that are missing from its own view.
    #[n(8)]
    live_members: Option<Vec<NodeId>>,
    /// The workloads whose data still needs the drained node, according to the reporting node. It is
    /// included because the querying node's view may be out of date.
    #[n(9)]
    workloads_needing_node: Option<Vec<WorkloadName>>,
}

/// Builds this node's report on the drain of `drained`.
pub async fn build_drain_report(handle: &DrainQueries, drained: NodeId) -> Option<DrainReport> {
    let (mut report, jobs, alive) = handle
        .actor
        .query_node(move |node| {
            let generation = node.cordon(drained).map_or(0, |(cordon, _)| cordon.generation);
            let alive = Some(node.alive().into_iter().take(QUERIED_PEERS_MAX).collect());
            let mut report =
                DrainReport { cordon_generation: generation, live_members: alive, ..DrainReport::default() };
            let is_drained_node = drained == node.id();
            let blocking = node.risks_of_stopping(drained).into_iter().filter(|risk| {
                !is_drained_node || risk.kind != NodeStopRiskKind::CopyBeingMoved || risk.obstacle.is_none()
            });
            report.workloads_needing_node =
                Some(blocking.map(|risk| risk.workload).take(REPORTED_NAMES_MAX).collect());
            if !is_drained_node {
                return (report, Vec::new(), Vec::new());
            }
            report.replica_count =
                node.workloads().iter().map(|known| node.held_of(&known.name, drained)).sum();
            for queue in node.message_queues() {
                report.queued_message_count += queue.messages as u64;
                report.stranded_message_count +=
                    if queue.way == Way::Nowhere { queue.messages as u64 } else { 0 };
            }
            (report, node.jobs(None), node.alive())
        })
        .await?;
    for (name, is_finished) in jobs.iter().filter_map(|job| job_needing_this_node(handle, job, &alive)) {
        let list = if is_finished {
            &mut report.finished_jobs_needing_node
        } else {
            &mut report.unfinished_jobs_needing_node
        };
        if list.len() < REPORTED_NAMES_MAX {
            list.push(name);
        }
    }
    if drained == handle.actor.id() {
        report.secrets_at_risk = secrets_at_risk(handle, drained).await;
    }
    for component in
        handle.actor.query_node(Node::components).await?.into_iter().take(REPORTED_COMPONENTS_MAX)
    {
        if handle.net.has_blob(component).await.unwrap_or(false) {
            report.stored_components.push(component);
        }
    }
    Some(report)
}

/// Returns the secrets that stopping `drained` puts at risk, sorted so that those with the fewest other
/// copies come first.
async fn secrets_at_risk(handle: &DrainQueries, drained: NodeId) -> Vec<(String, u32, bool)> {
    let mut risks = secrets::secrets_at_risk(&handle.secrets, drained).await;
    risks.sort_by_key(|risk| (risk.other_copies, !risk.waiting_helps));
    risks
        .into_iter()
        .take(REPORTED_NAMES_MAX)
        .map(|risk| (risk.name, risk.other_copies, risk.waiting_helps))
        .collect()
}

/// Returns the job's name and whether it has finished, if the job's coordinators would lose their majority
/// without this node. Otherwise returns `None`.
fn job_needing_this_node(
    handle: &DrainQueries,
    job: &JobReport,
    alive: &[NodeId],
) -> Option<(WorkloadName, bool)> {
    let ticket = open_ticket(&job.ticket, handle.actor.mesh_id(), &Strict).ok()?;
    let spec = JobSpec::of(&ticket).ok()?;
    let others = spec.stewards.iter().filter(|node| **node != handle.actor.id() && alive.contains(node));
    let is_finished = spec.cancelled || job.lots.len() >= spec.lots() as usize;
    (others.count() < spec.majority()).then_some((ticket.id().key.parse().ok()?, is_finished))
}

/// Returns the nodes of this zone, and those of other zones as they were last reported.
async fn all_nodes(handle: &DrainQueries) -> Vec<NodeView> {
    let mut nodes = handle.actor.query_node(view::node_views).await.unwrap_or_default();
    let zones = handle.actor.query_node(view::zones::zone_views).await.unwrap_or_default();
    for content in zones::cached_remote_zone_reports(&handle.zones) {
        let is_lost = zones.iter().any(|zone| zone.name == content.zone && zone.state == ZoneState::Lost);
        let state = |node: &NodeView| if is_lost { NodeState::Down } else { node.state };
        nodes.extend(content.nodes.into_iter().map(|node| NodeView { state: state(&node), ..node }));
    }
    nodes
}

async fn list_nodes_of_all_zones(State(handle): State<DrainQueries>) -> Json<Vec<NodeView>> {
    zones::refresh_zone_cache(&handle.zones).await;
    Json(all_nodes(&handle).await)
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
        let service = match record.service {
            cordon::Service::Open => Service::Open,
            cordon::Service::Cordoned => Service::Cordoned,
            cordon::Service::Drained => Service::Drained,
        };
        CordonView {
            service,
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
    let workloads =
        move |node: &Node| node.risks_of_stopping(id).into_iter().map(|risk| risk.workload).collect();
    handle.actor.query_node(workloads).await.map(Json).ok_or_else(node_stopping_error)
}

async fn get_drain_status(
    State(handle): State<DrainQueries>,
    Path(id): Path<String>,
) -> Result<Json<DrainView>, ApiError> {
    let id = parse_node_id(&id)?;
    let nodes = all_nodes(&handle).await;
    let is_gone =
        nodes.iter().any(|node| node.id == id && matches!(node.state, NodeState::Down | NodeState::Left));
    let own = if is_gone { Reply::NotRunning } else { fetch_drain_reply(&handle, id, id).await };
    let (mut facts, witnesses) = handle
        .actor
        .query_node(move |node| collect_local_drain_facts(node, id, own))
        .await
        .ok_or_else(node_stopping_error)?;
    let is_open =
        |node: &NodeView| node.state == NodeState::Alive && node.service == Service::Open && !node.scheduled;
    let alive: Vec<NodeId> =
        nodes.iter().filter(|node| node.state == NodeState::Alive).map(|node| node.id).collect();
    facts.schedulable_nodes = nodes.into_iter().filter(is_open).map(|node| (node.id, node.zone)).collect();
    facts.secrets_at_risk = match &facts.drained_node_reply {
        // Prefer the drained node's own report, because another node's count of copies may miss the drained
        // node.
        Reply::Report(report) => report.secrets_at_risk.clone(),
        Reply::UnsupportedVersion | Reply::NotRunning | Reply::Unresponsive => {
            secrets_at_risk(&handle, id).await
        }
    };
    let view = facts.assess_drain();
    if !view.blockers.is_empty() {
        return Ok(Json(view));
    }
    // This also finds a voter that has died and is still listed as alive.
    let replies = join_all(witnesses.iter().map(|(witness, _)| fetch_drain_reply(&handle, *witness, id)));
    let stores = facts
        .schedulable_nodes
        .iter()
        .take(QUERIED_PEERS_MAX)
        .map(|(node, _)| fetch_drain_reply(&handle, *node, id));
    let (replies, stores) = tokio::join!(replies, join_all(stores));
    let sees_more = |reply: &Reply| match reply {
        Reply::Report(report) => report.live_members.iter().flatten().any(|node| !alive.contains(node)),
        Reply::UnsupportedVersion | Reply::NotRunning | Reply::Unresponsive => false,
    };
    facts.has_members_known_only_to_peers =
        replies.iter().chain(&stores).chain([&facts.drained_node_reply]).any(sees_more);
    // If a node could not be queried, it may have any component.
    if facts.schedulable_nodes.len() <= QUERIED_PEERS_MAX {
        let lists = stores.into_iter().map(|reply| match reply {
            Reply::Report(report) => Some(report.stored_components),
            Reply::UnsupportedVersion | Reply::NotRunning | Reply::Unresponsive => None,
        });
        facts.components_on_other_nodes = lists.collect::<Option<Vec<_>>>().map(|lists| lists.concat());
    }
    facts.other_node_replies = witnesses.into_iter().map(|(_, name)| name).zip(replies).collect();
    if matches!(facts.drained_node_reply, Reply::NotRunning) {
        facts.unconfirmed_workloads =
            confirm_with_voters(&handle, &facts).await.ok_or_else(node_stopping_error)?;
    }
    Ok(Json(facts.assess_drain()))
}

/// Queries the voters of all workloads about a drained node that cannot be queried itself. Returns the workloads
/// for which no quorum confirms that the node can be stopped.
async fn confirm_with_voters(handle: &DrainQueries, facts: &DrainFacts) -> Option<Vec<WorkloadName>> {
    let (drained, generation) = (facts.drained_node, facts.cordon_generation);
    let groups = handle.actor.query_node(Node::voter_group_reports).await?;
    let voters = groups.into_iter().flat_map(|group| group.voters);
    let voters = voters.filter(|voter| matches!(voter.state, VoterState::Ready | VoterState::Copying(_)));
    let voters: BTreeMap<NodeId, VoterReport> = voters.map(|voter| (voter.node, voter)).collect();
    let (voters, mut replies) = (Vec::from_iter(voters.into_values()), BTreeMap::new());
    for voters in voters.chunks(QUERIED_PEERS_MAX) {
        let responses = join_all(voters.iter().map(|voter| fetch_voter_reply(handle, voter, drained))).await;
        replies.extend(voters.iter().map(|voter| voter.node).zip(responses));
    }
    let assessed: Vec<WorkloadName> = facts.stop_risks.iter().map(|risk| risk.workload.clone()).collect();
    let unconfirmed = move |node: &Node| {
        let mut names = node.workloads_with_unconfirmed_drain(drained, |voter, workload| {
            replies.get(&voter).is_some_and(|reply| reply.confirms_drain(generation, workload))
        });
        // This node may have learned of an election during the queries.
        let risks = node.risks_of_stopping(drained).into_iter().map(|risk| risk.workload);
        names.extend(risks.filter(|workload| !assessed.contains(workload)));
        names.sort_unstable();
        names.dedup();
        names
    };
    handle.actor.query_node(unconfirmed).await
}

/// Queries a voter about a drain, through the gateways if this node has no link to it.
async fn fetch_voter_reply(handle: &DrainQueries, voter: &VoterReport, drained: NodeId) -> Reply {
    if voter.node == handle.actor.id() || handle.net.is_up(voter.node) {
        return fetch_drain_reply(handle, voter.node, drained).await;
    }
    let target = Target { node: voter.node, name: voter.name.clone(), remote_zone: voter.zone.clone() };
    // An older gateway refuses the query like an older voter, so no error counts as a response.
    let report =
        timeout(DRAIN_QUERY_TIMEOUT, query_remote_drain_report(&handle.zones, &target, drained)).await;
    report.ok().and_then(Result::ok).map_or(Reply::Unresponsive, Reply::Report)
}

/// Collects the information about a drain that is available locally. Also returns the nodes that must confirm
/// receipt of the drain record.
fn collect_local_drain_facts(node: &Node, id: NodeId, own: Reply) -> (DrainFacts, Vec<(NodeId, String)>) {
    let risks = node.risks_of_stopping(id);
    let mut groups = node.voter_group_reports();
    groups.retain(|group| {
        group.voters.iter().any(|voter| voter.node == id)
            || risks.iter().any(|risk| risk.workload == group.workload)
    });
    let voters = groups.iter().flat_map(|group| &group.voters);
    let live = voters.filter(|voter| matches!(voter.state, VoterState::Ready | VoterState::Copying(_)));
    let mut witnesses: BTreeSet<NodeId> = live.map(|voter| voter.node).collect();
    let is_other = |other: &NodeId| *other != id && *other != node.id();
    if id == node.id() {
        // Otherwise the record could exist on the drained node alone.
        witnesses
            .extend(node.alive().into_iter().find(|other| is_other(other) && !node.is_scheduled(*other)));
    }
    let witnesses = witnesses.into_iter().filter(is_other).take(QUERIED_PEERS_MAX);
    let facts = DrainFacts {
        drained_node: id,
        drained_node_name: node.name(id),
        cordon_generation: node.cordon(id).map_or(0, |(cordon, _)| cordon.generation),
        is_drained: node.service(id) == cordon::Service::Drained,
        is_drained_with_keep_data: node.is_drained_keeping_data(id),
        stop_risks: risks,
        voter_groups: groups,
        secrets_at_risk: Vec::new(),
        components_on_other_nodes: None,
        schedulable_nodes: Vec::new(),
        has_members_known_only_to_peers: false,
        drained_node_reply: own,
        other_node_replies: Vec::new(),
        unconfirmed_workloads: Vec::new(),
    };
    (facts, witnesses.map(|witness| (witness, node.name(witness))).collect())
}

async fn fetch_drain_reply(handle: &DrainQueries, node: NodeId, drained: NodeId) -> Reply {
    if node == handle.actor.id() {
        return build_drain_report(handle, drained).await.map_or(Reply::Unresponsive, Reply::Report);
    }
    let target = Target { node, name: node.short(), remote_zone: None };
    match timeout(DRAIN_QUERY_TIMEOUT, query_remote_drain_report(&handle.zones, &target, drained)).await {
        Ok(Ok(report)) => Reply::Report(report),
        // An older version responds with an abort marker, which is not a valid head.
        Ok(Err(error)) if error.kind() == ErrorKind::InvalidData => Reply::UnsupportedVersion,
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
        &query::Request { kind: 11, workload, follow: false, node: Some(drained), since_ms: None },
    )
    .await?;
    frame::read_sole_head("a node's report on a drain", &mut recv, DRAIN_REPORT_BYTES_MAX).await
}
