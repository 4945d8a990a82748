//! Estimates a path's bandwidth from the rate at which bytes are acknowledged.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Number of busy rounds over which the maximum rate is taken as the bandwidth estimate.
const ROUNDS: usize = 8;
const MARKS_PER_RTT: u32 = 16;
const MARKS_MAX: usize = 64;

/// Delivery rates in bytes per second, each averaged over at least one round trip.
#[derive(Debug, Clone, Default)]
pub(super) struct DeliveryRate {
    acked_bytes: u64,
    /// Send times, oldest first, each with the value of `acked_bytes` at that time.
    marks: VecDeque<(Instant, u64)>,
    /// The highest rate of each past round, newest first.
    rounds: [f64; ROUNDS],
    this_round: f64,
    last_flight_bytes: u64,
}

impl DeliveryRate {
    /// Returns the bandwidth estimate.
    pub(super) fn max(&self) -> f64 {
        self.rounds.iter().copied().fold(self.this_round, f64::max)
    }

    /// Returns the highest rate of the current and the previous round.
    pub(super) fn recent(&self) -> f64 {
        self.this_round.max(self.rounds[0])
    }

    /// Returns the number of bytes that were acknowledged while the last acknowledged packet was in flight.
    pub(super) fn last_flight_bytes(&self) -> u64 {
        self.last_flight_bytes
    }

    pub(super) fn on_sent(&mut self, now: Instant, rtt: Duration) {
        if self.marks.back().is_some_and(|(at, _)| now.duration_since(*at) < rtt / MARKS_PER_RTT) {
            return;
        }
        // A missing mark only makes a sample average over a longer time.
        self.marks.truncate(MARKS_MAX - 1);
        self.marks.push_back((now, self.acked_bytes));
    }

    /// Records an acknowledgement of `bytes` whose newest packet was sent at `sent`.
    pub(super) fn on_acked(&mut self, now: Instant, sent: Instant, bytes: u64) {
        self.acked_bytes = self.acked_bytes.saturating_add(bytes);
        while self.marks.get(1).is_some_and(|(at, _)| *at <= sent) {
            self.marks.pop_front();
        }
        let Some(&(at, acked_then)) = self.marks.front().filter(|(at, _)| *at <= sent && *at < now) else {
            return;
        };
        self.last_flight_bytes = self.acked_bytes - acked_then;
        let rate = self.last_flight_bytes as f64 / now.duration_since(at).as_secs_f64();
        self.this_round = self.this_round.max(rate);
    }

    /// Ends a busy round that lasted `weight` times the RTT of an empty path. The round is counted `weight`
    /// times, so that an overestimate that has built a long queue expires sooner.
    pub(super) fn end_round(&mut self, weight: usize) {
        let weight = weight.clamp(1, ROUNDS);
        self.rounds.rotate_right(weight);
        self.rounds[..weight].fill(std::mem::take(&mut self.this_round));
    }
}
