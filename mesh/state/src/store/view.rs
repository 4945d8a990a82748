//! A zero-copy view of a store at a cutoff time: the index minus the expired records.

use super::Store;
use super::index::{Entry, Index, Key, Total};
use crate::record::Scope;
use orbweave_model::Wall;

/// The records that are unexpired at a cutoff time. Reconciliation compares two such views.
pub struct View<'a> {
    store: &'a Store,
    index: &'a Index,
    /// Keys of expired records that are still stored. There are few, because expired records are removed
    /// every second.
    expired_keys: Vec<Key>,
}

impl<'a> View<'a> {
    pub(super) fn new(store: &'a Store, scope: Scope, cutoff: Wall) -> Self {
        let index = store.index_for(scope);
        let is_indexed = |key: &Key| index.at_or_after(key).is_some_and(|entry| entry.key() == *key);
        let mut expired: Vec<Key> =
            store.expired_records(cutoff).map(super::index_key).filter(is_indexed).collect();
        expired.sort_unstable();
        Self { store, index, expired_keys: expired }
    }

    /// Returns the count and digest sum of all records in the view.
    pub fn total(&self) -> Total {
        self.expired_keys.iter().fold(self.index.total(), |sum, key| sum.minus(&Total::of(&key.digest)))
    }

    /// Returns the count and digest sum of the records in `low..high`. The range is unbounded if `high` is
    /// `None`.
    pub fn between(&self, low: &Key, high: Option<&Key>) -> Total {
        let index = self.index;
        let upto = high.map_or_else(|| index.total(), |high| index.before(high));
        let expired = self.expired_keys_between(low, high);
        let all = if high.is_some_and(|high| high < low) {
            Total::default()
        } else {
            upto.minus(&index.before(low))
        };
        expired.iter().fold(all, |sum, key| sum.minus(&Total::of(&key.digest)))
    }

    /// Visits the records in `low..high` in order, until `visit` returns false.
    pub fn walk(&self, low: &Key, high: Option<&Key>, visit: &mut dyn FnMut(&'a Entry) -> bool) {
        self.index.walk(low, &mut |entry| {
            let key = entry.key();
            if high.is_some_and(|high| key >= *high) {
                return false;
            }
            self.is_expired(&key) || visit(entry)
        });
    }

    /// Returns the keys that split `low..high` into `pieces` parts of about equal size, in order. Each key is
    /// paired with the key before it, so that the boundary can be encoded compactly.
    pub fn cuts(&self, low: &Key, high: Option<&Key>, pieces: u64) -> Vec<(Key, Key)> {
        let index = self.index;
        let from = index.before(low).count;
        let upto = high.map_or_else(|| index.total().count, |high| index.before(high).count);
        let count = upto.saturating_sub(from);
        let rank = |part: u64| from + count / pieces * part + (count % pieces) * part / pieces;
        let mut cuts = Vec::new();
        for rank in (1..pieces).map(rank).filter(|rank| *rank > from) {
            if let (Some(before), Some(at)) = (index.nth(rank - 1), index.nth(rank)) {
                cuts.push((before.key(), at.key()));
            }
        }
        cuts.dedup();
        cuts
    }

    /// Returns the entry with this key, unless it has expired.
    pub fn get(&self, key: &Key) -> Option<&'a Entry> {
        let entry = self.index.at_or_after(key)?;
        (entry.key() == *key && !self.is_expired(key)).then_some(entry)
    }

    /// Returns the records that arrived after this sequence number, in arrival order.
    pub fn arrived_after(&self, number: u64) -> impl Iterator<Item = &'a Entry> {
        let from = (std::ops::Bound::Excluded(number), std::ops::Bound::Unbounded);
        self.store
            .records_by_sequence
            .range(from)
            .filter_map(|(_, record)| self.get(&super::index_key(record)))
    }

    fn expired_keys_between(&self, low: &Key, high: Option<&Key>) -> &[Key] {
        let from = self.expired_keys.partition_point(|key| key < low);
        let upto =
            high.map_or(self.expired_keys.len(), |high| self.expired_keys.partition_point(|key| key < high));
        self.expired_keys.get(from..upto).unwrap_or_default()
    }

    fn is_expired(&self, key: &Key) -> bool {
        self.expired_keys.binary_search(key).is_ok()
    }
}
