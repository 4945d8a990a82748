//! What a voter keeps: for each register the last content that it accepted, and the highest ballot in
//! which it promised to take part.
//!
//! Promises are in memory alone, so that a write waits for one flush of the disk and not for two. Ballots
//! are times: a voter that starts refuses all that its clock could have let it promise before. The few
//! promises that are further ahead are written down ([`Replica::reserve`]).

mod copies;
pub(crate) mod objects;
pub(crate) mod plan;
pub(crate) mod post;
pub(crate) mod source;

use crate::io::BatchId;
use crate::object;
use crate::register::{Ballot, Content, RegisterBody, RegisterEntry, VALUE_BYTES_MAX, WRITERS_MAX};
use orbweave_model::Wall;
use orbweave_model::plant::{self, Plant};
use orbweave_model::uses::STORES_MAX;
use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Unbounded};

/// How far ahead of its clock a voter promises without writing it down, in microseconds.
const UNWRITTEN_AHEAD: u64 = 5_000_000;
/// The same of one that lost its memory: others may have been promised more than it learns.
const FORGOTTEN_AHEAD: u64 = 30_000_000;
/// How far ahead of its clock, and of all that it promised, it promises at all: no honest node asks for more.
const PROMISE_AHEAD: u64 = 2 * FORGOTTEN_AHEAD;
/// For how many more microseconds one entry on the disk suffices.
const RESERVED_AHEAD: u64 = 1_000_000;
/// How far above a ballot the one may be that is promised with it.
const NEXT_AHEAD_MAX: u64 = 1_000;
/// What an entry takes beside its bytes.
pub(crate) const ENTRY_BYTES: usize = 64;
/// What it takes in memory beyond that: ballots, marks, allocations and its place in the tree.
const OVERHEAD_BYTES: u64 = 256;
/// What each mark takes in a letter, and the names of a register.
const MARK_BYTES: usize = 20;
const NAMES_BYTES: u64 = 160;
/// Keys of one page, and what a page of registers may take beyond the first one.
const PAGE_KEYS_MAX: usize = 1_000;
const PAGE_BYTES_MAX: usize = 256 * 1024;

/// The store and the key.
pub(crate) type Key = (String, String);

/// A time as a ballot.
pub(crate) fn ballot_at(wall: Wall) -> u64 {
    wall.0.saturating_mul(1_000)
}

#[derive(Debug)]
struct Register {
    promised: Ballot,
    ballot: Ballot,
    content: Content,
    /// The batch that makes this durable.
    written_in: BatchId,
    /// During a copy: the sources that listed the key, and those that listed this very ballot, as bits.
    listed: u16,
    same: u16,
}

/// A register that was written, as a copy sees it.
pub(crate) struct Held<'a> {
    pub ballot: Ballot,
    pub content: &'a Content,
    pub written_in: BatchId,
    pub bytes: u64,
    /// An upper limit of its size in a message.
    pub wire_bytes: u64,
}

/// What a store holds.
#[derive(Debug, Clone, Copy, Default)]
struct Size {
    registers: usize,
    /// Registers that have a value.
    values: u64,
    memory: u64,
    /// As they count towards what the manifest grants it.
    bytes: u64,
    /// Its part of the [`Digest`].
    sum: u64,
}

/// A summary of the values in a replica.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Digest {
    /// Of their ballots, which are random in part. It is equal on voters that hold the same.
    pub sum: u64,
    pub keys: usize,
}

/// The registers of one workload.
#[derive(Debug)]
pub(crate) struct Replica {
    registers: BTreeMap<Key, Register>,
    /// No lower ballot is taken part in, whatever the register.
    floor: Ballot,
    /// The same by the clock with which this node started, as long as that was no wrong one.
    start: Ballot,
    /// The highest ballot that was ever promised.
    highest: Ballot,
    /// Up to which ballot the disk knows of promises, and since which batch.
    reserved: (u64, BatchId),
    sizes: BTreeMap<String, Size>,
}

/// An answer, and the batch after which it holds.
pub(crate) type Answer = (RegisterBody, BatchId);

impl Replica {
    /// Of a node that started at this time.
    pub fn new(started: Wall) -> Self {
        Self {
            registers: BTreeMap::new(),
            floor: Ballot::default(),
            start: Ballot(ballot_at(started).saturating_add(UNWRITTEN_AHEAD), 0),
            highest: Ballot::default(),
            reserved: (0, BatchId(0)),
            sizes: BTreeMap::new(),
        }
    }

