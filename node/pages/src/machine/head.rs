//! Reads and swaps the head, one operation at a time. Each operation also serves the readers that arrived before it.

use super::{ATTEMPTS_MAX, Lane, Machine, Output, Ticket, Timers, retry_delay};
use crate::format::{RECEIPTS_MAX, Receipt, Turn};
use crate::{BlobId, Failure, HEAD_KEY, Head, Image, Loader, Request, Response, StoreError};
use orbweave_model::Branch;
use orbweave_model::plant::DataDefect;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

/// Time after which a swap without a response is left unresolved.
const DOUBT_TIME_MAX: Duration = Duration::from_secs(30);
/// Limit on one measurement of latency, so that an outage does not prolong the timeouts much.
const LATENCY_MAX: Duration = Duration::from_secs(1);
/// Number of times that a load starts again because its blobs were deleted.
const RELOADS_MAX: u32 = 8;

#[derive(Debug, Default)]
pub(super) struct State {
    /// False until the first load, and from when the head is known or suspected to have changed until the next.
    pub is_current: bool,
    /// The readers that wait for the next operation.
    pub next_readers: Vec<Ticket>,
    /// When this node last saw the head change.
    pub changed_at: Duration,
    pub read_at: Duration,
    /// The smoothed duration of an operation.
    pub latency: Duration,
    operation: Option<Operation>,
    readers: Vec<Ticket>,
    sent_at: Option<Duration>,
    retry_at: Duration,
    failures: u32,
    reloads: u32,
    swap_count: u64,
}

#[derive(Debug)]
enum Operation {
    Read,
    Load(Box<Loader>),
    Swap(Proposal),
    /// Reads the head, to learn the outcome of a swap that can no longer take effect.
    Resolve(Proposal),
}

#[derive(Debug)]
pub(super) struct Proposal {
    pub image: Box<Image>,
    pub has_batch: bool,
    pub has_step: bool,
    /// The blobs that the new head no longer needs.
    pub replaced: Vec<BlobId>,
    pub dropped_segments: Vec<BlobId>,
    /// When an attempt first ended without a response.
    doubted_at: Option<Duration>,
}

impl State {
    pub fn is_idle(&self) -> bool {
        self.operation.is_none()
    }

    pub fn proposal(&self) -> Option<&Proposal> {
        match &self.operation {
            Some(Operation::Swap(proposal) | Operation::Resolve(proposal)) => Some(proposal),
            _ => None,
        }
    }
}

impl Machine {
    pub(super) fn advance_head(&mut self) {
        if self.head.sent_at.is_some() || self.now < self.head.retry_at {
            return;
        }
        if self.head.is_idle() {
            self.head.operation = self.choose_operation();
            if self.head.operation.is_some() {
                self.head.readers.append(&mut self.head.next_readers);
            }
        }
        let request = match &self.head.operation {
            None => return,
            Some(Operation::Read | Operation::Resolve(_)) => Request::Get(vec![HEAD_KEY.to_owned()]),
            Some(Operation::Load(loader)) => {
                Request::Get(loader.wanted().into_iter().map(BlobId::key).collect())
            }
            Some(Operation::Swap(Proposal { image, .. })) => {
                let value = image.value.clone().unwrap_or_default();
                Request::Swap(HEAD_KEY.to_owned(), self.image.value.clone(), value)
            }
        };
        self.head.sent_at = Some(self.now);
        self.outputs.push_back(Output::Store(Lane::Head, request));
    }

    pub(super) fn head_timers(&self) -> Timers {
        let poll = (self.writes.has_waiting() && !self.has_turn()).then(|| self.poll_at());
        [Some(self.head.retry_at), poll, None]
    }

    fn choose_operation(&mut self) -> Option<Operation> {
        let (has_turn, has_waiting) = (self.has_turn(), self.writes.has_waiting());
        let own_turn = Some(Turn { writer: self.me, is_offer: false });
        if has_turn {
            let turn = if self.should_release() { self.turn.offer() } else { own_turn };
            let has_work = self.writes.is_batch_ready() || self.has_upkeep_to_publish();
            if has_work || turn != own_turn || self.now >= self.heartbeat_at() {
                return Some(Operation::Swap(self.propose(turn)));
            }
        } else if has_waiting && self.head.is_current && self.may_take_turn() {
            return Some(Operation::Swap(self.propose(own_turn)));
        }
        let should_poll = has_waiting && !has_turn && (!self.head.is_current || self.now >= self.poll_at());
        let has_readers = !self.head.next_readers.is_empty() || !self.head.readers.is_empty();
        (should_poll || has_readers).then_some(Operation::Read)
    }

