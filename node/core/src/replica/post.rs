//! Messages to other nodes, together in one letter each, and to this node itself. What speaks of something
//! durable waits for the disk.

use crate::durability::extension::{CopyMessage, Extension};
use crate::io::BatchId;
use crate::register::{Content, RegisterAct, RegisterBody, RegisterMessage, RegisterPiece};
use crate::replica::Answer;
use orbweave_model::{NodeId, WorkloadName};
use std::collections::{BTreeMap, VecDeque};

/// What goes together: it fits a datagram, if the first message does.
const TOGETHER_BYTES: usize = 1_000;
/// Ballots, marks and names of a message that has any; and what any other takes.
const REQUEST_BYTES: usize = 160;
const ANSWER_BYTES: usize = 32;

#[derive(Debug, Default)]
pub(crate) struct Post {
    to: BTreeMap<NodeId, VecDeque<RegisterMessage>>,
    own: VecDeque<RegisterMessage>,
    /// Answers, by the batch that makes them true.
    waiting: BTreeMap<BatchId, Vec<(Option<NodeId>, RegisterMessage)>>,
    durable: BatchId,
    /// Messages about copies, each with the batch that it waits for.
    copies: VecDeque<(BatchId, NodeId, Extension)>,
}

/// About how long a message is.
fn bytes(message: &RegisterMessage) -> usize {
    let value = |content: &Content| content.value.as_ref().map_or(0, |value| value.len());
    match &message.body {
        RegisterBody::Accept(place, _, content, _) => REQUEST_BYTES + place.key.len() + value(content),
        RegisterBody::Held(_, content) | RegisterBody::Promised(_, content, _) => {
            REQUEST_BYTES + value(content)
        }
        RegisterBody::Read(place)
        | RegisterBody::Prepare(place, _)
        | RegisterBody::Forget(place, _)
        | RegisterBody::List(place) => REQUEST_BYTES / 2 + place.key.len(),
        RegisterBody::Listed(..) | RegisterBody::Copied(..) | RegisterBody::Copy(..) => TOGETHER_BYTES,
        RegisterBody::Forward(place, forwarded) => {
            let value = |act: &RegisterAct| match act {
                RegisterAct::Set(Some(value)) => value.len(),
                RegisterAct::Swap(was, value) => was.as_ref().map_or(0, |was| was.len()) + value.len(),
                _ => 0,
            };
            REQUEST_BYTES + place.key.len() + forwarded.acts.iter().map(value).sum::<usize>()
        }
        RegisterBody::Answered(results) => {
            let value = |result: &Result<RegisterPiece, String>| match result {
                Ok(RegisterPiece::Value(Some(value))) => value.len(),
                Err(why) => why.len(),
                _ => 0,
            };
            results.iter().map(|result| ANSWER_BYTES + value(result)).sum()
        }
        RegisterBody::Accepted | RegisterBody::Refused(_) => ANSWER_BYTES,
    }
}

impl Post {
    /// Sends something. `to` is none for this node itself.
    pub fn send(&mut self, to: Option<NodeId>, round: u64, body: RegisterBody) {
        let message = RegisterMessage { round, body };
        match to {
            Some(node) => self.to.entry(node).or_default().push_back(message),
            None => self.own.push_back(message),
        }
    }

    /// Sends an answer once it holds.
    pub fn answer(&mut self, to: Option<NodeId>, round: u64, (body, batch): Answer) {
        if batch <= self.durable {
            return self.send(to, round, body);
        }
        self.waiting.entry(batch).or_default().push((to, RegisterMessage { round, body }));
    }

    /// Sends a message about a copy, once a batch is durable. It replaces an unsent one of the same session.
    pub fn send_copy(
        &mut self,
        (to, workload, session): (NodeId, WorkloadName, u64),
        message: CopyMessage,
        after: Option<BatchId>,
    ) {
        self.copies.retain(|(_, node, unsent)| {
            *node != to || !matches!(unsent, Extension::Copy(_, other, _) if *other == session)
        });
        self.copies.push_back((after.unwrap_or(BatchId(0)), to, Extension::Copy(workload, session, message)));
    }

    pub fn poll_copy(&mut self) -> Option<(NodeId, Extension)> {
        let ready = self.copies.iter().position(|(after, ..)| *after <= self.durable)?;
        self.copies.remove(ready).map(|(_, to, message)| (to, message))
    }

    /// Whether anything waited for it.
    pub fn on_persisted(&mut self, batch: BatchId) -> bool {
        self.durable = self.durable.max(batch);
        let later = self.waiting.split_off(&BatchId(batch.0.saturating_add(1)));
        let ready = std::mem::replace(&mut self.waiting, later);
        let had_any = !ready.is_empty();
        for (to, RegisterMessage { round, body }) in ready.into_values().flatten() {
            self.send(to, round, body);
        }
        had_any
    }

    pub fn next_own(&mut self) -> Option<RegisterMessage> {
        self.own.pop_front()
    }

    pub fn poll_letter(&mut self) -> Option<(NodeId, Vec<RegisterMessage>)> {
        let mut entry = self.to.first_entry()?;
        let node = *entry.key();
        let (mut letter, mut sum) = (Vec::new(), 0);
        while let Some(message) = entry.get().front() {
            sum += bytes(message);
            if !letter.is_empty() && sum > TOGETHER_BYTES {
                break;
            }
            letter.extend(entry.get_mut().pop_front());
        }
        if entry.get().is_empty() {
            entry.remove();
        }
        Some((node, letter))
    }
}
