//! Runs this node's write transactions one after another, each on the result of the last, and commits them in groups.

use super::head::Proposal;
use super::{ATTEMPTS_MAX, Commit, Lane, Machine, Output, Ticket, Timers, retry_delay};
use crate::format::{PREVIOUS_SEGMENTS, SEGMENT_BYTES, Segment, encode};
use crate::image::Layer;
use crate::{BlobId, Changes, Checkpoint, Failure, Patch, Request, Response, StoreError, Version};
use orbweave_model::Branch;
use orbweave_model::plant::DataDefect;
use std::collections::VecDeque;
use std::mem::take;
use std::time::Duration;

/// Size up to which changes stay in the head, so that a commit is one swap.
const TAIL_BYTES_MAX: u64 = 12 << 10;
const SEGMENTS_PER_REQUEST: usize = 8;

#[derive(Debug, Default)]
pub(super) struct State {
    /// The transactions that have not started, and whether each is exclusive.
    waiting: VecDeque<(Ticket, bool)>,
    active: Option<Active>,
    /// The finished transactions that wait for the next swap.
    queued: Option<Batch>,
    sending: Option<Sending>,
    is_log_busy: bool,
}

#[derive(Debug)]
struct Active {
    ticket: Ticket,
    sequence: u64,
    since: Duration,
    is_exclusive: bool,
    awaits_confirmation: bool,
}

#[derive(Debug)]
struct Batch {
    tickets: Vec<Ticket>,
    changes: Layer,
    size_bytes: u64,
    import: Option<Checkpoint>,
    sequence: u64,
    page_count: u32,
    schema_id: u64,
}

#[derive(Debug)]
struct Sending {
    batch: Batch,
    tail: Changes,
    segments: Vec<(BlobId, Segment)>,
    stored_count: usize,
    is_in_flight: bool,
    failures: u32,
    retry_at: Duration,
}

impl State {
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns whether a transaction is running or unconfirmed.
    pub fn is_busy(&self) -> bool {
        self.active.is_some() || self.batches().next().is_some()
    }

    /// Returns whether the next swap commits everything that has started.
    pub fn ends_with_next_swap(&self) -> bool {
        self.active.is_none() && self.queued.is_none() && !self.is_storing_segments()
    }

    pub fn is_batch_ready(&self) -> bool {
        self.sending.is_some() && !self.is_storing_segments()
    }

    /// Returns whether the epoch must stay, because blobs of it are yet to be referenced.
    pub fn pins_epoch(&self) -> bool {
        self.is_storing_segments()
            || self.active.as_ref().is_some_and(|active| active.is_exclusive)
            || self.queued.as_ref().is_some_and(|batch| batch.import.is_some())
    }

    pub fn is_exclusive(&self) -> bool {
        self.active.as_ref().is_some_and(|active| active.is_exclusive)
            || self.batches().any(|batch| batch.import.is_some())
    }

    pub fn is_exclusive_next(&self) -> bool {
        self.waiting.front().is_some_and(|(_, is_exclusive)| *is_exclusive)
    }

    fn is_storing_segments(&self) -> bool {
        self.sending.as_ref().is_some_and(|sending| sending.stored_count < sending.segments.len())
    }

    fn batches(&self) -> impl Iterator<Item = &Batch> {
        self.sending.iter().map(|sending| &sending.batch).chain(&self.queued)
    }
}

impl Machine {
    /// Requests the right to write. The reply is the version to change, which may be unconfirmed or out of date:
    /// reveal nothing of it before [`read`](Self::read) and [`confirm`](Self::confirm), or the commit, succeed.
    ///
    /// An exclusive transaction has no time limit, and compaction waits for it.
    pub fn begin(&mut self, ticket: Ticket, is_exclusive: bool) {
        self.writes.waiting.push_back((ticket, is_exclusive));
    }

    /// Requests a reply for when a quorum has the version on which a transaction started.
    pub fn confirm(&mut self, ticket: Ticket) {
        match self.writes.active.as_mut().filter(|active| active.ticket == ticket) {
            Some(active)
                if active.sequence > self.sequence && !DataDefect::UnconfirmedPagesRevealed.is_on() =>
            {
                active.awaits_confirmation = true
            }
            Some(_) => self.reply([ticket], Ok(())),
            None => self.reply([ticket], Err(Failure::Conflict)),
        }
    }

    /// Ends a transaction without a commit, or withdraws its request. There is no reply.
    pub fn end(&mut self, ticket: Ticket) {
        if self.writes.active.take_if(|active| active.ticket == ticket).is_none() {
            self.writes.waiting.retain(|(waiting, _)| *waiting != ticket);
        }
    }

