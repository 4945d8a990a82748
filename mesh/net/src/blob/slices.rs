//! Fetches a blob in slices, for links that close before the whole blob has crossed them. Each slice
//! continues the stored prefix of the blob, so any peer with a longer prefix can provide the next one.

use super::error::BlobStoreError;
use super::{BlobStore, RecvAdapter, SendAdapter, open_blob_stream, to_iroh_hash};
use crate::link::Link;
use futures::StreamExt;
use iroh_blobs::api::blobs::{Bitfield, ImportBaoHandle};
use iroh_blobs::get::StreamPair;
use iroh_blobs::get::fsm::{AtConnected, BlobContentNext, ConnectedNext};
use iroh_blobs::protocol::{ChunkRanges, ChunkRangesExt, ChunkRangesSeq, GetRequest};
use iroh_blobs::store::fs::FsStore;
use orbweave_model::Hash;
use std::num::NonZeroU64;
use std::ops::Range;

/// Size of the blocks in which a blob is verified and stored.
const BLOCK_BYTES: u64 = 16 << 10;
/// Maximum number of blocks and tree nodes that wait to be written to the store.
const QUEUED_ITEMS_MAX: usize = 64;

/// The result of [`Net::fetch_blob_slice`](crate::Net::fetch_blob_slice).
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SliceOutcome {
    /// Number of verified bytes that the fetch added.
    pub received_bytes: u64,
    /// Number of bytes that are still missing. 0 means that the blob is complete, intact and durable.
    pub missing_bytes: u64,
    /// The reason why the fetch ended early.
    pub error: Option<String>,
}

/// The reason why a slice is incomplete. The blocks that arrived stay in the store.
#[derive(Debug, thiserror::Error)]
enum SliceError {
    #[error("there is no link to the peer")]
    NoLink,
    #[error("a limit of {0} bytes does not allow a block of {BLOCK_BYTES} bytes")]
    LimitTooLow(u64),
    #[error("the blob does not have the stated size of {0} bytes")]
    WrongSize(u64),
    #[error("the link closed: {0}")]
    LinkClosed(String),
    #[error("the peer did not send the requested part of the blob: {0}")]
    Peer(String),
    /// The blob was deleted, so the next slice starts at its beginning.
    #[error("the blob was damaged on this node's disk")]
    Damaged,
    #[error(transparent)]
    Store(#[from] BlobStoreError),
}

impl SliceError {
    fn peer(error: impl std::fmt::Display) -> Self {
        Self::Peer(format!("{error:#}"))
    }
}

impl BlobStore {
    /// Fetches at most `bytes_max` of the first missing bytes of a blob.
    pub(crate) async fn fetch_slice(
        &self,
        hash: Hash,
        size: u64,
        link: Option<&Link>,
        bytes_max: u64,
    ) -> SliceOutcome {
        let lock = self.blob_lock(hash);
        let _guard = lock.lock().await;
        self.restart_grace_period(hash).await;
        let mut outcome = SliceOutcome { received_bytes: 0, missing_bytes: size.max(1), error: None };
        if let Err(error) = self.extend_prefix(hash, size, link, bytes_max, &mut outcome).await {
            outcome.error = Some(error.to_string());
        }
        outcome
    }

    /// Fetches a slice, and records the progress in `outcome` even if it fails.
    async fn extend_prefix(
        &self,
        hash: Hash,
        size: u64,
        link: Option<&Link>,
        bytes_max: u64,
        outcome: &mut SliceOutcome,
    ) -> Result<(), SliceError> {
        let is_intact = self.verify(hash).await?;
        let store = self.store.current_store();
        if !is_intact {
            // An observer keeps the blob's files open. The store syncs them each time that it closes them.
            let observer = store.blobs().observe(to_iroh_hash(hash)).stream().await;
            let mut observer = Box::pin(observer.map_err(BlobStoreError::other)?);
            let before = observer.next().await;
            let before = before.ok_or_else(|| BlobStoreError::other("cannot open the blob's files"))?;
            let start = prefix_bytes(&before).min(size);
            outcome.missing_bytes = (size - start).max(1);
            if !before.is_complete() {
                if bytes_max == 0 {
                    return Ok(());
                }
                let range = next_slice(start, size, bytes_max)?;
                let fetched =
                    self.fetch_range(&store, link.ok_or(SliceError::NoLink)?, hash, size, range).await;
                let after = store.blobs().observe(to_iroh_hash(hash)).await.map_err(BlobStoreError::other)?;
                let end = prefix_bytes(&after).min(size);
                (outcome.received_bytes, outcome.missing_bytes) =
                    (end.saturating_sub(start), (size - end).max(1));
                if !after.is_complete() {
                    // After a crash, the store finds the blocks of a partial blob only if its index lists it.
                    if start == 0 && end > 0 {
                        store.sync_db().await.map_err(BlobStoreError::other)?;
                    }
                    return fetched;
                }
            }
            drop(observer);
            // Earlier slices may have been on the disk for days.
            if !self.verify(hash).await? {
                outcome.missing_bytes = size.max(1);
                return Err(SliceError::Damaged);
            }
        }
        self.sync_blob_to_disk(&store, hash).await?;
        outcome.missing_bytes = 0;
        Ok(())
    }

