//! The message queue: the targets of each message, the delivery progress per target, and quota accounting.
//! Messages and their targets are persisted; the progress is not.

use super::Target;
use crate::context::Context;
use crate::entry::Entry;
use crate::io::Write;
use crate::messaging::custody::{Custody, CustodyEntry};
use crate::messaging::{DeliveryId, Message, MessageId, Quota, Urgency};
use orbweave_model::{Mono, NodeId, Wall, WorkloadName, wire};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum number of messages queued on one node.
const MESSAGES_MAX: usize = 16_384;
/// Each publishing workload and each peer may use at most the queue's capacity divided by this number.
const SOURCE_QUOTA_DIVISOR: u64 = 4;

/// Bytes charged to a message for each target after the first.
pub(super) const BYTES_PER_TARGET: u64 = 512;

/// Sort key of a queued message: most urgent first, then in order of arrival.
pub(super) type QueuePosition = (Reverse<Urgency>, u64);

/// The origin of a message, whose quota it is charged to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    /// A local workload that published the message.
    Workload(WorkloadName),
    /// A peer that transferred the message.
    Peer(NodeId),
}

/// The delivery stage of a message for one target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// The message has not been persisted yet.
    Staged,
    /// The message can be delivered or forwarded.
    Ready,
    /// The message is waiting for a retry.
    BackingOff,
    /// The message was transferred or offered to a peer under this ticket.
    Sent(u64),
    /// A local instance is processing the message.
    Delivering(DeliveryId),
}

/// The delivery state of a message for one target.
#[derive(Debug, Clone, Copy)]
pub(super) struct TargetState {
    pub stage: Stage,
    /// Number of custody transfers so far.
    pub hops: u32,
    /// Number of consecutive rejections.
    pub refusals: u32,
    /// A peer that may have taken custody but has not confirmed it.
    pub unconfirmed_peer: Option<NodeId>,
}

