//! Determines the holders of slots from the claims that are in effect.

use crate::cordon::Service;
use crate::migration::Writers;
use crate::node::Node;
use orbweave_model::{NodeId, SlotRange, WorkloadName};
use orbweave_scheduler::rivals::Phase;

impl Node {
    /// Returns whether the scheduler honours a node's claims on slots. This is true for the local node and
    /// for every member that is not down. While nodes disagree about a member's state, a slot may be claimed
    /// and released repeatedly.
    pub fn counts(&self, node: NodeId) -> bool {
        let alive = || {
            self.scheduled_node_has_effective_claims(node).unwrap_or_else(|| self.membership.is_alive(node))
        };
        node == self.ctx.me || (self.nodes.contains_key(&node) && alive())
    }

    /// Returns the nodes and zones that may be writing to a workload's stores. A node that is down may only
    /// be partitioned, so it is included until an operator drains it.
    pub fn writers(&self, name: &WorkloadName) -> Writers {
        let claims = self.catalogue.claims().get(name).into_iter().flatten();
        let holders = claims.filter(|(_, claim)| !claim.ranges.is_empty()).map(|(holder, _)| *holder);
        // On the other side of a partition, any eligible node may have taken over the slots.
        let requires = self.catalogue.workloads().get(name).map(|desired| &desired.spec.requires);
        let fits =
            |node: &NodeId| requires.is_some_and(|requires| requires.matches(&self.nodes[node].labels));
        let holders = holders.chain(self.down().into_iter().filter(fits));
        let holders =
            holders.filter(|holder| self.counts(*holder) || self.service(*holder) != Service::Drained);
        Writers {
            nodes: holders.map(|holder| (holder, self.name(holder))).collect(),
            zones: self.zones.zones_holding(name).into_iter().map(str::to_owned).collect(),
        }
    }

    /// Returns a workload's claimed slots and their holders, limited to slots whose phase satisfies
    /// `matches_phase`. Holders that are no longer entitled to their slots are omitted.
    pub(crate) fn claimed_slots<'a>(
        &'a self,
        name: &'a WorkloadName,
        matches_phase: impl Fn(Phase) -> bool + Copy + 'a,
    ) -> impl Iterator<Item = (NodeId, SlotRange)> + 'a {
        let claims = self.catalogue.claims().get(name).into_iter().flatten();
        let claims = claims.filter(|(holder, _)| self.holder_retains_slots(name, **holder));
        claims.flat_map(move |(holder, claim)| {
            let ranges = claim.ranges.iter().filter(move |range| matches_phase(range.phase));
            ranges.map(move |range| (*holder, range.slots))
        })
    }
}
