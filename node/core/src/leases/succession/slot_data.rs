//! Transfer of each slot's data from the previous voters to their successors.

use super::latest_grants;
use crate::common::Quorum;
use crate::context::Context;
use crate::exclusive::Exclusive;
use crate::leases::view::LeasesView;
use crate::leases::{Leases, NO_SESSION};
use crate::vault::message::{Copy, Words};
use crate::voting::Votes;
use orbweave_model::{NodeId, WorkloadName};
use std::collections::BTreeMap;
use std::time::Duration;

/// Delay before a request for slot data is resent to voters that have not responded.
const SLOT_DATA_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum number of slots whose data a new voter requests concurrently. Each slot may hold up to 512 KiB.
const CONCURRENT_SLOT_REQUESTS_MAX: usize = 4;

impl Leases {
    /// Requests the data of `slots` from the previous voters that have not sent it yet.
    pub(super) fn request_slot_data(
        &mut self,
        ctx: &mut Context,
        name: &WorkloadName,
        slots: &[u32],
        voters: &BTreeMap<NodeId, Votes>,
    ) {
        let now = ctx.now.mono;
        let Some(succession) = self.voter_handovers.get_mut(name) else { return };
        if succession.last_request_at.is_some_and(|requested_at| requested_at + SLOT_DATA_RETRY_DELAY > now) {
            return;
        }
        succession.last_request_at = Some(now);
        let mut pending = Vec::new();
        for slot in slots.iter().take(CONCURRENT_SLOT_REQUESTS_MAX) {
            let received = succession.data_senders_by_slot.entry(*slot).or_default();
            pending
                .extend(voters.keys().filter(|voter| !received.contains(voter)).map(|voter| (*voter, *slot)));
        }
        for (voter, slot) in pending {
            ctx.send(voter, self.build_message(&(name.clone(), slot), NO_SESSION, Words::Inherit));
        }
    }

    /// Handles a successor's request for the data of a slot.
    pub(in crate::leases) fn on_slot_data_request(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        key: &(WorkloadName, u32),
    ) {
        let seals =
            self.voter_set_memberships.get(&key.0).map_or(&[][..], |term| &term.sealed_successor_sets);
        if seals.iter().any(|seal| seal.voters.contains(&from)) && self.is_replica_complete(ctx, key) {
            let copy = self.replica_snapshot(key);
            ctx.send(from, self.build_message(key, NO_SESSION, Words::Inherited(copy)));
        }
    }

    /// Handles the data of a slot sent by a previous voter.
    pub(in crate::leases) fn on_slot_data_response(
        &mut self,
        ctx: &mut Context,
        view: &LeasesView<'_>,
        from: NodeId,
        key: &(WorkloadName, u32),
        copy: Copy,
    ) {
        let (name, slot) = key;
        let Some(Exclusive { voters, next: Some(next), .. }) = self.effective_voters_of(name).cloned() else {
            return;
        };
        let was_requested = self
            .voter_handovers
            .get(name)
            .is_some_and(|succession| succession.data_senders_by_slot.contains_key(slot));
        let sealed = self.votes_of_voters_that_stopped_granting(view, name, &voters, &next);
        // No data can have been written under a ballot that was never granted.
        let was_granted =
            copy.version.0 <= latest_grants(&sealed, voters.len()).get(slot).map_or(0, |vote| vote.ballot);
        if was_requested
            && (was_granted || from == ctx.me)
            && sealed.contains_key(&from)
            && self.replace_replica_if_newer(ctx, key, copy)
            && let Some(succession) = self.voter_handovers.get_mut(name)
        {
            succession.data_senders_by_slot.entry(*slot).or_default().insert(from);
            if succession
                .data_senders_by_slot
                .values()
                .all(|received| received.len() >= Quorum(&voters).majority_size())
            {
                // Request the next slots without waiting for the retry delay.
                succession.last_request_at = None;
            }
        }
    }
}
