//! Copies an object from other nodes to this node's disk.

use super::download::Download;
use crate::StoreDriver;
use crate::files::Place;
use orbweave_core::durability::{FetchOutcome, ObjectFetch};
use orbweave_core::object::Version;
use orbweave_model::NodeId;
use tokio::sync::Semaphore;

/// Maximum number of concurrent downloads across all containers. Each holds one chunk in memory.
const CONCURRENT_FETCHES_MAX: usize = 32;

static FETCH_PERMITS: Semaphore = Semaphore::const_new(CONCURRENT_FETCHES_MAX);

impl StoreDriver {
    /// Ensures that an object is stored durably on this node, downloading it if there is no valid local copy.
    pub async fn fetch_object(&self, fetch: ObjectFetch) -> FetchOutcome {
        let ObjectFetch {
            workload,
            container,
            stores_created_at: since,
            name,
            version,
            source_nodes: sources,
            ..
        } = fetch;
        let place = Place { workload, container, since };
        if self.files().protect_from_sweep_if_present(&place, version.upload)
            && let Ok(Some(reader)) = self.files().read(place.clone(), version.upload).await
            && reader.content_hash() == version.hash
        {
            return FetchOutcome::Stored;
        }
        self.download_to_disk(&place, (name, version), &sources).await
    }

    /// Downloads an object to this node's disk and verifies it. Tries `sources` first, then other peers.
    pub(super) async fn download_to_disk(
        &self,
        place: &Place,
        (name, version): (String, Version),
        sources: &[NodeId],
    ) -> FetchOutcome {
        let _permit = FETCH_PERMITS.acquire().await;
        let mut download = Download::new(self, (place.clone(), version), sources, 0..version.size);
        let copying = async {
            // The object is in the index, so it already fits within the container's size limit.
            let mut writer =
                self.files().create_writer(place.clone(), (version.upload, name), u64::MAX).await?;
            while let Some(chunk) = download.next_chunk().await? {
                writer = writer.write(chunk).await?;
            }
            writer.finish().await
        };
        match copying.await {
            // The download verified each chunk against the version's hash.
            Ok(_) => FetchOutcome::Stored,
            Err(reason) => {
                tracing::debug!("cannot copy an object of {}: {reason}", place.workload);
                FetchOutcome::Failed { nodes_without_object: download.nodes_without_copy }
            }
        }
    }
}
