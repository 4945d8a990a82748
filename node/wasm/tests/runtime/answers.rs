//! When a response is whole, and when it is not: how its guest ends, and in what order it
//! writes and hands over.

use crate::support::{LIMITS, SECOND, bench, guest, lines};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body::Body as _;
use http_body_util::{BodyExt, Empty};
use orbweave_wasm::{Body, BodyError, CallError, InstanceLimits, LogLine, LogStream, Service};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::coop;

/// Guests that end by a signal of their own, or do not end at all.
const ENDINGS: [&str; 5] = ["", "&then=exit0", "&then=exit1", "&then=trap", "&then=spin"];

fn request(method: Method, query: &str) -> Request<Empty<Bytes>> {
    let uri = format!("/?{query}");
    Request::builder().method(method).uri(uri).header("host", "test.mesh").body(Empty::new()).unwrap()
}

async fn read(response: Response<Body>) -> Result<Bytes, BodyError> {
    response.into_body().collect().await.map(|body| body.to_bytes())
}

async fn service(limits: InstanceLimits) -> (Service, Arc<Mutex<Vec<LogLine>>>) {
    let (sink, kept) = lines();
    (bench().serve_with(&guest("answer-as-asked"), limits, Vec::new(), sink).await, kept)
}

/// What the host says in a service's log, once it has said so much.
async fn said(kept: &Mutex<Vec<LogLine>>, part: &str) -> String {
    let begun = Instant::now();
    loop {
        let line = {
            let kept = kept.lock().unwrap();
            kept.iter().find(|l| l.stream == LogStream::Host && l.text.contains(part)).cloned()
        };
        match line {
            Some(line) => return line.text,
            None => assert!(begun.elapsed() < 10 * SECOND, "{part:?} is not in {:?}", kept.lock().unwrap()),
        }
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_that_is_whole_stands_however_its_guest_ends() {
    let (service, _) = service(InstanceLimits { call_time: SECOND / 2, ..LIMITS }).await;
    for ending in ENDINGS {
        for length in ["bytes=9", "bytes=300000", "bytes=9&chunked", "bytes=300000&chunked", "bytes=0"] {
            let response = service.http(request(Method::GET, &format!("{length}{ending}")), SECOND).await;
            let body = read(response.unwrap()).await.unwrap_or_else(|e| panic!("{length}{ending}: {e}"));
            let expected = length.split(['=', '&']).nth(1).unwrap();
            assert_eq!(body.len().to_string(), expected, "{length}{ending}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_that_is_not_finished_breaks_off_and_the_log_says_why() {
    let (service, kept) = service(InstanceLimits { call_time: SECOND / 2, ..LIMITS }).await;
    for (query, why) in [
        ("chunked&then=exit1", "exit with status 1"),
        ("chunked&then=trap", "unreachable"),
        ("chunked&then=spin", "deadline"),
        ("chunked", "without outgoing-body.finish"),
        ("then=exit0", "4 bytes short of its content-length"),
        ("then=trap", "unreachable"),
    ] {
        kept.lock().unwrap().clear();
        let response = service.http(request(Method::GET, &format!("bytes=8&body=half&{query}")), SECOND);
        let mut body = response.await.unwrap().into_body();
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "xxxx", "{query}");
        let broken = body.frame().await.unwrap().unwrap_err().to_string();
        assert!(broken.contains(why), "{query}: {broken}");
        assert!(body.frame().await.is_none());
        said(&kept, why).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_answer_without_a_body_keeps_the_length_that_it_would_have() {
    let (service, kept) = service(LIMITS).await;
    for (method, status) in [(Method::HEAD, 200), (Method::GET, 204), (Method::GET, 304)] {
        for manner in ["", "&body=always", "&body=first"] {
            let query = format!("status={status}&bytes=200000{manner}");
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
    let failed = kept.lock().unwrap().iter().find(|l| l.stream == LogStream::Host).cloned();
    assert_eq!(failed, None, "each guest wrote what it wanted");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_may_be_written_before_its_response_is_handed_over() {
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
async fn a_body_that_is_too_long_to_wait_for_its_response_fails_at_once_and_says_what_to_change() {
    // Waiting for room would end at the deadline, with other words.
    let (service, kept) = service(InstanceLimits { call_time: 120 * SECOND, ..LIMITS }).await;
    let error = service.http(request(Method::GET, "body=first&bytes=17000000"), 120 * SECOND).await.err();
    let error = error.unwrap().to_string();
    assert!(error.contains("16 MiB") && error.contains("response-outparam.set first"), "{error}");
    said(&kept, "response-outparam.set first").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_that_began_in_time_may_go_on_for_as_long_as_a_call() {
    const BEGINS_WITHIN: Duration = Duration::from_millis(300);
    let (service, _) = service(LIMITS).await;
    let events = request(Method::GET, "events=4&every=150");
    let response = service.http_stream(events, BEGINS_WITHIN).await.unwrap();
    assert_eq!(read(response).await.unwrap(), "data: 1\n\ndata: 2\n\ndata: 3\n\ndata: 4\n\n");

    let (short, _) = self::service(InstanceLimits { call_time: SECOND / 2, ..LIMITS }).await;
    let endless = request(Method::GET, "events=1000&every=100");
    let mut body = short.http_stream(endless, BEGINS_WITHIN).await.unwrap().into_body();
    let mut pieces = 0;
    let broken = loop {
        match body.frame().await.unwrap() {
            Ok(_) => pieces += 1,
            Err(broken) => break broken,
        }
    };
    assert_eq!(broken, BodyError(CallError::DeadlineExceeded));
    assert!(pieces > 1, "{pieces}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_that_does_not_begin_in_time_is_not_waited_for() {
    let (sink, kept) = lines();
    let service = bench().serve_with(&guest("sleep-then-answer"), LIMITS, Vec::new(), sink).await;
    let slow = Request::get("/?ms=9000").header("host", "h").body(Empty::<Bytes>::new()).unwrap();
    let begun = Instant::now();
    let error = service.http_stream(slow, Duration::from_millis(200)).await.err();
    assert_eq!(error, Some(CallError::DeadlineExceeded));
    assert!(begun.elapsed() < 5 * SECOND, "{:?}", begun.elapsed());
    said(&kept, "deadline").await;
    while service.outstanding() > 0 {
        tokio::task::yield_now().await;
    }
}

/// tokio makes a task that has done much yield, by channels that say "not yet" although they have something.
#[tokio::test(flavor = "multi_thread")]
async fn a_response_is_whole_for_a_reader_that_has_used_up_its_turn() {
    let (service, _) = service(LIMITS).await;
    let reader = async move {
        // Only a guest that ends within its first slice is gone before anybody reads.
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
