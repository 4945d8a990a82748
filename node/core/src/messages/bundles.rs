//! Exchanges messages with the nodes of releases up to 0.3.0, one [bundle](crate::messaging::custody) at a time.
//!
//! If the outcome of a transfer is unknown, the message is first offered, so that no bytes are sent twice. A peer
//! that has not responded yet also gets only offers. Nodes of the first release never respond, and so are never
//! sent a message.

use super::Messages;
use super::storing::Completion;
use crate::common::Backoff;
use crate::context::Context;
use crate::messaging::custody::{
    Answer, CustodyMessage, OFFERS_MAX, Offered, Reply, SUBSCRIBERS_MAX, Share, Transfer,
};
use crate::messaging::envelope::Envelope;
use crate::messaging::queue::{QueueId, QueueKey, Stage, Target};
use crate::messaging::{LIFETIME_MAX, Message, MessageAddress};
use crate::recipients::view::MessagingView;
use crate::streams::seen;
use crate::streams::stream::Sink;
use orbweave_model::{Mono, NodeId};
use rand::RngExt;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The number and the size of the transfers in flight to one peer. A larger message goes alone.
const IN_FLIGHT_MAX: (usize, u64) = (64, 256 << 10);
/// The timeout of a response. Those releases abort the transfer of a bundle after 30 s.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const BYTES_PER_SEC_MIN: u64 = 32 << 10;
const UNRESPONSIVE_PEER_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_secs(5), max_delay: Duration::from_secs(60) };
const FULL_PEER_PAUSE: Duration = Duration::from_secs(10);
/// The delay after a transfer with an unknown outcome. It lets the link to the same peer return.
const UNCONFIRMED_RETRY_DELAY: Duration = Duration::from_secs(5);
const REFUSAL_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_secs(1), max_delay: Duration::from_secs(60) };

#[derive(Debug, Default)]
pub(super) struct Bundles {
    /// The transfers and offers that await a response, by request ID.
    pending: BTreeMap<u64, Request>,
    peers: BTreeMap<NodeId, Peer>,
}

#[derive(Debug)]
struct Request {
    peer: NodeId,
    queue: QueueId,
    offset: u64,
    /// Zero for an offer.
    bytes: u64,
    deadline: Mono,
}

#[derive(Debug, Default)]
struct Peer {
    is_responsive: bool,
    in_flight: (usize, u64),
    timeout_count: u32,
    paused_until: Mono,
    waiting: BTreeSet<QueueId>,
}

/// Returns whether those releases can express a queue's target.
pub(super) fn can_carry(key: &QueueKey) -> bool {
    key.stage != Stage::SetAside
        && matches!(key.target, Target::Workload(_) | Target::Inbox(..) | Target::Unresolved(_))
}

/// Returns the targets that a share stands for, for a message to `to`.
pub(super) fn targets_of(share: &Share, to: Option<&MessageAddress>) -> Vec<Target> {
    let named = share.subscribers.iter().cloned().map(|workload| match to {
        Some(MessageAddress::Inbox { node, .. }) => Target::Inbox(workload, *node),
        _ => Target::Workload(workload),
    });
    named.collect::<BTreeSet<_>>().into_iter().chain(share.all_but.clone().map(Target::Unresolved)).collect()
}

impl Bundles {
    pub fn first_available(&self, now: Mono, nodes: &[NodeId]) -> Option<NodeId> {
        nodes.iter().copied().find(|node| self.peers.get(node).is_none_or(|peer| peer.paused_until <= now))
    }

    pub fn on_link_up(&mut self, peer: NodeId) {
        self.peers
            .get_mut(&peer)
            .into_iter()
            .for_each(|peer| (peer.paused_until, peer.timeout_count) = (Mono(0), 0));
    }

    fn take(&mut self, ticket: u64) -> Option<Request> {
        let request = self.pending.remove(&ticket)?;
        let (count, bytes) = &mut self.peers.entry(request.peer).or_default().in_flight;
        (*count, *bytes) = (count.saturating_sub(1), bytes.saturating_sub(request.bytes));
        Some(request)
    }
}

