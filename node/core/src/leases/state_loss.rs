//! Tracks which of a voter's state is trustworthy after its database was lost, cloned or restored from a
//! backup. For job coordinators, see `jobs/coordinator/recovery.rs`.
//!
//! The node detects the loss when peers report an incarnation or a progress mark that is missing from its
//! database, or when the driver found the database damaged. From then on it must assume that it has lost
//! promises. It grants no lease for the maximum duration of a lease, and its replica of a slot's data does not
//! count towards a majority until it has been [restored](super::restoring) or a holder has replaced it.

use super::succession::UNKNOWN_HOLDER;
use super::{Leases, SlotKey};
use crate::context::Context;
use crate::context::STATE_LOSS_DETECTION_TIME;
use crate::exclusive::{Exclusive, LEASE, voter_lease_duration};
use minicbor::{Decode, Encode};
use orbweave_model::plant::DataDefect;
use orbweave_model::{Branch, Mono, Wall, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};

/// A persisted record that this node lost its voter state. It also lists the slots and workloads whose data
/// is known to be complete despite the loss.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(crate) struct VoterStateLoss {
    /// When the loss was detected.
    #[n(0)]
    detected_at: Wall,
    /// Slots whose data this node has copied since the loss.
    #[n(1)]
    slots_copied_since_loss: BTreeSet<SlotKey>,
    /// Workloads that were first submitted after the loss.
    #[n(2)]
    workloads_created_after_loss: Option<BTreeSet<WorkloadName>>,
    /// Whether the loss also affects the stores that have no other voter. Earlier releases went on to serve
    /// those, so an upgrade must not stop them.
    #[n(3)]
    affects_sole_voter: Option<bool>,
    /// The stores that were created after the loss although their ID is an earlier time. An earlier release can drop
    /// the creation time from their specification.
    #[n(4)]
    stores_created_after_loss: Option<BTreeMap<WorkloadName, Wall>>,
}

/// A placeholder slot number for all of a workload's data: its shared stores, or all its slots.
const ALL_SLOTS: u32 = u32::MAX;
/// The difference within which the corrected clocks of two nodes agree.
const CLOCK_DIFFERENCE_MAX: std::time::Duration = std::time::Duration::from_secs(10);

/// Tracks whether this node has lost voter state, and which of its grants and replicas are complete.
#[derive(Debug)]
pub(crate) struct StateLossTracker {
    loss_detection_started_at: Mono,
    /// The time since which the recorded grants are complete. Earlier grants may have been lost.
    grants_complete_since: Mono,
    loss: Option<VoterStateLoss>,
    /// Workloads whose stores are in use again after they were set aside, and have not been copied since.
    returned_stores: BTreeSet<WorkloadName>,
    /// Workloads whose specification was lost too. Their grants last for the longest lease until it returns.
    workloads_with_unknown_lease: BTreeSet<WorkloadName>,
}

impl StateLossTracker {
    /// Creates the tracker for a node that starts at `now`, with its persisted loss record, if any.
    pub fn new(now: Mono, loss: Option<VoterStateLoss>) -> Self {
        Self {
            loss_detection_started_at: now,
            grants_complete_since: now,
            loss,
            returned_stores: BTreeSet::new(),
            workloads_with_unknown_lease: BTreeSet::new(),
        }
    }

    /// Returns the details of this node's state loss, if any, so that they can be persisted.
    pub fn state_loss(&self) -> Option<VoterStateLoss> {
        self.loss.clone()
    }

    /// Returns the time since which the recorded grants are complete.
    pub fn grants_complete_since(&self) -> Mono {
        self.grants_complete_since
    }

    /// Returns when this node detected that it had lost state, or `None` if it has detected no loss.
    pub fn loss_detected_at(&self) -> Option<Wall> {
        self.loss.as_ref().map(|loss| loss.detected_at)
    }

    fn record_loss(&mut self, now: Mono, wall: Wall) {
        self.grants_complete_since = now;
        self.loss = Some(VoterStateLoss {
            detected_at: wall,
            slots_copied_since_loss: BTreeSet::new(),
            workloads_created_after_loss: None,
            affects_sole_voter: Some(true),
            stores_created_after_loss: None,
        });
    }

