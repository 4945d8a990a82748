//! Overload benchmark: offers a service multiples of its capacity, and measures its goodput and the failures of
//! a neighbour.
//!
//! Run manually with `cargo bench -p orbweave --bench overload`.

#[allow(dead_code, unused_imports, reason = "this bench uses only part of the test support code")]
#[path = "../../tests/mesh/support/mod.rs"]
mod support;

use std::net::SocketAddr;
use std::time::Duration;
use support::{Mesh, http_request, manifest};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval};

const CONCURRENCY: usize = 8;
const FACTORS: [f64; 3] = [2.0, 5.0, 20.0];
/// The time in which the queue fills. It exceeds the default deadline.
const WARM_UP_TIME: Duration = Duration::from_secs(12);
const MEASURE_TIME: Duration = Duration::from_secs(15);
const NEIGHBOUR_RATE: f64 = 20.0;

/// The host and path of a request.
type Target = (&'static str, &'static str);

async fn succeeds(ingress: SocketAddr, (host, path): Target) -> bool {
    http_request(ingress, host, path, "").await.is_ok_and(|response| response.status.is_success())
}

/// Returns the requests per second of callers that each wait for their response.
async fn measure_capacity(ingress: SocketAddr, target: Target) -> f64 {
    let start = Instant::now();
    let caller = async move || {
        let mut count = 0_u32;
        while start.elapsed() < MEASURE_TIME {
            assert!(succeeds(ingress, target).await, "a request to {target:?} failed without overload");
            count += 1;
        }
        f64::from(count) / start.elapsed().as_secs_f64()
    };
    futures::future::join_all((0..CONCURRENCY).map(|_| caller())).await.into_iter().sum()
}

/// Sends requests at a fixed rate, whatever the responses. Returns the successes per second after the warm-up,
/// and the number of all failures.
async fn offer(ingress: SocketAddr, target: Target, rate: f64) -> (f64, usize) {
    let (mut pace, start) = (interval(Duration::from_secs_f64(1.0 / rate)), Instant::now() + WARM_UP_TIME);
    let mut requests = JoinSet::new();
    while pace.tick().await < start + MEASURE_TIME {
        requests.spawn(async move { succeeds(ingress, target).await.then(Instant::now) });
    }
    let ends = requests.join_all().await;
    let measured = ends.iter().flatten().filter(|end| (start..start + MEASURE_TIME).contains(*end)).count();
    (measured as f64 / MEASURE_TIME.as_secs_f64(), ends.iter().filter(|end| end.is_none()).count())
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    for (name, guest) in
        [("hello", "hello-http"), ("waits", "sleep-then-answer"), ("computes", "answer-as-asked")]
    {
        let spec = format!(
            "resources: {{ memory: 256Mi }}\nlimits: {{ concurrency: {CONCURRENCY} }}\nroute: {{ host: {name}.mesh }}\n"
        );
        node.deploy(&manifest(name, guest, &spec)).await;
    }
    let ingress = node.ingress();
    println!("service        capacity/s  offered  goodput  failures of the neighbour");
    // The second guest fills a buffer that it does not send.
    for target in [("waits.mesh", "/?ms=500"), ("computes.mesh", "/?status=204&bytes=200000000")] {
        let capacity = measure_capacity(ingress, target).await;
        for factor in FACTORS {
            let ((goodput, _), (_, failures)) = tokio::join!(
                offer(ingress, target, factor * capacity),
                offer(ingress, ("hello.mesh", "/"), NEIGHBOUR_RATE)
            );
            println!(
                "{:14} {capacity:10.1} {factor:7}x {:7.0}% {failures:4}",
                target.0,
                100.0 * goodput / capacity
            );
        }
    }
}