    fn propose(&mut self, turn: Option<Turn>) -> Proposal {
        let mut proposal = Proposal {
            image: Box::new(Image::clone(&self.image)),
            has_batch: false,
            has_step: false,
            replaced: Vec::new(),
            dropped_segments: Vec::new(),
            doubted_at: None,
        };
        if self.has_turn() {
            self.add_batch(&mut proposal);
            self.add_upkeep(&mut proposal);
        } else if self.image.head.turn.is_some_and(|turn| !turn.is_offer) {
            Branch::DatabaseWriterReplaced.mark();
            self.request_sweep();
        }
        self.head.swap_count += 1;
        let head = &mut proposal.image.head;
        (head.revision, head.turn) = (head.revision + 1, turn);
        head.receipts.retain(|receipt| receipt.writer != self.me);
        head.receipts.push(Receipt { writer: self.me, swap: self.head.swap_count, revision: head.revision });
        head.receipts.drain(..head.receipts.len().saturating_sub(RECEIPTS_MAX));
        proposal.image.value = Some(head.to_value());
        proposal
    }

    pub(super) fn on_head_response(&mut self, response: Result<Response, StoreError>) {
        let (Some(sent_at), Some(operation)) = (self.head.sent_at.take(), self.head.operation.take()) else {
            return;
        };
        if response.is_ok() {
            let sample = self.now.saturating_sub(sent_at).min(LATENCY_MAX);
            (self.head.latency, self.head.failures) = ((self.head.latency * 15 + sample) / 16, 0);
        }
        match (operation, response) {
            (Operation::Swap(proposal), Ok(Response::Swapped(true))) => {
                self.adopt(proposal);
                self.serve_readers();
            }
            (Operation::Swap(proposal), Ok(Response::Swapped(false))) => match proposal.doubted_at {
                Some(_) => self.head.operation = Some(Operation::Resolve(proposal)),
                None => self.lose_head(Failure::Conflict),
            },
            (Operation::Read, Ok(Response::Values(mut values))) => self.on_head_read(values.pop().flatten()),
            (Operation::Resolve(proposal), Ok(Response::Values(mut values))) => {
                let value = values.pop().flatten();
                self.resolve(proposal, value.as_deref());
                self.on_head_read(value);
            }
            (Operation::Load(mut loader), Ok(Response::Values(values))) => {
                let result = loader.supply(&values);
                self.continue_load(result.map(|()| *loader));
            }
            (operation, Err(error)) => self.on_head_error(operation, error),
            (operation, Ok(_)) => {
                let reason = "the store's response does not match the request".to_owned();
                self.on_head_error(operation, StoreError::Indeterminate(reason));
            }
        }
    }

    /// Repeats an operation. A repeated swap is harmless: at most one attempt finds the expected value.
    fn on_head_error(&mut self, mut operation: Operation, error: StoreError) {
        let mut doubted_at = None;
        if let Operation::Swap(proposal) | Operation::Resolve(proposal) = &mut operation {
            if matches!(error, StoreError::Indeterminate(_)) {
                if DataDefect::LostSwapCountsAsFailed.is_on() {
                    return self.lose_head(Failure::Conflict);
                }
                proposal.doubted_at.get_or_insert(self.now);
            }
            doubted_at = proposal.doubted_at;
        }
        self.head.failures = self.head.failures.saturating_add(1);
        self.head.retry_at = self.now + retry_delay(self.head.failures);
        if self.head.failures < ATTEMPTS_MAX {
            self.head.operation = Some(operation);
            return;
        }
        let failure = Failure::before_commit(error.clone());
        self.fail_callers(&failure);
        match doubted_at {
            Some(at) if self.now < at + DOUBT_TIME_MAX && !matches!(error, StoreError::Full(_)) => {
                self.discard_unsent(&failure);
                self.head.operation = Some(operation);
            }
            Some(_) => self.leave_unresolved(error.to_string()),
            None => self.lose_head(failure),
        }
    }

