//! Restores the slot stores of a voter that lost its state, from the other voters. Until then it is no copy.

use super::replica::newest_agreed_copy;
use super::succession::UNKNOWN_HOLDER;
use super::view::LeasesView;
use super::voter::{LeaseGrant, highest_plausible_ballot};
use super::{Leases, SlotKey, SlotStoreSessionId, VoterRole};
use crate::common::Quorum;
use crate::context::Context;
use crate::exclusive::{Change, EXCLUSIVE_REPLICAS_MAX, voter_lease_duration};
use crate::vault::message::{Copy, Words};
use crate::voting::Vote;
use orbweave_model::{Mono, NodeId, Wall, WorkloadName};
use std::collections::BTreeSet;

/// Maximum number of slots of one workload that are restored concurrently. Each may hold up to 512 KiB.
const CONCURRENT_SLOT_RESTORES_MAX: usize = 8;

impl Leases {
    /// Requests the data of the slots that this node has lost. Called once per tick.
    pub fn request_lost_slots(&mut self, ctx: &mut Context, view: &LeasesView<'_>) {
        let Some(session) = self.restore_session_number().map(|number| (0, number)) else { return };
        let is_lost =
            |name: &&WorkloadName| self.exclusive_voters(name).is_some() && self.has_lost_slots(name);
        let lost: Vec<WorkloadName> = self.voter_sets.keys().filter(is_lost).cloned().collect();
        self.restored_copies_by_slot.retain(|(name, _), _| lost.contains(name));
        for name in lost {
            let Some(voters) = self.exclusive_voters(&name).cloned() else { continue };
            // A write that this node acknowledged before the loss may still be on its way to another voter.
            let settled_at =
                self.state_loss_tracker.grants_complete_since() + voter_lease_duration(voters.lease());
            if ctx.now.mono < settled_at || !self.is_active_voter(ctx.me, &name, &voters) {
                continue;
            }
            let slots = self.slots_in_use(view, &name);
            let missing =
                slots.into_iter().map(|slot| (name.clone(), slot)).filter(|key| self.has_lost_slot(key));
            let missing: Vec<SlotKey> = missing.take(CONCURRENT_SLOT_RESTORES_MAX).collect();
            if missing.is_empty() {
                self.on_workload_restored(ctx, &name);
            }
            for key in missing {
                let received = self.restored_copies_by_slot.entry(key.clone()).or_default();
                received.retain(|voter, _| voter.0 == voters.change());
                let mut silent = voters.lenders().to_vec();
                silent.retain(|voter| *voter != ctx.me && !received.contains_key(&(voters.change(), *voter)));
                for voter in silent {
                    ctx.send(voter, self.build_message(&key, session, Words::Inherit));
                }
            }
        }
    }

    /// Returns the slots of exclusive work that may have data: the current ones, and all that a voter has granted.
    pub(super) fn slots_in_use(&self, view: &LeasesView<'_>, name: &WorkloadName) -> BTreeSet<u32> {
        let Some((voters, VoterRole::GrantLeases(replicas))) = self.voter_sets.get(name) else {
            return BTreeSet::new();
        };
        let granted = view.queries.votes_of(name).into_iter().filter(|(voter, _)| voters.names(voter));
        let granted = granted.flat_map(|(_, votes)| votes.votes).map(|vote| vote.slot);
        (0..(*replicas).max(1)).chain(granted).filter(|slot| *slot < EXCLUSIVE_REPLICAS_MAX).collect()
    }

    /// Returns the session number that matches responses to the current loss.
    fn restore_session_number(&self) -> Option<u64> {
        Some(self.loss_detected_at()?.0)
    }

    /// Handles another voter's request for the data of a slot that it has lost.
    pub(super) fn on_restore_request(
        &self,
        ctx: &mut Context,
        from: NodeId,
        key: &SlotKey,
        session: SlotStoreSessionId,
    ) {
        let Some(voters) = self.exclusive_voters(&key.0) else { return };
        if voters.lenders().contains(&from)
            && self.is_active_voter(ctx.me, &key.0, voters)
            && self.is_replica_complete(ctx, key)
        {
            let session = (self.latest_grant(key).map_or(0, |(_, ballot)| ballot), session.1);
            let body = Words::Inherited(self.replica_snapshot(key));
            ctx.send(from, self.build_message_of_voter_set(Some(voters.change()), key, session, body));
        }
    }

