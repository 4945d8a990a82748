//! Methods that a replica needs when a workload's stores are copied between nodes, as either the source or
//! the receiver.

use super::{
    LOST_STATE_BALLOT_MARGIN_US, PROMISE_AHEAD_MAX_US, Register, RegisterKey, Replica, ballot_time_at,
};
use crate::io::BatchId;
use crate::object;
use crate::register::{Ballot, Content};
use orbweave_model::Wall;
use std::ops::Bound::{Excluded, Unbounded};

impl Replica {
    /// Returns the ballot of a register, or the lowest ballot if it was never written.
    pub fn accepted_ballot(&self, key: &RegisterKey) -> Ballot {
        self.registers.get(key).map_or(Ballot::default(), |register| register.accepted_ballot)
    }

    pub fn get_register_if_written(&self, key: &RegisterKey) -> Option<&Register> {
        self.registers.get(key).filter(|register| register.accepted_ballot != Ballot::default())
    }

    pub fn written_registers(&self) -> impl Iterator<Item = (&RegisterKey, &Register)> {
        self.registers.iter().filter(|(_, register)| register.accepted_ballot != Ballot::default())
    }

    /// Returns the value of an entry in a container's index.
    pub fn index_entry(&self, key: &RegisterKey) -> Option<&[u8]> {
        debug_assert!(object::container_of(&key.0).is_some(), "other values may be only on disk");
        Some(self.registers.get(key)?.content().ok()?.value.as_ref()?.as_slice())
    }

