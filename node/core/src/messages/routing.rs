//! Chooses the next hop of queued messages: a local instance, the nearest node that runs the workload, the
//! gateways to another zone or, if none of these is reachable, the station with the earliest contact to a
//! satellite.

use super::sending::PeerFlowControl;
use super::view::{MessagingView, WorkloadStatus};
use super::waiting::DeliveryStage;
use super::{DeliveryTarget, Messages, OUT_OF_CONTACT_ROUTE_REFRESH_INTERVAL, ROUTE_REFRESH_INTERVAL};
use crate::context::Context;
use crate::interface::{Event, EventKind};
use crate::messaging::{MessageAddress, Topic};
use orbweave_contact::{Contact, ContactPlan, DelayRange, Micros, Shipment};
use orbweave_model::{InstanceId, Mono, NodeId, Wall, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time for which a satellite's predicted contacts are cached. The cache expires because the satellite's
/// orbital elements or the ground stations may change.
const CONTACT_CACHE_TTL: Duration = Duration::from_secs(600);
/// Maximum number of contacts in one contact plan.
const CONTACTS_PER_PLAN_MAX: usize = 4_096;
/// Assumed minimum throughput of a terrestrial link, in bytes per second.
const GROUND_BYTES_PER_SEC: u64 = 1_000_000;
/// Time for which messages must have been queued without a route before an event reports them.
const STALLED_MESSAGES_REPORT_DELAY: Duration = Duration::from_secs(10);

/// The route of the messages for one target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Route {
    /// Deliver to one of these local instances.
    DeliverLocally(Vec<(u32, InstanceId)>),
    /// Forward to the first of these nodes that accepts the messages.
    Forward(Vec<NodeId>),
    /// Keep the messages queued. Holds the next contact of a node on scheduled links, if one is known.
    Wait(Option<(NodeId, Wall)>),
    /// Drop the messages, because their recipient no longer exists.
    Discard,
}

/// The routes of all targets that have queued messages.
#[derive(Debug, Default)]
pub(super) struct RoutingTable {
    routes: BTreeMap<DeliveryTarget, Route>,
    refresh_at: Mono,
    cached_contacts_by_node: BTreeMap<NodeId, CachedContacts>,
    /// Whether contacts were predicted since the last refresh. Prediction is slow with many stations, so it
    /// runs at most once per refresh.
    has_predicted_contacts_since_refresh: bool,
    /// Targets whose queued messages have been reported in an event.
    targets_reported_as_stalled: BTreeSet<DeliveryTarget>,
}

/// The cached upcoming contacts of a node on scheduled links.
#[derive(Debug)]
struct CachedContacts {
    computed_at: Mono,
    contacts: Vec<Contact<NodeId>>,
}

impl RoutingTable {
    /// Returns when the routes must be recomputed.
    pub fn refresh_at(&self) -> Mono {
        self.refresh_at
    }

    /// Forces the routes to be recomputed at the next opportunity.
    pub fn invalidate(&mut self) {
        self.refresh_at = Mono(0);
    }

    pub fn route(&self, target: &DeliveryTarget) -> Option<&Route> {
        self.routes.get(target)
    }

    /// Returns the targets that have local instances, with those instances.
    pub fn local_targets(&self) -> Vec<(DeliveryTarget, Vec<(u32, InstanceId)>)> {
        let here = |(target, route): (&DeliveryTarget, &Route)| match route {
            Route::DeliverLocally(instances) => Some((target.clone(), instances.clone())),
            _ => None,
        };
        self.routes.iter().filter_map(here).collect()
    }

    /// Returns the targets that are reached through other nodes, with those nodes.
    pub fn forwarded_targets(&self) -> impl Iterator<Item = (&DeliveryTarget, &[NodeId])> {
        self.routes.iter().filter_map(|(target, route)| match route {
            Route::Forward(nodes) => Some((target, &nodes[..])),
            _ => None,
        })
    }
}

impl Messages {
    /// Clears all routes so that they are recomputed, prunes stale state, and checks for new subscribers.
    pub(super) fn refresh_routes(&mut self, ctx: &mut Context, view: &MessagingView<'_>) {
        let is_dark = view.is_on_scheduled_links && view.node_queries.attached_ground_nodes().is_empty();
        self.routing_table.refresh_at = ctx.now.mono
            + if is_dark { OUT_OF_CONTACT_ROUTE_REFRESH_INTERVAL } else { ROUTE_REFRESH_INTERVAL };
        self.routing_table.routes.clear();
        self.routing_table.has_predicted_contacts_since_refresh = false;
        self.routing_table
            .targets_reported_as_stalled
            .retain(|target| self.queue.ready_messages_by_target().contains_key(target));
        let recent = |peer: &PeerFlowControl| peer.has_recent_contact(ctx.now.mono);
        self.flow_control_by_peer.retain(|node, peer| view.node_queries.is_linked(*node) || recent(peer));
        self.routing_table
            .cached_contacts_by_node
            .retain(|_, plan| plan.computed_at + CONTACT_CACHE_TTL > ctx.now.mono);
        if !view.is_on_scheduled_links && view.has_discovered_all_members {
            self.assign_messages_to_new_subscribers(ctx, view);
        }
    }

