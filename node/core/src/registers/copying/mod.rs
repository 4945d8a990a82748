//! Copies a workload's stores from its voters while they keep serving.
//!
//! Each [source](CopySource) lists all its keys, and then the keys written since. This node fetches the
//! registers that it lacks, and the [bytes of objects](ObjectCopy). A future voter does so ahead of the
//! switch, so that only the last writes remain when the previous voters seal (stop accepting writes). It may
//! vote once it has the final state of a majority of them, or of one voter that has joined the new set.
//!
//! Copying a register does not count as accepting it. Unless a majority of the previous voters listed its
//! ballot, it gets a ballot that no other node has, so that the next read writes it back before trusting it.

mod serving;
mod steps;

pub(super) use serving::CopySessions;

use super::voting::put_register;
use crate::common::Quorum;
use crate::context::Context;
use crate::durability::extension::SourceState;
use crate::durability::roster::CopyProgress;
use crate::io::BatchId;
use crate::register::{Ballot, RegisterEntry, STORE_BYTES_MAX};
use crate::replica::objects::ObjectCopy;
use crate::replica::plan::{CopyGoal, CopyPlan, Stash};
use crate::replica::source::CopySource;
use crate::replica::{Key, Replica, register_size};
use orbweave_model::plant::HandoverDefect;
use orbweave_model::uses::STORES_MAX;
use orbweave_model::{Mono, NodeId};
use std::collections::{BTreeMap, VecDeque};

/// Maximum number of copied bytes that may be waiting for the disk before fetching pauses.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;
/// Maximum size of a copied replica. No honest voter holds more, even after stores were renamed.
const REPLICA_BYTES_MAX: u64 = STORE_BYTES_MAX * 2 * STORES_MAX as u64;
/// Maximum number of sources of one copy, including both previous and new voters.
const SOURCES_MAX: usize = u16::BITS as usize;
/// Maximum random offset that is added to an unconfirmed ballot to make it unique.
const BALLOT_OFFSET_MAX: u64 = 1 << 24;

#[derive(Debug)]
pub(super) struct CopyState {
    plan: CopyPlan,
    sources: BTreeMap<NodeId, CopySource>,
    /// Newer registers that are set aside while the local replica still votes. Merging them earlier would
    /// break its promises.
    stash: Stash,
    stash_bytes: u64,
    highest_promised: Ballot,
    unsynced: VecDeque<(BatchId, u64)>,
    objects: ObjectCopy,
    /// Bitmask of the sources whose final state has been copied, once there are enough of them.
    completed_sources: Option<u16>,
    is_ready: bool,
    due: Mono,
}

impl CopyState {
    pub fn next_due(&self) -> Mono {
        self.due
    }

    /// Returns whether this node has a register with `ballot` or a newer one. A higher ballot from before
    /// this copy does not count, because it may come from voters that `store recover` has excluded.
    fn has_register(&self, replica: &Replica, key: &Key, ballot: Ballot) -> bool {
        let own = self.newest_ballot(replica, key);
        own == ballot || (own > ballot && (self.plan.keeps_local_replica || replica.is_listed(key)))
    }

    /// Returns the newest local ballot of a register, including the stash.
    fn newest_ballot(&self, replica: &Replica, key: &Key) -> Ballot {
        replica.ballot(key).max(self.stash.get(key).map_or(Ballot::default(), |(ballot, ..)| *ballot))
    }

    fn store_entry(&mut self, ctx: &mut Context, replica: &mut Replica, bit: u16, entry: RegisterEntry) {
        let RegisterEntry { workload, store, key, ballot, content } = entry;
        let key = (store, key);
        let bytes = register_size(&key, &content);
        let has_capacity = replica.memory_bytes().saturating_add(self.stash_bytes) < REPLICA_BYTES_MAX;
        if !self.has_register(replica, &key, ballot) {
            if !has_capacity {
                return;
            }
            if self.plan.keeps_local_replica {
                self.stash_bytes += bytes;
                if let Some((_, old, _)) = self.stash.insert(key.clone(), (ballot, content, 0)) {
                    self.stash_bytes -= register_size(&key, &old);
                }
                return;
            }
            ctx.write(put_register(&workload, &key, ballot, content.clone()));
            replica.adopt(key.clone(), ballot, content, ctx.next_batch());
            self.unsynced.push_back((ctx.next_batch(), bytes));
        }
        replica.mark_listed(&key, bit, ballot);
    }

