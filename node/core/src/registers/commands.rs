//! Pending store operations of local instances. Each operation consists of one or more tasks on registers.

use super::draft::{Act, Piece, Result, TaskOperations};
use super::forwarding::ForwardedTasks;
use crate::durability::StoreError::{self, Indeterminate, NotApplied, Refused};
use crate::io::CommandId;
use crate::register::{ANSWER_BYTES_MAX, KEYS_AT_ONCE_MAX, StoreOperation, StoreOutcome};
use orbweave_model::{Mono, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of pending operations on a node. Further operations are rejected.
const PENDING_OPERATIONS_MAX: usize = 16_384;
const TOO_MANY_OPERATIONS_MESSAGE: &str = "too many mesh store operations are pending on this node";
/// Error message for an operation that timed out before any write was sent.
const QUORUM_UNAVAILABLE_MESSAGE: &str =
    "unavailable: a quorum of this store's voters is not responding. Nothing was written";
const OUTCOME_UNKNOWN_MESSAGE: &str =
    "timed out waiting for a quorum of this store's voters to confirm the value: it may have been written";

pub(super) fn outcome_unknown_error() -> StoreError {
    Indeterminate(OUTCOME_UNKNOWN_MESSAGE.to_owned())
}

/// Operations to execute on one register (one key of a shared store), together with their requester.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RegisterTask {
    pub requester: TaskRequester,
    pub operations: TaskOperations,
}

/// The requester that is waiting for a task's result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TaskRequester {
    /// A local operation, and the index of the task within it.
    LocalOperation(CommandId, usize),
    /// A peer that forwarded the task, and the peer's round ID.
    Peer(NodeId, u64),
}

/// The ID of a task that another node forwarded, and the result of each operation in the task.
type ForwardedResult = ((NodeId, u64), Vec<Result<Piece>>);

#[derive(Debug)]
struct PendingOperation {
    results_by_task: Vec<Option<Piece>>,
    remaining_task_count: usize,
    response_bytes: usize,
    deadline: Mono,
    /// Whether a write of this operation has been sent to the voters.
    has_sent_write: bool,
    /// The nodes that have the object's bytes, if the operation commits an object upload.
    nodes_with_uploaded_bytes: Option<Vec<NodeId>>,
}

#[derive(Debug, Default)]
pub(super) struct PendingOperations {
    operations_by_id: BTreeMap<CommandId, PendingOperation>,
    deadlines: BTreeSet<(Mono, CommandId)>,
    unsent_responses: Vec<(CommandId, Result<StoreOutcome>)>,
    pub forwarded_tasks: ForwardedTasks,
    /// Results of finished forwarded tasks. The list of results is empty for a task that was not executed.
    forwarded_results: Vec<ForwardedResult>,
}

/// Splits an operation into one register operation per key.
fn split_by_key(operation: StoreOperation) -> Vec<(String, Act)> {
    match operation {
        StoreOperation::Get(keys) => keys.into_iter().map(|key| (key, Act::Get)).collect(),
        StoreOperation::Set(changes) => {
            changes.into_iter().map(|(key, value)| (key, Act::Set(value.map(Into::into)))).collect()
        }
        StoreOperation::Add(key, delta) => vec![(key, Act::Add(delta))],
        StoreOperation::Swap(key, expected, value) => {
            vec![(key, Act::Swap(expected.map(Into::into), value.into()))]
        }
        StoreOperation::Change(changes) => {
            changes.into_iter().map(|(name, change)| (name, Act::Change(change))).collect()
        }
        StoreOperation::Keys(_) => Vec::new(),
    }
}

impl PendingOperations {
    /// Registers an operation, and returns its tasks with their keys.
    pub fn start(
        &mut self,
        command: CommandId,
        (operation, holders): (StoreOperation, Option<Vec<NodeId>>),
        deadline: Mono,
    ) -> Vec<(String, RegisterTask)> {
        if self.operations_by_id.len() >= PENDING_OPERATIONS_MAX {
            self.unsent_responses.push((command, Err(NotApplied(TOO_MANY_OPERATIONS_MESSAGE.to_owned()))));
            return Vec::new();
        }
        let (is_get, tasks) = (matches!(operation, StoreOperation::Get(_)), split_by_key(operation));
        if tasks.len() > KEYS_AT_ONCE_MAX {
            let why = format!("an operation can access at most {KEYS_AT_ONCE_MAX} keys");
            self.unsent_responses.push((command, Err(Refused(why))));
            return Vec::new();
        }
        if tasks.is_empty() {
            let nothing = if is_get { StoreOutcome::Values(Vec::new()) } else { StoreOutcome::Done };
            self.unsent_responses.push((command, Ok(nothing)));
            return Vec::new();
        }
        let (remaining_tasks, results) = (tasks.len(), vec![None; tasks.len()]);
        self.insert(
            command,
            PendingOperation {
                results_by_task: results,
                remaining_task_count: remaining_tasks,
                response_bytes: 0,
                deadline,
                has_sent_write: false,
                nodes_with_uploaded_bytes: holders,
            },
        );
        let task = |(index, (key, act))| {
            (
                key,
                RegisterTask {
                    requester: TaskRequester::LocalOperation(command, index),
                    operations: TaskOperations::Local(act),
                },
            )
        };
        tasks.into_iter().enumerate().map(task).collect()
    }

