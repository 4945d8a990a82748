//! A hash map without iteration, so that its internal order cannot affect a simulation.

use orbweave_model::{Hash, NodeId};

/// Marker for an empty bucket.
const EMPTY_BUCKET: u32 = u32::MAX;
/// Odd multiplier with well-mixed bits, used to hash keys.
const HASH_MULTIPLIER: u64 = 0xf135_7aea_2e62_a9c5;

/// A type that can be the key of a [`Lookup`] map. Keys are hashes or small numbers, and must not be chosen
/// by an attacker.
pub trait Key: Copy + Eq {
    /// Returns a hash whose high bits differ between keys.
    fn spread(&self) -> u64;
}

impl Key for Hash {
    fn spread(&self) -> u64 {
        hash_first_eight_bytes(self.as_bytes())
    }
}

impl Key for NodeId {
    fn spread(&self) -> u64 {
        hash_first_eight_bytes(self.as_bytes())
    }
}

impl Key for (u32, u32) {
    fn spread(&self) -> u64 {
        let word = (u64::from(self.0) << 32 | u64::from(self.1)).wrapping_mul(HASH_MULTIPLIER);
        (word ^ (word >> 32)).wrapping_mul(HASH_MULTIPLIER)
    }
}

fn hash_first_eight_bytes(bytes: &[u8; 32]) -> u64 {
    let mut prefix = [0; 8];
    prefix.copy_from_slice(&bytes[..8]);
    u64::from_le_bytes(prefix).wrapping_mul(HASH_MULTIPLIER)
}

/// A hash map with constant-time lookup. Entries are stored in a vector and indexed by an open-addressing
/// table that is at most half full.
#[derive(Debug, Clone)]
pub struct Lookup<K, V> {
    entries: Vec<(K, V)>,
    entry_index_by_bucket: Vec<u32>,
}

impl<K: Key, V> Lookup<K, V> {
    /// Returns a reference to the value for `key`.
    pub fn get(&self, key: &K) -> Option<&V> {
        let bucket = self.find_bucket(key)?;
        self.entries.get(self.entry_index_by_bucket[bucket] as usize).map(|(_, value)| value)
    }

    /// Returns a mutable reference to the value for `key`.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let bucket = self.find_bucket(key)?;
        self.entries.get_mut(self.entry_index_by_bucket[bucket] as usize).map(|(_, value)| value)
    }

    /// Returns the value for `key`, first inserting the result of `make` if the key is absent.
    pub fn get_or_insert_with(&mut self, key: K, make: impl FnOnce() -> V) -> &mut V {
        if self.entry_index_by_bucket.len() < (self.entries.len() + 1) * 2 {
            self.rehash();
        }
        let bucket = self.find_bucket(&key).unwrap_or_default();
        if self.entry_index_by_bucket[bucket] == EMPTY_BUCKET {
            self.entry_index_by_bucket[bucket] =
                u32::try_from(self.entries.len()).expect("the map has fewer than 2^32 entries");
            self.entries.push((key, make()));
        }
        &mut self.entries[self.entry_index_by_bucket[bucket] as usize].1
    }

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether the map is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Keeps only the entries for which `keep` returns `true`. `keep` must depend only on the entry, so that
    /// the order of entries cannot affect a simulation.
    pub fn retain(&mut self, keep: impl Fn(&V) -> bool) {
        self.entries.retain(|(_, value)| keep(value));
        self.rehash();
    }

    /// Applies `change` to every entry. `change` must depend only on that entry, so that the order of entries
    /// cannot affect a simulation.
    pub fn change_each(&mut self, mut change: impl FnMut(&K, &mut V)) {
        self.entries.iter_mut().for_each(|(key, value)| change(key, value));
    }

    /// Returns the bucket that holds `key`, or the empty bucket where it would be inserted.
    fn find_bucket(&self, key: &K) -> Option<usize> {
        let mask = self.entry_index_by_bucket.len().checked_sub(1)?;
        let mut bucket = (key.spread() >> 32) as usize & mask;
        loop {
            match self.entry_index_by_bucket[bucket] {
                EMPTY_BUCKET => return Some(bucket),
                entry if self.entries[entry as usize].0 == *key => return Some(bucket),
                _ => bucket = (bucket + 1) & mask,
            }
        }
    }

    /// Rebuilds the index with at least four buckets per entry.
    fn rehash(&mut self) {
        let size = ((self.entries.len() + 4) * 4).next_power_of_two();
        self.entry_index_by_bucket = vec![EMPTY_BUCKET; size];
        for k in 0..self.entries.len() {
            let bucket = self.find_bucket(&self.entries[k].0).unwrap_or_default();
            self.entry_index_by_bucket[bucket] = k as u32;
        }
    }
}

impl<K, V> Default for Lookup<K, V> {
    fn default() -> Self {
        Self { entries: Vec::new(), entry_index_by_bucket: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_inserted_keys_are_found() {
        let mut lookup = Lookup::default();
        for n in 0..10_000 {
            assert_eq!(*lookup.get_or_insert_with((n, n / 7), || n), n);
            assert_eq!(*lookup.get_or_insert_with((n, n / 7), || 0), n);
        }
        assert_eq!(lookup.len(), 10_000);
        lookup.retain(|n| n % 3 == 0);
        for n in 0..10_000 {
            assert_eq!(lookup.get(&(n, n / 7)).copied(), (n % 3 == 0).then_some(n));
            assert_eq!(lookup.get(&(n, n / 7 + 1)), None);
        }
        assert_eq!(Lookup::<(u32, u32), u32>::default().get(&(0, 0)), None);
    }
}
