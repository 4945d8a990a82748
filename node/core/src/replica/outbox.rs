//! The outbox for register messages to other nodes and to this node itself. Messages to the same node are
//! coalesced. A response that reports durable state waits for the disk.

use crate::io::BatchId;
use crate::peer_message::PeerMessage;
use crate::protocol::store_copy::CopyMessage;
use crate::register::{Content, RegisterAct, RegisterBody, RegisterMessage, RegisterPiece};
use crate::replica::DeferredResponse;
use orbweave_model::{NodeId, WorkloadName};
use std::collections::{BTreeMap, VecDeque};

/// Maximum total size in bytes of register messages that are coalesced into one message to a node. Chosen so
/// that the result fits in a datagram if the first message does.
const COALESCED_BYTES_MAX: usize = 1_000;
/// Estimated size in bytes of the ballots, write marks and names in a register message. The separate
/// `SHORT_RESPONSE_BYTES` is the size of a message without them.
const MESSAGE_OVERHEAD_BYTES: usize = 160;
const SHORT_RESPONSE_BYTES: usize = 32;

#[derive(Debug, Default)]
pub(crate) struct RegisterOutbox {
    queued_messages_by_peer: BTreeMap<NodeId, VecDeque<RegisterMessage>>,
    loopback_messages: VecDeque<RegisterMessage>,
    /// Responses that wait for the disk, by the batch of writes that must be durable before they are sent.
    responses_awaiting_disk_batch: BTreeMap<BatchId, Vec<(Option<NodeId>, RegisterMessage)>>,
    last_durable_batch: BatchId,
    /// Messages of the copy protocol, each with the batch of disk writes that must be durable before it is
    /// sent, and its recipient.
    copy_messages: VecDeque<(BatchId, NodeId, PeerMessage)>,
}

/// Estimates the encoded size of a message.
fn estimate_size(message: &RegisterMessage) -> usize {
    let value = |content: &Content| content.value.as_ref().map_or(0, |value| value.len());
    match &message.body {
        RegisterBody::Accept(place, _, content, _) => {
            MESSAGE_OVERHEAD_BYTES + place.key.len() + value(content)
        }
        RegisterBody::Held(_, content) | RegisterBody::Promised(_, content, _) => {
            MESSAGE_OVERHEAD_BYTES + value(content)
        }
        RegisterBody::Read(place)
        | RegisterBody::Prepare(place, _)
        | RegisterBody::Forget(place, _)
        | RegisterBody::List(place) => MESSAGE_OVERHEAD_BYTES / 2 + place.key.len(),
        RegisterBody::Listed(..) | RegisterBody::Copied(..) | RegisterBody::Copy(..) => COALESCED_BYTES_MAX,
        RegisterBody::Forward(place, forwarded) => {
            let value = |act: &RegisterAct| match act {
                RegisterAct::Set(Some(value)) => value.len(),
                RegisterAct::Swap(expected, value) => {
                    expected.as_ref().map_or(0, |expected| expected.len()) + value.len()
                }
                _ => 0,
            };
            MESSAGE_OVERHEAD_BYTES + place.key.len() + forwarded.acts.iter().map(value).sum::<usize>()
        }
        RegisterBody::Answered(results) => {
            let value = |result: &Result<RegisterPiece, String>| match result {
                Ok(RegisterPiece::Value(Some(value))) => value.len(),
                Err(why) => why.len(),
                _ => 0,
            };
            results.iter().map(|result| SHORT_RESPONSE_BYTES + value(result)).sum()
        }
        RegisterBody::Accepted | RegisterBody::Refused(_) => SHORT_RESPONSE_BYTES,
    }
}

impl RegisterOutbox {
    /// Queues a message. If `to` is `None`, the recipient is this node.
    pub fn send(&mut self, to: Option<NodeId>, round: u64, body: RegisterBody) {
        let message = RegisterMessage { round, body };
        match to {
            Some(node) => self.queued_messages_by_peer.entry(node).or_default().push_back(message),
            None => self.loopback_messages.push_back(message),
        }
    }

    /// Queues a response, to be sent once the batch of disk writes that it depends on is durable.
    pub fn send_when_durable(&mut self, to: Option<NodeId>, round: u64, (body, batch): DeferredResponse) {
        if batch <= self.last_durable_batch {
            return self.send(to, round, body);
        }
        self.responses_awaiting_disk_batch
            .entry(batch)
            .or_default()
            .push((to, RegisterMessage { round, body }));
    }

    /// Queues a message of the copy protocol, to be sent once the batch `after` is durable. It replaces any
    /// unsent message of the same session.
    pub fn send_copy_message(
        &mut self,
        (to, workload, session): (NodeId, WorkloadName, u64),
        message: CopyMessage,
        after: Option<BatchId>,
    ) {
        self.copy_messages.retain(|(_, node, unsent)| {
            *node != to || !matches!(unsent, PeerMessage::Copy(_, other, _) if *other == session)
        });
        self.copy_messages.push_back((
            after.unwrap_or(BatchId(0)),
            to,
            PeerMessage::Copy(workload, session, message),
        ));
    }

    pub fn poll_copy_message(&mut self) -> Option<(NodeId, PeerMessage)> {
        let ready = self.copy_messages.iter().position(|(after, ..)| *after <= self.last_durable_batch)?;
        self.copy_messages.remove(ready).map(|(_, to, message)| (to, message))
    }

    /// Releases the responses that were waiting for `batch`. Returns whether there were any.
    pub fn on_persisted(&mut self, batch: BatchId) -> bool {
        self.last_durable_batch = self.last_durable_batch.max(batch);
        let later = self.responses_awaiting_disk_batch.split_off(&BatchId(batch.0.saturating_add(1)));
        let ready = std::mem::replace(&mut self.responses_awaiting_disk_batch, later);
        let had_any = !ready.is_empty();
        for (to, RegisterMessage { round, body }) in ready.into_values().flatten() {
            self.send(to, round, body);
        }
        had_any
    }

    pub fn poll_loopback(&mut self) -> Option<RegisterMessage> {
        self.loopback_messages.pop_front()
    }

    pub fn poll_messages(&mut self) -> Option<(NodeId, Vec<RegisterMessage>)> {
        let mut entry = self.queued_messages_by_peer.first_entry()?;
        let node = *entry.key();
        let (mut messages, mut sum) = (Vec::new(), 0);
        while let Some(message) = entry.get().front() {
            sum += estimate_size(message);
            if !messages.is_empty() && sum > COALESCED_BYTES_MAX {
                break;
            }
            messages.extend(entry.get_mut().pop_front());
        }
        if entry.get().is_empty() {
            entry.remove();
        }
        Some((node, messages))
    }
}
