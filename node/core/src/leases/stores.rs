//! Determines whether this node votes on a workload's shared stores. `registers` holds their data, and
//! `voters` decides which data to copy.

use super::{Leases, VoterRole};
use crate::context::Context;
use crate::exclusive::{Change, Exclusive};
use orbweave_model::{Mono, NodeId, Wall, WorkloadName};

/// A placeholder slot number that represents a workload's shared stores. It is needed because the state loss
/// tracker records recopied data per slot.
const SHARED_STORES_PSEUDO_SLOT: u32 = u32::MAX;

/// This node's status as a voter of a workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct VoterStatus {
    /// The voter set that this node joined most recently.
    pub joined_voter_set: Change,
    /// Whether this node currently acts as a voter. It does if it has joined the current voter set, and has
    /// not stopped voting in order to hand over to new voters.
    pub is_active_voter: bool,
    /// Whether this node's disk may lack writes that it acknowledged.
    pub has_lost_state: bool,
    /// Whether this node's disk is known to have all acknowledged writes. Briefly after startup, both this
    /// and `has_lost_state` are false.
    pub has_intact_state: bool,
    /// Whether this node has finished copying the data for the current voter set, and is about to join the
    /// set.
    pub has_copied_stores: bool,
}

impl Leases {
    pub(super) fn shared_store_voters(&self, name: &WorkloadName) -> Option<(&Exclusive, Wall)> {
        match self.voter_sets.get(name)? {
            (voters, VoterRole::HoldSharedStores(since)) => Some((voters, *since)),
            _ => None,
        }
    }

    /// Returns the workloads that have voters, each with its voters.
    pub fn voter_groups(&self) -> impl Iterator<Item = (&WorkloadName, &Exclusive)> {
        self.voter_sets.iter().map(|(name, (voters, _))| (name, voters))
    }

    /// Returns the voter set in which this node currently votes on a workload's stores, if any.
    pub fn active_store_voter_set(&self, (me, now): (NodeId, Mono), name: &WorkloadName) -> Option<Change> {
        let (voters, since) = self.shared_store_voters(name)?;
        let votes = self.is_active_voter(me, name, voters)
            && self.state_loss_tracker.has_all_acknowledged_writes(
                &(name.clone(), SHARED_STORES_PSEUDO_SLOT),
                now,
                self.intact_state_required_since(me, name, voters, since),
            );
        votes.then(|| voters.change())
    }

    pub fn voter_status(&self, (me, now): (NodeId, Mono), name: &WorkloadName) -> VoterStatus {
        let Some(voters) = self.effective_voters_of(name) else { return VoterStatus::default() };
        let slot = (name.clone(), SHARED_STORES_PSEUDO_SLOT);
        let since = self
            .shared_store_voters(name)
            .map(|(_, since)| self.intact_state_required_since(me, name, voters, since));
        VoterStatus {
            joined_voter_set: self.joined_voter_set(name),
            is_active_voter: self.is_active_voter(me, name, voters),
            has_lost_state: since
                .is_some_and(|since| self.state_loss_tracker.has_lost_writes_since(&slot, now, since)),
            has_intact_state: since
                .is_none_or(|since| self.state_loss_tracker.has_all_acknowledged_writes(&slot, now, since)),
            has_copied_stores: self
                .voter_handovers
                .get(name)
                .is_some_and(|next| next.has_copied_stores(voters.change())),
        }
    }

    /// Records that this node has copied a workload's stores. `change` is the voter set for which it copied
    /// them, or `None` if it copied them in advance of joining a set.
    pub fn on_stores_copied(&mut self, ctx: &mut Context, name: &WorkloadName, change: Option<Change>) {
        self.on_replica_copied_after_loss(ctx, &(name.clone(), SHARED_STORES_PSEUDO_SLOT));
        if let Some(succession) = self.voter_handovers.get_mut(name) {
            succession.mark_stores_copied(change);
        }
    }

    /// Returns the time from which this node's state must be complete for the node to vote. Returns the
    /// maximum time if this node is the only voter: it is exempt, because it has no other voter to copy from.
    ///
    /// After a loss, this node also forgets that it joined the latest set. So it counts as the only voter of the
    /// previous set only until another node has joined the latest one.
    fn intact_state_required_since(
        &self,
        me: NodeId,
        name: &WorkloadName,
        voters: &Exclusive,
        since: Wall,
    ) -> Wall {
        let own_set = match &voters.next {
            Some(next) if next.after == self.joined_voter_set(name) => &voters.voters,
            _ => voters.lenders(),
        };
        if own_set == [me] && !self.voter_sets_joined_by_others.contains(name) {
            Wall(u64::MAX)
        } else {
            since
        }
    }
}
