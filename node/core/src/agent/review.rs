//! Decides which of its assigned slots this node keeps.

use super::view::AgentView;
use super::{Agent, SlotKey};
use crate::cordon::Service;
use crate::node_info::NodeInfo;
use orbweave_model::plant::{self, Plant};
use orbweave_model::{NodeId, WorkloadName};
use orbweave_scheduler::rivals::{self, Phase};
use orbweave_scheduler::verdict::Verdict;
use std::sync::Arc;

/// The reason reported when this node suspends instances because it cannot reach a majority of its zone.
const REASON_CUT_OFF: &str = "this node has been cut off from the majority of its zone for too long";

/// The slots of one workload that the agent must review on this node, in order. The review decides an action
/// for each slot.
#[derive(Debug, Default)]
pub(crate) struct SlotReview {
    pub slots: Vec<u32>,
    /// Whether another node claims any of these slots.
    has_conflicting_claims: bool,
    /// Whether the replicas that a scale-down removed keep serving for now.
    pub keeps_surplus: bool,
}

/// The action to take on a slot that is assigned to this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SlotAction {
    /// Run the desired revision.
    Run,
    /// Keep the current instance until another node runs the slot, but start no new one.
    KeepUntilReplaced,
    /// Keep the slot but stop its instances, for the given reason.
    Suspend(&'static str),
    /// Drain and release the slot, for the given reason.
    Release(String),
}

impl AgentView<'_> {
    /// Returns whether a scale-down has removed a slot.
    pub(super) fn is_surplus(&self, (name, slot): &SlotKey) -> bool {
        self.catalogue.workloads().get(name).is_some_and(|desired| *slot >= desired.replica_count())
    }

    /// Returns the first label requirement of a workload that this node does not satisfy.
    fn first_unmet_local_label_requirement(&self, name: &WorkloadName) -> Option<Verdict> {
        self.first_unmet_label_requirement(&self.catalogue.workloads().get(name)?.spec, self.me)
    }

    /// Returns whether only other zones have nodes with the labels that a workload requires. The local
    /// replicas must then stop before they can move, because a slot stays assigned to the zone that runs it.
    fn only_other_zones_have_required_labels(&self, name: &WorkloadName) -> bool {
        let Some(desired) = self.catalogue.workloads().get(name) else { return false };
        let qualifies = |(node, info): (&NodeId, &Arc<NodeInfo>)| {
            desired.spec.requires.matches(&info.labels) && self.members.has_effective_claims(*node)
        };
        !self.nodes.iter().any(qualifies)
            && self.zones.has_remote_capacity(&desired.placement_requirements(name, 0))
    }
}

impl Agent {
    /// Starts a review of this node's slots of a workload. Skips slots that are already draining or whose
    /// claim is not yet durable.
    pub fn start_slot_review(&self, view: &AgentView<'_>, name: &WorkloadName) -> SlotReview {
        let reviewed =
            self.slots_of_workload(name).filter(|(_, s)| !s.is_claim_pending && s.phase != Phase::Draining);
        let slots: Vec<u32> = reviewed.map(|(number, _)| number).collect();
        let has_conflicting_claims = !slots.is_empty() && self.has_conflicting_claims(view, name);
        SlotReview { slots, has_conflicting_claims, keeps_surplus: false }
    }

    /// Decides the action for one slot of a review. The result depends on the actions applied to the
    /// preceding slots.
    pub fn decide_slot_action(&self, view: &AgentView<'_>, key: &SlotKey, review: &SlotReview) -> SlotAction {
        if let Some(why) = self.release_reason(view, key, review) {
            SlotAction::Release(why)
        } else if view.is_leaving || view.members.is_cut_off_too_long_for(&key.0) {
            SlotAction::Suspend(REASON_CUT_OFF)
        } else if view.first_unmet_local_label_requirement(&key.0).is_some()
            || view.is_surplus(key)
            || self.slots.get(key).is_some_and(|slot| self.lacks_capacity(view, &key.0, key.1, slot))
        {
            SlotAction::KeepUntilReplaced
        } else {
            SlotAction::Run
        }
    }

    /// Returns whether another serving node claims a slot of the workload that this node also holds.
    fn has_conflicting_claims(&self, view: &AgentView<'_>, name: &WorkloadName) -> bool {
        let mine = self.build_claim(name);
        let claims = view.catalogue.claims().get(name).into_iter().flatten();
        let mut others = claims.filter(|(holder, _)| **holder != view.me);
        others.any(|(holder, claim)| {
            claim.overlaps(&mine) && view.members.is_holder_serving_workload(name, *holder)
        })
    }

