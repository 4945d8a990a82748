//! The web dashboard, which the node serves on loopback. If the admin API is not yet listening on loopback,
//! the node opens that listener when its owner first opens the dashboard.

use super::access::{self, AccessLevel, AdminTokens};
use super::codes::OneTimeCodes;
use super::metrics_access::MetricsTokenFile;
use super::shared::AdminStateExtractor;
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

/// The output of `ui/build`: each file's path, content type and contents. The contents are gzip-compressed,
/// which all browsers accept.
pub(super) const ASSETS: [(&str, &str, &[u8]); 6] = [
    ("/", "text/html; charset=utf-8", include_bytes!("../../assets/index.html.gz")),
    ("/app.js", "text/javascript; charset=utf-8", include_bytes!("../../assets/app.js.gz")),
    ("/app.css", "text/css; charset=utf-8", include_bytes!("../../assets/app.css.gz")),
    ("/icon.svg", "image/svg+xml", include_bytes!("../../assets/icon.svg.gz")),
    ("/world.json", "application/json", include_bytes!("../../assets/world.json.gz")),
    ("/licences.txt", "text/plain; charset=utf-8", include_bytes!("../../assets/licences.txt.gz")),
];

/// A request to exchange a one-time code for a token.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(super) struct CodeRequest {
    pub(super) code: String,
}

/// The token issued in exchange for a one-time code.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(super) struct TokenResponse {
    pub(super) token: String,
}

/// Returns the content type and gzip-compressed contents of the dashboard file at `path`.
pub fn asset(path: &str) -> Option<(&'static str, &'static [u8])> {
    ASSETS.iter().find(|(name, ..)| *name == path).map(|(_, content_type, bytes)| (*content_type, *bytes))
}

/// Returns the routes for the dashboard's static files. They contain no mesh data, so they require no token.
pub(super) fn asset_routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    ASSETS.into_iter().fold(Router::new(), |router, (path, content_type, bytes)| {
        let headers = [(CONTENT_TYPE, content_type), (CONTENT_ENCODING, "gzip")];
        router.route(path, get(move || async move { (headers, bytes) }))
    })
}

/// Handles `POST /v1/dashboard`: opens the loopback listener if necessary, and returns its address, a token
/// and a one-time code.
pub(super) async fn open_dashboard<B: Backend>(
    State(api): AdminStateExtractor<B>,
    Extension(door): Extension<Arc<LoopbackListenerHandle>>,
    request: Result<Json<DashboardRequest>, JsonRejection>,
) -> Result<Json<DashboardResponse>, ApiError> {
    let Json(request) = request.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let mesh = api.backend.status().await.ports.mesh;
    let ip = if mesh.ip().is_loopback() { mesh.ip() } else { IpAddr::V4(Ipv4Addr::LOCALHOST) };
    // The port that `--admin-tcp` would use, unless the mesh has its own address.
    let preferred = SocketAddr::new(ip, mesh.port().saturating_add(1));
    let LoopbackEndpoint { address, tokens } = door.open_listener(preferred).await?;
    let access = if request.may_change { AccessLevel::Full } else { AccessLevel::ReadOnly };
    let code =
        door.one_time_codes.issue(access, Instant::now()).map_err(|e| ApiError::internal(e.to_string()))?;
    Ok(Json(DashboardResponse::new(address, tokens.token_for(access).to_owned(), code)))
}

/// Handles `POST /v1/dashboard/token`: exchanges a one-time code for a token. Requires no token itself.
pub(super) async fn redeem_code(
    Extension(door): Extension<Arc<LoopbackListenerHandle>>,
    request: Result<Json<CodeRequest>, JsonRejection>,
) -> Result<Json<TokenResponse>, ApiError> {
    let Json(CodeRequest { code }) = request.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let access = door.one_time_codes.redeem(&code, Instant::now()).ok_or_else(|| {
        ApiError::new(StatusCode::UNAUTHORIZED, "this one-time link has already been used or has expired")
            .fix("run `orbweave ui` again")
    })?;
    // A code is issued only after the listener is open, so this just returns its tokens.
    let tokens = door.open_listener(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0)).await?.tokens;
    Ok(Json(TokenResponse { token: tokens.token_for(access).to_owned() }))
}

