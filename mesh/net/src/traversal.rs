//! NAT traversal API for Orbweave's own crates. It is not stable.

pub use crate::error::{Failure, ProxyError};
pub use crate::join::{Attempt, JoinError, Joined, join_with_ticket as join};
pub use crate::tunnel::proxy;
pub use orbweave_paths::{Nat, PathKind, PeerPath, Reason};

use crate::EmulatedLinks;
use std::net::SocketAddr;

/// The default rate limit of the traffic that a node relays for each peer.
pub const RELAY_BYTES_PER_S_DEFAULT: u64 = 16 * 1024 * 1024;

/// Network settings in addition to [`crate::NetConfig`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Options {
    /// The rate limit of the traffic relayed for each peer. `None` disables relaying.
    pub relay_bytes_per_s: Option<u64>,
    /// An additional TCP port for tunnels. The mesh port always accepts them too.
    pub fallback_port: Option<u16>,
    /// Whether this node is on scheduled links, in which case it uses no probes, relays or tunnels.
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
    /// The paths to peers that are linked, or that respond to probes through a member that does not relay
    /// data.
    pub peers: Vec<PeerPath>,
    /// The type of NAT in front of this node.
    pub nat: Nat,
    /// This node's NAT-translated addresses as observed by peers, most common first.
    pub observed: Vec<SocketAddr>,
    /// Bytes forwarded for other members.
    pub relayed_bytes: u64,
    /// Packets dropped at the relay rate limit.
    pub relay_dropped_packets: u64,
    /// Number of times that a link switched to another path.
    pub path_changes: u64,
}
