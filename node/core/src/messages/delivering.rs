//! Delivers messages to local instances and handles the results.

use super::view::{MessagingView, WorkloadStatus};
use super::waiting::{DeliveryStage, QueuedMessage};
use super::{DeliveryTarget, MessageTimer, Messages, seen};
use crate::common::Backoff;
use crate::context::Context;
use crate::interface::{Event, EventKind, Output};
use crate::messaging::{Delivery, DeliveryId, Message, MessageAddress};
use orbweave_model::{InstanceId, Mono};
use std::time::Duration;

/// Maximum number of concurrent deliveries to one workload on one node.
const ACTIVE_DELIVERIES_MAX: usize = 64;
/// Backoff between attempts to deliver a rejected message.
const DELIVERY_RETRY_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_secs(1), max_delay: Duration::from_secs(60) };
/// Number of consecutive rejections of a message after which an event is emitted.
const DELIVERY_REJECTIONS_BEFORE_EVENT: u32 = 3;
/// Maximum number of times that a message is rechecked if its target workload does not subscribe to its
/// topic. The checks take about three minutes, and are needed because the workload's specification may arrive
/// after the message.
const SUBSCRIPTION_CHECKS_MAX: u32 = 8;
/// Time added to the call timeout before a delivery with no result is considered lost.
const DELIVERY_TIMEOUT_MARGIN: Duration = Duration::from_secs(30);

/// A delivery that a local instance is processing.
#[derive(Debug)]
pub(super) struct ActiveDelivery {
    message_number: u64,
    target: DeliveryTarget,
    /// When the delivery is considered lost.
    deadline: Mono,
}

impl Messages {
    /// Delivers ready messages to local instances, most urgent first.
    pub(super) fn deliver_locally(&mut self, ctx: &mut Context, view: &MessagingView<'_>) {
        for (target, instances) in self.routing_table.local_targets() {
            // Further deliveries would wait for a permit, and count as rejected if the wait is too long.
            let calls = target.workload().map_or(1, |workload| view.node_queries.concurrency_limit(workload))
                as usize;
            let limit = calls.saturating_mul(instances.len()).clamp(1, ACTIVE_DELIVERIES_MAX);
            while self.active_delivery_count_by_target.get(&target).is_none_or(|active| *active < limit)
                && let Some((_, number)) = self
                    .queue
                    .ready_messages_by_target()
                    .get(&target)
                    .and_then(|places| places.first())
                    .copied()
            {
                let is_subscribed =
                    self.queue.get(number).is_some_and(|queued| view.may_receive(&target, &queued.message));
                if is_subscribed {
                    self.start_delivery(ctx, view, number, &target, &instances);
                } else {
                    self.schedule_subscription_recheck(ctx, number, &target);
                }
            }
        }
    }

    /// Schedules another check of a message whose target workload does not subscribe to its topic. After too
    /// many checks, removes that target from the message instead.
    fn schedule_subscription_recheck(&mut self, ctx: &mut Context, number: u64, target: &DeliveryTarget) {
        match self.queue.target_state_mut(number, target) {
            Some(leg) if leg.rejection_count < SUBSCRIPTION_CHECKS_MAX => {
                leg.rejection_count += 1;
                let after = DELIVERY_RETRY_BACKOFF.delay_after_failures(leg.rejection_count - 1);
                self.schedule_delivery_attempt(ctx, number, target, after);
            }
            _ => self.queue.remove_target(ctx, number, target),
        }
    }

    fn start_delivery(
        &mut self,
        ctx: &mut Context,
        view: &MessagingView<'_>,
        number: u64,
        target: &DeliveryTarget,
        instances: &[(u32, InstanceId)],
    ) {
        let index = self.started_delivery_count as usize % instances.len().max(1);
        let (Some(&(slot, instance)), Some(workload)) = (instances.get(index), target.workload()) else {
            return;
        };
        let Some(QueuedMessage { message, .. }) = self.queue.get(number) else { return };
        self.started_delivery_count += 1;
        let id = DeliveryId(self.started_delivery_count);
        ctx.emit(Output::Deliver(Box::new(Delivery {
            id,
            instance,
            workload: workload.clone(),
            slot,
            message: message.id,
            topic: message.destination().to_string(),
            body: message.body().to_vec(),
            reply_to: message.reply_to().map(str::to_owned),
            published: message.published,
            publisher: message.workload.clone(),
            traceparent: message.traceparent().map(str::to_owned),
        })));
        self.queue.set_stage(number, target, DeliveryStage::Delivering(id));
        let until = ctx.now.mono + view.node_queries.call_timeout(workload) + DELIVERY_TIMEOUT_MARGIN;
        self.timers.insert((until, MessageTimer::DeliveryTimeout(id)));
        self.active_deliveries
            .insert(id, ActiveDelivery { message_number: number, target: target.clone(), deadline: until });
        *self.active_delivery_count_by_target.entry(target.clone()).or_default() += 1;
    }

    /// Handles the result of a delivery. A rejected message is retried with backoff.
    pub fn on_delivered(&mut self, ctx: &mut Context, id: DeliveryId, outcome: Result<(), String>) {
        let Some(ActiveDelivery { message_number: number, target, deadline: until }) =
            self.active_deliveries.remove(&id)
        else {
            return;
        };
        self.timers.remove(&(until, MessageTimer::DeliveryTimeout(id)));
        if let Some(active) = self.active_delivery_count_by_target.get_mut(&target) {
            *active -= 1;
            if *active == 0 {
                self.active_delivery_count_by_target.remove(&target);
            }
        }
        let Some(leg) = self
            .queue
            .target_state_mut(number, &target)
            .filter(|leg| leg.stage == DeliveryStage::Delivering(id))
        else {
            return;
        };
        let Err(why) = outcome else {
            if let Some(queued) = self.queue.get(number) {
                self.duplicate_filter.record_handled_copy(
                    queued.message.id,
                    &target,
                    seen::DELIVERED_HOP_COUNT,
                    queued.expires_at,
                );
            }
            return self.queue.remove_target(ctx, number, &target);
        };
        leg.rejection_count = leg.rejection_count.saturating_add(1);
        let refusals = leg.rejection_count;
        self.schedule_delivery_attempt(
            ctx,
            number,
            &target,
            DELIVERY_RETRY_BACKOFF.delay_after_failures(refusals - 1),
        );
        if refusals == DELIVERY_REJECTIONS_BEFORE_EVENT
            && let (Some(queued), Some(workload)) = (self.queue.get(number), target.workload())
        {
            let text =
                format!("{workload} refused a message to {} {refusals} times", queued.message.destination());
            ctx.emit_event(Event::new(EventKind::MessagesWait, text).of(workload).because(why));
        }
    }
}

impl MessagingView<'_> {
    /// Returns whether the target's current specification allows it to receive `message`.
    fn may_receive(&self, target: &DeliveryTarget, message: &Message) -> bool {
        let Some(workload) = target.workload() else { return false };
        match (message.destination(), self.node_queries.workload_status(workload)) {
            (MessageAddress::Topic(topic), WorkloadStatus::Deployed(topics)) => {
                topics.receives(self.node_queries.isolation(), workload, &message.workload, topic)
            }
            (MessageAddress::Inbox { .. }, WorkloadStatus::Deployed(_)) => true,
            _ => false,
        }
    }
}
