//! Letters between nodes: each has a stream of its own, so that it arrives whole or not at all
//! and waits for no other.

use super::shares::Shares;
use crate::inbox::{Inbox, Message};
use orbweave_core::Input;
use orbweave_model::{NodeId, limit};
use orbweave_net::{Net, RecvStream, StreamKind};
use std::time::Duration;
use tokio::sync::Semaphore;

/// A letter that did not arrive by then is given up: its sender's node asks again.
const PATIENCE: Duration = Duration::from_secs(30);
/// What the letters that are being sent may take, in KiB; more are not sent at all. A few bytes of
/// a peer may ask for an answer of a mebibyte, and that peer may be slow to take it.
const SENT_KIB_MAX: usize = 256 * 1024;
/// What a short one counts as: so no more than 4,096 are on their way.
const LETTER_KIB_MIN: usize = 64;
/// The part of it that letters to one peer may take: one that takes none keeps them for long.
const SENT_TO_ONE_KIB_MAX: usize = SENT_KIB_MAX / 4;
/// Letters of one peer that are being read: each may take [`limit::LETTER_BYTES_MAX`]. Others
/// of that peer wait.
const READ_MAX: usize = 8;

static SENDERS: Semaphore = Semaphore::const_new(SENT_KIB_MAX);
static SENT: Shares = Shares::new(SENT_TO_ONE_KIB_MAX);
static READ: Shares = Shares::new(READ_MAX);

/// Sends a letter; it may be lost.
pub fn send(net: &Net, to: NodeId, bytes: Vec<u8>) {
    let kib = bytes.len().div_ceil(1024).max(LETTER_KIB_MIN) as u32;
    let Ok(share) = SENT.of(to).try_acquire_many_owned(kib) else { return };
    let Ok(place) = SENDERS.try_acquire_many(kib) else { return };
    let net = net.clone();
    tokio::spawn(async move {
        let _places = (share, place);
        let sent = async {
            let (mut send, _) = net.open(to, StreamKind::Letter).await.map_err(std::io::Error::other)?;
            send.write_all(&bytes).await?;
            send.finish()?;
            send.stopped().await.map(drop)
        };
        if let Ok(Err(error)) = tokio::time::timeout(PATIENCE, sent).await {
            tracing::debug!(to = %to.short(), %error, "a letter was lost");
        }
    });
}

/// Reads a peer's letter, and hands it to the node.
pub async fn receive(inbox: Inbox, from: NodeId, mut recv: RecvStream) {
    let Ok(_place) = READ.of(from).acquire_owned().await else { return };
    if let Ok(Ok(bytes)) = tokio::time::timeout(PATIENCE, recv.read_to_end(limit::LETTER_BYTES_MAX)).await {
        let _ = inbox.send(Message::Input(Input::Letter { from, bytes })).await;
    }
}
