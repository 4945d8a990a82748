//! A token bucket that limits how much one service may log.

use crate::limit;
use std::time::Instant;

/// A token bucket that limits the rate of log output, in bytes. It also counts the output that was dropped
/// since the bucket became empty.
pub(super) struct RateLimiter {
    available_bytes: u64,
    last_refill: Instant,
    dropped_output: Option<DroppedOutput>,
}

/// The amount of output that was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct DroppedOutput {
    pub line_count: u64,
    pub bytes: u64,
}

/// The rate limiter's decision on a line or chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RateDecision {
    Allowed,
    /// The line is allowed, but output before it was dropped. Contains the amount of dropped output.
    AllowedAfterDrop(DroppedOutput),
    Dropped {
        is_first_drop: bool,
    },
}

impl RateLimiter {
    pub(super) fn new(now: Instant) -> Self {
        Self { available_bytes: limit::LOG_BURST_BYTES_MAX, last_refill: now, dropped_output: None }
    }

    pub(super) fn check_rate_limit(&mut self, bytes: u64, ends_line: bool, now: Instant) -> RateDecision {
        let since_us = u64::try_from(now.saturating_duration_since(self.last_refill).as_micros());
        let refill_bytes =
            since_us.unwrap_or(u64::MAX).saturating_mul(limit::LOG_BYTES_PER_SECOND_MAX) / 1_000_000;
        if refill_bytes > 0 {
            self.available_bytes =
                self.available_bytes.saturating_add(refill_bytes).min(limit::LOG_BURST_BYTES_MAX);
            self.last_refill = now;
        }
        let cost = bytes.saturating_add(limit::LOG_LINE_COST_BYTES);
        // After a drop, wait for more capacity than one line needs. Otherwise every other line would be a
        // notice about dropped lines.
        let resume_threshold =
            if self.dropped_output.is_some() { limit::LOG_BYTES_PER_SECOND_MAX / 4 } else { 0 };
        if self.available_bytes < cost.max(resume_threshold) {
            let is_first = self.dropped_output.is_none();
            self.record_dropped(bytes, ends_line);
            return RateDecision::Dropped { is_first_drop: is_first };
        }
        self.available_bytes -= cost;
        self.dropped_output.take().map_or(RateDecision::Allowed, RateDecision::AllowedAfterDrop)
    }

    /// Adds a chunk to the count of dropped output.
    pub(super) fn record_dropped(&mut self, bytes: u64, ends_line: bool) {
        let dropped = self.dropped_output.get_or_insert_default();
        dropped.line_count = dropped.line_count.saturating_add(ends_line.into());
        dropped.bytes = dropped.bytes.saturating_add(bytes);
    }

    /// Refills the bucket as if time had passed.
    #[cfg(test)]
    pub(super) fn refill(&mut self) {
        self.available_bytes = limit::LOG_BURST_BYTES_MAX;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn burst_is_allowed_and_excess_is_counted() {
        let start = Instant::now();
        let mut rate = RateLimiter::new(start);
        let half = limit::LOG_BURST_BYTES_MAX / 2 - limit::LOG_LINE_COST_BYTES;
        assert_eq!([0; 2].map(|_| rate.check_rate_limit(half, true, start)), [RateDecision::Allowed; 2]);
        assert_eq!(rate.check_rate_limit(10, false, start), RateDecision::Dropped { is_first_drop: true });
        assert_eq!(rate.check_rate_limit(20, true, start), RateDecision::Dropped { is_first_drop: false });
        let later = start + Duration::from_secs(1);
        let dropped = DroppedOutput { line_count: 1, bytes: 30 };
        assert_eq!(rate.check_rate_limit(10, true, later), RateDecision::AllowedAfterDrop(dropped));
        // Exactly one second's refill is available.
        let rest = limit::LOG_BYTES_PER_SECOND_MAX - 2 * limit::LOG_LINE_COST_BYTES - 10;
        assert_eq!(rate.check_rate_limit(rest, true, later), RateDecision::Allowed);
        assert_eq!(rate.check_rate_limit(0, true, later), RateDecision::Dropped { is_first_drop: true });
    }
}
