//! The dashboard: a page that this node serves itself, on loopback. Where the API does not listen there, it
//! begins to as soon as its owner wants to see the page.

use super::access::{self, Access, Tokens};
use super::codes::Codes;
use super::shared::Api;
use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::routing::get;
use axum::{Extension, Json, Router, middleware};
use http::StatusCode;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use orbweave_api::backend::Backend;
use orbweave_api::error::ApiError;
use orbweave_dir::StateDir;
use serde::{Deserialize, Serialize};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

pub use orbweave_api::dashboard::{DashboardRequest, DashboardResponse};

/// What `ui/build` makes: each file with its path and type, compressed with gzip, as every browser takes it.
pub(super) const ASSETS: [(&str, &str, &[u8]); 6] = [
    ("/", "text/html; charset=utf-8", include_bytes!("../../../../ui/dist/index.html.gz")),
    ("/app.js", "text/javascript; charset=utf-8", include_bytes!("../../../../ui/dist/app.js.gz")),
    ("/app.css", "text/css; charset=utf-8", include_bytes!("../../../../ui/dist/app.css.gz")),
    ("/icon.svg", "image/svg+xml", include_bytes!("../../../../ui/dist/icon.svg.gz")),
    ("/world.json", "application/json", include_bytes!("../../../../ui/dist/world.json.gz")),
    ("/licences.txt", "text/plain; charset=utf-8", include_bytes!("../../../../ui/dist/licences.txt.gz")),
];

/// Asks for the token that a code is worth.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(super) struct CodeRequest {
    pub(super) code: String,
}

/// A token.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(super) struct TokenResponse {
    pub(super) token: String,
}

/// A file of the page by its path: its type, and its bytes as gzip compressed them.
pub fn asset(path: &str) -> Option<(&'static str, &'static [u8])> {
    ASSETS.iter().find(|(name, ..)| *name == path).map(|(_, content_type, bytes)| (*content_type, *bytes))
}

/// The page. It holds nothing of the mesh, so that it needs no token.
pub(super) fn assets<S: Clone + Send + Sync + 'static>() -> Router<S> {
    ASSETS.into_iter().fold(Router::new(), |router, (path, content_type, bytes)| {
        let headers = [(CONTENT_TYPE, content_type), (CONTENT_ENCODING, "gzip")];
        router.route(path, get(move || async move { (headers, bytes) }))
    })
}

/// `POST /v1/dashboard`
pub(super) async fn open<B: Backend>(
    State(api): Api<B>,
    Extension(door): Extension<Arc<Door>>,
    request: Result<Json<DashboardRequest>, JsonRejection>,
) -> Result<Json<DashboardResponse>, ApiError> {
    let Json(request) = request.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let http = api.backend.status().await.ports.http;
    let ip = if http.ip().is_loopback() { http.ip() } else { IpAddr::V4(Ipv4Addr::LOCALHOST) };
    // Where `--admin-tcp` would have it.
    let wanted = SocketAddr::new(ip, http.port().saturating_add(2));
    let Opened { address, tokens } = door.open(wanted).await?;
    let access = if request.may_change { Access::Change } else { Access::Read };
    let code = door.codes.draw(access, Instant::now()).map_err(|e| ApiError::internal(e.to_string()))?;
    Ok(Json(DashboardResponse::new(address, tokens.text(access).to_owned(), code)))
}

/// `POST /v1/dashboard/token`: for whoever has a code, and so no token yet.
pub(super) async fn redeem(
    Extension(door): Extension<Arc<Door>>,
    request: Result<Json<CodeRequest>, JsonRejection>,
) -> Result<Json<TokenResponse>, ApiError> {
    let Json(CodeRequest { code }) = request.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let worth = door.codes.redeem(&code, Instant::now()).ok_or_else(|| {
        ApiError::new(
            StatusCode::UNAUTHORIZED,
            "this address opens the page once, and was used or is too old",
        )
        .fix("run `orbweave ui` again")
    })?;
    // It was drawn where the door is open.
    let tokens = door.open(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0)).await?.tokens;
    Ok(Json(TokenResponse { token: tokens.text(worth).to_owned() }))
}

