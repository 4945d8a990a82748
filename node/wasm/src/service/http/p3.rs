//! Serves requests through `wasi:http/handler@0.3`. As for WASI 0.2, each request has an instance to itself.
//!
//! The guest's tasks, and the streams between guest and host, run on the store's event loop. The loop runs
//! until the response has been read and the guest has no tasks left.

mod body;

use super::{RequestBody, ResponseResult, content_length};
use crate::instance::lease::InstanceLease;
use crate::instance::state::{GuestHttpErrorCode, InstanceState};
use body::SharedBody;
use http::uri::{Authority, Scheme};
use http::{Request, header};
use http_body_util::BodyExt;
use std::future::poll_fn;
use tokio::sync::oneshot;
use wasmtime::AsContextMut;
use wasmtime::component::Accessor;
use wasmtime_wasi_http::p3::bindings::{Service, ServiceIndices};
use wasmtime_wasi_http::{FieldMap, WasiHttpView, p3};

/// Handles a request, and calls `respond` as soon as the response head is available.
pub(super) async fn serve_request(
    lease: &mut InstanceLease<'_>,
    indices: &ServiceIndices,
    request: Request<RequestBody>,
    respond: impl FnOnce(ResponseResult) + Send,
) -> wasmtime::Result<()> {
    let instance = lease.instance().await?;
    let store = &mut lease.guest.store;
    let service: &Service = match &mut lease.guest.p3_handler {
        Some(service) => service,
        empty => empty.insert(indices.load(&mut *store, &instance)?),
    };
    store.run_concurrent(async |store| call_request_handler(store, service, request, respond).await).await?
}

async fn call_request_handler(
    store: &Accessor<InstanceState>,
    service: &Service,
    request: Request<RequestBody>,
    respond: impl FnOnce(ResponseResult),
) -> wasmtime::Result<()> {
    let (request, sent) = store.with(|mut store| to_guest_request(store.data_mut(), request));
    let response =
        service.handle(store, request).await?.map_err(|code| GuestHttpErrorCode(format!("{code:?}")))?;
    let response = store.with(|mut store| response.into_http(store.as_context_mut(), sent))?;
    let (reader, read) = oneshot::channel();
    let remaining_bytes = content_length(response.headers());
    let response = response.map(|inner| SharedBody::new(inner, remaining_bytes, reader));
    let _flush_guard = response.body().flush_guard();
    respond(Ok(response.map(BodyExt::boxed_unsync)));
    // Nothing is ever sent: the sender is dropped when the body ends. This wait is needed because a guest may
    // forward a host stream and exit.
    let _ = read.await;
    poll_fn(|cx| store.poll_no_interesting_tasks(cx)).await;
    Ok(())
}

/// Converts a request for the guest. The host name is passed in `authority`, never as a header.
fn to_guest_request(
    state: &mut InstanceState,
    request: Request<RequestBody>,
) -> (p3::Request, impl Future<Output = wasmtime_wasi_http::Result<()>> + Send + use<>) {
    let (head, body) = request.into_parts();
    let uri = head.uri.into_parts();
    let host = || Authority::try_from(head.headers.get(header::HOST)?.as_bytes()).ok();
    let authority = uri.authority.or_else(host);
    let headers = FieldMap::new_immutable(state.http().hooks, head.headers);
    let scheme = uri.scheme.unwrap_or(Scheme::HTTP);
    p3::Request::new(head.method, Some(scheme), authority, uri.path_and_query, headers, None, body)
}
