//! Dispatches each incoming stream of a link to the handler for its kind.

use super::Shared;
use super::introduction;
use crate::counters::increment;
use crate::hello::close;
use crate::limit::{GOSSIP_BYTES_MAX, PUSH_DEADLINE, STREAM_KIND_DEADLINE};
use crate::link::Link;
use crate::stream::{INTRODUCTION_KIND, PUSH_KIND};
use crate::{IncomingStream, NetEvent, RecvStream, SendStream, StreamKind};
use futures::FutureExt;
use std::sync::Arc;
use tokio::time::timeout;
use tracing::debug;

pub(crate) async fn accept_streams(shared: Arc<Shared>, link: Arc<Link>) {
    while let Ok((send, mut recv)) = link.connection.accept_bi().await {
        // The kind byte nearly always arrives in the packet that opens the stream.
        match recv.read_chunk(1, true).now_or_never() {
            Some(read) => dispatch(&shared, &link, kind_byte(read), send, recv).await,
            None => {
                let (shared, link) = (Arc::clone(&shared), Arc::clone(&link));
                tokio::spawn(async move {
                    let read = timeout(STREAM_KIND_DEADLINE, recv.read_chunk(1, true)).await;
                    dispatch(&shared, &link, read.ok().and_then(kind_byte), send, recv).await;
                });
            }
        }
    }
}

fn kind_byte(read: Result<Option<quinn::Chunk>, quinn::ReadError>) -> Option<u8> {
    read.ok().flatten().and_then(|chunk| chunk.bytes.first().copied())
}

async fn dispatch(
    shared: &Arc<Shared>,
    link: &Arc<Link>,
    kind: Option<u8>,
    mut send: quinn::SendStream,
    mut recv: quinn::RecvStream,
) {
    if let Some(kind @ (INTRODUCTION_KIND | PUSH_KIND)) = kind
        && let Ok(permit) = Arc::clone(&link.internal_streams).try_acquire_owned()
    {
        let task = Arc::clone(shared);
        return shared.spawn(async move {
            if kind == PUSH_KIND {
                receive_push(&task, recv).await;
            } else if let Err(error) = introduction::serve(&task, send, recv).await {
                debug!(%error, "failed to serve a join request relayed by a member");
            }
            drop(permit);
        });
    }
    let Some(kind) = kind.and_then(StreamKind::from_byte) else {
        increment(&shared.counts.streams_refused);
        let _ = send.reset(close::PROTOCOL.into());
        let _ = recv.stop(close::PROTOCOL.into());
        return;
    };
    let (send, recv) = (SendStream::accepted(send), RecvStream::new(recv));
    if kind == StreamKind::Blob {
        let (shared, link) = (Arc::clone(shared), Arc::clone(link));
        tokio::spawn(async move { shared.blobs.serve(&link, &*shared.gate, send, recv).await });
        return;
    }
    let stream = IncomingStream { peer: link.peer, kind, send, recv };
    if let Some(IncomingStream { peer, kind, send, recv }) = shared.gate.take_stream(stream) {
        let _ = shared.events.send(NetEvent::Stream { peer, kind, send, recv }).await;
    }
}

/// Receives a gossip message pushed by a peer that has no libp2p connection to this node.
async fn receive_push(shared: &Shared, mut recv: quinn::RecvStream) {
    let bytes = timeout(PUSH_DEADLINE, recv.read_to_end(GOSSIP_BYTES_MAX)).await.ok().and_then(Result::ok);
    if bytes.is_none_or(|bytes| shared.events.try_send(NetEvent::Gossip { bytes: bytes.into() }).is_err()) {
        increment(&shared.counts.gossip_dropped);
    }
}
