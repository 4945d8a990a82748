//! Ranks the zones for vacant slots, so that their leaders claim them in the same order.

use super::gateway::GatewayState;
use super::view::LocalNodeView;
use super::{Gateway, Zones};
use crate::catalogue::DesiredWorkload;
use crate::summary::{Room, Summary};
use orbweave_model::{Hash, NodeId, SlotRange, WorkloadName};
use orbweave_scheduler::candidate::{Candidate, Need};
use orbweave_scheduler::policy::Policy;
use orbweave_scheduler::zones::{self, Zone};
use std::collections::BTreeMap;

impl Zones {
    /// Returns this zone's rank for each vacant slot range: the number of zones that may take the range
    /// first.
    ///
    /// The rank depends only on zone summaries and zone assignments, so all leaders compute the same order.
    /// The capacity of this zone's nodes is checked later, once this zone may take the slots.
    pub(super) fn own_zone_rank_by_slot_range(
        &self,
        view: &LocalNodeView<'_>,
        gate: &GatewayState,
        name: &WorkloadName,
        vacant: &[SlotRange],
    ) -> Vec<(SlotRange, usize)> {
        let desired = view.catalogue.workloads().get(name);
        let (Some(desired), Some(own), Some(first)) =
            (desired, gate.last_summary_as_leader(), vacant.first())
        else {
            return Vec::new();
        };
        // A leaf does not see what other leaves hold, so it takes no slot that a hub could run.
        let has_own_slots = desired.is_on_each_node() || desired.uses.site.is_some();
        let requires = &desired.spec.requires;
        if self.is_own_zone_leaf()
            && !has_own_slots
            && (requires.is_empty() || self.matches_other_hub(&own.zone, requires))
        {
            return Vec::new();
        }
        // Constraints between replicas are enforced within each zone.
        let policy = Policy { prefers: desired.spec.policy().prefers.clone(), ..Policy::default() };
        let need = Need { policy: &policy, ..desired.placement_requirements(name, first.start) };
        let leaders = self.gateways.iter().filter(|(leader, gateway)| {
            gateway.is_leader()
                && !gateway.is_leaf
                && gateway.summary.zone != view.own_node_info.zone
                && self.is_recognized_leader(**leader)
        });
        // A replaced leader is recognized along with its successor until all nodes know that it is gone. Use
        // only the newest, so that each zone is ranked once.
        let mut remote: BTreeMap<&str, (NodeId, &Summary)> = BTreeMap::new();
        for (leader, Gateway { summary, .. }) in leaders {
            let last = remote.entry(&summary.zone).or_insert((*leader, summary));
            if last.1.generation < summary.generation {
                *last = (*leader, summary);
            }
        }
        let remote = remote.into_values().map(|(leader, summary)| (Some(leader), summary));
        let all: Vec<(Option<NodeId>, &Summary)> = [(None, own)].into_iter().chain(remote).collect();
        let zones: Vec<Zone<'_>> = all
            .iter()
            .map(|(leader, summary)| self.to_scheduler_zone(name, desired, *leader, summary))
            .collect();
        zones::turns(&need, &zones, 0, desired.shared_slot_count(), vacant)
    }

    fn to_scheduler_zone<'a>(
        &self,
        name: &WorkloadName,
        desired: &DesiredWorkload,
        leader: Option<NodeId>,
        summary: &'a Summary,
    ) -> Zone<'a> {
        let leader = leader.or(self.own_zone_leader);
        let record = leader.and_then(|leader| self.assignment_record(name, leader));
        let held = record.map_or(0, |record| record.claim.len());
        let need = desired.replica_resources();
        // Identify the zone by its name, because nodes may disagree about its leader.
        let node = NodeId(Hash::of(summary.zone.as_bytes()).0);
        let place = |room: &'a Room| Candidate {
            held,
            load: leader.and_then(|leader| self.slot_count_by_leader.get(&leader)).copied().unwrap_or(0),
            ..Candidate::new(node, &room.labels, room.most)
        };
        // The others need not wait for a zone that is releasing slots itself.
        let is_releasing = record.is_some_and(|record| !record.yields.is_empty());
        let fits =
            summary.rooms.iter().filter(|room| !is_releasing && desired.spec.requires.matches(&room.labels));
        let room = fits.map(|room| zones::room(&room.total, &need)).fold(0, u32::saturating_add);
        Zone { places: summary.rooms.iter().map(place).collect(), room }
    }
}
