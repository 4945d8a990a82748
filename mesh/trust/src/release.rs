//! Releases: a publisher's signed statement about a component, and its verification.

pub(crate) mod dsse;
pub(crate) mod rollback;

use crate::authority::Authority;
use crate::envelope::{EnvelopeError, KeyedSignature};
use crate::key::{Domain, RELEASE_PAYLOAD_TYPE, SecretKey, SignatureCheck};
use crate::role::Roles;
use crate::text;
use dsse::DsseEnvelope;
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Hash, MeshId, PublicKey, Wall, limit};
use rollback::{RollbackError, RollbackGuard};
use serde::Serialize;
use std::sync::Arc;

/// Maximum length of a name, version or interface in a release, in bytes.
pub const RELEASE_TEXT_BYTES_MAX: usize = 128;
/// Maximum number of imports, and of exports, in one release.
pub const INTERFACES_MAX: usize = 128;

const DOCUMENT_NAME_IN_ERRORS: &str = "the release statement";

/// A publisher's statement about a component.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize)]
#[cbor(map)]
#[serde(rename_all = "camelCase")]
pub struct ReleaseStatement {
    /// The component's name. Sequence numbers are tracked per publisher and name.
    #[n(0)]
    pub name: String,
    /// The human-readable version. Releases are ordered by `sequence`, not by version.
    #[n(1)]
    pub version: String,
    /// The BLAKE3 hash of the component, by which it is fetched.
    #[n(2)]
    pub blake3: Hash,
    /// The SHA-256 hash of the component, which other tools and registries use.
    #[n(3)]
    #[cbor(with = "minicbor::bytes")]
    #[serde(serialize_with = "text::serialize_hex")]
    pub sha256: [u8; 32],
    /// The component's length in bytes.
    #[n(4)]
    pub size: u64,
    /// The interfaces that the component imports.
    #[n(5)]
    pub imports: Vec<String>,
    /// The interfaces that the component exports.
    #[n(6)]
    pub exports: Vec<String>,
    /// The key that signs the release.
    #[n(7)]
    pub publisher: PublicKey,
    /// Time from which nodes accept new deployments of this release, inclusive.
    #[n(8)]
    pub not_before: Wall,
    /// Time from which nodes reject new deployments of this release.
    #[n(9)]
    pub expires: Wall,
    /// Sequence number, which must not decrease between releases. Nodes reject a lower one as a rollback.
    #[n(10)]
    pub sequence: u64,
    /// The mesh to which the release is restricted, or `None` for any mesh.
    #[n(11)]
    pub mesh: Option<MeshId>,
}

/// The reason why the contents of a release statement are invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StatementFault {
    /// A name, version, import or export is empty, too long, or contains control characters.
    #[error("the release statement's {0} must be 1 to {RELEASE_TEXT_BYTES_MAX} bytes of printable text")]
    Text(&'static str),
    /// The release lists too many imports or exports.
    #[error("the release statement lists more than {INTERFACES_MAX} {0}")]
    TooMany(&'static str),
    /// The component is empty or exceeds the size limit.
    #[error("the component's size must be 1 to {} bytes", limit::COMPONENT_BYTES_MAX)]
    Size,
    /// The release's expiry time is not later than the start of its validity period.
    #[error("the release would never be valid: its expiry time must be later than its start time")]
    Times,
}

/// The reason why a release was rejected. No state was changed, and its component must not run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReleaseError {
    /// The bytes are not a release envelope, or were altered.
    #[error("the release is malformed: {0}")]
    Malformed(#[source] WireError),
    /// The envelope's payload is not a release statement.
    #[error("the release is malformed: its payload type is {found:?}, but must be {RELEASE_PAYLOAD_TYPE:?}")]
    OtherType {
        /// The envelope's payload type, truncated.
        found: String,
    },
    /// The envelope has more than one signature.
    #[error("the release is malformed: it has {count} signatures, but must have exactly one")]
    TooManySignatures {
        /// Number of signatures in the envelope.
        count: usize,
    },
    /// The statement's contents are invalid.
    #[error("the release is malformed: {0}")]
    Fault(#[from] StatementFault),
    /// The release has no signature.
    #[error("the release is unsigned: sign it with `orbweave sign` and a publisher key that the mesh trusts")]
    Unsigned,
    /// The release is signed by a key other than its stated publisher.
    #[error(
        "the release of {name} is wrongly signed: it names {publisher} as its publisher but is signed by {signer}"
    )]
    WrongSigner {
        /// The release's name.
        name: String,
        /// The publisher named in the release.
        publisher: PublicKey,
        /// The key that signed the release.
        signer: PublicKey,
    },
    /// The release's signature is invalid.
    #[error(
        "the release of {name} is wrongly signed: the signature of {publisher} does not match, so it was altered after signing or signed by another key"
    )]
    BadSignature {
        /// The release's name.
        name: String,
        /// The publisher whose signature failed to verify.
        publisher: PublicKey,
    },
    /// The release is restricted to another mesh.
    #[error("the release of {name} is for mesh {found}, but this is mesh {expected}")]
    OtherMesh {
        /// The release's name.
        name: String,
        /// The ID of this mesh.
        expected: MeshId,
        /// The mesh ID in the release.
        found: MeshId,
    },
    /// The publisher is revoked.
    #[error("the publisher {publisher} of {name} is revoked: none of its releases run in this mesh")]
    Revoked {
        /// The release's name.
        name: String,
        /// The revoked publisher key.
        publisher: PublicKey,
    },
    /// The publisher never had the `publish` role in this mesh, or its delegation has expired.
    #[error(
        "the publisher {publisher} of {name} is not trusted: it has no current right to publish in this \
         mesh; have the root keys delegate that right"
    )]
    UntrustedPublisher {
        /// The release's name.
        name: String,
        /// The publisher key that lacks the `publish` role.
        publisher: PublicKey,
    },
    /// The release is not valid yet.
    #[error(
        "the release of {name} is not yet valid: its validity starts at {not_before}, and it is {now} UTC"
    )]
    NotYetValid {
        /// The release's name.
        name: String,
        /// Start of the validity period.
        not_before: Wall,
        /// The time of the verification.
        now: Wall,
    },
    /// The release has expired.
    #[error(
        "the release of {name} has expired: its validity ended at {expires}, and it is {now} UTC; sign the \
         release again"
    )]
    Expired {
        /// The release's name.
        name: String,
        /// End of the validity period.
        expires: Wall,
        /// The time of the verification.
        now: Wall,
    },
    /// The rollback protection rejected the release, usually because this node has already accepted a release
    /// with a higher sequence number.
    #[error("the release of {name} is refused: {fault}")]
    Rollback {
        /// The release's name.
        name: String,
        /// The rollback guard's error.
        #[source]
        fault: RollbackError,
    },
}

