//! Computes this zone's free capacity for its summary, and looks up the free capacity of other zones in their
//! summaries.

use super::Zones;
use super::view::LocalNodeView;
use crate::catalogue::Catalogue;
use crate::cordon::Service;
use crate::node_info::NodeInfo;
use crate::summary::{ROOMS_MAX, Room, VALUES_MAX};
use crate::workload::resources_per_replica;
use orbweave_model::{Labels, NodeId, Resources, Selector};
use orbweave_scheduler::candidate::Need;
use orbweave_scheduler::zones::room;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl Zones {
    /// Returns the other zones whose summaries show capacity for a task with these requirements.
    pub fn zones_with_capacity(
        &self,
        own_zone: &str,
        requires: &Selector,
        need: &Resources,
    ) -> BTreeSet<&str> {
        let fits = |place: &Room| requires.matches(&place.labels) && room(&place.most, need) > 0;
        let others = self.gateways.values().filter(|gateway| gateway.summary.zone != own_zone);
        let with_room = others.filter(|gateway| gateway.summary.rooms.iter().any(fits));
        let has_hub = with_room.clone().any(|gateway| !gateway.is_leaf);
        with_room
            .filter(|gateway| !(gateway.is_leaf && has_hub))
            .map(|gateway| &*gateway.summary.zone)
            .collect()
    }

    /// Formats the other zones that have capacity for a replica, as in "in zone a or b". Returns `None` if
    /// there are none.
    pub fn format_zones_with_capacity(&self, own_zone: &str, need: &Need<'_>) -> Option<String> {
        let zones: Vec<&str> = self.zones_with_capacity_for_replica(own_zone, need).into_iter().collect();
        (!zones.is_empty()).then(|| format!("in zone {}", zones.join(" or ")))
    }

    /// Returns the other zones that are not lost and have capacity for a replica.
    pub fn zones_with_capacity_for_replica(&self, own_zone: &str, need: &Need<'_>) -> BTreeSet<&str> {
        let Need { requires, resources, .. } = need;
        let fits = |place: &Room| {
            requires.matches(&place.labels) && room(&place.total, resources) > 0 && place.most.fits(resources)
        };
        self.gateways
            .iter()
            .filter(|(leader, gateway)| {
                gateway.summary.zone != own_zone && self.is_recognized_leader(**leader)
            })
            .filter(|(_, gateway)| gateway.summary.rooms.iter().any(fits))
            .map(|(_, gateway)| gateway.summary.zone.as_str())
            .collect()
    }
}

/// Groups this zone's nodes by their labels, and returns the free capacity of each group.
pub(super) fn free_capacity_by_label_set(view: &LocalNodeView<'_>) -> Vec<Room> {
    let mut values: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let places = free_capacity_by_node(view.catalogue, view.zone_nodes, view.peers.live_members());
    for (key, value) in places.iter().flat_map(|(_, labels, _)| labels.iter()) {
        let values = values.entry(key).or_default();
        if values.len() <= VALUES_MAX {
            values.insert(value);
        }
    }
    let mut rooms: BTreeMap<Vec<(&str, &str)>, Room> = BTreeMap::new();
    for (_, labels, free) in &places {
        let kind: Vec<(&str, &str)> =
            labels.iter().filter(|(key, _)| values[key].len() <= VALUES_MAX).collect();
        let add_node = |room: &mut Room| {
            room.nodes += 1;
            room.total = sum_resources(&room.total, free);
            room.most = max_resources(&room.most, free);
        };
        rooms.entry(kind).and_modify(add_node).or_insert_with_key(|kind| Room {
            labels: kind.iter().filter_map(|(key, value)| format!("{key}={value}").parse().ok()).collect(),
            nodes: 1,
            most: *free,
            total: *free,
        });
    }
    let mut rooms: Vec<Room> = rooms.into_values().collect();
    rooms.sort_by_key(|room| std::cmp::Reverse(room.nodes));
    rooms.truncate(ROOMS_MAX);
    rooms
}

/// Returns the free resources of each live node that accepts new work, computed from the published claims.
pub(crate) fn free_capacity_by_node<'a>(
    catalogue: &Catalogue,
    nodes: &'a BTreeMap<NodeId, Arc<NodeInfo>>,
    alive: impl Iterator<Item = NodeId>,
) -> Vec<(NodeId, &'a Labels, Resources)> {
    let mut used: BTreeMap<NodeId, Resources> = BTreeMap::new();
    for (name, holders) in catalogue.claims() {
        let need = catalogue.replica_resources(name);
        // A slot can wait indefinitely for the capacity that a larger revision needs.
        let previous =
            catalogue.workloads().get(name).and_then(|desired| desired.rollout()?.previous.as_ref());
        let smaller = previous.map(|previous| (previous.generation, resources_per_replica(&previous.need)));
        let smaller = smaller.filter(|(_, smaller)| !smaller.fits(&need));
        for (holder, claim) in holders {
            let used = used.entry(*holder).or_default();
            for range in &claim.ranges {
                let runs = smaller
                    .filter(|(last, _)| range.generation.is_some_and(|generation| generation <= *last));
                *used = used.plus(&runs.map_or(need, |(_, smaller)| smaller).times(range.slots.len()));
            }
        }
    }
    let place = |node: NodeId| {
        let info = nodes.get(&node).filter(|_| catalogue.cordon_state(node) == Service::Open)?;
        let used = used.get(&node).copied().unwrap_or_default();
        Some((node, &info.labels, info.capacity.minus(&used)))
    };
    alive.filter_map(place).collect()
}

/// Adds two sets of free resources. The sum has a power limit only if both have one.
fn sum_resources(one: &Resources, other: &Resources) -> Resources {
    let power = one.power_milliwatt.zip(other.power_milliwatt);
    Resources { power_milliwatt: power.map(|(one, other)| one.saturating_add(other)), ..one.plus(other) }
}

/// Returns the maximum of each resource. The absence of a power limit counts as greater than any limit.
fn max_resources(one: &Resources, other: &Resources) -> Resources {
    let power = one.power_milliwatt.zip(other.power_milliwatt);
    Resources { power_milliwatt: power.map(|(one, other)| one.max(other)), ..one.or_more(other) }
}

#[cfg(test)]
mod tests {
    use super::{max_resources, sum_resources};
    use orbweave_model::Resources;

    #[test]
    fn node_group_has_a_power_limit_only_if_all_its_nodes_have_one() {
        let [low, high] =
            [2, 3].map(|power| Resources { power_milliwatt: Some(power), ..Default::default() });
        let mains = Resources::default();
        assert_eq!((sum_resources(&low, &high).power_milliwatt, max_resources(&low, &high)), (Some(5), high));
        assert_eq!((sum_resources(&low, &mains), max_resources(&mains, &high)), (mains, mains));
    }
}
