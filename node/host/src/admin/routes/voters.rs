//! The voters of stores and exclusive work.

use crate::inbox::ActorHandle;
use crate::view::groups;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::routing::get;
use axum::{Json, Router};
use orbweave_api::error::ApiError;
use orbweave_api::voters::GroupView;
use orbweave_model::uses::SharedName;

pub fn reading() -> Router<ActorHandle> {
    Router::new().route("/v1/stores", get(all)).route("/v1/stores/{name}", get(one))
}

fn stopping() -> ApiError {
    ApiError::unavailable("the node is stopping")
}

async fn all(State(actor): State<ActorHandle>) -> Result<Json<Vec<GroupView>>, ApiError> {
    actor.ask(groups::all).await.map(Json).ok_or_else(stopping)
}

async fn one(
    State(actor): State<ActorHandle>,
    name: Result<Path<String>, PathRejection>,
) -> Result<Json<GroupView>, ApiError> {
    let Path(name) = name.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let workload = SharedName::parse_owner(&name).map_err(ApiError::bad_request)?;
    let group = actor.ask(move |node| groups::one(node, &workload)).await.ok_or_else(stopping)?;
    let missing =
        || ApiError::not_found(format!("{name} has no data in the mesh")).fix("see `orbweave store ls`");
    group.map(Json).ok_or_else(missing)
}