    pub(super) fn on_restore_response(
        &mut self,
        ctx: &mut Context,
        from: (Change, NodeId),
        (key, (granted_ballot, session_number)): (&SlotKey, SlotStoreSessionId),
        copy: Copy,
    ) {
        let Some(voters) =
            self.exclusive_voters(&key.0).filter(|voters| voters.change() == from.0 && voters.has(from))
        else {
            return;
        };
        // This many of the others share a voter with every quorum that included this node.
        let voter_count = voters.lenders().len();
        let needed = voter_count - Quorum(voters.lenders()).majority_size() + 1;
        let is_wanted = Some(session_number) == self.restore_session_number()
            && self.has_lost_slot(key)
            && ctx.disk.is_writable();
        let Some(received) = self.restored_copies_by_slot.get_mut(key).filter(|_| is_wanted) else { return };
        received.insert(from, (granted_ballot, copy));
        let Some(newest) = newest_agreed_copy(received.values().map(|(_, copy)| copy))
            .filter(|_| received.len() >= needed)
            .cloned()
        else {
            return;
        };
        let granted = highest_plausible_ballot(received.values().map(|(ballot, _)| *ballot), voter_count);
        self.restored_copies_by_slot.remove(key);
        let has_newer =
            self.slots_inherited_after_loss.remove(key) && self.replica_version(key) > newest.version;
        if has_newer || self.overwrite_replica(ctx, key, newest) {
            self.refuse_forgotten_ballots(ctx, key, granted);
            self.on_replica_copied_after_loss(ctx, key);
        }
    }

    /// Makes this node refuse the ballots up to `granted` and that of its data, because it may have forgotten those
    /// grants. If it has granted such a ballot since the loss, two holders could write under the same version.
    fn refuse_forgotten_ballots(&mut self, ctx: &mut Context, key: &SlotKey, granted: u64) {
        if self.has_lost_slot(key) {
            self.refuse_ballots_up_to(ctx, key, self.replica_version(key).0.max(granted));
        }
    }

    /// Makes this node grant a slot only under ballots above `ballot`, and only once its own grants have expired.
    pub(super) fn refuse_ballots_up_to(&mut self, ctx: &mut Context, key: &SlotKey, ballot: u64) {
        let grant = self.granted_leases.get(key);
        if ballot > 0 && grant.map_or(0, |grant| grant.vote.ballot) <= ballot {
            let expires_at = grant.map_or(Mono(0), |grant| grant.expires_at);
            let lease = self.exclusive_voters(&key.0).map(|voters| voter_lease_duration(voters.lease()));
            let expires_at =
                expires_at.max(self.state_loss_tracker.grants_complete_since() + lease.unwrap_or_default());
            let vote = Vote { slot: key.1, ballot, holder: UNKNOWN_HOLDER };
            self.granted_leases
                .insert(key.clone(), LeaseGrant { vote, granted_at: Mono(0), expires_at, is_durable: true });
            self.publish_votes(ctx, &key.0, Vec::new());
        }
    }

    /// Trusts this node's copy of a workload's data, because an operator restarted its voters at `recovered_at`.
    /// That does not cover a later loss.
    pub fn accept_recovery(&mut self, ctx: &mut Context, name: &WorkloadName, recovered_at: Wall) {
        if self.loss_detected_at().is_some_and(|lost_at| lost_at < recovered_at) && self.has_lost_slots(name)
        {
            for key in self.slots_with_data(name) {
                self.refuse_forgotten_ballots(ctx, &key, 0);
            }
            self.on_workload_restored(ctx, name);
        }
    }

    /// Sets the data that this node's votes are about. A holder of other data gives up its leases and stores. If it
    /// `replaces` data of which this node was a voter, the node also forgets what it has restored after a loss, and its
    /// part in the voter changes.
    pub fn set_data_id(&mut self, ctx: &mut Context, name: &WorkloadName, id: Wall, replaces: bool) {
        let is_changed = self.data_ids.insert(name.clone(), id).is_some_and(|before| before != id);
        if is_changed || replaces {
            ctx.is_node_state_entry_dirty |= self.state_loss_tracker.forget_workload(name, replaces);
            self.held_leases.retain(|(workload, _), _| workload != name);
            let open = self.slot_stores.keys().filter(|(workload, _)| workload == name);
            for key in open.cloned().collect::<Vec<_>>() {
                self.close_store(ctx, &key);
            }
        }
        if !replaces {
            if is_changed && self.voter_set_memberships.contains_key(name) {
                self.publish_votes(ctx, name, Vec::new());
            }
            return;
        }
        self.restored_copies_by_slot.retain(|(workload, _), _| workload != name);
        self.slots_inherited_after_loss.retain(|(workload, _)| workload != name);
        self.voter_handovers.remove(name);
        if self.voter_set_memberships.remove(name).is_some() || self.exclusive_voters(name).is_some() {
            self.publish_votes(ctx, name, Vec::new());
        }
    }
}
