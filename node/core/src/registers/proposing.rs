//! The Paxos proposer: runs the rounds that execute the tasks queued for each register.

mod retrying;

use super::batching::RoundBatchId;
use super::commands::RegisterTask;
use super::draft::{Piece, RegisterDraft, Result};
use super::proposals::CachedPromise;
use super::round::{AcceptPhase, AttemptOutcome, PaxosRound, RoundStage};
use super::view::{RegistersView, StoreLimits, VoterSet};
use super::{REQUEST_RESEND_DELAY, RegisterId, Registers, register_address};
use crate::common::{Backoff, Quorum};
use crate::context::Context;
use crate::copying::RepairQueue;
use crate::durability::StoreError::{NotApplied, Refused};
use crate::register::{Ballot, Content, RegisterBody};
use orbweave_model::NodeId;
use orbweave_model::plant::{self, Plant};
use rand::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Backoff after a conflict with another proposer. The actual delay is a random fraction of the backoff. For
/// slow writes, the backoff starts at twice the average duration of a write instead.
const CONFLICT_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_millis(4), max_delay: Duration::from_secs(1) };
/// Timeout for the first responses to a read, which initially goes to only a quorum of voters. The remaining
/// voters are queried after this time, or as soon as the first ones disagree.
const INITIAL_READ_TIMEOUT: Duration = Duration::from_millis(50);
/// How long a read waits for the remaining voters after the first quorum of voters returned different values.
const REMAINING_VOTERS_TIMEOUT: Duration = Duration::from_millis(20);
/// Maximum number of tasks that one round executes.
pub(super) const TASKS_PER_ROUND_MAX: usize = 1_024;
/// Maximum size of a value that this node caches after writing it.
const CACHED_VALUE_BYTES_MAX: usize = 1_024;
/// Maximum size of a cached value that a swap has written. Only a few are kept. The head of a database fits.
const CACHED_SWAPPED_BYTES_MAX: usize = 16 << 10;

const VOTERS_CHANGED_MESSAGE: &str =
    "the voters changed during the upload, and too few of them have the object";
pub(super) const NO_VOTERS_MESSAGE: &str =
    "this store has no voters: deploy the workload again, so that nodes are chosen to hold the store";

impl Registers {
    fn send_request(
        &mut self,
        ctx: &Context,
        to: impl IntoIterator<Item = NodeId>,
        round_id: u64,
        body: &RegisterBody,
    ) {
        for node in to {
            self.outbox.send((node != ctx.me).then_some(node), round_id, body.clone());
        }
    }

    /// Starts the next round on a register, unless one is in progress or no task is waiting.
    pub(super) fn start_next_round(
        &mut self,
        ctx: &mut Context,
        view: &RegistersView<'_>,
        register: &RegisterId,
        batch: Option<RoundBatchId>,
    ) {
        if self.proposer_state.are_tasks_blocked_by_tombstone_removal(register) {
            self.end_round(register);
        }
        let Some(proposal) = self.proposer_state.proposer_by_register.get_mut(register) else { return };
        if proposal.round.is_some() {
            return;
        }
        let commands = &self.pending_operations;
        proposal.waiting_tasks.retain(|task| commands.is_task_result_awaited(task));
        let count = proposal.waiting_tasks.len().min(TASKS_PER_ROUND_MAX);
        let tasks: Vec<RegisterTask> = proposal.waiting_tasks.drain(..count).collect();
        if tasks.is_empty() {
            if proposal.cached_promise.is_none() {
                self.proposer_state.proposer_by_register.remove(register);
            }
            return;
        }
        let Some(voters) = view.store_lookup.voters(&register.0) else {
            tasks.iter().for_each(|task| {
                self.pending_operations.finish_task(task, vec![Err(Refused(NO_VOTERS_MESSAGE.to_owned()))])
            });
            return;
        };
        batch.into_iter().for_each(|batch| self.round_batcher.on_round_started(batch));
        self.start_round_with_tasks(ctx, view, register, voters, (tasks, batch));
    }

