//! The demo's web server: serves the page and the demo's state, and proxies read-only requests to a node.

use super::board::{FaultAction, StatusBoard};
use super::scenes;
use crate::timeline::now_ms;
use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use bytes::Bytes;
use http::StatusCode;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use orbweave_api::{ApiError, Client, ClientError};
use orbweave_host::api::dashboard::asset;
use orbweave_host::api::page::PageServer;
use orbweave_model::Wall;
use serde_json::Value;
use std::io;
use std::sync::{Arc, OnceLock};
use tokio_util::sync::CancellationToken;

/// The path, content type and gzip-compressed contents of each file of the demo's web page, as built by
/// `ui/build`. All other files come from the dashboard.
const DEMO_ASSETS: [(&str, &str, &[u8]); 3] = [
    ("/", "text/html; charset=utf-8", include_bytes!("../../assets/demo.html.gz")),
    ("/demo.js", "text/javascript; charset=utf-8", include_bytes!("../../assets/demo.js.gz")),
    ("/demo.css", "text/css; charset=utf-8", include_bytes!("../../assets/demo.css.gz")),
];

/// The state shared by the server's handlers.
#[derive(Clone)]
pub struct ServerState {
    /// The demo's progress.
    pub board: Arc<StatusBoard>,
    /// The photos that the satellites take.
    pub photos: Arc<Vec<Bytes>>,
    /// A read-only admin API client, to which the web page's queries about the mesh are forwarded. Set once
    /// the client's node is running.
    pub node_client: Arc<OnceLock<Client>>,
}

/// Serves the page until `stop` is cancelled.
pub async fn serve(server: PageServer, state: ServerState, stop: CancellationToken) -> io::Result<()> {
    let rest = Router::new()
        .route(
            "/demo/state",
            get(async |State(state): State<ServerState>| Json(state.board.state_json_for_web_page())),
        )
        .route("/demo/images/{id}", get(serve_photo))
        .route("/demo/actions/{id}", post(trigger_fault_action))
        .route("/v1/sky", get(serve_orbits_and_passes))
        .route("/v1/{*path}", get(proxy_to_node))
        .with_state(state);
    let assets = Router::new().fallback(serve_asset);
    server.serve(assets, rest, stop).await
}

async fn serve_asset(request: Request) -> Response {
    let path = request.uri().path();
    let own = DEMO_ASSETS
        .iter()
        .find(|(name, ..)| *name == path)
        .map(|(_, media_type, bytes)| (*media_type, *bytes));
    match own.or_else(|| asset(path)) {
        Some((content_type, bytes)) => {
            ([(CONTENT_TYPE, content_type), (CONTENT_ENCODING, "gzip")], bytes).into_response()
        }
        None => ApiError::not_found(format!("the demo's web server has no file at {path}")).into_response(),
    }
}

async fn serve_photo(State(state): State<ServerState>, Path(id): Path<u32>) -> Result<Response, ApiError> {
    let scene =
        state.board.with_photo_delivery_log(|tally| tally.photo(id).map(|photo| photo.image_crop_index));
    let photo = scene.and_then(|scene| state.photos.get(scene)).cloned();
    let photo = photo.ok_or_else(|| ApiError::not_found(format!("there is no photo {id}")))?;
    Ok(([(CONTENT_TYPE, scenes::PHOTO_MEDIA_TYPE)], photo).into_response())
}

async fn trigger_fault_action(
    State(state): State<ServerState>,
    Path(id): Path<String>,
) -> Result<StatusCode, ApiError> {
    let action = FaultAction::ALL.into_iter().find(|action| action.id() == id);
    let action = action.ok_or_else(|| ApiError::not_found(format!("the demo has no action {id}")))?;
    if state.board.request_fault_action(action) {
        return Ok(StatusCode::ACCEPTED);
    }
    let why = "the demo is still starting, or another action is in progress";
    Err(ApiError::new(StatusCode::CONFLICT, why).fix("try again in a moment"))
}

async fn serve_orbits_and_passes(State(state): State<ServerState>) -> Json<Value> {
    Json(state.board.orbit_simulation.to_api_json(Wall(now_ms()), &state.board.node_ids))
}

/// Proxies a request to a node, using the read-only token.
async fn proxy_to_node(State(state): State<ServerState>, request: Request) -> Result<Response, ApiError> {
    let Some(node) = state.node_client.get() else {
        return Err(ApiError::unavailable("no node is up yet").fix("try again in a moment"));
    };
    let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
    let chunks = node.get_pieces(path).await.map_err(|error| match error {
        ClientError::Refused(refused) => refused,
        other => ApiError::unavailable(other.to_string()),
    })?;
    let chunks = into_stream(chunks);
    Ok(([(CONTENT_TYPE, "application/json")], Body::from_stream(chunks)).into_response())
}

fn into_stream(
    chunks: orbweave_api::client::Pieces,
) -> impl futures::Stream<Item = Result<Bytes, ClientError>> {
    futures::stream::try_unfold(chunks, async |mut chunks| {
        Ok(chunks.next().await?.map(|chunk| (chunk, chunks)))
    })
}
