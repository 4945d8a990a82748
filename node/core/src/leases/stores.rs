//! Determines whether this node votes on a workload's shared stores. `registers` holds their data, and
//! `voters` decides which data to copy.

use super::{Leases, VoterRole};
use crate::context::Context;
use crate::exclusive::{Change, Exclusive};
use orbweave_model::plant::DataDefect;
use orbweave_model::{Mono, NodeId, Wall, WorkloadName};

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
            && self.state_loss_tracker.is_detection_over(now)
            && !self.has_lost_stores(me, name, voters, since);
        votes.then(|| voters.change())
    }

    pub fn voter_status(&self, (me, now): (NodeId, Mono), name: &WorkloadName) -> VoterStatus {
        let Some(voters) = self.effective_voters_of(name) else { return VoterStatus::default() };
        let has_lost_state = match self.shared_store_voters(name) {
            Some((_, since)) => self.has_lost_stores(me, name, voters, since),
            // Work that never opens its store ran on after such a loss, which may be beyond repair.
            None => self.has_lost_slots(name) && !self.state_loss_tracker.is_legacy_loss(),
        };
        VoterStatus {
            joined_voter_set: self.joined_voter_set(name),
            is_active_voter: self.is_active_voter(me, name, voters),
            has_lost_state,
            has_intact_state: !has_lost_state && self.state_loss_tracker.is_detection_over(now),
            has_copied_stores: self
                .voter_handovers
                .get(name)
                .is_some_and(|next| next.has_copied_stores(voters.change())),
        }
    }

    /// Records that this node has copied a workload's stores. `change` is the voter set for which it copied
    /// them, or `None` if it copied them in advance of joining a set.
    pub fn on_stores_copied(&mut self, ctx: &mut Context, name: &WorkloadName, change: Option<Change>) {
        self.on_workload_restored(ctx, name);
        if let Some(succession) = self.voter_handovers.get_mut(name) {
            succession.mark_stores_copied(change);
        }
    }

    /// Returns whether this node may lack writes to the stores created at `since`. Even the only voter then stops,
    /// until an operator accepts the loss with `store recover`.
    fn has_lost_stores(&self, me: NodeId, name: &WorkloadName, voters: &Exclusive, since: Wall) -> bool {
        let own_set = match &voters.next {
            Some(next) if next.after == self.joined_voter_set(name) => &voters.voters,
            _ => voters.lenders(),
        };
        if DataDefect::WipedVoterVotesEarly.is_on() && own_set.len() == 1 {
            return false;
        }
        // After a loss, this node has forgotten that it joined the latest set.
        let is_exempt =
            || self.state_loss_tracker.is_legacy_loss() && !self.voter_sets_joined_by_others.contains(name);
        self.state_loss_tracker.has_lost_stores(name, since) && !(own_set == [me] && is_exempt())
    }
}
