//! `simnet emulate`: runs a scenario on real node processes and compares the results with the simulator's.

mod fleet;

use crate::{read, wall_clock};
use fleet::{CONDITION_POLL_INTERVAL, Fleet};
use orbweave_simnet::Run;
use orbweave_simnet::dice::Dice;
use orbweave_simnet::emulate::{Component, Script, Step, Times, TimesOfRun, manifest};
use orbweave_simnet::run::{CONVERGE_WITHIN, Quantiles};
use orbweave_simnet::schedule::{Deploy, Expect, Schedule};
use serde::Serialize;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::fs;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

/// ID of the random stream that selects which nodes to kill.
const KILL_RNG_STREAM: u64 = 21;
/// Number of simulated runs whose timings are combined for the comparison with real processes. Several seeds
/// are needed because a single run has few node failures.
const SIMULATED_RUN_COUNT: u64 = 20;
/// Extra time allowed for a scenario's timed expectation to hold. It is needed because, with real processes,
/// each `orbweave` command takes time to run.
const EXPECTATION_GRACE_PERIOD: Duration = Duration::from_secs(2);

#[derive(clap::Args)]
pub struct EmulateArguments {
    /// The scenario, in TOML
    file: PathBuf,
    /// The seed; the file's own if none is given
    #[arg(long)]
    seed: Option<u64>,
    /// The `orbweave` program [default: beside this one, or on the PATH]
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// End with one line of JSON, and print nothing else
    #[arg(long)]
    json: bool,
}

/// Measured durations, with the same field names as in the report of a simulated run.
#[derive(Serialize)]
struct Timings {
    recovery_ms: Quantiles,
    transfer_ms: Quantiles,
    news_ms: Quantiles,
}

impl From<&Times> for Timings {
    fn from(times: &Times) -> Self {
        Self { recovery_ms: times.failover(), transfer_ms: times.transfer(), news_ms: times.news() }
    }
}

#[derive(Serialize)]
struct EmulationReport {
    scenario: String,
    seed: u64,
    nodes: usize,
    wall_s: f64,
    #[serde(flatten)]
    took: Timings,
    simulated: Timings,
    violations: Vec<String>,
    left_out: Vec<String>,
}

/// Runs a scenario on real processes. Returns whether all expectations held.
pub fn run(arguments: &EmulateArguments) -> Result<bool, String> {
    let scenario = read::read_scenario(&arguments.file)?;
    if scenario.paths.is_some() {
        return Err("[paths] cannot be emulated on processes; use `simnet run`".into());
    }
    let schedule = scenario.schedule;
    let seed = arguments.seed.or(schedule.seed).unwrap_or(0);
    let script = Script::of(Run::of(schedule.clone(), seed).schedule())?;
    let simulated = simulate_timings(&schedule, seed);
    let start = wall_clock::now();
    let print_progress = |text: &str| {
        if !arguments.json {
            println!("{text}");
        }
    };
    script
        .left_out
        .iter()
        .for_each(|name| print_progress(&format!("skipped, not supported on real processes: {name}")));
    let program = arguments.program.clone().unwrap_or_else(default_orbweave_path);
    let fleet = Fleet::start(program, &schedule, &script.links, seed)?;
    print_progress(&format!(
        "{} nodes are running and see one another after {:.1} s",
        schedule.host_names().len(),
        wall_clock::seconds_since(start)
    ));
    let mut emulation = Emulation {
        node_processes: fleet,
        start_unix_ms: wall_clock::unix_time_ms(),
        violations: Vec::new(),
        pending_restarts: VecDeque::new(),
    };
    let mut skipped = script.left_out.clone();
    let limit = schedule.converge_within_s.map_or(CONVERGE_WITHIN, Duration::from_secs);
    emulation.run_steps(&script, &schedule, seed, &mut skipped)?;
    emulation.heal_and_check(&script, limit, &mut skipped)?;
    let report = EmulationReport {
        scenario: schedule.name.clone(),
        seed,
        nodes: schedule.host_names().len(),
        wall_s: wall_clock::seconds_since(start),
        took: (&emulation.measured_timings()).into(),
        simulated: (&simulated).into(),
        violations: emulation.violations,
        left_out: skipped,
    };
    if arguments.json {
        println!("{}", serde_json::to_string(&report).map_err(|e| e.to_string())?);
    } else {
        println!("{}", format_comparison(&report));
        report.violations.iter().for_each(|text| println!("VIOLATION {text}"));
    }
    Ok(report.violations.is_empty())
}

