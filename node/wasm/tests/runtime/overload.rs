//! Tests services that get more calls than they can handle.

use crate::support::{ECHO, LIMITS, SECOND, bench, guest, wat_component};
use bytes::Bytes;
use futures::future::join_all;
use http::{Request, StatusCode};
use http_body_util::Empty;
use orbweave_wasm::{CallError, InstanceLimits, Service};
use std::time::{Duration, Instant};

fn request(path: &str) -> Request<()> {
    Request::get(path).header("host", "test.mesh").body(()).unwrap()
}

async fn get(service: &Service, path: &str, timeout: Duration) -> Result<StatusCode, CallError> {
    let response = service.http(request(path).map(|()| Empty::<Bytes>::new()), timeout).await;
    response.map(|response| response.status())
}

/// Asserts that some calls of a burst succeeded, some were refused, and hardly any was started in vain.
fn assert_shed<T>(results: &[Result<T, CallError>]) {
    let served = results.iter().filter(|result| result.is_ok()).count();
    let refused = results.iter().filter(|result| matches!(result, Err(CallError::NoCapacity))).count();
    let late = results.len() - served - refused;
    assert!(
        served >= 4 && refused > 0 && late <= served / 4,
        "{served} served, {refused} refused, {late} late"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_that_could_not_finish_are_refused_without_waiting() {
    let bench = bench();
    let service = bench.serve(&guest("sleep-then-answer"), InstanceLimits { concurrent: 8, ..LIMITS }).await;
    join_all((0..8).map(|_| get(&service, "/?ms=500", 10 * SECOND))).await;
    let mut burst: Vec<_> = (0..200).map(|_| Box::pin(get(&service, "/?ms=500", 3 * SECOND))).collect();
    for (index, call) in burst.iter_mut().enumerate() {
        let polled = futures::poll!(call);
        // Only 48 calls fit into the timeout.
        assert!(index < 48 || polled == Err(CallError::NoCapacity).into(), "{index}: {polled:?}");
        assert!(index >= 16 || polled.is_pending(), "{index}: {polled:?}");
    }
    assert_eq!(join_all(burst.drain(..16)).await, vec![Ok(StatusCode::OK); 16]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_computes_starts_no_more_calls_than_can_finish() {
    let bench = bench();
    let service =
        bench.serve(&wat_component("echo", ECHO), InstanceLimits { concurrent: 400, ..LIMITS }).await;
    let count = |timeout| service.call("count", "50000000", timeout);
    let start = Instant::now();
    for _ in 0..16 {
        count(10 * SECOND).await.unwrap();
    }
    // If all calls of the burst shared the cores, each would take several times this long.
    let timeout = start.elapsed() * 2;
    let cores = std::thread::available_parallelism().unwrap().get();
    assert_shed(&join_all((0..(200 * cores).min(1_400)).map(|_| count(timeout))).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_health_check_does_not_wait_for_busy_instances_and_still_finds_a_slow_guest() {
    let bench = bench();
    let service = bench.serve(&guest("sleep-then-answer"), InstanceLimits { concurrent: 1, ..LIMITS }).await;
    let mut busy = Box::pin(get(&service, "/?ms=60000", 60 * SECOND));
    assert!(futures::poll!(&mut busy).is_pending());
    assert_eq!(service.check_health(request("/?ms=0"), 5 * SECOND).await, Ok(StatusCode::OK));
    let slow = service.check_health(request("/?ms=60000"), SECOND / 10).await;
    assert_eq!(slow, Err(CallError::DeadlineExceeded));
    let beside = get(&service, "/?ms=0", SECOND / 10).await;
    assert_eq!(beside, Err(CallError::NoCapacity), "a check adds no permit");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_downloads_wait_for_the_nodes_memory_and_leave_a_neighbour_its_own() {
    let bench = bench();
    bench.runtime.limit_memory(100 << 20);
    let component = guest("answer-as-asked");
    let (files, neighbour) = (bench.serve(&component, LIMITS).await, bench.serve(&component, LIMITS).await);
    let download = async |service: &Service, timeout: Duration| {
        service.http(request("/?bytes=20000000").map(|()| Empty::<Bytes>::new()), timeout).await
    };
    let first = download(&files, 10 * SECOND).await.unwrap();
    let unread = join_all((0..12).map(|_| download(&files, 3 * SECOND))).await;
    let refused = unread.iter().filter(|result| matches!(result, Err(CallError::NoCapacity))).count();
    assert_eq!((unread.iter().filter(|result| result.is_ok()).count(), refused), (3, 9));
    assert!(download(&neighbour, 10 * SECOND).await.is_ok());
    drop((first, unread));
    assert!(download(&files, 10 * SECOND).await.is_ok());
}
