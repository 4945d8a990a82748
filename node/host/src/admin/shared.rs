//! The state shared by the admin API's HTTP handlers.

use axum::extract::State;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// State shared by all request handlers of the admin API.
pub(super) struct AdminState<B> {
    pub(super) backend: B,
    pub(super) shutdown_token: CancellationToken,
    pub(super) upload_permits: Semaphore,
}

/// The extractor through which a handler accesses the shared state.
pub(super) type AdminStateExtractor<B> = State<Arc<AdminState<B>>>;
