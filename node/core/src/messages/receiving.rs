//! Accepts custody of messages from peers. Each message is persisted before it is acknowledged.
//!
//! Peers are not trusted: their input is size-limited, each peer has a quota, and responses without a
//! matching request are ignored.

use super::view::MessagingView;
use super::waiting::{DeliveryStage, MessageSource, QUOTA_BYTES_PER_EXTRA_TARGET, QueuedMessage};
use super::{DeliveryTarget, Messages, StagedMessage, seen};
use crate::common::Backoff;
use crate::context::Context;
use crate::messaging::custody::{
    Answer, CustodyMessage, OFFERS_MAX, Offered, Reply, SUBSCRIBERS_MAX, Share, Transfer,
};
use crate::messaging::{LIFETIME_MAX, Message};
use orbweave_model::{NodeId, WorkloadName};
use std::time::Duration;

/// Hop count above which a message is assumed to be in a routing loop, and is delayed at each further hop.
/// Loops occur when nodes disagree on where the receiving workload runs.
const ROUTING_LOOP_HOP_THRESHOLD: u32 = 8;
/// Maximum number of targets for which one message is queued on this node.
const TARGETS_PER_MESSAGE_MAX: usize = 1_024;
/// Delay applied at each further hop of a looping message.
const ROUTING_LOOP_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_secs(1), max_delay: Duration::from_secs(60) };

impl Messages {
    /// Handles a message of the custody protocol, by which a peer hands over responsibility for undelivered
    /// messages.
    pub fn handle_message(
        &mut self,
        ctx: &mut Context,
        view: &MessagingView<'_>,
        from: NodeId,
        message: CustodyMessage,
    ) {
        match message {
            CustodyMessage::Transfer(transfer) => {
                if let Some(reply) = self.accept_transfer(ctx, view, from, &transfer) {
                    ctx.send(from, CustodyMessage::Answer(vec![Answer { ticket: transfer.ticket, reply }]));
                }
            }
            CustodyMessage::Offer(offers) => {
                let mut responses = Vec::new();
                for offer in offers.iter().take(OFFERS_MAX) {
                    let reply = self.evaluate_offer(ctx, from, offer);
                    responses.extend(reply.map(|reply| Answer { ticket: offer.ticket, reply }));
                }
                if !responses.is_empty() {
                    ctx.send(from, CustodyMessage::Answer(responses));
                }
            }
            CustodyMessage::Answer(responses) => self.on_responses(ctx, from, &responses),
        }
    }

    /// Returns the reply to a custody offer, or `None` if the message is still being persisted.
    fn evaluate_offer(&mut self, ctx: &Context, from: NodeId, offer: &Offered) -> Option<Reply> {
        let (number, ttl) = (self.queue.queue_number_of(offer.message), Duration::from_millis(offer.left_ms));
        self.extend_expiry(ctx, number, ttl);
        let queued = number.and_then(|number| self.queue.get(number));
        let targets = match queued {
            Some(queued) => DeliveryTarget::from_wire_subscribers(&queued.message, &offer.share),
            None => offer.share.subscribers.iter().cloned().map(DeliveryTarget::Workload).collect(),
        };
        let others = offer.share.all_but.iter().map(|_| DeliveryTarget::UnresolvedSubscribers);
        for target in targets
            .into_iter()
            .filter(|target| *target != DeliveryTarget::UnresolvedSubscribers)
            .chain(others)
        {
            let leg = queued
                .and_then(|queued| queued.targets.get(&target))
                .filter(|leg| offer.hops <= leg.hop_count);
            match leg {
                Some(leg) if leg.stage == DeliveryStage::AwaitingPersist => return None,
                Some(_) => {}
                None if self.duplicate_filter.is_duplicate(
                    ctx.now.mono,
                    offer.message,
                    &target,
                    offer.hops,
                    ttl,
                ) => {}
                None => {
                    let has_capacity = queued.is_some() || self.has_queue_space_for_peer(from, offer.bytes);
                    return Some(if has_capacity && ctx.disk.is_writable() {
                        Reply::Wanted
                    } else {
                        Reply::Full
                    });
                }
            }
        }
        Some(Reply::Taken)
    }

    /// Extends a queued message's expiry if a newly received copy has a longer remaining lifetime, because
    /// the sender of the first copy may have understated the lifetime.
    fn extend_expiry(&mut self, ctx: &Context, number: Option<u64>, ttl: Duration) {
        let Some((number, queued)) = number.and_then(|number| Some((number, self.queue.get(number)?))) else {
            return;
        };
        let lifetime = queued.message.lifetime;
        let expires_at = (ctx.now.mono + ttl.min(lifetime)).min(queued.queued_at + lifetime);
        if expires_at > queued.expires_at {
            self.queue.set_expiry(number, expires_at);
        }
    }

    fn has_queue_space_for_peer(&self, peer: NodeId, bytes: u64) -> bool {
        self.queue.check_capacity(&MessageSource::Peer(peer), bytes, self.options.waiting_bytes_max).is_ok()
    }

