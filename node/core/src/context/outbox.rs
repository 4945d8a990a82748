//! Queues a node's outgoing messages and writes. A message that other nodes rely on is sent only after the
//! writes that it reports are durable.

use super::Context;
use crate::interface::{Event, Output};
use crate::io::{BatchId, CommandId, Write};
use crate::message::{Datagram, LeaseRequest};
use crate::peer_message::PeerMessage;
use crate::voting::Vote;
use orbweave_model::{Hash, NodeId, SlotRange, WorkloadName, limit, wire};
use orbweave_state::record::{RecordId, RecordKind};
use std::collections::{BTreeMap, VecDeque};

/// An action to run once a record is durable.
#[derive(Debug, Clone)]
pub(crate) enum AfterCommitAction {
    /// Reply to the command that submitted the record.
    ReplyToCommand(CommandId),
    /// Notify the placer that its offer is accepted.
    AcceptOffer {
        /// The placer that sent the offer.
        placer: NodeId,
        /// The ID of the offer.
        offer_id: u64,
        /// The workload of the offered slot.
        workload: WorkloadName,
        /// The offered slot.
        slot: u32,
    },
    /// Allow the newly claimed slots to start.
    StartClaimedSlots {
        /// The workload to which the claimed slots belong.
        workload: WorkloadName,
        /// The newly claimed slots.
        slots: SlotRange,
    },
    /// Notify a holder of exclusive work that its lease is granted.
    SendLeaseGrant {
        /// The node that requested the lease.
        requester: NodeId,
        /// The lease request that was granted.
        request: LeaseRequest,
    },
    /// Start granting the leases that this node took over from the previous voters.
    StartGrantingInheritedLeases {
        /// The exclusive workload whose leases this node took over.
        workload: WorkloadName,
        /// The leases that the previous voters had granted.
        votes: Vec<Vote>,
    },
}

/// A record waiting to be signed and published.
#[derive(Debug)]
pub(crate) struct RecordDraft {
    pub kind: RecordKind,
    pub key: String,
    pub body: Vec<u8>,
    pub after_commit_actions: Vec<AfterCommitAction>,
    /// Whether the record corrects a wrong version that peers may hold, and so must be published even if it
    /// is unchanged.
    pub is_correction: bool,
}

#[derive(Debug, Default)]
pub(super) struct Outbox {
    record_drafts: VecDeque<RecordDraft>,
    outputs: VecDeque<Output>,
    /// Messages from this node to itself.
    loopback_messages: VecDeque<PeerMessage>,
    /// The disk writes of the next batch.
    pending_writes: Vec<Write>,
    messages_awaiting_next_write_batch: Vec<(NodeId, PeerMessage)>,
    /// Messages waiting for batches that were passed to the driver but are not yet durable.
    messages_by_uncommitted_batch: BTreeMap<BatchId, Vec<(NodeId, PeerMessage)>>,
    write_batch_count: u64,
}

impl Context {
    /// Queues an output for the driver.
    pub fn emit(&mut self, output: Output) {
        self.outbox.outputs.push_back(output);
    }

    /// Removes and returns the oldest output that `matches`.
    pub fn take_output(&mut self, matches: impl Fn(&Output) -> bool) -> Option<Output> {
        self.outbox.outputs.remove(self.outbox.outputs.iter().position(matches)?)
    }

    #[cfg(test)]
    pub fn poll_output(&mut self) -> Option<Output> {
        self.take_output(|_| true)
    }

    /// Replies to a command.
    pub fn reply(&mut self, id: CommandId, result: Result<(), String>) {
        self.emit(Output::Reply { id, result });
    }

    /// Emits an event for users and tests.
    pub fn emit_event(&mut self, event: Event) {
        self.emit(Output::Notify(Box::new(event)));
    }

    /// Allows or forbids members to fetch a job's blob from this node.
    pub fn set_blob_shared(&mut self, hash: Hash, with_members: bool) {
        self.emit(Output::Share { hash, with_members });
    }

    /// Sends a message to a node, which may be this node itself.
    pub fn send(&mut self, to: NodeId, message: impl Into<PeerMessage>) {
        let message = message.into();
        if to == self.me {
            self.outbox.loopback_messages.push_back(message);
        } else {
            let bytes = self.encode_with_mark(message);
            self.emit(Output::Message { to, bytes });
        }
    }