    /// Computes routes for the targets that have ready messages but no route yet.
    pub(super) fn find_missing_routes(&mut self, ctx: &mut Context, view: &MessagingView<'_>) {
        let new = |target: &&DeliveryTarget| !self.routing_table.routes.contains_key(*target);
        for target in self.queue.ready_messages_by_target().keys().filter(new).cloned().collect::<Vec<_>>() {
            let route = self.find_route(ctx, view, &target);
            if route == Route::Discard {
                self.drop_messages_for_target(ctx, &target);
            } else {
                self.report_stalled_messages(ctx, view, &target, &route);
            }
            self.routing_table.routes.insert(target, route);
        }
    }

    /// Assigns messages that had no subscribers to workloads that have subscribed since.
    fn assign_messages_to_new_subscribers(&mut self, ctx: &mut Context, view: &MessagingView<'_>) {
        let waiting = self.queue.ready_messages_by_target().get(&DeliveryTarget::UnresolvedSubscribers);
        let numbers: Vec<u64> = waiting.into_iter().flatten().map(|(_, number)| *number).collect();
        let mut subscribers: BTreeMap<(WorkloadName, Topic), Vec<WorkloadName>> = BTreeMap::new();
        for number in numbers {
            let Some(queued) = self.queue.get(number) else { continue };
            let MessageAddress::Topic(topic) = queued.message.destination() else { continue };
            let key = (queued.message.workload.clone(), topic.clone());
            let all = subscribers
                .entry(key)
                .or_insert_with_key(|(from, _)| view.node_queries.subscribers(from, topic));
            let mut new = all
                .iter()
                .filter(|name| !queued.excluded_workloads.contains(name))
                .cloned()
                .map(DeliveryTarget::Workload)
                .peekable();
            if new.peek().is_none() {
                continue;
            }
            let hops =
                queued.targets.get(&DeliveryTarget::UnresolvedSubscribers).map_or(0, |leg| leg.hop_count);
            let (now, ttl) = (ctx.now.mono, queued.remaining_ttl(ctx.now.mono));
            let is_duplicate = |target: &DeliveryTarget| {
                self.duplicate_filter.is_duplicate(now, queued.message.id, target, hops, ttl)
            };
            // The new targets need not be persisted first: they are resolved again after a crash.
            for target in new.filter(|target| !is_duplicate(target)).collect::<Vec<_>>() {
                self.queue.add_target(number, &target, hops);
                self.queue.set_stage(number, &target, DeliveryStage::ReadyToSend);
            }
            self.queue.remove_target(ctx, number, &DeliveryTarget::UnresolvedSubscribers);
        }
    }

    fn find_route(&mut self, ctx: &Context, view: &MessagingView<'_>, target: &DeliveryTarget) -> Route {
        match self.route_to_target(ctx, view, target) {
            // A drained node's disk may be removed, so pass its messages to a neighbour.
            Route::Wait(None) if view.is_drained => {
                forward_or_wait(view.node_queries.nearest_ground_nodes_accepting_work())
            }
            route => route,
        }
    }

    fn route_to_target(&mut self, ctx: &Context, view: &MessagingView<'_>, target: &DeliveryTarget) -> Route {
        let (workload, inbox_node) = match target {
            DeliveryTarget::UnresolvedSubscribers if view.is_on_scheduled_links => {
                return forward_or_wait(view.node_queries.attached_ground_nodes());
            }
            DeliveryTarget::UnresolvedSubscribers => return Route::Wait(None),
            DeliveryTarget::Workload(workload) => (workload, None),
            DeliveryTarget::Inbox(node, workload) => (workload, Some(*node)),
        };
        if inbox_node.is_none_or(|node| node == ctx.me) {
            let here = view.node_queries.local_instances(workload);
            if !here.is_empty() {
                return Route::DeliverLocally(here);
            }
        }
        if inbox_node == Some(ctx.me)
            || view.node_queries.workload_status(workload) == WorkloadStatus::Deleted
        {
            return Route::Discard;
        }
        if view.is_on_scheduled_links {
            return forward_or_wait(view.node_queries.attached_ground_nodes());
        }
        let holders = inbox_node
            .map_or_else(|| view.node_queries.other_nodes_running_workload(workload), |node| vec![node]);
        let linked = holders.iter().copied().filter(|node| view.node_queries.is_linked(*node));
        let nodes: Vec<NodeId> = linked.chain(view.node_queries.gateways_to_workload(workload)).collect();
        if !nodes.is_empty() {
            return Route::Forward(nodes);
        }
        let dark = holders.into_iter().filter(|node| view.node_queries.is_on_scheduled_links(*node));
        let first = dark.filter_map(|node| self.plan_contact_route(ctx, view, node, target)).min();
        match first {
            Some((_, next, node, begins)) if next == node => Route::Wait(Some((node, begins))),
            Some((_, next, ..)) => Route::Forward(vec![next]),
            None => Route::Wait(None),
        }
    }

