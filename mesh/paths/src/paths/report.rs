//! Reports the state of each path to operators.

use super::Paths;
use super::probing::PROBE_ONLY_RESPONSE_TTL;
use crate::address::is_tunnel;
use crate::peer::{Health, Path, Peer};
use orbweave_model::{Mono, NodeId};
use std::net::SocketAddr;
use std::time::Duration;

/// The path to one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerPath {
    /// The peer.
    pub peer: NodeId,
    /// The path in use.
    pub path: PathKind,
    /// The reason why this path is in use.
    pub reason: Reason,
    /// The path's round-trip time when it was last probed.
    pub rtt: Option<Duration>,
}

/// A kind of path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathKind {
    /// UDP to this address.
    Direct(SocketAddr),
    /// TLS and WebSocket over TCP.
    Tcp,
    /// Relayed through other members.
    Relayed {
        /// The first relay.
        via: NodeId,
        /// The number of relays.
        hops: u8,
    },
    /// No path carries data.
    None,
}

/// The reason why a link uses its current path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// UDP worked when the peer was dialled.
    Direct,
    /// Probing found this direct path: a hole was punched, or an address changed.
    Upgraded,
    /// The peer responds over TCP but not over UDP.
    UdpFailed,
    /// Direct probes get no response.
    NoDirectPath,
    /// The peer is alive, but a member on the only path does not relay.
    RelayRefused {
        /// The first member on that path.
        by: NodeId,
    },
    /// No path responds.
    Silent,
}

/// Cumulative counters since the state machine was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Totals {
    /// Bytes forwarded for other members.
    pub relayed_bytes: u64,
    /// Packets dropped at the relay rate limit.
    pub relay_dropped_packets: u64,
    /// Number of times that a link switched to another path.
    pub path_changes: u64,
}

impl Paths {
    /// Returns the path of every peer that is linked or has recently responded on a probe-only path.
    pub fn report(&self, now: Mono) -> Vec<PeerPath> {
        self.peers.values().filter_map(|peer| self.describe(now, peer)).collect()
    }

    /// Returns the path of one peer, if it is linked or has recently responded on a probe-only path.
    pub fn path_of(&self, now: Mono, peer: NodeId) -> Option<PeerPath> {
        self.describe(now, self.peer(peer)?)
    }

    /// Returns the cumulative counters.
    pub fn totals(&self) -> Totals {
        self.totals
    }

    fn describe(&self, now: Mono, peer: &Peer) -> Option<PeerPath> {
        let refused = peer.probe_only_response.filter(|(_, at)| now.since(*at) < PROBE_ONLY_RESPONSE_TTL);
        let (path, reason) = match (&peer.link, refused) {
            (Some(link), _) if link.health != Health::Lost => match link.path {
                Path::Direct(address) if is_tunnel(address) => (PathKind::Tcp, Reason::UdpFailed),
                Path::Direct(address) if address == link.home => (PathKind::Direct(address), Reason::Direct),
                Path::Direct(address) => (PathKind::Direct(address), Reason::Upgraded),
                Path::Relay(relay) => match self.peers.get(&relay) {
                    Some(via) => (PathKind::Relayed { via: via.id, hops: link.hops }, Reason::NoDirectPath),
                    None => (PathKind::None, Reason::Silent),
                },
            },
            (_, Some((by, _))) => (PathKind::None, Reason::RelayRefused { by }),
            (Some(_), None) => (PathKind::None, Reason::Silent),
            (None, None) => return None,
        };
        let rtt = peer.link.as_ref().filter(|_| path != PathKind::None).map(|link| link.rtt);
        Some(PeerPath { peer: peer.id, path, reason, rtt })
    }
}