    /// Records that a workload was first submitted at `created_at`. Returns whether the loss record changed
    /// and must be persisted.
    fn record_workload_creation(&mut self, workload: &WorkloadName, created_at: Wall) -> bool {
        let loss = self.loss.as_mut().filter(|loss| created_at > loss.detected_at);
        loss.is_some_and(|loss| {
            loss.workloads_created_after_loss.get_or_insert_default().insert(workload.clone())
        })
    }

    /// Forgets that a workload is newer than the loss and, `with_copies`, that it was copied since: both held for
    /// other data. Returns whether there is a loss record to persist.
    pub fn forget_workload(&mut self, workload: &WorkloadName, with_copies: bool) -> bool {
        let Some(loss) = &mut self.loss else { return false };
        loss.workloads_created_after_loss.iter_mut().for_each(|names| names.retain(|name| name != workload));
        loss.slots_copied_since_loss.retain(|(name, _)| !with_copies || name != workload);
        true
    }

    /// Like [`Self::record_workload_creation`], for the stores with the ID `since`.
    fn record_stores_creation(&mut self, workload: &WorkloadName, since: Wall, created_at: Wall) -> bool {
        let loss = self.loss.as_mut().filter(|loss| (since..created_at).contains(&loss.detected_at));
        loss.is_some_and(|loss| {
            loss.stores_created_after_loss.get_or_insert_default().insert(workload.clone(), since)
                != Some(since)
        })
    }

    /// Returns whether this node's replica of a slot's data contains every write that it acknowledged.
    fn is_replica_complete(&self, slot: &SlotKey, now: Mono) -> bool {
        self.is_detection_over(now) && !self.has_lost_slot(slot)
    }

    /// Returns whether peers have had time to reveal a loss.
    pub fn is_detection_over(&self, now: Mono) -> bool {
        now >= self.loss_detection_started_at + STATE_LOSS_DETECTION_TIME
    }

    /// Returns whether the loss was detected by an earlier release.
    pub fn is_legacy_loss(&self) -> bool {
        self.loss.as_ref().is_some_and(|loss| loss.affects_sole_voter.is_none())
    }

    fn has_lost_slot(&self, slot: &SlotKey) -> bool {
        self.loss.as_ref().is_some_and(|loss| {
            let is_newer =
                loss.workloads_created_after_loss.as_ref().is_some_and(|newer| newer.contains(&slot.0));
            let is_copied = |slot: &SlotKey| loss.slots_copied_since_loss.contains(slot);
            !is_newer && !is_copied(slot) && !is_copied(&(slot.0.clone(), ALL_SLOTS))
        })
    }

    /// Returns whether this node's replica of a workload's stores may lack writes that this node acknowledged.
    /// `since` is the ID of the stores.
    pub fn has_lost_stores(&self, name: &WorkloadName, since: Wall) -> bool {
        self.returned_stores.contains(name)
            || self.loss.as_ref().is_some_and(|loss| {
                since <= loss.detected_at
                    && loss.stores_created_after_loss.as_ref().and_then(|ids| ids.get(name)) != Some(&since)
                    && !loss.slots_copied_since_loss.contains(&(name.clone(), ALL_SLOTS))
            })
    }

    /// Records that a slot's data was copied after a loss. Returns whether the loss record changed.
    fn mark_slot_copied_since_loss(&mut self, slot: &SlotKey) -> bool {
        self.loss.as_mut().is_some_and(|loss| loss.slots_copied_since_loss.insert(slot.clone()))
    }
}

impl Leases {
    /// Handles the detection that this node lost state.
    pub fn on_state_lost(&mut self, ctx: &mut Context) {
        Branch::VoterStateLost.mark();
        self.state_loss_tracker.record_loss(ctx.now.mono, ctx.wall_time());
        self.restored_copies_by_slot.clear();
        self.slots_inherited_after_loss.clear();
        ctx.is_node_state_entry_dirty = true;
        let now = ctx.now.mono;
        for key in self.granted_leases.keys().cloned().collect::<Vec<_>>() {
            let lease = self.exclusive_voters(&key.0).map(Exclusive::lease);
            if lease.is_none() {
                self.state_loss_tracker.workloads_with_unknown_lease.insert(key.0.clone());
            }
            let until = now + voter_lease_duration(lease.unwrap_or(LEASE.1));
            if let Some(grant) = self.granted_leases.get_mut(&key) {
                // This node may have granted the slot to another holder in the lost state.
                (grant.vote.holder, grant.expires_at) = (UNKNOWN_HOLDER, until);
            }
        }
    }

