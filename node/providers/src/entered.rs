//! Guests are driven by threads that know neither timers nor sockets.

use futures::future::BoxFuture;
use std::future::{Future, poll_fn};
use tokio::runtime::Handle;

/// A future that is polled within a runtime, by whichever thread.
pub(crate) fn entered<T>(
    runtime: &Handle,
    work: impl Future<Output = T> + Send + 'static,
) -> BoxFuture<'static, T> {
    let (runtime, mut work) = (runtime.clone(), Box::pin(work));
    Box::pin(poll_fn(move |cx| {
        let _entered = runtime.enter();
        work.as_mut().poll(cx)
    }))
}
