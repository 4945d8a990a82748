//! NAT traversal as Orbweave's own crates see it. Not a stable API.

pub use crate::error::{Failure, ProxyError};
pub use crate::join::{Attempt, JoinError, Joined, join_with_ticket as join};
pub use crate::tunnel::proxy;
pub use orbweave_paths::{Nat, PathKind, PeerPath, Reason};

use crate::EmulatedLinks;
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
