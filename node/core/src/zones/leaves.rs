//! Leaf zones. They take no part in the membership of gateways: a leaf is in reach while a hub's gateway reports its
//! uplink, and a leaf takes the state of the hubs from the one that carries it.

use super::gateway::{GatewayState, ZONE_GRACE};
use super::zone::ZoneState;
use super::{Gateway, Zones};
use crate::summary::{NAMED_MAX, SummaryFields};
use orbweave_model::{Hlc, Mono, NodeId, Selector};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The time that a leaf's new gateway gets to find a hub.
pub(super) const FIRST_UPLINK_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Leaves {
    pub is_own_zone_leaf: bool,
    /// The number of the leaves that have a summary.
    pub zone_count: usize,
    /// The gateway that carries this node, and the last time at which any did.
    uplink: Option<NodeId>,
    carried_at: Option<Mono>,
    /// For the gateway of each leaf, the hubs' gateways that report its uplink, with the time of the report.
    carriers_by_leaf: BTreeMap<NodeId, BTreeMap<NodeId, Hlc>>,
    /// The leaves whose carriers have changed since they were last taken.
    reattached: BTreeSet<NodeId>,
}

impl Zones {
    pub fn is_own_zone_leaf(&self) -> bool {
        self.leaves.is_own_zone_leaf
    }

    pub fn set_own_zone_leaf(&mut self, is_leaf: bool) {
        self.is_leader_selection_due |=
            std::mem::replace(&mut self.leaves.is_own_zone_leaf, is_leaf) != is_leaf;
    }

    pub fn set_uplink(&mut self, now: Mono, uplink: Option<NodeId>) {
        self.leaves.carried_at = uplink.map(|_| now).or(self.leaves.carried_at);
        self.leaves.uplink = uplink;
    }

    pub fn uplink(&self) -> Option<NodeId> {
        self.leaves.uplink
    }

    /// Returns whether a node has published a summary as the gateway of a leaf.
    pub fn is_leaf_gateway(&self, node: NodeId) -> bool {
        self.gateways.get(&node).is_some_and(|gateway| gateway.is_leaf)
    }

    /// Returns the gateways that offer to carry leaves.
    pub fn carrying_gateways(&self) -> impl Iterator<Item = NodeId> {
        let offers =
            |(_, gateway): &(&NodeId, &Gateway)| gateway.carries_leaves && gateway.has_gateway_role();
        self.gateways.iter().filter(offers).map(|(node, _)| *node)
    }

    /// Returns the zones that have a summary and are no leaves.
    pub fn hub_zones(&self) -> BTreeSet<&str> {
        let zones = |is_leaf| {
            self.gateways.values().filter(move |of| of.is_leaf == is_leaf).map(|of| of.summary.zone.as_str())
        };
        let mut hubs: BTreeSet<&str> = zones(false).collect();
        zones(true).for_each(|zone| {
            hubs.remove(zone);
        });
        hubs
    }

    /// Returns whether another zone that is no leaf has reported nodes with these labels.
    pub fn matches_other_hub(&self, own_zone: &str, requires: &Selector) -> bool {
        let hubs =
            self.gateways.values().filter(|gateway| !gateway.is_leaf && gateway.summary.zone != own_zone);
        hubs.flat_map(|gateway| &gateway.summary.rooms).any(|room| requires.matches(&room.labels))
    }

    /// Applies a gateway's report about a leaf. `linked_at` is `None` if the uplink is gone.
    pub fn set_attachment(&mut self, leaf: NodeId, carrier: NodeId, linked_at: Option<Hlc>) {
        let carriers = self.leaves.carriers_by_leaf.entry(leaf).or_default();
        match linked_at {
            Some(at) => carriers.insert(carrier, at),
            None => carriers.remove(&carrier),
        };
        if carriers.is_empty() {
            self.leaves.carriers_by_leaf.remove(&leaf);
        }
        self.leaves.reattached.insert(leaf);
        self.is_leader_selection_deferred = true;
    }

    pub fn take_reattached_leaves(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.leaves.reattached)
    }

    /// Sets the role that a gateway's summary states, and the time at which it was written.
    pub fn set_gateway_role(&mut self, node: NodeId, fields: &SummaryFields, published_at: Hlc) {
        let Some(gateway) = self.gateways.get_mut(&node) else { return };
        let is_leaf = fields.is_leaf == Some(true);
        self.is_leader_selection_due |= std::mem::replace(&mut gateway.is_leaf, is_leaf) != is_leaf;
        (gateway.carries_leaves, gateway.published_at) =
            (fields.carries_leaves == Some(true) && !is_leaf, published_at);
    }

    pub fn leaves_carried_by(&self, carrier: NodeId) -> impl Iterator<Item = NodeId> {
        self.leaves
            .carriers_by_leaf
            .iter()
            .filter(move |(_, carriers)| carriers.contains_key(&carrier))
            .map(|(leaf, _)| *leaf)
    }

    pub fn leaves_in_reach(&self) -> impl Iterator<Item = NodeId> {
        self.leaves.carriers_by_leaf.keys().copied().filter(|leaf| self.carrier_of(*leaf).is_some())
    }

    /// Returns the gateway that carries the gateway of a leaf, unless it is known to be gone.
    pub fn carrier_of(&self, leaf: NodeId) -> Option<NodeId> {
        let is_present = |node: &NodeId| {
            self.gateways.get(node).is_some_and(|gateway| {
                gateway.has_gateway_role()
                    && self.state_by_zone.get(&gateway.summary.zone) != Some(&ZoneState::Lost)
                    && !self.ignored_remote_leaders.contains(node)
                    && self.own_gateway_state.as_ref().is_none_or(|gate| !gate.is_down(*node))
            })
        };
        let carriers = self.leaves.carriers_by_leaf.get(&leaf)?.iter().filter(|(node, _)| is_present(node));
        carriers.max_by_key(|(_, at)| **at).map(|(node, _)| *node)
    }

    /// Returns the leaders of other zones that a leaf's gateway takes for gone.
    pub(super) fn leaders_gone_for_leaf(
        &self,
        now: Mono,
        own_zone: &str,
        gate: &GatewayState,
    ) -> BTreeSet<NodeId> {
        let leaders = self.gateways.iter().filter(|(_, of)| of.is_leader() && of.summary.zone != own_zone);
        let Some(hub) = self.leaves.uplink.and_then(|node| self.zone_of(node)) else {
            let lost_at = (gate.started_at + FIRST_UPLINK_TIMEOUT)
                .max(self.leaves.carried_at.unwrap_or_default() + ZONE_GRACE);
            let is_gone = |node: &NodeId| {
                lost_at <= now
                    || gate.ignored_remote_leaders.contains(node)
                    || (self.leaves.carried_at.is_none() && gate.initially_lost_gateways.contains(node))
            };
            return leaders.map(|(node, _)| *node).filter(is_gone).take(NAMED_MAX).collect();
        };
        let of_hub = leaders.clone().filter(|(_, of)| of.summary.zone == hub);
        let Some((leader, Gateway { summary, .. })) = of_hub.max_by_key(|(_, of)| of.published_at) else {
            return BTreeSet::new();
        };
        let is_gone = |(node, of): &(&NodeId, &Gateway)| {
            summary.gone.contains(node)
                || (of.summary.zone == hub && *node != leader && !summary.apart.contains(node))
        };
        leaders.filter(is_gone).map(|(node, _)| *node).take(NAMED_MAX).collect()
    }
}
