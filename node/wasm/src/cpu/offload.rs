//! Decides whether a service's next call starts inline on the caller's thread or on the fair pool.
//!
//! Most calls finish within their first time slice and are fastest inline. After a call exceeds its slice,
//! the next calls start on the pool, at low priority. Otherwise first slices alone could saturate a node's
//! threads.
//!
//! Calls to an interpreter usually fit into a slice, but not into the CPU's caches. If more are in progress
//! than there are cores, they also start on the pool, where they run back to back in a few instances.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Number of a service's calls that start directly on the guest thread pool after one of its calls exceeds
/// its first time slice. A CPU-heavy service therefore starts only about one call in this many on the
/// caller's thread.
const CALLS_TO_OFFLOAD_AFTER_LONG_CALL: u32 = 64;
/// A call that computes for this long without waiting is heavy: two thread switches add little to it.
const HEAVY_CALL_CPU_TIME_MIN: Duration = Duration::from_micros(250);
/// The upper limit of a service's score. Its calls count as heavy above half of this.
const HEAVY_CALL_SCORE_MAX: u32 = 16;

/// Decides whether a service's next call starts on the caller's thread or on the guest thread pool, based on
/// its recent calls.
#[derive(Default)]
pub(crate) struct CallThreadPolicy {
    remaining_calls_to_offload: AtomicU32,
    /// Rises with each heavy call, and falls with each other call.
    heavy_call_score: AtomicU32,
}

impl CallThreadPolicy {
    /// Returns whether the next call should start on the caller's thread. If not, counts the call as started
    /// on the pool.
    pub(crate) fn should_start_on_caller_thread(&self) -> bool {
        // Two concurrent calls may be counted as one, which is harmless.
        let remaining = self.remaining_calls_to_offload.load(Relaxed);
        if remaining > 0 {
            self.remaining_calls_to_offload.store(remaining - 1, Relaxed);
        }
        remaining == 0
    }

    /// Returns whether most of the recent calls were heavy.
    pub(crate) fn are_calls_heavy(&self) -> bool {
        self.heavy_call_score.load(Relaxed) > HEAVY_CALL_SCORE_MAX / 2
    }

    /// Records a completed call, with the longest time for which it computed without waiting.
    pub(crate) fn record_call(&self, longest_run: Duration) {
        let step = if longest_run >= HEAVY_CALL_CPU_TIME_MIN { 1 } else { -1 };
        // A score at one of its limits is not written, so steady traffic does not contend for it.
        let _ = self.heavy_call_score.fetch_update(Relaxed, Relaxed, |score| {
            score.checked_add_signed(step).filter(|score| *score <= HEAVY_CALL_SCORE_MAX)
        });
    }

    /// Records that a call used up its first CPU time slice, so that the service's next calls start on the
    /// thread pool.
    pub(crate) fn record_slice_overrun(&self) {
        self.remaining_calls_to_offload.store(CALLS_TO_OFFLOAD_AFTER_LONG_CALL, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heaviness_follows_most_recent_calls_and_ignores_outliers() {
        let policy = CallThreadPolicy::default();
        let (light, heavy) = (HEAVY_CALL_CPU_TIME_MIN / 2, HEAVY_CALL_CPU_TIME_MIN);
        let calls =
            [(1_000, light), (3, heavy * 1_000), (10, heavy), (1_000, heavy), (3, light), (10, light)];
        let verdicts = calls.map(|(count, time)| {
            (0..count).for_each(|_| policy.record_call(time));
            policy.are_calls_heavy()
        });
        assert_eq!(verdicts, [false, false, true, true, true, false]);
    }

    #[test]
    fn calls_start_inline_except_for_a_fixed_number_after_an_overrun() {
        let policy = CallThreadPolicy::default();
        assert!(policy.should_start_on_caller_thread() && policy.should_start_on_caller_thread());
        policy.record_slice_overrun();
        assert!((0..CALLS_TO_OFFLOAD_AFTER_LONG_CALL).all(|_| !policy.should_start_on_caller_thread()));
        assert!(policy.should_start_on_caller_thread());
    }
}
