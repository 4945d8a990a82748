//! Measures the real time that one node needs to assign a job to a satellite.
//!
//! The stations run, and know the satellites from preloaded records. The satellites do not run, so every
//! assigned job stays queued. The measured time is everything that the job's only coordinator computes
//! from the submission to the assignment, including its unrelated work in that interval.

use super::workload::draw_shape;
use super::{Fleet, WARM_UP, percentile};
use crate::cluster::Cluster;
use crate::decision_timer::{ProcessingTimer, WallClock};
use crate::dice::Dice;
use crate::hooks::{Checker, Observed};
use orbweave_core::interface::{EventKind, Output};
use orbweave_model::Mono;
use serde::Serialize;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// Maximum number of nodes that plan jobs.
const PLANNERS_MAX: usize = 20;
/// Virtual time within which a job must be assigned.
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(60);
/// Time span for which the links are computed. Nothing uses them, because no satellite runs.
const LINKS_SPAN: Duration = Duration::from_secs(60);

/// The result of [`measure_planning`].
#[derive(Debug, Clone, Serialize)]
pub struct PlanningReport {
    /// Number of satellites, each of which can run every job.
    pub satellites: usize,
    /// Number of ground stations.
    pub stations: usize,
    /// The times of each node's first job, for which it has no cached passes.
    pub cold: PlanningTimes,
    /// The times of the later jobs.
    pub warm: PlanningTimes,
}

/// The times that a group of jobs took from submission to assignment, in milliseconds.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct PlanningTimes {
    /// Number of jobs.
    pub jobs: usize,
    /// The median real time that the node computed.
    pub median_ms: f64,
    /// The longest real time that the node computed.
    pub max_ms: f64,
    /// The median virtual time, in which the node waited for its disk and its timers.
    pub waiting_median_ms: f64,
    /// The longest virtual time.
    pub waiting_max_ms: f64,
}

impl PlanningTimes {
    fn of(samples: &[(f64, Duration)]) -> Self {
        let median_and_max = |mut values: Vec<f64>| {
            values.sort_by(f64::total_cmp);
            [50, 100].map(|percent| percentile(&values, percent).unwrap_or(0.0) * 1e3)
        };
        let [median_ms, max_ms] = median_and_max(samples.iter().map(|(real_s, _)| *real_s).collect());
        let [waiting_median_ms, waiting_max_ms] =
            median_and_max(samples.iter().map(|(_, waited)| waited.as_secs_f64()).collect());
        Self { jobs: samples.len(), median_ms, max_ms, waiting_median_ms, waiting_max_ms }
    }
}

/// Submits one job to each of up to twenty stations, and then `warm_jobs` more to the same stations in turn.
pub fn measure_planning(
    fleet: &Fleet,
    warm_jobs: usize,
    seed: u64,
    clock: WallClock,
) -> Result<PlanningReport, String> {
    let planners = fleet.station_count.min(PLANNERS_MAX);
    if planners == 0 {
        return Err("the fleet has no station".into());
    }
    let mut cluster = fleet.cluster(fleet.links(LINKS_SPAN)?, 1, seed);
    let assigned = Rc::new(RefCell::new(BTreeMap::new()));
    cluster.add_checker(Box::new(AssignmentRecorder(assigned.clone())));
    cluster.run(WARM_UP);
    let (mut dice, mut samples) = (Dice::new(seed), Vec::new());
    for k in 0..planners + warm_jobs {
        let (name, host) = (format!("job-{k}"), k % planners);
        let mut spec = cluster.shaped_job(&name, draw_shape(&mut dice), &[host]);
        spec.requires = "payload=0".parse().map_err(|why| format!("{why}"))?;
        cluster.processing_timer = ProcessingTimer::with_clock(clock.clone());
        cluster.processing_timer.only_host = Some(host);
        let submitted_at = cluster.time;
        let command = cluster.submit_shaped_job(host, &name, &spec);
        cluster.until(ASSIGNMENT_TIMEOUT, |_| assigned.borrow().contains_key(&name));
        let Some((real_s, at)) = assigned.borrow().get(&name).copied() else {
            let refusal = cluster.hosts[host].replies.get(&command).and_then(|reply| reply.clone().err());
            return Err(format!("{name} was not assigned: {}", refusal.as_deref().unwrap_or("timed out")));
        };
        samples.push((real_s, at.since(submitted_at)));
    }
    let (cold, warm) = samples.split_at(planners);
    Ok(PlanningReport {
        satellites: fleet.satellites().len(),
        stations: fleet.station_count,
        cold: PlanningTimes::of(cold),
        warm: PlanningTimes::of(warm),
    })
}

/// Records the measured real time and the virtual time at each job's first assignment.
struct AssignmentRecorder(Rc<RefCell<BTreeMap<String, (f64, Mono)>>>);

impl Checker for AssignmentRecorder {
    fn name(&self) -> &'static str {
        "assignments"
    }

    fn reads_messages(&self) -> bool {
        false
    }

    fn observe(&mut self, cluster: &Cluster, _: usize, event: &Observed<'_>) -> Result<(), String> {
        if let Observed::Output(Output::Notify(event)) = event
            && event.kind == EventKind::OfferSent
            && let Some(job) =
                event.text.strip_prefix("assigned batch 0 of job ").and_then(|rest| rest.split(' ').next())
        {
            let times = (cluster.processing_timer.total_seconds(), cluster.time);
            self.0.borrow_mut().entry(job.to_owned()).or_insert(times);
        }
        Ok(())
    }
}
