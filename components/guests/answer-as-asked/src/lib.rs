//! Responds as the query string specifies, either correctly or incorrectly:
//!
//! | query | effect |
//! |---|---|
//! | `status=304` | uses this status instead of 200 |
//! | `bytes=5000000` | sends this many `x` bytes instead of the method and path |
//! | `chunked` | omits `content-length`, which is otherwise the length of the response to GET |
//! | `body=first` | writes the body before passing the response to the host |
//! | `body=half` | writes half of the body and does not finish it |
//! | `body=always` | sends a body even for HEAD, 204 and 304 |
//! | `read` | reads the request body first |
//! | `events=3`, `every=500` | sends server-sent events as the body, this many milliseconds apart |
//! | `type=text/plain` | sets the `content-type` |
//! | `then=exit0`, `exit1`, `trap`, `spin` | exits, traps or loops forever instead of returning |
//!
//! Prints one line per request to standard output, so that tests can count requests.

use serve::bindings::wasi::clocks::monotonic_clock;
use serve::bindings::wasi::http::types::{Fields, OutgoingBody, OutgoingResponse};
use serve::bindings::wasi::io::streams::OutputStream;
use serve::{Guest, IncomingRequest, Method, ResponseOutparam};

wit_bindgen::generate!({
    inline: "package orbweave:answer-as-asked; world ending { import wasi:cli/exit@0.2.12; }",
    path: [
        "../../../wit/deps/io.wit",
        "../../../wit/deps/clocks.wit",
        "../../../wit/deps/random.wit",
        "../../../wit/deps/filesystem.wit",
        "../../../wit/deps/sockets.wit",
        "../../../wit/deps/cli.wit",
    ],
    generate_all,
});

const NANOS_PER_MILLI: u64 = 1_000_000;
/// Maximum number of bytes that `blocking-write-and-flush` accepts per call.
const PIECE_BYTES: usize = 4096;

struct AnswerAsAsked;

impl Guest for AnswerAsAsked {
    fn handle(request: IncomingRequest, response_out: ResponseOutparam) {
        let path = request.path_with_query().unwrap_or_default();
        let asked = |name: &str| serve::query(&path, name);
        let number = |name: &str| asked(name)?.parse::<u64>().ok();
        let method = request.method();
        serve::print_line(&format!("{} {path}", serve::method_name(&method)));
        if asked("read").is_some() && serve::read_body(&request, usize::MAX).is_err() {
            return;
        }
        let text = match number("bytes") {
            Some(bytes) => vec![b'x'; bytes as usize],
            None => format!("{} {path}\n", serve::method_name(&method)).into_bytes(),
        };
        let status = number("status").unwrap_or(200) as u16;
        let events = number("events");
        let usual_type = if events.is_some() { "text/event-stream" } else { "text/plain" };
        let content_type = asked("type").unwrap_or_else(|| usual_type.to_owned());

        let fields = Fields::new();
        let _ = fields.set("content-type", &[content_type.into_bytes()]);
        if asked("chunked").is_none() && events.is_none() {
            let _ = fields.set("content-length", &[text.len().to_string().into_bytes()]);
        }
        let response = OutgoingResponse::new(fields);
        let _ = response.set_status_code(status);
        let body = response.body().expect("the first call gives the body");
        let manner = asked("body").unwrap_or_default();
        let has_body = !matches!(method, Method::Head) && !matches!(status, 204 | 304);
        let write_body = || {
            let stream = body.write().expect("the first call gives the stream");
            match (manner.as_str(), events) {
                (_, Some(events)) => write_events(&stream, events, number("every").unwrap_or(0)),
                ("half", _) => write(&stream, &text[..text.len() / 2]),
                ("always", _) => write(&stream, &text),
                _ if has_body => write(&stream, &text),
                _ => {}
            }
        };
        if manner == "first" {
            write_body();
            ResponseOutparam::set(response_out, Ok(response));
        } else {
            ResponseOutparam::set(response_out, Ok(response));
            write_body();
        }
        // A half-written body stays open until the guest exits.
        let unfinished = if manner == "half" { Some(body) } else { finish(body) };
        match asked("then").as_deref() {
            Some("exit0") => wasi::cli::exit::exit(Ok(())),
            Some("exit1") => wasi::cli::exit::exit(Err(())),
            Some("trap") => core::arch::wasm32::unreachable(),
            Some("spin") => loop {
                std::hint::black_box(());
            },
            _ => drop(unfinished),
        }
    }
}

fn write(stream: &OutputStream, bytes: &[u8]) {
    for piece in bytes.chunks(PIECE_BYTES) {
        stream.blocking_write_and_flush(piece).expect("somebody reads");
    }
}

fn write_events(stream: &OutputStream, events: u64, every_ms: u64) {
    for event in 1..=events {
        write(stream, format!("data: {event}\n\n").as_bytes());
        monotonic_clock::subscribe_duration(every_ms.saturating_mul(NANOS_PER_MILLI)).block();
    }
}

fn finish(body: OutgoingBody) -> Option<OutgoingBody> {
    OutgoingBody::finish(body, None).expect("all of it is written");
    None
}

serve::export!(AnswerAsAsked);
