//! Admin routes that predict passes and routes.

use crate::inbox::ActorHandle;
use crate::view::contacts::{Selection, contacts_view, route_view};
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::routing::get;
use axum::{Json, Router};
use orbweave_api::ApiError;
use orbweave_api::contacts::{
    ContactsView, HOURS_DEFAULT, HOURS_MAX, LOST_STATIONS_MAX, PASSES_DEFAULT, PASSES_MAX, ROUTE_BYTES_MAX,
    RouteView, UndeliveredPlan,
};
use orbweave_core::Node;
use orbweave_core::contacts::Outlook;
use orbweave_core::link_plan::LinkPlan;
use orbweave_model::{NodeId, Wall};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// Maximum number of predictions that are computed concurrently. Each can occupy a core for seconds.
const CONCURRENT_PREDICTIONS_MAX: usize = 2;
/// Maximum time that a request waits for other predictions to finish.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);

pub fn read_routes(actor: ActorHandle) -> Router {
    Router::new()
        .route("/v1/contacts", get(list_contacts))
        .route("/v1/route", get(find_route))
        .with_state(Predictor { actor, permits: Arc::new(Semaphore::new(CONCURRENT_PREDICTIONS_MAX)) })
}

#[derive(Clone)]
struct Predictor {
    actor: ActorHandle,
    permits: Arc<Semaphore>,
}

impl Predictor {
    /// Copies the node's state with `copy`, and runs `compute` on the copy in a blocking thread.
    async fn predict<C: Send + 'static, T: Send + 'static>(
        &self,
        copy: impl FnOnce(&Node) -> C + Send + 'static,
        compute: impl FnOnce(C) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<Json<T>, ApiError> {
        let permit = tokio::time::timeout(QUEUE_TIMEOUT, Arc::clone(&self.permits).acquire_owned()).await;
        let permit = permit.ok().and_then(Result::ok).ok_or_else(|| {
            ApiError::unavailable("the node is busy predicting passes for other requests")
                .fix("try again, or query another ground node")
        })?;
        let copy =
            self.actor.query_node(copy).await.ok_or_else(|| ApiError::unavailable("the node is stopping"))?;
        // The thread keeps the permit, because it continues if the client disconnects.
        let computed = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            compute(copy)
        });
        computed.await.map_err(|e| ApiError::internal(format!("the prediction failed: {e}")))?.map(Json)
    }
}

/// A copy of the node's knowledge of its zone.
struct Snapshot {
    outlook: Outlook,
    plans: BTreeMap<NodeId, LinkPlan>,
    /// The live nodes that are not on scheduled links.
    ground_nodes: BTreeSet<NodeId>,
    /// The ground nodes whose passes can be used.
    hosts: BTreeSet<NodeId>,
    is_on_scheduled_links: bool,
    undelivered_plans: Vec<(NodeId, Wall)>,
}

impl Snapshot {
    fn of(node: &Node) -> Self {
        let ground_nodes: BTreeSet<NodeId> =
            node.alive().into_iter().chain([node.id()]).filter(|id| !node.is_scheduled(*id)).collect();
        Self {
            outlook: node.contact_outlook(),
            plans: node.link_plans(),
            hosts: ground_nodes.iter().copied().filter(|id| !node.is_outdated_for_contacts(*id)).collect(),
            ground_nodes,
            is_on_scheduled_links: node.is_scheduled(node.id()),
            undelivered_plans: node.undelivered_contact_plans(),
        }
    }

    fn is_scheduled(&self, node: NodeId) -> bool {
        self.plans.get(&node).is_some_and(LinkPlan::is_scheduled)
    }

    /// Returns the reason why the selected nodes can have no passes at any time, if there is one.
    fn obstacle(&self, is_selected: impl Fn(NodeId) -> bool) -> Option<&'static str> {
        let mut plans =
            self.plans.iter().filter(|(node, plan)| plan.is_scheduled() && is_selected(**node)).peekable();
        let has_site = |node: &NodeId| self.plans.get(node).is_some_and(|plan| plan.site.is_some());
        if self.is_on_scheduled_links {
            Some("this node is on scheduled links and predicts no passes; query a ground node")
        } else if plans.peek().is_none() {
            Some("no node of this zone is on scheduled links; start one with `--contacts FILE`")
        } else if plans.any(|(_, plan)| plan.passes.is_some()) || self.hosts.iter().any(has_site) {
            None
        } else if self.ground_nodes.iter().any(has_site) {
            Some("all live ground stations run an older release, which cannot relay jobs; upgrade them")
        } else {
            Some("no ground station is alive; start a node whose contacts file has a `site`")
        }
    }
}

