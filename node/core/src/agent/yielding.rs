//! Yielding: moves a healthy replica off a node that should not run it. The holder keeps running while
//! placers look for another node, and releases the slot once it runs there. Nodes with the same view agree on
//! which slots yield.
//!
//! Only `requires`, `atMost`, `apartFrom` and the holder's [request](super::moves) move running replicas. `near`,
//! `maxSkew`, accelerators, power and denied interfaces apply only when a slot is placed.

use super::Agent;
use super::view::AgentView;
use crate::claim::ClaimRange;
use crate::cordon::Service;
use crate::workload::WorkloadSpec;
use orbweave_model::{NodeId, SlotRange, WorkloadName};
use orbweave_scheduler::policy::{OVER_NODES, Spread};
use orbweave_scheduler::rivals::{Holding, Phase};
use orbweave_scheduler::verdict::Verdict;

impl AgentView<'_> {
    /// Returns the first label requirement of `spec` that `node` does not satisfy. Returns `None` if the
    /// node's labels are unknown.
    pub fn first_unmet_label_requirement(&self, spec: &WorkloadSpec, node: NodeId) -> Option<Verdict> {
        let info = if node == self.me { self.local_node_info } else { self.nodes.get(&node)? };
        spec.requires.first_unmet(&info.labels).map(Verdict::Label)
    }

    /// Splits one holder's slot range into groups whose slots either all move to another node or all stay.
    /// Omits slots beyond the workload's slot count, because a claim may name any slot number.
    pub fn group_slots_that_move_together(
        &self,
        name: &WorkloadName,
        holder: NodeId,
        slots: SlotRange,
    ) -> impl Iterator<Item = SlotRange> + use<> {
        let desired = self.catalogue.workloads().get(name);
        let slots =
            SlotRange { end: slots.end.min(desired.map_or(0, |desired| desired.slot_count())), ..slots };
        let is_bounded = desired.is_some_and(|d| d.spec.policy().spread.iter().any(|s| s.at_most.is_some()));
        let request = self.catalogue.claim_fields(name, holder).move_request;
        slots.lots(if is_bounded || request.is_some_and(|request| request.divides(slots)) {
            1
        } else {
            u32::MAX
        })
    }
}

impl Agent {
    /// Returns the claims on a slot from all holders that are still serving the workload.
    pub fn claims_on_slot(&self, view: &AgentView<'_>, name: &WorkloadName, slot: u32) -> Vec<Holding> {
        let claims = view.catalogue.claims().get(name).into_iter().flatten();
        let ranges = claims.filter_map(|(&holder, claim)| Some((holder, claim.at(slot)?)));
        let serving = ranges.filter(|(holder, _)| view.members.is_holder_serving_workload(name, *holder));
        let holding = |(holder, range): (NodeId, &ClaimRange)| {
            let yields = self.should_yield(view, name, slot, holder);
            Holding { holder, epoch: range.epoch, phase: range.phase, score: range.score, yields }
        };
        serving.map(holding).collect()
    }

    /// Returns whether this holder's slot should move to another node.
    pub fn should_yield(&self, view: &AgentView<'_>, name: &WorkloadName, slot: u32, holder: NodeId) -> bool {
        self.yield_reason(view, name, slot, holder).is_some()
    }

    /// Returns the reason why this holder's slot should move to another node, if any.
    pub fn yield_reason(
        &self,
        view: &AgentView<'_>,
        name: &WorkloadName,
        slot: u32,
        holder: NodeId,
    ) -> Option<String> {
        let desired = view.catalogue.workloads().get(name)?;
        self.yield_reason_for_spec(view, name, slot, holder, &desired.spec)
    }

    /// Returns the reason why this holder's slot would move under `spec`, which need not be in effect yet.
    pub fn yield_reason_for_spec(
        &self,
        view: &AgentView<'_>,
        name: &WorkloadName,
        slot: u32,
        holder: NodeId,
        spec: &WorkloadSpec,
    ) -> Option<String> {
        if view.catalogue.cordon_state(holder) == Service::Drained {
            return Some("the replica's node is drained".to_owned());
        }
        let request = view.catalogue.claim_fields(name, holder).move_request;
        // This node's published claim lags behind a request that it has withdrawn.
        let request = request.filter(|_| holder != view.me || self.requests_move(name));
        if let Some(request) = request.filter(|request| request.covers(slot)) {
            return Some(request.reason.describe().to_owned());
        }
        if let Some(unmet) = view.first_unmet_label_requirement(spec, holder) {
            return Some(unmet.to_string());
        }
        // Most workloads have no rules that could be broken.
        if view.catalogue.workloads_with_colocation_rules().is_empty() && spec.policy.is_none() {
            return None;
        }
        let mut spreads = spec.policy().spread.iter();
        if let Some(spread) =
            spreads.find(|spread| self.exceeds_spread_limit(view, spread, name, slot, holder))
        {
            return Some(format!("too many replicas run on nodes with the same value of `{}`", spread.over));
        }
        // Of two workloads that must be kept apart, the one whose name sorts first stays.
        let mut apart = view.catalogue.anti_affine_workloads(name, spec).filter(|other| *other < name);
        let other = apart.find(|other| self.count_active_slots_below(view, holder, other, u32::MAX) > 0)?;
        Some(format!("the workload must be kept apart from {other}, which is on the same node"))
    }

    /// Returns whether the slot violates the `atMost` limit of the spread rule. It does if too many
    /// lower-numbered slots already run on nodes with the same label value as `holder`.
    ///
    /// A slot counts twice during a handover, so a higher-numbered slot may yield unnecessarily.
    fn exceeds_spread_limit(
        &self,
        view: &AgentView<'_>,
        spread: &Spread,
        name: &WorkloadName,
        slot: u32,
        holder: NodeId,
    ) -> bool {
        let Some(at_most) = spread.at_most else { return false };
        if spread.over == OVER_NODES {
            return self.count_active_slots_below(view, holder, name, slot) >= at_most;
        }
        let domain = |node: &NodeId| view.nodes.get(node)?.labels.get(&spread.over);
        let Some(here) = domain(&holder) else { return false };
        let holders = view.catalogue.claims().get(name).into_iter().flatten().map(|(holder, _)| *holder);
        let there =
            holders.filter(|other| domain(other) == Some(here) && view.members.has_effective_claims(*other));
        let lower = there
            .map(|other| self.count_active_slots_below(view, other, name, slot))
            .fold(0, u32::saturating_add);
        lower >= at_most
    }

    /// Counts a node's non-draining slots of a workload whose slot number is less than `below`.
    pub(super) fn count_active_slots_below(
        &self,
        view: &AgentView<'_>,
        holder: NodeId,
        name: &WorkloadName,
        below: u32,
    ) -> u32 {
        if holder == view.me {
            // Use the local state: a slot that was just released must not count, even before the claim is
            // published.
            let lower = self.slots.range((name.clone(), 0)..(name.clone(), below));
            return lower.filter(|(_, slot)| slot.phase != Phase::Draining).count() as u32;
        }
        let claim = view.catalogue.claims().get(name).and_then(|claims| claims.get(&holder));
        let ranges = claim.into_iter().flat_map(|claim| &claim.ranges);
        let kept = ranges.filter(|range| range.phase != Phase::Draining && range.slots.start < below);
        kept.map(|range| range.slots.end.min(below) - range.slots.start).sum()
    }
}
