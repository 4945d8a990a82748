//! The admin API server. It listens on a Unix socket with mode 0600, and optionally on loopback TCP with a
//! bearer token.

use super::access::{self, Access, Tokens};
use super::dashboard::{self, LoopbackHandle};
use super::live::{self, Live};
use super::metrics;
use super::shared::{Api, Shared};
use super::streams;
use axum::body::Body;
use axum::extract::rejection::{JsonRejection, PathRejection, QueryRejection};
use axum::extract::{DefaultBodyLimit, Path, Query, Request, State};
use axum::middleware;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use bytes::{Bytes, BytesMut};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt;
use orbweave_api::backend::{Backend, Pieces};
use orbweave_api::error::ApiError;
use orbweave_api::types::{BlobResponse, CallRequest, TicketRequest, TicketResponse};
use orbweave_core::WorkloadSpec;
use orbweave_dir::StateDir;
use orbweave_input::manifest::quantity::{CALL_TIME_MAX, CALL_TIME_MIN, Span};
use orbweave_model::{WorkloadName, limit, wire};
use serde::Deserialize;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

pub use super::bind_error::BindError;

/// Maximum size of a JSON request body.
const JSON_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of concurrent component uploads. Each is held in memory until it is stored.
const UPLOADS_MAX: usize = 2;
/// Maximum lifetime of a join ticket.
const TICKET_TTL_MAX: Duration = Duration::from_secs(366 * 24 * 3600);

/// The admin API's listeners, bound but not yet serving. Only the holder of the state directory's lock may
/// bind them.
#[derive(Debug)]
pub struct AdminServer {
    socket: UnixListener,
    socket_path: PathBuf,
    tcp: Option<(TcpListener, Tokens)>,
    dir: StateDir,
}

impl AdminServer {
    /// Binds the listeners. The caller must hold the state directory's lock, which guarantees that an
    /// existing socket file is stale.
    pub async fn bind(dir: &StateDir, tcp: Option<SocketAddr>) -> Result<Self, BindError> {
        let socket_path = dir.socket_checked()?;
        let failed = |source| BindError::Socket { path: socket_path.clone(), source };
        match std::fs::remove_file(&socket_path) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(failed(e)),
            _ => {}
        }
        // Until the mode is set, the directory's own mode (0700) keeps others out.
        let socket = UnixListener::bind(&socket_path).map_err(failed)?;
        std::fs::set_permissions(&socket_path, std::fs::Permissions::from_mode(0o600)).map_err(failed)?;
        let tcp = match tcp {
            None => None,
            Some(address) if !address.ip().is_loopback() => return Err(BindError::NotLoopback(address)),
            Some(address) => {
                let failed = |source| BindError::Port { address, source };
                let listener = TcpListener::bind(address).await.map_err(failed)?;
                Some((listener, Tokens::load_or_create(dir)?))
            }
        };
        Ok(Self { socket, socket_path, tcp, dir: dir.clone() })
    }

    /// Returns the address of the TCP listener, if there is one.
    #[cfg(test)]
    pub fn tcp_address(&self) -> Option<SocketAddr> {
        self.tcp.as_ref()?.0.local_addr().ok()
    }

    /// Serves requests until `stop` is cancelled. Streams are then closed, and other requests run to
    /// completion.
    pub async fn serve<B: Backend>(self, backend: B, stop: CancellationToken) -> io::Result<()> {
        let (loopback, listen_requests) = LoopbackHandle::new();
        let shared = Arc::new(Shared { backend, stop: stop.clone(), uploads: Semaphore::new(UPLOADS_MAX) });
        let (live, loopback) = (Extension(Arc::new(Live::default())), Extension(Arc::new(loopback)));
        let routes = |guarded| routes(shared.clone(), guarded).layer((live.clone(), loopback.clone()));
        let unix =
            axum::serve(self.socket, routes(false)).with_graceful_shutdown(stop.clone().cancelled_owned());
        let tcp = dashboard::serve(self.tcp, self.dir, routes(true), listen_requests, stop);
        let served = tokio::try_join!(async { unix.await }, tcp).map(drop);
        // Remove the socket, so that clients can detect that no node is running.
        let _ = std::fs::remove_file(&self.socket_path);
        served
    }
}