/// Opens the API on loopback for whoever may ask for that.
pub(super) struct Door {
    wishes: mpsc::Sender<Wish>,
    codes: Codes,
}

struct Wish {
    wanted: SocketAddr,
    answer: oneshot::Sender<Result<Opened, ApiError>>,
}

/// The API on loopback.
#[derive(Debug, Clone)]
struct Opened {
    address: SocketAddr,
    tokens: Arc<Tokens>,
}

impl Door {
    /// The door, and what [`serve`] hears of it.
    pub(super) fn new() -> (Self, Wishes) {
        let (door, wishes) = mpsc::channel(1);
        (Self { wishes: door, codes: Codes::default() }, Wishes(wishes))
    }

    async fn open(&self, wanted: SocketAddr) -> Result<Opened, ApiError> {
        let stopping = || ApiError::unavailable("the node is stopping");
        let (answer, answered) = oneshot::channel();
        self.wishes.send(Wish { wanted, answer }).await.map_err(|_| stopping())?;
        answered.await.map_err(|_| stopping())?
    }
}

/// Wishes that the API listens on loopback.
pub(super) struct Wishes(mpsc::Receiver<Wish>);

/// Serves the API on loopback: from the start on, or from the first wish.
pub(super) async fn serve(
    opened: Option<(TcpListener, Tokens)>,
    dir: StateDir,
    routes: Router,
    mut wishes: Wishes,
    stop: CancellationToken,
) -> io::Result<()> {
    let (listener, opened) = match opened {
        Some((listener, tokens)) => {
            let opened = Opened { address: listener.local_addr()?, tokens: Arc::new(tokens) };
            (listener, opened)
        }
        None => tokio::select! {
            opened = first(&dir, &mut wishes) => match opened {
                Some(opened) => opened,
                None => return Ok(()),
            },
            () = stop.cancelled() => return Ok(()),
        },
    };
    let guarded = routes.layer(middleware::from_fn_with_state(opened.tokens.clone(), access::identify));
    let serving = axum::serve(listener, guarded).with_graceful_shutdown(stop.cancelled_owned());
    let telling = async {
        while let Some(wish) = wishes.0.recv().await {
            let _ = wish.answer.send(Ok(opened.clone()));
        }
        std::future::pending().await
    };
    tokio::select! {
        served = serving.into_future() => served,
        never = telling => never,
    }
}

/// Waits until somebody wants the page and a port can be had for it.
async fn first(dir: &StateDir, wishes: &mut Wishes) -> Option<(TcpListener, Opened)> {
    loop {
        let Wish { wanted, answer } = wishes.0.recv().await?;
        match begin(dir, wanted).await {
            Ok((listener, opened)) => {
                let _ = answer.send(Ok(opened.clone()));
                return Some((listener, opened));
            }
            Err(error) => drop(answer.send(Err(error))),
        }
    }
}

async fn begin(dir: &StateDir, wanted: SocketAddr) -> Result<(TcpListener, Opened), ApiError> {
    let tokens = Tokens::of(dir).map_err(|e| ApiError::internal(e.to_string()))?;
    let listener = match TcpListener::bind(wanted).await {
        // Another program has the port: any other will do.
        Err(_) => TcpListener::bind(SocketAddr::new(wanted.ip(), 0)).await,
        bound => bound,
    };
    let cannot = |e: io::Error| ApiError::internal(format!("cannot listen on {}: {e}", wanted.ip()));
    let listener = listener.map_err(cannot)?;
    let address = listener.local_addr().map_err(cannot)?;
    Ok((listener, Opened { address, tokens: Arc::new(tokens) }))
}
