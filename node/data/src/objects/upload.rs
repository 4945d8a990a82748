//! Uploads an object to the nodes of an [`UploadQuorum`], paced by the fastest quorum. A node that falls
//! behind is dropped from the upload and copies the object later.

use super::wire::{Answer, RESPONSE_BYTES_MAX, Request, RequestKind, TRANSFER_STALL_TIMEOUT, send_request};
use crate::StoreDriver;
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

/// Maximum number of chunks queued for one voter.
const QUEUED_CHUNKS_PER_VOTER_MAX: usize = 4;
/// Maximum number of chunks queued for one learner (a future voter). This queue is longer than a voter's,
/// because an upload never waits for a learner.
const QUEUED_CHUNKS_PER_LEARNER_MAX: usize = 16;
/// Maximum total time that an upload waits for slow voters after a quorum has kept up.
const SLOW_VOTER_WAIT_MAX: Duration = Duration::from_secs(1);
/// Timeout for a receiving node to write a finished upload durably to disk.
const PERSIST_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for receiving the error response of a node that stopped reading an upload.
const ERROR_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// An upload in progress. If dropped before it is finished, the receiving nodes discard the data.
pub struct Upload {
    quorum: UploadQuorum,
    /// The nodes on which the upload is durable.
    nodes_with_durable_copy: Vec<NodeId>,
    voters: Vec<UploadTarget>,
    learners: Vec<UploadTarget>,
    remaining_slow_voter_wait: Duration,
    /// The reasons why voters were dropped from the upload.
    failure_reasons: BTreeSet<String>,
}

/// A node that is receiving an upload.
struct UploadTarget {
    node: NodeId,
    /// Whether it is this node. A transfer to another node has its own timeouts, which depend on the link.
    is_local: bool,
    /// Queue of chunks to send. An empty chunk marks the end.
    chunk_sender: mpsc::Sender<Bytes>,
    task: JoinHandle<Result<Hash, String>>,
}

impl Upload {
    /// Starts sending an upload to all nodes of the quorum except `holders`, which already have the upload.
    pub fn start(
        driver: &StoreDriver,
        (place, upload, name): (&Place, UploadId, &str),
        (quorum, holders): (UploadQuorum, Vec<NodeId>),
        bytes_max: u64,
    ) -> Self {
        let target = |node: NodeId, queue_len: usize| {
            let (chunk_queue, receiver) = mpsc::channel(queue_len);
            let (driver, place, name) = (driver.clone(), place.clone(), name.to_owned());
            let is_local = node == driver.node_id();
            let task = tokio::spawn(async move {
                if is_local {
                    let chunks = stream::try_unfold(receiver, |mut chunk_queue| async move {
                        let chunk = next_chunk(&mut chunk_queue).await?;
                        Ok(chunk.map(|chunk| (chunk, chunk_queue)))
                    });
                    return driver.files().keep(place, (upload, name), chunks.boxed(), bytes_max).await;
                }
                let request = Request { place, upload, ask: RequestKind::PutUpload(name) };
                send_to_node(&driver, node, &request, receiver).await
            });
            UploadTarget { node, is_local, chunk_sender: chunk_queue, task }
        };
        let targets = |nodes: &[NodeId], queue_len| {
            nodes.iter().filter(|node| !holders.contains(node)).map(|node| target(*node, queue_len)).collect()
        };
        let voters = targets(&quorum.voters, QUEUED_CHUNKS_PER_VOTER_MAX);
        let learners = targets(&quorum.learners, QUEUED_CHUNKS_PER_LEARNER_MAX);
        Self {
            quorum,
            nodes_with_durable_copy: holders,
            voters,
            learners,
            remaining_slow_voter_wait: SLOW_VOTER_WAIT_MAX,
            failure_reasons: BTreeSet::new(),
        }
    }

    /// Returns whether the nodes that already have the upload and the voters that are still receiving it
    /// together form a quorum.
    fn has_quorum(&self) -> bool {
        let voters = self.voters.iter().map(|target| target.node);
        self.quorum.is_met_by(&voters.chain(self.nodes_with_durable_copy.iter().copied()).collect::<Vec<_>>())
    }

    /// Sends the next chunk of the upload to all receiving nodes.
    pub async fn send_chunk(&mut self, chunk: &Bytes) -> Result<(), StoreError> {
        self.learners.retain(|learner| learner.chunk_sender.try_send(chunk.clone()).is_ok());
        let voters = std::mem::take(&mut self.voters).into_iter();
        let mut sending: FuturesUnordered<_> = voters.map(|target| target.enqueue(chunk.clone())).collect();
        loop {
            let (has_quorum, started) = (self.has_quorum(), Instant::now());
            let next = match has_quorum {
                true => timeout(self.remaining_slow_voter_wait, sending.next()).await,
                false => Ok(sending.next().await),
            };
            match next {
                Ok(Some(Ok(target))) => self.voters.push(target),
                Ok(Some(Err(reason))) => self.record_failure(reason),
                Ok(None) => break,
                Err(_) => {
                    self.record_failure("a voter is receiving the upload too slowly");
                    break;
                }
            }
            if has_quorum {
                self.remaining_slow_voter_wait =
                    self.remaining_slow_voter_wait.saturating_sub(started.elapsed());
            }
        }
        if self.has_quorum() { Ok(()) } else { Err(self.no_quorum_error()) }
    }

