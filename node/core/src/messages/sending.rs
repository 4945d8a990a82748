//! Transfers custody of messages to other nodes, most urgent first, with flow control per peer.
//!
//! A message is removed from this node once the peer confirms that it has persisted it. If the outcome is
//! unknown (the link went down or the transfer timed out), the message is first offered, so that no contact
//! time is wasted on bytes that already arrived. A peer that has not responded yet also gets only offers.
//! Nodes of the first release never respond, and so are never sent a message.

use super::view::MessagingView;
use super::waiting::{DeliveryStage, QueuePosition};
use super::{DeliveryTarget, MessageTimer, Messages, seen};
use crate::common::Backoff;
use crate::context::Context;
use crate::messaging::custody::{
    Answer, CustodyMessage, OFFERS_MAX, Offered, Reply, SUBSCRIBERS_MAX, Transfer,
};
use orbweave_model::plant::{self, Plant};
use orbweave_model::{Mono, NodeId};
use rand::RngExt;
use std::collections::BTreeMap;
use std::time::Duration;

/// Initial and maximum size, in bytes, of the send window for one peer. The window grows by the size of each
/// acknowledged transfer.
const SEND_WINDOW_INITIAL_AND_MAX_BYTES: (u64, u64) = (64 << 10, 4 << 20);
/// Maximum number of messages in flight to one peer.
const MESSAGES_IN_FLIGHT_MAX: usize = 64;
/// Timeout for a peer's response, in addition to the transmission time over the slowest supported link.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const SLOWEST_LINK_BYTES_PER_SEC: u64 = 32 << 10;
/// Backoff before sending again to a peer that did not respond.
const UNRESPONSIVE_PEER_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_secs(5), max_delay: Duration::from_secs(60) };
/// Delay before sending again to a peer whose queue is full.
const PEER_QUEUE_FULL_RETRY_DELAY: Duration = Duration::from_secs(10);
/// Maximum number of offers sent in one custody message. This many fit into one message even if each lists
/// the maximum number of subscribers.
const CUSTODY_OFFER_BATCH_SIZE_MAX: usize = 16;
/// Time to wait after a custody transfer with an unknown outcome before retrying, possibly with another peer.
/// The delay lets the link to the first peer return.
const UNCONFIRMED_TRANSFER_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Backoff between attempts to transfer a message that a peer rejected.
const TRANSFER_RETRY_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_secs(1), max_delay: Duration::from_secs(60) };
/// Idle time after which the next transfer counts as part of a new contact.
const CONTACT_IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// A request to a peer that awaits a response: either a transfer of a message's custody, or an offer to
/// transfer it.
#[derive(Debug)]
pub(super) struct PendingTransfer {
    receiving_peer: NodeId,
    message_number: u64,
    targets: Vec<DeliveryTarget>,
    /// Size of the message in flight, in bytes. Zero for an offer.
    in_flight_bytes: u64,
    /// When the request times out.
    deadline: Mono,
}

/// Flow-control state for a peer that this node transfers messages to.
#[derive(Debug)]
pub(super) struct PeerFlowControl {
    /// Whether the peer has responded since its link came up or a request last timed out.
    is_responsive: bool,
    window_bytes: u64,
    bytes_in_flight: u64,
    messages_in_flight: usize,
    timeout_count: u32,
    paused_until: Mono,
    /// Bytes sent in the current contact, and the time of the last send.
    contact_bytes_and_last_send_time: (u64, Mono),
}

impl Default for PeerFlowControl {
    fn default() -> Self {
        let (answers, window, pass) = (false, SEND_WINDOW_INITIAL_AND_MAX_BYTES.0, (0, Mono(0)));
        Self {
            is_responsive: answers,
            window_bytes: window,
            bytes_in_flight: 0,
            messages_in_flight: 0,
            timeout_count: 0,
            paused_until: Mono(0),
            contact_bytes_and_last_send_time: pass,
        }
    }
}

