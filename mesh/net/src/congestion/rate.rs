//! Estimates a path's bandwidth from the rate at which bytes are acknowledged.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Number of recent round trips over which the maximum delivery rate is taken as the bandwidth estimate. Only
/// round trips that were limited by the congestion window count.
const BANDWIDTH_FILTER_ROUNDS: usize = 8;
const SEND_CHECKPOINTS_PER_RTT: u32 = 16;
const SEND_CHECKPOINTS_MAX: usize = 64;

/// An estimator of a path's delivery rate. Rates are in bytes per second, and each sample is averaged over at
/// least one round trip.
#[derive(Debug, Clone, Default)]
pub(super) struct DeliveryRate {
    acked_bytes: u64,
    /// Checkpoints for rate samples, oldest first: a time at which a packet was sent, and the value of
    /// `acked_bytes` at that time.
    send_checkpoints: VecDeque<(Instant, u64)>,
    /// The highest rate of each past round, newest first.
    past_round_peak_rates: [f64; BANDWIDTH_FILTER_ROUNDS],
    current_round_peak_rate: f64,
    bytes_acked_while_last_packet_in_flight: u64,
}

impl DeliveryRate {
    /// Returns the bandwidth estimate in bytes per second: the highest delivery rate of the recent round
    /// trips.
    pub(super) fn bandwidth_estimate(&self) -> f64 {
        self.past_round_peak_rates.iter().copied().fold(self.current_round_peak_rate, f64::max)
    }

    /// Returns the highest rate of the current and the previous round.
    pub(super) fn recent_peak_rate(&self) -> f64 {
        self.current_round_peak_rate.max(self.past_round_peak_rates[0])
    }

    /// Returns the number of bytes that were acknowledged while the last acknowledged packet was in flight.
    pub(super) fn bytes_acked_while_last_packet_in_flight(&self) -> u64 {
        self.bytes_acked_while_last_packet_in_flight
    }

    pub(super) fn on_sent(&mut self, now: Instant, rtt: Duration) {
        if self
            .send_checkpoints
            .back()
            .is_some_and(|(at, _)| now.duration_since(*at) < rtt / SEND_CHECKPOINTS_PER_RTT)
        {
            return;
        }
        // Dropping a checkpoint is harmless: it only makes a sample average over a longer time.
        self.send_checkpoints.truncate(SEND_CHECKPOINTS_MAX - 1);
        self.send_checkpoints.push_back((now, self.acked_bytes));
    }

    /// Records an acknowledgement of `bytes` whose newest packet was sent at `sent`.
    pub(super) fn on_acked(&mut self, now: Instant, sent: Instant, bytes: u64) {
        self.acked_bytes = self.acked_bytes.saturating_add(bytes);
        while self.send_checkpoints.get(1).is_some_and(|(at, _)| *at <= sent) {
            self.send_checkpoints.pop_front();
        }
        let Some(&(at, acked_then)) =
            self.send_checkpoints.front().filter(|(at, _)| *at <= sent && *at < now)
        else {
            return;
        };
        self.bytes_acked_while_last_packet_in_flight = self.acked_bytes - acked_then;
        let rate = self.bytes_acked_while_last_packet_in_flight as f64 / now.duration_since(at).as_secs_f64();
        self.current_round_peak_rate = self.current_round_peak_rate.max(rate);
    }

    /// Ends a round trip in which the congestion window limited the sender. `weight` is its duration as a
    /// multiple of the RTT without queueing. Its delivery rate is recorded `weight` times, so that a
    /// bandwidth overestimate expires sooner once it has built a long queue.
    pub(super) fn end_window_limited_round(&mut self, weight: usize) {
        let weight = weight.clamp(1, BANDWIDTH_FILTER_ROUNDS);
        self.past_round_peak_rates.rotate_right(weight);
        self.past_round_peak_rates[..weight].fill(std::mem::take(&mut self.current_round_peak_rate));
    }
}