    /// Returns the reason why this node must release a slot, if any.
    ///
    /// A node that sees the losing holder release a slot before it sees the winning claim reschedules the
    /// slot.
    fn release_reason(&self, view: &AgentView<'_>, key: &SlotKey, review: &SlotReview) -> Option<String> {
        let (name, slot) = (&key.0, key.1);
        let Some(desired) = view.catalogue.workloads().get(name) else {
            return Some("the workload's specification was removed".to_owned());
        };
        if desired.spec.deleted {
            return Some("the workload is deleted".to_owned());
        }
        let is_kept = review.keeps_surplus && self.slots.get(key)?.running_instance_id().is_some();
        if view.is_surplus(key) && !is_kept {
            let revoked = desired.revoked_key.map(|key| format!("the key {} was revoked", key.short()));
            return Some(revoked.unwrap_or_else(|| "the workload was scaled down".to_owned()));
        }
        if let Some(why) = view.catalogue.quota_refusal_reason(name, slot)
            && !plant::on(Plant::QuotaAtPlacerOnly)
        {
            return Some(why);
        }
        let current = self.slots.get(key)?.current_instance.as_ref();
        if let Some(why) = view.first_unmet_local_label_requirement(name)
            && (current.is_none()
                || desired.is_on_each_node()
                || view.only_other_zones_have_required_labels(name))
        {
            return Some(format!("this node does not qualify: {why}"));
        }
        if let Some(wanted) = self.desired_revision(view.catalogue, name, slot)
            && let Err(why) = wanted.release
            && current.is_none_or(|instance| instance.revision_hash == wanted.revision_hash)
        {
            return Some(format!("the workload's release is no longer accepted: {why}"));
        }
        // The running instance may belong to an older generation, which the check above does not cover.
        if current
            .is_some_and(|instance| instance.publishers.iter().any(|key| view.authority.is_revoked(key)))
        {
            return Some("the publisher of the running component was revoked".to_owned());
        }
        // A workload with a replica on each node has nowhere to move this replica.
        let (is_on_each, service) = (desired.is_on_each_node(), view.catalogue.cordon_state(view.me));
        if (is_on_each || plant::on(Plant::DrainDropsTheLast)) && service == Service::Drained {
            return Some("this node is drained".to_owned());
        }
        if is_on_each && self.count_active_slots_below(view, view.me, name, slot) > 0 {
            return Some("the workload runs one replica per node, and this node already has one".to_owned());
        }
        if let Some(why) = view.zones.describe_remote_holder(name, slot) {
            return Some(why);
        }
        if review.has_conflicting_claims { self.reason_to_cede_slot(view, key) } else { None }
    }

    /// Returns the reason why this node must cede a slot to another node that claims it, if any.
    fn reason_to_cede_slot(&self, view: &AgentView<'_>, key: &SlotKey) -> Option<String> {
        let (name, slot) = (&key.0, key.1);
        let desired = view.catalogue.workloads().get(name)?;
        let holdings = self.claims_on_slot(view, name, slot);
        // Exclusive work cannot start while another node has the lease. So a running instance wins over a
        // newer claim, and of several holders that request the lease, only the one with the winning claim
        // continues.
        let is_exclusive = desired.spec.exclusive.is_some();
        let awaits_lease = is_exclusive && self.slots.get(key)?.phase != Phase::Running;
        let runs = |other: &&rivals::Holding| {
            other.holder != view.me && !other.yields && other.phase == Phase::Running
        };
        if let Some(other) = holdings.iter().find(runs).filter(|_| awaits_lease) {
            return Some(format!("{} is already running the slot", view.members.display_name(other.holder)));
        }
        let cedes = awaits_lease || (is_exclusive && self.should_yield(view, name, slot, view.me));
        if is_exclusive && !cedes {
            // While this node has the lease, no other node can run the slot, regardless of its claim.
            return None;
        }
        let winner = rivals::keeper(desired.conflict_policy(), &holdings)?;
        // If the winner can start concurrently, the loser keeps running until the winner is serving.
        let is_serving = winner.phase == Phase::Running && !view.members.has_recently_joined(winner.holder);
        let ends = is_serving || cedes || plant::on(Plant::LoserDrainsFirst);
        let stays = winner.holder == view.me && !(plant::on(Plant::BothRivalsDrain) && holdings.len() > 1);
        let reason = || {
            format!("{} keeps the slot (epoch {})", view.members.display_name(winner.holder), winner.epoch)
        };
        (!stays && ends).then(reason)
    }
}
