//! Drives guests, either entirely on the fair pool, or inline for the first time slice and on the pool
//! afterwards. A guest never runs past its deadline or the end of its service.

use super::shared::Shared;
use crate::cpu::fair::GuestHandle;
use crate::cpu::slice::{SLICE_END, SLICE_USED_UP, thread_cpu_time};
use crate::limit;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio::time::{Sleep, sleep_until};

/// A future that runs a guest to completion.
pub(crate) type Guest<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A guest that passed its deadline, or whose service was stopped. Dropping it terminates the guest.
pub(crate) enum Overdue<T> {
    /// The guest was waiting on the caller's thread.
    Waiting(#[expect(dead_code, reason = "held to be dropped")] Guest<T>),
    /// The guest was running on the pool.
    Computing(#[expect(dead_code, reason = "held to be dropped")] GuestHandle<T>),
}

/// Total CPU time that a guest may use before it moves to the pool.
const FIRST_SLICE: Duration = limit::EPOCH_STEP;

enum InlineOutcome<T> {
    Completed(T),
    SliceUsedUp,
    DeadlinePassed,
}

/// Runs a guest to completion, starting inline or on the pool as its service's dispatch policy decides.
pub(crate) async fn run_to_completion<T: Send + 'static>(
    shared: &Shared,
    deadline: Instant,
    guest: Guest<T>,
) -> Result<T, Overdue<T>> {
    if shared.dispatch_policy.should_start_inline() {
        start_inline(shared, deadline, guest).await
    } else {
        run_on_pool(shared, deadline, guest).await
    }
}

/// Runs a guest to completion, with its first slice on the current thread.
pub(crate) async fn start_inline<T: Send + 'static>(
    shared: &Shared,
    deadline: Instant,
    mut guest: Guest<T>,
) -> Result<T, Overdue<T>> {
    // Most guests finish on the first poll and need no timer.
    let mut timer: Option<(Pin<Box<Sleep>>, Pin<Box<_>>)> = None;
    let mut slice = FIRST_SLICE;
    let progress = poll_fn(|cx| {
        SLICE_USED_UP.set(false);
        let slice_end = thread_cpu_time() + slice;
        // A guest called over a link runs inside this poll, so save and restore the caller's slice.
        let caller_slice_end = SLICE_END.replace(Some(slice_end));
        let polled = guest.as_mut().poll(cx);
        SLICE_END.set(caller_slice_end);
        if let Poll::Ready(output) = polled {
            return Poll::Ready(InlineOutcome::Completed(output));
        }
        if SLICE_USED_UP.take() {
            return Poll::Ready(InlineOutcome::SliceUsedUp);
        }
        slice = slice_end.saturating_sub(thread_cpu_time());
        let (timer, end) = timer.get_or_insert_with(|| {
            (Box::pin(sleep_until(deadline.into())), Box::pin(shared.wait_for_stop()))
        });
        let is_expired = timer.as_mut().poll(cx).is_ready() || end.as_mut().poll(cx).is_ready();
        if is_expired { Poll::Ready(InlineOutcome::DeadlinePassed) } else { Poll::Pending }
    })
    .await;
    match progress {
        InlineOutcome::Completed(output) => Ok(output),
        InlineOutcome::DeadlinePassed => Err(Overdue::Waiting(guest)),
        InlineOutcome::SliceUsedUp => {
            shared.dispatch_policy.record_slice_overrun();
            run_on_pool(shared, deadline, guest).await
        }
    }
}

/// Runs a guest to completion on the fair pool.
pub(crate) async fn run_on_pool<T: Send + 'static>(
    shared: &Shared,
    deadline: Instant,
    guest: Guest<T>,
) -> Result<T, Overdue<T>> {
    let mut placed = shared.runtime.fair_pool.spawn(&shared.share, guest);
    let output = tokio::select! {
        biased;
        output = tokio::time::timeout_at(deadline.into(), &mut placed) => output.ok().flatten(),
        () = shared.wait_for_stop() => None,
    };
    // The pool stops only together with the runtime, which also ends all calls.
    output.ok_or(Overdue::Computing(placed))
}
