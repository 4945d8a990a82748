//! Derives the current voters from those in the specification.
//!
//! Each change needs the signatures of a majority of the previous set, so no single member can take over a
//! workload's data or leases. A signature stays valid after its signer is revoked, because replacing a
//! machine and then revoking its key is routine.

use super::view::PublishedRecords;
use crate::common::Quorum;
use crate::context::Context;
use crate::durability::roster::{Decision, EARLIER_DECISIONS_MAX, Round};
use crate::exclusive::{Change, Exclusive};
use crate::leases::sealed_successors;
use orbweave_model::{NodeId, Signature, WorkloadName, wire};
use std::collections::BTreeMap;

/// The verified decisions that lead from the specification's voters to the current ones.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The number of the specification's voter set.
    first_set_number: u64,
    /// The decisions, each with the voter set that signed it.
    decisions: Vec<(Vec<NodeId>, Decision)>,
}

/// Encodes the statement that a voter signs when it accepts `next` as the next voters.
pub(super) fn statement(name: &WorkloadName, voters: &Exclusive, round: Round, next: &[NodeId]) -> Vec<u8> {
    wire::encode(&("next voters", name, voters.change(), voters.lenders(), round, next))
}

impl History {
    pub fn len(&self) -> usize {
        self.decisions.len()
    }

    pub fn resolve(
        &mut self,
        ctx: &Context,
        name: &WorkloadName,
        seen: &PublishedRecords,
        mut voters: Exclusive,
    ) -> Exclusive {
        // After two concurrent changes, the specification may name the one that was not sealed.
        if let Some(next) = &mut voters.next
            && let Some(sealed) = sealed_successors(&voters.voters, next.after, &seen.votes)
        {
            *next = sealed;
        }
        self.first_set_number = voters.change().number();
        let known = std::mem::take(&mut self.decisions);
        loop {
            let is_next = |(signers, decision): &&(Vec<NodeId>, Decision)| {
                decision.after == voters.change() && signers == voters.lenders()
            };
            let decision = known.iter().find(is_next).map(|(_, decision)| decision.clone());
            let decision = decision.or_else(|| find_decision(ctx, name, seen, &voters));
            let decided = decision.as_ref().map(|decision| voters.followed_by(decision.voters.clone()));
            let sealed = sealed_successors(voters.lenders(), voters.change(), &seen.votes).map(|next| {
                Exclusive { voters: voters.lenders().to_vec(), lease_ms: voters.lease_ms, next: Some(next) }
            });
            let Some(next) =
                sealed.or(decided.clone()).filter(|next| next.change().number() > voters.change().number())
            else {
                return voters;
            };
            if let Some(decision) = decision.filter(|_| decided.as_ref() == Some(&next)) {
                self.decisions.push((voters.lenders().to_vec(), decision));
            }
            voters = next;
        }
    }

    /// Returns the history to publish: the verified decisions, plus previously published ones that other
    /// nodes may need.
    pub fn merged_with(&self, published: &[Decision]) -> Vec<Decision> {
        let is_needed = |decision: &&Decision| {
            decision.after.number() + EARLIER_DECISIONS_MAX as u64 >= self.first_set_number
        };
        let all =
            self.decisions.iter().map(|(_, decision)| decision).chain(published.iter().filter(is_needed));
        let mut merged = BTreeMap::<Change, &Decision>::new();
        for decision in all {
            merged.entry(decision.after).or_insert(decision);
        }
        merged.into_values().cloned().collect()
    }
}

/// Finds a valid decision on the successors of `voters`, in any roster's history or in their current
/// election.
fn find_decision(
    ctx: &Context,
    name: &WorkloadName,
    seen: &PublishedRecords,
    voters: &Exclusive,
) -> Option<Decision> {
    let after = voters.change();
    let published =
        seen.rosters.values().filter_map(|roster| roster.history.iter().find(|d| d.after == after));
    let mut accepted = BTreeMap::<(Round, &[NodeId]), Vec<(u8, Signature)>>::new();
    for (position, voter) in (0..).zip(voters.lenders()) {
        let election = seen.rosters.get(voter).and_then(|roster| roster.election.as_ref());
        if let Some(vote) = election.filter(|e| e.after == after).and_then(|e| e.accepted.as_ref()) {
            accepted.entry((vote.round, &vote.voters)).or_default().push((position, vote.signature));
        }
    }
    let elected = accepted.into_iter().map(|((round, next), signatures)| Decision {
        after,
        round,
        voters: next.to_vec(),
        signatures,
    });
    published.cloned().chain(elected).find_map(|decision| verify_decision(ctx, name, voters, decision))
}

/// Returns the decision with only a quorum of valid signatures, or `None` if no majority signed it.
fn verify_decision(
    ctx: &Context,
    name: &WorkloadName,
    voters: &Exclusive,
    mut decision: Decision,
) -> Option<Decision> {
    let quorum = Quorum(voters.lenders()).size();
    decision.signatures.sort_by_key(|(position, _)| *position);
    decision.signatures.dedup_by_key(|(position, _)| *position);
    if decision.signatures.len() < quorum {
        return None;
    }
    let statement = statement(name, voters, decision.round, &decision.voters);
    decision.signatures.retain(|(position, signature)| {
        let signer = voters.lenders().get(usize::from(*position));
        signer.is_some_and(|signer| ctx.is_signed_by(*signer, &statement, signature))
    });
    decision.signatures.truncate(quorum);
    (decision.signatures.len() == quorum).then_some(decision)
}
