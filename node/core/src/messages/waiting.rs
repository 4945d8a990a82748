//! The message queue: the targets of each message, the delivery progress per target, and quota accounting.
//! Messages and their targets are persisted; the progress is not.

use super::DeliveryTarget;
use crate::context::Context;
use crate::entry::DatabaseEntry;
use crate::io::Write;
use crate::messaging::custody::{Custody, CustodyEntry};
use crate::messaging::{DeliveryId, Message, MessageId, Quota, Urgency};
use orbweave_model::{Mono, NodeId, Wall, WorkloadName, wire};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum number of messages queued on one node.
const QUEUED_MESSAGES_MAX: usize = 16_384;
/// Divisor applied to the message queue's capacity to get the quota of one source. Each publishing workload
/// and each peer is a separate source.
const SOURCE_QUOTA_DIVISOR: u64 = 4;

/// Number of bytes charged to a message's queue quota for each additional delivery target, beyond the first.
pub(super) const QUOTA_BYTES_PER_EXTRA_TARGET: u64 = 512;

/// Sort key of a queued message: most urgent first, then in order of arrival.
pub(super) type QueuePosition = (Reverse<Urgency>, u64);

/// The origin of a queued message, which determines the quota that the message is charged to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum MessageSource {
    /// A local workload that published the message.
    Workload(WorkloadName),
    /// A peer that transferred the message.
    Peer(NodeId),
}

/// The delivery stage of a message for one target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DeliveryStage {
    /// The message has not been persisted yet.
    AwaitingPersist,
    /// The message can be delivered or forwarded.
    ReadyToSend,
    /// The message is waiting for a retry.
    BackingOff,
    /// The message was transferred or offered to a peer, under this request ID.
    SentToPeer(u64),
    /// A local instance is processing the message.
    Delivering(DeliveryId),
}

/// The delivery state of a message for one target.
#[derive(Debug, Clone, Copy)]
pub(super) struct TargetDeliveryState {
    pub stage: DeliveryStage,
    /// Number of custody transfers so far.
    pub hop_count: u32,
    /// Number of consecutive times that an instance or a peer rejected the message.
    pub rejection_count: u32,
    /// A peer that may have taken custody but has not confirmed it.
    pub unconfirmed_custodian: Option<NodeId>,
}

