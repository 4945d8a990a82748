//! Secret keys, signing domains and signature verification.

use ed25519_dalek::{Signer, SigningKey, VerifyingKey};
use orbweave_model::{NodeId, PublicKey, Signature};
use std::fmt;
use zeroize::Zeroizing;

/// The DSSE payload type of a release statement.
pub const RELEASE_PAYLOAD_TYPE: &str = "application/vnd.orbweave.release+cbor";

/// An Ed25519 secret key of a node or a principal (root, admission, publisher or operator). It is zeroed when
/// dropped, and never printed.
#[derive(Clone)]
pub struct SecretKey(SigningKey);

impl SecretKey {
    /// Creates a key from 32 random bytes supplied by the caller.
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        let bytes = Zeroizing::new(bytes);
        Self(SigningKey::from_bytes(&bytes))
    }

    /// Returns the 32 secret bytes. Store them where only their owner can read them.
    pub fn to_bytes(&self) -> [u8; 32] {
        self.0.to_bytes()
    }

    /// Returns the corresponding X25519 secret key.
    pub(crate) fn x25519_scalar(&self) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(self.0.to_scalar_bytes())
    }

    /// Returns the public key.
    pub fn public(&self) -> PublicKey {
        PublicKey(self.0.verifying_key().to_bytes())
    }

    /// Returns the public key as a node ID.
    pub fn node_id(&self) -> NodeId {
        self.public().into()
    }

    /// Signs a message. The signature is valid only in the given [`Domain`].
    pub fn sign(&self, domain: Domain, message: &[u8]) -> Signature {
        Signature(self.0.sign(&domain.signed_bytes(message)).to_bytes())
    }

    /// Derives a secret for another purpose, such as the compile cache's MAC key or the stateless reset key.
    /// The result does not reveal this key. Each purpose must use a distinct string.
    pub fn derive(&self, purpose: &str) -> [u8; 32] {
        let bytes = Zeroizing::new(self.0.to_bytes());
        blake3::derive_key(&format!("orbweave v1 derived key: {purpose}"), bytes.as_slice())
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SecretKey(of {})", self.public().short())
    }
}

/// The purpose of a signature. Each domain prepends its own prefix to the message, so that a signature from
/// one domain is invalid in all others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Domain {
    /// A genesis document, signed by its root keys.
    Genesis,
    /// A delegation or revocation, signed by the root keys.
    TrustDocument,
    /// A node certificate, signed by an admission key.
    Certificate,
    /// A replicated record, signed by its author.
    Record,
    /// A release statement, signed by its publisher. Uses DSSE's pre-authentication encoding, so that
    /// standard tools can verify it.
    Release,
}

impl Domain {
    /// Returns the bytes to sign: the domain's prefix, followed by the message.
    ///
    /// A signature is never valid in two domains, because no prefix starts with another (each ends in its
    /// only zero byte, and DSSE's starts differently). The TLS and Noise messages that a node's key also
    /// signs start differently from all the prefixes.
    pub fn signed_bytes(self, message: &[u8]) -> Vec<u8> {
        let prefix: &[u8] = match self {
            Self::Genesis => b"orbweave/v1/genesis\0",
            Self::TrustDocument => b"orbweave/v1/trust-document\0",
            Self::Certificate => b"orbweave/v1/certificate\0",
            Self::Record => b"orbweave/v1/record\0",
            Self::Release => return encode_dsse_pre_authentication(RELEASE_PAYLOAD_TYPE, message),
        };
        [prefix, message].concat()
    }
}

/// Returns DSSE's pre-authentication encoding, which is the input to the signature:
/// `DSSEv1 SP len(type) SP type SP len(body) SP body`.
fn encode_dsse_pre_authentication(payload_type: &str, body: &[u8]) -> Vec<u8> {
    let mut bytes = format!("DSSEv1 {} {payload_type} {} ", payload_type.len(), body.len()).into_bytes();
    bytes.extend_from_slice(body);
    bytes
}

/// The domain-separation prefix for signed responses to path probes. It is not a variant of [`Domain`],
/// because that enum is part of the released API and cannot be extended.
const PATH_PROBE_SIGNING_PREFIX: &[u8] = b"orbweave/v1/path-probe\0";

impl SecretKey {
    /// Signs the response to a path probe.
    #[doc(hidden)]
    pub fn sign_path_probe(&self, message: &[u8]) -> Signature {
        self.sign_prefixed(&[PATH_PROBE_SIGNING_PREFIX, message].concat())
    }

    /// Signs bytes that already start with the prefix for their purpose.
    pub(crate) fn sign_prefixed(&self, bytes: &[u8]) -> Signature {
        Signature(self.0.sign(bytes).to_bytes())
    }
}

impl Strict {
    /// Checks a signature made by [`SecretKey::sign_path_probe`].
    #[doc(hidden)]
    pub fn check_path_probe(key: &PublicKey, message: &[u8], signature: &Signature) -> bool {
        Self::check_prefixed(key, &[PATH_PROBE_SIGNING_PREFIX, message].concat(), signature)
    }

    /// Checks a signature over bytes that already start with the prefix for their purpose.
    pub(crate) fn check_prefixed(key: &PublicKey, bytes: &[u8], signature: &Signature) -> bool {
        let signature = ed25519_dalek::Signature::from_bytes(&signature.0);
        VerifyingKey::from_bytes(&key.0).is_ok_and(|key| key.verify_strict(bytes, &signature).is_ok())
    }
}

/// Verifies signatures. Implementations must be pure functions, so that a simulator can cache the results.
pub trait SignatureCheck {
    /// Returns whether `signature` is a valid signature by `key` over `message` in `domain`.
    fn check(&self, key: &PublicKey, domain: Domain, message: &[u8], signature: &Signature) -> bool;
}

/// The production signature check: Ed25519 that rejects weak keys and malleable signatures (`verify_strict`).
#[derive(Debug, Clone, Copy, Default)]
pub struct Strict;

impl SignatureCheck for Strict {
    fn check(&self, key: &PublicKey, domain: Domain, message: &[u8], signature: &Signature) -> bool {
        Self::check_prefixed(key, &domain.signed_bytes(message), signature)
    }
}