    /// Ends a transaction. The reply comes when a quorum has it.
    pub fn commit(&mut self, ticket: Ticket, commit: Commit) {
        let Some(active) = self.writes.active.take_if(|active| active.ticket == ticket) else {
            return self.reply([ticket], Err(Failure::Conflict));
        };
        let Version { sequence, page_count, schema_id, .. } = self.newest_version();
        debug_assert_eq!(sequence, active.sequence);
        let mut batch = self.writes.queued.take().unwrap_or_else(|| {
            let (tickets, changes) = (Vec::new(), Layer::default());
            Batch { tickets, changes, size_bytes: 0, import: None, sequence, page_count, schema_id }
        });
        batch.tickets.push(ticket);
        match commit {
            Commit::Pages { changes, page_count, changes_schema } => {
                if !changes.is_empty() || page_count != batch.page_count {
                    (batch.sequence, batch.page_count) = (self.next_sequence(), page_count);
                }
                if changes_schema {
                    batch.schema_id = self.rng.u64(..);
                }
                for (page, patch) in changes {
                    batch.size_bytes += patch.size_bytes();
                    batch.changes.insert_mut(page, patch.after(batch.changes.get(&page)));
                }
            }
            Commit::Import(checkpoint) => {
                debug_assert!(active.is_exclusive && checkpoint.epoch == self.image.head.epoch);
                (batch.sequence, batch.schema_id) = (self.next_sequence(), self.rng.u64(..));
                batch.import = Some(checkpoint);
            }
        }
        self.writes.queued = Some(batch);
    }

    pub(super) fn advance_writes(&mut self) {
        if !self.has_turn() {
            return;
        }
        if self.blocking_ends_at().is_some_and(|at| self.now >= at) {
            Branch::DatabaseTransactionRevoked.mark();
            self.revoke_active(&Failure::Conflict);
        }
        if self.writes.sending.is_none() && self.head.is_idle() {
            self.writes.sending = self.writes.queued.take().map(|batch| self.prepare(batch));
        }
        self.store_segments();
        self.admit();
    }

    pub(super) fn write_timers(&self) -> Timers {
        [self.blocking_ends_at(), self.writes.sending.as_ref().map(|sending| sending.retry_at), None]
    }

    pub(super) fn is_log_full(&self) -> bool {
        let unconfirmed_bytes: u64 = self.writes.batches().map(|batch| batch.size_bytes).sum();
        self.image.head.log_bytes + unconfirmed_bytes >= self.limits.log_bytes
    }

    fn blocking_ends_at(&self) -> Option<Duration> {
        let active = self.writes.active.as_ref().filter(|active| !active.is_exclusive)?;
        (self.writes.has_waiting() || self.turn.successor.is_some())
            .then(|| active.since.saturating_add(self.limits.blocking_time))
    }

    fn admit(&mut self) {
        let is_quiet = !self.writes.is_busy() && !self.upkeep.has_step() && self.head.proposal().is_none();
        let must_wait = self.writes.active.is_some()
            || self.writes.is_exclusive()
            || (self.writes.is_exclusive_next() && !is_quiet)
            || self.is_log_full()
            || self.is_yielding();
        if let Some((ticket, is_exclusive)) = self.writes.waiting.pop_front_if(|_| !must_wait) {
            let version = self.newest_version();
            let (sequence, since) = (version.sequence, self.now);
            self.writes.active =
                Some(Active { ticket, sequence, since, is_exclusive, awaits_confirmation: false });
            self.turn.has_admitted = true;
            self.outputs.push_back(Output::Reply(ticket, Ok(version)));
        }
    }

    fn newest_version(&self) -> Version {
        let mut version = self.confirmed_version();
        for batch in self.writes.batches() {
            version.unconfirmed.push(batch.changes.clone());
            (version.sequence, version.page_count) = (batch.sequence, batch.page_count);
            version.schema_id = batch.schema_id;
        }
        version
    }

    /// Merges a batch into the head's tail, and moves the tail to segments if it is too large.
    fn prepare(&mut self, batch: Batch) -> Sending {
        let mut tail = self.image.head.tail.clone();
        for (page, patch) in &batch.changes {
            tail.insert(*page, patch.after(tail.get(page)));
        }
        let mut segments: Vec<(BlobId, Segment)> = Vec::new();
        if tail.values().map(Patch::size_bytes).sum::<u64>() > TAIL_BYTES_MAX {
            while !tail.is_empty() {
                let (mut changes, mut size_bytes) = (Changes::new(), 0);
                while size_bytes < SEGMENT_BYTES
                    && let Some((page, patch)) = tail.pop_first()
                {
                    size_bytes += patch.size_bytes();
                    changes.insert(page, patch);
                }
                let earlier = self.image.segments.iter().chain(segments.iter().map(|(id, _)| id));
                let previous = earlier.rev().take(PREVIOUS_SEGMENTS).copied().collect();
                let id = BlobId::random(self.image.head.epoch, &mut self.rng);
                segments.push((id, Segment { previous, changes }));
            }
        }
        Sending {
            batch,
            tail,
            segments,
            stored_count: 0,
            is_in_flight: false,
            failures: 0,
            retry_at: self.now,
        }
    }