    /// Finishes the upload, and waits until a quorum has persisted it with the given hash. Returns the nodes
    /// that have the upload.
    pub async fn finish(mut self, hash: Hash) -> Result<Vec<NodeId>, StoreError> {
        // Spawn tasks, so that slower nodes still complete the upload after this function returns.
        let end = |target: UploadTarget| tokio::spawn(target.finish());
        let learners: Vec<_> = std::mem::take(&mut self.learners).into_iter().map(end).collect();
        let mut ending: FuturesUnordered<_> = std::mem::take(&mut self.voters).into_iter().map(end).collect();
        while !self.quorum.is_met_by(&self.nodes_with_durable_copy) {
            let Some(ended) = ending.next().await else { return Err(self.no_quorum_error()) };
            match ended.map_err(|e| e.to_string()).flatten() {
                Ok((node, remote_hash)) if remote_hash == hash => self.nodes_with_durable_copy.push(node),
                Ok(_) => self.record_failure("a voter stored data with the wrong hash"),
                Err(reason) => self.record_failure(reason),
            }
        }
        let others = ending.into_iter().chain(learners).filter_map(|task| task.now_or_never()?.ok()?.ok());
        self.nodes_with_durable_copy
            .extend(others.filter(|(_, remote_hash)| *remote_hash == hash).map(|(node, _)| node));
        Ok(self.nodes_with_durable_copy)
    }

    fn record_failure(&mut self, reason: impl Into<String>) {
        self.failure_reasons.insert(reason.into());
    }

    fn no_quorum_error(&self) -> StoreError {
        let reason = self.failure_reasons.iter().map(String::as_str).collect::<Vec<_>>().join("; ");
        StoreError::NotApplied(format!(
            "too few of the container's voters accepted the object, so nothing was written: {reason}"
        ))
    }
}

impl UploadTarget {
    async fn enqueue(self, chunk: Bytes) -> Result<Self, String> {
        let time_max = self.is_local.then_some(TRANSFER_STALL_TIMEOUT);
        if wait_for_disk(time_max, self.chunk_sender.send(chunk)).await?.is_ok() {
            Ok(self)
        } else {
            Err(self.into_failure_reason().await)
        }
    }

    async fn finish(self) -> Result<(NodeId, Hash), String> {
        let (node, time_max) = (self.node, self.is_local.then_some(PERSIST_TIMEOUT));
        let persisted = async {
            // If the queue is closed, the task has failed and returns the reason.
            let _ = self.chunk_sender.send(Bytes::new()).await;
            self.task.await.map_err(|e| e.to_string())?
        };
        Ok((node, wait_for_disk(time_max, persisted).await??))
    }

    async fn into_failure_reason(self) -> String {
        let ended = self.task.await.map_err(|e| e.to_string()).flatten();
        ended.err().unwrap_or_else(|| "the transfer ended early".to_owned())
    }
}

async fn wait_for_disk<T>(time_max: Option<Duration>, write: impl Future<Output = T>) -> Result<T, String> {
    let Some(time_max) = time_max else { return Ok(write.await) };
    timeout(time_max, write).await.map_err(|_| "timed out waiting for a voter's disk".to_owned())
}

/// Receives the next chunk from the queue, or `None` at the end of the upload.
async fn next_chunk(chunk_queue: &mut mpsc::Receiver<Bytes>) -> Result<Option<Bytes>, String> {
    let chunk = chunk_queue.recv().await.ok_or("the upload was aborted")?;
    Ok((!chunk.is_empty()).then_some(chunk))
}

/// Sends an upload to another node, and returns the hash that the node computed.
async fn send_to_node(
    driver: &StoreDriver,
    node: NodeId,
    request: &Request,
    mut chunk_queue: mpsc::Receiver<Bytes>,
) -> Result<Hash, String> {
    let (mut send, mut recv) = send_request(driver.net(), node, request).await.map_err(|e| e.to_string())?;
    let (progress, mut sent_bytes) = (send.progress(), 0usize);
    loop {
        let chunk = match next_chunk(&mut chunk_queue).await {
            Ok(chunk) => chunk,
            Err(reason) => {
                send.reset(0);
                return Err(reason);
            }
        };
        let Some(chunk) = chunk else { break };
        sent_bytes = sent_bytes.saturating_add(chunk.len());
        let write = frame::write_chunk(&mut send, &chunk);
        if let Err(error) = progress.while_sending(TRANSFER_STALL_TIMEOUT, sent_bytes, write).await.flatten()
        {
            send.reset(0);
            let response = timeout(ERROR_RESPONSE_TIMEOUT, read_upload_response(&mut recv)).await;
            return Err(response.ok().and_then(Result::err).unwrap_or_else(|| error.to_string()));
        }
    }
    let response = async {
        frame::close_body(&mut send, true).await.map_err(|e| e.to_string())?;
        read_upload_response(&mut recv).await
    };
    let response = progress.while_sending(PERSIST_TIMEOUT, sent_bytes, response).await;
    response.map_err(|_| "timed out waiting for a response")?
}

async fn read_upload_response(recv: &mut RecvStream) -> Result<Hash, String> {
    let response = frame::read_sole_head("an object response", recv, RESPONSE_BYTES_MAX).await;
    let Answer { failure, hash, .. } = response.map_err(|e| e.to_string())?;
    if let Some(reason) = failure {
        Err(reason)
    } else {
        hash.ok_or_else(|| "the response contains no hash".to_owned())
    }
}
