//! Runs the garbage collector of iroh-blobs on demand.
//!
//! The library deletes blobs only from its own periodic task, which calls back for the set to keep. Here the period
//! is zero and the callback waits for a request. Its next call shows that the previous sweep has finished.

use super::error::StoreError;
use iroh_blobs::Hash;
use iroh_blobs::store::{GcConfig, ProtectOutcome};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, mpsc, oneshot};

/// A value that lives until the sweep has finished, even if its caller is cancelled.
type Guard = Box<dyn Send + Sync>;

struct Request {
    keep: HashSet<Hash>,
    done: oneshot::Sender<()>,
    _guard: Guard,
}

/// Sends requests to the collector of one store.
#[derive(Clone)]
pub(super) struct Sweeper(mpsc::Sender<Request>);

impl Sweeper {
    /// A sweeper, and the configuration for its store.
    pub fn new() -> (Self, GcConfig) {
        let (sender, requests) = mpsc::channel::<Request>(1);
        let state = Arc::new(Mutex::new((requests, None::<Request>)));
        let config = GcConfig {
            interval: Duration::ZERO,
            add_protected: Some(Arc::new(move |keep: &mut HashSet<Hash>| {
                let state = Arc::clone(&state);
                Box::pin(async move {
                    let (requests, running) = &mut *state.lock().await;
                    if let Some(finished) = running.take() {
                        let _ = finished.done.send(());
                    }
                    let Some(mut request) = requests.recv().await else {
                        // The collector's task holds the store open and has no stop signal. This ends the task
                        // without a sweep and without a panic message.
                        std::panic::resume_unwind(Box::new(()));
                    };
                    *keep = std::mem::take(&mut request.keep);
                    *running = Some(request);
                    ProtectOutcome::Continue
                })
            })),
        };
        (Self(sender), config)
    }

    /// Deletes every blob that is not in `keep`, has no temporary tag and is not written during the sweep.
    pub async fn sweep(
        &self,
        keep: HashSet<Hash>,
        guard: impl Send + Sync + 'static,
    ) -> Result<(), StoreError> {
        let (done, finished) = oneshot::channel();
        self.0
            .send(Request { keep, done, _guard: Box::new(guard) })
            .await
            .map_err(|_| StoreError::CollectorStopped)?;
        finished.await.map_err(|_| StoreError::CollectorStopped)
    }
}