    pub fn keys_after<'a>(
        &'a self,
        after: Option<&RegisterKey>,
    ) -> impl Iterator<Item = &'a RegisterKey> + use<'a> {
        self.registers
            .range::<RegisterKey, _>((after.map_or(Unbounded, Excluded), Unbounded))
            .map(|(key, _)| key)
    }

    /// Removes the selected stores, and returns their written registers.
    pub fn take_stores(&mut self, is_selected: impl Fn(&str) -> bool) -> Vec<(RegisterKey, Register)> {
        if !self.store_stats.keys().any(|store| is_selected(store)) {
            return Vec::new();
        }
        self.store_stats.retain(|store, _| !is_selected(store));
        self.change_index = None;
        let removed = self.registers.extract_if(.., |(store, _), _| is_selected(store));
        let removed = removed.inspect(|(_, register)| self.cache.remove(register));
        removed.filter(|(_, register)| register.accepted_ballot != Ballot::default()).collect()
    }

    /// Adds a register that [`Replica::take_stores`] has removed from another replica.
    pub fn adopt_register(&mut self, key: RegisterKey, mut register: Register) {
        let promised = self.registers.get(&key).map(|own| own.promised_ballot).unwrap_or_default();
        register.promised_ballot = promised.max(register.accepted_ballot);
        (register.listed_by_sources_mask, register.ballot_confirmed_by_sources_mask) = (0, 0);
        self.insert_register(key, register);
    }

    /// Returns the keys of all container indexes.
    pub fn container_index_keys(&self) -> impl Iterator<Item = &RegisterKey> {
        let keys = self.registers.range((object::index_of(""), String::new())..).map(|(key, _)| key);
        keys.take_while(|(store, _)| object::container_of(store).is_some())
    }

    /// Returns the highest ballot that this replica may have promised, or that another voter has reported.
    pub fn highest_possible_promise(&self, wall: Wall) -> Ballot {
        let reported = Ballot(self.highest_reported_promise_us, 0);
        self.highest_promised_ballot.max(self.credible_startup_floor(wall)).max(reported)
    }

    /// Returns a ballot timestamp that covers every promise that this replica has made or persisted.
    pub fn promise_limit(&self) -> u64 {
        self.highest_promised_ballot.0.max(self.persisted_promise_limit.0)
    }

    /// Returns the total size of all stores and containers, in bytes.
    pub fn total_bytes(&self) -> u64 {
        self.store_stats.values().fold(0, |total, size| total.saturating_add(size.bytes_counted_toward_limit))
    }

    /// Stores a register that was copied from another voter.
    pub fn store_copied_register(
        &mut self,
        key: RegisterKey,
        ballot: Ballot,
        content: Content,
        batch: BatchId,
    ) {
        let promised =
            self.registers.get(&key).map_or(ballot, |register| register.promised_ballot.max(ballot));
        self.put_register(key, ballot, promised, content, batch);
    }

    /// Records that a source of the current copy listed the register `key` under `ballot`. `source` is that
    /// source's bit in the bitmasks.
    pub fn mark_listed_by_source(&mut self, key: &RegisterKey, source: u16, ballot: Ballot) {
        if let Some(register) = self.registers.get_mut(key).filter(|_| ballot != Ballot::default()) {
            register.listed_by_sources_mask |= source;
            register.ballot_confirmed_by_sources_mask |=
                if register.accepted_ballot == ballot { source } else { 0 };
        }
    }

    /// Returns whether any source of the current copy has listed a key.
    pub fn is_listed_by_any_source(&self, key: &RegisterKey) -> bool {
        self.registers.get(key).is_some_and(|register| register.listed_by_sources_mask != 0)
    }

    pub fn clear_source_listing_bits(&mut self, source_mask: u16) {
        for register in self.registers.values_mut() {
            register.listed_by_sources_mask &= !source_mask;
            register.ballot_confirmed_by_sources_mask &= !source_mask;
            register.has_own_ballot = false;
        }
    }

    /// Removes the registers that no source in the bitmask `sources` listed, and returns their keys. Such
    /// registers were deleted, and the sources have already removed their tombstones.
    pub fn remove_registers_unlisted_by_sources(&mut self, sources: u16) -> Vec<RegisterKey> {
        let unlisted =
            self.registers.extract_if(.., |_, register| register.listed_by_sources_mask & sources == 0);
        let removed: Vec<(RegisterKey, Register)> = unlisted.collect();
        removed.iter().for_each(|(key, register)| self.subtract_from_stats(key, register));
        removed.into_iter().map(|(key, _)| key).collect()
    }

    /// Returns the keys of the copied registers that need a ballot of their own: those whose ballot was listed by
    /// fewer than `quorum` of the sources in the bitmask `sources`, and those that are disputed.
    pub fn keys_in_need_of_own_ballot(
        &self,
        (sources, quorum): (u16, usize),
        is_disputed: impl Fn(&RegisterKey, Ballot) -> bool,
    ) -> Vec<RegisterKey> {
        let is_in_need = |(key, register): &(&RegisterKey, &Register)| {
            let confirmations = (register.ballot_confirmed_by_sources_mask & sources).count_ones() as usize;
            !register.has_own_ballot && (confirmations < quorum || is_disputed(key, register.accepted_ballot))
        };
        self.written_registers().filter(is_in_need).map(|(key, _)| key.clone()).collect()
    }

    pub fn mark_own_ballot(&mut self, key: &RegisterKey) {
        self.registers.get_mut(key).into_iter().for_each(|register| register.has_own_ballot = true);
    }

    /// Makes the replica reject all ballots up to `highest`, and returns the ballot timestamp to persist,
    /// which is no lower than the one persisted before.
    ///
    /// A node that lost its state passes the current time as `lost_at`. This adds a safety margin, because
    /// the node's lost promises may exceed those that the other voters report.
    pub fn raise_ballot_floor_above(&mut self, highest: Ballot, lost_at: Option<Wall>) -> u64 {
        let with_margin = lost_at.map(ballot_time_at).map_or(0, |now| {
            let is_far_ahead = highest.0 > now.saturating_add(PROMISE_AHEAD_MAX_US);
            (if is_far_ahead { highest.0 } else { now }).saturating_add(LOST_STATE_BALLOT_MARGIN_US)
        });
        self.raise_ballot_floor(Ballot(highest.0.saturating_add(1).max(with_margin), 0));
        self.ballot_floor.0.max(self.persisted_promise_limit.0)
    }
}