    /// Shortens the grants of a workload whose specification was lost, now that its lease duration is known again.
    pub(super) fn apply_recovered_lease_duration(&mut self, name: &WorkloadName) {
        let Some(lease) = self.exclusive_voters(name).map(Exclusive::lease) else { return };
        if self.state_loss_tracker.workloads_with_unknown_lease.remove(name) {
            let until = self.state_loss_tracker.grants_complete_since + voter_lease_duration(lease);
            let grants = self.granted_leases.range_mut((name.clone(), 0)..=(name.clone(), u32::MAX));
            grants.for_each(|(_, grant)| grant.expires_at = until);
        }
    }

    /// Distrusts this node's copy of a workload's stores, which are in use again after they were set aside.
    pub fn on_stores_returned(&mut self, ctx: &mut Context, name: &WorkloadName) {
        ctx.is_node_state_entry_dirty |= self.state_loss_tracker.returned_stores.insert(name.clone());
    }

    pub fn returned_stores(&self) -> Option<BTreeSet<WorkloadName>> {
        Some(self.state_loss_tracker.returned_stores.clone()).filter(|names| !names.is_empty())
    }

    pub fn with_returned_stores(mut self, names: Option<BTreeSet<WorkloadName>>) -> Self {
        self.state_loss_tracker.returned_stores = names.unwrap_or_default();
        self
    }

    /// Restarts the period in which peers can reveal that this node lost state. Called when peers had no
    /// opportunity to do so before `now`.
    pub fn restart_loss_detection(&mut self, now: Mono) {
        self.state_loss_tracker.loss_detection_started_at = now;
    }

    /// Returns the details of this node's state loss, if any, so that they can be persisted.
    pub fn state_loss(&self) -> Option<VoterStateLoss> {
        self.state_loss_tracker.state_loss()
    }

    /// Returns when this node detected that it had lost state, or `None` if it has detected no loss.
    pub fn loss_detected_at(&self) -> Option<Wall> {
        self.state_loss_tracker.loss_detected_at()
    }

    /// Returns whether this node's replica of a slot's data is complete, and so counts towards a majority.
    pub(super) fn is_replica_complete(&self, ctx: &Context, slot: &SlotKey) -> bool {
        self.state_loss_tracker.is_replica_complete(slot, ctx.now.mono)
    }

    /// Returns whether this node's replica of a slot's data may lack writes that this node acknowledged.
    pub(super) fn has_lost_slot(&self, slot: &SlotKey) -> bool {
        self.state_loss_tracker.has_lost_slot(slot)
    }

    /// Returns whether this node has yet to restore any of a workload's data.
    pub(super) fn has_lost_slots(&self, name: &WorkloadName) -> bool {
        self.has_lost_slot(&(name.clone(), ALL_SLOTS)) && !DataDefect::WipedVoterCountsAsCopy.is_on()
    }

    pub(super) fn is_workload_complete(&self, ctx: &Context, name: &WorkloadName) -> bool {
        self.is_replica_complete(ctx, &(name.clone(), ALL_SLOTS))
    }

    /// Handles the receipt of all slots from the previous voters. If a `majority` of those sealed after this node's
    /// loss, it cannot have voted in the new set before, so it lacks nothing.
    pub(super) fn on_slots_inherited(
        &mut self,
        ctx: &mut Context,
        name: &WorkloadName,
        seal_times: impl Iterator<Item = Wall>,
        majority: usize,
    ) {
        let Some(lost_at) = self.loss_detected_at().filter(|_| self.has_lost_slots(name)) else { return };
        if seal_times.filter(|sealed_at| *sealed_at > lost_at + CLOCK_DIFFERENCE_MAX).count() >= majority {
            self.on_workload_restored(ctx, name);
        }
    }

    pub(super) fn on_workload_restored(&mut self, ctx: &mut Context, name: &WorkloadName) {
        ctx.is_node_state_entry_dirty |= self.state_loss_tracker.returned_stores.remove(name);
        self.on_replica_copied_after_loss(ctx, &(name.clone(), ALL_SLOTS));
    }

    /// Records when the first specification of an exclusive workload was submitted. All the workload's data
    /// is newer than that time, so an earlier state loss cannot have affected it.
    pub fn record_workload_creation(&mut self, ctx: &mut Context, workload: &WorkloadName, created_at: Wall) {
        if self.state_loss_tracker.record_workload_creation(workload, created_at) {
            ctx.is_node_state_entry_dirty = true;
        }
    }