    /// Something that the disk gave back.
    pub fn restore(&mut self, entry: RegisterEntry) {
        let RegisterEntry { store, key, ballot, content, .. } = entry;
        self.raise(Ballot(ballot.0.saturating_add(NEXT_AHEAD_MAX + 1), 0));
        self.put((store, key), ballot, ballot, content, BatchId(0));
    }

    /// Promises up to here were written down before this start.
    pub fn restore_reserved(&mut self, reserved: u64) {
        self.raise(Ballot(reserved.saturating_add(1), 0));
    }

    fn raise(&mut self, floor: Ballot) {
        self.floor = self.floor.max(floor);
        self.highest = self.highest.max(floor);
    }

    fn put(&mut self, key: Key, ballot: Ballot, promised: Ballot, content: Content, written_in: BatchId) {
        let new = counted(&key, &content);
        let size = self.sizes.entry(key.0.clone()).or_default();
        (size.registers, size.bytes) = (size.registers + 1, size.bytes.saturating_add(new));
        self.highest = self.highest.max(promised);
        size.values += u64::from(content.value.is_some());
        size.memory += memory(&key, &content);
        size.sum = size.sum.wrapping_add(summand(ballot, &content));
        match self.registers.get_mut(&key) {
            Some(register) => {
                let listed = register.listed;
                let new = Register { promised, ballot, content, written_in, listed, same: 0 };
                let old = std::mem::replace(register, new);
                self.free(&key, &old);
            }
            None => {
                self.registers
                    .insert(key, Register { promised, ballot, content, written_in, listed: 0, same: 0 });
            }
        }
    }

    fn free(&mut self, key: &Key, Register { ballot, content, .. }: &Register) {
        if let Some(size) = self.sizes.get_mut(&key.0) {
            size.sum = size.sum.wrapping_sub(summand(*ballot, content));
            size.bytes = size.bytes.saturating_sub(counted(key, content));
            size.values -= u64::from(content.value.is_some());
            size.memory -= memory(key, content);
            size.registers -= 1;
            if size.registers == 0 {
                self.sizes.remove(&key.0);
            }
        }
    }

    fn promised(&self, key: &Key, wall: Wall) -> Ballot {
        let is_wrong = self.start.0 > ballot_at(wall).saturating_add(PROMISE_AHEAD);
        let floor = if is_wrong { self.floor } else { self.floor.max(self.start) };
        self.registers.get(key).map_or(floor, |register| register.promised.max(floor))
    }

    pub fn read(&self, key: &Key) -> Answer {
        match self.registers.get(key) {
            Some(register) => {
                (RegisterBody::Held(register.ballot, register.content.clone()), register.written_in)
            }
            None => (RegisterBody::Held(Ballot::default(), Content::default()), BatchId(0)),
        }
    }

    pub fn prepare(&mut self, key: Key, ballot: Ballot, wall: Wall) -> Answer {
        let promised = self.promised(&key, wall);
        if ballot <= promised || is_far_ahead(ballot, promised, wall) {
            return (RegisterBody::Refused(promised), BatchId(0));
        }
        let bytes = self.bytes(&key.0);
        if let Some(register) = self.registers.get_mut(&key) {
            register.promised = ballot;
            self.highest = self.highest.max(ballot);
            let (content, batch) = (register.content.clone(), register.written_in);
            return (RegisterBody::Promised(register.ballot, content, bytes), batch);
        }
        self.put(key, Ballot::default(), ballot, Content::default(), BatchId(0));
        (RegisterBody::Promised(Ballot::default(), Content::default(), bytes), BatchId(0))
    }

    /// Which promise is to be written down in this batch before one of such a ballot is told, if any.
    pub fn reserve(&mut self, ballot: Ballot, (wall, batch): (Wall, BatchId)) -> Option<u64> {
        if ballot.0 <= ballot_at(wall).saturating_add(UNWRITTEN_AHEAD).max(self.reserved.0) {
            return None;
        }
        self.reserved = (ballot.0.saturating_add(RESERVED_AHEAD), batch);
        Some(self.reserved.0)
    }

    /// The batch after which a promise of such a ballot may be told.
    pub fn reserved_in(&self, ballot: Ballot, wall: Wall) -> BatchId {
        let is_unwritten = ballot.0 <= ballot_at(wall).saturating_add(UNWRITTEN_AHEAD);
        if is_unwritten { BatchId(0) } else { self.reserved.1 }
    }

