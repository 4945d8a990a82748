//! Derives a workload's current voters from the voters in its specification and the signed changes since
//! then.
//!
//! Each change needs the signatures of a majority of the previous set, so no single member can take over a
//! workload's data or leases. A signature stays valid after its signer is revoked, because replacing a
//! machine and then revoking its key is routine.

use super::view::PublishedVoterRecords;
use crate::common::Quorum;
use crate::context::Context;
use crate::durability::roster::{ElectionBallot, OLD_VOTER_CHANGES_KEPT_MAX, VoterChangeDecision};
use crate::exclusive::{Change, Exclusive};
use crate::leases::successors_sealed_by_majority;
use orbweave_model::{NodeId, Signature, WorkloadName, wire};
use std::collections::BTreeMap;

/// The verified voter changes that lead from the voters in a workload's specification to its current voters.
#[derive(Debug, Default)]
pub(super) struct VoterHistory {
    /// Sequence number of the voter set in the workload's specification, at which the history starts.
    first_voter_set_number: u64,
    /// The decided voter changes, each with the voter set that signed it.
    decisions: Vec<(Vec<NodeId>, VoterChangeDecision)>,
}

/// Encodes the statement that a voter signs when it accepts `next` as the next voters.
pub(super) fn encode_acceptance_statement(
    name: &WorkloadName,
    voters: &Exclusive,
    round: ElectionBallot,
    next: &[NodeId],
) -> Vec<u8> {
    wire::encode(&("next voters", name, voters.change(), voters.lenders(), round, next))
}

impl VoterHistory {
    pub fn len(&self) -> usize {
        self.decisions.len()
    }

    pub fn resolve_current_voters(
        &mut self,
        ctx: &Context,
        name: &WorkloadName,
        seen: &PublishedVoterRecords,
        mut voters: Exclusive,
    ) -> Exclusive {
        // After two concurrent changes, the specification may name the one that was not sealed.
        if let Some(next) = &mut voters.next
            && let Some(sealed) = successors_sealed_by_majority(&voters.voters, next.after, &seen.votes)
        {
            *next = sealed;
        }
        self.first_voter_set_number = voters.change().number();
        let known = std::mem::take(&mut self.decisions);
        loop {
            let is_next = |(signers, decision): &&(Vec<NodeId>, VoterChangeDecision)| {
                decision.replaced_voter_set == voters.change() && signers == voters.lenders()
            };
            let decision = known.iter().find(is_next).map(|(_, decision)| decision.clone());
            let decision = decision.or_else(|| find_decision(ctx, name, seen, &voters));
            let decided = decision.as_ref().map(|decision| voters.followed_by(decision.voters.clone()));
            let sealed =
                successors_sealed_by_majority(voters.lenders(), voters.change(), &seen.votes).map(|next| {
                    Exclusive {
                        voters: voters.lenders().to_vec(),
                        lease_ms: voters.lease_ms,
                        next: Some(next),
                    }
                });
            let Some(next) =
                sealed.or(decided.clone()).filter(|next| next.change().number() > voters.change().number())
            else {
                return voters;
            };
            if let Some(decision) = decision.filter(|_| decided.as_ref() == Some(&next)) {
                debug_assert!(
                    decision.signatures.len() >= Quorum(voters.lenders()).majority_size(),
                    "the voters changed without a quorum"
                );
                self.decisions.push((voters.lenders().to_vec(), decision));
            }
            voters = next;
        }
    }

    /// Returns the voter changes to publish in this node's roster: the verified ones, plus those in
    /// `published` that other nodes may still need.
    pub fn decisions_to_publish(&self, published: &[VoterChangeDecision]) -> Vec<VoterChangeDecision> {
        let is_needed = |decision: &&VoterChangeDecision| {
            decision.replaced_voter_set.number() + OLD_VOTER_CHANGES_KEPT_MAX as u64
                >= self.first_voter_set_number
        };
        let all =
            self.decisions.iter().map(|(_, decision)| decision).chain(published.iter().filter(is_needed));
        let mut merged = BTreeMap::<Change, &VoterChangeDecision>::new();
        for decision in all {
            merged.entry(decision.replaced_voter_set).or_insert(decision);
        }
        merged.into_values().cloned().collect()
    }
}

/// Finds a validly signed decision on the voter set that replaces `voters`. Searches the history in every
/// roster, and the current election among these voters.
fn find_decision(
    ctx: &Context,
    name: &WorkloadName,
    seen: &PublishedVoterRecords,
    voters: &Exclusive,
) -> Option<VoterChangeDecision> {
    let after = voters.change();
    let published = seen
        .rosters
        .values()
        .filter_map(|roster| roster.voter_change_history.iter().find(|d| d.replaced_voter_set == after));
    let mut accepted = BTreeMap::<(ElectionBallot, &[NodeId]), Vec<(u8, Signature)>>::new();
    for (position, voter) in (0..).zip(voters.lenders()) {
        let election = seen.rosters.get(voter).and_then(|roster| roster.election.as_ref());
        if let Some(vote) =
            election.filter(|e| e.replaced_voter_set == after).and_then(|e| e.accepted_proposal.as_ref())
        {
            accepted.entry((vote.ballot, &vote.voters)).or_default().push((position, vote.signature));
        }
    }
    let elected = accepted.into_iter().map(|((round, next), signatures)| VoterChangeDecision {
        replaced_voter_set: after,
        ballot: round,
        voters: next.to_vec(),
        signatures,
    });
    published.cloned().chain(elected).find_map(|decision| verify_decision(ctx, name, voters, decision))
}

/// Verifies the signatures on a decision about the next voters. Returns the decision with its signatures
/// reduced to exactly a quorum, or `None` if fewer than a majority of `voters` signed it.
fn verify_decision(
    ctx: &Context,
    name: &WorkloadName,
    voters: &Exclusive,
    mut decision: VoterChangeDecision,
) -> Option<VoterChangeDecision> {
    let quorum = Quorum(voters.lenders()).majority_size();
    decision.signatures.sort_by_key(|(position, _)| *position);
    decision.signatures.dedup_by_key(|(position, _)| *position);
    if decision.signatures.len() < quorum {
        return None;
    }
    let statement = encode_acceptance_statement(name, voters, decision.ballot, &decision.voters);
    decision.signatures.retain(|(position, signature)| {
        let signer = voters.lenders().get(usize::from(*position));
        signer.is_some_and(|signer| ctx.is_signed_by(*signer, &statement, signature))
    });
    decision.signatures.truncate(quorum);
    (decision.signatures.len() == quorum).then_some(decision)
}
