//! Joins a mesh: a node that is not a member yet requests a certificate from the issuer of its ticket. It
//! connects over UDP or a tunnel, either directly or through a member (`net/introduction.rs`). If the issuer
//! is unavailable, it sends a request without secrets to another member.

use crate::error::Failure;
use crate::hello::{self, JoinRelayRequest, close};
use crate::limit::{DIAL_STAGGER, HELLO_DEADLINE, SHUTDOWN_GRACE, TUNNEL_DIAL_DELAY};
use crate::socket::MultipathSocket;
use crate::tls::{self, TlsConfigs};
use crate::tunnel::{self, TunnelCloseGuard};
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

/// Maximum number of addresses that a joining node tries. It allows for a full list from the ticket, plus an
/// equally long list from the user.
const JOIN_ADDRESSES_MAX: usize = 2 * ADDRESSES_MAX;

/// The result of a successful join: the response from the ticket's issuer, and the member that relayed it, if
/// any.
#[derive(Debug)]
pub struct JoinOutcome {
    /// The bytes returned by the issuer's [`crate::Gate::join`].
    pub issuer_response: Vec<u8>,
    /// The member through which the issuer was reached, if any.
    pub relaying_member: Option<PeerAddress>,
}

/// An error from joining a mesh.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The ticket's issuer could not be reached. The join request was not sent, so the ticket is unused.
    #[error("cannot reach the ticket's issuer at any of {} addresses", .0.len())]
    Unreachable(Vec<FailedJoinAttempt>),
    /// The issuer refused, or the exchange with it failed.
    #[error(transparent)]
    ExchangeFailed(#[from] NetError),
}

/// A failed attempt to reach a ticket's issuer at one address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedJoinAttempt {
    /// The address that was tried.
    pub address: SocketAddr,
    /// The reason why QUIC over UDP failed.
    pub udp_failure: Failure,
    /// The reason why the TCP fallback failed.
    pub tcp_failure: Failure,
}

/// Dials the issuer and sends it a join request. The request is sent only after `mesh_check` has confirmed
/// that the issuer's hello belongs to the ticket's mesh. Returns the response from the issuer's
/// [`crate::Gate::join`].
pub async fn join(
    secret: &SecretKey,
    issuer: NodeId,
    addresses: &[SocketAddr],
    mesh_check: impl FnOnce(&[u8]) -> Result<(), String>,
    request: Vec<u8>,
) -> Result<Vec<u8>, NetError> {
    match Joiner::new(secret, Some(issuer), None)?.run(addresses, mesh_check, request).await {
        Ok(joined) => Ok(joined.issuer_response),
        Err(JoinError::ExchangeFailed(error)) => Err(error),
        Err(JoinError::Unreachable(attempts)) => {
            let describe =
                |FailedJoinAttempt { address, udp_failure: udp, tcp_failure: tcp }: &FailedJoinAttempt| {
                    format!("{address}: UDP {udp}, TCP {tcp}")
                };
            let why = attempts.last().map_or_else(|| "the ticket contains no address".to_owned(), describe);
            Err(NetError::Unreachable { peer: issuer, tried: attempts.len(), why })
        }
    }
}

/// Joins like [`crate::join`], but any member at one of the addresses may relay the request to the issuer.
pub async fn join_with_ticket(
    secret: &SecretKey,
    issuer: NodeId,
    addresses: &[SocketAddr],
    token_hash: Hash,
    mesh_check: impl Fn(&[u8]) -> Result<(), String> + Sync,
    request: Vec<u8>,
) -> Result<JoinOutcome, JoinError> {
    let joiner = Joiner::new(secret, Some(issuer), Some((token_hash, &mesh_check)))?;
    joiner.run(addresses, &mesh_check, request).await
}

/// Sends a join request to the node at `address`, whatever its key, and reports that node as the relay. The
/// request must contain no secret, and the caller must verify the response.
pub async fn join_at_any_node(
    secret: &SecretKey,
    address: SocketAddr,
    mesh_check: impl FnOnce(&[u8]) -> Result<(), String>,
    request: Vec<u8>,
) -> Result<JoinOutcome, JoinError> {
    Joiner::new(secret, None, None)?.run(&[address], mesh_check, request).await
}

type MeshIdCheck<'a> = &'a (dyn Fn(&[u8]) -> Result<(), String> + Sync);

struct Joiner<'a> {
    /// The node that must receive the request. `None` if any node may.
    required_issuer: Option<NodeId>,
    /// The data needed to join through a relaying member: the hash of the ticket's token, and a check of the
    /// member's hello. The hash is sent only after the check passes. `None` if the join may not be relayed.
    relayed_join_params: Option<(Hash, MeshIdCheck<'a>)>,
    tls: TlsConfigs,
    socket: Arc<MultipathSocket>,
    endpoint: quinn::Endpoint,
}

trait DuplexStream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send> DuplexStream for S {}

/// An authenticated stream to the issuer, on which its hello has been received.
struct IssuerChannel {
    connection: Connection,
    stream: Box<dyn DuplexStream>,
    issuer_hello: Vec<u8>,
    relaying_member: Option<PeerAddress>,
    _tunnel: Option<TunnelCloseGuard>,
}

