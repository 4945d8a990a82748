//! Measures the time from `deploy` to a large component's first response, compared with compiling and copying
//! it alone. Also measures that time on a second node of the same machine, which should not need to compile.
//!
//! Run manually with `cargo bench -p orbweave --bench large_component -- FILE`, where FILE is an HTTP service
//! such as `python-service.wasm` from `components/toolchains/build`; results are in docs/reference/PERFORMANCE.md.
//! Fails if the limit is exceeded or the second node compiled.

#[allow(dead_code, unused_imports, reason = "this bench uses only part of the test support code")]
#[path = "../../tests/mesh/support/mod.rs"]
mod support;

use clap::Parser;
use orbweave_node::api::event::{NodeEvent, NodeEventKind};
use serde::Serialize;
use std::fmt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use support::{Mesh, Node, manifest, secs};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use wasmtime::{Config, Engine};

/// The allocator of a node.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Maximum time to the first response, as a multiple of the time to compile and copy.
const RATIO_MAX: f64 = 1.3;
/// Timeout for the first response.
const RESPONSE_TIMEOUT: Duration = secs(300);

/// Measures the time to a large component's first response on one node, then on a second
#[derive(Parser)]
struct Args {
    /// A component that serves HTTP requests
    component: PathBuf,
    /// Print a final line of JSON
    #[arg(long)]
    json: bool,
}

/// The benchmark's results. Times are in seconds.
#[derive(Serialize)]
struct Outcome {
    bytes: usize,
    /// Time to compile with wasmtime alone, in this process and on all cores.
    compile: f64,
    /// Time to copy the component over a loopback connection.
    copy: f64,
    /// Time from `deploy` to the first response, on a node that had to fetch the component.
    first_node: f64,
    /// Time from a later `deploy` to the first response, on another node of the same machine.
    second_node: f64,
    second_node_compiled: bool,
}

impl Outcome {
    fn ratio(&self) -> f64 {
        self.first_node / (self.compile + self.copy)
    }

    fn passed(&self) -> bool {
        self.ratio() <= RATIO_MAX && !self.second_node_compiled
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    // Cargo passes `--bench` to every bench.
    let args = Args::parse_from(std::env::args().filter(|arg| arg != "--bench"));
    let wasm = match std::fs::read(&args.component) {
        Ok(wasm) => wasm,
        Err(e) => {
            eprintln!("cannot read {}: {e}; use an absolute path", args.component.display());
            return ExitCode::from(2);
        }
    };
    let outcome = measure(&args.component, wasm).await;
    println!("{outcome}");
    if args.json {
        println!("{}", serde_json::to_string(&outcome).expect("plain data"));
    }
    if outcome.passed() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

async fn measure(component: &std::path::Path, wasm: Vec<u8>) -> Outcome {
    let copy = time_loopback_copy(&wasm).await.expect("a connection on loopback").as_secs_f64();
    let compile = time_compile(&wasm).as_secs_f64();
    let mesh = Mesh::start(&[("n1", &["--label=place=one"]), ("n2", &["--label=place=two"])]).await;
    let [one, two] = &mesh.nodes[..] else { unreachable!("two nodes were started") };
    // Newly connected nodes wait a few seconds before they place replicas, so warm up first.
    one.deploy(&manifest("hello", "hello-http", "replicas: each-node\nroute: { host: hello.mesh }\n")).await;
    mesh.wait_for_replicas("hello", 2, &mesh.ids().await, secs(60)).await;
    // Deploy through one node and run the service on the other, which must fetch the component.
    let first_node = time_to_first_response(one, two, "two", component).await.as_secs_f64();
    let second_node = time_to_first_response(one, one, "one", component).await.as_secs_f64();
    let second_node_compiled = !used_compile_cache(&one.events().await, "one");
    Outcome { bytes: wasm.len(), compile, copy, first_node, second_node, second_node_compiled }
}

/// Deploys through `deployer` to the node with the label `place`, and returns the time until `target` first
/// responds.
async fn time_to_first_response(
    deployer: &Node,
    target: &Node,
    place: &str,
    component: &std::path::Path,
) -> Duration {
    let host = format!("{place}.mesh");
    let manifest = format!(
        "apiVersion: orbweave.dev/v1alpha1\nkind: Service\nmetadata:\n  name: {place}\nspec:\n  \
         component: {}\n  version: 1.0.0\n  placement: {{ requires: [place={place}] }}\n  \
         route: {{ host: {host} }}\n",
        component.display()
    );
    let file = deployer.dir.path().join(format!("{place}.yaml"));
    std::fs::write(&file, manifest).expect("the manifest is written");
    let started = Instant::now();
    deployer.run(&["deploy", "-f", file.to_str().expect("a path in UTF-8")]).await.ok();
    target.wait_for_response(&host, RESPONSE_TIMEOUT).await;
    started.elapsed()
}

fn used_compile_cache(events: &[NodeEvent], workload: &str) -> bool {
    let is_for_workload =
        |event: &&NodeEvent| event.workload.as_ref().is_some_and(|name| name.as_str() == workload);
    let mut compiled =
        events.iter().filter(is_for_workload).filter(|event| event.kind == NodeEventKind::Compiled);
    compiled.all(|event| event.text.contains("loaded from the cache"))
}

/// Returns the time that wasmtime alone takes to compile the component, with the same code settings as a
/// node.
fn time_compile(wasm: &[u8]) -> Duration {
    let mut config = Config::new();
    config.concurrency_support(false).epoch_interruption(true);
    let engine = Engine::new(&config).expect("a configuration of wasmtime");
    let started = Instant::now();
    engine.precompile_component(wasm).expect("a component that compiles");
    started.elapsed()
}

async fn time_loopback_copy(bytes: &[u8]) -> std::io::Result<Duration> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut sender = TcpStream::connect(listener.local_addr()?).await?;
    let (mut receiver, _) = listener.accept().await?;
    let started = Instant::now();
    let mut received = Vec::with_capacity(bytes.len());
    let send = async {
        sender.write_all(bytes).await?;
        sender.shutdown().await
    };
    tokio::try_join!(send, receiver.read_to_end(&mut received))?;
    Ok(started.elapsed())
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let megabytes = self.bytes as f64 / 1e6;
        writeln!(f, "{megabytes:.1} MB compiled by wasmtime alone  {:>7.2} s", self.compile)?;
        writeln!(f, "copied over loopback                {:>7.2} s", self.copy)?;
        writeln!(
            f,
            "first response after `deploy`       {:>7.2} s, {:.2} times their sum (limit {RATIO_MAX})",
            self.first_node,
            self.ratio()
        )?;
        let how = if self.second_node_compiled { "COMPILED again" } else { "used the compile cache" };
        write!(f, "first response on a second node     {:>7.2} s, {how}", self.second_node)
    }
}
