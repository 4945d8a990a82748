//! Admission control: decides whether this node accepts an offered slot, based on its actual local state.

use super::Agent;
use super::claims::next_epoch;
use super::view::AgentView;
use crate::catalogue::DesiredWorkload;
use crate::context::Context;
use crate::message::Offer;
use crate::zones::SlotZoneAssignment;
use orbweave_model::plant::{self, Plant};
use orbweave_model::{NodeId, SlotRange, limit};
use orbweave_scheduler::rivals::{Holding, Phase, keeper};
use orbweave_scheduler::verdict::Verdict;
use orbweave_scheduler::zones;

/// Limit on how outdated a placer's view of this node may be, in batches of slots. If this node holds more
/// batches of a large workload than the placer has seen, beyond this limit, it refuses the offer as stale.
const PLACER_LAG_BATCHES_MAX: u32 = 2;
/// Maximum length, in characters, of the reason sent when a release is refused.
const REFUSAL_REASON_CHARS_MAX: usize = 200;

/// This node's decision on a placer's offer of a slot.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum OfferDecision {
    /// Respond immediately with this verdict.
    Respond(Verdict),
    /// The slot is already claimed; respond once the claim is durable.
    WaitForDurableClaim,
    /// Claim these slots, and respond once the claim is durable.
    Claim(SlotRange),
}

/// A rule that decides whether this node accepts an offered slot. Returns a verdict, or `None` to defer to
/// the next rule.
type AdmissionRule = fn(&OfferContext<'_>) -> Option<Verdict>;

/// The admission rules, in evaluation order. An offer that no rule decides is accepted. To add a reason for
/// refusal, add a function here; its user-facing text belongs to its [`Verdict`].
const ADMISSION_RULES: &[AdmissionRule] = &[
    refuse_if_leaving,
    refuse_if_cut_off,
    decide_if_already_held,
    refuse_if_disk_unwritable,
    refuse_if_placer_view_stale,
    refuse_if_quota_exhausted,
    refuse_if_just_released,
    refuse_move_if_plugin_fails,
    refuse_if_claim_record_full,
    accept_if_defect_injected,
    refuse_if_release_invalid,
    refuse_if_node_unsuitable,
];

/// An offer, with the local state that the admission rules need to evaluate it.
struct OfferContext<'a> {
    agent: &'a Agent,
    ctx: &'a Context,
    view: &'a AgentView<'a>,
    /// The placer that sent the offer.
    placer: NodeId,
    offer: &'a Offer,
    desired_workload: &'a DesiredWorkload,
}

impl Agent {
    /// Decides how to respond to an offer, without changing any state.
    pub fn evaluate_offer(
        &self,
        ctx: &Context,
        view: &AgentView<'_>,
        from: NodeId,
        offer: &Offer,
    ) -> OfferDecision {
        let desired = view.catalogue.workloads().get(&offer.workload);
        let Some(desired) = desired.filter(|desired| desired.spec.generation >= offer.generation) else {
            return OfferDecision::Respond(Verdict::Unknown);
        };
        let input = OfferContext { agent: self, ctx, view, placer: from, offer, desired_workload: desired };
        let verdict = ADMISSION_RULES.iter().find_map(|rule| rule(&input)).unwrap_or(Verdict::Fits);
        match self.slots.get(&(offer.workload.clone(), offer.slot)) {
            Some(slot) if verdict == Verdict::Fits && slot.is_claim_pending => {
                OfferDecision::WaitForDurableClaim
            }
            None if verdict == Verdict::Fits => OfferDecision::Claim(input.slots_to_claim()),
            _ => OfferDecision::Respond(verdict),
        }
    }
}

fn refuse_if_leaving(input: &OfferContext<'_>) -> Option<Verdict> {
    (input.view.is_leaving || input.agent.is_stopping()).then_some(Verdict::Leaving)
}

