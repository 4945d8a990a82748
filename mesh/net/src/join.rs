//! A stranger asks the issuer of its ticket for a certificate: over UDP or a tunnel, directly or
//! through a member (`net/introduction.rs`).

use crate::error::Failure;
use crate::hello::{self, Introduction, close};
use crate::limit::{DIAL_STAGGER, HELLO_DEADLINE, SHUTDOWN_GRACE, TUNNEL_DIAL_DELAY};
use crate::socket::Socket;
use crate::tls::{self, Tls};
use crate::tunnel::{self, Opened};
use crate::{NetError, PeerAddress, REFUSED_BY_PEER, endpoint};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use orbweave_model::limit::ADDRESSES_MAX;
use orbweave_model::{Hash, NodeId};
use orbweave_trust::SecretKey;
use quinn::Connection;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{sleep, timeout};

/// A ticket's addresses, and as many given by hand.
const ATTEMPTS_MAX: usize = 2 * ADDRESSES_MAX;

/// The issuer's response to a join request.
#[derive(Debug)]
pub struct Joined {
    /// What [`crate::Gate::join`] returned.
    pub response: Vec<u8>,
    /// The member through which the issuer was reached, if any.
    pub relay: Option<PeerAddress>,
}

/// Why a join failed.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The request was not sent, so the ticket is unused.
    #[error("the issuer was not reached at any of {} addresses", .0.len())]
    Unreachable(Vec<Attempt>),
    /// The issuer refused, or the exchange with it failed.
    #[error(transparent)]
    Failed(#[from] NetError),
}

/// The outcome at one address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attempt {
    /// The address.
    pub address: SocketAddr,
    /// Why QUIC over UDP failed.
    pub udp: Failure,
    /// Why the TCP fallback failed.
    pub tcp: Failure,
}

/// Dials the issuer, checks by `mesh_check` that its hello belongs to the mesh of the ticket,
/// and only then shows the request. Returns what [`crate::Gate::join`] answered.
pub async fn join(
    secret: &SecretKey,
    issuer: NodeId,
    addresses: &[SocketAddr],
    mesh_check: impl FnOnce(&[u8]) -> Result<(), String>,
    request: Vec<u8>,
) -> Result<Vec<u8>, NetError> {
    match Joiner::new(secret, issuer, None)?.run(addresses, mesh_check, request).await {
        Ok(joined) => Ok(joined.response),
        Err(JoinError::Failed(error)) => Err(error),
        Err(JoinError::Unreachable(attempts)) => {
            let describe =
                |Attempt { address, udp, tcp }: &Attempt| format!("{address}: UDP {udp}, TCP {tcp}");
            let why = attempts.last().map_or_else(|| "the ticket names no address".to_owned(), describe);
            Err(NetError::Unreachable { peer: issuer, tried: attempts.len(), why })
        }
    }
}

/// Like [`crate::join`], but any member at one of the addresses may connect the joiner to the issuer.
pub async fn join_with_ticket(
    secret: &SecretKey,
    issuer: NodeId,
    addresses: &[SocketAddr],
    token_hash: Hash,
    mesh_check: impl Fn(&[u8]) -> Result<(), String> + Sync,
    request: Vec<u8>,
) -> Result<Joined, JoinError> {
    Joiner::new(secret, issuer, Some((token_hash, &mesh_check)))?.run(addresses, &mesh_check, request).await
}

type MeshCheck<'a> = &'a (dyn Fn(&[u8]) -> Result<(), String> + Sync);

struct Joiner<'a> {
    issuer: NodeId,
    /// The hash of the token, and the check that a member must pass to see it.
    ticket: Option<(Hash, MeshCheck<'a>)>,
    tls: Tls,
    socket: Arc<Socket>,
    endpoint: quinn::Endpoint,
}

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// An authenticated stream to the issuer, which has sent its hello.
struct Channel {
    connection: Connection,
    stream: Box<dyn Stream>,
    hello: Vec<u8>,
    relay: Option<PeerAddress>,
    _tunnel: Option<Opened>,
}

