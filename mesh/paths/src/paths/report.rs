//! Reports the state of each path to operators.

use super::Paths;
use super::probing::PROBE_ONLY_RESPONSE_TTL;
use crate::address::is_tunnel;
use crate::peer::{Path, PathHealth, Peer};
use orbweave_model::{Mono, NodeId};
use std::net::SocketAddr;
use std::time::Duration;

/// The path to one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerPath {
    /// The peer to which the path leads.
    pub peer: NodeId,
    /// The path in use.
    pub path: PathKind,
    /// The reason why this path is in use.
    pub selection_reason: Reason,
    /// The path's round-trip time when it was last probed.
    pub rtt: Option<Duration>,
}

/// The kind of network path to a peer: direct UDP, a TCP tunnel, relayed, or none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathKind {
    /// A direct UDP path to the given address.
    Direct(SocketAddr),
    /// A TCP tunnel, which uses WebSocket over TLS.
    Tcp,
    /// Relayed through other members.
    Relayed {
        /// The first relaying member on the path.
        first_relay: NodeId,
        /// The number of relays.
        relay_count: u8,
    },
    /// No path carries data.
    NoDataPath,
}

/// The reason why a link uses its current path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// UDP worked when the peer was dialled.
    UdpDialSucceeded,
    /// Probing found this direct path after the link was established, through NAT hole punching or because an
    /// address changed.
    FoundByProbing,
    /// The peer responds over TCP but not over UDP.
    UdpFailed,
    /// Direct probes get no response.
    NoDirectPath,
    /// The peer is alive, but its only path leads through a member that does not relay data.
    RelayingDisabledOnPath {
        /// The first relaying member on the path that forwards only probes.
        first_relay: NodeId,
    },
    /// The peer does not respond to probes on any path.
    NoResponse,
}

/// Cumulative relay and path-change counters since the path state machine was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PathCounters {
    /// Bytes forwarded for other members.
    pub relayed_bytes: u64,
    /// Packets dropped at the relay rate limit.
    pub relay_dropped_packets: u64,
    /// Number of times that a link switched to another path.
    pub path_change_count: u64,
}

impl Paths {
    /// Returns the path to every linked peer. Also includes peers that recently responded on a probe-only
    /// path, which forwards probes but not data.
    pub fn peer_paths(&self, now: Mono) -> Vec<PeerPath> {
        self.peers.values().filter_map(|peer| self.describe_path(now, peer)).collect()
    }

    /// Returns the path to `peer`. Returns `NoDataPath` unless the peer is linked, or recently responded on a path
    /// that forwards probes but not data.
    pub fn path_of(&self, now: Mono, peer: NodeId) -> Option<PeerPath> {
        self.describe_path(now, self.peer(peer)?)
    }

    /// Returns the cumulative counters.
    pub fn counters(&self) -> PathCounters {
        self.counters
    }

    fn describe_path(&self, now: Mono, peer: &Peer) -> Option<PeerPath> {
        let refused =
            peer.last_probe_only_response.filter(|(_, at)| now.since(*at) < PROBE_ONLY_RESPONSE_TTL);
        let (path, reason) = match (&peer.link, refused) {
            (Some(link), _) if link.health != PathHealth::Lost => match link.path {
                Path::Direct(address) if is_tunnel(address) => (PathKind::Tcp, Reason::UdpFailed),
                Path::Direct(address) if address == link.handshake_address => {
                    (PathKind::Direct(address), Reason::UdpDialSucceeded)
                }
                Path::Direct(address) => (PathKind::Direct(address), Reason::FoundByProbing),
                Path::Relay(relay) => match self.peers.get(&relay) {
                    Some(via) => (
                        PathKind::Relayed { first_relay: via.id, relay_count: link.relay_count },
                        Reason::NoDirectPath,
                    ),
                    None => (PathKind::NoDataPath, Reason::NoResponse),
                },
            },
            (_, Some((by, _))) => (PathKind::NoDataPath, Reason::RelayingDisabledOnPath { first_relay: by }),
            (Some(_), None) => (PathKind::NoDataPath, Reason::NoResponse),
            (None, None) => return None,
        };
        let rtt = peer.link.as_ref().filter(|_| path != PathKind::NoDataPath).map(|link| link.rtt);
        Some(PeerPath { peer: peer.id, path, selection_reason: reason, rtt })
    }
}
