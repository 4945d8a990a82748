//! Jobs that read the output of a source job. A batch waits for the matching batch of the source job, or for
//! all of them if the reading job has one task.
//!
//! The leader of the reading job queries the source job's coordinators as a client would, and accepts the
//! result that a majority reports. It dispatches each batch with the blobs that its tasks read.

use crate::context::Context;
use crate::job::message::JobMessage;
use crate::job::outcome::{Conclusion, JobReport, Receipt, concluded, truncate_reason};
use crate::job::source::exceeds_input_limit;
use crate::job::ticket::{JobSpec, OUTPUTS_BYTES_MAX, Pack};
use crate::jobs::Jobs;
use crate::jobs::view::JobsView;
use orbweave_model::{Mono, NodeId, WorkloadName};
use std::collections::BTreeMap;
use std::time::Duration;

/// Interval between queries to the coordinators of the source job.
const SOURCE_QUERY_INTERVAL: Duration = Duration::from_secs(1);

/// The outputs of a source job, which another job reads as its input. The leader of the reading job keeps
/// this state.
#[derive(Debug, Default)]
pub(crate) struct SourceJobOutputs {
    last_request_at: Option<Mono>,
    /// The latest report from each coordinator of the source job.
    reports_by_coordinator: BTreeMap<NodeId, JobReport>,
    /// For each finished batch of the source job, the batch's output or the reason why there is none.
    outputs_by_batch: BTreeMap<u32, Result<Pack, String>>,
    /// The worker that signed each output.
    writers_by_batch: BTreeMap<u32, NodeId>,
    /// The task count and batch size of the source job, once known.
    task_count_and_batch_size: Option<(u32, u32)>,
}

impl SourceJobOutputs {
    /// Returns the input of a batch of `spec`, or `None` if the source job has not written it yet.
    pub fn input_for_batch(&self, spec: &JobSpec, batch: u32) -> Option<Result<Vec<Pack>, String>> {
        match self.source_packs_for_batch(spec, batch) {
            Some(Ok(packs)) if exceeds_input_limit(&packs) => {
                let max = OUTPUTS_BYTES_MAX >> 30;
                Some(Err(format!(
                    "this job cannot read the output of its source job, because that output exceeds the \
                     input limit of {max} GiB"
                )))
            }
            packs => packs,
        }
    }

    /// Returns the worker that wrote the output of a batch of the source job.
    pub fn writer_of(&self, batch: u32) -> Option<NodeId> {
        self.writers_by_batch.get(&batch).copied()
    }

    fn source_packs_for_batch(&self, spec: &JobSpec, batch: u32) -> Option<Result<Vec<Pack>, String>> {
        let (tasks, size) = self.task_count_and_batch_size?;
        if spec.tasks == 1 {
            let all: Result<Vec<Pack>, String> = self.outputs_by_batch.values().cloned().collect();
            return (all.is_err() || self.outputs_by_batch.len() as u32 == tasks.div_ceil(size.max(1)))
                .then_some(all);
        }
        if (tasks, size) != (spec.tasks, spec.lot) {
            return Some(Err(format!(
                "this job must have the same number of tasks and the same batch size as the job whose \
                 output it reads: {tasks} tasks in batches of {size}"
            )));
        }
        self.outputs_by_batch.get(&batch).cloned().map(|pack| pack.map(|pack| vec![pack]))
    }

    /// Returns the first batch of the source job whose result is unknown.
    fn first_batch_without_known_result(&self) -> u32 {
        (0..).find(|batch| !self.outputs_by_batch.contains_key(batch)).unwrap_or(0)
    }

    fn add_report(&mut self, ctx: &Context, (name, spec): (&WorkloadName, &JobSpec), report: JobReport) {
        self.task_count_and_batch_size = Some((spec.tasks, spec.lot));
        self.reports_by_coordinator.insert(report.steward, report);
        let reports: Vec<JobReport> = self.reports_by_coordinator.values().cloned().collect();
        for (batch, conclusion) in
            concluded(spec, &reports).into_iter().filter(|(batch, _)| *batch < spec.lots())
        {
            let is_new =
                self.outputs_by_batch.insert(batch, output_pack_of_conclusion(&conclusion)).is_none();
            if is_new
                && let Conclusion::Ran(receipt) = &conclusion
                && let Ok((writer, _)) = Receipt::open(receipt, ctx.mesh, name, &*ctx.signature_verifier)
            {
                self.writers_by_batch.insert(batch, writer);
            }
        }
    }
}

