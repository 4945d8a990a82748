//! Node certificates. A certificate is signed by an admission key, and makes a node a member of the mesh
//! until a given time.

use crate::authority::Authority;
use crate::envelope::{EnvelopeError, KeyedSignature, SignedEnvelope};
use crate::key::{Domain, SecretKey, SignatureCheck};
use crate::role::Roles;
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Labels, MeshId, NodeId, PublicKey, Wall, WorkloadName};
use serde::Serialize;
use std::time::Duration;

/// Maximum size of a certificate, including its envelope.
pub const CERTIFICATE_BYTES_MAX: usize = 4 * 1024;
/// Minimum lifetime of a certificate, as a multiple of the mesh's longest planned partition. Renewal is due
/// at half the lifetime. This minimum therefore lets a certificate outlast a partition that starts just when
/// renewal is due.
pub const CERTIFICATE_PARTITIONS_MIN: u32 = 2;
/// Maximum lifetime of a certificate.
pub const CERTIFICATE_LIFE_MAX: Duration = Duration::from_secs(5 * 366 * 24 * 3600);
/// Time by which a certificate's validity is backdated, to allow for nodes whose clocks are behind.
pub const CERTIFICATE_BACKDATE: Duration = Duration::from_secs(10 * 60);

const DOCUMENT_NAME_IN_ERRORS: &str = "the certificate";

/// A statement that a node is a member of a mesh.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize)]
#[cbor(map)]
#[serde(rename_all = "camelCase")]
pub struct Certificate {
    /// The mesh that the node belongs to.
    #[n(0)]
    pub mesh: MeshId,
    /// The certified node.
    #[n(1)]
    pub node: NodeId,
    /// The node's human-readable name, an RFC 1123 label.
    #[n(2)]
    pub name: String,
    /// The admission key that signs the certificate.
    #[n(3)]
    pub issuer: PublicKey,
    /// Start of the validity period, inclusive.
    #[n(4)]
    pub not_before: Wall,
    /// End of the validity period, exclusive.
    #[n(5)]
    pub expires: Wall,
    /// Serial number, which orders the certificates of one node. A higher serial is newer.
    #[n(6)]
    pub serial: u64,
}

/// The field of a certificate's payload that earlier releases skip.
#[derive(Encode, Decode)]
#[cbor(map)]
struct LabelsField {
    #[n(7)]
    labels: Labels,
}

/// The reason why a certificate was rejected or could not be created. No state was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// The bytes are not a signed envelope.
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    /// The payload could not be decoded.
    #[error(transparent)]
    Body(#[from] WireError),
    /// The node name is not an RFC 1123 label.
    #[error("the certificate's node name is invalid: use 1 to 63 lower-case letters, digits and '-'")]
    Name,
    /// The certificate belongs to another mesh.
    #[error(
        "the certificate belongs to mesh {found}, but this is mesh {expected}: join this mesh with one of \
         its tickets"
    )]
    OtherMesh {
        /// The ID of this mesh.
        expected: MeshId,
        /// The mesh ID in the certificate.
        found: MeshId,
    },
    /// The certificate is signed by a key other than its stated issuer.
    #[error("the certificate names {issuer} as its issuer but is signed by {signer}")]
    WrongSigner {
        /// The issuer named in the certificate.
        issuer: PublicKey,
        /// The key that signed the certificate.
        signer: PublicKey,
    },
    /// The certificate's signature is invalid.
    #[error(
        "the certificate's signature by {issuer} does not match: the certificate was altered, or signed by \
         another key"
    )]
    BadSignature {
        /// The issuer whose signature failed to verify.
        issuer: PublicKey,
    },
    /// The node's key is revoked.
    #[error("node {node} is revoked and barred from this mesh: it needs a new key and a new ticket")]
    Revoked {
        /// The revoked node.
        node: NodeId,
    },
    /// The issuer may not admit nodes: it never had the role, its delegation has expired, or it is revoked.
    #[error(
        "the certificate's issuer {issuer} may not admit nodes to this mesh, or has lost that role: join \
         again through a node that may admit nodes"
    )]
    UntrustedIssuer {
        /// The issuer named in the certificate.
        issuer: PublicKey,
    },
    /// The certificate's lifetime is too short for the mesh's longest planned partition.
    #[error("the certificate's lifetime is too short: it must be valid for at least {} hours, which is \
         {CERTIFICATE_PARTITIONS_MIN} times the longest network partition that this mesh plans for", .min.as_secs() / 3600)]
    TooShort {
        /// The minimum lifetime.
        min: Duration,
    },
    /// The certificate's lifetime exceeds the maximum, or it does not expire after its start.
    #[error("a certificate must be valid for more than zero and at most {} days", CERTIFICATE_LIFE_MAX.as_secs() / 86_400)]
    Life,
    /// The certificate's validity period has not started yet.
    #[error(
        "the certificate of node {node} is not valid before {not_before}, and it is {now} UTC: check this \
         machine's clock"
    )]
    NotYetValid {
        /// The certified node.
        node: NodeId,
        /// Start of the validity period.
        not_before: Wall,
        /// The time of the verification.
        now: Wall,
    },
    /// The certificate has expired but is otherwise valid. Its node may only renew it.
    #[error("the certificate of node {} has expired: the node cannot take part in the mesh until the \
         certificate is renewed", .certificate.node)]
    Expired {
        /// The expired certificate.
        certificate: Box<Certificate>,
    },
}

