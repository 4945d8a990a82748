//! The voter's side of leases: grants each slot of exclusive work to one node at a time.
//!
//! The holder and ballot of each slot's latest grant are in the voter's vote record, which is persisted
//! before the voter responds. The expiry is kept only in memory. After a restart, the voter therefore grants
//! each slot only to its recorded holder for as long as a renewed lease could last. For the same period it
//! refuses slots with no record on disk, because the record may have been lost. Copies of its earlier votes
//! from peers are ignored, because they may be older than the lost votes.

use super::succession::VoterSetMembership;
use super::view::LeasesView;
use super::{Leases, VoterRole};
use crate::context::{AfterCommitAction, Context};
use crate::exclusive::{Change, Exclusive, LEASE, voter_lease_duration};
use crate::interface::Output;
use crate::message::{Datagram, LeaseAnswer, LeaseRequest, Refusal};
use crate::voting::{Vote, Votes};
use orbweave_model::plant::{self, Plant};
use orbweave_model::{Branch, Mono, NodeId, WorkloadName};
use orbweave_state::record::RecordKind;
use std::time::Duration;

/// Minimum interval between grants of new ballots to one holder. The rate is limited because each new ballot
/// produces a record that all nodes read.
const NEW_BALLOT_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// Maximum amount by which a ballot may plausibly exceed the ballots of the other voters. Honest ballots
/// increase by one at a time, so a larger lead is treated as forged.
const BALLOT_JUMP_MAX: u64 = 1 << 20;

/// Returns the highest ballot that at least one honest voter has reached.
///
/// `ballots` has at most one entry for each of the `voters` voters, of which fewer than half may be
/// malicious.
fn highest_ballot_of_honest_voter(ballots: &[u64], voters: usize) -> u64 {
    let mut ballots = ballots.to_vec();
    ballots.sort_unstable_by(|a, b| b.cmp(a));
    ballots.get(voters.saturating_sub(1) / 2).copied().unwrap_or(0)
}

/// Returns the highest plausible ballot. Ballots increase by one, so a ballot far above the others is treated
/// as forged.
pub(crate) fn highest_plausible_ballot(ballots: impl Iterator<Item = u64>, voters: usize) -> u64 {
    let ballots: Vec<u64> = ballots.collect();
    let trusted = highest_ballot_of_honest_voter(&ballots, voters);
    let honest = ballots.into_iter().filter(|ballot| *ballot <= trusted.saturating_add(BALLOT_JUMP_MAX));
    honest.max().unwrap_or(0)
}

/// A lease on a slot that this node granted as a voter.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaseGrant {
    pub vote: Vote,
    /// When the slot was first granted under this ballot.
    pub granted_at: Mono,
    pub expires_at: Mono,
    /// Whether the vote has been persisted. The holder gets its response only afterwards.
    pub is_durable: bool,
}

