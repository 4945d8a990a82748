//! Elects the next voters: the current voters agree on their successors by single-decree Paxos, using their
//! roster records as messages. A proposer's own promise serves as its prepare request, and its own acceptance
//! as its accept request: the other voters copy these into their rosters.

use super::history::encode_acceptance_statement;
use super::view::VoterGroup;
use crate::common::Quorum;
use crate::context::Context;
use crate::durability::TARGET_COPY_COUNT;
use crate::durability::roster::{AcceptedProposal, ElectionBallot, VoterElectionState};
use orbweave_model::{Mono, NodeId};
use std::time::Duration;

/// Minimum and maximum of the random timeout after which a proposer in a voter election starts a higher
/// round.
const ELECTION_ROUND_TIMEOUT: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(6));
/// How often that timeout doubles in consecutive rounds. A round takes several disk writes, so on a slow disk
/// no round would end within a fixed timeout.
const ELECTION_TIMEOUT_DOUBLINGS_MAX: u32 = 3;
/// Maximum amount by which another voter's election round number may exceed this node's. Round numbers
/// increase by one, so a larger jump indicates a faulty voter.
const ELECTION_ROUNDS_AHEAD_MAX: u64 = 1 << 20;

/// This node's state as a Paxos proposer in the election of the next voters.
#[derive(Debug, Default)]
pub(super) struct ElectionProposer {
    /// The current round and its deadline.
    current_round: Option<(ElectionBallot, Mono)>,
    /// The number of rounds that this node has started since it began to propose.
    started_round_count: u32,
}

impl ElectionProposer {
    /// Advances the election of the next voters by one step, and returns this node's updated acceptor state
    /// for its roster. If `target` is given, also proposes those nodes as the next voters.
    pub fn advance_election(
        &mut self,
        ctx: &mut Context,
        group: &VoterGroup<'_>,
        own: Option<VoterElectionState>,
        target: Option<&[NodeId]>,
    ) -> Option<VoterElectionState> {
        let (after, voters) = (group.voters.change(), group.voters.lenders());
        // Keep the state for a later voter set, because this node's view of the voters may be outdated.
        let own = own.filter(|own| {
            own.replaced_voter_set.number() > after.number() || own.replaced_voter_set == after
        });
        let position = (0..).zip(voters).find(|(_, voter)| **voter == ctx.me).map(|(position, _)| position);
        let may_vote =
            group.own_status.is_active_voter && group.own_status.has_intact_state && ctx.disk.is_writable();
        let Some(position) =
            position.filter(|_| may_vote && own.as_ref().is_none_or(|e| e.replaced_voter_set == after))
        else {
            *self = Self::default();
            return own;
        };
        let mut own =
            own.unwrap_or(VoterElectionState { replaced_voter_set: after, ..VoterElectionState::default() });
        let before = ballots_of(&own);
        let limit = own.promised_ballot.0.saturating_add(ELECTION_ROUNDS_AHEAD_MAX);
        let elections = voters.iter().filter_map(|voter| group.rosters.get(voter)?.election.as_ref());
        let seen: Vec<&VoterElectionState> =
            elections.filter(|e| e.replaced_voter_set == after && e.promised_ballot.0 <= limit).collect();
        let accepted = |election: &&'_ VoterElectionState| {
            let vote = election.accepted_proposal.clone()?;
            (vote.ballot <= election.promised_ballot && is_acceptable_successor_set(group, &vote.voters))
                .then_some(vote)
        };
        if let Some(newest) = seen.iter().filter_map(accepted).max_by_key(|vote| vote.ballot) {
            accept_proposal(ctx, group, &mut own, newest.ballot, newest.voters);
        }
        own.promised_ballot = seen
            .iter()
            .map(|election| election.promised_ballot)
            .fold(own.promised_ballot, ElectionBallot::max);
        match (target, self.current_round.filter(|(_, until)| ctx.now.mono < *until)) {
            (None, _) => *self = Self::default(),
            (Some(_), None) => {
                own.promised_ballot = ElectionBallot(own.promised_ballot.0.saturating_add(1), position);
                let timeout = ctx.jitter(ELECTION_ROUND_TIMEOUT.0, ELECTION_ROUND_TIMEOUT.1)
                    * (1 << self.started_round_count.min(ELECTION_TIMEOUT_DOUBLINGS_MAX));
                self.started_round_count = self.started_round_count.saturating_add(1);
                self.current_round = Some((own.promised_ballot, ctx.now.mono + timeout));
            }
            (Some(target), Some((round, _))) => {
                let promised: Vec<&VoterElectionState> =
                    seen.into_iter().filter(|e| e.promised_ballot == round).collect();
                if promised.len() >= Quorum(voters).majority_size() {
                    let earlier = promised
                        .iter()
                        .filter_map(|e| e.accepted_proposal.as_ref())
                        .max_by_key(|vote| vote.ballot);
                    let next = earlier.map_or(target, |vote| &vote.voters).to_vec();
                    accept_proposal(ctx, group, &mut own, round, next);
                }
            }
        }
        let (promised, accepted) = ballots_of(&own);
        debug_assert!(promised >= before.0 && accepted >= before.1, "a voter withdrew a promise or a vote");
        debug_assert!(accepted == before.1 || accepted >= Some(before.0), "a voter broke its promise");
        (own.promised_ballot != ElectionBallot::default()).then_some(own)
    }
}

/// Returns the promised ballot and the accepted one.
fn ballots_of(election: &VoterElectionState) -> (ElectionBallot, Option<ElectionBallot>) {
    (election.promised_ballot, election.accepted_proposal.as_ref().map(|vote| vote.ballot))
}

fn accept_proposal(
    ctx: &Context,
    group: &VoterGroup<'_>,
    own: &mut VoterElectionState,
    round: ElectionBallot,
    voters: Vec<NodeId>,
) {
    if round >= own.promised_ballot && own.accepted_proposal.as_ref().is_none_or(|vote| vote.ballot < round) {
        let signature =
            ctx.sign_statement(&encode_acceptance_statement(group.workload, group.voters, round, &voters));
        (own.promised_ballot, own.accepted_proposal) =
            (round, Some(AcceptedProposal { ballot: round, voters, signature }));
    }
}

/// Returns whether `next` may replace the current voters. A voter set at full size may change by only one
/// voter at a time, unless an operator requested the change. This prevents a faulty voter from gaining a
/// majority.
fn is_acceptable_successor_set(group: &VoterGroup<'_>, next: &[NodeId]) -> bool {
    let current = group.voters.lenders();
    let new = next.iter().filter(|node| !current.contains(node)).count();
    current.len() < TARGET_COPY_COUNT
        || (next.len() == current.len() && new == 1)
        || group
            .operator_voter_request
            .as_ref()
            .is_some_and(|order| order.replaced_voter_set == group.voters.change())
}
