//! `simnet swarm`: runs many seeds, one run per thread.

use crate::generator::{ScenarioGenerator, ScenarioKind};
use crate::{shrinking, threads, wall_clock};
use indicatif::{ProgressBar, ProgressStyle};
use orbweave_core::interface::Input;
use orbweave_model::Branch;
use orbweave_simnet::run::{Coverage, Recovery};
use orbweave_simnet::{FaultOptions, Report, Run};
use serde::Serialize;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;
use strum::VariantNames;

/// Maximum number of failing seeds to shrink.
const SHRUNK_SEEDS_MAX: usize = 3;
/// Minimum fault coverage of a swarm run with default options: each kind of fault must occur in at least one
/// in this many seeds. Coverage is not checked for fewer than `COVERAGE_SEEDS_MIN` seeds.
const REQUIRED_COVERAGE_ONE_IN_N_SEEDS: u64 = 20;
const COVERAGE_SEEDS_MIN: u64 = 100;

/// Parameters of `simnet swarm`, which runs many seeds with randomly generated faults.
pub struct SwarmOptions {
    pub seeds: Range<u64>,
    pub thread_count: Option<usize>,
    pub print_json: bool,
    pub shrink_failures: bool,
    pub generator: ScenarioGenerator,
}

/// The summary that `simnet swarm --json` prints as its last line.
#[derive(Serialize)]
struct JsonSummary {
    seeds: u64,
    violations: Vec<SeedViolation>,
    converged: bool,
    unconverged: Vec<UnconvergedSeed>,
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
struct UnconvergedSeed {
    seed: u64,
    why: String,
}

/// Aggregated results of all runs.
#[derive(Default)]
struct SwarmResults {
    violations: Vec<SeedViolation>,
    unconverged_seeds: Vec<UnconvergedSeed>,
    /// For each coverage item (such as a kind of fault), the number of seeds in which it occurred.
    seed_count_by_coverage_item: BTreeMap<String, u64>,
    convergence_times_ms: Vec<u64>,
    recovery_p99_ms: Vec<u64>,
    /// The longest recovery, and its seed.
    slowest_recovery_with_seed: Option<(Recovery, u64)>,
    /// The longest time to converge, and its seed.
    slowest_convergence_with_seed: Option<(Duration, u64)>,
    bytes_per_node_per_second: Vec<u64>,
    /// Total seconds for which the check for surplus replicas was active (first element) and inactive (second
    /// element). Only runs that simulate network paths contribute.
    replica_check_active_and_inactive_seconds: [u64; 2],
}

/// Runs the seeds and returns whether all checks passed in every run.
pub fn run(swarm: &SwarmOptions) -> Result<bool, String> {
    let started_at = wall_clock::now();
    let count = swarm.seeds.end - swarm.seeds.start;
    let bar = ProgressBar::new(count);
    if let Ok(style) = ProgressStyle::with_template("{bar:40} {pos}/{len} seeds, {eta} left {msg}") {
        bar.set_style(style);
    }
    let results = Mutex::new(SwarmResults::default());
    threads::for_each_parallel(swarm.thread_count, swarm.seeds.clone(), |seed| {
        let report =
            wall_clock::execute_with_resource_usage(Run::from_scenario(swarm.generator.generate(seed), seed));
        if let Some(failure) = report.failure() {
            bar.suspend(|| eprintln!("seed {seed}: {failure}: {}", format_failure(&report)));
        }
        if let Ok(mut results) = results.lock() {
            results.add_report(&report);
        }
        bar.inc(1);
    });
    bar.finish_and_clear();
    let mut results = results.into_inner().map_err(|_| "a thread of the swarm panicked".to_owned())?;
    results.violations.sort_by_key(|violation| violation.seed);
    results.unconverged_seeds.sort();
    let ScenarioGenerator { options, kind: mode } = &swarm.generator;
    let usual = FaultOptions { faults_s: options.faults.faults_s, ..FaultOptions::default() };
    let rare = if count >= COVERAGE_SEEDS_MIN && options.faults == usual && *mode == ScenarioKind::General {
        results.items_below_min_coverage(count)
    } else {
        Vec::new()
    };
    for item in &rare {
        eprintln!(
            "{item} occurs in fewer than one in {REQUIRED_COVERAGE_ONE_IN_N_SEEDS} seeds: the generated scenarios do not \
             cover it"
        );
    }
    let passed = results.violations.is_empty() && results.unconverged_seeds.is_empty() && rare.is_empty();
    let mut failing: Vec<u64> = results.violations.iter().map(|violation| violation.seed).collect();
    failing.extend(results.unconverged_seeds.iter().map(|run| run.seed));
    failing.sort_unstable();
    failing.dedup();
    if swarm.shrink_failures {
        for &seed in failing.iter().take(SHRUNK_SEEDS_MAX) {
            shrinking::run(seed, swarm.generator.generate(seed))?;
        }
    }
    let wall_s = wall_clock::seconds_since(started_at);
    if swarm.print_json {
        let share = |(item, seeds): (&String, &u64)| {
            (item.clone(), (*seeds as f64 / count as f64 * 1_000.0).round() / 1_000.0)
        };
        let line = JsonSummary {
            seeds: count,
            violations: results.violations,
            converged: results.unconverged_seeds.is_empty(),
            unconverged: results.unconverged_seeds,
            fault_coverage: results.seed_count_by_coverage_item.iter().map(share).collect(),
            wall_s: (wall_s * 10.0).round() / 10.0,
        };
        println!("{}", serde_json::to_string(&line).map_err(|e| e.to_string())?);
    } else {
        results.print_summary(count, wall_s);
        if let Some(first) = failing.first() {
            eprintln!(
                "failing seeds: {failing:?}; reduce one with `simnet shrink --seed {first}` and the same flags"
            );
        }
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
    fn add_report(&mut self, report: &Report) {
        let seed = report.seed;
        for violation in &report.violations {
            let checker = violation.checker.to_owned();
            self.violations.push(SeedViolation { seed, checker, words: violation.to_string() });
        }
        self.unconverged_seeds.extend(report.unconverged.clone().map(|why| UnconvergedSeed { seed, why }));
        for item in report.coverage.0.keys() {
            *self.seed_count_by_coverage_item.entry(item.clone()).or_default() += 1;
        }
        // Also list items that never occurred.
        let branches = Branch::ALL.iter().filter(|_| Branch::ARE_COUNTED);
        for item in
            Coverage::wanted().0.into_keys().chain(branches.map(|branch| format!("branch:{branch:?}")))
        {
            self.seed_count_by_coverage_item.entry(item).or_default();
        }
        self.convergence_times_ms.extend(report.converged_after.map(|took| took.as_millis() as u64));
        self.slowest_convergence_with_seed =
            self.slowest_convergence_with_seed.max(report.converged_after.map(|took| (took, seed)));
        self.recovery_p99_ms.extend(report.recovery_ms.p99);
        let slowest = report.recoveries.iter().max().cloned().map(|recovery| (recovery, seed));
        self.slowest_recovery_with_seed = self.slowest_recovery_with_seed.take().max(slowest);
        for (sum, name) in self
            .replica_check_active_and_inactive_seconds
            .iter_mut()
            .zip(["paths:seconds-judged", "paths:seconds-settling"])
        {
            *sum += report.coverage.0.get(name).unwrap_or(&0);
        }
        self.bytes_per_node_per_second.push(report.bytes_per_node_s.land);
    }

    /// Returns the required coverage items that occurred in too few of the `count` seeds.
    fn items_below_min_coverage(&self, count: u64) -> Vec<String> {
        let seeds = |item: &String| self.seed_count_by_coverage_item.get(item).copied().unwrap_or(0);
        let required = Coverage::wanted().0.into_keys();
        required.filter(|item| seeds(item) * REQUIRED_COVERAGE_ONE_IN_N_SEEDS < count).collect()
    }

    fn print_untested_branches(&self) {
        let never = self.seed_count_by_coverage_item.iter().filter(|(_, seeds)| **seeds == 0);
        let never: Vec<&str> = never.filter_map(|(item, _)| item.strip_prefix("branch:")).collect();
        if !Branch::ARE_COUNTED {
            println!("this build checks no assertions and counts no branches: build with --profile sim");
        } else if !never.is_empty() {
            println!("recovery branches that never ran: {}", never.join(", "));
        }
    }

    fn print_missing_inputs(&self) {
        let is_missing =
            |name: &&str| !self.seed_count_by_coverage_item.contains_key(&format!("input:{name}"));
        let missing: Vec<&str> = Input::VARIANTS.iter().copied().filter(is_missing).collect();
        println!("inputs that no node received: {}", missing.join(", "));
    }

    fn print_summary(&mut self, count: u64, wall_s: f64) {
        for (item, seeds) in &self.seed_count_by_coverage_item {
            println!("{item:34} in {:5.1} % of the seeds", *seeds as f64 * 100.0 / count as f64);
        }
        self.print_untested_branches();
        self.print_missing_inputs();
        let print_quantiles = |item: &str, all: &mut Vec<u64>, unit: &str| {
            all.sort_unstable();
            let at = |percent: usize| all.get(all.len() * percent / 100).or(all.last()).copied().unwrap_or(0);
            println!("{item}: {} {unit} (median), {} (p99), {} (max)", at(50), at(99), at(100));
        };
        print_quantiles("time to converge after healing", &mut self.convergence_times_ms, "ms");
        if let Some((_, seed)) = self.slowest_convergence_with_seed {
            println!("the slowest to converge: seed {seed}");
        }
        print_quantiles("p99 recovery time per seed", &mut self.recovery_p99_ms, "ms");
        if let Some((Recovery { ms, slot, at_ms }, seed)) = &self.slowest_recovery_with_seed {
            println!("the slowest recovery: {slot} in seed {seed}, {ms} ms starting at {at_ms} ms");
        }
        print_quantiles("traffic per node per second", &mut self.bytes_per_node_per_second, "bytes");
        let [checked, settling] = self.replica_check_active_and_inactive_seconds;
        if checked + settling > 0 {
            println!("the link graph was connected and settled for {checked} of {} s", checked + settling);
        }
        println!(
            "{count} seeds in {wall_s:.1} s: {} violations, {} seeds did not converge; peak memory {} MiB",
            self.violations.len(),
            self.unconverged_seeds.len(),
            wall_clock::peak_memory_mib()
        );
    }
}