    /// Starts a round that executes `tasks`. A round without tasks removes the register's tombstone.
    pub(super) fn start_round_with_tasks(
        &mut self,
        ctx: &mut Context,
        view: &RegistersView<'_>,
        register: &RegisterId,
        voters: VoterSet,
        (tasks, batch): (Vec<RegisterTask>, Option<RoundBatchId>),
    ) {
        let (now, change) = (ctx.now.mono, voters.id);
        let proposal = self.proposer_state.proposer_by_register.entry(register.clone()).or_default();
        let round =
            proposal.round.insert(Box::new(PaxosRound::new(ctx.rng.next_u64(), voters, (tasks, batch), now)));
        if round.is_read_only() {
            let stage = RoundStage::Reading(BTreeMap::new());
            let entered = self.proposer_state.enter_stage(ctx, register, stage, now + INITIAL_READ_TIMEOUT);
            let Some((round_id, mut voters)) = entered else { return };
            let quorum_size = Quorum(&voters.nodes).majority_size();
            let slow = &self.proposer_state.slow_voters;
            voters.nodes.sort_by_key(|node| (*node != ctx.me, slow.contains(node), ctx.rng.next_u32()));
            voters.nodes.truncate(quorum_size);
            return self.send_request(
                ctx,
                voters.nodes,
                round_id,
                &RegisterBody::Read(register_address(register, change)),
            );
        }
        if self.try_forward_to_coordinator(ctx, register) {
            return;
        }
        let promise = self.proposer_state.proposer_by_register.get_mut(register).and_then(|proposal| {
            let needs_prepare = proposal
                .round
                .as_ref()
                .is_some_and(|round| round.is_tombstone_removal() || round.needs_store_size());
            proposal.cached_promise.take().filter(|promise| promise.voter_set_id == change && !needs_prepare)
        });
        match promise {
            Some(CachedPromise { ballot, content, store_size_bytes: bytes, .. }) => {
                self.start_accept_phase(ctx, view, register, (ballot, content, bytes), None);
            }
            None => self.start_prepare_phase(ctx, register),
        }
    }

    pub(super) fn start_repair_round(&mut self, ctx: &mut Context, register: &RegisterId, voters: VoterSet) {
        let mut round = PaxosRound::new(ctx.rng.next_u64(), voters, (Vec::new(), None), ctx.now.mono);
        round.is_repair = true;
        let proposal = self.proposer_state.proposer_by_register.entry(register.clone()).or_default();
        (proposal.round, proposal.cached_promise) = (Some(Box::new(round)), None);
        self.start_prepare_phase(ctx, register);
    }

    /// Starts the write phase of a round, either by forwarding it or by proposing locally.
    fn start_write(&mut self, ctx: &mut Context, register: &RegisterId) {
        if !self.try_forward_to_coordinator(ctx, register) {
            self.start_prepare_phase(ctx, register);
        }
    }

    pub(super) fn end_round(&mut self, register: &RegisterId) {
        let Some(proposal) = self.proposer_state.proposer_by_register.get_mut(register) else { return };
        let Some(round) = proposal.round.take() else { return };
        round.round_batch_id.into_iter().for_each(|batch| self.round_batcher.on_round_finished(batch));
        self.proposer_state.register_by_round_id.remove(&round.id);
        let is_idle = proposal.waiting_tasks.is_empty();
        if is_idle && proposal.cached_promise.is_none() {
            self.proposer_state.proposer_by_register.remove(register);
        } else if is_idle {
            self.proposer_state.mark_register_idle(register.clone());
        }
    }

    pub(super) fn start_prepare_phase(&mut self, ctx: &mut Context, register: &RegisterId) {
        let ballot = self.proposer_state.next_ballot(ctx, &register.0);
        let round = self.proposer_state.current_round_mut(register);
        round.into_iter().for_each(|round| round.prepare_started_at = Some(ctx.now.mono));
        let (stage, due) =
            (RoundStage::Preparing(ballot, BTreeMap::new()), ctx.now.mono + REQUEST_RESEND_DELAY);
        let Some((round_id, mut voters)) = self.proposer_state.enter_stage(ctx, register, stage, due) else {
            return;
        };
        // The own replica shares the clock, so only another voter can tell that the ballot is too far ahead.
        if voters.nodes.len() > 1
            && voters.nodes.contains(&ctx.me)
            && self.replicas.get(&register.0).is_none_or(|replica| replica.is_far_above_promises(ballot))
            && let Some(round) = self.proposer_state.current_round_mut(register)
        {
            round.is_own_promise_delayed = true;
            voters.nodes.retain(|voter| *voter != ctx.me);
        }
        let body = RegisterBody::Prepare(register_address(register, voters.id), ballot);
        self.send_request(ctx, voters.nodes, round_id, &body);
    }

