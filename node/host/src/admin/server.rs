//! The admin API server. It listens on a Unix socket with mode 0600, and optionally on loopback TCP with a
//! bearer token. An address that is not loopback serves only `/metrics`.

mod upload;

use super::access::{self, AccessLevel, AdminTokens};
use super::dashboard::{self, LoopbackListenerHandle};
use super::live::{self, LiveStateStream};
use super::metrics_access::serve_to_other_machines;
use super::routes::access::{AccessState, add_routes};
use super::scope::{self, Grants};
use super::sessions::RemoteAccess;
use super::shared::{AdminState, AdminStateExtractor};
use super::{metrics, streams};
use axum::body::Body;
use axum::extract::rejection::{JsonRejection, PathRejection, QueryRejection};
use axum::extract::{DefaultBodyLimit, Path, Query, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router, middleware};
use bytes::Bytes;
use http::StatusCode;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use orbweave_api::backend::{Backend, Pieces};
use orbweave_api::error::ApiError;
use orbweave_api::shutdown::ShutdownResponse;
use orbweave_api::types::{CallRequest, TicketRequest, TicketResponse};
use orbweave_core::WorkloadSpec;
use orbweave_dir::StateDir;
use orbweave_input::manifest::quantity::{CALL_TIME_MAX, CALL_TIME_MIN, Span};
use orbweave_model::{Selector, WorkloadName, limit, wire};
use serde::Deserialize;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

pub use super::bind_error::BindError;
#[doc(hidden)]
pub use super::metrics_access::MetricsTokenFile;

/// Maximum size of a JSON request body.
const JSON_BODY_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of concurrent component uploads. Each is held in memory until it is stored.
const CONCURRENT_UPLOADS_MAX: usize = 2;
/// Maximum lifetime of a join ticket.
const TICKET_TTL_MAX: Duration = Duration::from_secs(366 * 24 * 3600);

/// The admin API's listeners, bound but not yet serving. Only the holder of the state directory's lock may
/// bind them.
#[derive(Debug)]
pub struct AdminServer {
    unix_listener: orbweave_platform::LocalListener,
    socket_path: PathBuf,
    tcp_listener: Option<(TcpListener, AdminTokens)>,
    /// The listener on an address that is not loopback.
    metrics_listener: Option<TcpListener>,
    metrics_token: Option<MetricsTokenFile>,
    dir: StateDir,
}

impl AdminServer {
    /// Binds the listeners. The caller must hold the state directory's lock, which guarantees that an
    /// existing socket file is stale.
    pub async fn bind(dir: &StateDir, tcp: Option<SocketAddr>) -> Result<Self, BindError> {
        Self::bind_with_metrics_token(dir, tcp, None).await
    }