    fn resolve(&mut self, proposal: Proposal, value: Option<&[u8]>) {
        let Ok(Head { receipts, .. }) = Head::from_value(value) else {
            return self.leave_unresolved("the head is unreadable".to_owned());
        };
        let own = receipts.iter().find(|receipt| receipt.writer == self.me);
        let is_forgotten = own.is_none()
            && receipts.len() >= RECEIPTS_MAX
            && receipts.iter().all(|receipt| receipt.revision > proposal.image.head.revision);
        if own == proposal.image.head.receipts.last() {
            Branch::DatabaseSwapFoundApplied.mark();
            self.adopt(proposal);
        } else if is_forgotten {
            self.leave_unresolved("too many other nodes have written since".to_owned());
        } else {
            Branch::DatabaseSwapFoundLost.mark();
            self.lose_head(Failure::Conflict);
        }
    }

    fn adopt(&mut self, proposal: Proposal) {
        let Proposal { image, has_batch, has_step, replaced, dropped_segments, .. } = proposal;
        let has_new_epoch = image.head.epoch > self.image.head.epoch;
        (self.image, self.head.changed_at) = (image.into(), self.now);
        self.retire(replaced, dropped_segments);
        if has_batch {
            self.on_batch_committed();
        }
        if has_new_epoch {
            self.on_new_epoch(has_step);
        }
    }

    fn on_head_read(&mut self, value: Option<Vec<u8>>) {
        self.head.read_at = self.now;
        if value == self.image.value {
            self.head.is_current = true;
            return self.serve_readers();
        }
        if self.has_turn() {
            self.lose_head(Failure::Conflict);
        }
        (self.head.is_current, self.head.changed_at) = (false, self.now);
        let loader = Loader::new(self.image.clone(), value, self.rng.u64(..));
        self.continue_load(loader);
    }

    fn continue_load(&mut self, loader: Result<Loader, Failure>) {
        let loaded = match loader {
            Ok(loader) if !loader.wanted().is_empty() => {
                self.head.operation = Some(Operation::Load(Box::new(loader)));
                return;
            }
            finished => finished.and_then(Loader::finish),
        };
        match loaded {
            Ok(image) => {
                if image.head.content_id != self.image.head.content_id {
                    self.sequence = self.next_sequence();
                }
                if image.head.revision <= self.image.head.revision {
                    self.forget_garbage();
                }
                (self.image, self.head.is_current) = (Arc::new(image), true);
                self.serve_readers();
            }
            Err(Failure::Missing(_)) if self.head.reloads < RELOADS_MAX => {
                Branch::DatabaseLoadRestarted.mark();
                self.head.reloads += 1;
            }
            Err(failure) => {
                self.head.reloads = 0;
                self.fail_callers(&failure);
            }
        }
    }

    /// Gives up everything that was built on the last known head. None of it is committed.
    fn lose_head(&mut self, failure: Failure) {
        self.head.is_current = false;
        self.turn.has_lost = true;
        self.discard_unsent(&failure);
        self.discard_batch(failure);
        self.discard_step();
    }

    /// Stops waiting for a swap. It may still take effect, so its blobs stay until a sweep.
    fn leave_unresolved(&mut self, reason: String) {
        Branch::DatabaseSwapUnresolved.mark();
        self.head.is_current = false;
        self.discard_unsent(&Failure::Conflict);
        self.forget_batch(Failure::Store(StoreError::Indeterminate(reason)));
        self.forget_step();
        self.request_sweep();
    }

    fn serve_readers(&mut self) {
        self.head.reloads = 0;
        let readers = take(&mut self.head.readers);
        self.reply(readers, Ok(()));
    }

    fn fail_callers(&mut self, failure: &Failure) {
        let readers = [take(&mut self.head.readers), take(&mut self.head.next_readers)].concat();
        self.reply(readers, Err(failure.clone()));
        self.fail_waiting(failure);
    }
}
