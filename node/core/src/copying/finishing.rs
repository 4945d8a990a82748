//! Finishes a copy. Registers that no majority of the sources has confirmed are written again under a ballot of their
//! own, a few at a time, because they may be all registers of a store that does not fit in memory.

use super::{Copier, IncomingStoreCopy, UNPERSISTED_COPIED_BYTES_MAX};
use crate::common::Quorum;
use crate::context::Context;
use crate::io::Write;
use crate::protocol::store_copy::CopyMessage;
use crate::protocol::stored_value::CopyRole;
use crate::register::{Ballot, Content};
use crate::replica::disk::{promise_limit_disk_write, register_disk_key, register_disk_write};
use crate::replica::plan::{CopyGoal, StoreCopyOutcome};
use crate::replica::{Register, RegisterKey, Replica, register_size};
use orbweave_model::{Branch, WorkloadName};
use rand::RngExt;
use std::time::Duration;

/// Maximum random offset that makes the ballot of a copied register unique.
const BALLOT_UNIQUENESS_OFFSET_MAX: u64 = 1 << 24;
/// Size of the registers that one read from the disk fetches, which the last one may exceed.
const READ_BYTES_MAX: u64 = 1 << 20;
/// Time after which such a read is repeated.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

impl IncomingStoreCopy {
    pub(super) fn store_under_own_ballot(
        &mut self,
        ctx: &mut Context,
        (workload, replica): (&WorkloadName, &mut Replica),
        key: &RegisterKey,
        (ballot, content): (Ballot, Content),
    ) {
        let tie_breaker = if self.disputed_registers.get(key) == Some(&ballot) {
            // Under a lower ballot, a copy of the damaged value cannot outvote the sound one.
            ballot.1.saturating_sub(1)
        } else {
            Branch::CopyRewroteUnconfirmedValue.mark();
            ballot.1.saturating_add(ctx.rng.random_range(1..=BALLOT_UNIQUENESS_OFFSET_MAX))
        };
        let ballot = Ballot(ballot.0, tie_breaker);
        *self.unpersisted_bytes_by_batch.entry(ctx.next_batch_id()).or_default() +=
            register_size(key, &content);
        ctx.queue_write(register_disk_write(workload, key, ballot, content.clone()));
        replica.store_copied_register(key.clone(), ballot, content, ctx.next_batch_id());
        replica.mark_own_ballot(key);
    }

    /// Returns the keys of the copied registers that still have a source's ballot, although they must not.
    fn find_keys_to_rewrite(&self, replica: &Replica) -> Vec<RegisterKey> {
        let voters = &self.plan.source_voter_set.1;
        let sources = self.sources.iter().filter(|(node, _)| voters.contains(node));
        let mask = sources.fold(0, |mask, (_, source)| mask | source.mask_bit);
        replica.keys_in_need_of_own_ballot((mask, Quorum(voters).majority_size()), |key, ballot| {
            self.disputed_registers.get(key) == Some(&ballot)
        })
    }

    fn read_next_keys_to_rewrite(&mut self, ctx: &mut Context, workload: &WorkloadName, replica: &Replica) {
        let mut bytes = 0;
        let fits = |key: &&RegisterKey| {
            let before = bytes;
            bytes += replica.get_register_if_written(key).map_or(0, |register| register.size_bytes(key));
            before < READ_BYTES_MAX
        };
        let keys = self.keys_to_rewrite.iter().rev().take_while(fits);
        replica.read_from_disk(ctx, (workload, CopyRole::Voter), keys, None);
        self.awaits_values_until = ctx.now.mono + READ_TIMEOUT;
    }
}

