//! A simulated disk. Batches become durable in order, and a crash loses those that are not yet durable.
//!
//! As in the production store, batches are atomic, and those that arrive while the disk is busy or failing
//! share the next transaction. A slow disk is therefore at most two transactions behind.

use crate::interner::BytesInterner;
use orbweave_core::copies::Ledger;
use orbweave_core::io::{BatchId, Write};
use orbweave_core::messages::queue::QUEUE_ENTRIES;
use orbweave_core::{Restored, STORE_ENTRIES, StoredValue};
use orbweave_model::{Hash, PublicKey, WorkloadName, wire};
use orbweave_state::record::{RecordId, RecordKind};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// Latency model of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskModel {
    /// Minimum and maximum time for a transaction to become durable, uniformly distributed.
    pub latency: (Duration, Duration),
}

impl DiskModel {
    /// Creates a model whose latency is uniformly distributed between `min` and `max`.
    pub const fn between(min: Duration, max: Duration) -> Self {
        Self { latency: (min, max) }
    }

    /// Returns the model of a solid-state disk that syncs in 1 to 8 ms.
    pub const fn solid_state() -> Self {
        Self::between(Duration::from_millis(1), Duration::from_millis(8))
    }
}

/// Delay between attempts to write to a failing disk. In production the delay grows to 5 s.
pub(crate) const WRITE_RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Clone)]
enum PendingWrite {
    PutRecord(Arc<[u8]>, Arc<[u8]>),
    DropRecord(Vec<u8>),
    PutOwnState(Vec<u8>),
    PutRelease(Vec<u8>, Vec<u8>),
    SetKeyValueEntry(Vec<u8>, Option<Vec<u8>>),
}

/// The durable contents of a host's disk, and its pending writes.
#[derive(Debug, Clone, Default)]
pub struct Disk {
    records: BTreeMap<Arc<[u8]>, Arc<[u8]>>,
    own_state: Option<Vec<u8>>,
    releases: BTreeMap<Vec<u8>, Vec<u8>>,
    key_value_entries: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The object uploads whose contents are stored on this disk, as workload and upload number.
    pub(crate) stored_uploads: BTreeSet<(WorkloadName, u64)>,
    /// The entries of the audit log, and the tickets.
    pub(crate) ledger_entries: BTreeSet<(Ledger, Hash)>,
    pending_batches: VecDeque<(BatchId, Vec<PendingWrite>)>,
    /// Number of pending batches, oldest first, that belong to the current transaction.
    batches_in_transaction: usize,
    /// Whether the last transaction failed because the disk was full.
    is_full: bool,
    /// Whether the contents were restored from a backup.
    is_rolled_back: bool,
    /// The new database that replaces this one once the given batch is durable.
    replacement: Option<(BatchId, Box<Disk>)>,
    /// The values that were missing when this database replaced another, until the node is notified.
    lost_values: Vec<StoredValue>,
}

/// Prefix of the keys of concurrent versions of a workload, which are stored beside their author's latest record.
pub(crate) const DISPLACED_KEY_PREFIX: &[u8] = b"displaced ";

impl Disk {
    /// Queues a batch of writes. The batch becomes durable in a later transaction.
    pub(crate) fn write(&mut self, interner: &mut BytesInterner, batch: BatchId, writes: Vec<Write>) {
        let mut entry = |write| match write {
            Write::PutRecord { key, value } => {
                PendingWrite::PutRecord(interner.intern(&key), interner.intern(&value))
            }
            Write::DropRecord { key } => PendingWrite::DropRecord(key),
            Write::PutSelf { value } => PendingWrite::PutOwnState(value),
            Write::PutRelease { key, value } => PendingWrite::PutRelease(key, value),
            Write::PutEntry { key, value } => PendingWrite::SetKeyValueEntry(key, Some(value)),
            Write::DropEntry { key } => PendingWrite::SetKeyValueEntry(key, None),
        };
        self.pending_batches.push_back((batch, writes.into_iter().map(&mut entry).collect()));
    }

    /// Starts a transaction with all pending batches. Returns `false` if one is in progress or no batch is
    /// pending.
    pub(crate) fn begin_transaction(&mut self) -> bool {
        let begins = self.batches_in_transaction == 0 && !self.pending_batches.is_empty();
        if begins {
            self.batches_in_transaction = self.pending_batches.len();
        }
        begins
    }

