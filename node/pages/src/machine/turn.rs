//! Lets nodes write in turns, so that their transactions rarely conflict and none of them starves.
//!
//! The head names the writer. Others wait in a queue under another key, which does not disturb its swaps. The
//! writer offers the turn to the first of them, and loses it if the head stops changing.

use super::{Lane, Machine, Output, Timers};
use crate::format::{QUEUE_KEY, Turn, decode_queue, encode_queue};
use crate::{Request, Response, StoreError};
use std::time::Duration;

/// Time for which a busy writer keeps the turn while others wait.
const TURN_TIME: Duration = Duration::from_millis(40);
/// Time for which an idle writer keeps the turn.
const IDLE_TIME: Duration = Duration::from_millis(4);
const POLL_INTERVAL: Duration = Duration::from_millis(3);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
/// Time without a change of the head after which its writer counts as dead.
const WRITER_TIMEOUT: Duration = Duration::from_secs(1);
const OFFER_TIMEOUT: Duration = Duration::from_millis(250);
/// Further time for each writer that is ahead in the queue. Concurrent swaps would delay each other for so long
/// that the winner lost its turn again.
const TAKEOVER_STAGGER: Duration = Duration::from_millis(25);
const STAGGERED_WRITERS_MAX: usize = 16;
/// Interval at which a waiting node checks that it is still in the queue.
const QUEUE_CHECK_INTERVAL: Duration = Duration::from_millis(250);
const QUEUE_LENGTH_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct State {
    /// The writer that this node has taken from the queue.
    pub successor: Option<u64>,
    /// Whether a transaction has started in this turn.
    pub has_admitted: bool,
    /// Whether this node has lost a race for the head since its last turn.
    pub has_lost: bool,
    pub busy_at: Duration,
    since: Option<Duration>,
    operation: Option<QueueOperation>,
    queue_at: Duration,
    /// The number of writers that were ahead in the queue.
    position: u32,
}

#[derive(Debug)]
enum QueueOperation {
    Read,
    Swap { successor: Option<u64> },
}

impl State {
    pub fn offer(&self) -> Option<Turn> {
        self.successor.map(|writer| Turn { writer, is_offer: true })
    }
}

impl Machine {
    pub(super) fn has_turn(&self) -> bool {
        let is_mine = |turn: Option<Turn>| turn.is_some_and(|turn| turn.writer == self.me);
        self.head.is_current
            && is_mine(self.image.head.turn)
            && self.head.proposal().is_none_or(|proposal| is_mine(proposal.image.head.turn))
    }

    pub(super) fn may_take_turn(&self) -> bool {
        self.image.head.turn.is_none_or(|turn| {
            let timeout =
                if turn.is_offer { self.scaled(OFFER_TIMEOUT, 8) } else { self.scaled(WRITER_TIMEOUT, 10) };
            self.now >= self.head.changed_at + timeout + self.scaled(TAKEOVER_STAGGER, 4) * self.turn.position
        })
    }

    /// Returns whether another node waits, and this one has had its time.
    pub(super) fn is_turn_over(&self) -> bool {
        self.turn.successor.is_some() && self.turn_ends_at().is_some_and(|end| self.now >= end)
    }

    /// Returns whether no further transaction may start in this turn.
    pub(super) fn is_yielding(&self) -> bool {
        self.is_turn_over()
            && !self.upkeep.is_building()
            && (self.turn.has_admitted || !self.writes.has_waiting())
    }

    /// Returns whether the next swap ends the turn.
    pub(super) fn should_release(&self) -> bool {
        let is_idle = !self.has_work() && self.turn.operation.is_none() && self.now >= self.idle_at();
        is_idle || (self.is_yielding() && self.writes.ends_with_next_swap())
    }

    pub(super) fn heartbeat_at(&self) -> Duration {
        let is_offer = self.image.head.turn.is_some_and(|turn| turn.is_offer);
        self.head.changed_at + if is_offer { OFFER_TIMEOUT / 8 } else { HEARTBEAT_INTERVAL }
    }

    pub(super) fn poll_at(&self) -> Duration {
        self.head.read_at + self.scaled(POLL_INTERVAL, 1)
    }

