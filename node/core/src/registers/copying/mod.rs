//! Copies a workload's stores from its voters while they keep serving.
//!
//! Each [source](CopySource) lists all its keys, and then the keys written since the listing began. This node
//! fetches the registers that it lacks, and the [bytes of objects](ObjectCopy). A future voter copies before
//! the voter set changes, so that only the last writes remain to be copied when the previous voters seal
//! (stop accepting writes). It may vote once it has the final state of a majority of the previous voters, or
//! of one voter that has joined the new set.
//!
//! Copying a register does not count as accepting it in Paxos. Unless a majority of the previous voters
//! listed the register's ballot, the copy is stored under a ballot that no other node has, so that the next
//! read writes the value back to a quorum before trusting it.

mod serving;
mod steps;

pub(super) use serving::CopySessions;

use super::voting::register_disk_write;
use crate::common::Quorum;
use crate::context::Context;
use crate::durability::extension::SourceState;
use crate::durability::roster::CopyProgress;
use crate::io::BatchId;
use crate::register::{Ballot, RegisterEntry, STORE_BYTES_MAX};
use crate::replica::objects::ObjectCopy;
use crate::replica::plan::{CopyGoal, CopyPlan, RegisterStash};
use crate::replica::source::CopySource;
use crate::replica::{Key, Replica, register_size};
use orbweave_model::plant::HandoverDefect;
use orbweave_model::uses::STORES_MAX;
use orbweave_model::{Mono, NodeId};
use std::collections::{BTreeMap, VecDeque};

/// Maximum number of copied bytes that may be waiting for the disk before fetching pauses.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;
/// Maximum size in bytes of the data copied for one workload. No honest voter holds more, even after stores
/// were renamed.
const COPIED_REPLICA_BYTES_MAX: u64 = STORE_BYTES_MAX * 2 * STORES_MAX as u64;
/// Maximum number of sources of one copy, including both previous and new voters.
const COPY_SOURCES_MAX: usize = u16::BITS as usize;
/// Maximum random offset that is added to the ballot of a copied register to make the ballot unique. Applies
/// to registers whose ballot no majority of the sources confirmed.
const UNCONFIRMED_BALLOT_OFFSET_MAX: u64 = 1 << 24;

#[derive(Debug)]
pub(super) struct CopyState {
    plan: CopyPlan,
    sources: BTreeMap<NodeId, CopySource>,
    /// Copied registers that are newer than the local ones, and are kept separately while this node still
    /// votes. Merging them into the local replica earlier would break the Paxos promises that this node has
    /// made.
    stash: RegisterStash,
    stash_bytes: u64,
    highest_promised_ballot: Ballot,
    unsynced_bytes_by_batch: VecDeque<(BatchId, u64)>,
    objects: ObjectCopy,
    /// Bitmask of the sources whose final state has been copied. `None` until those sources together hold
    /// every acknowledged write.
    completed_source_mask: Option<u16>,
    is_ready: bool,
    next_step_at: Mono,
}

impl CopyState {
    pub fn next_due(&self) -> Mono {
        self.next_step_at
    }

    /// Returns whether this node already has the register `key` with `ballot` or a newer ballot. A newer
    /// ballot that was stored before this copy began does not count, because it may come from voters that
    /// `store recover` has excluded.
    fn has_register(&self, replica: &Replica, key: &Key, ballot: Ballot) -> bool {
        let own = self.newest_ballot(replica, key);
        own == ballot || (own > ballot && (self.plan.keeps_local_replica || replica.is_listed(key)))
    }

    /// Returns the newest ballot that this node has for a register, in either the local replica or the copied
    /// registers that are kept separately.
    fn newest_ballot(&self, replica: &Replica, key: &Key) -> Ballot {
        replica.ballot(key).max(self.stash.get(key).map_or(Ballot::default(), |(ballot, ..)| *ballot))
    }