fn check_range(name: &str, value: u64, range: RangeInclusive<u64>) -> Result<u64, ApiError> {
    if range.contains(&value) {
        return Ok(value);
    }
    Err(ApiError::bad_request(format!(
        "`{name}` must be from {} to {}, not {value}",
        range.start(),
        range.end()
    )))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ContactsQuery {
    node: Option<String>,
    without: Option<String>,
    hours: Option<u64>,
    limit: Option<u64>,
}

fn parse_node_id(name: &str, text: &str) -> Result<NodeId, ApiError> {
    text.parse::<NodeId>().map_err(|error| ApiError::bad_request(format!("`{name}`: {error}")))
}

impl ContactsQuery {
    fn selection(&self) -> Result<Selection, ApiError> {
        let hours = check_range("hours", self.hours.unwrap_or(HOURS_DEFAULT.into()), 1..=HOURS_MAX.into())?;
        let limit = check_range("limit", self.limit.unwrap_or(PASSES_DEFAULT.into()), 0..=PASSES_MAX.into())?;
        let without = self.without.iter().flat_map(|list| list.split(',')).filter(|id| !id.is_empty());
        let without: BTreeSet<NodeId> =
            without.map(|id| parse_node_id("without", id)).collect::<Result<_, _>>()?;
        if without.len() > LOST_STATIONS_MAX {
            return Err(ApiError::bad_request(format!(
                "`without` may name at most {LOST_STATIONS_MAX} stations"
            )));
        }
        let node = self.node.as_deref().filter(|id| !id.is_empty());
        Ok(Selection {
            node: node.map(|id| parse_node_id("node", id)).transpose()?,
            without: without.into_iter().collect(),
            span: Duration::from_secs(hours * 3_600),
            passes_max: limit as usize,
        })
    }
}

async fn list_contacts(
    State(predictor): State<Predictor>,
    query: Result<Query<ContactsQuery>, QueryRejection>,
) -> Result<Json<ContactsView>, ApiError> {
    let selection = query.map_err(|e| ApiError::bad_request(e.body_text()))?.selection()?;
    let compute = move |mut zone: Snapshot| {
        let mut view = contacts_view(&mut zone.outlook, &selection);
        if view.passes.is_empty() && selection.passes_max > 0 {
            let only = selection.node.filter(|node| zone.is_scheduled(*node));
            let hours = selection.span.as_secs() / 3_600;
            view.note = Some(match zone.obstacle(|node| only.is_none_or(|only| only == node)) {
                Some(obstacle) => obstacle.to_owned(),
                None => format!("no pass over a live station is predicted within {hours}h"),
            });
        }
        let plans =
            zone.undelivered_plans.iter().filter(|(node, _)| selection.node.is_none_or(|only| only == *node));
        view.undelivered_plans =
            plans.map(|&(node, since)| UndeliveredPlan { node, since_ms: since.0 }).collect();
        Ok(view)
    };
    predictor.predict(Snapshot::of, compute).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RouteQuery {
    from: String,
    to: String,
    bytes: Option<u64>,
}

async fn find_route(
    State(predictor): State<Predictor>,
    query: Result<Query<RouteQuery>, QueryRejection>,
) -> Result<Json<RouteView>, ApiError> {
    let Query(query) = query.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let (from, to) = (parse_node_id("from", &query.from)?, parse_node_id("to", &query.to)?);
    let bytes = check_range("bytes", query.bytes.unwrap_or(1), 1..=ROUTE_BYTES_MAX)?;
    let copy = move |node: &Node| (Snapshot::of(node), [from, to].map(|id| (id, node.name(id))));
    let compute = move |(mut zone, ends): (Snapshot, [(NodeId, String); 2])| {
        let no_route =
            |why: &str| ApiError::refused(format!("no route from {} to {}: {why}", ends[0].1, ends[1].1));
        for (id, name) in &ends {
            if zone.is_scheduled(*id) || zone.is_on_scheduled_links {
                zone.obstacle(|node| node == *id).map_or(Ok(()), |obstacle| Err(no_route(obstacle)))?;
            } else if !zone.ground_nodes.contains(id) {
                return Err(no_route(&format!("{name} is not a live member of this zone"))
                    .fix("see `orbweave nodes`"));
            }
        }
        if let Some(passes) = zone.outlook.earliest_route(from, to, bytes) {
            return Ok(route_view(zone.outlook.now(), (from, to), bytes, &passes));
        }
        let why = match zone.outlook.earliest_route(from, to, 1) {
            Some(_) => format!("the predicted passes cannot carry {}", orbweave_input::words::bytes(bytes)),
            None => "no usable pass is predicted".to_owned(),
        };
        Err(no_route(&why).fix("`orbweave contacts` lists the passes and their volumes"))
    };
    predictor.predict(copy, compute).await
}