impl PeerFlowControl {
    /// Returns whether the last contact with the peer is ongoing or ended recently.
    pub fn has_recent_contact(&self, now: Mono) -> bool {
        self.contact_bytes_and_last_send_time.1 + CONTACT_IDLE_TIMEOUT > now
    }

    /// Returns whether the send window allows another message of this size.
    fn can_send(&self, bytes: u64) -> bool {
        let is_first = self.messages_in_flight == 0;
        is_first
            || (self.is_responsive
                && self.messages_in_flight < MESSAGES_IN_FLIGHT_MAX
                && self.bytes_in_flight + bytes <= self.window_bytes)
    }
}

impl Messages {
    /// Forwards ready messages to their next hops.
    pub(super) fn forward_ready_messages(&mut self, ctx: &mut Context, view: &MessagingView<'_>) {
        let mut by_peer: BTreeMap<NodeId, Vec<DeliveryTarget>> = BTreeMap::new();
        for (target, nodes) in self.routing_table.forwarded_targets() {
            let is_available = |node: &&NodeId| {
                let is_paused =
                    self.flow_control_by_peer.get(node).is_some_and(|peer| peer.paused_until > ctx.now.mono);
                !is_paused && view.node_queries.is_linked(**node)
            };
            if let Some(node) = nodes
                .iter()
                .find(is_available)
                .filter(|_| self.queue.ready_messages_by_target().contains_key(target))
            {
                by_peer.entry(*node).or_default().push(target.clone());
            }
        }
        for (to, targets) in by_peer {
            let mut offers = Vec::new();
            while let Some(position) = self.next_sendable_message(ctx, view, to, &targets) {
                offers.extend(self.transfer_or_offer_custody(ctx, view, to, &targets, position));
                if offers.len() == CUSTODY_OFFER_BATCH_SIZE_MAX {
                    ctx.send(to, CustodyMessage::Offer(std::mem::take(&mut offers)));
                }
            }
            if !offers.is_empty() {
                ctx.send(to, CustodyMessage::Offer(offers));
            }
        }
    }

    /// Returns the most urgent message for `targets`, if flow control and the contact budget allow sending it
    /// to the peer now.
    fn next_sendable_message(
        &mut self,
        ctx: &Context,
        view: &MessagingView<'_>,
        to: NodeId,
        targets: &[DeliveryTarget],
    ) -> Option<QueuePosition> {
        let first = |target| self.queue.ready_messages_by_target().get(target)?.first().copied();
        let position = targets.iter().filter_map(first).min()?;
        let bytes = self.queue.get(position.1)?.message.len();
        let peer = self.flow_control_by_peer.entry(to).or_default();
        if !peer.can_send(bytes) {
            return None;
        }
        if view.is_on_scheduled_links || view.node_queries.is_on_scheduled_links(to) {
            if !peer.has_recent_contact(ctx.now.mono) {
                peer.contact_bytes_and_last_send_time.0 = 0;
            }
            let spent = peer.contact_bytes_and_last_send_time.0;
            if spent > 0 && spent + bytes > self.options.pass_bytes_max {
                return None;
            }
        }
        Some(position)
    }

