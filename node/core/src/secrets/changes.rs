//! Recognises concurrent changes to a secret, by the same [lineage](crate::lineage) as those to a workload.
//!
//! The lineage never decides which change is in effect, because earlier releases ignore it. It shows which changes
//! were lost: the *heads*, from which no other change descends, that differ from the one in effect. Only their
//! records are kept, not their values.

use super::certificates::CertificateSettings;
use super::{Secret, Secrets};
use crate::catalogue::SecretHead;
use crate::protocol::lineage::{Lineage, VersionId};
use crate::scope::is_author_trusted;
use orbweave_model::{NodeId, Wall};
use orbweave_state::record::{Record, RecordKind};
use std::cmp::Reverse;

/// Maximum number of concurrent changes that are kept, highest version first.
const HEADS_MAX: usize = 16;

/// A change to a secret. It has nothing that derives from the value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecretChange {
    /// The version that it set.
    pub version: u64,
    /// The time at which it was signed.
    pub signed_at: Wall,
    /// The node on which it was made.
    pub origin: NodeId,
    /// Whether it deleted the secret.
    pub is_deletion: bool,
}

/// A secret with changes that were overridden by one whose author had not seen them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecretConflict<'a> {
    /// The secret's name.
    pub name: &'a str,
    /// The change that is in effect.
    pub in_effect: SecretChange,
    /// The other changes.
    pub lost: Vec<SecretChange>,
}

/// Returns the lineage of a secret's first version. `branch` must be random.
pub fn first_lineage(branch: u64) -> Vec<u8> {
    let mut lineage = Lineage::default();
    lineage.branch = branch;
    lineage.encode_as_field()
}

/// A decoded record of a secret.
struct Version<'a> {
    record: &'a Record,
    secret: Secret,
    lineage: Option<Lineage>,
}

impl<'a> Version<'a> {
    fn new(record: &'a Record) -> Option<Self> {
        let (secret, _) = Secret::decode_including_withheld(record.body()).ok()?;
        Some(Self { record, secret, lineage: Lineage::of_record_body(record.body()) })
    }

    fn id(&self) -> VersionId {
        let branch = self.lineage.as_ref().map(|lineage| lineage.branch);
        VersionId { generation: self.secret.version, signed_at: self.record.hlc().wall, branch }
    }

    /// Returns whether this change was made from `other`. Without a lineage, that can only be inferred.
    fn descends_from(&self, other: &Self) -> bool {
        let (own, theirs) = (self.id(), other.id());
        if own.generation <= theirs.generation {
            // `revoke` signs a version again.
            return own.generation == theirs.generation
                && self.record.supersedes(other.record)
                && self.has_effect_of(other)
                && (self.lineage.is_none() || self.lineage == other.lineage);
        }
        self.lineage.as_ref().map_or(own.signed_at >= theirs.signed_at, |of| of.descends_from(theirs))
    }

    fn has_effect_of(&self, other: &Self) -> bool {
        let (own, theirs) = (self.record.body(), other.record.body());
        self.secret.hash == other.secret.hash
            && Secret::holder_selector(own) == Secret::holder_selector(theirs)
            && CertificateSettings::of(own) == CertificateSettings::of(theirs)
    }

    fn describe(&self) -> SecretChange {
        let Secret { version, hash, origin, .. } = self.secret;
        SecretChange { version, signed_at: self.record.hlc().wall, origin, is_deletion: hash.is_none() }
    }
}

impl<'a> Secrets<'a> {
    /// Selects a secret's heads among its stored records, its previous heads, and `older`.
    pub(crate) fn select_heads(self, name: &str, older: Option<&Record>) -> Vec<SecretHead> {
        let is_displaced =
            |record: &Record| self.store.get(record.id()).is_some_and(|held| held.supersedes(record));
        let earlier = self.heads(name).map(|head| head.record).chain(older).filter(|of| is_displaced(of));
        let records = self.store.rivals(RecordKind::SECRET, name).chain(earlier);
        let mut versions: Vec<Version<'_>> = records
            .filter(|record| is_author_trusted(self.authority, record))
            .filter_map(Version::new)
            .collect();
        versions.sort_by_key(|of| Reverse((of.secret.version, of.record.hlc(), of.record.digest())));
        versions.dedup_by_key(|of| of.record.digest());
        // Only an earlier entry can descend from a later one.
        let is_head = |(index, version): &(usize, &Version<'_>)| {
            versions.iter().take(*index).all(|other| !other.descends_from(version))
        };
        let heads = versions.iter().enumerate().filter(is_head).take(HEADS_MAX);
        heads
            .map(|(_, of)| SecretHead { record: of.record.clone(), is_displaced: is_displaced(of.record) })
            .collect()
    }

    /// Returns the secrets that have lost a change since they were last set.
    #[doc(hidden)]
    pub fn conflicts(self) -> impl Iterator<Item = SecretConflict<'a>> {
        let contested = self.catalogue.secret_heads().iter();
        let contested =
            contested.filter(|(_, heads)| heads.len() > 1 || heads.iter().any(|of| of.is_displaced));
        contested.filter_map(move |(name, _)| {
            let record = self.winning_record(name)?;
            let current = Version::new(&record)?;
            let lost: Vec<_> = self
                .heads(name)
                .filter(|head| !head.has_effect_of(&current))
                .map(|head| head.describe())
                .collect();
            (!lost.is_empty()).then(|| SecretConflict { name, in_effect: current.describe(), lost })
        })
    }

    /// Returns the version number and the lineage for a secret's next change, which replaces all heads.
    pub(crate) fn next_change(self, name: &str, branch: u64) -> (u64, Vec<u8>) {
        let (mut version, mut lineage) = (0, Lineage::default());
        lineage.branch = branch;
        for head in self.heads(name) {
            version = head.secret.version.max(version);
            lineage.add_parent(head.id(), head.lineage.as_ref());
        }
        (version.saturating_add(1), lineage.encode_as_field())
    }

    fn heads(self, name: &str) -> impl Iterator<Item = Version<'a>> + use<'a> {
        let heads = self.catalogue.secret_heads().get(name).into_iter().flatten();
        heads.filter_map(|head| Version::new(&head.record))
    }
}
