//! Streaming import and export of blobs that may not fit in memory.

use super::reclaim::IntegrityTracker;
use super::{BlobStore, to_iroh_hash};
use crate::NetError;
use bytes::Bytes;
use futures::{Stream, StreamExt};
use iroh_blobs::api::blobs::{Blobs, EncodedItem};
use iroh_blobs::protocol::{ChunkRanges, ChunkRangesExt};
use orbweave_model::Hash;
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::mpsc;

/// Number of chunks buffered ahead of the reader.
const READ_AHEAD_CHUNKS: usize = 16;

/// A stream of the chunks of a byte range of a blob, in order. Each chunk is verified against the blob's hash
/// before it is yielded. The stream ends with an error if data is missing or was changed on disk.
#[derive(Debug)]
pub struct BlobPieces(mpsc::Receiver<io::Result<Bytes>>);

impl Stream for BlobPieces {
    type Item = io::Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_recv(cx)
    }
}

impl BlobStore {
    /// Imports a blob from a stream of chunks, and returns its hash.
    pub(crate) async fn add_chunks(
        &self,
        chunks: impl Stream<Item = io::Result<Bytes>> + Send + Sync + 'static,
    ) -> Result<Hash, NetError> {
        self.store.reopen_if_failed().await?;
        let store = self.store.current_store();
        let added = store.blobs().add_stream(chunks).await;
        let tag = added.temp_tag().await.map_err(|e| NetError::Blobs(e.to_string()))?;
        let hash = Hash(*tag.hash().as_bytes());
        self.sync_blob_to_disk(&store, hash).await?;
        Ok(hash)
    }

    pub(crate) fn read_chunks(&self, hash: Hash, range: Range<u64>) -> BlobPieces {
        let (sender, receiver) = mpsc::channel(READ_AHEAD_CHUNKS);
        let blobs = self.store.current_store().blobs().clone();
        let integrity = Arc::clone(&self.integrity_tracker);
        if !range.is_empty() {
            tokio::spawn(async move {
                // An error means that the reader was dropped. Read errors are sent through the channel.
                let _ = send_chunks(&blobs, &integrity, hash, range, &sender).await;
            });
        }
        BlobPieces(receiver)
    }
}

async fn send_chunks(
    blobs: &Blobs,
    integrity: &IntegrityTracker,
    hash: Hash,
    range: Range<u64>,
    sender: &mpsc::Sender<io::Result<Bytes>>,
) -> Result<(), mpsc::error::SendError<io::Result<Bytes>>> {
    let items = blobs.export_bao(to_iroh_hash(hash), ChunkRanges::bytes(range.clone())).stream();
    let mut items = std::pin::pin!(items);
    let mut position = range.start;
    while let Some(item) = items.next().await {
        let leaf = match item {
            EncodedItem::Leaf(leaf) => leaf,
            EncodedItem::Error(error) => {
                integrity.mark_possibly_damaged(hash);
                return sender.send(Err(io::Error::other(error.to_string()))).await;
            }
            EncodedItem::Size(_) | EncodedItem::Parent(_) | EncodedItem::Done => continue,
        };
        // The store yields whole chunks, but the range may start or end inside one.
        let index_in_leaf = |offset: u64| {
            let offset = offset.saturating_sub(leaf.offset).min(leaf.data.len() as u64);
            usize::try_from(offset).unwrap_or(leaf.data.len())
        };
        let chunk =
            leaf.data.slice(index_in_leaf(position)..index_in_leaf(range.end).max(index_in_leaf(position)));
        if !chunk.is_empty() {
            position += chunk.len() as u64;
            sender.send(Ok(chunk)).await?;
        }
    }
    if position < range.end {
        let error =
            format!("blob {} ends at byte {position}, before the requested end {}", hash.short(), range.end);
        sender.send(Err(io::Error::new(io::ErrorKind::UnexpectedEof, error))).await?;
    }
    Ok(())
}