    /// Returns the number of batches in the current transaction that are not yet durable.
    pub(crate) fn batches_in_transaction(&self) -> usize {
        self.batches_in_transaction
    }

    /// Makes the oldest pending batch durable, and returns its id and records.
    pub(crate) fn sync_oldest_batch(&mut self) -> Option<(BatchId, Vec<Arc<[u8]>>)> {
        let (batch, entries) = self.pending_batches.pop_front()?;
        self.batches_in_transaction = self.batches_in_transaction.saturating_sub(1);
        if let Some((_, new)) = &mut self.replacement {
            new.apply(entries.clone());
        }
        let put = self.apply(entries);
        if let Some((_, new)) = self.replacement.take_if(|(last, _)| *last == batch) {
            (self.records, self.own_state) = (new.records, new.own_state);
            (self.releases, self.key_value_entries) = (new.releases, new.key_value_entries);
            self.lost_values = new.lost_values;
        }
        Some((batch, put))
    }

    /// Returns the values that a finished replacement of the database has lost.
    pub(crate) fn take_lost_values(&mut self) -> Vec<StoredValue> {
        std::mem::take(&mut self.lost_values)
    }

    /// Makes the `kept` values, the queues and the pending batches, up to `last`, replace all other contents.
    pub(crate) fn replace_with_batches_until(&mut self, last: BatchId, kept: Vec<StoredValue>) {
        let mut new = Box::<Self>::default();
        for value in kept {
            let key = value.disk_key();
            match self.entry(&key).filter(|entry| value.parse(entry).is_some()) {
                Some(entry) => new.overwrite_entry(&key, entry),
                None => new.lost_values.push(value),
            }
        }
        for (key, entry) in
            self.durable_entries().filter(|(key, _)| key.starts_with(QUEUE_ENTRIES.as_bytes()))
        {
            new.overwrite_entry(key, entry);
        }
        if !new.lost_values.is_empty() {
            new.mark_damaged();
        }
        self.replacement = Some((last, new));
    }

    /// Drops the entries of stores for which `is_lost` returns `true`, as damage to an open database does.
    pub(crate) fn lose_store_entries(&mut self, is_lost: impl FnMut() -> bool) {
        self.lose_entries(STORE_ENTRIES, is_lost);
    }

    pub(crate) fn lose_entries(&mut self, prefix: &str, mut is_lost: impl FnMut() -> bool) {
        self.key_value_entries.retain(|key, _| !key.starts_with(prefix.as_bytes()) || !is_lost());
        self.mark_damaged();
    }

    /// Drops the rows for which `is_lost` returns `true`, as the salvage of a damaged database does.
    pub(crate) fn lose_rows(&mut self, mut is_lost: impl FnMut() -> bool) {
        self.records.retain(|_, _| !is_lost());
        self.releases.retain(|_, _| !is_lost());
        self.key_value_entries.retain(|_, _| !is_lost());
        self.own_state.take_if(|_| is_lost());
        self.mark_damaged();
    }

    fn mark_damaged(&mut self) {
        if let Write::PutEntry { key, value } = orbweave_core::Node::damage_marker() {
            self.key_value_entries.insert(key, value);
        }
        self.is_rolled_back = true;
    }

    pub(crate) fn overwrite_entry(&mut self, key: &[u8], value: &[u8]) {
        self.key_value_entries.insert(key.to_vec(), value.to_vec());
    }

    pub(crate) fn entry(&self, key: &[u8]) -> Option<&[u8]> {
        self.key_value_entries.get(key).map(Vec::as_slice)
    }

    /// Returns the entries with the first keys, until they exceed `bytes_max`.
    pub(crate) fn read_entries(&self, keys: &[Vec<u8>], bytes_max: usize) -> Vec<Option<Vec<u8>>> {
        let mut bytes = 0;
        let read = |key: &Vec<u8>| {
            let entry = (bytes <= bytes_max).then(|| self.entry(key))?;
            bytes += entry.map_or(0, <[u8]>::len);
            Some(entry.map(<[u8]>::to_vec))
        };
        keys.iter().map_while(read).collect()
    }

    pub(crate) fn durable_entries(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.key_value_entries.iter().map(|(key, value)| (&key[..], &value[..]))
    }