/// Returns the path of the `orbweave` program next to this executable, or else its bare name for lookup on
/// the `PATH`.
fn default_orbweave_path() -> PathBuf {
    let here = std::env::current_exe().ok().map(|path| path.with_file_name("orbweave"));
    here.filter(|path| path.is_file()).unwrap_or_else(|| "orbweave".into())
}

fn simulate_timings(schedule: &Schedule, seed: u64) -> Times {
    let mut all = Times::default();
    for seed in seed..seed + SIMULATED_RUN_COUNT {
        let times = Rc::new(RefCell::new(Times::default()));
        let watch = TimesOfRun(times.clone());
        Run::of(schedule.clone(), seed).with_checkers(Vec::new()).add_checker(Box::new(watch)).execute();
        all.absorb(&times.borrow());
    }
    all
}

/// The state of an emulation in progress.
struct Emulation {
    node_processes: Fleet,
    start_unix_ms: u64,
    violations: Vec<String>,
    /// Scheduled restarts, as pairs of the time in milliseconds since the start and the host index.
    pending_restarts: VecDeque<(u64, usize)>,
}

impl Emulation {
    fn elapsed_ms(&self) -> u64 {
        wall_clock::unix_time_ms().saturating_sub(self.start_unix_ms)
    }

    /// Returns the timings measured so far. Node events are first sorted by time, because they are stored in
    /// the order in which they were read.
    fn measured_timings(&mut self) -> Times {
        self.node_processes.collect_events();
        let mut events: Vec<_> = self.node_processes.timed_host_events.iter().collect();
        events.sort_by_key(|(at_ms, ..)| *at_ms);
        let mut times = Times::default();
        events.into_iter().for_each(|(at_ms, host, events)| times.hear(*at_ms, *host, events.clone()));
        times
    }

    /// Sleeps until `at_ms` milliseconds after the start of the emulation, restarting the hosts that are due
    /// in the meantime.
    fn wait_until(&mut self, at_ms: u64) -> Result<(), String> {
        loop {
            let next = self.pending_restarts.front().map_or(at_ms, |(when, _)| at_ms.min(*when));
            wall_clock::sleep(Duration::from_millis(next.saturating_sub(self.elapsed_ms())));
            self.node_processes.collect_events();
            match self.pending_restarts.pop_front_if(|(when, _)| *when <= at_ms) {
                Some((_, host)) => self.node_processes.restart(host)?,
                None => return Ok(()),
            }
        }
    }

    fn run_steps(
        &mut self,
        script: &Script,
        schedule: &Schedule,
        seed: u64,
        skipped: &mut Vec<String>,
    ) -> Result<(), String> {
        let mut victims = Dice::new(seed).child(KILL_RNG_STREAM);
        for (at_ms, step) in &script.steps {
            self.wait_until(*at_ms)?;
            match step {
                Step::Kill(host) => self.node_processes.kill(*host),
                Step::Start(host) => self.node_processes.restart(*host)?,
                Step::Leave(host) => self.node_processes.stop_gracefully(*host)?,
                Step::Freeze(host) => self.node_processes.set_frozen(*host, true),
                Step::Thaw(host) => self.node_processes.set_frozen(*host, false),
                Step::KillSomebody(restart_after_ms) => {
                    let holders: Vec<usize> = self.measured_timings().holders().into_iter().collect();
                    if let Some(victim) = victims.pick(&holders) {
                        self.node_processes.kill(*victim);
                        self.pending_restarts.push_back((at_ms + restart_after_ms, *victim));
                    }
                }
                Step::Links(links) => self.node_processes.apply_links(links)?,
                Step::Deploy(host, deploy) => self.deploy(*host, deploy)?,
                Step::Command(host, args) => {
                    let args: Vec<&str> = args.iter().map(String::as_str).collect();
                    if let Some(host) = self.node_processes.next_running_host(*host) {
                        self.node_processes.run_command(host, &args)?;
                    }
                }
                Step::Expect(expectation) => {
                    self.check_expectation(expectation, EXPECTATION_GRACE_PERIOD, skipped)
                }
            }
        }
        self.wait_until(schedule.faults_end_ms())
    }

