//! Serves other nodes' requests for the objects on this node.

use super::wire::{
    Answer, REQUEST_BYTES_MAX, RESPONSE_BYTES_MAX, Request, RequestKind, TRANSFER_STALL_TIMEOUT,
    UPLOAD_NOT_FOUND_MESSAGE, write_header,
};
use crate::StoreDriver;
use crate::files::Place;
use futures::{StreamExt, stream};
use orbweave_core::Node;
use orbweave_core::object::UPLOAD_TIME_MAX;
use orbweave_ingress::frame;
use orbweave_model::NodeId;
use orbweave_net::{RecvStream, SendStream};
use orbweave_wasm::Chunks;
use std::io;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Maximum number of requests served concurrently. Each holds one chunk in memory.
const CONCURRENT_REQUESTS_MAX: usize = 512;

static REQUEST_PERMITS: Semaphore = Semaphore::const_new(CONCURRENT_REQUESTS_MAX);

impl StoreDriver {
    /// Serves one object request from a peer. `peer_permits` limits that peer's concurrent requests.
    pub async fn serve_object_request(
        &self,
        peer: NodeId,
        peer_permits: Arc<Semaphore>,
        mut send: SendStream,
        recv: RecvStream,
    ) {
        if let Err(error) = handle_request(self, peer_permits, &mut send, recv).await {
            tracing::debug!(peer = %peer.short(), %error, "failed to serve an object request");
            send.reset(0);
        }
    }
}

async fn handle_request(
    driver: &StoreDriver,
    peer_permits: Arc<Semaphore>,
    send: &mut SendStream,
    mut recv: RecvStream,
) -> io::Result<()> {
    let mut reader = recv.unless_stalled(TRANSFER_STALL_TIMEOUT);
    let read_request = frame::read_head("a request for an object", &mut reader, REQUEST_BYTES_MAX);
    let Request { place, upload, ask: kind } = read_request.await?;
    let (Ok(_global_permit), Ok(_peer_permit)) =
        (REQUEST_PERMITS.try_acquire(), peer_permits.try_acquire_owned())
    else {
        return send_final_response(send, &Answer::failure("the node is serving too many object requests"))
            .await;
    };
    let files = driver.files();
    match kind {
        RequestKind::HasUpload => {
            let missing = (!files.has(&place, upload)).then(|| Answer::failure(UPLOAD_NOT_FOUND_MESSAGE));
            send_final_response(send, &missing.unwrap_or_default()).await
        }
        RequestKind::PutUpload(name) => {
            let stored = match container_size_limit(driver, &place).await {
                // The container's index forgets an upload after this time, so it could not be completed.
                Some(bytes_max) => {
                    timeout(UPLOAD_TIME_MAX, files.keep(place, (upload, name), body_chunks(recv), bytes_max))
                        .await?
                }
                None => Err(
                    "this node cannot accept the object, because the object's container is not stored on \
                     this node"
                        .to_owned(),
                ),
            };
            let hash = stored.map(|hash| Answer { hash: Some(hash), ..Answer::default() });
            send_final_response(send, &hash.unwrap_or_else(Answer::failure)).await
        }
        RequestKind::GetChunks(from, to) => {
            let reader = match files.read(place, upload).await {
                Ok(Some(reader)) => reader,
                Ok(None) => {
                    return send_final_response(send, &Answer::failure(UPLOAD_NOT_FOUND_MESSAGE)).await;
                }
                Err(reason) => return send_final_response(send, &Answer::failure(reason)).await,
            };
            let hashes = Some(reader.hashes.to_vec().into());
            write_header(send, &Answer { hashes, ..Answer::default() }, RESPONSE_BYTES_MAX).await?;
            for chunk_index in from..to.min(reader.pieces()) {
                let chunk = reader.piece(chunk_index).await.map_err(io::Error::other)?;
                // The timeout is long, because the peer may read as slowly as its own consumer does.
                send.write_unless_stalled(chunk, UPLOAD_TIME_MAX).await?;
            }
            send.finish()
        }
    }
}

async fn send_final_response(send: &mut SendStream, response: &Answer) -> io::Result<()> {
    write_header(send, response, RESPONSE_BYTES_MAX).await?;
    send.finish()
}

/// Returns the size limit of a container, or `None` if this node does not accept uploads for it.
async fn container_size_limit(driver: &StoreDriver, place: &Place) -> Option<u64> {
    let Place { workload, container, since } = place.clone();
    let limit = move |node: &Node| {
        let report = node.container(&workload, &container)?;
        report.bytes_max.filter(|_| report.since == Some(since) && node.holds_objects(&workload))
    };
    driver.query_node(limit).await?
}

/// Returns the request body that a peer sends, as a stream of chunks.
fn body_chunks(recv: RecvStream) -> Chunks {
    let next = |mut recv| async move {
        let chunk = frame::read_chunk(&mut recv).await.map_err(|e| e.to_string())?;
        Ok(chunk.map(|chunk| (chunk.into(), recv)))
    };
    stream::try_unfold(recv, next).boxed()
}
