//! Write forwarding. Nodes forward the writes of a busy store to one of its voters, the coordinator, which
//! batches them and so avoids conflicts between proposers.
//!
//! The coordinator is not a leader: a node that gets no response proposes the write itself. A forwarded task
//! specifies the highest ballot under which it may be executed, and the write mark that it leaves in the
//! register. After a timeout, the sender uses a higher ballot, and first checks for that mark to learn
//! whether the task was executed.

use super::commands::{RegisterTask, TaskRequester, outcome_unknown_error};
use super::draft::{Act, Piece, TaskOperations};
use super::proposing::TASKS_PER_ROUND_MAX;
use super::round::RoundStage;
use super::view::{RegistersView, VoterSet};
use super::{RegisterId, Registers, is_current_store, register_address};
use crate::context::Context;
use crate::durability::StoreError::Indeterminate;
use crate::object::ObjectChange;
use crate::register::{Ballot, ForwardedTask, Place, RegisterBody};
use crate::replica::ballot_time_at;
use orbweave_model::{Branch, Mono, NodeId, WorkloadName};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Minimum number of writes in one batch that marks a store as busy. Writes to a busy store are forwarded to
/// a single coordinating voter for `BUSY_STORE_DURATION`.
const BUSY_STORE_WRITE_THRESHOLD: usize = 4;
const BUSY_STORE_DURATION: Duration = Duration::from_secs(10);
/// Timeout for a forwarded task, after which the sender proposes the task itself.
const FORWARD_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a voter is not chosen as write coordinator after it failed to respond to a forwarded task.
const COORDINATOR_COOLDOWN: Duration = Duration::from_secs(10);
/// Maximum number of forwarded tasks that a write coordinator tracks. The separate `FORWARDED_BYTES_MAX`
/// limits the total size of the pending tasks.
const FORWARDED_TASKS_MAX: usize = 16_384;
const FORWARDED_BYTES_MAX: usize = 64 << 20;

/// Tasks that other nodes have forwarded to this node.
#[derive(Debug, Default)]
pub(super) struct ForwardedTasks {
    /// Size in bytes of each pending task, or `None` once the task has finished, by sender and round ID.
    /// Finished tasks are kept until they expire, to reject duplicates.
    task_sizes: BTreeMap<(NodeId, u64), Option<usize>>,
    task_expiry_queue: VecDeque<(Mono, (NodeId, u64))>,
    pending_bytes: usize,
}

impl ForwardedTasks {
    /// Registers a forwarded task. Returns `false` if it is a duplicate or a limit is reached.
    fn try_add(&mut self, now: Mono, id: (NodeId, u64), bytes: usize) -> bool {
        self.remove_expired(now);
        let has_capacity =
            self.task_sizes.len() < FORWARDED_TASKS_MAX && self.pending_bytes + bytes <= FORWARDED_BYTES_MAX;
        if !has_capacity || self.task_sizes.contains_key(&id) {
            return false;
        }
        self.task_sizes.insert(id, Some(bytes));
        self.task_expiry_queue.push_back((now + 2 * FORWARD_TIMEOUT, id));
        self.pending_bytes += bytes;
        true
    }

    pub fn is_pending(&self, id: (NodeId, u64)) -> bool {
        matches!(self.task_sizes.get(&id), Some(Some(_)))
    }

    /// Marks a task as finished. Returns whether it was pending.
    pub fn finish(&mut self, id: (NodeId, u64)) -> bool {
        let bytes = self.task_sizes.get_mut(&id).and_then(Option::take);
        self.pending_bytes -= bytes.unwrap_or(0);
        bytes.is_some()
    }

    pub fn remove_expired(&mut self, now: Mono) {
        while let Some((_, id)) = self.task_expiry_queue.pop_front_if(|(end, _)| *end <= now) {
            self.finish(id);
            self.task_sizes.remove(&id);
        }
    }
}

/// State for choosing the write coordinator, the voter to which writes to a busy store are forwarded. Tracks
/// the busy workloads and the unresponsive voters.
#[derive(Debug, Default)]
pub(super) struct WriteCoordinatorSelector {
    busy_until_by_workload: BTreeMap<WorkloadName, Mono>,
    avoided_until_by_voter: BTreeMap<NodeId, Mono>,
}

