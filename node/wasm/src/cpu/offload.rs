//! Decides whether a service's next call starts inline on the caller's thread or on the fair pool.
//!
//! Most calls finish within their first time slice and are fastest inline. After a call exceeds its slice,
//! the next calls start on the pool, at low priority. Otherwise first slices alone could saturate a node's
//! threads.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

/// Number of a service's calls that start directly on the guest thread pool after one of its calls exceeds
/// its first time slice. A CPU-heavy service therefore starts only about one call in this many on the
/// caller's thread.
const CALLS_TO_OFFLOAD_AFTER_LONG_CALL: u32 = 64;

/// Decides whether a service's next call starts on the caller's thread or on the guest thread pool, based on
/// its recent calls.
#[derive(Default)]
pub(crate) struct CallThreadPolicy {
    remaining_calls_to_offload: AtomicU32,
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
    fn calls_start_inline_except_for_a_fixed_number_after_an_overrun() {
        let policy = CallThreadPolicy::default();
        assert!(policy.should_start_on_caller_thread() && policy.should_start_on_caller_thread());
        policy.record_slice_overrun();
        assert!((0..CALLS_TO_OFFLOAD_AFTER_LONG_CALL).all(|_| !policy.should_start_on_caller_thread()));
        assert!(policy.should_start_on_caller_thread());
    }
}
