//! The state of the HTTP handlers.

use axum::extract::State;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// What all requests share.
pub(super) struct Shared<B> {
    pub(super) backend: B,
    pub(super) stop: CancellationToken,
    pub(super) uploads: Semaphore,
}

/// How a route gets it.
pub(super) type Api<B> = State<Arc<Shared<B>>>;
