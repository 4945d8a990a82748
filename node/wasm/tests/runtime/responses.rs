//! Tests when a response is complete, depending on how the guest exits and whether it writes the body before
//! it sets the response.

use crate::support::{LIMITS, SECOND, bench, capture_log, guest};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body::Body as _;
use http_body_util::{BodyExt, Empty};
use orbweave_wasm::{Body, BodyError, CallError, InstanceLimits, LogLine, LogStream, Service};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::coop;

/// Query suffixes that make a guest return, exit, trap or loop forever after its response.
const EXIT_MODES: [&str; 5] = ["", "&then=exit0", "&then=exit1", "&then=trap", "&then=spin"];

fn request(method: Method, query: &str) -> Request<Empty<Bytes>> {
    let uri = format!("/?{query}");
    Request::builder().method(method).uri(uri).header("host", "test.mesh").body(Empty::new()).unwrap()
}

async fn read(response: Response<Body>) -> Result<Bytes, BodyError> {
    response.into_body().collect().await.map(|body| body.to_bytes())
}

async fn service(limits: InstanceLimits) -> (Service, Arc<Mutex<Vec<LogLine>>>) {
    let (sink, log) = capture_log();
    (bench().serve_with(&guest("answer-as-asked"), limits, Vec::new(), sink).await, log)
}

