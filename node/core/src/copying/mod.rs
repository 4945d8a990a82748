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

mod finishing;
mod serving;
mod steps;

use crate::common::Quorum;
use crate::context::Context;
use crate::durability::roster::CopyProgress;
use crate::exclusive::Change;
use crate::io::BatchId;
use crate::object;
use crate::protocol::store_copy::CopySourceVoterState;
use crate::register::{Ballot, Content, RegisterEntry, STORE_BYTES_MAX};
use crate::replica::disk::register_disk_write;
use crate::replica::objects::{self, ObjectCopy};
use crate::replica::outbox::RegisterOutbox;
use crate::replica::plan::{CopyGoal, CopyPlan, StoreCopyOutcome, UnmergedRegisters};
use crate::replica::source::CopySource;
use crate::replica::{RegisterKey, Replica, register_size};
use orbweave_model::plant::DataDefect;
use orbweave_model::uses::STORES_MAX;
use orbweave_model::{Branch, Mono, NodeId, UploadId, Wall, WorkloadName};
use serving::CopySessions;
use std::collections::BTreeMap;

/// Maximum number of copied bytes that may be waiting for the disk before fetching pauses.
const UNPERSISTED_COPIED_BYTES_MAX: u64 = 4 << 20;
/// Maximum size in bytes of the data copied for one workload. No honest voter holds more, even after stores
/// were renamed.
const COPIED_REPLICA_BYTES_MAX: u64 = STORE_BYTES_MAX * 2 * STORES_MAX as u64;
/// Maximum number of sources of one copy, including both previous and new voters.
const COPY_SOURCES_MAX: usize = u16::BITS as usize;
/// Maximum size of the copied registers that a voter keeps apart from its replica. The limit is small in the
/// simulator, whose stores are small.
const UNMERGED_BYTES_MAX: u64 = if cfg!(feature = "plants") { 4 << 10 } else { 8 << 20 };

/// The copies that this node receives and serves.
#[derive(Debug, Default)]
pub(crate) struct StoreCopies {
    incoming_copies_by_workload: BTreeMap<WorkloadName, IncomingStoreCopy>,
    unreported_copy_results: Vec<(WorkloadName, StoreCopyOutcome)>,
    served_copy_sessions: CopySessions,
    /// For each workload, the objects that were lost: no voter had their bytes when this node last copied the
    /// workload's stores.
    lost_uploads: BTreeMap<WorkloadName, Vec<(RegisterKey, UploadId)>>,
}

/// The copies, together with the state that copying changes.
pub(crate) struct Copier<'a> {
    pub copies: &'a mut StoreCopies,
    pub process_started_at: Wall,
    pub replicas: &'a mut BTreeMap<WorkloadName, Replica>,
    pub outbox: &'a mut RegisterOutbox,
    pub repairs: &'a mut dyn RepairQueue,
}

/// Receives the registers that copying cannot bring up to date.
pub(crate) trait RepairQueue {
    fn request(&mut self, register: (WorkloadName, RegisterKey));
    /// Reports that two copies of a register differ under the same ballot.
    fn on_disputed(&mut self, register: (WorkloadName, RegisterKey));
}

/// Returns this node's status as the source of a voter set's data for a receiver, whether it has that data, and the
/// ID of its stores.
type SourceStatus<'a> =
    dyn Fn(&WorkloadName, NodeId, Change) -> Option<(CopySourceVoterState, bool, Option<Wall>)> + 'a;

impl StoreCopies {
    pub fn next_due(&self) -> Option<Mono> {
        self.incoming_copies_by_workload.values().map(|copy| copy.next_step_at).min()
    }

    pub fn progress(&self, workload: &WorkloadName) -> Option<CopyProgress> {
        let copy = self.incoming_copies_by_workload.get(workload);
        copy.filter(|copy| copy.plan.goal != CopyGoal::CatchUp).map(IncomingStoreCopy::progress)
    }

    /// Returns the number of objects that no voter had when this node last copied a workload's stores.
    pub fn lost_object_count(&self, workload: &WorkloadName, replica: &Replica) -> u64 {
        self.lost_uploads.get(workload).map_or(0, |lost| objects::count_remaining_lost_objects(lost, replica))
    }

    pub fn take_results(&mut self) -> Vec<(WorkloadName, StoreCopyOutcome)> {
        std::mem::take(&mut self.unreported_copy_results)
    }

    /// Returns whether this node receives or serves a copy of a workload's stores.
    pub fn is_in_progress(&self, workload: &WorkloadName) -> bool {
        self.served_copy_sessions.is_serving_copy(workload)
            || self.incoming_copies_by_workload.contains_key(workload)
    }

    pub fn mark_key_written(&mut self, workload: &WorkloadName, key: &RegisterKey) {
        self.served_copy_sessions.mark_key_written(workload, key);
    }

    pub fn on_replica_removed(&mut self, workload: &WorkloadName) {
        self.served_copy_sessions.close_workload_sessions(workload);
        self.lost_uploads.remove(workload);
    }

    pub fn close_idle_sessions(&mut self, now: Mono) {
        self.served_copy_sessions.close_idle_sessions(now);
    }
}

