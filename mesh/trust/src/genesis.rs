//! The genesis document, which defines a mesh. The hash of its payload is the mesh ID.

use crate::envelope::{EndorsementError, EnvelopeError, KeyedSignature, SIGNATURES_MAX, SignedEnvelope};
use crate::key::{Domain, SecretKey, SignatureCheck};
use crate::role::Grant;
use crate::text;
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Hash, MeshId, PublicKey, Wall, WorkloadName};
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;

/// Maximum size of a genesis document, including its envelope.
pub const GENESIS_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of root keys in a mesh.
pub const ROOTS_MAX: usize = SIGNATURES_MAX;
/// Maximum number of keys to which a genesis document grants roles.
pub const GRANTS_MAX: usize = 64;
/// Upper limit on [`Genesis::partition_max`], the longest network partition that a mesh is configured to
/// tolerate.
pub const PARTITION_MAX: Duration = Duration::from_secs(366 * 24 * 3600);

const DOCUMENT_NAME_IN_ERRORS: &str = "the genesis document";

/// The definition of a mesh: its root keys, its initial admission, publisher and operator keys, and the
/// longest partition that it plans for. It is immutable; trust documents extend it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize)]
#[cbor(map)]
#[serde(rename_all = "camelCase")]
pub struct Genesis {
    /// The mesh's human-readable name, an RFC 1123 label.
    #[n(0)]
    pub name: String,
    /// The mesh's root keys, which sign the genesis document and all trust documents.
    #[n(1)]
    pub roots: Vec<PublicKey>,
    /// Number of root keys that must sign the genesis document and every trust document.
    #[n(2)]
    pub threshold: u8,
    /// The initial roles of keys, valid until the key is revoked.
    #[n(3)]
    pub grants: Vec<Grant>,
    /// The longest network partition that the mesh is configured to tolerate, in milliseconds.
    #[n(4)]
    pub partition_max_ms: u64,
    /// Creation time of the mesh.
    #[n(5)]
    pub created: Wall,
    /// Random bytes that give meshes with the same name different IDs.
    #[n(6)]
    #[cbor(with = "minicbor::bytes")]
    #[serde(serialize_with = "text::serialize_hex")]
    pub salt: [u8; 16],
}

/// The reason why the contents of a genesis document are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GenesisFault {
    /// The name is not an RFC 1123 label.
    #[error("the mesh name is invalid: use 1 to 63 lower-case letters, digits and '-'")]
    Name,
    /// There are no root keys, too many, or duplicates.
    #[error("a mesh must have 1 to {ROOTS_MAX} distinct root keys")]
    Roots,
    /// The threshold is zero or exceeds the number of root keys.
    #[error("the signature threshold must be between 1 and the number of root keys")]
    Threshold,
    /// There are too many grants, or two for the same key.
    #[error("roles may be granted to at most {GRANTS_MAX} keys, and only once to each key")]
    Grants,
    /// The longest network partition that the mesh is configured to tolerate is zero or more than a year.
    #[error("the longest network partition that the mesh plans for must last between 1 ms and {} days", PARTITION_MAX.as_secs() / 86_400)]
    Partition,
}

/// The reason why a genesis document was rejected. No state was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GenesisError {
    /// The bytes are not a signed envelope.
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    /// The payload could not be decoded.
    #[error(transparent)]
    Body(#[from] WireError),
    /// The document defines a mesh other than the expected one.
    #[error(
        "the genesis document defines mesh {found}, but mesh {expected} was expected: the ticket or address \
         belongs to another mesh"
    )]
    OtherMesh {
        /// The expected mesh ID.
        expected: MeshId,
        /// The mesh ID of the document.
        found: MeshId,
    },
    /// The document's contents are invalid.
    #[error("the genesis document, which defines the mesh, cannot be used: {0}")]
    Fault(#[from] GenesisFault),
    /// The document is not validly signed by enough of its own root keys.
    #[error("the genesis document, which defines the mesh, is refused: {0}")]
    Endorsement(#[from] EndorsementError),
}

impl Genesis {
    /// Signs the document with each of the given root keys. Does not check that the keys meet the signature
    /// threshold; [`Genesis::verify`] does.
    pub fn sign(&self, roots: &[&SecretKey]) -> Vec<u8> {
        SignedEnvelope::new(Domain::Genesis, wire::encode(self), roots).encode()
    }

    /// Adds another root key's signature to a document. The document does not need to have reached the
    /// signature threshold.
    pub fn cosign(document: &[u8], root: &SecretKey) -> Result<Vec<u8>, EnvelopeError> {
        let mut signed =
            SignedEnvelope::decode(DOCUMENT_NAME_IN_ERRORS, document, GENESIS_BYTES_MAX, SIGNATURES_MAX)?;
        let signature = root.sign(Domain::Genesis, &signed.payload);
        signed.add_signature(KeyedSignature { key: root.public(), signature });
        Ok(signed.encode())
    }

    /// Verifies a document and, if `expected` is given, checks that it defines that mesh.
    ///
    /// The mesh ID is the hash of the *payload*, so adding a signature does not change it.
    pub fn verify(
        document: &[u8],
        expected: Option<MeshId>,
        check: &dyn SignatureCheck,
    ) -> Result<(MeshId, Genesis), GenesisError> {
        let signed =
            SignedEnvelope::decode(DOCUMENT_NAME_IN_ERRORS, document, GENESIS_BYTES_MAX, SIGNATURES_MAX)?;
        let found = MeshId(Hash::of(&signed.payload).0);
        if let Some(expected) = expected.filter(|id| *id != found) {
            return Err(GenesisError::OtherMesh { expected, found });
        }
        let genesis: Genesis =
            wire::decode_open(DOCUMENT_NAME_IN_ERRORS, &signed.payload, GENESIS_BYTES_MAX)?;
        genesis.check()?;
        signed.verify_root_signatures(Domain::Genesis, &genesis.roots, genesis.threshold, check)?;
        Ok((found, genesis))
    }

    /// Validates the document's contents.
    pub fn check(&self) -> Result<(), GenesisFault> {
        if self.name.parse::<WorkloadName>().is_err() {
            return Err(GenesisFault::Name);
        }
        let distinct: BTreeSet<_> = self.roots.iter().collect();
        if self.roots.is_empty() || self.roots.len() > ROOTS_MAX || distinct.len() != self.roots.len() {
            return Err(GenesisFault::Roots);
        }
        if self.threshold == 0 || usize::from(self.threshold) > self.roots.len() {
            return Err(GenesisFault::Threshold);
        }
        let distinct: BTreeSet<_> = self.grants.iter().map(|g| g.key).collect();
        if self.grants.len() > GRANTS_MAX || distinct.len() != self.grants.len() {
            return Err(GenesisFault::Grants);
        }
        if self.partition_max_ms == 0 || self.partition_max() > PARTITION_MAX {
            return Err(GenesisFault::Partition);
        }
        Ok(())
    }

    /// Returns the longest network partition that the mesh is configured to tolerate.
    pub fn partition_max(&self) -> Duration {
        Duration::from_millis(self.partition_max_ms)
    }
}
