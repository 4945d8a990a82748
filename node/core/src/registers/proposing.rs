//! This node as one that reads and writes: the tasks that wait for each register, and the rounds that do
//! them.

use super::batching::Batch;
use super::commands::Task;
use super::draft::{Draft, Piece, Result};
use super::proposals::Promise;
use super::round::{Accepting, Fate, Round, Stage};
use super::view::{Terms, View, Voters};
use super::{CLEAN_AGAIN, RETRY_AFTER, Register, Registers, place};
use crate::common::{Backoff, Quorum};
use crate::context::Context;
use crate::durability::StoreError::{NotApplied, Refused};
use crate::register::{Ballot, Content, RegisterBody};
use crate::replica::ballot_at;
use orbweave_model::NodeId;
use orbweave_model::plant::{self, Plant};
use rand::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Before the next attempt, where another node came between; a random part of it. It begins with twice what a write
/// takes, if that is longer.
const CONFLICT: Backoff = Backoff { first: Duration::from_millis(4), longest: Duration::from_secs(1) };
/// A read asks no more voters than must answer. The others are asked after this, or where the first ones hold
/// different things.
const FIRST_ANSWERS: Duration = Duration::from_millis(50);
/// How long it waits for these then.
const LAST_ANSWER: Duration = Duration::from_millis(20);
/// Tasks on one register that one round does.
pub(super) const TASKS_MAX: usize = 1_024;
/// The largest value that this node remembers after it wrote it.
const REMEMBERED_BYTES_MAX: usize = 1_024;
/// What one voter alone may say of ballots, ahead of this node's clock, in microseconds.
const CREDIBLE_AHEAD: u64 = 40_000_000;

const VOTERS_CHANGED: &str = "the voters changed during the upload, and too few of them have the object";
pub(super) const NO_VOTERS: &str =
    "nobody keeps this store: deploy the workload again, so that nodes are chosen for it";

impl Registers {
    fn ask(&mut self, ctx: &Context, to: impl IntoIterator<Item = NodeId>, number: u64, body: &RegisterBody) {
        for node in to {
            self.post.send((node != ctx.me).then_some(node), number, body.clone());
        }
    }

    /// Begins the next round on a register, unless one is under way or nobody waits.
    pub(super) fn begin_round(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        register: &Register,
        batch: Option<Batch>,
    ) {
        if self.proposals.delays_others(register) {
            self.end_round(register);
        }
        let Some(proposal) = self.proposals.all.get_mut(register) else { return };
        if proposal.round.is_some() {
            return;
        }
        let commands = &self.commands;
        proposal.waiting.retain(|task| commands.wants(task));
        let count = proposal.waiting.len().min(TASKS_MAX);
        let tasks: Vec<Task> = proposal.waiting.drain(..count).collect();
        if tasks.is_empty() {
            if proposal.promise.is_none() {
                self.proposals.all.remove(register);
            }
            return;
        }
        let Some(voters) = view.others.voters(&register.0) else {
            tasks
                .iter()
                .for_each(|task| self.commands.finish(task, vec![Err(Refused(NO_VOTERS.to_owned()))]));
            return;
        };
        batch.into_iter().for_each(|batch| self.batching.begin(batch));
        self.open_round(ctx, view, register, voters, (tasks, batch));
    }

    /// Begins a round with these tasks; with none it removes what is deleted.
    pub(super) fn open_round(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        register: &Register,
        voters: Voters,
        (tasks, batch): (Vec<Task>, Option<Batch>),
    ) {
        let (now, change) = (ctx.now.mono, voters.change);
        let proposal = self.proposals.all.entry(register.clone()).or_default();
        let round =
            proposal.round.insert(Box::new(Round::new(ctx.rng.next_u64(), voters, (tasks, batch), now)));
        if round.only_reads() {
            let stage = Stage::Reading(BTreeMap::new());
            let entered = self.proposals.enter(ctx, register, stage, now + FIRST_ANSWERS);
            let Some((number, mut voters)) = entered else { return };
            let enough = Quorum(&voters.nodes).size();
            let slow = &self.proposals.slow;
            voters.nodes.sort_by_key(|node| (*node != ctx.me, slow.contains(node), ctx.rng.next_u32()));
            voters.nodes.truncate(enough);
            return self.ask(ctx, voters.nodes, number, &RegisterBody::Read(place(register, change)));
        }
        if self.forward(ctx, register) {
            return;
        }
        let promise = self.proposals.all.get_mut(register).and_then(|proposal| {
            let is_new = proposal.round.as_ref().is_some_and(|round| round.cleans() || round.fills());
            proposal.promise.take().filter(|promise| promise.change == change && !is_new)
        });
        match promise {
            Some(Promise { ballot, content, bytes, .. }) => {
                self.accept(ctx, view, register, (ballot, content, bytes), None);
            }
            None => self.prepare(ctx, register),
        }
    }