    /// Records that a source listed a stashed ballot. Once a majority has listed it, the value is chosen, and
    /// a voter may adopt it regardless of its promises, because every later write is based on it. Returns
    /// whether the value was adopted.
    fn confirm(
        &mut self,
        ctx: &mut Context,
        replica: &mut Replica,
        (key, ballot): (&Key, Ballot),
        bit: u16,
    ) -> bool {
        let Some((_, _, bits)) = self.stash.get_mut(key).filter(|(stashed, ..)| *stashed == ballot) else {
            return false;
        };
        *bits |= bit;
        let is_chosen = bits.count_ones() as usize >= Quorum(&self.plan.base.1).size();
        let Some((ballot, content, _)) = is_chosen.then(|| self.stash.remove(key)).flatten() else {
            return false;
        };
        let bytes = register_size(key, &content);
        self.stash_bytes -= bytes;
        let is_newer = ballot > replica.ballot(key);
        if is_newer {
            self.unsynced.push_back((ctx.next_batch(), bytes));
            replica.adopt(key.clone(), ballot, content, ctx.next_batch());
        }
        is_newer
    }

    /// Returns the number and the bitmask of the sources that are fully copied and satisfy `is_counted`.
    fn caught_up_sources(&self, is_counted: impl Fn(NodeId, SourceState) -> bool) -> (usize, u16) {
        let counted = self
            .sources
            .iter()
            .filter(|(node, source)| source.synced_status().is_some_and(|end| is_counted(**node, end)));
        counted.fold((0, 0), |(count, bits), (_, source)| (count + 1, bits | source.bit))
    }

    /// Returns whether a majority of the base voter set has been copied, though not necessarily in its final
    /// state.
    fn has_majority(&self) -> bool {
        let (base, voters) = &self.plan.base;
        // A future voter counts as caught up only with a voter set that is still serving.
        let serves = |end: SourceState| end.term == *base && end.sealed_for.is_none_or(|next| next <= *base);
        let is_counted =
            |node, end| voters.contains(&node) && (self.plan.goal != CopyGoal::Prepare || serves(end));
        let (count, _) = self.caught_up_sources(is_counted);
        count + usize::from(self.plan.keeps_local_replica) >= Quorum(voters).size()
    }

    /// Returns the bitmask of the sources that together hold every acknowledged write, once they have been
    /// copied.
    fn final_sources(&self) -> Option<u16> {
        let CopyPlan { base: (base, voters), goal, counts_itself, .. } = &self.plan;
        let (count, bits) = match *goal {
            CopyGoal::Prepare => return None,
            CopyGoal::CatchUp => {
                let (count, bits) = self.caught_up_sources(|node, _| self.plan.sources.contains_key(&node));
                return (count == self.plan.sources.len()).then_some(bits);
            }
            CopyGoal::Repair => {
                self.caught_up_sources(|node, end| voters.contains(&node) && end.term == *base)
            }
            CopyGoal::Join(_) if HandoverDefect::SkipsDelta.is_on() && self.is_ready => {
                return Some(u16::MAX);
            }
            CopyGoal::Join(next) => {
                if let (1.., bits) = self.caught_up_sources(|_, end| end.term == next) {
                    // If this node lost its state, it may already have voted in the new set.
                    return (!self.plan.has_lost_state).then_some(bits);
                }
                self.caught_up_sources(|node, end| voters.contains(&node) && end.sealed_for == Some(next))
            }
        };
        (count + usize::from(*counts_itself) >= Quorum(voters).size()).then_some(bits)
    }

    fn progress(&self) -> CopyProgress {
        let total = self.sources.values().map(|source| source.total_bytes).max().unwrap_or(0);
        let keys = self.sources.values().map(|source| source.copied_bytes).max().unwrap_or(0);
        let done =
            u128::from(keys.saturating_add(self.objects.copied_bytes())) * 100 / u128::from(total.max(1));
        let percent = if self.is_ready { 100 } else { done.min(99) as u8 };
        CopyProgress { base: self.plan.base.0, percent, is_ready: self.is_ready }
    }
}
