//! The hello exchange, which starts every connection. No other traffic passes until it completes.
//!
//! The acceptor sends first, because a dialler's handshake completes before its own key is validated, and
//! because a joining node must verify the mesh before it reveals its token. The exchange is three frames on
//! one stream, each a length (u32, big endian) followed by CBOR with integer keys: greeting (acceptor) →
//! response (dialler) → verdict (acceptor). A side that refuses closes the connection with the reason.

use crate::ip::canonical;
use crate::limit::{HELLO_BYTES_MAX, HELLO_DEADLINE, JOIN_DEADLINE, JOIN_REPLY_BYTES_MAX, REASON_BYTES_MAX};
use crate::{Gate, NetError, REFUSED_BY_PEER};
use minicbor::{Decode, Encode};
use orbweave_model::{Hash, NodeId, wire};
use orbweave_paths::is_placeholder;
use quinn::{Connection, ConnectionError, VarInt};
use std::future::Future;
use std::net::SocketAddr;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// The version of the hello exchange itself. The protocol between nodes has its own version, which the hello
/// carries.
const EXCHANGE_VERSION: u32 = 1;
/// Bytes allowed in a frame in addition to the hello.
const FRAME_OVERHEAD_BYTES: usize = 128;

/// QUIC application error codes, which give the peer the reason for closing a connection.
pub(crate) mod close {
    /// This node is shutting down.
    pub const SHUTDOWN: u32 = 0;
    /// The peer was not admitted. The close frame carries the reason.
    pub const REFUSED: u32 = 1;
    /// Another connection between the same nodes replaced this one.
    pub const SUPERSEDED: u32 = 2;
    /// The peer violated the protocol.
    pub const PROTOCOL: u32 = 3;
    /// This node has reached its limit of links.
    pub const BUSY: u32 = 4;
    /// The peer's admission was withdrawn.
    pub const EVICTED: u32 = 5;
    /// The joining node has finished its join exchange.
    pub const JOINED: u32 = 6;
    /// The radio contact has ended.
    pub const OUT_OF_CONTACT: u32 = 7;
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct Greeting {
    #[n(0)]
    version: u32,
    #[n(1)]
    boot: u64,
    #[n(2)]
    port: u16,
    #[n(3)]
    #[cbor(with = "minicbor::bytes")]
    hello: Vec<u8>,
    #[n(4)]
    features: Option<Features>,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct GreetingResponse {
    #[n(0)]
    version: u32,
    #[n(1)]
    boot: u64,
    #[n(2)]
    port: u16,
    /// Whether `body` is a join request instead of a hello.
    #[n(3)]
    is_join: bool,
    #[n(4)]
    #[cbor(with = "minicbor::bytes")]
    body: Vec<u8>,
    #[n(5)]
    features: Option<Features>,
    /// Set by a joining node to request a connection to the issuer of its ticket.
    #[n(6)]
    introduction: Option<Introduction>,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct Verdict {
    /// The response to a join request. Empty when a link is admitted.
    #[n(0)]
    #[cbor(with = "minicbor::bytes")]
    body: Vec<u8>,
    /// The issuer's reason for refusing a relayed join, where it has no connection of its own to close.
    #[n(1)]
    refusal: Option<String>,
}

/// The capabilities of a node that supports path frames. Nodes of older releases and nodes on scheduled links
/// send none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(crate) struct Features {
    /// Whether the sender relays traffic for other members.
    #[n(0)]
    pub(crate) relays: bool,
    /// A hash of the name of the sender's zone.
    #[n(1)]
    pub(crate) zone: u64,
    /// Whether the sender accepts gossip.
    #[n(2)]
    pub(crate) gossips: bool,
    /// The receiver's UDP address as observed by the sender.
    #[n(3)]
    pub(crate) observed: Option<SocketAddr>,
}

/// A joining node's request that a member connect it to the issuer of its ticket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(crate) struct Introduction {
    #[n(0)]
    pub(crate) issuer: NodeId,
    #[n(1)]
    pub(crate) token_hash: Hash,
}

/// The information about this node that it sends in every hello exchange.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LocalInfo {
    /// A random id of this run of the process. Two connections with the same id come from a peer that has not
    /// restarted in between.
    pub(crate) boot: u64,
    /// This node's listen port, which may differ from the port that peers observe through a NAT.
    pub(crate) port: u16,
    pub(crate) features: Option<Features>,
}