    /// Begins the writing part of a round, here or at another node.
    fn write(&mut self, ctx: &mut Context, register: &Register) {
        if !self.forward(ctx, register) {
            self.prepare(ctx, register);
        }
    }

    pub(super) fn end_round(&mut self, register: &Register) {
        let Some(proposal) = self.proposals.all.get_mut(register) else { return };
        let Some(round) = proposal.round.take() else { return };
        round.batch.into_iter().for_each(|batch| self.batching.end(batch));
        self.proposals.rounds.remove(&round.number);
        let is_over = proposal.waiting.is_empty();
        if is_over && proposal.promise.is_none() {
            self.proposals.all.remove(register);
        } else if is_over {
            self.proposals.rest(register.clone());
        }
    }

    pub(super) fn prepare(&mut self, ctx: &mut Context, register: &Register) {
        let ballot = self.proposals.ballot(ctx, &register.0);
        let round = self.proposals.all.get_mut(register).and_then(|p| p.round.as_mut());
        round.into_iter().for_each(|round| round.begun = Some(ctx.now.mono));
        let (stage, due) = (Stage::Preparing(ballot, BTreeMap::new()), ctx.now.mono + RETRY_AFTER);
        let Some((number, voters)) = self.proposals.enter(ctx, register, stage, due) else { return };
        let body = RegisterBody::Prepare(place(register, voters.change), ballot);
        self.ask(ctx, voters.nodes, number, &body);
    }

    /// Does the tasks on what the register holds, and sends what comes of it to all voters. `results` are
    /// those of an attempt of before that is found there.
    fn accept(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        register: &Register,
        (ballot, base, bytes): (Ballot, Content, u64),
        results: Option<Vec<Vec<Result<Piece>>>>,
    ) {
        let terms = view.others.terms(&register.0, &register.1.0);
        let terms = terms.unwrap_or(Terms { bytes_max: 0, lifetime: None });
        let Some(round) = self.proposals.all.get_mut(register).and_then(|p| p.round.as_mut()) else { return };
        let (content, results) = match results {
            Some(results) => (base, results),
            None => {
                if !round.has_tried() && !round.cleans() {
                    // Who was told that nothing was written gets nothing written.
                    let commands = &self.commands;
                    round.tasks.retain(|task| commands.wants(task));
                    if round.tasks.is_empty() {
                        self.end_round(register);
                        return self.begin_round(ctx, view, register, None);
                    }
                }
                let mut draft = Draft::new(&base, &register.1.1, (terms, bytes), ctx.wall());
                let lacks_bytes = |task: &Task| {
                    let is_quorum =
                        |holders: &[NodeId]| Quorum(&round.voters.nodes).is_most(|n| holders.contains(n));
                    self.commands.holders(task).is_some_and(|holders| !is_quorum(holders))
                };
                let take = |task: &Task| match lacks_bytes(task) {
                    true => vec![Err(NotApplied(VOTERS_CHANGED.to_owned()))],
                    false => draft.take(&task.work, ballot),
                };
                let results: Vec<_> = round.tasks.iter().map(take).collect();
                if draft.is_changed {
                    self.marks += 1;
                    let mark = (self.writer, self.marks);
                    let content = draft.marked(mark);
                    round.attempt(mark, content.writes, results.clone());
                    round.tasks.iter().for_each(|task| self.commands.note_write(task));
                    (content, results)
                } else if round.is_held() && !round.cleans() && !round.has_tried() {
                    // Nothing is to be written, and no earlier attempt has to be superseded.
                    let tasks = std::mem::take(&mut round.tasks);
                    self.end_round(register);
                    for (task, result) in tasks.iter().zip(results) {
                        self.commands.finish(task, result);
                    }
                    return self.begin_round(ctx, view, register, None);
                } else {
                    (base, results)
                }
            }
        };
        if round.cleans() && content.value.is_some() {
            // It was written meanwhile.
            return self.end_round(register);
        }
        // The next write of this node goes without being prepared, if no other node writes meanwhile.
        let next = (!round.cleans()).then(|| Ballot(ballot.0.saturating_add(1), ctx.rng.next_u64()));
        let body = RegisterBody::Accept(place(register, round.voters.change), ballot, content.clone(), next);
        let accepting = Accepting { ballot, next, content, bytes, done: BTreeSet::new(), results };
        let (stage, due) = (Stage::Accepting(Box::new(accepting)), ctx.now.mono + RETRY_AFTER);
        let Some((number, voters)) = self.proposals.enter(ctx, register, stage, due) else { return };
        self.ask(ctx, voters.nodes, number, &body);
    }