fn output_pack_of_conclusion(conclusion: &Conclusion) -> Result<Pack, String> {
    match conclusion {
        Conclusion::Ran(receipt) => match Receipt::decode_unverified(receipt) {
            Some(receipt) if receipt.failed == 0 => Ok(receipt.output),
            Some(receipt) => Err(format!(
                "this job's input is missing, because {} of the tasks that produce it failed in the source \
                 job",
                receipt.failed
            )),
            None => {
                Err("cannot read the job's input: the source job's record of its result is malformed"
                    .to_owned())
            }
        },
        Conclusion::Cancelled => Err("the source job was cancelled".to_owned()),
        Conclusion::GivenUp(why) | Conclusion::NotRun(why) => {
            Err(format!("the source job was abandoned: {why}"))
        }
    }
}

impl Jobs {
    /// Queries the coordinators of a job's source job, if batches are waiting for input.
    pub(super) fn query_source_job(&mut self, ctx: &mut Context, name: &WorkloadName) {
        let now = ctx.now.mono;
        let Some((leadership, spec)) = self.leadership_mut(name) else { return };
        let Some(source) = spec.source.as_ref().filter(|_| !leadership.batches_awaiting_input.is_empty())
        else {
            return;
        };
        if leadership
            .source_job_outputs
            .last_request_at
            .is_some_and(|last_request| last_request + SOURCE_QUERY_INTERVAL > now)
        {
            return;
        }
        leadership.source_job_outputs.last_request_at = Some(now);
        if leadership.batches_ready_to_dispatch.is_empty() {
            leadership.wait_reason = Some(format!("waiting for the output of job {}", source.job));
        }
        let message = JobMessage::Tell(
            source.job.clone(),
            leadership.source_job_outputs.first_batch_without_known_result(),
        );
        for coordinator in source.stewards.clone() {
            ctx.send(coordinator, message.clone());
        }
    }

    /// Handles a request for this node's persisted state of a job, starting at batch `first`.
    pub(super) fn on_report_request(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        name: &WorkloadName,
        first: u32,
    ) {
        if let Some(coordinator) =
            self.coordinated_jobs.get_mut(name).filter(|coordinator| !coordinator.is_durable)
        {
            // The job could still be lost, so respond only once the ticket is durable.
            coordinator.nodes_awaiting_report.insert(from);
            return;
        }
        for mut report in self.job_reports(ctx, Some(name)) {
            report.lots.retain(|batch| batch.lot >= first);
            report.running.clear();
            ctx.send(from, JobMessage::Told(name.clone(), report));
        }
    }

    /// Handles a coordinator's report on the job `source`. Jobs led by this node may be waiting for that
    /// job's output.
    pub(super) fn on_source_report(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        from: NodeId,
        source: &WorkloadName,
        report: JobReport,
    ) {
        let reads = |spec: &JobSpec| {
            let source = spec.source.as_ref().filter(|of| of.job == *source && of.stewards.contains(&from));
            source.map(|source| source.identity)
        };
        let led = self.coordinated_jobs.iter().filter(|(_, coordinator)| coordinator.leadership.is_some());
        let readers: Vec<_> =
            led.filter_map(|(name, coordinator)| Some((name.clone(), reads(&coordinator.spec)?))).collect();
        if readers.is_empty() || report.steward != from {
            return;
        }
        let Ok((_, ticket, spec)) = view.verify_ticket(ctx, &report.ticket) else { return };
        let identity = spec.identity(&ticket.id().author);
        for (name, _) in readers.into_iter().filter(|(_, wanted)| *wanted == identity) {
            let Some((leadership, _)) = self.leadership_mut(&name) else { continue };
            leadership.source_job_outputs.add_report(ctx, (source, &spec), report.clone());
            self.dispatch_ready_batches(ctx, view, &name);
        }
    }

    /// Dispatches the batches whose input is available, and marks as `NotRun` those whose input will never be
    /// available.
    fn dispatch_ready_batches(&mut self, ctx: &mut Context, view: &JobsView<'_>, name: &WorkloadName) {
        let Some((leadership, spec)) =
            self.leadership_mut(name).filter(|(leadership, _)| leadership.is_elected)
        else {
            return;
        };
        let mut failed = Vec::new();
        for batch in leadership.batches_awaiting_input.clone() {
            match leadership.source_job_outputs.input_for_batch(spec, batch) {
                None => continue,
                Some(Ok(_)) => {
                    leadership.batches_ready_to_dispatch.insert(batch);
                    leadership.wait_reason = None;
                }
                Some(Err(why)) => failed.push((batch, why)),
            }
            leadership.batches_awaiting_input.remove(&batch);
        }
        for (batch, why) in failed {
            self.propose_conclusion(ctx, name, batch, Conclusion::NotRun(truncate_reason(&why)));
        }
        self.dispatch_batches(ctx, view, name);
    }
}
