//! Benchmarks many short tasks, each with its own input, on five node processes. For comparison, runs the
//! same work with GNU parallel and `wasmtime run` if both are installed.
//!
//! Run manually with `cargo bench -p orbweave --bench jobs [-- --json --tasks N --bytes N]`; results are in
//! docs/reference/PERFORMANCE.md. Fails if an output is wrong.

#[allow(dead_code, unused_imports, reason = "this bench uses only part of the test support code")]
#[path = "../../tests/mesh/support/mod.rs"]
mod support;

use clap::Parser;
use serde::Serialize;
use sha2::{Digest, Sha256};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Instant;
use support::{Mesh, component_path};

/// Runs many short tasks on five nodes, and compares with GNU parallel
#[derive(Parser)]
struct Args {
    /// Number of tasks, each of which hashes its input
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    tasks: u32,
    /// Size of each input, in bytes
    #[arg(long, default_value_t = 64 << 10)]
    bytes: usize,
    /// Print a final line of JSON
    #[arg(long)]
    json: bool,
}

/// The benchmark's results.
#[derive(Serialize)]
struct Outcome {
    tasks: u32,
    bytes: usize,
    /// Tasks per second on the mesh, measured from the command to the last line of its output.
    mesh: f64,
    /// Tasks per second with GNU parallel, or `None` if it or wasmtime is not installed.
    parallel: Option<f64>,
    /// Bytes sent between nodes per task, including inputs and outputs.
    sent_bytes_per_task: f64,
}

/// One input file per task, and the expected output of hashing them all.
struct Inputs {
    files: Vec<PathBuf>,
    hashes: String,
}

impl Inputs {
    fn write(dir: &Path, args: &Args) -> Self {
        let mut inputs = Self { files: Vec::new(), hashes: String::new() };
        for task in 0..args.tasks as usize {
            let bytes: Vec<u8> = (0..args.bytes).map(|i| (i * 31 + task * 7 + i / 251) as u8).collect();
            inputs.hashes += &format!("{}\n", data_encoding::HEXLOWER.encode(&Sha256::digest(&bytes)));
            inputs.files.push(dir.join(format!("input-{task}")));
            std::fs::write(&inputs.files[task], bytes).expect("the input file is written");
        }
        inputs
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    // Cargo passes `--bench` to every bench.
    let args = Args::parse_from(std::env::args().filter(|arg| arg != "--bench"));
    let dir = tempfile::tempdir().expect("a directory for the inputs");
    let inputs = Inputs::write(dir.path(), &args);
    let program = component_path("hash-input");
    let (mesh, sent_bytes_per_task) = run_on_mesh(&program, &inputs, &args).await;
    let parallel = run_with_gnu_parallel(dir.path(), &program, &inputs, &args);
    let outcome = Outcome { tasks: args.tasks, bytes: args.bytes, mesh, parallel, sent_bytes_per_task };
    println!("{:<28}{:>8.0} tasks/s, {:.0} bytes sent per task", "five nodes", mesh, sent_bytes_per_task);
    match parallel {
        Some(rate) => println!("{:<28}{rate:>8.0} tasks/s", "parallel, wasmtime run"),
        None => println!("GNU parallel and wasmtime are not both installed: nothing to compare with"),
    }
    if args.json {
        println!("{}", serde_json::to_string(&outcome).expect("plain data"));
    }
    ExitCode::SUCCESS
}

/// Runs the job on five nodes. Returns tasks per second, and bytes sent per task.
async fn run_on_mesh(program: &Path, inputs: &Inputs, args: &Args) -> (f64, f64) {
    let mesh = Mesh::start(&[("n1", &[]), ("n2", &[]), ("n3", &[]), ("n4", &[]), ("n5", &[])]).await;
    let before = total_sent_bytes(&mesh).await;
    let started = Instant::now();
    let paths = [program].into_iter().chain(inputs.files.iter().map(PathBuf::as_path));
    let paths: Vec<&str> = paths.map(|path| path.to_str().expect("a path in UTF-8")).collect();
    let cli_args = [&["job", "run", paths[0], "--input"], &paths[1..]].concat();
    let out = mesh.nodes[0].run(&cli_args).await.ok();
    let rate = f64::from(args.tasks) / started.elapsed().as_secs_f64();
    assert!(out == inputs.hashes, "the job's output differs from the expected hashes");
    (rate, (total_sent_bytes(&mesh).await - before) as f64 / f64::from(args.tasks))
}

/// Returns the total bytes that the nodes have sent to one another.
async fn total_sent_bytes(mesh: &Mesh) -> u64 {
    let mut sent = 0;
    for node in &mesh.nodes {
        let status: orbweave_node::api::types::Status = node.get("/v1/status").await;
        sent += status.counters.get("net.quinnSentBytes").copied().unwrap_or(0);
    }
    sent
}

/// Runs the same work without a mesh, precompiled and with one process per CPU. Returns tasks per second.
fn run_with_gnu_parallel(dir: &Path, program: &Path, inputs: &Inputs, args: &Args) -> Option<f64> {
    let compiled = dir.join("program.cwasm");
    let compile_status =
        Command::new("wasmtime").arg("compile").arg(program).arg("-o").arg(&compiled).status().ok()?;
    let line = format!("wasmtime run --allow-precompiled {} < {{}}", compiled.display());
    let started = Instant::now();
    let mut parallel = Command::new("parallel");
    parallel.args(["--keep-order", &line]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut parallel = parallel.spawn().ok().filter(|_| compile_status.success())?;
    let list: String = inputs.files.iter().map(|file| format!("{}\n", file.display())).collect();
    parallel.stdin.take()?.write_all(list.as_bytes()).ok()?;
    let out = parallel.wait_with_output().ok()?;
    let rate = f64::from(args.tasks) / started.elapsed().as_secs_f64();
    assert!(
        out.stdout == inputs.hashes.as_bytes(),
        "the output of GNU parallel differs from the expected hashes"
    );
    Some(rate)
}