impl Certificate {
    /// Creates an unsigned certificate that is valid from `now`. `lifetime` defaults to the minimum for the
    /// mesh's longest partition; a shorter lifetime is an error.
    pub fn draft(
        authority: &Authority,
        node: NodeId,
        name: &str,
        issuer: PublicKey,
        now: Wall,
        lifetime: Option<Duration>,
        serial: u64,
    ) -> Result<Self, CertificateError> {
        let min = Self::life_min(authority);
        // Only a site's own key can renew its certificates, and the machine that has it may be lost.
        let lifetime =
            lifetime.unwrap_or(if authority.is_site_key(&issuer, now) { CERTIFICATE_LIFE_MAX } else { min });
        if lifetime < min {
            return Err(CertificateError::TooShort { min });
        }
        let not_before = now - CERTIFICATE_BACKDATE;
        let certificate = Self {
            mesh: authority.mesh(),
            node,
            name: name.to_owned(),
            issuer,
            not_before,
            expires: now + lifetime,
            serial,
        };
        certificate.validate()?;
        Ok(certificate)
    }

    /// Returns the minimum lifetime of a certificate in this mesh.
    pub fn life_min(authority: &Authority) -> Duration {
        authority.genesis().partition_max().saturating_mul(CERTIFICATE_PARTITIONS_MIN)
    }

    /// Signs the certificate without validating it. `issuer` must be the key that the certificate names, or
    /// the result fails verification.
    pub fn issue(&self, issuer: &SecretKey) -> Vec<u8> {
        self.issue_with_labels(issuer, Labels::default())
    }

    /// Like [`Certificate::issue`], and fixes the node's trusted labels.
    #[doc(hidden)]
    pub fn issue_with_labels(&self, issuer: &SecretKey, labels: Labels) -> Vec<u8> {
        let mut payload = wire::encode(self);
        if !labels.is_empty() {
            payload = wire::concat_cbor_maps(&payload, &wire::encode(&LabelsField { labels }));
        }
        SignedEnvelope::new(Domain::Certificate, payload, &[issuer]).encode()
    }

    /// Returns the trusted labels of a certificate, which the caller must verify.
    #[doc(hidden)]
    pub fn labels_unchecked(bytes: &[u8]) -> Labels {
        let (what, max) = (DOCUMENT_NAME_IN_ERRORS, CERTIFICATE_BYTES_MAX);
        let signed = SignedEnvelope::decode(what, bytes, max, 1).ok();
        let field =
            signed.and_then(|signed| wire::decode_open::<LabelsField>(what, &signed.payload, max).ok());
        field.map(|field| field.labels).unwrap_or_default()
    }

    /// Returns the node's name in a certificate, which the caller must verify.
    #[doc(hidden)]
    pub fn name_unchecked(bytes: &[u8]) -> Option<String> {
        let (what, max) = (DOCUMENT_NAME_IN_ERRORS, CERTIFICATE_BYTES_MAX);
        let signed = SignedEnvelope::decode(what, bytes, max, 1).ok()?;
        Some(wire::decode_open::<Self>(what, &signed.payload, max).ok()?.name)
    }

