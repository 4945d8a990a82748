//! Delay-tolerant publish/subscribe. A workload publishes a message to a topic, and one replica of each
//! subscribing workload receives it at least once.
//!
//! # Contract
//!
//! | input | output |
//! |---|---|
//! | [`Input::Publish`] | [`Output::Published`], once the message is durable on this node, or immediately with a typed error |
//! | [`Input::Delivered`] | none; the message is removed, or redelivered after a delay |
//! | [`Input::Message`], [`Input::LinkUp`], [`Input::LinkDown`], [`Input::Persisted`], the timer | [`Output::Deliver`], and custody messages to the next hops |
//!
//! - **Deliver** passes one message to one local instance. The driver responds with one [`Input::Delivered`]
//!   under the same [`DeliveryId`]: `Ok` if the guest accepted the message, or an error if it rejected it,
//!   trapped or exited first. A delivery with no response within the call timeout is considered lost and is
//!   retried.
//! - A message may be delivered more than once, on this or another node, with the same [`MessageId`]. Order
//!   is not guaranteed.
//! - A workload can publish and receive only the [`Topics`] in its specification
//!   ([`WorkloadOptions`](crate::workload::WorkloadOptions)).
//! - A requester passes an [`inbox`] as `reply_to`. The reply is a [`Delivery`] whose `topic` is that inbox.
//!   If the requester has stopped waiting, the driver responds with `Ok` and discards the reply.
//! - The driver keeps no other state: messages are ordinary entries in the node's database.
//!
//! # Implementation
//!
//! A [queued](waiting) message has one or more [targets](target), each handled independently: either a local
//! instance receives it ([delivering]), or the next node on its [route](routing) takes custody ([sending],
//! [receiving]). `docs/develop/MESSAGES.md` explains the guarantees and why they hold.
//!
//! [`Input::Publish`]: crate::interface::Input::Publish
//! [`Input::Delivered`]: crate::interface::Input::Delivered
//! [`Input::Message`]: crate::interface::Input::Message
//! [`Input::LinkUp`]: crate::interface::Input::LinkUp
//! [`Input::LinkDown`]: crate::interface::Input::LinkDown
//! [`Input::Persisted`]: crate::interface::Input::Persisted

mod delivering;
mod publishing;
mod receiving;
mod reporting;
mod restoring;
mod routing;
mod seen;
mod sending;
mod target;
pub(crate) mod view;
mod waiting;

#[allow(deprecated)]
pub use crate::compat::io::MessageOutput;
pub use crate::messaging::{
    BODY_BYTES_MAX, Delivery, DeliveryId, FILTERS_MAX, LIFETIME, LIFETIME_MAX, Message, MessageId,
    Publication, PublishError, Quota, TOPIC_BYTES_MAX, Topic, TopicError, TopicFilter, Topics, Urgency,
    custody, inbox,
};
pub use reporting::{Queue, Way};

use crate::context::Context;
use crate::interface::Output;
use crate::io::{BatchId, CommandId};
use delivering::ActiveDelivery;
use orbweave_model::{Mono, NodeId};
use routing::RoutingTable;
use seen::DuplicateFilter;
use sending::{PeerFlowControl, PendingTransfer};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use target::DeliveryTarget;
use view::MessagingView;
use waiting::{DeliveryStage, MessageQueue, QueuedMessage};

/// Interval at which the routes of queued messages are recomputed. Link changes also trigger this.
const ROUTE_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a node on scheduled links recomputes message routes while it is out of contact.
const OUT_OF_CONTACT_ROUTE_REFRESH_INTERVAL: Duration = Duration::from_secs(15);

/// Configurable limits on a node's message handling. Construct with [`Default`], then set fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct MessageOptions {
    /// Maximum total size of the messages queued on this node, in memory and on disk. Defaults to 64 MiB.
    pub waiting_bytes_max: u64,
    /// Maximum bytes sent in one contact over a scheduled link, most urgent messages first. Defaults to
    /// 64 MiB.
    pub pass_bytes_max: u64,
}

impl Default for MessageOptions {
    fn default() -> Self {
        Self { waiting_bytes_max: 64 << 20, pass_bytes_max: 64 << 20 }
    }
}

/// The messaging state of a node.
#[derive(Debug, Default)]
pub(crate) struct Messages {
    options: MessageOptions,
    queue: MessageQueue,
    /// Messages that the next write batch will persist. They move to `messages_being_persisted` while the
    /// batch is being written.
    messages_awaiting_write_batch: Vec<StagedMessage>,
    messages_being_persisted: BTreeMap<BatchId, Vec<StagedMessage>>,
    timers: BTreeSet<(Mono, MessageTimer)>,
    /// Custody transfers and offers that await a peer's response, by request ID.
    pending_transfers: BTreeMap<u64, PendingTransfer>,
    flow_control_by_peer: BTreeMap<NodeId, PeerFlowControl>,
    /// Deliveries that local instances are processing.
    active_deliveries: BTreeMap<DeliveryId, ActiveDelivery>,
    /// Number of active deliveries per target.
    active_delivery_count_by_target: BTreeMap<DeliveryTarget, usize>,
    started_delivery_count: u64,
    /// Number of messages that expired or were dropped since startup before all targets received them.
    dropped_message_count: u64,
    duplicate_filter: DuplicateFilter,
    routing_table: RoutingTable,
}

