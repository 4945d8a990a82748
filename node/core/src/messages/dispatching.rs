//! Decides what happens to the messages of each queue that this node owns.

use super::publishing::run_of;
use super::routing::Route;
use super::sending::Session;
use super::{Messages, TICK_INTERVAL, Way, bundles};
use crate::common::Backoff;
use crate::context::Context;
use crate::interface::{Event, EventKind};
use crate::messaging::envelope::Envelope;
use crate::messaging::queue::{QueueId, QueueKey, Stage, TOPIC_SAMPLE_MAX, Target};
use crate::queues::Queue;
use crate::queues::losses::Loss;
use crate::recipients::targets;
use crate::recipients::view::MessagingView;
use crate::streams::stream::{Sink, Stream};
use orbweave_model::{InstanceId, Mono, NodeId};
use std::collections::BTreeSet;
use std::time::Duration;

/// Time for which messages must have been without a route before an event reports them.
const STALL_REPORT_DELAY: Duration = Duration::from_secs(10);
/// Time after its first replica within which a new workload has been placed in all its zones.
const PLACEMENT_WAIT: Duration = Duration::from_secs(8);
/// Time after which an empty queue is removed, unless its publisher still runs.
const QUEUE_IDLE_TIME: Duration = Duration::from_secs(60);
/// Hop count above which messages are assumed to be in a routing loop, and are delayed at each further hop.
/// Loops occur when nodes disagree on where the receiving workload runs.
const ROUTING_LOOP_HOPS: u32 = 8;
const ROUTING_LOOP_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_secs(1), max_delay: Duration::from_secs(60) };

/// The state of a queue that this node is responsible for.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    pub session: Option<Session>,
    /// `None` until the queue has been routed.
    pub way: Option<Way>,
    /// Whether earlier messages of the publisher must arrive first.
    pub awaits_earlier: bool,
    /// The digests of the topics that have earlier messages in side queues.
    pub held_topics: BTreeSet<u64>,
    /// The node of an earlier release that receives the messages.
    pub bundle_peer: Option<NodeId>,
    stalled_since: Option<Mono>,
    is_stall_reported: bool,
    /// For messages without a subscriber, the subscriptions against which they were last checked.
    checked_subscriptions: Option<u64>,
    is_resolving: bool,
    subscriber_placed_at: Option<Mono>,
    /// For messages in a routing loop, the offset before which they wait together, and until when.
    loop_delay: Option<(u64, Mono)>,
}

impl Outgoing {
    /// Returns whether a message must follow those of a side queue.
    pub fn holds(&self, envelope: &Envelope) -> bool {
        !self.held_topics.is_empty() && self.held_topics.contains(&envelope.topic_digest())
    }
}

/// Returns whether the next node on a route takes custody.
fn hands_over(view: &MessagingView<'_>, route: &Route) -> bool {
    match route {
        Route::Forward(nodes) => {
            nodes.first().is_some_and(|node| view.node_queries.is_on_scheduled_links(*node))
        }
        route => matches!(route, Route::HandOver(_)),
    }
}

impl Messages {
    /// Schedules all queues that have messages, and seals the idle ones.
    pub(super) fn tick_queues(&mut self, ctx: &Context, view: &MessagingView<'_>) {
        let is_abandoned = |queue: &Queue| {
            let QueueKey { publisher, run, from, .. } = queue.key();
            let is_of = |instance: InstanceId| (run_of(instance, 0) ^ run) >> u16::BITS == 0;
            let runs = || {
                view.node_queries.local_instances(publisher).iter().any(|(_, instance)| is_of(*instance))
                    && !self.queues.has_open_successor(queue)
            };
            queue.is_empty()
                && queue.appended_at() + QUEUE_IDLE_TIME <= ctx.now.mono
                && (from.is_some() || !runs())
                && !self.queues.feeds_side_queue(queue)
        };
        let abandoned: Vec<QueueId> =
            self.queues.iter().filter(|queue| is_abandoned(queue)).map(Queue::id).collect();
        abandoned.into_iter().for_each(|id| self.queues.seal(id));
        let has_work = |queue: &&Queue| !queue.is_empty() || self.outgoing.contains_key(&queue.id());
        for queue in self.queues.iter().filter(|queue| !queue.is_copy()).filter(has_work) {
            self.due_queues.push(queue.id(), queue.key().urgency);
        }
    }

