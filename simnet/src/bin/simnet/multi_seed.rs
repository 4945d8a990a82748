//! `simnet run --seeds`: runs one scenario with several seeds, one run per thread.

use crate::{read, single_seed, threads, wall_clock};
use indicatif::ProgressBar;
use orbweave_simnet::run::Quantiles;
use orbweave_simnet::{Report, Run};
use serde::Serialize;
use std::ops::Range;
use std::path::Path;
use std::sync::Mutex;

/// The summary that `simnet run --seeds --json` prints as its last line: the worst measurements across all
/// seeds.
#[derive(Serialize)]
struct JsonSummary {
    scenario: String,
    seeds: u64,
    failed: Vec<u64>,
    virtual_s: f64,
    wall_s: f64,
    recovery_ms: Quantiles,
    first_placer_ms: Quantiles,
    nearly_all_ms: Quantiles,
    false_deaths: usize,
    max_rss_mib: u64,
}

/// Runs a scenario with each seed and returns whether all checks passed in every run. Prints each report as
/// its run finishes (as a line of JSON if `json` is set), then the worst measurements.
pub fn run(file: &Path, seeds: &Range<u64>, jobs: Option<usize>, json: bool) -> Result<bool, String> {
    let started_at = wall_clock::now();
    let scenario = read::read_scenario(file)?;
    let bar = ProgressBar::new(seeds.end - seeds.start);
    let all = Mutex::new(Vec::new());
    threads::for_each_parallel(jobs, seeds.clone(), |seed| {
        let report = wall_clock::execute_with_resource_usage(Run::from_scenario(scenario.clone(), seed));
        let text =
            if json { single_seed::format_json(&report) } else { Ok(single_seed::format_report(&report)) };
        bar.suspend(|| println!("{}", text.unwrap_or_else(|error| error)));
        if let Ok(mut all) = all.lock() {
            all.push(report);
        }
        bar.inc(1);
    });
    bar.finish_and_clear();
    let all = all.into_inner().map_err(|_| "a thread panicked".to_owned())?;
    let line =
        summarize_worst_measurements(scenario.schedule.name, &all, wall_clock::seconds_since(started_at));
    println!("{}", serde_json::to_string(&line).map_err(|e| e.to_string())?);
    Ok(line.failed.is_empty())
}

fn summarize_worst_measurements(scenario: String, all: &[Report], wall_s: f64) -> JsonSummary {
    let max_quantiles = |select: fn(&Report) -> Quantiles| Quantiles {
        p50: all.iter().filter_map(|report| select(report).p50).max(),
        p99: all.iter().filter_map(|report| select(report).p99).max(),
    };
    let mut failed: Vec<u64> =
        all.iter().filter(|report| report.failure().is_some()).map(|report| report.seed).collect();
    failed.sort_unstable();
    JsonSummary {
        scenario,
        seeds: all.len() as u64,
        failed,
        virtual_s: all.iter().map(|report| report.virtual_s).sum(),
        wall_s: (wall_s * 10.0).round() / 10.0,
        recovery_ms: max_quantiles(|report| report.recovery_ms),
        first_placer_ms: max_quantiles(|report| report.first_placer_ms),
        nearly_all_ms: max_quantiles(|report| report.nearly_all_ms),
        false_deaths: all.iter().map(|report| report.false_deaths).sum(),
        max_rss_mib: wall_clock::peak_memory_mib(),
    }
}
