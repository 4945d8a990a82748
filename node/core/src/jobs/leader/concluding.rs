//! Concludes batches: the leader proposes the result of each batch, and a majority of the coordinators
//! records it.

use super::{
    ConclusionProposal, LAGGING_COORDINATOR_RETRY_DELAY, PROPOSAL_TIMEOUT, REQUEST_RETRY_DELAY,
    WORKER_WINDOW_INITIAL_AND_MAX,
};
use crate::context::Context;
use crate::interface::{Event, EventKind};
use crate::job::message::{JobMessage, StewardMessage};
use crate::job::outcome::{Conclusion, LotReport, Receipt, truncate_reason};
use crate::job_view::JobsView;
use crate::jobs::Jobs;
use crate::jobs::coordinator::PendingConclusion;
use minicbor::bytes::ByteVec;
use orbweave_model::{Branch, Mono, NodeId, WorkloadName};
use std::collections::BTreeSet;

impl Jobs {
    /// Proposes a batch's final result to all coordinators. Only the first proposal for a batch under the
    /// current ballot takes effect.
    pub(in crate::jobs) fn propose_conclusion(
        &mut self,
        ctx: &mut Context,
        name: &WorkloadName,
        batch: u32,
        conclusion: Conclusion,
    ) {
        let now = ctx.now.mono;
        let Some((leadership, spec)) = self.leadership_mut(name) else { return };
        if leadership.proposals_by_batch.contains_key(&batch) {
            return;
        }
        debug_assert!(!leadership.concluded_batches.contains(&batch), "a batch was concluded twice");
        leadership.batches_ready_to_dispatch.remove(&batch);
        leadership.batches_awaiting_input.remove(&batch);
        let proposal = ConclusionProposal {
            conclusion: conclusion.clone(),
            recording_coordinators: BTreeSet::new(),
            proposed_at: now,
            last_request_at: now,
        };
        leadership.proposals_by_batch.insert(batch, proposal);
        let message = StewardMessage::Record(LotReport { lot: batch, ballot: leadership.ballot, conclusion });
        for coordinator in spec.stewards.clone() {
            self.send_to_coordinator(ctx, coordinator, name, message.clone());
        }
    }

    pub(super) fn abandon_batch(&mut self, ctx: &mut Context, name: &WorkloadName, batch: u32, why: &str) {
        let Some((leadership, _)) = self.leadership_mut(name) else { return };
        Branch::JobBatchAbandoned.mark();
        // Under the first ballot, no earlier leader can have dispatched the batch.
        let never_ran = leadership.ballot == 0 && !leadership.ever_dispatched_batches.contains(&batch);
        let why = truncate_reason(why);
        self.propose_conclusion(
            ctx,
            name,
            batch,
            if never_ran { Conclusion::NotRun(why) } else { Conclusion::GivenUp(why) },
        );
    }

    /// Handles a coordinator's confirmation that it has persisted a batch's final result.
    pub(in crate::jobs) fn on_conclusion_recorded(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        name: &WorkloadName,
        batch: u32,
        ballot: u64,
    ) {
        let Some((leadership, spec)) = self.leadership_mut(name) else { return };
        if leadership.ballot != ballot || !spec.stewards.contains(&from) {
            return;
        }
        let Some(proposal) = leadership.proposals_by_batch.get_mut(&batch) else { return };
        proposal.recording_coordinators.insert(from);
        if proposal.recording_coordinators.len() < spec.majority()
            || !leadership.concluded_batches.insert(batch)
        {
            return;
        }
        debug_assert!(leadership.is_elected, "a candidate concluded a batch");
        debug_assert!(batch < spec.lots(), "the job has no such batch");
        let worker = leadership.unassign_batch(batch);
        let is_finished = leadership.concluded_batches.len() as u64 == u64::from(spec.lots());
        if let Some(ended) = leadership.scheduled.by_index.remove(&batch) {
            self.concluded_assignments.push((ended.assignment.batch, ended.assignment.worker, ended.cost));
            self.plan_no_later_than(ctx.now.mono);
        }
        if let Some(worker) = worker {
            ctx.send(worker, JobMessage::Over(name.clone(), batch));
        }
        if is_finished {
            self.finish_job(ctx, name);
            ctx.emit_event(Event::new(
                EventKind::JobOver,
                format!("all batches of job {name} have finished"),
            ));
            self.send_heartbeats(ctx, name);
        }
    }

