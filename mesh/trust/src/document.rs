//! Trust documents, with which the root keys delegate roles or revoke keys after the mesh was created.

use crate::envelope::{EndorsementError, EnvelopeError, KeyedSignature, SIGNATURES_MAX, SignedEnvelope};
use crate::genesis::Genesis;
use crate::key::{Domain, SecretKey, SignatureCheck};
use crate::role::Roles;
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{MeshId, PublicKey, Wall};
use serde::Serialize;

/// Maximum size of a trust document, including its envelope.
pub const DOCUMENT_BYTES_MAX: usize = 8 * 1024;

const DOCUMENT_NAME_IN_ERRORS: &str = "the trust document";
const KIND_DELEGATE: u8 = 0;
const KIND_REVOKE: u8 = 1;

/// A statement by the root keys about another key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum TrustStatement {
    /// Grants roles to a key until a given time. Multiple delegations to one key are cumulative.
    Delegate {
        /// The key that receives the roles.
        key: PublicKey,
        /// The delegated roles.
        roles: Roles,
        /// End of the delegation, inclusive.
        not_after: Wall,
    },
    /// Permanently removes a key's roles and membership, regardless of documents that arrive before or after.
    Revoke {
        /// The revoked key, which may belong to a node, a delegate, a publisher, an operator or a root.
        key: PublicKey,
    },
}

/// The reason why a trust document was rejected. No state was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TrustError {
    /// The bytes are not a signed envelope.
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    /// The payload could not be decoded.
    #[error(transparent)]
    Body(#[from] WireError),
    /// The document belongs to another mesh.
    #[error("the trust document belongs to mesh {found}, but this is mesh {expected}")]
    OtherMesh {
        /// The ID of this mesh.
        expected: MeshId,
        /// The mesh ID in the document.
        found: MeshId,
    },
    /// The document is not validly signed by enough root keys.
    #[error("the trust document is refused: {0}")]
    Endorsement(#[from] EndorsementError),
    /// The document is of a kind that only a newer version of Orbweave supports.
    #[error(
        "the trust document is validly signed, but this version does not support its kind {kind}: update \
         this node"
    )]
    UnknownKind {
        /// The unrecognised kind number in the document.
        kind: u8,
    },
    /// The document lacks a field that its kind requires.
    #[error("the trust document is missing {field}")]
    Incomplete {
        /// Description of the missing field.
        field: &'static str,
    },
    /// The limit on stored documents has been reached.
    #[error("this node already stores the maximum of {max} {what}")]
    TooMany {
        /// The type of document: "delegations" or "revocations".
        what: &'static str,
        /// Maximum number of stored documents of this type.
        max: usize,
    },
}

/// The payload of a trust document. It is a flat, extensible map, so that later versions can add kinds and
/// fields.
#[derive(Encode, Decode)]
#[cbor(map)]
struct TrustDocumentPayload {
    #[n(0)]
    mesh: MeshId,
    #[n(1)]
    statement_kind: u8,
    #[n(2)]
    subject_key: Option<PublicKey>,
    #[n(3)]
    roles: Option<Roles>,
    #[n(4)]
    not_after: Option<Wall>,
    /// The zone of [`Roles::ADMIT_TO_ZONE`].
    #[n(5)]
    zone: Option<String>,
}

impl TrustDocumentPayload {
    fn to_statement(&self) -> Result<TrustStatement, TrustError> {
        let key = self.subject_key.ok_or(TrustError::Incomplete { field: "a subject key" });
        match self.statement_kind {
            KIND_DELEGATE => Ok(TrustStatement::Delegate {
                key: key?,
                roles: self.roles.ok_or(TrustError::Incomplete { field: "roles" })?,
                not_after: self.not_after.ok_or(TrustError::Incomplete { field: "an expiry time" })?,
            }),
            KIND_REVOKE => Ok(TrustStatement::Revoke { key: key? }),
            kind => Err(TrustError::UnknownKind { kind }),
        }
    }
}

impl TrustStatement {
    /// Signs the statement for one mesh with each of the given root keys. Does not check that the keys meet
    /// the mesh's signature threshold; [`TrustStatement::verify`] does.
    pub fn sign(&self, mesh: MeshId, roots: &[&SecretKey]) -> Vec<u8> {
        self.sign_for_zone(mesh, roots, None)
    }

