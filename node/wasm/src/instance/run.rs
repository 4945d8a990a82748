//! Runs guests, either entirely on the fair thread pool, or on the caller's thread for the first time slice
//! and on the pool afterwards. A guest never runs past its deadline or after its service has stopped.

use super::shared::ServiceState;
use crate::cpu::fair::GuestTaskHandle;
use crate::cpu::slice::{FIRST_SLICE, SLICE_USED_UP};
use crate::cpu::stopwatch::CpuStopwatch;
use crate::cpu::ticker::SLOW_TICK_INTERVAL;
use crate::limit;
use crate::trace::Traced;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio::time::{Sleep, sleep_until};

/// A future that runs a guest to completion.
pub(crate) type GuestFuture<T> = Traced<Pin<Box<dyn Future<Output = T> + Send>>>;

/// Prepares a guest's future, which keeps the caller's trace context on any thread.
pub(crate) fn guest_future<T>(guest: impl Future<Output = T> + Send + 'static) -> GuestFuture<T> {
    Traced::inherit(Box::pin(guest))
}

/// A guest that passed its deadline, or whose service was stopped. Dropping it terminates the guest.
pub(crate) enum GuestToTerminate<T> {
    /// The guest was waiting on the caller's thread.
    OnCallerThread(#[expect(dead_code, reason = "held to be dropped")] GuestFuture<T>),
    /// The guest was running on the pool.
    OnThreadPool(#[expect(dead_code, reason = "held to be dropped")] GuestTaskHandle<(T, Duration)>),
}

/// Total CPU time that a guest may use on the caller's thread before it moves to the fair thread pool.
const CALLER_THREAD_CPU_TIME_MAX: Duration = limit::EPOCH_STEP;

enum CallerThreadOutcome<T> {
    Completed(T),
    TimeSliceExhausted,
    DeadlinePassed,
}

/// Runs a guest to completion. The service's dispatch policy decides whether the guest starts on the current
/// thread or on the fair thread pool.
pub(crate) async fn run_to_completion<T: Send + 'static>(
    shared: &ServiceState,
    deadline: Instant,
    guest: GuestFuture<T>,
) -> Result<T, GuestToTerminate<T>> {
    if shared.should_start_on_caller_thread() {
        run_starting_on_caller_thread(shared, deadline, guest).await
    } else {
        run_on_pool(shared, deadline, guest).await
    }
}

/// Runs a guest to completion. The guest starts on the current thread, and moves to the thread pool if it
/// uses up its first CPU time slice.
pub(crate) async fn run_starting_on_caller_thread<T: Send + 'static>(
    shared: &ServiceState,
    deadline: Instant,
    mut guest: GuestFuture<T>,
) -> Result<T, GuestToTerminate<T>> {
    // Most guests finish on the first poll and need no timer.
    let mut timer: Option<(Pin<Box<Sleep>>, Pin<Box<_>>)> = None;
    let (mut slice, mut longest_run) = (CALLER_THREAD_CPU_TIME_MAX, Duration::ZERO);
    let progress = poll_fn(|cx| {
        shared.runtime_resources.epoch_ticker.request_fast_ticks();
        SLICE_USED_UP.set(false);
        let started = CpuStopwatch::start();
        // A guest called over a link runs inside this poll, so save and restore the caller's slice.
        let caller_slice = FIRST_SLICE.replace(Some((started, slice)));
        let polled = Pin::new(&mut guest).poll(cx);
        FIRST_SLICE.set(caller_slice);
        let used = started.elapsed();
        shared.providers.usage.add_cpu_time(used);
        longest_run = longest_run.max(used);
        if let Poll::Ready(output) = polled {
            shared.call_thread_policy.record_call(longest_run);
            return Poll::Ready(CallerThreadOutcome::Completed(output));
        }
        if SLICE_USED_UP.take() {
            return Poll::Ready(CallerThreadOutcome::TimeSliceExhausted);
        }
        slice = slice.saturating_sub(used);
        let (timer, end) = timer.get_or_insert_with(|| {
            (Box::pin(sleep_until(deadline.into())), Box::pin(shared.wait_for_stop()))
        });
        let is_expired = timer.as_mut().poll(cx).is_ready() || end.as_mut().poll(cx).is_ready();
        if is_expired { Poll::Ready(CallerThreadOutcome::DeadlinePassed) } else { Poll::Pending }
    })
    .await;
    match progress {
        CallerThreadOutcome::Completed(output) => Ok(output),
        CallerThreadOutcome::DeadlinePassed => Err(GuestToTerminate::OnCallerThread(guest)),
        CallerThreadOutcome::TimeSliceExhausted => {
            shared.call_thread_policy.record_slice_overrun();
            run_on_pool(shared, deadline, guest).await
        }
    }
}

/// Runs a guest to completion on the low-priority guest thread pool.
pub(crate) async fn run_on_pool<T: Send + 'static>(
    shared: &ServiceState,
    deadline: Instant,
    mut guest: GuestFuture<T>,
) -> Result<T, GuestToTerminate<T>> {
    let usage = Arc::clone(&shared.providers.usage);
    let runtime = Arc::clone(&shared.runtime_resources);
    // Queued calls of an interpreter end soon by themselves, unless one of them turns out to be long.
    let mut time_without_fast_ticks =
        if shared.has_backlog_of_heavy_calls() { SLOW_TICK_INTERVAL } else { Duration::ZERO };
    if time_without_fast_ticks.is_zero() {
        // The guest may have to wait for the end of another's time slice.
        runtime.epoch_ticker.request_fast_ticks();
    }
    let mut longest_run = Duration::ZERO;
    let guest = Box::pin(poll_fn(move |cx| {
        if time_without_fast_ticks.is_zero() {
            runtime.epoch_ticker.request_fast_ticks();
        }
        let started = CpuStopwatch::start();
        let polled = Pin::new(&mut guest).poll(cx);
        let used = started.elapsed();
        usage.add_cpu_time(used);
        time_without_fast_ticks = time_without_fast_ticks.saturating_sub(used);
        longest_run = longest_run.max(used);
        polled.map(|output| (output, longest_run))
    }));
    shared.cpu_usage.set_prefers_started_calls(shared.reuse_settings().is_some());
    let mut placed = shared.runtime_resources.guest_thread_pool.spawn(&shared.cpu_usage, guest);
    let output = tokio::select! {
        biased;
        output = tokio::time::timeout_at(deadline.into(), &mut placed) => output.ok().flatten(),
        () = shared.wait_for_stop() => None,
    };
    // The pool stops only together with the runtime, which also ends all calls.
    let (output, longest_run) = output.ok_or(GuestToTerminate::OnThreadPool(placed))?;
    shared.call_thread_policy.record_call(longest_run);
    Ok(output)
}
