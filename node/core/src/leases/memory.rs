//! What a voter still knows of what it promised, after its store was lost, cloned or restored from
//! a backup. For stewards of jobs see `jobs/steward/recall.rs`.
//!
//! Peers remind such a node of a life that its store does not know. From then on it may have
//! promised more than it remembers: it lends no slot for as long as a lease may last, and its copy
//! of a slot's data counts in no majority until a holder has replaced it by what most others have.

use super::succession::NOBODY;
use super::{Leases, Slot};
use crate::context::Context;
use crate::context::REMINDED_WITHIN;
use crate::exclusive::{Exclusive, LEASE, lent_for};
use minicbor::{Decode, Encode};
use orbweave_model::{Mono, Wall, WorkloadName};
use std::collections::BTreeSet;

/// What a node writes down of a loss of its memory.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(crate) struct Loss {
    /// When it was reminded.
    #[n(0)]
    at: Wall,
    /// Slots whose data it has copied since.
    #[n(1)]
    copied: BTreeSet<Slot>,
    /// Workloads that were first handed in after it.
    #[n(2)]
    younger: Option<BTreeSet<WorkloadName>>,
}

/// Since when a node remembers.
#[derive(Debug)]
pub(crate) struct Memory {
    began: Mono,
    /// Before that it may have lent slots to others than it knows.
    whole_since: Mono,
    loss: Option<Loss>,
}

impl Memory {
    /// The memory of a node that starts now, with what it wrote down.
    pub fn new(now: Mono, loss: Option<Loss>) -> Self {
        Self { began: now, whole_since: now, loss }
    }

    /// What is to be written down.
    pub fn loss(&self) -> Option<Loss> {
        self.loss.clone()
    }

    /// Since when its grants are complete.
    pub fn whole_since(&self) -> Mono {
        self.whole_since
    }

    /// When this node was reminded of a life that its store forgot.
    pub fn lost_at(&self) -> Option<Wall> {
        self.loss.as_ref().map(|loss| loss.at)
    }

    fn lose(&mut self, now: Mono, wall: Wall) {
        self.whole_since = now;
        self.loss = Some(Loss { at: wall, copied: BTreeSet::new(), younger: None });
    }

    /// A workload was first handed in at this time. Whether that is to be written down.
    fn note(&mut self, workload: &WorkloadName, born: Wall) -> bool {
        let loss = self.loss.as_mut().filter(|loss| born > loss.at);
        loss.is_some_and(|loss| loss.younger.get_or_insert_default().insert(workload.clone()))
    }

    /// Whether its copy of a slot's data is all that it acknowledged.
    fn has(&self, slot: &Slot, now: Mono) -> bool {
        let is_younger = |loss: &Loss| loss.younger.as_ref().is_some_and(|younger| younger.contains(&slot.0));
        let is_whole = |loss: &Loss| loss.copied.contains(slot) || is_younger(loss);
        now >= self.began + REMINDED_WITHIN && self.loss.as_ref().is_none_or(is_whole)
    }

    /// Whether its copy of data that began at this time is all that it acknowledged.
    pub fn has_since(&self, slot: &Slot, now: Mono, since: Wall) -> bool {
        now >= self.began + REMINDED_WITHIN && !self.lost_since(slot, now, since)
    }

    /// Whether it may have acknowledged more of it than it has.
    pub fn lost_since(&self, slot: &Slot, now: Mono, since: Wall) -> bool {
        let is_lost = |loss: &Loss| since <= loss.at && !loss.copied.contains(slot);
        now >= self.began + REMINDED_WITHIN && self.loss.as_ref().is_some_and(is_lost)
    }

    /// Whether that is news.
    fn copy(&mut self, slot: &Slot) -> bool {
        self.loss.as_mut().is_some_and(|loss| loss.copied.insert(slot.clone()))
    }
}

impl Leases {
    /// Peers know a life of this node that its store forgot.
    pub fn lose_memory(&mut self, ctx: &mut Context) {
        self.memory.lose(ctx.now.mono, ctx.wall());
        ctx.own_changed = true;
        let now = ctx.now.mono;
        for key in self.granted.keys().cloned().collect::<Vec<_>>() {
            let until = now + lent_for(self.exclusive(&key.0).map_or(LEASE.1, Exclusive::lease));
            if let Some(lent) = self.granted.get_mut(&key) {
                // It may have lent the slot to another since.
                (lent.vote.holder, lent.until) = (NOBODY, until);
            }
        }
    }

    /// Peers can remind this node only from now on.
    pub fn await_reminder(&mut self, now: Mono) {
        self.memory.began = now;
    }

    /// What is to be written down of a loss.
    pub fn loss(&self) -> Option<Loss> {
        self.memory.loss()
    }

    /// When this node was reminded of a life that its store forgot.
    pub fn lost_at(&self) -> Option<Wall> {
        self.memory.lost_at()
    }

    /// Whether this node's replica of a slot's data counts.
    pub(super) fn remembers(&self, ctx: &Context, slot: &Slot) -> bool {
        self.memory.has(slot, ctx.now.mono)
    }

    /// The first specification of exclusive work is here: what it wrote is younger than it.
    pub fn remember_birth(&mut self, ctx: &mut Context, workload: &WorkloadName, born: Wall) {
        if self.memory.note(workload, born) {
            ctx.own_changed = true;
        }
    }

    /// Its specification is gone, since its author's key was revoked. Another key may sign it again, so
    /// its data goes on counting.
    pub fn forget(&mut self, workload: &WorkloadName) {
        self.work.remove(workload);
    }

    /// A holder gave this node all that most voters have.
    pub(super) fn on_copied(&mut self, ctx: &mut Context, slot: &Slot) {
        if self.memory.copy(slot) {
            ctx.own_changed = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_copy_counts_again_once_it_was_replaced_or_the_workload_is_younger() {
        let (second, slot) = (Duration::from_secs(1), ("till".parse().unwrap(), 0));
        let mut memory = Memory::new(Mono(0), None);
        assert!(!memory.has(&slot, Mono(0) + second), "nobody had the time to remind it");
        let later = Mono(0) + REMINDED_WITHIN;
        assert!(memory.has(&slot, later));
        memory.lose(later, Wall(1_000));
        assert!(!memory.note(&slot.0, Wall(999)) && !memory.has(&slot, later));
        assert!(memory.copy(&slot) && !memory.copy(&slot));
        let younger: Slot = ("door".parse().unwrap(), 0);
        assert!(memory.note(&younger.0, Wall(1_001)) && !memory.note(&younger.0, Wall(1_001)));
        let restarted = Memory::new(Mono(0), memory.loss());
        assert!(restarted.has(&slot, later), "also after a restart");
        assert!(!restarted.has(&(slot.0, 1), later), "another slot was not copied");
        let seventh = (younger.0, 7);
        assert!(restarted.has(&seventh, later), "whatever replicas it has by now");
    }
}