/// Builds the router. If `require_token` is set, each route requires a token with the matching access level.
fn routes<B: Backend>(shared: Arc<Shared<B>>, require_token: bool) -> Router {
    let own = shared.backend.routes();
    let mut reading = read_only_routes().merge(own.read_only.with_state(()));
    let mut changing = full_access_routes().merge(own.full_access.with_state(()));
    if require_token {
        reading = reading.route_layer(middleware::from_fn(access::require_read_access));
        changing = changing.route_layer(middleware::from_fn(access::require_full_access));
    }
    reading
        .merge(changing)
        .merge(dashboard::assets())
        .route("/v1/dashboard/token", post(dashboard::redeem))
        .fallback(unknown_route)
        .method_not_allowed_fallback(unknown_route)
        .layer(DefaultBodyLimit::max(JSON_BYTES_MAX))
        .with_state(shared)
}

/// Returns the routes that accept the read-only token. They change nothing and expose no secrets.
fn read_only_routes<B: Backend>() -> Router<Arc<Shared<B>>> {
    Router::new()
        .route("/v1/status", get(status::<B>))
        .route("/v1/doctor", get(doctor::<B>))
        .route("/v1/nodes", get(nodes::<B>))
        .route("/v1/paths", get(paths::<B>))
        .route("/v1/zones", get(zones::<B>))
        .route("/v1/quotas", get(quotas::<B>))
        .route("/v1/workloads", get(workloads::<B>))
        .route("/v1/workloads/{name}", get(describe::<B>))
        .route("/v1/workloads/{name}/why", get(why::<B>))
        .route("/v1/workloads/{name}/store-voters", get(store_voters::<B>))
        .route("/v1/workloads/{name}/migration", get(migration::<B>))
        .route("/v1/secrets", get(secrets::<B>))
        .route("/v1/instances", get(instances::<B>))
        .route("/v1/messages", get(messages::<B>))
        .route("/v1/jobs", get(jobs::<B>))
        .route("/v1/jobs/{name}", get(job::<B>))
        .route("/v1/logs", get(streams::logs::<B>))
        .route("/v1/events", get(streams::events::<B>))
        .route("/v1/live", get(live::live::<B>))
        .route("/v1/sky", get(sky::<B>))
        .route("/v1/links", get(links::<B>))
        .route("/v1/rollouts", get(rollouts::<B>))
        .route("/metrics", get(metrics::metrics::<B>))
}

/// Returns the routes that require the full-access token.
fn full_access_routes<B: Backend>() -> Router<Arc<Shared<B>>> {
    Router::new()
        .route("/v1/workloads/{name}/spec", get(spec::<B>))
        .route("/v1/plans/{name}", post(plan::<B>).layer(DefaultBodyLimit::max(limit::RECORD_BYTES_MAX)))
        .route("/v1/records", post(submit::<B>).layer(DefaultBodyLimit::max(limit::RECORD_BYTES_MAX)))
        .route("/v1/jobs/{name}/ticket", get(job_ticket::<B>))
        .route("/v1/jobs/{name}/outputs/{lot}", get(output::<B>))
        .route("/v1/secrets", post(set_secret::<B>))
        .route("/v1/blobs", post(upload::<B>))
        .route("/v1/tickets", post(ticket::<B>))
        .route("/v1/calls", post(call::<B>))
        .route("/v1/dashboard", post(dashboard::open::<B>))
        .route("/v1/shutdown", post(shutdown::<B>))
}

async fn unknown_route(request: Request) -> ApiError {
    ApiError::not_found(format!("the admin API has no {} {}", request.method(), request.uri().path())).fix(
        "the client and the node may have different versions: compare `orbweave --version` and \
             `orbweave status`",
    )
}

async fn status<B: Backend>(State(api): Api<B>) -> Response {
    Json(api.backend.status().await).into_response()
}

async fn doctor<B: Backend>(State(api): Api<B>) -> Response {
    Json(api.backend.findings().await).into_response()
}

async fn nodes<B: Backend>(State(api): Api<B>) -> Response {
    Json(api.backend.nodes().await).into_response()
}

async fn paths<B: Backend>(State(api): Api<B>) -> Response {
    Json(api.backend.paths().await).into_response()
}

async fn quotas<B: Backend>(State(api): Api<B>) -> Response {
    Json(api.backend.quotas().await).into_response()
}

async fn zones<B: Backend>(State(api): Api<B>) -> Response {
    Json(api.backend.zones().await).into_response()
}

async fn workloads<B: Backend>(State(api): Api<B>) -> Response {
    Json(api.backend.workloads().await).into_response()
}

/// The query parameter that selects whether other nodes are queried too.
#[derive(Deserialize)]
struct EverywhereQuery {
    #[serde(default)]
    everywhere: bool,
}

async fn instances<B: Backend>(
    State(api): Api<B>,
    query: Result<Query<EverywhereQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(EverywhereQuery { everywhere }) = query.map_err(|e| ApiError::bad_request(e.body_text()))?;
    Ok(Json(match everywhere {
        true => api.backend.instances_everywhere().await,
        false => api.backend.instances().await,
    })
    .into_response())
}

