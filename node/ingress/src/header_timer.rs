//! The timer for the header timeout of one HTTP/1 connection.
//!
//! hyper starts a timeout for each request, and almost never reaches it. Registering and removing a tokio timer
//! locks the timers of all threads, whereas postponing one is an atomic write. So a connection keeps its timer.

use hyper::rt::{Sleep, Timer};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

type TokioSleep = Pin<Box<tokio::time::Sleep>>;

/// Holds the tokio timer of the previous timeout, for the next one.
#[derive(Clone, Default)]
pub struct HeaderTimer(Arc<Mutex<Option<TokioSleep>>>);

impl HeaderTimer {
    fn replace_spare(&self, sleep: Option<TokioSleep>) -> Option<TokioSleep> {
        std::mem::replace(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner), sleep)
    }
}

impl Timer for HeaderTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        let sleep = match self.replace_spare(None) {
            Some(mut spare) => {
                spare.as_mut().reset(deadline.into());
                spare
            }
            None => Box::pin(tokio::time::sleep_until(deadline.into())),
        };
        Box::pin(Timeout { sleep: Some(sleep), timer: self.clone() })
    }
}

struct Timeout {
    /// `None` only while this is dropped.
    sleep: Option<TokioSleep>,
    timer: HeaderTimer,
}

impl Sleep for Timeout {}

impl Future for Timeout {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.sleep.as_mut().map_or(Poll::Ready(()), |sleep| sleep.as_mut().poll(cx))
    }
}

impl Drop for Timeout {
    fn drop(&mut self) {
        self.timer.replace_spare(self.sleep.take());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_timeout_has_its_own_deadline() {
        let (timer, ms) = (HeaderTimer::default(), Duration::from_millis);
        // The previous timeout was cancelled before an earlier or a later deadline, or has expired.
        for previous in [30, 3_600_000, 1] {
            let _ = tokio::time::timeout(ms(10), timer.sleep(ms(previous))).await;
            let started = Instant::now();
            tokio::time::timeout(ms(60_000), timer.sleep(ms(50))).await.unwrap();
            assert!(started.elapsed() >= ms(50), "{previous}");
        }
    }
}
