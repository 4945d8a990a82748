//! Secrets: who may have which, and whom to ask for one.
//!
//! An operator's record names each value by a salted hash. The value is on the node where it was set, and on those that
//! may run a workload which names it. A node that lacks one sends a [`Request`], which others forward until it reaches a
//! holder. The holder judges the request itself, and seals the value to its author: nodes on the way can neither read
//! nor change it. Holders also keep [three copies](copies) of each value.

#[doc(hidden)]
pub mod copies;
mod route;
#[cfg(test)]
mod tests;
mod view;

pub use route::{HOPS_MAX, Request};
pub use view::Secrets;
#[doc(hidden)]
pub use view::Stored;

use crate::common::joined;
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Hash, NodeId, PublicKey, limit};

/// The longest value.
pub const VALUE_BYTES_MAX: usize = 32 * 1024;
/// Random bytes before a value, as secret as it is: without them its hash would confirm a guess.
pub const SALT_BYTES: usize = 32;

/// The body of a secret's record.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Secret {
    /// Counts up with each change.
    #[n(0)]
    pub version: u64,
    /// Of the salt and the value; none once it is deleted.
    #[n(1)]
    pub hash: Option<Hash>,
    /// The node where it was set, which keeps it.
    #[n(2)]
    pub origin: NodeId,
    /// That node's zone.
    #[n(3)]
    pub zone: String,
}

/// Whether a node keeps the value of a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keep {
    /// It fetches it if need be.
    Yes,
    /// It has no use for it; but the origin may be lost, and a copy on its disk the last one.
    IfSaved,
    /// It forgets it.
    No,
}

/// The keys of a secret's record that withhold its value. Released nodes read the record as a deletion.
#[derive(Encode, Decode)]
#[cbor(map)]
struct Withheld {
    #[n(10)]
    revoked: PublicKey,
    #[n(11)]
    hash: Hash,
}

impl Secret {
    /// The body of a record under which nodes keep the value but give it to no workload, because the key that set
    /// it is revoked.
    #[doc(hidden)]
    pub fn encode_withheld(&self, revoked: PublicKey) -> Vec<u8> {
        let Some(hash) = self.hash else { return self.encode() };
        joined(&Self { hash: None, ..self.clone() }.encode(), &wire::encode(&Withheld { revoked, hash }))
    }

    /// Like [`Secret::decode`], with the hash of a withheld value and the revoked key.
    #[doc(hidden)]
    pub fn decode_stored(body: &[u8]) -> Result<(Self, Option<PublicKey>), WireError> {
        let secret = Self::decode(body)?;
        Ok(match wire::decode_open("a secret", body, limit::RECORD_BYTES_MAX) {
            Ok(Withheld { revoked, hash }) => (Self { hash: Some(hash), ..secret }, Some(revoked)),
            Err(_) => (secret, None),
        })
    }

    /// The bytes of a record's body.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Reads a record's body.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        wire::decode_open("a secret", body, limit::RECORD_BYTES_MAX)
    }
}