    /// Plans the route of a target's most urgent message to `node`, which is on scheduled links and currently
    /// out of reach.
    ///
    /// Returns a tuple of the arrival time, the next hop, `node` itself, and the start time of the contact
    /// with `node`.
    fn plan_contact_route(
        &mut self,
        ctx: &Context,
        view: &MessagingView<'_>,
        node: NodeId,
        target: &DeliveryTarget,
    ) -> Option<(Micros, NodeId, NodeId, Wall)> {
        let now = ctx.wall_time();
        let (_, number) = self.queue.ready_messages_by_target().get(target)?.first()?;
        let queued = self.queue.get(*number)?;
        if !self.routing_table.cached_contacts_by_node.contains_key(&node)
            && std::mem::replace(&mut self.routing_table.has_predicted_contacts_since_refresh, true)
        {
            return None;
        }
        let plan = self.routing_table.cached_contacts_by_node.entry(node).or_insert_with(|| CachedContacts {
            computed_at: ctx.now.mono,
            contacts: view.node_queries.predict_contacts(node, now),
        });
        let mut upcoming = ContactPlan::bounded(CONTACTS_PER_PLAN_MAX);
        for contact in plan.contacts.iter().filter(|contact| contact.window.ends > now) {
            let host = contact.from;
            let seconds = contact.window.ends.0.saturating_sub(contact.window.begins.0) / 1_000;
            // The ground link to each host is added only once; for a later contact of the same host it
            // already exists.
            let _ = upcoming.add(contact.clone(), (self.options.pass_bytes_max / seconds.max(1)).max(1));
            if host != ctx.me && view.node_queries.is_linked(host) {
                let delay =
                    DelayRange::constant(view.node_queries.round_trip_time(host).as_micros() as u64 / 2);
                let _ = upcoming.add(Contact::always(ctx.me, host, delay), GROUND_BYTES_PER_SEC);
            }
        }
        let shipment = Shipment {
            from: ctx.me,
            to: node,
            bytes: queued.message.len(),
            ready: now,
            deadline: now + queued.remaining_ttl(ctx.now.mono),
        };
        let route = upcoming.earliest_arrival(&shipment)?;
        Some((route.arrives, route.hops.first()?.to, node, route.hops.last()?.contact_begins))
    }

    /// Drops the ready messages of a target that no longer exists.
    fn drop_messages_for_target(&mut self, ctx: &mut Context, target: &DeliveryTarget) {
        let entries = self.queue.ready_messages_by_target().get(target).cloned().unwrap_or_default();
        for (_, number) in &entries {
            self.queue.remove_target(ctx, *number, target);
        }
        self.dropped_message_count += entries.len() as u64;
        // Dropping a reply whose requester is gone does not warrant an event.
        if let DeliveryTarget::Workload(workload) = target {
            let text = format!("dropped {} messages for {workload}: the workload was deleted", entries.len());
            ctx.emit_event(Event::new(EventKind::MessageDropped, text).of(workload));
        }
    }

    /// Emits an event if a target's messages have been waiting for a route for too long. The event is not
    /// repeated until the target has had a route again.
    fn report_stalled_messages(
        &mut self,
        ctx: &mut Context,
        view: &MessagingView<'_>,
        target: &DeliveryTarget,
        route: &Route,
    ) {
        let Route::Wait(contact) = route else {
            self.routing_table.targets_reported_as_stalled.remove(target);
            return;
        };
        let Some(workload) = target.workload() else { return };
        let entries = self.queue.ready_messages_by_target().get(target);
        let oldest = entries.into_iter().flatten().filter_map(|(_, number)| self.queue.get(*number));
        let is_old = |since: Mono| since + STALLED_MESSAGES_REPORT_DELAY <= ctx.now.mono;
        let count = entries.map_or(0, BTreeSet::len);
        if !oldest.into_iter().any(|queued| is_old(queued.queued_at))
            || !self.routing_table.targets_reported_as_stalled.insert(target.clone())
        {
            return;
        }
        let event =
            Event::new(EventKind::MessagesWait, format!("{count} messages for {workload} are queued"));
        ctx.emit_event(event.of(workload).because(match contact {
            Some((node, begins)) => {
                format!("{} will be reachable again at {begins} UTC", view.node_queries.display_name(*node))
            }
            None => "no replica of the workload is reachable".to_owned(),
        }));
    }
}

fn forward_or_wait(nodes: Vec<NodeId>) -> Route {
    if nodes.is_empty() { Route::Wait(None) } else { Route::Forward(nodes) }
}
