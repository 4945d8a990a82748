//! Exponential back-off.

use std::time::Duration;

/// A delay that doubles with each failure, up to a limit.
///
/// It has no state and draws no random numbers. The caller stores either the number of failures or the previous
/// delay, and adds its own jitter.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    /// The initial delay.
    pub first: Duration,
    /// The maximum delay.
    pub longest: Duration,
}

impl Backoff {
    /// The initial delay, doubled once for each of `failures`.
    pub fn after(&self, failures: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(failures)).min(self.longest)
    }

    /// The delay that follows `previous`.
    pub fn next(&self, previous: Duration) -> Duration {
        previous.saturating_mul(2).min(self.longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(10) };

    #[test]
    fn delays_double_up_to_the_limit() {
        assert_eq!([0, 1, 3, 4, 32, u32::MAX].map(|n| BACKOFF.after(n).as_secs()), [1, 2, 8, 10, 10, 10]);
    }

    #[test]
    fn doubling_the_previous_delay_equals_counting_failures() {
        let mut delay = BACKOFF.first;
        for failures in 0..40 {
            assert_eq!(delay, BACKOFF.after(failures));
            delay = BACKOFF.next(delay);
        }
    }

    #[test]
    fn huge_delays_saturate() {
        let unlimited = Backoff { first: Duration::MAX / 3, longest: Duration::MAX };
        assert_eq!(unlimited.after(u32::MAX), Duration::MAX);
        assert_eq!(unlimited.next(Duration::MAX), Duration::MAX);
    }
}
