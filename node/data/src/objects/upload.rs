//! Sends the bytes of an object to the nodes of an [`UploadQuorum`], at the speed of a quorum. A node that falls
//! behind is dropped, and copies the object later.

use super::wire::{ANSWER_BYTES_MAX, Answer, Ask, Request, STALL, ask};
use crate::Driver;
use crate::files::Place;
use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt, stream};
use orbweave_core::durability::{StoreError, UploadQuorum};
use orbweave_ingress::frame;
use orbweave_model::{Hash, NodeId, UploadId};
use orbweave_net::RecvStream;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// Chunks that are queued for one voter.
const PIECES_AHEAD: usize = 4;
/// Chunks that are queued for one learner. An upload never waits for a learner, so its queue is longer.
const LEARNER_PIECES_AHEAD: usize = 16;
/// The total time that an upload waits for voters that are slower than a quorum.
const LAG_MAX: Duration = Duration::from_secs(1);
/// The timeout for making an upload durable.
const STORED_WITHIN: Duration = Duration::from_secs(30);
/// The timeout for the reason why a node stopped reading.
const REASON_WITHIN: Duration = Duration::from_secs(1);

/// An upload in progress. If it is dropped before its end, the nodes discard it.
pub struct Upload {
    quorum: UploadQuorum,
    /// The nodes on which it is durable.
    holders: Vec<NodeId>,
    voters: Vec<Target>,
    learners: Vec<Target>,
    lag: Duration,
    /// Why voters dropped out.
    failures: BTreeSet<String>,
}

/// A node that receives it.
struct Target {
    node: NodeId,
    /// An empty chunk marks the end.
    pieces: mpsc::Sender<Bytes>,
    stored: JoinHandle<Result<Hash, String>>,
}

impl Upload {
    /// Starts sending to all nodes of the quorum except `holders`, which have the upload already.
    pub fn begin(
        driver: &Driver,
        (place, upload, name): (&Place, UploadId, &str),
        (quorum, holders): (UploadQuorum, Vec<NodeId>),
        bytes_max: u64,
    ) -> Self {
        let target = |node: NodeId, ahead: usize| {
            let (pieces, receiver) = mpsc::channel(ahead);
            let (driver, place, name) = (driver.clone(), place.clone(), name.to_owned());
            let stored = tokio::spawn(async move {
                if node == driver.id() {
                    let chunks = stream::try_unfold(receiver, |mut pieces| async move {
                        let piece = next(&mut pieces).await?;
                        Ok(piece.map(|piece| (piece, pieces)))
                    });
                    return driver.files().keep(place, (upload, name), chunks.boxed(), bytes_max).await;
                }
                let request = Request { place, upload, ask: Ask::Keep(name) };
                send(&driver, node, &request, receiver).await
            });
            Target { node, pieces, stored }
        };
        let targets = |nodes: &[NodeId], ahead| {
            nodes.iter().filter(|node| !holders.contains(node)).map(|node| target(*node, ahead)).collect()
        };
        let voters = targets(&quorum.voters, PIECES_AHEAD);
        let learners = targets(&quorum.learners, LEARNER_PIECES_AHEAD);
        Self { quorum, holders, voters, learners, lag: LAG_MAX, failures: BTreeSet::new() }
    }

    /// Whether the holders and the voters that keep up are a quorum.
    fn is_on_track(&self) -> bool {
        let voters = self.voters.iter().map(|target| target.node);
        self.quorum.is_met_by(&voters.chain(self.holders.iter().copied()).collect::<Vec<_>>())
    }

    /// Sends the next chunk.
    pub async fn send(&mut self, piece: &Bytes) -> Result<(), StoreError> {
        self.learners.retain(|learner| learner.pieces.try_send(piece.clone()).is_ok());
        let voters = std::mem::take(&mut self.voters).into_iter();
        let mut sending: FuturesUnordered<_> = voters.map(|target| target.take(piece.clone())).collect();
        loop {
            let (is_enough, begun) = (self.is_on_track(), Instant::now());
            match timeout(if is_enough { self.lag } else { STALL }, sending.next()).await {
                Ok(Some(Ok(target))) => self.voters.push(target),
                Ok(Some(Err(why))) => self.note(why),
                Ok(None) => break,
                Err(_) => {
                    self.note("it is too slow");
                    break;
                }
            }
            if is_enough {
                self.lag = self.lag.saturating_sub(begun.elapsed());
            }
        }
        if self.is_on_track() { Ok(()) } else { Err(self.failure()) }
    }

