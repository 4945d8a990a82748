//! One round on a register: reading what most voters hold, or writing it, in two steps. It answers what it
//! is to do next, and sends nothing itself.
//!
//! A write is prepared first: most voters promise to take part in no lower ballot, and say what they hold.
//! The newest of that is the register; what is made of it goes to all voters, and is done once most of them
//! hold it. Each write leaves a mark. If another node came between, the next attempt finds the mark of the
//! one before, or knows that it had no effect.

use super::batching::Batch;
use super::commands::{Task, indeterminate};
use super::draft::{Act, Piece, Result, Work};
use super::view::Voters;
use crate::common::Quorum;
use crate::register::{Ballot, Content, WRITERS_MAX};
use orbweave_model::{Mono, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// What a round waits for.
#[derive(Debug)]
pub(super) enum Stage {
    /// The next attempt.
    Pausing,
    /// Another node that does it.
    Forwarded(NodeId),
    Reading(BTreeMap<NodeId, (Ballot, Content)>),
    Preparing(Ballot, BTreeMap<NodeId, (Ballot, Content, u64)>),
    Accepting(Box<Accepting>),
}

#[derive(Debug)]
pub(super) struct Accepting {
    pub ballot: Ballot,
    /// Promised with it, for the next write of this node.
    pub next: Option<Ballot>,
    pub content: Content,
    /// What the store holds.
    pub bytes: u64,
    pub done: BTreeSet<NodeId>,
    /// What comes of each act of each task.
    pub results: Vec<Vec<Result<Piece>>>,
}

/// A write that may have been done.
#[derive(Debug)]
struct Attempt {
    mark: (u64, u64),
    /// The number of writes with it.
    number: u64,
    results: Vec<Vec<Result<Piece>>>,
}

#[derive(Debug)]
pub(super) struct Round {
    /// Of this stage.
    pub number: u64,
    pub voters: Voters,
    pub stage: Stage,
    /// None where it removes what is deleted.
    pub tasks: Vec<Task>,
    /// With which others it began.
    pub batch: Option<Batch>,
    attempts: Vec<Attempt>,
    refused: BTreeMap<NodeId, Ballot>,
    /// Whether all voters were asked, and not just enough of them.
    pub asked_all: bool,
    /// When the write was prepared that is on its way.
    pub begun: Option<Mono>,
    /// When it is to go on, though nobody answers.
    pub due: Mono,
    pub failures: u32,
}

/// What became of the attempts before.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// None had an effect, nor will have one.
    Nothing,
    /// This came of it.
    Done(Vec<Vec<Result<Piece>>>),
}

impl Round {
    pub fn new(number: u64, voters: Voters, (tasks, batch): (Vec<Task>, Option<Batch>), now: Mono) -> Self {
        let (attempts, refused) = (Vec::new(), BTreeMap::new());
        Self {
            number,
            voters,
            stage: Stage::Pausing,
            tasks,
            batch,
            attempts,
            refused,
            asked_all: false,
            begun: None,
            due: now,
            failures: 0,
        }
    }

    pub fn only_reads(&self) -> bool {
        !self.tasks.is_empty() && self.tasks.iter().all(|task| task.work == Work::Own(Act::Get))
    }

