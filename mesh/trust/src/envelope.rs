//! The envelope of genesis documents, trust documents and certificates. It holds the payload as received and
//! the signatures ordered by key, so it has only one valid encoding.

use crate::key::{Domain, SecretKey, SignatureCheck};
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{PublicKey, Signature};

/// Maximum number of signatures in one envelope.
pub const SIGNATURES_MAX: usize = 16;

/// The reason why bytes are not a signed document. No state was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EnvelopeError {
    /// The bytes are not the CBOR of an envelope, or were altered.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// The envelope has no signature.
    #[error("{what} is unsigned: it has no signature")]
    Unsigned {
        /// Description of the document being decoded.
        what: &'static str,
    },
    /// The envelope has more signatures than its kind of document allows.
    #[error("{what} carries {count} signatures, more than the {max} allowed")]
    TooManySignatures {
        /// Description of the document being decoded.
        what: &'static str,
        /// Number of signatures in the envelope.
        count: usize,
        /// Maximum number of signatures.
        max: usize,
    },
    /// The signatures are not in ascending order of their keys, or one key signed twice.
    #[error("{what} has signatures that are out of order, or two by the same key")]
    Disorder {
        /// Description of the document being decoded.
        what: &'static str,
    },
}

/// The reason why a document's root signatures are insufficient. No state was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EndorsementError {
    /// A signer is not a root key of the mesh.
    #[error("the document is signed by {key}, which is not a root key of this mesh")]
    NotARoot {
        /// The key that signed.
        key: PublicKey,
    },
    /// A signature is invalid. One invalid signature causes the document to be rejected even if enough others
    /// are valid, so that no part of an envelope can be altered.
    #[error("the signature of {key} does not match: the document was altered, or signed by another key")]
    BadSignature {
        /// The key whose signature is invalid.
        key: PublicKey,
    },
    /// Fewer root keys signed the document than the mesh requires.
    #[error(
        "the document is signed by {have} root keys, but this mesh requires {need}: have more root keys \
         sign the document"
    )]
    TooFew {
        /// Number of root keys that signed.
        have: usize,
        /// Number of root keys required.
        need: usize,
    },
}

/// A signature and the key that made it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub(crate) struct KeyedSignature {
    #[n(0)]
    pub key: PublicKey,
    #[n(1)]
    pub signature: Signature,
}

/// A payload with its signatures.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub(crate) struct SignedEnvelope {
    #[n(0)]
    #[cbor(with = "minicbor::bytes")]
    pub payload: Vec<u8>,
    #[n(1)]
    pub signatures: Vec<KeyedSignature>,
}

impl SignedEnvelope {
    /// Signs a payload with each of the keys.
    pub fn new(domain: Domain, payload: Vec<u8>, keys: &[&SecretKey]) -> Self {
        let mut signed = Self { payload, signatures: Vec::new() };
        for key in keys {
            signed.add_signature(KeyedSignature {
                key: key.public(),
                signature: key.sign(domain, &signed.payload),
            });
        }
        signed
    }

    /// Decodes an envelope. The signatures are not verified.
    pub fn decode(
        what: &'static str,
        bytes: &[u8],
        bytes_max: usize,
        signatures_max: usize,
    ) -> Result<Self, EnvelopeError> {
        let signed: Self = wire::decode_exact(what, bytes, bytes_max)?;
        let count = signed.signatures.len();
        if count == 0 {
            return Err(EnvelopeError::Unsigned { what });
        }
        if count > signatures_max {
            return Err(EnvelopeError::TooManySignatures { what, count, max: signatures_max });
        }
        if !signed.signatures.is_sorted_by(|a, b| a.key < b.key) {
            return Err(EnvelopeError::Disorder { what });
        }
        Ok(signed)
    }

    /// Inserts a signature in key order, and returns whether the envelope changed. If the key has already
    /// signed, the signature with the smaller byte value is kept. This makes adding idempotent and
    /// independent of order.
    pub fn add_signature(&mut self, signed_by: KeyedSignature) -> bool {
        match self.signatures.binary_search_by(|existing| existing.key.cmp(&signed_by.key)) {
            Ok(at) => match self.signatures.get_mut(at) {
                Some(existing) if signed_by.signature < existing.signature => {
                    *existing = signed_by;
                    true
                }
                _ => false,
            },
            Err(at) => {
                self.signatures.insert(at, signed_by);
                true
            }
        }
    }

    /// Returns the canonical encoding.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Checks that every signature is valid and by a root key, and that there are at least `threshold`.
    pub fn verify_root_signatures(
        &self,
        domain: Domain,
        roots: &[PublicKey],
        threshold: u8,
        check: &dyn SignatureCheck,
    ) -> Result<(), EndorsementError> {
        for KeyedSignature { key, signature } in &self.signatures {
            if !roots.contains(key) {
                return Err(EndorsementError::NotARoot { key: *key });
            }
            if !check.check(key, domain, &self.payload, signature) {
                return Err(EndorsementError::BadSignature { key: *key });
            }
        }
        let (have, need) = (self.signatures.len(), usize::from(threshold));
        if have < need { Err(EndorsementError::TooFew { have, need }) } else { Ok(()) }
    }
}