/// A message in this node's custody.
#[derive(Debug)]
pub(super) struct QueuedMessage {
    pub message: Message,
    pub source: Source,
    /// Bytes charged against the quota, for memory and disk.
    charged_bytes: u64,
    pub targets: BTreeMap<Target, TargetState>,
    /// Workloads excluded from [`Target::OtherSubscribers`].
    pub excluded: Vec<WorkloadName>,
    /// When the message was queued on this node.
    pub queued_at: Mono,
    /// When the message expires.
    pub expires: Mono,
    /// The wall-clock expiry of a message restored from disk. Cleared once it has been checked against a
    /// trusted clock.
    pub expires_wall: Option<Wall>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct QueueUsage {
    pub messages: usize,
    pub bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct MessageQueue {
    messages: BTreeMap<u64, QueuedMessage>,
    numbers_by_id: BTreeMap<MessageId, u64>,
    /// Message numbers ordered by expiry.
    expiries: BTreeSet<(Mono, u64)>,
    /// The messages that can be delivered or forwarded, by target.
    ready: BTreeMap<Target, BTreeSet<QueuePosition>>,
    usage_by_source: BTreeMap<Source, QueueUsage>,
    total_usage: QueueUsage,
    last_number: u64,
}

impl QueueUsage {
    fn add(&mut self, bytes: u64) {
        (self.messages, self.bytes) = (self.messages + 1, self.bytes + bytes);
    }

    fn remove(&mut self, bytes: u64) {
        (self.messages, self.bytes) = (self.messages.saturating_sub(1), self.bytes.saturating_sub(bytes));
    }

    fn fits(&self, bytes: u64, divisor: u64, bytes_max: u64) -> bool {
        self.messages < MESSAGES_MAX / divisor as usize
            && self.bytes.saturating_add(bytes) <= bytes_max / divisor
    }
}

impl MessageQueue {
    /// Checks that `source` may queue `bytes` more, and otherwise returns the exceeded quota and its usage.
    ///
    /// Part of the capacity is reserved for local workloads, because a peer's message can wait at the peer.
    pub fn check_capacity(
        &self,
        source: &Source,
        bytes: u64,
        bytes_max: u64,
    ) -> Result<(), (Quota, QueueUsage)> {
        let own = self.usage_by_source.get(source).copied().unwrap_or_default();
        if !own.fits(bytes, SOURCE_QUOTA_DIVISOR, bytes_max) {
            return Err((Quota::Workload, own));
        }
        let required = match source {
            Source::Workload(_) => bytes,
            Source::Peer(_) => bytes.saturating_add(bytes_max / SOURCE_QUOTA_DIVISOR),
        };
        if self.total_usage.fits(required, 1, bytes_max) {
            Ok(())
        } else {
            Err((Quota::Node, self.total_usage))
        }
    }

    /// Inserts a message without targets, and returns its number.
    pub fn insert(&mut self, queued: QueuedMessage) -> u64 {
        self.last_number += 1;
        let bytes = queued.message.len();
        self.usage_by_source.entry(queued.source.clone()).or_default().add(bytes);
        self.total_usage.add(bytes);
        self.numbers_by_id.insert(queued.message.id, self.last_number);
        self.expiries.insert((queued.expires, self.last_number));
        self.messages.insert(self.last_number, queued);
        self.last_number
    }

    pub fn number_of(&self, message: MessageId) -> Option<u64> {
        self.numbers_by_id.get(&message).copied()
    }

    pub fn get(&self, number: u64) -> Option<&QueuedMessage> {
        self.messages.get(&number)
    }

    pub fn get_mut(&mut self, number: u64) -> Option<&mut QueuedMessage> {
        self.messages.get_mut(&number)
    }

    /// Returns the earliest expiry and the number of its message.
    pub fn next_expiry(&self) -> Option<(Mono, u64)> {
        self.expiries.first().copied()
    }

    /// Changes the expiry of a message.
    pub fn set_expiry(&mut self, number: u64, at: Mono) {
        if let Some(queued) = self.messages.get_mut(&number) {
            self.expiries.remove(&(queued.expires, number));
            self.expiries.insert((at, number));
            queued.expires = at;
        }
    }

    /// Returns all messages with their numbers, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &QueuedMessage)> {
        self.messages.iter().map(|(number, queued)| (*number, queued))
    }

    /// Returns the messages that can be delivered or forwarded, by target.
    pub fn ready(&self) -> &BTreeMap<Target, BTreeSet<QueuePosition>> {
        &self.ready
    }

    pub fn target_state_mut(&mut self, number: u64, target: &Target) -> Option<&mut TargetState> {
        self.messages.get_mut(&number)?.targets.get_mut(target)
    }

    /// Adds a target to a message, or raises the hop count of an existing target. The target then waits to be
    /// persisted, unless an instance is processing the message.
    pub fn add_target(&mut self, number: u64, target: &Target, hops: u32) {
        let Some(queued) = self.messages.get_mut(&number) else { return };
        if !queued.targets.is_empty() && !queued.targets.contains_key(target) {
            queued.charged_bytes += BYTES_PER_TARGET;
            self.total_usage.bytes += BYTES_PER_TARGET;
            self.usage_by_source.entry(queued.source.clone()).or_default().bytes += BYTES_PER_TARGET;
        }
        let new = TargetState { stage: Stage::Staged, hops, refusals: 0, unconfirmed_peer: None };
        let state = queued.targets.entry(target.clone()).or_insert(new);
        state.hops = hops.max(state.hops);
        if !matches!(state.stage, Stage::Delivering(_)) {
            self.set_stage(number, target, Stage::Staged);
        }
    }

    /// Sets the delivery stage of a message for one target.
    pub fn set_stage(&mut self, number: u64, target: &Target, stage: Stage) {
        let Some(queued) = self.messages.get_mut(&number) else { return };
        let position = (Reverse(queued.message.urgency), number);
        let Some(state) = queued.targets.get_mut(target) else { return };
        state.stage = stage;
        if stage == Stage::Ready {
            self.ready.entry(target.clone()).or_default().insert(position);
        } else {
            self.remove_from_ready(target, position);
        }
    }

    fn remove_from_ready(&mut self, target: &Target, position: QueuePosition) {
        if let Some(positions) = self.ready.get_mut(target) {
            positions.remove(&position);
            if positions.is_empty() {
                self.ready.remove(target);
            }
        }
    }

    /// Removes a target from a message, and removes the message if it was the last target.
    pub fn remove_target(&mut self, ctx: &mut Context, number: u64, target: &Target) {
        let Some(queued) = self.messages.get_mut(&number) else { return };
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
        let queued = self.messages.remove(&number)?;
        let (position, bytes) = ((Reverse(queued.message.urgency), number), queued.charged_bytes);
        queued.targets.keys().for_each(|target| self.remove_from_ready(target, position));
        self.numbers_by_id.remove(&queued.message.id);
        self.expiries.remove(&(queued.expires, number));
        self.total_usage.remove(bytes);
        if let Some(used) = self.usage_by_source.get_mut(&queued.source) {
            used.remove(bytes);
            if used.messages == 0 {
                self.usage_by_source.remove(&queued.source);
            }
        }
        ctx.write(Write::DropEntry { key: bundle_key(queued.message.id) });
        ctx.write(Write::DropEntry { key: custody_key(queued.message.id) });
        Some(queued)
    }

    /// Persists a new message and its custody entry.
    pub fn persist(&mut self, ctx: &mut Context, number: u64) {
        let Some(queued) = self.messages.get(&number) else { return };
        let entry = CustodyEntry::Bundle(queued.message.bytes().to_vec().into());
        let value = wire::encode(&Entry::Message(entry));
        ctx.write(Write::PutEntry { key: bundle_key(queued.message.id), value });
        self.persist_custody(ctx, number);
    }

    /// Persists the custody entry of a message, which lists its remaining targets.
    pub fn persist_custody(&self, ctx: &mut Context, number: u64) {
        let Some(queued) = self.messages.get(&number) else { return };
        let ttl = queued.remaining_ttl(ctx.now.mono);
        let custody = Custody {
            message: queued.message.id,
            share: Target::encode_share(queued.targets.keys(), &queued.excluded),
            expires: queued.expires_wall.unwrap_or_else(|| ctx.wall() + ttl),
            left_ms: ttl.as_millis() as u64,
            hops: queued.targets.values().map(|state| state.hops).max().unwrap_or(0),
            from: match queued.source {
                Source::Peer(node) => Some(node),
                Source::Workload(_) => None,
            },
        };
        let value = wire::encode(&Entry::Message(CustodyEntry::Custody(custody)));
        ctx.write(Write::PutEntry { key: custody_key(queued.message.id), value });
    }
}

impl QueuedMessage {
    /// Creates a queued message that expires after `ttl`.
    pub fn new(now: Mono, message: Message, source: Source, ttl: Duration) -> Self {
        let (room, legs, all_but, expires_wall) = (message.len(), BTreeMap::new(), Vec::new(), None);
        Self {
            message,
            source,
            charged_bytes: room,
            targets: legs,
            excluded: all_but,
            queued_at: now,
            expires: now + ttl,
            expires_wall,
        }
    }

    /// Returns the remaining lifetime.
    pub fn remaining_ttl(&self, now: Mono) -> Duration {
        self.expires.since(now)
    }
}

fn bundle_key(message: MessageId) -> Vec<u8> {
    format!("message/{message}").into_bytes()
}

fn custody_key(message: MessageId) -> Vec<u8> {
    format!("message/{message}/custody").into_bytes()
}