impl Messages {
    /// Transfers or offers a stream's ready messages.
    pub(super) fn send_bundles(&mut self, ctx: &mut Context, view: &MessagingView<'_>, id: QueueId) {
        let Some(to) = self.outgoing.get(&id).and_then(|outgoing| outgoing.bundle_peer) else { return };
        while let Some(stream) = self.streams.get(&id)
            && let Some((offset, item)) = stream.first_ready()
        {
            let (envelope, now) = (&item.envelope, ctx.now.mono);
            let is_affordable = self
                .contact_budget(view, to, stream.key().urgency)
                .is_some_and(|of| of.allows(0, envelope.size_bytes()));
            let left_ms = self.remaining_lifetime(ctx, envelope).min(LIFETIME_MAX).as_millis() as u64;
            let peer = self.bundles.peers.entry(to).or_default();
            let has_room = peer.in_flight.0 < IN_FLIGHT_MAX.0
                && peer.in_flight.1 + envelope.size_bytes() <= IN_FLIGHT_MAX.1;
            // The peer would delete a message whose expiry is not certain yet.
            let is_blocked = peer.paused_until > now || !is_affordable || left_ms == 0;
            if is_blocked || !(peer.in_flight.0 == 0 || (peer.is_responsive && has_room)) {
                peer.waiting.insert(id);
                return;
            }
            let share = match &stream.key().target {
                Target::Unresolved(known) => Share { subscribers: Vec::new(), all_but: Some(known.clone()) },
                target => {
                    Share { subscribers: target.workload().cloned().into_iter().collect(), all_but: None }
                }
            };
            let (ticket, hops, bundle) =
                (ctx.rng.random(), seen::increment_hops(envelope.hops), envelope.bundle(ctx.mesh));
            let mut bytes = bundle.len() as u64;
            if item.is_unconfirmed || !peer.is_responsive {
                let offer = Offered {
                    ticket,
                    message: envelope.id(ctx.mesh),
                    share,
                    bytes: std::mem::take(&mut bytes),
                    hops,
                    left_ms,
                };
                ctx.send(to, CustodyMessage::Offer(vec![offer]));
            } else {
                ctx.send(
                    to,
                    CustodyMessage::Transfer(Transfer {
                        ticket,
                        bundle: bundle.into(),
                        share,
                        left_ms,
                        hops,
                    }),
                );
            }
            peer.in_flight = (peer.in_flight.0 + 1, peer.in_flight.1 + bytes);
            let transit = Duration::from_secs(peer.in_flight.1 / BYTES_PER_SEC_MIN)
                + 4 * view.node_queries.round_trip_time(to);
            let request =
                Request { peer: to, queue: id, offset, bytes, deadline: now + RESPONSE_TIMEOUT + transit };
            self.bundles.pending.insert(ticket, request);
            self.spend_contact(ctx, view, to, bytes);
            self.streams.get_mut(&id).into_iter().for_each(|stream| stream.start(offset));
        }
    }

    /// Handles a message of the custody protocol.
    pub fn handle_custody_message(
        &mut self,
        ctx: &mut Context,
        view: &MessagingView<'_>,
        from: NodeId,
        message: CustodyMessage,
    ) {
        self.wake(ctx, view);
        let responses: Vec<Answer> = match message {
            CustodyMessage::Transfer(transfer) => {
                let reply = self.accept_transfer(ctx, view, from, &transfer);
                reply.map(|reply| Answer { ticket: transfer.ticket, reply }).into_iter().collect()
            }
            CustodyMessage::Offer(offers) => {
                let respond =
                    |offer: &Offered| Answer { ticket: offer.ticket, reply: self.evaluate_offer(ctx, offer) };
                offers.iter().take(OFFERS_MAX).map(respond).collect()
            }
            CustodyMessage::Answer(responses) => {
                return responses
                    .into_iter()
                    .take(OFFERS_MAX)
                    .for_each(|response| self.on_bundle_response(ctx, from, response));
            }
        };
        if !responses.is_empty() {
            ctx.send(from, CustodyMessage::Answer(responses));
        }
    }

    fn evaluate_offer(&self, ctx: &Context, offer: &Offered) -> Reply {
        let ttl = Duration::from_millis(offer.left_ms);
        let is_known = |target: &Target| {
            self.duplicate_filter.is_duplicate(ctx.now.mono, offer.message, target, offer.hops, ttl)
        };
        match is_valid(&offer.share) && targets_of(&offer.share, None).iter().all(is_known) {
            true => Reply::Taken,
            false if ctx.disk.is_writable() => Reply::Wanted,
            false => Reply::Full,
        }
    }

