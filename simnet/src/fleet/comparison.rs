//! Compares the nodes' scheduler with first-fit and with an oracle, on the same jobs and passes.

use super::trial::{self, Ending, Outcome, Policy};
use super::workload::{ALLOWED_TIME_MAX, Job, draw_jobs};
use super::{Fleet, WARM_UP, oracle, percentile};
use crate::dice::{Dice, PPM};
use crate::link::{Contacts, OneByOne, Route, Topology};
use orbweave_model::Mono;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Longest time for which a run continues after its last submission.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(12 * 3_600);
const JOBS_RNG_STREAM: u64 = 31;
const FAILURES_RNG_STREAM: u64 = 32;

/// The parameters of a comparison.
#[derive(Debug, Clone, Copy)]
pub struct ComparisonOptions {
    /// Length of the period in which jobs are submitted.
    pub duration: Duration,
    /// Number of jobs.
    pub jobs: usize,
    /// Number of kinds of payload. Each satellite carries one, and each job requires one.
    pub payloads: usize,
    /// Percentage of passes that fail in the second condition. With 0, there is no second condition.
    pub failing_percent: u32,
    /// The seed of the jobs, the failing passes and the nodes.
    pub seed: u64,
}

/// The result of a comparison.
#[derive(Debug, Clone, Serialize)]
pub struct Comparison {
    /// Number of satellites.
    pub satellites: usize,
    /// Number of ground stations.
    pub stations: usize,
    /// Number of submitted jobs.
    pub jobs: usize,
    /// The seed.
    pub seed: u64,
    /// The results without and with failing passes.
    pub conditions: Vec<Condition>,
    /// The invariants that were violated.
    pub violations: Vec<String>,
}

/// The results with one percentage of failing passes.
#[derive(Debug, Clone, Serialize)]
pub struct Condition {
    /// Percentage of passes that fail without warning.
    pub failing_percent: u32,
    /// Number of jobs whose deadline the oracle meets if no pass fails. All times are those of these jobs.
    pub feasible_jobs: usize,
    /// The median time to result if a satellite were always in contact.
    pub median_without_waiting_s: Option<f64>,
    /// The results of the nodes' scheduler.
    pub scheduler: Score,
    /// The results of first-fit.
    pub first_fit: Score,
    /// The results of the oracle.
    pub oracle: Score,
}

