//! Admin routes that use the node's handle directly.

pub(super) mod drain;
mod store_data;
mod trust;
mod voters;

use super::NodeHandle;
use crate::api::backend::{Backend, Routes, StopReasons};
use axum::Json;
use axum::extract::State;
use axum::routing::get;

pub fn of(handle: &NodeHandle) -> Routes {
    let reading =
        voters::reading().route("/v1/stopped", get(stopped)).merge(drain::reading()).merge(trust::reading());
    let changing = store_data::changing();
    Routes { reading: reading.with_state(handle.clone()), changing: changing.with_state(handle.clone()) }
}

async fn stopped(State(handle): State<NodeHandle>) -> Json<StopReasons> {
    Json(handle.stop_reasons().await)
}
