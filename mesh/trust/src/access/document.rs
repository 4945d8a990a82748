//! The signed documents about namespaces, grants and policies.
//!
//! They travel in trust records. Their payload has no key 1, so earlier releases refuse them.

use crate::envelope::{SIGNATURES_MAX, SignedEnvelope};
use crate::key::{Domain, SecretKey, SignatureCheck};
use minicbor::{Decode, Encode};
use orbweave_model::isolation::{NamespaceSettings, Namespaces};
use orbweave_model::{Hash, MeshId, Namespace, PublicKey, Wall, WorkloadName, wire};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

/// Maximum size of a policy's source.
pub const POLICY_BYTES_MAX: usize = 16 * 1024;
const DOCUMENT_BYTES_MAX: usize = POLICY_BYTES_MAX + 4 * 1024;
const WHAT: &str = "the access document";

/// The permissions of a grant in its namespaces. Each role includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Role {
    /// Reads status, logs and events.
    #[n(0)]
    Viewer,
    /// Changes workloads, jobs, schedules and secrets.
    #[n(1)]
    Deployer,
    /// Invites viewers and deployers, sets policies, and reads stored data and the audit log.
    #[n(2)]
    Admin,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(["viewer", "deployer", "admin"][*self as usize])
    }
}

/// The namespaces that a grant or a policy applies to. `None` means all, including later ones.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize, Deserialize)]
#[cbor(array)]
pub struct Scope(#[n(0)] pub Option<BTreeSet<Namespace>>);

impl Scope {
    /// All namespaces.
    pub const ALL: Self = Self(None);

    /// Returns whether the scope includes a namespace.
    pub fn contains(&self, namespace: &str) -> bool {
        self.0.as_ref().is_none_or(|names| names.iter().any(|name| name.as_str() == namespace))
    }

    /// Returns whether the scope includes all of `other`.
    pub fn covers(&self, other: &Self) -> bool {
        self.0.as_ref().is_none_or(|own| other.0.as_ref().is_some_and(|other| other.is_subset(own)))
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(names) = &self.0 else { return f.write_str("all namespaces") };
        f.write_str(&names.iter().map(Namespace::as_str).collect::<Vec<_>>().join(", "))
    }
}

/// The terms of a grant.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Terms {
    /// The person or pipeline.
    #[n(0)]
    pub name: WorkloadName,
    /// The key of the user, or of the invitation.
    #[n(1)]
    pub key: PublicKey,
    /// The role.
    #[n(2)]
    pub role: Role,
    /// The namespaces.
    #[n(3)]
    pub scope: Scope,
    /// The end of the grant, inclusive.
    #[n(4)]
    pub not_after: Wall,
    /// For an invitation, the time until which its key can pass the grant to the user's own key.
    #[n(5)]
    pub accept_by: Option<Wall>,
}

/// A Rego policy. It is identified by its scope and name.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cbor(map)]
pub struct Policy {
    /// The name.
    #[n(0)]
    pub name: WorkloadName,
    /// One namespace, or all.
    #[n(1)]
    pub scope: Scope,
    /// The source. An empty one removes the policy.
    #[n(2)]
    pub source: String,
    /// Whether violations are only reported.
    #[n(3)]
    pub warn_only: bool,
}

/// The content of an access document.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Statement {
    /// Isolates a namespace, or replaces its settings.
    #[n(0)]
    Namespace(#[n(0)] Namespace, #[n(1)] NamespaceSettings),
    /// Grants a role.
    #[n(1)]
    Grant(#[n(0)] Terms),
    /// Accepts the invitation with this ID for a key. Signed by that key and by the invitation's.
    #[n(2)]
    Acceptance(#[n(0)] Hash, #[n(1)] PublicKey),
    /// Ends the grant with this ID early.
    #[n(3)]
    Withdrawal(#[n(0)] Hash),
    /// Sets or removes a policy.
    #[n(4)]
    Policy(#[n(0)] Policy),
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct Payload {
    #[n(0)]
    mesh: MeshId,
    #[n(10)]
    issued_at: Wall,
    #[n(11)]
    statement: Statement,
}

/// A statement with valid signatures. Its signers may lack the right to make it.
#[derive(Debug, Clone)]
pub struct Document {
    /// The hash of the signed bytes, which is also the key of the trust record.
    pub id: Hash,
    /// The time that the signers stated.
    pub issued_at: Wall,
    /// The content.
    pub statement: Statement,
    /// The keys that signed.
    pub signers: Vec<PublicKey>,
}

impl Statement {
    /// Signs the statement for one mesh.
    pub fn sign(self, mesh: MeshId, issued_at: Wall, keys: &[&SecretKey]) -> Vec<u8> {
        let payload = wire::encode(&Payload { mesh, issued_at, statement: self });
        SignedEnvelope::new(Domain::TrustDocument, payload, keys).encode()
    }

    pub(super) fn is_well_formed(&self) -> bool {
        match self {
            Self::Namespace(name, _) => Namespaces::is_valid_name(name),
            Self::Grant(terms) => terms.scope.0.as_ref().is_none_or(|names| !names.is_empty()),
            Self::Policy(policy) => {
                policy.source.len() <= POLICY_BYTES_MAX
                    && policy.scope.0.as_ref().is_none_or(|one| one.len() == 1)
            }
            Self::Acceptance(..) | Self::Withdrawal(_) => true,
        }
    }
}

impl Document {
    /// Returns `None` unless `bytes` are an access document of this mesh with valid signatures.
    pub fn open(bytes: &[u8], mesh: MeshId, check: &dyn SignatureCheck) -> Option<Self> {
        let SignedEnvelope { payload, signatures } =
            SignedEnvelope::decode(WHAT, bytes, DOCUMENT_BYTES_MAX, SIGNATURES_MAX).ok()?;
        let Payload { mesh: found, issued_at, statement } =
            wire::decode_open(WHAT, &payload, DOCUMENT_BYTES_MAX).ok()?;
        let is_valid = found == mesh
            && signatures
                .iter()
                .all(|by| check.check(&by.key, Domain::TrustDocument, &payload, &by.signature));
        let signers = signatures.iter().map(|by| by.key).collect();
        is_valid.then(|| Self { id: Hash::of(bytes), issued_at, statement, signers })
    }
}
