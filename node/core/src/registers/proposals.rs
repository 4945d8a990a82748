//! Paxos proposer state for each register: its queued tasks, its current round and, while the register is
//! idle, the cached promise from its last write.

use super::RegisterId;
use super::commands::RegisterTask;
use super::round::{PaxosRound, RoundStage};
use super::view::VoterSet;
use crate::context::Context;
use crate::exclusive::Change;
use crate::register::{Ballot, Content};
use crate::replica::ballot_time_at;
use orbweave_model::{Mono, NodeId, WorkloadName};
use rand::Rng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Maximum number of idle registers for which this node caches its last write.
const CACHED_REGISTERS_MAX: usize = 16_384;
/// Maximum number of those that have a large value.
const LARGE_PROMISES_MAX: usize = 64;
/// Maximum time, in microseconds, by which a ballot may be ahead of this node's clock and its ballot floor
/// if only one voter reports it. A ballot further ahead is ignored.
const UNCONFIRMED_BALLOT_AHEAD_MAX_US: u64 = 40_000_000;

/// A Paxos promise for a future ballot, which a quorum gave when it accepted this node's last write. It lets
/// the next write skip the prepare phase.
#[derive(Debug)]
pub(super) struct CachedPromise {
    pub ballot: Ballot,
    pub voter_set_id: Change,
    pub content: Content,
    pub store_size_bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct RegisterProposer {
    pub waiting_tasks: VecDeque<RegisterTask>,
    /// The round in progress. Boxed because most registers have none.
    pub round: Option<Box<PaxosRound>>,
    pub cached_promise: Option<CachedPromise>,
    /// Sequence number under which the register is listed in the LRU list of idle registers.
    lru_sequence_number: u64,
}

/// This node's state for choosing ballots for a workload's stores.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct BallotState {
    /// Lower limit for ballots, as a time in microseconds. The time of the next ballot must exceed it.
    pub ballot_floor_us: u64,
    /// Whether the voters consider this node's clock to be far ahead.
    pub is_local_clock_ahead: bool,
    /// Moving average of the duration of a write.
    pub average_write_time: Duration,
}

#[derive(Debug, Default)]
pub(super) struct ProposerState {
    pub proposer_by_register: BTreeMap<RegisterId, RegisterProposer>,
    /// The register of each round in progress, by round ID.
    pub register_by_round_id: BTreeMap<u64, RegisterId>,
    /// The timeout and ID of each round in progress.
    pub round_timeouts: BTreeSet<(Mono, u64)>,
    pub ballot_state_by_workload: BTreeMap<WorkloadName, BallotState>,
    /// Voters that were slow to respond to a read. Later reads query other voters first.
    pub slow_voters: BTreeSet<NodeId>,
    /// Registers without a round, least recently used first.
    idle_registers: BTreeMap<u64, RegisterId>,
    last_lru_sequence_number: u64,
    /// Registers whose cached promise may have a large value, least recently written first.
    large_promises: VecDeque<RegisterId>,
}

impl ProposerState {
    pub fn enqueue_task(&mut self, register: RegisterId, task: RegisterTask) {
        self.proposer_by_register.entry(register).or_default().waiting_tasks.push_back(task);
    }

    pub fn next_due(&self) -> Option<Mono> {
        self.round_timeouts.first().map(|(at, _)| *at)
    }

    /// Returns the round with the given ID, and its register.
    pub fn round_by_id(&mut self, number: u64) -> Option<(&RegisterId, &mut PaxosRound)> {
        let register = self.register_by_round_id.get(&number)?;
        let round = self.proposer_by_register.get_mut(register)?.round.as_mut()?;
        Some((register, round))
    }

    pub fn has_round_in_progress(&self, register: &RegisterId) -> bool {
        self.proposer_by_register.get(register).is_some_and(|proposal| proposal.round.is_some())
    }

    /// Returns whether a register's tasks are waiting behind a round that only removes a tombstone or repairs.
    pub fn are_tasks_blocked_by_tombstone_removal(&self, register: &RegisterId) -> bool {
        self.proposer_by_register.get(register).is_some_and(|proposal| {
            !proposal.waiting_tasks.is_empty()
                && proposal.round.as_deref().is_some_and(PaxosRound::is_maintenance)
        })
    }

    pub fn current_round_mut(&mut self, register: &RegisterId) -> Option<&mut PaxosRound> {
        self.proposer_by_register.get_mut(register)?.round.as_deref_mut()
    }

