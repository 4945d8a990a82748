//! Blobs that need not fit into memory: taken in and given out a piece at a time.

use super::reclaim::Integrity;
use super::{BlobStore, native};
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

/// Pieces that wait for whoever reads.
const PIECES_AHEAD: usize = 16;

/// A part of a blob, in order, each piece verified against the blob's hash before it is handed out.
/// What is not all here, or was changed on the disk, ends with an error.
#[derive(Debug)]
pub struct BlobPieces(mpsc::Receiver<io::Result<Bytes>>);

impl Stream for BlobPieces {
    type Item = io::Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_recv(cx)
    }
}

impl BlobStore {
    /// Takes a blob in whose hash is not known before its end.
    pub(crate) async fn add_pieces(
        &self,
        pieces: impl Stream<Item = io::Result<Bytes>> + Send + Sync + 'static,
    ) -> Result<Hash, NetError> {
        self.store.revive().await?;
        let store = self.store.now();
        let added = store.blobs().add_stream(pieces).await;
        let tag = added.temp_tag().await.map_err(|e| NetError::Blobs(e.to_string()))?;
        let hash = Hash(*tag.hash().as_bytes());
        self.make_durable(&store, hash).await?;
        Ok(hash)
    }

    pub(crate) fn pieces(&self, hash: Hash, range: Range<u64>) -> BlobPieces {
        let (sender, receiver) = mpsc::channel(PIECES_AHEAD);
        let blobs = self.store.now().blobs().clone();
        let integrity = Arc::clone(&self.integrity);
        if !range.is_empty() {
            tokio::spawn(async move {
                // Whoever reads is gone, or has been told why there is no more.
                let _ = send(&blobs, &integrity, hash, range, &sender).await;
            });
        }
        BlobPieces(receiver)
    }
}

async fn send(
    blobs: &Blobs,
    integrity: &Integrity,
    hash: Hash,
    range: Range<u64>,
    to: &mpsc::Sender<io::Result<Bytes>>,
) -> Result<(), mpsc::error::SendError<io::Result<Bytes>>> {
    let items = blobs.export_bao(native(hash), ChunkRanges::bytes(range.clone())).stream();
    let mut items = std::pin::pin!(items);
    let mut at = range.start;
    while let Some(item) = items.next().await {
        let leaf = match item {
            EncodedItem::Leaf(leaf) => leaf,
            EncodedItem::Error(error) => {
                integrity.mark_suspect(hash);
                return to.send(Err(io::Error::other(error.to_string()))).await;
            }
            EncodedItem::Size(_) | EncodedItem::Parent(_) | EncodedItem::Done => continue,
        };
        // Whole chunks come, and the range may begin and end within one.
        let within = |offset: u64| {
            let offset = offset.saturating_sub(leaf.offset).min(leaf.data.len() as u64);
            usize::try_from(offset).unwrap_or(leaf.data.len())
        };
        let piece = leaf.data.slice(within(at)..within(range.end).max(within(at)));
        if !piece.is_empty() {
            at += piece.len() as u64;
            to.send(Ok(piece)).await?;
        }
    }
    if at < range.end {
        let error = format!("blob {} ends at {at}, before {}", hash.short(), range.end);
        to.send(Err(io::Error::new(io::ErrorKind::UnexpectedEof, error))).await?;
    }
    Ok(())
}
