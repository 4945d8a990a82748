//! `simnet run` and `simnet replay`: run a scenario with one seed.

use crate::{read, wall_clock};
use indicatif::{ProgressBar, ProgressStyle};
use orbweave_simnet::run::{Quantiles, Recovery, Reunion};
use orbweave_simnet::{Report, Run};
use std::fs;
use std::path::Path;
use std::time::Duration;

/// Runs a scenario and returns whether all checks passed.
pub fn run(file: &Path, seed: Option<u64>, json: bool, trace: Option<&Path>) -> Result<bool, String> {
    let scenario = read::read_scenario(file)?;
    let schedule = &scenario.schedule;
    let seed = seed.or(schedule.seed).unwrap_or(0);
    let bar = ProgressBar::new_spinner().with_message(format!("{} with seed {seed}", schedule.name));
    bar.set_style(ProgressStyle::default_spinner());
    bar.enable_steady_tick(Duration::from_millis(100));
    let run = Run::from_scenario(scenario, seed);
    let report =
        wall_clock::execute_with_resource_usage(if trace.is_some() { run.telling_all() } else { run });
    bar.finish_and_clear();
    if let Some(path) = trace {
        fs::write(path, &report.story).map_err(|e| format!("cannot write {}: {e}", path.display()))?;
    }
    if json {
        println!("{}", format_json(&report)?);
    } else {
        print_report(&report, trace.is_some());
    }
    Ok(report.failure().is_none())
}

pub fn format_json(report: &Report) -> Result<String, String> {
    serde_json::to_string(report).map_err(|e| e.to_string())
}

fn print_report(report: &Report, has_trace_file: bool) {
    if report.failure().is_some() && !has_trace_file {
        println!("{}", report.story);
    }
    println!("{}", format_report(report));
}

/// Formats a run's report as text.
pub fn format_report(report: &Report) -> String {
    let mut lines = vec![format!(
        "{} with seed {}: {} nodes, {:.1} s in {:.2} s ({} times real time), {} events, trace {}",
        report.scenario,
        report.seed,
        report.nodes,
        report.virtual_s,
        report.wall_s,
        report.speed,
        report.events,
        report.trace
    )];
    if let Some(window) = &report.measured {
        lines.push(format!(
            "measured window: {:.1} s in {:.2} s ({} times real time), {} events, {} bytes per node per \
             second on ground links",
            window.virtual_s, window.wall_s, window.speed, window.events, window.bytes_per_node_s.land
        ));
    }
    let mut push_quantiles = |label: &str, quantiles: Quantiles| {
        if let (Some(p50), Some(p99)) = (quantiles.p50, quantiles.p99) {
            lines.push(format!("{label} {p50} ms (median), {p99} ms (p99)"));
        }
    };
    push_quantiles("recovery took", report.recovery_ms);
    push_quantiles("messages arrived after", report.delivery_ms);
    push_quantiles("the first placer detected a node failure after", report.first_placer_ms);
    push_quantiles("99 % of nodes detected a node failure after", report.nearly_all_ms);
    lines.extend(report.recoveries.iter().max().map(|Recovery { ms, slot, at_ms }| {
        format!("slowest recovery: {slot} was not running for {ms} ms, starting at {at_ms} ms")
    }));
    lines.push(format!(
        "{} live nodes wrongly declared down; {} bytes per node per second on ground links",
        report.false_deaths, report.bytes_per_node_s.land
    ));
    let bytes = report.bytes_per_node_s;
    if bytes.orbit_in_contact > 0 {
        let (all, contact) = (bytes.orbit, bytes.orbit_in_contact);
        lines.push(format!(
            "satellite links: {all} bytes per satellite per second, {contact} per second of contact"
        ));
    }
    for table in ["paths:", "data:"] {
        let format_metric = |(name, n): (&String, &u64)| Some(format!("{} {n}", name.strip_prefix(table)?));
        let metrics: Vec<String> = report.coverage.0.iter().filter_map(format_metric).collect();
        lines.extend((!metrics.is_empty()).then(|| format!("{table} {}", metrics.join(", "))));
    }
    lines.extend(report.reunions.iter().map(format_partition_heal));
    lines.extend(report.violations.iter().map(|violation| format!("VIOLATION {violation}")));
    lines.push(match (&report.unconverged, report.converged_after) {
        (Some(why), _) => format!("NOT CONVERGED: {why}"),
        (None, took) => format!("converged {:.1} s after healing", took.unwrap_or_default().as_secs_f64()),
    });
    lines.join("\n")
}

fn format_partition_heal(reunion: &Reunion) -> String {
    let took = reunion.equal_after_ms.map_or("never".to_owned(), |ms| format!("after {ms} ms"));
    format!(
        "a partition ended at {} ms: {} records ({} bytes) differed; in sync {took}, with {} \
         reconciliations of at most {} round trips and {} bytes each, {} bytes in total",
        reunion.at_ms,
        reunion.differing,
        reunion.differing_bytes,
        reunion.sessions,
        reunion.round_trips,
        reunion.session_bytes,
        reunion.bytes,
    )
}