    /// Takes custody of a bundle. Returns the reply, unless that must wait until the message is safe.
    fn accept_transfer(
        &mut self,
        ctx: &mut Context,
        view: &MessagingView<'_>,
        from: NodeId,
        transfer: &Transfer,
    ) -> Option<Reply> {
        let Some(message) = Message::read(&transfer.bundle).ok().filter(|_| is_valid(&transfer.share)) else {
            return Some(Reply::Refused);
        };
        // A message never outlives its published lifetime, regardless of the value that the peer sends.
        let ttl = Duration::from_millis(transfer.left_ms).min(message.lifetime);
        if ttl.is_zero() {
            return Some(Reply::Taken);
        }
        let mut envelope = Envelope::from_bundle(ctx.mesh, &message);
        envelope.hops = transfer.hops.min(seen::DELIVERED_HOP_COUNT - 1);
        envelope.expires_ms = self.queues.now_ms(ctx.now.mono).saturating_add(ttl.as_millis() as i64);
        let (mut keys, mut custody) = (BTreeSet::new(), Vec::new());
        for target in targets_of(&transfer.share, Some(&envelope.to)) {
            let Some(new) = self.check_duplicate(ctx, message.id, &envelope, &target) else { continue };
            custody.push(new);
            let key = QueueKey::unordered(message.workload.clone(), message.urgency, target, Some(from));
            keys.extend(self.expand_key(ctx, view, &envelope, key));
        }
        let keys = Vec::from_iter(keys);
        if !self.has_room(ctx, &envelope, &keys) {
            return Some(Reply::Full);
        }
        self.store(
            ctx,
            vec![(envelope, keys)],
            None,
            Completion::Transferred(from, transfer.ticket, custody),
        );
        None
    }

    fn on_bundle_response(&mut self, ctx: &Context, from: NodeId, Answer { ticket, reply }: Answer) {
        let is_awaited = self.bundles.pending.get(&ticket).is_some_and(|request| request.peer == from);
        let Some(Request { queue, offset, bytes, .. }) =
            is_awaited.then(|| self.bundles.take(ticket)).flatten()
        else {
            return;
        };
        let (peer, now) = (self.bundles.peers.entry(from).or_default(), ctx.now.mono);
        (peer.is_responsive, peer.timeout_count) = (true, 0);
        if reply == Reply::Full {
            peer.paused_until = now + FULL_PEER_PAUSE;
        }
        std::mem::take(&mut peer.waiting).into_iter().chain([queue]).for_each(|id| self.schedule_stream(id));
        if reply == Reply::Taken {
            return self.finish_item(queue, offset);
        }
        let Some(stream) = self.streams.get_mut(&queue).filter(|stream| stream.sink() == Sink::Bundles)
        else {
            return;
        };
        let Some(item) = stream.running_item(offset) else { return };
        item.is_unconfirmed = false;
        let mut delay = Duration::ZERO;
        if reply == Reply::Refused || (reply == Reply::Wanted && bytes > 0) {
            delay = REFUSAL_BACKOFF.delay_after_failures(item.failure_count);
            item.failure_count = item.failure_count.saturating_add(1);
        }
        stream.retry_at(offset, now + delay);
        stream.end_delays(now);
    }

    pub(super) fn expire_bundles(&mut self, ctx: &Context) {
        let now = ctx.now.mono;
        for node in self.abandon_requests(now, |request| request.deadline <= now) {
            let peer = self.bundles.peers.entry(node).or_default();
            peer.is_responsive = false;
            peer.paused_until = now + UNRESPONSIVE_PEER_BACKOFF.delay_after_failures(peer.timeout_count);
            peer.timeout_count = peer.timeout_count.saturating_add(1);
        }
    }

    pub(super) fn abandon_bundles(&mut self, ctx: &Context, peer: NodeId) {
        self.abandon_requests(ctx.now.mono, |request| request.peer == peer);
        self.bundles.peers.remove(&peer);
    }

    /// Schedules the retry of requests whose outcome is unknown, and returns their peers.
    fn abandon_requests(&mut self, now: Mono, is_lost: impl Fn(&Request) -> bool) -> BTreeSet<NodeId> {
        let lost: Vec<u64> = self
            .bundles
            .pending
            .iter()
            .filter(|(_, request)| is_lost(request))
            .map(|(ticket, _)| *ticket)
            .collect();
        let mut peers = BTreeSet::new();
        for Request { peer, queue, offset, .. } in
            lost.into_iter().filter_map(|ticket| self.bundles.take(ticket))
        {
            peers.insert(peer);
            if let Some(stream) = self.streams.get_mut(&queue).filter(|stream| stream.sink() == Sink::Bundles)
                && let Some(item) = stream.running_item(offset)
            {
                item.is_unconfirmed = true;
                stream.retry_at(offset, now + UNCONFIRMED_RETRY_DELAY);
            }
        }
        peers
    }
}

fn is_valid(share: &Share) -> bool {
    let has_targets = !share.subscribers.is_empty() || share.all_but.is_some();
    has_targets && share.subscribers.len().max(share.all_but.as_ref().map_or(0, Vec::len)) <= SUBSCRIBERS_MAX
}
