//! The store of iroh-blobs, for as long as the node runs. Its index ends for good after one write
//! that failed, as on a full disk, and then no blob can be read either: so it is opened anew.

use super::error::StoreError;
use super::sweeper::Sweeper;
use iroh_blobs::api::blobs::BlobStatus;
use iroh_blobs::store::fs::FsStore;
use iroh_blobs::store::fs::options::Options;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Between two attempts to open it anew.
const PAUSE: Duration = Duration::from_secs(1);

pub(super) struct LastingStore {
    dir: PathBuf,
    store: Mutex<(FsStore, Sweeper)>,
    /// When it was last tried to open it anew; one does so at a time.
    tried: tokio::sync::Mutex<Option<Instant>>,
}

impl LastingStore {
    pub async fn open(dir: &Path) -> Result<Self, StoreError> {
        let store = Mutex::new(load(dir).await?);
        Ok(Self { dir: dir.to_owned(), store, tried: tokio::sync::Mutex::default() })
    }

    /// The store as it is now. What was written to it is durable by its own word alone, and not by
    /// that of one that was opened later.
    pub fn now(&self) -> FsStore {
        self.store.lock().unwrap_or_else(PoisonError::into_inner).0.clone()
    }

    /// The garbage collector of the current store.
    pub fn sweeper(&self) -> Sweeper {
        self.store.lock().unwrap_or_else(PoisonError::into_inner).1.clone()
    }

    /// Reopens the store if it has failed.
    pub async fn revive(&self) -> Result<(), StoreError> {
        self.status(iroh_blobs::Hash::from_bytes([0; 32])).await.map(drop)
    }

    /// What the store has of a blob; it is opened anew if it has ended.
    pub async fn status(&self, hash: iroh_blobs::Hash) -> Result<BlobStatus, StoreError> {
        let store = match self.now().blobs().status(hash).await {
            Ok(status) => return Ok(status),
            Err(_) => self.opened_anew(hash).await?,
        };
        store.blobs().status(hash).await.map_err(StoreError::other)
    }

    async fn opened_anew(&self, hash: iroh_blobs::Hash) -> Result<FsStore, StoreError> {
        let mut tried = self.tried.lock().await;
        let store = self.now();
        if store.blobs().status(hash).await.is_ok() {
            return Ok(store);
        }
        if tried.is_some_and(|at| at.elapsed() < PAUSE) {
            return Err(StoreError::Reopening);
        }
        *tried = Some(Instant::now());
        let (store, sweeper) = load(&self.dir).await?;
        tracing::info!("the blob store is open again");
        *self.store.lock().unwrap_or_else(PoisonError::into_inner) = (store.clone(), sweeper);
        Ok(store)
    }
}

async fn load(dir: &Path) -> Result<(FsStore, Sweeper), StoreError> {
    let (sweeper, gc) = Sweeper::new();
    let options = Options { gc: Some(gc), ..Options::new(dir) };
    let store = FsStore::load_with_opts(dir.join("blobs.db"), options).await;
    let store = store.map_err(|e| StoreError::Open { dir: dir.to_owned(), cause: format!("{e:#}") })?;
    Ok((store, sweeper))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_store_that_ended_is_opened_anew_with_all_that_it_had() {
        let folder = tempfile::tempdir().expect("a folder");
        let store = LastingStore::open(folder.path()).await.expect("opened");
        let added = store.now().blobs().add_bytes(Bytes::from_static(b"kept")).await.expect("added");
        store.now().shutdown().await.expect("ended");
        assert!(store.now().blobs().status(added.hash).await.is_err(), "nothing can be read");
        assert!(matches!(store.status(added.hash).await, Ok(BlobStatus::Complete { size: 4 })));
        assert!(store.now().blobs().get_bytes(added.hash).await.is_ok());
    }
}
