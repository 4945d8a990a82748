//! Admin routes that use the node's handle directly.

pub(super) mod drain;
mod store_data;
mod trust;
mod voters;

use super::{NodeHandle, outages};
use crate::api::ApiError;
use crate::api::backend::{Backend, Routes, StopReasons};
use crate::api::uses::OutageView;
use axum::Json;
use axum::extract::{Path, State};
use axum::routing::get;
use orbweave_model::WorkloadName;

pub fn of(handle: &NodeHandle) -> Routes {
    let reading =
        voters::reading().route("/v1/stopped", get(stopped)).merge(drain::reading()).merge(trust::reading());
    let reading = reading.route("/v1/workloads/{name}/outages", get(failing_providers));
    let changing = store_data::changing();
    Routes { reading: reading.with_state(handle.clone()), changing: changing.with_state(handle.clone()) }
}

async fn failing_providers(
    State(handle): State<NodeHandle>,
    Path(name): Path<String>,
) -> Result<Json<Vec<OutageView>>, ApiError> {
    let name = name.parse::<WorkloadName>().map_err(|error| ApiError::bad_request(error.to_string()))?;
    let (own, others) =
        tokio::join!(outages::own(&handle, Some(&name)), outages::elsewhere(&handle, Some(&name)));
    Ok(Json([own, others].concat()))
}

async fn stopped(State(handle): State<NodeHandle>) -> Json<StopReasons> {
    Json(handle.stop_reasons().await)
}
