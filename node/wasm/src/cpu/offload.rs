//! Decides whether a service's next call starts inline on the caller's thread or on the fair pool.
//!
//! Most calls finish within their first time slice and are fastest inline. If a service's calls often exceed
//! their slice, its next calls start on the pool, at low priority. Otherwise first slices alone could saturate
//! a node's threads. An occasional long call, such as one that collects garbage, does not have that effect.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU16, AtomicU32};

/// Number of a service's calls that start directly on the guest thread pool after one of its calls exceeds
/// its first time slice. A CPU-heavy service therefore starts only about one call in this many on the
/// caller's thread.
const CALLS_TO_OFFLOAD_AFTER_LONG_CALL: u32 = 64;

/// Decides whether a service's next call starts on the caller's thread or on the guest thread pool, based on
/// its recent calls. Concurrent updates may be lost, which is harmless.
#[derive(Default)]
pub(crate) struct CallThreadPolicy {
    remaining_calls_to_offload: AtomicU32,
    /// One bit for each of the latest calls that started inline, set if the call finished within its slice.
    recent_short_calls: AtomicU16,
}

impl CallThreadPolicy {
    /// Returns whether the next call should start on the caller's thread. If not, counts the call as started
    /// on the pool.
    pub(crate) fn should_start_on_caller_thread(&self) -> bool {
        let remaining = self.remaining_calls_to_offload.load(Relaxed);
        if remaining > 0 {
            self.remaining_calls_to_offload.store(remaining - 1, Relaxed);
        }
        remaining == 0
    }

    /// Records that a call finished within its first CPU time slice.
    pub(crate) fn record_short_call(&self) {
        let recent = self.recent_short_calls.load(Relaxed);
        if recent != u16::MAX {
            self.recent_short_calls.store(recent << 1 | 1, Relaxed);
        }
    }

    /// Records that a call used up its first CPU time slice. Unless most recent calls were short, the
    /// service's next calls start on the thread pool.
    pub(crate) fn record_slice_overrun(&self) {
        let recent = self.recent_short_calls.load(Relaxed) << 1;
        self.recent_short_calls.store(recent, Relaxed);
        if recent.count_ones() <= u16::BITS / 2 {
            self.remaining_calls_to_offload.store(CALLS_TO_OFFLOAD_AFTER_LONG_CALL, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of 6,500 calls start inline, if every `long_call_interval`-th inline call is long.
    fn inline_calls(long_call_interval: u32) -> u32 {
        let (policy, mut count) = (CallThreadPolicy::default(), 0);
        for _ in 0..6_500 {
            if policy.should_start_on_caller_thread() {
                if count % long_call_interval == 0 {
                    policy.record_slice_overrun();
                } else {
                    policy.record_short_call();
                }
                count += 1;
            }
        }
        count
    }

    #[test]
    fn calls_start_inline_except_for_a_fixed_number_after_an_overrun() {
        let policy = CallThreadPolicy::default();
        assert!(policy.should_start_on_caller_thread() && policy.should_start_on_caller_thread());
        policy.record_slice_overrun();
        assert!((0..CALLS_TO_OFFLOAD_AFTER_LONG_CALL).all(|_| !policy.should_start_on_caller_thread()));
        assert!(policy.should_start_on_caller_thread());
    }

    #[test]
    fn only_frequent_long_calls_keep_a_service_on_the_pool() {
        assert_eq!(inline_calls(1), 100);
        assert!(inline_calls(2) <= 200);
        assert!(inline_calls(5) > 6_200);
    }
}