impl WriteCoordinatorSelector {
    /// Marks a workload's stores as busy, so that their writes are forwarded to a coordinator. Called after a
    /// conflict between proposers.
    pub fn mark_stores_contended(&mut self, now: Mono, workload: &WorkloadName) {
        self.busy_until_by_workload.insert(workload.clone(), now + BUSY_STORE_DURATION);
    }

    pub fn mark_busy_if_many_writes<'r>(
        &mut self,
        now: Mono,
        registers: impl ExactSizeIterator<Item = &'r RegisterId>,
    ) {
        if registers.len() >= BUSY_STORE_WRITE_THRESHOLD {
            registers.for_each(|(workload, _)| {
                if self
                    .busy_until_by_workload
                    .get(workload)
                    .is_none_or(|until| *until < now + BUSY_STORE_DURATION / 2)
                {
                    self.mark_stores_contended(now, workload);
                }
            });
        }
    }

    /// Returns the voter to which writes to a workload's stores are currently forwarded. Returns `None` if
    /// the stores are not busy, or if this node is the coordinator.
    fn remote_coordinator(
        &mut self,
        ctx: &Context,
        workload: &WorkloadName,
        voters: &VoterSet,
    ) -> Option<NodeId> {
        let now = ctx.now.mono;
        if self.busy_until_by_workload.get(workload).is_none_or(|until| *until <= now) {
            self.busy_until_by_workload.remove(workload);
            return None;
        }
        self.avoided_until_by_voter.retain(|_, until| *until > now);
        let first = voters.nodes.iter().find(|node| !self.avoided_until_by_voter.contains_key(node))?;
        (*first != ctx.me).then_some(*first)
    }
}

impl Registers {
    /// Forwards the tasks of a register's current round to the write coordinator, if that is another node.
    /// Returns whether the tasks were forwarded.
    pub(super) fn try_forward_to_coordinator(&mut self, ctx: &mut Context, register: &RegisterId) -> bool {
        // The coordinator's ballot would be past the task's limit.
        if self.proposer_state.is_ballot_floor_far_ahead(ctx, &register.0) {
            return false;
        }
        let round = self.proposer_state.current_round_mut(register);
        // An earlier attempt by this node could still take effect.
        let Some(round) = round.filter(|round| !round.is_tombstone_removal() && !round.has_write_attempts())
        else {
            return false;
        };
        let acts = round.tasks.iter().map(|task| match &task.operations {
            // Only this node knows which voters have the bytes of its upload.
            TaskOperations::Local(_) if self.pending_operations.nodes_with_uploaded_bytes(task).is_some() => {
                None
            }
            // Never execute a write after reporting that nothing was written.
            TaskOperations::Local(act) => {
                self.pending_operations.is_task_result_awaited(task).then(|| act.clone())
            }
            // A forwarded task is not forwarded again.
            TaskOperations::Forwarded(_) => None,
        });
        let Some(acts) = acts.collect::<Option<Vec<Act>>>() else { return false };
        let Some(coordinator) =
            self.write_coordinator_selector.remote_coordinator(ctx, &register.0, &round.voters)
        else {
            return false;
        };
        self.write_sequence_number += 1;
        let (mark, until) = ((self.writer_id, self.write_sequence_number), ctx.now.mono + FORWARD_TIMEOUT);
        let forwarded =
            ForwardedTask { mark, until: ballot_time_at(ctx.wall_time() + FORWARD_TIMEOUT), acts };
        if !round.is_read_only() {
            round.tasks.iter().for_each(|task| self.pending_operations.mark_write_sent(task));
            // If the response is lost, the mark proves that the write happened, but any return value is
            // unknown.
            let result = |act: &Act| match act {
                Act::Set(_) | Act::Change(ObjectChange::Abandon(_) | ObjectChange::Delete) => Ok(Piece::Done),
                _ => Err(outcome_unknown_error()),
            };
            round.record_attempt(mark, 0, forwarded.acts.iter().map(|act| vec![result(act)]).collect());
        }
        self.proposer_state.raise_ballot_floor(&register.0, forwarded.until);
        let Some((number, voters)) = self.proposer_state.enter_stage(
            ctx,
            register,
            RoundStage::AwaitingCoordinator(coordinator),
            until,
        ) else {
            return false;
        };
        self.outbox.send(
            Some(coordinator),
            number,
            RegisterBody::Forward(register_address(register, voters.id), forwarded),
        );
        true
    }

