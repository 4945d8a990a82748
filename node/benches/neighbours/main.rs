//! Noisy-neighbour benchmark: measures the latency of paced requests to one service, alternately alone and
//! while other guests on the same node try to exceed their resource limits.
//!
//! Run manually with `cargo bench -p orbweave --bench neighbours`; results are in docs/reference/PERFORMANCE.md.

#[allow(dead_code, unused_imports, reason = "this bench uses only part of the test support code")]
#[path = "../../tests/mesh/support/mod.rs"]
mod support;

use std::net::SocketAddr;
use std::time::Duration;
use support::{Keys, Mesh, Node, compile_bomb, http_request, manifest};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};

const ROUNDS: usize = 5;
const MEASURE_TIME: Duration = Duration::from_secs(6);
/// Delay before each measurement, which lets the previous load finish.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// Interval between requests. 200 requests per second is far below a node's capacity, so that added delays
/// are visible.
const REQUEST_INTERVAL: Duration = Duration::from_millis(5);
const LOOPS: usize = 8;
const ALLOCATING_CALLERS: usize = 2;
/// Size of the compile bomb, which would take minutes to compile and is stopped after one minute.
const BOMB_BLOCKS: u64 = 100_000;

/// Latencies under one kind of load: the median and 99th percentile of each measurement period, and the total
/// number of failed requests. Results are aggregated by the median over periods, since one disturbance of the
/// machine would dominate a pooled 99th percentile.
#[derive(Default)]
struct LatencyStats {
    p50: Vec<f64>,
    p99: Vec<f64>,
    failed: usize,
}

fn quantile(sorted: &[f64], per_mille: usize) -> f64 {
    sorted.get(sorted.len().saturating_sub(1) * per_mille / 1_000).copied().unwrap_or(f64::NAN)
}

fn median(values: &mut [f64]) -> f64 {
    values.sort_unstable_by(f64::total_cmp);
    quantile(values, 500)
}

/// Sends requests to the measured service at a fixed rate for one period. A slow response does not delay
/// later requests.
async fn measure(to: SocketAddr, stats: &mut LatencyStats) {
    tokio::time::sleep(SETTLE_TIME).await;
    let (mut pace, end) = (interval(REQUEST_INTERVAL), Instant::now() + MEASURE_TIME);
    pace.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let mut requests = JoinSet::new();
    while Instant::now() < end {
        let due = pace.tick().await;
        requests.spawn(async move {
            let succeeded =
                http_request(to, "hello.mesh", "/", "").await.is_ok_and(|response| response.status == 200);
            (succeeded, due.elapsed())
        });
    }
    let responses = requests.join_all().await;
    stats.failed += responses.iter().filter(|(succeeded, _)| !succeeded).count();
    let mut times: Vec<f64> = responses.iter().map(|(_, elapsed)| elapsed.as_secs_f64() * 1e3).collect();
    times.sort_unstable_by(f64::total_cmp);
    stats.p50.push(quantile(&times, 500));
    stats.p99.push(quantile(&times, 990));
}

/// Starts `callers` tasks that each send requests to a guest in a loop.
fn spawn_load(ingress: SocketAddr, host: &'static str, callers: usize) -> JoinSet<()> {
    let mut all = JoinSet::new();
    for _ in 0..callers {
        all.spawn(async move {
            loop {
                let _ = http_request(ingress, host, "/", "").await;
            }
        });
    }
    all
}

async fn deploy_bomb(node: &Node) {
    let keys = Keys::load(node).await;
    let bomb = compile_bomb(BOMB_BLOCKS);
    node.upload(&bomb).await.expect("uploaded");
    let release = keys.statement("bomb", &bomb).sign(&keys.publisher);
    node.submit(keys.record("bomb", &keys.spec(1, release))).await.expect("submitted");
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    node.deploy(&manifest("hello", "hello-http", "route: { host: hello.mesh }\n")).await;
    for guest in ["spin-forever", "allocate-without-end"] {
        let spec = format!(
            "resources: {{ memory: 32Mi }}\nlimits: {{ callTime: 2s, concurrency: {LOOPS} }}\n\
             route: {{ host: {guest}.mesh }}\n"
        );
        node.deploy(&manifest(guest, guest, &spec)).await;
    }
    let ingress = node.ingress();
    let [mut alone, mut loops, mut allocations, mut bomb] = <[LatencyStats; 4]>::default();
    measure(ingress, &mut LatencyStats::default()).await;
    for _ in 0..ROUNDS {
        measure(ingress, &mut alone).await;
        let spinning = spawn_load(ingress, "spin-forever.mesh", LOOPS);
        measure(ingress, &mut loops).await;
        drop(spinning);
        measure(ingress, &mut alone).await;
        let allocating = spawn_load(ingress, "allocate-without-end.mesh", ALLOCATING_CALLERS);
        measure(ingress, &mut allocations).await;
        drop(allocating);
    }
    deploy_bomb(node).await;
    for _ in 0..ROUNDS {
        measure(ingress, &mut bomb).await;
    }
    let base = median(&mut alone.p99);
    println!(
        "latency at {:.0} requests/s: p50 and p99 in ms, and p99 relative to running alone",
        1.0 / REQUEST_INTERVAL.as_secs_f64()
    );
    let rows = [
        ("alone", alone),
        ("beside 8 endless loops", loops),
        ("beside 2 endless allocators", allocations),
        ("beside a compile bomb", bomb),
    ];
    for (what, mut stats) in rows {
        let (p50, p99) = (median(&mut stats.p50), median(&mut stats.p99));
        let failed = stats.failed;
        println!("{what:36} {p50:7.2} {p99:7.2}   {:5.2}x   {failed} failed", p99 / base);
    }
}
