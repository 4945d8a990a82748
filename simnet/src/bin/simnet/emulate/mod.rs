//! `simnet emulate`: a scenario on real nodes, beside what the simulator says of it.

mod fleet;

use crate::{read, wall};
use fleet::{Fleet, PAUSE};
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

/// The dice for whom a kill hits.
const KILLS: u64 = 21;
/// Simulated runs, with a seed each, whose times are taken together: a run has few deaths.
const SIMULATED: u64 = 20;
/// What is expected at a moment may be so a little later: commands are processes, too.
const LATE: Duration = Duration::from_secs(2);

#[derive(clap::Args)]
pub struct Arguments {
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

/// How long things took, in the words of a simulated run.
#[derive(Serialize)]
struct Took {
    recovery_ms: Quantiles,
    transfer_ms: Quantiles,
    news_ms: Quantiles,
}

impl From<&Times> for Took {
    fn from(times: &Times) -> Self {
        Self { recovery_ms: times.failover(), transfer_ms: times.transfer(), news_ms: times.news() }
    }
}

#[derive(Serialize)]
struct Line {
    scenario: String,
    seed: u64,
    nodes: usize,
    wall_s: f64,
    #[serde(flatten)]
    took: Took,
    simulated: Took,
    violations: Vec<String>,
    left_out: Vec<String>,
}

/// Runs a scenario on processes; says whether all that must hold held.
pub fn run(arguments: &Arguments) -> Result<bool, String> {
    let scenario = read::scenario(&arguments.file)?;
    if scenario.paths.is_some() {
        return Err("[paths] cannot be emulated on processes; use `simnet run`".into());
    }
    let schedule = scenario.schedule;
    let seed = arguments.seed.or(schedule.seed).unwrap_or(0);
    let script = Script::of(Run::of(schedule.clone(), seed).schedule())?;
    let simulated = simulated(&schedule, seed);
    let begin = wall::now();
    let say = |words: &str| {
        if !arguments.json {
            println!("{words}");
        }
    };
    script
        .left_out
        .iter()
        .for_each(|what| say(&format!("left out, as processes have no such thing: {what}")));
    let program = arguments.program.clone().unwrap_or_else(beside);
    let fleet = Fleet::start(program, &schedule, &script.links, seed)?;
    say(&format!(
        "{} nodes run and see one another after {:.1} s",
        schedule.host_names().len(),
        wall::seconds_since(begin)
    ));
    let mut stage =
        Stage { fleet, begin_ms: wall::ms_since_1970(), violations: Vec::new(), back: VecDeque::new() };
    let mut left_out = script.left_out.clone();
    let limit = schedule.converge_within_s.map_or(CONVERGE_WITHIN, Duration::from_secs);
    stage.play(&script, &schedule, seed, &mut left_out)?;
    stage.end(&script, limit, &mut left_out)?;
    let line = Line {
        scenario: schedule.name.clone(),
        seed,
        nodes: schedule.host_names().len(),
        wall_s: wall::seconds_since(begin),
        took: (&stage.times()).into(),
        simulated: (&simulated).into(),
        violations: stage.violations,
        left_out,
    };
    if arguments.json {
        println!("{}", serde_json::to_string(&line).map_err(|e| e.to_string())?);
    } else {
        println!("{}", table(&line));
        line.violations.iter().for_each(|words| println!("VIOLATION {words}"));
    }
    Ok(line.violations.is_empty())
}

/// The program beside this one, or the one that the shell finds.
fn beside() -> PathBuf {
    let here = std::env::current_exe().ok().map(|path| path.with_file_name("orbweave"));
    here.filter(|path| path.is_file()).unwrap_or_else(|| "orbweave".into())
}

fn simulated(schedule: &Schedule, seed: u64) -> Times {
    let mut all = Times::default();
    for seed in seed..seed + SIMULATED {
        let times = Rc::new(RefCell::new(Times::default()));
        let watch = TimesOfRun(times.clone());
        Run::of(schedule.clone(), seed).watched_by(Vec::new()).watched_also_by(Box::new(watch)).execute();
        all.absorb(&times.borrow());
    }
    all
}

/// A run in its course.
struct Stage {
    fleet: Fleet,
    begin_ms: u64,
    violations: Vec<String>,
    /// Hosts that start again, and when.
    back: VecDeque<(u64, usize)>,
}

impl Stage {
    fn at_ms(&self) -> u64 {
        wall::ms_since_1970().saturating_sub(self.begin_ms)
    }

    /// All times so far. What nodes told comes in the order in which it was read, not that in which it was.
    fn times(&mut self) -> Times {
        self.fleet.hear();
        let mut told: Vec<_> = self.fleet.told.iter().collect();
        told.sort_by_key(|(at_ms, ..)| *at_ms);
        let mut times = Times::default();
        told.into_iter().for_each(|(at_ms, host, told)| times.hear(*at_ms, *host, told.clone()));
        times
    }