    /// Applies the tasks to the register's contents, and sends the new contents to all voters. If `results`
    /// is given, an earlier attempt already took effect with those results, and the tasks are not applied
    /// again.
    fn start_accept_phase(
        &mut self,
        ctx: &mut Context,
        view: &RegistersView<'_>,
        register: &RegisterId,
        (ballot, base, bytes): (Ballot, Content, u64),
        results: Option<Vec<Vec<Result<Piece>>>>,
    ) {
        let terms = view.store_lookup.store_limits(&register.0, &register.1.0);
        let terms = terms.unwrap_or(StoreLimits { total_bytes_max: 0, value_ttl: None });
        let Some(round) = self.proposer_state.current_round_mut(register) else {
            return;
        };
        let (content, results) = match results {
            Some(results) => (base, results),
            None => {
                if !round.has_write_attempts() && !round.is_maintenance() {
                    // Never execute a write after reporting that nothing was written.
                    let commands = &self.pending_operations;
                    round.tasks.retain(|task| commands.is_task_result_awaited(task));
                    if round.tasks.is_empty() {
                        self.end_round(register);
                        return self.start_next_round(ctx, view, register, None);
                    }
                }
                let mut draft = RegisterDraft::new(&base, &register.1.1, (terms, bytes), ctx.wall_time());
                draft.refuses_new_keys = ctx.value_reads.key_memory_percent
                    >= super::draft::KEY_MEMORY_PERCENT_MAX
                    && round.voters.nodes.contains(&ctx.me);
                let lacks_bytes = |task: &RegisterTask| {
                    let is_quorum = |holders: &[NodeId]| {
                        Quorum(&round.voters.nodes).has_majority(|n| holders.contains(n))
                    };
                    self.pending_operations
                        .nodes_with_uploaded_bytes(task)
                        .is_some_and(|holders| !is_quorum(holders))
                };
                let apply = |task: &RegisterTask| match lacks_bytes(task) {
                    true => vec![Err(NotApplied(VOTERS_CHANGED_MESSAGE.to_owned()))],
                    false => draft.apply_task(&task.operations, ballot),
                };
                let results: Vec<_> = round.tasks.iter().map(apply).collect();
                // A new mark keeps the coordinator from executing a forwarded attempt later, whatever the clocks.
                if draft.is_modified || round.has_write_attempts() {
                    self.write_sequence_number += 1;
                    let mark = (self.writer_id, self.write_sequence_number);
                    let content = draft.into_content_with_write_ids(mark);
                    round.record_attempt(mark, content.writes, results.clone());
                    round.tasks.iter().for_each(|task| self.pending_operations.mark_write_sent(task));
                    (content, results)
                } else if round.quorum_has_newest_content() && !round.is_maintenance() {
                    // Nothing is to be written, and no earlier attempt has to be superseded.
                    let tasks = std::mem::take(&mut round.tasks);
                    self.end_round(register);
                    for (task, result) in tasks.iter().zip(results) {
                        self.pending_operations.finish_task(task, result);
                    }
                    return self.start_next_round(ctx, view, register, None);
                } else {
                    (base, results)
                }
            }
        };
        if round.is_tombstone_removal() && content.value.is_some() {
            // The register was written in the meantime.
            return self.end_round(register);
        }
        // Request a promise for the next ballot, so that this node's next write can skip the prepare phase
        // unless another node writes first.
        let next =
            (!round.is_tombstone_removal()).then(|| Ballot(ballot.0.saturating_add(1), ctx.rng.next_u64()));
        let body =
            RegisterBody::Accept(register_address(register, round.voters.id), ballot, content.clone(), next);
        let accepting = AcceptPhase {
            ballot,
            next_ballot: next,
            content,
            store_size_bytes: bytes,
            accepting_voters: BTreeSet::new(),
            results_by_task: results,
        };
        let (stage, due) = (RoundStage::Accepting(Box::new(accepting)), ctx.now.mono + REQUEST_RESEND_DELAY);
        let Some((round_id, voters)) = self.proposer_state.enter_stage(ctx, register, stage, due) else {
            return;
        };
        self.send_request(ctx, voters.nodes, round_id, &body);
    }

