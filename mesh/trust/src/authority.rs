//! Computes the roles of each key from the genesis document and the trust documents.

use crate::access::{Access, Document};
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
    documents_by_hash: BTreeMap<Hash, StoredTrustDocument>,
    revocation_count: usize,
    revoked_keys: BTreeSet<PublicKey>,
    delegations_by_key: BTreeMap<PublicKey, Vec<(Roles, Wall)>>,
    /// The zones to which each key with [`Roles::ADMIT_TO_ZONE`] may admit nodes, each with its expiry.
    zones_by_key: BTreeMap<PublicKey, Vec<(String, Wall)>>,
    access: Access,
}

#[derive(Debug, Clone)]
struct StoredTrustDocument {
    statement: Option<TrustStatement>,
    envelope: SignedEnvelope,
    encoded_envelope: Vec<u8>,
}

impl Authority {
    /// Creates the initial state, without trust documents. `genesis` must come from [`Genesis::verify`].
    pub fn new(mesh: MeshId, genesis: Genesis) -> Self {
        Self {
            access: Access::new(genesis.roots.clone(), genesis.threshold),
            mesh,
            genesis,
            documents_by_hash: BTreeMap::new(),
            revocation_count: 0,
            revoked_keys: BTreeSet::new(),
            delegations_by_key: BTreeMap::new(),
            zones_by_key: BTreeMap::new(),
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
        self.documents_by_hash.values().map(|document| document.encoded_envelope.as_slice())
    }

    /// Returns all revoked keys.
    pub fn revoked(&self) -> impl Iterator<Item = &PublicKey> {
        self.revoked_keys.iter()
    }

    /// Returns whether a key is revoked.
    pub fn is_revoked(&self, key: &PublicKey) -> bool {
        self.revoked_keys.contains(key)
    }

    /// Returns whether a key has all of `roles` at the time `now`.
    pub fn may(&self, key: &PublicKey, roles: Roles, now: Wall) -> bool {
        self.has_roles(key, roles, |not_after| now <= not_after)
    }

    /// Returns whether an unrevoked key has all of `roles`, counting expired delegations too. This allows
    /// work to resume if it was admitted under a delegation that has since expired.
    pub fn was_entrusted(&self, key: &PublicKey, roles: Roles) -> bool {
        self.has_roles(key, roles, |_| true)
    }

    /// Returns whether a key may admit nodes, to the whole mesh or to one zone.
    #[doc(hidden)]
    pub fn may_admit(&self, key: &PublicKey, now: Wall) -> bool {
        self.may(key, Roles::ADMIT, now) || self.is_site_key(key, now)
    }

    /// Returns whether a key may admit nodes, but only to certain zones.
    #[doc(hidden)]
    pub fn is_site_key(&self, key: &PublicKey, now: Wall) -> bool {
        !self.may(key, Roles::ADMIT, now) && self.may(key, Roles::ADMIT_TO_ZONE, now)
    }

    /// Returns whether a node with a certificate from `issuer` may be in `zone`.
    #[doc(hidden)]
    pub fn admits_to_zone(&self, issuer: &PublicKey, zone: &str, now: Wall) -> bool {
        !self.is_site_key(issuer, now)
            || self.site_keys().any(|(key, granted, until)| key == issuer && granted == zone && now <= until)
    }

    /// Returns each unrevoked key that was given a zone to admit nodes to, with the zone and the expiry.
    #[doc(hidden)]
    pub fn site_keys(&self) -> impl Iterator<Item = (&PublicKey, &str, Wall)> {
        let keys = self.zones_by_key.iter().filter(|(key, _)| !self.is_revoked(key));
        keys.flat_map(|(key, zones)| zones.iter().map(move |(zone, until)| (key, zone.as_str(), *until)))
    }

    /// Returns the namespaces, scoped grants and policies.
    #[doc(hidden)]
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Adds an access document. It has no effect unless its signers have the right to make it.
    #[doc(hidden)]
    pub fn apply_access(&mut self, document: Document) {
        self.access.insert(document);
    }

    /// Like [`Authority::may`], but also accepts a deployer in the namespace of `name`.
    #[doc(hidden)]
    pub fn may_change(&self, key: &PublicKey, roles: Roles, name: &str, now: Wall) -> bool {
        self.may(key, roles, now) || self.access.deployer_grants(key, name).any(|grant| grant.is_active(now))
    }

    /// Like [`Authority::was_entrusted`], but also accepts a deployer in the namespace of `name`.
    #[doc(hidden)]
    pub fn was_entrusted_with(&self, key: &PublicKey, roles: Roles, name: &str) -> bool {
        self.was_entrusted(key, roles) || self.access.deployer_grants(key, name).next().is_some()
    }

    /// Returns every key that was granted or delegated a role, including revoked keys.
    #[doc(hidden)]
    pub fn keys_with_roles(&self) -> BTreeSet<PublicKey> {
        self.genesis
            .grants
            .iter()
            .map(|grant| grant.key)
            .chain(self.delegations_by_key.keys().copied())
            .chain(self.access.grants().map(|grant| grant.terms.key))
            .collect()
    }

    /// Returns a copy of this authority in which `key` is revoked. Use it only to preview the effect, because
    /// no signed document backs the revocation.
    #[doc(hidden)]
    #[must_use]
    pub fn preview_revocation(&self, key: PublicKey) -> Self {
        let mut after = self.clone();
        after.revoked_keys.insert(key);
        after.recompute_roles();
        after
    }

    fn has_roles(&self, key: &PublicKey, roles: Roles, accepts_expiry: impl Fn(Wall) -> bool) -> bool {
        if self.is_revoked(key) {
            return false;
        }
        let granted = self.genesis.grants.iter().filter(|g| g.key == *key).map(|g| g.roles);
        let delegated = self.delegations_by_key.get(key).into_iter().flatten();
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
        if let Some(existing) = self.documents_by_hash.get_mut(&id) {
            let mut changed = false;
            for signature in signed.signatures {
                changed |= existing.envelope.add_signature(signature);
            }
            if !changed {
                return Ok(Applied::Known);
            }
            existing.encoded_envelope = existing.envelope.encode();
        } else {
            self.check_document_limit(statement.as_ref())?;
            self.revocation_count += usize::from(matches!(statement, Some(TrustStatement::Revoke { .. })));
            let bytes = signed.encode();
            self.documents_by_hash
                .insert(id, StoredTrustDocument { statement, envelope: signed, encoded_envelope: bytes });
        }
        self.recompute_roles();
        Ok(statement.map_or(Applied::NotUnderstood, Applied::Changed))
    }

    fn check_document_limit(&self, statement: Option<&TrustStatement>) -> Result<(), TrustError> {
        let (count, max, what) = match statement {
            Some(TrustStatement::Revoke { .. }) => (self.revocation_count, REVOCATIONS_MAX, "revocations"),
            _ => (
                self.documents_by_hash.len().saturating_sub(self.revocation_count),
                DELEGATIONS_MAX,
                "delegations",
            ),
        };
        if count < max { Ok(()) } else { Err(TrustError::TooMany { what, max }) }
    }

    /// Recomputes the revoked keys and the delegations. Revocations come first, because they determine which
    /// signatures count on delegations.
    fn recompute_roles(&mut self) {
        let statements = || self.documents_by_hash.values().filter_map(|d| Some((d.statement?, &d.envelope)));
        let revoked: BTreeSet<PublicKey> = statements()
            .filter_map(|(statement, _)| match statement {
                TrustStatement::Revoke { key } => Some(key),
                TrustStatement::Delegate { .. } => None,
            })
            .chain(self.revoked_keys.iter().copied())
            .collect();
        let mut delegated: BTreeMap<PublicKey, Vec<(Roles, Wall)>> = BTreeMap::new();
        let mut zones: BTreeMap<PublicKey, Vec<(String, Wall)>> = BTreeMap::new();
        for (statement, signed) in statements() {
            if let TrustStatement::Delegate { key, roles, not_after } = statement {
                let endorsers = signed.signatures.iter().filter(|by| !revoked.contains(&by.key)).count();
                if endorsers >= usize::from(self.genesis.threshold) {
                    delegated.entry(key).or_default().push((roles, not_after));
                    if roles.contains(Roles::ADMIT_TO_ZONE) {
                        zones
                            .entry(key)
                            .or_default()
                            .extend(document::zone_of(signed).map(|zone| (zone, not_after)));
                    }
                }
            }
        }
        self.access.set_revoked(&revoked);
        (self.revoked_keys, self.delegations_by_key, self.zones_by_key) = (revoked, delegated, zones);
    }
}
