//! Tests components with concurrent tasks: WASI 0.3 services and programs that also import 0.2, and async
//! functions of any interface.

use crate::support::{LIMITS, SECOND, bench, built_guest, capture_log, verified, wat_component};
use bytes::Bytes;
use futures::StreamExt;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Empty, Full, StreamBody};
use orbweave_wasm::{
    Answer, Answered, Body, BodyError, CallError, Link, Program, Service, Surroundings, limit,
};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

type Frame = http_body::Frame<Bytes>;

async fn service(bench: &crate::support::Bench) -> Service {
    let env = vec![("GREETING".to_owned(), "Ahoy".to_owned())];
    let component = verified("serve-async", built_guest("serve-async"));
    bench.serve_with(&component, LIMITS, env, Arc::new(|_| {})).await
}

fn get(path: &str) -> Request<Empty<Bytes>> {
    Request::get(path).header("host", "test.mesh").body(Empty::new()).unwrap()
}

async fn read(response: Response<Body>) -> Result<Bytes, BodyError> {
    response.into_body().collect().await.map(|body| body.to_bytes())
}

#[tokio::test(flavor = "multi_thread")]
async fn wasi_0_3_service_reads_its_environment_through_0_2() {
    let bench = bench();
    let service = service(&bench).await;
    assert!(service.exports().http && !service.exports().program);
    for _ in 0..3 {
        let response = service.http(get("/harbour"), 9 * SECOND).await.unwrap();
        assert_eq!(response.status(), StatusCode::OK);
        assert_eq!(read(response).await.unwrap(), "Ahoy from test.mesh/harbour");
    }
    wait_until_idle(&service).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn body_streams_in_both_directions_whether_copied_or_forwarded() {
    let bench = bench();
    let service = service(&bench).await;
    let sent = Bytes::from((0..5 << 20).map(|n| n as u8).collect::<Vec<_>>());
    for path in ["/echo", "/pass"] {
        let request = Request::post(path).header("host", "h").body(Full::new(sent.clone())).unwrap();
        let response = service.http(request, 9 * SECOND).await.unwrap();
        assert!(read(response).await.unwrap() == sent, "{path}");
    }
    wait_until_idle(&service).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn body_streams_in_chunks_and_is_aborted_at_the_deadline() {
    let bench = bench();
    let service = service(&bench).await;
    let (sender, receiver) = tokio::sync::mpsc::channel::<Bytes>(1);
    let chunks = futures::stream::unfold(receiver, |mut receiver| async {
        let chunk = receiver.recv().await?;
        Some((Ok::<_, Infallible>(Frame::data(chunk)), receiver))
    });
    let request = Request::post("/echo").header("host", "h").body(StreamBody::new(chunks)).unwrap();
    let mut body = service.http(request, SECOND).await.unwrap().into_body();
    for chunk in ["one", "two", "three"] {
        sender.send(chunk.into()).await.unwrap();
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), chunk);
    }
    assert_eq!(body.frame().await.unwrap().unwrap_err(), BodyError(CallError::DeadlineExceeded));
    assert!(body.frame().await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn dropping_a_response_stops_its_guest() {
    let bench = bench();
    let service = service(&bench).await;
    let first = futures::stream::iter([Ok::<_, Infallible>(Frame::data(Bytes::from_static(b"begun")))]);
    let body = StreamBody::new(first.chain(futures::stream::pending()));
    let request = Request::post("/echo").header("host", "h").body(body).unwrap();
    let response = service.http(request, 9 * SECOND).await.unwrap();
    assert_eq!(service.outstanding(), 1);
    drop(response);
    wait_until_idle(&service).await;
}

/// Waits until all guests have exited, and asserts that they did so long before their deadline.
async fn wait_until_idle(service: &Service) {
    let start = Instant::now();
    while service.outstanding() > 0 {
        tokio::task::yield_now().await;
    }
    assert!(start.elapsed() < 3 * SECOND, "{:?}", start.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn guest_failure_before_the_response_returns_the_matching_error() {
    let bench = bench();
    let service = service(&bench).await;
    for (path, expected) in [("/refuse", "refused"), ("/trap", "trapped"), ("/spin", "deadline-exceeded")] {
        let start = Instant::now();
        let error = service.http(get(path), SECOND / 2).await.err().unwrap();
        assert_eq!(error.code(), expected, "{path}: {error}");
        assert!(start.elapsed() < 3 * SECOND, "{path}: {:?}", start.elapsed());
    }
    assert_eq!(read(service.http(get("/"), SECOND).await.unwrap()).await.unwrap(), "Ahoy from test.mesh/");
}

#[tokio::test(flavor = "multi_thread")]
async fn complete_response_is_readable_after_its_guest_has_exited() {
    let bench = bench();
    let service = service(&bench).await;
    for then in ["exit0", "exit1", "trap"] {
        for length in ["", "&chunked"] {
            for body in ["whole", "half"] {
                let path = format!("/as-asked?bytes=8&body={body}&then={then}{length}");
                let response = service.http(get(&path), 9 * SECOND).await.unwrap();
                wait_until_idle(&service).await;
                let read = read(response).await;
                assert_eq!(
                    read.as_ref().ok().map(Bytes::len),
                    (body == "whole").then_some(8),
                    "{path}: {read:?}"
                );
            }
        }
    }
}

/// The HTTP server adds its own headers to a response, and would fail if the header map were full.
#[tokio::test(flavor = "multi_thread")]
async fn guest_cannot_fill_the_header_map() {
    // Each header uses more than 64 bytes of the response's header size limit.
    const NAMES_MAX: usize = limit::HEADER_BYTES_MAX / 64;
    let bench = bench();
    let response = service(&bench).await.http(get("/headers"), 5 * SECOND).await.unwrap();
    let (head, body) = response.into_parts();
    let set = String::from_utf8(body.collect().await.unwrap().to_bytes().to_vec()).unwrap();
    assert_eq!(set, head.headers.keys_len().to_string());
    assert!((100..NAMES_MAX).contains(&head.headers.keys_len()), "{set}");
}

fn program(args: &[&str], stdin: &[u8]) -> Program {
    let args = ["run-async"].iter().chain(args).map(|&arg| arg.to_owned()).collect();
    Program { args, env: Vec::new(), stdin: stdin.to_vec().into(), output_max: 1 << 20 }
}

#[tokio::test(flavor = "multi_thread")]
async fn wasi_0_3_program_reads_its_input_and_returns_its_exit_status() {
    let bench = bench();
    let service = bench.serve(&verified("run-async", built_guest("run-async")), LIMITS).await;
    assert!(service.exports().program && !service.exports().http);
    let input = vec![7; 1_000_000];
    let runs = (0..20).map(|n| service.run(program(&[], &input[..n * 50_000]), 5 * SECOND));
    for (n, ended) in futures::future::join_all(runs).await.into_iter().enumerate() {
        let ended = ended.unwrap();
        assert_eq!((ended.status, &ended.stdout[..]), (0, (n * 50_000).to_string().as_bytes()));
    }
    for (args, status) in [(["fail"], 1), (["exit"], 7)] {
        assert_eq!(service.run(program(&args, b""), SECOND).await.unwrap().status, status);
    }
    let endless = service.run(program(&["spin"], b""), Duration::from_millis(300)).await;
    assert!(matches!(endless, Err(CallError::DeadlineExceeded)), "{endless:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn output_written_to_a_stream_is_logged() {
    let bench = bench();
    let (sink, log) = capture_log();
    let component = verified("serve-async", built_guest("serve-async"));
    let service = bench.serve_with(&component, LIMITS, Vec::new(), sink).await;
    read(service.http(get("/print"), SECOND).await.unwrap()).await.unwrap();
    // The last, unterminated line is flushed when the guest exits.
    wait_until_idle(&service).await;
    let log = log.lock().unwrap();
    assert_eq!(log.iter().map(|line| line.text.as_str()).collect::<Vec<_>>(), ["one", "two"]);
}

/// A component whose async `total` calls the async `price` of `shop:prices/lookup` and doubles the result.
const TOTAL: &str = r#"
(component
  (import "shop:prices/lookup@1.2.0" (instance $prices
    (export "price" (func async (param "item" u32) (result u32)))))
  (core func $price (canon lower (func $prices "price")))
  (core module $m
    (import "" "price" (func $price (param i32) (result i32)))
    (func (export "total") (param i32) (result i32) (i32.mul (call $price (local.get 0)) (i32.const 2))))
  (core instance $i (instantiate $m (with "" (instance (export "price" (func $price))))))
  (func (export "total") async (param "item" u32) (result u32) (canon lift (core func $i "total"))))"#;

/// A component whose `price` returns three times the item number.
const PRICE: &str = r#"
(component
  (core module $m
    (func (export "price") (param i32) (result i32) (i32.mul (local.get 0) (i32.const 3))))
  (core instance $i (instantiate $m))
  (func (export "price") async (param "item" u32) (result u32) (canon lift (core func $i "price"))))"#;

/// A link handler that calls another service within the caller's task.
struct Prices(Service);

impl Answer for Prices {
    fn call(&self, function: String, params: Vec<u8>, within: Duration) -> Answered {
        assert_eq!(function, "shop:prices/lookup.price");
        let prices = self.0.clone();
        Box::pin(async move {
            let price = prices.resolve("price").map_err(|e| e.to_string())?;
            prices.call_encoded(price, &params, within).await.map_err(|e| e.to_string())
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn async_function_is_callable_by_name_and_over_a_link() {
    let bench = bench();
    let prices = bench.serve(&wat_component("prices", PRICE), LIMITS).await;
    assert_eq!(prices.call("price", "7", SECOND).await.unwrap(), "21");
    let loaded = bench.runtime.load(&wat_component("total", TOTAL)).await.unwrap();
    let links = [Link { import: "shop:prices/lookup".into(), answer: Arc::new(Prices(prices)) }];
    let surroundings = Surroundings { links: &links, ..Surroundings::default() };
    let service =
        bench.runtime.start_in(&loaded, LIMITS, Vec::new(), Arc::new(|_| {}), surroundings).unwrap();
    assert_eq!(service.call("total", "7", SECOND).await.unwrap(), "42");
}
