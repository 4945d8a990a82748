//! Tracks the first time slice of the guest that runs on the current thread.

pub(crate) use orbweave_platform::thread_cpu_time;
use std::cell::Cell;
use std::time::Duration;

thread_local! {
    pub(crate) static SLICE_USED_UP: Cell<bool> = const { Cell::new(false) };
    /// The thread CPU time at which the current guest's first slice ends.
    pub(crate) static SLICE_END: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// Returns whether the current guest has used up its CPU time slice and must yield. Called from wasmtime's
/// epoch deadline callback. The check uses thread CPU time, because epochs also advance while a guest waits,
/// and waiting must not count against its first time slice.
pub(crate) fn should_yield() -> bool {
    let is_used_up = SLICE_END.get().is_none_or(|end| thread_cpu_time() >= end);
    SLICE_USED_UP.set(is_used_up);
    is_used_up
}
