//! A replica as the source or the receiver of a copy.

use super::{FORGOTTEN_AHEAD, Held, Key, Register, Replica, ballot_at, size, wire_bytes};
use crate::io::BatchId;
use crate::object;
use crate::register::{Ballot, Content};
use orbweave_model::Wall;
use std::ops::Bound::{Excluded, Unbounded};

impl Replica {
    /// The ballot of a register. The lowest one if it was never written.
    pub fn ballot(&self, key: &Key) -> Ballot {
        self.registers.get(key).map_or(Ballot::default(), |register| register.ballot)
    }

    pub fn held(&self, key: &Key) -> Option<Held<'_>> {
        let Register { ballot, content, written_in, .. } = self.registers.get(key)?;
        let (bytes, wire_bytes) = (size(key, content), wire_bytes(key, content));
        let held = Held { ballot: *ballot, content, written_in: *written_in, bytes, wire_bytes };
        (*ballot != Ballot::default()).then_some(held)
    }

    pub fn keys_after<'a>(&'a self, after: Option<&Key>) -> impl Iterator<Item = &'a Key> + use<'a> {
        self.registers.range::<Key, _>((after.map_or(Unbounded, Excluded), Unbounded)).map(|(key, _)| key)
    }

    /// The keys of all containers.
    pub fn index_keys(&self) -> impl Iterator<Item = &Key> {
        let keys = self.registers.range((object::index_of(""), String::new())..).map(|(key, _)| key);
        keys.take_while(|(store, _)| object::container_of(store).is_some())
    }

    /// The highest ballot that it may have promised.
    pub fn highest(&self) -> Ballot {
        self.highest.max(self.start)
    }

    /// The size of all stores and containers.
    pub fn total_bytes(&self) -> u64 {
        self.sizes.values().fold(0, |total, size| total.saturating_add(size.bytes))
    }

    /// Takes a register from another voter.
    pub fn adopt(&mut self, key: Key, ballot: Ballot, content: Content, batch: BatchId) {
        let promised = self.registers.get(&key).map_or(ballot, |register| register.promised.max(ballot));
        self.put(key, ballot, promised, content, batch);
    }

    /// Notes that a source holds a register under this ballot.
    pub fn mark(&mut self, key: &Key, source: u16, ballot: Ballot) {
        if let Some(register) = self.registers.get_mut(key).filter(|_| ballot != Ballot::default()) {
            register.listed |= source;
            register.same |= if register.ballot == ballot { source } else { 0 };
        }
    }

    /// Whether any source of the current copy has listed a key.
    pub fn is_listed(&self, key: &Key) -> bool {
        self.registers.get(key).is_some_and(|register| register.listed != 0)
    }

    pub fn unmark(&mut self, sources: u16) {
        for register in self.registers.values_mut() {
            register.listed &= !sources;
            register.same &= !sources;
        }
    }

    /// Removes the registers that none of these sources listed: their deletion has been forgotten.
    pub fn remove_unlisted(&mut self, sources: u16) -> Vec<Key> {
        let unlisted = self.registers.extract_if(.., |_, register| register.listed & sources == 0);
        let removed: Vec<(Key, Register)> = unlisted.collect();
        removed.iter().for_each(|(key, register)| self.free(key, register));
        removed.into_iter().map(|(key, _)| key).collect()
    }

    /// The registers whose ballot fewer than `quorum` of these sources listed.
    pub fn unconfirmed(&self, sources: u16, quorum: usize) -> Vec<(Key, (Ballot, Content))> {
        let is_unconfirmed = |register: &Register| ((register.same & sources).count_ones() as usize) < quorum;
        let unconfirmed = self.registers.iter().filter(|(_, register)| is_unconfirmed(register));
        unconfirmed
            .map(|(key, register)| (key.clone(), (register.ballot, register.content.clone())))
            .collect()
    }

    /// Refuses all ballots up to `highest` from now on, and returns the new floor. A node that lost its memory
    /// passes the time: it may have promised more than its sources know.
    pub fn raise_above(&mut self, highest: Ballot, lost_at: Option<Wall>) -> u64 {
        let by_clock = lost_at.map_or(0, |wall| ballot_at(wall).saturating_add(FORGOTTEN_AHEAD));
        self.raise(Ballot(highest.0.saturating_add(1).max(by_clock), 0));
        self.floor.0
    }
}
