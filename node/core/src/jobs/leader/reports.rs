//! Handles the reports of nodes on scheduled links, which stations forward to a job's coordinators.

use super::REFUSING_WORKER_RETRY_DELAY;
use crate::contacts::{Contacts, Direction, PartialOutput, Stage};
use crate::context::Context;
use crate::job::assignment::{BatchReport, BatchState, TaskCost};
use crate::job::outcome::{Receipt, truncate_reason};
use crate::job_view::JobsView;
use crate::jobs::Jobs;
use crate::peer_message::PeerMessage;
use orbweave_model::NodeId;
use std::time::Duration;

/// Maximum time by which a report is assumed to have been overtaken. A report that seems older comes from a
/// worker whose clock was corrected.
const REORDERING_MAX: Duration = Duration::from_secs(60);
/// Delay between a report and the review of the predictions, so that reports that arrive together share one.
const REVIEW_DELAY: Duration = Duration::from_millis(50);

impl Jobs {
    /// Handles a report that `station` forwarded.
    pub fn on_batch_report(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        contacts: &mut Contacts,
        station: NodeId,
        report: BatchReport,
    ) {
        let (name, index, worker) = (&report.batch.job, report.batch.index, report.worker);
        let ended = PeerMessage::BatchEnded(report.batch.clone(), worker, None);
        let job = self.coordinated_jobs.get(name).filter(|job| job.identity_hash == report.batch.identity);
        let leadership =
            job.and_then(|job| job.leadership.as_ref()).filter(|leadership| leadership.is_elected);
        if job.is_some_and(|job| job.is_finished)
            || leadership.is_some_and(|leadership| leadership.concluded_batches.contains(&index))
            || self.evicted_job_tombstones.contains_key(name)
        {
            return ctx.send(station, ended);
        }
        let (Some(job), Some(leadership)) = (job, leadership) else { return };
        if leadership.proposals_by_batch.contains_key(&index)
            || !view.scheduled_nodes_with_labels(&job.spec).any(|node| node == worker)
        {
            return;
        }
        let current = leadership.scheduled.by_index.get(&index).map(|scheduled| &scheduled.assignment);
        let mut receipt = None;
        let stage = match &report.state {
            BatchState::Waiting(0, 0) => Stage::Queued,
            BatchState::Waiting(component, input) => Stage::Upload(*component, *input),
            BatchState::Running(elapsed_ms) => {
                let expected = current
                    .zip(view.nodes.get(&worker))
                    .map(|(current, info)| current.demand.running_time(&info.capacity));
                let elapsed = Duration::from_millis(*elapsed_ms);
                // A batch that takes longer than expected is assumed to need half as long again.
                Stage::Running(
                    ctx.wall_time()
                        + expected.and_then(|expected| expected.checked_sub(elapsed)).unwrap_or(elapsed / 2),
                )
            }
            BatchState::Finished(bytes) => {
                let opened = Receipt::open(bytes, ctx.mesh, name, &*ctx.signature_verifier).ok();
                let valid = opened
                    .filter(|(signer, receipt)| *signer == worker && job.is_valid_receipt(index, receipt));
                let Some((_, valid)) = valid else { return };
                Stage::Download(receipt.insert(valid).output.size)
            }
            BatchState::Refused(why) if current.is_some_and(|current| current.worker == worker) => {
                return self.on_batch_refused(ctx, view, contacts, &report, why);
            }
            BatchState::Refused(_) => return,
        };
        let is_assigned = current.is_some_and(|current| current.worker == worker);
        // The worker has the batch from an earlier assignment. Use it if it is ahead.
        let is_ahead = current.map_or(leadership.batches_ready_to_dispatch.contains(&index), |current| {
            stage.rank() > current.stage.rank()
        });
        let adopted = job
            .assignment(contacts, report.batch.clone(), worker, stage)
            .filter(|_| !is_assigned && is_ahead);
        if !is_assigned && !is_ahead && !stage.has_started() && current.is_some() {
            return ctx.send(station, ended);
        }
        if let (Some(adopted), Some((leadership, _))) = (adopted, self.leadership_mut(name)) {
            leadership.assign(ctx, view, contacts, adopted);
        }
        let direction = if receipt.is_some() { Direction::Down } else { Direction::Up };
        contacts.set_pass_bytes_used(worker, station, direction, report.pass_bytes_used);
        self.record_progress(ctx, view, (station, &report), stage, receipt.as_ref());
        if let (BatchState::Finished(bytes), Some(receipt)) = (report.state, receipt)
            && report.downloaded_bytes == Some(receipt.output.size)
        {
            self.on_receipt(ctx, view, (name, index), bytes, Some(station));
        }
    }

