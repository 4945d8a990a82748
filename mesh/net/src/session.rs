//! Sessions of users: one authenticated byte stream between a command line that is not a member and a node.
//!
//! A session starts like a join, over UDP or a tunnel, and continues on the stream of the hello exchange. If it is
//! for another node, members relay that stream over their links, and TLS runs inside it from end to end.

use crate::error::Failure;
use crate::hello::{self, SessionRequest, close};
use crate::join::{FailedJoinAttempt, has_route};
use crate::limit::{DIAL_STAGGER, HELLO_DEADLINE, LINK_WINDOW_BYTES, TUNNEL_DIAL_DELAY};
use crate::socket::MultipathSocket;
use crate::tls::{self, TlsConfigs};
use crate::tunnel::{self, TunnelCloseGuard};
use crate::{NetError, REFUSED_BY_PEER, endpoint};
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use orbweave_model::{NodeId, PublicKey};
use orbweave_trust::SecretKey;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{sleep, timeout};

/// Time for the closing packet to leave before the process exits.
const CLOSE_GRACE: Duration = Duration::from_millis(10);

/// A byte stream in both directions.
pub trait Duplex: AsyncRead + AsyncWrite + Unpin + Send {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send> Duplex for S {}

/// The node's side of sessions.
pub trait SessionHandler: Send + Sync {
    /// Admits a user, or returns the reason to show to the user.
    fn admit(&self, user: PublicKey) -> BoxFuture<'_, Result<Admission, String>>;
    /// Serves an admitted user.
    fn serve(&self, user: PublicKey, stream: Box<dyn Duplex>) -> BoxFuture<'_, ()>;
    /// Returns the peer through which to reach a node that this one has no link to.
    fn next_hop(&self, target: NodeId) -> BoxFuture<'_, Option<NodeId>>;
}

/// The admission of a user.
pub struct Admission {
    /// The proof that this node is a member.
    pub credentials: Vec<u8>,
    /// Completes when the session must end.
    pub ended: BoxFuture<'static, ()>,
}

/// Checks the credentials that a node presents.
pub type VerifyNode<'a> = &'a (dyn Fn(NodeId, &[u8]) -> Result<(), String> + Sync);

/// The reason why no session was opened.
#[derive(Debug)]
pub enum SessionError {
    /// A node refused, for this reason.
    Refused(String),
    /// No member of the mesh responded.
    Unreachable(Vec<FailedJoinAttempt>),
}

/// The user's side of sessions.
pub struct Dialler {
    tls: TlsConfigs,
    socket: Arc<MultipathSocket>,
    endpoint: quinn::Endpoint,
}

impl Dialler {
    /// Opens a socket for a user's key.
    pub fn new(key: &SecretKey) -> Result<Self, NetError> {
        tls::install_crypto_provider();
        let tls = TlsConfigs::new(key)?;
        let (endpoint, socket) = endpoint::create_client_endpoint(key, &tls)?;
        Ok(Self { tls, socket, endpoint })
    }

    /// Opens a session with `target`, or with any node, through the first address that admits the user.
    pub async fn connect(
        &self,
        addresses: &[SocketAddr],
        target: Option<NodeId>,
        verify: VerifyNode<'_>,
    ) -> Result<Box<dyn Duplex>, SessionError> {
        let mut attempts = FuturesUnordered::new();
        for (index, &address) in (0..).zip(addresses) {
            attempts.push(async move {
                sleep(DIAL_STAGGER * index).await;
                self.try_address(address, target, verify).await
            });
        }
        let (mut failed, mut refusal) = (Vec::new(), None);
        // Another node may already know of a new grant, so a refusal does not end the search.
        while let Some(outcome) = attempts.next().await {
            match outcome {
                Ok(stream) => return Ok(stream),
                Err(SessionError::Refused(reason)) => drop(refusal.get_or_insert(reason)),
                Err(SessionError::Unreachable(attempt)) => failed.extend(attempt),
            }
        }
        Err(refusal.map_or(SessionError::Unreachable(failed), SessionError::Refused))
    }

