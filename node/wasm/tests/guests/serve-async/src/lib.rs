//! Test guest that serves HTTP through `wasi:http/handler@0.3` and reads its environment through WASI 0.2,
//! like a component that mixes old and new libraries. The request path selects the behaviour.

use bindings::exports::wasi::http::handler::Guest;
use bindings::wasi::cli0_2_12::{environment, exit};
use bindings::wasi::cli0_3_0::stdout;
use bindings::wasi::http::client;
use bindings::wasi::http::types::{ErrorCode, Fields, Request, Response, Scheme, Trailers};
use bindings::{wit_future, wit_stream};
use wit_bindgen::StreamReader;

mod bindings {
    wit_bindgen::generate!({
        inline: "
            package test:serve-async;
            world serve-async {
                import wasi:cli/environment@0.2.12;
                import wasi:cli/exit@0.2.12;
                include wasi:http/service@0.3.0;
            }
        ",
        path: [
            "../../../../../wit/deps/io.wit",
            "../../../../../wit/deps/clocks.wit",
            "../../../../../wit/deps/random.wit",
            "../../../../../wit/deps/filesystem.wit",
            "../../../../../wit/deps/sockets.wit",
            "../../../../../wit/deps/cli.wit",
            "../../../../../wit/deps-0.3/clocks.wit",
            "../../../../../wit/deps-0.3/random.wit",
            "../../../../../wit/deps-0.3/filesystem.wit",
            "../../../../../wit/deps-0.3/sockets.wit",
            "../../../../../wit/deps-0.3/cli.wit",
            "../../../../../wit/deps-0.3/http.wit",
        ],
        world: "test:serve-async/serve-async",
        generate_all,
    });
}

/// Maximum number of bytes per read.
const READ_MAX: usize = 1 << 16;

struct ServeAsync;

impl Guest for ServeAsync {
    async fn handle(request: Request) -> Result<Response, ErrorCode> {
        let path = request.get_path_with_query().unwrap_or_default();
        match path.as_str() {
            // Echoes the body chunk by chunk while it is still arriving.
            "/echo" => {
                let (mut body, _) = Request::consume_body(request, wit_future::new(|| Ok(())).1);
                let (mut writer, reader) = wit_stream::new();
                wit_bindgen::spawn_local(async move {
                    loop {
                        let (read, piece) = body.read(Vec::with_capacity(READ_MAX)).await;
                        let ended = matches!(read, wit_bindgen::StreamResult::Dropped);
                        if !writer.write_all(piece).await.is_empty() || ended {
                            return;
                        }
                    }
                });
                Ok(respond(Fields::new(), reader))
            }
            // Forwards the body without reading it, and returns.
            "/pass" => {
                let (body, _) = Request::consume_body(request, wit_future::new(|| Ok(())).1);
                Ok(respond(Fields::new(), body))
            }
            // Sets as many distinct headers as the host allows.
            "/headers" => {
                let headers = Fields::new();
                let mut set = 0;
                while headers.append(&format!("x-{set}"), b"1").is_ok() {
                    set += 1;
                }
                Ok(text(headers, format!("{set}")))
            }
            "/print" => {
                print("one\ntwo").await;
                Ok(text(Fields::new(), "printed".to_owned()))
            }
            path if path.starts_with("/as-asked") => Ok(as_asked(path).await),
            path if path.starts_with("/fetch/") => fetch(path).await,
            "/refuse" => Err(ErrorCode::HttpRequestDenied),
            "/trap" => core::arch::wasm32::unreachable(),
            "/spin" => loop {
                core::hint::spin_loop();
            },
            _ => {
                let greeting = environment::get_environment().into_iter().find(|(name, _)| name == "GREETING");
                let greeting = greeting.map_or("Hello".to_owned(), |(_, greeting)| greeting);
                let host = request.get_authority().unwrap_or_default();
                Ok(text(Fields::new(), format!("{greeting} from {host}{path}")))
            }
        }
    }
}

async fn print(text: &str) {
    let (mut writer, reader) = wit_stream::new();
    let written = stdout::write_via_stream(reader);
    writer.write_all(text.into()).await;
    drop(writer);
    let _ = written.await;
}

/// Prints the path and responds as the query specifies, with the same options as the guest `answer-as-asked`:
/// `status=304`, `bytes=70000`, `chunked`, `body=half`, and `then=exit0`, `exit1` or `trap`.
async fn as_asked(path: &str) -> Response {
    print(&format!("{path}\n")).await;
    let query = path.split_once('?').map_or("", |(_, query)| query);
    let asked = |name: &str| {
        let mut pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        pairs.find(|(key, _)| *key == name).map(|(_, value)| value.to_owned())
    };
    let bytes: usize = asked("bytes").and_then(|bytes| bytes.parse().ok()).unwrap_or(0);
    let headers = Fields::new();
    if asked("chunked").is_none() {
        let _ = headers.append("content-length", bytes.to_string().as_bytes());
    }
    let (is_whole, then) = (asked("body").as_deref() != Some("half"), asked("then"));
    let (mut writer, body) = wit_stream::new();
    let (trailers_writer, trailers) = wit_future::new(no_trailers);
    wit_bindgen::spawn_local(async move {
        // Write the trailers before the body, as SDKs do, so that only the stream shows whether the body is
        // complete.
        let _ = trailers_writer.write(Ok(None)).await;
        writer.write_all(vec![b'x'; if is_whole { bytes } else { bytes / 2 }]).await;
        if is_whole {
            drop(writer);
        }
        match then.as_deref() {
            Some("exit0") => exit::exit(Ok(())),
            Some("exit1") => exit::exit(Err(())),
            Some("trap") => core::arch::wasm32::unreachable(),
            _ => {}
        }
    });
    let response = Response::new(headers, Some(body), trailers).0;
    let _ = response.set_status_code(asked("status").and_then(|status| status.parse().ok()).unwrap_or(200));
    response
}

/// Proxies the response of the URL in the path, for example `/fetch/http://127.0.0.1:8080/a`.
async fn fetch(path: &str) -> Result<Response, ErrorCode> {
    let url = path.trim_start_matches("/fetch/");
    let (scheme, rest) = url.split_once("://").ok_or(ErrorCode::HttpRequestUriInvalid)?;
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (request, _) = Request::new(Fields::new(), None, wit_future::new(no_trailers).1, None);
    let scheme = if scheme == "https" { Scheme::Https } else { Scheme::Http };
    let _ = request.set_scheme(Some(&scheme));
    let _ = request.set_authority(Some(authority));
    let _ = request.set_path_with_query(Some(path));
    client::send(request).await
}

fn text(headers: Fields, text: String) -> Response {
    let (mut writer, reader) = wit_stream::new();
    wit_bindgen::spawn_local(async move {
        writer.write_all(text.into_bytes()).await;
    });
    respond(headers, reader)
}

fn respond(headers: Fields, body: StreamReader<u8>) -> Response {
    let (_, trailers) = wit_future::new(no_trailers);
    Response::new(headers, Some(body), trailers).0
}

fn no_trailers() -> Result<Option<Trailers>, ErrorCode> {
    Ok(None)
}

bindings::export!(ServeAsync with_types_in bindings);
