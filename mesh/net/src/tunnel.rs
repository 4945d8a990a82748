//! The TCP fallback: datagrams sent as WebSocket messages over TLS, with both ends authenticated by their
//! node keys.
//!
//! A tunnel has a placeholder address and carries the same traffic as a UDP socket: QUIC packets and path
//! frames.

mod tcp;

pub(crate) use tcp::listen;
pub use tcp::{
    address_for_proxied_name, configured_proxy_url, name_for_proxy, remember_host_name, stands_for_name,
};

use crate::error::Failure;
use crate::limit::{HELLO_DEADLINE, TUNNEL_DATAGRAM_BYTES_MAX, TUNNEL_IDLE_TIMEOUT, TUNNEL_QUEUE_PACKETS};
use crate::socket::MultipathSocket;
use crate::tls::{self, TlsConfigs};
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

const WEBSOCKET_PATH: &str = "/orbweave/1";
/// Interval at which a tunnel checks that it is still in use and that its peer is linked.
const TUNNEL_IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of datagrams that are written to a tunnel before it is flushed.
const WRITE_BATCH_DATAGRAMS_MAX: usize = 32;

/// A permit for one incoming TCP tunnel from a peer that has not yet established a link. Dropping it releases
/// the permit.
pub(crate) type PendingTunnelPermit = Arc<IpAddr>;

/// A guard for a tunnel that this node opened. Dropping it closes the tunnel, unless [`Self::keep_open`] was
/// called.
pub(crate) struct TunnelCloseGuard {
    pub(crate) address: SocketAddr,
    socket: Option<Arc<MultipathSocket>>,
}

impl TunnelCloseGuard {
    /// Leaves the tunnel open for as long as it is used, and returns its address.
    pub(crate) fn keep_open(mut self) -> SocketAddr {
        self.socket = None;
        self.address
    }
}

impl Drop for TunnelCloseGuard {
    fn drop(&mut self) {
        if let Some(socket) = &self.socket {
            socket.tunnels.lock_open_tunnels().remove(&self.address);
        }
    }
}

/// Opens a tunnel to `address`. If `expected` is set, fails when a different node responds.
pub(crate) async fn open(
    socket: &Arc<MultipathSocket>,
    tls: &TlsConfigs,
    expected: Option<NodeId>,
    address: SocketAddr,
) -> Result<TunnelCloseGuard, Failure> {
    let stream = tcp::connect(address).await?;
    let handshake = async {
        let stream = tls.connect(expected, stream).await?;
        let peer = tls::stream_peer_id(stream.get_ref().1).ok_or(std::io::ErrorKind::InvalidData)?;
        let uri = format!("wss://{}{WEBSOCKET_PATH}", tls::server_name(&peer));
        let client =
            ClientBuilder::new().uri(&uri).map_err(std::io::Error::other)?.limits(websocket_limits());
        let (websocket, _) = client.connect_on(stream).await.map_err(std::io::Error::other)?;
        Ok::<_, std::io::Error>((peer, websocket))
    };
    let done = timeout(HELLO_DEADLINE, handshake).await.map_err(|_| Failure::Timeout)?;
    let (peer, websocket) = done.map_err(|error| {
        Failure::Other(format!(
            "connected over TCP, but the server did not respond as an Orbweave tunnel endpoint ({error})"
        ))
    })?;
    Ok(TunnelCloseGuard {
        address: spawn_tunnel(socket, peer, websocket, None),
        socket: Some(Arc::clone(socket)),
    })
}

pub(crate) fn websocket_limits() -> Limits {
    Limits::default().max_payload_len(Some(TUNNEL_DATAGRAM_BYTES_MAX))
}

pub(crate) fn spawn_tunnel<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    socket: &Arc<MultipathSocket>,
    peer: NodeId,
    websocket: WebSocketStream<S>,
    permit: Option<PendingTunnelPermit>,
) -> SocketAddr {
    let (queue, outgoing) = mpsc::channel(TUNNEL_QUEUE_PACKETS);
    let (address, socket) = (socket.tunnels.insert(peer, queue), Arc::clone(socket));
    tokio::spawn(async move {
        let ended = run_tunnel(&socket, (peer, address), websocket, outgoing, permit).await;
        debug!(peer = %peer.short(), ?ended, "a tunnel closed");
        socket.tunnels.lock_open_tunnels().remove(&address);
        socket.with_paths(|paths, now| paths.handle_tunnel_closed(now, peer, address));
    });
    address
}

async fn run_tunnel<S: AsyncRead + AsyncWrite + Unpin>(
    socket: &MultipathSocket,
    (peer, address): (NodeId, SocketAddr),
    websocket: WebSocketStream<S>,
    mut outgoing: mpsc::Receiver<Bytes>,
    mut permit: Option<PendingTunnelPermit>,
) -> Result<(), tokio_websockets::Error> {
    let (mut sink, mut stream) = websocket.split();
    let is_used = AtomicBool::new(false);
    let write = async {
        let mut batch = Vec::new();
        while outgoing.recv_many(&mut batch, WRITE_BATCH_DATAGRAMS_MAX).await > 0 {
            is_used.store(true, Ordering::Relaxed);
            for datagram in batch.drain(..) {
                sink.feed(Message::binary(datagram)).await?;
            }
            sink.flush().await?;
        }
        Ok(())
    };
    let read = async {
        // Any non-binary message ends the tunnel, because responses to pings could queue up without limit.
        while let Some(message) = stream.next().await.transpose()?.filter(Message::is_binary) {
            is_used.store(true, Ordering::Relaxed);
            socket.receive_tunnelled(address, &message.into_payload().into());
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    };
    let expire = async {
        let (mut last_used, mut last_linked) = (Instant::now(), Instant::now());
        while last_used.min(last_linked).elapsed() < TUNNEL_IDLE_TIMEOUT
            && socket.tunnels.lock_open_tunnels().contains_key(&address)
        {
            tokio::time::sleep(TUNNEL_IDLE_CHECK_INTERVAL).await;
            if is_used.swap(false, Ordering::Relaxed) {
                last_used = Instant::now();
            }
            if socket.tunnels.is_pinned(&address)
                || socket.with_paths(|paths, now| paths.path_of(now, peer).is_some())
            {
                last_linked = Instant::now();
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