/// A verified release. It can only be created by [`Release::verify`] and [`Release::verify_for_resume`].
/// Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Release(Arc<ReleaseInner>);

#[derive(Debug, PartialEq, Eq)]
struct ReleaseInner {
    statement: ReleaseStatement,
    encoded_envelope: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ExpiryCheck {
    Enforced,
    Skipped,
}

impl ReleaseStatement {
    /// Returns the name and the publisher of each part that the entries after the exports list.
    #[doc(hidden)]
    pub fn part_publishers(&self) -> impl Iterator<Item = (&str, PublicKey)> {
        self.exports.iter().filter_map(|entry| {
            let (part, publisher) = entry.strip_prefix("part/")?.split_once("/publisher=")?;
            Some((part, publisher.parse().ok()?))
        })
    }

    /// Signs the statement without validating it, and returns the encoded envelope. `publisher` must be the
    /// key that the statement names, or the result fails verification.
    pub fn sign(&self, publisher: &SecretKey) -> Vec<u8> {
        let payload = wire::encode(self);
        let signature = publisher.sign(Domain::Release, &payload);
        let signatures = vec![KeyedSignature { key: publisher.public(), signature }];
        wire::encode(&DsseEnvelope { payload_type: RELEASE_PAYLOAD_TYPE.to_owned(), payload, signatures })
    }

    /// Returns the statement in an envelope without a signature. Every node rejects such a release, so this
    /// is only for tests and security exercises.
    pub fn unsigned(&self) -> Vec<u8> {
        let payload = wire::encode(self);
        wire::encode(&DsseEnvelope {
            payload_type: RELEASE_PAYLOAD_TYPE.to_owned(),
            payload,
            signatures: Vec::new(),
        })
    }

    /// Validates the statement's contents.
    pub fn check(&self) -> Result<(), StatementFault> {
        let lists = [("imports", &self.imports), ("exports", &self.exports)];
        for (what, list) in lists {
            if list.len() > INTERFACES_MAX {
                return Err(StatementFault::TooMany(what));
            }
        }
        let fields = [("name", &self.name), ("version", &self.version)];
        let entries = lists.into_iter().flat_map(|(what, list)| list.iter().map(move |text| (what, text)));
        for (what, text) in fields.into_iter().chain(entries) {
            if !text::is_printable(text, RELEASE_TEXT_BYTES_MAX) {
                return Err(StatementFault::Text(what));
            }
        }
        if self.size == 0 || self.size > limit::COMPONENT_BYTES_MAX {
            return Err(StatementFault::Size);
        }
        if self.expires <= self.not_before { Err(StatementFault::Times) } else { Ok(()) }
    }
}

impl Release {
    /// Verifies a release for admission. Does not update `guard`: call [`RollbackGuard::note`] once the
    /// release is admitted.
    pub fn verify(
        bytes: &[u8],
        authority: &Authority,
        guard: &RollbackGuard,
        now: Wall,
        check: &dyn SignatureCheck,
    ) -> Result<Release, ReleaseError> {
        Self::verify_with_expiry_check(bytes, authority, guard, now, check, ExpiryCheck::Enforced)
    }

