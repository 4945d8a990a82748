//! Tests guests that exceed their limits, and their effect on other services.

use crate::support::{ECHO, LIMITS, SECOND, bench, wat_component};
use orbweave_wasm::{CallError, InstanceLimits, Service};
use std::time::{Duration, Instant};

const SHORT: Duration = Duration::from_millis(200);

#[tokio::test(flavor = "multi_thread")]
async fn an_endless_loop_is_stopped_at_the_callers_deadline() {
    let bench = bench();
    let service = bench.serve(&wat_component("echo", ECHO), LIMITS).await;
    let start = Instant::now();
    assert_eq!(service.call("spin", "", SHORT).await, Err(CallError::DeadlineExceeded));
    assert!(start.elapsed() >= SHORT && start.elapsed() < 10 * SHORT, "{:?}", start.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_endless_loop_is_stopped_at_the_services_own_limit() {
    let bench = bench();
    let limits = InstanceLimits { call_time: SHORT, ..LIMITS };
    let service = bench.serve(&wat_component("echo", ECHO), limits).await;
    assert_eq!(service.call("spin", "", 60 * SECOND).await, Err(CallError::DeadlineExceeded));
}

#[tokio::test(flavor = "multi_thread")]
async fn unbounded_allocation_is_stopped_at_the_memory_limit() {
    let bench = bench();
    let service = bench.serve(&wat_component("echo", ECHO), LIMITS).await;
    let error = service.call("gobble", "", 5 * SECOND).await.unwrap_err();
    assert_eq!(error, CallError::OutOfMemory { limit_bytes: 64 << 20 });
    assert_eq!(service.call("add", "1, 1", SECOND).await.unwrap(), "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn call_without_a_permit_by_its_deadline_is_refused() {
    let bench = bench();
    let limits = InstanceLimits { concurrent: 1, ..LIMITS };
    let service = bench.serve(&wat_component("echo", ECHO), limits).await;
    let busy = tokio::spawn({
        let service = service.clone();
        async move { service.call("spin", "", SECOND).await }
    });
    // These calls succeed until the spinning call has acquired the only permit.
    let refused = loop {
        match service.call("add", "1, 1", SHORT).await {
            Ok(_) => assert!(!busy.is_finished(), "no call was refused while the spinning call ran"),
            Err(error) => break error,
        }
    };
    assert_eq!(refused, CallError::NoCapacity);
    // A call that waits long enough gets the permit.
    assert_eq!(service.call("add", "1, 1", 5 * SECOND).await.unwrap(), "2");
    assert_eq!(busy.await.unwrap(), Err(CallError::DeadlineExceeded));
    wait_until_idle(&service).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_service_aborts_its_calls_and_accepts_no_more() {
    let bench = bench();
    let limits = InstanceLimits { concurrent: 1, ..LIMITS };
    let service = bench.serve(&wat_component("echo", ECHO), limits).await;
    let busy = tokio::spawn({
        let service = service.clone();
        async move { service.call("spin", "", 60 * SECOND).await }
    });
    // Wait until the spinning call holds the only permit.
    while service.call("add", "1, 1", SHORT).await.is_ok() {}
    service.end();
    let ended = busy.await.unwrap().unwrap_err();
    assert_eq!(ended, CallError::Trapped("its replica was ended".into()));
    assert!(ended.ended_by_host() && !CallError::Trapped("unreachable".into()).ended_by_host());
    assert_eq!(service.call("add", "1, 1", SECOND).await, Err(CallError::NoCapacity));
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_calls_do_not_leak_permits() {
    let bench = bench();
    let limits = InstanceLimits { concurrent: 2, ..LIMITS };
    let service = bench.serve(&wat_component("echo", ECHO), limits).await;
    for _ in 0..20 {
        for wait in [Duration::from_micros(100), Duration::from_millis(5)] {
            let calls = (0..4).map(|_| service.call("spin", "", 60 * SECOND));
            let _ = tokio::time::timeout(wait, futures::future::join_all(calls)).await;
        }
    }
    assert_eq!(service.call("add", "1, 1", SECOND).await.unwrap(), "2");
    wait_until_idle(&service).await;
}

/// Waits until no call is outstanding. A loop that is cancelled during its time slice stops at the end of the
/// slice.
async fn wait_until_idle(service: &Service) {
    while service.outstanding() > 0 {
        tokio::task::yield_now().await;
    }
}

async fn measure_p99(neighbour: &Service, calls: usize) -> Duration {
    let mut times = Vec::with_capacity(calls);
    for _ in 0..calls {
        let start = Instant::now();
        assert_eq!(neighbour.call("add", "1, 1", SECOND).await.unwrap(), "2");
        times.push(start.elapsed());
        tokio::time::sleep(Duration::from_micros(500)).await;
    }
    times.sort();
    times[calls * 99 / 100]
}

#[tokio::test(flavor = "multi_thread")]
async fn other_services_stay_responsive_next_to_endless_loops() {
    let bench = bench();
    let neighbour = bench.serve(&wat_component("echo", ECHO), LIMITS).await;
    let noisy = bench.serve(&wat_component("noisy", ECHO), InstanceLimits { concurrent: 8, ..LIMITS }).await;
    let baseline = measure_p99(&neighbour, 1_000).await;
    let loops = tokio::spawn(async move {
        let calls = (0..8).map(|_| noisy.call("spin", "", 4 * SECOND));
        futures::future::join_all(calls).await
    });
    let contended = measure_p99(&neighbour, 1_000).await;
    for ended in loops.await.unwrap() {
        assert_eq!(ended, Err(CallError::DeadlineExceeded));
    }
    // The limit is loose because other tests run concurrently. See docs/reference/PERFORMANCE.md for measurements.
    println!("p99 alone {baseline:?}, with eight endless loops {contended:?}");
    assert!(contended < Duration::from_millis(50), "{contended:?}");
}
