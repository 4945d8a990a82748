//! Publishes the claims that declare which slots this node holds. A claim is published once per processing
//! step, however many slots of its workload changed, and is republished if peers have an incorrect version.

use super::{Agent, AssignedSlot};
use crate::catalogue::Catalogue;
use crate::claim::{Claim, ClaimRange, EPOCH_MAX};
use crate::claim_fields::ScalingDecision;
use crate::context::{AfterCommitAction, Context};
use crate::interface::{Event, EventKind};
use crate::message::Offer;
use orbweave_model::{Mono, NodeId, SlotRange, WorkloadName};
use orbweave_scheduler::rivals::Phase;
use std::time::Duration;

/// Number of slots of one workload at which this node starts to batch its claim updates. With fewer slots,
/// the claim is published immediately after each instance starts.
const CLAIM_BATCHING_SLOTS_MIN: u32 = 8;
/// Delay before a batched claim update is published, so that further updates can be included.
const CLAIM_BATCHING_DELAY: Duration = Duration::from_millis(100);
/// Minimum interval between two corrections of this node's claim on one workload.
const CLAIM_CORRECTION_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum amount by which an offer may raise a claim's epoch above the highest epoch that this node has
/// seen.
const OFFERED_EPOCH_INCREASE_MAX: u64 = 1_024;

/// A claim waiting to be published.
#[derive(Debug)]
pub(crate) struct PendingClaim {
    /// When to publish the claim.
    pub(super) publish_at: Mono,
    /// Actions to run once the claim is durable.
    pub after_commit_actions: Vec<AfterCommitAction>,
    /// Whether the claim corrects a wrong version that peers hold, and so must be published even if it is
    /// unchanged.
    pub is_correction: bool,
}

impl Agent {
    /// Restores the slots that this node held before it restarted.
    pub fn restore_slots(&mut self, ctx: &Context, catalogue: &Catalogue) {
        for (name, holders) in catalogue.claims() {
            let Some(claim) = holders.get(&ctx.me).filter(|claim| !claim.is_empty()) else { continue };
            for range in claim.ranges.iter().filter(|range| range.phase != Phase::Draining) {
                let desired = catalogue.workloads().get(name);
                let smaller = desired.and_then(|desired| desired.smaller_revision_in(range));
                for number in range.slots.start..range.slots.end {
                    let need = smaller.unwrap_or_else(|| catalogue.replica_resources(name));
                    let slot = AssignedSlot::new(range.epoch, range.score, need, false, ctx.now.mono);
                    let (settled, failed) = (range.settled, range.failed);
                    let slot = AssignedSlot {
                        settled_revision_mark: settled,
                        failed_revision_mark: failed,
                        has_run_on_this_node: true,
                        resumes_previous_revision: smaller.is_some(),
                        ..slot
                    };
                    self.slots.insert((name.clone(), number), slot);
                }
            }
            self.schedule_claim_publication(ctx, name);
            self.pending_changes.workloads_to_evaluate.insert(name.clone());
        }
    }

    /// Claims offered slots. The placer receives its response once the claim is durable.
    pub fn claim_slots(
        &mut self,
        ctx: &Context,
        catalogue: &Catalogue,
        from: NodeId,
        offer: &Offer,
        slots: SlotRange,
    ) {
        let name = &offer.workload;
        let need = catalogue.replica_resources(name);
        for number in slots.start..slots.end {
            let epoch = next_epoch(catalogue, offer, number);
            let slot = AssignedSlot::new(epoch, offer.score, need, true, ctx.now.mono);
            self.slots.insert((name.clone(), number), slot);
        }
        let claimed = AfterCommitAction::StartClaimedSlots { workload: name.clone(), slots };
        let respond = AfterCommitAction::AcceptOffer {
            placer: from,
            offer_id: offer.id,
            workload: name.clone(),
            slot: offer.slot,
        };
        self.schedule_claim_publication(ctx, name).after_commit_actions.extend([claimed, respond]);
    }

    /// Marks the claim on these slots as durable, which allows their instances to start.
    pub fn on_claim_durable(&mut self, ctx: &mut Context, name: &WorkloadName, slots: SlotRange) {
        for number in slots.start..slots.end {
            let Some(slot) = self.slots.get_mut(&(name.clone(), number)) else { continue };
            slot.is_claim_pending = false;
            let text = format!("claimed {name}/{number}");
            ctx.emit_event(Event::new(EventKind::Claim, text).of(name).slot(number).epoch(slot.epoch));
            self.pending_changes.workloads_to_evaluate.insert(name.clone());
        }
    }