#[derive(Debug)]
struct IncomingStoreCopy {
    plan: CopyPlan,
    sources: BTreeMap<NodeId, CopySource>,
    /// Copied registers that are newer than the local ones. They are kept apart from the local replica while
    /// this node still votes, because merging them would break its Paxos promises.
    unmerged_registers: UnmergedRegisters,
    unmerged_register_bytes: u64,
    /// The newer registers that did not fit among those during a catch-up. A Paxos round repairs them instead.
    ballots_left_to_repair: BTreeMap<RegisterKey, Ballot>,
    /// The copied registers that must be written again under [another ballot](finishing).
    keys_to_rewrite: Vec<RegisterKey>,
    /// The time until which that waits for values from the disk.
    awaits_values_until: Mono,
    /// The registers whose contents differ from a source's under the same ballot, each with that ballot.
    disputed_registers: BTreeMap<RegisterKey, Ballot>,
    highest_promised_ballot: Ballot,
    unpersisted_bytes_by_batch: BTreeMap<BatchId, u64>,
    object_copy: ObjectCopy,
    /// Bitmask of the sources whose final state has been copied. `None` until those sources together hold
    /// every acknowledged write.
    completed_source_mask: Option<u16>,
    is_nearly_complete: bool,
    next_step_at: Mono,
}

impl IncomingStoreCopy {
    /// Returns whether this node already has the register `key` with `ballot` or a newer ballot. A newer
    /// ballot from before this copy does not count, because it may come from voters excluded by the
    /// `store recover` command.
    fn has_up_to_date_register(&self, replica: &Replica, key: &RegisterKey, ballot: Ballot) -> bool {
        let own = self.newest_ballot(replica, key);
        own == ballot
            || (own > ballot && (self.plan.keeps_local_replica || replica.is_listed_by_any_source(key)))
    }

    /// Returns the newest ballot that this node has for a register, in either the local replica or the copied
    /// registers that are kept separately.
    fn newest_ballot(&self, replica: &Replica, key: &RegisterKey) -> Ballot {
        let unmerged = self.unmerged_registers.get(key).map(|(ballot, ..)| ballot);
        unmerged
            .into_iter()
            .chain(self.ballots_left_to_repair.get(key))
            .fold(replica.accepted_ballot(key), |a, b| a.max(*b))
    }

    /// Returns whether the sources disagree on a value that this node would take from them. It may have taken the
    /// damaged copy, which would then win wherever the sound one is out of reach. A voter set that is already decided
    /// cannot wait.
    fn must_await_repair(&self, replica: &Replica) -> bool {
        matches!(self.plan.goal, CopyGoal::PrepareForVoterChange | CopyGoal::RestoreLostState)
            && !self.plan.keeps_local_replica
            && self.disputed_registers.iter().any(|(key, ballot)| replica.accepted_ballot(key) == *ballot)
    }

    /// Stores a copied register. Returns its key if that has changed the replica of a voter.
    fn store_copied_entry(
        &mut self,
        ctx: &mut Context,
        replica: &mut Replica,
        source_bit: u16,
        entry: RegisterEntry,
    ) -> Option<RegisterKey> {
        let RegisterEntry { workload, store, key, ballot, content } = entry;
        let key = (store, key);
        let bytes = register_size(&key, &content);
        if !self.has_up_to_date_register(replica, &key, ballot) {
            if replica.key_and_byte_counts().1.saturating_add(replica.memory_bytes())
                >= COPIED_REPLICA_BYTES_MAX
            {
                return None;
            }
            if self.plan.keeps_local_replica {
                return self.keep_apart(ctx, (&workload, replica), key, (ballot, content));
            }
            ctx.queue_write(register_disk_write(&workload, &key, ballot, content.clone()));
            replica.store_copied_register(key.clone(), ballot, content, ctx.next_batch_id());
            *self.unpersisted_bytes_by_batch.entry(ctx.next_batch_id()).or_default() += bytes;
        }
        replica.mark_listed_by_source(&key, source_bit, ballot);
        None
    }

    /// Keeps a register that is newer than this voter's apart from the replica, if there is space. Otherwise it is
    /// left to a repair or, because none can run during a change of voters, merged under a ballot of its own.
    fn keep_apart(
        &mut self,
        ctx: &mut Context,
        (workload, replica): (&WorkloadName, &mut Replica),
        key: RegisterKey,
        (ballot, content): (Ballot, Content),
    ) -> Option<RegisterKey> {
        if let Some((_, old, _)) = self.unmerged_registers.remove(&key) {
            self.unmerged_register_bytes -= register_size(&key, &old);
        }
        let bytes = register_size(&key, &content);
        let is_evictable = content.value.is_some() && object::container_of(&key.0).is_none();
        if self.unmerged_register_bytes < UNMERGED_BYTES_MAX || !is_evictable {
            self.unmerged_register_bytes += bytes;
            self.unmerged_registers.insert(key, (ballot, content, 0));
        } else if self.plan.goal == CopyGoal::CatchUp {
            self.ballots_left_to_repair.insert(key, ballot);
        } else {
            self.store_under_own_ballot(ctx, (workload, replica), &key, (ballot, content));
            return Some(key);
        }
        None
    }

