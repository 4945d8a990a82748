//! Admin routes for the storage of messages, and for the messages that were set aside.

use crate::queries::aside;
use crate::queries::zones::ZoneQueries;
use crate::view::queues;
use axum::extract::rejection::JsonRejection;
use axum::extract::{Path, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use orbweave_api::ApiError;
use orbweave_api::message::{AsideContent, AsideList, AsideOutcome, AsideSelection, MessageStorageView};
use orbweave_model::WorkloadName;

type Selection = Result<Json<AsideSelection>, JsonRejection>;

pub fn read_routes() -> Router<ZoneQueries> {
    Router::new()
        .route("/v1/message-storage", get(get_storage))
        .route("/v1/messages/{name}/aside", get(list))
        .route("/v1/messages/{name}/aside/{id}", get(read))
}

pub fn write_routes() -> Router<ZoneQueries> {
    Router::new()
        .route("/v1/messages/{name}/retries", post(retry))
        .route("/v1/messages/{name}/discards", post(discard))
}

async fn get_storage(State(zones): State<ZoneQueries>) -> Json<MessageStorageView> {
    Json(zones.actor.query_node(queues::storage_view).await.unwrap_or_default())
}

async fn list(
    State(zones): State<ZoneQueries>,
    Path(name): Path<String>,
) -> Result<Json<AsideList>, ApiError> {
    Ok(Json(aside::list(&zones, &known_workload(&zones, &name).await?).await))
}

async fn read(
    State(zones): State<ZoneQueries>,
    Path((name, id)): Path<(String, String)>,
) -> Result<Json<AsideContent>, ApiError> {
    aside::read(&zones, &known_workload(&zones, &name).await?, &id).await.map(Json)
}

async fn retry(
    State(zones): State<ZoneQueries>,
    Path(name): Path<String>,
    selection: Selection,
) -> Result<Json<AsideOutcome>, ApiError> {
    let id = selected_id(selection)?;
    aside::retry(&zones, &known_workload(&zones, &name).await?, id.as_deref()).await.map(Json)
}

async fn discard(
    State(zones): State<ZoneQueries>,
    Path(name): Path<String>,
    selection: Selection,
) -> Result<Json<AsideOutcome>, ApiError> {
    let id = selected_id(selection)?;
    aside::discard(&zones, &known_workload(&zones, &name).await?, id.as_deref()).await.map(Json)
}

/// Refuses a mistyped name, which would otherwise look like a workload without messages.
async fn known_workload(zones: &ZoneQueries, name: &str) -> Result<WorkloadName, ApiError> {
    let workload: WorkloadName = name.parse().map_err(|error| ApiError::bad_request(format!("{error}")))?;
    let known = zones.actor.query_node(move |node| {
        (node.spec_of(&workload).is_some() || !node.set_aside_entries(&workload, 1).is_empty())
            .then_some(workload)
    });
    let known = known.await.ok_or_else(|| ApiError::unavailable("the node is stopping"))?;
    known.ok_or_else(|| {
        ApiError::not_found(format!("there is no workload named {name}")).fix("see `orbweave get`")
    })
}

/// Returns `None` for all messages.
fn selected_id(selection: Selection) -> Result<Option<String>, ApiError> {
    let Json(AsideSelection { id, all }) =
        selection.map_err(|error| ApiError::bad_request(error.body_text()))?;
    match id.is_some() == all {
        true => Err(ApiError::bad_request("give either `id` or `all`")),
        false => Ok(id),
    }
}