    /// Applies writes, and returns the records among them.
    fn apply(&mut self, entries: Vec<PendingWrite>) -> Vec<Arc<[u8]>> {
        let mut put = Vec::new();
        for entry in entries {
            match entry {
                PendingWrite::PutRecord(key, value) => {
                    put.push(value.clone());
                    self.records.insert(key, value);
                }
                PendingWrite::DropRecord(key) => drop(self.records.remove(&key[..])),
                PendingWrite::PutOwnState(value) => self.own_state = Some(value),
                PendingWrite::PutRelease(key, value) => drop(self.releases.insert(key, value)),
                PendingWrite::SetKeyValueEntry(key, Some(value)) => {
                    drop(self.key_value_entries.insert(key, value))
                }
                PendingWrite::SetKeyValueEntry(key, None) => drop(self.key_value_entries.remove(&key)),
            }
        }
        put
    }

    /// Stores a record durably, as if a node of another version had written it.
    pub(crate) fn insert_durable_record(&mut self, key: Vec<u8>, record: Arc<[u8]>) {
        self.records.insert(key.into(), record);
    }

    /// Returns a copy of the durable contents. The copy is marked as rolled back, so that a later restore of
    /// this backup can be recognized.
    pub(crate) fn backup(&self) -> Self {
        Self {
            pending_batches: VecDeque::new(),
            batches_in_transaction: 0,
            is_full: false,
            is_rolled_back: true,
            replacement: None,
            ..self.clone()
        }
    }

    /// Returns the number of batches that are not yet durable.
    pub fn pending(&self) -> usize {
        self.pending_batches.len()
    }

    /// Simulates a power loss, which discards all writes that are not durable.
    pub(crate) fn simulate_power_loss(&mut self) {
        self.pending_batches.clear();
        self.lost_values.clear();
        (self.is_rolled_back, self.replacement) = (false, None);
        (self.batches_in_transaction, self.is_full) = (0, false);
    }

    /// Records whether the current transaction had enough disk space, and returns whether this differs from
    /// the previous attempt. A transaction that lacked space is retried, together with all batches that have
    /// arrived since it began.
    pub(crate) fn record_write_outcome(&mut self, has_space: bool) -> bool {
        if !has_space {
            self.batches_in_transaction = self.pending_batches.len();
        }
        std::mem::replace(&mut self.is_full, !has_space) == has_space
    }

    /// Returns whether the last transaction failed because the disk was full.
    pub fn refuses(&self) -> bool {
        self.is_full
    }

    /// Returns the durable record with this encoded id.
    pub fn record(&self, key: &[u8]) -> Option<&[u8]> {
        self.records.get(key).map(|bytes| &bytes[..])
    }

    /// Returns all durable records.
    pub fn records(&self) -> impl Iterator<Item = &[u8]> {
        self.records.values().map(|bytes| &bytes[..])
    }

    /// Returns the latest version of the record with this encoded id, including pending writes.
    pub fn newest(&self, key: &[u8]) -> Option<&[u8]> {
        let last = self.pending_batches.iter().rev().flat_map(|(_, entries)| entries.iter().rev());
        let last = last.filter_map(|entry| match entry {
            PendingWrite::PutRecord(put, value) if put[..] == *key => Some(Some(&value[..])),
            PendingWrite::DropRecord(dropped) if dropped == key => Some(None),
            _ => None,
        });
        last.into_iter().next().unwrap_or_else(|| self.record(key))
    }

    /// Returns the durable records of a kind, optionally restricted to one key.
    pub fn durable_about(&self, kind: RecordKind, key: Option<&str>) -> Vec<&[u8]> {
        self.records_with_key_prefix(&key_prefix(kind, key)).map(|(_, value)| value).collect()
    }

    /// Returns the latest version of each record of a kind, including pending writes, optionally restricted
    /// to one key.
    pub fn about(&self, kind: RecordKind, key: Option<&str>) -> Vec<&[u8]> {
        self.latest_with_key_prefix(&key_prefix(kind, key))
    }

    pub(crate) fn latest_with_key_prefix(&self, prefix: &[u8]) -> Vec<&[u8]> {
        let mut found: BTreeMap<&[u8], &[u8]> = self.records_with_key_prefix(prefix).collect();
        for entry in self.pending_batches.iter().flat_map(|(_, entries)| entries) {
            match entry {
                PendingWrite::PutRecord(key, value) if key.starts_with(prefix) => {
                    found.insert(key, value);
                }
                PendingWrite::DropRecord(key) => drop(found.remove(&key[..])),
                _ => {}
            }
        }
        found.into_values().collect()
    }

