//! Secrets: access control, and the routing of requests for their values.
//!
//! An operator's record identifies each value by a salted hash. The value is stored on the node where it was
//! set, and on nodes that may run a workload that uses it. A node that lacks a value sends a [`Request`],
//! which other nodes forward until it reaches a holder. The holder authorises the request itself and encrypts
//! the value for the requester, so intermediate nodes can neither read nor modify it. Holders also maintain
//! [three copies](copies) of each value.

#[doc(hidden)]
pub mod certificates;
#[doc(hidden)]
pub mod changes;
#[doc(hidden)]
pub mod copies;
mod route;
#[cfg(test)]
mod tests;
mod view;

pub use route::{HOPS_MAX, Request};
pub use view::Secrets;
#[doc(hidden)]
pub use view::StoredSecret;

use crate::common::concat_cbor_maps;
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Hash, NodeId, PublicKey, Selector, limit};

/// Maximum size of a secret's value, in bytes.
pub const VALUE_BYTES_MAX: usize = 32 * 1024;
/// Length in bytes of the random salt that is hashed together with a secret's value. The salt is kept as
/// secret as the value, because otherwise the published hash could be used to confirm a guess.
pub const SALT_BYTES: usize = 32;

/// The body of a secret's record.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Secret {
    /// Version of the secret, incremented with each change.
    #[n(0)]
    pub version: u64,
    /// Hash of the salt and the value, or `None` if the secret is deleted.
    #[n(1)]
    pub hash: Option<Hash>,
    /// The node on which the secret was set, which stores its value.
    #[n(2)]
    pub origin: NodeId,
    /// The zone of the node on which the secret was set.
    #[n(3)]
    pub zone: String,
}

/// Whether a node should store the value of a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keep {
    /// The node stores the value, and fetches it if necessary.
    Yes,
    /// The node does not need the value, but keeps it if it is already on disk. That copy may be the last if
    /// the node on which the secret was set is lost.
    IfSaved,
    /// The node discards the value.
    No,
}

/// Extra fields in a secret's record that mark the value as withheld from workloads. A value is withheld if
/// it was set with a key that has since been revoked. Older nodes interpret such a record as a deletion.
#[derive(Encode, Decode)]
#[cbor(map)]
struct WithheldSecretFields {
    #[n(10)]
    revoked_key: PublicKey,
    #[n(11)]
    value_hash: Hash,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct HolderSelectorField {
    #[n(12)]
    requires: Selector,
}

impl Secret {
    /// Adds the conditions that a node must meet to receive the value to a record body.
    #[doc(hidden)]
    pub fn restrict_holders(body: Vec<u8>, requires: Selector) -> Vec<u8> {
        if requires.is_empty() {
            body
        } else {
            concat_cbor_maps(&body, &wire::encode(&HolderSelectorField { requires }))
        }
    }

    /// Returns the conditions that [`Secret::restrict_holders`] added.
    #[doc(hidden)]
    pub fn holder_selector(body: &[u8]) -> Selector {
        let field = wire::decode_open::<HolderSelectorField>("a secret", body, limit::RECORD_BYTES_MAX);
        field.map(|field| field.requires).unwrap_or_default()
    }

    /// Encodes a record body that marks the secret as withheld: nodes keep the value but provide it to no
    /// workload. `revoked` is the revoked key with which the secret was set.
    #[doc(hidden)]
    pub fn encode_withheld(&self, revoked: PublicKey) -> Vec<u8> {
        let Some(hash) = self.hash else { return self.encode() };
        concat_cbor_maps(
            &Self { hash: None, ..self.clone() }.encode(),
            &wire::encode(&WithheldSecretFields { revoked_key: revoked, value_hash: hash }),
        )
    }

    /// Decodes the body of a secret's record. Unlike [`Secret::decode`], a withheld secret keeps its hash,
    /// and is returned together with the revoked key that set it.
    #[doc(hidden)]
    pub fn decode_including_withheld(body: &[u8]) -> Result<(Self, Option<PublicKey>), WireError> {
        let secret = Self::decode(body)?;
        Ok(match wire::decode_open("a secret", body, limit::RECORD_BYTES_MAX) {
            Ok(WithheldSecretFields { revoked_key: revoked, value_hash: hash }) => {
                (Self { hash: Some(hash), ..secret }, Some(revoked))
            }
            Err(_) => (secret, None),
        })
    }

    /// Encodes the secret as a record body.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Decodes a record body.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        wire::decode_open("a secret", body, limit::RECORD_BYTES_MAX)
    }
}