    /// Lets time pass, and starts those whose time has come.
    fn wait_until(&mut self, at_ms: u64) -> Result<(), String> {
        loop {
            let next = self.back.front().map_or(at_ms, |(when, _)| at_ms.min(*when));
            wall::sleep(Duration::from_millis(next.saturating_sub(self.at_ms())));
            self.fleet.hear();
            match self.back.pop_front_if(|(when, _)| *when <= at_ms) {
                Some((_, host)) => self.fleet.start_again(host)?,
                None => return Ok(()),
            }
        }
    }

    fn play(
        &mut self,
        script: &Script,
        schedule: &Schedule,
        seed: u64,
        left_out: &mut Vec<String>,
    ) -> Result<(), String> {
        let mut victims = Dice::new(seed).child(KILLS);
        for (at_ms, step) in &script.steps {
            self.wait_until(*at_ms)?;
            match step {
                Step::Kill(host) => self.fleet.kill(*host),
                Step::Start(host) => self.fleet.start_again(*host)?,
                Step::Leave(host) => self.fleet.leave(*host)?,
                Step::Freeze(host) => self.fleet.freeze(*host, true),
                Step::Thaw(host) => self.fleet.freeze(*host, false),
                Step::KillSomebody(back_after_ms) => {
                    let holders: Vec<usize> = self.times().holders().into_iter().collect();
                    if let Some(victim) = victims.pick(&holders) {
                        self.fleet.kill(*victim);
                        self.back.push_back((at_ms + back_after_ms, *victim));
                    }
                }
                Step::Links(links) => self.fleet.follow(links)?,
                Step::Deploy(host, deploy) => self.deploy(*host, deploy)?,
                Step::Command(host, words) => {
                    let words: Vec<&str> = words.iter().map(String::as_str).collect();
                    if let Some(host) = self.fleet.next_up(*host) {
                        self.fleet.command(host, &words)?;
                    }
                }
                Step::Expect(that) => self.expect(that, LATE, left_out),
            }
        }
        self.wait_until(schedule.faults_end_ms())
    }

    fn deploy(&mut self, host: usize, deploy: &Deploy) -> Result<(), String> {
        let (Some(host), Some(text)) = (self.fleet.next_up(host), manifest(deploy)) else { return Ok(()) };
        let file = |extension: &str| format!("{}.{extension}", deploy.workload);
        let root = self.fleet.root().to_owned();
        let write = |name: String, bytes: &[u8]| {
            fs::write(root.join(&name), bytes).map_err(|e| format!("{name} cannot be written: {e}"))
        };
        write(file("wasm"), &Component::of(deploy).0)?;
        write(file("yaml"), text.as_bytes())?;
        self.fleet.command(host, &["deploy", "-f", &file("yaml")]).map(drop)
    }

    /// Heals what is ill, and looks whether all that is expected comes true.
    fn end(&mut self, script: &Script, limit: Duration, left_out: &mut Vec<String>) -> Result<(), String> {
        self.fleet.follow(&script.links)?;
        for host in self.fleet.off() {
            self.fleet.start_again(host)?;
        }
        let begin = wall::now();
        for that in &script.at_end {
            let left = limit.saturating_sub(Duration::from_secs_f64(wall::seconds_since(begin)));
            self.expect(that, left, left_out);
        }
        Ok(())
    }

    fn expect(&mut self, that: &Expect, within: Duration, left_out: &mut Vec<String>) {
        let (begin, at_ms) = (wall::now(), self.at_ms());
        loop {
            match self.times().holds(that) {
                Some(Ok(())) => return,
                None => return left_out.push(format!("at {at_ms} ms, expected: {that:?}")),
                Some(Err(why)) if wall::seconds_since(begin) >= within.as_secs_f64() => {
                    return self.violations.push(format!("{at_ms} ms: {why}"));
                }
                Some(Err(_)) => wall::sleep(PAUSE),
            }
        }
    }
}

/// Both runs side by side.
fn table(line: &Line) -> String {
    let mut text = format!("{:<12}{:>22}{:>22}{:>10}\n", "", "simulated", "real processes", "medians");
    let all = [
        ("failover", line.simulated.recovery_ms, line.took.recovery_ms),
        ("transfer", line.simulated.transfer_ms, line.took.transfer_ms),
        ("news", line.simulated.news_ms, line.took.news_ms),
    ];
    for (what, simulated, real) in all {
        let of = |times: Quantiles| match (times.p50, times.p99) {
            (Some(p50), Some(p99)) => format!("{p50} ms (p99 {p99})"),
            _ => "never".to_owned(),
        };
        let apart = match (simulated.p50, real.p50) {
            (Some(simulated), Some(real)) if simulated > 0 => {
                format!("{:+.0} %", (real as f64 / simulated as f64 - 1.0) * 100.0)
            }
            _ => String::new(),
        };
        text.push_str(&format!("{what:<12}{:>22}{:>22}{apart:>10}\n", of(simulated), of(real)));
    }
    text.trim_end().to_owned()
}