/// Waits for a host log line that contains `part`, and returns it.
async fn wait_for_host_log(log: &Mutex<Vec<LogLine>>, part: &str) -> String {
    let start = Instant::now();
    loop {
        let line = {
            let log = log.lock().unwrap();
            log.iter().find(|l| l.stream == LogStream::Host && l.text.contains(part)).cloned()
        };
        match line {
            Some(line) => return line.text,
            None => assert!(start.elapsed() < 10 * SECOND, "{part:?} is not in {:?}", log.lock().unwrap()),
        }
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn complete_response_succeeds_however_the_guest_exits() {
    let (service, _) = service(InstanceLimits { call_time: SECOND / 2, ..LIMITS }).await;
    for exit_mode in EXIT_MODES {
        for length in ["bytes=9", "bytes=300000", "bytes=9&chunked", "bytes=300000&chunked", "bytes=0"] {
            let response = service.http(request(Method::GET, &format!("{length}{exit_mode}")), SECOND).await;
            let body = read(response.unwrap()).await.unwrap_or_else(|e| panic!("{length}{exit_mode}: {e}"));
            let expected = length.split(['=', '&']).nth(1).unwrap();
            assert_eq!(body.len().to_string(), expected, "{length}{exit_mode}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_response_is_aborted_and_the_reason_is_logged() {
    let (service, log) = service(InstanceLimits { call_time: SECOND / 2, ..LIMITS }).await;
    for (query, reason) in [
        ("chunked&then=exit1", "exit with status 1"),
        ("chunked&then=trap", "unreachable"),
        ("chunked&then=spin", "deadline"),
        ("chunked", "without outgoing-body.finish"),
        ("then=exit0", "4 bytes short of its content-length"),
        ("then=trap", "unreachable"),
    ] {
        log.lock().unwrap().clear();
        let response = service.http(request(Method::GET, &format!("bytes=8&body=half&{query}")), SECOND);
        let mut body = response.await.unwrap().into_body();
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "xxxx", "{query}");
        let error = body.frame().await.unwrap().unwrap_err().to_string();
        assert!(error.contains(reason), "{query}: {error}");
        assert!(body.frame().await.is_none());
        wait_for_host_log(&log, reason).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bodiless_response_keeps_its_content_length() {
    let (service, log) = service(LIMITS).await;
    for (method, status) in [(Method::HEAD, 200), (Method::GET, 204), (Method::GET, 304)] {
        for body_mode in ["", "&body=always", "&body=first"] {
            let query = format!("status={status}&bytes=200000{body_mode}");
            let response = service.http(request(method.clone(), &query), SECOND).await.unwrap();
            assert_eq!(response.status(), StatusCode::from_u16(status).unwrap());
            assert_eq!(response.headers()["content-length"], "200000", "{method} {query}");
            assert!(response.body().is_end_stream());
            assert_eq!(read(response).await.unwrap(), "", "{method} {query}");
        }
    }
    while service.outstanding() > 0 {
        tokio::task::yield_now().await;
    }
    let failed = log.lock().unwrap().iter().find(|l| l.stream == LogStream::Host).cloned();
    assert_eq!(failed, None, "no guest failed to write its body");
}

#[tokio::test(flavor = "multi_thread")]
async fn body_may_be_written_before_the_response_is_set() {
    let (service, _) = service(LIMITS).await;
    for bytes in [0, 4_096, 8_192, 12_288, 1_000_000, 5_000_000] {
        for length in ["", "&chunked"] {
            let query = format!("body=first&bytes={bytes}{length}");
            let response = service.http(request(Method::GET, &query), 60 * SECOND).await.unwrap();
            assert_eq!(read(response).await.unwrap().len(), bytes, "{query}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_early_body_fails_immediately_with_advice() {
    // Blocking on a full buffer would instead end at the deadline, with a different error.
    let (service, log) = service(InstanceLimits { call_time: 120 * SECOND, ..LIMITS }).await;
    let error = service.http(request(Method::GET, "body=first&bytes=17000000"), 120 * SECOND).await.err();
    let error = error.unwrap().to_string();
    assert!(error.contains("16 MiB") && error.contains("response-outparam.set first"), "{error}");
    wait_for_host_log(&log, "response-outparam.set first").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn response_that_starts_in_time_may_stream_until_the_call_time_limit() {
    const HEAD_TIMEOUT: Duration = Duration::from_millis(300);
    let (service, _) = service(LIMITS).await;
    let events = request(Method::GET, "events=4&every=150");
    let response = service.http_stream(events, HEAD_TIMEOUT).await.unwrap();
    assert_eq!(read(response).await.unwrap(), "data: 1\n\ndata: 2\n\ndata: 3\n\ndata: 4\n\n");

    let (short, _) = self::service(InstanceLimits { call_time: SECOND / 2, ..LIMITS }).await;
    let endless = request(Method::GET, "events=1000&every=100");
    let mut body = short.http_stream(endless, HEAD_TIMEOUT).await.unwrap().into_body();
    let mut chunks = 0;
    let error = loop {
        match body.frame().await.unwrap() {
            Ok(_) => chunks += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(error, BodyError(CallError::DeadlineExceeded));
    assert!(chunks > 1, "{chunks}");
}

#[tokio::test(flavor = "multi_thread")]
async fn response_that_does_not_start_in_time_times_out() {
    let (sink, log) = capture_log();
    let service = bench().serve_with(&guest("sleep-then-answer"), LIMITS, Vec::new(), sink).await;
    let slow = Request::get("/?ms=9000").header("host", "h").body(Empty::<Bytes>::new()).unwrap();
    let start = Instant::now();
    let error = service.http_stream(slow, Duration::from_millis(200)).await.err();
    assert_eq!(error, Some(CallError::DeadlineExceeded));
    assert!(start.elapsed() < 5 * SECOND, "{:?}", start.elapsed());
    wait_for_host_log(&log, "deadline").await;
    while service.outstanding() > 0 {
        tokio::task::yield_now().await;
    }
}

/// Once a task has exhausted its tokio budget, channels return `Pending` even if they have data.
#[tokio::test(flavor = "multi_thread")]
async fn response_is_complete_for_a_reader_with_an_exhausted_coop_budget() {
    let (service, _) = service(LIMITS).await;
    let reader = async move {
        // Repeat, because only a guest that finishes within its first slice exits before the body is read.
        for _ in 0..200 {
            let response = service.http(request(Method::GET, "bytes=9"), 5 * SECOND).await.unwrap();
            while coop::has_budget_remaining() {
                coop::consume_budget().await;
            }
            assert_eq!(read(response).await.unwrap().len(), 9);
        }
    };
    tokio::spawn(reader).await.unwrap();
}