    pub(super) fn advance_turn(&mut self) {
        if self.has_turn() != self.turn.since.is_some() {
            let since = self.has_turn().then_some(self.now);
            let (operation, has_lost) = (self.turn.operation.take(), self.turn.has_lost && since.is_none());
            self.turn = State { since, operation, has_lost, busy_at: self.now, ..State::default() };
        }
        if self.has_work() {
            self.turn.busy_at = self.now;
        }
        if self.turn.operation.is_none() && self.needs_queue() && self.now >= self.turn.queue_at {
            self.turn.operation = Some(QueueOperation::Read);
            self.outputs.push_back(Output::Store(Lane::Queue, Request::Get(vec![QUEUE_KEY.to_owned()])));
        }
    }

    pub(super) fn turn_timers(&self) -> Timers {
        let queue = self.needs_queue().then_some(self.turn.queue_at);
        if !self.has_turn() {
            return [queue, None, None];
        }
        let end = if self.has_work() { self.turn_ends_at() } else { Some(self.idle_at()) };
        [queue, end, Some(self.heartbeat_at())]
    }

    pub(super) fn on_queue_response(&mut self, response: Result<Response, StoreError>) {
        let interval = if self.has_turn() { TURN_TIME / 2 } else { QUEUE_CHECK_INTERVAL };
        self.turn.queue_at = self.now + self.scaled(interval, 2);
        match (self.turn.operation.take(), response) {
            (Some(QueueOperation::Read), Ok(Response::Values(mut values))) => {
                self.update_queue(values.pop().flatten());
            }
            (Some(QueueOperation::Swap { successor }), Ok(Response::Swapped(true))) if self.has_turn() => {
                self.turn.successor = successor;
                // This node joined the queue just before it got the turn, and must leave it again.
                if successor.is_none() {
                    self.turn.queue_at = self.now;
                }
            }
            (_, Ok(Response::Swapped(false))) => self.turn.queue_at = self.now,
            _ => {}
        }
    }

    fn update_queue(&mut self, value: Option<Vec<u8>>) {
        let old = decode_queue(value.as_deref());
        let (mut queue, mut successor) = (old.clone(), None);
        if self.has_turn() {
            queue.retain(|writer| *writer != self.me);
            successor = (!queue.is_empty()).then(|| queue.remove(0));
        } else if self.needs_queue() && !queue.contains(&self.me) && queue.len() < QUEUE_LENGTH_MAX {
            queue.push(self.me);
        } else if !queue.contains(&self.me) && queue.len() < QUEUE_LENGTH_MAX {
            self.turn.queue_at = self.now;
        }
        let ahead = queue.iter().take_while(|writer| **writer != self.me);
        self.turn.position = ahead.take(STAGGERED_WRITERS_MAX).count() as u32;
        if queue != old {
            self.turn.operation = Some(QueueOperation::Swap { successor });
            let request = Request::Swap(QUEUE_KEY.to_owned(), value, encode_queue(&queue));
            self.outputs.push_back(Output::Store(Lane::Queue, request));
        }
    }

    fn needs_queue(&self) -> bool {
        if self.has_turn() {
            return self.turn.successor.is_none() && (self.has_work() || self.turn.queue_at.is_zero());
        }
        self.writes.has_waiting() && (self.image.head.turn.is_some() || self.turn.has_lost)
    }

    fn has_work(&self) -> bool {
        let is_between_steps = self.image.head.pass.is_some() && self.upkeep.is_deleting();
        self.writes.has_waiting() || self.writes.is_busy() || self.upkeep.has_step() || is_between_steps
    }

    fn turn_ends_at(&self) -> Option<Duration> {
        Some(self.turn.since? + self.scaled(TURN_TIME, 8))
    }

    fn idle_at(&self) -> Duration {
        self.turn.busy_at + IDLE_TIME
    }

    /// Prolongs a time to a number of round trips, if the store is far away.
    fn scaled(&self, time: Duration, round_trips: u32) -> Duration {
        time.max(self.head.latency * round_trips)
    }
}
