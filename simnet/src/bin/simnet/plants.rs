//! `simnet plants`: verifies that the checkers detect defects injected into the nodes.

use crate::read;
use clap::Args;
use orbweave_simnet::schedule::TIME_MAX_S;

#[derive(Args)]
pub struct DefectSearchArguments {
    /// The defects to inject; defaults to all
    names: Vec<String>,
    /// Number of nodes in each run
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    nodes: u32,
    /// Duration of the fault phase in seconds
    #[arg(long, default_value_t = 180, value_parser = clap::value_parser!(u64).range(1..=TIME_MAX_S))]
    faults_s: u64,
    /// Number of searches per defect, each starting from a different seed
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    starts: u32,
    /// Number of concurrent searches; defaults to the number of processors
    #[arg(long, value_parser = read::parse_concurrent_run_count)]
    jobs: Option<usize>,
    /// End with one line of JSON
    #[arg(long)]
    json: bool,
}

/// Returns an error, because this build cannot inject defects.
#[cfg(not(feature = "plants"))]
pub fn run(_: &DefectSearchArguments) -> Result<bool, String> {
    inject("").map(|()| false)
}

#[cfg(not(feature = "plants"))]
pub fn inject(_: &str) -> Result<(), String> {
    Err("this build cannot inject defects. Make a dedicated build for that purpose: cargo build --profile sim \
         -p orbweave-simnet --features plants"
        .to_owned())
}

#[cfg(feature = "plants")]
pub use enabled::{inject, run};

#[cfg(feature = "plants")]
mod enabled {
    use super::DefectSearchArguments;
    use crate::{threads, wall_clock};
    use indicatif::{ProgressBar, ProgressStyle};
    use orbweave_simnet::plants::{Defect, PlantReport, SEEDS_MAX};
    use orbweave_simnet::{FaultOptions, RunOptions};
    use serde::Serialize;
    use std::collections::BTreeMap;
    use std::sync::Mutex;

    /// Injects the named defect into the runs on this thread.
    pub fn inject(name: &str) -> Result<(), String> {
        let defect = Defect::all().find(|defect| defect.name() == name);
        defect
            .map(Defect::inject)
            .ok_or_else(|| format!("there is no defect {name:?}; `simnet plants` lists them"))
    }

    /// The summary that `simnet plants --json` prints as its last line.
    #[derive(Serialize)]
    struct JsonSummary {
        plants: Vec<PlantReport>,
    }

    /// The results so far of the searches for one injected defect. A search runs seeds until a checker
    /// detects the defect. Also holds the checker's message from the first search.
    #[derive(Default)]
    struct SearchResults {
        seeds_until_detection: Vec<Option<u32>>,
        checker_message: Option<String>,
    }

    /// Searches for each defect and returns whether all were detected.
    pub fn run(arguments: &DefectSearchArguments) -> Result<bool, String> {
        let started_at = wall_clock::now();
        let defects = parse_defects(&arguments.names)?;
        let faults = FaultOptions { faults_s: arguments.faults_s, ..FaultOptions::default() };
        let options = RunOptions { nodes: arguments.nodes, faults };
        let tasks: Vec<(Defect, u32)> =
            defects.iter().flat_map(|defect| (0..arguments.starts).map(|start| (*defect, start))).collect();
        let bar = ProgressBar::new(tasks.len() as u64);
        if let Ok(style) = ProgressStyle::with_template("{bar:40} {pos}/{len} searches {msg}") {
            bar.set_style(style);
        }
        let found: Mutex<BTreeMap<Defect, SearchResults>> = Mutex::default();
        threads::for_each_parallel(arguments.jobs, tasks, |(defect, start)| {
            bar.set_message(defect.name());
            let outcome = defect.search_until_detected(start, SEEDS_MAX, &options);
            bar.inc(1);
            let Ok(mut found) = found.lock() else { return };
            let found = found.entry(defect).or_default();
            found.seeds_until_detection.push(outcome.as_ref().map(|(seeds, _)| *seeds));
            // Keep the message of search 0, regardless of which search finishes first.
            found.checker_message =
                if start == 0 { outcome.map(|(_, message)| message) } else { found.checker_message.take() };
        });
        bar.finish_and_clear();
        let mut found = found.into_inner().unwrap_or_default();
        let mut reports = Vec::new();
        for defect in defects {
            let SearchResults { seeds_until_detection: searches, checker_message: message } =
                found.remove(&defect).unwrap_or_default();
            let (min, max) = (searches.iter().min(), searches.iter().max());
            let spread = format!("{:?} to {:?}", min.copied().flatten(), max.copied().flatten());
            let report = defect.summarize_searches(searches);
            if !arguments.json {
                print_report(&report, &spread, message.as_deref());
            }
            reports.push(report);
        }
        let all = reports.iter().all(|report| report.caught);
        if arguments.json {
            println!(
                "{}",
                serde_json::to_string(&JsonSummary { plants: reports }).map_err(|e| e.to_string())?
            );
        } else {
            println!("{} defects in {:.0} s", reports.len(), wall_clock::seconds_since(started_at));
        }
        Ok(all)
    }

    fn parse_defects(names: &[String]) -> Result<Vec<Defect>, String> {
        let known = || Defect::all().map(Defect::name).collect::<Vec<_>>().join(", ");
        let parse = |name: &String| {
            let defect = Defect::all().find(|defect| defect.name() == name);
            defect.ok_or_else(|| format!("unknown defect {name:?}; the defects are {}", known()))
        };
        let mut defects: Vec<Defect> = names.iter().map(parse).collect::<Result<_, _>>()?;
        if defects.is_empty() {
            defects = Defect::all().collect();
        }
        defects.sort();
        defects.dedup();
        Ok(defects)
    }

    fn print_report(report: &PlantReport, spread: &str, message: Option<&str>) {
        let PlantReport { name, caught, checker, median_seeds } = report;
        if *caught {
            println!("{name:28} {checker:16} {median_seeds:4} seeds (median; {spread})");
        } else {
            println!("{name:28} {checker:16} NOT CAUGHT within {SEEDS_MAX} seeds in at least one search");
        }
        println!("    {}", message.unwrap_or("no message").trim());
    }
}