    /// Like [`bind`](Self::bind). With a metrics token, `tcp` need not be a loopback address.
    #[doc(hidden)]
    pub async fn bind_with_metrics_token(
        dir: &StateDir,
        tcp: Option<SocketAddr>,
        metrics_token: Option<MetricsTokenFile>,
    ) -> Result<Self, BindError> {
        let socket_path = dir.socket_checked()?;
        let failed = |source| BindError::Socket { path: socket_path.clone(), source };
        match std::fs::remove_file(&socket_path) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(failed(e)),
            _ => {}
        }
        let socket = orbweave_platform::listen_local(&socket_path).map_err(failed)?;
        let listen = |address| {
            let listener = crate::peers::network::listen_tcp(address).and_then(TcpListener::from_std);
            listener.map_err(|source| BindError::Port { address, source })
        };
        let (tcp_listener, metrics_listener) = match tcp {
            None => (None, None),
            Some(at) if at.ip().is_loopback() => {
                (Some((listen(at)?, AdminTokens::load_or_create(dir)?)), None)
            }
            Some(at) if metrics_token.is_some() => (None, Some(listen(at)?)),
            Some(at) => return Err(BindError::NotLoopback(at)),
        };
        let dir = dir.clone();
        Ok(Self { unix_listener: socket, socket_path, tcp_listener, metrics_listener, metrics_token, dir })
    }

    /// Returns the address of the TCP listener, if there is one.
    #[cfg(test)]
    pub fn tcp_address(&self) -> Option<SocketAddr> {
        self.tcp_listener.as_ref()?.0.local_addr().ok()
    }

    /// Serves requests until `stop` is cancelled. Streams are then closed, and other requests run to
    /// completion.
    pub async fn serve<B: Backend>(self, backend: B, stop: CancellationToken) -> io::Result<()> {
        self.serve_with(backend, None, stop).await
    }

    /// Like [`serve`](Self::serve). With `remote`, also serves remote users and limits requests to namespaces.
    pub(crate) async fn serve_with<B: Backend>(
        self,
        backend: B,
        remote: Option<(RemoteAccess, AccessState)>,
        stop: CancellationToken,
    ) -> io::Result<()> {
        let (remote, access) = remote.unzip();
        let scoped = remote.as_ref().map(|remote| remote.grants.clone()).zip(access);
        let (loopback, listen_requests) = LoopbackListenerHandle::new();
        let shared = Arc::new(AdminState {
            backend,
            shutdown_token: stop.clone(),
            upload_permits: Semaphore::new(CONCURRENT_UPLOADS_MAX),
        });
        let (live, loopback) =
            (Extension(Arc::new(LiveStateStream::default())), Extension(Arc::new(loopback)));
        let routes = |guarded| {
            build_router(shared.clone(), scoped.clone(), guarded).layer((
                live.clone(),
                loopback.clone(),
                Extension(stop.clone()),
            ))
        };
        let _sessions = remote.map(|remote| remote.serve(routes(false)));
        let unix = axum::serve(self.unix_listener, routes(false))
            .with_graceful_shutdown(stop.clone().cancelled_owned());
        let scraped = async {
            let Some((listener, token)) = self.metrics_listener.zip(self.metrics_token.clone()) else {
                return Ok(());
            };
            let route = Router::new().route("/metrics", get(metrics::serve_metrics::<B>));
            serve_to_other_machines(listener, token, route.with_state(shared.clone()), stop.clone()).await
        };
        let (listener, token) = (self.tcp_listener, self.metrics_token.clone());
        let tcp = dashboard::serve_on_loopback(
            listener,
            token,
            self.dir,
            routes(true),
            listen_requests,
            stop.clone(),
        );
        let served = tokio::try_join!(async { unix.await }, tcp, scraped).map(drop);
        // Remove the socket, so that clients can detect that no node is running.
        let _ = std::fs::remove_file(&self.socket_path);
        served
    }
}

/// Builds the router. If `require_token` is set, each route requires a token with the matching access level.
fn build_router<B: Backend>(
    shared: Arc<AdminState<B>>,
    scoped: Option<(Grants, AccessState)>,
    require_token: bool,
) -> Router {
    let (grants, access) = scoped.unzip();
    let own = access.into_iter().fold(shared.backend.extra_routes(), add_routes);
    let mut reading = read_only_routes().merge(own.read_only.with_state(()));
    let mut changing = full_access_routes().merge(own.full_access.with_state(()));
    if require_token {
        reading = reading.route_layer(middleware::from_fn(access::require_read_access));
        changing = changing.route_layer(middleware::from_fn(access::require_full_access));
    }
    let mut router = reading
        .merge(changing)
        .merge(dashboard::asset_routes())
        .route("/v1/dashboard/token", post(dashboard::redeem_code));
    if let Some(grants) = grants {
        router = router.route_layer(middleware::from_fn_with_state(grants, scope::enforce));
    }
    router
        .fallback(unknown_route_error)
        .method_not_allowed_fallback(unknown_route_error)
        .layer(DefaultBodyLimit::max(JSON_BODY_BYTES_MAX))
        .with_state(shared)
}