impl<'a> Joiner<'a> {
    fn new(
        secret: &SecretKey,
        issuer: NodeId,
        ticket: Option<(Hash, MeshCheck<'a>)>,
    ) -> Result<Self, NetError> {
        tls::install_crypto_provider();
        let tls = Tls::new(secret)?;
        let (endpoint, socket) = endpoint::client(secret, &tls)?;
        Ok(Self { issuer, ticket, tls, socket, endpoint })
    }

    async fn run(
        self,
        addresses: &[SocketAddr],
        mesh_check: impl FnOnce(&[u8]) -> Result<(), String>,
        request: Vec<u8>,
    ) -> Result<Joined, JoinError> {
        let mut channel = self.first_channel(addresses).await.map_err(JoinError::Unreachable)?;
        let response = match mesh_check(&channel.hello) {
            Ok(()) => hello::request_join(&channel.connection, &mut channel.stream, request).await,
            Err(reason) => Err(hello::refuse(&channel.connection, &reason)),
        };
        // The close frame tells the issuer that the response arrived.
        self.endpoint.close(close::JOINED.into(), b"joined");
        let _ = timeout(SHUTDOWN_GRACE, self.endpoint.wait_idle()).await;
        Ok(Joined { response: response?, relay: channel.relay })
    }

    async fn first_channel(&self, addresses: &[SocketAddr]) -> Result<Channel, Vec<Attempt>> {
        let attempt = |(index, address): (u32, SocketAddr)| async move {
            sleep(DIAL_STAGGER * index).await;
            self.try_address(address).await.map_err(|attempt| (index, attempt))
        };
        let addresses = (0..).zip(addresses.iter().copied()).take(ATTEMPTS_MAX);
        let (mut attempts, mut failed): (FuturesUnordered<_>, _) =
            (addresses.map(attempt).collect(), Vec::new());
        while let Some(outcome) = attempts.next().await {
            match outcome {
                Ok(channel) => return Ok(channel),
                Err(attempt) => failed.push(attempt),
            }
        }
        failed.sort_by_key(|(index, _)| *index);
        Err(failed.into_iter().map(|(_, attempt)| attempt).collect())
    }

    async fn try_address(&self, address: SocketAddr) -> Result<Channel, Attempt> {
        let over_udp = async {
            if !has_route(address) {
                return Err(Failure::NoRoute);
            }
            self.open_channel(address, None).await
        };
        let over_tcp = async {
            sleep(TUNNEL_DIAL_DELAY).await;
            let tunnel = tunnel::open(&self.socket, &self.tls, self.expected(), address).await?;
            self.open_channel(address, Some(tunnel)).await
        };
        let (mut udp, mut tcp) = (Failure::Timeout, Failure::Timeout);
        tokio::select! {
            Ok(channel) = async { over_udp.await.map_err(|failure| udp = failure) } => Ok(channel),
            Ok(channel) = async { over_tcp.await.map_err(|failure| tcp = failure) } => Ok(channel),
            else => Err(Attempt { address, udp, tcp }),
        }
    }

    /// Without a ticket only the issuer is of use.
    fn expected(&self) -> Option<NodeId> {
        self.ticket.is_none().then_some(self.issuer)
    }

    async fn open_channel(&self, address: SocketAddr, tunnel: Option<Opened>) -> Result<Channel, Failure> {
        let remote = tunnel.as_ref().map_or(address, |tunnel| tunnel.address);
        let connection =
            endpoint::connect_one(&self.endpoint, remote, &tls::name_of(self.expected())).await?;
        let node = tls::peer_of(&connection).ok_or_else(|| Failure::Other("it showed no key".to_owned()))?;
        let greeted = hello::await_greeting(&connection).await;
        let (mut stream, hello, can_introduce) =
            greeted.map_err(|error| Failure::Other(error.to_string()))?;
        let Some((token_hash, mesh_check)) = self.ticket.filter(|_| node != self.issuer) else {
            return Ok(Channel { connection, stream: Box::new(stream), hello, relay: None, _tunnel: tunnel });
        };
        mesh_check(&hello).map_err(Failure::OtherNode)?;
        if !can_introduce {
            return Err(Failure::OtherNode(
                "it cannot relay: it is of an older version, or a satellite".to_owned(),
            ));
        }
        let introduced = async {
            let introduction = Introduction { issuer: self.issuer, token_hash };
            hello::request_introduction(&connection, &mut stream, introduction).await?;
            let secured = self.tls.connect(Some(self.issuer), stream).await;
            let mut stream = secured.map_err(|error| NetError::Hello(error.to_string()))?;
            Ok((hello::read_greeting(&mut stream).await?, stream))
        };
        match timeout(3 * HELLO_DEADLINE, introduced).await {
            Ok(Ok((hello, stream))) => {
                let relay = Some(PeerAddress { node, addresses: vec![address] });
                Ok(Channel { connection, stream: Box::new(stream), hello, relay, _tunnel: tunnel })
            }
            Ok(Err(NetError::Refused(reason))) => {
                Err(Failure::OtherNode(reason.trim_start_matches(REFUSED_BY_PEER).to_owned()))
            }
            Ok(Err(error)) => Err(Failure::OtherNode(error.to_string())),
            Err(_) => Err(Failure::OtherNode("the issuer did not respond through it".to_owned())),
        }
    }
}

/// Connecting a UDP socket looks the route up, and sends nothing.
fn has_route(address: SocketAddr) -> bool {
    let any: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    UdpSocket::bind((any, 0)).and_then(|socket| socket.connect(address)).is_ok()
}