    /// Verifies a previously admitted release after a cold restart. Like [`Release::verify`], but ignores the
    /// expiry of the release and of its publisher's delegation. Known revocations still apply.
    pub fn verify_for_resume(
        bytes: &[u8],
        authority: &Authority,
        guard: &RollbackGuard,
        now: Wall,
        check: &dyn SignatureCheck,
    ) -> Result<Release, ReleaseError> {
        Self::verify_with_expiry_check(bytes, authority, guard, now, check, ExpiryCheck::Skipped)
    }

    fn verify_with_expiry_check(
        bytes: &[u8],
        authority: &Authority,
        guard: &RollbackGuard,
        now: Wall,
        check: &dyn SignatureCheck,
        expiry: ExpiryCheck,
    ) -> Result<Release, ReleaseError> {
        let statement = read_signed_statement(bytes, check)?;
        let ReleaseStatement { publisher, not_before, expires, .. } = statement;
        let name = || statement.name.clone();
        let expected = authority.mesh();
        if let Some(found) = statement.mesh.filter(|mesh| *mesh != expected) {
            return Err(ReleaseError::OtherMesh { name: name(), expected, found });
        }
        if authority.is_revoked(&publisher) {
            return Err(ReleaseError::Revoked { name: name(), publisher });
        }
        if let Some((part, publisher)) =
            statement.part_publishers().find(|(_, key)| authority.is_revoked(key))
        {
            return Err(ReleaseError::Revoked { name: format!("the part {part} of {}", name()), publisher });
        }
        let trusted = match expiry {
            ExpiryCheck::Enforced => authority.may_change(&publisher, Roles::PUBLISH, &statement.name, now),
            ExpiryCheck::Skipped => authority.was_entrusted_with(&publisher, Roles::PUBLISH, &statement.name),
        };
        if !trusted {
            return Err(ReleaseError::UntrustedPublisher { name: name(), publisher });
        }
        if now < not_before {
            return Err(ReleaseError::NotYetValid { name: name(), not_before, now });
        }
        if expires <= now && expiry == ExpiryCheck::Enforced {
            return Err(ReleaseError::Expired { name: name(), expires, now });
        }
        guard
            .check(&publisher, &statement.name, statement.sequence)
            .map_err(|fault| ReleaseError::Rollback { name: name(), fault })?;
        Ok(Self(Arc::new(ReleaseInner { statement, encoded_envelope: bytes.to_vec() })))
    }

    /// Returns a release's statement if its stated publisher signed it, whether or not that publisher is
    /// trusted. For display, and for checks before a release is submitted. The result does not authorise
    /// running the component.
    pub fn read(bytes: &[u8], check: &dyn SignatureCheck) -> Result<ReleaseStatement, ReleaseError> {
        read_signed_statement(bytes, check)
    }

    /// Returns the publisher's statement.
    pub fn statement(&self) -> &ReleaseStatement {
        &self.0.statement
    }

    /// Returns the envelope as received, which is the form that is stored and forwarded.
    pub fn bytes(&self) -> &[u8] {
        &self.0.encoded_envelope
    }
}

/// Decodes and validates a statement, and checks that its stated publisher signed it. Does not check that the
/// publisher is trusted.
fn read_signed_statement(bytes: &[u8], check: &dyn SignatureCheck) -> Result<ReleaseStatement, ReleaseError> {
    let (envelope, signed_by) = DsseEnvelope::decode(bytes).map_err(|fault| match fault {
        EnvelopeError::Wire(fault) => ReleaseError::Malformed(fault),
        EnvelopeError::Unsigned { .. } => ReleaseError::Unsigned,
        EnvelopeError::TooManySignatures { count, .. } => ReleaseError::TooManySignatures { count },
        EnvelopeError::Disorder { what } => ReleaseError::Malformed(WireError::NotCanonical { what }),
    })?;
    if envelope.payload_type != RELEASE_PAYLOAD_TYPE {
        return Err(ReleaseError::OtherType { found: envelope.payload_type.chars().take(80).collect() });
    }
    let statement: ReleaseStatement =
        wire::decode_open(DOCUMENT_NAME_IN_ERRORS, &envelope.payload, limit::RELEASE_BYTES_MAX)
            .map_err(ReleaseError::Malformed)?;
    statement.check()?;
    let publisher = statement.publisher;
    if signed_by.key != publisher {
        return Err(ReleaseError::WrongSigner { name: statement.name, publisher, signer: signed_by.key });
    }
    if !check.check(&publisher, Domain::Release, &envelope.payload, &signed_by.signature) {
        return Err(ReleaseError::BadSignature { name: statement.name, publisher });
    }
    Ok(statement)
}