/// A handle for opening the loopback listener on demand, and for issuing one-time codes.
pub(super) struct LoopbackListenerHandle {
    listen_request_sender: mpsc::Sender<ListenRequest>,
    one_time_codes: OneTimeCodes,
}

struct ListenRequest {
    preferred_address: SocketAddr,
    reply: oneshot::Sender<Result<LoopbackEndpoint, ApiError>>,
}

/// The address and tokens of the open loopback listener.
#[derive(Debug, Clone)]
struct LoopbackEndpoint {
    address: SocketAddr,
    tokens: Arc<AdminTokens>,
}

impl LoopbackListenerHandle {
    /// Creates the handle, and the receiver to pass to [`serve_on_loopback`].
    pub(super) fn new() -> (Self, ListenRequests) {
        let (sender, requests) = mpsc::channel(1);
        (
            Self { listen_request_sender: sender, one_time_codes: OneTimeCodes::default() },
            ListenRequests(requests),
        )
    }

    async fn open_listener(&self, preferred: SocketAddr) -> Result<LoopbackEndpoint, ApiError> {
        let stopping = || ApiError::unavailable("the node is stopping");
        let (reply, response) = oneshot::channel();
        self.listen_request_sender
            .send(ListenRequest { preferred_address: preferred, reply })
            .await
            .map_err(|_| stopping())?;
        response.await.map_err(|_| stopping())?
    }
}

/// The receiver for requests to open the loopback listener.
pub(super) struct ListenRequests(mpsc::Receiver<ListenRequest>);

/// Serves the admin API on loopback. Starts immediately if `opened` contains a listener, and otherwise waits
/// for the first request to open a listener.
pub(super) async fn serve_on_loopback(
    opened: Option<(TcpListener, AdminTokens)>,
    metrics_token: Option<MetricsTokenFile>,
    dir: StateDir,
    routes: Router,
    mut requests: ListenRequests,
    stop: CancellationToken,
) -> io::Result<()> {
    let (listener, opened) = match opened {
        Some((listener, tokens)) => {
            let opened = LoopbackEndpoint { address: listener.local_addr()?, tokens: Arc::new(tokens) };
            (listener, opened)
        }
        None => tokio::select! {
            opened = bind_on_first_request(&dir, &mut requests) => match opened {
                Some(opened) => opened,
                None => return Ok(()),
            },
            () = stop.cancelled() => return Ok(()),
        },
    };
    let tokens = Arc::new(opened.tokens.with_metrics_token(metrics_token));
    let guarded = routes.layer(middleware::from_fn_with_state(tokens, access::authenticate));
    let serving = axum::serve(listener, guarded).with_graceful_shutdown(stop.cancelled_owned());
    let replying = async {
        while let Some(request) = requests.0.recv().await {
            let _ = request.reply.send(Ok(opened.clone()));
        }
        std::future::pending().await
    };
    tokio::select! {
        served = serving.into_future() => served,
        never = replying => never,
    }
}

/// Waits for requests to open the loopback listener, until one succeeds in binding it. Returns `None` if the
/// request channel closes.
async fn bind_on_first_request(
    dir: &StateDir,
    requests: &mut ListenRequests,
) -> Option<(TcpListener, LoopbackEndpoint)> {
    loop {
        let ListenRequest { preferred_address: preferred, reply } = requests.0.recv().await?;
        match bind_loopback(dir, preferred).await {
            Ok((listener, opened)) => {
                let _ = reply.send(Ok(opened.clone()));
                return Some((listener, opened));
            }
            Err(error) => drop(reply.send(Err(error))),
        }
    }
}

async fn bind_loopback(
    dir: &StateDir,
    preferred: SocketAddr,
) -> Result<(TcpListener, LoopbackEndpoint), ApiError> {
    let tokens = AdminTokens::load_or_create(dir).map_err(|e| ApiError::internal(e.to_string()))?;
    let listener = match TcpListener::bind(preferred).await {
        // The preferred port is taken, so use any free port.
        Err(_) => TcpListener::bind(SocketAddr::new(preferred.ip(), 0)).await,
        bound => bound,
    };
    let listen_error = |e: io::Error| ApiError::internal(format!("cannot listen on {}: {e}", preferred.ip()));
    let listener = listener.map_err(listen_error)?;
    let address = listener.local_addr().map_err(listen_error)?;
    Ok((listener, LoopbackEndpoint { address, tokens: Arc::new(tokens) }))
}