    /// Handles a voter's response.
    pub(super) fn on_voter_response(
        &mut self,
        ctx: &mut Context,
        view: &RegistersView<'_>,
        from: NodeId,
        round_id: u64,
        body: RegisterBody,
    ) {
        if !matches!(body, RegisterBody::Refused(_)) {
            self.proposer_state.slow_voters.remove(&from);
        }
        let Some((register, round)) = self.proposer_state.round_by_id(round_id) else { return };
        if !round.voters.nodes.contains(&from) {
            return;
        }
        let register = register.clone();
        match (body, &mut round.stage) {
            (RegisterBody::Held(ballot, content), RoundStage::Reading(held)) => {
                held.insert(from, (ballot, content));
                if round.is_disputed(from) {
                    self.repairs.on_disputed(register.clone());
                }
                self.try_finish_read(ctx, view, &register);
            }
            (RegisterBody::Promised(ballot, content, bytes), RoundStage::Preparing(tried, promised)) => {
                promised.insert(from, (ballot, content, bytes));
                if std::mem::take(&mut round.is_own_promise_delayed) {
                    let place = register_address(&register, round.voters.id);
                    self.outbox.send(None, round_id, RegisterBody::Prepare(place, *tried));
                }
                if round.is_disputed(from) {
                    self.repairs.on_disputed(register.clone());
                }
                let Some((ballot, content, bytes)) = round.prepare_phase_result() else { return };
                let results = match round.earlier_attempt_outcome(&content) {
                    AttemptOutcome::NotApplied => None,
                    AttemptOutcome::Applied(results) => Some(results),
                };
                self.start_accept_phase(ctx, view, &register, (ballot, content, bytes), results);
            }
            (RegisterBody::Accepted, RoundStage::Accepting(accepting)) => {
                accepting.accepting_voters.insert(from);
                if round.is_write_accepted() {
                    self.finish_write(ctx, view, &register);
                }
            }
            (RegisterBody::Answered(results), RoundStage::AwaitingCoordinator(_)) => {
                self.on_forward_response(ctx, view, &register, results);
            }
            (RegisterBody::Refused(_), RoundStage::AwaitingCoordinator(coordinator)) => {
                let coordinator = *coordinator;
                self.on_forward_failed(ctx, &register, coordinator);
            }
            (RegisterBody::Refused(ballot), stage) => {
                let has_unqueried_voters =
                    matches!(stage, RoundStage::Reading(_)) && !round.has_queried_all_voters;
                if matches!(stage, RoundStage::BackingOff)
                    || round.is_promise_in_transit(&self.slow_transfers, ctx.now.mono, (from, ballot))
                {
                    return;
                }
                if round.record_refusal(from, ballot) {
                    self.schedule_retry(ctx, &register);
                } else if has_unqueried_voters {
                    // The node is not currently voting, and will not be at the next read either.
                    self.proposer_state.slow_voters.insert(from);
                    self.read_from_remaining_voters(ctx, &register);
                }
            }
            _ => {}
        }
    }

