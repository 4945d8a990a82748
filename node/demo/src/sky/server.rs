//! The page of the demo, what it asks the demo, and what it asks a node through it.

use super::board::{Act, Board};
use super::scenes;
use crate::show::now_ms;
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

/// What `ui/build` makes for the demo; the rest is the dashboard's.
const PAGE: [(&str, &str, &[u8]); 3] = [
    ("/", "text/html; charset=utf-8", include_bytes!("../../../../ui/dist/demo.html.gz")),
    ("/demo.js", "text/javascript; charset=utf-8", include_bytes!("../../../../ui/dist/demo.js.gz")),
    ("/demo.css", "text/css; charset=utf-8", include_bytes!("../../../../ui/dist/demo.css.gz")),
];

/// What the server tells of.
#[derive(Clone)]
pub struct Told {
    /// How far the demo is.
    pub board: Arc<Board>,
    /// What the satellites photograph.
    pub photos: Arc<Vec<Bytes>>,
    /// The node that is asked about the mesh, with a token that only reads, once it runs.
    pub node: Arc<OnceLock<Client>>,
}

/// Serves the page until `stop`.
pub async fn serve(server: PageServer, told: Told, stop: CancellationToken) -> io::Result<()> {
    let rest = Router::new()
        .route("/demo/state", get(async |State(told): State<Told>| Json(told.board.state())))
        .route("/demo/images/{id}", get(image))
        .route("/demo/actions/{id}", post(act))
        .route("/v1/sky", get(sky))
        .route("/v1/{*path}", get(pass_on))
        .with_state(told);
    let assets = Router::new().fallback(page);
    server.serve(assets, rest, stop).await
}

async fn page(request: Request) -> Response {
    let path = request.uri().path();
    let own = PAGE.iter().find(|(name, ..)| *name == path).map(|(_, of_type, bytes)| (*of_type, *bytes));
    match own.or_else(|| asset(path)) {
        Some((content_type, bytes)) => {
            ([(CONTENT_TYPE, content_type), (CONTENT_ENCODING, "gzip")], bytes).into_response()
        }
        None => ApiError::not_found(format!("the demo has no {path}")).into_response(),
    }
}

async fn image(State(told): State<Told>, Path(id): Path<u32>) -> Result<Response, ApiError> {
    let scene = told.board.tally(|tally| tally.photo(id).map(|photo| photo.scene));
    let photo = scene.and_then(|scene| told.photos.get(scene)).cloned();
    let photo = photo.ok_or_else(|| ApiError::not_found(format!("there is no photo {id}")))?;
    Ok(([(CONTENT_TYPE, scenes::MEDIA_TYPE)], photo).into_response())
}

async fn act(State(told): State<Told>, Path(id): Path<String>) -> Result<StatusCode, ApiError> {
    let act = Act::ALL.into_iter().find(|act| act.id() == id);
    let act = act.ok_or_else(|| ApiError::not_found(format!("the demo has no action {id}")))?;
    if told.board.click(act) {
        return Ok(StatusCode::ACCEPTED);
    }
    let why = "the demo is still starting, or something else is being done to the mesh";
    Err(ApiError::new(StatusCode::CONFLICT, why).fix("try it again in a moment"))
}

async fn sky(State(told): State<Told>) -> Json<Value> {
    Json(told.board.heavens.view(Wall(now_ms()), &told.board.ids))
}

/// Asks a node, which answers what a token that only reads may know.
async fn pass_on(State(told): State<Told>, request: Request) -> Result<Response, ApiError> {
    let Some(node) = told.node.get() else {
        return Err(ApiError::unavailable("no node is up yet").fix("ask again in a moment"));
    };
    let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
    let pieces = node.get_pieces(path).await.map_err(|error| match error {
        ClientError::Refused(refused) => refused,
        other => ApiError::unavailable(other.to_string()),
    })?;
    let pieces = futures_of(pieces);
    Ok(([(CONTENT_TYPE, "application/json")], Body::from_stream(pieces)).into_response())
}

fn futures_of(
    pieces: orbweave_api::client::Pieces,
) -> impl futures::Stream<Item = Result<Bytes, ClientError>> {
    futures::stream::try_unfold(pieces, async |mut pieces| {
        Ok(pieces.next().await?.map(|piece| (piece, pieces)))
    })
}
