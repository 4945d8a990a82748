//! The signed values of the ticket ledger, and the proof that a joining node holds a ticket.

use crate::key::{SecretKey, Strict};
use minicbor::encode::{self, Write};
use minicbor::{Decode, Decoder, Encode, Encoder, decode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Hash, MeshId, NodeId, PublicKey, Signature};
use zeroize::Zeroizing;

/// Signing prefixes, in the form of those of [`Domain`](crate::Domain), which is released and cannot grow.
pub(super) const TERMS_PREFIX: &[u8] = b"orbweave/v1/ticket-terms\0";
pub(super) const UPDATE_PREFIX: &[u8] = b"orbweave/v1/ticket-update\0";
const PROOF_PREFIX: &[u8] = b"orbweave/v1/ticket-proof\0";

/// A value with the bytes that were signed, which are stored and forwarded as received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Signed<T> {
    pub value: T,
    pub signer: PublicKey,
    payload: Vec<u8>,
    signature: Signature,
}

impl<T> Signed<T> {
    pub fn new(prefix: &[u8], mesh: MeshId, key: &SecretKey, value: T) -> Self
    where
        T: Encode<()>,
    {
        let payload = wire::encode(&value);
        let signature = key.sign_prefixed(&[prefix, mesh.as_bytes(), &payload].concat());
        Self { value, signer: key.public(), payload, signature }
    }

    pub fn is_authentic(&self, prefix: &[u8], mesh: MeshId) -> bool {
        let message = [prefix, mesh.as_bytes(), &self.payload].concat();
        Strict::check_prefixed(&self.signer, &message, &self.signature)
    }
}

impl<C, T> Encode<C> for Signed<T> {
    fn encode<W: Write>(&self, e: &mut Encoder<W>, _: &mut C) -> Result<(), encode::Error<W::Error>> {
        e.array(3)?.bytes(&self.payload)?.encode(self.signer)?.encode(self.signature)?.ok()
    }
}

impl<'b, C, T: for<'p> Decode<'p, ()>> Decode<'b, C> for Signed<T> {
    fn decode(d: &mut Decoder<'b>, _: &mut C) -> Result<Self, decode::Error> {
        if d.array()? != Some(3) {
            return Err(decode::Error::message("expected a payload, a key and a signature"));
        }
        let payload = d.bytes()?;
        let value = minicbor::decode(payload)?;
        Ok(Self { value, payload: payload.to_vec(), signer: d.decode()?, signature: d.decode()? })
    }
}

/// A join request that proves possession of a ticket without revealing its token. It admits only the node for
/// which it was made, so it is safe to send to any node.
///
/// Keys 0 and 1 are those of a request with a token, so older nodes refuse it as an unknown ticket.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct TicketProof {
    /// The ticket's ID, which is the hash of its token.
    #[n(0)]
    pub ticket_id: Hash,
    /// The name that the joining node requests.
    #[n(1)]
    pub node_name: String,
    #[n(3)]
    signature: Signature,
}

impl TicketProof {
    /// Maximum size of an encoded proof.
    pub const BYTES_MAX: usize = 4 * 1024;

    /// Creates the proof with which `node` joins `mesh` under `name`.
    pub fn new(token: &[u8; 32], mesh: MeshId, node: NodeId, name: &str) -> Self {
        let signature = proof_key(token).sign_prefixed(&proof_message(mesh, node, name));
        Self { ticket_id: Hash::of(token), node_name: name.to_owned(), signature }
    }

    /// Encodes the proof as a join request.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Decodes a join request. Fails for a request of another kind.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        wire::decode_open("a join request", bytes, Self::BYTES_MAX)
    }

    pub(super) fn is_valid(&self, key: &PublicKey, mesh: MeshId, node: NodeId) -> bool {
        Strict::check_prefixed(key, &proof_message(mesh, node, &self.node_name), &self.signature)
    }
}

/// Returns the key that signs a ticket's proofs. It cannot be derived from the ticket's ID.
pub(super) fn proof_key(token: &[u8; 32]) -> SecretKey {
    SecretKey::from_bytes(*Zeroizing::new(blake3::derive_key("orbweave v1 ticket proof key", token)))
}

fn proof_message(mesh: MeshId, node: NodeId, name: &str) -> Vec<u8> {
    [PROOF_PREFIX, mesh.as_bytes(), node.as_bytes(), name.as_bytes()].concat()
}