    /// Falls back to proposing locally after the coordinator refused a task or timed out.
    pub(super) fn on_forward_failed(
        &mut self,
        ctx: &mut Context,
        register: &RegisterId,
        coordinator: NodeId,
    ) {
        Branch::RegisterForwardFailed.mark();
        self.write_coordinator_selector
            .avoided_until_by_voter
            .insert(coordinator, ctx.now.mono + COORDINATOR_COOLDOWN);
        self.start_prepare_phase(ctx, register);
    }

    pub(super) fn on_forward_response(
        &mut self,
        ctx: &mut Context,
        view: &RegistersView<'_>,
        register: &RegisterId,
        results: Vec<std::result::Result<Piece, String>>,
    ) {
        if results.is_empty() {
            return self.start_prepare_phase(ctx, register);
        }
        let Some(round) = self.proposer_state.current_round_mut(register) else { return };
        let tasks = std::mem::take(&mut round.tasks);
        self.end_round(register);
        // The response contains only the error's text, so treat the outcome as indeterminate.
        let mut results = results.into_iter().map(|result| result.map_err(Indeterminate));
        for task in &tasks {
            let result = results.next().unwrap_or_else(|| Err(outcome_unknown_error()));
            self.pending_operations.finish_task(task, vec![result]);
        }
        self.start_next_round(ctx, view, register, None);
    }

    /// Handles a task that another node forwarded.
    pub(super) fn on_forwarded_task(
        &mut self,
        ctx: &mut Context,
        view: &RegistersView<'_>,
        (from, round): (NodeId, u64),
        (place, forwarded): (Place, ForwardedTask),
    ) {
        let Place { workload, store, key, .. } = place;
        let bytes = forwarded.acts.iter().map(|act| match act {
            Act::Get | Act::Add(_) | Act::Change(_) => 0,
            Act::Set(value) => value.as_ref().map_or(0, |value| value.len()),
            Act::Swap(expected, value) => {
                expected.as_ref().map_or(0, |expected| expected.len()) + value.len()
            }
        });
        let bytes = bytes.sum::<usize>()
            + key.len()
            + size_of::<ForwardedTask>()
            + forwarded.acts.len() * size_of::<Act>();
        let is_acceptable = view.store_lookup.own_voter_set_id(&workload).is_some()
            && view.store_lookup.may_access_stores(from)
            && is_current_store(&store, view.store_lookup.store_creation_time(&workload))
            && forwarded.acts.len() <= TASKS_PER_ROUND_MAX
            && ctx.disk.is_writable();
        if !is_acceptable
            || !self.pending_operations.forwarded_tasks.try_add(ctx.now.mono, (from, round), bytes)
        {
            return self.outbox.send(Some(from), round, RegisterBody::Refused(Ballot::default()));
        }
        let register = (workload, (store, key));
        self.round_batcher.enqueue_register(ctx.now.mono, false, register.clone());
        let task = RegisterTask {
            requester: TaskRequester::Peer(from, round),
            operations: TaskOperations::Forwarded(forwarded),
        };
        self.proposer_state.enqueue_task(register, task);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_and_excess_forwarded_tasks_are_refused() {
        let (mut forwards, peer, now) = (ForwardedTasks::default(), NodeId([1; 32]), Mono(0));
        assert!(forwards.try_add(now, (peer, 1), 10));
        assert!(!forwards.try_add(now, (peer, 1), 10), "duplicate of a pending task");
        assert!(forwards.finish((peer, 1)) && !forwards.finish((peer, 1)));
        assert!(!forwards.try_add(now, (peer, 1), 10), "duplicate of a finished task");
        assert!(!forwards.try_add(now, (peer, 2), FORWARDED_BYTES_MAX + 1));
        let accepted = (2..).take_while(|round| forwards.try_add(now, (peer, *round), 1)).count();
        assert_eq!(accepted, FORWARDED_TASKS_MAX - 1);
        let later = now + 2 * FORWARD_TIMEOUT;
        assert!(forwards.try_add(later, (peer, 1), FORWARDED_BYTES_MAX), "all earlier tasks have expired");
    }
}