async fn sky<B: Backend>(State(api): Api<B>) -> Response {
    let (mut sky, beyond) = tokio::join!(api.backend.sky(), api.backend.beyond());
    beyond.into_iter().for_each(|zone| sky.add(zone.sky));
    Json(sky).into_response()
}

async fn links<B: Backend>(State(api): Api<B>) -> Response {
    Json(api.backend.links().await).into_response()
}

async fn rollouts<B: Backend>(State(api): Api<B>) -> Response {
    Json(api.backend.rollouts().await).into_response()
}

async fn messages<B: Backend>(State(api): Api<B>) -> Response {
    Json(api.backend.messages().await).into_response()
}

async fn describe<B: Backend>(
    State(api): Api<B>,
    access: Option<Extension<Access>>,
    name: Result<Path<WorkloadName>, PathRejection>,
    query: Result<Query<EverywhereQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Path(name) = name.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let Query(EverywhereQuery { everywhere }) = query.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let all = match everywhere {
        true => api.backend.describe_everywhere(&name).await,
        false => api.backend.describe(&name).await,
    };
    let mut all = all.ok_or_else(|| workload_not_found(&name))?;
    if matches!(access, Some(Extension(Access::Read))) {
        // The environment may contain passwords.
        all.env.clear();
    }
    Ok(Json(all).into_response())
}

