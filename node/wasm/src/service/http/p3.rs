//! Requests to `wasi:http/handler@0.3`: as for 0.2, a fresh instance each.
//!
//! The guest's tasks run on the event loop of its store, and so do the streams between it and the
//! host. The loop turns until the response is read and the guest has no task left.

mod body;

use super::{Head, Incoming, content_length};
use crate::instance::state::{Refused, State};
use body::SharedBody;
use http::uri::{Authority, Scheme};
use http::{Request, header};
use http_body_util::BodyExt;
use std::future::poll_fn;
use tokio::sync::oneshot;
use wasmtime::component::Accessor;
use wasmtime::{AsContextMut, Store};
use wasmtime_wasi_http::p3::bindings::{Service, ServicePre};
use wasmtime_wasi_http::{FieldMap, WasiHttpView, p3};

/// Answers a request: `respond` takes the response when it begins.
pub(super) async fn serve(
    store: &mut Store<State>,
    service: &ServicePre<State>,
    request: Request<Incoming>,
    respond: impl FnOnce(Head) + Send,
) -> wasmtime::Result<()> {
    let service = service.instantiate_async(&mut *store).await?;
    store.run_concurrent(async |store| exchange(store, &service, request, respond).await).await?
}

async fn exchange(
    store: &Accessor<State>,
    service: &Service,
    request: Request<Incoming>,
    respond: impl FnOnce(Head),
) -> wasmtime::Result<()> {
    let (request, sent) = store.with(|mut store| into_guest(store.data_mut(), request));
    let response = service.handle(store, request).await?.map_err(|code| Refused(format!("{code:?}")))?;
    let response = store.with(|mut store| response.into_http(store.as_context_mut(), sent))?;
    let (reader, read) = oneshot::channel();
    let left = content_length(response.headers());
    let response = response.map(|inner| SharedBody::new(inner, left, reader));
    let _salvage = response.body().salvage();
    respond(Ok(response.map(BodyExt::boxed_unsync)));
    // Nobody sends: this ends with the body. A guest may hand on a stream of the host's and be done.
    let _ = read.await;
    poll_fn(|cx| store.poll_no_interesting_tasks(cx)).await;
    Ok(())
}

/// The request as the guest sees it. Its host stands in `authority`, never among its headers.
fn into_guest(
    state: &mut State,
    request: Request<Incoming>,
) -> (p3::Request, impl Future<Output = wasmtime_wasi_http::Result<()>> + Send + use<>) {
    let (head, body) = request.into_parts();
    let uri = head.uri.into_parts();
    let host = || Authority::try_from(head.headers.get(header::HOST)?.as_bytes()).ok();
    let authority = uri.authority.or_else(host);
    let headers = FieldMap::new_immutable(state.http().hooks, head.headers);
    let scheme = uri.scheme.unwrap_or(Scheme::HTTP);
    p3::Request::new(head.method, Some(scheme), authority, uri.path_and_query, headers, None, body)
}
