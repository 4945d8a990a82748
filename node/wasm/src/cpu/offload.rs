//! Decides whether a service's next call starts inline on the caller's thread or on the fair pool.
//!
//! Most calls finish within their first time slice and are fastest inline. After a call exceeds its slice,
//! the next calls start on the pool, at low priority. Otherwise first slices alone could saturate a node's
//! threads.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

/// Number of a service's calls that start on the fair pool after one of its calls exceeds its first time
/// slice. If all calls are CPU-heavy, only about one in this many runs a slice on the caller's thread.
const POOLED_CALLS_AFTER_OVERRUN: u32 = 64;

/// Tracks whether a service's calls start inline or on the pool, based on its recent calls.
#[derive(Default)]
pub(crate) struct DispatchPolicy {
    pooled_calls_left: AtomicU32,
}

impl DispatchPolicy {
    /// Returns whether the next call should start on the caller's thread. If not, counts the call as started
    /// on the pool.
    pub(crate) fn should_start_inline(&self) -> bool {
        // Two concurrent calls may be counted as one, which is harmless.
        let remaining = self.pooled_calls_left.load(Relaxed);
        if remaining > 0 {
            self.pooled_calls_left.store(remaining - 1, Relaxed);
        }
        remaining == 0
    }

    /// Records that a call exceeded its first slice.
    pub(crate) fn record_slice_overrun(&self) {
        self.pooled_calls_left.store(POOLED_CALLS_AFTER_OVERRUN, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_start_inline_except_for_a_fixed_number_after_an_overrun() {
        let policy = DispatchPolicy::default();
        assert!(policy.should_start_inline() && policy.should_start_inline());
        policy.record_slice_overrun();
        assert!((0..POOLED_CALLS_AFTER_OVERRUN).all(|_| !policy.should_start_inline()));
        assert!(policy.should_start_inline());
    }
}