    /// Transfers custody of one message to the peer, for those of `targets` that still need it. If the peer
    /// must first confirm that it needs the message, sends nothing and returns an offer for the caller to
    /// send.
    fn transfer_or_offer_custody(
        &mut self,
        ctx: &mut Context,
        view: &MessagingView<'_>,
        to: NodeId,
        targets: &[DeliveryTarget],
        (urgency, number): QueuePosition,
    ) -> Option<Offered> {
        let is_ready = |target: &&DeliveryTarget| {
            self.queue
                .ready_messages_by_target()
                .get(*target)
                .is_some_and(|places| places.contains(&(urgency, number)))
        };
        let targets: Vec<DeliveryTarget> =
            targets.iter().filter(is_ready).take(SUBSCRIBERS_MAX).cloned().collect();
        let (queued, peer) = (self.queue.get(number)?, self.flow_control_by_peer.entry(to).or_default());
        let is_unconfirmed =
            |target| queued.targets.get(target).is_some_and(|leg| leg.unconfirmed_custodian == Some(to));
        let is_offer = !peer.is_responsive || targets.iter().any(is_unconfirmed);
        let (message, left_ms) = (&queued.message, queued.remaining_ttl(ctx.now.mono).as_millis() as u64);
        let hops =
            targets.iter().filter_map(|target| queued.targets.get(target)).map(|leg| leg.hop_count).max();
        let (ticket, hops) = (ctx.rng.random(), seen::increment_hops(hops.unwrap_or(0)));
        let share = DeliveryTarget::to_wire_subscribers(&targets, &queued.excluded_workloads);
        let bytes = if is_offer { 0 } else { message.len() };
        let offered = is_offer.then(|| Offered {
            ticket,
            message: message.id,
            share: share.clone(),
            bytes: message.len(),
            hops,
            left_ms,
        });
        if !is_offer {
            let bundle = message.bytes().to_vec().into();
            ctx.send(to, CustodyMessage::Transfer(Transfer { ticket, bundle, share, left_ms, hops }));
        }
        peer.bytes_in_flight += bytes;
        peer.messages_in_flight += 1;
        peer.contact_bytes_and_last_send_time =
            (peer.contact_bytes_and_last_send_time.0 + bytes, ctx.now.mono);
        let transit_time = Duration::from_secs(peer.bytes_in_flight / SLOWEST_LINK_BYTES_PER_SEC)
            + view.node_queries.round_trip_time(to) * 4;
        let until = ctx.now.mono + RESPONSE_TIMEOUT + transit_time;
        self.timers.insert((until, MessageTimer::TransferTimeout(ticket)));
        targets
            .iter()
            .for_each(|target| self.queue.set_stage(number, target, DeliveryStage::SentToPeer(ticket)));
        if plant::on(Plant::CustodyEndsEarly) && !is_offer {
            targets.iter().for_each(|target| self.queue.remove_target(ctx, number, target));
        }
        self.pending_transfers.insert(
            ticket,
            PendingTransfer {
                receiving_peer: to,
                message_number: number,
                targets,
                in_flight_bytes: bytes,
                deadline: until,
            },
        );
        offered
    }

    /// Handles a peer's responses to transfers and offers. Responses that match no request to that peer are
    /// ignored.
    pub(super) fn on_responses(&mut self, ctx: &mut Context, from: NodeId, responses: &[Answer]) {
        for Answer { ticket, reply } in responses.iter().take(OFFERS_MAX) {
            if self.pending_transfers.get(ticket).is_some_and(|sent| sent.receiving_peer == from)
                && let Some(sent) = self.pending_transfers.remove(ticket)
            {
                self.timers.remove(&(sent.deadline, MessageTimer::TransferTimeout(*ticket)));
                self.on_response(ctx, from, *ticket, &sent, *reply);
            }
        }
    }

    fn on_response(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        ticket: u64,
        sent: &PendingTransfer,
        reply: Reply,
    ) {
        let peer = self.flow_control_by_peer.entry(from).or_default();
        peer.bytes_in_flight = peer.bytes_in_flight.saturating_sub(sent.in_flight_bytes);
        peer.messages_in_flight = peer.messages_in_flight.saturating_sub(1);
        peer.is_responsive = true;
        match reply {
            Reply::Taken => {
                peer.timeout_count = 0;
                peer.window_bytes =
                    (peer.window_bytes + sent.in_flight_bytes).min(SEND_WINDOW_INITIAL_AND_MAX_BYTES.1);
            }
            Reply::Full => peer.paused_until = ctx.now.mono + PEER_QUEUE_FULL_RETRY_DELAY,
            Reply::Wanted | Reply::Refused => {}
        }
        for target in &sent.targets {
            // The message may have looped back with more hops, in which case this response refers to an older
            // copy.
            let Some(leg) = self
                .queue
                .target_state_mut(sent.message_number, target)
                .filter(|leg| leg.stage == DeliveryStage::SentToPeer(ticket))
            else {
                continue;
            };
            match reply {
                Reply::Taken => {
                    let hops = leg.hop_count;
                    if let Some(queued) = self.queue.get(sent.message_number) {
                        self.duplicate_filter.record_handled_copy(
                            queued.message.id,
                            target,
                            hops,
                            queued.expires_at,
                        );
                    }
                    self.queue.remove_target(ctx, sent.message_number, target);
                }
                Reply::Full => self.queue.set_stage(sent.message_number, target, DeliveryStage::ReadyToSend),
                Reply::Wanted if sent.in_flight_bytes == 0 => {
                    leg.unconfirmed_custodian = None;
                    self.queue.set_stage(sent.message_number, target, DeliveryStage::ReadyToSend);
                }
                Reply::Wanted | Reply::Refused => {
                    leg.rejection_count = leg.rejection_count.saturating_add(1);
                    let after = TRANSFER_RETRY_BACKOFF.delay_after_failures(leg.rejection_count - 1);
                    self.schedule_delivery_attempt(ctx, sent.message_number, target, after);
                }
            }
        }
    }