impl LocalInfo {
    fn features_for(&self, connection: &Connection) -> Option<Features> {
        self.features.map(|features| Features { observed: udp_address(connection), ..features })
    }

    fn greeting(&self, features: Option<Features>, gate: &dyn Gate) -> Greeting {
        Greeting {
            version: EXCHANGE_VERSION,
            boot: self.boot,
            port: self.port,
            hello: gate.hello(),
            features,
        }
    }
}

impl GreetingResponse {
    fn for_join(body: Vec<u8>, introduction: Option<Introduction>) -> Self {
        Self {
            version: EXCHANGE_VERSION,
            boot: 0,
            port: 0,
            is_join: true,
            body,
            features: None,
            introduction,
        }
    }
}

/// Returns the peer's UDP address, unless the handshake was relayed or tunnelled.
pub(crate) fn udp_address(connection: &Connection) -> Option<SocketAddr> {
    Some(canonical(connection.remote_address())).filter(|address| !is_placeholder(*address))
}

/// The peer of a connection on which both sides admitted each other.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Admitted {
    pub(crate) peer: NodeId,
    pub(crate) boot: u64,
    /// The peer's listen address: the address dialled, or its observed IP address with the port that it
    /// reported.
    pub(crate) address: Option<SocketAddr>,
    /// The peer's features, if both sides sent theirs.
    pub(crate) features: Option<Features>,
}

/// The outcome of the hello exchange on an incoming connection.
pub(crate) enum AcceptOutcome {
    /// The peer was admitted, and is waiting for [`PendingVerdict::send`].
    Link(Admitted, PendingVerdict),
    /// The peer was a joining node, and has received its response.
    Joined,
    /// The peer is a joining node that requests a connection to the issuer of its ticket.
    Introduction(Introduction, PendingVerdict, quinn::RecvStream),
}

/// The acceptor's final frame of the hello exchange, to be sent once the link is installed.
pub(crate) struct PendingVerdict(quinn::SendStream);

impl PendingVerdict {
    pub(crate) async fn send(self) -> Result<(), NetError> {
        let _ = self.send_and_continue().await?.finish();
        Ok(())
    }

    pub(crate) async fn send_and_continue(mut self) -> Result<quinn::SendStream, NetError> {
        write_frame(&mut self.0, &Verdict { body: Vec::new(), refusal: None }).await?;
        Ok(self.0)
    }
}

/// Runs the acceptor's side of the hello exchange.
pub(crate) async fn accept(
    connection: &Connection,
    peer: NodeId,
    me: LocalInfo,
    gate: &dyn Gate,
) -> Result<AcceptOutcome, NetError> {
    let exchange = async {
        let (mut send, mut recv) = connection.open_bi().await.map_err(close_error)?;
        write_frame(&mut send, &me.greeting(me.features_for(connection), gate)).await?;
        let response: GreetingResponse = read_frame(&mut recv, "the response to the hello", HELLO_BYTES_MAX)
            .await
            .map_err(|e| prefer_close_reason(connection, e))?;
        Ok::<_, NetError>((send, recv, response))
    };
    let (mut send, recv, response) = with_timeout(connection, HELLO_DEADLINE, exchange).await?;
    if let Some(introduction) = response.introduction {
        return Ok(AcceptOutcome::Introduction(introduction, PendingVerdict(send), recv));
    }
    if response.is_join {
        let reply =
            decide_join(gate, peer, &response.body).await.map_err(|reason| refuse(connection, &reason))?;
        let send_reply = async {
            write_frame(&mut send, &Verdict { body: reply, refusal: None }).await?;
            let _ = send.finish();
            // The joining node closes the connection once it has the response.
            connection.closed().await;
            Ok(())
        };
        with_timeout(connection, HELLO_DEADLINE, send_reply).await?;
        return Ok(AcceptOutcome::Joined);
    }
    gate.admit(peer, &response.body).map_err(|reason| refuse(connection, &reason))?;
    let address = udp_address(connection).map(|address| SocketAddr::new(address.ip(), response.port));
    let features = me.features.and(response.features);
    Ok(AcceptOutcome::Link(Admitted { peer, boot: response.boot, address, features }, PendingVerdict(send)))
}