fn workload_not_found(name: &WorkloadName) -> ApiError {
    ApiError::not_found(format!("no workload is called {name}")).fix("see `orbweave get`")
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SlotQuery {
    #[serde(default)]
    slot: u32,
}

async fn why<B: Backend>(
    State(api): Api<B>,
    name: Result<Path<WorkloadName>, PathRejection>,
    query: Result<Query<SlotQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Path(name) = name.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let Query(params) = query.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let why = api.backend.why(&name, params.slot).await.ok_or_else(|| workload_not_found(&name))?;
    Ok(Json(why).into_response())
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AcrossZonesQuery {
    across_zones: Option<bool>,
}

async fn store_voters<B: Backend>(
    State(api): Api<B>,
    name: Result<Path<WorkloadName>, PathRejection>,
    query: Result<Query<AcrossZonesQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Path(name) = name.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let voters = match query.map_err(|e| ApiError::bad_request(e.body_text()))?.across_zones {
        Some(across_zones) => api.backend.first_voters(&name, across_zones).await,
        None => api.backend.store_voters(&name).await,
    };
    Ok(Json(voters).into_response())
}

async fn migration<B: Backend>(
    State(api): Api<B>,
    name: Result<Path<WorkloadName>, PathRejection>,
) -> Result<Response, ApiError> {
    let Path(name) = name.map_err(|e| ApiError::bad_request(e.body_text()))?;
    Ok(Json(api.backend.migration(&name).await).into_response())
}

async fn secrets<B: Backend>(State(api): Api<B>) -> Response {
    Json(api.backend.secrets().await).into_response()
}

async fn set_secret<B: Backend>(State(api): Api<B>, body: Bytes) -> Result<StatusCode, ApiError> {
    let secret = wire::decode_open("a secret", &body, limit::RECORD_BYTES_MAX);
    api.backend.set_secret(secret.map_err(|e| ApiError::bad_request(e.to_string()))?).await?;
    Ok(StatusCode::CREATED)
}

async fn spec<B: Backend>(
    State(api): Api<B>,
    name: Result<Path<WorkloadName>, PathRejection>,
) -> Result<Bytes, ApiError> {
    let Path(name) = name.map_err(|e| ApiError::bad_request(e.body_text()))?;
    api.backend.spec(&name).await.map(Bytes::from).ok_or_else(|| workload_not_found(&name))
}

async fn plan<B: Backend>(
    State(api): Api<B>,
    name: Result<Path<WorkloadName>, PathRejection>,
    body: Bytes,
) -> Result<Response, ApiError> {
    let Path(name) = name.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let spec = WorkloadSpec::decode(&body).map_err(|e| ApiError::bad_request(e.to_string()))?;
    let plan = api.backend.plan(&name, spec).await;
    Ok(Json(plan.ok_or_else(|| ApiError::unavailable("the node is stopping"))?).into_response())
}

async fn submit<B: Backend>(State(api): Api<B>, record: Bytes) -> Result<StatusCode, ApiError> {
    api.backend.submit(record.to_vec()).await?;
    Ok(StatusCode::CREATED)
}

async fn jobs<B: Backend>(State(api): Api<B>) -> Response {
    Json(api.backend.jobs(None).await).into_response()
}

async fn job<B: Backend>(
    State(api): Api<B>,
    name: Result<Path<WorkloadName>, PathRejection>,
) -> Result<Response, ApiError> {
    let Path(name) = name.map_err(|e| ApiError::bad_request(e.body_text()))?;
    match api.backend.jobs(Some(&name)).await.pop() {
        Some(job) => Ok(Json(job).into_response()),
        None => Err(job_not_found(&name)),
    }
}

fn job_not_found(name: &WorkloadName) -> ApiError {
    ApiError::not_found(format!("no job is called {name}")).fix("see `orbweave job ls`")
}

async fn job_ticket<B: Backend>(
    State(api): Api<B>,
    name: Result<Path<WorkloadName>, PathRejection>,
) -> Result<Bytes, ApiError> {
    let Path(name) = name.map_err(|e| ApiError::bad_request(e.body_text()))?;
    api.backend.job_ticket(&name).await.ok_or_else(|| job_not_found(&name))
}

async fn output<B: Backend>(
    State(api): Api<B>,
    path: Result<Path<(WorkloadName, u32)>, PathRejection>,
) -> Result<Response, ApiError> {
    let Path((name, batch)) = path.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let Pieces { bytes, pieces } = api.backend.output_in_pieces(&name, batch).await?;
    // Send the length, so that the client can detect truncation.
    let headers =
        [(CONTENT_TYPE, "application/octet-stream".to_owned()), (CONTENT_LENGTH, bytes.to_string())];
    Ok((headers, Body::from_stream(pieces)).into_response())
}

async fn upload<B: Backend>(
    State(api): Api<B>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<BlobResponse>, ApiError> {
    let declared =
        headers.get(CONTENT_LENGTH).and_then(|v| v.to_str().ok()?.parse::<u64>().ok()).unwrap_or(0);
    if declared > limit::COMPONENT_BYTES_MAX {
        return Err(too_large(declared));
    }
    let _permit = api.uploads.acquire().await.map_err(|_| ApiError::unavailable("the node is stopping"))?;
    let bytes = read_component(body).await?;
    let size = bytes.len() as u64;
    let hash = api.backend.add_blob(bytes).await?;
    Ok(Json(BlobResponse { hash, size }))
}

/// Reads an uploaded component. The size limit is enforced while reading, because the declared length cannot
/// be trusted.
async fn read_component(mut body: Body) -> Result<Bytes, ApiError> {
    let mut bytes = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|e| ApiError::bad_request(format!("the upload was interrupted: {e}")))?;
        let Ok(data) = frame.into_data() else { continue };
        let size = bytes.len() as u64 + data.len() as u64;
        if size > limit::COMPONENT_BYTES_MAX {
            return Err(too_large(size));
        }
        bytes.extend_from_slice(&data);
    }
    Ok(bytes.freeze())
}

fn too_large(size: u64) -> ApiError {
    let max = limit::COMPONENT_BYTES_MAX;
    ApiError::new(
        StatusCode::PAYLOAD_TOO_LARGE,
        format!("the component has {size} bytes, which exceeds the limit of {max}"),
    )
    .fix("strip debug information from the component")
}

async fn ticket<B: Backend>(
    State(api): Api<B>,
    request: Result<Json<TicketRequest>, JsonRejection>,
) -> Result<Json<TicketResponse>, ApiError> {
    let Json(TicketRequest { uses, ttl_ms }) = request.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let ttl = Duration::from_millis(ttl_ms);
    if uses == 0 || ttl.is_zero() || ttl > TICKET_TTL_MAX {
        return Err(ApiError::bad_request(
            "a ticket must have at least one use and a lifetime of 1 ms to 366 days",
        ));
    }
    let ticket = api.backend.create_ticket(uses, ttl).await?;
    Ok(Json(TicketResponse { ticket }))
}

async fn call<B: Backend>(
    State(api): Api<B>,
    request: Result<Json<CallRequest>, JsonRejection>,
) -> Result<Response, ApiError> {
    let Json(request) = request.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let deadline = Span(Duration::from_millis(request.deadline_ms));
    if let Err(e) = deadline.bounded(CALL_TIME_MIN, CALL_TIME_MAX) {
        return Err(ApiError::bad_request(format!("deadlineMs: {e}")));
    }
    Ok(Json(api.backend.call(request).await?).into_response())
}

async fn shutdown<B: Backend>(State(api): Api<B>) -> StatusCode {
    // Respond first, because shutting down the node also stops this server.
    let backend = api.backend.clone();
    tokio::spawn(async move { backend.shutdown().await });
    StatusCode::ACCEPTED
}
