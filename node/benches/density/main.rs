//! Density benchmark: deploys many services on one node, and measures the cost of each hundred, the memory of an idle
//! service, a restart, and the first request after a service has released its code.
//!
//! Run manually with `cargo bench -p orbweave --bench density [-- SERVICES]`.

#[allow(dead_code, reason = "likewise")]
#[path = "../support/process.rs"]
mod process;
#[allow(dead_code, unused_imports, reason = "this benchmark uses only part of the test support code")]
#[path = "../../tests/mesh/support/mod.rs"]
mod support;

use orbweave_node::api::types::WorkloadView;
use process::{anonymous_bytes, cpu_time};
use std::ops::Range;
use std::time::{Duration, Instant};
use support::{Mesh, Node, component_path, http_request, secs};
use tokio::time::sleep;

const SERVICES_PER_APPLICATION: usize = 50;
/// Time after which idle services release their code.
const IDLE_TIME: Duration = secs(20);

/// Deploys services as one application, and waits until the last one responds.
async fn deploy(node: &Node, numbers: Range<usize>) {
    let service = |number| {
        let settings = serde_json::json!({
            "component": component_path("hello-http"),
            "version": "1.0.0",
            "resources": { "cpu": "1m", "memory": "2Mi" },
            "route": { "host": format!("s{number}.mesh") },
        });
        (format!("s{number}"), settings)
    };
    let manifest = serde_json::json!({
        "apiVersion": "orbweave.dev/v1alpha1",
        "kind": "Application",
        "metadata": { "name": format!("a{}", numbers.start) },
        "spec": { "components": numbers.clone().map(service).collect::<serde_json::Map<_, _>>() },
    });
    let file = node.dir.path().join("application.yaml");
    std::fs::write(&file, manifest.to_string()).expect("the manifest is written");
    node.run(&["deploy", "-f", file.to_str().expect("a path in UTF-8")]).await.ok();
    node.wait_for_response(&format!("s{}.mesh", numbers.end - 1), secs(120)).await;
}

async fn wait_until_all_run(node: &Node) {
    while node.get::<Vec<WorkloadView>>("/v1/workloads").await.iter().any(|workload| workload.running == 0) {
        sleep(secs(2)).await;
    }
}

async fn time_request(node: &Node, number: usize) -> Duration {
    let started = Instant::now();
    let response = http_request(node.ingress(), &format!("s{number}.mesh"), "/", "").await;
    assert!(response.is_ok_and(|response| response.status.is_success()), "s{number} responds");
    started.elapsed()
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let count = std::env::args()
        .skip(1)
        .find_map(|text| text.parse().ok())
        .unwrap_or(10_000_usize)
        .next_multiple_of(100);
    let reclaim = format!("--reclaim-after={}s", IDLE_TIME.as_secs());
    let mut mesh =
        Mesh::start(&[("n1", &["--instances=65536", "--cpu=100", "--memory=200Gi", &reclaim])]).await;
    let node = &mut mesh.nodes[0];
    // The first service compiles the component.
    deploy(node, count..count + 1).await;
    let (empty_bytes, mut costs) = (anonymous_bytes(node.pid()), Vec::new());
    for first in (0..count).step_by(100) {
        let before = cpu_time(node.pid());
        for start in (first..first + 100).step_by(SERVICES_PER_APPLICATION) {
            deploy(node, start..start + SERVICES_PER_APPLICATION).await;
        }
        let cost = cpu_time(node.pid()) - before;
        if first % 1_000 == 0 || first + 100 == count {
            println!("services {first} to {}: {cost:.2?} of CPU", first + 99);
        }
        costs.push(cost);
    }
    println!(
        "the last hundred cost {:.2} times the first",
        costs[costs.len() - 1].div_duration_f64(costs[0])
    );

    sleep(IDLE_TIME * 3 / 2).await;
    let before = cpu_time(node.pid());
    sleep(IDLE_TIME * 3 / 2).await;
    let share = (cpu_time(node.pid()) - before).div_duration_f64(IDLE_TIME * 3 / 2);
    let each_kib = (anonymous_bytes(node.pid()).saturating_sub(empty_bytes) / count as u64) >> 10;
    println!("idle: {each_kib} KiB for each service, and {:.1} % of a core", 100.0 * share);
    let (first, second, other) =
        (time_request(node, 0).await, time_request(node, 0).await, time_request(node, 1).await);
    println!(
        "first request: {first:.1?}; second: {second:.1?}; first to another service with that code: {other:.1?}"
    );

    node.kill();
    let started = Instant::now();
    node.up().await;
    wait_until_all_run(node).await;
    for number in (0..count).step_by(count / 100) {
        node.wait_for_response(&format!("s{number}.mesh"), secs(300)).await;
    }
    println!("restart until all run: {:.1?}", started.elapsed());
}
