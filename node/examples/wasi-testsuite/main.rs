//! Runs the programs of the public WASI test suite (github.com/WebAssembly/wasi-testsuite) the way a node
//! runs jobs, and compares their results with the suite's expectations:
//!
//! ```text
//! cargo run -p orbweave --example wasi-testsuite -- FOLDER [-o json] [--wasmtime PROGRAM]
//! ```
//!
//! `DIR_ENV_VAR` is a checkout of the suite's `prod/testsuite-base` branch, the only one with built programs.
//! Programs that need a network are skipped, because a job has none. If `wasmtime` is on the PATH or
//! specified, it runs the same programs and its results are shown alongside. The command fails if a program
//! passes under `wasmtime` but not under Orbweave or, without `wasmtime`, if any program fails.

mod node_runtime;
mod reference;
mod report;
mod suite;

use clap::{Parser, ValueEnum};
use node_runtime::NodeRuntime;
use reference::Wasmtime;
use report::{Outcome, Report, Row};
use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use suite::{ProgramResult, TestCase};

/// Maximum run time of one program.
const RUN_TIME_MAX: Duration = Duration::from_secs(30);

/// Run the programs of the public WASI test suite and check their results
#[derive(Parser)]
struct Args {
    /// A checkout of the suite's `prod/testsuite-base` branch
    folder: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
    /// The wasmtime executable to compare with [default: the one on the PATH, if any]
    #[arg(long, value_name = "PROGRAM")]
    wasmtime: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Output {
    Table,
    Json,
}

fn main() -> ExitCode {
    // The runtime re-executes this program to compile components.
    if std::env::args().nth(1).as_deref() == Some(orbweave_wasm::COMPILE_ARGUMENT) {
        return orbweave_wasm::compile_child_main();
    }
    let args = Args::parse();
    let runtime = tokio::runtime::Runtime::new().expect("cannot start the async runtime");
    match runtime.block_on(run(&args)) {
        Ok(report) => {
            match args.output {
                Output::Table => print!("{report}"),
                Output::Json => println!("{}", serde_json::to_string_pretty(&report).expect("plain data")),
            }
            if report.is_success() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            eprintln!("wasi-testsuite: {error}");
            ExitCode::from(2)
        }
    }
}

async fn run(args: &Args) -> Result<Report, Box<dyn Error>> {
    let found = suite::read(&args.folder)?;
    let wasmtime = Wasmtime::find(args.wasmtime.as_deref())?;
    let node_runtime = NodeRuntime::new()?;
    let mut rows = Vec::new();
    for case in &found.cases {
        let orbweave_outcome = evaluate(case, node_runtime.run(case).await);
        let wasmtime_outcome = match &wasmtime {
            Some(wasmtime) => Some(evaluate(case, wasmtime.run(case).await)),
            None => None,
        };
        rows.push(Row { name: case.name.clone(), orbweave: orbweave_outcome, wasmtime: wasmtime_outcome });
    }
    Ok(Report {
        wasmtime: wasmtime.map(|wasmtime| wasmtime.version),
        programs: rows,
        left_out: found.skipped,
    })
}

/// Compares a program's result with the expected one.
fn evaluate(case: &TestCase, result: Result<ProgramResult, String>) -> Outcome {
    let why = match result {
        Ok(result) => case.expected.find_mismatch(&result),
        Err(why) => Some(why),
    };
    Outcome { passed: why.is_none(), why }
}
