//! Chooses the next hop for a target: a local instance, the nearest node that runs the workload, the gateways to
//! another zone or, if none of these is reachable, the station with the earliest contact to a satellite.

use super::{Messages, Way};
use crate::context::Context;
use crate::messaging::LIFETIME_MAX;
use crate::messaging::queue::Target;
use crate::recipients::view::{MessagingView, WorkloadStatus};
use orbweave_contact::{Contact, ContactPlan, DelayRange, Micros, Shipment};
use orbweave_model::{InstanceId, Mono, NodeId, Wall};
use std::collections::BTreeMap;
use std::time::Duration;

/// Time for which a satellite's predicted contacts are cached. The cache expires because the satellite's
/// orbital elements or the ground stations may change.
const CONTACT_CACHE_TTL: Duration = Duration::from_secs(600);
/// Maximum number of contacts in one contact plan.
const CONTACTS_PER_PLAN_MAX: usize = 4_096;
/// Assumed minimum throughput of a terrestrial link, in bytes per second.
const GROUND_BYTES_PER_SEC: u64 = 1_000_000;
/// The size for which a contact is chosen. Transfers resume, so a contact need not carry a whole message.
const PLANNED_BYTES: u64 = 1_000;

/// The route of the messages for one target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Route {
    /// Deliver to one of these local instances.
    Deliver(Vec<(u32, InstanceId)>),
    /// Send towards the recipient, through the first of these nodes that responds.
    Forward(Vec<NodeId>),
    /// Let the first of these nodes that responds take custody.
    HandOver(Vec<NodeId>),
    /// Move the messages to other queues of this node.
    Divide,
    /// Keep the messages ready for the driver.
    Export,
    /// Keep the messages queued. Holds the next contact of a node on scheduled links, if one is known.
    Wait(Option<(NodeId, Wall)>),
    /// Drop the messages, because their recipient no longer exists.
    Discard,
}

impl Route {
    pub fn way(&self) -> Way {
        match self {
            Self::Deliver(_) | Self::Divide | Self::Export => Way::Here,
            Self::Forward(nodes) | Self::HandOver(nodes) => {
                nodes.first().map_or(Way::Nowhere, |node| Way::To(*node))
            }
            Self::Wait(Some((node, begins))) => Way::Contact(*node, *begins),
            Self::Wait(None) | Self::Discard => Way::Nowhere,
        }
    }
}

/// The routes that were needed since the last refresh.
#[derive(Debug, Default)]
pub(super) struct RoutingTable {
    routes: BTreeMap<Target, Route>,
    subscriptions_digest: Option<u64>,
    /// The upcoming contacts of nodes on scheduled links, and when they were predicted.
    contacts_by_node: BTreeMap<NodeId, (Mono, Vec<Contact<NodeId>>)>,
    /// Whether contacts were predicted since the last refresh. Prediction is slow with many stations, so it
    /// runs at most once per refresh.
    has_predicted_contacts: bool,
}

impl RoutingTable {
    pub fn clear(&mut self, now: Mono) {
        (self.routes, self.subscriptions_digest, self.has_predicted_contacts) =
            (BTreeMap::new(), None, false);
        self.contacts_by_node.retain(|_, (at, _)| *at + CONTACT_CACHE_TTL > now);
    }

    pub fn subscriptions_digest(&mut self, view: &MessagingView<'_>) -> u64 {
        *self.subscriptions_digest.get_or_insert_with(|| view.node_queries.subscriptions_digest())
    }
}

impl Messages {
    pub(super) fn route(&mut self, ctx: &Context, view: &MessagingView<'_>, target: &Target) -> Route {
        if let Some(route) = self.routing.routes.get(target) {
            return route.clone();
        }
        let route = self.find_route(ctx, view, target);
        // A replica that has just started must not wait for the next refresh.
        if route != Route::Wait(None) {
            self.routing.routes.insert(target.clone(), route.clone());
        }
        route
    }

    fn find_route(&mut self, ctx: &Context, view: &MessagingView<'_>, target: &Target) -> Route {
        let queries = view.node_queries;
        let to_ground = || match queries.attached_ground_nodes() {
            nodes if nodes.is_empty() => Route::Wait(None),
            nodes => Route::HandOver(nodes),
        };
        let (workload, inbox_node, zone, slot) = match target {
            Target::Telemetry(_) => return Route::Export,
            Target::Unresolved(_) if view.is_on_scheduled_links => return to_ground(),
            Target::Unresolved(_) => return Route::Wait(None),
            Target::Workload(workload) => (workload, None, None, None),
            Target::Inbox(workload, node) => (workload, Some(*node), None, None),
            Target::Site(workload, zone) => (workload, None, Some(zone.as_str()), None),
            Target::Replica(workload, slot) => (workload, None, None, Some(*slot)),
        };
        let may_be_in_zone = zone.is_none_or(|zone| zone == view.zone);
        let mut here = queries.local_instances(workload);
        here.retain(|(own, _)| slot.is_none_or(|slot| slot == *own));
        if !here.is_empty() && may_be_in_zone && inbox_node.is_none_or(|node| node == ctx.me) {
            return Route::Deliver(here);
        }
        let status = queries.workload_status(workload);
        let is_scaled_away = status != WorkloadStatus::Unknown
            && slot.is_some_and(|slot| slot >= queries.slot_count(workload));
        if inbox_node == Some(ctx.me) || status == WorkloadStatus::Deleted || is_scaled_away {
            return Route::Discard;
        }
        if view.is_on_scheduled_links {
            return to_ground();
        }
        let holders = match inbox_node {
            Some(node) => vec![node],
            None if may_be_in_zone => queries.other_nodes_running(workload, slot),
            None => Vec::new(),
        };
        let linked = holders.iter().copied().filter(|node| queries.is_linked(*node));
        let nodes: Vec<NodeId> = linked.chain(queries.gateways_to(workload, zone, slot)).collect();
        if !nodes.is_empty() {
            return Route::Forward(nodes);
        }
        let dark = holders.into_iter().filter(|node| queries.is_on_scheduled_links(*node));
        match dark.filter_map(|node| self.plan_contact_route(ctx, view, node)).min() {
            Some((_, next, node, begins)) if next == node => Route::Wait(Some((node, begins))),
            Some((_, next, ..)) => Route::HandOver(vec![next]),
            None => Route::Wait(None),
        }
    }

    /// Plans the route to `node`, which is on scheduled links and currently out of reach.
    ///
    /// Returns a tuple of the arrival time, the next hop, `node` itself, and the start time of the contact
    /// with `node`.
    fn plan_contact_route(
        &mut self,
        ctx: &Context,
        view: &MessagingView<'_>,
        node: NodeId,
    ) -> Option<(Micros, NodeId, NodeId, Wall)> {
        let (now, table) = (ctx.wall_time(), &mut self.routing);
        if !table.contacts_by_node.contains_key(&node)
            && std::mem::replace(&mut table.has_predicted_contacts, true)
        {
            return None;
        }
        let predict = || (ctx.now.mono, view.node_queries.predict_contacts(node, now));
        let (_, contacts) = table.contacts_by_node.entry(node).or_insert_with(predict);
        let mut upcoming = ContactPlan::bounded(CONTACTS_PER_PLAN_MAX);
        for contact in contacts.iter().filter(|contact| contact.window.ends > now) {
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
            bytes: PLANNED_BYTES,
            ready: now,
            deadline: now + LIFETIME_MAX,
        };
        let route = upcoming.earliest_arrival(&shipment)?;
        Some((route.arrives, route.hops.first()?.to, node, route.hops.last()?.contact_begins))
    }
}