/// Returns the routes that accept the read-only token. They change nothing and expose no secrets.
fn read_only_routes<B: Backend>() -> Router<Arc<AdminState<B>>> {
    Router::new()
        .route("/v1/status", get(get_status::<B>))
        .route("/v1/doctor", get(list_doctor_findings::<B>))
        .route("/v1/nodes", get(list_nodes::<B>))
        .route("/v1/paths", get(list_paths::<B>))
        .route("/v1/uplink", get(get_uplink::<B>))
        .route("/v1/zones", get(list_zones::<B>))
        .route("/v1/quotas", get(list_quotas::<B>))
        .route("/v1/workloads", get(list_workloads::<B>))
        .route("/v1/workloads/{name}", get(describe_workload::<B>))
        .route("/v1/workloads/{name}/why", get(explain_placement::<B>))
        .route("/v1/workloads/{name}/store-voters", get(get_store_voters::<B>))
        .route("/v1/workloads/{name}/migration", get(get_migration_status::<B>))
        .route("/v1/secrets", get(list_secrets::<B>))
        .route("/v1/instances", get(list_instances::<B>))
        .route("/v1/messages", get(list_message_queues::<B>))
        .route("/v1/jobs", get(list_jobs::<B>))
        .route("/v1/jobs/{name}", get(get_job::<B>))
        .route("/v1/logs", get(streams::stream_logs::<B>))
        .route("/v1/events", get(streams::stream_events::<B>))
        .route("/v1/live", get(live::stream_live_state::<B>))
        .route("/v1/sky", get(get_orbits_and_passes::<B>))
        .route("/v1/links", get(list_links::<B>))
        .route("/v1/rollouts", get(list_rollouts::<B>))
        .route("/metrics", get(metrics::serve_metrics::<B>))
}

/// Returns the routes that require the full-access token.
fn full_access_routes<B: Backend>() -> Router<Arc<AdminState<B>>> {
    Router::new()
        .route("/v1/workloads/{name}/spec", get(get_workload_spec::<B>))
        .route(
            "/v1/plans/{name}",
            post(plan_deployment::<B>).layer(DefaultBodyLimit::max(limit::RECORD_BYTES_MAX)),
        )
        .route("/v1/records", post(submit_record::<B>).layer(DefaultBodyLimit::max(limit::RECORD_BYTES_MAX)))
        .route("/v1/jobs/{name}/ticket", get(get_job_ticket::<B>))
        .route("/v1/jobs/{name}/outputs/{lot}", get(get_batch_output::<B>))
        .route("/v1/secrets", post(set_secret::<B>))
        .route("/v1/blobs", post(upload::upload_component::<B>))
        .route("/v1/tickets", post(create_join_ticket::<B>))
        .route("/v1/calls", post(call_function::<B>))
        .route("/v1/dashboard", post(dashboard::open_dashboard::<B>))
        .route("/v1/shutdown", post(shut_down_node::<B>))
}

async fn unknown_route_error(request: Request) -> ApiError {
    ApiError::not_found(format!(
        "the admin API has no route for {} {}",
        request.method(),
        request.uri().path()
    ))
    .fix(
        "the client and the node may have different versions: compare `orbweave --version` and \
             `orbweave status`",
    )
}

async fn get_status<B: Backend>(State(api): AdminStateExtractor<B>) -> Response {
    Json(api.backend.status().await).into_response()
}

async fn list_doctor_findings<B: Backend>(State(api): AdminStateExtractor<B>) -> Response {
    Json(api.backend.findings().await).into_response()
}

async fn list_nodes<B: Backend>(State(api): AdminStateExtractor<B>) -> Response {
    Json(api.backend.nodes().await).into_response()
}

async fn list_paths<B: Backend>(State(api): AdminStateExtractor<B>) -> Response {
    Json(api.backend.paths().await).into_response()
}

async fn get_uplink<B: Backend>(State(api): AdminStateExtractor<B>) -> Response {
    Json(api.backend.uplink().await).into_response()
}

async fn list_quotas<B: Backend>(State(api): AdminStateExtractor<B>) -> Response {
    Json(api.backend.quota_details().await).into_response()
}

async fn list_zones<B: Backend>(State(api): AdminStateExtractor<B>) -> Response {
    Json(api.backend.zones().await).into_response()
}

#[derive(Deserialize)]
struct WorkloadFilter {
    application: Option<WorkloadName>,
}