/// Runs the issuer's side of the exchange with a joining node that a member introduced.
pub(crate) async fn serve_introduced(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    joiner: NodeId,
    me: LocalInfo,
    gate: &dyn Gate,
) -> Result<(), NetError> {
    write_frame(stream, &me.greeting(None, gate)).await?;
    let response: GreetingResponse = read_frame(stream, "the join request", HELLO_BYTES_MAX).await?;
    let verdict = match decide_join(gate, joiner, &response.body).await {
        Ok(body) => Verdict { body, refusal: None },
        Err(reason) => Verdict { body: Vec::new(), refusal: Some(reason) },
    };
    write_frame(stream, &verdict).await
}

async fn decide_join(gate: &dyn Gate, joiner: NodeId, request: &[u8]) -> Result<Vec<u8>, String> {
    let decision = timeout(JOIN_DEADLINE, gate.join(joiner, request)).await;
    decision.unwrap_or_else(|_| Err("the issuer timed out handling the join request; try again".to_owned()))
}

/// Runs the dialler's side of the hello exchange.
pub(crate) async fn dial(
    connection: &Connection,
    peer: NodeId,
    me: LocalInfo,
    gate: &dyn Gate,
) -> Result<Admitted, NetError> {
    let exchange = async {
        let (mut send, mut recv) = connection.accept_bi().await.map_err(close_error)?;
        let greeting: Greeting = read_frame(&mut recv, "the hello", HELLO_BYTES_MAX)
            .await
            .map_err(|e| prefer_close_reason(connection, e))?;
        gate.admit(peer, &greeting.hello).map_err(|reason| refuse(connection, &reason))?;
        let response = GreetingResponse {
            version: EXCHANGE_VERSION,
            boot: me.boot,
            port: me.port,
            is_join: false,
            body: gate.hello(),
            features: me.features_for(connection),
            introduction: None,
        };
        write_frame(&mut send, &response).await?;
        let _ = send.finish();
        let _: Verdict = read_frame(&mut recv, "the admission verdict", HELLO_BYTES_MAX)
            .await
            .map_err(|e| prefer_close_reason(connection, e))?;
        // Use the dialled address, regardless of the port that the peer reports.
        let (address, features) = (udp_address(connection), me.features.and(greeting.features));
        Ok(Admitted { peer, boot: greeting.boot, address, features })
    };
    with_timeout(connection, HELLO_DEADLINE, exchange).await
}

/// The stream on which a joining node runs the hello exchange.
pub(crate) type JoinStream = tokio::io::Join<quinn::RecvStream, quinn::SendStream>;

/// Waits for the acceptor's greeting, as the first step of a join. Returns the stream, the acceptor's hello,
/// and whether the acceptor supports introductions.
pub(crate) async fn await_greeting(connection: &Connection) -> Result<(JoinStream, Vec<u8>, bool), NetError> {
    let exchange = async {
        let (send, mut recv) = connection.accept_bi().await.map_err(close_error)?;
        let greeting: Greeting = read_frame(&mut recv, "the hello", HELLO_BYTES_MAX)
            .await
            .map_err(|e| prefer_close_reason(connection, e))?;
        Ok((tokio::io::join(recv, send), greeting.hello, greeting.features.is_some()))
    };
    with_timeout(connection, HELLO_DEADLINE, exchange).await
}

/// Requests an introduction from a member. On success, the stream is connected to the issuer.
pub(crate) async fn request_introduction(
    connection: &Connection,
    stream: &mut JoinStream,
    introduction: Introduction,
) -> Result<(), NetError> {
    write_frame(stream, &GreetingResponse::for_join(Vec::new(), Some(introduction))).await?;
    let verdict = read_frame::<Verdict>(stream, "the admission verdict", HELLO_BYTES_MAX).await;
    verdict.map(drop).map_err(|e| prefer_close_reason(connection, e))
}

/// Reads the hello of an issuer that was reached through a member.
pub(crate) async fn read_greeting(stream: &mut (impl AsyncRead + Unpin)) -> Result<Vec<u8>, NetError> {
    Ok(read_frame::<Greeting>(stream, "the hello", HELLO_BYTES_MAX).await?.hello)
}

