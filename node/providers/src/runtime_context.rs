//! Provides a tokio context to futures that are polled on guest threads, which have no timer or IO driver.

use futures::future::BoxFuture;
use std::future::{Future, poll_fn};
use tokio::runtime::Handle;

/// Wraps `work` so that each poll enters `runtime`, whichever thread polls it.
pub(crate) fn with_runtime_context<T>(
    runtime: &Handle,
    work: impl Future<Output = T> + Send + 'static,
) -> BoxFuture<'static, T> {
    let (runtime, mut work) = (runtime.clone(), Box::pin(work));
    Box::pin(poll_fn(move |cx| {
        let _entered = runtime.enter();
        work.as_mut().poll(cx)
    }))
}
