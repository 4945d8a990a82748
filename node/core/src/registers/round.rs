//! The state of one CASPaxos round on a register: a quorum read, or a two-phase write. A round only evaluates
//! responses, and sends no messages itself.
//!
//! A write starts with the prepare phase, in which a quorum of voters promises to reject lower ballots and
//! reports its contents. The newest of these is the register's current state. The updated contents go to all
//! voters, and the write is complete once a quorum has accepted them. Each write leaves a mark. After a
//! conflict with another proposer, the next attempt either finds the previous attempt's mark or can conclude
//! that it had no effect.

use super::batching::RoundBatchId;
use super::commands::{RegisterTask, outcome_unknown_error};
use super::draft::{Act, Piece, Result, TaskOperations};
use super::transfers::{SlowTransfers, TransferWaits, is_large};
use super::view::VoterSet;
use crate::common::{Quorum, agreed_value};
use crate::interface::Direction;
use crate::register::{Ballot, Content, WRITERS_MAX};
use orbweave_model::plant::DataDefect;
use orbweave_model::{Mono, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a round waits for unavailable voters before it follows a minority to a ballot that is far ahead.
const UNAVAILABLE_VOTERS_TIMEOUT: Duration = Duration::from_secs(2);

/// The phase of a round, with the responses received so far.
#[derive(Debug)]
pub(super) enum RoundStage {
    /// Waiting for the backoff delay to elapse before the next attempt.
    BackingOff,
    /// Waiting for the coordinator to which the tasks were forwarded.
    AwaitingCoordinator(NodeId),
    Reading(BTreeMap<NodeId, (Ballot, Content)>),
    Preparing(Ballot, BTreeMap<NodeId, (Ballot, Content, u64)>),
    Accepting(Box<AcceptPhase>),
}

#[derive(Debug)]
pub(super) struct AcceptPhase {
    pub ballot: Ballot,
    /// The ballot for this node's next write. Voters promise it when they accept the current write, so that
    /// the next write can skip the prepare phase.
    pub next_ballot: Option<Ballot>,
    pub content: Content,
    /// Size of the store in bytes.
    pub store_size_bytes: u64,
    pub accepting_voters: BTreeSet<NodeId>,
    /// The result of each operation of each task.
    pub results_by_task: Vec<Vec<Result<Piece>>>,
}

/// A write attempt that may have taken effect.
#[derive(Debug)]
struct WriteAttempt {
    write_id: (u64, u64),
    /// The register's write count including this attempt.
    register_write_count: u64,
    results_by_task: Vec<Vec<Result<Piece>>>,
}

#[derive(Debug)]
pub(super) struct PaxosRound {
    /// ID of the round. It changes with each stage.
    pub id: u64,
    pub voters: VoterSet,
    pub stage: RoundStage,
    /// The tasks to execute. Empty if the round removes a tombstone or repairs the register.
    pub tasks: Vec<RegisterTask>,
    /// Whether the round only writes the current contents to all voters again.
    pub is_repair: bool,
    /// The batch in which the round was started.
    pub round_batch_id: Option<RoundBatchId>,
    write_attempts: Vec<WriteAttempt>,
    refusals_by_voter: BTreeMap<NodeId, Ballot>,
    transfer_waits: TransferWaits,
    /// Whether all voters were queried, rather than only a quorum.
    pub has_queried_all_voters: bool,
    /// Whether this node's replica gets the prepare request only after another voter has promised.
    pub is_own_promise_delayed: bool,
    /// Start of the prepare phase of the write in progress.
    pub prepare_started_at: Option<Mono>,
    /// Time at which the current stage times out.
    pub stage_deadline: Mono,
    pub failed_attempt_count: u32,
    started_at: Mono,
}

/// The outcome of a round's earlier write attempts.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum AttemptOutcome {
    /// No attempt took effect, and none can take effect later.
    NotApplied,
    /// An attempt took effect, or may have, with these results.
    Applied(Vec<Vec<Result<Piece>>>),
}

fn is_same_content(one: &Content, other: &Content) -> bool {
    std::ptr::eq(one, other) || one == other || DataDefect::ValuesUnverified.is_on()
}