async fn list_workloads<B: Backend>(
    State(api): AdminStateExtractor<B>,
    filter: Result<Query<WorkloadFilter>, QueryRejection>,
) -> Result<Response, ApiError> {
    let workloads = match filter.map_err(|e| ApiError::bad_request(e.body_text()))?.0.application {
        Some(application) => api.backend.workloads_of_application(application).await,
        None => api.backend.workloads().await,
    };
    Ok(Json(workloads).into_response())
}

/// The query parameter that selects whether other nodes are queried too.
#[derive(Deserialize)]
struct QueryAllNodesParam {
    #[serde(default)]
    everywhere: bool,
}

async fn list_instances<B: Backend>(
    State(api): AdminStateExtractor<B>,
    query: Result<Query<QueryAllNodesParam>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(QueryAllNodesParam { everywhere }) = query.map_err(|e| ApiError::bad_request(e.body_text()))?;
    Ok(Json(match everywhere {
        true => api.backend.instances_everywhere().await,
        false => api.backend.instances().await,
    })
    .into_response())
}

async fn get_orbits_and_passes<B: Backend>(State(api): AdminStateExtractor<B>) -> Response {
    let (mut sky, beyond) = tokio::join!(api.backend.sky(), api.backend.beyond());
    beyond.into_iter().for_each(|zone| sky.add(zone.sky));
    Json(sky).into_response()
}

async fn list_links<B: Backend>(State(api): AdminStateExtractor<B>) -> Response {
    Json(api.backend.links().await).into_response()
}

async fn list_rollouts<B: Backend>(State(api): AdminStateExtractor<B>) -> Response {
    Json(api.backend.rollouts().await).into_response()
}

async fn list_message_queues<B: Backend>(State(api): AdminStateExtractor<B>) -> Response {
    Json(api.backend.queue_details().await).into_response()
}

