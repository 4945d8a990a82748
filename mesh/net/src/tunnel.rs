//! The TCP fallback: datagrams as WebSocket messages over TLS, with both ends pinned by node key.
//!
//! A tunnel has a stand-in address and carries whatever a UDP socket would: QUIC packets and frames.

mod tcp;

pub(crate) use tcp::listen;
pub use tcp::proxy;

use crate::error::Failure;
use crate::limit::{HELLO_DEADLINE, TUNNEL_DATAGRAM_BYTES_MAX, TUNNEL_IDLE_TIMEOUT, TUNNEL_QUEUE_PACKETS};
use crate::socket::Socket;
use crate::tls::{self, Tls};
use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use orbweave_model::NodeId;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_websockets::{ClientBuilder, Limits, Message, WebSocketStream};
use tracing::debug;

const PATH: &str = "/orbweave/1";
/// How often a tunnel checks that it is still used, by a linked peer.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Datagrams written before a flush.
const BATCH: usize = 32;

/// The place of one stranger's tunnel; dropping it frees the place.
pub(crate) type Permit = Arc<IpAddr>;

/// A tunnel that this node opened. Dropping it closes it, unless it is kept.
pub(crate) struct Opened {
    pub(crate) address: SocketAddr,
    socket: Option<Arc<Socket>>,
}

impl Opened {
    /// Leaves the tunnel open for as long as it is used.
    pub(crate) fn keep(mut self) -> SocketAddr {
        self.socket = None;
        self.address
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        if let Some(socket) = &self.socket {
            socket.tunnels.open().remove(&self.address);
        }
    }
}

/// Opens a tunnel to `address`. With `expected`, any other node there is an error.
pub(crate) async fn open(
    socket: &Arc<Socket>,
    tls: &Tls,
    expected: Option<NodeId>,
    address: SocketAddr,
) -> Result<Opened, Failure> {
    let stream = tcp::connect(address).await?;
    let handshake = async {
        let stream = tls.connect(expected, stream).await?;
        let peer = tls::peer_of_stream(stream.get_ref().1).ok_or(std::io::ErrorKind::InvalidData)?;
        let uri = format!("wss://{}{PATH}", tls::server_name(&peer));
        let client = ClientBuilder::new().uri(&uri).map_err(std::io::Error::other)?.limits(limits());
        let (websocket, _) = client.connect_on(stream).await.map_err(std::io::Error::other)?;
        Ok::<_, std::io::Error>((peer, websocket))
    };
    let done = timeout(HELLO_DEADLINE, handshake).await.map_err(|_| Failure::Timeout)?;
    let (peer, websocket) = done.map_err(|error| {
        Failure::Other(format!("connected, but no Orbweave TCP fallback responds there ({error})"))
    })?;
    Ok(Opened { address: start(socket, peer, websocket, None), socket: Some(Arc::clone(socket)) })
}

pub(crate) fn limits() -> Limits {
    Limits::default().max_payload_len(Some(TUNNEL_DATAGRAM_BYTES_MAX))
}

pub(crate) fn start<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    socket: &Arc<Socket>,
    peer: NodeId,
    websocket: WebSocketStream<S>,
    permit: Option<Permit>,
) -> SocketAddr {
    let (queue, outgoing) = mpsc::channel(TUNNEL_QUEUE_PACKETS);
    let (address, socket) = (socket.tunnels.insert(peer, queue), Arc::clone(socket));
    tokio::spawn(async move {
        let ended = carry(&socket, (peer, address), websocket, outgoing, permit).await;
        debug!(peer = %peer.short(), ?ended, "a tunnel closed");
        socket.tunnels.open().remove(&address);
        socket.with_paths(|paths, now| paths.handle_tunnel_closed(now, peer, address));
    });
    address
}

async fn carry<S: AsyncRead + AsyncWrite + Unpin>(
    socket: &Socket,
    (peer, address): (NodeId, SocketAddr),
    websocket: WebSocketStream<S>,
    mut outgoing: mpsc::Receiver<Bytes>,
    mut permit: Option<Permit>,
) -> Result<(), tokio_websockets::Error> {
    let (mut sink, mut stream) = websocket.split();
    let is_used = AtomicBool::new(false);
    let write = async {
        let mut batch = Vec::new();
        while outgoing.recv_many(&mut batch, BATCH).await > 0 {
            is_used.store(true, Ordering::Relaxed);
            for datagram in batch.drain(..) {
                sink.feed(Message::binary(datagram)).await?;
            }
            sink.flush().await?;
        }
        Ok(())
    };
    let read = async {
        // Anything else ends the tunnel: responses to pings would queue up without a limit.
        while let Some(message) = stream.next().await.transpose()?.filter(Message::is_binary) {
            is_used.store(true, Ordering::Relaxed);
            socket.receive_tunnelled(address, &message.into_payload().into());
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    };
    let expire = async {
        let (mut used, mut linked) = (Instant::now(), Instant::now());
        while used.min(linked).elapsed() < TUNNEL_IDLE_TIMEOUT && socket.tunnels.open().contains_key(&address)
        {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if is_used.swap(false, Ordering::Relaxed) {
                used = Instant::now();
            }
            if socket.with_paths(|paths, now| paths.path_of(now, peer).is_some()) {
                linked = Instant::now();
                drop(permit.take());
            }
        }
        Ok(())
    };
    tokio::select! {
        ended = write => ended,
        ended = read => ended,
        ended = expire => ended,
    }
}