    fn store_entry(&mut self, ctx: &mut Context, replica: &mut Replica, bit: u16, entry: RegisterEntry) {
        let RegisterEntry { workload, store, key, ballot, content } = entry;
        let key = (store, key);
        let bytes = register_size(&key, &content);
        let has_capacity = replica.memory_bytes().saturating_add(self.stash_bytes) < COPIED_REPLICA_BYTES_MAX;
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
            ctx.queue_write(register_disk_write(&workload, &key, ballot, content.clone()));
            replica.store_copied_register(key.clone(), ballot, content, ctx.next_batch_id());
            self.unsynced_bytes_by_batch.push_back((ctx.next_batch_id(), bytes));
        }
        replica.mark_listed(&key, bit, ballot);
    }

    /// Records that a source listed the ballot of a register in the stash. Once a majority of sources has
    /// listed that ballot, the value is chosen in the Paxos sense, and a voter may adopt it regardless of its
    /// promises, because every later write is based on it. Returns whether the value was adopted.
    fn confirm_stashed_ballot(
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
        let is_chosen = bits.count_ones() as usize >= Quorum(&self.plan.base_voter_set.1).size();
        let Some((ballot, content, _)) = is_chosen.then(|| self.stash.remove(key)).flatten() else {
            return false;
        };
        let bytes = register_size(key, &content);
        self.stash_bytes -= bytes;
        let is_newer = ballot > replica.ballot(key);
        if is_newer {
            self.unsynced_bytes_by_batch.push_back((ctx.next_batch_id(), bytes));
            replica.store_copied_register(key.clone(), ballot, content, ctx.next_batch_id());
        }
        is_newer
    }

    /// Returns the number and the bitmask of the sources that are fully copied and satisfy `is_counted`.
    fn caught_up_sources(&self, is_counted: impl Fn(NodeId, SourceState) -> bool) -> (usize, u16) {
        let counted = self
            .sources
            .iter()
            .filter(|(node, source)| source.synced_status().is_some_and(|end| is_counted(**node, end)));
        counted.fold((0, 0), |(count, bits), (_, source)| (count + 1, bits | source.mask_bit))
    }

    /// Returns whether a majority of the voter set being copied from has been copied, though not necessarily
    /// in its final state.
    fn has_copied_majority(&self) -> bool {
        let (base, voters) = &self.plan.base_voter_set;
        // A future voter counts as caught up only with a voter set that is still serving.
        let serves = |end: SourceState| {
            end.joined_voter_set == *base && end.sealed_for.is_none_or(|next| next <= *base)
        };
        let is_counted =
            |node, end| voters.contains(&node) && (self.plan.goal != CopyGoal::Prepare || serves(end));
        let (count, _) = self.caught_up_sources(is_counted);
        count + usize::from(self.plan.keeps_local_replica) >= Quorum(voters).size()
    }

    /// Returns the bitmask of fully copied sources that together hold every acknowledged write, or `None` if
    /// too few sources have been copied.
    fn final_source_mask(&self) -> Option<u16> {
        let CopyPlan { base_voter_set: (base, voters), goal, counts_own_replica: counts_itself, .. } =
            &self.plan;
        let (count, bits) = match *goal {
            CopyGoal::Prepare => return None,
            CopyGoal::CatchUp => {
                let (count, bits) = self.caught_up_sources(|node, _| self.plan.sources.contains_key(&node));
                return (count == self.plan.sources.len()).then_some(bits);
            }
            CopyGoal::Repair => {
                self.caught_up_sources(|node, end| voters.contains(&node) && end.joined_voter_set == *base)
            }
            CopyGoal::Join(_) if HandoverDefect::SkipsDelta.is_on() && self.is_ready => {
                return Some(u16::MAX);
            }
            CopyGoal::Join(next) => {
                if let (1.., bits) = self.caught_up_sources(|_, end| end.joined_voter_set == next) {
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
        CopyProgress {
            source_voter_set: self.plan.base_voter_set.0,
            percent,
            is_nearly_complete: self.is_ready,
        }
    }
}
