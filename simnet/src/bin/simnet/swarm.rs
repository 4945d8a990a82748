//! `simnet swarm`: runs many seeds, one run per thread.

use crate::source::{Mode, ScenarioGenerator};
use crate::{shrinking, threads, wall};
use indicatif::{ProgressBar, ProgressStyle};
use orbweave_simnet::run::{Coverage, Recovery};
use orbweave_simnet::{FaultOptions, Report, Run};
use serde::Serialize;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;

/// Maximum number of failing seeds to shrink.
const SHRUNK_MAX: usize = 3;
/// With the default options, each kind of fault must occur in at least one of this many seeds. Not checked
/// for fewer than `COVERAGE_SEEDS_MIN` seeds.
const COVERED_ONE_IN: u64 = 20;
const COVERAGE_SEEDS_MIN: u64 = 100;

/// Parameters of a swarm run.
pub struct Swarm {
    pub seeds: Range<u64>,
    pub jobs: Option<usize>,
    pub json: bool,
    pub shrink: bool,
    pub generator: ScenarioGenerator,
}

/// The last line of `--json`.
#[derive(Serialize)]
struct JsonSummary {
    seeds: u64,
    violations: Vec<SeedViolation>,
    converged: bool,
    unconverged: Vec<Unconverged>,
    fault_coverage: BTreeMap<String, f64>,
    wall_s: f64,
}

#[derive(Serialize)]
struct SeedViolation {
    seed: u64,
    checker: String,
    words: String,
}

#[derive(Serialize, PartialEq, Eq, PartialOrd, Ord)]
struct Unconverged {
    seed: u64,
    why: String,
}

/// Aggregated results of all runs.
#[derive(Default)]
struct SwarmResults {
    violations: Vec<SeedViolation>,
    unconverged: Vec<Unconverged>,
    /// Number of seeds in which each coverage item occurred.
    coverage: BTreeMap<String, u64>,
    converged_ms: Vec<u64>,
    recovery_p99_ms: Vec<u64>,
    /// The longest recovery, and its seed.
    slowest_recovery: Option<(Recovery, u64)>,
    /// The longest time to converge, and its seed.
    slowest_convergence: Option<(Duration, u64)>,
    bytes_per_node_s: Vec<u64>,
    /// For runs with paths: seconds during which surplus replicas were checked, and seconds during which they
    /// were not.
    surplus_check_s: [u64; 2],
}

/// Runs the seeds and returns whether all checks passed in every run.
pub fn run(swarm: &Swarm) -> Result<bool, String> {
    let started_at = wall::now();
    let count = swarm.seeds.end - swarm.seeds.start;
    let bar = ProgressBar::new(count);
    if let Ok(style) = ProgressStyle::with_template("{bar:40} {pos}/{len} seeds, {eta} left {msg}") {
        bar.set_style(style);
    }
    let results = Mutex::new(SwarmResults::default());
    threads::for_each_parallel(swarm.jobs, swarm.seeds.clone(), |seed| {
        let report = wall::execute_measured(Run::of_scenario(swarm.generator.generate(seed), seed));
        if let Some(failure) = report.failure() {
            bar.suspend(|| eprintln!("seed {seed}: {failure}: {}", format_failure(&report)));
        }
        if let Ok(mut results) = results.lock() {
            results.add(&report);
        }
        bar.inc(1);
    });
    bar.finish_and_clear();
    let mut results = results.into_inner().map_err(|_| "a thread of the swarm panicked".to_owned())?;
    results.violations.sort_by_key(|violation| violation.seed);
    results.unconverged.sort();
    let ScenarioGenerator { options, mode } = &swarm.generator;
    let usual = FaultOptions { faults_s: options.faults.faults_s, ..FaultOptions::default() };
    let rare = if count >= COVERAGE_SEEDS_MIN && options.faults == usual && *mode == Mode::General {
        results.undercovered_items(count)
    } else {
        Vec::new()
    };
    for item in &rare {
        eprintln!(
            "{item} occurs in fewer than one in {COVERED_ONE_IN} seeds: the generated scenarios do not \
             cover it"
        );
    }
    let passed = results.violations.is_empty() && results.unconverged.is_empty() && rare.is_empty();
    if swarm.shrink {
        let mut failing: Vec<u64> = results.violations.iter().map(|violation| violation.seed).collect();
        failing.extend(results.unconverged.iter().map(|run| run.seed));
        failing.sort_unstable();
        failing.dedup();
        for seed in failing.into_iter().take(SHRUNK_MAX) {
            shrinking::run(seed, &swarm.generator)?;
        }
    }
    let wall_s = wall::seconds_since(started_at);
    if swarm.json {
        let share = |(item, seeds): (&String, &u64)| {
            (item.clone(), (*seeds as f64 / count as f64 * 1_000.0).round() / 1_000.0)
        };
        let line = JsonSummary {
            seeds: count,
            violations: results.violations,
            converged: results.unconverged.is_empty(),
            unconverged: results.unconverged,
            fault_coverage: results.coverage.iter().map(share).collect(),
            wall_s: (wall_s * 10.0).round() / 10.0,
        };
        println!("{}", serde_json::to_string(&line).map_err(|e| e.to_string())?);
    } else {
        results.print(count, wall_s);
    }
    Ok(passed)
}

