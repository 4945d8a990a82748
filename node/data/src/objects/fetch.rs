//! Copies an object from other nodes to this node's disk.

use super::download::Download;
use crate::Driver;
use crate::files::Place;
use orbweave_core::durability::{FetchOutcome, ObjectFetch};
use orbweave_core::object::Version;
use orbweave_model::NodeId;
use tokio::sync::Semaphore;

/// Concurrent downloads for all containers together. Each has a chunk in memory.
const FETCHES_MAX: usize = 32;

static FETCHES: Semaphore = Semaphore::const_new(FETCHES_MAX);

impl Driver {
    /// Ensures that an object is durable on this node.
    pub async fn fetch(&self, fetch: ObjectFetch) -> FetchOutcome {
        let ObjectFetch { workload, container, since, name, version, sources, .. } = fetch;
        let place = Place { workload, container, since };
        if self.files().claim(&place, version.upload)
            && let Ok(Some(reading)) = self.files().read(place.clone(), version.upload).await
            && reading.hash() == version.hash
        {
            return FetchOutcome::Stored;
        }
        self.copy(&place, (name, version), &sources).await
    }

    /// Downloads and verifies an object: from `sources`, and then from other peers.
    pub(super) async fn copy(
        &self,
        place: &Place,
        (name, version): (String, Version),
        sources: &[NodeId],
    ) -> FetchOutcome {
        let _permit = FETCHES.acquire().await;
        let mut download = Download::new(self, (place.clone(), version), sources, 0..version.size);
        let copying = async {
            // The index lists it, so it is within the container's limit.
            let mut writing = self.files().begin(place.clone(), (version.upload, name), u64::MAX).await?;
            while let Some(piece) = download.next().await? {
                writing = writing.write(piece).await?;
            }
            writing.finish().await
        };
        match copying.await {
            // The download verified each chunk against the version's hash.
            Ok(_) => FetchOutcome::Stored,
            Err(why) => {
                tracing::debug!("cannot copy an object of {}: {why}", place.workload);
                FetchOutcome::Failed { absent_on: download.absent_on }
            }
        }
    }
}