    /// Holds something from now on, and promises the next ballot. An error is what it promised before.
    pub fn accept(
        &mut self,
        key: &Key,
        (ballot, next): (Ballot, Option<Ballot>),
        content: &Content,
        (wall, batch): (Wall, BatchId),
    ) -> Result<(), Ballot> {
        let promised = self.promised(key, wall);
        // Who got no answer asks again.
        let is_known = self.registers.get(key).is_some_and(|register| register.ballot == ballot);
        let is_outbid = ballot < promised && !plant::on(Plant::PromiseBroken);
        if !is_known && (is_outbid || is_far_ahead(ballot, promised, wall)) {
            return Err(promised);
        }
        let next = next.filter(|next| !is_known && next.0 <= ballot.0.saturating_add(NEXT_AHEAD_MAX));
        let promised = promised.max(ballot).max(next.unwrap_or_default());
        self.put(key.clone(), ballot, promised, content.clone(), batch);
        Ok(())
    }

    /// Forgets a register whose deletion all voters hold. Whether it did.
    pub fn forget(&mut self, key: &Key, ballot: Ballot) -> bool {
        let is_over = |register: &Register| {
            register.ballot == ballot && register.promised == ballot && register.content.value.is_none()
        };
        if !self.registers.get(key).is_some_and(is_over) {
            return false;
        }
        if let Some(old) = self.registers.remove(key) {
            self.free(key, &old);
        }
        // A message that comes late may not bring back what was there before.
        self.raise(ballot);
        true
    }

    /// Keys behind one of a store.
    pub fn list(&self, (store, after): &Key) -> RegisterBody {
        let behind = (Excluded((store.clone(), after.clone())), Unbounded);
        // Only the empty name comes before all others, and it is a key too.
        let first = after.is_empty().then(|| self.registers.get_key_value(&(store.clone(), String::new())));
        let rest = self.registers.range(behind).take_while(|((of, _), _)| of == store);
        let mut rest = first.flatten().into_iter().chain(rest).peekable();
        let (mut keys, mut bytes) = (Vec::new(), 0);
        while keys.len() < PAGE_KEYS_MAX
            && bytes < PAGE_BYTES_MAX
            && let Some(((_, key), register)) = rest.next()
        {
            bytes += key.len();
            // In a container, what goes by itself is no object yet.
            let is_upload = register.content.expires.is_some() && object::container_of(store).is_some();
            let is_there = register.content.value.is_some() && !is_upload;
            keys.push((key.clone(), register.ballot, is_there));
        }
        RegisterBody::Listed(keys, rest.peek().is_some())
    }

    /// Registers behind one, for another voter.
    pub fn copy(
        &self,
        after: Option<&Key>,
        entry: impl Fn(&Key, Ballot, &Content) -> RegisterEntry,
    ) -> Answer {
        let mut rest = self
            .registers
            .range::<Key, (Bound<&Key>, Bound<&Key>)>((after.map_or(Unbounded, Excluded), Unbounded))
            .peekable();
        let (mut page, mut bytes, mut batch) = (Vec::new(), 0, BatchId(0));
        while bytes < PAGE_BYTES_MAX as u64
            && let Some((key, register)) = rest.next()
        {
            bytes += wire_bytes(key, &register.content);
            batch = batch.max(register.written_in);
            page.push(entry(key, register.ballot, &register.content));
        }
        (RegisterBody::Copied(page, self.highest.max(self.start), rest.peek().is_some()), batch)
    }

    /// Forgets registers that nobody wrote, and that were promised before this ballot.
    pub fn forget_promises(&mut self, before: u64) {
        let is_old =
            |register: &Register| register.ballot == Ballot::default() && register.promised.0 < before;
        let mut floor = Ballot::default();
        let old: Vec<(Key, Register)> =
            self.registers.extract_if(.., |_, register| is_old(register)).collect();
        for (key, register) in old {
            floor = floor.max(register.promised);
            self.free(&key, &register);
        }
        self.raise(floor);
    }

    /// Registers behind one that have no value, or whose value is over.
    pub fn deleted(&self, after: Option<&Key>, wall: Wall) -> impl Iterator<Item = (&Key, Ballot, bool)> {
        let is_over = move |register: &Register| {
            let Content { value, expires, .. } = &register.content;
            value.is_none() || expires.is_some_and(|expires| expires <= wall)
        };
        let behind = (after.map_or(Unbounded, Excluded), Unbounded);
        let registers = self.registers.range::<Key, (Bound<&Key>, Bound<&Key>)>(behind);
        let deleted = registers.filter(move |(_, register)| is_over(register));
        deleted.map(|(key, register)| {
            (key, register.ballot.max(register.promised), register.content.value.is_some())
        })
    }