    /// Ends the upload, and waits until it is durable on a quorum with this hash. Returns the nodes that have it.
    pub async fn finish(mut self, hash: Hash) -> Result<Vec<NodeId>, StoreError> {
        // In tasks, so that slower nodes still complete it after this returns.
        let end = |target: Target| tokio::spawn(target.end());
        let learners: Vec<_> = std::mem::take(&mut self.learners).into_iter().map(end).collect();
        let mut ending: FuturesUnordered<_> = std::mem::take(&mut self.voters).into_iter().map(end).collect();
        while !self.quorum.is_met_by(&self.holders) {
            match timeout(STORED_WITHIN, ending.next()).await {
                Ok(Some(ended)) => match ended.map_err(|e| e.to_string()).flatten() {
                    Ok((node, theirs)) if theirs == hash => self.holders.push(node),
                    Ok(_) => self.note("other bytes arrived than were sent"),
                    Err(why) => self.note(why),
                },
                Ok(None) => return Err(self.failure()),
                Err(_) => {
                    self.note("its disk does not answer");
                    return Err(self.failure());
                }
            }
        }
        let others = ending.into_iter().chain(learners).filter_map(|task| task.now_or_never()?.ok()?.ok());
        self.holders.extend(others.filter(|(_, theirs)| *theirs == hash).map(|(node, _)| node));
        Ok(self.holders)
    }

    fn note(&mut self, why: impl Into<String>) {
        self.failures.insert(why.into());
    }

    fn failure(&self) -> StoreError {
        let why = self.failures.iter().map(String::as_str).collect::<Vec<_>>().join("; ");
        StoreError::NotApplied(format!(
            "not enough of the nodes that keep the container take the object, and nothing was written: {why}"
        ))
    }
}

impl Target {
    async fn take(self, piece: Bytes) -> Result<Self, String> {
        if self.pieces.send(piece).await.is_ok() { Ok(self) } else { Err(self.why().await) }
    }

    async fn end(self) -> Result<(NodeId, Hash), String> {
        // If the queue is closed, the task has failed and returns the reason.
        let _ = self.pieces.send(Bytes::new()).await;
        Ok((self.node, self.stored.await.map_err(|e| e.to_string())??))
    }

    async fn why(self) -> String {
        let ended = self.stored.await.map_err(|e| e.to_string()).flatten();
        ended.err().unwrap_or_else(|| "it ended too early".to_owned())
    }
}

/// The next piece; none at the end.
async fn next(pieces: &mut mpsc::Receiver<Bytes>) -> Result<Option<Bytes>, String> {
    let piece = pieces.recv().await.ok_or("the upload was given up")?;
    Ok((!piece.is_empty()).then_some(piece))
}

/// Sends an upload to another node; its hash there.
async fn send(
    driver: &Driver,
    node: NodeId,
    request: &Request,
    mut pieces: mpsc::Receiver<Bytes>,
) -> Result<Hash, String> {
    let (mut send, mut recv) = ask(driver.net(), node, request).await.map_err(|e| e.to_string())?;
    loop {
        let piece = match next(&mut pieces).await {
            Ok(piece) => piece,
            Err(why) => {
                send.reset(0);
                return Err(why);
            }
        };
        let Some(piece) = piece else { break };
        let sent = timeout(STALL, frame::write_chunk(&mut send, &piece)).await;
        if let Err(error) = sent.map_err(std::io::Error::from).flatten() {
            send.reset(0);
            let answer = timeout(REASON_WITHIN, answer(&mut recv)).await;
            return Err(answer.ok().and_then(Result::err).unwrap_or_else(|| error.to_string()));
        }
    }
    frame::close_body(&mut send, true).await.map_err(|e| e.to_string())?;
    timeout(STORED_WITHIN, answer(&mut recv)).await.map_err(|_| "it does not answer")?
}

async fn answer(recv: &mut RecvStream) -> Result<Hash, String> {
    let answer = frame::read_sole_head("an answer about an object", recv, ANSWER_BYTES_MAX).await;
    let Answer { failure, hash, .. } = answer.map_err(|e| e.to_string())?;
    if let Some(why) = failure { Err(why) } else { hash.ok_or_else(|| "it says nothing".to_owned()) }
}