    /// Records when the stores with the ID `since` were created.
    pub fn record_stores_creation(
        &mut self,
        ctx: &mut Context,
        name: &WorkloadName,
        since: Wall,
        created_at: Wall,
    ) {
        ctx.is_node_state_entry_dirty |=
            self.state_loss_tracker.record_stores_creation(name, since, created_at);
    }

    /// Removes the voter set of a workload whose specification is gone because its author's key was revoked.
    /// The workload's data stays valid, because another key may sign the specification again.
    pub fn remove_workload(&mut self, workload: &WorkloadName) {
        self.voter_sets.remove(workload);
        self.voter_sets_joined_by_others.remove(workload);
    }

    /// Records that this node's replica of a slot store is complete again after a state loss. The slot's
    /// holder has replaced it with data read from a majority of the voters.
    pub(super) fn on_replica_copied_after_loss(&mut self, ctx: &mut Context, slot: &SlotKey) {
        if self.state_loss_tracker.mark_slot_copied_since_loss(slot) {
            Branch::SlotReplicaRestored.mark();
            ctx.is_node_state_entry_dirty = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_loss_spares_the_stores_that_were_created_later_whatever_their_id() {
        let (name, mut tracker) = ("till".parse().unwrap(), StateLossTracker::new(Mono(0), None));
        tracker.record_loss(Mono(0), Wall(100));
        assert!(!tracker.record_stores_creation(&name, Wall(40), Wall(100)));
        assert!(tracker.record_stores_creation(&name, Wall(50), Wall(101)));
        let restarted = StateLossTracker::new(Mono(0), tracker.state_loss());
        assert_eq!([40, 50, 101].map(|id| restarted.has_lost_stores(&name, Wall(id))), [true, false, false]);
    }

    #[test]
    fn what_held_for_other_data_does_not_vouch_for_the_new() {
        let slot: SlotKey = ("till".parse().unwrap(), 0);
        let mut leases = Leases::new(Mono(0), None);
        let mut ctx = crate::testing::TestMesh::new().context(1);
        leases.state_loss_tracker.record_loss(Mono(0), Wall(100));
        leases.set_data_id(&mut ctx, &slot.0, Wall(200), false);
        leases.record_workload_creation(&mut ctx, &slot.0, Wall(200));
        assert!(!leases.has_lost_slot(&slot));
        leases.set_data_id(&mut ctx, &slot.0, Wall(60), false);
        assert!(leases.has_lost_slot(&slot), "this data is older than the loss");
        leases.on_workload_restored(&mut ctx, &slot.0);
        leases.set_data_id(&mut ctx, &slot.0, Wall(60), false);
        assert!(!leases.has_lost_slot(&slot));
        leases.set_data_id(&mut ctx, &slot.0, Wall(50), true);
        assert!(leases.has_lost_slot(&slot) && leases.state_loss_tracker.has_lost_stores(&slot.0, Wall(50)));
    }

    #[test]
    fn replica_is_complete_once_replaced_or_if_the_workload_is_newer_than_the_loss() {
        let (second, slot) = (Duration::from_secs(1), ("till".parse().unwrap(), 0));
        let mut memory = StateLossTracker::new(Mono(0), None);
        assert!(
            !memory.is_replica_complete(&slot, Mono(0) + second),
            "peers have not had time to report a loss"
        );
        let later = Mono(0) + STATE_LOSS_DETECTION_TIME;
        assert!(memory.is_replica_complete(&slot, later));
        memory.record_loss(later, Wall(1_000));
        assert!(
            !memory.record_workload_creation(&slot.0, Wall(999)) && !memory.is_replica_complete(&slot, later)
        );
        assert!(memory.mark_slot_copied_since_loss(&slot) && !memory.mark_slot_copied_since_loss(&slot));
        let younger: SlotKey = ("door".parse().unwrap(), 0);
        assert!(
            memory.record_workload_creation(&younger.0, Wall(1_001))
                && !memory.record_workload_creation(&younger.0, Wall(1_001))
        );
        let restarted = StateLossTracker::new(Mono(0), memory.state_loss());
        assert!(restarted.is_replica_complete(&slot, later), "also after a restart");
        assert!(!restarted.is_replica_complete(&(slot.0, 1), later), "another slot was not copied");
        let seventh = (younger.0, 7);
        assert!(restarted.is_replica_complete(&seventh, later), "regardless of its current replica count");
    }
}