    pub(super) fn step_queue(&mut self, ctx: &mut Context, view: &MessagingView<'_>, id: QueueId) {
        let queue = self.queues.get(id).filter(|queue| !queue.is_copy());
        if queue.is_none_or(Queue::is_empty) {
            return self.on_queue_emptied(ctx, id);
        }
        let Some((key, is_owner)) = queue.map(|queue| (queue.key().clone(), queue.is_owner())) else {
            return;
        };
        let route = self.route_of_queue(ctx, view, id, &key);
        self.outgoing.entry(id).or_default().way = Some(route.way());
        if !is_owner {
            return self.stop_feeding(id);
        }
        self.remove_unwanted(ctx, view, id, &route);
        let is_blocked = self.must_wait_for_earlier(ctx, view, id, &key, &route);
        let outgoing = self.outgoing.entry(id).or_default();
        (outgoing.awaits_earlier, outgoing.held_topics) = (is_blocked, self.queues.held_topics(id));
        let is_separating = self.streams.get(&id).is_some_and(|stream| stream.separation.is_some());
        match route {
            Route::Wait(_) if is_separating => {}
            Route::Wait(_) | Route::Discard => self.reset_local_stream(id),
            _ if is_blocked || self.is_looping(ctx, id, &route) || self.separate(ctx, id) => {}
            Route::Deliver(_) => self.feed(ctx, id, view.sink_of_instances(&key)),
            Route::Divide => self.feed(ctx, id, Sink::Queues),
            Route::Forward(nodes) => self.forward(ctx, view, id, nodes, false),
            Route::HandOver(nodes) => {
                self.queues.on_handing_over(id);
                self.forward(ctx, view, id, nodes, true);
            }
            Route::Export => self.queues.load(ctx.now.mono, id),
        }
        self.free_stalled_window(ctx.now.mono, id);
        self.report_stall(ctx, view, id, &key);
    }

    fn on_queue_emptied(&mut self, ctx: &mut Context, id: QueueId) {
        self.commands.on_queue_emptied(ctx, id);
        let group = self.queues.get(id).into_iter().flat_map(|queue| self.queues.in_group_of(queue));
        group
            .filter(|next| next.is_owner())
            .for_each(|next| self.due_queues.push(next.id(), next.key().urgency));
        let is_kept = self.queues.get(id).is_some_and(Queue::is_owner);
        let outgoing = self.outgoing.get_mut(&id).filter(|_| is_kept);
        // An idle session stays, so that the next message needs no new one.
        let keeps_session = outgoing.is_some_and(|outgoing| {
            *outgoing = Outgoing { session: outgoing.session.take(), ..Outgoing::default() };
            outgoing.session.as_ref().is_some_and(|session| session.is_worth_keeping(ctx.now.mono))
        });
        self.reset_local_stream(id);
        if !keeps_session {
            self.close_session(id);
            self.outgoing.remove(&id);
        }
    }

    fn stop_feeding(&mut self, id: QueueId) {
        self.close_session(id);
        self.reset_local_stream(id);
    }

    fn reset_local_stream(&mut self, id: QueueId) {
        if let Some(stream) =
            self.streams.get_mut(&id).filter(|stream| stream.remote.is_none() && !stream.is_empty())
        {
            stream.reset(stream.sink());
        }
    }

