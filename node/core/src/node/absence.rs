//! Tracks how long slot holders have been absent, and whether a workload's partition
//! [contract](orbweave_scheduler::contract) reserves their slots in the meantime.

use crate::node::Node;
use crate::node::refresh::NODE_RECORD_TTL;
use orbweave_model::plant::{self, Plant};
use orbweave_model::{Mono, NodeId, WorkloadName};
use orbweave_scheduler::contract::{Absence, Contract, Replace};
use orbweave_scheduler::rivals::Phase;
use std::collections::BTreeSet;
use std::time::Duration;

impl Node {
    /// Returns whether the node `holder` keeps its slots of a workload. It does while it is present, and
    /// during an absence if the workload's partition settings reserve the slots.
    ///
    /// Those settings also reserve the slot of a temporary replica (surrogate) that is lost while the
    /// original holder is absent. No replica runs in the meantime.
    pub(crate) fn holder_retains_slots(&self, name: &WorkloadName, holder: NodeId) -> bool {
        let Some(contract) = self.catalogue.partition_contracts().get(name) else {
            return self.counts(holder);
        };
        self.holder_absence(contract, holder).is_none_or(|absence| contract.keeps(absence))
    }

    /// Returns whether the node `holder` counts as serving its slots of a workload. It must be present, and
    /// must not be replaced by a temporary replica (surrogate) while it is out of contact.
    pub(crate) fn is_holder_serving_slots(&self, name: &WorkloadName, holder: NodeId) -> bool {
        if plant::on(Plant::SurrogateStays)
            && holder != self.ctx.me
            && self.catalogue.may_have_surrogates(holder)
        {
            return false;
        }
        self.counts(holder)
            && (self.catalogue.partition_contracts().is_empty() || self.holder_retains_slots(name, holder))
    }

    /// Returns the kind and duration of a holder's absence, or `None` if it is present.
    fn holder_absence(&self, contract: &Contract, holder: NodeId) -> Option<Absence> {
        if self.counts(holder) {
            let dark = (contract.replace == Replace::Surrogate).then(|| self.out_of_reach_duration(holder));
            return dark.flatten().map(Absence::Dark);
        }
        if !self.nodes.contains_key(&holder) {
            return Some(Absence::Forgotten);
        }
        // A node that left gracefully claims only the slots that must wait for it.
        let lost = self.ctx.now.mono.since(self.partition_detector.member_absent_since(holder));
        Some(Absence::Lost(self.out_of_reach_duration(holder).map_or(lost, |dark| dark.max(lost))))
    }

    /// Returns how long a node on scheduled links has been out of reach of all stations. Always `None` if
    /// this node is on scheduled links itself.
    fn out_of_reach_duration(&self, node: NodeId) -> Option<Duration> {
        self.links.out_of_reach_duration(self.ctx.wall_time(), node).filter(|_| !self.is_on_scheduled_links())
    }

    /// Returns whether the claims of a node on scheduled links are taken into account when scheduling.
    /// Returns `None` for any other node.
    pub(crate) fn scheduled_node_has_effective_claims(&self, node: NodeId) -> Option<bool> {
        // This node's host sent only the claims that are in effect, and this node does not evaluate liveness
        // itself.
        if self.is_on_scheduled_links() {
            return Some(self.nodes.contains_key(&node));
        }
        self.links.is_scheduled_node_lost(node).map(|is_lost| !is_lost)
    }

