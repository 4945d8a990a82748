//! Admin routes that list sites, their workloads and mirrors.

use crate::inbox::ActorHandle;
use crate::view::sites;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::routing::get;
use axum::{Json, Router};
use orbweave_api::error::ApiError;
use orbweave_api::sites::SiteView;
use orbweave_core::Node;
use orbweave_model::Selector;
use serde::Deserialize;

pub fn read_routes() -> Router<ActorHandle> {
    Router::new()
        .route("/v1/sites", get(list_sites))
        .route("/v1/site-workloads", get(|State(actor)| list(actor, sites::site_workload_views)))
        .route("/v1/mirrors", get(|State(actor)| list(actor, sites::mirror_views)))
}

#[derive(Deserialize)]
struct SitesQuery {
    requires: Option<String>,
}

async fn list_sites(
    State(actor): State<ActorHandle>,
    query: Result<Query<SitesQuery>, QueryRejection>,
) -> Result<Json<Vec<SiteView>>, ApiError> {
    let Query(query) = query.map_err(|error| ApiError::bad_request(error.body_text()))?;
    let requires = query.requires.map(|text| text.parse::<Selector>()).transpose();
    let requires = requires.map_err(|error| ApiError::bad_request(error.to_string()))?;
    let select = move |node: &Node| {
        let (mut all, matching) =
            (sites::site_views(node), requires.map(|requires| node.zones_matching(&requires)));
        all.retain(|site| matching.as_ref().is_none_or(|matching| matching.contains(&site.name)));
        all
    };
    list(actor, select).await
}

async fn list<T: Send + 'static>(
    actor: ActorHandle,
    views: impl FnOnce(&Node) -> Vec<T> + Send + 'static,
) -> Result<Json<Vec<T>>, ApiError> {
    actor.query_node(views).await.map(Json).ok_or_else(|| ApiError::unavailable("the node is stopping"))
}
