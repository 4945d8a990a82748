//! The hello exchange, first on every connection, and nothing passes before it.
//!
//! The acceptor speaks first: a dialler's handshake ends before its own key is judged,
//! and a stranger must know the mesh before it shows its token. Three frames on one
//! stream, each a length (u32, big endian) and CBOR with integer keys:
//! greeting (acceptor) → answer (dialler) → verdict (acceptor). Who refuses closes the
//! connection with the reason.

use crate::ip::canonical;
use crate::limit::{HELLO_BYTES_MAX, HELLO_DEADLINE, JOIN_DEADLINE, JOIN_REPLY_BYTES_MAX, REASON_BYTES_MAX};
use crate::{Gate, NetError, REFUSED_BY_PEER};
use minicbor::{Decode, Encode};
use orbweave_model::{Hash, NodeId, wire};
use orbweave_paths::is_stand_in;
use quinn::{Connection, ConnectionError, VarInt};
use std::future::Future;
use std::net::SocketAddr;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// The version of this exchange; what nodes say to one another has its own, in the hello.
const EXCHANGE_VERSION: u32 = 1;
/// What a frame may hold beside the hello.
const FRAME_OVERHEAD_BYTES: usize = 128;

/// Why a connection was closed, told to the peer as the application error code.
pub(crate) mod close {
    /// This node stops.
    pub const SHUTDOWN: u32 = 0;
    /// Not admitted; the reason is in the close frame.
    pub const REFUSED: u32 = 1;
    /// Another connection of the same pair took over.
    pub const SUPERSEDED: u32 = 2;
    /// The exchange was not kept to.
    pub const PROTOCOL: u32 = 3;
    /// The node takes no more links.
    pub const BUSY: u32 = 4;
    /// Admission was withdrawn.
    pub const EVICTED: u32 = 5;
    /// A stranger has what it came for.
    pub const JOINED: u32 = 6;
    /// The radio contact is over.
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
struct Answer {
    #[n(0)]
    version: u32,
    #[n(1)]
    boot: u64,
    #[n(2)]
    port: u16,
    /// A join request in place of a hello.
    #[n(3)]
    joins: bool,
    #[n(4)]
    #[cbor(with = "minicbor::bytes")]
    body: Vec<u8>,
    #[n(5)]
    features: Option<Features>,
    /// Set by a joiner that wants to be connected to the issuer of its ticket.
    #[n(6)]
    introduction: Option<Introduction>,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct Verdict {
    /// Empty for a link; what a joiner gets.
    #[n(0)]
    #[cbor(with = "minicbor::bytes")]
    body: Vec<u8>,
    /// The issuer's reason, where it has no connection of its own to close.
    #[n(1)]
    refusal: Option<String>,
}

/// Sent by nodes that exchange path frames. Released nodes and nodes on scheduled links send none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(crate) struct Features {
    /// Whether the sender relays for members.
    #[n(0)]
    pub(crate) relays: bool,
    /// A hash of its zone's name.
    #[n(1)]
    pub(crate) zone: u64,
    /// Whether it takes gossip.
    #[n(2)]
    pub(crate) gossips: bool,
    /// The receiver's UDP address as the sender sees it.
    #[n(3)]
    pub(crate) observed: Option<SocketAddr>,
}

/// A joiner's request to a member that is not the issuer of its ticket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(crate) struct Introduction {
    #[n(0)]
    pub(crate) issuer: NodeId,
    #[n(1)]
    pub(crate) token_hash: Hash,
}

/// What this node says of itself in every exchange.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Me {
    /// Drawn at start: two connections from one boot are one peer dialling twice.
    pub(crate) boot: u64,
    /// Where this node listens, whatever port a translation shows.
    pub(crate) port: u16,
    pub(crate) features: Option<Features>,
}

impl Me {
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

impl Answer {
    fn of_joiner(body: Vec<u8>, introduction: Option<Introduction>) -> Self {
        Self { version: EXCHANGE_VERSION, boot: 0, port: 0, joins: true, body, features: None, introduction }
    }
}

/// The peer's UDP address, unless the handshake was relayed or tunnelled.
pub(crate) fn udp_address(connection: &Connection) -> Option<SocketAddr> {
    Some(canonical(connection.remote_address())).filter(|address| !is_stand_in(*address))
}

/// A peer that both sides admitted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Admitted {
    pub(crate) peer: NodeId,
    pub(crate) boot: u64,
    /// Where the peer listens: where we reached it, or its address as we see it with the port that it says.
    pub(crate) address: Option<SocketAddr>,
    /// The peer's, if both sides have any.
    pub(crate) features: Option<Features>,
}

/// What a connection that we accepted turned out to be.
pub(crate) enum Accepted {
    /// A link; the peer waits for [`PendingVerdict::send`].
    Link(Admitted, PendingVerdict),
    /// A stranger, which was answered.
    Joined,
    /// A joiner that wants to be connected to its issuer.
    Introduction(Introduction, PendingVerdict, quinn::RecvStream),
}

