//! The state of the HTTP handlers.

use axum::extract::State;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// State shared by all request handlers.
pub(super) struct Shared<B> {
    pub(super) backend: B,
    pub(super) stop: CancellationToken,
    pub(super) uploads: Semaphore,
}

/// The extractor through which a handler accesses the shared state.
pub(super) type Api<B> = State<Arc<Shared<B>>>;
