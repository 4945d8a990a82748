//! Merges the write batches that are waiting for the disk, keeping only the last write of each key. However
//! slow the disk is, the pending writes are no larger than the node's own state.

use orbweave_core::io::{BatchId, Write};
use std::collections::BTreeMap;

/// Maximum number of pending keys. Above this limit, record deletions are not queued. If the disk still has
/// such a record, it expires again after a restart.
const KEYS_MAX: usize = 1 << 18;

/// The key that a write modifies.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Record(Vec<u8>),
    OwnState,
    Release(Vec<u8>),
    Entry(Vec<u8>),
}

impl Key {
    fn from_write(write: &Write) -> Self {
        match write {
            Write::PutRecord { key, .. } | Write::DropRecord { key } => Self::Record(key.clone()),
            Write::PutSelf { .. } => Self::OwnState,
            Write::PutRelease { key, .. } => Self::Release(key.clone()),
            Write::PutEntry { key, .. } | Write::DropEntry { key } => Self::Entry(key.clone()),
        }
    }
}

/// Returns the approximate memory usage of a write, in bytes.
fn write_size(write: &Write) -> u64 {
    let bytes = match write {
        Write::PutRecord { key, value }
        | Write::PutRelease { key, value }
        | Write::PutEntry { key, value } => key.len() + value.len(),
        Write::DropRecord { key } | Write::DropEntry { key } => key.len(),
        Write::PutSelf { value } => value.len(),
    };
    bytes as u64
}

/// The merged writes of consecutive batches that are not durable yet.
#[derive(Debug, Default)]
pub struct PendingWrites {
    last_batch: Option<BatchId>,
    writes: BTreeMap<Key, Write>,
    bytes: u64,
}

impl PendingWrites {
    /// Adds the next batch.
    pub fn add(&mut self, batch: BatchId, writes: Vec<Write>) {
        self.last_batch = Some(batch);
        for write in writes {
            let key = Key::from_write(&write);
            if self.writes.len() >= KEYS_MAX && matches!(write, Write::DropRecord { .. }) {
                self.bytes -= self.writes.remove(&key).as_ref().map_or(0, write_size);
            } else {
                self.insert(key, write);
            }
        }
    }

    fn insert(&mut self, key: Key, write: Write) {
        self.bytes += write_size(&write);
        self.bytes -= self.writes.insert(key, write).as_ref().map_or(0, write_size);
    }

    /// Merges in the writes of later batches.
    pub fn append(&mut self, newer: Self) {
        self.last_batch = newer.last_batch.or(self.last_batch);
        if self.writes.is_empty() {
            (self.writes, self.bytes) = (newer.writes, newer.bytes);
        } else {
            newer.writes.into_iter().for_each(|(key, write)| self.insert(key, write));
        }
    }

    /// Returns the total size of the keys and values.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the ID of the most recent batch, if any.
    pub fn last_batch(&self) -> Option<BatchId> {
        self.last_batch
    }

    /// Returns the writes, which must be committed in one transaction.
    pub fn writes(&self) -> impl Iterator<Item = &Write> {
        self.writes.values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_write_of_each_key_is_kept() {
        let put = |key: u8, value: u8| Write::PutRecord { key: vec![key], value: vec![value] };
        let entry = Write::PutEntry { key: vec![1], value: vec![9] };
        let mut pending = PendingWrites::default();
        pending.add(BatchId(1), vec![put(1, 1), put(2, 1), entry.clone()]);
        pending.add(BatchId(2), vec![Write::DropRecord { key: vec![1] }]);
        let mut newer = PendingWrites::default();
        newer.add(BatchId(3), vec![put(2, 3)]);
        pending.append(newer);
        pending.append(PendingWrites::default());
        let remaining: Vec<Write> = pending.writes().cloned().collect();
        assert_eq!(remaining, [Write::DropRecord { key: vec![1] }, put(2, 3), entry]);
        assert_eq!((pending.last_batch(), pending.bytes()), (Some(BatchId(3)), 5));
    }
}