    /// Removes whole stores. What was in them.
    pub fn remove_stores(&mut self, is_gone: impl Fn(&str) -> bool) -> Vec<Key> {
        if !self.sizes.keys().any(|store| is_gone(store)) {
            return Vec::new();
        }
        self.sizes.retain(|store, _| !is_gone(store));
        self.registers.extract_if(.., |(store, _), _| is_gone(store)).map(|(key, _)| key).collect()
    }

    /// Whether a store may be begun that the manifest does not name, or not yet: there are few of these.
    pub fn takes_unnamed(&self, store: &str) -> bool {
        self.sizes.contains_key(store) || self.sizes.len() < 2 * STORES_MAX
    }

    /// What one store holds.
    pub fn bytes(&self, store: &str) -> u64 {
        self.sizes.get(store).map_or(0, |size| size.bytes)
    }

    /// The values and bytes of each store.
    pub fn usage(&self) -> impl Iterator<Item = (&str, u64, u64)> {
        self.sizes.iter().map(|(store, size)| (store.as_str(), size.values, size.bytes))
    }

    pub fn digest(&self) -> Digest {
        let sum = self.sizes.values().fold(0, |sum: u64, size| sum.wrapping_add(size.sum));
        Digest { sum, keys: self.registers.len() }
    }

    pub fn memory(&self) -> u64 {
        self.sizes.values().map(|size| size.memory).sum()
    }

    /// Keys and bytes of all key-value stores.
    pub fn size(&self) -> (usize, u64) {
        let stores = self.sizes.iter().filter(|(store, _)| object::container_of(store).is_none());
        stores.fold((0, 0), |(keys, bytes), (_, size)| (keys + size.registers, bytes + size.bytes))
    }
}

/// Whether a ballot is so far ahead that no honest node chose it.
fn is_far_ahead(ballot: Ballot, promised: Ballot, wall: Wall) -> bool {
    ballot.0 > ballot_at(wall).max(promised.0).saturating_add(PROMISE_AHEAD)
}

/// Deletions count for nothing: voters forget them at different times.
fn summand(ballot: Ballot, content: &Content) -> u64 {
    if content.value.is_some() { ballot.0 ^ ballot.1 } else { 0 }
}

/// How much of its store a register takes.
fn counted(key: &Key, content: &Content) -> u64 {
    match &content.value {
        Some(value) if object::container_of(&key.0).is_some() => object::counted(&key.1, value),
        _ => size(key, content),
    }
}

/// An estimate of what a register takes of a voter's memory.
fn memory(key: &Key, content: &Content) -> u64 {
    size(key, content) + OVERHEAD_BYTES
}

fn wire_bytes(key: &Key, content: &Content) -> u64 {
    size(key, content) + (MARK_BYTES * content.marks.len()) as u64 + NAMES_BYTES
}

/// The size of a register in a key-value store.
pub(crate) fn size((_, key): &Key, content: &Content) -> u64 {
    (key.len() + content.value.as_ref().map_or(0, |value| value.len()) + ENTRY_BYTES) as u64
}

/// Whether a content is within bounds.
pub(crate) fn is_sound(content: &Content) -> bool {
    content.marks.len() <= WRITERS_MAX
        && content.value.as_ref().is_none_or(|value| value.len() <= VALUE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The digest after these writes of one key, by ballot and value.
    fn digest_after(writes: &[(u64, Option<u8>)]) -> u64 {
        let mut replica = Replica::new(Wall(0));
        for (ballot, value) in writes {
            let content = Content { value: value.map(|byte| vec![byte].into()), ..Content::default() };
            replica.adopt(("store".into(), "key".into()), Ballot(*ballot, 99), content, BatchId(0));
        }
        replica.digest().sum
    }

    #[test]
    fn a_digest_shows_a_missed_overwrite_or_deletion_and_nothing_of_earlier_writes() {
        let (first, second, deletion) = ((1, Some(1)), (2, Some(2)), (3, None));
        assert_ne!(digest_after(&[first]), digest_after(&[first, second]));
        assert_ne!(digest_after(&[first]), digest_after(&[first, deletion]));
        assert_eq!(digest_after(&[second]), digest_after(&[first, second]));
        assert_eq!(digest_after(&[]), digest_after(&[first, deletion]));
    }
}