impl Leases {
    /// Handles a request to acquire or renew a lease. Does not check whether the requester runs the slot.
    pub fn on_lease_request(
        &mut self,
        ctx: &mut Context,
        view: &LeasesView<'_>,
        from: NodeId,
        request: LeaseRequest,
    ) {
        let now = ctx.now.mono;
        let Some((exclusive, VoterRole::GrantLeases(replicas))) = self.voter_sets.get(&request.workload)
        else {
            return;
        };
        if !self.is_active_voter(ctx.me, &request.workload, exclusive)
            || request.slot >= *replicas
            || view.is_leaving
        {
            return;
        }
        let grant_duration = voter_lease_duration(exclusive.lease());
        let key = (request.workload.clone(), request.slot);
        let grant = self.granted_leases.get(&key).copied();
        let highest = grant.map_or(0, |grant| grant.vote.ballot);
        let mut until = now + grant_duration;
        match grant {
            Some(grant) if grant.vote.holder == from => {
                until = until.max(grant.expires_at);
                if request.ballot <= highest {
                    if grant.is_durable {
                        self.record_grant(now, key, LeaseGrant { expires_at: until, ..grant });
                        self.send_lease_response(ctx, from, &request, None);
                    }
                    return;
                }
                if now < grant.granted_at + NEW_BALLOT_INTERVAL_MIN {
                    return;
                }
            }
            _ => {
                let recovery_delay =
                    if plant::on(Plant::VoterForgets) { Duration::ZERO } else { grant_duration };
                let free_at = grant
                    .map_or(self.state_loss_tracker.grants_complete_since() + recovery_delay, |grant| {
                        grant.expires_at
                    });
                if free_at > now || request.ballot <= highest {
                    let wait_ms = free_at.since(now).as_millis() as u64;
                    return self.send_lease_response(ctx, from, &request, Some(Refusal { highest, wait_ms }));
                }
            }
        }
        // Reject ballots that other nodes would treat as forged. A requester uses the highest plausible
        // ballot plus one, and a single voter may have been tricked into granting that highest ballot.
        let trusted = self.highest_honest_ballot_for_slot(view, &key).saturating_add(BALLOT_JUMP_MAX / 2);
        if request.ballot > trusted.max(self.highest_recorded_ballot(view, &key).saturating_add(1)) {
            Branch::LeaseForgedBallotRefused.mark();
            return self.send_lease_response(ctx, from, &request, Some(Refusal { highest, wait_ms: 0 }));
        }
        if !ctx.disk.is_writable() {
            // The vote could not be persisted. The other voters grant the lease in the meantime.
            return;
        }
        let vote = Vote { slot: request.slot, ballot: request.ballot, holder: from };
        self.record_grant(
            now,
            key,
            LeaseGrant { vote, granted_at: now, expires_at: until, is_durable: false },
        );
        let name = request.workload.clone();
        self.publish_votes(ctx, &name, vec![AfterCommitAction::SendLeaseGrant { requester: from, request }]);
    }

    fn record_grant(&mut self, now: Mono, key: (WorkloadName, u32), new: LeaseGrant) {
        let Some(old) = self.granted_leases.insert(key, new) else { return };
        debug_assert!(new.vote == old.vote || new.vote.ballot > old.vote.ballot, "a ballot was reused");
        debug_assert!(new.vote.holder == old.vote.holder || old.expires_at <= now, "two leases overlap");
        debug_assert!(new.expires_at >= old.expires_at, "a lease was shortened");
    }

    /// Returns the holder and ballot of a slot's latest grant.
    pub(super) fn latest_grant(&self, key: &(WorkloadName, u32)) -> Option<(NodeId, u64)> {
        self.granted_leases.get(key).map(|grant| (grant.vote.holder, grant.vote.ballot))
    }

    pub fn publish_votes(&mut self, ctx: &mut Context, name: &WorkloadName, after: Vec<AfterCommitAction>) {
        let VoterSetMembership { joined_voter_set: change, sealed_successor_sets: seals, sealed_at } =
            self.voter_set_memberships.get(name).cloned().unwrap_or_default();
        let votes = Votes {
            votes: self.votes_for_workload(name),
            change: (change > Change::default()).then_some(change),
            seals: (!seals.is_empty()).then_some(seals),
        };
        let body = votes.encode_with(crate::voting::VoteExtensions {
            data_id: self.data_ids.get(name).copied(),
            sealed_at,
        });
        ctx.publish_record(RecordKind::VOTE, name.as_str(), body, after);
    }

    fn votes_for_workload(&self, name: &WorkloadName) -> Vec<Vote> {
        let grant = self.granted_leases.range((name.clone(), 0)..=(name.clone(), u32::MAX));
        grant.map(|(_, grant)| grant.vote).collect()
    }