    /// Whether it removes what is deleted. Then all voters must hold the deletion.
    pub fn cleans(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Whether it needs to know what the store holds now: objects are so large that one may fill it.
    pub fn fills(&self) -> bool {
        let is_change = |act: &Act| matches!(act, Act::Change(_));
        self.tasks.iter().any(|task| match &task.work {
            Work::Own(act) => is_change(act),
            Work::Forwarded(forwarded) => forwarded.acts.iter().any(is_change),
        })
    }

    /// The next stage begins.
    pub fn enter(&mut self, stage: Stage, due: Mono) {
        self.refused.clear();
        (self.stage, self.due) = (stage, due);
    }

    /// Voters that did not answer yet.
    pub fn silent(&self) -> Vec<NodeId> {
        let has_answered = |node: &NodeId| {
            self.refused.contains_key(node)
                || match &self.stage {
                    Stage::Pausing | Stage::Forwarded(_) => true,
                    Stage::Reading(held) => held.contains_key(node),
                    Stage::Preparing(_, promised) => promised.contains_key(node),
                    Stage::Accepting(accepting) => accepting.done.contains(node),
                }
        };
        self.voters.nodes.iter().copied().filter(|node| !has_answered(node)).collect()
    }

    /// What most voters hold by the same ballot. None if that is not known, or not so.
    pub fn agreed(&self) -> Option<&Content> {
        let Stage::Reading(held) = &self.stage else { return None };
        let is_most = |ballot: Ballot| {
            Quorum(&self.voters.nodes).is_most(|node| held.get(node).is_some_and(|(of, _)| *of == ballot))
        };
        held.values().find(|(ballot, _)| is_most(*ballot)).map(|(_, content)| content)
    }

    /// Whether most voters said what they hold.
    pub fn is_heard(&self) -> bool {
        let Stage::Reading(held) = &self.stage else { return false };
        Quorum(&self.voters.nodes).is_most(|node| held.contains_key(node))
    }

    /// Whether most voters answered, and those that did not cannot make them agree.
    pub fn differs(&self) -> bool {
        let Stage::Reading(held) = &self.stage else { return false };
        let missing = self.silent().len();
        let count = |ballot: Ballot| held.values().filter(|(of, _)| *of == ballot).count();
        let most = held.values().map(|(ballot, _)| count(*ballot)).max().unwrap_or(0);
        most + missing < Quorum(&self.voters.nodes).size()
    }

    /// The newest content that any of most voters holds, once these have promised; and what the store holds.
    pub fn promised(&self) -> Option<(Ballot, Content, u64)> {
        let Stage::Preparing(ballot, promised) = &self.stage else { return None };
        if !Quorum(&self.voters.nodes).is_most(|node| promised.contains_key(node)) {
            return None;
        }
        // One voter that says too much does not fill the store.
        let bytes = promised.values().map(|(.., bytes)| *bytes).min().unwrap_or(0);
        let (_, content, _) = promised.values().max_by_key(|(ballot, ..)| *ballot)?;
        Some((*ballot, content.clone(), bytes))
    }

    /// Whether most voters hold the newest content already.
    pub fn is_held(&self) -> bool {
        let Stage::Preparing(_, promised) = &self.stage else { return false };
        let newest = promised.values().map(|(ballot, ..)| *ballot).max();
        let holds = |node: &NodeId| promised.get(node).map(|(ballot, ..)| *ballot) == newest;
        newest.is_some() && Quorum(&self.voters.nodes).is_most(holds)
    }

    /// What became of the attempts before, by what the register holds now.
    pub fn fate(&self, content: &Content) -> Fate {
        let done = self.attempts.iter().find(|attempt| content.marks.contains(&attempt.mark));
        if let Some(attempt) = done {
            return Fate::Done(attempt.results.clone());
        }
        // So many others wrote since that its mark may have made room.
        let is_forgotten = |attempt: &Attempt| {
            let since = content.writes.saturating_sub(attempt.number);
            content.marks.len() == WRITERS_MAX && since >= WRITERS_MAX as u64
        };
        if self.attempts.iter().any(is_forgotten) {
            return Fate::Done(vec![vec![Err(indeterminate())]; self.tasks.len()]);
        }
        Fate::Nothing
    }

    /// Whether any of it may be done already.
    pub fn has_tried(&self) -> bool {
        !self.attempts.is_empty()
    }

    /// It may be done from now on.
    pub fn attempt(&mut self, mark: (u64, u64), number: u64, results: Vec<Vec<Result<Piece>>>) {
        self.attempts.push(Attempt { mark, number, results });
    }

    /// Whether enough voters hold what was sent to them.
    pub fn is_accepted(&self) -> bool {
        let Stage::Accepting(accepting) = &self.stage else { return false };
        let holds = |node: &NodeId| accepting.done.contains(node);
        if self.cleans() {
            self.voters.nodes.iter().all(holds)
        } else {
            Quorum(&self.voters.nodes).is_most(holds)
        }
    }

    /// A voter refuses. Whether too many do.
    pub fn refuse(&mut self, node: NodeId, ballot: Ballot) -> bool {
        self.refused.insert(node, ballot);
        let left = self.voters.nodes.len().saturating_sub(self.refused.len());
        self.cleans() || left < Quorum(&self.voters.nodes).size()
    }

    /// Whether any voter refuses.
    pub fn is_refused(&self) -> bool {
        !self.refused.is_empty()
    }

    /// The ballot that the next attempt must exceed. What one voter alone says counts up to `credible`.
    pub fn refused_at(&self, credible: u64) -> Ballot {
        let refused = |node: &NodeId| self.refused.get(node).copied().unwrap_or_default();
        let mut refused: Vec<Ballot> = self.voters.nodes.iter().map(refused).collect();
        refused.sort_unstable();
        let by_most = refused.get(Quorum(&self.voters.nodes).size() - 1).copied().unwrap_or_default();
        refused.into_iter().filter(|ballot| ballot.0 <= credible).max().unwrap_or_default().max(by_most)
    }
}
