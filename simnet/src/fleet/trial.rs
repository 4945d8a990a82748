//! Runs a list of jobs on real nodes, and records when each result is final.

use super::Fleet;
use super::workload::Job;
use crate::check::{Jobs, jobs_told};
use crate::cluster::Cluster;
use crate::hooks::{Checker, Observed};
use orbweave_core::interface::{EventKind, Output};
use orbweave_core::io::Write;
use orbweave_core::job::outcome::Conclusion;
use orbweave_core::job::ticket::STEWARDS_MAX;
use orbweave_model::Mono;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// The deadline on a first-fit job's ticket, which is late enough that the job is not refused.
const FIRST_FIT_ALLOWED_TIME: Duration = Duration::from_secs(3 * 24 * 3_600);
/// Interval at which the run checks whether the last jobs have ended.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_secs(60);

/// The way in which a job's satellite is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Policy {
    /// The nodes choose.
    Planned,
    /// A label pins the job to the first eligible satellite among those with the fewest unfinished jobs.
    FirstFit,
}

/// The end of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Ending {
    /// A majority of the coordinators had the result at the given time.
    Result(Mono),
    /// The submission failed for the given reason.
    Refused(String),
    /// The job was accepted, and ended without a result.
    Failed,
}

/// The course of a run.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// The ending of each job that has one, by name.
    pub endings: BTreeMap<String, Ending>,
    /// The assignments that the jobs' leaders reported, in order.
    pub assignments: Vec<String>,
}

/// Runs `jobs` until all have ended, or until `end`.
pub(super) fn run(
    cluster: &mut Cluster,
    (fleet, payloads): (&Fleet, usize),
    jobs: &[Job],
    policy: Policy,
    end: Mono,
) -> Result<Outcome, String> {
    let outcome = Rc::new(RefCell::new(Outcome::default()));
    cluster.add_checker(Box::<Jobs>::default());
    cluster.add_checker(Box::new(EndingRecorder { outcome: outcome.clone(), written: BTreeMap::new() }));
    fleet.satellites().for_each(|i| cluster.join(i));
    let mut pinned: Vec<(&str, usize)> = Vec::new();
    for job in jobs {
        cluster.run_until(job.submitted_at);
        let stations = fleet.station_count;
        let count = if stations < STEWARDS_MAX { 1 } else { STEWARDS_MAX };
        let coordinators: Vec<usize> = (0..count).map(|k| (job.origin + k) % stations).collect();
        let (requires, allowed_time) = match policy {
            Policy::Planned => (format!("payload={}", job.payload), job.allowed_time),
            Policy::FirstFit => {
                pinned.retain(|(name, _)| !outcome.borrow().endings.contains_key(*name));
                let load = |satellite: &usize| pinned.iter().filter(|(_, on)| on == satellite).count();
                let chosen = fleet.satellites_with(job.payload, payloads).min_by_key(load);
                let satellite = chosen.ok_or("there are more kinds of payload than satellites")?;
                pinned.push((&job.name, satellite));
                (format!("host={satellite}"), FIRST_FIT_ALLOWED_TIME)
            }
        };
        let mut spec = cluster.shaped_job(&job.name, job.shape, &coordinators);
        spec.requires = requires.parse().map_err(|why| format!("{requires}: {why}"))?;
        spec.deadline = cluster.wall() + allowed_time;
        cluster.submit_shaped_job(job.origin, &job.name, &spec);
    }
    while outcome.borrow().endings.len() < jobs.len() && cluster.time < end {
        cluster.run_until(end.min(cluster.time + DRAIN_POLL_INTERVAL));
    }
    Ok(outcome.take())
}

/// Records the first moment at which a client could see that a job has ended.
struct EndingRecorder {
    outcome: Rc<RefCell<Outcome>>,
    /// For each host, the jobs about which it is writing to its disk.
    written: BTreeMap<usize, BTreeSet<String>>,
}

impl Checker for EndingRecorder {
    fn name(&self) -> &'static str {
        "job endings"
    }

    fn reads_messages(&self) -> bool {
        false
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        match event {
            Observed::Output(Output::Reply { id, result: Err(why) }) => {
                if let Some(ticket) =
                    cluster.hosts[host].submission(id.0).and_then(|bytes| cluster.read(bytes))
                {
                    self.outcome
                        .borrow_mut()
                        .endings
                        .insert(ticket.id().key.clone(), Ending::Refused(why.clone()));
                }
            }
            Observed::Output(Output::Notify(event)) if event.kind == EventKind::OfferSent => {
                let line = format!(
                    "{}: {} {}",
                    cluster.wall(),
                    event.text,
                    event.cause.as_deref().unwrap_or_default()
                );
                self.outcome.borrow_mut().assignments.push(line);
            }
            Observed::Output(Output::Persist { writes, .. }) => {
                let jobs = writes.iter().filter_map(|write| match write {
                    Write::PutEntry { key, .. } => std::str::from_utf8(key).ok()?.split(' ').next(),
                    _ => None,
                });
                self.written.entry(host).or_default().extend(jobs.map(str::to_owned));
            }
            Observed::Settled if cluster.hosts[host].disk.pending() == 0 => {
                for job in self.written.remove(&host).unwrap_or_default() {
                    let ending =
                        match jobs_told(cluster, &job).and_then(|(mut batches, _)| batches.remove(&0)) {
                            Some(Conclusion::Ran(_)) => Ending::Result(cluster.time),
                            Some(_) => Ending::Failed,
                            None => continue,
                        };
                    self.outcome.borrow_mut().endings.entry(job).or_insert(ending);
                }
            }
            _ => {}
        }
        Ok(())
    }
}
