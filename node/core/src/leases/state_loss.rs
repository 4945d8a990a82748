//! Tracks which of a voter's state is trustworthy after its store was lost, cloned or restored from a backup.
//! For job coordinators, see `jobs/coordinator/recovery.rs`.
//!
//! Peers report to such a node an incarnation that is missing from its store. From then on it must assume
//! that it has lost promises. It grants no lease for the maximum duration of a lease, and its replica of a
//! slot's data counts towards no majority until a holder has replaced it with the data of a majority.

use super::succession::UNKNOWN_HOLDER;
use super::{Leases, Slot};
use crate::context::Context;
use crate::context::STATE_LOSS_DETECTION_TIME;
use crate::exclusive::{Exclusive, LEASE, voter_lease_duration};
use minicbor::{Decode, Encode};
use orbweave_model::{Mono, Wall, WorkloadName};
use std::collections::BTreeSet;

/// The persisted record that this node lost its state.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(crate) struct StateLoss {
    /// When the loss was detected.
    #[n(0)]
    detected_at: Wall,
    /// Slots whose data this node has copied since the loss.
    #[n(1)]
    copied: BTreeSet<Slot>,
    /// Workloads that were first submitted after the loss.
    #[n(2)]
    newer_workloads: Option<BTreeSet<WorkloadName>>,
}

/// Tracks since when this node's voter state is complete.
#[derive(Debug)]
pub(crate) struct StateLossTracker {
    detection_started_at: Mono,
    /// The time since which the recorded grants are complete. Earlier grants may have been lost.
    complete_since: Mono,
    loss: Option<StateLoss>,
}

impl StateLossTracker {
    /// Creates the tracker for a node that starts at `now`, with its persisted loss record, if any.
    pub fn new(now: Mono, loss: Option<StateLoss>) -> Self {
        Self { detection_started_at: now, complete_since: now, loss }
    }

    /// Returns the loss record to persist.
    pub fn loss(&self) -> Option<StateLoss> {
        self.loss.clone()
    }

    /// Returns the time since which the recorded grants are complete.
    pub fn complete_since(&self) -> Mono {
        self.complete_since
    }

    /// Returns when a peer reported an incarnation that is missing from this node's store.
    pub fn lost_at(&self) -> Option<Wall> {
        self.loss.as_ref().map(|loss| loss.detected_at)
    }

    fn record_loss(&mut self, now: Mono, wall: Wall) {
        self.complete_since = now;
        self.loss = Some(StateLoss { detected_at: wall, copied: BTreeSet::new(), newer_workloads: None });
    }

    /// Records that a workload was first submitted at `created_at`. Returns whether the loss record changed
    /// and must be persisted.
    fn record_workload(&mut self, workload: &WorkloadName, created_at: Wall) -> bool {
        let loss = self.loss.as_mut().filter(|loss| created_at > loss.detected_at);
        loss.is_some_and(|loss| loss.newer_workloads.get_or_insert_default().insert(workload.clone()))
    }

    /// Returns whether this node's replica of a slot's data contains every write that it acknowledged.
    fn is_complete(&self, slot: &Slot, now: Mono) -> bool {
        let is_newer =
            |loss: &StateLoss| loss.newer_workloads.as_ref().is_some_and(|younger| younger.contains(&slot.0));
        let is_unaffected = |loss: &StateLoss| loss.copied.contains(slot) || is_newer(loss);
        now >= self.detection_started_at + STATE_LOSS_DETECTION_TIME
            && self.loss.as_ref().is_none_or(is_unaffected)
    }

    /// Returns whether this node's replica of data created at `since` contains every write that it
    /// acknowledged.
    pub fn is_complete_since(&self, slot: &Slot, now: Mono, since: Wall) -> bool {
        now >= self.detection_started_at + STATE_LOSS_DETECTION_TIME && !self.lost_since(slot, now, since)
    }

    /// Returns whether this node's replica of data created at `since` may lack writes that it acknowledged.
    pub fn lost_since(&self, slot: &Slot, now: Mono, since: Wall) -> bool {
        let is_lost = |loss: &StateLoss| since <= loss.detected_at && !loss.copied.contains(slot);
        now >= self.detection_started_at + STATE_LOSS_DETECTION_TIME
            && self.loss.as_ref().is_some_and(is_lost)
    }

