//! Runs the garbage collector of iroh-blobs on demand.
//!
//! The library deletes blobs only from its own periodic task, which invokes a callback to get the set of
//! blobs to keep. This module sets the period to zero and makes the callback wait for a request. The next
//! invocation of the callback shows that the previous sweep has finished.

use super::error::BlobStoreError;
use iroh_blobs::Hash;
use iroh_blobs::store::{GcConfig, ProtectOutcome};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, mpsc, oneshot};

/// A guard, such as a lock, that is held until a garbage collection sweep has finished, even if the caller is
/// cancelled.
type GuardHeldDuringGc = Box<dyn Send + Sync>;

struct GarbageCollectionRequest {
    blobs_to_keep: HashSet<Hash>,
    done_sender: oneshot::Sender<()>,
    _guard: GuardHeldDuringGc,
}

/// A handle that triggers garbage collection in one store.
#[derive(Clone)]
pub(super) struct GarbageCollectorHandle(mpsc::Sender<GarbageCollectionRequest>);

impl GarbageCollectorHandle {
    /// Creates a handle that triggers garbage collection, and the matching configuration to pass to the blob
    /// store.
    pub fn new() -> (Self, GcConfig) {
        let (sender, requests) = mpsc::channel::<GarbageCollectionRequest>(1);
        let state = Arc::new(Mutex::new((requests, None::<GarbageCollectionRequest>)));
        let config = GcConfig {
            interval: Duration::ZERO,
            add_protected: Some(Arc::new(move |keep: &mut HashSet<Hash>| {
                let state = Arc::clone(&state);
                Box::pin(async move {
                    let (requests, running) = &mut *state.lock().await;
                    if let Some(finished) = running.take() {
                        let _ = finished.done_sender.send(());
                    }
                    let Some(mut request) = requests.recv().await else {
                        // The collector's task holds the store open and has no stop signal. This ends the task
                        // without a sweep and without a panic message.
                        std::panic::resume_unwind(Box::new(()));
                    };
                    *keep = std::mem::take(&mut request.blobs_to_keep);
                    *running = Some(request);
                    ProtectOutcome::Continue
                })
            })),
        };
        (Self(sender), config)
    }

    /// Deletes every blob that is not in `keep`, has no temporary tag and is not written during the sweep.
    pub async fn delete_all_except(
        &self,
        keep: HashSet<Hash>,
        guard: impl Send + Sync + 'static,
    ) -> Result<(), BlobStoreError> {
        let (done, finished) = oneshot::channel();
        self.0
            .send(GarbageCollectionRequest {
                blobs_to_keep: keep,
                done_sender: done,
                _guard: Box::new(guard),
            })
            .await
            .map_err(|_| BlobStoreError::GarbageCollectorStopped)?;
        finished.await.map_err(|_| BlobStoreError::GarbageCollectorStopped)
    }
}
