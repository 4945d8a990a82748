//! Merges the write batches that are waiting for the disk, keeping only the last write of each key. However
//! slow the disk is, the pending writes are no larger than the node's own state.

use orbweave_core::io::{BatchId, Write};
use std::collections::BTreeMap;

/// Maximum number of keys with pending writes. Above this limit, record deletions are dropped instead of
/// queued. This is safe because a record that stays on disk expires again after a restart.
const PENDING_KEYS_MAX: usize = 1 << 18;

/// The key that a write modifies.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum WriteKey {
    Record(Vec<u8>),
    OwnNodeState,
    Release(Vec<u8>),
    KeyValueEntry(Vec<u8>),
}

impl WriteKey {
    fn from_write(write: &Write) -> Self {
        match write {
            Write::PutRecord { key, .. } | Write::DropRecord { key } => Self::Record(key.clone()),
            Write::PutSelf { .. } => Self::OwnNodeState,
            Write::PutRelease { key, .. } => Self::Release(key.clone()),
            Write::PutEntry { key, .. } | Write::DropEntry { key } => Self::KeyValueEntry(key.clone()),
        }
    }
}

/// Returns the approximate memory usage of a write, in bytes.
fn write_size_bytes(write: &Write) -> u64 {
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
    writes: BTreeMap<WriteKey, Write>,
    size_bytes: u64,
}

impl PendingWrites {
    /// Adds the writes of the next batch, replacing any pending writes to the same keys.
    pub fn add_batch(&mut self, batch: BatchId, writes: Vec<Write>) {
        self.last_batch = Some(batch);
        for write in writes {
            let key = WriteKey::from_write(&write);
            if self.writes.len() >= PENDING_KEYS_MAX && matches!(write, Write::DropRecord { .. }) {
                self.size_bytes -= self.writes.remove(&key).as_ref().map_or(0, write_size_bytes);
            } else {
                self.insert(key, write);
            }
        }
    }

    fn insert(&mut self, key: WriteKey, write: Write) {
        self.size_bytes += write_size_bytes(&write);
        self.size_bytes -= self.writes.insert(key, write).as_ref().map_or(0, write_size_bytes);
    }

    /// Merges in the writes of later batches.
    pub fn append(&mut self, newer: Self) {
        self.last_batch = newer.last_batch.or(self.last_batch);
        if self.writes.is_empty() {
            (self.writes, self.size_bytes) = (newer.writes, newer.size_bytes);
        } else {
            newer.writes.into_iter().for_each(|(key, write)| self.insert(key, write));
        }
    }

    /// Returns the total size of the keys and values.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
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
        pending.add_batch(BatchId(1), vec![put(1, 1), put(2, 1), entry.clone()]);
        pending.add_batch(BatchId(2), vec![Write::DropRecord { key: vec![1] }]);
        let mut newer = PendingWrites::default();
        newer.add_batch(BatchId(3), vec![put(2, 3)]);
        pending.append(newer);
        pending.append(PendingWrites::default());
        let remaining: Vec<Write> = pending.writes().cloned().collect();
        assert_eq!(remaining, [Write::DropRecord { key: vec![1] }, put(2, 3), entry]);
        assert_eq!((pending.last_batch(), pending.size_bytes()), (Some(BatchId(3)), 5));
    }
}
