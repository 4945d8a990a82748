//! Relays the [sessions](crate::messaging::session) of other nodes, or ends them in a stream on this node.
//!
//! Peers are not trusted: the number of their sessions and the memory of their streams are limited.

use super::Messages;
use super::routing::Route;
use crate::context::Context;
use crate::messaging::queue::{QueueId, QueueKey, Stage, Target};
use crate::messaging::session::{Ack, Open, SessionMessage, choose_hop};
use crate::messaging::settings::TOPIC_LIFETIME_MAX;
use crate::peer_message::PeerMessage;
use crate::queues::losses::Loss;
use crate::recipients::view::MessagingView;
use crate::streams::pipe::PROMPT_ACK_BYTES;
use crate::streams::remote::Remote;
use crate::streams::stream::{Sink, Stream};
use orbweave_model::{Mono, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of relays on a session's path. More indicate a loop.
const RELAYS_MAX: u8 = 4;
/// Maximum number of sessions and streams, for one peer and for all.
const SESSIONS_MAX: (usize, usize) = (16_384, 65_536);
/// Time after which an idle session or stream is forgotten.
const IDLE_TIME: Duration = Duration::from_secs(600);
/// The credit of all streams together, and the lowest and highest of one.
const ALL_CREDIT_BYTES: u64 = 32 << 20;
const CREDIT_BYTES: (u64, u64) = (16 << 10, 1 << 20);
/// The memory above which data is ignored: of a stream's messages, and of all streams.
const STREAM_BYTES_MAX: u64 = 2 * CREDIT_BYTES.1;
const ALL_BYTES_MAX: u64 = 3 * ALL_CREDIT_BYTES;

#[derive(Debug, Default)]
pub(super) struct Receivers {
    hops: BTreeMap<u64, Hop>,
    /// The counts and the bytes as of the last tick, plus those added since.
    count_by_peer: BTreeMap<NodeId, usize>,
    all_bytes: u64,
    busy_count: u64,
}

/// This node's place on the path of a session.
#[derive(Debug, Clone, Copy)]
struct Hop {
    previous: NodeId,
    next: Next,
    active_at: Mono,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    Node(NodeId),
    Stream(QueueId),
}

impl Receivers {
    pub fn is_empty(&self) -> bool {
        self.hops.is_empty()
    }

    pub fn on_link_down(&mut self, ctx: &mut Context, peer: NodeId) {
        self.hops.retain(|session, hop| {
            if hop.next == Next::Node(peer) {
                ctx.send(hop.previous, PeerMessage::Session(*session, SessionMessage::Unreachable));
            }
            hop.previous != peer && hop.next != Next::Node(peer)
        });
    }
}

impl Messages {
    pub fn handle_session_message(
        &mut self,
        ctx: &mut Context,
        view: &MessagingView<'_>,
        from: NodeId,
        session: u64,
        message: SessionMessage,
    ) {
        self.wake(ctx, view);
        let hop = self.receivers.hops.get_mut(&session);
        let (to, message) = match message {
            SessionMessage::Open(open) => match self.on_open(ctx, view, from, session, *open) {
                Some(forwarded) => forwarded,
                None => return,
            },
            SessionMessage::Data(offset, bytes) => match hop.filter(|hop| hop.previous == from) {
                Some(Hop { next: Next::Node(next), active_at, .. }) if view.node_queries.is_linked(*next) => {
                    *active_at = ctx.now.mono;
                    (*next, SessionMessage::Data(offset, bytes))
                }
                Some(&mut Hop { next: Next::Stream(id), ref mut active_at, .. }) => {
                    *active_at = ctx.now.mono;
                    if self.on_data(ctx, id, session, offset, bytes.into()) {
                        return;
                    }
                    (from, SessionMessage::Unreachable)
                }
                _ => (from, SessionMessage::Unreachable),
            },
            response if self.senders.owns(session) => {
                return self.on_session_response(ctx, from, session, response);
            }
            response => {
                let Some(Hop { previous, .. }) = hop.filter(|hop| hop.next == Next::Node(from)).copied()
                else {
                    return;
                };
                if !matches!(response, SessionMessage::Ack(_)) {
                    self.receivers.hops.remove(&session);
                }
                (previous, response)
            }
        };
        ctx.send(to, PeerMessage::Session(session, message));
    }

    /// Returns the message to send, unless this node has become the receiver.
    fn on_open(
        &mut self,
        ctx: &mut Context,
        view: &MessagingView<'_>,
        from: NodeId,
        session: u64,
        open: Open,
    ) -> Option<(NodeId, SessionMessage)> {
        let (id, now, refusal) =
            (open.descriptor.id, ctx.now.mono, Some((from, SessionMessage::Unreachable)));
        let count = self.receivers.count_by_peer.entry(from).or_default();
        let is_full =
            *count >= SESSIONS_MAX.0 || self.receivers.hops.len().max(self.streams.len()) >= SESSIONS_MAX.1;
        if !self.receivers.hops.contains_key(&session) || !self.streams.contains_key(&id) {
            *count += 1;
            if is_full && !self.receivers.hops.contains_key(&session) {
                return refusal;
            }
        }
        if !open.descriptor.key.is_valid() || open.hops > RELAYS_MAX || self.senders.owns(session) {
            return refusal;
        }
        let sink = match self.choose_next(ctx, view, from, &open) {
            None => return refusal,
            Some(Ok(sink)) => sink,
            Some(Err(next)) => {
                self.receivers
                    .hops
                    .insert(session, Hop { previous: from, next: Next::Node(next), active_at: now });
                return Some((next, SessionMessage::Open(Box::new(Open { hops: open.hops + 1, ..open }))));
            }
        };
        if is_full && !self.streams.contains_key(&id) {
            return refusal;
        }
        let stream =
            self.streams.entry(id).or_insert_with(|| Stream::new(now, open.descriptor.clone(), sink));
        if *stream.descriptor() != open.descriptor {
            return refusal;
        }
        if stream.sink() != sink {
            stream.reset(sink);
        }
        // The owner may have missed this node's response, and continued the session with another receiver.
        let is_for_this_node = open.receiver.is_none_or(|node| node == ctx.me);
        match stream.remote.as_mut().filter(|remote| remote.session == session && is_for_this_node) {
            Some(remote) => remote.peer = from,
            None if open.receiver.is_some() => return Some((from, SessionMessage::Lost)),
            None => stream.remote = Some(Remote::new(from, session)),
        }
        stream.skip_until(open.head);
        stream.blocked_topic_count = open.blocked_topic_count;
        self.receivers.hops.insert(session, Hop { previous: from, next: Next::Stream(id), active_at: now });
        self.on_data(ctx, id, session, 0, open.data.into());
        self.acknowledge(ctx, id, Some(ctx.me));
        None
    }

    /// Returns where this node puts the messages, or else the node to which it relays them.
    fn choose_next(
        &mut self,
        ctx: &Context,
        view: &MessagingView<'_>,
        from: NodeId,
        open: &Open,
    ) -> Option<Result<Sink, NodeId>> {
        let (key, queries) = (&open.descriptor.key, view.node_queries);
        if open.hands_over || view.is_on_scheduled_links || key.stage == Stage::SetAside {
            return Some(Ok(Sink::Queues));
        }
        let (workload, slot, is_in_zone) = match &key.target {
            Target::Site(name, zone) => (name, None, zone == view.zone),
            Target::Replica(name, slot) => (name, Some(*slot), true),
            target => (target.workload()?, None, true),
        };
        let is_divided = matches!(key.target, Target::Site(..))
            && is_in_zone
            && view.delivery_settings(workload).to_each_replica;
        // The node that has the earlier bytes keeps the session, for as long as it can deliver.
        let receiver = open.receiver.filter(|node| *node != from && is_in_zone && queries.is_linked(*node));
        if let Some(receiver) =
            receiver.filter(|node| queries.other_nodes_running(workload, slot).contains(node))
        {
            return Some(Err(receiver));
        }
        match self.route(ctx, view, &key.target) {
            _ if is_divided && key.stage == Stage::Waiting => Some(Ok(Sink::Queues)),
            Route::Deliver(_) => Some(Ok(view.sink_of_instances(key))),
            Route::Forward(mut nodes) => {
                nodes.retain(|node| *node != from);
                let needs_custody = !nodes.is_empty();
                nodes.retain(|node| queries.has_queues(*node) && !queries.is_on_scheduled_links(*node));
                choose_hop(&nodes, open.receiver, open.detour)
                    .map(Err)
                    .or(needs_custody.then_some(Ok(Sink::Queues)))
            }
            Route::Wait(None) => None,
            _ => Some(Ok(Sink::Queues)),
        }
    }

    /// Returns whether the stream still has this session.
    fn on_data(&mut self, ctx: &Context, id: QueueId, session: u64, offset: u64, bytes: Vec<u8>) -> bool {
        let Some(stream) = self.streams.get_mut(&id) else { return false };
        let Some(remote) = stream.remote.as_mut().filter(|remote| remote.session == session) else {
            return false;
        };
        if self.receivers.all_bytes < ALL_BYTES_MAX {
            self.receivers.all_bytes += bytes.len() as u64;
            remote.add(offset, bytes);
        }
        stream.active_at = ctx.now.mono;
        self.schedule_stream(id);
        true
    }

    pub(super) fn step_stream(&mut self, ctx: &mut Context, view: &MessagingView<'_>, id: QueueId) {
        self.unpack_parcels(ctx, id);
        match self.streams.get(&id).map(Stream::sink) {
            Some(Sink::Instances { .. }) => {
                self.deliver_ready(ctx, view, id);
                self.return_if_stuck(ctx, id);
            }
            Some(Sink::Queues) => self.store_ready(ctx, view, id),
            Some(Sink::Bundles) => self.send_bundles(ctx, view, id),
            None => {}
        }
        let Some(stream) = self.streams.get(&id) else { return };
        let (done, credit_bytes) = (stream.done(), self.credit_bytes());
        match &stream.remote {
            Some(remote) => {
                let has_progress =
                    done > remote.acked.1 && (stream.is_empty() || remote.finished_bytes >= credit_bytes / 4);
                if has_progress || remote.is_ack_due || remote.received >= remote.acked.0 + PROMPT_ACK_BYTES {
                    self.acknowledge(ctx, id, None);
                }
            }
            None if self
                .queues
                .get(id)
                .is_some_and(|queue| queue.is_owner() && done > queue.released_until()) =>
            {
                // Messages that move to another queue may have waited for this room.
                let is_moving = stream.sink() == Sink::Queues;
                self.queues.release(id, done);
                self.schedule_queue(id);
                if is_moving {
                    self.schedule_stream(id);
                }
            }
            None => {}
        }
    }

    fn unpack_parcels(&mut self, ctx: &Context, id: QueueId) {
        let (Some(stream), now_ms) = (self.streams.get_mut(&id), self.queues.now_ms(ctx.now.mono)) else {
            return;
        };
        let latest_ms = now_ms.saturating_add(TOPIC_LIFETIME_MAX.as_millis() as i64);
        while stream.size_bytes() < STREAM_BYTES_MAX
            && self.receivers.all_bytes < ALL_BYTES_MAX
            && let Some(parcel) = stream.remote.as_mut().and_then(Remote::take_parcel)
        {
            let unpacked =
                parcel.and_then(|of| Some((of.first, of.packed.unpack(now_ms.saturating_sub(of.clock_ms))?)));
            let Some((first @ ..0x1000_0000_0000_0000, envelopes)) = unpacked else {
                return stream.remote = None;
            };
            let before = stream.size_bytes();
            for (offset, mut envelope) in (first..).zip(envelopes) {
                envelope.expires_ms = envelope.expires_ms.min(latest_ms);
                stream.push(offset, envelope);
            }
            self.receivers.all_bytes += stream.size_bytes() - before;
        }
    }

    pub(super) fn credit_bytes(&self) -> u64 {
        (ALL_CREDIT_BYTES / self.receivers.busy_count.max(1)).clamp(CREDIT_BYTES.0, CREDIT_BYTES.1)
    }

    fn acknowledge(&mut self, ctx: &mut Context, id: QueueId, receiver: Option<NodeId>) {
        let credit_kib = (self.credit_bytes() >> 10) as u32;
        let Some((done, Some(remote))) =
            self.streams.get_mut(&id).map(|stream| (stream.done(), stream.remote.as_mut()))
        else {
            return;
        };
        (remote.acked, remote.finished_bytes, remote.is_ack_due) = ((remote.received, done), 0, false);
        let ack = Ack { received: remote.received, done, credit_kib, receiver };
        ctx.send(remote.peer, PeerMessage::Session(remote.session, SessionMessage::Ack(ack)));
    }

    /// Marks a stream's message as handled.
    pub(super) fn finish_item(&mut self, id: QueueId, offset: u64) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let bytes = stream.item(offset).map_or(0, |item| item.envelope.size_bytes());
        stream.finish(offset);
        if let Some(remote) = &mut stream.remote {
            remote.finished_bytes += bytes;
            self.receivers.all_bytes = self.receivers.all_bytes.saturating_sub(bytes);
        }
        self.schedule_stream(id);
    }

    /// Ends retry delays, removes expired messages and idle state, and returns whether any stream has messages.
    pub(super) fn tick_streams(&mut self, ctx: &mut Context, view: &MessagingView<'_>) -> bool {
        let now = ctx.now.mono;
        self.streams.retain(|_, stream| stream.active_at + IDLE_TIME > now);
        self.receivers.hops.retain(|_, hop| hop.active_at + IDLE_TIME > now);
        let memory_bytes = |stream: &Stream| {
            stream.remote.as_ref().map_or(0, |of| of.memory_bytes() as u64 + stream.size_bytes())
        };
        self.receivers.all_bytes = self.streams.values().map(memory_bytes).sum();
        if self.receivers.all_bytes >= ALL_BYTES_MAX {
            self.streams
                .values_mut()
                .max_by_key(|stream| memory_bytes(stream))
                .into_iter()
                .for_each(|of| of.reset(of.sink()));
        }
        self.receivers.busy_count =
            self.streams.values().filter(|stream| memory_bytes(stream) > 0).count() as u64;
        self.receivers.count_by_peer.clear();
        let peers = self
            .receivers
            .hops
            .values()
            .filter(|hop| matches!(hop.next, Next::Node(_)))
            .map(|hop| hop.previous);
        for peer in peers.chain(self.streams.values().filter_map(Stream::peer)).collect::<Vec<_>>() {
            *self.receivers.count_by_peer.entry(peer).or_default() += 1;
        }
        let has_work = |stream: &Stream| {
            !stream.is_empty()
                || stream.remote.as_ref().is_some_and(|of| of.acked != (of.received, stream.done()))
        };
        let busy: Vec<QueueId> =
            self.streams.iter().filter(|(_, stream)| has_work(stream)).map(|(id, _)| *id).collect();
        for id in &busy {
            self.tick_stream(ctx, view, *id);
        }
        !busy.is_empty()
    }

    fn tick_stream(&mut self, ctx: &mut Context, view: &MessagingView<'_>, id: QueueId) {
        let Some(key) = self.streams.get(&id).map(|stream| stream.key().clone()) else { return };
        let can_deliver = matches!(self.route(ctx, view, &key.target), Route::Deliver(_));
        let Some(stream) = self.streams.get_mut(&id) else { return };
        if matches!(stream.sink(), Sink::Instances { .. })
            && (!can_deliver || stream.sink() != view.sink_of_instances(&key))
            && let Some(session) = stream.remote.as_ref().map(|remote| (remote.peer, remote.session))
        {
            self.acknowledge(ctx, id, None);
            self.streams.get_mut(&id).into_iter().for_each(|stream| stream.reset(stream.sink()));
            return ctx.send(session.0, PeerMessage::Session(session.1, SessionMessage::Lost));
        }
        stream.end_delays(ctx.now.mono);
        while let Some((offset, item)) = stream.first_waiting()
            && self.queues.has_expired(ctx.now.mono, item.envelope.expires_ms)
        {
            stream.finish(offset);
            self.losses.record(&key, Loss::Expired, 1);
        }
        let done = stream.done();
        stream
            .remote
            .iter_mut()
            .for_each(|remote| remote.is_ack_due |= remote.acked != (remote.received, done));
        self.schedule_stream(id);
    }
}

impl MessagingView<'_> {
    pub(super) fn sink_of_instances(&self, key: &QueueKey) -> Sink {
        let is_reply = matches!(key.target, Target::Inbox(..));
        Sink::Instances { is_ordered: !is_reply && self.is_ordered(&key.target) }
    }
}
