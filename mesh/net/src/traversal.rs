//! NAT traversal as Orbweave's own crates see it. Not a stable API.

pub use crate::join::join_with_ticket as join;
pub use crate::tunnel::proxy;
pub use orbweave_paths::{Nat, PathKind, PeerPath, Reason};

use crate::{EmulatedLinks, NetError, PeerAddress};
use std::net::SocketAddr;

/// The rate that a node relays for each peer unless configured otherwise.
pub const RELAY_BYTES_PER_S_DEFAULT: u64 = 16 * 1024 * 1024;

/// Settings beyond [`crate::NetConfig`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Options {
    /// The rate relayed for each peer. `None` turns relaying off.
    pub relay_bytes_per_s: Option<u64>,
    /// Another TCP port for the fallback. The mesh port always accepts it.
    pub fallback_port: Option<u16>,
    /// Whether this node is on scheduled links: it then uses no probes, relays or tunnels.
    pub is_scheduled: bool,
    /// Emulated links. They carry UDP only, so libp2p and the TCP fallback are off.
    pub emulated: Option<EmulatedLinks>,
}

impl Default for Options {
    fn default() -> Self {
        let relay_bytes_per_s = Some(RELAY_BYTES_PER_S_DEFAULT);
        Self { relay_bytes_per_s, fallback_port: None, is_scheduled: false, emulated: None }
    }
}

/// The state of a node's paths.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// Peers that are linked, or heard through a member that does not relay.
    pub peers: Vec<PeerPath>,
    /// The type of NAT in front of this node.
    pub nat: Nat,
    /// This node's translated addresses as peers see them, most common first.
    pub observed: Vec<SocketAddr>,
    /// Bytes forwarded for other members.
    pub relayed_bytes: u64,
    /// Packets dropped at the relay rate limit.
    pub relay_dropped_packets: u64,
    /// Times that a link moved to another path.
    pub path_changes: u64,
}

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

/// Why one transport failed at one address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// Nothing came back.
    #[error("no response")]
    Timeout,
    /// Nothing listens on the TCP port.
    #[error("connection refused")]
    Refused,
    /// This host has no route to the address.
    #[error("no route")]
    NoRoute,
    /// The HTTP proxy did not connect.
    #[error("proxy failed: {proxy} {cause}")]
    Proxy {
        /// The proxy's URL, without credentials.
        proxy: String,
        /// Why it did not connect.
        cause: ProxyError,
    },
    /// Another node responded, and could not pass the request on.
    #[error("another node responded: {0}")]
    OtherNode(String),
    /// Anything else.
    #[error("{0}")]
    Other(String),
}

/// Why an HTTP proxy did not open a connection. The text follows the proxy's URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProxyError {
    /// The proxy's URL does not start with `http://`.
    #[error("is not supported; use an http:// proxy")]
    UnsupportedScheme,
    /// The connection to the proxy failed.
    #[error("cannot be reached: {0}")]
    Unreachable(String),
    /// The proxy responded with status 407.
    #[error("requires credentials")]
    CredentialsRequired,
    /// The proxy responded with another error.
    #[error("rejected the credentials or the destination")]
    Rejected,
    /// The proxy did not respond before the deadline.
    #[error("did not connect in time")]
    Timeout,
}
