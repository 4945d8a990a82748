//! Proposer state for each register: its queued tasks, its current round, and the cached promise while it is
//! idle.

use super::RegisterId;
use super::commands::Task;
use super::round::{Round, Stage};
use super::view::Voters;
use crate::context::Context;
use crate::exclusive::Change;
use crate::register::{Ballot, Content};
use crate::replica::ballot_at;
use orbweave_model::{Mono, NodeId, WorkloadName};
use rand::Rng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Maximum number of idle registers whose last write this node caches.
const CACHED_REGISTERS_MAX: usize = 16_384;

/// A promise that a quorum made together with the last write. It lets the next write skip the prepare phase.
#[derive(Debug)]
pub(super) struct Promise {
    pub ballot: Ballot,
    pub change: Change,
    pub content: Content,
    pub store_bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct Proposal {
    pub waiting: VecDeque<Task>,
    /// The round in progress. Boxed because most registers have none.
    pub round: Option<Box<Round>>,
    pub promise: Option<Promise>,
    /// The register's key in the LRU list of idle registers.
    idle_seq: u64,
}

/// This node's state for choosing ballots for a workload's stores.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct BallotState {
    /// The time that the next ballot must exceed.
    pub floor: u64,
    /// Whether the voters consider this node's clock to be far ahead.
    pub is_clock_ahead: bool,
    /// Moving average of the duration of a write.
    pub write_time: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Proposals {
    pub by_register: BTreeMap<RegisterId, Proposal>,
    /// The register of each round in progress, by round ID.
    pub rounds: BTreeMap<u64, RegisterId>,
    /// The timeout and ID of each round in progress.
    pub timers: BTreeSet<(Mono, u64)>,
    pub ballots: BTreeMap<WorkloadName, BallotState>,
    /// Voters that delayed a read. Other voters are queried first.
    pub slow_voters: BTreeSet<NodeId>,
    /// Registers without a round, least recently used first.
    idle: BTreeMap<u64, RegisterId>,
    last_idle_seq: u64,
}

impl Proposals {
    pub fn add(&mut self, register: RegisterId, task: Task) {
        self.by_register.entry(register).or_default().waiting.push_back(task);
    }

    pub fn next_due(&self) -> Option<Mono> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Returns the round with the given ID, and its register.
    pub fn round_by_id(&mut self, number: u64) -> Option<(&RegisterId, &mut Round)> {
        let register = self.rounds.get(&number)?;
        let round = self.by_register.get_mut(register)?.round.as_mut()?;
        Some((register, round))
    }

    pub fn is_busy(&self, register: &RegisterId) -> bool {
        self.by_register.get(register).is_some_and(|proposal| proposal.round.is_some())
    }

    /// Returns whether a register's round only removes a tombstone while tasks are waiting for the register.
    pub fn cleanup_blocks_tasks(&self, register: &RegisterId) -> bool {
        self.by_register.get(register).is_some_and(|proposal| {
            !proposal.waiting.is_empty() && proposal.round.as_deref().is_some_and(Round::is_cleanup)
        })
    }

    pub fn round_of(&mut self, register: &RegisterId) -> Option<&mut Round> {
        self.by_register.get_mut(register)?.round.as_deref_mut()
    }

    /// Ensures that the next ballot for a workload's registers is above `time`.
    pub fn raise_ballot_floor(&mut self, workload: &WorkloadName, time: u64) {
        let ballots = self.ballots.entry(workload.clone()).or_default();
        ballots.floor = ballots.floor.max(time);
    }

    /// Moves a register's round to `stage`, and returns its new ID and the voters to contact. Responses to
    /// the previous stage are ignored from then on.
    pub fn enter_stage(
        &mut self,
        ctx: &mut Context,
        register: &RegisterId,
        stage: Stage,
        due: Mono,
    ) -> Option<(u64, Voters)> {
        let round = self.by_register.get_mut(register)?.round.as_mut()?;
        self.rounds.remove(&round.id);
        round.id = ctx.rng.next_u64();
        self.rounds.insert(round.id, register.clone());
        round.enter_stage(stage, due);
        self.timers.insert((due, round.id));
        Some((round.id, round.voters.clone()))
    }

    pub fn next_ballot(&self, ctx: &mut Context, workload: &WorkloadName) -> Ballot {
        let BallotState { floor: above, is_clock_ahead: is_ahead, .. } =
            self.ballots.get(workload).copied().unwrap_or_default();
        let next = above.saturating_add(1);
        let time = if is_ahead { next } else { ballot_at(ctx.wall()).max(next) };
        Ballot(time, ctx.rng.next_u64())
    }

    /// Marks a register as idle, and evicts the least recently used one if the cache is full.
    pub fn mark_idle(&mut self, register: RegisterId) {
        let Some(proposal) = self.by_register.get_mut(&register) else { return };
        self.last_idle_seq += 1;
        self.idle.remove(&std::mem::replace(&mut proposal.idle_seq, self.last_idle_seq));
        self.idle.insert(self.last_idle_seq, register);
        if self.idle.len() <= CACHED_REGISTERS_MAX {
            return;
        }
        let Some((_, oldest)) = self.idle.pop_first() else { return };
        // Tasks may be queued even though no round has started yet.
        let is_unused = |proposal: &Proposal| proposal.round.is_none() && proposal.waiting.is_empty();
        if self.by_register.get(&oldest).is_some_and(is_unused) {
            self.by_register.remove(&oldest);
        }
    }
}
