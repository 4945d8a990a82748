//! Retries Paxos rounds after a conflict or a lost request.

use super::CONFLICT_BACKOFF;
use crate::common::Backoff;
use crate::context::Context;
use crate::register::RegisterBody;
use crate::registers::round::RoundStage;
use crate::registers::view::RegistersView;
use crate::registers::{
    REQUEST_RESEND_DELAY, RegisterId, Registers, TOMBSTONE_CLEANUP_RETRY_DELAY, register_address,
};
use orbweave_model::NodeId;
use std::time::Duration;

impl Registers {
    /// Schedules another attempt with a higher ballot, after a conflict with another proposer.
    pub(super) fn schedule_retry(&mut self, ctx: &mut Context, register: &RegisterId) {
        let max_credible_us = self.proposer_state.max_credible_ballot_us(ctx, &register.0);
        let Some(round) = self.proposer_state.current_round_mut(register) else { return };
        if round.is_tombstone_removal() {
            return self.end_round(register);
        }
        let refused = round.ballot_to_exceed(max_credible_us, ctx.me, ctx.now.mono).0;
        let tried = match &round.stage {
            RoundStage::Preparing(ballot, _) => ballot.0,
            RoundStage::Accepting(accepting) => accepting.ballot.0,
            _ => 0,
        };
        round.failed_attempt_count += 1;
        let failures = round.failed_attempt_count;
        let ballots = self.proposer_state.ballot_state_by_workload.get(&register.0);
        let write_time = ballots.map_or(Duration::ZERO, |ballots| ballots.average_write_time);
        let pause =
            Backoff { initial_delay: CONFLICT_BACKOFF.initial_delay.max(write_time), ..CONFLICT_BACKOFF };
        let longest = pause.delay_after_failures(failures);
        // The nodes are not voting yet, or do not yet recognise this node as a client. This is not a
        // conflict.
        let pause = if refused == 0 {
            longest.min(Duration::from_millis(100))
        } else {
            ctx.jitter(Duration::ZERO, longest)
        };
        let until = ctx.now.mono + pause;
        self.proposer_state.enter_stage(ctx, register, RoundStage::BackingOff, until);
        // A single refusal may come from a voter that has just started.
        if refused > 0 && failures > 1 {
            self.write_coordinator_selector.mark_stores_contended(ctx.now.mono, &register.0);
        }
        if refused > 0 {
            let ballots = self.proposer_state.ballot_state_by_workload.entry(register.0.clone()).or_default();
            ballots.is_local_clock_ahead = refused < tried;
            ballots.ballot_floor_us =
                if ballots.is_local_clock_ahead { refused } else { ballots.ballot_floor_us.max(refused) };
        }
    }

    /// Resumes rounds whose backoff has elapsed, and resends requests to voters that have not responded.
    pub(in crate::registers) fn advance_rounds(&mut self, ctx: &mut Context, view: &RegistersView<'_>) {
        let now = ctx.now.mono;
        while let Some((at, round_id)) = self.proposer_state.round_timeouts.first().copied()
            && at <= now
        {
            self.proposer_state.round_timeouts.pop_first();
            let Some(register) = self.proposer_state.register_by_round_id.get(&round_id).cloned() else {
                continue;
            };
            let max_credible_us = self.proposer_state.max_credible_ballot_us(ctx, &register.0);
            let Some(round) = self.proposer_state.current_round_mut(&register) else { continue };
            if round.stage_deadline > now {
                continue;
            }
            round.forget_far_refusals(max_credible_us, ctx.me);
            let in_transit = round.voters_in_transit(&self.slow_transfers, now);
            let is_needed =
                round.tasks.iter().any(|task| self.pending_operations.is_task_result_awaited(task))
                    || (round.is_repair && !in_transit.is_empty());
            if !is_needed {
                // The tasks are not awaited, or some voters have not acknowledged a deletion.
                if round.is_tombstone_removal() {
                    self.keep_tombstones_until = now + TOMBSTONE_CLEANUP_RETRY_DELAY;
                }
                self.end_round(&register);
                self.start_next_round(ctx, view, &register, None);
                continue;
            }
            // The voter set may have changed.
            let voters = view.store_lookup.voters(&register.0).filter(|voters| *voters != round.voters);
            let (is_paused, is_refused) =
                (matches!(round.stage, RoundStage::BackingOff), round.has_refusals());
            if let RoundStage::AwaitingCoordinator(coordinator) = round.stage {
                self.on_forward_failed(ctx, &register, coordinator);
                continue;
            }
            if let Some(voters) = voters {
                orbweave_model::Branch::RegisterRoundChangedVoters.mark();
                round.voters = voters;
                self.start_prepare_phase(ctx, &register);
            } else if matches!(round.stage, RoundStage::Reading(_)) && !round.has_queried_all_voters {
                self.read_from_remaining_voters(ctx, &register);
            } else if !in_transit.is_empty() {
                // A voter that was not voting yet may be needed, if a transfer never ends.
                round.forget_refusals();
                self.resend_request(ctx, &register, &in_transit);
            } else if is_paused || round.has_read_failed(ctx.me) {
                self.start_write(ctx, &register);
            } else if is_refused {
                self.schedule_retry(ctx, &register);
            } else {
                self.resend_request(ctx, &register, &[]);
            }
        }
    }

    fn resend_request(&mut self, ctx: &mut Context, register: &RegisterId, except: &[NodeId]) {
        let Some(round) = self.proposer_state.current_round_mut(register) else { return };
        let place = register_address(register, round.voters.id);
        let body = match &round.stage {
            RoundStage::Reading(_) => RegisterBody::Read(place),
            RoundStage::Preparing(ballot, _) => RegisterBody::Prepare(place, *ballot),
            RoundStage::Accepting(accepting) => RegisterBody::Accept(
                place,
                accepting.ballot,
                accepting.content.clone(),
                accepting.next_ballot,
            ),
            _ => return,
        };
        round.stage_deadline = ctx.now.mono + REQUEST_RESEND_DELAY;
        let (mut unresponsive, round_id) = (round.silent_voters(ctx.me), round.id);
        unresponsive.retain(|voter| !except.contains(voter));
        self.proposer_state.round_timeouts.insert((ctx.now.mono + REQUEST_RESEND_DELAY, round_id));
        self.send_request(ctx, unresponsive, round_id, &body);
    }
}
