//! The leading coordinator of a job: [dispatches](dispatch) batches to workers, and has their conclusions
//! recorded.
//!
//! A leader starts once a majority of the coordinators follow it. Under the first ballot, having the ticket
//! counts as following; later ballots need a promise. Any conclusion that a follower has recorded is proposed
//! again under the new ballot before anything else happens to that batch.

mod concluding;
mod dispatch;
mod giving_up;
mod reports;
mod scheduled;

use crate::context::Context;
use crate::job::message::{JobMessage, Ran, StewardMessage};
use crate::job::outcome::{Conclusion, LotReport, truncate_reason};
use crate::job::ticket::JobSpec;
use crate::job_view::JobsView;
use crate::jobs::Jobs;
use crate::upstream::SourceJobOutputs;
use orbweave_model::plant::{self, Plant};
use orbweave_model::{Branch, Hash, Mono, NodeId, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Delay before a request to an unresponsive coordinator or worker is repeated.
const REQUEST_RETRY_DELAY: Duration = Duration::from_secs(2);
/// Delay before a request to a lagging coordinator is repeated, once a majority has responded.
const LAGGING_COORDINATOR_RETRY_DELAY: Duration = Duration::from_secs(16);
/// Time after which a candidate without a majority abandons its ballot and starts again.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Time without a report after which a worker is assumed to have lost its batch.
const WORKER_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum time for a majority of the coordinators to record a proposed batch result. After this time, the
/// leader steps down so that the result is retried under a new ballot.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(120);
/// Number of failed attempts, such as lost workers, after which a batch is abandoned.
const BATCH_ATTEMPTS_MAX: u32 = 5;
/// Delay before a node that cannot run a job is tried again.
const REFUSING_WORKER_RETRY_DELAY: Duration = Duration::from_secs(10);
/// Number of dispatch rounds after which a job is abandoned if every node refused it in each round.
const REFUSED_DISPATCH_ROUNDS_MAX: u32 = 3;
/// The initial and the maximum number of concurrent batches per worker.
const WORKER_WINDOW_INITIAL_AND_MAX: (u32, u32) = (2, 64);
/// Time for which a busy worker gets no new batch, unless it finishes one.
const BUSY_WORKER_PAUSE: Duration = Duration::from_millis(500);

/// A batch that has been dispatched to a worker.
#[derive(Debug, Clone, Copy)]
struct DispatchedBatch {
    worker: NodeId,
    dispatched_at: Mono,
    last_request_at: Mono,
    worker_last_seen: Mono,
}

/// The flow control window that limits a worker's concurrent batches.
#[derive(Debug, Clone, Copy)]
struct WorkerFlowWindow {
    batches_in_flight_max: u32,
    batches_in_flight: u32,
    paused_until: Mono,
}

/// A batch's final result that the leader has proposed under the current ballot. There is at most one
/// proposal per batch.
#[derive(Debug, Clone)]
struct ConclusionProposal {
    conclusion: Conclusion,
    recording_coordinators: BTreeSet<NodeId>,
    proposed_at: Mono,
    last_request_at: Mono,
}

/// The state of a coordinator that leads a job, or is a candidate to lead it.
#[derive(Debug)]
pub(crate) struct Leadership {
    ballot: u64,
    started_at: Mono,
    last_request_at: Mono,
    followers: BTreeSet<NodeId>,
    pub is_elected: bool,
    /// The results that followers recorded under earlier leaders, by batch. Only the result with the highest
    /// ballot is kept, together with that ballot.
    conclusions_from_earlier_leaders: BTreeMap<u32, (u64, Conclusion)>,
    proposals_by_batch: BTreeMap<u32, ConclusionProposal>,
    /// Batches whose final result a majority of the coordinators have recorded.
    concluded_batches: BTreeSet<u32>,
    pub batches_ready_to_dispatch: BTreeSet<u32>,
    /// Batches whose input the source job has not written yet.
    pub batches_awaiting_input: BTreeSet<u32>,
    pub source_job_outputs: SourceJobOutputs,
    dispatched_batches: BTreeMap<u32, DispatchedBatch>,
    /// Batches that have been sent to a worker at least once.
    ever_dispatched_batches: BTreeSet<u32>,
    failed_attempts_by_batch: BTreeMap<u32, u32>,
    /// Batches whose output is being fetched, each with the worker that produced it.
    output_fetches_in_progress: BTreeSet<(u32, NodeId)>,
    worker_windows: BTreeMap<NodeId, WorkerFlowWindow>,
    /// Nodes that refused this job, each with the time until which it is skipped.
    refusing_workers_skipped_until: BTreeMap<NodeId, Mono>,
    /// Number of dispatch rounds in which all nodes refused the job, counted since a batch last ran.
    /// `is_refused_by_all_workers` is set during such a round.
    refused_dispatch_round_count: u32,
    is_refused_by_all_workers: bool,
    /// Nodes that refused each batch.
    refusing_nodes_by_batch: BTreeMap<u32, BTreeSet<NodeId>>,
    /// Workers to which the job's ticket has been sent.
    workers_with_ticket: BTreeSet<NodeId>,
    /// The reason why the remaining batches are not being dispatched.
    pub wait_reason: Option<String>,
    scheduled: scheduled::ScheduledBatches,
    /// The reason why a node on scheduled links last refused a batch.
    last_refusal: Option<String>,
}

impl Leadership {
    /// Creates the state of a candidate, which has a ballot but no followers yet.
    pub fn new_candidate(ballot: u64, now: Mono) -> Self {
        Self {
            ballot,
            started_at: now,
            last_request_at: now,
            followers: BTreeSet::new(),
            is_elected: false,
            conclusions_from_earlier_leaders: BTreeMap::new(),
            proposals_by_batch: BTreeMap::new(),
            concluded_batches: BTreeSet::new(),
            batches_ready_to_dispatch: BTreeSet::new(),
            batches_awaiting_input: BTreeSet::new(),
            source_job_outputs: SourceJobOutputs::default(),
            dispatched_batches: BTreeMap::new(),
            ever_dispatched_batches: BTreeSet::new(),
            failed_attempts_by_batch: BTreeMap::new(),
            output_fetches_in_progress: BTreeSet::new(),
            worker_windows: BTreeMap::new(),
            refusing_workers_skipped_until: BTreeMap::new(),
            refused_dispatch_round_count: 0,
            is_refused_by_all_workers: false,
            refusing_nodes_by_batch: BTreeMap::new(),
            workers_with_ticket: BTreeSet::new(),
            wait_reason: None,
            scheduled: Default::default(),
            last_refusal: None,
        }
    }

    /// Returns the dispatched batches and their workers.
    pub fn running_batches(&self) -> Vec<(u32, NodeId)> {
        let scheduled =
            self.scheduled.by_index.iter().filter(|(_, batch)| batch.assignment.stage.has_started());
        let scheduled = scheduled.map(|(index, batch)| (*index, batch.assignment.worker));
        self.dispatched_batches.iter().map(|(batch, run)| (*batch, run.worker)).chain(scheduled).collect()
    }

    fn worker_window_mut(&mut self, worker: NodeId) -> &mut WorkerFlowWindow {
        self.worker_windows.entry(worker).or_insert(WorkerFlowWindow {
            batches_in_flight_max: WORKER_WINDOW_INITIAL_AND_MAX.0,
            batches_in_flight: 0,
            paused_until: Mono(0),
        })
    }

    /// Removes a batch from its worker's window, and returns that worker.
    fn unassign_batch(&mut self, batch: u32) -> Option<NodeId> {
        let run = self.dispatched_batches.remove(&batch)?;
        let window = self.worker_window_mut(run.worker);
        debug_assert!(window.batches_in_flight > 0, "a dispatched batch is missing from its window");
        window.batches_in_flight = window.batches_in_flight.saturating_sub(1);
        Some(run.worker)
    }

    /// Queues a batch to run again, unless it has reached the attempt limit. Returns `true` if it has reached
    /// the limit.
    fn requeue_batch(&mut self, batch: u32, counts_as_attempt: bool) -> bool {
        self.unassign_batch(batch);
        if self.proposals_by_batch.contains_key(&batch) {
            return false;
        }
        let attempts = self.failed_attempts_by_batch.entry(batch).or_insert(0);
        *attempts += u32::from(counts_as_attempt);
        let is_exhausted = *attempts >= BATCH_ATTEMPTS_MAX;
        if !is_exhausted {
            self.batches_ready_to_dispatch.insert(batch);
        }
        is_exhausted
    }
}

impl Jobs {
    pub(super) fn leadership_mut(&mut self, name: &WorkloadName) -> Option<(&mut Leadership, &JobSpec)> {
        let coordinator = self.coordinated_jobs.get_mut(name)?;
        Some((coordinator.leadership.as_mut()?, &coordinator.spec))
    }

    /// Requests the support of the coordinators that do not follow this node yet: sends them the job's ticket
    /// and, for any ballot after the first, a `Prepare` message.
    pub(super) fn request_leadership_support(&mut self, ctx: &mut Context, name: &WorkloadName) {
        let now = ctx.now.mono;
        let Some(coordinator) = self.coordinated_jobs.get_mut(name) else { return };
        let Some(leadership) = &mut coordinator.leadership else { return };
        leadership.last_request_at = now;
        let ballot = leadership.ballot;
        let ticket = coordinator.ticket.bytes().to_vec().into();
        let ticket = if leadership.is_elected { JobMessage::Held(ticket) } else { JobMessage::Take(ticket) };
        let pending = coordinator
            .spec
            .stewards
            .iter()
            .filter(|coordinator| !leadership.followers.contains(coordinator));
        for to in pending.copied().collect::<Vec<_>>() {
            // A coordinator that was unreachable when the job was submitted has no ticket.
            ctx.send(to, ticket.clone());
            if ballot > 0 {
                self.send_to_coordinator(ctx, to, name, StewardMessage::Prepare(ballot));
            }
        }
    }

    /// Handles a coordinator's confirmation that it has the ticket.
    pub(super) fn on_ticket_confirmed(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        from: NodeId,
        name: &WorkloadName,
        digest: Hash,
    ) {
        let known = self.coordinated_jobs.get_mut(name).filter(|known| known.ticket.digest() == digest);
        let Some(known) = known else { return };
        known.replication.coordinators_with_job.insert(from);
        known.is_unshared &= from == ctx.me;
        let me = ctx.me;
        let Some((leadership, spec)) = self.leadership_mut(name) else { return };
        if !spec.stewards.contains(&from) {
            return;
        }
        let ballot = leadership.ballot;
        if ballot == 0 {
            leadership.followers.insert(from);
            self.lead_if_majority(ctx, view, name);
        } else if leadership.followers.contains(&me) && !leadership.followers.contains(&from) {
            // The coordinator could not promise before it had the job.
            self.send_to_coordinator(ctx, from, name, StewardMessage::Prepare(ballot));
        }
    }

    /// Handles a coordinator's Paxos promise, which includes the batch results that it has recorded.
    pub(super) fn on_promised(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        from: NodeId,
        name: &WorkloadName,
        ballot: u64,
        batches: Vec<LotReport>,
    ) {
        let me = ctx.me;
        let Some((leadership, spec)) = self.leadership_mut(name) else { return };
        if leadership.ballot != ballot || !spec.stewards.contains(&from) {
            return;
        }
        leadership.followers.insert(from);
        if leadership.is_elected {
            return;
        }
        let is_own = from == me;
        for LotReport { lot: batch, ballot, conclusion } in batches {
            let is_newer = leadership
                .conclusions_from_earlier_leaders
                .get(&batch)
                .is_none_or(|(before, _)| *before < ballot);
            if is_newer && batch < spec.lots() {
                leadership.conclusions_from_earlier_leaders.insert(batch, (ballot, conclusion));
            }
        }
        if is_own {
            self.request_leadership_support(ctx, name);
        }
        self.lead_if_majority(ctx, view, name);
    }

    fn lead_if_majority(&mut self, ctx: &mut Context, view: &JobsView<'_>, name: &WorkloadName) {
        let Some(coordinator) = self.coordinated_jobs.get_mut(name) else { return };
        let (Some(leadership), spec) = (&mut coordinator.leadership, &coordinator.spec) else { return };
        let majority = if plant::on(Plant::TakeoverReadsOne) { 1 } else { spec.majority() };
        if leadership.is_elected || leadership.followers.len() < majority {
            return;
        }
        (leadership.is_elected, coordinator.is_accepted_by_majority) = (true, true);
        let found = std::mem::take(&mut leadership.conclusions_from_earlier_leaders);
        let open = (0..spec.lots()).filter(|batch| !found.contains_key(batch)).collect();
        if spec.source.is_some() {
            leadership.batches_awaiting_input = open;
        } else {
            leadership.batches_ready_to_dispatch = open;
        }
        for (batch, (_, conclusion)) in found {
            Branch::JobLeaderAdoptedResult.mark();
            self.propose_conclusion(ctx, name, batch, conclusion.into_proposal_for_new_leader());
        }
        // Notify the coordinators that hold another job with this name that this job is accepted, and notify
        // the remaining coordinators that it has a leader.
        self.request_leadership_support(ctx, name);
        self.send_heartbeats(ctx, name);
        self.dispatch_batches(ctx, view, name);
        self.query_source_job(ctx, name);
    }

    fn send_heartbeats(&mut self, ctx: &mut Context, name: &WorkloadName) {
        let me = ctx.me;
        let Some(coordinator) = self.coordinated_jobs.get(name) else { return };
        let Some(leadership) = coordinator.leadership.as_ref().filter(|leadership| leadership.is_elected)
        else {
            return;
        };
        let message = StewardMessage::Leads(leadership.ballot, coordinator.is_finished);
        for to in coordinator.other_coordinators(me) {
            self.send_to_coordinator(ctx, to, name, message.clone());
        }
    }

    /// Steps down when another coordinator reports that it has promised a higher ballot.
    pub(super) fn on_ballot_outdated(
        &mut self,
        ctx: &Context,
        from: NodeId,
        name: &WorkloadName,
        promised: u64,
    ) {
        let now = ctx.now.mono;
        let Some(coordinator) = self.coordinated_jobs.get_mut(name) else { return };
        if !coordinator.spec.stewards.contains(&from) || coordinator.is_implausible_ballot(promised) {
            return;
        }
        if coordinator.leadership.as_ref().is_some_and(|leadership| leadership.ballot < promised) {
            coordinator.leadership = None;
            coordinator.leader_last_seen = now;
            coordinator.promised_ballot = coordinator.promised_ballot.max(promised);
        }
    }

    /// Handles a worker's response for a batch.
    pub fn on_worker_response(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        from: NodeId,
        (name, batch): (WorkloadName, u32),
        response: Ran,
    ) {
        let (now, nodes) = (ctx.now.mono, view.nodes.len());
        let Some(coordinator) = self.coordinated_jobs.get_mut(&name) else { return };
        let has_source = coordinator.spec.source.is_some();
        let Some(leadership) = coordinator.leadership.as_mut().filter(|leadership| leadership.is_elected)
        else {
            // The worker may have responded to an earlier leader. A receipt is signed, so it can be
            // forwarded.
            let leader = coordinator.ballot_owner(coordinator.promised_ballot);
            if matches!(response, Ran::Receipt(_)) && leader != ctx.me && from != leader {
                ctx.send(leader, JobMessage::Ran(name, batch, response));
            }
            return;
        };
        if let Some(run) = leadership.dispatched_batches.get_mut(&batch).filter(|run| run.worker == from) {
            run.worker_last_seen = now;
        }
        if let Ran::Receipt(bytes) = response {
            return self.on_receipt(ctx, view, (&name, batch), bytes, None);
        }
        if leadership.dispatched_batches.get(&batch).is_none_or(|run| run.worker != from) {
            return;
        }
        match response {
            Ran::Receipt(_) | Ran::Working => return,
            Ran::Busy => {
                let window = leadership.worker_window_mut(from);
                window.batches_in_flight_max = window.batches_in_flight.saturating_sub(1).max(1);
                window.paused_until = now + BUSY_WORKER_PAUSE;
                leadership.requeue_batch(batch, false);
            }
            Ran::Unable(why) => {
                leadership.refusing_workers_skipped_until.insert(from, now + REFUSING_WORKER_RETRY_DELAY);
                leadership.wait_reason = Some(truncate_reason(&why));
                // If all nodes refuse this batch, the batch itself is at fault.
                let refusals = leadership.refusing_nodes_by_batch.entry(batch).or_default();
                refusals.insert(from);
                let is_refused_by_all = refusals.len() >= nodes;
                // Keep trying if the input comes from another job: it may be only temporarily unreachable.
                if (leadership.requeue_batch(batch, false) || is_refused_by_all) && !has_source {
                    self.abandon_batch(ctx, &name, batch, &why);
                }
            }
            Ran::Unknown => {
                leadership.workers_with_ticket.remove(&from);
                self.send_batch(ctx, &name, batch, from);
            }
        }
        self.dispatch_batches(ctx, view, &name);
    }

    /// Repeats requests that got no response, and dispatches the batches of lost workers again.
    pub(super) fn tick_leaders(&mut self, ctx: &mut Context, view: &JobsView<'_>) {
        let (now, me) = (ctx.now.mono, ctx.me);
        let led = self.coordinated_jobs.iter().filter(|(_, coordinator)| coordinator.leadership.is_some());
        for name in led.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            let Some((leadership, _)) = self.leadership_mut(&name) else { continue };
            if !leadership.is_elected {
                let (since, last_request, ballot) =
                    (leadership.started_at, leadership.last_request_at, leadership.ballot);
                if ballot > 0 && now >= since + ELECTION_TIMEOUT {
                    if let Some(coordinator) = self.coordinated_jobs.get_mut(&name) {
                        coordinator.leadership = None;
                    }
                } else if now >= last_request + REQUEST_RETRY_DELAY
                    && (ballot == 0 || leadership.followers.contains(&me))
                {
                    self.request_leadership_support(ctx, &name);
                }
                continue;
            }
            if now >= leadership.last_request_at + LAGGING_COORDINATOR_RETRY_DELAY {
                self.request_leadership_support(ctx, &name);
            }
            self.send_heartbeats(ctx, &name);
            self.requeue_lost_batches(ctx, view, &name);
            self.resend_batches(ctx, &name);
            self.resend_proposals(ctx, &name);
            self.query_source_job(ctx, &name);
            self.dispatch_batches(ctx, view, &name);
        }
    }

    fn requeue_lost_batches(&mut self, ctx: &mut Context, view: &JobsView<'_>, name: &WorkloadName) {
        let now = ctx.now.mono;
        let Some((leadership, spec)) = self.leadership_mut(name) else { return };
        let longest = spec.max_batch_duration();
        for (batch, run) in leadership.dispatched_batches.clone() {
            let is_alive = view.is_alive(run.worker);
            // Regardless of the worker's reports, the batch should have finished by now.
            let is_late = now >= run.dispatched_at + longest;
            if is_alive && now < run.worker_last_seen + WORKER_TIMEOUT && !is_late {
                continue;
            }
            let Some((leadership, _)) = self.leadership_mut(name) else { return };
            if leadership.output_fetches_in_progress.contains(&(batch, run.worker)) {
                continue;
            }
            if is_late {
                ctx.send(run.worker, JobMessage::Over(name.clone(), batch));
            }
            let Some((leadership, _)) = self.leadership_mut(name) else { return };
            leadership.workers_with_ticket.remove(&run.worker);
            if leadership.requeue_batch(batch, true) {
                self.abandon_batch(ctx, name, batch, "several workers were lost while running the batch");
            }
        }
    }

    /// Periodically resends each dispatched batch to its worker, so that a worker that has restarted and lost
    /// its batches runs them again.
    fn resend_batches(&mut self, ctx: &mut Context, name: &WorkloadName) {
        let now = ctx.now.mono;
        let Some((leadership, _)) = self.leadership_mut(name) else { return };
        let is_silent = |batch: &u32, run: &DispatchedBatch| {
            now >= run.last_request_at + REQUEST_RETRY_DELAY
                && !leadership.proposals_by_batch.contains_key(batch)
        };
        let silent = leadership.dispatched_batches.iter().filter(|(batch, run)| is_silent(batch, run));
        for (batch, worker) in silent.map(|(batch, run)| (*batch, run.worker)).collect::<Vec<_>>() {
            self.send_batch(ctx, name, batch, worker);
        }
    }
}
