//! Batches on their way to the disk, as one: of each key the last write. However long the disk
//! takes, they hold no more than the node does.

use orbweave_core::io::{BatchId, Write};
use std::collections::BTreeMap;

/// Keys that wait at most; beyond that a record that was dropped is forgotten here. Where the disk
/// still has it, it expires again after a restart.
const KEYS_MAX: usize = 1 << 18;

/// What a write is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Record(Vec<u8>),
    Own,
    Release(Vec<u8>),
    Entry(Vec<u8>),
}

impl Key {
    fn of(write: &Write) -> Self {
        match write {
            Write::PutRecord { key, .. } | Write::DropRecord { key } => Self::Record(key.clone()),
            Write::PutSelf { .. } => Self::Own,
            Write::PutRelease { key, .. } => Self::Release(key.clone()),
            Write::PutEntry { key, .. } | Write::DropEntry { key } => Self::Entry(key.clone()),
        }
    }
}

/// About the memory that a write takes.
fn bytes_of(write: &Write) -> u64 {
    let bytes = match write {
        Write::PutRecord { key, value }
        | Write::PutRelease { key, value }
        | Write::PutEntry { key, value } => key.len() + value.len(),
        Write::DropRecord { key } | Write::DropEntry { key } => key.len(),
        Write::PutSelf { value } => value.len(),
    };
    bytes as u64
}

/// All batches up to one that are not durable yet.
#[derive(Debug, Default)]
pub struct Waiting {
    last: Option<BatchId>,
    writes: BTreeMap<Key, Write>,
    bytes: u64,
}

impl Waiting {
    /// Adds the next batch.
    pub fn add(&mut self, batch: BatchId, writes: Vec<Write>) {
        self.last = Some(batch);
        for write in writes {
            let key = Key::of(&write);
            if self.writes.len() >= KEYS_MAX && matches!(write, Write::DropRecord { .. }) {
                self.bytes -= self.writes.remove(&key).as_ref().map_or(0, bytes_of);
            } else {
                self.insert(key, write);
            }
        }
    }

    fn insert(&mut self, key: Key, write: Write) {
        self.bytes += bytes_of(&write);
        self.bytes -= self.writes.insert(key, write).as_ref().map_or(0, bytes_of);
    }

    /// Adds what came after it.
    pub fn append(&mut self, newer: Self) {
        self.last = newer.last.or(self.last);
        if self.writes.is_empty() {
            (self.writes, self.bytes) = (newer.writes, newer.bytes);
        } else {
            newer.writes.into_iter().for_each(|(key, write)| self.insert(key, write));
        }
    }

    /// The size of the keys and values.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The last batch that is in it.
    pub fn last(&self) -> Option<BatchId> {
        self.last
    }

    /// What is to be written, in one transaction.
    pub fn writes(&self) -> impl Iterator<Item = &Write> {
        self.writes.values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_each_key_the_last_write_waits() {
        let put = |key: u8, value: u8| Write::PutRecord { key: vec![key], value: vec![value] };
        let entry = Write::PutEntry { key: vec![1], value: vec![9] };
        let mut waiting = Waiting::default();
        waiting.add(BatchId(1), vec![put(1, 1), put(2, 1), entry.clone()]);
        waiting.add(BatchId(2), vec![Write::DropRecord { key: vec![1] }]);
        let mut newer = Waiting::default();
        newer.add(BatchId(3), vec![put(2, 3)]);
        waiting.append(newer);
        waiting.append(Waiting::default());
        let left: Vec<Write> = waiting.writes().cloned().collect();
        assert_eq!(left, [Write::DropRecord { key: vec![1] }, put(2, 3), entry]);
        assert_eq!((waiting.last(), waiting.bytes()), (Some(BatchId(3)), 5));
    }
}
