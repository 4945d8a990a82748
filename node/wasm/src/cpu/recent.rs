//! The durations of a service's latest calls.

use std::time::Duration;

const SAMPLE_COUNT: usize = 16;

/// The latest samples of a duration. Missing samples count as zero.
#[derive(Debug, Default)]
pub(crate) struct RecentDurations {
    samples_us: [u32; SAMPLE_COUNT],
    next: usize,
}

impl RecentDurations {
    pub(crate) fn record(&mut self, duration: Duration) {
        self.samples_us[self.next] = u32::try_from(duration.as_micros()).unwrap_or(u32::MAX);
        self.next = (self.next + 1) % SAMPLE_COUNT;
    }

    /// Returns the upper quartile. Unlike a mean, it ignores a few calls that hung.
    pub(crate) fn typical(&self) -> Duration {
        let mut samples_us = self.samples_us;
        Duration::from_micros((*samples_us.select_nth_unstable(SAMPLE_COUNT * 3 / 4 - 1).1).into())
    }
}