    /// A voter answers.
    pub(super) fn on_answer(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        from: NodeId,
        number: u64,
        body: RegisterBody,
    ) {
        if !matches!(body, RegisterBody::Refused(_)) {
            self.proposals.slow.remove(&from);
        }
        let Some((register, round)) = self.proposals.round(number) else { return };
        if !round.voters.nodes.contains(&from) {
            return;
        }
        let register = register.clone();
        match (body, &mut round.stage) {
            (RegisterBody::Held(ballot, content), Stage::Reading(held)) => {
                held.insert(from, (ballot, content));
                self.conclude_reading(ctx, view, &register);
            }
            (RegisterBody::Promised(ballot, content, bytes), Stage::Preparing(_, promised)) => {
                promised.insert(from, (ballot, content, bytes));
                let Some((ballot, content, bytes)) = round.promised() else { return };
                let results = match round.fate(&content) {
                    Fate::Nothing => None,
                    Fate::Done(results) => Some(results),
                };
                self.accept(ctx, view, &register, (ballot, content, bytes), results);
            }
            (RegisterBody::Accepted, Stage::Accepting(accepting)) => {
                accepting.done.insert(from);
                if round.is_accepted() {
                    self.conclude_write(ctx, view, &register);
                }
            }
            (RegisterBody::Answered(results), Stage::Forwarded(_)) => {
                self.on_forward_answered(ctx, view, &register, results);
            }
            (RegisterBody::Refused(_), Stage::Forwarded(coordinator)) => {
                let coordinator = *coordinator;
                self.on_unanswered(ctx, &register, coordinator);
            }
            (RegisterBody::Refused(ballot), stage) => {
                let spares = matches!(stage, Stage::Reading(_)) && !round.asked_all;
                if matches!(stage, Stage::Pausing) {
                    return;
                }
                if round.refuse(from, ballot) {
                    self.retry(ctx, &register);
                } else if spares {
                    // It does not vote now, and will not at the next read.
                    self.proposals.slow.insert(from);
                    self.read_others(ctx, &register);
                }
            }
            _ => {}
        }
    }

    fn conclude_reading(&mut self, ctx: &mut Context, view: &View<'_>, register: &Register) {
        let Some(round) = self.proposals.all.get_mut(register).and_then(|p| p.round.as_mut()) else { return };
        let agreed = match (&round.stage, plant::on(Plant::ReadFromOne)) {
            (Stage::Reading(held), true) => held.values().next().map(|(_, content)| content),
            _ => round.agreed(),
        };
        // A value that is over is deleted first.
        let is_over = |content: &Content| content.expires.is_some_and(|expires| expires <= ctx.wall());
        if let Some(content) = agreed.filter(|content| !is_over(content)) {
            let value = content.value.clone();
            let tasks = std::mem::take(&mut round.tasks);
            self.end_round(register);
            tasks.iter().for_each(|task| self.commands.finish(task, vec![Ok(Piece::Value(value.clone()))]));
            self.begin_round(ctx, view, register, None);
        } else if agreed.is_some() || round.differs() {
            self.write(ctx, register);
        } else if round.is_heard() && !round.asked_all {
            self.read_others(ctx, register);
        }
    }

    /// Asks the voters that were spared until now what they hold.
    fn read_others(&mut self, ctx: &mut Context, register: &Register) {
        let Some(round) = self.proposals.all.get_mut(register).and_then(|p| p.round.as_mut()) else { return };
        let (is_heard, silent, number) = (round.is_heard(), round.silent(), round.number);
        round.asked_all = true;
        // Some may be away.
        round.due = ctx.now.mono + if is_heard { LAST_ANSWER } else { RETRY_AFTER };
        self.proposals.timers.insert((round.due, number));
        let body = RegisterBody::Read(place(register, round.voters.change));
        if !is_heard {
            self.proposals.slow.extend(silent.iter().copied());
        }
        self.ask(ctx, silent, number, &body);
    }

    fn conclude_write(&mut self, ctx: &mut Context, view: &View<'_>, register: &Register) {
        let Some(proposal) = self.proposals.all.get_mut(register) else { return };
        let Some(round) = &mut proposal.round else { return };
        let (cleans, change, number) = (round.cleans(), round.voters.change, round.number);
        if let Some(begun) = round.begun.take() {
            let ballots = self.proposals.ballots.entry(register.0.clone()).or_default();
            ballots.write_time = (ballots.write_time * 7 + ctx.now.mono.since(begun)) / 8;
        }
        let (nodes, tasks) = (round.voters.nodes.clone(), std::mem::take(&mut round.tasks));
        let Stage::Accepting(accepting) = std::mem::replace(&mut round.stage, Stage::Pausing) else {
            return;
        };
        let Accepting { ballot, next, content, bytes, results, .. } = *accepting;
        let is_small = content.value.as_ref().is_none_or(|value| value.len() <= REMEMBERED_BYTES_MAX);
        proposal.promise = next.filter(|_| is_small).map(|ballot| Promise { ballot, change, content, bytes });
        self.end_round(register);
        if cleans {
            self.ask(ctx, nodes, number, &RegisterBody::Forget(place(register, change), ballot));
        }
        for (task, result) in tasks.iter().zip(results) {
            self.commands.finish(task, result);
        }
        self.begin_round(ctx, view, register, None);
    }

