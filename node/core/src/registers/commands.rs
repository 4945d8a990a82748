//! What instances asked for, and wait for: each operation is one or several tasks on registers.

use super::draft::{Act, Piece, Result, Work};
use super::forwarding::Forwards;
use crate::durability::StoreError::{self, Indeterminate, NotApplied, Refused};
use crate::io::CommandId;
use crate::register::{ANSWER_BYTES_MAX, KEYS_AT_ONCE_MAX, StoreOperation, StoreOutcome};
use orbweave_model::{Mono, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// Operations that wait at one node; the next one is refused.
const COMMANDS_MAX: usize = 16_384;
const TOO_MANY: &str = "too many operations wait for the mesh's stores on this node";
/// Why an operation was not done.
const UNAVAILABLE: &str =
    "unavailable: most of the nodes that keep this store do not answer. Nothing was written";
const UNKNOWN: &str =
    "most of the nodes that keep this store did not answer in time: it may have been written";

pub(super) fn indeterminate() -> StoreError {
    Indeterminate(UNKNOWN.to_owned())
}

/// One task on one register.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Task {
    pub asker: Asker,
    pub work: Work,
}

/// Who waits for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Asker {
    /// An operation of this node, of which it is this part.
    Command(CommandId, usize),
    /// Another node, in this round of its own.
    Peer(NodeId, u64),
}

/// A task that another node forwarded, and what came of each of its acts.
type Done = ((NodeId, u64), Vec<Result<Piece>>);

#[derive(Debug)]
struct Command {
    pieces: Vec<Option<Piece>>,
    left: usize,
    bytes: usize,
    deadline: Mono,
    /// Whether a write of it is on its way to the voters.
    may_be_written: bool,
    /// For the end of an upload: the nodes that have its bytes.
    holders: Option<Vec<NodeId>>,
}

#[derive(Debug, Default)]
pub(super) struct Commands {
    waiting: BTreeMap<CommandId, Command>,
    deadlines: BTreeSet<(Mono, CommandId)>,
    answers: Vec<(CommandId, Result<StoreOutcome>)>,
    pub forwards: Forwards,
    /// What came of these; nothing of one that was not done.
    done: Vec<Done>,
}

/// The tasks of an operation, by the key of each.
fn tasks(operation: StoreOperation) -> Vec<(String, Act)> {
    match operation {
        StoreOperation::Get(keys) => keys.into_iter().map(|key| (key, Act::Get)).collect(),
        StoreOperation::Set(changes) => {
            changes.into_iter().map(|(key, value)| (key, Act::Set(value.map(Into::into)))).collect()
        }
        StoreOperation::Add(key, delta) => vec![(key, Act::Add(delta))],
        StoreOperation::Swap(key, was, value) => {
            vec![(key, Act::Swap(was.map(Into::into), value.into()))]
        }
        StoreOperation::Change(changes) => {
            changes.into_iter().map(|(name, change)| (name, Act::Change(change))).collect()
        }
        StoreOperation::Keys(_) => Vec::new(),
    }
}

impl Commands {
    /// Takes an operation on; its tasks, with their keys.
    pub fn begin(
        &mut self,
        command: CommandId,
        (operation, holders): (StoreOperation, Option<Vec<NodeId>>),
        deadline: Mono,
    ) -> Vec<(String, Task)> {
        if self.waiting.len() >= COMMANDS_MAX {
            self.answers.push((command, Err(NotApplied(TOO_MANY.to_owned()))));
            return Vec::new();
        }
        let (is_get, tasks) = (matches!(operation, StoreOperation::Get(_)), tasks(operation));
        if tasks.len() > KEYS_AT_ONCE_MAX {
            let why = format!("at most {KEYS_AT_ONCE_MAX} keys may be named at once");
            self.answers.push((command, Err(Refused(why))));
            return Vec::new();
        }
        if tasks.is_empty() {
            let nothing = if is_get { StoreOutcome::Values(Vec::new()) } else { StoreOutcome::Done };
            self.answers.push((command, Ok(nothing)));
            return Vec::new();
        }
        let (left, pieces) = (tasks.len(), vec![None; tasks.len()]);
        self.insert(command, Command { pieces, left, bytes: 0, deadline, may_be_written: false, holders });
        let task =
            |(index, (key, act))| (key, Task { asker: Asker::Command(command, index), work: Work::Own(act) });
        tasks.into_iter().enumerate().map(task).collect()
    }

    /// Waits for a list of keys.
    pub fn begin_list(&mut self, command: CommandId, deadline: Mono) {
        let list =
            Command { pieces: Vec::new(), left: 1, bytes: 0, deadline, may_be_written: false, holders: None };
        self.insert(command, list);
    }

