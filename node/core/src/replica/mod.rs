//! A voter's replica of a workload's stores: for each register, the last accepted contents and the highest
//! promised ballot. All keys are in memory, but only the values in a [cache].
//!
//! Promises are kept only in memory, so that a write waits for one disk flush rather than two. This is safe
//! because ballots are timestamps: after a restart, a voter rejects every ballot that its clock would have
//! allowed it to promise earlier. The few promises for ballots further ahead of the clock are persisted
//! ([`Replica::raise_persisted_promise_limit`]).

pub(crate) mod cache;
pub(crate) mod changes;
mod checksums;
mod copies;
pub(crate) mod disk;
mod far_ballots;
pub(crate) mod objects;
pub(crate) mod outbox;
pub(crate) mod plan;
mod register;
mod sizes;
pub(crate) mod source;

pub(crate) use crate::protocol::stored_value::checksum_of;
pub(crate) use far_ballots::is_far_ahead;
pub(crate) use register::{OnlyOnDisk, Register};
pub(crate) use sizes::register_size;

use crate::io::BatchId;
use crate::object;
use crate::register::{Ballot, Content, RegisterBody, RegisterEntry, VALUE_BYTES_MAX, WRITERS_MAX};
use checksums::digest_contribution;
use orbweave_model::Branch;
use orbweave_model::plant::{self, Plant};
use orbweave_model::uses::STORES_MAX;
use orbweave_model::{Mono, NodeId, Wall, WorkloadName};
use sizes::resident_bytes;
use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Unbounded};
use std::time::Duration;

/// How far ahead of its clock a voter may promise a ballot without persisting the promise, in microseconds.
const UNPERSISTED_PROMISE_AHEAD_MAX_US: u64 = 5_000_000;
/// Safety margin, in microseconds, for a voter that lost its state. The voter rejects all ballots up to this
/// far ahead of its clock, because its lost promises may exceed those that other voters report.
const LOST_STATE_BALLOT_MARGIN_US: u64 = 30_000_000;
/// Maximum time, in microseconds, by which a requested ballot may be ahead of both the voter's clock and its
/// previous promises. A ballot further ahead is refused, because no honest node would choose it.
const PROMISE_AHEAD_MAX_US: u64 = 2 * LOST_STATE_BALLOT_MARGIN_US;
/// Margin in microseconds that is added to a persisted promise, so that one disk write also covers the
/// following ballots.
const PERSISTED_PROMISE_MARGIN_US: u64 = 1_000_000;
/// Maximum gap, in microseconds, between the ballot of an accepted write and the ballot promised for the
/// writer's next write.
const NEXT_BALLOT_AHEAD_MAX_US: u64 = 1_000;
/// Fixed number of bytes that each entry counts towards a store's size, in addition to its key and value.
pub(crate) const ENTRY_OVERHEAD_BYTES: usize = 64;
/// Maximum number of keys in one page of a key listing. The separate `PAGE_BYTES_MAX` limits a page's size in
/// bytes, which its last item may exceed.
const PAGE_KEYS_MAX: usize = 1_000;
const PAGE_BYTES_MAX: usize = 256 * 1024;

/// Identifies a register within a workload: the store and the key.
pub(crate) type RegisterKey = (String, String);

/// Converts a wall-clock time to a ballot time in microseconds.
pub(crate) fn ballot_time_at(wall: Wall) -> u64 {
    wall.0.saturating_mul(1_000)
}

/// Size statistics of one store.
#[derive(Debug, Clone, Copy, Default)]
struct StoreStats {
    register_count: usize,
    /// Number of registers that have a value.
    value_count: u64,
    /// The memory that the registers use outside the value cache.
    memory_bytes: u64,
    /// Bytes that count towards the size limit in the manifest.
    bytes_counted_toward_limit: u64,
    /// The store's contribution to the checksum in the replica's [`ReplicaDigest`].
    checksum: u64,
    content_checksum: u64,
}

/// A checksum and key count of a replica, which voters compare to detect differences in their data.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ReplicaDigest {
    /// Checksum over the ballots of all stored values. Ballots are partly random, so they identify the
    /// writes. Voters with the same data have the same checksum.
    pub checksum: u64,
    /// Sum of the checksums of those values. It reveals a damaged copy.
    pub content_checksum: u64,
    pub key_count: usize,
}