    /// Verifies a certificate at the time `now`. [`CertificateError::Expired`] is returned only if the
    /// certificate is otherwise valid.
    ///
    /// The issuer must be authorised at `now`, not at the time of signing. The signing time cannot be proved,
    /// and an attacker who stole an expired key could choose any date.
    pub fn verify(
        bytes: &[u8],
        authority: &Authority,
        now: Wall,
        check: &dyn SignatureCheck,
    ) -> Result<Certificate, CertificateError> {
        let certificate = Self::verify_without_dates(bytes, authority, now, check)?;
        let Self { node, not_before, expires, .. } = certificate;
        if now < not_before {
            return Err(CertificateError::NotYetValid { node, not_before, now });
        }
        if expires <= now {
            return Err(CertificateError::Expired { certificate: Box::new(certificate) });
        }
        Ok(certificate)
    }

    /// Like [`Certificate::verify`], but accepts an expired certificate. Used when a node requests a renewal.
    pub fn verify_for_renewal(
        bytes: &[u8],
        authority: &Authority,
        now: Wall,
        check: &dyn SignatureCheck,
    ) -> Result<Certificate, CertificateError> {
        match Self::verify(bytes, authority, now, check) {
            Err(CertificateError::Expired { certificate }) => Ok(*certificate),
            verified => verified,
        }
    }

    /// Like [`Certificate::verify`], but also accepts a certificate that has expired, or that was issued while the
    /// clocks were ahead. Its node must stay a member of its zone to receive a renewal.
    #[doc(hidden)]
    pub fn verify_without_dates(
        bytes: &[u8],
        authority: &Authority,
        now: Wall,
        check: &dyn SignatureCheck,
    ) -> Result<Certificate, CertificateError> {
        let signed = SignedEnvelope::decode(DOCUMENT_NAME_IN_ERRORS, bytes, CERTIFICATE_BYTES_MAX, 1)?;
        let certificate: Self =
            wire::decode_open(DOCUMENT_NAME_IN_ERRORS, &signed.payload, CERTIFICATE_BYTES_MAX)?;
        let Self { mesh, node, issuer, .. } = certificate;
        if mesh != authority.mesh() {
            return Err(CertificateError::OtherMesh { expected: authority.mesh(), found: mesh });
        }
        for KeyedSignature { key, signature } in &signed.signatures {
            if *key != issuer {
                return Err(CertificateError::WrongSigner { issuer, signer: *key });
            }
            if !check.check(key, Domain::Certificate, &signed.payload, signature) {
                return Err(CertificateError::BadSignature { issuer });
            }
        }
        certificate.validate()?;
        if authority.is_revoked(&node.into()) {
            return Err(CertificateError::Revoked { node });
        }
        let is_for_site = || authority.is_site_key(&issuer, now) && Self::labels_unchecked(bytes).is_empty();
        if !authority.may(&issuer, Roles::ADMIT, now) && !is_for_site() {
            return Err(CertificateError::UntrustedIssuer { issuer });
        }
        Ok(certificate)
    }

    /// Creates an unsigned replacement for this certificate, valid from `now`, with the same node and name
    /// and a higher serial.
    pub fn successor(
        &self,
        authority: &Authority,
        issuer: PublicKey,
        now: Wall,
    ) -> Result<Self, CertificateError> {
        if !self.may_be_renewed_by(authority, &issuer, now) {
            return Err(CertificateError::UntrustedIssuer { issuer: self.issuer });
        }
        let serial = self.serial.max(now.0).saturating_add(1);
        Self::draft(authority, self.node, &self.name, issuer, now, None, serial)
    }

    /// Returns whether a certificate from `issuer` may replace this one. A renewal neither binds a node to a site
    /// nor frees it.
    #[doc(hidden)]
    pub fn may_be_renewed_by(&self, authority: &Authority, issuer: &PublicKey, now: Wall) -> bool {
        *issuer == self.issuer
            || !(authority.is_site_key(issuer, now) || authority.is_site_key(&self.issuer, now))
    }

    /// Returns when the node should start to request a renewal: halfway through the certificate's lifetime.
    pub fn renew_from(&self) -> Wall {
        Wall(self.not_before.0.saturating_add(self.expires.0.saturating_sub(self.not_before.0) / 2))
    }

    fn validate(&self) -> Result<(), CertificateError> {
        if self.name.parse::<WorkloadName>().is_err() {
            return Err(CertificateError::Name);
        }
        let latest_expiry = self.not_before + CERTIFICATE_LIFE_MAX + CERTIFICATE_BACKDATE;
        if self.expires <= self.not_before || self.expires > latest_expiry {
            return Err(CertificateError::Life);
        }
        Ok(())
    }
}