    /// Re-evaluates the workloads that have stopped waiting for an absent node or zone since the last call,
    /// because their absence timeout expired.
    pub(crate) fn reevaluate_expired_absences(&mut self) {
        let now = self.ctx.now.mono;
        for node in self.partition_detector.take_new_members_past_sync_time(now) {
            self.enqueue_workloads_claimed_by(node);
        }
        let last = self.partition_detector.record_absence_check(now);
        if self.catalogue.partition_contracts().is_empty() {
            return;
        }
        let (mut nodes, mut lost) = (BTreeSet::new(), BTreeSet::new());
        for (name, contract) in self.catalogue.partition_contracts() {
            let has_just_expired =
                |since: Mono| (last < since + contract.lost_after()) && since + contract.lost_after() <= now;
            let holders = self.catalogue.claims().get(name).into_iter().flatten().map(|(holder, _)| *holder);
            if holders
                .filter(|holder| !self.counts(*holder))
                .any(|h| has_just_expired(self.partition_detector.member_absent_since(h)))
            {
                nodes.insert(name.clone());
            }
            if self.zones.zone_loss_times().any(has_just_expired) {
                lost.insert(name.clone());
            }
        }
        self.reconcile_queue.enqueue_many(nodes);
        self.with_zones(|zones, ctx, _| lost.iter().for_each(|name| zones.invalidate_assignments(ctx, name)));
        self.check_zone_majority();
        self.retain_absent_member_records();
        if !self.is_on_scheduled_links()
            && self.own_node_info.lives_ms.is_some_and(|lives| lives < self.node_record_ttl_ms())
        {
            self.publish_node_record();
        }
    }

    /// Returns the TTL for this node's node record, in milliseconds. Other nodes reserve this node's slots
    /// only while they have the record. The TTL therefore covers the longest absence allowed by its
    /// workloads.
    pub(crate) fn node_record_ttl_ms(&self) -> u64 {
        let held = self.catalogue.workloads_claimed_by(self.ctx.me).iter();
        let planned = self.authority.genesis().partition_max();
        let contracts = held.filter_map(|name| self.catalogue.partition_contracts().get(name));
        let longest = contracts.map(|contract| match contract.replace {
            Replace::Never => planned,
            Replace::Lost | Replace::Surrogate => (NODE_RECORD_TTL + contract.lost_after()).min(planned),
        });
        longest.fold(NODE_RECORD_TTL, Duration::max).as_millis() as u64
    }

    /// Describes the absent node or zone that a slot is waiting for, if any.
    pub(crate) fn describe_awaited_holder(&self, name: &WorkloadName, slot: u32) -> Option<String> {
        let contract = self.catalogue.partition_contracts().get(name)?;
        let zone = || {
            let (zone, since) =
                self.zones.lost_zone_awaited_by_slot(self.ctx.now.mono, &self.catalogue, name, slot)?;
            Some((format!("zone {zone}"), since, String::new()))
        };
        let claims = self.catalogue.claims().get(name).into_iter().flatten();
        let mut claims =
            claims.filter(|(_, claim)| claim.at(slot).is_some_and(|r| r.phase != Phase::Draining));
        let node =
            claims.find(|(holder, _)| !self.counts(**holder) && self.holder_retains_slots(name, **holder));
        let node = node.map(|(holder, _)| {
            let (node, since) = (self.name(*holder), self.partition_detector.member_absent_since(*holder));
            let way_out = format!("; `orbweave drain {node}` moves the slot to another node");
            (node, since, way_out)
        });
        let (who, since, way_out) = node.or_else(zone)?;
        let left = contract.lost_after().saturating_sub(self.ctx.now.mono.since(since)).as_secs();
        let until = match contract.replace {
            Replace::Never => "until it returns".to_owned(),
            Replace::Lost | Replace::Surrogate => format!("for another {left} s"),
        };
        Some(format!("{name}/{slot} is waiting for {who}, which is unreachable, {until}{way_out}"))
    }

    /// Returns the absent original holder of a slot, if the claim with `epoch` belongs to a temporary replica
    /// (surrogate) that stands in for that holder.
    pub(crate) fn holder_replaced_by_surrogate(
        &self,
        name: &WorkloadName,
        slot: u32,
        epoch: u64,
    ) -> Option<NodeId> {
        self.catalogue
            .partition_contracts()
            .get(name)
            .filter(|contract| contract.replace == Replace::Surrogate)?;
        let claims = self
            .catalogue
            .claims()
            .get(name)?
            .iter()
            .filter_map(|(holder, claim)| Some((holder, claim.at(slot)?)));
        let before = claims.filter(|(_, range)| range.epoch < epoch && range.phase != Phase::Draining);
        before
            .min_by_key(|(_, range)| range.epoch)
            .map(|(holder, _)| *holder)
            .filter(|h| !self.is_holder_serving_slots(name, *h))
    }
}
