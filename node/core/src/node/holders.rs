//! Who holds slots, by the claims that count.

use crate::cordon::Service;
use crate::migration::Writers;
use crate::node::Node;
use orbweave_model::{NodeId, SlotRange, WorkloadName};
use orbweave_scheduler::rivals::Phase;

impl Node {
    /// Whether what a node claims counts: it is this one, or a member that is not down. While nodes
    /// disagree on that, a slot may be claimed and released by turns.
    pub fn counts(&self, node: NodeId) -> bool {
        let alive = || self.intermittent_counts(node).unwrap_or_else(|| self.membership.is_alive(node));
        node == self.ctx.me || (self.nodes.contains_key(&node) && alive())
    }

    /// Who may be writing to a workload's stores. A node that is down may only be cut off, until an operator drains it.
    pub fn writers(&self, name: &WorkloadName) -> Writers {
        let claims = self.catalogue.claims().get(name).into_iter().flatten();
        let holders = claims.filter(|(_, claim)| !claim.ranges.is_empty()).map(|(holder, _)| *holder);
        // Beyond a partition any node that fits may have taken the slots over.
        let requires = self.catalogue.workloads().get(name).map(|desired| &desired.spec.requires);
        let fits =
            |node: &NodeId| requires.is_some_and(|requires| requires.matches(&self.nodes[node].labels));
        let holders = holders.chain(self.down().into_iter().filter(fits));
        let holders =
            holders.filter(|holder| self.counts(*holder) || self.service(*holder) != Service::Drained);
        Writers {
            nodes: holders.map(|holder| (holder, self.name(holder))).collect(),
            zones: self.zones.holding(name).into_iter().map(str::to_owned).collect(),
        }
    }

    /// The slots of a workload in such a phase, each with the holder that keeps it.
    pub(crate) fn claimed<'a>(
        &'a self,
        name: &'a WorkloadName,
        is_in: impl Fn(Phase) -> bool + Copy + 'a,
    ) -> impl Iterator<Item = (NodeId, SlotRange)> + 'a {
        let claims = self.catalogue.claims().get(name).into_iter().flatten();
        let claims = claims.filter(|(holder, _)| self.keeps(name, **holder));
        claims.flat_map(move |(holder, claim)| {
            let ranges = claim.ranges.iter().filter(move |range| is_in(range.phase));
            ranges.map(move |range| (*holder, range.slots))
        })
    }
}