/// Refuses offers while this node is cut off from the majority of its zone, because it would take slots from
/// other nodes without running them.
fn refuse_if_cut_off(input: &OfferContext<'_>) -> Option<Verdict> {
    input.view.members.is_cut_off_too_long_for(&input.offer.workload).then_some(Verdict::CutOff)
}

/// Accepts a slot that is already assigned to this node, unless the slot is draining.
fn decide_if_already_held(input: &OfferContext<'_>) -> Option<Verdict> {
    let slot = input.agent.slots.get(&(input.offer.workload.clone(), input.offer.slot))?;
    Some(if slot.phase == Phase::Draining { Verdict::Draining } else { Verdict::Fits })
}

/// Refuses offers while the disk is not writable, because no claim could become durable.
fn refuse_if_disk_unwritable(input: &OfferContext<'_>) -> Option<Verdict> {
    input.ctx.disk.check_writable().err().map(Verdict::Release)
}

/// Refuses an offer based on outdated information: the slot is not needed, another node or zone holds it, or
/// this node holds more slots of the workload than the placer has seen.
fn refuse_if_placer_view_stale(input: &OfferContext<'_>) -> Option<Verdict> {
    let (name, slot) = (&input.offer.workload, input.offer.slot);
    let assignment = input.view.zones.slot_zone_assignment(name, slot);
    // Many batches of a large workload are placed concurrently, so no placer sees all of them.
    let batch_size = input.desired_workload.placement_batch_size();
    let unseen = if batch_size > 1 { PLACER_LAG_BATCHES_MAX * batch_size } else { 0 };
    let is_stale = matches!(
        assignment,
        SlotZoneAssignment::PreparingInOtherZone | SlotZoneAssignment::RunningInOtherZone
    ) || input.is_held_by_another(slot)
        || input.agent.held_slot_count(name) > input.offer.held.saturating_add(unseen)
        || input.desired_workload.spec.deleted
        || slot >= input.desired_workload.replica_count();
    is_stale.then_some(Verdict::StaleView)
}

fn refuse_if_quota_exhausted(input: &OfferContext<'_>) -> Option<Verdict> {
    let is_covered =
        input.offer.slot < input.desired_workload.slot_count() || plant::on(Plant::QuotaAtPlacerOnly);
    (!is_covered).then(|| Verdict::Quota(input.desired_workload.spec.namespace().to_string()))
}

fn refuse_if_just_released(input: &OfferContext<'_>) -> Option<Verdict> {
    let until = input.agent.refused_slots.get(&(input.offer.workload.clone(), input.offer.slot))?;
    (input.ctx.now.mono < *until).then_some(Verdict::StaleView)
}

/// A vacant slot is still accepted, because the workload may serve some calls without the plugin.
fn refuse_move_if_plugin_fails(input: &OfferContext<'_>) -> Option<Verdict> {
    let Offer { workload, slot, .. } = input.offer;
    let is_running = || {
        input
            .agent
            .claims_on_slot(input.view, workload, *slot)
            .iter()
            .any(|held| held.phase == Phase::Running)
    };
    (input.agent.has_failing_plugin(workload) && is_running()).then_some(Verdict::BackingOff)
}

/// Refuses an offer if one more slot might not fit into this node's claim record.
fn refuse_if_claim_record_full(input: &OfferContext<'_>) -> Option<Verdict> {
    let (name, max_ranges) = (&input.offer.workload, limit::SLOT_RANGES_MAX);
    let is_full = input.agent.held_slot_count(name) as usize >= max_ranges
        && input.agent.build_claim(name).ranges.len() >= max_ranges;
    is_full.then_some(Verdict::Instances)
}

fn accept_if_defect_injected(_: &OfferContext<'_>) -> Option<Verdict> {
    plant::on(Plant::AdmissionSkipped).then_some(Verdict::Fits)
}

