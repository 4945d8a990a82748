//! Jobs that read the output of a source job. A batch waits for the matching batch of the source job, or for
//! all of them if the reading job has one task.
//!
//! The leader of the reading job queries the source job's coordinators as a client would, and accepts the
//! result that a majority reports. It dispatches each batch with the blobs that its tasks read.

use crate::context::Context;
use crate::job::message::JobMessage;
use crate::job::outcome::{Conclusion, JobReport, truncate_reason};
use crate::job::ticket::JobSpec;
use crate::job_view::JobsView;
use crate::jobs::Jobs;
use orbweave_model::{NodeId, WorkloadName};

impl Jobs {
    /// Queries the coordinators of a job's source job, if batches are waiting for input.
    pub(super) fn query_source_job(&mut self, ctx: &mut Context, name: &WorkloadName) {
        let now = ctx.now.mono;
        let Some((leadership, spec)) = self.leadership_mut(name) else { return };
        let Some(source) = spec.source.as_ref().filter(|_| !leadership.batches_awaiting_input.is_empty())
        else {
            return;
        };
        let Some(first) = leadership.source_job_outputs.start_query(now) else { return };
        if leadership.batches_ready_to_dispatch.is_empty() {
            leadership.wait_reason = Some(format!("waiting for the output of job {}", source.job));
        }
        let message = JobMessage::Tell(source.job.clone(), first);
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
