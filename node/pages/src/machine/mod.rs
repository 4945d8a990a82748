//! One node's part in the protocol.

mod head;
mod turn;
mod upkeep;
mod writes;

use super::{
    Changes, Checkpoint, Failure, Image, Limits, Request, Response, Step, StoreError, Sweep, Version,
};
use orbweave_model::plant::DataDefect;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Number of consecutive failures of the store after which callers get the error.
const ATTEMPTS_MAX: u32 = 3;

/// Identifies a read or a transaction. The driver chooses it, and never uses it for another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// A sequence of store operations, of which one is in flight at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    /// Reads and swaps of the head, and loads.
    Head,
    /// Writes of segments.
    Log,
    /// The queue of waiting writers.
    Queue,
    /// Deletions.
    Garbage,
}

/// Work for the driver.
#[derive(Debug)]
pub enum Output {
    /// Perform the request, and call [`Machine::handle_response`] exactly once.
    Store(Lane, Request),
    /// The result of the last call with this ticket.
    Reply(Ticket, Result<Version, Failure>),
    /// Build the step, store its values, and call [`Machine::handle_step`] exactly once.
    Compact(Step),
    /// List the store, and delete the garbage.
    Sweep(Sweep),
}

/// The effect of a transaction.
#[derive(Debug)]
pub enum Commit {
    /// Changes pages. Without changes, the commit confirms that the transaction saw the current version.
    Pages {
        /// The patches. Each page beyond the earlier end must be set whole.
        changes: Changes,
        /// The number of pages afterwards.
        page_count: u32,
        /// Whether the schema has changed.
        changes_schema: bool,
    },
    /// Replaces all pages. The transaction must be exclusive.
    Import(Checkpoint),
}

/// Orders one node's transactions, commits them in groups, and compacts the log.
///
/// After any inputs, call [`poll`](Self::poll) until it returns `None`, and again at [`next_due`](Self::next_due).
/// Times are measured from any fixed instant. They affect only progress, never safety.
#[derive(Debug)]
pub struct Machine {
    limits: Limits,
    rng: fastrand::Rng,
    /// Identifies this incarnation as a writer.
    me: u64,
    now: Duration,
    /// The last head that was read or written.
    image: Arc<Image>,
    /// The sequence number of the image's contents.
    sequence: u64,
    last_sequence: u64,
    head: head::State,
    writes: writes::State,
    turn: turn::State,
    upkeep: upkeep::State,
    outputs: VecDeque<Output>,
}

impl Machine {
    /// Creates a machine that knows nothing yet. No two machines may have the same seed.
    pub fn new(limits: Limits, seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        Self {
            limits,
            me: rng.u64(..),
            rng,
            now: Duration::ZERO,
            image: Arc::default(),
            sequence: 0,
            last_sequence: 0,
            head: head::State::default(),
            writes: writes::State::default(),
            turn: turn::State::default(),
            upkeep: upkeep::State::default(),
            outputs: VecDeque::new(),
        }
    }

    /// Returns the last confirmed state, which may be out of date.
    pub fn image(&self) -> &Arc<Image> {
        &self.image
    }

    /// Requests a confirmed version that has every commit that finished before this call.
    pub fn read(&mut self, ticket: Ticket) {
        if DataDefect::ReadSkipsHead.is_on() && self.head.is_current {
            return self.reply([ticket], Ok(()));
        }
        self.head.next_readers.push(ticket);
    }

    /// Handles the response to the lane's request.
    pub fn handle_response(&mut self, now: Duration, lane: Lane, response: Result<Response, StoreError>) {
        self.now = now;
        if matches!(response, Err(StoreError::Full(_))) {
            self.on_store_full();
        }
        match lane {
            Lane::Head => self.on_head_response(response),
            Lane::Log => self.on_log_response(response),
            Lane::Queue => self.on_queue_response(response),
            Lane::Garbage => self.on_garbage_response(response.is_ok()),
        }
    }

    /// Returns the next output.
    pub fn poll(&mut self, now: Duration) -> Option<Output> {
        if self.outputs.is_empty() {
            self.now = now;
            self.advance_turn();
            self.advance_upkeep();
            self.advance_writes();
            self.advance_head();
        }
        self.outputs.pop_front()
    }

    /// Returns the time of the next timer. An idle machine has none.
    pub fn next_due(&self) -> Option<Duration> {
        let timers = [self.head_timers(), self.turn_timers(), self.write_timers(), self.upkeep_timers()];
        timers.into_iter().flatten().flatten().filter(|due| *due > self.now).min()
    }

    fn confirmed_version(&self) -> Version {
        let (image, sequence) = (self.image.clone(), self.sequence);
        let (page_count, schema_id) = (image.head.page_count, image.head.schema_id);
        Version { image, unconfirmed: Vec::new(), sequence, page_count, schema_id }
    }

    fn reply(&mut self, tickets: impl IntoIterator<Item = Ticket>, result: Result<(), Failure>) {
        let result = result.map(|()| self.confirmed_version());
        self.outputs.extend(tickets.into_iter().map(|ticket| Output::Reply(ticket, result.clone())));
    }

    fn next_sequence(&mut self) -> u64 {
        self.last_sequence += 1;
        self.last_sequence
    }
}

type Timers = [Option<Duration>; 3];

fn retry_delay(failures: u32) -> Duration {
    Duration::from_millis(5 << failures.min(6))
}
