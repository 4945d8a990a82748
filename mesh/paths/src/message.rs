//! Probes and their responses, encoded as CBOR maps with integer keys. Unknown keys are skipped.

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::limit::ADDRESSES_MAX;
use orbweave_model::{NodeId, PublicKey, Signature, wire};
use orbweave_trust::{SecretKey, Strict};
use std::net::SocketAddr;

/// Maximum size of an encoded message.
const MESSAGE_BYTES_MAX: usize = 1_024;

/// The payload of a control frame. Exactly one field is set.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Message {
    /// A probe.
    #[n(0)]
    pub ping: Option<Ping>,
    /// The response to a direct probe.
    #[n(1)]
    pub pong: Option<Pong>,
    /// The response to a relayed probe.
    #[n(2)]
    pub signed_pong: Option<SignedPong>,
}

/// A probe that tests one path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Ping {
    /// A random number that identifies the probe.
    #[n(0)]
    pub nonce: u64,
    /// Whether the receiver should send probes too, to verify its own direction and open its NAT.
    #[n(1)]
    pub requests_return_probes: bool,
}

/// The response to a direct path probe. It needs no signature, because the frame that carries it is
/// authenticated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Pong {
    /// The probe's nonce.
    #[n(0)]
    pub nonce: u64,
    /// The probe's source address as the responder observed it, if the probe came over UDP.
    #[n(1)]
    pub observed_address: Option<SocketAddr>,
    /// Whether the responder's QUIC connection accepts plain QUIC packets, not wrapped in path frames, from
    /// the probe's source address.
    #[n(2)]
    pub accepts_plain_quic_packets: bool,
    /// The number of peers that the responder is continually probing. The prober lengthens its pause between
    /// probe rounds in proportion, to limit the responder's load.
    #[n(3)]
    pub probed_peer_count: u16,
}

/// An encoded [`RelayedPong`], signed so that no relay can make a dead node look alive.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct SignedPong {
    /// The signed bytes.
    #[n(0)]
    pub signed_bytes: ByteVec,
    /// The responder's signature.
    #[n(1)]
    pub signature: Signature,
}

/// The response to a relayed probe.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct RelayedPong {
    /// The probe's nonce.
    #[n(0)]
    pub nonce: u64,
    /// The random id of the current run of the responder's process. `None` unless the responder has a link to
    /// the prober.
    #[n(1)]
    pub boot_id: Option<u64>,
    /// Number of relays that the probe traversed.
    #[n(2)]
    pub relays_traversed: u8,
    /// Whether one of the relays traversed forwards only probes, not data.
    #[n(3)]
    pub is_probe_only: bool,
    /// The short id of the last relay, which reaches the responder directly.
    #[n(4)]
    pub last_relay_short_id: u64,
    /// Addresses at which the responder may be reachable.
    #[n(5)]
    pub responder_addresses: Vec<SocketAddr>,
    /// The short id of the node that sent the probe. It is part of the signed data, so that a relay cannot
    /// change it.
    #[n(6)]
    pub prober_short_id: u64,
    /// The number of peers that the responder is continually probing. See [`Pong::probed_peer_count`].
    #[n(7)]
    pub probed_peer_count: u16,
}

impl Message {
    /// Encodes the message for the wire.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Decodes a message. Returns `None` if the bytes are malformed or too long.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        wire::decode_open("a path probe", bytes, MESSAGE_BYTES_MAX).ok()
    }
}

impl RelayedPong {
    /// Signs the response.
    pub fn sign(&self, key: &SecretKey) -> SignedPong {
        let body = wire::encode(self);
        SignedPong { signature: key.sign_path_probe(&body), signed_bytes: body.into() }
    }
}

impl SignedPong {
    /// Decodes the body without checking the signature.
    pub fn decode_unverified(&self) -> Option<RelayedPong> {
        let pong: RelayedPong =
            wire::decode_open("a probe response", &self.signed_bytes, MESSAGE_BYTES_MAX).ok()?;
        (pong.responder_addresses.len() <= ADDRESSES_MAX).then_some(pong)
    }

    /// Returns whether `node` signed the body.
    pub fn is_signed_by(&self, node: NodeId) -> bool {
        Strict::check_path_probe(&PublicKey(node.0), &self.signed_bytes, &self.signature)
    }
}