    /// Ensures that the next ballot for a workload's registers is above `time`.
    pub fn raise_ballot_floor(&mut self, workload: &WorkloadName, time: u64) {
        let ballots = self.ballot_state_by_workload.entry(workload.clone()).or_default();
        ballots.ballot_floor_us = ballots.ballot_floor_us.max(time);
    }

    /// Returns the highest ballot time that is believed if only a minority of the voters reports it.
    pub fn max_credible_ballot_us(&self, ctx: &Context, workload: &WorkloadName) -> u64 {
        let floor = self.ballot_state_by_workload.get(workload).map_or(0, |ballots| ballots.ballot_floor_us);
        ballot_time_at(ctx.wall_time()).max(floor).saturating_add(UNCONFIRMED_BALLOT_AHEAD_MAX_US)
    }

    pub fn is_ballot_floor_far_ahead(&self, ctx: &Context, workload: &WorkloadName) -> bool {
        let limit = ballot_time_at(ctx.wall_time()).saturating_add(UNCONFIRMED_BALLOT_AHEAD_MAX_US);
        self.ballot_state_by_workload.get(workload).is_some_and(|ballots| ballots.ballot_floor_us > limit)
    }

    /// Moves a register's round to `stage`, and returns the round's new ID and the voters to contact.
    /// Responses to the previous stage are ignored from then on.
    pub fn enter_stage(
        &mut self,
        ctx: &mut Context,
        register: &RegisterId,
        stage: RoundStage,
        due: Mono,
    ) -> Option<(u64, VoterSet)> {
        let round = self.proposer_by_register.get_mut(register)?.round.as_mut()?;
        self.register_by_round_id.remove(&round.id);
        round.id = ctx.rng.next_u64();
        self.register_by_round_id.insert(round.id, register.clone());
        round.enter_stage(stage, ctx.now.mono, due);
        self.round_timeouts.insert((due, round.id));
        Some((round.id, round.voters.clone()))
    }

    pub fn next_ballot(&self, ctx: &mut Context, workload: &WorkloadName) -> Ballot {
        let BallotState { ballot_floor_us: above, is_local_clock_ahead: is_ahead, .. } =
            self.ballot_state_by_workload.get(workload).copied().unwrap_or_default();
        let next = above.saturating_add(1);
        let time = if is_ahead { next } else { ballot_time_at(ctx.wall_time()).max(next) };
        Ballot(time, ctx.rng.next_u64())
    }

    /// Counts a cached promise with a large value, and drops the oldest if there are too many.
    pub fn note_large_promise(&mut self, register: &RegisterId) {
        self.large_promises.retain(|other| other != register);
        self.large_promises.push_back(register.clone());
        if self.large_promises.len() > LARGE_PROMISES_MAX
            && let Some(oldest) = self.large_promises.pop_front()
            && let Some(proposal) = self.proposer_by_register.get_mut(&oldest)
        {
            proposal.cached_promise = None;
        }
    }

    /// Drops a promise after a read has shown another node's write, so that no large value is sent in vain.
    pub fn drop_outdated_large_promise(&mut self, register: &RegisterId, write_count: u64) {
        if let Some(proposal) = self.proposer_by_register.get_mut(register) {
            proposal.cached_promise.take_if(|promise| {
                promise.content.writes != write_count && self.large_promises.contains(register)
            });
        }
    }

    /// Marks a register as idle, and evicts the least recently used one if the cache is full.
    pub fn mark_register_idle(&mut self, register: RegisterId) {
        let Some(proposal) = self.proposer_by_register.get_mut(&register) else { return };
        self.last_lru_sequence_number += 1;
        self.idle_registers
            .remove(&std::mem::replace(&mut proposal.lru_sequence_number, self.last_lru_sequence_number));
        self.idle_registers.insert(self.last_lru_sequence_number, register);
        if self.idle_registers.len() <= CACHED_REGISTERS_MAX {
            return;
        }
        let Some((_, oldest)) = self.idle_registers.pop_first() else { return };
        // Tasks may be queued even though no round has started yet.
        let is_unused =
            |proposal: &RegisterProposer| proposal.round.is_none() && proposal.waiting_tasks.is_empty();
        if self.proposer_by_register.get(&oldest).is_some_and(is_unused) {
            self.proposer_by_register.remove(&oldest);
        }
    }
}
