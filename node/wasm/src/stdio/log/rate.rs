//! How much one service may write to its log: a bucket that fills by the second.

use crate::limit;
use std::time::Instant;

/// What is left of it, and what was dropped since it was empty.
pub(super) struct Rate {
    left: u64,
    filled: Instant,
    dropped: Option<Dropped>,
}

/// What did not pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Dropped {
    pub lines: u64,
    pub bytes: u64,
}

/// What becomes of a line, or a piece of one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Passes,
    /// It does, and these before it did not.
    PassesAfter(Dropped),
    Dropped {
        is_first: bool,
    },
}

impl Rate {
    pub(super) fn new(now: Instant) -> Self {
        Self { left: limit::LOG_BURST_BYTES_MAX, filled: now, dropped: None }
    }

    pub(super) fn admit(&mut self, bytes: u64, ends_line: bool, now: Instant) -> Verdict {
        let since_us = u64::try_from(now.saturating_duration_since(self.filled).as_micros());
        let new = since_us.unwrap_or(u64::MAX).saturating_mul(limit::LOG_BYTES_PER_SECOND_MAX) / 1_000_000;
        if new > 0 {
            self.left = self.left.saturating_add(new).min(limit::LOG_BURST_BYTES_MAX);
            self.filled = now;
        }
        let cost = bytes.saturating_add(limit::LOG_LINE_COST_BYTES);
        // Once something is dropped there must be room for more than a line: else every second one
        // would be a word on the one before.
        let least = if self.dropped.is_some() { limit::LOG_BYTES_PER_SECOND_MAX / 4 } else { 0 };
        if self.left < cost.max(least) {
            let is_first = self.dropped.is_none();
            self.drop_also(bytes, ends_line);
            return Verdict::Dropped { is_first };
        }
        self.left -= cost;
        self.dropped.take().map_or(Verdict::Passes, Verdict::PassesAfter)
    }

    /// Counts what goes with something that was dropped.
    pub(super) fn drop_also(&mut self, bytes: u64, ends_line: bool) {
        let dropped = self.dropped.get_or_insert_default();
        dropped.lines = dropped.lines.saturating_add(ends_line.into());
        dropped.bytes = dropped.bytes.saturating_add(bytes);
    }

    /// As if time had passed.
    #[cfg(test)]
    pub(super) fn refill(&mut self) {
        self.left = limit::LOG_BURST_BYTES_MAX;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_burst_passes_whole_and_what_is_beyond_is_counted() {
        let start = Instant::now();
        let mut rate = Rate::new(start);
        let half = limit::LOG_BURST_BYTES_MAX / 2 - limit::LOG_LINE_COST_BYTES;
        assert_eq!([0; 2].map(|_| rate.admit(half, true, start)), [Verdict::Passes; 2]);
        assert_eq!(rate.admit(10, false, start), Verdict::Dropped { is_first: true });
        assert_eq!(rate.admit(20, true, start), Verdict::Dropped { is_first: false });
        let later = start + Duration::from_secs(1);
        let dropped = Dropped { lines: 1, bytes: 30 };
        assert_eq!(rate.admit(10, true, later), Verdict::PassesAfter(dropped));
        // What one second brings, and no more.
        let rest = limit::LOG_BYTES_PER_SECOND_MAX - 2 * limit::LOG_LINE_COST_BYTES - 10;
        assert_eq!(rate.admit(rest, true, later), Verdict::Passes);
        assert_eq!(rate.admit(0, true, later), Verdict::Dropped { is_first: true });
    }
}
