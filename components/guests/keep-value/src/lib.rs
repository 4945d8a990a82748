//! Stores request bodies in `wasi:keyvalue`, with the request path as the key. `PUT` sets a value, `GET`
//! returns it, and `DELETE` removes it.

mod imported {
    wit_bindgen::generate!({
        path: "../../../wit/deps/keyvalue.wit",
        inline: "package orbweave:keep-value;
            world keeping {
                import wasi:keyvalue/store@0.2.0-draft;
            }",
        world: "orbweave:keep-value/keeping",
        generate_all,
    });
}

use imported::wasi::keyvalue::store;
use serve::{Guest, IncomingRequest, Method, ResponseOutparam};

/// Maximum size of a request body.
const BODY_BYTES_MAX: usize = 512 * 1024;

struct KeepValue;

impl Guest for KeepValue {
    fn handle(request: IncomingRequest, response_out: ResponseOutparam) {
        let (status, body) = match answer(&request) {
            Ok(Some(value)) => (200, value),
            Ok(None) => (404, b"nothing is kept here\n".to_vec()),
            Err((status, why)) => (status, format!("{why}\n").into_bytes()),
        };
        serve::respond(response_out, status, "application/octet-stream", &body);
    }
}

fn answer(request: &IncomingRequest) -> Result<Option<Vec<u8>>, (u16, String)> {
    let path = request.path_with_query().unwrap_or_default();
    let key = path.split('?').next().unwrap_or_default();
    let method = request.method();
    // Read the body before opening the store, so that an oversized body is rejected early.
    let body = match method {
        Method::Put => serve::read_body(request, BODY_BYTES_MAX).map_err(|why| (413, why.to_string()))?,
        _ => Vec::new(),
    };
    let store = store::open("").map_err(in_words)?;
    match method {
        Method::Get => store.get(key).map_err(in_words),
        Method::Put => store.set(key, &body).map(|()| Some(Vec::new())).map_err(in_words),
        Method::Delete => store.delete(key).map(|()| Some(Vec::new())).map_err(in_words),
        _ => Err((405, "use GET, PUT or DELETE".to_owned())),
    }
}

fn in_words(error: store::Error) -> (u16, String) {
    let why = match error {
        store::Error::NoSuchStore => "no such store".to_owned(),
        store::Error::AccessDenied => "access denied".to_owned(),
        store::Error::Other(text) => text,
    };
    (503, why)
}

serve::export!(KeepValue);
