//! Determines whether this node votes on a workload's shared stores. `registers` holds their data, and
//! `voters` decides which data to copy.

use super::{Leases, VoterRole};
use crate::context::Context;
use crate::exclusive::{Change, Exclusive};
use orbweave_model::{Mono, NodeId, Wall, WorkloadName};

/// The pseudo slot number under which shared stores are tracked when data is copied again after state loss.
const SHARED_STORES_SLOT: u32 = u32::MAX;

/// This node's status as a voter of a workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct VoterStatus {
    /// The voter set that this node joined most recently.
    pub term: Change,
    /// Whether `term` is the current voter set and this node has not sealed it.
    pub is_current: bool,
    /// Whether this node's disk may lack writes that it acknowledged.
    pub has_lost_state: bool,
    /// Whether this node's disk is known to have all acknowledged writes. Briefly after startup, both this
    /// and `has_lost_state` are false.
    pub has_intact_state: bool,
    /// Whether this node has finished copying the data for the current voter set, and is about to join the
    /// set.
    pub has_copied: bool,
}

impl Leases {
    pub(super) fn shared_store_voters(&self, name: &WorkloadName) -> Option<(&Exclusive, Wall)> {
        match self.voter_sets.get(name)? {
            (voters, VoterRole::HoldStores(since)) => Some((voters, *since)),
            _ => None,
        }
    }

    /// Returns the workloads that have voters, each with its voters.
    pub fn groups(&self) -> impl Iterator<Item = (&WorkloadName, &Exclusive)> {
        self.voter_sets.iter().map(|(name, (voters, _))| (name, voters))
    }

    /// Returns the voter set in which this node currently votes on a workload's stores, if any.
    pub fn votes_on_stores(&self, (me, now): (NodeId, Mono), name: &WorkloadName) -> Option<Change> {
        let (voters, since) = self.shared_store_voters(name)?;
        let votes = self.is_active_voter(me, name, voters)
            && self.memory.is_complete_since(
                &(name.clone(), SHARED_STORES_SLOT),
                now,
                self.state_required_since(name, voters, since),
            );
        votes.then(|| voters.change())
    }

    pub fn voter_status(&self, (me, now): (NodeId, Mono), name: &WorkloadName) -> VoterStatus {
        let Some(voters) = self.voters(name) else { return VoterStatus::default() };
        let slot = (name.clone(), SHARED_STORES_SLOT);
        let since =
            self.shared_store_voters(name).map(|(_, since)| self.state_required_since(name, voters, since));
        VoterStatus {
            term: self.joined_change(name),
            is_current: self.is_active_voter(me, name, voters),
            has_lost_state: since.is_some_and(|since| self.memory.lost_since(&slot, now, since)),
            has_intact_state: since.is_none_or(|since| self.memory.is_complete_since(&slot, now, since)),
            has_copied: self
                .successions
                .get(name)
                .is_some_and(|next| next.has_copied_stores(voters.change())),
        }
    }

    /// Records that this node has copied a workload's stores, for the voter set `change` or, if `None`, ahead
    /// of joining a set.
    pub fn on_stores_copied(&mut self, ctx: &mut Context, name: &WorkloadName, change: Option<Change>) {
        self.on_copied(ctx, &(name.clone(), SHARED_STORES_SLOT));
        if let Some(succession) = self.successions.get_mut(name) {
            succession.mark_stores_copied(change);
        }
    }

    /// Returns the time from which this node's state must be complete for it to vote. A sole voter is exempt,
    /// because it has no other voter to copy from.
    fn state_required_since(&self, name: &WorkloadName, voters: &Exclusive, since: Wall) -> Wall {
        let own_set = match &voters.next {
            Some(next) if next.after == self.joined_change(name) => &voters.voters,
            _ => voters.lenders(),
        };
        if own_set.len() == 1 { Wall(u64::MAX) } else { since }
    }
}
