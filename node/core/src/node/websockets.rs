//! Reports where the pushes to a service's WebSocket connections can come from.

use super::Node;
use crate::workload::WebSockets;
use orbweave_model::{NodeId, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};

impl Node {
    /// Returns a workload's settings for WebSockets, unless it is deleted or accepts none.
    #[doc(hidden)]
    pub fn websockets_of(&self, name: &WorkloadName) -> Option<&WebSockets> {
        self.catalogue.workloads().get(name).filter(|of| !of.spec.deleted)?.body.websockets.as_deref()
    }

    /// Returns whether a revision that may run takes requests for the events of WebSockets.
    #[doc(hidden)]
    pub fn may_handle_websocket_events(&self, name: &WorkloadName) -> bool {
        let body = self.catalogue.workloads().get(name).map(|of| &of.body);
        body.is_some_and(|body| body.websockets.is_some() || body.previous_has_websockets)
    }

    /// Returns the other nodes of this zone that hold a replica, also one that starts or drains.
    #[doc(hidden)]
    pub fn pushing_nodes(&self, name: &WorkloadName) -> BTreeSet<NodeId> {
        let Some(desired) = self.catalogue.workloads().get(name) else { return BTreeSet::new() };
        let is_trusted = |node| {
            self.nodes.get(&node).is_none_or(|info| desired.spec.requires.matches_trusted(&info.labels))
        };
        let is_dark = |node| self.links.is_on_scheduled_links(node) && !self.links.is_linked(node);
        let mut holders: BTreeSet<NodeId> = self.replica_holders(name).collect();
        holders.retain(|&node| node != self.ctx.me && is_trusted(node) && !is_dark(node));
        holders
    }

    /// Returns the other zones that run a workload, each with the nodes through which it is reached. As for
    /// requests, a leaf counts only if no hub runs the workload, so that it does not pay for others' subscriptions.
    #[doc(hidden)]
    pub fn pushing_zones(&self, name: &WorkloadName) -> BTreeMap<String, Vec<NodeId>> {
        let assignments = self.zones.remote_assignment_records(name);
        let assigned = assignments.filter(|(_, assignment)| !assignment.claim.ranges.is_empty());
        let mut zones: BTreeSet<&str> =
            assigned.filter_map(|(leader, _)| self.zones.zone_of(leader)).collect();
        zones.extend(self.replica_holders(name).next().map(|_| self.zone()));
        let hubs = self.zones.hub_zones();
        if zones.iter().any(|zone| hubs.contains(zone)) {
            zones.retain(|zone| hubs.contains(zone));
        }
        zones.remove(self.zone());
        zones.into_iter().map(|zone| (zone.to_owned(), self.next_hops_to_zone(zone))).collect()
    }

    /// Returns whether this zone is a leaf at which no other zone subscribes, because a hub runs the workload too.
    #[doc(hidden)]
    pub fn pushes_stay_in_zone(&self, name: &WorkloadName) -> bool {
        let zones = self.pushing_zones(name);
        self.zones.is_own_zone_leaf() && self.zones.hub_zones().iter().any(|hub| zones.contains_key(*hub))
    }

    fn replica_holders(&self, name: &WorkloadName) -> impl Iterator<Item = NodeId> {
        let claims = self.catalogue.claims().get(name).into_iter().flatten();
        claims
            .filter(|(holder, claim)| self.counts(**holder) && !claim.ranges.is_empty())
            .map(|(node, _)| *node)
    }
}
