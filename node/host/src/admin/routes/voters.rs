//! Admin routes that report the voters of stores and exclusive work.

use crate::inbox::ActorHandle;
use crate::view::groups;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::routing::get;
use axum::{Json, Router};
use orbweave_api::error::ApiError;
use orbweave_api::voters::GroupView;
use orbweave_model::uses::SharedStoreName;

pub fn read_routes() -> Router<ActorHandle> {
    Router::new().route("/v1/stores", get(list_voter_groups)).route("/v1/stores/{name}", get(get_voter_group))
}

fn node_stopping_error() -> ApiError {
    ApiError::unavailable("the node is stopping")
}

async fn list_voter_groups(State(actor): State<ActorHandle>) -> Result<Json<Vec<GroupView>>, ApiError> {
    actor.query_node(groups::all_voter_groups).await.map(Json).ok_or_else(node_stopping_error)
}

async fn get_voter_group(
    State(actor): State<ActorHandle>,
    name: Result<Path<String>, PathRejection>,
) -> Result<Json<GroupView>, ApiError> {
    let Path(name) = name.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let workload = SharedStoreName::parse_workload_or_store_name(&name).map_err(ApiError::bad_request)?;
    let group = actor
        .query_node(move |node| groups::workload_voter_group(node, &workload))
        .await
        .ok_or_else(node_stopping_error)?;
    let missing = || {
        ApiError::not_found(format!("the mesh stores no data for a workload or shared store named {name}"))
            .fix("see `orbweave store ls`")
    };
    group.map(Json).ok_or_else(missing)
}