    fn route_of_queue(
        &mut self,
        ctx: &Context,
        view: &MessagingView<'_>,
        id: QueueId,
        key: &QueueKey,
    ) -> Route {
        let route = match &key.target {
            _ if self.commands.concerns(id) => return Route::Divide,
            Target::Unresolved(_) if self.has_new_subscribers(ctx.now.mono, view, id) => {
                return Route::Divide;
            }
            Target::Site(name, zone) if zone == view.zone && key.stage == Stage::Waiting => {
                let is_divided = targets::of_own_zone(view, name) != [key.target.clone()];
                if is_divided { Route::Divide } else { self.route(ctx, view, &key.target) }
            }
            Target::Workload(name)
                if key.stage == Stage::Waiting
                    && !view.is_on_scheduled_links
                    && view.delivery_settings(name).fans_out() =>
            {
                // The subscriber ran nowhere when these messages were queued. Its other sites get time to start.
                let is_placed = self.fan_out.of_workload(ctx.now.mono, view, name) != [key.target.clone()];
                let outgoing = self.outgoing.entry(id).or_default();
                let since = is_placed.then(|| outgoing.subscriber_placed_at.unwrap_or(ctx.now.mono));
                outgoing.subscriber_placed_at = since;
                match since {
                    Some(at) if at + PLACEMENT_WAIT <= ctx.now.mono => Route::Divide,
                    _ if self.route(ctx, view, &key.target) == Route::Discard => Route::Discard,
                    _ => Route::Wait(None),
                }
            }
            target => self.route(ctx, view, target),
        };
        let route =
            if key.stage == Stage::SetAside && route != Route::Discard { Route::Wait(None) } else { route };
        // A drained node's disk may be removed, so another node must take the messages.
        let leaves = view.is_drained
            && !view.is_on_scheduled_links
            && matches!(route, Route::Wait(_) | Route::Forward(_));
        match leaves.then(|| view.node_queries.nearest_ground_nodes_accepting_work()) {
            Some(nodes) if !nodes.is_empty() && !matches!(route, Route::Wait(Some(_))) => {
                Route::HandOver(nodes)
            }
            _ => route,
        }
    }

    /// Returns whether a queue without known subscribers must be divided again, and seals it if so.
    pub(super) fn has_new_subscribers(&mut self, now: Mono, view: &MessagingView<'_>, id: QueueId) -> bool {
        let Some(queue) = self.queues.get(id) else { return false };
        let QueueKey { publisher, target: Target::Unresolved(known), .. } = queue.key() else { return false };
        if view.is_on_scheduled_links || !view.has_discovered_all_members {
            return false;
        }
        let outgoing = self.outgoing.entry(id).or_default();
        let subscriptions = self.routing.subscriptions_digest(view);
        let before = outgoing.checked_subscriptions.replace(subscriptions);
        let is_subscribed = |topic: &String| {
            topic.parse().is_ok_and(|topic| !view.node_queries.subscribers(publisher, &topic).is_empty())
        };
        // A message is checked when it is appended, so only a restored queue has unchecked ones at first.
        let is_checked = before
            .map_or(queue.is_open() && queue.created_at() + TICK_INTERVAL >= now, |of| of == subscriptions);
        outgoing.is_resolving |= !known.is_empty()
            || queue.topics().iter().any(is_subscribed)
            || (queue.topics().len() > TOPIC_SAMPLE_MAX && !is_checked);
        let is_resolving = outgoing.is_resolving;
        if is_resolving && queue.is_open() {
            // Later messages must not join a queue that began before this one.
            let has_same_source =
                |other: &&Queue| other.is_open() && other.key().is_of_same_entry(queue.key());
            let open: Vec<QueueId> = self.queues.iter().filter(has_same_source).map(Queue::id).collect();
            open.into_iter().for_each(|id| self.queues.seal(id));
        }
        is_resolving
    }

    /// Removes the first messages while they have expired, have no recipient, or must make room.
    fn remove_unwanted(&mut self, ctx: &mut Context, view: &MessagingView<'_>, id: QueueId, route: &Route) {
        let (Some(queue), now) = (self.queues.get(id), ctx.now.mono) else { return };
        let (key, has_expired) = (queue.key(), |expires_ms| self.queues.has_expired(now, expires_ms));
        let is_unsettled = matches!(key.target, Target::Unresolved(_)) && !view.has_discovered_all_members;
        let droppable =
            self.queues.droppable_bytes(queue).filter(|_| *route != Route::Divide && !is_unsettled);
        let mut excess = droppable.map_or(0, |bytes| {
            let over_share = self.queues.bytes_and_room(queue).1.min(0).unsigned_abs();
            over_share
                .max(self.bytes_over_quota(view, key))
                .max(bytes.saturating_sub(self.commands.bytes_max(key)))
        });
        // The receiver of a message checks its expiry.
        let session = self.outgoing.get(&id).and_then(|outgoing| outgoing.session.as_ref());
        let local = self.streams.get(&id).filter(|stream| stream.remote.is_none()).map(Stream::next_offset);
        let handed_until = session.and_then(|session| session.handed_until(now)).or(local).unwrap_or(0);
        let is_expired =
            queue.oldest().is_some_and(|(_, at)| has_expired(at)) && queue.head().message >= handed_until;
        if excess == 0 && *route != Route::Discard && !is_expired && queue.oldest().is_some() {
            return;
        }
        let mut until = 0;
        for (mark, envelope) in queue.loaded_from(0) {
            let loss = match excess {
                _ if *route == Route::Discard => Loss::NoRecipient,
                _ if has_expired(envelope.expires_ms) && mark.message >= handed_until => Loss::Expired,
                1.. => Loss::NoRoom,
                0 => break,
            };
            self.losses.record(key, loss, 1);
            (until, excess) = (mark.message + 1, excess.saturating_sub(envelope.size_bytes()));
        }
        if until > 0 && is_expired && handed_until == 0 {
            self.close_session(id);
        }
        self.queues.release(id, until);
        self.queues.load(now, id);
        if until > 0 {
            self.schedule_queue(id);
        }
    }