impl Copier<'_> {
    /// Continues the copies that waited for values from the disk.
    pub fn resume_copies_after_read(&mut self, ctx: &mut Context) {
        let now = ctx.now.mono;
        for copying in self.copies.incoming_copies_by_workload.values_mut() {
            if copying.awaits_values_until > now {
                (copying.awaits_values_until, copying.next_step_at) = (now, now);
            }
        }
        self.advance_copies(ctx);
    }

    /// Rewrites registers of a node that took all its data from the sources. Returns whether none is left.
    fn rewrite_unconfirmed_registers(&mut self, ctx: &mut Context, workload: &WorkloadName) -> bool {
        let copying = self.copies.incoming_copies_by_workload.get_mut(workload);
        let Some((copying, replica)) = copying.zip(self.replicas.get_mut(workload)) else { return false };
        while !copying.plan.keeps_local_replica {
            if copying.keys_to_rewrite.is_empty() {
                for key in
                    replica.remove_registers_unlisted_by_sources(copying.completed_source_mask.unwrap_or(0))
                {
                    ctx.queue_write(Write::DropEntry { key: register_disk_key(workload, &key) });
                }
                copying.keys_to_rewrite = copying.find_keys_to_rewrite(replica);
            }
            let Some(key) = copying.keys_to_rewrite.last().cloned() else { break };
            if copying.unpersisted_bytes() >= UNPERSISTED_COPIED_BYTES_MAX {
                return false;
            }
            if let Some(register) = replica.get_register_if_written(&key) {
                let Ok(content) = register.content() else {
                    if ctx.now.mono >= copying.awaits_values_until {
                        copying.read_next_keys_to_rewrite(ctx, workload, replica);
                    }
                    return false;
                };
                let copied = (register.accepted_ballot, content.clone());
                copying.store_under_own_ballot(ctx, (workload, replica), &key, copied);
                self.copies.served_copy_sessions.mark_key_written(workload, &key);
            }
            copying.keys_to_rewrite.pop();
        }
        true
    }

    pub(super) fn finish_copy(&mut self, ctx: &mut Context, workload: &WorkloadName) {
        if !self.rewrite_unconfirmed_registers(ctx, workload) {
            return;
        }
        let copying = self.copies.incoming_copies_by_workload.remove(workload);
        let Some((mut copying, replica)) = copying.zip(self.replicas.get_mut(workload)) else { return };
        let lost = std::mem::take(&mut copying.object_copy).into_lost_uploads();
        self.copies.lost_uploads.insert(workload.clone(), lost);
        if copying.plan.goal == CopyGoal::CatchUp {
            return self.finish_catch_up(workload, copying);
        }
        for (key, (ballot, content, _)) in std::mem::take(&mut copying.unmerged_registers) {
            if ballot > replica.accepted_ballot(&key) {
                copying.store_under_own_ballot(ctx, (workload, replica), &key, (ballot, content));
                self.copies.served_copy_sessions.mark_key_written(workload, &key);
            }
        }
        let IncomingStoreCopy { plan, highest_promised_ballot: highest, .. } = copying;
        // Persist the floor, so that ballots that the sources had promised are rejected even after a restart.
        ctx.queue_write(promise_limit_disk_write(
            workload,
            replica.raise_ballot_floor_above(highest, plan.has_lost_state.then(|| ctx.wall_time())),
        ));
        let change =
            if let CopyGoal::JoinVoterSet(next) = plan.goal { next } else { plan.source_voter_set.0 };
        self.copies.unreported_copy_results.push((workload.clone(), StoreCopyOutcome::ReadyToVote(change)));
    }

    fn finish_catch_up(&mut self, workload: &WorkloadName, copying: IncomingStoreCopy) {
        let Some(replica) = self.replicas.get(workload) else { return };
        for (node, source) in &copying.sources {
            self.outbox.send_copy_message(
                (*node, workload.clone(), source.session_id),
                CopyMessage::CloseSession,
                None,
            );
        }
        // No majority listed these. A tombstone matters only if this node still has the value.
        let unmerged = copying.unmerged_registers.into_iter().filter_map(|(key, (ballot, content, _))| {
            let matters = content.value.is_some()
                || replica.get_register_if_written(&key).is_some_and(Register::has_value);
            matters.then_some((key, ballot))
        });
        for (key, ballot) in unmerged.chain(copying.ballots_left_to_repair) {
            if ballot > replica.accepted_ballot(&key) {
                self.repairs.request((workload.clone(), key));
            }
        }
        self.copies.unreported_copy_results.push((workload.clone(), StoreCopyOutcome::CaughtUp));
    }
}
