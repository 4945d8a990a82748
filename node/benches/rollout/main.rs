//! Updates 100 replicas on five node processes under load: first to a good version, then to one that never
//! becomes healthy and must be rolled back automatically.
//!
//! Run manually with `cargo bench -p orbweave --bench rollout [-- --json --replicas N]`; results are in
//! docs/reference/PERFORMANCE.md. The benchmark fails if a request fails, if too many replicas are unavailable, or if
//! an update ends in an unexpected state.

mod load;
mod outcome;
#[allow(dead_code, unused_imports, reason = "this benchmark uses only part of the test support code")]
#[path = "../../tests/mesh/support/mod.rs"]
mod support;
mod watch;

use clap::Parser;
use load::Load;
use orbweave_node::api::types::{RolloutState, WorkloadDetails};
use outcome::Outcome;
use std::process::ExitCode;
use std::time::Duration;
use support::{Mesh, Node, manifest, secs};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;
use watch::{Span, WORKLOAD, watch};

const HOST: &str = "hello.mesh";
/// Duration of the baseline measurement before the first update.
const BASELINE_DURATION: Duration = secs(10);
/// Maximum time for a node to learn a route to a replica.
const ROUTE_TIME_MAX: Duration = secs(60);
/// Exit status that shells report for a program stopped by Ctrl-C.
const EXIT_INTERRUPTED: u8 = 130;

/// Update many replicas under load, and count failed requests and unavailable replicas
#[derive(Parser)]
struct Args {
    /// Number of replicas; a tenth of them may be unavailable at the same time
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    replicas: u32,
    /// Also print the result as one line of JSON
    #[arg(long)]
    json: bool,
}

#[tokio::main]
async fn main() -> ExitCode {
    // Cargo passes `--bench` to every benchmark.
    let args = Args::parse_from(std::env::args().filter(|arg| arg != "--bench"));
    let outcome = tokio::select! {
        biased;
        () = interrupted() => {
            eprintln!("interrupted; the nodes were stopped");
            return ExitCode::from(EXIT_INTERRUPTED);
        }
        outcome = measure(args.replicas) => outcome,
    };
    println!("{outcome}");
    if args.json {
        println!("{}", serde_json::to_string(&outcome).expect("plain data"));
    }
    if outcome.faults.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Completes on SIGINT, SIGTERM or SIGHUP.
async fn interrupted() {
    let on = |kind| signal(kind).expect("cannot install a signal handler");
    let (mut interrupt, mut terminate) = (on(SignalKind::interrupt()), on(SignalKind::terminate()));
    let mut hang_up = on(SignalKind::hangup());
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        _ = hang_up.recv() => {}
    }
}

async fn measure(replicas: u32) -> Outcome {
    let mesh = Mesh::start(&[("n1", &[]), ("n2", &[]), ("n3", &[]), ("n4", &[]), ("n5", &[])]).await;
    let node = &mesh.nodes[0];
    let first = deploy(&mesh, replicas, 1, "hello-http").await;
    for node in &mesh.nodes {
        node.wait_for_response(HOST, ROUTE_TIME_MAX).await;
    }
    let holders = node.holders(WORKLOAD).await;
    let per_node: Vec<usize> = holders.chunk_by(|a, b| a == b).map(<[_]>::len).collect();
    eprintln!(
        "{replicas} replicas started in {:.1} s, per node: {per_node:?}",
        first.duration().as_secs_f64()
    );

    let load = Load::start(mesh.nodes.iter().map(Node::ingress).collect());
    let measure_baseline = async || {
        let end = Instant::now() + BASELINE_DURATION;
        watch(node, "requests before the update", |_| Instant::now() >= end).await
    };
    // The first period is a warm-up.
    measure_baseline().await;
    let before = measure_baseline().await;
    let good = deploy(&mesh, replicas, 2, "hello-http").await;
    let bad = deploy(&mesh, replicas, 3, "trap-on-call").await;
    Outcome::new(replicas, unavailable_limit(replicas), &[before, good, bad], &load.stop().await)
}

/// Returns the number of replicas that may be unavailable at the same time.
fn unavailable_limit(replicas: u32) -> u32 {
    replicas.div_ceil(10)
}

/// Deploys `component` as `generation`, and watches until its rollout has completed or been rolled back.
async fn deploy(mesh: &Mesh, replicas: u32, generation: u64, component: &str) -> Span {
    let node = &mesh.nodes[0];
    let spec = format!(
        "replicas: {replicas}\nenv: {{ GREETING: generation-{generation} }}\nhealth: /health\n\
         resources: {{ cpu: 1m, memory: 16Mi }}\nupdate: {{ maxUnavailable: {}, settle: 1s }}\n\
         route: {{ host: {HOST}, idempotent: true }}\n",
        unavailable_limit(replicas)
    );
    let file = mesh.root.path().join("hello.yaml").display().to_string();
    std::fs::write(&file, manifest(WORKLOAD, component, &spec)).expect("the manifest is written");
    let deploying = async { node.run(&["deploy", "-f", &file]).await.ok() };
    let is_done = |described: &WorkloadDetails| {
        let in_progress = described.rollout.as_ref().is_some_and(|r| r.state == RolloutState::Progressing);
        described.workload.generation == generation && described.workload.running == replicas && !in_progress
    };
    let description = format!("the end of the rollout of generation {generation}");
    // Watch concurrently with the command, because the rollout starts before the command exits.
    let (_, span) = tokio::join!(deploying, watch(node, &description, is_done));
    span
}