/// Sends a join request to the issuer, and returns its response.
pub(crate) async fn request_join(
    connection: &Connection,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    request: Vec<u8>,
) -> Result<Vec<u8>, NetError> {
    let exchange = async {
        write_frame(stream, &GreetingResponse::for_join(request, None)).await?;
        let verdict =
            read_frame::<Verdict>(stream, "the response to the join request", JOIN_REPLY_BYTES_MAX).await;
        verdict.map_err(|e| prefer_close_reason(connection, e))
    };
    match with_timeout(connection, JOIN_DEADLINE + HELLO_DEADLINE, exchange).await? {
        Verdict { refusal: Some(reason), .. } => Err(refused_by_peer(reason.as_bytes())),
        Verdict { body, .. } => Ok(body),
    }
}

async fn with_timeout<T>(
    connection: &Connection,
    deadline: std::time::Duration,
    exchange: impl Future<Output = Result<T, NetError>>,
) -> Result<T, NetError> {
    let result = timeout(deadline, exchange).await.unwrap_or_else(|_| {
        Err(NetError::Hello(format!("timed out after {} s waiting for the peer", deadline.as_secs())))
    });
    if let Err(NetError::Hello(reason)) = &result {
        connection.close(close::PROTOCOL.into(), reason_bytes(reason));
    }
    result
}

/// Closes the connection with `reason`, and returns the same reason as an error.
pub(crate) fn refuse(connection: &Connection, reason: &str) -> NetError {
    connection.close(close::REFUSED.into(), reason_bytes(reason));
    NetError::Refused(reason.to_owned())
}

/// Truncates a reason at a character boundary to fit a close frame.
fn reason_bytes(reason: &str) -> &[u8] {
    let mut end = reason.len().min(REASON_BYTES_MAX);
    while !reason.is_char_boundary(end) {
        end -= 1;
    }
    &reason.as_bytes()[..end]
}

/// Converts the error that closed a connection into a [`NetError`].
pub(crate) fn close_error(error: ConnectionError) -> NetError {
    match error {
        ConnectionError::ApplicationClosed(close) if close.error_code == VarInt::from_u32(close::REFUSED) => {
            refused_by_peer(&close.reason)
        }
        other => NetError::Hello(other.to_string()),
    }
}

fn refused_by_peer(reason: &[u8]) -> NetError {
    let reason: String = String::from_utf8_lossy(reason).chars().take(REASON_BYTES_MAX).collect();
    NetError::Refused(format!("{REFUSED_BY_PEER}{reason}"))
}

/// Returns the connection's close reason if it is closed, and otherwise `error`. The close reason explains a
/// stream failure better than the stream's error does.
fn prefer_close_reason(connection: &Connection, error: NetError) -> NetError {
    match connection.close_reason() {
        Some(reason) => close_error(reason),
        None => error,
    }
}

async fn write_frame<T: Encode<()>>(send: &mut (impl AsyncWrite + Unpin), frame: &T) -> Result<(), NetError> {
    let body = wire::encode(frame);
    let length =
        u32::try_from(body.len()).map_err(|_| NetError::Hello("this node's hello is too long".into()))?;
    let mut bytes = Vec::with_capacity(4 + body.len());
    bytes.extend_from_slice(&length.to_be_bytes());
    bytes.extend_from_slice(&body);
    send.write_all(&bytes).await.map_err(|e| NetError::Hello(e.to_string()))?;
    send.flush().await.map_err(|e| NetError::Hello(e.to_string()))
}

async fn read_frame<T: for<'b> Decode<'b, ()>>(
    recv: &mut (impl AsyncRead + Unpin),
    what: &'static str,
    body_max: usize,
) -> Result<T, NetError> {
    let max = body_max + FRAME_OVERHEAD_BYTES;
    let mut length = [0; 4];
    recv.read_exact(&mut length)
        .await
        .map_err(|e| NetError::Hello(format!("did not receive {what}: {e}")))?;
    let length = u32::from_be_bytes(length) as usize;
    if length > max {
        return Err(NetError::Hello(format!("{what} has {length} bytes, more than the {max} allowed")));
    }
    let mut body = vec![0; length];
    recv.read_exact(&mut body).await.map_err(|e| NetError::Hello(format!("{what} was truncated: {e}")))?;
    wire::decode_open(what, &body, max).map_err(|e| NetError::Hello(e.to_string()))
}

#[cfg(test)]
#[path = "hello_tests.rs"]
mod tests;