    /// Returns whether earlier messages of the same publishing replica must arrive first.
    fn must_wait_for_earlier(
        &mut self,
        ctx: &Context,
        view: &MessagingView<'_>,
        id: QueueId,
        key: &QueueKey,
        route: &Route,
    ) -> bool {
        if key.slot.is_none()
            || key.stage != Stage::Waiting
            || matches!(route, Route::Wait(_) | Route::Discard)
        {
            return false;
        }
        // The next node orders the queues that it has, so it must not get a later one first.
        if view.is_on_scheduled_links && !matches!(route, Route::Deliver(_)) {
            return !self.queues.is_first_in_group(id, true);
        }
        let is_ordered = view.is_ordered(&key.target);
        let is_unresolved = matches!(key.target, Target::Unresolved(_)) && *route == Route::Divide;
        if !(is_ordered || is_unresolved) || (view.is_drained && matches!(route, Route::HandOver(_))) {
            return false;
        }
        let position = self.queues.get(id).map_or((0, 0), Queue::position);
        let began = position.0;
        let is_divided_first = |target: Target| {
            target != key.target && self.queues.has_earlier(&QueueKey { target, ..key.clone() }, began)
        };
        if let Target::Site(name, _) | Target::Replica(name, _) = &key.target
            && (is_divided_first(Target::Workload(name.clone()))
                || (matches!(key.target, Target::Replica(..))
                    && is_divided_first(Target::Site(name.clone(), view.zone.to_owned()))))
        {
            return true;
        }
        let is_earlier = |queue: &&Queue| {
            (queue.position().0 < began || (is_unresolved && queue.position() < position))
                && !queue.is_empty()
                && !queue.is_copy()
                && queue.key().is_of_same_entry(key)
        };
        let earlier: Vec<QueueId> = self.queues.unresolved().filter(is_earlier).map(Queue::id).collect();
        let is_unsettled = !view.has_discovered_all_members && !view.is_on_scheduled_links;
        earlier.into_iter().any(|id| is_unsettled || self.has_new_subscribers(ctx.now.mono, view, id))
            || (is_ordered && !self.queues.is_first_in_group(id, hands_over(view, route)))
    }

    /// Returns whether a queue must wait because its first message is in a routing loop. The delay counts from the
    /// latest arrival, because a message that circles returns to the same queue each time.
    fn is_looping(&mut self, ctx: &Context, id: QueueId, route: &Route) -> bool {
        let is_sent = matches!(route, Route::Forward(_) | Route::HandOver(_));
        let Some(queue) = self.queues.get(id).filter(|_| is_sent) else { return false };
        let Some((mark, first)) = queue.loaded_from(0).next() else { return false };
        let Some(excess_hops) = first.hops.checked_sub(ROUTING_LOOP_HOPS) else { return false };
        let delay = &mut self.outgoing.entry(id).or_default().loop_delay;
        delay.take_if(|(end, _)| *end <= mark.message);
        let (_, until) = delay.get_or_insert_with(|| {
            let end = queue.head().message.saturating_add(queue.message_count());
            (end, queue.appended_at() + ROUTING_LOOP_BACKOFF.delay_after_failures(excess_hops))
        });
        ctx.now.mono < *until
    }