    /// Closes all sessions, so that nodes need not wait for a timeout.
    pub async fn close(&self) {
        self.endpoint.close(close::SHUTTING_DOWN.into(), b"");
        let _ = timeout(CLOSE_GRACE, self.endpoint.wait_idle()).await;
    }

    async fn try_address(
        &self,
        address: SocketAddr,
        target: Option<NodeId>,
        verify: VerifyNode<'_>,
    ) -> Result<Box<dyn Duplex>, SessionError> {
        let unreachable = |udp_failure, tcp_failure| {
            SessionError::Unreachable(vec![FailedJoinAttempt { address, udp_failure, tcp_failure }])
        };
        let (connection, tunnel) = self.dial(address).await.map_err(|(udp, tcp)| unreachable(udp, tcp))?;
        let opened = timeout(4 * HELLO_DEADLINE, self.open(&connection, target, verify)).await;
        let stream = match opened.unwrap_or_else(|_| Err(NetError::Hello("the node did not respond".into())))
        {
            Ok(stream) => stream,
            Err(NetError::Refused(reason)) => {
                return Err(SessionError::Refused(reason.trim_start_matches(REFUSED_BY_PEER).to_owned()));
            }
            Err(error) => {
                return Err(unreachable(
                    Failure::Other(error.to_string()),
                    Failure::Other(error.to_string()),
                ));
            }
        };
        connection.set_receive_window(LINK_WINDOW_BYTES.into());
        if let Some(tunnel) = tunnel {
            let pin = self.socket.tunnels.pin(tunnel.address);
            tokio::spawn(async move {
                connection.closed().await;
                sleep(CLOSE_GRACE).await;
                drop((tunnel, pin));
            });
        }
        Ok(stream)
    }

    async fn dial(
        &self,
        address: SocketAddr,
    ) -> Result<(quinn::Connection, Option<TunnelCloseGuard>), (Failure, Failure)> {
        let name = tls::server_name_or_any(None);
        let over_udp = async {
            has_route(address).then_some(()).ok_or(Failure::NoRoute)?;
            Ok((endpoint::connect_to_address(&self.endpoint, address, &name).await?, None))
        };
        let over_tcp = async {
            sleep(TUNNEL_DIAL_DELAY).await;
            let tunnel = tunnel::open(&self.socket, &self.tls, None, address).await?;
            Ok((endpoint::connect_to_address(&self.endpoint, tunnel.address, &name).await?, Some(tunnel)))
        };
        let (mut udp, mut tcp) = (Failure::Timeout, Failure::Timeout);
        tokio::select! {
            Ok(dialled) = async { over_udp.await.map_err(|failure| udp = failure) } => Ok(dialled),
            Ok(dialled) = async { over_tcp.await.map_err(|failure| tcp = failure) } => Ok(dialled),
            else => Err((udp, tcp)),
        }
    }

    async fn open(
        &self,
        connection: &quinn::Connection,
        target: Option<NodeId>,
        verify: VerifyNode<'_>,
    ) -> Result<Box<dyn Duplex>, NetError> {
        let node = tls::connection_peer_id(connection)
            .ok_or_else(|| NetError::Hello("the node has no key".into()))?;
        let (mut stream, ..) = hello::await_greeting(connection).await?;
        let relay_to = target.filter(|target| *target != node);
        let credentials =
            hello::request_session(connection, &mut stream, SessionRequest { relay_to }).await?;
        verify(node, &credentials).map_err(NetError::Hello)?;
        let Some(target) = relay_to else { return Ok(Box::new(stream)) };
        let mut stream = self.tls.connect(Some(target), stream).await.map_err(|_| {
            NetError::Hello(format!("cannot reach {}: it is down or runs an earlier version", target.short()))
        })?;
        verify(target, &hello::read_session_reply(&mut stream).await?).map_err(NetError::Hello)?;
        Ok(Box::new(stream))
    }
}