/// A voter's copy of all registers in one workload's stores.
#[derive(Debug)]
pub(crate) struct Replica {
    registers: BTreeMap<RegisterKey, Register>,
    /// Lowest acceptable ballot. Lower ballots are rejected for all registers.
    ballot_floor: Ballot,
    /// An additional lower limit on ballots, derived from the clock at startup. It is ignored if that clock
    /// turns out to have been far ahead.
    startup_ballot_floor: Ballot,
    /// The highest ballot ever promised.
    highest_promised_ballot: Ballot,
    /// The time of the highest promise that another voter has reported as far ahead.
    highest_reported_promise_us: u64,
    last_report_us_by_voter: BTreeMap<NodeId, u64>,
    /// The persisted upper limit on promised ballots, as a ballot timestamp, and the batch of disk writes
    /// that contains the limit.
    persisted_promise_limit: (u64, BatchId),
    store_stats: BTreeMap<String, StoreStats>,
    change_index: Option<Box<changes::ChangeIndex>>,
    cache: cache::ValueCache,
}

/// A response, and the batch of disk writes that must be durable before the response is sent.
pub(crate) type DeferredResponse = (RegisterBody, BatchId);

impl Replica {
    /// Creates an empty replica for a node that started at `started`.
    pub fn new(started: Wall) -> Self {
        Self {
            registers: BTreeMap::new(),
            ballot_floor: Ballot::default(),
            startup_ballot_floor: Ballot(
                ballot_time_at(started).saturating_add(UNPERSISTED_PROMISE_AHEAD_MAX_US),
                0,
            ),
            highest_promised_ballot: Ballot::default(),
            highest_reported_promise_us: 0,
            last_report_us_by_voter: BTreeMap::new(),
            persisted_promise_limit: (0, BatchId(0)),
            store_stats: BTreeMap::new(),
            change_index: None,
            cache: cache::ValueCache::default(),
        }
    }

    /// Restores a register that was loaded from disk.
    pub fn restore(&mut self, entry: RegisterEntry) {
        let RegisterEntry { store, key, ballot, content, .. } = entry;
        self.raise_ballot_floor(Ballot(ballot.0.saturating_add(NEXT_BALLOT_AHEAD_MAX_US + 1), 0));
        self.put_register((store, key), ballot, ballot, content, BatchId(0));
    }

    /// Restores the limit on promised ballots that was persisted before the restart, so that all ballots up
    /// to it are rejected.
    pub fn restore_promise_limit(&mut self, reserved: u64) {
        self.raise_ballot_floor(Ballot(reserved.saturating_add(1), 0));
    }

    fn raise_ballot_floor(&mut self, floor: Ballot) {
        self.ballot_floor = self.ballot_floor.max(floor);
        self.highest_promised_ballot = self.highest_promised_ballot.max(floor);
    }

    fn put_register(
        &mut self,
        key: RegisterKey,
        ballot: Ballot,
        promised: Ballot,
        content: Content,
        written_in: BatchId,
    ) {
        let register = Register::new(&key, (ballot, promised), content, written_in);
        self.insert_register(key, register);
    }

    fn insert_register(&mut self, key: RegisterKey, mut new: Register) {
        let size = self.store_stats.entry(key.0.clone()).or_default();
        size.register_count += 1;
        size.bytes_counted_toward_limit =
            size.bytes_counted_toward_limit.saturating_add(new.bytes_counted_toward_limit);
        size.value_count += u64::from(new.has_value());
        size.memory_bytes += resident_bytes(&key, &new);
        size.checksum = size.checksum.wrapping_add(digest_contribution(&new));
        size.content_checksum += u64::from(new.content_checksum);
        self.highest_promised_ballot = self.highest_promised_ballot.max(new.promised_ballot);
        self.cache.insert(&key, &mut new);
        let indexed =
            (self.change_index.is_some() && new.has_value()).then(|| (key.clone(), new.accepted_ballot));
        match self.registers.get_mut(&key) {
            Some(register) => {
                let old = std::mem::replace(register, new);
                register.listed_by_sources_mask = old.listed_by_sources_mask;
                debug_assert!(register.promised_ballot >= old.promised_ballot, "a promise was withdrawn");
                self.subtract_from_stats(&key, &old);
            }
            None => drop(self.registers.insert(key, new)),
        }
        if let Some((index, (key, ballot))) = self.change_index.as_mut().zip(indexed) {
            index.insert(&key, ballot);
        }
    }

