//! The value cache: the values of key-value stores that are in memory as well as on disk.
//!
//! A value enters it when it is written or read, and the oldest durable ones leave first. The replicas of a node
//! share one limit, and the largest cache shrinks first.

use super::sizes::cache_entry_bytes;
use super::{Register, RegisterKey, Replica};
use crate::context::Context;
use crate::io::BatchId;
use crate::object;
use crate::peer_message::PeerMessage;
use crate::protocol::stored_value::{CopyRole, StoredValue};
use crate::register::Content;
use orbweave_model::{NodeId, WorkloadName};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct ValueCache {
    key_by_position: BTreeMap<u64, RegisterKey>,
    last_position: u64,
    pub memory_bytes: u64,
}

/// Returns whether a register's contents may leave memory. Container indexes are scanned as a whole.
pub(super) fn is_evictable(key: &RegisterKey, register: &Register) -> bool {
    register.has_value() && object::container_of(&key.0).is_none()
}

impl ValueCache {
    pub fn insert(&mut self, key: &RegisterKey, register: &mut Register) {
        register.cache_position = 0;
        if register.content.is_some() && is_evictable(key, register) {
            self.last_position += 1;
            register.cache_position = self.last_position;
            self.key_by_position.insert(self.last_position, key.clone());
            self.memory_bytes += cache_entry_bytes(key, register);
        }
    }

    pub fn remove(&mut self, register: &Register) {
        if let Some(key) = self.key_by_position.remove(&register.cache_position) {
            self.memory_bytes -= cache_entry_bytes(&key, register);
        }
    }
}

/// A workload, and the capacity in which this node has its stores.
pub(crate) type Owner<'a> = (&'a WorkloadName, CopyRole);

fn stored_value((workload, role): Owner<'_>, key: &RegisterKey, register: &Register) -> StoredValue {
    StoredValue {
        role,
        workload: workload.clone(),
        key: key.clone(),
        ballot: register.accepted_ballot,
        checksum: register.content_checksum,
        size_bytes: register.value_bytes.unwrap_or(0),
    }
}

impl Replica {
    /// Reads the values of `keys` from the disk, and then handles `request` again.
    pub fn read_from_disk<'a>(
        &self,
        ctx: &mut Context,
        owner: Owner<'_>,
        keys: impl IntoIterator<Item = &'a RegisterKey>,
        request: Option<(NodeId, PeerMessage)>,
    ) {
        // Cached values are read too, because they may have left the cache when the others arrive.
        let is_on_disk = |(key, register): &(&RegisterKey, &Register)| {
            is_evictable(key, register) && register.disk_write_batch <= ctx.value_reads.durable_batch
        };
        let registers = keys.into_iter().filter_map(|key| Some((key, self.registers.get(key)?)));
        let values = registers.filter(is_on_disk).map(|(key, of)| stored_value(owner, key, of)).collect();
        ctx.read_values(values, request);
    }

    /// Returns whether a register has this version of a value, and only on disk.
    pub fn depends_on(&self, value: &StoredValue) -> bool {
        self.registers.get(&value.key).is_some_and(|register| {
            register.content.is_none()
                && (register.accepted_ballot, register.content_checksum) == (value.ballot, value.checksum)
        })
    }

    /// Caches the contents that were read for a value, unless the register has changed.
    pub fn cache_value(&mut self, value: &StoredValue, content: Content) {
        if self.depends_on(value)
            && let Some(register) = self.registers.get_mut(&value.key)
        {
            register.content = Some(Box::new(content));
            self.cache.insert(&value.key, register);
        }
    }

    fn cached_register(&mut self, value: &StoredValue) -> Option<&mut Register> {
        let register = self.registers.get_mut(&value.key).filter(|register| register.cache_position != 0)?;
        ((register.accepted_ballot, register.content_checksum) == (value.ballot, value.checksum))
            .then_some(register)
    }

    /// Returns the contents of a cached value, and keeps them in memory until `batch` is durable.
    pub fn take_for_rewrite(&mut self, value: &StoredValue, batch: BatchId) -> Option<Content> {
        let register = self.cached_register(value)?;
        register.disk_write_batch = batch;
        register.content.as_deref().cloned()
    }

    pub fn uncache(&mut self, value: &StoredValue) {
        if self.cached_register(value).is_some()
            && let Some(register) = self.registers.get_mut(&value.key)
        {
            self.cache.remove(register);
            (register.content, register.cache_position) = (None, 0);
        }
    }

    /// Removes a register whose value the disk has lost. Returns whether the replica depended on that value.
    pub fn remove_lost_value(&mut self, value: &StoredValue) -> bool {
        let Some(old) = self.depends_on(value).then(|| self.registers.remove(&value.key)).flatten() else {
            return false;
        };
        self.subtract_from_stats(&value.key, &old);
        self.raise_ballot_floor(old.promised_ballot);
        true
    }

    pub fn values_only_on_disk<'a>(&'a self, owner: Owner<'a>) -> impl Iterator<Item = StoredValue> + 'a {
        let evicted = self.registers.iter().filter(|(_, register)| register.content.is_none());
        evicted.map(move |(key, register)| stored_value(owner, key, register))
    }

    pub fn cached_bytes(&self) -> u64 {
        self.cache.memory_bytes
    }

    fn shrink_cache(&mut self, bytes_max: u64, durable: BatchId) {
        let mut next_position = 0;
        while self.cache.memory_bytes > bytes_max
            && let Some((position, key)) = self.cache.key_by_position.range(next_position..).next()
        {
            next_position = position + 1;
            if let Some(register) = self.registers.get_mut(key).filter(|of| of.disk_write_batch <= durable) {
                self.cache.remove(register);
                (register.content, register.cache_position) = (None, 0);
            }
        }
    }
}

