//! Methods that a replica needs as the source or the receiver of a copy.

use super::{Key, LOST_STATE_AHEAD_US, Register, RegisterRef, Replica, ballot_at, register_size, wire_bytes};
use crate::io::BatchId;
use crate::object;
use crate::register::{Ballot, Content};
use orbweave_model::Wall;
use std::ops::Bound::{Excluded, Unbounded};

impl Replica {
    /// Returns the ballot of a register, or the lowest ballot if it was never written.
    pub fn ballot(&self, key: &Key) -> Ballot {
        self.registers.get(key).map_or(Ballot::default(), |register| register.ballot)
    }

    pub fn written_register(&self, key: &Key) -> Option<RegisterRef<'_>> {
        let Register { ballot, content, written_in, .. } = self.registers.get(key)?;
        let (bytes, wire_bytes) = (register_size(key, content), wire_bytes(key, content));
        let held = RegisterRef { ballot: *ballot, content, written_in: *written_in, bytes, wire_bytes };
        (*ballot != Ballot::default()).then_some(held)
    }

    pub fn keys_after<'a>(&'a self, after: Option<&Key>) -> impl Iterator<Item = &'a Key> + use<'a> {
        self.registers.range::<Key, _>((after.map_or(Unbounded, Excluded), Unbounded)).map(|(key, _)| key)
    }

    /// Returns the keys of all container indexes.
    pub fn index_keys(&self) -> impl Iterator<Item = &Key> {
        let keys = self.registers.range((object::index_of(""), String::new())..).map(|(key, _)| key);
        keys.take_while(|(store, _)| object::container_of(store).is_some())
    }

    /// Returns the highest ballot that this replica may have promised.
    pub fn highest_possible_promise(&self) -> Ballot {
        self.highest_promised.max(self.startup_floor)
    }

    /// Returns the total size of all stores and containers, in bytes.
    pub fn total_bytes(&self) -> u64 {
        self.store_stats.values().fold(0, |total, size| total.saturating_add(size.bytes))
    }

    /// Stores a register that was copied from another voter.
    pub fn adopt(&mut self, key: Key, ballot: Ballot, content: Content, batch: BatchId) {
        let promised = self.registers.get(&key).map_or(ballot, |register| register.promised.max(ballot));
        self.put(key, ballot, promised, content, batch);
    }

    /// Records that a source has a register under `ballot`.
    pub fn mark_listed(&mut self, key: &Key, source: u16, ballot: Ballot) {
        if let Some(register) = self.registers.get_mut(key).filter(|_| ballot != Ballot::default()) {
            register.listed_by |= source;
            register.confirmed_by |= if register.ballot == ballot { source } else { 0 };
        }
    }

    /// Returns whether any source of the current copy has listed a key.
    pub fn is_listed(&self, key: &Key) -> bool {
        self.registers.get(key).is_some_and(|register| register.listed_by != 0)
    }

    pub fn clear_listed(&mut self, sources: u16) {
        for register in self.registers.values_mut() {
            register.listed_by &= !sources;
            register.confirmed_by &= !sources;
        }
    }

    /// Removes the registers that none of `sources` listed, and returns their keys. They were deleted, and
    /// their tombstones are gone.
    pub fn remove_unlisted(&mut self, sources: u16) -> Vec<Key> {
        let unlisted = self.registers.extract_if(.., |_, register| register.listed_by & sources == 0);
        let removed: Vec<(Key, Register)> = unlisted.collect();
        removed.iter().for_each(|(key, register)| self.subtract_from_stats(key, register));
        removed.into_iter().map(|(key, _)| key).collect()
    }

    /// Returns the registers whose ballot was listed by fewer than `quorum` of `sources`.
    pub fn unconfirmed(&self, sources: u16, quorum: usize) -> Vec<(Key, (Ballot, Content))> {
        let is_unconfirmed =
            |register: &Register| ((register.confirmed_by & sources).count_ones() as usize) < quorum;
        let unconfirmed = self.registers.iter().filter(|(_, register)| is_unconfirmed(register));
        unconfirmed
            .map(|(key, register)| (key.clone(), (register.ballot, register.content.clone())))
            .collect()
    }

    /// Rejects all ballots up to `highest` from this point on, and returns the new floor. A node that lost
    /// its state passes the current time as `lost_at`, because it may have promised more than its sources
    /// report.
    pub fn raise_above(&mut self, highest: Ballot, lost_at: Option<Wall>) -> u64 {
        let by_clock = lost_at.map_or(0, |wall| ballot_at(wall).saturating_add(LOST_STATE_AHEAD_US));
        self.raise_floor(Ballot(highest.0.saturating_add(1).max(by_clock), 0));
        self.floor.0
    }
}