/// The acceptor's last word, given once the link is in place.
pub(crate) struct PendingVerdict(quinn::SendStream);

impl PendingVerdict {
    pub(crate) async fn send(self) -> Result<(), NetError> {
        let _ = self.send_and_continue().await?.finish();
        Ok(())
    }

    pub(crate) async fn send_and_continue(mut self) -> Result<quinn::SendStream, NetError> {
        write(&mut self.0, &Verdict { body: Vec::new(), refusal: None }).await?;
        Ok(self.0)
    }
}

/// The acceptor's side.
pub(crate) async fn accept(
    connection: &Connection,
    peer: NodeId,
    me: Me,
    gate: &dyn Gate,
) -> Result<Accepted, NetError> {
    let exchange = async {
        let (mut send, mut recv) = connection.open_bi().await.map_err(closed)?;
        write(&mut send, &me.greeting(me.features_for(connection), gate)).await?;
        let answer: Answer =
            read(&mut recv, "an answer to a hello", HELLO_BYTES_MAX).await.map_err(|e| why(connection, e))?;
        Ok::<_, NetError>((send, recv, answer))
    };
    let (mut send, recv, answer) = within(connection, HELLO_DEADLINE, exchange).await?;
    if let Some(introduction) = answer.introduction {
        return Ok(Accepted::Introduction(introduction, PendingVerdict(send), recv));
    }
    if answer.joins {
        let reply =
            decide_join(gate, peer, &answer.body).await.map_err(|reason| refuse(connection, &reason))?;
        let farewell = async {
            write(&mut send, &Verdict { body: reply, refusal: None }).await?;
            let _ = send.finish();
            // The joiner closes once it has the answer.
            connection.closed().await;
            Ok(())
        };
        within(connection, HELLO_DEADLINE, farewell).await?;
        return Ok(Accepted::Joined);
    }
    gate.admit(peer, &answer.body).map_err(|reason| refuse(connection, &reason))?;
    let address = udp_address(connection).map(|address| SocketAddr::new(address.ip(), answer.port));
    let features = me.features.and(answer.features);
    Ok(Accepted::Link(Admitted { peer, boot: answer.boot, address, features }, PendingVerdict(send)))
}

/// The issuer's side, for a joiner that a member introduced.
pub(crate) async fn serve_introduced(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    joiner: NodeId,
    me: Me,
    gate: &dyn Gate,
) -> Result<(), NetError> {
    write(stream, &me.greeting(None, gate)).await?;
    let answer: Answer = read(stream, "a join request", HELLO_BYTES_MAX).await?;
    let verdict = match decide_join(gate, joiner, &answer.body).await {
        Ok(body) => Verdict { body, refusal: None },
        Err(reason) => Verdict { body: Vec::new(), refusal: Some(reason) },
    };
    write(stream, &verdict).await
}

async fn decide_join(gate: &dyn Gate, joiner: NodeId, request: &[u8]) -> Result<Vec<u8>, String> {
    let decision = timeout(JOIN_DEADLINE, gate.join(joiner, request)).await;
    decision.unwrap_or_else(|_| Err("the issuer took too long to decide; try again".to_owned()))
}

/// The dialler's side.
pub(crate) async fn dial(
    connection: &Connection,
    peer: NodeId,
    me: Me,
    gate: &dyn Gate,
) -> Result<Admitted, NetError> {
    let exchange = async {
        let (mut send, mut recv) = connection.accept_bi().await.map_err(closed)?;
        let greeting: Greeting =
            read(&mut recv, "a hello", HELLO_BYTES_MAX).await.map_err(|e| why(connection, e))?;
        gate.admit(peer, &greeting.hello).map_err(|reason| refuse(connection, &reason))?;
        let answer = Answer {
            version: EXCHANGE_VERSION,
            boot: me.boot,
            port: me.port,
            joins: false,
            body: gate.hello(),
            features: me.features_for(connection),
            introduction: None,
        };
        write(&mut send, &answer).await?;
        let _ = send.finish();
        let _: Verdict =
            read(&mut recv, "a verdict", HELLO_BYTES_MAX).await.map_err(|e| why(connection, e))?;
        // Reached there, whatever the peer believes its port to be.
        let (address, features) = (udp_address(connection), me.features.and(greeting.features));
        Ok(Admitted { peer, boot: greeting.boot, address, features })
    };
    within(connection, HELLO_DEADLINE, exchange).await
}

/// The stream of the exchange, as a joiner uses it.
pub(crate) type JoinStream = tokio::io::Join<quinn::RecvStream, quinn::SendStream>;