impl PaxosRound {
    pub fn new(
        number: u64,
        voters: VoterSet,
        (tasks, batch): (Vec<RegisterTask>, Option<RoundBatchId>),
        now: Mono,
    ) -> Self {
        let (attempts, refused) = (Vec::new(), BTreeMap::new());
        Self {
            id: number,
            voters,
            stage: RoundStage::BackingOff,
            tasks,
            is_repair: false,
            round_batch_id: batch,
            write_attempts: attempts,
            refusals_by_voter: refused,
            transfer_waits: TransferWaits::new(now),
            has_queried_all_voters: false,
            is_own_promise_delayed: false,
            prepare_started_at: None,
            stage_deadline: now,
            failed_attempt_count: 0,
            started_at: now,
        }
    }

    pub fn is_read_only(&self) -> bool {
        !self.tasks.is_empty()
            && self.tasks.iter().all(|task| task.operations == TaskOperations::Local(Act::Get))
    }

    /// Returns whether the round removes a tombstone, which requires all voters to accept the deletion.
    pub fn is_tombstone_removal(&self) -> bool {
        self.is_maintenance() && !self.is_repair
    }

    /// Returns whether no client waits for the round.
    pub fn is_maintenance(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Returns whether the contents that `voter` has reported differ from another voter's under the same ballot.
    /// One of the two copies is then damaged.
    pub fn is_disputed(&self, voter: NodeId) -> bool {
        let report = |node: &NodeId| match &self.stage {
            RoundStage::Reading(held) => held.get(node).map(|(ballot, content)| (*ballot, content)),
            RoundStage::Preparing(_, held) => held.get(node).map(|(ballot, content, _)| (*ballot, content)),
            _ => None,
        };
        let Some((ballot, content)) = report(&voter) else { return false };
        let mut others = self.voters.nodes.iter().filter(|node| **node != voter).filter_map(report);
        others.any(|other| other.0 == ballot && !is_same_content(content, other.1))
    }

    /// Returns whether the round needs the store's current size rather than a cached size. That is the case
    /// if it changes an object, because a single object can fill a container.
    pub fn needs_store_size(&self) -> bool {
        let is_change = |act: &Act| matches!(act, Act::Change(_));
        self.tasks.iter().any(|task| match &task.operations {
            TaskOperations::Local(act) => is_change(act),
            TaskOperations::Forwarded(forwarded) => forwarded.acts.iter().any(is_change),
        })
    }

    /// Moves the round to `stage`, which times out at `due`.
    pub fn enter_stage(&mut self, stage: RoundStage, now: Mono, due: Mono) {
        self.refusals_by_voter.clear();
        self.transfer_waits = TransferWaits::new(now);
        self.is_own_promise_delayed = false;
        (self.stage, self.stage_deadline) = (stage, due);
    }

    /// Returns the voters that have not responded in the current stage.
    pub fn pending_voters(&self) -> Vec<NodeId> {
        let has_responded = |node: &NodeId| {
            self.refusals_by_voter.contains_key(node)
                || match &self.stage {
                    RoundStage::BackingOff | RoundStage::AwaitingCoordinator(_) => true,
                    RoundStage::Reading(held) => held.contains_key(node),
                    RoundStage::Preparing(_, promised) => promised.contains_key(node),
                    RoundStage::Accepting(accepting) => accepting.accepting_voters.contains(node),
                }
        };
        self.voters.nodes.iter().copied().filter(|node| !has_responded(node)).collect()
    }

    /// Returns the voters that were sent the current stage's request and have not responded.
    pub fn silent_voters(&self, me: NodeId) -> Vec<NodeId> {
        let mut voters = self.pending_voters();
        voters.retain(|voter| !(self.is_own_promise_delayed && *voter == me));
        voters
    }

    /// Returns the register contents that a quorum of voters reports under the same ballot, or `None` if no
    /// quorum agrees yet.
    pub fn agreed_content(&self) -> Option<&Content> {
        let RoundStage::Reading(held) = &self.stage else { return None };
        let has_quorum = |one: &&(Ballot, Content)| {
            let agrees = |other: &(Ballot, Content)| one.0 == other.0 && is_same_content(&one.1, &other.1);
            Quorum(&self.voters.nodes).has_majority(|node| held.get(node).is_some_and(agrees))
        };
        held.values().find(has_quorum).map(|(_, content)| content)
    }

    /// Returns whether a quorum has responded to the read.
    pub fn has_read_quorum(&self) -> bool {
        let RoundStage::Reading(held) = &self.stage else { return false };
        Quorum(&self.voters.nodes).has_majority(|node| held.contains_key(node))
    }

    /// Returns whether a read that has timed out must continue as a write. While all other voters are silent, the read
    /// is repeated instead: the link may only be slow, and a write would discard the responses that are on their way.
    pub fn has_read_failed(&self, me: NodeId) -> bool {
        let RoundStage::Reading(held) = &self.stage else { return false };
        self.has_read_quorum() || self.has_refusals() || held.keys().any(|voter| *voter != me)
    }

    /// Returns whether it is no longer possible for a quorum of voters to report the same ballot in this
    /// read, regardless of the outstanding responses.
    pub fn is_read_agreement_impossible(&self) -> bool {
        let RoundStage::Reading(held) = &self.stage else { return false };
        let missing = self.pending_voters().len();
        let count = |ballot: Ballot| held.values().filter(|(reported, _)| *reported == ballot).count();
        let largest_group = held.values().map(|(ballot, _)| count(*ballot)).max().unwrap_or(0);
        largest_group + missing < Quorum(&self.voters.nodes).majority_size()
    }

    /// Returns the round's ballot, the newest reported contents and the store's size, once a quorum has
    /// promised, unless those contents are disputed.
    pub fn prepare_phase_result(&self) -> Option<(Ballot, Content, u64)> {
        let RoundStage::Preparing(ballot, promised) = &self.stage else { return None };
        if !Quorum(&self.voters.nodes).has_majority(|node| promised.contains_key(node)) {
            return None;
        }
        // Use the minimum, so that one voter that overstates the size cannot make the store appear full.
        let bytes = promised.values().map(|(.., bytes)| *bytes).min().unwrap_or(0);
        let newest_ballot = promised.values().map(|(ballot, ..)| *ballot).max()?;
        let mut newest =
            promised.values().filter(|(ballot, ..)| *ballot == newest_ballot).map(|(_, content, _)| content);
        // Overwriting the value is the way out if no two copies agree.
        let overwrites = self
            .tasks
            .first()
            .is_some_and(|task| matches!(task.operations, TaskOperations::Local(Act::Set(_))));
        let content = agreed_value(newest.clone()).or_else(|| newest.next().filter(|_| overwrites))?;
        Some((*ballot, content.clone(), bytes))
    }

    /// Returns whether a quorum of voters reported the newest contents in the prepare phase.
    pub fn quorum_has_newest_content(&self) -> bool {
        let RoundStage::Preparing(_, promised) = &self.stage else { return false };
        let newest = promised.values().map(|(ballot, ..)| *ballot).max();
        let holds = |node: &NodeId| promised.get(node).map(|(ballot, ..)| *ballot) == newest;
        newest.is_some() && Quorum(&self.voters.nodes).has_majority(holds)
    }

    /// Determines whether an earlier write attempt of this round took effect, by looking for its write mark
    /// in the register's current contents.
    pub fn earlier_attempt_outcome(&self, content: &Content) -> AttemptOutcome {
        let done = self.write_attempts.iter().find(|attempt| content.marks.contains(&attempt.write_id));
        if let Some(attempt) = done {
            return AttemptOutcome::Applied(attempt.results_by_task.clone());
        }
        // So many other nodes have written since that the attempt's mark may have been evicted.
        let may_be_evicted = |attempt: &WriteAttempt| {
            let since = content.writes.saturating_sub(attempt.register_write_count);
            content.marks.len() == WRITERS_MAX && since >= WRITERS_MAX as u64
        };
        if self.write_attempts.iter().any(may_be_evicted) {
            return AttemptOutcome::Applied(vec![vec![Err(outcome_unknown_error())]; self.tasks.len()]);
        }
        AttemptOutcome::NotApplied
    }

    /// Returns whether this round has sent an earlier write attempt, which may have taken effect.
    pub fn has_write_attempts(&self) -> bool {
        !self.write_attempts.is_empty()
    }

    /// Records a write attempt, which may take effect from this point on.
    pub fn record_attempt(&mut self, mark: (u64, u64), write_count: u64, results: Vec<Vec<Result<Piece>>>) {
        self.write_attempts.push(WriteAttempt {
            write_id: mark,
            register_write_count: write_count,
            results_by_task: results,
        });
    }

    /// Returns whether enough voters have accepted the write: a quorum, or all of them for a cleanup.
    pub fn is_write_accepted(&self) -> bool {
        let RoundStage::Accepting(accepting) = &self.stage else { return false };
        let holds = |node: &NodeId| accepting.accepting_voters.contains(node);
        if self.is_tombstone_removal() {
            self.voters.nodes.iter().all(holds)
        } else {
            Quorum(&self.voters.nodes).has_majority(holds)
        }
    }

    /// Records a voter's refusal. Returns whether too many voters have refused for the stage to succeed.
    pub fn record_refusal(&mut self, node: NodeId, ballot: Ballot) -> bool {
        self.refusals_by_voter.insert(node, ballot);
        let remaining = self.voters.nodes.len().saturating_sub(self.refusals_by_voter.len());
        self.is_tombstone_removal() || remaining < Quorum(&self.voters.nodes).majority_size()
    }

    /// Returns the voters that a stage which has timed out should still wait for, because its request or their
    /// response may be crossing a slow link. After a conflict, the round must start again instead.
    pub fn voters_in_transit(&mut self, transfers: &SlowTransfers, now: Mono) -> Vec<NodeId> {
        let direction = match &self.stage {
            _ if self.refusals_by_voter.values().any(|ballot| *ballot != Ballot::default()) => {
                return Vec::new();
            }
            RoundStage::Reading(_) if self.has_queried_all_voters && !self.has_read_quorum() => {
                Direction::Incoming
            }
            RoundStage::Preparing(..) => Direction::Incoming,
            RoundStage::Accepting(accepting) if is_large(&accepting.content) => Direction::Outgoing,
            _ => return Vec::new(),
        };
        let mut voters = self.pending_voters();
        voters.retain(|voter| self.transfer_waits.should_wait(transfers, now, (*voter, direction)));
        voters
    }

    /// Returns whether a voter has only refused the repeat of a prepare request, whose promise may still be arriving.
    pub fn is_promise_in_transit(
        &self,
        transfers: &SlowTransfers,
        now: Mono,
        (voter, refusal): (NodeId, Ballot),
    ) -> bool {
        matches!(self.stage, RoundStage::Preparing(ballot, _) if ballot == refusal)
            && self.transfer_waits.is_first_response_in_transit(transfers, now, voter)
    }

    /// Makes the voters that have refused count as pending again.
    pub fn forget_refusals(&mut self) {
        self.refusals_by_voter.clear();
    }

    /// Forgets refusals above `max_credible_us` while most voters are silent. They are no conflict, and the
    /// other responses may only be slow.
    pub fn forget_far_refusals(&mut self, max_credible_us: u64, me: NodeId) {
        let silent = self.silent_voters(me);
        if !Quorum(&self.voters.nodes).has_majority(|voter| !silent.contains(voter)) {
            self.refusals_by_voter.retain(|_, ballot| ballot.0 <= max_credible_us);
        }
    }

    /// Returns whether any voter has refused.
    pub fn has_refusals(&self) -> bool {
        !self.refusals_by_voter.is_empty()
    }

    /// Returns the ballot that the next attempt must exceed, based on the ballots in the voters' refusals. A
    /// ballot above `max_credible_us` is ignored unless a quorum needs the voter that reports it.
    pub fn ballot_to_exceed(&self, max_credible_us: u64, me: NodeId, now: Mono) -> Ballot {
        let is_overdue = now.since(self.started_at) >= UNAVAILABLE_VOTERS_TIMEOUT;
        let silent = if now >= self.stage_deadline { self.silent_voters(me) } else { Vec::new() };
        let refused = |node: &NodeId| {
            let refusal = self.refusals_by_voter.get(node).copied();
            let is_unavailable = refusal == Some(Ballot::default()) || silent.contains(node);
            (!(is_overdue && is_unavailable)).then(|| refusal.unwrap_or_default())
        };
        let mut refused: Vec<Ballot> = self.voters.nodes.iter().filter_map(refused).collect();
        refused.sort_unstable();
        let quorum_ballot =
            refused.get(Quorum(&self.voters.nodes).majority_size() - 1).copied().unwrap_or_default();
        refused
            .into_iter()
            .filter(|ballot| ballot.0 <= max_credible_us)
            .max()
            .unwrap_or_default()
            .max(quorum_ballot)
    }
}
