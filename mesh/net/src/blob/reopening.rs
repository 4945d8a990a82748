//! An iroh-blobs store that is reopened after a failure. One failed write, for example on a full disk, stops
//! the store's index permanently, after which no blob can be read either.

use super::error::BlobStoreError;
use super::sweeper::GarbageCollectorHandle;
use iroh_blobs::api::blobs::BlobStatus;
use iroh_blobs::store::fs::FsStore;
use iroh_blobs::store::fs::options::Options;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Minimum time between two attempts to reopen the store.
const REOPEN_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct AutoReopeningBlobStore {
    dir: PathBuf,
    store_and_gc_handle: Mutex<(FsStore, GarbageCollectorHandle)>,
    /// The time of the last attempt to reopen the store. The lock allows one attempt at a time.
    last_reopen_attempt_at: tokio::sync::Mutex<Option<Instant>>,
}

impl AutoReopeningBlobStore {
    pub async fn open(dir: &Path) -> Result<Self, BlobStoreError> {
        let store = Mutex::new(open_fs_store(dir).await?);
        Ok(Self {
            dir: dir.to_owned(),
            store_and_gc_handle: store,
            last_reopen_attempt_at: tokio::sync::Mutex::default(),
        })
    }

    /// Returns the currently open store. A write must be synced through the store that received it: syncing a
    /// store opened later does not make the write durable.
    pub fn current_store(&self) -> FsStore {
        self.store_and_gc_handle.lock().unwrap_or_else(PoisonError::into_inner).0.clone()
    }

    /// Returns the garbage collector of the current store.
    pub fn garbage_collector(&self) -> GarbageCollectorHandle {
        self.store_and_gc_handle.lock().unwrap_or_else(PoisonError::into_inner).1.clone()
    }

    /// Reopens the store if it has failed.
    pub async fn reopen_if_failed(&self) -> Result<(), BlobStoreError> {
        self.blob_status(iroh_blobs::Hash::from_bytes([0; 32])).await.map(drop)
    }

    /// Returns the status of a blob, and reopens the store if it has failed.
    pub async fn blob_status(&self, hash: iroh_blobs::Hash) -> Result<BlobStatus, BlobStoreError> {
        let store = match self.current_store().blobs().status(hash).await {
            Ok(status) => return Ok(status),
            Err(_) => self.reopen(hash).await?,
        };
        store.blobs().status(hash).await.map_err(BlobStoreError::other)
    }

    async fn reopen(&self, hash: iroh_blobs::Hash) -> Result<FsStore, BlobStoreError> {
        let mut last_reopen = self.last_reopen_attempt_at.lock().await;
        let store = self.current_store();
        if store.blobs().status(hash).await.is_ok() {
            return Ok(store);
        }
        if last_reopen.is_some_and(|at| at.elapsed() < REOPEN_INTERVAL) {
            return Err(BlobStoreError::Reopening);
        }
        *last_reopen = Some(Instant::now());
        let (store, sweeper) = open_fs_store(&self.dir).await?;
        tracing::info!("reopened the blob store");
        *self.store_and_gc_handle.lock().unwrap_or_else(PoisonError::into_inner) = (store.clone(), sweeper);
        Ok(store)
    }
}

async fn open_fs_store(dir: &Path) -> Result<(FsStore, GarbageCollectorHandle), BlobStoreError> {
    let (sweeper, gc) = GarbageCollectorHandle::new();
    let options = Options { gc: Some(gc), ..Options::new(dir) };
    let store = FsStore::load_with_opts(dir.join("blobs.db"), options).await;
    let store =
        store.map_err(|e| BlobStoreError::OpenFailed { dir: dir.to_owned(), cause: format!("{e:#}") })?;
    Ok((store, sweeper))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_stopped_store_is_reopened_with_its_contents() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = AutoReopeningBlobStore::open(dir.path()).await.expect("opened");
        let added =
            store.current_store().blobs().add_bytes(Bytes::from_static(b"kept")).await.expect("added");
        store.current_store().shutdown().await.expect("shut down");
        assert!(store.current_store().blobs().status(added.hash).await.is_err(), "nothing can be read");
        assert!(matches!(store.blob_status(added.hash).await, Ok(BlobStatus::Complete { size: 4 })));
        assert!(store.current_store().blobs().get_bytes(added.hash).await.is_ok());
    }
}
