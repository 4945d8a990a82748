//! Rollback protection: tracks the highest admitted sequence number of each release name.

use super::Release;
use minicbor::{Decode, Encode};
use orbweave_model::PublicKey;
use orbweave_model::wire::{self, WireError};
use std::collections::BTreeMap;

/// Maximum number of (publisher, release name) pairs whose highest sequence number a node tracks to prevent
/// rollbacks.
pub const GUARD_ENTRIES_MAX: usize = 16_384;
/// Maximum size of an encoded [`RollbackGuard`].
pub const GUARD_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The reason why the rollback guard rejected a release's sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RollbackError {
    /// A release with a higher sequence number was already admitted.
    #[error(
        "the component would be rolled back to sequence number {given} from {have}, which this node has \
         already admitted; to roll back deliberately, sign the release again with a higher sequence number"
    )]
    RolledBack {
        /// The highest sequence number admitted so far.
        have: u64,
        /// The rejected sequence number.
        given: u64,
    },
    /// The table of tracked sequence numbers is full, so a release with a new name cannot be protected
    /// against rollback and is rejected.
    #[error(
        "this node already tracks the maximum of {GUARD_ENTRIES_MAX} release names and cannot accept a new \
         one"
    )]
    Full,
}

/// The highest admitted sequence number for each publisher and release name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RollbackGuard(BTreeMap<(PublicKey, String), u64>);

#[derive(Encode, Decode)]
#[cbor(array)]
struct StoredRollbackGuardEntry {
    #[n(0)]
    publisher: PublicKey,
    #[n(1)]
    name: String,
    #[n(2)]
    sequence: u64,
}

/// One entry of a [`RollbackGuard`], encoded as a key-value pair for persistence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Noted {
    /// The storage key, which encodes the publisher and the release name. An entry replaces an earlier one
    /// with the same key.
    pub key: Vec<u8>,
    /// The encoded entry, to be passed to [`RollbackGuard::restore`].
    pub value: Vec<u8>,
}

/// A borrowed form of [`StoredRollbackGuardEntry`], for encoding.
#[derive(Encode)]
#[cbor(array)]
struct StoredRollbackGuardEntryRef<'a> {
    #[n(0)]
    publisher: &'a PublicKey,
    #[n(1)]
    name: &'a str,
    #[n(2)]
    sequence: u64,
}

impl RollbackGuard {
    /// Creates an empty guard.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the highest sequence number admitted for this publisher and name.
    pub fn highest(&self, publisher: &PublicKey, name: &str) -> Option<u64> {
        self.0.get(&(*publisher, name.to_owned())).copied()
    }

    /// Returns the name of each entry.
    #[doc(hidden)]
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(|(_, name)| name.as_str())
    }

    /// Checks that `sequence` is not below the highest admitted one. An equal number is allowed, because a
    /// release can arrive by several routes.
    pub fn check(&self, publisher: &PublicKey, name: &str, sequence: u64) -> Result<(), RollbackError> {
        match self.highest(publisher, name) {
            Some(highest) if sequence < highest => {
                Err(RollbackError::RolledBack { have: highest, given: sequence })
            }
            None if self.0.len() >= GUARD_ENTRIES_MAX => Err(RollbackError::Full),
            _ => Ok(()),
        }
    }

    /// Records an admitted release. Returns the entry to persist if the guard changed.
    pub fn note(&mut self, release: &Release) -> Option<Noted> {
        let statement = release.statement();
        self.check(&statement.publisher, &statement.name, statement.sequence).ok()?;
        let key = (statement.publisher, statement.name.clone());
        let before = self.0.insert(key, statement.sequence);
        (before != Some(statement.sequence))
            .then(|| encode_entry(&statement.publisher, &statement.name, statement.sequence))
    }

    /// Admits `release` even if it is older than one that was admitted, because an operator's concurrent change
    /// has replaced that one. Returns the entry to persist if the guard changed.
    #[doc(hidden)]
    pub fn lower_to(&mut self, release: &Release) -> Option<Noted> {
        let statement = release.statement();
        let highest = self.0.get_mut(&(statement.publisher, statement.name.clone()))?;
        (*highest > statement.sequence).then(|| {
            *highest = statement.sequence;
            encode_entry(&statement.publisher, &statement.name, statement.sequence)
        })
    }

    /// Returns all entries, to be persisted individually.
    pub fn entries(&self) -> impl Iterator<Item = Noted> {
        self.0.iter().map(|((publisher, name), sequence)| encode_entry(publisher, name, *sequence))
    }

    /// Restores a persisted entry. Entries may be restored in any order, and never lower a known sequence
    /// number.
    pub fn restore(&mut self, value: &[u8]) -> Result<(), WireError> {
        let StoredRollbackGuardEntry { publisher, name, sequence } =
            wire::decode_exact("an entry of the rollback guard", value, GUARD_BYTES_MAX)?;
        let highest = self.0.entry((publisher, name)).or_default();
        *highest = sequence.max(*highest);
        Ok(())
    }

    /// Encodes the whole guard.
    pub fn encode(&self) -> Vec<u8> {
        let entries = self.0.iter().map(|((publisher, name), &sequence)| StoredRollbackGuardEntryRef {
            publisher,
            name,
            sequence,
        });
        wire::encode(&entries.collect::<Vec<_>>())
    }

    /// Decodes the output of [`RollbackGuard::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let what = "the rollback guard";
        let stored: Vec<StoredRollbackGuardEntry> = wire::decode_exact(what, bytes, GUARD_BYTES_MAX)?;
        let guard = Self(stored.into_iter().map(|s| ((s.publisher, s.name), s.sequence)).collect());
        // Unordered or duplicate entries cannot have come from `encode`.
        let is_canonical = guard.0.len() <= GUARD_ENTRIES_MAX && guard.encode() == bytes;
        if is_canonical { Ok(guard) } else { Err(WireError::NotCanonical { what }) }
    }
}

fn encode_entry(publisher: &PublicKey, name: &str, sequence: u64) -> Noted {
    let value = wire::encode(&StoredRollbackGuardEntryRef { publisher, name, sequence });
    Noted { key: wire::encode(&(publisher, name)), value }
}
