//! Executes the operations that are combined into one write of a slot store.

use super::SlotStoreOperationError;
use crate::leases::replica::fits_store_limits;
use crate::vault::{KEY_BYTES_MAX, KEYS_MAX, Operation, Outcome, VAULT_BYTES_MAX};
use std::collections::{BTreeMap, BTreeSet};

/// The store's entries, overlaid with the changes of uncommitted operations.
pub(super) struct UncommittedOverlay<'a> {
    pub entries: &'a BTreeMap<String, Vec<u8>>,
    /// New values by key. `None` marks a deleted key.
    pub changed_entries: BTreeMap<String, Option<Vec<u8>>>,
    /// Total size, in bytes, of the values read and the changes made by the operations so far.
    pub total_bytes: usize,
}

impl UncommittedOverlay<'_> {
    fn get(&self, key: &str) -> Option<&Vec<u8>> {
        self.changed_entries.get(key).map_or_else(|| self.entries.get(key), Option::as_ref)
    }

    pub fn execute(&mut self, operation: Operation) -> Result<Outcome, SlotStoreOperationError> {
        match operation {
            Operation::Get(keys) => {
                let sizes = keys.iter().map(|key| self.get(key).map_or(0, Vec::len));
                let size: usize = sizes.sum();
                if keys.len() > KEYS_MAX || size > 2 * VAULT_BYTES_MAX {
                    return Err(SlotStoreOperationError::ReadTooLarge);
                }
                self.total_bytes += size;
                Ok(Outcome::Values(keys.iter().map(|key| self.get(key).cloned()).collect()))
            }
            Operation::Keys => {
                let all: BTreeSet<&String> = self.entries.keys().chain(self.changed_entries.keys()).collect();
                Ok(Outcome::Keys(all.into_iter().filter(|key| self.get(key).is_some()).cloned().collect()))
            }
            Operation::Set(changes) => self.set_entries(changes).map(|()| Outcome::Done),
            Operation::Add(key, delta) => {
                let sum = parse_counter(self.get(&key)).and_then(|number| number.checked_add(delta));
                let sum = sum.ok_or_else(|| SlotStoreOperationError::NotANumber { key: key.clone() })?;
                self.set_entries(vec![(key, Some(sum.to_string().into_bytes()))])?;
                Ok(Outcome::Number(sum))
            }
        }
    }

    fn set_entries(
        &mut self,
        changes: Vec<(String, Option<Vec<u8>>)>,
    ) -> Result<(), SlotStoreOperationError> {
        if changes.len() > KEYS_MAX || changes.iter().any(|(key, _)| key.len() > KEY_BYTES_MAX) {
            return Err(SlotStoreOperationError::LimitExceeded);
        }
        // Skip deletions of keys that do not exist.
        let changes: Vec<_> =
            changes.into_iter().filter(|(key, value)| value.is_some() || self.get(key).is_some()).collect();
        let bytes = changes.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Vec::len));
        let bytes: usize = bytes.sum();
        let mut next = self.changed_entries.clone();
        next.extend(changes);
        let old = self.entries.iter().filter(|(key, _)| !next.contains_key(*key));
        let old = old.map(|(key, value)| (key, value.len()));
        let new = next.iter().filter_map(|(key, value)| Some((key, value.as_ref()?.len())));
        if !fits_store_limits(old.chain(new)) {
            return Err(SlotStoreOperationError::LimitExceeded);
        }
        (self.changed_entries, self.total_bytes) = (next, self.total_bytes + bytes);
        Ok(())
    }
}

/// Parses a counter stored as decimal digits. A missing value counts as 0.
fn parse_counter(value: Option<&Vec<u8>>) -> Option<u64> {
    value.map_or(Some(0), |digits| std::str::from_utf8(digits).ok()?.parse().ok())
}