    /// Takes custody of a transferred message. Returns the reply, or `None` if it must wait until the message
    /// is persisted.
    fn accept_transfer(
        &mut self,
        ctx: &mut Context,
        view: &MessagingView<'_>,
        from: NodeId,
        transfer: &Transfer,
    ) -> Option<Reply> {
        let Transfer { ticket, bundle, share, left_ms, hops } = transfer;
        let hops = &(*hops).min(seen::DELIVERED_HOP_COUNT - 1);
        let Ok(message) = Message::read(bundle) else { return Some(Reply::Refused) };
        if !share.is_valid() {
            return Some(Reply::Refused);
        }
        // A message never outlives its published lifetime, regardless of the value that the peer sends.
        let ttl = Duration::from_millis(*left_ms).min(message.lifetime).min(LIFETIME_MAX);
        if ttl.is_zero() {
            return Some(Reply::Taken);
        }
        self.extend_expiry(ctx, self.queue.queue_number_of(message.id), ttl);
        let all_but = share.all_but.as_deref().unwrap_or_default();
        let others = share
            .all_but
            .iter()
            .flat_map(|all_but| view.resolve_targets(&message.workload, message.destination(), all_but));
        let named = DeliveryTarget::from_wire_subscribers(&message, share)
            .into_iter()
            .filter(|target| *target != DeliveryTarget::UnresolvedSubscribers);
        let number = self.queue.queue_number_of(message.id);
        let mut new_targets = Vec::new();
        for target in named.chain(others) {
            let queued = number.and_then(|number| self.queue.get(number));
            match queued.and_then(|queued| queued.targets.get(&target)).filter(|leg| *hops <= leg.hop_count) {
                Some(leg) if leg.stage == DeliveryStage::AwaitingPersist => return None,
                Some(_) => {}
                None if self.duplicate_filter.is_duplicate(ctx.now.mono, message.id, &target, *hops, ttl) => {
                }
                None => new_targets.push(target),
            }
        }
        if new_targets.is_empty() {
            return Some(Reply::Taken);
        }
        let queued = number.and_then(|number| self.queue.get(number));
        let legs = queued.map_or(0, |queued| queued.targets.len()) + new_targets.len();
        let bytes =
            queued.map_or(message.len(), |_| 0) + new_targets.len() as u64 * QUOTA_BYTES_PER_EXTRA_TARGET;
        let has_capacity = legs <= TARGETS_PER_MESSAGE_MAX && self.has_queue_space_for_peer(from, bytes);
        if !has_capacity || !ctx.disk.is_writable() {
            return Some(Reply::Full);
        }
        let resolved =
            share.all_but.is_some() && !new_targets.contains(&DeliveryTarget::UnresolvedSubscribers);
        match number {
            Some(number) => self.merge_message_copy(ctx, number, (*hops, all_but), new_targets),
            None => {
                let mut queued = QueuedMessage::new(ctx.now.mono, message, MessageSource::Peer(from), ttl);
                queued.excluded_workloads = all_but.to_vec();
                self.stage_message(ctx, queued, (new_targets, *hops), None);
            }
        }
        if let Some(staged) = self.messages_awaiting_write_batch.last_mut() {
            staged.has_resolved_subscribers = resolved;
        }
        ctx.send_after_commit(
            from,
            CustodyMessage::Answer(vec![Answer { ticket: *ticket, reply: Reply::Taken }]),
        );
        None
    }

    /// Merges a newly received copy of a message into the queued one. The new copy either has further targets
    /// or has looped back to this node. Pending requests to other peers refer to the older copy, so their
    /// responses are ignored.
    fn merge_message_copy(
        &mut self,
        ctx: &mut Context,
        number: u64,
        (hops, all_but): (u32, &[WorkloadName]),
        targets: Vec<DeliveryTarget>,
    ) {
        let Some(queued) = self.queue.get_mut(number) else { return };
        if queued.targets.contains_key(&DeliveryTarget::UnresolvedSubscribers) {
            queued.excluded_workloads.retain(|name| all_but.contains(name));
        } else {
            queued.excluded_workloads = all_but.to_vec();
        }
        targets.iter().for_each(|target| self.queue.add_target(number, target, hops));
        self.queue.persist_custody(ctx, number);
        self.messages_awaiting_write_batch.push(StagedMessage {
            message_number: number,
            targets,
            publish_command: None,
            has_resolved_subscribers: false,
        });
    }

    /// Makes a persisted message ready for a target, after a delay if the message appears to be looping.
    pub(super) fn on_target_persisted(&mut self, ctx: &Context, number: u64, target: &DeliveryTarget) {
        if let Some(leg) = self
            .queue
            .target_state_mut(number, target)
            .filter(|leg| leg.stage == DeliveryStage::AwaitingPersist)
        {
            let excess_hops = leg.hop_count.checked_sub(ROUTING_LOOP_HOP_THRESHOLD).filter(|more| *more > 0);
            self.schedule_delivery_attempt(
                ctx,
                number,
                target,
                excess_hops.map_or(Duration::ZERO, |more| ROUTING_LOOP_BACKOFF.delay_after_failures(more)),
            );
        }
    }

    /// Records that this node expanded a message's `DeliveryTarget::UnresolvedSubscribers` into `targets`, so that
    /// duplicates of the message are recognized.
    pub(super) fn on_subscribers_resolved(&mut self, number: u64, targets: &[DeliveryTarget]) {
        let Some(queued) = self.queue.get(number) else { return };
        let hops =
            targets.iter().filter_map(|target| queued.targets.get(target)).map(|leg| leg.hop_count).max();
        self.duplicate_filter.record_handled_copy(
            queued.message.id,
            &DeliveryTarget::UnresolvedSubscribers,
            hops.unwrap_or(0),
            queued.expires_at,
        );
    }
}

impl Share {
    fn is_valid(&self) -> bool {
        let all_but = self.all_but.as_ref().map_or(0, Vec::len);
        let has_targets = !self.subscribers.is_empty() || self.all_but.is_some();
        has_targets && self.subscribers.len().max(all_but) <= SUBSCRIBERS_MAX
    }
}