    /// Another node came between: the next attempt takes a higher ballot, after a while.
    fn retry(&mut self, ctx: &mut Context, register: &Register) {
        let Some(round) = self.proposals.all.get_mut(register).and_then(|p| p.round.as_mut()) else { return };
        if round.cleans() {
            return self.end_round(register);
        }
        let refused = round.refused_at(ballot_at(ctx.wall()).saturating_add(CREDIBLE_AHEAD)).0;
        let tried = match &round.stage {
            Stage::Preparing(ballot, _) => ballot.0,
            Stage::Accepting(accepting) => accepting.ballot.0,
            _ => 0,
        };
        round.failures += 1;
        let failures = round.failures;
        let write_time = self.proposals.ballots.get(&register.0).map_or(Duration::ZERO, |b| b.write_time);
        let pause = Backoff { first: CONFLICT.first.max(write_time), ..CONFLICT };
        let longest = pause.after(failures);
        // Nobody votes yet, or knows that this node may ask: that is no conflict.
        let pause = if refused == 0 {
            longest.min(Duration::from_millis(100))
        } else {
            ctx.jitter(Duration::ZERO, longest)
        };
        let until = ctx.now.mono + pause;
        self.proposals.enter(ctx, register, Stage::Pausing, until);
        // One refusal may come from a voter that has just started.
        if refused > 0 && failures > 1 {
            self.coordinators.note_conflict(ctx.now.mono, &register.0);
        }
        if refused > 0 {
            let ballots = self.proposals.ballots.entry(register.0.clone()).or_default();
            ballots.is_ahead = refused < tried;
            ballots.above = if ballots.is_ahead { refused } else { ballots.above.max(refused) };
        }
    }

    /// Goes on with rounds that paused, and asks voters again that are silent.
    pub(super) fn advance_rounds(&mut self, ctx: &mut Context, view: &View<'_>) {
        let now = ctx.now.mono;
        while let Some((at, number)) = self.proposals.timers.first().copied()
            && at <= now
        {
            self.proposals.timers.pop_first();
            let Some((register, round)) = self.proposals.round(number) else { continue };
            let register = register.clone();
            if round.due > now {
                continue;
            }
            if !round.tasks.iter().any(|task| self.commands.wants(task)) {
                // Nobody waits for it any more, or some voters do not hold a deletion yet.
                if round.cleans() {
                    self.forget_after = now + CLEAN_AGAIN;
                }
                self.end_round(&register);
                self.begin_round(ctx, view, &register, None);
                continue;
            }
            // Others may vote by now.
            let voters = view.others.voters(&register.0).filter(|voters| *voters != round.voters);
            let (is_paused, is_refused) = (matches!(round.stage, Stage::Pausing), round.is_refused());
            if let Stage::Forwarded(coordinator) = round.stage {
                self.on_unanswered(ctx, &register, coordinator);
                continue;
            }
            if let Some(voters) = voters {
                round.voters = voters;
                self.prepare(ctx, &register);
            } else if matches!(round.stage, Stage::Reading(_)) && !round.asked_all {
                self.read_others(ctx, &register);
            } else if is_paused || matches!(round.stage, Stage::Reading(_)) {
                self.write(ctx, &register);
            } else if is_refused {
                self.retry(ctx, &register);
            } else {
                self.ask_again(ctx, &register);
            }
        }
    }

    fn ask_again(&mut self, ctx: &mut Context, register: &Register) {
        let Some(round) = self.proposals.all.get_mut(register).and_then(|p| p.round.as_mut()) else { return };
        let place = place(register, round.voters.change);
        let body = match &round.stage {
            Stage::Preparing(ballot, _) => RegisterBody::Prepare(place, *ballot),
            Stage::Accepting(accepting) => {
                RegisterBody::Accept(place, accepting.ballot, accepting.content.clone(), accepting.next)
            }
            _ => return,
        };
        round.due = ctx.now.mono + RETRY_AFTER;
        let (silent, number) = (round.silent(), round.number);
        self.proposals.timers.insert((ctx.now.mono + RETRY_AFTER, number));
        self.ask(ctx, silent, number, &body);
    }
}
