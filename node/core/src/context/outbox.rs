//! What a node has to send and to write. A message that others rely on is sent after the writes
//! that it speaks of are durable.

use super::Context;
use crate::event::Event;
use crate::io::{BatchId, CommandId, Output, Write};
use crate::letter::Letter;
use crate::message::LeaseRequest;
use crate::voting::Vote;
use orbweave_model::{Hash, NodeId, SlotRange, WorkloadName, wire};
use orbweave_state::record::{RecordId, RecordKind};
use std::collections::{BTreeMap, VecDeque};

/// What happens once a record is durable.
#[derive(Debug, Clone)]
pub(crate) enum AfterCommit {
    /// Tell the person who handed it in.
    Reply(CommandId),
    /// Tell the placer that its offer is accepted.
    Answer {
        /// The placer.
        to: NodeId,
        /// Its offer.
        offer: u64,
        /// Of which workload.
        workload: WorkloadName,
        /// Which slot of it.
        slot: u32,
    },
    /// Go on with slots that are now claimed.
    Claimed {
        /// The workload.
        workload: WorkloadName,
        /// The slots.
        slots: SlotRange,
    },
    /// Tell a holder of exclusive work that its slot is lent.
    Lent {
        /// The holder.
        to: NodeId,
        /// What it asked.
        request: LeaseRequest,
    },
    /// Lend what this node took over from the voters before.
    Followed {
        /// Of which workload.
        workload: WorkloadName,
        /// To whom it was lent.
        votes: Vec<Vote>,
    },
}

/// A record that is to be signed and published.
#[derive(Debug)]
pub(crate) struct Draft {
    pub kind: RecordKind,
    pub key: String,
    pub body: Vec<u8>,
    pub after: Vec<AfterCommit>,
    /// Whether others may hold something else, so that it is news though this node published it before.
    pub contradicts: bool,
}

#[derive(Debug, Default)]
pub(super) struct Outbox {
    drafts: VecDeque<Draft>,
    outputs: VecDeque<Output>,
    /// Of this node to itself.
    own: VecDeque<Letter>,
    /// Writes of the next batch, and letters that wait for it.
    writes: Vec<Write>,
    waiting: Vec<(NodeId, Letter)>,
    /// Letters that wait for batches which are handed over.
    uncommitted: BTreeMap<BatchId, Vec<(NodeId, Letter)>>,
    batches: u64,
}

impl Context {
    /// Something for the driver to do.
    pub fn emit(&mut self, output: Output) {
        self.outbox.outputs.push_back(output);
    }

    /// The next output, in the order in which they were emitted.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outbox.outputs.pop_front()
    }

    /// Answers a command.
    pub fn reply(&mut self, id: CommandId, result: Result<(), String>) {
        self.emit(Output::Reply { id, result });
    }

    /// Tells people and tests.
    pub fn notify(&mut self, event: Event) {
        self.emit(Output::Notify(Box::new(event)));
    }

    /// Members may fetch a blob of a job here from now on, or not any more.
    pub fn share(&mut self, hash: Hash, with_members: bool) {
        self.emit(Output::Share { hash, with_members });
    }

    /// Sends a letter, to this node itself too.
    pub fn send(&mut self, to: NodeId, letter: impl Into<Letter>) {
        let letter = letter.into();
        if to == self.me {
            self.outbox.own.push_back(letter);
        } else {
            self.emit(Output::Letter { to, bytes: letter.encode() });
        }
    }

    /// Sends a letter once the writes of the next batch are durable.
    pub fn send_after_commit(&mut self, to: NodeId, letter: impl Into<Letter>) {
        let waiting = (to, letter.into());
        // A peer that asks again and again while the disk takes no writes is answered once.
        if self.disk.writes() || !self.outbox.uncommitted.values().flatten().any(|other| *other == waiting) {
            self.outbox.waiting.push(waiting);
        }
    }

    /// The next letter of this node to itself.
    pub fn next_own_letter(&mut self) -> Option<Letter> {
        self.outbox.own.pop_front()
    }

    /// Publishes a record, once it is durable.
    pub fn publish(&mut self, kind: RecordKind, key: &str, body: Vec<u8>, after: Vec<AfterCommit>) {
        self.outbox.drafts.push_back(Draft { kind, key: key.to_owned(), body, after, contradicts: false });
    }

    /// The same where others hold what another life of this node published, or a clone.
    pub fn contradict(&mut self, kind: RecordKind, key: &str, body: Vec<u8>) {
        let after = Vec::new();
        self.outbox.drafts.push_back(Draft { kind, key: key.to_owned(), body, after, contradicts: true });
    }

    /// The next record to publish.
    pub fn next_draft(&mut self) -> Option<Draft> {
        self.outbox.drafts.pop_front()
    }

    /// Writes with the next batch.
    pub fn write(&mut self, write: Write) {
        self.outbox.writes.push(write);
    }

    /// Removes a record from the disk with the next batch.
    pub fn drop_record(&mut self, id: &RecordId) {
        self.write(Write::DropRecord { key: wire::encode(id) });
    }

    /// Whether the next batch has anything to write.
    pub fn has_writes(&self) -> bool {
        !self.outbox.writes.is_empty()
    }

    /// The next batch.
    pub fn next_batch(&self) -> BatchId {
        BatchId(self.outbox.batches + 1)
    }

    /// Hands the next batch over to the driver.
    pub fn commit(&mut self) -> BatchId {
        self.outbox.batches += 1;
        let batch = BatchId(self.outbox.batches);
        let waiting = std::mem::take(&mut self.outbox.waiting);
        if !waiting.is_empty() {
            self.outbox.uncommitted.insert(batch, waiting);
        }
        let writes = std::mem::take(&mut self.outbox.writes);
        self.emit(Output::Persist { batch, writes });
        batch
    }

    /// The letters that waited for a batch which is durable now.
    pub fn committed(&mut self, batch: BatchId) -> Option<Vec<(NodeId, Letter)>> {
        self.outbox.uncommitted.remove(&batch)
    }
}
