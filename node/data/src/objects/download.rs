//! Downloads an object chunk by chunk from any node that has it, verifying each chunk's hash. If a node fails
//! midway, the download resumes from the next node.

use super::wire::{
    Answer, RESPONSE_BYTES_MAX, Request, RequestKind, TRANSFER_STALL_TIMEOUT, UPLOAD_NOT_FOUND_MESSAGE,
    send_request,
};
use crate::StoreDriver;
use crate::files::{Place, Reading, chunk_hashes_len, chunk_length, chunk_matches_hash};
use bytes::Bytes;
use futures::{StreamExt, stream};
use orbweave_core::durability::StoreError;
use orbweave_core::object::{PIECE_BYTES, Version};
use orbweave_ingress::frame;
use orbweave_model::{Hash, NodeId};
use orbweave_net::RecvStream;
use orbweave_wasm::Chunks;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;

/// Time to wait for a node to confirm that it has an object, after which the download tries the next node.
const SOURCE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of other peers to try if the container's voters lack the object, for example after a change
/// of voters.
const FALLBACK_PEERS_MAX: usize = 32;

/// The reason why a node cannot be the source of an object download.
#[derive(Debug, thiserror::Error)]
enum DownloadSourceError {
    /// The node does not have the upload.
    #[error("{UPLOAD_NOT_FOUND_MESSAGE}")]
    UploadNotFound,
    /// The node's copy of the object does not have the expected hash.
    #[error("the node's copy of the object does not match the expected hash")]
    HashMismatch,
    /// The request failed, so the node may still have the upload.
    #[error("{0}")]
    RequestFailed(String),
}

/// An object download in progress.
pub struct Download {
    driver: StoreDriver,
    container_id: Place,
    version: Version,
    remaining_range: Range<u64>,
    /// The nodes that the download has not tried yet, in order of preference.
    untried_source_nodes: VecDeque<NodeId>,
    source: Option<DownloadSource>,
    failure_reasons: Vec<String>,
    /// Remote nodes that responded but have no valid copy of the object.
    pub nodes_without_copy: Vec<NodeId>,
}

/// The node from which the object is being read.
struct DownloadSource {
    node: NodeId,
    chunk_hashes: Bytes,
    stream: SourceStream,
}

enum SourceStream {
    Local(Arc<Reading>),
    Remote(RecvStream),
}

impl Download {
    /// Creates a download of a byte range of an object. The download tries this node first, then `sources` in
    /// order of round-trip time, then other peers.
    pub fn new(
        driver: &StoreDriver,
        (place, version): (Place, Version),
        sources: &[NodeId],
        range: Range<u64>,
    ) -> Self {
        let (me, net) = (driver.node_id(), driver.net());
        let mut near: Vec<NodeId> = sources.iter().copied().filter(|node| *node != me).collect();
        near.sort_by_key(|node| net.rtt(*node).unwrap_or(Duration::MAX));
        let others = net.peers().into_iter().filter(|node| !sources.contains(node)).take(FALLBACK_PEERS_MAX);
        Self {
            untried_source_nodes: [me].into_iter().chain(near).chain(others).collect(),
            driver: driver.clone(),
            container_id: place,
            version,
            remaining_range: range,
            source: None,
            failure_reasons: Vec::new(),
            nodes_without_copy: Vec::new(),
        }
    }

    /// Converts the download into a stream of chunks. Fails if no node provides the first chunk.
    pub async fn into_stream(mut self) -> Result<Chunks, StoreError> {
        let first = self.next_chunk().await.map_err(StoreError::NotApplied)?;
        let rest = stream::try_unfold(self, |mut download| async move {
            let chunk = download.next_chunk().await?;
            Ok(chunk.map(|chunk| (chunk, download)))
        });
        Ok(stream::iter(first.map(Ok)).chain(rest).boxed())
    }

