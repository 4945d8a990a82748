//! Reconciliation streams. Each stream carries length-prefixed frames and has its own task.

use crate::inbox::{Inbox, Message};
use orbweave_core::interface::Input;
use orbweave_core::io::SyncId;
use orbweave_model::{NodeId, limit};
use orbweave_net::{Net, RecvStream, SendStream, StreamKind};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// Maximum number of frames queued for sending on one stream.
const SEND_QUEUE_CAPACITY: usize = 256;
/// Time without progress after which a reconciliation stream is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The open reconciliation streams, by session ID.
pub struct ReconciliationStreams {
    net: Net,
    inbox: Inbox,
    sender_by_session: BTreeMap<SyncId, mpsc::Sender<Vec<u8>>>,
    accepted_stream_count: u64,
    /// The number of the last session that this node started. The numbers increase.
    last_opened_number: u64,
}

impl ReconciliationStreams {
    /// Creates an empty set of streams.
    pub fn new(net: Net, inbox: Inbox) -> Self {
        Self {
            net,
            inbox,
            sender_by_session: BTreeMap::new(),
            accepted_stream_count: 0,
            last_opened_number: 0,
        }
    }

    /// Sends a frame on a reconciliation session. The first frame of a locally initiated session opens the
    /// session's stream.
    pub fn send(&mut self, id: SyncId, bytes: Vec<u8>) {
        self.sender_by_session.retain(|_, queue| !queue.is_closed());
        if id.ours && id.number > self.last_opened_number {
            self.last_opened_number = id.number;
        } else if !self.sender_by_session.contains_key(&id) {
            // The session's stream has already closed.
            return;
        }
        let queue = self.sender_by_session.entry(id).or_insert_with(|| {
            let (queue, frames) = mpsc::channel(SEND_QUEUE_CAPACITY);
            let (net, inbox) = (self.net.clone(), self.inbox.clone());
            tokio::spawn(async move {
                match net.open(id.peer, StreamKind::Sync).await {
                    Ok((send, recv)) => transfer_frames(id, send, recv, frames, &inbox).await,
                    Err(_) => drop(inbox.send(Message::Input(Input::SyncClosed { id })).await),
                }
            });
            queue
        });
        // A full queue means that the peer is not reading, so close the stream.
        if queue.try_send(bytes).is_err() {
            self.sender_by_session.remove(&id);
        }
    }

    /// Closes a stream after its queued frames have been sent.
    pub fn close(&mut self, id: SyncId) {
        self.sender_by_session.remove(&id);
    }

    /// Starts serving a stream that a peer opened.
    pub fn accept(&mut self, peer: NodeId, send: SendStream, recv: RecvStream) {
        self.accepted_stream_count += 1;
        let id = SyncId { peer, ours: false, number: self.accepted_stream_count };
        let (queue, frames) = mpsc::channel(SEND_QUEUE_CAPACITY);
        self.sender_by_session.insert(id, queue);
        let inbox = self.inbox.clone();
        tokio::spawn(async move { transfer_frames(id, send, recv, frames, &inbox).await });
    }
}

/// Transfers frames in both directions until the peer ends the session, or the stream is idle for too long.
async fn transfer_frames(
    id: SyncId,
    mut send: SendStream,
    mut recv: RecvStream,
    mut frames: mpsc::Receiver<Vec<u8>>,
    inbox: &Inbox,
) {
    let (progress, sent_bytes) = (send.progress(), AtomicUsize::new(0));
    let timed_out = CancellationToken::new();
    let outgoing = async {
        // The node may have no session to close. After a timeout, only the queued frames are sent.
        while let Some(frame) = tokio::select! {
            biased;
            frame = frames.recv() => frame,
            () = timed_out.cancelled() => None,
        } {
            let length = (frame.len() as u32).to_be_bytes();
            sent_bytes.fetch_add(frame.len(), Ordering::Relaxed);
            send.write_unless_stalled([&length[..], &frame].concat().into(), IDLE_TIMEOUT).await?;
        }
        send.finish()
    };
    let incoming = async {
        loop {
            let mut length = [0; 4];
            let read = {
                let mut read = std::pin::pin!(recv.read_exact(&mut length));
                match progress.step(IDLE_TIMEOUT, &mut read).await {
                    // The peer may still be receiving the frames to which it will respond.
                    Err(_) => {
                        progress.while_sending(IDLE_TIMEOUT, sent_bytes.load(Ordering::Relaxed), read).await
                    }
                    read => read,
                }
            };
            let Ok(read) = read else {
                timed_out.cancel();
                return Ok(());
            };
            // The peer ends the stream with its session. That ends both directions.
            read?;
            let length = u32::from_be_bytes(length) as usize;
            if length > limit::SYNC_FRAME_BYTES_MAX {
                return Err(std::io::Error::other("a reconciliation frame exceeds the size limit"));
            }
            if length >= Input::LARGE_SYNC_FRAME_BYTES_MIN {
                let _ = inbox.send(Message::Input(Input::SyncFrameStarted { id, length })).await;
            }
            let frame = read_frame(&mut recv, length).await?;
            if inbox.send(Message::Input(Input::Sync { id, bytes: frame })).await.is_err() {
                return Ok(());
            }
        }
    };
    let _ = tokio::try_join!(outgoing, incoming);
    drop((send, recv, frames));
    let _ = inbox.send(Message::Input(Input::SyncClosed { id })).await;
}

/// Reads a frame of `length` bytes. Allocates memory as the bytes arrive, because the peer's declared length
/// is not trusted.
async fn read_frame(recv: &mut RecvStream, length: usize) -> std::io::Result<Vec<u8>> {
    let (mut frame, progress) = (Vec::new(), recv.progress().clone());
    while frame.len() < length {
        let chunk = progress.step(IDLE_TIMEOUT, recv.read_chunk(length - frame.len())).await??;
        let Some(chunk) = chunk else { return Err(std::io::ErrorKind::UnexpectedEof.into()) };
        frame.extend_from_slice(&chunk);
    }
    Ok(frame)
}
