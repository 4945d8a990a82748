//! The owner's end of a [session](crate::messaging::session): packs a queue's messages, sends them in fragments,
//! and resumes after a failure. A session times out only if it makes no progress.

use super::dispatching::Outgoing;
use super::{Messages, Way};
use crate::common::Backoff;
use crate::context::Context;
use crate::messaging::envelope::Envelope;
use crate::messaging::queue::{Packed, QueueId};
use crate::messaging::session::{Ack, Open, Parcel, SessionMessage, choose_hop};
use crate::peer_message::PeerMessage;
use crate::recipients::view::MessagingView;
use crate::streams::budget::ContactBudget;
use crate::streams::pipe::{FRAGMENT_BYTES, PROMPT_ACK_BYTES, Pipe};
use orbweave_model::plant::{self, Plant};
use orbweave_model::{Mono, NodeId, wire};
use rand::RngExt;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The delays before a session is opened again: after no response, and after a refusal.
const SILENCE_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_secs(3), max_delay: Duration::from_secs(15) };
const REFUSAL_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_millis(500), max_delay: Duration::from_secs(4) };
/// The interval at which a receiver that has all bytes is asked for its progress.
const PROBE_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_secs(5), max_delay: Duration::from_secs(60) };
/// The same while other topics may wait behind a failing message.
const BLOCKED_PROBE_INTERVAL: Duration = Duration::from_secs(8);
/// Time without a response after which the receiver is no longer trusted to check the expiry of messages.
const RESPONSE_AGE_MAX: Duration = Duration::from_secs(90);
/// Time for which an idle session is kept. The receiver keeps it longer.
const SESSION_IDLE_TIME: Duration = Duration::from_secs(300);
/// The size of the messages that are sent before the receiver has stated its credit.
const INITIAL_CREDIT_BYTES: u64 = 16 << 10;
/// Idle time after which the next transfer counts as part of a new contact.
const CONTACT_IDLE_TIME: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(super) struct Session {
    id: u64,
    urgency: u8,
    hands_over: bool,
    next_hop: Option<NodeId>,
    receiver: Option<NodeId>,
    /// Whether the path to the receiver is confirmed.
    is_open: bool,
    /// The consecutive attempts to open the session, and the probes since it last made progress.
    attempt_count: u32,
    probe_count: u32,
    /// When the session is opened again, if it has made no progress by then.
    deadline: Mono,
    responded_at: Option<Mono>,
    /// The bytes from `acked` on.
    unacked: Vec<u8>,
    acked: u64,
    sent: u64,
    /// The part of `sent - acked` that the pipe counts.
    counted_bytes: u64,
    /// The end, size and time of the fragments whose round trip is measured.
    fragments: VecDeque<(u64, u64, Mono)>,
    /// The offsets before which the messages are handled, and packed.
    done: u64,
    next_message: u64,
    credit_bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct Senders {
    queue_by_session: BTreeMap<u64, QueueId>,
    pipes: BTreeMap<NodeId, Pipe>,
    /// The bytes sent to a peer in the current contact, and the time of the last.
    contacts: BTreeMap<NodeId, (u64, Mono)>,
}

impl Session {
    pub fn is_worth_keeping(&self, now: Mono) -> bool {
        self.unacked.is_empty() && self.responded_at.is_some_and(|at| at + SESSION_IDLE_TIME > now)
    }

    /// Returns whether the receiver could not be reached repeatedly.
    pub fn is_stalled(&self) -> bool {
        self.attempt_count > 2
    }

    /// Returns the offset before which a responsive receiver has, or is getting, the messages.
    pub fn handed_until(&self, now: Mono) -> Option<u64> {
        self.responded_at.filter(|at| *at + RESPONSE_AGE_MAX > now).map(|_| self.next_message)
    }

    fn unsent(&self) -> &[u8] {
        &self.unacked[(self.sent - self.acked) as usize..]
    }
}

impl Senders {
    pub fn owns(&self, session: u64) -> bool {
        self.queue_by_session.contains_key(&session)
    }

    pub fn tick(&mut self, now: Mono) {
        self.pipes.retain(|_, pipe| !pipe.is_idle(now));
        self.contacts.retain(|_, (_, at)| *at + CONTACT_IDLE_TIME > now);
    }

    fn pipe(&mut self, now: Mono, session: &Session) -> Option<&mut Pipe> {
        Some(self.pipes.entry(session.receiver?).or_insert_with(|| Pipe::new(now)))
    }

    /// Lets the pipe count a session's bytes in flight.
    fn recount(&mut self, now: Mono, session: &mut Session) {
        let bytes = if session.is_open { session.sent - session.acked } else { 0 };
        if let Some(pipe) = self.pipe(now, session) {
            pipe.change_in_flight(
                session.urgency,
                std::mem::replace(&mut session.counted_bytes, bytes),
                bytes,
            );
        }
    }
}

impl Messages {
    /// Sends a queue's next fragment through one of `nodes`, or opens its session.
    pub(super) fn drive_session(
        &mut self,
        ctx: &mut Context,
        view: &MessagingView<'_>,
        id: QueueId,
        nodes: &[NodeId],
        hands_over: bool,
    ) {
        if self
            .outgoing
            .get(&id)
            .and_then(|of| of.session.as_ref())
            .is_some_and(|of| of.hands_over != hands_over)
        {
            self.close_session(id);
        }
        let (Some(queue), now) = (self.queues.get(id), ctx.now.mono) else { return };
        let (urgency, head) = (queue.key().urgency, queue.head().message);
        let mut session = self.outgoing.entry(id).or_default().session.take().unwrap_or_else(|| Session {
            id: ctx.rng.random(),
            urgency,
            hands_over,
            next_hop: None,
            receiver: None,
            is_open: false,
            attempt_count: 0,
            probe_count: 0,
            deadline: now,
            responded_at: None,
            unacked: Vec::new(),
            acked: 0,
            sent: 0,
            counted_bytes: 0,
            fragments: VecDeque::new(),
            done: head,
            next_message: head,
            credit_bytes: INITIAL_CREDIT_BYTES,
        });
        self.senders.queue_by_session.insert(session.id, id);
        let is_awaiting = session.next_message > head || session.sent > session.acked;
        if let Some(at) = session.responded_at.filter(|_| session.is_open && session.unacked.is_empty())
            && self.blocked_topic_count(ctx, id, session.next_message).is_some_and(|count| count > 1)
        {
            session.deadline = session.deadline.min(at + BLOCKED_PROBE_INTERVAL);
        }
        if session.next_hop.is_some_and(|hop| !nodes.contains(&hop)) {
            (session.is_open, session.deadline) = (false, now);
        } else if session.is_open && is_awaiting && session.deadline <= now {
            self.senders
                .pipe(now, &session)
                .filter(|_| session.sent > session.acked)
                .into_iter()
                .for_each(Pipe::on_stall);
            (session.is_open, session.probe_count) = (false, session.probe_count.saturating_add(1));
        }
        if session.is_open {
            self.send_fragment(ctx, view, id, &mut session);
        } else if session.deadline <= now {
            self.open_session(ctx, view, id, &mut session, nodes);
        }
        self.senders.recount(now, &mut session);
        if plant::on(Plant::CustodyEndsEarly) && session.unsent().is_empty() {
            self.queues.release(id, session.next_message);
        }
        let outgoing = self.outgoing.entry(id).or_default();
        (outgoing.way, outgoing.session) = (session.next_hop.map(Way::To).or(outgoing.way), Some(session));
    }

    fn open_session(
        &mut self,
        ctx: &mut Context,
        view: &MessagingView<'_>,
        id: QueueId,
        session: &mut Session,
        nodes: &[NodeId],
    ) {
        let detour = (session.attempt_count / 2) as u8;
        let Some(hop) = choose_hop(nodes, session.receiver, detour) else { return };
        let mut data = Vec::new();
        if session.next_hop.replace(hop).is_none() {
            self.pack_parcel(ctx, view, id, session, 1);
            data = session.unacked.iter().copied().take(FRAGMENT_BYTES.0 as usize).collect();
            session.sent = data.len() as u64;
        }
        let Some(queue) = self.queues.get(id) else { return };
        let (descriptor, head) = (queue.descriptor().clone(), queue.head().message);
        let Session { hands_over, receiver, .. } = *session;
        let blocked_topic_count =
            self.blocked_topic_count(ctx, id, session.next_message).filter(|_| session.unacked.is_empty());
        let data = data.into();
        let open =
            Open { descriptor, head, hands_over, hops: 0, detour, receiver, data, blocked_topic_count };
        ctx.send(hop, PeerMessage::Session(session.id, SessionMessage::Open(Box::new(open))));
        let timeout = SILENCE_BACKOFF.delay_after_failures(session.attempt_count)
            + 4 * view.node_queries.round_trip_time(hop);
        (session.deadline, session.attempt_count) =
            (ctx.now.mono + timeout, session.attempt_count.wrapping_add(1));
    }

    fn send_fragment(
        &mut self,
        ctx: &mut Context,
        view: &MessagingView<'_>,
        id: QueueId,
        session: &mut Session,
    ) {
        let now = ctx.now.mono;
        let (Some(hop), Some(pipe)) = (session.next_hop, self.senders.pipe(now, session)) else { return };
        let Some(bytes) = pipe.next_fragment_bytes(now, session.urgency) else {
            return pipe.waiting.push(id, session.urgency);
        };
        let (level, deadline) = (pipe.compression_level(), now + pipe.stall_timeout());
        if session.unsent().is_empty() {
            self.pack_parcel(ctx, view, id, session, level);
        }
        let data = session.unsent()[..session.unsent().len().min(bytes as usize)].to_vec();
        if data.is_empty() {
            return;
        }
        let (offset, length) = (session.sent, data.len() as u64);
        session.deadline = if offset > session.acked { session.deadline } else { deadline };
        session.sent += length;
        session.fragments.extend((length >= PROMPT_ACK_BYTES).then_some((session.sent, length, now)));
        ctx.send(hop, PeerMessage::Session(session.id, SessionMessage::Data(offset, data.into())));
        self.schedule_queue(id);
    }

    /// Appends the queue's next messages to the session's bytes, as far as the receiver and the contact allow.
    fn pack_parcel(
        &mut self,
        ctx: &Context,
        view: &MessagingView<'_>,
        id: QueueId,
        session: &mut Session,
        level: i32,
    ) {
        self.queues.load(ctx.now.mono, id);
        let (Some(queue), Some(hop)) = (self.queues.get(id), session.next_hop) else { return };
        let Some((first, _)) = queue.loaded_from(session.next_message).next() else { return };
        let Some(budget) = self.contact_budget(view, hop, session.urgency) else { return };
        let (mut envelopes, mut bytes) = (Vec::<&Envelope>::new(), 0);
        for (mark, envelope) in queue.loaded_from(first.message) {
            let fits = mark.bytes.saturating_sub(queue.head().bytes) < session.credit_bytes
                && mark.message == first.message + envelopes.len() as u64
                && !self.outgoing.get(&id).is_some_and(|outgoing| outgoing.holds(envelope))
                && envelope.fits_pack(envelopes.len(), bytes)
                && budget.allows(bytes, envelope.size_bytes());
            if !fits {
                break;
            }
            envelopes.push(envelope);
            bytes += envelope.size_bytes();
        }
        if envelopes.is_empty() {
            return;
        }
        let clock_ms = self.queues.clock_for_peers_ms(ctx.now.mono, &envelopes);
        let parcel =
            wire::encode(&Parcel { first: first.message, clock_ms, packed: Packed::of(&envelopes, level) });
        session.next_message = first.message + envelopes.len() as u64;
        session.unacked.extend((parcel.len() as u32).to_be_bytes());
        session.unacked.extend_from_slice(&parcel);
        self.spend_contact(ctx, view, hop, bytes);
    }

    /// Returns what a contact with a peer may still carry, or `None` while more urgent messages wait for it.
    pub(super) fn contact_budget(
        &self,
        view: &MessagingView<'_>,
        peer: NodeId,
        urgency: u8,
    ) -> Option<ContactBudget> {
        if !view.is_on_scheduled_links && !view.node_queries.is_on_scheduled_links(peer) {
            return Some(ContactBudget { spent: 0, max: u64::MAX });
        }
        let goes_first = |(id, outgoing): (&QueueId, &Outgoing)| {
            let handed = outgoing
                .session
                .as_ref()
                .map(|of| of.next_message)
                .or(self.streams.get(id).map(|of| of.done()));
            self.queues.get(*id).is_some_and(|queue| {
                queue.key().urgency > urgency
                    && outgoing.way == Some(Way::To(peer))
                    && handed.unwrap_or(0).max(queue.head().message)
                        < queue.head().message + queue.message_count()
            })
        };
        let spent = self.senders.contacts.get(&peer).map_or(0, |(bytes, _)| *bytes);
        (!self.outgoing.iter().any(goes_first))
            .then_some(ContactBudget { spent, max: self.options.pass_bytes_max })
    }

    pub(super) fn spend_contact(
        &mut self,
        ctx: &Context,
        view: &MessagingView<'_>,
        peer: NodeId,
        bytes: u64,
    ) {
        if view.is_on_scheduled_links || view.node_queries.is_on_scheduled_links(peer) {
            let (spent, at) = self.senders.contacts.entry(peer).or_default();
            (*spent, *at) = (*spent + bytes, ctx.now.mono);
        }
    }

    /// Handles a response in one of this node's own sessions.
    pub(super) fn on_session_response(
        &mut self,
        ctx: &Context,
        from: NodeId,
        number: u64,
        message: SessionMessage,
    ) {
        let (Some(id), now) = (self.senders.queue_by_session.get(&number).copied(), ctx.now.mono) else {
            return;
        };
        let session = self.outgoing.get_mut(&id).and_then(|outgoing| outgoing.session.as_mut());
        let Some(session) = session.filter(|session| session.next_hop == Some(from)) else { return };
        match message {
            // A repeated `Open` has diverted a relay to another node, which acknowledged bytes that the receiver lacks.
            SessionMessage::Ack(Ack { received, receiver: Some(receiver), .. })
                if !session.is_open && session.receiver == Some(receiver) && received < session.acked =>
            {
                self.close_session(id)
            }
            SessionMessage::Ack(ack) => {
                on_ack(now, session, &ack, &mut self.senders);
                self.queues.release(id, ack.done);
                while let Some(waiting) = self.senders.pipe(now, session).and_then(|pipe| pipe.waiting.pop())
                {
                    self.due_queues
                        .push(waiting, self.queues.get(waiting).map_or(0, |queue| queue.key().urgency));
                }
            }
            SessionMessage::Unreachable => {
                let failures = session.attempt_count.checked_sub(1).filter(|_| !session.is_open);
                session.deadline = now
                    + failures.map_or(Duration::ZERO, |count| REFUSAL_BACKOFF.delay_after_failures(count));
                session.is_open = false;
            }
            SessionMessage::Lost if session.receiver.is_some() => self.close_session(id),
            SessionMessage::Returned(returned) => self.on_returned(ctx, id, returned),
            _ => return,
        }
        self.schedule_queue(id);
    }

    /// Opens sessions again without delay: those through a peer that is gone, or else those that are not open.
    pub(super) fn reopen_sessions(&mut self, now: Mono, lost_peer: Option<NodeId>) {
        for session in self.outgoing.values_mut().filter_map(|outgoing| outgoing.session.as_mut()) {
            if lost_peer.map_or(session.is_stalled(), |peer| session.next_hop == Some(peer)) {
                (session.is_open, session.deadline) = (false, now);
                self.senders.recount(now, session);
            }
        }
    }

    /// Frees the share of a pipe that a session holds with lost bytes. A queue that must wait does not drive its
    /// session, and would otherwise hold up all other queues for the same receiver.
    pub(super) fn free_stalled_window(&mut self, now: Mono, id: QueueId) {
        let session = self.outgoing.get_mut(&id).and_then(|outgoing| outgoing.session.as_mut());
        if let Some(session) = session.filter(|session| session.counted_bytes > 0 && session.deadline <= now)
        {
            session.is_open = false;
            self.senders.recount(now, session);
        }
    }

    pub(super) fn close_session(&mut self, id: QueueId) {
        if let Some(mut session) = self.outgoing.get_mut(&id).and_then(|outgoing| outgoing.session.take()) {
            session.is_open = false;
            self.senders.recount(Mono(0), &mut session);
            self.senders.queue_by_session.remove(&session.id);
        }
    }
}

fn on_ack(now: Mono, session: &mut Session, ack: &Ack, senders: &mut Senders) {
    let has_delivered = ack.done > session.done;
    (session.done, session.next_message) = (session.done.max(ack.done), session.next_message.max(ack.done));
    session.receiver = session.receiver.or(ack.receiver);
    if session.receiver.is_none() || ack.receiver.is_some_and(|node| Some(node) != session.receiver) {
        return;
    }
    let newly_acked = ack.received.saturating_sub(session.acked).min(session.unacked.len() as u64);
    session.unacked.drain(..newly_acked as usize);
    if session.unacked.is_empty() {
        session.unacked = Vec::new();
    }
    session.acked += newly_acked;
    session.sent = session.sent.max(session.acked);
    (session.responded_at, session.credit_bytes) = (Some(now), u64::from(ack.credit_kib).max(1) << 10);
    let is_reopened = ack.receiver.is_some() && !session.is_open;
    if is_reopened {
        (session.is_open, session.attempt_count, session.sent) = (true, 0, session.acked);
        session.fragments.clear();
    }
    senders.recount(now, session);
    let Some(pipe) = senders.pipe(now, session) else { return };
    while let Some((_, bytes, sent_at)) = session.fragments.pop_front_if(|(end, ..)| *end <= session.acked) {
        pipe.on_round_trip(now.since(sent_at), bytes);
    }
    if newly_acked > 0 || has_delivered {
        session.probe_count = 0;
    }
    if session.is_open && (newly_acked > 0 || has_delivered || is_reopened) {
        let probe_delay = PROBE_BACKOFF.delay_after_failures(session.probe_count);
        session.deadline = now
            + pipe.stall_timeout()
            + if session.sent > session.acked { Duration::ZERO } else { probe_delay };
    }
}
