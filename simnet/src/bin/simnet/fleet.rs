//! `simnet jobs` and `simnet planning`: experiments with jobs on satellites.

use crate::{read, wall_clock};
use clap::{Args, value_parser};
use orbweave_simnet::fleet::{self, Comparison, ComparisonOptions, Fleet};
use orbweave_simnet::plot;
use std::fs;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

/// The shortest time per task that HyperDrive (SEC 2024) reports for scheduling, among 1,118 nodes.
const HYPERDRIVE_MS: u32 = 164;

#[derive(Args)]
struct FleetArguments {
    /// A file of two-line element sets, from which satellites of different orbital planes are chosen
    #[arg(long, value_name = "FILE")]
    tle: PathBuf,
    /// A CSV file of ground stations: id, name, latitude, longitude, elevation
    #[arg(long, value_name = "FILE")]
    stations: PathBuf,
    /// The seed
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Print only the result, as one line of JSON
    #[arg(long)]
    json: bool,
}

impl FleetArguments {
    fn read(&self, satellites: u16, sites: u16) -> Result<Fleet, String> {
        let stations = Fleet::read_stations(&read::read_text(&self.stations)?, sites.into())
            .map_err(|why| format!("{}: {why}", self.stations.display()))?;
        let satellites = Fleet::read_satellites(&read::read_text(&self.tle)?, satellites.into())
            .map_err(|why| format!("{}: {why}", self.tle.display()))?;
        Ok(Fleet::new(stations, satellites))
    }
}

#[derive(Args)]
pub struct JobsArguments {
    #[command(flatten)]
    fleet: FleetArguments,
    /// Number of satellites
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u16).range(1..=2_000))]
    satellites: u16,
    /// Number of ground stations, from the start of their file
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u16).range(1..=200))]
    sites: u16,
    /// Number of kinds of payload; each satellite carries one, and each job requires one
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u16).range(1..))]
    payloads: u16,
    /// Length of the period in which jobs are submitted
    #[arg(long, default_value_t = 24, value_parser = value_parser!(u64).range(1..=72))]
    hours: u64,
    /// Number of jobs
    #[arg(long, default_value_t = 300, value_parser = value_parser!(u16).range(1..=2_000))]
    count: u16,
    /// Repeat the comparison with this percentage of passes failing without warning
    #[arg(long, value_name = "PERCENT", default_value_t = 0, value_parser = value_parser!(u32).range(0..=100))]
    failing_passes: u32,
    /// Write the distribution of the time to result to this SVG file
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
    /// Print the assignments and each job's times to standard error after each run
    #[arg(long)]
    verbose: bool,
}

#[derive(Args)]
pub struct PlanningArguments {
    #[command(flatten)]
    fleet: FleetArguments,
    /// Number of satellites
    #[arg(long, default_value_t = 1_584, value_parser = value_parser!(u16).range(1..=10_000))]
    satellites: u16,
    /// Number of ground stations, from the start of their file
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u16).range(1..=200))]
    sites: u16,
    /// Number of jobs after each node's first
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u16).range(1..=1_000))]
    count: u16,
}

/// Compares the schedulers, and returns whether all checks passed.
pub fn compare_schedulers(arguments: &JobsArguments) -> Result<bool, String> {
    let fleet = arguments.fleet.read(arguments.satellites, arguments.sites)?;
    let options = ComparisonOptions {
        duration: Duration::from_secs(arguments.hours * 3_600),
        jobs: arguments.count.into(),
        payloads: arguments.payloads.into(),
        failing_percent: arguments.failing_passes,
        seed: arguments.fleet.seed,
    };
    let comparison = fleet::compare(&fleet, &options, &mut |line| {
        if arguments.verbose {
            eprintln!("{line}");
        }
    })?;
    if arguments.fleet.json {
        println!("{}", serde_json::to_string(&comparison).map_err(|e| e.to_string())?);
    } else {
        print_comparison(&comparison);
    }
    if let Some(file) = &arguments.plot {
        fs::write(file, plot::render_time_to_result(&comparison))
            .map_err(|e| format!("cannot write {}: {e}", file.display()))?;
    }
    Ok(comparison.violations.is_empty())
}

fn print_comparison(comparison: &Comparison) {
    let Comparison { satellites, stations, jobs, seed, conditions, violations } = comparison;
    let seconds = |time: Option<f64>| time.map_or("none".to_owned(), |s| format!("{s:.0} s"));
    println!("{jobs} jobs, {satellites} satellites, {stations} stations, seed {seed}");
    for condition in conditions {
        println!(
            "\n{} % of passes fail. Times are those of the {} feasible jobs; their median without waiting for \
             passes is {}.",
            condition.failing_percent,
            condition.feasible_jobs,
            seconds(condition.median_without_waiting_s)
        );
        println!(
            "{:10} {:>13} {:>8} {:>10} {:>9} {:>12} {:>9}",
            "", "DEADLINES MET", "REFUSED", "NO RESULT", "MEDIAN", "OVER ORACLE", "P90"
        );
        for (name, score) in condition.scores() {
            let excess =
                score.median_s.zip(condition.oracle.median_s).map(|(own, best)| (own / best - 1.0) * 100.0);
            let excess = excess.map_or("-".to_owned(), |percent| format!("{percent:.1} %"));
            let (median, p90) = (seconds(score.median_s), seconds(score.p90_s));
            println!(
                "{name:10} {:13} {:8} {:10} {median:>9} {excess:>12} {p90:>9}",
                score.deadlines_met, score.refused, score.without_result
            );
        }
    }
    for violation in violations {
        println!("VIOLATION {violation}");
    }
}

/// Measures and prints the time that planning takes.
pub fn measure_planning(arguments: &PlanningArguments) -> Result<bool, String> {
    let fleet = arguments.fleet.read(arguments.satellites, arguments.sites)?;
    let start = wall_clock::now();
    let clock = Rc::new(move || wall_clock::seconds_since(start));
    let report = fleet::measure_planning(&fleet, arguments.count.into(), arguments.fleet.seed, clock)?;
    if arguments.fleet.json {
        println!("{}", serde_json::to_string(&report).map_err(|e| e.to_string())?);
        return Ok(true);
    }
    println!(
        "From submission to assignment, among {} satellites and {} stations:",
        report.satellites, report.stations
    );
    for (name, times) in [("cold", report.cold), ("warm", report.warm)] {
        println!(
            "{name}, {} jobs: computing takes {:.1} ms at the median and at most {:.1} ms; waiting for the disk \
             and timers takes {:.1} ms and at most {:.1} ms",
            times.jobs, times.median_ms, times.max_ms, times.waiting_median_ms, times.waiting_max_ms
        );
    }
    println!("HyperDrive's best published time per task is {HYPERDRIVE_MS} ms, on other hardware.");
    Ok(true)
}
