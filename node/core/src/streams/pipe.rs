//! Limits the bytes in flight to one receiver, so that a thin link is busy but its buffers stay short.
//!
//! The window grows while round trips take about as long as the shortest one, and shrinks when they take longer.
//! An urgent message therefore finds less than a second of other data ahead of it.

use super::turns::Turns;
use crate::messaging::Urgency;
use orbweave_model::Mono;
use std::time::Duration;

/// The smallest and the largest fragment. The smallest fits into one packet.
pub(crate) const FRAGMENT_BYTES: (u64, u64) = (1_000, 64 << 10);
/// The receiver acknowledges this many bytes without delay.
pub(crate) const PROMPT_ACK_BYTES: u64 = 500;
const WINDOW_BYTES_MIN: u64 = 2_000;
const WINDOW_BYTES_INITIAL: u64 = 3_000;
const WINDOW_BYTES_MAX: u64 = 4 << 20;
/// The queueing delays below which the window grows fast and slowly, and the one above which it shrinks.
const DELAY_LIMITS: [Duration; 3] =
    [Duration::from_millis(100), Duration::from_millis(300), Duration::from_millis(600)];
/// The number of late round trips with the smallest window after which the path counts as longer.
const LATE_ROUND_TRIPS_MAX: u32 = 6;
/// A session without progress for this time, plus three round trips, looks for its receiver again.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The link may have changed while a pipe was idle for this time.
const IDLE_TIME: Duration = Duration::from_secs(60);
/// The zstd levels for a fast link, and for one whose window stays below one fragment of the largest size.
const COMPRESSION_LEVELS: (i32, i32) = (1, 12);

#[derive(Debug)]
pub(crate) struct Pipe {
    window_bytes: u64,
    /// The unacknowledged bytes of other messages, and of urgent ones.
    in_flight_bytes: [u64; 2],
    /// Whether a session has had to wait since the last measurement.
    is_limited: bool,
    shortest_round_trip: Option<Duration>,
    last_round_trip: Duration,
    late_count: u32,
    used_at: Mono,
    pub waiting: Turns,
}

fn lane(urgency: u8) -> usize {
    usize::from(urgency == Urgency::Expedited as u8)
}

impl Pipe {
    pub fn new(now: Mono) -> Self {
        Self {
            window_bytes: WINDOW_BYTES_INITIAL,
            in_flight_bytes: [0; 2],
            is_limited: false,
            shortest_round_trip: None,
            last_round_trip: Duration::ZERO,
            late_count: 0,
            used_at: now,
            waiting: Turns::default(),
        }
    }

    pub fn is_idle(&self, now: Mono) -> bool {
        self.in_flight_bytes == [0; 2] && self.used_at + IDLE_TIME <= now
    }

    pub fn stall_timeout(&self) -> Duration {
        STALL_TIMEOUT + 3 * self.last_round_trip
    }

    pub fn compression_level(&self) -> i32 {
        let is_thin = self.window_bytes < FRAGMENT_BYTES.1 && self.last_round_trip > DELAY_LIMITS[0];
        if is_thin { COMPRESSION_LEVELS.1 } else { COMPRESSION_LEVELS.0 }
    }

    /// Returns the size of the next fragment, or `None` if it must wait. Urgent messages wait only for each other.
    pub fn next_fragment_bytes(&mut self, now: Mono, urgency: u8) -> Option<u64> {
        let in_flight: u64 = self.in_flight_bytes[lane(urgency)..].iter().sum();
        let has_room = in_flight + self.fragment_bytes() <= self.window_bytes;
        (self.used_at, self.is_limited) = (now, self.is_limited || !has_room);
        has_room.then(|| self.fragment_bytes())
    }

    fn fragment_bytes(&self) -> u64 {
        (self.window_bytes / 4).clamp(FRAGMENT_BYTES.0, FRAGMENT_BYTES.1)
    }

    /// Replaces a session's share of the bytes in flight.
    pub fn change_in_flight(&mut self, urgency: u8, before: u64, bytes: u64) {
        let sum = &mut self.in_flight_bytes[lane(urgency)];
        *sum = sum.saturating_sub(before) + bytes;
    }

    pub fn on_round_trip(&mut self, time: Duration, bytes: u64) {
        let shortest = self.shortest_round_trip.map_or(time, |shortest| shortest.min(time));
        (self.shortest_round_trip, self.last_round_trip) = (Some(shortest), time);
        let delay = time - shortest;
        let is_late = delay > DELAY_LIMITS[2];
        self.late_count =
            if is_late && self.window_bytes == WINDOW_BYTES_MIN { self.late_count + 1 } else { 0 };
        if self.late_count >= LATE_ROUND_TRIPS_MAX {
            self.shortest_round_trip = None;
        } else if is_late {
            self.window_bytes = self.window_bytes.saturating_sub(bytes / 2).max(WINDOW_BYTES_MIN);
        } else if std::mem::take(&mut self.is_limited) && delay < DELAY_LIMITS[1] {
            // On the thinnest links, a single further fragment would wait too long.
            let fragment_time = time / (self.window_bytes / FRAGMENT_BYTES.0) as u32;
            let growth = match delay {
                _ if delay < DELAY_LIMITS[0] => bytes,
                _ if delay + fragment_time < DELAY_LIMITS[2] => bytes / 4,
                _ => 0,
            };
            self.window_bytes = (self.window_bytes + growth).min(WINDOW_BYTES_MAX);
        }
    }

    pub fn on_stall(&mut self) {
        self.window_bytes = (self.window_bytes / 2).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_INITIAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    /// Sends for five minutes over a link with a round trip of 600 ms. Returns the share of the link that was used,
    /// in percent, and the longest time that a fragment waited for the link in the last minute.
    fn saturate(bytes_per_sec: u64) -> (u64, Duration) {
        let (mut pipe, mut in_flight) = (Pipe::new(Mono(0)), VecDeque::new());
        let (mut now, mut link_free_at, mut sent, mut longest_wait) = (Mono(0), Mono(0), 0, Duration::ZERO);
        while now < Mono(0) + Duration::from_secs(300) {
            while let Some(bytes) = pipe.next_fragment_bytes(now, 1) {
                if now > Mono(0) + Duration::from_secs(240) {
                    longest_wait = longest_wait.max(link_free_at.since(now));
                }
                link_free_at =
                    link_free_at.max(now) + Duration::from_micros(bytes * 1_000_000 / bytes_per_sec);
                in_flight.push_back((now, link_free_at + Duration::from_millis(600), bytes));
                pipe.change_in_flight(1, 0, bytes);
            }
            assert!(pipe.next_fragment_bytes(now, 2).is_some(), "an urgent message does not wait");
            let (sent_at, acked_at, bytes) = in_flight.pop_front().unwrap();
            (now, sent) = (acked_at, sent + bytes);
            pipe.change_in_flight(1, bytes, 0);
            pipe.on_round_trip(acked_at.since(sent_at), bytes);
        }
        (sent / 3 / bytes_per_sec, longest_wait)
    }

    #[test]
    fn a_link_is_kept_busy_with_a_short_queue() {
        for bytes_per_sec in [1_200, 8_000, 1_000_000] {
            let (used_percent, wait) = saturate(bytes_per_sec);
            assert!(
                used_percent >= 90 && wait < Duration::from_millis(1_200),
                "{bytes_per_sec}: {used_percent} {wait:?}"
            );
        }
    }
}