impl Condition {
    /// Returns the scores with their names.
    pub fn scores(&self) -> [(&'static str, &Score); 3] {
        [("oracle", &self.oracle), ("scheduler", &self.scheduler), ("first-fit", &self.first_fit)]
    }
}

/// The results of one way of choosing satellites.
#[derive(Debug, Clone, Serialize)]
pub struct Score {
    /// Number of all jobs whose result arrived by their deadline.
    pub deadlines_met: usize,
    /// Number of all jobs that were refused.
    pub refused: usize,
    /// Number of all jobs that were accepted, but have no result.
    pub without_result: usize,
    /// The median time to result. A job without a result counts as infinitely late, which gives `None`.
    pub median_s: Option<f64>,
    /// The 90th percentile of the time to result.
    pub p90_s: Option<f64>,
    /// The times of the feasible jobs that have a result, sorted.
    #[serde(skip)]
    pub times: Vec<Duration>,
}

impl Score {
    fn of(jobs: &[Job], times: &[Option<Duration>], is_feasible: &[bool], refused: usize) -> Self {
        let is_met =
            |(job, time): &(&Job, &Option<Duration>)| time.is_some_and(|time| time <= job.allowed_time);
        let feasible = times.iter().zip(is_feasible).filter(|(_, is_feasible)| **is_feasible);
        let mut sorted: Vec<Option<Duration>> = feasible.map(|(time, _)| *time).collect();
        sorted.sort_by_key(|time| time.unwrap_or(Duration::MAX));
        let seconds =
            |percent| percentile(&sorted, percent).flatten().map(|time| time.as_millis() as f64 / 1e3);
        Self {
            deadlines_met: jobs.iter().zip(times).filter(is_met).count(),
            refused,
            without_result: times.iter().filter(|time| time.is_none()).count().saturating_sub(refused),
            median_s: seconds(50),
            p90_s: seconds(90),
            times: sorted.iter().flatten().copied().collect(),
        }
    }
}

/// Runs the comparison. After each run, passes its assignments and each job's times to `log`.
pub fn compare(
    fleet: &Fleet,
    options: &ComparisonOptions,
    log: &mut dyn FnMut(String),
) -> Result<Comparison, String> {
    let ComparisonOptions { duration, payloads, seed, .. } = *options;
    let (stations, satellites) = (fleet.stations().len(), fleet.satellites().len());
    if stations == 0 || !(1..=satellites).contains(&payloads) {
        return Err(format!("{payloads} kinds of payload need a station and at least as many satellites"));
    }
    let dice = Dice::new(seed);
    let jobs = draw_jobs(
        dice.child(JOBS_RNG_STREAM),
        options.jobs,
        (WARM_UP, WARM_UP + duration),
        (stations, payloads),
    );
    let length = WARM_UP + duration + duration.clamp(ALLOWED_TIME_MAX, DRAIN_TIME_MAX);
    let mut comparison = Comparison {
        satellites,
        stations,
        jobs: jobs.len(),
        seed,
        conditions: Vec::new(),
        violations: Vec::new(),
    };
    let mut is_feasible = Vec::new();
    for failing_percent in [0].into_iter().chain(Some(options.failing_percent).filter(|percent| *percent > 0))
    {
        let links = || true_links(fleet, length, failing_percent, dice.child(FAILURES_RNG_STREAM));
        let contacts = links()?.1;
        let bound = |job: &Job| {
            let on = |satellite| oracle::time_to_result(job, contacts.get(&satellite)?);
            fleet.satellites_with(job.payload, payloads).filter_map(on).min()
        };
        let bounds: Vec<Option<Duration>> = jobs.iter().map(bound).collect();
        if failing_percent == 0 {
            let fits =
                |(job, bound): (&Job, &Option<Duration>)| bound.is_some_and(|time| time <= job.allowed_time);
            is_feasible = jobs.iter().zip(&bounds).map(fits).collect();
        }
        let mut score = |policy: Policy| -> Result<Score, String> {
            let run = format!("{policy:?}, {failing_percent} % failing");
            let mut cluster = fleet.cluster(links()?.0, payloads, seed);
            let Outcome { endings, assignments } =
                trial::run(&mut cluster, (fleet, payloads), &jobs, policy, Mono(0) + length)?;
            comparison
                .violations
                .extend(cluster.violations().iter().map(|violation| format!("{run}: {violation}")));
            assignments.iter().for_each(|line| log(format!("{run}: {line}")));
            let mut times = Vec::new();
            for (job, bound) in jobs.iter().zip(&bounds) {
                let ending = endings.get(&job.name);
                let time = if let Some(Ending::Result(at)) = ending {
                    Some(at.since(job.submitted_at))
                } else {
                    None
                };
                if time.is_some_and(|time| bound.is_none_or(|bound| time < bound)) {
                    comparison
                        .violations
                        .push(format!("{run}: {} finished sooner than the oracle allows", job.name));
                }
                let outcome = time.map_or_else(|| format!("{ending:?}"), |time| format!("{time:.1?}"));
                log(format!("{run}: {outcome}, oracle {bound:.1?}: {job:?}"));
                times.push(time);
            }
            let refused = endings.values().filter(|ending| matches!(ending, Ending::Refused(_))).count();
            Ok(Score::of(&jobs, &times, &is_feasible, refused))
        };
        let (scheduler, first_fit) = (score(Policy::Planned)?, score(Policy::FirstFit)?);
        if failing_percent == 0 && scheduler.without_result > 0 {
            comparison.violations.push(format!("{} accepted jobs have no result", scheduler.without_result));
        }
        let always = Contacts::new(vec![(Mono(0), Mono(u64::MAX))]);
        let unhindered: Vec<_> = jobs.iter().map(|job| oracle::time_to_result(job, &always)).collect();
        comparison.conditions.push(Condition {
            failing_percent,
            feasible_jobs: is_feasible.iter().filter(|is_feasible| **is_feasible).count(),
            median_without_waiting_s: Score::of(&jobs, &unhindered, &is_feasible, 0).median_s,
            scheduler,
            first_fit,
            oracle: Score::of(&jobs, &bounds, &is_feasible, 0),
        });
    }
    Ok(comparison)
}

/// Returns the links without a random selection of the passes, and each satellite's remaining contacts with
/// any station.
fn true_links(
    fleet: &Fleet,
    length: Duration,
    failing_percent: u32,
    mut dice: Dice,
) -> Result<(OneByOne, BTreeMap<usize, Contacts>), String> {
    let planned = fleet.links(length)?;
    let (mut links, mut contacts) = (BTreeMap::new(), BTreeMap::new());
    for satellite in fleet.satellites() {
        let mut with_any_station = Vec::new();
        for station in fleet.stations() {
            let (a, b) = (satellite as u32, station as u32);
            let Some(passes) = planned.contacts(a, b) else { continue };
            let mut working = passes.windows().to_vec();
            working.retain(|_| !dice.chance(failing_percent.min(100) * (PPM / 100)));
            with_any_station.extend_from_slice(&working);
            let Route { model, extra } = planned.route(a, b);
            let route = Route { model: Arc::new((*model).clone().contacts(Contacts::new(working))), extra };
            links.extend([((a, b), route.clone()), ((b, a), route)]);
        }
        contacts.insert(satellite, Contacts::new(with_any_station));
    }
    Ok((OneByOne { other: Box::new(planned), links }, contacts))
}
