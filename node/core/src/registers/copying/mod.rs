//! Copies a workload's stores from its voters while they serve.
//!
//! Each [source](Source) lists its keys, and then the keys written since. This node fetches the registers that it
//! lacks, and the [bytes of objects](Objects). A future voter does so ahead of the switch, so that only the last
//! writes are left when the previous voters seal. It may vote once it has the final state of a majority of them,
//! or of one voter that has joined the new set.
//!
//! A copied register is not an accepted one. Unless a majority of the previous voters listed its ballot, it gets
//! a ballot that no other node has, so that the next read writes it back before it trusts it.

mod serving;
mod steps;

pub(super) use serving::Sessions;

use super::voting::put;
use crate::common::Quorum;
use crate::context::Context;
use crate::durability::extension::Standing;
use crate::durability::roster::CopyProgress;
use crate::io::BatchId;
use crate::register::{Ballot, RegisterEntry, STORE_BYTES_MAX};
use crate::replica::objects::Objects;
use crate::replica::plan::{CopyPlan, Goal, Stash};
use crate::replica::source::Source;
use crate::replica::{Key, Replica, size};
use orbweave_model::plant::HandoverDefect;
use orbweave_model::uses::STORES_MAX;
use orbweave_model::{Mono, NodeId};
use std::collections::{BTreeMap, VecDeque};

/// Copied bytes that may wait for the disk before more are requested.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;
/// No honest voter holds more, even after stores were renamed.
const REPLICA_BYTES_MAX: u64 = STORE_BYTES_MAX * 2 * STORES_MAX as u64;
/// Sources of one copy: the previous voters and the new ones.
const SOURCES_MAX: usize = u16::BITS as usize;
/// The range of the offset that makes an unconfirmed ballot unique.
const OFFSET_MAX: u64 = 1 << 24;

#[derive(Debug)]
pub(super) struct Copying {
    plan: CopyPlan,
    sources: BTreeMap<NodeId, Source>,
    /// Newer registers, while the local replica still votes: to merge them earlier would break its promises.
    stash: Stash,
    stash_bytes: u64,
    highest: Ballot,
    unsynced: VecDeque<(BatchId, u64)>,
    objects: Objects,
    /// The sources whose final state is here, as bits.
    complete: Option<u16>,
    is_ready: bool,
    due: Mono,
}

impl Copying {
    pub fn due(&self) -> Mono {
        self.due
    }

    /// Whether a register is here under this ballot or a newer one. A higher ballot from before this copy does
    /// not count: it may be from voters that `store recover` has cut off.
    fn has(&self, replica: &Replica, key: &Key, ballot: Ballot) -> bool {
        let own = self.ballot(replica, key);
        own == ballot || (own > ballot && (self.plan.keeps_own || replica.is_listed(key)))
    }

    /// The newest ballot of a register here.
    fn ballot(&self, replica: &Replica, key: &Key) -> Ballot {
        replica.ballot(key).max(self.stash.get(key).map_or(Ballot::default(), |(ballot, ..)| *ballot))
    }

    fn store(&mut self, ctx: &mut Context, replica: &mut Replica, bit: u16, entry: RegisterEntry) {
        let RegisterEntry { workload, store, key, ballot, content } = entry;
        let key = (store, key);
        let bytes = size(&key, &content);
        let has_room = replica.memory().saturating_add(self.stash_bytes) < REPLICA_BYTES_MAX;
        if !self.has(replica, &key, ballot) {
            if !has_room {
                return;
            }
            if self.plan.keeps_own {
                self.stash_bytes += bytes;
                if let Some((_, old, _)) = self.stash.insert(key.clone(), (ballot, content, 0)) {
                    self.stash_bytes -= size(&key, &old);
                }
                return;
            }
            ctx.write(put(&workload, &key, ballot, content.clone()));
            replica.adopt(key.clone(), ballot, content, ctx.next_batch());
            self.unsynced.push_back((ctx.next_batch(), bytes));
        }
        replica.mark(&key, bit, ballot);
    }

    /// Notes that a source listed a stashed ballot. Once a majority has, it is chosen, and a voter may take it
    /// whatever it promised: every later write is based on it.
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
        let bytes = size(key, &content);
        self.stash_bytes -= bytes;
        let is_newer = ballot > replica.ballot(key);
        if is_newer {
            self.unsynced.push_back((ctx.next_batch(), bytes));
            replica.adopt(key.clone(), ballot, content, ctx.next_batch());
        }
        is_newer
    }

    /// The sources that have caught up and meet a condition: their number, and their bits.
    fn caught_up(&self, is_counted: impl Fn(NodeId, Standing) -> bool) -> (usize, u16) {
        let counted = self
            .sources
            .iter()
            .filter(|(node, source)| source.end().is_some_and(|end| is_counted(**node, end)));
        counted.fold((0, 0), |(count, bits), (_, source)| (count + 1, bits | source.bit))
    }

    /// Whether a majority of the base set has been copied, though not in its final state.
    fn has_majority(&self) -> bool {
        let (base, voters) = &self.plan.base;
        // A future voter has caught up only with a set that still serves.
        let serves = |end: Standing| end.term == *base && end.sealed_for.is_none_or(|next| next <= *base);
        let is_counted =
            |node, end| voters.contains(&node) && (self.plan.goal != Goal::Prepare || serves(end));
        let (count, _) = self.caught_up(is_counted);
        count + usize::from(self.plan.keeps_own) >= Quorum(voters).size()
    }

    /// The sources that together hold every acknowledged write, once they are copied.
    fn final_sources(&self) -> Option<u16> {
        let CopyPlan { base: (base, voters), goal, counts_itself, .. } = &self.plan;
        let (count, bits) = match *goal {
            Goal::Prepare => return None,
            Goal::CatchUp => {
                let (count, bits) = self.caught_up(|node, _| self.plan.sources.contains_key(&node));
                return (count == self.plan.sources.len()).then_some(bits);
            }
            Goal::Repair => self.caught_up(|node, end| voters.contains(&node) && end.term == *base),
            Goal::Join(_) if HandoverDefect::SkipsDelta.is_on() && self.is_ready => return Some(u16::MAX),
            Goal::Join(next) => {
                if let (1.., bits) = self.caught_up(|_, end| end.term == next) {
                    // After a loss of memory, this node may have voted in the new set already.
                    return (!self.plan.is_lost).then_some(bits);
                }
                self.caught_up(|node, end| voters.contains(&node) && end.sealed_for == Some(next))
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
