//! Conversions between `NodeId` and libp2p's `PeerId`, which encode the same Ed25519 key.

use libp2p::PeerId;
use libp2p::identity::{DecodingError, Keypair, PublicKey, ed25519};
use libp2p::multiaddr::{Multiaddr, Protocol};
use orbweave_model::NodeId;
use orbweave_trust::SecretKey;
use std::net::SocketAddr;

/// The code of the identity multihash, whose digest is the encoded key itself.
const IDENTITY_MULTIHASH_CODE: u64 = 0;

/// Converts a node id to a libp2p peer id. Returns `None` if the bytes are not a point on the curve.
pub(crate) fn to_peer_id(node: &NodeId) -> Option<PeerId> {
    let key = ed25519::PublicKey::try_from_bytes(node.as_bytes()).ok()?;
    Some(PublicKey::from(key).to_peer_id())
}

/// Converts a libp2p peer id to a node id. Returns `None` unless the key is Ed25519, as every node's is.
pub(crate) fn to_node_id(peer: &PeerId) -> Option<NodeId> {
    let multihash = peer.as_ref();
    if multihash.code() != IDENTITY_MULTIHASH_CODE {
        return None;
    }
    let key = PublicKey::try_decode_protobuf(multihash.digest()).ok()?;
    Some(NodeId(key.try_into_ed25519().ok()?.to_bytes()))
}

/// Converts the node's key to a libp2p keypair.
pub(crate) fn to_libp2p_keypair(secret: &SecretKey) -> Result<Keypair, DecodingError> {
    let mut bytes = [0; 32];
    bytes.copy_from_slice(&secret.to_bytes()[..]);
    // libp2p zeroes the buffer after reading it.
    Keypair::ed25519_from_bytes(&mut bytes)
}

/// Converts a socket address to a multiaddr of the form `/ip4/…/tcp/…`.
pub(crate) fn to_multiaddr(address: SocketAddr) -> Multiaddr {
    Multiaddr::from(address.ip()).with(Protocol::Tcp(address.port()))
}

/// Extracts the socket address from `/ip4/…/tcp/…[/p2p/…]`. Returns `None` for other forms, and for addresses
/// that cannot be dialled.
pub(crate) fn to_socket_addr(multiaddr: &Multiaddr) -> Option<SocketAddr> {
    let mut parts = multiaddr.iter();
    let ip = match parts.next()? {
        Protocol::Ip4(ip) => ip.into(),
        Protocol::Ip6(ip) => ip.into(),
        _ => return None,
    };
    let Protocol::Tcp(port) = parts.next()? else { return None };
    let address = SocketAddr::new(ip, port);
    let dialable = port != 0 && !address.ip().is_unspecified() && !address.ip().is_multicast();
    let ends = matches!(parts.next(), None | Some(Protocol::P2p(_))) && parts.next().is_none();
    (dialable && ends).then_some(address)
}

#[cfg(test)]
#[path = "peer_id_tests.rs"]
mod tests;
