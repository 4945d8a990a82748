//! Reads an object from whoever has it, a piece at a time, each compared with its hash. Where a node fails in the
//! middle, the next one goes on.

use super::wire::{ANSWER_BYTES_MAX, Answer, Ask, NOT_HERE, Request, STALL, ask};
use crate::Driver;
use crate::files::{Place, Reading, hashes_bytes, is_piece, piece_length};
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
use tokio::time::timeout;

/// How long a node may take to say that it has an object: then the next one is asked.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// Other nodes that are asked where those that keep the container do not have it, as after a change of voters.
const OTHERS_MAX: usize = 32;

/// Why a node cannot be the source of a download.
#[derive(Debug, thiserror::Error)]
enum SourceError {
    /// The node does not have the upload.
    #[error("{NOT_HERE}")]
    Absent,
    /// The node's copy has another hash.
    #[error("it has something else")]
    Mismatch,
    /// The request failed, so the node may still have the upload.
    #[error("{0}")]
    Failed(String),
}

/// An object that is being read.
pub struct Download {
    driver: Driver,
    place: Place,
    version: Version,
    range: Range<u64>,
    /// Whom to ask next.
    nodes: VecDeque<NodeId>,
    source: Option<Source>,
    failures: Vec<String>,
    /// The other nodes that responded that they lack it.
    pub absent_on: Vec<NodeId>,
}

/// A node that gives it.
struct Source {
    node: NodeId,
    hashes: Bytes,
    from: From,
}

enum From {
    Here(Arc<Reading>),
    There(RecvStream),
}

impl Download {
    /// Reads a range of an object: from this node, then from `sources` by their distance, then from other peers.
    pub fn new(
        driver: &Driver,
        (place, version): (Place, Version),
        sources: &[NodeId],
        range: Range<u64>,
    ) -> Self {
        let (me, net) = (driver.id(), driver.net());
        let mut near: Vec<NodeId> = sources.iter().copied().filter(|node| *node != me).collect();
        near.sort_by_key(|node| net.rtt(*node).unwrap_or(Duration::MAX));
        let others = net.peers().into_iter().filter(|node| !sources.contains(node)).take(OTHERS_MAX);
        Self {
            nodes: [me].into_iter().chain(near).chain(others).collect(),
            driver: driver.clone(),
            place,
            version,
            range,
            source: None,
            failures: Vec::new(),
            absent_on: Vec::new(),
        }
    }

    /// The range as a stream. Fails if no node provides its first chunk.
    pub async fn chunks(mut self) -> Result<Chunks, StoreError> {
        let first = self.next().await.map_err(StoreError::NotApplied)?;
        let rest = stream::try_unfold(self, |mut download| async move {
            let piece = download.next().await?;
            Ok(piece.map(|piece| (piece, download)))
        });
        Ok(stream::iter(first.map(Ok)).chain(rest).boxed())
    }

    /// The next part of the range; none at its end.
    pub async fn next(&mut self) -> Result<Option<Bytes>, String> {
        if self.range.is_empty() {
            return Ok(None);
        }
        let number = self.range.start / PIECE_BYTES as u64;
        loop {
            let mut source = match self.source.take() {
                Some(source) => source,
                None => self.open(number).await?,
            };
            match source.piece(self.version.size, number).await {
                Ok(piece) => {
                    self.source = Some(source);
                    let begin = number * PIECE_BYTES as u64;
                    let within = |at: u64| {
                        usize::try_from(at.saturating_sub(begin)).unwrap_or(usize::MAX).min(piece.len())
                    };
                    let part = piece.slice(within(self.range.start)..within(self.range.end));
                    self.range.start += part.len() as u64;
                    return Ok(Some(part));
                }
                Err(why) => self.failures.push(format!("{}: {why}", source.node.short())),
            }
        }
    }

    /// The next node that has it from this piece on.
    async fn open(&mut self, number: u64) -> Result<Source, String> {
        let end = self.range.end.div_ceil(PIECE_BYTES as u64);
        while let Some(node) = self.nodes.pop_front() {
            match self.ask(node, number..end).await {
                Ok(source) => return Ok(source),
                Err(why) => {
                    if node != self.driver.id() && matches!(why, SourceError::Absent | SourceError::Mismatch)
                    {
                        self.absent_on.push(node);
                    }
                    self.failures.push(format!("{}: {why}", node.short()));
                }
            }
        }
        let why = self.failures.join("; ");
        Err(format!("no node gives the object now: try again in a moment ({why})"))
    }

    async fn ask(&mut self, node: NodeId, pieces: Range<u64>) -> Result<Source, SourceError> {
        let (place, upload) = (self.place.clone(), self.version.upload);
        let (hashes, from) = if node == self.driver.id() {
            let reading = self.driver.files().read(place, upload).await.map_err(SourceError::Failed)?;
            let reading = reading.ok_or(SourceError::Absent)?;
            (reading.hashes.clone(), From::Here(reading))
        } else {
            let request = Request { place, upload, ask: Ask::Give(pieces.start, pieces.end) };
            let net = self.driver.net();
            let asking = async {
                let (_, mut recv) = ask(net, node, &request).await?;
                let answer: Answer =
                    frame::read_head("an answer about an object", &mut recv, ANSWER_BYTES_MAX).await?;
                std::io::Result::Ok((answer, recv))
            };
            let asked = timeout(ANSWER_WITHIN, asking)
                .await
                .map_err(|_| SourceError::Failed("it does not answer".to_owned()))?;
            let (answer, recv) = asked.map_err(|e| SourceError::Failed(e.to_string()))?;
            if let Some(why) = answer.failure {
                return Err(if why == NOT_HERE { SourceError::Absent } else { SourceError::Failed(why) });
            }
            (answer.hashes.map(Vec::from).unwrap_or_default().into(), From::There(recv))
        };
        let is_whole = hashes.len() as u64 == hashes_bytes(self.version.size);
        if !is_whole || Hash::of(&hashes) != self.version.hash {
            return Err(SourceError::Mismatch);
        }
        Ok(Source { node, hashes, from })
    }
}

impl Source {
    /// A piece of an object of this length. One that comes from another node is the next after the last one.
    async fn piece(&mut self, size: u64, number: u64) -> Result<Bytes, String> {
        let recv = match &mut self.from {
            From::Here(reading) => return reading.piece(number).await,
            From::There(recv) => recv,
        };
        let mut piece = vec![0; piece_length(size, number)];
        let mut filled = 0;
        while filled < piece.len() {
            let read =
                timeout(STALL, recv.read(&mut piece[filled..])).await.map_err(|_| "it sends nothing more")?;
            filled +=
                read.map_err(|e| e.to_string())?.filter(|read| *read > 0).ok_or("it ended too early")?;
        }
        if is_piece(&self.hashes, number, &piece) {
            Ok(piece.into())
        } else {
            Err("it sent other bytes than were written".to_owned())
        }
    }
}