    fn deploy(&mut self, host: usize, deploy: &Deploy) -> Result<(), String> {
        let (Some(host), Some(text)) = (self.node_processes.next_running_host(host), manifest(deploy)) else {
            return Ok(());
        };
        let file = |extension: &str| format!("{}.{extension}", deploy.workload);
        let root = self.node_processes.root_dir().to_owned();
        let write = |name: String, bytes: &[u8]| {
            fs::write(root.join(&name), bytes).map_err(|e| format!("cannot write {name}: {e}"))
        };
        write(file("wasm"), &Component::of(deploy).0)?;
        write(file("yaml"), text.as_bytes())?;
        self.node_processes.run_command(host, &["deploy", "-f", &file("yaml")]).map(drop)
    }

    /// Clears all faults, and checks that the final expectations are met within `limit`.
    fn heal_and_check(
        &mut self,
        script: &Script,
        limit: Duration,
        skipped: &mut Vec<String>,
    ) -> Result<(), String> {
        self.node_processes.apply_links(&script.links)?;
        for host in self.node_processes.stopped_hosts() {
            self.node_processes.restart(host)?;
        }
        let start = wall_clock::now();
        for expectation in &script.at_end {
            let remaining = limit.saturating_sub(Duration::from_secs_f64(wall_clock::seconds_since(start)));
            self.check_expectation(expectation, remaining, skipped);
        }
        Ok(())
    }

    fn check_expectation(&mut self, expectation: &Expect, timeout: Duration, skipped: &mut Vec<String>) {
        let (start, at_ms) = (wall_clock::now(), self.elapsed_ms());
        loop {
            match self.measured_timings().holds(expectation) {
                Some(Ok(())) => return,
                None => return skipped.push(format!("at {at_ms} ms, expected: {expectation:?}")),
                Some(Err(reason)) if wall_clock::seconds_since(start) >= timeout.as_secs_f64() => {
                    return self.violations.push(format!("{at_ms} ms: {reason}"));
                }
                Some(Err(_)) => wall_clock::sleep(CONDITION_POLL_INTERVAL),
            }
        }
    }
}

/// Formats the simulated and real timings side by side.
fn format_comparison(report: &EmulationReport) -> String {
    let mut text = format!("{:<12}{:>22}{:>22}{:>10}\n", "", "simulated", "real processes", "medians");
    let all = [
        ("failover", report.simulated.recovery_ms, report.took.recovery_ms),
        ("transfer", report.simulated.transfer_ms, report.took.transfer_ms),
        ("news", report.simulated.news_ms, report.took.news_ms),
    ];
    for (name, simulated, real) in all {
        let format_quantiles = |times: Quantiles| match (times.p50, times.p99) {
            (Some(p50), Some(p99)) => format!("{p50} ms (p99 {p99})"),
            _ => "never".to_owned(),
        };
        let difference = match (simulated.p50, real.p50) {
            (Some(simulated), Some(real)) if simulated > 0 => {
                format!("{:+.0} %", (real as f64 / simulated as f64 - 1.0) * 100.0)
            }
            _ => String::new(),
        };
        text.push_str(&format!(
            "{name:<12}{:>22}{:>22}{difference:>10}\n",
            format_quantiles(simulated),
            format_quantiles(real)
        ));
    }
    text.trim_end().to_owned()
}
