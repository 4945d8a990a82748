//! Fetches the URL in the request path, as in `GET /https://example.com/a`, with the request's method and
//! body. Responds with the upstream status and streamed body, or with the target of a redirect. A trailing
//! `?within=500` sets the timeout of each step in milliseconds. On failure, responds with 502 and the name of
//! the error.

mod imported {
    wit_bindgen::generate!({
        path: [
            "../../../wit/deps/io.wit",
            "../../../wit/deps/clocks.wit",
            "../../../wit/deps/random.wit",
            "../../../wit/deps/filesystem.wit",
            "../../../wit/deps/sockets.wit",
            "../../../wit/deps/cli.wit",
            "../../../wit/deps/http.wit",
        ],
        inline: "package orbweave:fetch-url;
            world fetching { import wasi:http/outgoing-handler@0.2.12; }",
        world: "orbweave:fetch-url/fetching",
        generate_all,
        with: {
            "wasi:clocks/monotonic-clock@0.2.12": serve::bindings::wasi::clocks::monotonic_clock,
            "wasi:http/types@0.2.12": serve::bindings::wasi::http::types,
            "wasi:io/error@0.2.12": serve::bindings::wasi::io::error,
            "wasi:io/poll@0.2.12": serve::bindings::wasi::io::poll,
            "wasi:io/streams@0.2.12": serve::bindings::wasi::io::streams,
        },
    });
}

use imported::wasi::http::outgoing_handler;
use serve::bindings::wasi::http::types::{
    ErrorCode, Fields, FutureIncomingResponse, IncomingResponse, OutgoingBody, OutgoingRequest, RequestOptions, Scheme,
};
use serve::bindings::wasi::io::streams::StreamError;
use serve::{Guest, IncomingRequest, Method, ResponseOutparam};

/// Maximum number of bytes per read.
const READ_MAX: u64 = 1 << 16;
const TEXT: &str = "text/plain; charset=utf-8";

struct FetchUrl;

impl Guest for FetchUrl {
    fn handle(request: IncomingRequest, response_out: ResponseOutparam) {
        match fetch(&request) {
            Ok(response) => pass_on(response, response_out),
            Err(code) => serve::respond(response_out, 502, TEXT, format!("{code:?}\n").as_bytes()),
        }
    }
}

fn fetch(request: &IncomingRequest) -> Result<IncomingResponse, ErrorCode> {
    let path = request.path_with_query().unwrap_or_default();
    let (path, within) = path.split_once("?within=").unwrap_or((&path, ""));
    let url = path.trim_start_matches('/');
    let (scheme, rest) = url.split_once("://").ok_or(ErrorCode::HttpRequestUriInvalid)?;
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));

    let outgoing = OutgoingRequest::new(Fields::new());
    let scheme = if scheme == "https" { Scheme::Https } else { Scheme::Http };
    let set = outgoing
        .set_method(&request.method())
        .and_then(|()| outgoing.set_scheme(Some(&scheme)))
        .and_then(|()| outgoing.set_authority(Some(authority)))
        .and_then(|()| outgoing.set_path_with_query(Some(if path.is_empty() { "/" } else { path })));
    set.map_err(|()| ErrorCode::HttpRequestUriInvalid)?;
    let options = RequestOptions::new();
    if let Ok(within) = within.parse::<u64>() {
        let within = Some(within * 1_000_000);
        let _ = options.set_connect_timeout(within);
        let _ = options.set_first_byte_timeout(within);
        let _ = options.set_between_bytes_timeout(within);
    }

    if matches!(request.method(), Method::Get | Method::Head) {
        return answer(outgoing_handler::handle(outgoing, Some(options))?);
    }
    let body = outgoing.body().map_err(|()| ErrorCode::InternalError(None))?;
    let pending = outgoing_handler::handle(outgoing, Some(options))?;
    let writer = body.write().map_err(|()| ErrorCode::InternalError(None))?;
    if let Ok(mut incoming) = serve::incoming(request) {
        while let Ok(Some(piece)) = incoming.next() {
            for piece in piece.chunks(4_096) {
                // A server that stops reading has either responded already or will not respond.
                if writer.blocking_write_and_flush(piece).is_err() {
                    break;
                }
            }
        }
    }
    drop(writer);
    let _ = OutgoingBody::finish(body, None);
    answer(pending)
}

fn answer(answer: FutureIncomingResponse) -> Result<IncomingResponse, ErrorCode> {
    answer.subscribe().block();
    answer.get().and_then(Result::ok).unwrap_or(Err(ErrorCode::InternalError(None)))
}

fn pass_on(response: IncomingResponse, response_out: ResponseOutparam) {
    let location = response.headers().get("location").pop();
    if let Some(location) = location {
        let text = format!("{} to {}\n", response.status(), String::from_utf8_lossy(&location));
        return serve::respond(response_out, 200, TEXT, text.as_bytes());
    }
    let mut outgoing = serve::start_response(response_out, response.status(), TEXT, None);
    let Ok(body) = response.consume() else { return };
    let Ok(reader) = body.stream() else { return };
    loop {
        match reader.blocking_read(READ_MAX) {
            Ok(piece) if outgoing.write(&piece).is_ok() => {}
            Err(StreamError::Closed) => return outgoing.finish(),
            // Leave the body unfinished, so that the client sees that it is truncated.
            _ => return,
        }
    }
}

serve::export!(FetchUrl);
