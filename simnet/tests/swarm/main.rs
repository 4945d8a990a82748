//! Tests of random runs, scenario files, and the committed traces of ten seeds.

mod faults;
mod plots;
mod scenarios;

use orbweave_simnet::{FaultOptions, Run, RunOptions, Schedule};
use std::path::PathBuf;

/// The sample of swarm seeds that runs as a test.
const SAMPLE_SEEDS: std::ops::Range<u64> = 100..112;
/// Seeds whose traces are committed.
const PINNED_SEEDS: std::ops::Range<u64> = 0..10;

fn run_options(nodes: u32, faults_s: u64) -> RunOptions {
    RunOptions { nodes, faults: FaultOptions { faults_s, ..FaultOptions::default() } }
}

#[test]
fn sample_of_the_swarm_converges_without_violations() {
    for seed in SAMPLE_SEEDS {
        let report = Run::new(seed, &run_options(10, 300)).execute();
        assert_eq!(report.failure(), None, "seed {seed}: {report:#?}\n{}", report.story);
    }
}

#[test]
fn the_same_seed_gives_the_same_trace_and_another_seed_another() {
    let trace = |seed| Run::new(seed, &run_options(6, 90)).execute().trace;
    let first = trace(7);
    assert_eq!(first, trace(7));
    assert_ne!(first, trace(8));
}

#[test]
fn schedule_gives_the_same_trace_after_a_toml_round_trip() {
    let options = run_options(6, 90);
    let generated = Schedule::draw(9, options.nodes, &options.faults);
    let mut read = Schedule::parse(&generated.to_toml()).expect("a serialized schedule parses");
    read.compact();
    assert_eq!(Run::of(generated, 9).execute().trace, Run::of(read, 9).execute().trace);
}

fn traces() -> String {
    let line = |seed| format!("{seed} {}\n", Run::new(seed, &run_options(8, 120)).execute().trace);
    PINNED_SEEDS.map(line).collect()
}

fn traces_path() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/swarm/traces.txt")
}

/// The committed traces are the same in debug and release builds and on every machine; docs/internals/SIMNET.md
/// explains why. `cargo test -p orbweave-simnet --test swarm traces` runs this test in debug mode, which
/// takes a few minutes.
///
/// Any change in node behaviour changes the traces. Regenerate them with `cargo test -p
/// orbweave-simnet --test swarm -- --ignored write_traces`.
#[test]
fn ten_seeds_give_the_traces_that_are_committed() {
    let committed = std::fs::read_to_string(traces_path()).expect("tests/swarm/traces.txt");
    assert_eq!(traces(), committed, "if the change in node behaviour is intended, regenerate the traces");
}

#[test]
#[ignore = "regenerates the expected traces"]
fn write_traces() {
    std::fs::write(traces_path(), traces()).expect("tests/swarm/traces.txt");
}