    fn records_with_key_prefix(&self, prefix: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
        let range = (Bound::Included(prefix), Bound::Unbounded);
        let durable = self.records.range::<[u8], _>(range);
        durable.take_while(move |(key, _)| key.starts_with(prefix)).map(|(key, value)| (&key[..], &value[..]))
    }

    /// Returns the latest version of every record, including pending writes.
    pub(crate) fn latest_records(&self) -> Vec<&[u8]> {
        let mut found: BTreeMap<&[u8], &[u8]> = self.records.iter().map(|(k, v)| (&k[..], &v[..])).collect();
        for entry in self.pending_batches.iter().flat_map(|(_, entries)| entries) {
            match entry {
                PendingWrite::PutRecord(key, value) => drop(found.insert(key, value)),
                PendingWrite::DropRecord(key) => drop(found.remove(&key[..])),
                PendingWrite::PutOwnState(_)
                | PendingWrite::PutRelease(..)
                | PendingWrite::SetKeyValueEntry(..) => {}
            }
        }
        found.retain(|key, _| !key.starts_with(DISPLACED_KEY_PREFIX));
        found.into_values().collect()
    }

    /// Returns the values of all durable key-value entries. A node stores these entries separately from its
    /// replicated records.
    pub(crate) fn durable_entry_values(&self) -> impl Iterator<Item = &[u8]> {
        self.key_value_entries.values().map(Vec::as_slice)
    }

    /// Returns whether a durable entry (not a record) exists under `key`.
    pub fn has_entry(&self, key: &[u8]) -> bool {
        self.key_value_entries.contains_key(key)
    }

    pub(crate) fn has_object(&self, workload: &WorkloadName, upload: u64) -> bool {
        self.stored_uploads.contains(&(workload.clone(), upload))
    }

    /// Returns whether a backup has been restored since the host last lost power.
    pub fn is_rolled_back(&self) -> bool {
        self.is_rolled_back
    }

    /// Returns whether the disk was never written or has been wiped.
    pub fn is_blank(&self) -> bool {
        self.records.is_empty() && self.own_state.is_none()
    }

    /// Returns the state that the node persisted about itself.
    pub fn own(&self) -> Option<&[u8]> {
        self.own_state.as_deref()
    }

    /// Returns the state that a node receives when it starts from this disk.
    pub fn restored(&self) -> Restored {
        Restored {
            records: self.records().map(<[u8]>::to_vec).collect(),
            own: self.own_state.clone(),
            releases: self.releases.values().cloned().collect(),
            entries: self.key_value_entries.values().cloned().collect(),
        }
    }
}

/// Returns the disk key prefix for records of a kind, optionally restricted to one key.
fn key_prefix(kind: RecordKind, key: Option<&str>) -> Vec<u8> {
    let id = RecordId { kind, key: key.unwrap_or_default().to_owned(), author: PublicKey([0; 32]) };
    // A disk key consists of the kind, the key and 34 bytes of author. An empty key encodes as one byte.
    let mut prefix = wire::encode(&id);
    prefix.truncate(prefix.len() - 34 - usize::from(key.is_none()));
    prefix
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Cluster, Faults, check};

    #[test]
    fn nodes_converge_after_one_lost_the_node_record_but_not_the_claim_of_a_dead_peer() {
        let (mut cluster, timeout) = (Cluster::of(3, 1, Faults::default()), Duration::from_secs(90));
        cluster.expect(timeout, check::members_agree);
        let spec = cluster.spec("app", 3);
        cluster.submit(0, "app", &spec);
        cluster.expect(timeout, |cluster| check::placed(cluster, "app", 3));
        cluster.run(Duration::from_secs(5));
        (0..3).for_each(|host| cluster.kill(host));

        let dead = cluster.hosts[2].id.into();
        let kind_if_dead = |bytes| {
            cluster.read(bytes).filter(|record| record.id().author == dead).map(|record| record.id().kind)
        };
        let kinds: Vec<_> = cluster.hosts[0].disk.records().map(kind_if_dead).collect();
        assert!(kinds.contains(&Some(RecordKind::CLAIM)));
        let mut kinds = kinds.into_iter();
        cluster.hosts[0].disk.lose_rows(|| kinds.next() == Some(Some(RecordKind::NODE)));
        cluster.hosts[1].disk = Disk::default();
        cluster.start(0);
        cluster.boot(1);
        cluster.expect(timeout, check::converged);
    }
}