    fn try_finish_read(&mut self, ctx: &mut Context, view: &RegistersView<'_>, register: &RegisterId) {
        let Some(round) = self.proposer_state.current_round_mut(register) else {
            return;
        };
        let agreed = match (&round.stage, plant::on(Plant::ReadFromOne)) {
            (RoundStage::Reading(held), true) => held.values().next().map(|(_, content)| content),
            _ => round.agreed_content(),
        };
        // An expired value must be deleted first.
        let is_expired =
            |content: &Content| content.expires.is_some_and(|expires| expires <= ctx.wall_time());
        if let Some(content) = agreed.filter(|content| !is_expired(content)) {
            let value = content.value.clone();
            let (write_count, tasks) = (content.writes, std::mem::take(&mut round.tasks));
            self.proposer_state.drop_outdated_large_promise(register, write_count);
            self.end_round(register);
            tasks.iter().for_each(|task| {
                self.pending_operations.finish_task(task, vec![Ok(Piece::Value(value.clone()))])
            });
            self.start_next_round(ctx, view, register, None);
        } else if agreed.is_some() || round.is_read_agreement_impossible() {
            self.start_write(ctx, register);
        } else if round.has_read_quorum() && !round.has_queried_all_voters {
            self.read_from_remaining_voters(ctx, register);
        }
    }

    /// Sends a read request to the voters that have not responded, including those not yet queried.
    fn read_from_remaining_voters(&mut self, ctx: &mut Context, register: &RegisterId) {
        let Some(round) = self.proposer_state.current_round_mut(register) else {
            return;
        };
        let (has_quorum, unresponsive, round_id) =
            (round.has_read_quorum(), round.pending_voters(), round.id);
        round.has_queried_all_voters = true;
        // Some voters may be unreachable.
        let due = ctx.now.mono + if has_quorum { REMAINING_VOTERS_TIMEOUT } else { REQUEST_RESEND_DELAY };
        round.stage_deadline = due;
        let body = RegisterBody::Read(register_address(register, round.voters.id));
        self.proposer_state.round_timeouts.insert((due, round_id));
        if !has_quorum {
            self.proposer_state.slow_voters.extend(unresponsive.iter().copied());
        }
        self.send_request(ctx, unresponsive, round_id, &body);
    }

    fn finish_write(&mut self, ctx: &mut Context, view: &RegistersView<'_>, register: &RegisterId) {
        let Some(proposal) = self.proposer_state.proposer_by_register.get_mut(register) else { return };
        let Some(round) = &mut proposal.round else { return };
        let (is_cleanup, change, round_id) = (round.is_tombstone_removal(), round.voters.id, round.id);
        if let Some(started_at) = round.prepare_started_at.take() {
            let ballots = self.proposer_state.ballot_state_by_workload.entry(register.0.clone()).or_default();
            ballots.average_write_time =
                (ballots.average_write_time * 7 + ctx.now.mono.since(started_at)) / 8;
        }
        let (nodes, tasks) = (round.voters.nodes.clone(), std::mem::take(&mut round.tasks));
        let RoundStage::Accepting(accepting) = std::mem::replace(&mut round.stage, RoundStage::BackingOff)
        else {
            return;
        };
        let AcceptPhase { ballot, next_ballot: next, content, store_size_bytes: bytes, .. } = *accepting;
        let results = accepting.results_by_task;
        let value_bytes = content.value.as_ref().map_or(0, |value| value.len());
        let is_small = value_bytes <= CACHED_VALUE_BYTES_MAX;
        let is_swapped = results.iter().flatten().any(|result| matches!(result, Ok(Piece::Swapped(true))));
        // The store's size may be out of date, and only a prepare phase reads it again.
        let is_refused = results.iter().flatten().any(|result| matches!(result, Err(Refused(_))));
        let is_cached = !is_refused && (is_small || is_swapped && value_bytes <= CACHED_SWAPPED_BYTES_MAX);
        proposal.cached_promise = next.filter(|_| is_cached).map(|ballot| CachedPromise {
            ballot,
            voter_set_id: change,
            content,
            store_size_bytes: bytes,
        });
        if is_cached && !is_small {
            self.proposer_state.note_large_promise(register);
        }
        self.end_round(register);
        self.repairs.on_written(register, ctx.wall_time());
        if is_cleanup {
            self.send_request(
                ctx,
                nodes,
                round_id,
                &RegisterBody::Forget(register_address(register, change), ballot),
            );
        }
        for (task, result) in tasks.iter().zip(results) {
            self.pending_operations.finish_task(task, result);
        }
        self.start_next_round(ctx, view, register, None);
    }
}
