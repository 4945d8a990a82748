//! Authorisation and code signing for a mesh: keys, the genesis document, trust documents, certificates, join
//! tickets and signed releases.
//!
//! This crate guarantees the following:
//! - It is sans-IO. Time is an argument, and randomness and keys are passed in as bytes. Signature
//!   verification is a pure function behind [`SignatureCheck`], so that a simulator can cache its results.
//! - Signed data is stored, hashed and forwarded exactly as received. An envelope has only one valid
//!   encoding. Its payload may contain fields from a newer version, which are preserved and covered by the
//!   signature.
//! - Every decoder limits its input size and never panics, on any input.
//! - A [`Release`] can only be obtained by verification, and a [`Component`] only from bytes that match a
//!   verified release. All code that compiles or runs WebAssembly takes a [`Component`], so unverified code
//!   never runs.
//!
//! ```
//! use orbweave_model::{Wall, limit};
//! use orbweave_trust::*;
//!
//! let (root, admission, node) =
//!     (SecretKey::from_bytes([1; 32]), SecretKey::from_bytes([2; 32]), SecretKey::from_bytes([3; 32]));
//! let now = Wall(1_800_000_000_000);
//!
//! // A genesis document defines a mesh. Its hash is the mesh ID.
//! let genesis = Genesis {
//!     name: "fleet".into(),
//!     roots: vec![root.public()],
//!     threshold: 1,
//!     grants: vec![Grant { key: admission.public(), roles: Roles::ADMIT }],
//!     partition_max_ms: limit::PARTITION_DEFAULT.as_millis() as u64,
//!     created: now,
//!     salt: [7; 16],
//! };
//! let document = genesis.sign(&[&root]);
//! let (mesh, genesis) = Genesis::verify(&document, None, &Strict)?;
//! let authority = Authority::new(mesh, genesis);
//!
//! // The admission key admits a node for at least twice the longest planned partition.
//! let draft = Certificate::draft(&authority, node.node_id(), "a", admission.public(), now, None, 1)?;
//! let certificate = Certificate::verify(&draft.issue(&admission), &authority, now, &Strict)?;
//! assert_eq!(certificate.node, node.node_id());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#[doc(hidden)]
pub mod access;
mod authority;
mod certificate;
mod component;
mod document;
mod envelope;
mod genesis;
mod key;
#[doc(hidden)]
pub mod ledger;
mod release;
mod role;
mod sealing;
mod text;
mod ticket;
mod ticket_book;

pub use authority::{Applied, Authority, DELEGATIONS_MAX, REVOCATIONS_MAX};
pub use certificate::{
    CERTIFICATE_BACKDATE, CERTIFICATE_BYTES_MAX, CERTIFICATE_LIFE_MAX, CERTIFICATE_PARTITIONS_MIN,
    Certificate, CertificateError,
};
pub use component::{Component, ComponentError};
pub use document::{DOCUMENT_BYTES_MAX, TrustError, TrustStatement};
pub use envelope::{EndorsementError, EnvelopeError, SIGNATURES_MAX};
pub use genesis::{
    GENESIS_BYTES_MAX, GRANTS_MAX, Genesis, GenesisError, GenesisFault, PARTITION_MAX, ROOTS_MAX,
};
pub use key::{Domain, RELEASE_PAYLOAD_TYPE, SecretKey, SignatureCheck, Strict};
pub use release::dsse::{DSSE_JSON_BYTES_MAX, DsseError, from_dsse_json, to_dsse_json};
pub use release::rollback::{GUARD_BYTES_MAX, GUARD_ENTRIES_MAX, Noted, RollbackError, RollbackGuard};
pub use release::{
    INTERFACES_MAX, RELEASE_TEXT_BYTES_MAX, Release, ReleaseError, ReleaseStatement, StatementFault,
};
pub use role::{Grant, RoleError, Roles};
pub use sealing::seal;
pub use ticket::{TICKET_TEXT_BYTES_MAX, Ticket, TicketTextError};
pub use ticket_book::{TICKET_BOOK_BYTES_MAX, TICKET_USES_MAX, TICKETS_MAX, TicketBook, TicketError};