/// A joiner's first step. Returns the acceptor's hello, and whether it can make introductions.
pub(crate) async fn await_greeting(connection: &Connection) -> Result<(JoinStream, Vec<u8>, bool), NetError> {
    let exchange = async {
        let (send, mut recv) = connection.accept_bi().await.map_err(closed)?;
        let greeting: Greeting =
            read(&mut recv, "a hello", HELLO_BYTES_MAX).await.map_err(|e| why(connection, e))?;
        Ok((tokio::io::join(recv, send), greeting.hello, greeting.features.is_some()))
    };
    within(connection, HELLO_DEADLINE, exchange).await
}

/// Asks a member for an introduction. From then on the stream leads to the issuer.
pub(crate) async fn request_introduction(
    connection: &Connection,
    stream: &mut JoinStream,
    introduction: Introduction,
) -> Result<(), NetError> {
    write(stream, &Answer::of_joiner(Vec::new(), Some(introduction))).await?;
    let verdict = read::<Verdict>(stream, "a verdict", HELLO_BYTES_MAX).await;
    verdict.map(drop).map_err(|e| why(connection, e))
}

/// Reads the hello of an issuer that was reached through a member.
pub(crate) async fn read_greeting(stream: &mut (impl AsyncRead + Unpin)) -> Result<Vec<u8>, NetError> {
    Ok(read::<Greeting>(stream, "a hello", HELLO_BYTES_MAX).await?.hello)
}

/// Sends a join request to the issuer, and returns its response.
pub(crate) async fn request_join(
    connection: &Connection,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    request: Vec<u8>,
) -> Result<Vec<u8>, NetError> {
    let exchange = async {
        write(stream, &Answer::of_joiner(request, None)).await?;
        let verdict = read::<Verdict>(stream, "an answer to a join request", JOIN_REPLY_BYTES_MAX).await;
        verdict.map_err(|e| why(connection, e))
    };
    match within(connection, JOIN_DEADLINE + HELLO_DEADLINE, exchange).await? {
        Verdict { refusal: Some(reason), .. } => Err(refused_by_peer(reason.as_bytes())),
        Verdict { body, .. } => Ok(body),
    }
}

async fn within<T>(
    connection: &Connection,
    deadline: std::time::Duration,
    exchange: impl Future<Output = Result<T, NetError>>,
) -> Result<T, NetError> {
    let result = timeout(deadline, exchange).await.unwrap_or_else(|_| {
        Err(NetError::Hello(format!("the peer was silent for {} s", deadline.as_secs())))
    });
    if let Err(NetError::Hello(reason)) = &result {
        connection.close(close::PROTOCOL.into(), reason_bytes(reason));
    }
    result
}

/// Closes with the reason, which is also our own error.
pub(crate) fn refuse(connection: &Connection, reason: &str) -> NetError {
    connection.close(close::REFUSED.into(), reason_bytes(reason));
    NetError::Refused(reason.to_owned())
}

/// A reason, cut at a character to what a close frame may carry.
fn reason_bytes(reason: &str) -> &[u8] {
    let mut end = reason.len().min(REASON_BYTES_MAX);
    while !reason.is_char_boundary(end) {
        end -= 1;
    }
    &reason.as_bytes()[..end]
}

/// What the end of a connection says.
pub(crate) fn closed(error: ConnectionError) -> NetError {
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

/// The connection's own end explains a broken stream better than the stream does.
fn why(connection: &Connection, error: NetError) -> NetError {
    match connection.close_reason() {
        Some(reason) => closed(reason),
        None => error,
    }
}

async fn write<T: Encode<()>>(send: &mut (impl AsyncWrite + Unpin), frame: &T) -> Result<(), NetError> {
    let body = wire::encode(frame);
    let length =
        u32::try_from(body.len()).map_err(|_| NetError::Hello("our own hello is too long".into()))?;
    let mut bytes = Vec::with_capacity(4 + body.len());
    bytes.extend_from_slice(&length.to_be_bytes());
    bytes.extend_from_slice(&body);
    send.write_all(&bytes).await.map_err(|e| NetError::Hello(e.to_string()))?;
    send.flush().await.map_err(|e| NetError::Hello(e.to_string()))
}

async fn read<T: for<'b> Decode<'b, ()>>(
    recv: &mut (impl AsyncRead + Unpin),
    what: &'static str,
    body_max: usize,
) -> Result<T, NetError> {
    let max = body_max + FRAME_OVERHEAD_BYTES;
    let mut length = [0; 4];
    recv.read_exact(&mut length).await.map_err(|e| NetError::Hello(format!("{what} did not come: {e}")))?;
    let length = u32::from_be_bytes(length) as usize;
    if length > max {
        return Err(NetError::Hello(format!("{what} has {length} bytes, more than the {max} allowed")));
    }
    let mut body = vec![0; length];
    recv.read_exact(&mut body).await.map_err(|e| NetError::Hello(format!("{what} broke off: {e}")))?;
    wire::decode_open(what, &body, max).map_err(|e| NetError::Hello(e.to_string()))
}

#[cfg(test)]
#[path = "hello_tests.rs"]
mod tests;