    /// Like [`TrustStatement::sign`], and names the zone of a delegation of [`Roles::ADMIT_TO_ZONE`].
    #[doc(hidden)]
    pub fn sign_for_zone(&self, mesh: MeshId, roots: &[&SecretKey], zone: Option<String>) -> Vec<u8> {
        let body = match *self {
            Self::Delegate { key, roles, not_after } => TrustDocumentPayload {
                mesh,
                statement_kind: KIND_DELEGATE,
                subject_key: Some(key),
                roles: Some(roles),
                not_after: Some(not_after),
                zone,
            },
            Self::Revoke { key } => TrustDocumentPayload {
                mesh,
                statement_kind: KIND_REVOKE,
                subject_key: Some(key),
                roles: None,
                not_after: None,
                zone: None,
            },
        };
        SignedEnvelope::new(Domain::TrustDocument, wire::encode(&body), roots).encode()
    }

    /// Adds another root key's signature to a document. The document does not need to have reached the
    /// signature threshold.
    pub fn cosign(document: &[u8], root: &SecretKey) -> Result<Vec<u8>, EnvelopeError> {
        let mut signed =
            SignedEnvelope::decode(DOCUMENT_NAME_IN_ERRORS, document, DOCUMENT_BYTES_MAX, SIGNATURES_MAX)?;
        let signature = root.sign(Domain::TrustDocument, &signed.payload);
        signed.add_signature(KeyedSignature { key: root.public(), signature });
        Ok(signed.encode())
    }

    /// Verifies a document against this mesh's genesis document. Revocations are not considered;
    /// [`Authority`](crate::Authority) applies them.
    pub fn verify(
        document: &[u8],
        mesh: MeshId,
        genesis: &Genesis,
        check: &dyn SignatureCheck,
    ) -> Result<TrustStatement, TrustError> {
        verify_and_decode(document, mesh, genesis, check)?.1
    }

    /// Decodes a previously verified document, without checking its signatures again.
    #[doc(hidden)]
    pub fn decode_unchecked(document: &[u8]) -> Option<TrustStatement> {
        let signed =
            SignedEnvelope::decode(DOCUMENT_NAME_IN_ERRORS, document, DOCUMENT_BYTES_MAX, SIGNATURES_MAX)
                .ok()?;
        wire::decode_open::<TrustDocumentPayload>(
            DOCUMENT_NAME_IN_ERRORS,
            &signed.payload,
            DOCUMENT_BYTES_MAX,
        )
        .ok()?
        .to_statement()
        .ok()
    }

    /// Returns the key that the statement applies to.
    pub fn key(&self) -> &PublicKey {
        match self {
            Self::Delegate { key, .. } | Self::Revoke { key } => key,
        }
    }
}

/// Returns the zone that a verified document names.
pub(crate) fn zone_of(signed: &SignedEnvelope) -> Option<String> {
    wire::decode_open::<TrustDocumentPayload>(DOCUMENT_NAME_IN_ERRORS, &signed.payload, DOCUMENT_BYTES_MAX)
        .ok()?
        .zone
}

/// Verifies a document, and returns its envelope and its statement. The inner result is an error if this
/// version cannot interpret the statement.
pub(crate) fn verify_and_decode(
    document: &[u8],
    mesh: MeshId,
    genesis: &Genesis,
    check: &dyn SignatureCheck,
) -> Result<(SignedEnvelope, Result<TrustStatement, TrustError>), TrustError> {
    let signed =
        SignedEnvelope::decode(DOCUMENT_NAME_IN_ERRORS, document, DOCUMENT_BYTES_MAX, SIGNATURES_MAX)?;
    let body: TrustDocumentPayload =
        wire::decode_open(DOCUMENT_NAME_IN_ERRORS, &signed.payload, DOCUMENT_BYTES_MAX)?;
    if body.mesh != mesh {
        return Err(TrustError::OtherMesh { expected: mesh, found: body.mesh });
    }
    signed.verify_root_signatures(Domain::TrustDocument, &genesis.roots, genesis.threshold, check)?;
    Ok((signed, body.to_statement()))
}
