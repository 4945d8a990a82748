//! Tracks the first time slice of the guest that runs on the current thread.

use rustix::time::{ClockId, clock_gettime};
use std::cell::Cell;
use std::time::Duration;

thread_local! {
    pub(crate) static SLICE_USED_UP: Cell<bool> = const { Cell::new(false) };
    /// When the first slice ends of the guest that this thread runs, in its processor time.
    pub(crate) static SLICE_END: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// Called from inside a guest, by its epoch deadline: whether it must yield. Epochs also pass while it waits for a store,
/// a server or a processor, which uses nothing of its first slice.
pub(crate) fn ends_slice() -> bool {
    let is_used_up = SLICE_END.get().is_none_or(|end| processor_time() >= end);
    SLICE_USED_UP.set(is_used_up);
    is_used_up
}

/// What this thread has used.
pub(crate) fn processor_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}