    /// Marks a vote as durable and sends the grant to the holder.
    pub fn on_grant_persisted(&mut self, ctx: &mut Context, to: NodeId, request: &LeaseRequest) {
        let key = (request.workload.clone(), request.slot);
        let same = |grant: &&mut LeaseGrant| (grant.vote.holder, grant.vote.ballot) == (to, request.ballot);
        if let Some(grant) = self.granted_leases.get_mut(&key).filter(same) {
            grant.is_durable = true;
            self.send_lease_response(ctx, to, request, None);
        }
    }

    fn send_lease_response(
        &mut self,
        ctx: &mut Context,
        to: NodeId,
        request: &LeaseRequest,
        refused: Option<Refusal>,
    ) {
        let LeaseRequest { workload, slot, round, .. } = request.clone();
        let ballot = self.granted_leases.get(&(workload.clone(), slot)).map(|grant| grant.vote.ballot);
        debug_assert!(
            refused.is_some()
                || self
                    .granted_leases
                    .get(&(workload.clone(), slot))
                    .is_some_and(|grant| grant.is_durable && grant.vote.holder == to),
            "a lease was granted before its vote was durable"
        );
        let ballot = ballot.filter(|_| refused.is_none());
        let change = Some(self.joined_voter_set(&workload)).filter(|change| *change > Change::default());
        let response = LeaseAnswer { workload, slot, round, refused, ballot, change };
        if to == ctx.me {
            self.on_lease_response(ctx, to, response);
        } else {
            ctx.emit(Output::Datagram { to, bytes: Datagram::LeaseAnswer(response).encode() });
        }
    }

    /// Restores the grants of an earlier incarnation from this node's vote record.
    pub fn restore_votes(&mut self, ctx: &Context, name: &WorkloadName, votes: &Votes) {
        let until = ctx.now.mono
            + voter_lease_duration(self.exclusive_voters(name).map_or(LEASE.1, Exclusive::lease));
        if *votes != Votes::default() {
            self.voter_set_memberships.insert(name.clone(), VoterSetMembership::from_votes(votes));
        }
        for vote in &votes.votes {
            let grant = LeaseGrant { vote: *vote, granted_at: Mono(0), expires_at: until, is_durable: true };
            self.granted_leases.insert((name.clone(), vote.slot), grant);
        }
    }

    /// Returns the ballots of a slot in its voters' records, and the number of voters.
    fn recorded_ballots(&self, view: &LeasesView<'_>, key: &(WorkloadName, u32)) -> (Vec<u64>, usize) {
        let Some(exclusive) = self.exclusive_voters(&key.0) else { return (Vec::new(), 0) };
        let votes = view
            .queries
            .votes_of(&key.0)
            .into_iter()
            .filter_map(|(voter, votes)| Some((voter, votes.for_slot(key.1)?)));
        let own = votes.filter(|(voter, _)| exclusive.names(voter)).map(|(_, vote)| vote.ballot);
        (own.collect(), exclusive.lenders().len())
    }

    /// Returns the highest plausible ballot of a slot in its voters' records.
    pub(super) fn highest_recorded_ballot(&self, view: &LeasesView<'_>, key: &(WorkloadName, u32)) -> u64 {
        let (ballots, voters) = self.recorded_ballots(view, key);
        highest_plausible_ballot(ballots.into_iter(), voters)
    }

    fn highest_honest_ballot_for_slot(&self, view: &LeasesView<'_>, key: &(WorkloadName, u32)) -> u64 {
        let (ballots, voters) = self.recorded_ballots(view, key);
        highest_ballot_of_honest_voter(&ballots, voters)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ballot_from_a_single_voter_counts_unless_it_is_implausibly_high() {
        let far = 1 << 40;
        for (ballots, voters, highest) in [
            (vec![7, 1, 0], 3, 7),
            (vec![7], 3, 7),
            (vec![far, 3, 4], 3, 4),
            (vec![far], 3, 0),
            (vec![far, far], 3, far),
            (vec![far, far, 5], 5, 5),
            (vec![far], 1, far),
        ] {
            assert_eq!(highest_plausible_ballot(ballots.iter().copied(), voters), highest, "{ballots:?}");
        }
    }
}