    fn insert(&mut self, id: CommandId, command: Command) {
        self.deadlines.insert((command.deadline, id));
        self.waiting.insert(id, command);
    }

    /// Whether somebody still waits for it.
    pub fn wants(&self, task: &Task) -> bool {
        match task.asker {
            Asker::Command(command, _) => self.is_open(command),
            Asker::Peer(node, round) => self.forwards.is_open((node, round)),
        }
    }

    /// The same of an operation of this node.
    pub fn is_open(&self, command: CommandId) -> bool {
        self.waiting.contains_key(&command)
    }

    /// The nodes that have the bytes of the upload that a task ends.
    pub fn holders(&self, task: &Task) -> Option<&[NodeId]> {
        let Asker::Command(command, _) = task.asker else { return None };
        self.waiting.get(&command)?.holders.as_deref()
    }

    /// A write of it goes to the voters.
    pub fn note_write(&mut self, task: &Task) {
        if let Asker::Command(command, _) = task.asker
            && task.work != Work::Own(Act::Get)
            && let Some(command) = self.waiting.get_mut(&command)
        {
            command.may_be_written = true;
        }
    }

    pub fn answer(&mut self, command: CommandId, result: Result<StoreOutcome>) {
        if let Some(Command { deadline, .. }) = self.waiting.remove(&command) {
            self.deadlines.remove(&(deadline, command));
            self.answers.push((command, result));
        }
    }

    /// A task is done: what came of each of its acts, or nothing if it was not done.
    pub fn finish(&mut self, task: &Task, mut results: Vec<Result<Piece>>) {
        match task.asker {
            Asker::Command(command, index) => {
                let result = results.pop().unwrap_or_else(|| Err(indeterminate()));
                self.finish_part(command, index, result);
            }
            Asker::Peer(node, round) if self.forwards.end((node, round)) => {
                self.done.push(((node, round), results));
            }
            Asker::Peer(..) => {}
        }
    }

    /// The last part of an operation answers it, and so does the first that failed.
    fn finish_part(&mut self, id: CommandId, index: usize, result: Result<Piece>) {
        let Some(command) = self.waiting.get_mut(&id) else { return };
        match result {
            Ok(piece) => {
                command.bytes += if let Piece::Value(Some(value)) = &piece { value.len() } else { 0 };
                if command.bytes > ANSWER_BYTES_MAX {
                    let most = ANSWER_BYTES_MAX >> 20;
                    let why = format!("the values have more than {most} MiB: ask for fewer");
                    return self.answer(id, Err(Refused(why)));
                }
                command.left -= usize::from(command.pieces[index].is_none());
                command.pieces[index] = Some(piece);
                if command.left == 0 {
                    let outcome = outcome(std::mem::take(&mut command.pieces));
                    self.answer(id, Ok(outcome));
                }
            }
            // The other keys of a batch may be written all the same.
            Err(error @ NotApplied(_)) if command.may_be_written && command.pieces.len() > 1 => {
                self.answer(id, Err(Indeterminate(error.to_string())));
            }
            Err(error) => self.answer(id, Err(error)),
        }
    }

    /// Answers those whose time is over.
    pub fn expire(&mut self, now: Mono) {
        self.forwards.expire(now);
        while let Some((deadline, id)) = self.deadlines.first().copied()
            && deadline <= now
        {
            let may_be_written = self.waiting.get(&id).is_some_and(|command| command.may_be_written);
            let error = if may_be_written { indeterminate() } else { NotApplied(UNAVAILABLE.to_owned()) };
            self.answer(id, Err(error));
        }
    }

    /// When the first one is late.
    pub fn due(&self) -> Option<Mono> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// What was done for other nodes.
    pub fn take_done(&mut self) -> Vec<Done> {
        std::mem::take(&mut self.done)
    }

    pub fn take_answers(&mut self) -> Vec<(CommandId, Result<StoreOutcome>)> {
        std::mem::take(&mut self.answers)
    }
}

fn outcome(pieces: Vec<Option<Piece>>) -> StoreOutcome {
    match pieces.first() {
        Some(Some(Piece::Value(_))) => {
            let value = |piece| match piece {
                Some(Piece::Value(value)) => value.map(Into::into),
                _ => None,
            };
            StoreOutcome::Values(pieces.into_iter().map(value).collect())
        }
        Some(Some(Piece::Number(number))) => StoreOutcome::Number(*number),
        Some(Some(Piece::Swapped(is_swapped))) => StoreOutcome::Swapped(*is_swapped),
        _ => StoreOutcome::Done,
    }
}