fn refuse_if_release_invalid(input: &OfferContext<'_>) -> Option<Verdict> {
    let Some(wanted) =
        input.agent.desired_revision(input.view.catalogue, &input.offer.workload, input.offer.slot)
    else {
        return Some(Verdict::Unknown);
    };
    let why = wanted.release.as_ref().err()?;
    Some(Verdict::Release(why.chars().take(REFUSAL_REASON_CHARS_MAX).collect()))
}

fn refuse_if_node_unsuitable(input: &OfferContext<'_>) -> Option<Verdict> {
    let verdict = input.view.placement.evaluate_fit(&input.offer.workload, input.offer.slot);
    (verdict != Verdict::Fits).then_some(verdict)
}

impl OfferContext<'_> {
    /// Returns whether another node holds the slot. This is the case if that node has a claim that the placer
    /// has not seen, or if it runs the slot and is healthy.
    ///
    /// An unresponsive holder may be dead, so it counts only if it would keep the slot anyway. A holder does
    /// not count if it is offering its own slot in order to shed load.
    fn is_held_by_another(&self, slot: u32) -> bool {
        let mut claims = self.view.catalogue.claims().get(&self.offer.workload).into_iter().flatten();
        let is_held_by_new_member = claims.any(|(holder, claim)| {
            self.view.members.is_awaited(*holder)
                && claim.at(slot).is_some_and(|range| {
                    range.phase != Phase::Draining && range.epoch > self.offer.epoch_seen
                })
        });
        if is_held_by_new_member {
            return true;
        }
        let holdings = self.agent.claims_on_slot(self.view, &self.offer.workload, slot);
        holdings.iter().filter(|holding| holding.phase != Phase::Draining).any(|holding| {
            let runs = holding.phase == Phase::Running && holding.holder != self.view.me && !holding.yields;
            let keeps = || match self.view.members.is_healthy(holding.holder) {
                true => {
                    !(holding.holder == self.placer && self.view.placement.may_take_load_from(self.placer))
                }
                false => self.would_cede_to(holding, slot),
            };
            holding.epoch > self.offer.epoch_seen || (runs && keeps())
        })
    }

    /// Returns whether this node would release a new claim at once, in favour of a running one. The placer
    /// would then repeat its offer as fast as the disk allows.
    fn would_cede_to(&self, running: &Holding, slot: u32) -> bool {
        let own = Holding {
            holder: self.view.me,
            epoch: next_epoch(self.view.catalogue, self.offer, slot),
            phase: Phase::Preparing,
            score: self.offer.score,
            yields: false,
        };
        self.desired_workload.spec.exclusive.is_some()
            || keeper(self.desired_workload.conflict_policy(), [&own, running]) == Some(running)
    }

    /// Returns the offered slot and as many following slots of its batch as fit on this node. The placer
    /// offers the rest to other nodes.
    fn slots_to_claim(&self) -> SlotRange {
        let (name, first) = (&self.offer.workload, self.offer.slot);
        let Some(count) = self.offer.count else { return SlotRange { start: first, end: first + 1 } };
        let batch = SlotRange { start: first, end: self.desired_workload.slot_count() }
            .lots(self.desired_workload.placement_batch_size())
            .next();
        let jobs = self.view.placement.resources_used_by_jobs();
        let free =
            self.agent.free_capacity(&self.view.local_node_info.capacity, jobs, self.ctx.disk.is_writable());
        let room = zones::room(&free, &self.desired_workload.replica_resources());
        let max_count = count.min(room).min(batch.map_or(1, |batch| batch.len()));
        let assignment = |slot| self.view.zones.slot_zone_assignment(name, slot);
        let is_free = |slot: &u32| {
            !self.agent.slots.contains_key(&(name.clone(), *slot))
                && assignment(*slot) == assignment(first)
                && !self.is_held_by_another(*slot)
        };
        let more = (first + 1..first.saturating_add(max_count)).take_while(is_free).count() as u32;
        SlotRange { start: first, end: first + 1 + more }
    }
}
