//! What this node has to do with each register, and what it remembers of those without a round.

use super::Register;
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

/// Registers of which this node remembers what it wrote last.
const REMEMBERED_MAX: usize = 16_384;

/// What most voters promised together with the last write: the next one need not be prepared.
#[derive(Debug)]
pub(super) struct Promise {
    pub ballot: Ballot,
    pub change: Change,
    pub content: Content,
    pub bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct Proposal {
    pub waiting: VecDeque<Task>,
    /// In a box, since most have none.
    pub round: Option<Box<Round>>,
    pub promise: Option<Promise>,
    /// Its place among those without a round.
    rested: u64,
}

/// What this node knows of the ballots of a workload's stores.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Ballots {
    /// The next one is above it.
    pub above: u64,
    /// Whether voters take this node's clock for one that is far ahead.
    pub is_ahead: bool,
    /// How long a write takes, about.
    pub write_time: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Proposals {
    pub all: BTreeMap<Register, Proposal>,
    /// Of the rounds under way.
    pub rounds: BTreeMap<u64, Register>,
    /// When each of them wants to be looked at.
    pub timers: BTreeSet<(Mono, u64)>,
    pub ballots: BTreeMap<WorkloadName, Ballots>,
    /// Voters that let a read wait: others are asked before them.
    pub slow: BTreeSet<NodeId>,
    /// Registers without a round, the longest untouched first.
    idle: BTreeMap<u64, Register>,
    rests: u64,
}

impl Proposals {
    pub fn add(&mut self, register: Register, task: Task) {
        self.all.entry(register).or_default().waiting.push_back(task);
    }

    pub fn due(&self) -> Option<Mono> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// The round of this number.
    pub fn round(&mut self, number: u64) -> Option<(&Register, &mut Round)> {
        let register = self.rounds.get(&number)?;
        let round = self.all.get_mut(register)?.round.as_mut()?;
        Some((register, round))
    }

    pub fn is_busy(&self, register: &Register) -> bool {
        self.all.get(register).is_some_and(|proposal| proposal.round.is_some())
    }

    /// Whether a register's round only removes what is deleted, though somebody waits for it.
    pub fn delays_others(&self, register: &Register) -> bool {
        self.all.get(register).is_some_and(|proposal| {
            !proposal.waiting.is_empty() && proposal.round.as_deref().is_some_and(Round::cleans)
        })
    }

    pub fn round_of(&mut self, register: &Register) -> Option<&mut Round> {
        self.all.get_mut(register)?.round.as_deref_mut()
    }

    /// The next ballot for a workload's registers is one above this time.
    pub fn exceed(&mut self, workload: &WorkloadName, time: u64) {
        let ballots = self.ballots.entry(workload.clone()).or_default();
        ballots.above = ballots.above.max(time);
    }

    /// The next stage of a register's round: its number, and who is to be asked. An answer to the stage
    /// before does not count any more.
    pub fn enter(
        &mut self,
        ctx: &mut Context,
        register: &Register,
        stage: Stage,
        due: Mono,
    ) -> Option<(u64, Voters)> {
        let round = self.all.get_mut(register)?.round.as_mut()?;
        self.rounds.remove(&round.number);
        round.number = ctx.rng.next_u64();
        self.rounds.insert(round.number, register.clone());
        round.enter(stage, due);
        self.timers.insert((due, round.number));
        Some((round.number, round.voters.clone()))
    }

    pub fn ballot(&self, ctx: &mut Context, workload: &WorkloadName) -> Ballot {
        let Ballots { above, is_ahead, .. } = self.ballots.get(workload).copied().unwrap_or_default();
        let next = above.saturating_add(1);
        let time = if is_ahead { next } else { ballot_at(ctx.wall()).max(next) };
        Ballot(time, ctx.rng.next_u64())
    }

    /// Remembers a register without a round, and forgets what was not used for the longest time.
    pub fn rest(&mut self, register: Register) {
        let Some(proposal) = self.all.get_mut(&register) else { return };
        self.rests += 1;
        self.idle.remove(&std::mem::replace(&mut proposal.rested, self.rests));
        self.idle.insert(self.rests, register);
        if self.idle.len() <= REMEMBERED_MAX {
            return;
        }
        let Some((_, oldest)) = self.idle.pop_first() else { return };
        // Tasks may wait though there is no round yet.
        let is_unused = |proposal: &Proposal| proposal.round.is_none() && proposal.waiting.is_empty();
        if self.all.get(&oldest).is_some_and(is_unused) {
            self.all.remove(&oldest);
        }
    }
}
