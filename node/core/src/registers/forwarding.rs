//! Nodes forward the writes of a busy store to one of its voters, the coordinator. It batches them, and proposers do not
//! conflict.
//!
//! The coordinator is no leader: a node that gets no answer proposes the write itself. A forwarded task names the highest
//! ballot by which it may be done, and the mark that it leaves in the register. Its owner then takes a higher ballot, and
//! looks for the mark first.

use super::commands::{Asker, Task, indeterminate};
use super::draft::{Act, Piece, Work};
use super::proposing::TASKS_MAX;
use super::round::Stage;
use super::view::{View, Voters};
use super::{Register, Registers, is_current, place};
use crate::context::Context;
use crate::durability::StoreError::Indeterminate;
use crate::object::ObjectChange;
use crate::register::{Ballot, ForwardedTask, Place, RegisterBody};
use crate::replica::ballot_at;
use orbweave_model::{Mono, NodeId, WorkloadName};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Writes that wait together at one node make a store a busy one, for so long.
const BUSY_FROM: usize = 4;
const BUSY_FOR: Duration = Duration::from_secs(10);
/// When a node that got no answer proposes a forwarded task itself.
const PATIENCE: Duration = Duration::from_millis(500);
/// A voter that did not answer is no coordinator for so long.
const AVOIDED: Duration = Duration::from_secs(10);
/// Forwarded tasks that a coordinator knows of, and the bytes of those that wait.
const FORWARDS_MAX: usize = 16_384;
const BYTES_MAX: usize = 64 << 20;

/// Tasks that others forwarded to this node.
#[derive(Debug, Default)]
pub(super) struct Forwards {
    /// The bytes of those that wait. What is done is known until its time is over, so that it is not done twice.
    known: BTreeMap<(NodeId, u64), Option<usize>>,
    ends: VecDeque<(Mono, (NodeId, u64))>,
    bytes: usize,
}

impl Forwards {
    /// Takes one on, unless there are too many or it is known.
    fn begin(&mut self, now: Mono, id: (NodeId, u64), bytes: usize) -> bool {
        self.expire(now);
        let has_room = self.known.len() < FORWARDS_MAX && self.bytes + bytes <= BYTES_MAX;
        if !has_room || self.known.contains_key(&id) {
            return false;
        }
        self.known.insert(id, Some(bytes));
        self.ends.push_back((now + 2 * PATIENCE, id));
        self.bytes += bytes;
        true
    }

    pub fn is_open(&self, id: (NodeId, u64)) -> bool {
        matches!(self.known.get(&id), Some(Some(_)))
    }

    /// Whether somebody waited for it.
    pub fn end(&mut self, id: (NodeId, u64)) -> bool {
        let bytes = self.known.get_mut(&id).and_then(Option::take);
        self.bytes -= bytes.unwrap_or(0);
        bytes.is_some()
    }

    pub fn expire(&mut self, now: Mono) {
        while let Some((_, id)) = self.ends.pop_front_if(|(end, _)| *end <= now) {
            self.end(id);
            self.known.remove(&id);
        }
    }
}

/// Which stores are busy, and which voters do not answer.
#[derive(Debug, Default)]
pub(super) struct Coordinators {
    busy: BTreeMap<WorkloadName, Mono>,
    avoided: BTreeMap<NodeId, Mono>,
}

impl Coordinators {
    /// Proposers conflict.
    pub fn note_conflict(&mut self, now: Mono, workload: &WorkloadName) {
        self.busy.insert(workload.clone(), now + BUSY_FOR);
    }

    pub fn note_writes<'r>(&mut self, now: Mono, registers: impl ExactSizeIterator<Item = &'r Register>) {
        if registers.len() >= BUSY_FROM {
            registers.for_each(|(workload, _)| {
                if self.busy.get(workload).is_none_or(|until| *until < now + BUSY_FOR / 2) {
                    self.note_conflict(now, workload);
                }
            });
        }
    }

    /// The other node through which a workload's stores are written now.
    fn of(&mut self, ctx: &Context, workload: &WorkloadName, voters: &Voters) -> Option<NodeId> {
        let now = ctx.now.mono;
        if self.busy.get(workload).is_none_or(|until| *until <= now) {
            self.busy.remove(workload);
            return None;
        }
        self.avoided.retain(|_, until| *until > now);
        let first = voters.nodes.iter().find(|node| !self.avoided.contains_key(node))?;
        (*first != ctx.me).then_some(*first)
    }
}

