//! Decides when to compact the log and when to delete blobs.

use super::head::Proposal;
use super::{Lane, Machine, Output, Ticket, Timers};
use crate::compaction::Effect;
use crate::{BlobId, Checkpoint, Failure, Request, Step, StoreError, Sweep};
use orbweave_model::plant::DataDefect;
use orbweave_model::{Backoff, Branch};
use std::collections::VecDeque;
use std::time::Duration;

/// Time for which a replaced chunk stays for running queries, if there is space.
const GRACE_TIME: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Backoff between steps that a full store refuses. Each leaves deleted keys, which use space for a minute, so frequent
/// retries would keep the store full.
const FULL_STORE_BACKOFF: Backoff =
    Backoff { initial_delay: RETRY_DELAY, max_delay: Duration::from_secs(32) };
/// Longest time for which writers wait for such a retry.
const RETRY_WAIT_MAX: Duration = Duration::from_secs(1);
const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);
/// Minimum time between sweeps, each of which lists all keys.
const SWEEP_PAUSE: Duration = Duration::from_secs(2);
const DELETIONS_PER_REQUEST: usize = 256;
/// The time that a step should take at most, because other nodes cannot write meanwhile.
const STEP_TIME: Duration = Duration::from_secs(10);
/// Number of chunks in a step while the speed of the link is unknown.
const FIRST_STEP_CHUNKS: usize = 8;

#[derive(Debug, Default)]
pub(super) struct State {
    step: Option<StepState>,
    step_at: Duration,
    /// The number of chunks that fit in [`STEP_TIME`], judging by the last step.
    step_chunks: Option<usize>,
    refused_steps: Option<RefusedSteps>,
    /// The unreferenced blobs with the times at which to delete them, earliest first.
    garbage: VecDeque<(Duration, BlobId)>,
    is_deleting: bool,
    deletion_at: Duration,
    swept_at: Option<Duration>,
    wants_sweep: bool,
}

#[derive(Debug)]
enum StepState {
    Building { since: Duration, chunk_count: usize },
    Built(Ticket, Checkpoint),
}

/// The steps that a full store has refused since the root last changed.
#[derive(Debug)]
struct RefusedSteps {
    root: Option<BlobId>,
    count: u32,
    failure: Failure,
}

impl State {
    pub fn has_step(&self) -> bool {
        self.step.is_some()
    }

    pub fn is_deleting(&self) -> bool {
        self.is_deleting
    }

    pub fn is_building(&self) -> bool {
        matches!(self.step, Some(StepState::Building { .. }))
    }

    /// Sizes the next step by the duration of the one that has just ended.
    fn adapt_step_size(&mut self, now: Duration, has_succeeded: bool) {
        let Some(StepState::Building { since, chunk_count }) = self.step else { return };
        let elapsed = now.saturating_sub(since);
        // A quick failure says nothing about the link.
        if chunk_count > 0 && (has_succeeded || elapsed > STEP_TIME) {
            let fitting = chunk_count as u128 * STEP_TIME.as_millis() / elapsed.as_millis().max(1);
            self.step_chunks = Some((fitting as usize).max(1));
        }
    }
}

impl Machine {
    /// Takes the checkpoint of a step whose values are stored. The reply says whether it was published.
    pub fn handle_step(&mut self, now: Duration, ticket: Ticket, result: Result<Checkpoint, Failure>) {
        self.now = now;
        self.upkeep.adapt_step_size(now, result.is_ok());
        match result {
            Ok(checkpoint) => {
                let is_valid = self.has_turn() && checkpoint.epoch == self.image.head.epoch;
                self.upkeep.step = Some(StepState::Built(ticket, checkpoint));
                if !is_valid {
                    self.discard_step();
                }
            }
            Err(failure) => {
                (self.upkeep.step, self.upkeep.step_at) = (None, now + RETRY_DELAY);
                self.request_sweep();
                if matches!(failure, Failure::Store(StoreError::Full(_))) {
                    self.on_store_full();
                    self.back_off_after_refused_step(failure.clone());
                }
                if self.has_turn() && self.is_log_full() {
                    self.fail_waiting(&failure);
                }
                self.reply([ticket], Err(failure));
            }
        }
    }