impl<'a> Joiner<'a> {
    fn new(
        secret: &SecretKey,
        issuer: Option<NodeId>,
        ticket: Option<(Hash, MeshIdCheck<'a>)>,
    ) -> Result<Self, NetError> {
        tls::install_crypto_provider();
        let tls = TlsConfigs::new(secret)?;
        let (endpoint, socket) = endpoint::create_client_endpoint(secret, &tls)?;
        Ok(Self { required_issuer: issuer, relayed_join_params: ticket, tls, socket, endpoint })
    }

    async fn run(
        self,
        addresses: &[SocketAddr],
        mesh_check: impl FnOnce(&[u8]) -> Result<(), String>,
        request: Vec<u8>,
    ) -> Result<JoinOutcome, JoinError> {
        let mut channel =
            self.connect_to_issuer_at_any_address(addresses).await.map_err(JoinError::Unreachable)?;
        let response = match mesh_check(&channel.issuer_hello) {
            Ok(()) => hello::request_join(&channel.connection, &mut channel.stream, request).await,
            Err(reason) => Err(hello::refuse_connection(&channel.connection, &reason)),
        };
        // The close frame notifies the issuer that the response arrived.
        self.endpoint.close(close::JOIN_FINISHED.into(), b"joined");
        let _ = timeout(SHUTDOWN_GRACE, self.endpoint.wait_idle()).await;
        Ok(JoinOutcome { issuer_response: response?, relaying_member: channel.relaying_member })
    }

    async fn connect_to_issuer_at_any_address(
        &self,
        addresses: &[SocketAddr],
    ) -> Result<IssuerChannel, Vec<FailedJoinAttempt>> {
        let attempt = |(index, address): (u32, SocketAddr)| async move {
            sleep(DIAL_STAGGER * index).await;
            self.try_address(address).await.map_err(|attempt| (index, attempt))
        };
        let addresses = (0..).zip(addresses.iter().copied()).take(JOIN_ADDRESSES_MAX);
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

    async fn try_address(&self, address: SocketAddr) -> Result<IssuerChannel, FailedJoinAttempt> {
        let over_udp = async {
            if !has_route(address) {
                return Err(Failure::NoRoute);
            }
            self.open_issuer_channel(address, None).await
        };
        let over_tcp = async {
            sleep(TUNNEL_DIAL_DELAY).await;
            let tunnel = tunnel::open(&self.socket, &self.tls, self.required_remote_node(), address).await?;
            self.open_issuer_channel(address, Some(tunnel)).await
        };
        let (mut udp, mut tcp) = (Failure::Timeout, Failure::Timeout);
        tokio::select! {
            Ok(channel) = async { over_udp.await.map_err(|failure| udp = failure) } => Ok(channel),
            Ok(channel) = async { over_tcp.await.map_err(|failure| tcp = failure) } => Ok(channel),
            else => Err(FailedJoinAttempt { address, udp_failure: udp, tcp_failure: tcp }),
        }
    }

    /// Returns the node that must be at the other end of the connection: the ticket's issuer, or `None` if
    /// any member is acceptable because it can relay the join request.
    fn required_remote_node(&self) -> Option<NodeId> {
        self.required_issuer.filter(|_| self.relayed_join_params.is_none())
    }

    async fn open_issuer_channel(
        &self,
        address: SocketAddr,
        tunnel: Option<TunnelCloseGuard>,
    ) -> Result<IssuerChannel, Failure> {
        let remote = tunnel.as_ref().map_or(address, |tunnel| tunnel.address);
        let connection = endpoint::connect_to_address(
            &self.endpoint,
            remote,
            &tls::server_name_or_any(self.required_remote_node()),
        )
        .await?;
        let node = tls::connection_peer_id(&connection)
            .ok_or_else(|| Failure::Other("the peer presented no key".to_owned()))?;
        let greeted = hello::await_greeting(&connection).await;
        let (mut stream, hello, can_introduce) =
            greeted.map_err(|error| Failure::Other(error.to_string()))?;
        let member = PeerAddress { node, addresses: vec![address] };
        let other_issuer = self.required_issuer.filter(|issuer| *issuer != node);
        let (Some(issuer), Some((token_hash, mesh_check))) = (other_issuer, self.relayed_join_params) else {
            return Ok(IssuerChannel {
                connection,
                stream: Box::new(stream),
                issuer_hello: hello,
                relaying_member: self.required_issuer.is_none().then_some(member),
                _tunnel: tunnel,
            });
        };
        mesh_check(&hello).map_err(Failure::OtherNodeResponded)?;
        if !can_introduce {
            return Err(Failure::OtherNodeResponded(
                "that node cannot relay the join request: it runs an older version, or is a satellite"
                    .to_owned(),
            ));
        }
        let introduced = async {
            let introduction = JoinRelayRequest { ticket_issuer: issuer, token_hash };
            hello::request_relay_to_issuer(&connection, &mut stream, introduction).await?;
            let secured = self.tls.connect(Some(issuer), stream).await;
            let mut stream = secured.map_err(|error| NetError::Hello(error.to_string()))?;
            Ok((hello::read_greeting(&mut stream).await?, stream))
        };
        match timeout(3 * HELLO_DEADLINE, introduced).await {
            Ok(Ok((hello, stream))) => Ok(IssuerChannel {
                connection,
                stream: Box::new(stream),
                issuer_hello: hello,
                relaying_member: Some(member),
                _tunnel: tunnel,
            }),
            Ok(Err(NetError::Refused(reason))) => {
                Err(Failure::OtherNodeResponded(reason.trim_start_matches(REFUSED_BY_PEER).to_owned()))
            }
            Ok(Err(error)) => Err(Failure::OtherNodeResponded(error.to_string())),
            Err(_) => Err(Failure::OtherNodeResponded(
                "timed out waiting for the issuer to respond through that node".to_owned(),
            )),
        }
    }
}

/// Returns whether the host has a route to `address`. Connecting a UDP socket looks up the route without
/// sending anything.
pub(crate) fn has_route(address: SocketAddr) -> bool {
    let any: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    UdpSocket::bind((any, 0)).and_then(|socket| socket.connect(address)).is_ok()
}
