//! Short node ids, and the placeholder addresses that represent relayed peers and tunnels inside the process.

use orbweave_model::NodeId;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

/// The IPv6 prefix of the placeholder addresses that represent relayed peers and tunnels to QUIC. It is
/// 100::/64, the discard prefix (RFC 6666), which no real peer uses.
const PLACEHOLDER_PREFIX: u64 = 0x0100 << 48;
const PEER_PLACEHOLDER_PORT: u16 = 1;
const TUNNEL_PLACEHOLDER_PORT: u16 = 2;

/// The first eight bytes of a node id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShortId(pub u64);

impl From<NodeId> for ShortId {
    fn from(node: NodeId) -> Self {
        let [a, b, c, d, e, f, g, h, ..] = node.0;
        Self(u64::from_be_bytes([a, b, c, d, e, f, g, h]))
    }
}

impl ShortId {
    pub(crate) fn to_placeholder_address(self) -> SocketAddr {
        placeholder_address(self.0, PEER_PLACEHOLDER_PORT)
    }

    pub(crate) fn from_placeholder_address(address: SocketAddr) -> Option<Self> {
        placeholder_number(address).filter(|_| address.port() == PEER_PLACEHOLDER_PORT).map(Self)
    }
}

/// Returns the placeholder address under which QUIC reaches a peer through relays.
pub fn peer_placeholder_address(peer: NodeId) -> SocketAddr {
    ShortId::from(peer).to_placeholder_address()
}

/// Returns the placeholder address of a TCP tunnel. The driver numbers tunnels and never reuses a number.
pub fn tunnel_placeholder_address(number: u64) -> SocketAddr {
    placeholder_address(number, TUNNEL_PLACEHOLDER_PORT)
}

/// Returns whether the address is the placeholder of a tunnel.
pub fn is_tunnel(address: SocketAddr) -> bool {
    is_placeholder(address) && address.port() == TUNNEL_PLACEHOLDER_PORT
}

/// Returns whether the address is a placeholder for a relayed peer or a tunnel. Such an address must never
/// appear on the network or in a record.
pub fn is_placeholder(address: SocketAddr) -> bool {
    placeholder_number(address).is_some()
}

/// Returns whether a UDP probe may be sent to an address that a peer supplied.
pub(crate) fn is_unicast(address: SocketAddr) -> bool {
    let ip = address.ip();
    let is_broadcast = matches!(ip, IpAddr::V4(ip) if ip.is_broadcast());
    address.port() != 0
        && !(ip.is_unspecified() || ip.is_multicast() || is_broadcast || is_placeholder(address))
}

fn placeholder_address(number: u64, port: u16) -> SocketAddr {
    SocketAddr::new(Ipv6Addr::from(u128::from(PLACEHOLDER_PREFIX) << 64 | u128::from(number)).into(), port)
}

fn placeholder_number(address: SocketAddr) -> Option<u64> {
    let IpAddr::V6(ip) = address.ip() else { return None };
    let bits = u128::from(ip);
    ((bits >> 64) as u64 == PLACEHOLDER_PREFIX).then_some(bits as u64)
}