    /// Looks for stray blobs soon. Call it after a failed import.
    pub fn request_sweep(&mut self) {
        self.upkeep.wants_sweep = true;
    }

    fn back_off_after_refused_step(&mut self, failure: Failure) {
        let count = self.upkeep.refused_steps.as_ref().map_or(0, |refused| refused.count);
        self.upkeep.step_at = self.now + FULL_STORE_BACKOFF.delay_after_failures(count);
        self.upkeep.refused_steps =
            Some(RefusedSteps { root: self.image.head.root, count: count.saturating_add(1), failure });
    }

    /// Ends the backoff once any node has compacted. Until then, fails the writers that would wait long for a step.
    fn advance_backoff(&mut self) {
        let Some(refused) = &self.upkeep.refused_steps else { return };
        if refused.root != self.image.head.root {
            (self.upkeep.refused_steps, self.upkeep.step_at) = (None, self.now);
        } else if self.has_turn() && self.is_log_full() && self.upkeep.step_at > self.now + RETRY_WAIT_MAX {
            self.fail_waiting(&refused.failure.clone());
        }
    }

    pub(super) fn advance_upkeep(&mut self) {
        self.delete_garbage();
        self.advance_backoff();
        let head = &self.image.head;
        let is_due = head.pass.is_some() || head.log_bytes >= self.limits.compaction_bytes(head.page_count);
        let is_wanted = self.is_log_full() && !self.turn.has_admitted && self.writes.has_waiting()
            || !self.is_turn_over() && (self.is_log_full() || !self.writes.is_exclusive_next());
        let may_start = self.has_turn()
            && !self.upkeep.has_step()
            && !self.writes.is_exclusive()
            && self.now >= self.upkeep.step_at
            && self.upkeep.garbage.len() <= self.garbage_count_max()
            && self.head.proposal().is_none_or(|proposal| proposal.image.head.epoch == head.epoch);
        if is_due && is_wanted && may_start {
            let chunks_max =
                self.upkeep.step_chunks.unwrap_or(FIRST_STEP_CHUNKS).min(self.limits.step_chunks);
            let step = Step::plan(self.image.clone(), self.sequence, chunks_max, self.rng.u64(..));
            self.upkeep.step =
                Some(StepState::Building { since: self.now, chunk_count: step.sources().len() });
            self.outputs.push_back(Output::Compact(step));
        }
    }

    pub(super) fn upkeep_timers(&self) -> Timers {
        let first = self.upkeep.garbage.front().map(|(due, _)| *due);
        [first, first.and(Some(self.upkeep.deletion_at)), self.has_turn().then_some(self.upkeep.step_at)]
    }

    /// Returns whether the next swap starts an epoch: for a step, or so that a sweep finds this epoch's strays.
    pub(super) fn has_upkeep_to_publish(&self) -> bool {
        let is_ready = match self.upkeep.step {
            Some(StepState::Building { .. }) => false,
            Some(StepState::Built(..)) => true,
            None => self.is_sweep_due(),
        };
        is_ready && !self.writes.pins_epoch()
    }

    pub(super) fn add_upkeep(&mut self, proposal: &mut Proposal) {
        if !self.has_upkeep_to_publish() {
            return;
        }
        if let Some(StepState::Built(_, checkpoint)) = &self.upkeep.step {
            proposal.publish(checkpoint);
            proposal.has_step = true;
        }
        proposal.image.head.epoch = self.image.head.epoch + 1;
    }

    pub(super) fn on_new_epoch(&mut self, has_step: bool) {
        if let Some(StepState::Built(ticket, _)) = self.upkeep.step.take_if(|_| has_step) {
            self.reply([ticket], Ok(()));
        }
        if self.is_sweep_due() {
            self.upkeep.wants_sweep = false;
            self.sweep();
        }
    }

    pub(super) fn on_store_full(&mut self) {
        Branch::DatabaseStoreFull.mark();
        self.upkeep.garbage.iter_mut().for_each(|(due, _)| *due = Duration::ZERO);
        self.request_sweep();
        // A full store may also refuse the swap that starts an epoch.
        if self.is_sweep_due() && self.head.is_current && !self.has_turn() {
            self.sweep();
        }
    }

