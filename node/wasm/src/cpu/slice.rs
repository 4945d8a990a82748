//! Tracks the first time slice of the guest that runs on the current thread.

use super::stopwatch::CpuStopwatch;
use std::cell::Cell;
use std::time::Duration;

thread_local! {
    pub(crate) static SLICE_USED_UP: Cell<bool> = const { Cell::new(false) };
    /// The start of the current guest's poll, and the CPU time that was then left of its first slice.
    pub(crate) static FIRST_SLICE: Cell<Option<(CpuStopwatch, Duration)>> = const { Cell::new(None) };
}

/// Returns whether the current guest has used up its CPU time slice and must yield. Called from wasmtime's
/// epoch deadline callback. The check uses thread CPU time, because epochs also advance while a guest waits,
/// and waiting must not count against its first time slice.
#[inline(never)]
pub(crate) fn should_yield() -> bool {
    let is_used_up = FIRST_SLICE.get().is_none_or(|(started, left)| started.elapsed() >= left);
    SLICE_USED_UP.set(is_used_up);
    is_used_up
}
