//! Exponential back-off.

use std::time::Duration;

/// A delay that doubles with each failure, up to a limit.
///
/// It has no state and draws no random numbers. The caller stores either the number of failures or the previous
/// delay, and adds its own jitter.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    /// The initial delay.
    pub initial_delay: Duration,
    /// The maximum delay.
    pub max_delay: Duration,
}

impl Backoff {
    /// Returns the delay after `failures` failures: the initial delay, doubled once per failure and capped at
    /// the maximum.
    pub fn delay_after_failures(&self, failures: u32) -> Duration {
        self.initial_delay.saturating_mul(2_u32.saturating_pow(failures)).min(self.max_delay)
    }

    /// Returns the delay that follows `previous`: twice as long, capped at the maximum.
    pub fn next_delay(&self, previous: Duration) -> Duration {
        previous.saturating_mul(2).min(self.max_delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff =
        Backoff { initial_delay: Duration::from_secs(1), max_delay: Duration::from_secs(10) };

    #[test]
    fn delays_double_up_to_the_limit() {
        assert_eq!(
            [0, 1, 3, 4, 32, u32::MAX].map(|n| BACKOFF.delay_after_failures(n).as_secs()),
            [1, 2, 8, 10, 10, 10]
        );
    }

    #[test]
    fn doubling_the_previous_delay_equals_counting_failures() {
        let mut delay = BACKOFF.initial_delay;
        for failures in 0..40 {
            assert_eq!(delay, BACKOFF.delay_after_failures(failures));
            delay = BACKOFF.next_delay(delay);
        }
    }

    #[test]
    fn huge_delays_saturate() {
        let unlimited = Backoff { initial_delay: Duration::MAX / 3, max_delay: Duration::MAX };
        assert_eq!(unlimited.delay_after_failures(u32::MAX), Duration::MAX);
        assert_eq!(unlimited.next_delay(Duration::MAX), Duration::MAX);
    }
}