impl Registers {
    /// Forwards the tasks of a round, if there is a coordinator other than this node.
    pub(super) fn forward(&mut self, ctx: &mut Context, register: &Register) -> bool {
        let round = self.proposals.round_of(register);
        // What this node tried itself may still have its effect.
        let Some(round) = round.filter(|round| !round.cleans() && !round.has_tried()) else { return false };
        let acts = round.tasks.iter().map(|task| match &task.work {
            // Only this node knows which voters have the bytes of its upload.
            Work::Own(_) if self.commands.holders(task).is_some() => None,
            // Who was told that nothing was written gets nothing written.
            Work::Own(act) => self.commands.wants(task).then(|| act.clone()),
            // It was given to this node.
            Work::Forwarded(_) => None,
        });
        let Some(acts) = acts.collect::<Option<Vec<Act>>>() else { return false };
        let Some(coordinator) = self.coordinators.of(ctx, &register.0, &round.voters) else { return false };
        self.marks += 1;
        let (mark, until) = ((self.writer, self.marks), ctx.now.mono + PATIENCE);
        let forwarded = ForwardedTask { mark, until: ballot_at(ctx.wall() + PATIENCE), acts };
        if !round.only_reads() {
            round.tasks.iter().for_each(|task| self.commands.note_write(task));
            // What else than writing came of it is lost with the answer.
            let result = |act: &Act| match act {
                Act::Set(_) | Act::Change(ObjectChange::Abandon(_) | ObjectChange::Delete) => Ok(Piece::Done),
                _ => Err(indeterminate()),
            };
            round.attempt(mark, 0, forwarded.acts.iter().map(|act| vec![result(act)]).collect());
        }
        self.proposals.exceed(&register.0, forwarded.until);
        let Some((number, voters)) =
            self.proposals.enter(ctx, register, Stage::Forwarded(coordinator), until)
        else {
            return false;
        };
        self.post.send(
            Some(coordinator),
            number,
            RegisterBody::Forward(place(register, voters.change), forwarded),
        );
        true
    }

    /// The coordinator refuses, or does not answer in time.
    pub(super) fn on_unanswered(&mut self, ctx: &mut Context, register: &Register, coordinator: NodeId) {
        self.coordinators.avoided.insert(coordinator, ctx.now.mono + AVOIDED);
        self.prepare(ctx, register);
    }

    pub(super) fn on_forward_answered(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        register: &Register,
        results: Vec<std::result::Result<Piece, String>>,
    ) {
        if results.is_empty() {
            return self.prepare(ctx, register);
        }
        let Some(round) = self.proposals.round_of(register) else { return };
        let tasks = std::mem::take(&mut round.tasks);
        self.end_round(register);
        // The wire has only the text of an error, so assume the worst.
        let mut results = results.into_iter().map(|result| result.map_err(Indeterminate));
        for task in &tasks {
            let result = results.next().unwrap_or_else(|| Err(indeterminate()));
            self.commands.finish(task, vec![result]);
        }
        self.begin_round(ctx, view, register, None);
    }

    /// Another node forwards a task.
    pub(super) fn on_forwarded(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        (from, round): (NodeId, u64),
        (place, forwarded): (Place, ForwardedTask),
    ) {
        let Place { workload, store, key, .. } = place;
        let bytes = forwarded.acts.iter().map(|act| match act {
            Act::Get | Act::Add(_) | Act::Change(_) => 0,
            Act::Set(value) => value.as_ref().map_or(0, |value| value.len()),
            Act::Swap(was, value) => was.as_ref().map_or(0, |was| was.len()) + value.len(),
        });
        let bytes = bytes.sum::<usize>()
            + key.len()
            + size_of::<ForwardedTask>()
            + forwarded.acts.len() * size_of::<Act>();
        let is_fine = view.others.votes_by(&workload).is_some()
            && view.others.may_use(from)
            && is_current(&store, view.others.since(&workload))
            && forwarded.acts.len() <= TASKS_MAX
            && ctx.disk.writes();
        if !is_fine || !self.commands.forwards.begin(ctx.now.mono, (from, round), bytes) {
            return self.post.send(Some(from), round, RegisterBody::Refused(Ballot::default()));
        }
        let register = (workload, (store, key));
        self.batching.add(ctx.now.mono, false, register.clone());
        let task = Task { asker: Asker::Peer(from, round), work: Work::Forwarded(forwarded) };
        self.proposals.add(register, task);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forwarded_task_is_done_once_and_too_many_are_refused() {
        let (mut forwards, peer, now) = (Forwards::default(), NodeId([1; 32]), Mono(0));
        assert!(forwards.begin(now, (peer, 1), 10));
        assert!(!forwards.begin(now, (peer, 1), 10), "it came twice");
        assert!(forwards.end((peer, 1)) && !forwards.end((peer, 1)));
        assert!(!forwards.begin(now, (peer, 1), 10), "it is done");
        assert!(!forwards.begin(now, (peer, 2), BYTES_MAX + 1));
        let taken = (2..).take_while(|round| forwards.begin(now, (peer, *round), 1)).count();
        assert_eq!(taken, FORWARDS_MAX - 1);
        let later = now + 2 * PATIENCE;
        assert!(forwards.begin(later, (peer, 1), BYTES_MAX), "all of that is over");
    }
}