    /// Handles a worker's receipt for a batch. The receipt is proposed as the final result only after the
    /// batch's output has been fetched, because the worker may disappear at any time. The output of a worker on
    /// scheduled links is fetched from the `station` that downloaded it.
    pub(super) fn on_receipt(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        (name, batch): (&WorkloadName, u32),
        bytes: ByteVec,
        station: Option<NodeId>,
    ) {
        let opened = Receipt::open(&bytes, ctx.mesh, name, &*ctx.signature_verifier);
        let Ok((worker, receipt)) = opened else { return };
        let Some(coordinator) = self.coordinated_jobs.get(name) else { return };
        let runs =
            coordinator.leadership.as_ref().and_then(|leadership| leadership.dispatched_batches.get(&batch));
        let is_worker = runs.is_some_and(|run| run.worker == worker)
            || view.is_possible_worker(&coordinator.spec, worker);
        if !coordinator.is_valid_receipt(batch, &receipt)
            || !is_worker
            || view.authority.is_revoked(&worker.into())
        {
            return;
        }
        let Some((leadership, _)) = self.leadership_mut(name) else { return };
        if leadership.concluded_batches.contains(&batch) {
            return ctx.send(worker, JobMessage::Over(name.clone(), batch));
        }
        if !leadership.proposals_by_batch.contains_key(&batch)
            && leadership.output_fetches_in_progress.insert((batch, worker))
        {
            let incoming =
                PendingConclusion::ProposeReceipt { job: name.clone(), batch, worker, receipt: bytes };
            if !self.fetch_output_and_defer_conclusion(
                ctx,
                name,
                station.unwrap_or(worker),
                receipt.output,
                incoming,
            ) && let Some((leadership, _)) = self.leadership_mut(name)
            {
                // The worker will send the receipt again.
                leadership.output_fetches_in_progress.remove(&(batch, worker));
            }
        }
    }

    /// Handles the result of fetching a batch's output.
    pub(in crate::jobs) fn on_output_fetched(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        (name, batch): (&WorkloadName, u32),
        worker: NodeId,
        receipt: ByteVec,
        is_fetched: bool,
    ) {
        let Some((leadership, _)) = self.leadership_mut(name).filter(|(leadership, _)| leadership.is_elected)
        else {
            return;
        };
        leadership.output_fetches_in_progress.remove(&(batch, worker));
        // Other nodes may send receipts too: for batches from an earlier leader, or forged ones.
        let is_assigned_worker =
            leadership.dispatched_batches.get(&batch).is_some_and(|run| run.worker == worker);
        if is_fetched {
            if is_assigned_worker {
                let window = leadership.worker_window_mut(worker);
                window.batches_in_flight_max =
                    (window.batches_in_flight_max + 1).min(WORKER_WINDOW_INITIAL_AND_MAX.1);
                window.paused_until = Mono(0);
            }
            (leadership.refused_dispatch_round_count, leadership.wait_reason) = (0, None);
            self.propose_conclusion(ctx, name, batch, Conclusion::Ran(receipt));
        } else if is_assigned_worker && leadership.requeue_batch(batch, true) {
            self.abandon_batch(ctx, name, batch, "cannot fetch the batch's output");
        }
        self.dispatch_batches(ctx, view, name);
    }

    pub(super) fn resend_proposals(&mut self, ctx: &mut Context, name: &WorkloadName) {
        let now = ctx.now.mono;
        let Some(coordinator) = self.coordinated_jobs.get_mut(name) else { return };
        let coordinators = coordinator.spec.stewards.clone();
        let Some(leadership) = &mut coordinator.leadership else { return };
        let ballot = leadership.ballot;
        let mut again = Vec::new();
        for (batch, proposal) in &mut leadership.proposals_by_batch {
            let retry_after = if leadership.concluded_batches.contains(batch) {
                LAGGING_COORDINATOR_RETRY_DELAY
            } else {
                REQUEST_RETRY_DELAY
            };
            if proposal.recording_coordinators.len() == coordinators.len()
                || now < proposal.last_request_at + retry_after
            {
                continue;
            }
            proposal.last_request_at = now;
            let missing = coordinators
                .iter()
                .filter(|coordinator| !proposal.recording_coordinators.contains(coordinator));
            let report = LotReport { lot: *batch, ballot, conclusion: proposal.conclusion.clone() };
            again.extend(missing.map(|coordinator| (*coordinator, report.clone())));
        }
        // The coordinators cannot record the conclusion, perhaps because the output is lost. Step down: under
        // the next ballot they report their state, and the batch may run again.
        let is_stuck = |(batch, proposal): (&u32, &ConclusionProposal)| {
            !leadership.concluded_batches.contains(batch) && now >= proposal.proposed_at + PROPOSAL_TIMEOUT
        };
        if leadership.proposals_by_batch.iter().any(is_stuck) {
            Branch::JobLeaderStuck.mark();
            (coordinator.leadership, coordinator.leader_last_seen) = (None, now);
            return;
        }
        let has_all =
            |proposal: &ConclusionProposal| proposal.recording_coordinators.len() == coordinators.len();
        if coordinator.is_finished && leadership.proposals_by_batch.values().all(has_all) {
            coordinator.replication.coordinators_with_job.extend(coordinators);
            coordinator.leadership = None;
        }
        for (coordinator, batch) in again {
            self.send_to_coordinator(ctx, coordinator, name, StewardMessage::Record(batch));
        }
    }
}