    fn store_segments(&mut self) {
        let is_due = self.writes.is_storing_segments() && !self.writes.is_log_busy;
        let sending = self.writes.sending.as_mut().filter(|sending| is_due && self.now >= sending.retry_at);
        let Some(sending) = sending else { return };
        let next = sending.segments.iter().skip(sending.stored_count).take(SEGMENTS_PER_REQUEST);
        let request = Request::Set(next.map(|(id, segment)| id.write(&encode(segment))).collect());
        (sending.is_in_flight, self.writes.is_log_busy) = (true, true);
        self.outputs.push_back(Output::Store(Lane::Log, request));
    }

    pub(super) fn on_log_response(&mut self, response: Result<Response, StoreError>) {
        self.writes.is_log_busy = false;
        let Some(sending) = self.writes.sending.as_mut().filter(|sending| sending.is_in_flight) else {
            return;
        };
        sending.is_in_flight = false;
        let Err(error) = response else {
            (sending.stored_count, sending.failures) = (sending.stored_count + SEGMENTS_PER_REQUEST, 0);
            return;
        };
        sending.failures += 1;
        sending.retry_at = self.now + retry_delay(sending.failures);
        if sending.failures >= ATTEMPTS_MAX {
            Branch::DatabaseSegmentsAbandoned.mark();
            self.discard_unsent(&Failure::Conflict);
            self.discard_batch(Failure::before_commit(error));
        }
    }

    pub(super) fn add_batch(&mut self, proposal: &mut Proposal) {
        let Some(sending) = self.writes.sending.as_ref().filter(|_| self.writes.is_batch_ready()) else {
            return;
        };
        let image = &mut proposal.image;
        for (id, segment) in &sending.segments {
            debug_assert_eq!(id.epoch, image.head.epoch);
            image.push_segment(image.head.log_end, *id, &segment.changes);
            (image.head.log_end, image.head.last_segment) = (image.head.log_end + 1, Some(*id));
            image.head.log_bytes += segment.changes.values().map(Patch::size_bytes).sum::<u64>();
        }
        image.head.tail = sending.tail.clone();
        (image.head.page_count, image.head.schema_id) = (sending.batch.page_count, sending.batch.schema_id);
        if sending.batch.sequence != self.sequence {
            image.head.content_id = self.rng.u64(..);
        }
        proposal.has_batch = true;
        if let Some(checkpoint) = &sending.batch.import {
            proposal.publish(checkpoint);
        }
    }

    pub(super) fn on_batch_committed(&mut self) {
        let Some(Sending { batch, .. }) = self.writes.sending.take() else { return };
        (self.sequence, self.turn.busy_at) = (batch.sequence, self.now);
        let active = self.writes.active.as_mut().filter(|active| active.sequence <= batch.sequence);
        let confirmed =
            active.and_then(|active| take(&mut active.awaits_confirmation).then_some(active.ticket));
        self.reply(batch.tickets.into_iter().chain(confirmed), Ok(()));
    }

    /// Fails the transactions that are in no swap yet.
    pub(super) fn discard_unsent(&mut self, failure: &Failure) {
        self.revoke_active(failure);
        let tickets = self.writes.queued.take().into_iter().flat_map(|batch| batch.tickets);
        self.reply(tickets, Err(failure.clone()));
    }

    /// Fails the batch, which no head will ever include, and deletes its blobs.
    pub(super) fn discard_batch(&mut self, failure: Failure) {
        if let Some(sending) = &self.writes.sending {
            let imported =
                sending.batch.import.iter().flat_map(|checkpoint| checkpoint.written.iter().copied());
            self.retire(Vec::new(), sending.segments.iter().map(|(id, _)| *id).chain(imported).collect());
        }
        self.forget_batch(failure);
    }

    pub(super) fn forget_batch(&mut self, failure: Failure) {
        let tickets = self.writes.sending.take().into_iter().flat_map(|sending| sending.batch.tickets);
        self.reply(tickets, Err(failure));
    }

    pub(super) fn fail_waiting(&mut self, failure: &Failure) {
        let waiting = take(&mut self.writes.waiting);
        self.reply(waiting.into_iter().map(|(ticket, _)| ticket), Err(failure.clone()));
    }

    fn revoke_active(&mut self, failure: &Failure) {
        let active = self.writes.active.take().filter(|active| active.awaits_confirmation);
        self.reply(active.map(|active| active.ticket), Err(failure.clone()));
    }
}
