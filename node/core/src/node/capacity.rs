//! Estimates the free capacity of this zone, which its leader checks before taking slots, and of other zones.

use crate::node::Node;
use crate::zones::free_capacity_by_node;
use orbweave_model::{NodeId, Resources, WorkloadName};
use orbweave_scheduler::candidate::{Choice, Need};
use orbweave_scheduler::verdict::Verdict;
use orbweave_scheduler::zones;
use std::collections::BTreeMap;

impl Node {
    /// Describes the other zones that have capacity for a replica, if there are any.
    pub(crate) fn describe_zones_with_capacity(&self, need: &Need<'_>) -> Option<String> {
        self.zones.format_zones_with_capacity(&self.own_node_info.zone, need)
    }

    /// Estimates how many more replicas fit on the nodes in this zone that are eligible for a slot.
    pub(crate) fn estimate_remaining_replica_capacity(&self, name: &WorkloadName, slot: u32) -> u32 {
        let Some(desired) = self.catalogue.workloads().get(name) else { return 0 };
        let mut nodes = self.placer_view().eligible_nodes(&desired.spec);
        nodes.retain(|node| *node != self.ctx.me || !self.replica_agent.is_stopping());
        let mut candidates = self.placement_candidates(&nodes, name, &desired.spec);
        // Claims cover all nodes, whereas this node receives load reports from only a few.
        let places = free_capacity_by_node(&self.catalogue, &self.nodes, self.membership.alive());
        let free: BTreeMap<NodeId, Resources> =
            places.into_iter().map(|(node, _, free)| (node, free)).collect();
        for candidate in &mut candidates {
            candidate.free = free.get(&candidate.node).copied().unwrap_or(candidate.free);
        }
        let need = desired.placement_requirements(name, slot);
        let choice = Choice::new(need, &candidates);
        let fit = candidates.iter().filter(|candidate| choice.judge(candidate) == Verdict::Fits);
        let capacity = fit.map(|candidate| zones::room(&candidate.free, &need.resources));
        match capacity.fold(0, u32::saturating_add) {
            0 if self.must_wait_for_contact(name, slot) => u32::MAX,
            capacity => capacity,
        }
    }

    /// Returns whether a slot can be placed only on this zone's nodes on scheduled links, and must therefore
    /// wait until one of them is in contact.
    pub(crate) fn must_wait_for_contact(&self, name: &WorkloadName, slot: u32) -> bool {
        let Some(desired) = self.catalogue.workloads().get(name).filter(|d| !d.spec.requires.is_empty())
        else {
            return false;
        };
        let spec = &desired.spec;
        let scheduled: Vec<NodeId> = self.links.scheduled_nodes().filter(|node| self.counts(*node)).collect();
        if scheduled.is_empty()
            || spec.exclusive.is_some()
            || self.describe_zones_with_capacity(&desired.placement_requirements(name, slot)).is_some()
        {
            return false;
        }
        let mut candidates = self.placement_candidates(&scheduled, name, spec);
        for candidate in &mut candidates {
            let info = self.nodes.get(&candidate.node);
            let free = info.map(|info| info.capacity.minus(&self.claimed_resources(candidate.node)));
            candidate.free = free.unwrap_or(candidate.free);
            // These nodes are only temporarily unreachable.
            candidate.hindrance.take_if(|hindrance| *hindrance == Verdict::Unreachable);
        }
        let choice = Choice::new(desired.placement_requirements(name, slot), &candidates);
        candidates.iter().any(|candidate| choice.judge(candidate) == Verdict::Fits)
    }

    /// Returns the total resources of the slots that a node claims.
    fn claimed_resources(&self, node: NodeId) -> Resources {
        let names = self.catalogue.workloads_claimed_by(node).iter();
        names.fold(Resources::default(), |sum, name| {
            sum.plus(
                &self.catalogue.replica_resources(name).times(self.catalogue.claimed_slot_count(name, node)),
            )
        })
    }
}
