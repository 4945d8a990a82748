//! Lets concurrent requests to a local replica advance in stages.
//!
//! The code for one request does not fit into a core's instruction cache. A busy thread is therefore faster if it
//! parses several requests, then runs their guests, and then writes their responses.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::{Duration, Instant};

/// The response of a guest that took longer is written immediately: it would wait long, for little gain.
const SHORT_CALL_MAX: Duration = Duration::from_micros(250);

/// Runs `call` after the thread's other ready tasks. If it is short, they run again before this returns.
pub async fn run_as_stage<F: Future>(call: Pin<&mut F>) -> F::Output {
    requeue().await;
    let started = Instant::now();
    let output = call.await;
    if started.elapsed() < SHORT_CALL_MAX {
        requeue().await;
    }
    output
}

/// Moves the task to the end of its thread's queue. tokio's `yield_now` would also wait for a poll of the sockets.
fn requeue() -> impl Future<Output = ()> {
    let mut has_yielded = false;
    poll_fn(move |cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;
    use std::pin::pin;

    /// Returns the order in which two requests are parsed (`p`), called (`c`) and written (`w`).
    async fn order_of_stages(call_time: Duration) -> String {
        let order = RefCell::new(String::new());
        let request = async || {
            order.borrow_mut().push('p');
            let call = async {
                std::thread::sleep(call_time);
                order.borrow_mut().push('c');
            };
            run_as_stage(pin!(call)).await;
            order.borrow_mut().push('w');
        };
        futures::future::join(request(), request()).await;
        order.take()
    }

    #[tokio::test]
    async fn only_the_responses_of_short_calls_wait_for_other_calls() {
        assert_eq!(order_of_stages(SHORT_CALL_MAX).await, "ppcwcw");
        // A call that the kernel preempts is not short.
        for _ in 0..100 {
            if order_of_stages(Duration::ZERO).await == "ppccww" {
                return;
            }
        }
        panic!("short calls never ran in a row");
    }
}
