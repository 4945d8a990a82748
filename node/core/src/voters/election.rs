//! Single-decree Paxos over rosters, by which the voters agree on their successors. A proposer's own promise
//! serves as its prepare request, and its own acceptance as its accept request: the other voters copy these
//! into their rosters.

use super::history::statement;
use super::view::Group;
use crate::common::Quorum;
use crate::context::Context;
use crate::durability::COPIES;
use crate::durability::roster::{Acceptance, Election, Round};
use orbweave_model::{Mono, NodeId};
use std::time::Duration;

/// Range of the random timeout after which a proposer starts a higher round.
const ROUND_TIMEOUT: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(6));
/// Maximum distance by which another voter's round may be ahead. Rounds increase by one, so a larger jump
/// indicates a faulty voter.
const ROUNDS_AHEAD_MAX: u64 = 1 << 20;

/// This node's state as a Paxos proposer.
#[derive(Debug, Default)]
pub(super) struct Campaign {
    /// The current round and its deadline.
    round: Option<(Round, Mono)>,
}

impl Campaign {
    /// Returns this node's next acceptor state, and proposes `target` if it is given.
    pub fn step(
        &mut self,
        ctx: &mut Context,
        group: &Group<'_>,
        own: Option<Election>,
        target: Option<&[NodeId]>,
    ) -> Option<Election> {
        let (after, voters) = (group.voters.change(), group.voters.lenders());
        // Keep the state for a later voter set, because this node's view of the voters may be outdated.
        let own = own.filter(|own| own.after.number() > after.number() || own.after == after);
        let position = (0..).zip(voters).find(|(_, voter)| **voter == ctx.me).map(|(position, _)| position);
        let may_vote = group.tenure.is_current && group.tenure.has_intact_state && ctx.disk.is_writable();
        let Some(position) = position.filter(|_| may_vote && own.as_ref().is_none_or(|e| e.after == after))
        else {
            self.round = None;
            return own;
        };
        let mut own = own.unwrap_or(Election { after, ..Election::default() });
        let limit = own.promised.0.saturating_add(ROUNDS_AHEAD_MAX);
        let elections = voters.iter().filter_map(|voter| group.rosters.get(voter)?.election.as_ref());
        let seen: Vec<&Election> = elections.filter(|e| e.after == after && e.promised.0 <= limit).collect();
        let accepted = |election: &&'_ Election| {
            let vote = election.accepted.clone()?;
            (vote.round <= election.promised && is_acceptable(group, &vote.voters)).then_some(vote)
        };
        if let Some(newest) = seen.iter().filter_map(accepted).max_by_key(|vote| vote.round) {
            accept(ctx, group, &mut own, newest.round, newest.voters);
        }
        own.promised = seen.iter().map(|election| election.promised).fold(own.promised, Round::max);
        match (target, self.round.filter(|(_, until)| ctx.now.mono < *until)) {
            (None, _) => self.round = None,
            (Some(_), None) => {
                own.promised = Round(own.promised.0.saturating_add(1), position);
                self.round =
                    Some((own.promised, ctx.now.mono + ctx.jitter(ROUND_TIMEOUT.0, ROUND_TIMEOUT.1)));
            }
            (Some(target), Some((round, _))) => {
                let promised: Vec<&Election> = seen.into_iter().filter(|e| e.promised == round).collect();
                if promised.len() >= Quorum(voters).size() {
                    let earlier =
                        promised.iter().filter_map(|e| e.accepted.as_ref()).max_by_key(|vote| vote.round);
                    let next = earlier.map_or(target, |vote| &vote.voters).to_vec();
                    accept(ctx, group, &mut own, round, next);
                }
            }
        }
        (own.promised != Round::default()).then_some(own)
    }
}

fn accept(ctx: &Context, group: &Group<'_>, own: &mut Election, round: Round, voters: Vec<NodeId>) {
    if round >= own.promised && own.accepted.as_ref().is_none_or(|vote| vote.round < round) {
        let signature = ctx.sign_statement(&statement(group.name, group.voters, round, &voters));
        (own.promised, own.accepted) = (round, Some(Acceptance { round, voters, signature }));
    }
}

/// Returns whether `next` may succeed the current voters. Without an operator's order, a full set changes by
/// only one voter at a time, so that a faulty voter cannot gain a majority.
fn is_acceptable(group: &Group<'_>, next: &[NodeId]) -> bool {
    let current = group.voters.lenders();
    let new = next.iter().filter(|node| !current.contains(node)).count();
    current.len() < COPIES
        || (next.len() == current.len() && new == 1)
        || group.order.as_ref().is_some_and(|order| order.after == group.voters.change())
}