    /// Fetches a byte range. All blocks that arrived are in the store when this returns, even after an error.
    async fn fetch_range(
        &self,
        store: &FsStore,
        link: &Link,
        hash: Hash,
        size: u64,
        range: Range<u64>,
    ) -> Result<(), SliceError> {
        let _peer_permit = link.blob_fetch_permits.acquire().await;
        let _global_permit = self.fetch_permits.acquire().await;
        let size = NonZeroU64::new(size).ok_or(SliceError::WrongSize(size))?;
        let import = store.blobs().import_bao(to_iroh_hash(hash), size, QUEUED_ITEMS_MAX).await;
        let mut import = import.map_err(BlobStoreError::other)?;
        let received = receive(link, hash, size.get(), range, &mut import).await;
        let ImportBaoHandle { tx: items, rx: written } = import;
        drop(items);
        written.await.map_err(BlobStoreError::other)?.map_err(BlobStoreError::other)?;
        received.map_err(|error| match link.connection.close_reason() {
            Some(reason) => SliceError::LinkClosed(reason.to_string()),
            None => error,
        })
    }
}

/// Requests a byte range, and passes each verified block to the store.
async fn receive(
    link: &Link,
    hash: Hash,
    size: u64,
    range: Range<u64>,
    import: &mut ImportBaoHandle,
) -> Result<(), SliceError> {
    let (send, recv) = open_blob_stream(link).await.map_err(SliceError::peer)?;
    let request =
        GetRequest::new(to_iroh_hash(hash), ChunkRangesSeq::from_ranges([ChunkRanges::bytes(range)]));
    let pair = StreamPair::new(0, RecvAdapter(recv), SendAdapter::new(send));
    let connected = AtConnected::new(pair.t0, pair.recv, pair.send, request, Default::default());
    let ConnectedNext::StartRoot(root) = connected.next().await.map_err(SliceError::peer)? else {
        return Err(SliceError::peer("the response does not start with the requested blob"));
    };
    let (mut content, peer_size) = root.next().next().await.map_err(SliceError::peer)?;
    if peer_size != size {
        return Err(SliceError::WrongSize(size));
    }
    while let BlobContentNext::More((next, item)) = content.next().await {
        let item = item.map_err(SliceError::peer)?;
        import.tx.send(item).await.map_err(BlobStoreError::other)?;
        content = next;
    }
    Ok(())
}

/// Returns the number of stored bytes before the first missing block.
fn prefix_bytes(stored: &Bitfield) -> u64 {
    match stored.ranges.boundaries() {
        _ if stored.is_complete() => stored.size(),
        [start, end, ..] if start.to_bytes() == 0 => end.to_bytes() / BLOCK_BYTES * BLOCK_BYTES,
        _ => 0,
    }
}

/// Returns the longest range of whole blocks from `start` that has at most `bytes_max` bytes. The blob's last
/// block may be short.
fn next_slice(start: u64, size: u64, bytes_max: u64) -> Result<Range<u64>, SliceError> {
    match size - start {
        0 => Err(SliceError::WrongSize(size)),
        missing if missing <= bytes_max => Ok(start..size),
        _ if bytes_max < BLOCK_BYTES => Err(SliceError::LimitTooLow(bytes_max)),
        _ => Ok(start..start + bytes_max / BLOCK_BYTES * BLOCK_BYTES),
    }
}
