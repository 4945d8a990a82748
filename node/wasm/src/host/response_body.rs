//! Replaces `outgoing-response.body` of `wasi:http`, so that a guest can write a body before it sets the response.

use crate::instance::handover::ends_with_head;
use crate::instance::state::State;
use wasmtime::component::{Linker, Resource};
use wasmtime::{Result, StoreContextMut};
use wasmtime_wasi_http::WasiHttpView;
use wasmtime_wasi_http::p2::bindings::http::types::HostOutgoingResponse as _;
use wasmtime_wasi_http::p2::body::{HostOutgoingBody, StreamContext};
use wasmtime_wasi_http::p2::types::HostOutgoingResponse;

/// The interface whose `outgoing-response.body` is replaced, as wasmtime links it.
const TYPES: &str = "wasi:http/types@0.2.12";

/// Replaces the function by which a guest begins a body.
pub(crate) fn add_to_linker(linker: &mut Linker<State>) -> Result<()> {
    linker.allow_shadowing(true);
    linker.instance(TYPES)?.func_wrap("[method]outgoing-response.body", begin_body)?;
    linker.allow_shadowing(false);
    Ok(())
}

type Begun = std::result::Result<Resource<HostOutgoingBody>, ()>;

fn begin_body(
    mut store: StoreContextMut<'_, State>,
    (response,): (Resource<HostOutgoingResponse>,),
) -> Result<(Begun,)> {
    let state = store.data_mut();
    let handover = state.handover().cloned();
    let mut http = state.http();
    let borrowed = Resource::<HostOutgoingResponse>::new_borrow(response.rep());
    let begun = http.body(response)?;
    if let (Ok(body), Some(handover)) = (&begun, handover) {
        let status = http.table.get(&borrowed)?.status;
        if ends_with_head(handover.is_head_request(), status) {
            // Its length is that of a body that is not sent: nothing written is no mistake.
            let (chunks, chunk_bytes) =
                (http.hooks.p2_outgoing_body_buffer_chunks(), http.hooks.p2_outgoing_body_chunk_size());
            let (writer, reader) = HostOutgoingBody::new(StreamContext::Response, None, chunks, chunk_bytes);
            *http.table.get_mut(body)? = writer;
            http.table.get_mut(&borrowed)?.body = Some(reader);
        }
        handover.begin(http.table.get_mut(&borrowed)?);
    }
    Ok((begun,))
}
