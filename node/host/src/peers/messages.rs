//! Messages between nodes. Each message has its own stream, so that it arrives completely or not at all, and
//! is not delayed by other messages.

use super::peer_limits::PeerSemaphores;
use crate::inbox::{Inbox, Message};
use orbweave_core::interface::{Direction, Input};
use orbweave_core::message::Datagram;
use orbweave_model::{NodeId, limit};
use orbweave_net::traversal::Purpose;
use orbweave_net::{Net, RecvStream, StreamKind};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Semaphore;

/// Time without progress after which the transfer of a message between nodes is aborted. The sending node then
/// retries its request.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum total size of outgoing messages in flight, in KiB. Further messages are dropped. Without a limit,
/// a peer could exhaust memory by sending small requests and reading the large responses (up to 1 MiB)
/// slowly.
const IN_FLIGHT_KIB_MAX: usize = 256 * 1024;
/// Minimum size, in KiB, that is charged for each outgoing message in flight. It limits the number of such
/// messages to 4,096.
const CHARGED_KIB_PER_MESSAGE_MIN: usize = 64;
/// Maximum total size of the messages in flight to one peer, in KiB. The limit keeps a peer that does not
/// read its messages from using up the capacity for all peers.
const IN_FLIGHT_PER_PEER_KIB_MAX: usize = IN_FLIGHT_KIB_MAX / 4;
/// Maximum number of messages from one peer that are read concurrently, each of up to
/// [`limit::LETTER_BYTES_MAX`]. The peer's other messages wait.
const CONCURRENT_READS_PER_PEER_MAX: usize = 8;

static SLOW_TRANSFER_COUNT: AtomicU64 = AtomicU64::new(0);
static SEND_PERMITS: Semaphore = Semaphore::const_new(IN_FLIGHT_KIB_MAX);
static PEER_SEND_PERMITS: PeerSemaphores = PeerSemaphores::new(IN_FLIGHT_PER_PEER_KIB_MAX);
static PEER_READ_PERMITS: PeerSemaphores = PeerSemaphores::new(CONCURRENT_READS_PER_PEER_MAX);

/// Sends a message to a peer, without a delivery guarantee.
pub fn send(net: &Net, inbox: &Inbox, to: NodeId, bytes: Vec<u8>) {
    let kib = bytes.len().div_ceil(1024).max(CHARGED_KIB_PER_MESSAGE_MIN) as u32;
    let Ok(peer_permit) = PEER_SEND_PERMITS.for_peer(to).try_acquire_many_owned(kib) else { return };
    let Ok(permit) = SEND_PERMITS.try_acquire_many(kib) else { return };
    let (net, inbox) = (net.clone(), inbox.clone());
    tokio::spawn(async move {
        let _permits = (peer_permit, permit);
        let sent = async {
            let opened = tokio::time::timeout(STALL_TIMEOUT, net.open(to, StreamKind::Letter)).await?;
            let (mut send, _) = opened.map_err(std::io::Error::other)?;
            let length = bytes.len();
            send.set_purpose(purpose_of(&bytes, Purpose::Records));
            send.write_unless_stalled(bytes.into(), STALL_TIMEOUT).await?;
            send.finish()?;
            let received = send.progress().while_sending(STALL_TIMEOUT, length, send.stopped()).await;
            // A reset frees the stream's buffer, which the permits no longer cover.
            received.inspect_err(|_| send.reset(0))?
        };
        if let Err(error) = report_if_slow(&inbox, to, Direction::Outgoing, sent).await {
            tracing::debug!(to = %to.short(), %error, "failed to send a message");
        }
    });
}

/// Reads a message from a peer, and passes it to the node.
pub async fn receive(inbox: Inbox, from: NodeId, mut recv: RecvStream) {
    let read = async {
        let permit = PEER_READ_PERMITS.for_peer(from).acquire_owned().await.ok()?;
        Some((permit, recv.unless_stalled(STALL_TIMEOUT).read_all(limit::LETTER_BYTES_MAX).await.ok()?))
    };
    if let Some((_permit, bytes)) = report_if_slow(&inbox, from, Direction::Incoming, read).await {
        recv.count_as(purpose_of(&bytes, Purpose::Records), bytes.len());
        let _ = inbox.send(Message::Input(Input::Message { from, bytes })).await;
    }
}

/// Runs the transfer of a message, and notifies the node if it is slow.
async fn report_if_slow<T>(
    inbox: &Inbox,
    peer: NodeId,
    direction: Direction,
    transfer: impl Future<Output = T>,
) -> T {
    let mut transfer = pin!(transfer);
    if let Ok(output) = tokio::time::timeout(Input::SLOW_TRANSFER_TIME, &mut transfer).await {
        return output;
    }
    let id = SLOW_TRANSFER_COUNT.fetch_add(1, Relaxed);
    let report =
        |has_ended| inbox.send(Message::Input(Input::SlowTransfer { peer, direction, id, has_ended }));
    let (_, output) = tokio::join!(report(false), transfer);
    let _ = report(true).await;
    output
}

/// Counts a datagram from or to a peer under its purpose.
pub fn count_datagram(net: &Net, peer: NodeId, bytes: &[u8]) {
    let purpose = match Datagram::decode(bytes) {
        Ok(Datagram::PeerMessage(message)) => purpose_of(message, Purpose::Overhead),
        Ok(Datagram::Record(_) | Datagram::Rumour(_) | Datagram::Ask(_)) => Purpose::Records,
        Ok(Datagram::LeaseRequest(_) | Datagram::LeaseAnswer(_)) => Purpose::Stores,
        _ => return,
    };
    net.count_datagram_as(peer, purpose, bytes.len());
}

/// Classifies a message by the number of its variant of `PeerMessage`, without decoding the rest. A message about
/// an uplink has the purpose `of_uplink`.
fn purpose_of(bytes: &[u8], of_uplink: Purpose) -> Purpose {
    let mut decoder = minicbor::Decoder::new(bytes);
    match decoder.array().and_then(|_| decoder.u32()) {
        Ok(2 | 27 | 28) => Purpose::Messages,
        Ok(1 | 3 | 16 | 20..=22 | 25) => Purpose::Stores,
        Ok(17 | 38) => Purpose::Records,
        Ok(29) => of_uplink,
        Ok(18 | 19) => Purpose::Overhead,
        _ => Purpose::Admin,
    }
}