    /// Registers an operation that lists keys.
    pub fn start_key_listing(&mut self, command: CommandId, deadline: Mono) {
        let list = PendingOperation {
            results_by_task: Vec::new(),
            remaining_task_count: 1,
            response_bytes: 0,
            deadline,
            has_sent_write: false,
            nodes_with_uploaded_bytes: None,
        };
        self.insert(command, list);
    }

    fn insert(&mut self, id: CommandId, command: PendingOperation) {
        self.deadlines.insert((command.deadline, id));
        self.operations_by_id.insert(id, command);
    }

    /// Returns whether the requester of a task is still waiting for its result.
    pub fn is_task_result_awaited(&self, task: &RegisterTask) -> bool {
        match task.requester {
            TaskRequester::LocalOperation(command, _) => self.is_pending(command),
            TaskRequester::Peer(node, round) => self.forwarded_tasks.is_pending((node, round)),
        }
    }

    /// Returns whether a local operation is still pending.
    pub fn is_pending(&self, command: CommandId) -> bool {
        self.operations_by_id.contains_key(&command)
    }

    /// Returns the nodes that have the object's bytes, if the task commits an upload.
    pub fn nodes_with_uploaded_bytes(&self, task: &RegisterTask) -> Option<&[NodeId]> {
        let TaskRequester::LocalOperation(command, _) = task.requester else { return None };
        self.operations_by_id.get(&command)?.nodes_with_uploaded_bytes.as_deref()
    }

    /// Records that a task's write is being sent to the voters.
    pub fn mark_write_sent(&mut self, task: &RegisterTask) {
        if let TaskRequester::LocalOperation(command, _) = task.requester
            && task.operations != TaskOperations::Local(Act::Get)
            && let Some(command) = self.operations_by_id.get_mut(&command)
        {
            command.has_sent_write = true;
        }
    }

    pub fn respond(&mut self, command: CommandId, result: Result<StoreOutcome>) {
        if let Some(PendingOperation { deadline, .. }) = self.operations_by_id.remove(&command) {
            self.deadlines.remove(&(deadline, command));
            self.unsent_responses.push((command, result));
        }
    }

    /// Completes a task with the result of each of its operations. `results` is empty if the task was not
    /// executed.
    pub fn finish_task(&mut self, task: &RegisterTask, mut results: Vec<Result<Piece>>) {
        match task.requester {
            TaskRequester::LocalOperation(command, index) => {
                let result = results.pop().unwrap_or_else(|| Err(outcome_unknown_error()));
                self.record_task_result(command, index, result);
            }
            TaskRequester::Peer(node, round) if self.forwarded_tasks.finish((node, round)) => {
                self.forwarded_results.push(((node, round), results));
            }
            TaskRequester::Peer(..) => {}
        }
    }

    /// Records the result of one task of an operation. The operation completes with its last task or its
    /// first error.
    fn record_task_result(&mut self, id: CommandId, index: usize, result: Result<Piece>) {
        let Some(command) = self.operations_by_id.get_mut(&id) else { return };
        match result {
            Ok(task_result) => {
                command.response_bytes +=
                    if let Piece::Value(Some(value)) = &task_result { value.len() } else { 0 };
                if command.response_bytes > ANSWER_BYTES_MAX {
                    let most = ANSWER_BYTES_MAX >> 20;
                    let why = format!("the requested values exceed {most} MiB in total: request fewer keys");
                    return self.respond(id, Err(Refused(why)));
                }
                command.remaining_task_count -= usize::from(command.results_by_task[index].is_none());
                command.results_by_task[index] = Some(task_result);
                if command.remaining_task_count == 0 {
                    let outcome = combine_results(std::mem::take(&mut command.results_by_task));
                    self.respond(id, Ok(outcome));
                }
            }
            // The operation's other keys may still have been written.
            Err(error @ NotApplied(_)) if command.has_sent_write && command.results_by_task.len() > 1 => {
                self.respond(id, Err(Indeterminate(error.to_string())));
            }
            Err(error) => self.respond(id, Err(error)),
        }
    }

    /// Fails the operations whose deadline has passed.
    pub fn fail_overdue_operations(&mut self, now: Mono) {
        self.forwarded_tasks.remove_expired(now);
        while let Some((deadline, id)) = self.deadlines.first().copied()
            && deadline <= now
        {
            let may_be_written = self.operations_by_id.get(&id).is_some_and(|command| command.has_sent_write);
            let error = if may_be_written {
                outcome_unknown_error()
            } else {
                NotApplied(QUORUM_UNAVAILABLE_MESSAGE.to_owned())
            };
            self.respond(id, Err(error));
        }
    }

    /// Returns the earliest deadline of any pending operation.
    pub fn next_due(&self) -> Option<Mono> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Removes and returns the results of finished forwarded tasks.
    pub fn take_forwarded_results(&mut self) -> Vec<ForwardedResult> {
        std::mem::take(&mut self.forwarded_results)
    }

    pub fn take_responses(&mut self) -> Vec<(CommandId, Result<StoreOutcome>)> {
        std::mem::take(&mut self.unsent_responses)
    }
}

fn combine_results(results: Vec<Option<Piece>>) -> StoreOutcome {
    match results.first() {
        Some(Some(Piece::Value(_))) => {
            let value = |task_result| match task_result {
                Some(Piece::Value(value)) => value.map(Into::into),
                _ => None,
            };
            StoreOutcome::Values(results.into_iter().map(value).collect())
        }
        Some(Some(Piece::Number(number))) => StoreOutcome::Number(*number),
        Some(Some(Piece::Swapped(is_swapped))) => StoreOutcome::Swapped(*is_swapped),
        _ => StoreOutcome::Done,
    }
}