/// Evicts values until the replicas together cache at most `bytes_max`, apart from those that are not durable yet.
pub(crate) fn trim<'a>(replicas: impl Iterator<Item = &'a mut Replica>, bytes_max: u64, durable: BatchId) {
    let mut replicas: Vec<&mut Replica> = replicas.filter(|replica| replica.cached_bytes() > 0).collect();
    replicas.sort_by_key(|replica| replica.cached_bytes());
    let (count, mut free) = (replicas.len(), bytes_max);
    for (index, replica) in replicas.into_iter().enumerate() {
        let share = free / (count - index) as u64;
        replica.shrink_cache(share, durable);
        free -= replica.cached_bytes().min(share);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::register::Ballot;
    use orbweave_model::Wall;

    const VALUE_BYTES: usize = 10_000;

    fn key(number: u64) -> RegisterKey {
        ("default@1".to_owned(), number.to_string())
    }

    fn content(byte: u8) -> Content {
        Content { value: Some(vec![byte; VALUE_BYTES].into()), ..Content::default() }
    }

    /// Returns a replica whose register `n` was written in batch `n`.
    fn replica(count: u64) -> Replica {
        let mut replica = Replica::new(Wall(0));
        (1..=count).for_each(|n| replica.store_copied_register(key(n), Ballot(n, 1), content(1), BatchId(n)));
        replica
    }

    fn cached_keys(replica: &Replica) -> Vec<&str> {
        replica.cache.key_by_position.values().map(|(_, key)| key.as_str()).collect()
    }

    #[test]
    fn the_largest_cache_shrinks_first_and_only_durable_values_leave() {
        let (mut small, mut large) = (replica(2), replica(9));
        let digest = large.digest().content_checksum;
        trim([&mut small, &mut large].into_iter(), 55_000, BatchId(9));
        assert_eq!((cached_keys(&small), cached_keys(&large)), (vec!["1", "2"], vec!["7", "8", "9"]));
        trim([&mut large].into_iter(), 0, BatchId(7));
        assert_eq!(cached_keys(&large), ["8", "9"]);
        assert!(large.read(&key(7)).is_err() && large.read(&key(8)).is_ok());
        assert_eq!((large.digest().content_checksum, large.digest().key_count), (digest, 9));
        assert!(large.memory_bytes() < 3 * VALUE_BYTES as u64);
    }

    #[test]
    fn the_result_of_a_read_is_ignored_if_the_register_has_changed_since() {
        let (mut replica, name) = (replica(2), "kv".parse().unwrap());
        trim([&mut replica].into_iter(), 0, BatchId(2));
        let values: Vec<StoredValue> = replica.values_only_on_disk((&name, CopyRole::Voter)).collect();
        replica.store_copied_register(key(1), Ballot(5, 1), content(2), BatchId(3));
        trim([&mut replica].into_iter(), 0, BatchId(3));
        assert!(!replica.remove_lost_value(&values[0]));
        values.iter().for_each(|value| replica.cache_value(value, content(1)));
        assert_eq!(cached_keys(&replica), ["2"]);
    }
}