    /// Handles a transfer or offer that timed out.
    pub(super) fn on_transfer_timeout(&mut self, ctx: &mut Context, ticket: u64) {
        let Some(sent) = self.pending_transfers.remove(&ticket) else { return };
        let peer = self.flow_control_by_peer.entry(sent.receiving_peer).or_default();
        peer.bytes_in_flight = peer.bytes_in_flight.saturating_sub(sent.in_flight_bytes);
        peer.messages_in_flight = peer.messages_in_flight.saturating_sub(1);
        peer.window_bytes = (peer.window_bytes / 2).max(SEND_WINDOW_INITIAL_AND_MAX_BYTES.0);
        peer.is_responsive = false;
        // Concurrent requests that time out together count as one failure.
        if peer.paused_until <= ctx.now.mono {
            peer.paused_until =
                ctx.now.mono + UNRESPONSIVE_PEER_BACKOFF.delay_after_failures(peer.timeout_count);
            peer.timeout_count = peer.timeout_count.saturating_add(1);
        }
        self.mark_transfer_unconfirmed(ctx, ticket, &sent);
    }

    /// Marks a transfer as having an unknown outcome, and schedules a retry.
    fn mark_transfer_unconfirmed(&mut self, ctx: &Context, ticket: u64, sent: &PendingTransfer) {
        for target in &sent.targets {
            let leg = self
                .queue
                .target_state_mut(sent.message_number, target)
                .filter(|leg| leg.stage == DeliveryStage::SentToPeer(ticket));
            if let Some(leg) = leg {
                leg.unconfirmed_custodian = Some(sent.receiving_peer);
                self.schedule_delivery_attempt(
                    ctx,
                    sent.message_number,
                    target,
                    UNCONFIRMED_TRANSFER_RETRY_DELAY,
                );
            }
        }
    }

    /// Resets the backoff of a newly linked peer and invalidates the routes.
    pub fn on_link_up(&mut self, peer: NodeId) {
        if let Some(peer) = self.flow_control_by_peer.get_mut(&peer) {
            (peer.paused_until, peer.timeout_count) = (Mono(0), 0);
        }
        self.routing_table.invalidate();
    }

    /// Marks all transfers in flight to a disconnected peer as unconfirmed, and invalidates the routes.
    pub fn on_link_down(&mut self, ctx: &Context, peer: NodeId) {
        let lost: Vec<u64> = self
            .pending_transfers
            .iter()
            .filter(|(_, sent)| sent.receiving_peer == peer)
            .map(|(ticket, _)| *ticket)
            .collect();
        for ticket in lost {
            if let Some(sent) = self.pending_transfers.remove(&ticket) {
                self.mark_transfer_unconfirmed(ctx, ticket, &sent);
            }
        }
        if let Some(peer) = self.flow_control_by_peer.get_mut(&peer) {
            *peer = PeerFlowControl {
                contact_bytes_and_last_send_time: peer.contact_bytes_and_last_send_time,
                ..PeerFlowControl::default()
            };
        }
        self.routing_table.invalidate();
    }
}