    /// Returns the next chunk of the requested byte range, or `None` at the end of the range.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>, String> {
        if self.remaining_range.is_empty() {
            return Ok(None);
        }
        let chunk_index = self.remaining_range.start / PIECE_BYTES as u64;
        loop {
            let mut source = match self.source.take() {
                Some(source) => source,
                None => self.open_next_source(chunk_index).await?,
            };
            match source.read_chunk(self.version.size, chunk_index).await {
                Ok(chunk) => {
                    self.source = Some(source);
                    let chunk_start = chunk_index * PIECE_BYTES as u64;
                    let offset_in_chunk = |at: u64| {
                        usize::try_from(at.saturating_sub(chunk_start)).unwrap_or(usize::MAX).min(chunk.len())
                    };
                    let part = chunk.slice(
                        offset_in_chunk(self.remaining_range.start)
                            ..offset_in_chunk(self.remaining_range.end),
                    );
                    self.remaining_range.start += part.len() as u64;
                    return Ok(Some(part));
                }
                Err(reason) => self.failure_reasons.push(format!("{}: {reason}", source.node.short())),
            }
        }
    }

    /// Opens the object at the next node that has it, starting at `chunk_index`.
    async fn open_next_source(&mut self, chunk_index: u64) -> Result<DownloadSource, String> {
        let end = self.remaining_range.end.div_ceil(PIECE_BYTES as u64);
        while let Some(node) = self.untried_source_nodes.pop_front() {
            match self.open_source(node, chunk_index..end).await {
                Ok(source) => return Ok(source),
                Err(reason) => {
                    if node != self.driver.node_id()
                        && matches!(
                            reason,
                            DownloadSourceError::UploadNotFound | DownloadSourceError::HashMismatch
                        )
                    {
                        self.nodes_without_copy.push(node);
                    }
                    self.failure_reasons.push(format!("{}: {reason}", node.short()));
                }
            }
        }
        let reason = self.failure_reasons.join("; ");
        Err(format!("no node can currently provide the object: try again in a moment ({reason})"))
    }

    async fn open_source(
        &mut self,
        node: NodeId,
        chunk_range: Range<u64>,
    ) -> Result<DownloadSource, DownloadSourceError> {
        let (place, upload) = (self.container_id.clone(), self.version.upload);
        let (hashes, stream) = if node == self.driver.node_id() {
            let reading =
                self.driver.files().read(place, upload).await.map_err(DownloadSourceError::RequestFailed)?;
            let reading = reading.ok_or(DownloadSourceError::UploadNotFound)?;
            (reading.hashes.clone(), SourceStream::Local(reading))
        } else {
            let request =
                Request { place, upload, ask: RequestKind::GetChunks(chunk_range.start, chunk_range.end) };
            let net = self.driver.net();
            let exchange = async {
                let (_, mut recv) = send_request(net, node, &request).await?;
                let mut reader = recv.unless_stalled(SOURCE_RESPONSE_TIMEOUT);
                let response: Answer =
                    frame::read_head("an object response", &mut reader, RESPONSE_BYTES_MAX).await?;
                std::io::Result::Ok((response, recv))
            };
            let (response, recv) =
                exchange.await.map_err(|e| DownloadSourceError::RequestFailed(e.to_string()))?;
            if let Some(reason) = response.failure {
                return Err(if reason == UPLOAD_NOT_FOUND_MESSAGE {
                    DownloadSourceError::UploadNotFound
                } else {
                    DownloadSourceError::RequestFailed(reason)
                });
            }
            (response.hashes.map(Vec::from).unwrap_or_default().into(), SourceStream::Remote(recv))
        };
        let has_all_hashes = hashes.len() as u64 == chunk_hashes_len(self.version.size);
        if !has_all_hashes || Hash::of(&hashes) != self.version.hash {
            return Err(DownloadSourceError::HashMismatch);
        }
        Ok(DownloadSource { node, chunk_hashes: hashes, stream })
    }
}

impl DownloadSource {
    /// Reads one chunk of an object of `size` bytes. Chunks from a remote node must be read in order.
    async fn read_chunk(&mut self, size: u64, chunk_index: u64) -> Result<Bytes, String> {
        let recv = match &mut self.stream {
            SourceStream::Local(reading) => return reading.piece(chunk_index).await,
            SourceStream::Remote(recv) => recv,
        };
        let mut chunk = vec![0; chunk_length(size, chunk_index)];
        let read = recv.unless_stalled(TRANSFER_STALL_TIMEOUT).read_exact(&mut chunk).await;
        read.map_err(|error| match error.kind() {
            std::io::ErrorKind::UnexpectedEof => "the stream ended before the whole chunk arrived".to_owned(),
            _ => error.to_string(),
        })?;
        if chunk_matches_hash(&self.chunk_hashes, chunk_index, &chunk) {
            Ok(chunk.into())
        } else {
            Err("a downloaded part of the object does not match the expected hash".to_owned())
        }
    }
}