    fn subtract_from_stats(&mut self, key: &RegisterKey, old: &Register) {
        self.change_index.iter_mut().for_each(|index| index.remove(key, old));
        self.cache.remove(old);
        if let Some(size) = self.store_stats.get_mut(&key.0) {
            size.checksum = size.checksum.wrapping_sub(digest_contribution(old));
            size.bytes_counted_toward_limit =
                size.bytes_counted_toward_limit.saturating_sub(old.bytes_counted_toward_limit);
            size.content_checksum -= u64::from(old.content_checksum);
            size.value_count -= u64::from(old.has_value());
            size.memory_bytes -= resident_bytes(key, old);
            size.register_count -= 1;
            if size.register_count == 0 {
                debug_assert_eq!((size.value_count, size.memory_bytes, size.checksum), (0, 0, 0));
                self.store_stats.remove(&key.0);
            }
        }
    }

    fn promised_ballot(&self, key: &RegisterKey, wall: Wall) -> Ballot {
        let floor = self.ballot_floor.max(self.credible_startup_floor(wall));
        self.registers.get(key).map_or(floor, |register| register.promised_ballot.max(floor))
    }

    pub fn read(&self, key: &RegisterKey) -> Result<DeferredResponse, OnlyOnDisk> {
        Ok(match self.registers.get(key) {
            Some(register) => (
                RegisterBody::Held(register.accepted_ballot, register.content()?.clone()),
                register.disk_write_batch,
            ),
            None => (RegisterBody::Held(Ballot::default(), Content::default()), BatchId(0)),
        })
    }

    /// Promises a ballot. Nothing changes if the contents are not in memory.
    pub fn prepare(
        &mut self,
        key: &RegisterKey,
        ballot: Ballot,
        wall: Wall,
    ) -> Result<DeferredResponse, OnlyOnDisk> {
        let promised = self.promised_ballot(key, wall);
        if ballot <= promised || self.is_too_far_ahead(ballot, wall) {
            return Ok((RegisterBody::Refused(promised), BatchId(0)));
        }
        let bytes = self.store_size_bytes(&key.0);
        if let Some(register) = self.registers.get_mut(key) {
            let (content, batch) = (register.content()?.clone(), register.disk_write_batch);
            (register.promised_ballot, register.first_scanned_at_s) = (ballot, u32::MAX);
            self.highest_promised_ballot = self.highest_promised_ballot.max(ballot);
            return Ok((RegisterBody::Promised(register.accepted_ballot, content, bytes), batch));
        }
        self.put_register(key.clone(), Ballot::default(), ballot, Content::default(), BatchId(0));
        Ok((RegisterBody::Promised(Ballot::default(), Content::default(), bytes), BatchId(0)))
    }

    /// Raises the persisted limit on promised ballots to cover `ballot`, if necessary. Returns the new limit,
    /// which must be written in `batch` before `ballot` is promised, or `None` if no write is needed.
    pub fn raise_persisted_promise_limit(
        &mut self,
        ballot: Ballot,
        (wall, batch): (Wall, BatchId),
    ) -> Option<u64> {
        if ballot.0
            <= ballot_time_at(wall)
                .saturating_add(UNPERSISTED_PROMISE_AHEAD_MAX_US)
                .max(self.persisted_promise_limit.0)
        {
            return None;
        }
        Branch::RegisterPromisePersisted.mark();
        self.persisted_promise_limit = (ballot.0.saturating_add(PERSISTED_PROMISE_MARGIN_US), batch);
        Some(self.persisted_promise_limit.0)
    }

    /// Returns the batch of disk writes that must be durable before a promise for `ballot` is sent.
    pub fn batch_required_for_promise(&self, ballot: Ballot, wall: Wall) -> BatchId {
        let is_unwritten = ballot.0 <= ballot_time_at(wall).saturating_add(UNPERSISTED_PROMISE_AHEAD_MAX_US);
        if is_unwritten { BatchId(0) } else { self.persisted_promise_limit.1 }
    }