async fn describe_workload<B: Backend>(
    State(api): AdminStateExtractor<B>,
    access: Option<Extension<AccessLevel>>,
    name: Result<Path<WorkloadName>, PathRejection>,
    query: Result<Query<QueryAllNodesParam>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Path(name) = name.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let Query(QueryAllNodesParam { everywhere }) = query.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let all = api.backend.details(&name, everywhere).await;
    let mut all = all.ok_or_else(|| workload_not_found(&name))?;
    if matches!(access, Some(Extension(AccessLevel::ReadOnly))) {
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

async fn explain_placement<B: Backend>(
    State(api): AdminStateExtractor<B>,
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
struct StoreVotersQuery {
    across_zones: Option<bool>,
    #[serde(default)]
    requires: Selector,
}

async fn get_store_voters<B: Backend>(
    State(api): AdminStateExtractor<B>,
    name: Result<Path<WorkloadName>, PathRejection>,
    query: Result<Query<StoreVotersQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Path(name) = name.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let Query(query) = query.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let voters = match query.across_zones {
        Some(across_zones) => api.backend.select_initial_voters(&name, across_zones, query.requires).await,
        None => api.backend.store_voters(&name).await,
    };
    Ok(Json(voters).into_response())
}

async fn get_migration_status<B: Backend>(
    State(api): AdminStateExtractor<B>,
    name: Result<Path<WorkloadName>, PathRejection>,
) -> Result<Response, ApiError> {
    let Path(name) = name.map_err(|e| ApiError::bad_request(e.body_text()))?;
    Ok(Json(api.backend.migration(&name).await).into_response())
}

async fn list_secrets<B: Backend>(State(api): AdminStateExtractor<B>) -> Response {
    Json(api.backend.secrets().await).into_response()
}

async fn set_secret<B: Backend>(
    State(api): AdminStateExtractor<B>,
    body: Bytes,
) -> Result<StatusCode, ApiError> {
    let secret = wire::decode_open("a secret", &body, limit::RECORD_BYTES_MAX);
    api.backend.set_secret(secret.map_err(|e| ApiError::bad_request(e.to_string()))?).await?;
    Ok(StatusCode::CREATED)
}

async fn get_workload_spec<B: Backend>(
    State(api): AdminStateExtractor<B>,
    name: Result<Path<WorkloadName>, PathRejection>,
) -> Result<Bytes, ApiError> {
    let Path(name) = name.map_err(|e| ApiError::bad_request(e.body_text()))?;
    api.backend.spec(&name).await.map(Bytes::from).ok_or_else(|| workload_not_found(&name))
}

async fn plan_deployment<B: Backend>(
    State(api): AdminStateExtractor<B>,
    name: Result<Path<WorkloadName>, PathRejection>,
    body: Bytes,
) -> Result<Response, ApiError> {
    let Path(name) = name.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let spec = WorkloadSpec::decode(&body).map_err(|e| ApiError::bad_request(e.to_string()))?;
    let mut plan =
        api.backend.plan(&name, spec).await.ok_or_else(|| ApiError::unavailable("the node is stopping"))?;
    if let Some(conflict) = api.backend.route_conflict(&name, &body) {
        (plan.fits, plan.refused) = (false, plan.refused.or(Some(conflict)));
    }
    Ok(Json(plan).into_response())
}

async fn submit_record<B: Backend>(
    State(api): AdminStateExtractor<B>,
    record: Bytes,
) -> Result<StatusCode, ApiError> {
    api.backend.submit(record.to_vec()).await?;
    Ok(StatusCode::CREATED)
}

async fn list_jobs<B: Backend>(State(api): AdminStateExtractor<B>) -> Response {
    Json(api.backend.jobs(None).await).into_response()
}

async fn get_job<B: Backend>(
    State(api): AdminStateExtractor<B>,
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

async fn get_job_ticket<B: Backend>(
    State(api): AdminStateExtractor<B>,
    name: Result<Path<WorkloadName>, PathRejection>,
) -> Result<Bytes, ApiError> {
    let Path(name) = name.map_err(|e| ApiError::bad_request(e.body_text()))?;
    api.backend.job_ticket(&name).await.ok_or_else(|| job_not_found(&name))
}

async fn get_batch_output<B: Backend>(
    State(api): AdminStateExtractor<B>,
    path: Result<Path<(WorkloadName, u32)>, PathRejection>,
) -> Result<Response, ApiError> {
    let Path((name, batch)) = path.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let Pieces { bytes, pieces } = api.backend.output_in_pieces(&name, batch).await?;
    // Send the length, so that the client can detect truncation.
    let headers =
        [(CONTENT_TYPE, "application/octet-stream".to_owned()), (CONTENT_LENGTH, bytes.to_string())];
    Ok((headers, Body::from_stream(pieces)).into_response())
}

async fn create_join_ticket<B: Backend>(
    State(api): AdminStateExtractor<B>,
    request: Result<Json<TicketRequest>, JsonRejection>,
) -> Result<Json<TicketResponse>, ApiError> {
    let Json(TicketRequest { uses, ttl_ms }) = request.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let ticket = api.backend.create_ticket(uses, validate_ticket_terms(uses, ttl_ms)?).await?;
    Ok(Json(TicketResponse { ticket }))
}

pub(super) fn validate_ticket_terms(uses: u32, ttl_ms: u64) -> Result<Duration, ApiError> {
    let ttl = Duration::from_millis(ttl_ms);
    if uses == 0 || ttl.is_zero() || ttl > TICKET_TTL_MAX {
        return Err(ApiError::bad_request(
            "a ticket must have at least one use and a lifetime of 1 ms to 366 days",
        ));
    }
    Ok(ttl)
}

async fn call_function<B: Backend>(
    State(api): AdminStateExtractor<B>,
    request: Result<Json<CallRequest>, JsonRejection>,
) -> Result<Response, ApiError> {
    let Json(request) = request.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let deadline = Span(Duration::from_millis(request.deadline_ms));
    if let Err(e) = deadline.bounded(CALL_TIME_MIN, CALL_TIME_MAX) {
        return Err(ApiError::bad_request(format!("deadlineMs: {e}")));
    }
    Ok(Json(api.backend.call(request).await?).into_response())
}

async fn shut_down_node<B: Backend>(
    State(api): AdminStateExtractor<B>,
) -> (StatusCode, Json<ShutdownResponse>) {
    let response = ShutdownResponse::new(api.backend.shutdown_delay());
    // Respond first, because shutting down the node also stops this server.
    let backend = api.backend.clone();
    tokio::spawn(async move { backend.shutdown().await });
    (StatusCode::ACCEPTED, Json(response))
}