fn format_failure(report: &Report) -> String {
    match (report.violations.first(), &report.unconverged) {
        (Some(first), _) => format!("{first} ({} in total)", report.violations.len()),
        (None, Some(why)) => why.clone(),
        (None, None) => String::new(),
    }
}

impl SwarmResults {
    fn add(&mut self, report: &Report) {
        let seed = report.seed;
        for violation in &report.violations {
            let checker = violation.checker.to_owned();
            self.violations.push(SeedViolation { seed, checker, words: violation.to_string() });
        }
        self.unconverged.extend(report.unconverged.clone().map(|why| Unconverged { seed, why }));
        for item in report.coverage.0.keys() {
            *self.coverage.entry(item.clone()).or_default() += 1;
        }
        // Also list items that never occurred.
        for item in Coverage::wanted().0.into_keys() {
            self.coverage.entry(item).or_default();
        }
        self.converged_ms.extend(report.converged_after.map(|took| took.as_millis() as u64));
        self.slowest_convergence =
            self.slowest_convergence.max(report.converged_after.map(|took| (took, seed)));
        self.recovery_p99_ms.extend(report.recovery_ms.p99);
        let slowest = report.recoveries.iter().max().cloned().map(|recovery| (recovery, seed));
        self.slowest_recovery = self.slowest_recovery.take().max(slowest);
        for (sum, name) in
            self.surplus_check_s.iter_mut().zip(["paths:seconds-judged", "paths:seconds-settling"])
        {
            *sum += report.coverage.0.get(name).unwrap_or(&0);
        }
        self.bytes_per_node_s.push(report.bytes_per_node_s.land);
    }

    /// Returns the coverage items that occurred in too few of the `count` seeds.
    fn undercovered_items(&self, count: u64) -> Vec<String> {
        let rare = self.coverage.iter().filter(|(_, seeds)| **seeds * COVERED_ONE_IN < count);
        rare.map(|(item, _)| item.clone()).collect()
    }

    fn print(&mut self, count: u64, wall_s: f64) {
        for (item, seeds) in &self.coverage {
            println!("{item:28} in {:5.1} % of the seeds", *seeds as f64 * 100.0 / count as f64);
        }
        let print_quantiles = |item: &str, all: &mut Vec<u64>, unit: &str| {
            all.sort_unstable();
            let at = |percent: usize| all.get(all.len() * percent / 100).or(all.last()).copied().unwrap_or(0);
            println!("{item}: {} {unit} (median), {} (p99), {} (max)", at(50), at(99), at(100));
        };
        print_quantiles("time to converge after healing", &mut self.converged_ms, "ms");
        if let Some((_, seed)) = self.slowest_convergence {
            println!("the slowest to converge: seed {seed}");
        }
        print_quantiles("p99 recovery time per seed", &mut self.recovery_p99_ms, "ms");
        if let Some((Recovery { ms, slot, at_ms }, seed)) = &self.slowest_recovery {
            println!("the slowest recovery: {slot} in seed {seed}, {ms} ms starting at {at_ms} ms");
        }
        print_quantiles("traffic per node per second", &mut self.bytes_per_node_s, "bytes");
        let [checked, settling] = self.surplus_check_s;
        if checked + settling > 0 {
            println!("the link graph was connected and settled for {checked} of {} s", checked + settling);
        }
        println!(
            "{count} seeds in {wall_s:.1} s: {} violations, {} seeds did not converge; peak memory {} MiB",
            self.violations.len(),
            self.unconverged.len(),
            wall::peak_mib()
        );
    }
}