    /// Accepts `content` under `ballot`, and promises the ballot `next`. On refusal, returns the ballot that
    /// was promised earlier.
    pub fn accept(
        &mut self,
        key: &RegisterKey,
        (ballot, next): (Ballot, Option<Ballot>),
        content: &Content,
        (wall, batch): (Wall, BatchId),
    ) -> Result<(), Ballot> {
        let promised = self.promised_ballot(key, wall);
        // A proposer that received no response repeats its request.
        let is_duplicate = self.registers.get(key).is_some_and(|register| register.accepted_ballot == ballot);
        let is_outbid = ballot < promised && !plant::on(Plant::PromiseBroken);
        if !is_duplicate && (is_outbid || self.is_too_far_ahead(ballot, wall)) {
            return Err(promised);
        }
        let next =
            next.filter(|next| !is_duplicate && next.0 <= ballot.0.saturating_add(NEXT_BALLOT_AHEAD_MAX_US));
        let promised = promised.max(ballot).max(next.unwrap_or_default());
        debug_assert!(
            ballot >= self.accepted_ballot(key) || plant::on(Plant::PromiseBroken),
            "an older write replaced a register"
        );
        self.put_register(key.clone(), ballot, promised, content.clone(), batch);
        Ok(())
    }

    /// Removes a deleted register, once all voters have its tombstone under `ballot`. Returns whether the
    /// register was removed.
    pub fn remove_tombstone(&mut self, key: &RegisterKey, ballot: Ballot) -> bool {
        let is_tombstone = |register: &Register| {
            register.accepted_ballot == ballot && register.promised_ballot == ballot && !register.has_value()
        };
        if !self.registers.get(key).is_some_and(is_tombstone) {
            return false;
        }
        if let Some(old) = self.registers.remove(key) {
            self.subtract_from_stats(key, &old);
        }
        // A delayed message must not restore the old value.
        self.raise_ballot_floor(ballot);
        true
    }

    /// Returns a page of a store's keys that follow `after`.
    pub fn list_keys(&self, (store, after): &RegisterKey) -> RegisterBody {
        let bounds = (Excluded((store.clone(), after.clone())), Unbounded);
        // The empty string means "from the start" but is also a valid key, so include it.
        let first = after.is_empty().then(|| self.registers.get_key_value(&(store.clone(), String::new())));
        let rest = self.registers.range(bounds).take_while(|((entry_store, _), _)| entry_store == store);
        let mut rest = first.flatten().into_iter().chain(rest).peekable();
        let (mut keys, mut bytes) = (Vec::new(), 0);
        while keys.len() < PAGE_KEYS_MAX
            && bytes < PAGE_BYTES_MAX
            && let Some(((_, key), register)) = rest.next()
        {
            bytes += key.len();
            // In a container, an entry that expires is an uncommitted upload rather than an object.
            let is_upload = register.expires.is_some() && object::container_of(store).is_some();
            let is_present = register.has_value() && !is_upload;
            keys.push((key.clone(), register.accepted_ballot, is_present));
        }
        RegisterBody::Listed(keys, rest.peek().is_some())
    }

    /// Returns the keys of a page of the registers that follow `after`, for another voter to copy.
    pub fn keys_of_copy_page(&self, after: Option<&RegisterKey>) -> Vec<&RegisterKey> {
        let mut bytes = 0;
        let fits = |(key, register): &(&RegisterKey, &Register)| {
            let before = bytes;
            bytes += register.encoded_bytes_max(key);
            before < PAGE_BYTES_MAX as u64
        };
        let rest = self.registers.range::<RegisterKey, _>((after.map_or(Unbounded, Excluded), Unbounded));
        rest.take_while(fits).map(|(key, _)| key).collect()
    }