    pub(super) fn discard_step(&mut self) {
        let written = self.forget_step().map(|checkpoint| checkpoint.written);
        self.retire(Vec::new(), written.unwrap_or_default());
    }

    pub(super) fn forget_step(&mut self) -> Option<Checkpoint> {
        let built = self.upkeep.step.take_if(|step| matches!(step, StepState::Built(..)));
        let Some(StepState::Built(ticket, checkpoint)) = built else { return None };
        Branch::DatabaseStepDiscarded.mark();
        self.reply([ticket], Err(Failure::Conflict));
        Some(checkpoint)
    }

    /// Schedules the deletion of blobs that running queries may read, and of those that nobody needs.
    pub(super) fn retire(&mut self, readable: Vec<BlobId>, unused: Vec<BlobId>) {
        self.upkeep.garbage.extend(readable.into_iter().map(|id| (self.now + GRACE_TIME, id)));
        unused.into_iter().for_each(|id| self.upkeep.garbage.push_front((Duration::ZERO, id)));
    }

    /// Called when the head has gone back, because a restored head may refer to these blobs again.
    pub(super) fn forget_garbage(&mut self) {
        self.upkeep.garbage.clear();
    }

    pub(super) fn on_garbage_response(&mut self, is_deleted: bool) {
        self.upkeep.is_deleting = false;
        if !is_deleted {
            self.upkeep.deletion_at = self.now + RETRY_DELAY;
            self.request_sweep();
        }
    }

    fn delete_garbage(&mut self) {
        if self.upkeep.is_deleting || self.now < self.upkeep.deletion_at {
            return;
        }
        let garbage = &self.upkeep.garbage;
        let due_count =
            garbage.iter().take(DELETIONS_PER_REQUEST).take_while(|(due, _)| *due <= self.now).count();
        let count = due_count.max(garbage.len().saturating_sub(self.garbage_count_max()));
        if count > 0 {
            let deleted = self.upkeep.garbage.drain(..count.min(DELETIONS_PER_REQUEST));
            let request = Request::Set(deleted.map(|(_, id)| (id.key(), None)).collect());
            self.upkeep.is_deleting = true;
            self.outputs.push_back(Output::Store(Lane::Garbage, request));
        }
    }

    /// One step's chunks, with an index and a root.
    fn garbage_count_max(&self) -> usize {
        self.limits.step_chunks + 2
    }

    fn is_sweep_due(&self) -> bool {
        let pause = if self.upkeep.wants_sweep { SWEEP_PAUSE } else { SWEEP_INTERVAL };
        self.upkeep.swept_at.is_none_or(|at| self.now >= at + pause)
    }

    fn sweep(&mut self) {
        self.upkeep.swept_at = Some(self.now);
        let spared = self.upkeep.garbage.iter().map(|(_, id)| *id);
        self.outputs.push_back(Output::Sweep(Sweep::new(&self.image, spared)));
    }
}

impl Proposal {
    pub(super) fn publish(&mut self, checkpoint: &Checkpoint) {
        let image = &mut self.image;
        debug_assert_eq!(checkpoint.epoch, image.head.epoch);
        self.replaced.extend(&checkpoint.replaced);
        match checkpoint.effect {
            Effect::Continues(pass) => image.head.pass = Some(pass),
            Effect::Completes(pass) => {
                let end = if DataDefect::CompactionDropsNewerLog.is_on() {
                    image.head.log_end
                } else {
                    pass.log_end
                };
                self.dropped_segments = image.drop_segments_before(end);
                (image.head.pass, image.head.log_bytes) =
                    (None, image.head.log_bytes.saturating_sub(pass.log_bytes));
            }
            Effect::ReplacesAll { page_count } => {
                self.replaced.extend(image.base.blobs());
                self.dropped_segments = image.drop_segments_before(image.head.log_end);
                (image.head.pass, image.head.log_bytes, image.head.page_count) = (None, 0, page_count);
                image.head.tail.clear();
            }
        }
        (image.base, image.head.root) = (checkpoint.base.clone(), checkpoint.base.root);
        image.head.epoch = checkpoint.epoch + 1;
    }
}
