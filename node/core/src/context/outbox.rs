//! Queues a node's outgoing messages and writes. A message that other nodes rely on is sent only after the
//! writes that it reports are durable.

use super::Context;
use crate::event::Event;
use crate::io::{BatchId, CommandId, Output, Write};
use crate::letter::Letter;
use crate::message::LeaseRequest;
use crate::voting::Vote;
use orbweave_model::{Hash, NodeId, SlotRange, WorkloadName, wire};
use orbweave_state::record::{RecordId, RecordKind};
use std::collections::{BTreeMap, VecDeque};

/// An action to run once a record is durable.
#[derive(Debug, Clone)]
pub(crate) enum AfterCommit {
    /// Reply to the command that submitted the record.
    Reply(CommandId),
    /// Notify the placer that its offer is accepted.
    AcceptOffer {
        /// The placer.
        to: NodeId,
        /// The ID of the offer.
        offer: u64,
        /// The workload of the offered slot.
        workload: WorkloadName,
        /// The offered slot.
        slot: u32,
    },
    /// Allow the newly claimed slots to start.
    Claimed {
        /// The workload.
        workload: WorkloadName,
        /// The slots.
        slots: SlotRange,
    },
    /// Notify a holder of exclusive work that its lease is granted.
    LeaseGranted {
        /// The holder.
        to: NodeId,
        /// The holder's request.
        request: LeaseRequest,
    },
    /// Start granting the leases that this node took over from the previous voters.
    LeasesInherited {
        /// The exclusive workload.
        workload: WorkloadName,
        /// The grants of the previous voters.
        votes: Vec<Vote>,
    },
}

/// A record waiting to be signed and published.
#[derive(Debug)]
pub(crate) struct Draft {
    pub kind: RecordKind,
    pub key: String,
    pub body: Vec<u8>,
    pub after_commit: Vec<AfterCommit>,
    /// Whether the record corrects a wrong version that peers may hold, and so must be published even if it
    /// is unchanged.
    pub is_correction: bool,
}

#[derive(Debug, Default)]
pub(super) struct Outbox {
    drafts: VecDeque<Draft>,
    outputs: VecDeque<Output>,
    /// Messages from this node to itself.
    loopback: VecDeque<Letter>,
    /// The writes of the next batch. `waiting` holds the messages to send once that batch is durable.
    writes: Vec<Write>,
    waiting: Vec<(NodeId, Letter)>,
    /// Messages waiting for batches that were passed to the driver but are not yet durable.
    uncommitted: BTreeMap<BatchId, Vec<(NodeId, Letter)>>,
    batch_count: u64,
}

impl Context {
    /// Queues an output for the driver.
    pub fn emit(&mut self, output: Output) {
        self.outbox.outputs.push_back(output);
    }

    /// Returns the next output, in the order of emission.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outbox.outputs.pop_front()
    }

    /// Replies to a command.
    pub fn reply(&mut self, id: CommandId, result: Result<(), String>) {
        self.emit(Output::Reply { id, result });
    }

    /// Emits an event for users and tests.
    pub fn notify(&mut self, event: Event) {
        self.emit(Output::Notify(Box::new(event)));
    }

    /// Allows or forbids members to fetch a job's blob from this node.
    pub fn share(&mut self, hash: Hash, with_members: bool) {
        self.emit(Output::Share { hash, with_members });
    }

    /// Sends a message to a node, which may be this node itself.
    pub fn send(&mut self, to: NodeId, message: impl Into<Letter>) {
        let message = message.into();
        if to == self.me {
            self.outbox.loopback.push_back(message);
        } else {
            self.emit(Output::Letter { to, bytes: message.encode() });
        }
    }

    /// Sends a message once the writes of the next batch are durable.
    pub fn send_after_commit(&mut self, to: NodeId, message: impl Into<Letter>) {
        let waiting = (to, message.into());
        // While the disk is not writable, queue only one response to a peer that keeps retrying.
        if self.disk.is_writable()
            || !self.outbox.uncommitted.values().flatten().any(|other| *other == waiting)
        {
            self.outbox.waiting.push(waiting);
        }
    }

    /// Returns the next message that this node sent to itself.
    pub fn next_loopback_message(&mut self) -> Option<Letter> {
        self.outbox.loopback.pop_front()
    }

    /// Queues a record to be published once it is durable.
    pub fn publish(&mut self, kind: RecordKind, key: &str, body: Vec<u8>, after: Vec<AfterCommit>) {
        self.outbox.drafts.push_back(Draft {
            kind,
            key: key.to_owned(),
            body,
            after_commit: after,
            is_correction: false,
        });
    }

    /// Queues a record that overrides one published by another incarnation or a clone of this node.
    pub fn publish_correction(&mut self, kind: RecordKind, key: &str, body: Vec<u8>) {
        let after = Vec::new();
        self.outbox.drafts.push_back(Draft {
            kind,
            key: key.to_owned(),
            body,
            after_commit: after,
            is_correction: true,
        });
    }

    /// Returns the next record to publish.
    pub fn next_draft(&mut self) -> Option<Draft> {
        self.outbox.drafts.pop_front()
    }

    /// Adds a write to the next batch.
    pub fn write(&mut self, write: Write) {
        self.outbox.writes.push(write);
    }

    /// Removes a record from the disk with the next batch.
    pub fn drop_record(&mut self, id: &RecordId) {
        self.write(Write::DropRecord { key: wire::encode(id) });
    }

    /// Returns whether the next batch contains any writes.
    pub fn has_writes(&self) -> bool {
        !self.outbox.writes.is_empty()
    }

    /// Returns the ID of the next batch.
    pub fn next_batch(&self) -> BatchId {
        BatchId(self.outbox.batch_count + 1)
    }

    /// Passes the next batch to the driver to persist, and returns its ID.
    pub fn commit(&mut self) -> BatchId {
        self.outbox.batch_count += 1;
        let batch = BatchId(self.outbox.batch_count);
        let waiting = std::mem::take(&mut self.outbox.waiting);
        if !waiting.is_empty() {
            self.outbox.uncommitted.insert(batch, waiting);
        }
        let writes = std::mem::take(&mut self.outbox.writes);
        self.emit(Output::Persist { batch, writes });
        batch
    }

    /// Removes and returns the messages that were waiting for `batch` to become durable.
    pub fn take_committed_messages(&mut self, batch: BatchId) -> Option<Vec<(NodeId, Letter)>> {
        self.outbox.uncommitted.remove(&batch)
    }
}
