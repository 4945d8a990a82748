//! How a guest is driven: on the fair pool, or its first slice where it was called and
//! the rest there, and never past its deadline, nor past the end of its service.

use super::shared::Shared;
use crate::cpu::fair::Placed;
use crate::cpu::slice::{SLICE_END, SLICE_USED_UP, processor_time};
use crate::limit;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio::time::{Sleep, sleep_until};

/// A guest that runs to its answer.
pub(crate) type Guest<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A guest that passed its deadline, or whose service ended. Dropping it ends it.
pub(crate) enum Overdue<T> {
    /// It was waiting where it had been called.
    Waiting(#[expect(dead_code, reason = "held to be dropped")] Guest<T>),
    /// It was computing on the pool.
    Computing(#[expect(dead_code, reason = "held to be dropped")] Placed<T>),
}

/// What a guest may compute in all before it moves to the pool.
const FIRST_SLICE: Duration = limit::EPOCH_STEP;

enum Progress<T> {
    Answer(T),
    SliceUsedUp,
    DeadlinePassed,
}

/// Drives a guest to its answer, from where the calls of its service begin now.
pub(crate) async fn to_the_end<T: Send + 'static>(
    shared: &Shared,
    deadline: Instant,
    guest: Guest<T>,
) -> Result<T, Overdue<T>> {
    if shared.patience.begins_here() {
        from_here(shared, deadline, guest).await
    } else {
        on_pool(shared, deadline, guest).await
    }
}

/// Drives a guest to its answer, its first slice here.
pub(crate) async fn from_here<T: Send + 'static>(
    shared: &Shared,
    deadline: Instant,
    mut guest: Guest<T>,
) -> Result<T, Overdue<T>> {
    // Most guests answer at once and need no timer.
    let mut timer: Option<(Pin<Box<Sleep>>, Pin<Box<_>>)> = None;
    let mut slice = FIRST_SLICE;
    let progress = poll_fn(|cx| {
        SLICE_USED_UP.set(false);
        let slice_end = processor_time() + slice;
        // A guest that it calls over a link runs within this poll.
        let callers = SLICE_END.replace(Some(slice_end));
        let polled = guest.as_mut().poll(cx);
        SLICE_END.set(callers);
        if let Poll::Ready(answer) = polled {
            return Poll::Ready(Progress::Answer(answer));
        }
        if SLICE_USED_UP.take() {
            return Poll::Ready(Progress::SliceUsedUp);
        }
        slice = slice_end.saturating_sub(processor_time());
        let (timer, end) =
            timer.get_or_insert_with(|| (Box::pin(sleep_until(deadline.into())), Box::pin(shared.end())));
        let is_over = timer.as_mut().poll(cx).is_ready() || end.as_mut().poll(cx).is_ready();
        if is_over { Poll::Ready(Progress::DeadlinePassed) } else { Poll::Pending }
    })
    .await;
    match progress {
        Progress::Answer(answer) => Ok(answer),
        Progress::DeadlinePassed => Err(Overdue::Waiting(guest)),
        Progress::SliceUsedUp => {
            shared.patience.slice_used_up();
            on_pool(shared, deadline, guest).await
        }
    }
}

/// Drives a guest to its answer, on the pool.
pub(crate) async fn on_pool<T: Send + 'static>(
    shared: &Shared,
    deadline: Instant,
    guest: Guest<T>,
) -> Result<T, Overdue<T>> {
    let mut placed = shared.runtime.fair.place(&shared.share, guest);
    let answer = tokio::select! {
        biased;
        answer = tokio::time::timeout_at(deadline.into(), &mut placed) => answer.ok().flatten(),
        () = shared.end() => None,
    };
    // The pool ends only with the runtime, whose calls then end too.
    answer.ok_or(Overdue::Computing(placed))
}
