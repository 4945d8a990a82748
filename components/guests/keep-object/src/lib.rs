//! Stores request bodies as objects in the `wasi:blobstore` container `objects`, named by the request path.
//! `PUT` writes an object, `GET` returns it, and `DELETE` removes it. `PUT ?mib=200` stores that many MiB of
//! generated data, and `GET /` lists all names, one per line. Only one chunk is buffered at a time.

mod imported {
    wit_bindgen::generate!({
        path: ["../../../wit/deps/io.wit", "../../../wit/deps/blobstore.wit"],
        inline: "package orbweave:keep-object;
            world keeping {
                import wasi:blobstore/blobstore@0.2.0-draft;
            }",
        world: "orbweave:keep-object/keeping",
        generate_all,
    });
}

use imported::wasi::blobstore::blobstore;
use imported::wasi::blobstore::container::Container;
use imported::wasi::blobstore::types::{IncomingValue, OutgoingValue};
use imported::wasi::io::streams::{OutputStream, StreamError};
use serve::{Guest, IncomingRequest, Method, ResponseOutparam};

const CONTAINER: &str = "objects";
const PIECE_BYTES: u64 = 64 * 1024;

struct KeepObject;

impl Guest for KeepObject {
    fn handle(request: IncomingRequest, response_out: ResponseOutparam) {
        let target = request.path_with_query().unwrap_or_default();
        let name = target.split('?').next().unwrap_or_default().trim_start_matches('/');
        let answer = match (blobstore::get_container(CONTAINER), request.method()) {
            (Err(why), _) => Err(why),
            (Ok(objects), Method::Get) if name.is_empty() => list(&objects),
            (Ok(objects), Method::Get) => match find(&objects, name) {
                Ok(Some(value)) => return give(value, response_out),
                Ok(None) => return tell(response_out, 404, "nothing is kept here"),
                Err(why) => Err(why),
            },
            (Ok(objects), Method::Put) => put(&objects, name, &request, &target),
            (Ok(objects), Method::Delete) => objects.delete_object(name).map(|()| "deleted".to_owned()),
            _ => return tell(response_out, 405, "use GET, PUT or DELETE"),
        };
        match answer {
            Ok(text) => tell(response_out, 200, &text),
            Err(why) => tell(response_out, 503, &why),
        }
    }
}

fn tell(response_out: ResponseOutparam, status: u16, text: &str) {
    serve::respond(response_out, status, "text/plain; charset=utf-8", format!("{text}\n").as_bytes());
}

fn list(objects: &Container) -> Result<String, String> {
    let (names, mut all) = (objects.list_objects()?, Vec::new());
    loop {
        let (some, is_last) = names.read_stream_object_names(1_000)?;
        all.extend(some);
        if is_last {
            return Ok(all.join("\n"));
        }
    }
}

fn find(objects: &Container, name: &str) -> Result<Option<IncomingValue>, String> {
    if objects.has_object(name)? { objects.get_data(name, 0, u64::MAX).map(Some) } else { Ok(None) }
}

fn give(value: IncomingValue, response_out: ResponseOutparam) {
    let size = value.size() as usize;
    let body = match IncomingValue::incoming_value_consume_async(value) {
        Ok(body) => body,
        Err(why) => return tell(response_out, 503, &why),
    };
    let mut outgoing = serve::start_response(response_out, 200, "application/octet-stream", Some(size));
    // Returning early leaves the response unfinished, so the client sees that it is truncated.
    loop {
        match body.blocking_read(PIECE_BYTES) {
            Ok(piece) if outgoing.write(&piece).is_ok() => {}
            Err(StreamError::Closed) => break,
            _ => return,
        }
    }
    outgoing.finish();
}

fn put(objects: &Container, name: &str, request: &IncomingRequest, target: &str) -> Result<String, String> {
    let value = OutgoingValue::new_outgoing_value();
    objects.write_data(name, &value)?;
    let body = value.outgoing_value_write_body().map_err(|()| "it has no stream")?;
    match serve::query(target, "mib") {
        Some(mib) => {
            let piece: Vec<u8> = (0..1 << 20).map(|n| (n % 251) as u8).collect();
            for _ in 0..mib.parse().unwrap_or(0) {
                write(&body, &piece)?;
            }
        }
        None => {
            let mut incoming = serve::incoming(request).map_err(|why| why.to_string())?;
            while let Some(piece) = incoming.next().map_err(|why| why.to_string())? {
                write(&body, &piece)?;
            }
        }
    }
    drop(body);
    OutgoingValue::finish(value)?;
    Ok("kept".to_owned())
}

fn write(body: &OutputStream, mut bytes: &[u8]) -> Result<(), String> {
    while !bytes.is_empty() {
        let room = body.check_write().map_err(in_words)? as usize;
        if room == 0 {
            body.subscribe().block();
            continue;
        }
        let (now, later) = bytes.split_at(room.min(bytes.len()));
        body.write(now).map_err(in_words)?;
        bytes = later;
    }
    Ok(())
}

fn in_words(error: StreamError) -> String {
    match error {
        StreamError::LastOperationFailed(error) => error.to_debug_string(),
        StreamError::Closed => "the stream is closed".to_owned(),
    }
}

serve::export!(KeepObject);