    /// Records that a source node reported `ballot` for a copied register that is not merged yet. Returns
    /// whether the register's value was adopted as a result.
    ///
    /// Once a majority of the sources has reported the ballot, the value is chosen in the Paxos sense. A
    /// voter may then adopt it regardless of its promises, because every later write is based on it.
    fn confirm_unmerged_register_ballot(
        &mut self,
        ctx: &mut Context,
        replica: &mut Replica,
        (key, ballot): (&RegisterKey, Ballot),
        bit: u16,
    ) -> bool {
        let Some((_, _, bits)) =
            self.unmerged_registers.get_mut(key).filter(|(stashed, ..)| *stashed == ballot)
        else {
            return false;
        };
        *bits |= bit;
        let is_chosen = bits.count_ones() as usize >= Quorum(&self.plan.source_voter_set.1).majority_size();
        let Some((ballot, content, _)) = is_chosen.then(|| self.unmerged_registers.remove(key)).flatten()
        else {
            return false;
        };
        let bytes = register_size(key, &content);
        self.unmerged_register_bytes -= bytes;
        let is_newer = ballot > replica.accepted_ballot(key);
        if is_newer {
            Branch::CopyCaughtUp.mark();
            *self.unpersisted_bytes_by_batch.entry(ctx.next_batch_id()).or_default() += bytes;
            replica.store_copied_register(key.clone(), ballot, content, ctx.next_batch_id());
        }
        is_newer
    }

    /// Returns the number and the bitmask of the sources that are fully copied and satisfy `is_counted`.
    fn fully_copied_sources(
        &self,
        is_counted: impl Fn(NodeId, CopySourceVoterState) -> bool,
    ) -> (usize, u16) {
        let counted = self.sources.iter().filter(|(node, source)| {
            source.voter_status_when_fully_copied().is_some_and(|end| is_counted(**node, end))
        });
        counted.fold((0, 0), |(count, bits), (_, source)| (count + 1, bits | source.mask_bit))
    }

    /// Returns whether this node has copied the data of a majority of the source voter set. Those voters may
    /// still accept further writes.
    fn has_copied_from_majority(&self) -> bool {
        let (base, voters) = &self.plan.source_voter_set;
        // A future voter counts as caught up only with a voter set that is still serving.
        let serves = |end: CopySourceVoterState| {
            end.joined_voter_set == *base && end.sealed_for_voter_set.is_none_or(|next| next <= *base)
        };
        let is_counted = |node, end| {
            voters.contains(&node) && (self.plan.goal != CopyGoal::PrepareForVoterChange || serves(end))
        };
        let (count, _) = self.fully_copied_sources(is_counted);
        count + usize::from(self.plan.keeps_local_replica) >= Quorum(voters).majority_size()
    }

    /// Returns the bitmask of fully copied sources that together hold every acknowledged write, or `None` if
    /// too few sources have been copied.
    fn source_mask_if_copy_complete(&self) -> Option<u16> {
        let CopyPlan {
            source_voter_set: (base, voters),
            goal,
            own_replica_counts_toward_majority: counts_itself,
            ..
        } = &self.plan;
        let (count, bits) = match *goal {
            CopyGoal::PrepareForVoterChange => return None,
            CopyGoal::CatchUp => {
                let (count, bits) =
                    self.fully_copied_sources(|node, _| self.plan.sources.contains_key(&node));
                return (count == self.plan.sources.len()).then_some(bits);
            }
            CopyGoal::RestoreLostState => {
                self.fully_copied_sources(|node, end| voters.contains(&node) && end.joined_voter_set == *base)
            }
            CopyGoal::JoinVoterSet(_)
                if DataDefect::SkipsWritesAfterInitialCopy.is_on() && self.is_nearly_complete =>
            {
                return Some(u16::MAX);
            }
            CopyGoal::JoinVoterSet(next) => {
                if let (1.., bits) = self.fully_copied_sources(|_, end| end.joined_voter_set == next) {
                    // If this node lost its state, it may already have voted in the new set.
                    return (!self.plan.has_lost_state).then_some(bits);
                }
                self.fully_copied_sources(|node, end| {
                    voters.contains(&node) && end.sealed_for_voter_set == Some(next)
                })
            }
        };
        (count + usize::from(*counts_itself) >= Quorum(voters).majority_size()).then_some(bits)
    }

    fn unpersisted_bytes(&self) -> u64 {
        self.unpersisted_bytes_by_batch.values().sum()
    }

    fn progress(&self) -> CopyProgress {
        let total = self.sources.values().map(|source| source.total_bytes).max().unwrap_or(0);
        let keys = self.sources.values().map(|source| source.copied_bytes).max().unwrap_or(0);
        let done =
            u128::from(keys.saturating_add(self.object_copy.copied_bytes())) * 100 / u128::from(total.max(1));
        let percent = if self.is_nearly_complete { 100 } else { done.min(99) as u8 };
        CopyProgress {
            source_voter_set: self.plan.source_voter_set.0,
            percent,
            is_nearly_complete: self.is_nearly_complete,
        }
    }
}