/// A queued message that is waiting for some of its targets (recipients) to be written to disk.
#[derive(Debug)]
struct StagedMessage {
    message_number: u64,
    targets: Vec<DeliveryTarget>,
    /// The publish request to acknowledge once the message is persisted.
    publish_command: Option<(CommandId, MessageId)>,
    /// Whether `targets` resulted from expanding the placeholder `DeliveryTarget::UnresolvedSubscribers` into the actual
    /// subscribers.
    has_resolved_subscribers: bool,
}

/// A scheduled messaging event. A stale timer has no effect.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum MessageTimer {
    /// The retry delay has elapsed for the message with this queue number and the given target.
    RetryDelayElapsed(u64, DeliveryTarget),
    /// A peer did not respond in time to the custody transfer or offer with this request ID.
    TransferTimeout(u64),
    /// An instance did not complete a delivery in time.
    DeliveryTimeout(DeliveryId),
}

impl Messages {
    pub fn set_options(&mut self, options: MessageOptions) {
        self.options = options;
    }

    /// Returns how many messages expired or were dropped since startup before all targets received them.
    pub fn dropped_message_count(&self) -> u64 {
        self.dropped_message_count
    }

    /// Returns when `advance` must next be called, or `None` if nothing is pending.
    pub fn next_timeout(&self) -> Option<Mono> {
        let refresh =
            (!self.queue.ready_messages_by_target().is_empty()).then_some(self.routing_table.refresh_at());
        let timer = self.timers.first().map(|(at, _)| *at);
        let expiry = self.queue.next_expiry().map(|(at, _)| at);
        timer.into_iter().chain(expiry).chain(refresh).min()
    }

    /// Handles expiries and due timers, then delivers or forwards queued messages where possible.
    pub fn advance(&mut self, ctx: &mut Context, view: &MessagingView<'_>) {
        self.remove_expired_messages(ctx);
        while let Some((_, timer)) = self.timers.first().filter(|(at, _)| *at <= ctx.now.mono).cloned() {
            self.timers.pop_first();
            match timer {
                MessageTimer::RetryDelayElapsed(number, target) => self.end_delivery_backoff(number, &target),
                MessageTimer::TransferTimeout(ticket) => self.on_transfer_timeout(ctx, ticket),
                MessageTimer::DeliveryTimeout(id) => self.on_delivered(
                    ctx,
                    id,
                    Err("the replica that subscribes to the topic did not respond to the message in time"
                        .to_owned()),
                ),
            }
        }
        if self.queue.ready_messages_by_target().is_empty() {
            return;
        }
        if self.routing_table.refresh_at() <= ctx.now.mono {
            self.refresh_routes(ctx, view);
        }
        self.find_missing_routes(ctx, view);
        self.deliver_locally(ctx, view);
        self.forward_ready_messages(ctx, view);
    }

    /// Associates the staged messages with the write batch that persists them.
    pub fn on_write_batch_started(&mut self, batch: BatchId) {
        if !self.messages_awaiting_write_batch.is_empty() {
            self.messages_being_persisted
                .insert(batch, std::mem::take(&mut self.messages_awaiting_write_batch));
        }
    }

    /// Releases the messages persisted by `batch` for delivery. Returns whether there were any.
    pub fn on_write_batch_persisted(&mut self, ctx: &mut Context, batch: BatchId) -> bool {
        let Some(durable) = self.messages_being_persisted.remove(&batch) else { return false };
        for StagedMessage {
            message_number: number,
            targets,
            publish_command: command,
            has_resolved_subscribers: is_resolved,
        } in durable
        {
            if is_resolved {
                self.on_subscribers_resolved(number, &targets);
            }
            targets.iter().for_each(|target| self.on_target_persisted(ctx, number, target));
            if let Some((id, message)) = command {
                ctx.emit(Output::Published { id, result: Ok(message) });
            }
        }
        true
    }

    /// Adds a message to the queue for `targets`, with the given hop count, and starts to persist it. The
    /// message can be delivered or forwarded once it is durable.
    fn stage_message(
        &mut self,
        ctx: &mut Context,
        queued: QueuedMessage,
        (targets, hops): (Vec<DeliveryTarget>, u32),
        command: Option<CommandId>,
    ) {
        let id = queued.message.id;
        let number = self.queue.insert(queued);
        targets.iter().for_each(|target| self.queue.add_target(number, target, hops));
        self.queue.persist(ctx, number);
        let command = command.map(|command| (command, id));
        self.messages_awaiting_write_batch.push(StagedMessage {
            message_number: number,
            targets,
            publish_command: command,
            has_resolved_subscribers: false,
        });
    }

    /// Makes a message ready for a target after `delay`, or immediately if `delay` is zero.
    fn schedule_delivery_attempt(
        &mut self,
        ctx: &Context,
        number: u64,
        target: &DeliveryTarget,
        delay: Duration,
    ) {
        if delay.is_zero() {
            return self.queue.set_stage(number, target, DeliveryStage::ReadyToSend);
        }
        self.queue.set_stage(number, target, DeliveryStage::BackingOff);
        self.timers.insert((ctx.now.mono + delay, MessageTimer::RetryDelayElapsed(number, target.clone())));
    }

    fn end_delivery_backoff(&mut self, number: u64, target: &DeliveryTarget) {
        if self
            .queue
            .target_state_mut(number, target)
            .is_some_and(|leg| leg.stage == DeliveryStage::BackingOff)
        {
            self.queue.set_stage(number, target, DeliveryStage::ReadyToSend);
        }
    }
}

#[cfg(test)]
mod tests;