/// A message in this node's custody.
#[derive(Debug)]
pub(super) struct QueuedMessage {
    pub message: Message,
    pub source: MessageSource,
    /// Bytes charged against the quota, for memory and disk.
    charged_bytes: u64,
    pub targets: BTreeMap<DeliveryTarget, TargetDeliveryState>,
    /// Workloads excluded from [`DeliveryTarget::UnresolvedSubscribers`].
    pub excluded_workloads: Vec<WorkloadName>,
    /// When the message was queued on this node.
    pub queued_at: Mono,
    /// When the message expires.
    pub expires_at: Mono,
    /// The wall-clock expiry time of a message restored from disk. Cleared once it has been checked against a
    /// trusted clock.
    pub wall_clock_expiry: Option<Wall>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct QueueUsage {
    pub message_count: usize,
    pub total_bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct MessageQueue {
    messages_by_queue_number: BTreeMap<u64, QueuedMessage>,
    queue_numbers_by_message_id: BTreeMap<MessageId, u64>,
    /// Message numbers ordered by expiry.
    numbers_by_expiry: BTreeSet<(Mono, u64)>,
    /// The messages that can be delivered or forwarded, by target.
    ready_messages_by_target: BTreeMap<DeliveryTarget, BTreeSet<QueuePosition>>,
    usage_by_source: BTreeMap<MessageSource, QueueUsage>,
    total_usage: QueueUsage,
    last_message_number: u64,
}

impl QueueUsage {
    fn add(&mut self, bytes: u64) {
        (self.message_count, self.total_bytes) = (self.message_count + 1, self.total_bytes + bytes);
    }

    fn remove(&mut self, bytes: u64) {
        (self.message_count, self.total_bytes) =
            (self.message_count.saturating_sub(1), self.total_bytes.saturating_sub(bytes));
    }

    fn has_capacity_for(&self, bytes: u64, quota_divisor: u64, bytes_max: u64) -> bool {
        self.message_count < QUEUED_MESSAGES_MAX / quota_divisor as usize
            && self.total_bytes.saturating_add(bytes) <= bytes_max / quota_divisor
    }
}

impl MessageQueue {
    /// Checks that `source` may queue another `bytes` bytes. If not, returns the exceeded quota and its
    /// current usage.
    ///
    /// Part of the capacity is reserved for local workloads, because a peer's message can wait at the peer.
    pub fn check_capacity(
        &self,
        source: &MessageSource,
        bytes: u64,
        bytes_max: u64,
    ) -> Result<(), (Quota, QueueUsage)> {
        let own = self.usage_by_source.get(source).copied().unwrap_or_default();
        if !own.has_capacity_for(bytes, SOURCE_QUOTA_DIVISOR, bytes_max) {
            return Err((Quota::Workload, own));
        }
        let required = match source {
            MessageSource::Workload(_) => bytes,
            MessageSource::Peer(_) => bytes.saturating_add(bytes_max / SOURCE_QUOTA_DIVISOR),
        };
        if self.total_usage.has_capacity_for(required, 1, bytes_max) {
            Ok(())
        } else {
            Err((Quota::Node, self.total_usage))
        }
    }

    pub fn bytes_of_sources(&self, counts: impl Fn(&MessageSource) -> bool) -> u64 {
        self.usage_by_source
            .iter()
            .filter(|(source, _)| counts(source))
            .map(|(_, usage)| usage.total_bytes)
            .sum()
    }

    /// Inserts a message that has no targets yet, and returns the number that identifies it in the queue.
    pub fn insert(&mut self, queued: QueuedMessage) -> u64 {
        self.last_message_number += 1;
        let bytes = queued.message.len();
        self.usage_by_source.entry(queued.source.clone()).or_default().add(bytes);
        self.total_usage.add(bytes);
        self.queue_numbers_by_message_id.insert(queued.message.id, self.last_message_number);
        self.numbers_by_expiry.insert((queued.expires_at, self.last_message_number));
        self.messages_by_queue_number.insert(self.last_message_number, queued);
        self.last_message_number
    }

    pub fn queue_number_of(&self, message: MessageId) -> Option<u64> {
        self.queue_numbers_by_message_id.get(&message).copied()
    }

    pub fn get(&self, number: u64) -> Option<&QueuedMessage> {
        self.messages_by_queue_number.get(&number)
    }

    pub fn get_mut(&mut self, number: u64) -> Option<&mut QueuedMessage> {
        self.messages_by_queue_number.get_mut(&number)
    }

    /// Returns the earliest expiry and the number of its message.
    pub fn next_expiry(&self) -> Option<(Mono, u64)> {
        self.numbers_by_expiry.first().copied()
    }

    /// Changes the expiry of a message.
    pub fn set_expiry(&mut self, number: u64, at: Mono) {
        if let Some(queued) = self.messages_by_queue_number.get_mut(&number) {
            self.numbers_by_expiry.remove(&(queued.expires_at, number));
            self.numbers_by_expiry.insert((at, number));
            queued.expires_at = at;
        }
    }

    /// Returns all messages with their numbers, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &QueuedMessage)> {
        self.messages_by_queue_number.iter().map(|(number, queued)| (*number, queued))
    }

    /// Returns the messages that can be delivered or forwarded, by target.
    pub fn ready_messages_by_target(&self) -> &BTreeMap<DeliveryTarget, BTreeSet<QueuePosition>> {
        &self.ready_messages_by_target
    }

    pub fn target_state_mut(
        &mut self,
        number: u64,
        target: &DeliveryTarget,
    ) -> Option<&mut TargetDeliveryState> {
        self.messages_by_queue_number.get_mut(&number)?.targets.get_mut(target)
    }

    /// Adds a delivery target to a queued message, or raises the hop count of an existing target. Delivery to
    /// that target then waits until the change is persisted, unless an instance is already processing the
    /// message.
    pub fn add_target(&mut self, number: u64, target: &DeliveryTarget, hops: u32) {
        let Some(queued) = self.messages_by_queue_number.get_mut(&number) else { return };
        if !queued.targets.is_empty() && !queued.targets.contains_key(target) {
            queued.charged_bytes += QUOTA_BYTES_PER_EXTRA_TARGET;
            self.total_usage.total_bytes += QUOTA_BYTES_PER_EXTRA_TARGET;
            self.usage_by_source.entry(queued.source.clone()).or_default().total_bytes +=
                QUOTA_BYTES_PER_EXTRA_TARGET;
        }
        let new = TargetDeliveryState {
            stage: DeliveryStage::AwaitingPersist,
            hop_count: hops,
            rejection_count: 0,
            unconfirmed_custodian: None,
        };
        let state = queued.targets.entry(target.clone()).or_insert(new);
        state.hop_count = hops.max(state.hop_count);
        if !matches!(state.stage, DeliveryStage::Delivering(_)) {
            self.set_stage(number, target, DeliveryStage::AwaitingPersist);
        }
    }

    /// Sets the delivery stage of a message for one target.
    pub fn set_stage(&mut self, number: u64, target: &DeliveryTarget, stage: DeliveryStage) {
        let Some(queued) = self.messages_by_queue_number.get_mut(&number) else { return };
        let position = (Reverse(queued.message.urgency), number);
        let Some(state) = queued.targets.get_mut(target) else { return };
        state.stage = stage;
        if stage == DeliveryStage::ReadyToSend {
            self.ready_messages_by_target.entry(target.clone()).or_default().insert(position);
        } else {
            self.remove_from_ready(target, position);
        }
    }

    fn remove_from_ready(&mut self, target: &DeliveryTarget, position: QueuePosition) {
        if let Some(positions) = self.ready_messages_by_target.get_mut(target) {
            positions.remove(&position);
            if positions.is_empty() {
                self.ready_messages_by_target.remove(target);
            }
        }
    }

    /// Removes a target from a message, and removes the message if it was the last target.
    pub fn remove_target(&mut self, ctx: &mut Context, number: u64, target: &DeliveryTarget) {
        let Some(queued) = self.messages_by_queue_number.get_mut(&number) else { return };
        let position = (Reverse(queued.message.urgency), number);
        queued.targets.remove(target);
        let is_last = queued.targets.is_empty();
        self.remove_from_ready(target, position);
        if is_last {
            self.remove(ctx, number);
        } else {
            self.persist_custody(ctx, number);
        }
    }

    /// Removes a message with all its targets from memory and disk.
    pub fn remove(&mut self, ctx: &mut Context, number: u64) -> Option<QueuedMessage> {
        let queued = self.messages_by_queue_number.remove(&number)?;
        let (position, bytes) = ((Reverse(queued.message.urgency), number), queued.charged_bytes);
        queued.targets.keys().for_each(|target| self.remove_from_ready(target, position));
        self.queue_numbers_by_message_id.remove(&queued.message.id);
        self.numbers_by_expiry.remove(&(queued.expires_at, number));
        self.total_usage.remove(bytes);
        if let Some(used) = self.usage_by_source.get_mut(&queued.source) {
            used.remove(bytes);
            if used.message_count == 0 {
                self.usage_by_source.remove(&queued.source);
            }
        }
        ctx.queue_write(Write::DropEntry { key: bundle_database_key(queued.message.id) });
        ctx.queue_write(Write::DropEntry { key: custody_database_key(queued.message.id) });
        Some(queued)
    }

    pub fn persist_all(&mut self, ctx: &mut Context) {
        for number in self.messages_by_queue_number.keys().copied().collect::<Vec<_>>() {
            self.persist(ctx, number);
        }
    }

    /// Persists a new message and its custody entry.
    pub fn persist(&mut self, ctx: &mut Context, number: u64) {
        let Some(queued) = self.messages_by_queue_number.get(&number) else { return };
        let entry = CustodyEntry::Bundle(queued.message.bytes().to_vec().into());
        let value = wire::encode(&DatabaseEntry::Message(entry));
        ctx.queue_write(Write::PutEntry { key: bundle_database_key(queued.message.id), value });
        self.persist_custody(ctx, number);
    }

    /// Persists the custody entry of a message, which lists its remaining targets.
    pub fn persist_custody(&self, ctx: &mut Context, number: u64) {
        let Some(queued) = self.messages_by_queue_number.get(&number) else { return };
        let ttl = queued.remaining_ttl(ctx.now.mono);
        let custody = Custody {
            message: queued.message.id,
            share: DeliveryTarget::to_wire_subscribers(queued.targets.keys(), &queued.excluded_workloads),
            expires: queued.wall_clock_expiry.unwrap_or_else(|| ctx.wall_time() + ttl),
            left_ms: ttl.as_millis() as u64,
            hops: queued.targets.values().map(|state| state.hop_count).max().unwrap_or(0),
            from: match queued.source {
                MessageSource::Peer(node) => Some(node),
                MessageSource::Workload(_) => None,
            },
        };
        let value = wire::encode(&DatabaseEntry::Message(CustodyEntry::Custody(custody)));
        ctx.queue_write(Write::PutEntry { key: custody_database_key(queued.message.id), value });
    }
}

impl QueuedMessage {
    /// Creates a queued message that expires after `ttl`.
    pub fn new(now: Mono, message: Message, source: MessageSource, ttl: Duration) -> Self {
        let (room, legs, all_but, expires_wall) = (message.len(), BTreeMap::new(), Vec::new(), None);
        Self {
            message,
            source,
            charged_bytes: room,
            targets: legs,
            excluded_workloads: all_but,
            queued_at: now,
            expires_at: now + ttl,
            wall_clock_expiry: expires_wall,
        }
    }

    /// Returns the remaining lifetime.
    pub fn remaining_ttl(&self, now: Mono) -> Duration {
        self.expires_at.since(now)
    }
}

fn bundle_database_key(message: MessageId) -> Vec<u8> {
    format!("message/{message}").into_bytes()
}

fn custody_database_key(message: MessageId) -> Vec<u8> {
    format!("message/{message}/custody").into_bytes()
}
