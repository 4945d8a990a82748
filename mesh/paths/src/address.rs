//! Short node ids, and stand-in addresses that never leave the process.

use orbweave_model::NodeId;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

/// 100::/64, the discard prefix (RFC 6666): no real peer has such an address.
const PREFIX: u64 = 0x0100 << 48;
const PEER_PORT: u16 = 1;
const TUNNEL_PORT: u16 = 2;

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
    pub(crate) fn address(self) -> SocketAddr {
        stand_in(self.0, PEER_PORT)
    }

    pub(crate) fn of_address(address: SocketAddr) -> Option<Self> {
        number_of(address).filter(|_| address.port() == PEER_PORT).map(Self)
    }
}

/// The address under which QUIC reaches a peer through relays.
pub fn peer_address(peer: NodeId) -> SocketAddr {
    ShortId::from(peer).address()
}

/// The address of a TCP tunnel. The driver numbers tunnels and never reuses a number.
pub fn tunnel_address(number: u64) -> SocketAddr {
    stand_in(number, TUNNEL_PORT)
}

/// Whether the address stands for a tunnel.
pub fn is_tunnel(address: SocketAddr) -> bool {
    is_stand_in(address) && address.port() == TUNNEL_PORT
}

/// Whether the address stands for a peer or a tunnel. It must not reach the network or a record.
pub fn is_stand_in(address: SocketAddr) -> bool {
    number_of(address).is_some()
}

/// Whether a UDP probe may be sent to an address that a peer supplied.
pub(crate) fn is_unicast(address: SocketAddr) -> bool {
    let ip = address.ip();
    let is_broadcast = matches!(ip, IpAddr::V4(ip) if ip.is_broadcast());
    address.port() != 0 && !(ip.is_unspecified() || ip.is_multicast() || is_broadcast || is_stand_in(address))
}

fn stand_in(number: u64, port: u16) -> SocketAddr {
    SocketAddr::new(Ipv6Addr::from(u128::from(PREFIX) << 64 | u128::from(number)).into(), port)
}

fn number_of(address: SocketAddr) -> Option<u64> {
    let IpAddr::V6(ip) = address.ip() else { return None };
    let bits = u128::from(ip);
    ((bits >> 64) as u64 == PREFIX).then_some(bits as u64)
}
