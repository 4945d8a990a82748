//! Replaces `outgoing-response.body` of `wasi:http`, so that a guest can write a body before it sets the response.

use crate::instance::handover::is_bodiless;
use crate::instance::state::InstanceState;
use wasmtime::component::{Linker, Resource};
use wasmtime::{Result, StoreContextMut};
use wasmtime_wasi_http::p2::bindings::http::types::HostOutgoingResponse as _;
use wasmtime_wasi_http::p2::body::{HostOutgoingBody, StreamContext};
use wasmtime_wasi_http::p2::types::HostOutgoingResponse;

/// The interface whose `outgoing-response.body` is overridden, in the version that wasmtime links.
const HTTP_TYPES_INTERFACE: &str = "wasi:http/types@0.2.12";

/// Overrides the function with which a guest opens a response body.
pub(crate) fn add_to_linker(linker: &mut Linker<InstanceState>) -> Result<()> {
    linker.allow_shadowing(true);
    linker.instance(HTTP_TYPES_INTERFACE)?.func_wrap("[method]outgoing-response.body", open_body)?;
    linker.allow_shadowing(false);
    Ok(())
}

type OpenBodyResult = std::result::Result<Resource<HostOutgoingBody>, ()>;

fn open_body(
    mut store: StoreContextMut<'_, InstanceState>,
    (response,): (Resource<HostOutgoingResponse>,),
) -> Result<(OpenBodyResult,)> {
    let state = store.data_mut();
    let handover = state.pending_response().cloned();
    let mut http = state.http_types();
    let borrowed = Resource::<HostOutgoingResponse>::new_borrow(response.rep());
    let opened = http.body(response)?;
    if let (Ok(body), Some(handover)) = (&opened, handover) {
        let status = http.table.get(&borrowed)?.status;
        if is_bodiless(handover.is_head_request(), status) {
            // The `content-length` describes a body that is not sent, so writing nothing is not an error.
            let (chunks, chunk_bytes) =
                (http.hooks.p2_outgoing_body_buffer_chunks(), http.hooks.p2_outgoing_body_chunk_size());
            let (writer, reader) = HostOutgoingBody::new(StreamContext::Response, None, chunks, chunk_bytes);
            *http.table.get_mut(body)? = writer;
            http.table.get_mut(&borrowed)?.body = Some(reader);
        }
        handover.start_buffering(http.table.get_mut(&borrowed)?);
    }
    Ok((opened,))
}
