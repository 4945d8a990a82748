//! Runs guests, either entirely on the fair thread pool, or on the caller's thread for the first time slice
//! and on the pool afterwards. A guest never runs past its deadline or after its service has stopped.

use super::shared::ServiceState;
use crate::cpu::fair::GuestHandle;
use crate::cpu::slice::{SLICE_END, SLICE_USED_UP, thread_cpu_time};
use crate::limit;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio::time::{Sleep, sleep_until};

/// A future that runs a guest to completion.
pub(crate) type GuestFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A guest that passed its deadline, or whose service was stopped. Dropping it terminates the guest.
pub(crate) enum OverdueGuest<T> {
    /// The guest was waiting on the caller's thread.
    Inline(#[expect(dead_code, reason = "held to be dropped")] GuestFuture<T>),
    /// The guest was running on the pool.
    OnPool(#[expect(dead_code, reason = "held to be dropped")] GuestHandle<T>),
}

/// Total CPU time that a guest may use on the caller's thread before it moves to the fair thread pool.
const FIRST_SLICE_CPU_TIME: Duration = limit::EPOCH_STEP;

enum InlineOutcome<T> {
    Completed(T),
    SliceUsedUp,
    DeadlinePassed,
}

/// Runs a guest to completion. The service's dispatch policy decides whether the guest starts on the current
/// thread or on the fair thread pool.
pub(crate) async fn run_to_completion<T: Send + 'static>(
    shared: &ServiceState,
    deadline: Instant,
    guest: GuestFuture<T>,
) -> Result<T, OverdueGuest<T>> {
    if shared.dispatch_policy.should_start_inline() {
        start_inline(shared, deadline, guest).await
    } else {
        run_on_pool(shared, deadline, guest).await
    }
}

/// Runs a guest to completion, with its first slice on the current thread.
pub(crate) async fn start_inline<T: Send + 'static>(
    shared: &ServiceState,
    deadline: Instant,
    mut guest: GuestFuture<T>,
) -> Result<T, OverdueGuest<T>> {
    // Most guests finish on the first poll and need no timer.
    let mut timer: Option<(Pin<Box<Sleep>>, Pin<Box<_>>)> = None;
    let mut slice = FIRST_SLICE_CPU_TIME;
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
        InlineOutcome::DeadlinePassed => Err(OverdueGuest::Inline(guest)),
        InlineOutcome::SliceUsedUp => {
            shared.dispatch_policy.record_slice_overrun();
            run_on_pool(shared, deadline, guest).await
        }
    }
}

/// Runs a guest to completion on the fair pool.
pub(crate) async fn run_on_pool<T: Send + 'static>(
    shared: &ServiceState,
    deadline: Instant,
    guest: GuestFuture<T>,
) -> Result<T, OverdueGuest<T>> {
    let mut placed = shared.runtime.fair_pool.spawn(&shared.cpu_usage, guest);
    let output = tokio::select! {
        biased;
        output = tokio::time::timeout_at(deadline.into(), &mut placed) => output.ok().flatten(),
        () = shared.wait_for_stop() => None,
    };
    // The pool stops only together with the runtime, which also ends all calls.
    output.ok_or(OverdueGuest::OnPool(placed))
}