    fn record_progress(
        &mut self,
        ctx: &Context,
        view: &JobsView<'_>,
        (station, report): (NodeId, &BatchReport),
        mut stage: Stage,
        receipt: Option<&Receipt>,
    ) {
        let Some((leadership, _)) = self.leadership_mut(&report.batch.job) else { return };
        let scheduled = leadership.scheduled.by_index.get_mut(&report.batch.index);
        let Some(scheduled) = scheduled.filter(|scheduled| scheduled.assignment.worker == report.worker)
        else {
            return;
        };
        let assignment = &mut scheduled.assignment;
        // Reports from one millisecond cannot be ordered by time, but the later one is never less advanced.
        let is_overtaken = (report.at, stage.rank()) < (scheduled.reported_at, assignment.stage.rank())
            && scheduled.reported_at < report.at + REORDERING_MAX;
        if is_overtaken && (receipt.is_none() || assignment.stage.rank() != stage.rank()) {
            return;
        }
        let before = assignment.partial_output;
        assignment.partial_output = receipt.and_then(|Receipt { output, .. }| {
            let known = before.filter(|known| {
                known.output == *output && known.holder != station && view.is_alive(known.holder)
            });
            let reported = report.downloaded_bytes.map(|bytes| PartialOutput {
                output: *output,
                holder: station,
                bytes: bytes.min(output.size),
            });
            reported.into_iter().chain(known).max_by_key(|partial| partial.bytes)
        });
        if let Some(Receipt { output, took_ms, .. }) = receipt {
            stage = Stage::Download(
                output.size.saturating_sub(assignment.partial_output.map_or(0, |partial| partial.bytes)),
            );
            let demand = &assignment.demand;
            let width = view.nodes.get(&report.worker).map_or(1, |info| demand.width(&info.capacity));
            scheduled.cost = Some(TaskCost {
                component: demand.component.hash,
                task_ms: took_ms / u64::from(demand.tasks.div_ceil(width).max(1)),
                output_bytes: output.size / u64::from(demand.tasks.max(1)),
            });
        }
        let has_progressed = matches!(stage, Stage::Upload(..)) && stage != assignment.stage;
        scheduled.is_unannounced |=
            has_progressed || stage.rank() != assignment.stage.rank() || before != assignment.partial_output;
        assignment.stage = stage;
        scheduled.reported_at = report.at.max(if is_overtaken { scheduled.reported_at } else { report.at });
        scheduled.last_report = Some((ctx.now.mono, false));
        scheduled.transfer_error = report.transfer_error.as_deref().map(truncate_reason);
        let review_at = leadership.scheduled.review_at.min(ctx.now.mono + REVIEW_DELAY);
        leadership.scheduled.review_at = review_at;
        self.plan_no_later_than(review_at);
    }

    fn on_batch_refused(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        contacts: &mut Contacts,
        report: &BatchReport,
        why: &str,
    ) {
        let (name, index) = (&report.batch.job, report.batch.index);
        let Some((leadership, _)) = self.leadership_mut(name) else { return };
        let why = truncate_reason(&format!(
            "{} cannot run batch {index}: {why}",
            view.mesh_queries.display_name(report.worker)
        ));
        leadership
            .refusing_workers_skipped_until
            .insert(report.worker, ctx.now.mono + REFUSING_WORKER_RETRY_DELAY);
        leadership.end_assignment(ctx, view, contacts, index);
        leadership.last_refusal = Some(why.clone());
        if leadership.requeue_batch(index, true) {
            self.abandon_batch(ctx, name, index, &why);
        }
        self.dispatch_batches(ctx, view, name);
    }
}
