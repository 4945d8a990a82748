//! Whether this node votes on a workload's shared stores. `registers` holds their data, and `voters` decides
//! what to copy.

use super::{Duty, Leases};
use crate::context::Context;
use crate::exclusive::{Change, Exclusive};
use orbweave_model::{Mono, NodeId, Wall, WorkloadName};

/// The stores count as this slot in the record of the data that was copied after a loss of memory.
const STORES: u32 = u32::MAX;

/// This node's place among the voters of a workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Tenure {
    /// The voter set that it joined last.
    pub term: Change,
    /// That is the current set, and it has not sealed it.
    pub is_current: bool,
    /// Its disk may lack writes that it acknowledged.
    pub is_lost: bool,
    /// It is sure that its disk lacks none. For a moment after a start it is neither.
    pub remembers: bool,
    /// It has finished the copy for the current set, and is about to join it.
    pub has_copied: bool,
}

impl Leases {
    pub(super) fn keeps(&self, name: &WorkloadName) -> Option<(&Exclusive, Wall)> {
        match self.work.get(name)? {
            (voters, Duty::Keep(since)) => Some((voters, *since)),
            _ => None,
        }
    }

    /// The workloads that have voters.
    pub fn groups(&self) -> impl Iterator<Item = (&WorkloadName, &Exclusive)> {
        self.work.iter().map(|(name, (voters, _))| (name, voters))
    }

    /// The voter set in which this node votes on a workload's stores now, if it does.
    pub fn votes_on_stores(&self, (me, now): (NodeId, Mono), name: &WorkloadName) -> Option<Change> {
        let (voters, since) = self.keeps(name)?;
        let votes = self.lends(me, name, voters)
            && self.memory.has_since(
                &(name.clone(), STORES),
                now,
                self.remembered_since(name, voters, since),
            );
        votes.then(|| voters.change())
    }

    pub fn tenure(&self, (me, now): (NodeId, Mono), name: &WorkloadName) -> Tenure {
        let Some(voters) = self.voters(name) else { return Tenure::default() };
        let slot = (name.clone(), STORES);
        let since = self.keeps(name).map(|(_, since)| self.remembered_since(name, voters, since));
        Tenure {
            term: self.change_of(name),
            is_current: self.lends(me, name, voters),
            is_lost: since.is_some_and(|since| self.memory.lost_since(&slot, now, since)),
            remembers: since.is_none_or(|since| self.memory.has_since(&slot, now, since)),
            has_copied: self.successions.get(name).is_some_and(|next| next.has_stores(voters.change())),
        }
    }

    /// This node has copied a workload's stores: for this voter set, or ahead of joining one.
    pub fn on_stores_copied(&mut self, ctx: &mut Context, name: &WorkloadName, change: Option<Change>) {
        self.on_copied(ctx, &(name.clone(), STORES));
        if let Some(succession) = self.successions.get_mut(name) {
            succession.note_stores(change);
        }
    }

    /// The time since which this node must remember. A sole voter has nobody to copy from: what it has is all
    /// there is.
    fn remembered_since(&self, name: &WorkloadName, voters: &Exclusive, since: Wall) -> Wall {
        let own_set = match &voters.next {
            Some(next) if next.after == self.change_of(name) => &voters.voters,
            _ => voters.lenders(),
        };
        if own_set.len() == 1 { Wall(u64::MAX) } else { since }
    }
}
