//! Computes the roles of each key from the genesis document and the trust documents.

use crate::document::{self, TrustError, TrustStatement};
use crate::envelope::SignedEnvelope;
use crate::genesis::Genesis;
use crate::key::SignatureCheck;
use crate::role::Roles;
use orbweave_model::{Hash, MeshId, PublicKey, Wall};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of delegations that a node stores, including documents of unknown kinds.
pub const DELEGATIONS_MAX: usize = 4_096;
/// Maximum number of revocations that a node stores. The limit is separate, so that delegations cannot crowd
/// out revocations.
pub const REVOCATIONS_MAX: usize = 16_384;

/// The outcome of applying a valid trust document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Applied {
    /// The document is new or has a new signature. The caller must persist and forward it, and recheck
    /// permissions.
    Changed(TrustStatement),
    /// The document is new, but its kind is unknown to this version. The caller must persist and forward it.
    NotUnderstood,
    /// The document and all its signatures were already known.
    Known,
}

/// The roles and revocations of keys, according to the documents that this node has received.
///
/// The state is a pure function of the genesis document and the *set* of trust documents. It does not depend
/// on the order or the number of times that they are applied.
///
/// - A revoked key loses all permissions permanently. For a revocation, the signatures of all genesis roots
///   count, even of revoked ones, so two roots that revoke each other are both revoked in either order.
/// - For a delegation, only the signatures of unrevoked roots count. If too few remain, the other roots must
///   sign it again.
/// - Copies of a document signed by different roots are merged into one document with all their signatures.
#[derive(Debug, Clone)]
pub struct Authority {
    mesh: MeshId,
    genesis: Genesis,
    documents: BTreeMap<Hash, Document>,
    revocation_count: usize,
    revoked: BTreeSet<PublicKey>,
    delegated: BTreeMap<PublicKey, Vec<(Roles, Wall)>>,
}

#[derive(Debug, Clone)]
struct Document {
    statement: Option<TrustStatement>,
    signed: SignedEnvelope,
    bytes: Vec<u8>,
}

impl Authority {
    /// Creates the initial state, without trust documents. `genesis` must come from [`Genesis::verify`].
    pub fn new(mesh: MeshId, genesis: Genesis) -> Self {
        Self {
            mesh,
            genesis,
            documents: BTreeMap::new(),
            revocation_count: 0,
            revoked: BTreeSet::new(),
            delegated: BTreeMap::new(),
        }
    }

    /// Returns the mesh ID.
    pub fn mesh(&self) -> MeshId {
        self.mesh
    }

    /// Returns the genesis document.
    pub fn genesis(&self) -> &Genesis {
        &self.genesis
    }

    /// Returns all verified trust documents, which must be persisted and forwarded unchanged.
    pub fn documents(&self) -> impl Iterator<Item = &[u8]> {
        self.documents.values().map(|document| document.bytes.as_slice())
    }

    /// Returns all revoked keys.
    pub fn revoked(&self) -> impl Iterator<Item = &PublicKey> {
        self.revoked.iter()
    }

    /// Returns whether a key is revoked.
    pub fn is_revoked(&self, key: &PublicKey) -> bool {
        self.revoked.contains(key)
    }

    /// Returns whether a key has all of `roles` at the time `now`.
    pub fn may(&self, key: &PublicKey, roles: Roles, now: Wall) -> bool {
        self.has_roles(key, roles, |not_after| now <= not_after)
    }

    /// Returns whether an unrevoked key has all of `roles`, counting expired delegations too. Work that was
    /// admitted under such a delegation may resume.
    pub fn was_entrusted(&self, key: &PublicKey, roles: Roles) -> bool {
        self.has_roles(key, roles, |_| true)
    }

    /// Returns every key that was granted or delegated a role, including revoked keys.
    #[doc(hidden)]
    pub fn keys(&self) -> BTreeSet<PublicKey> {
        self.genesis.grants.iter().map(|grant| grant.key).chain(self.delegated.keys().copied()).collect()
    }

    /// Returns the state that would result from revoking a key. For previews only: no document backs the
    /// revocation.
    #[doc(hidden)]
    #[must_use]
    pub fn assuming_revoked(&self, key: PublicKey) -> Self {
        let mut after = self.clone();
        after.revoked.insert(key);
        after.recompute();
        after
    }

    fn has_roles(&self, key: &PublicKey, roles: Roles, accepts_expiry: impl Fn(Wall) -> bool) -> bool {
        if self.is_revoked(key) {
            return false;
        }
        let granted = self.genesis.grants.iter().filter(|g| g.key == *key).map(|g| g.roles);
        let delegated = self.delegated.get(key).into_iter().flatten();
        let delegated =
            delegated.filter(|(_, not_after)| accepts_expiry(*not_after)).map(|(roles, _)| *roles);
        granted.chain(delegated).fold(Roles::NONE, |all, more| all | more).contains(roles)
    }

    /// Verifies and applies a trust document. On error, the state is unchanged.
    pub fn apply(&mut self, document: &[u8], check: &dyn SignatureCheck) -> Result<Applied, TrustError> {
        let (signed, statement) = document::verify_and_decode(document, self.mesh, &self.genesis, check)?;
        let statement = match statement {
            Ok(statement) => Some(statement),
            Err(TrustError::UnknownKind { .. }) => None,
            Err(fault) => return Err(fault),
        };
        let id = Hash::of(&signed.payload);
        if let Some(existing) = self.documents.get_mut(&id) {
            let mut changed = false;
            for signature in signed.signatures {
                changed |= existing.signed.add(signature);
            }
            if !changed {
                return Ok(Applied::Known);
            }
            existing.bytes = existing.signed.encode();
        } else {
            self.check_capacity(statement.as_ref())?;
            self.revocation_count += usize::from(matches!(statement, Some(TrustStatement::Revoke { .. })));
            let bytes = signed.encode();
            self.documents.insert(id, Document { statement, signed, bytes });
        }
        self.recompute();
        Ok(statement.map_or(Applied::NotUnderstood, Applied::Changed))
    }

    fn check_capacity(&self, statement: Option<&TrustStatement>) -> Result<(), TrustError> {
        let (count, max, what) = match statement {
            Some(TrustStatement::Revoke { .. }) => (self.revocation_count, REVOCATIONS_MAX, "revocations"),
            _ => (self.documents.len().saturating_sub(self.revocation_count), DELEGATIONS_MAX, "delegations"),
        };
        if count < max { Ok(()) } else { Err(TrustError::TooMany { what, max }) }
    }

    /// Recomputes the revoked keys and the delegations. Revocations come first, because they determine which
    /// signatures count on delegations.
    fn recompute(&mut self) {
        let statements = || self.documents.values().filter_map(|d| Some((d.statement?, &d.signed)));
        let revoked: BTreeSet<PublicKey> = statements()
            .filter_map(|(statement, _)| match statement {
                TrustStatement::Revoke { key } => Some(key),
                TrustStatement::Delegate { .. } => None,
            })
            .chain(self.revoked.iter().copied())
            .collect();
        let mut delegated: BTreeMap<PublicKey, Vec<(Roles, Wall)>> = BTreeMap::new();
        for (statement, signed) in statements() {
            if let TrustStatement::Delegate { key, roles, not_after } = statement {
                let endorsers = signed.signatures.iter().filter(|by| !revoked.contains(&by.key)).count();
                if endorsers >= usize::from(self.genesis.threshold) {
                    delegated.entry(key).or_default().push((roles, not_after));
                }
            }
        }
        (self.revoked, self.delegated) = (revoked, delegated);
    }
}
