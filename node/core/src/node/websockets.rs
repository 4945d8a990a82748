//! Reports where the pushes to a service's WebSocket connections can come from.

use super::Node;
use crate::interface::Output;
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

    /// Returns the other nodes of this zone that hold a replica, also one that starts or drains, or that carry a
    /// [pushing leaf](Self::pushing_leaves) if leaves [send their pushes](Self::do_leaves_send_pushes).
    #[doc(hidden)]
    pub fn pushing_nodes(&self, name: &WorkloadName, do_leaves_send: bool) -> BTreeSet<NodeId> {
        let Some(desired) = self.catalogue.workloads().get(name) else { return BTreeSet::new() };
        let is_trusted = |node| {
            self.nodes.get(&node).is_none_or(|info| desired.spec.requires.matches_trusted(&info.labels))
        };
        let is_dark = |node| self.links.is_on_scheduled_links(node) && !self.links.is_linked(node);
        let mut holders: BTreeSet<NodeId> = self.replica_holders(name).collect();
        holders.retain(|&node| node != self.ctx.me && is_trusted(node) && !is_dark(node));
        let is_in_zone = |node: &NodeId| *node != self.ctx.me && self.counts(*node);
        holders.extend(self.carriers_of_pushing_leaves(name, do_leaves_send).into_iter().filter(is_in_zone));
        holders
    }

    /// Returns the other zones at which a hub subscribes, each with the nodes through which it is reached. A leaf
    /// counts only if it alone runs the workload, so that it does not pay for the subscriptions of a whole fleet.
    #[doc(hidden)]
    pub fn pushing_zones(&self, name: &WorkloadName, do_leaves_send: bool) -> BTreeMap<String, Vec<NodeId>> {
        if self.zones.is_own_zone_leaf() {
            return BTreeMap::new();
        }
        let leaders = self.remote_leaders_with_replicas(name);
        let leaders = leaders.filter(|leader| !do_leaves_send || !self.zones.is_leaf_gateway(*leader));
        let gateways = leaders.chain(self.carriers_of_pushing_leaves(name, do_leaves_send));
        let mut zones: BTreeSet<&str> = gateways.filter_map(|gateway| self.zones.zone_of(gateway)).collect();
        zones.remove(self.zone());
        zones.into_iter().map(|zone| (zone.to_owned(), self.next_hops_to_zone(zone))).collect()
    }

    /// Returns the nodes through which a leaf exchanges a workload's pushes with all other zones, best first. Returns
    /// `None` in a hub, and for a workload that belongs to this site.
    #[doc(hidden)]
    pub fn push_uplinks(&self, name: &WorkloadName) -> Option<Vec<NodeId>> {
        let site = self.catalogue.workloads().get(name)?.uses.site.as_ref();
        if !self.zones.is_own_zone_leaf() || site.is_some_and(|site| site.zone == self.zone()) {
            return None;
        }
        let mut hubs = self.zones.hub_zones();
        hubs.remove(self.zone());
        let hops =
            super::zones::gateways_to_zones(&hubs, (self.ctx.me, self.zone()), &self.zones, &self.links);
        Some(hops.into_iter().map(|(node, _)| node).collect())
    }

    /// Returns whether leaves send all pushes of a workload to their carriers, because other zones run it too.
    #[doc(hidden)]
    pub fn do_leaves_send_pushes(&self, name: &WorkloadName) -> bool {
        let runs_in_hub = || {
            (!self.zones.is_own_zone_leaf() && self.replica_holders(name).next().is_some())
                || self.remote_leaders_with_replicas(name).any(|leader| !self.zones.is_leaf_gateway(leader))
        };
        let desired = self.catalogue.workloads().get(name);
        desired.is_some_and(|of| of.uses.site.is_none() && (of.is_on_each_node() || runs_in_hub()))
    }

    /// Returns the gateways of the other leaves that run a workload.
    #[doc(hidden)]
    pub fn pushing_leaves(&self, name: &WorkloadName) -> impl Iterator<Item = NodeId> {
        self.remote_leaders_with_replicas(name).filter(|leader| self.zones.is_leaf_gateway(*leader))
    }

    /// Makes the subscriptions follow a leaf to its new carrier.
    pub(super) fn on_carrier_changed(&mut self, leaf: NodeId) {
        for (name, desired) in self.catalogue.workloads() {
            if desired.body.websockets.is_some() && self.zones.assignment_record(name, leaf).is_some() {
                self.ctx.emit(Output::WorkloadChanged(name.clone()));
            }
        }
    }

    fn carriers_of_pushing_leaves(&self, name: &WorkloadName, is_sent: bool) -> BTreeSet<NodeId> {
        self.pushing_leaves(name).filter(|_| is_sent).filter_map(|leaf| self.zones.carrier_of(leaf)).collect()
    }

    fn remote_leaders_with_replicas(&self, name: &WorkloadName) -> impl Iterator<Item = NodeId> {
        let assignments = self.zones.remote_assignment_records(name);
        assignments.filter(|(_, assignment)| !assignment.claim.ranges.is_empty()).map(|(leader, _)| leader)
    }

    fn replica_holders(&self, name: &WorkloadName) -> impl Iterator<Item = NodeId> {
        let claims = self.catalogue.claims().get(name).into_iter().flatten();
        claims
            .filter(|(holder, claim)| self.counts(**holder) && !claim.ranges.is_empty())
            .map(|(node, _)| *node)
    }
}
