//! Checks that the reported outcome of a job's batch never changes, and that every accepted job finishes.
//!
//! The check takes the view of a client that reaches all running job coordinators. A client that reaches
//! fewer sees fewer outcomes, but never different ones.

use crate::cluster::Cluster;
use crate::hooks::{Checker, Observed};
use orbweave_core::interface::Output;
use orbweave_core::io::Write;
use orbweave_core::job::outcome::{Conclusion, JobReport, concluded};
use orbweave_core::job::ticket::JobSpec;
use orbweave_model::Hash;
use orbweave_state::record::RecordKind;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Checks that batch outcomes are final and that accepted jobs finish. See the [module](self).
#[derive(Debug, Default)]
pub struct Jobs {
    /// Accepted jobs, each with the job whose output it reads, if any.
    input_job_by_job: BTreeMap<String, Option<String>>,
    /// The last reported outcome of each batch.
    reported_outcomes: BTreeMap<(String, u32), Conclusion>,
    /// Batches that a worker has started.
    started_batches: BTreeSet<(String, u32)>,
    /// For each host, the jobs for which it has written state that is not yet checked.
    unchecked_jobs_by_host: BTreeMap<usize, BTreeSet<String>>,
}

/// Returns the outcomes of a job's batches as a client would currently see them, and the number of batches.
/// If the coordinators hold different jobs with this name, uses the job that most coordinators hold.
pub fn told(cluster: &Cluster, job: &str) -> Option<(BTreeMap<u32, Conclusion>, u32)> {
    let job = job.parse().ok()?;
    // A client reaches only one of two processes with the same key.
    let nodes = cluster.up().filter(|(i, host)| {
        !cluster.is_clone(*i) || cluster.host_of(&host.id).is_none_or(|i| !cluster.hosts[i].is_up())
    });
    let nodes = nodes.filter_map(|(_, host)| host.up());
    let mut by_job: BTreeMap<Hash, (Arc<JobSpec>, Vec<JobReport>)> = BTreeMap::new();
    for report in nodes.flat_map(|node| node.jobs(Some(&job))) {
        let ticket = cluster.read(&report.ticket)?;
        let spec = JobSpec::of(&ticket).ok()?;
        let identity = spec.identity(&ticket.id().author);
        by_job.entry(identity).or_insert_with(|| (spec, Vec::new())).1.push(report);
    }
    let (spec, reports) = by_job.into_values().max_by_key(|(_, reports)| reports.len())?;
    Some((concluded(&spec, &reports), spec.lots()))
}

/// Returns whether a batch's new outcome is consistent with its earlier outcome. The only change allowed is
/// from `NotRun` (known not to have run) to `GivenUp` (may have run).
fn is_outcome_consistent(before: &Conclusion, now: &Conclusion) -> bool {
    match (before, now) {
        (Conclusion::NotRun(before), Conclusion::GivenUp(now)) => before == now,
        _ => before == now,
    }
}

impl Checker for Jobs {
    fn name(&self) -> &'static str {
        "jobs"
    }

    fn reads_messages(&self) -> bool {
        false
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        match event {
            Observed::Output(Output::Reply { id, result: Ok(()) }) => {
                let submitted = cluster.hosts[host].submission(id.0).and_then(|bytes| cluster.read(bytes));
                if let Some(ticket) = submitted.filter(|record| record.id().kind == RecordKind::JOB) {
                    let source = JobSpec::of(&ticket).ok().and_then(|spec| spec.source.clone());
                    self.input_job_by_job
                        .insert(ticket.id().key.clone(), source.map(|source| source.job.to_string()));
                }
            }
            Observed::Output(Output::RunBatch(run)) => {
                self.started_batches.insert((run.job.to_string(), run.lot));
            }
            Observed::Output(Output::Persist { writes, .. }) => {
                let keys = writes.iter().filter_map(|write| match write {
                    Write::PutEntry { key, .. } => std::str::from_utf8(key).ok()?.split(' ').next(),
                    _ => None,
                });
                for job in keys {
                    self.unchecked_jobs_by_host.entry(host).or_default().insert(job.to_owned());
                }
            }
            // Wait until no write is pending, so that all of the host's writes are checked together.
            Observed::Settled
                if self.unchecked_jobs_by_host.contains_key(&host)
                    && cluster.hosts[host].disk.pending() == 0 =>
            {
                for job in self.unchecked_jobs_by_host.remove(&host).unwrap_or_default() {
                    let Some((told, _)) = told(cluster, &job) else { continue };
                    for (batch, now) in told {
                        let key = (job.clone(), batch);
                        if matches!(now, Conclusion::NotRun(_)) && self.started_batches.contains(&key) {
                            return Err(format!(
                                "batch {batch} of {job} is reported as not run, but a worker started it"
                            ));
                        }
                        let before =
                            self.reported_outcomes.insert(key, now.clone()).unwrap_or_else(|| now.clone());
                        if !is_outcome_consistent(&before, &now) {
                            return Err(format!(
                                "batch {batch} of {job} was reported as {before:?}, and now as {now:?}"
                            ));
                        }
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn at_end(&mut self, cluster: &Cluster) -> Result<(), String> {
        for (job, source) in &self.input_job_by_job {
            // A job whose source job was never accepted waits for it until its own deadline.
            if source.as_ref().is_some_and(|source| !self.input_job_by_job.contains_key(source)) {
                continue;
            }
            let Some((told, batch_count)) = told(cluster, job) else {
                return Err(format!("{job} was accepted, but no node has a record of it"));
            };
            if told.len() as u64 != u64::from(batch_count) {
                return Err(format!(
                    "{job} was accepted, but only {} of its {batch_count} batches have an outcome",
                    told.len()
                ));
            }
        }
        Ok(())
    }
}