    /// Returns the page with the registers of [`Replica::keys_of_copy_page`].
    pub fn copy_page(
        &self,
        workload: &WorkloadName,
        keys: &[&RegisterKey],
        wall: Wall,
    ) -> Result<DeferredResponse, OnlyOnDisk> {
        let (mut page, mut batch) = (Vec::new(), BatchId(0));
        for (key, register) in keys.iter().filter_map(|key| self.registers.get_key_value(*key)) {
            batch = batch.max(register.disk_write_batch);
            page.push(disk::build_register_entry(
                workload,
                key,
                register.accepted_ballot,
                register.content()?,
            ));
        }
        let has_more = keys.last().is_some_and(|last| self.keys_after(Some(last)).next().is_some());
        Ok((RegisterBody::Copied(page, self.highest_possible_promise(wall), has_more), batch))
    }

    /// Removes the registers that were never written and whose promise is older than `before`.
    pub fn expire_promises(&mut self, before: u64) {
        let is_old = |register: &Register| {
            register.accepted_ballot == Ballot::default() && register.promised_ballot.0 < before
        };
        let mut floor = Ballot::default();
        let old: Vec<(RegisterKey, Register)> =
            self.registers.extract_if(.., |_, register| is_old(register)).collect();
        for (key, register) in old {
            floor = floor.max(register.promised_ballot);
            self.subtract_from_stats(&key, &register);
        }
        self.raise_ballot_floor(floor);
    }

    /// Returns the deleted or expired registers whose keys follow `after`, each with the time since its last
    /// promise or write, and whether it has a value.
    pub fn deleted_or_expired_registers(
        &mut self,
        after: Option<&RegisterKey>,
        (mono, wall): (Mono, Wall),
    ) -> impl Iterator<Item = (&RegisterKey, Duration, bool)> {
        let is_dead = move |register: &Register| {
            !register.has_value() || register.expires.is_some_and(|expires| expires <= wall)
        };
        let bounds = (after.map_or(Unbounded, Excluded), Unbounded);
        let registers =
            self.registers.range_mut::<RegisterKey, (Bound<&RegisterKey>, Bound<&RegisterKey>)>(bounds);
        let deleted = registers.filter(move |(_, register)| is_dead(register));
        deleted.map(move |(key, register)| (key, register.age_at_scan(mono, wall), register.has_value()))
    }

    /// Returns whether a store that the manifest does not (yet) declare may be used. The number of such
    /// stores is limited.
    pub fn accepts_undeclared_store(&self, store: &str) -> bool {
        self.store_stats.contains_key(store) || self.store_stats.len() < 2 * STORES_MAX
    }

    /// Returns the size of one store, in bytes.
    pub fn store_size_bytes(&self, store: &str) -> u64 {
        self.store_stats.get(store).map_or(0, |size| size.bytes_counted_toward_limit)
    }

    /// Returns the name, number of values and size in bytes of each store.
    pub fn usage_by_store(&self) -> impl Iterator<Item = (&str, u64, u64)> {
        self.store_stats
            .iter()
            .map(|(store, size)| (store.as_str(), size.value_count, size.bytes_counted_toward_limit))
    }

    pub fn digest(&self) -> ReplicaDigest {
        let sum = self.store_stats.values().fold(0, |sum: u64, size| sum.wrapping_add(size.checksum));
        let content_checksum = self.store_stats.values().map(|size| size.content_checksum).sum();
        ReplicaDigest { checksum: sum, content_checksum, key_count: self.registers.len() }
    }

    pub fn memory_bytes(&self) -> u64 {
        let index = self.change_index.iter().map(|index| index.memory_bytes());
        self.store_stats.values().map(|size| size.memory_bytes).chain(index).sum::<u64>()
            + self.cached_bytes()
    }

    /// Returns the total number of keys and bytes in all key-value stores.
    pub fn key_and_byte_counts(&self) -> (usize, u64) {
        let stores = self.store_stats.iter().filter(|(store, _)| object::container_of(store).is_none());
        stores.fold((0, 0), |(keys, bytes), (_, size)| {
            (keys + size.register_count, bytes + size.bytes_counted_toward_limit)
        })
    }
}

/// Returns whether the value and the number of write marks are within their limits.
pub(crate) fn is_valid_content(content: &Content) -> bool {
    content.marks.len() <= WRITERS_MAX
        && content.value.as_ref().is_none_or(|value| value.len() <= VALUE_BYTES_MAX)
}