    /// Sends a message to another node: as a datagram if it fits, because a stream costs ten times as much.
    pub fn send_unreliably(&mut self, to: NodeId, message: PeerMessage) {
        let payload = self.encode_with_mark(message);
        let datagram =
            (payload.len() < limit::DATAGRAM_BYTES_MAX).then(|| Datagram::PeerMessage(&payload).encode());
        self.emit(match datagram.filter(|datagram| datagram.len() <= limit::DATAGRAM_BYTES_MAX) {
            Some(bytes) => Output::Datagram { to, bytes },
            None => Output::Message { to, bytes: payload },
        });
    }

    fn encode_with_mark(&self, mut message: PeerMessage) -> Vec<u8> {
        message.mark_mut().into_iter().for_each(|mark| *mark = self.durable_progress);
        message.encode()
    }

    /// Sends a message once the writes of the next batch are durable.
    pub fn send_after_commit(&mut self, to: NodeId, message: impl Into<PeerMessage>) {
        let waiting = (to, message.into());
        // While the disk is not writable, queue only one response to a peer that keeps retrying.
        if self.disk.is_writable()
            || !self.outbox.messages_by_uncommitted_batch.values().flatten().any(|other| *other == waiting)
        {
            self.outbox.messages_awaiting_next_write_batch.push(waiting);
        }
    }

    /// Returns the next message that this node sent to itself.
    pub fn next_loopback_message(&mut self) -> Option<PeerMessage> {
        self.outbox.loopback_messages.pop_front()
    }

    /// Queues a record to be published once it is durable.
    pub fn publish_record(
        &mut self,
        kind: RecordKind,
        key: &str,
        body: Vec<u8>,
        after: Vec<AfterCommitAction>,
    ) {
        self.advances_progress |= matches!(kind, RecordKind::VOTE | RecordKind::ROSTER);
        self.outbox.record_drafts.push_back(RecordDraft {
            kind,
            key: key.to_owned(),
            body,
            after_commit_actions: after,
            is_correction: false,
        });
    }

    /// Queues a record that overrides one published by another incarnation or a clone of this node.
    pub fn publish_correcting_record(&mut self, kind: RecordKind, key: &str, body: Vec<u8>) {
        let after = Vec::new();
        self.outbox.record_drafts.push_back(RecordDraft {
            kind,
            key: key.to_owned(),
            body,
            after_commit_actions: after,
            is_correction: true,
        });
    }

    /// Returns the next record to publish.
    pub fn next_record_draft(&mut self) -> Option<RecordDraft> {
        self.outbox.record_drafts.pop_front()
    }

    /// Adds a write to the next batch of disk writes.
    pub fn queue_write(&mut self, write: Write) {
        self.advances_progress |= matches!(write, Write::PutEntry { .. });
        self.queue_uncounted_write(write);
    }

    /// Like [`Context::queue_write`], for a write whose loss would not make this node's disk untrustworthy.
    pub fn queue_uncounted_write(&mut self, write: Write) {
        if let Write::PutEntry { key, value } = &write {
            self.value_reads.bytes_since_trim += (key.len() + value.len()) as u64;
        }
        self.outbox.pending_writes.push(write);
    }

    /// Removes a record from the disk with the next batch.
    pub fn drop_record(&mut self, id: &RecordId) {
        self.queue_write(Write::DropRecord { key: wire::encode(id) });
    }

    /// Returns whether any disk writes are waiting for the next batch.
    pub fn has_pending_writes(&self) -> bool {
        !self.outbox.pending_writes.is_empty()
    }

    /// Returns the ID that the next batch of disk writes will have.
    pub fn next_batch_id(&self) -> BatchId {
        BatchId(self.outbox.write_batch_count + 1)
    }

    /// Passes the pending disk writes to the driver as one batch to persist, and returns the batch's ID.
    pub fn commit_batch(&mut self) -> BatchId {
        self.outbox.write_batch_count += 1;
        let batch = BatchId(self.outbox.write_batch_count);
        let waiting = std::mem::take(&mut self.outbox.messages_awaiting_next_write_batch);
        if !waiting.is_empty() {
            self.outbox.messages_by_uncommitted_batch.insert(batch, waiting);
        }
        let writes = std::mem::take(&mut self.outbox.pending_writes);
        self.emit(Output::Persist { batch, writes });
        batch
    }

    /// Removes and returns the messages that were waiting for `batch` to become durable.
    pub fn take_messages_awaiting_batch(&mut self, batch: BatchId) -> Option<Vec<(NodeId, PeerMessage)>> {
        self.outbox.messages_by_uncommitted_batch.remove(&batch)
    }
}
