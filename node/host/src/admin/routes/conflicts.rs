//! Admin routes for concurrent changes to a workload. They need full access, because they show specifications.

use crate::inbox::ActorHandle;
use axum::extract::rejection::{BytesRejection, QueryRejection};
use axum::extract::{DefaultBodyLimit, Path, Query, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use bytes::Bytes;
use orbweave_api::ApiError;
use orbweave_api::conflicts::{LineageResponse, VersionView};
use orbweave_core::Node;
use orbweave_core::lineage::{ChangeIntent, Restore};
use orbweave_model::{Wall, WorkloadName, limit};

pub fn write_routes() -> Router<ActorHandle> {
    let limit = DefaultBodyLimit::max(2 * limit::RECORD_BYTES_MAX);
    Router::new()
        .route("/v1/workloads/{name}/conflicts", get(list_conflicts))
        .route("/v1/workloads/{name}/lineage", post(get_lineage).layer(limit))
}

fn concurrent_versions(node: &Node, name: &WorkloadName) -> Vec<VersionView> {
    node.conflicts().get(name).into_iter().flatten().map(VersionView::from).collect()
}

async fn list_conflicts(
    State(actor): State<ActorHandle>,
    Path(name): Path<String>,
) -> Result<Json<Vec<VersionView>>, ApiError> {
    let name: WorkloadName = name.parse().map_err(|e| ApiError::bad_request(format!("{e}")))?;
    let versions = actor.query_node(move |node| concurrent_versions(node, &name)).await;
    versions.map(Json).ok_or_else(|| ApiError::unavailable("the node is stopping"))
}

#[derive(serde::Deserialize)]
#[serde(rename_all = "camelCase")]
struct LineageQuery {
    discard: Option<u64>,
    #[serde(default)]
    without_quorum: bool,
    restore_from: Option<u64>,
    #[serde(default)]
    restored: bool,
}

async fn get_lineage(
    State(actor): State<ActorHandle>,
    Path(name): Path<String>,
    query: Result<Query<LineageQuery>, QueryRejection>,
    body: Result<Bytes, BytesRejection>,
) -> Result<Json<LineageResponse>, ApiError> {
    let name: WorkloadName = name.parse().map_err(|e| ApiError::bad_request(format!("{e}")))?;
    let Query(query) = query.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let body = body.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let restore = query.restore_from.map(|id| Restore { from: Wall(id), is_complete: query.restored });
    let intent =
        ChangeIntent { discards: query.discard.map(Wall), skips_quorum_check: query.without_quorum, restore };
    let response = actor.query_node(move |node| {
        let lineage =
            node.lineage_for(&name, &body, intent).map_err(|e| ApiError::bad_request(e.to_string()))?;
        Ok(Json(LineageResponse { lineage, conflicts: concurrent_versions(node, &name) }))
    });
    response.await.ok_or_else(|| ApiError::unavailable("the node is stopping"))?
}