    /// Records that a slot's data was copied after a loss. Returns whether the loss record changed.
    fn mark_copied(&mut self, slot: &Slot) -> bool {
        self.loss.as_mut().is_some_and(|loss| loss.copied.insert(slot.clone()))
    }
}

impl Leases {
    /// Handles a peer's report of an incarnation that is missing from this node's store.
    pub fn on_state_lost(&mut self, ctx: &mut Context) {
        self.memory.record_loss(ctx.now.mono, ctx.wall());
        ctx.own_entry_dirty = true;
        let now = ctx.now.mono;
        for key in self.granted.keys().cloned().collect::<Vec<_>>() {
            let until = now + voter_lease_duration(self.exclusive(&key.0).map_or(LEASE.1, Exclusive::lease));
            if let Some(grant) = self.granted.get_mut(&key) {
                // This node may have granted the slot to another holder in the lost state.
                (grant.vote.holder, grant.until) = (UNKNOWN_HOLDER, until);
            }
        }
    }

    /// Restarts the period in which peers can report a state loss, because they could not do so before `now`.
    pub fn restart_loss_detection(&mut self, now: Mono) {
        self.memory.detection_started_at = now;
    }

    /// Returns the loss record to persist.
    pub fn loss(&self) -> Option<StateLoss> {
        self.memory.loss()
    }

    /// Returns when a peer reported an incarnation that is missing from this node's store.
    pub fn lost_at(&self) -> Option<Wall> {
        self.memory.lost_at()
    }

    /// Returns whether this node's replica of a slot's data is complete, and so counts towards a majority.
    pub(super) fn is_replica_complete(&self, ctx: &Context, slot: &Slot) -> bool {
        self.memory.is_complete(slot, ctx.now.mono)
    }

    /// Records when the first specification of an exclusive workload was submitted. All its data is newer
    /// than that.
    pub fn record_workload_creation(&mut self, ctx: &mut Context, workload: &WorkloadName, created_at: Wall) {
        if self.memory.record_workload(workload, created_at) {
            ctx.own_entry_dirty = true;
        }
    }

    /// Removes a workload whose specification is gone because its author's key was revoked. Its data stays
    /// valid, because another key may sign it again.
    pub fn remove_workload(&mut self, workload: &WorkloadName) {
        self.voter_sets.remove(workload);
    }

    /// Records that a holder has replaced this node's replica with the data of a majority.
    pub(super) fn on_copied(&mut self, ctx: &mut Context, slot: &Slot) {
        if self.memory.mark_copied(slot) {
            ctx.own_entry_dirty = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn replica_is_complete_once_replaced_or_if_the_workload_is_newer_than_the_loss() {
        let (second, slot) = (Duration::from_secs(1), ("till".parse().unwrap(), 0));
        let mut memory = StateLossTracker::new(Mono(0), None);
        assert!(!memory.is_complete(&slot, Mono(0) + second), "peers have not had time to report a loss");
        let later = Mono(0) + STATE_LOSS_DETECTION_TIME;
        assert!(memory.is_complete(&slot, later));
        memory.record_loss(later, Wall(1_000));
        assert!(!memory.record_workload(&slot.0, Wall(999)) && !memory.is_complete(&slot, later));
        assert!(memory.mark_copied(&slot) && !memory.mark_copied(&slot));
        let younger: Slot = ("door".parse().unwrap(), 0);
        assert!(
            memory.record_workload(&younger.0, Wall(1_001))
                && !memory.record_workload(&younger.0, Wall(1_001))
        );
        let restarted = StateLossTracker::new(Mono(0), memory.loss());
        assert!(restarted.is_complete(&slot, later), "also after a restart");
        assert!(!restarted.is_complete(&(slot.0, 1), later), "another slot was not copied");
        let seventh = (younger.0, 7);
        assert!(restarted.is_complete(&seventh, later), "regardless of its current replica count");
    }
}