    fn forward(
        &mut self,
        ctx: &mut Context,
        view: &MessagingView<'_>,
        id: QueueId,
        nodes: Vec<NodeId>,
        hands_over: bool,
    ) {
        let (mut current, earlier): (Vec<NodeId>, Vec<NodeId>) =
            nodes.into_iter().partition(|node| view.node_queries.has_queues(*node));
        if let Some(is_scheduled) = current.first().map(|node| view.node_queries.is_on_scheduled_links(*node))
        {
            current.retain(|node| view.node_queries.is_on_scheduled_links(*node) == is_scheduled);
            self.reset_local_stream(id);
            // A contact is too short to wait for the subscriber.
            return self.drive_session(
                ctx,
                view,
                id,
                &current,
                hands_over || is_scheduled || view.is_on_scheduled_links,
            );
        }
        let is_possible = self.queues.get(id).is_some_and(|queue| bundles::can_carry(queue.key()));
        let peer = self.bundles.first_available(ctx.now.mono, &earlier).filter(|_| is_possible);
        let outgoing = self.outgoing.entry(id).or_default();
        outgoing.bundle_peer = peer;
        if is_possible {
            self.feed(ctx, id, Sink::Bundles);
        } else {
            outgoing.way = Some(Way::Nowhere);
        }
    }

    /// Passes a queue's next messages to its stream on this node.
    pub(super) fn feed(&mut self, ctx: &Context, id: QueueId, sink: Sink) {
        self.close_session(id);
        self.queues.load(ctx.now.mono, id);
        let Some(queue) = self.queues.get(id) else { return };
        let stream = self
            .streams
            .entry(id)
            .or_insert_with(|| Stream::new(ctx.now.mono, queue.descriptor().clone(), sink));
        if stream.sink() != sink || stream.remote.is_some() {
            stream.reset(sink);
        }
        stream.skip_until(queue.head().message);
        let before = stream.next_offset();
        let outgoing = self.outgoing.get(&id).filter(|_| stream.separation.is_none());
        let free =
            queue.loaded_from(before).take_while(|(_, next)| !outgoing.is_some_and(|of| of.holds(next)));
        free.for_each(|(mark, envelope)| stream.push(mark.message, envelope.clone()));
        stream.active_at = ctx.now.mono;
        let next = stream.next_offset();
        if next > before || stream.done() > queue.released_until() {
            self.schedule_stream(id);
        }
        let count = self.blocked_topic_count(ctx, id, next).filter(|_| next == before);
        self.streams.get_mut(&id).into_iter().for_each(|stream| stream.blocked_topic_count = count);
    }

    /// Emits an event if messages have been without a route for too long. It is not repeated until they had one.
    fn report_stall(&mut self, ctx: &mut Context, view: &MessagingView<'_>, id: QueueId, key: &QueueKey) {
        let (Some(outgoing), Some(workload)) = (self.outgoing.get_mut(&id), key.target.workload()) else {
            return;
        };
        if outgoing.session.as_ref().is_some_and(Session::is_stalled)
            && matches!(outgoing.way, Some(Way::To(_)))
        {
            outgoing.way = Some(Way::Nowhere);
        }
        let Some(way @ (Way::Nowhere | Way::Contact(..))) =
            outgoing.way.filter(|_| key.stage != Stage::SetAside)
        else {
            return (outgoing.stalled_since, outgoing.is_stall_reported) = (None, false);
        };
        let is_due = *outgoing.stalled_since.get_or_insert(ctx.now.mono) + STALL_REPORT_DELAY <= ctx.now.mono;
        if !is_due || std::mem::replace(&mut outgoing.is_stall_reported, true) {
            return;
        }
        let count = self.queues.get(id).map_or(0, Queue::message_count);
        let event =
            Event::new(EventKind::MessagesWait, format!("{count} messages for {workload} are queued"));
        ctx.emit_event(event.of(workload).because(match (way, &key.target) {
            (Way::Contact(node, begins), _) => {
                format!("{} will be reachable again at {begins} UTC", view.node_queries.display_name(node))
            }
            (_, Target::Site(_, zone)) => format!("no replica in zone {zone} is reachable"),
            (_, Target::Replica(_, slot)) => format!("replica {slot} is not reachable"),
            _ => "no replica of the workload is reachable".to_owned(),
        }));
    }
}