    /// Schedules this node's claim on a workload to be published at the end of the current processing step.
    pub fn schedule_claim_publication(&mut self, ctx: &Context, name: &WorkloadName) -> &mut PendingClaim {
        self.publish_claim_at(name, ctx.now.mono)
    }

    /// Schedules the claim for publication after an instance has started. If the node holds many slots of the
    /// workload, several updates are batched.
    pub(super) fn publish_claim_batched(&mut self, ctx: &Context, name: &WorkloadName) {
        let delay = if self.held_slot_count(name) < CLAIM_BATCHING_SLOTS_MIN {
            Duration::ZERO
        } else {
            CLAIM_BATCHING_DELAY
        };
        self.publish_claim_at(name, ctx.now.mono + delay);
    }

    fn publish_claim_at(&mut self, name: &WorkloadName, due: Mono) -> &mut PendingClaim {
        let new = || PendingClaim { publish_at: due, after_commit_actions: Vec::new(), is_correction: false };
        let pending = self.pending_claims.entry(name.clone()).or_insert_with(new);
        pending.publish_at = pending.publish_at.min(due);
        pending
    }

    /// Republishes this node's claim when peers hold a wrong claim signed with this node's key. The wrong
    /// claim comes from an earlier incarnation that is missing from this node's database, or from another
    /// process with the same key.
    pub fn correct_claim(&mut self, ctx: &Context, name: &WorkloadName) {
        if self.try_start_claim_correction(ctx, name) {
            self.schedule_claim_publication(ctx, name).is_correction = true;
        }
    }

    /// Returns whether a correction of this node's claim on the workload may be published now, and if so
    /// records the time. Without this rate limit, two processes with the same key would overwrite each
    /// other's claims forever.
    pub fn try_start_claim_correction(&mut self, ctx: &Context, name: &WorkloadName) -> bool {
        let now = ctx.now.mono;
        self.last_claim_correction_by_workload.retain(|_, last| *last + CLAIM_CORRECTION_INTERVAL > now);
        !self.last_claim_correction_by_workload.contains_key(name)
            && self.last_claim_correction_by_workload.insert(name.clone(), now).is_none()
    }

    /// Returns the newest decision about a workload's extra replicas.
    pub fn scaling_decision(&self, catalogue: &Catalogue, name: &WorkloadName) -> Option<ScalingDecision> {
        catalogue.workloads().get(name)?.autoscale()?;
        self.own_scaling_decisions.get(name).copied().max(catalogue.scaling_decision(name))
    }

    pub fn publish_scaling_decision(
        &mut self,
        ctx: &Context,
        name: &WorkloadName,
        decision: ScalingDecision,
    ) {
        self.own_scaling_decisions.insert(name.clone(), decision);
        self.schedule_claim_publication(ctx, name);
    }

    /// Repeats the newest decision in this node's claim, so that it outlasts the node that made it.
    pub fn repeat_scaling_decision(&mut self, ctx: &Context, catalogue: &Catalogue, name: &WorkloadName) {
        let has_slots = self.slots_of_workload(name).next().is_some();
        if has_slots && catalogue.claim_fields(name, ctx.me).scaling != self.scaling_decision(catalogue, name)
        {
            self.schedule_claim_publication(ctx, name);
        } else {
            self.own_scaling_decisions.remove(name);
        }
    }

    /// Removes and returns the claims that are due for publication.
    pub fn take_due_claims(&mut self, now: Mono) -> Vec<(WorkloadName, PendingClaim)> {
        self.pending_claims.extract_if(.., |_, pending| pending.publish_at <= now).collect()
    }

    /// Builds this node's claim on a workload from the slots assigned to it.
    pub fn build_claim(&self, name: &WorkloadName) -> Claim {
        Claim::of(self.slots_of_workload(name).map(|(number, slot)| {
            let generation = slot.current_instance.as_ref().map(|instance| instance.generation);
            let range = ClaimRange::one(number, slot.epoch, slot.phase, slot.placement_score, generation);
            ClaimRange { settled: slot.settled_revision_mark, failed: slot.failed_revision_mark, ..range }
        }))
    }
}

/// Returns the epoch with which to claim an offered slot.
pub(super) fn next_epoch(catalogue: &Catalogue, offer: &Offer, slot: u32) -> u64 {
    let seen = catalogue.highest_epoch(&offer.workload, slot);
    let epoch =
        offer.epoch_seen.min(seen.saturating_add(OFFERED_EPOCH_INCREASE_MAX)).max(seen).saturating_add(1);
    epoch.min(EPOCH_MAX)
}
