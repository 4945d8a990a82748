//! A summary of round-trip times.

use std::time::Duration;

/// The mean and the minimum of a set of round-trip time samples.
#[derive(Debug, Clone, Copy)]
pub(super) struct RttSamples {
    sum: Duration,
    count: u32,
    lowest: Duration,
}

impl RttSamples {
    pub(super) fn mean(self) -> Option<Duration> {
        self.sum.checked_div(self.count)
    }

    /// Returns the lowest sample, or [`Duration::MAX`] if there are none.
    pub(super) fn lowest(self) -> Duration {
        self.lowest
    }

    pub(super) fn add(&mut self, sample: Duration) {
        self.merge(Self { sum: sample, count: 1, lowest: sample });
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.sum = self.sum.saturating_add(other.sum);
        self.count = self.count.saturating_add(other.count);
        self.lowest = self.lowest.min(other.lowest);
    }
}

impl Default for RttSamples {
    fn default() -> Self {
        Self { sum: Duration::ZERO, count: 0, lowest: Duration::MAX }
    }
}
