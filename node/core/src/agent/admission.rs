//! Admission control: decides whether this node accepts an offered slot, based on its actual local state.

use super::Agent;
use super::view::View;
use crate::catalogue::Desired;
use crate::context::Context;
use crate::message::Offer;
use crate::workload::per_replica;
use crate::zones::Assignment;
use orbweave_model::plant::{self, Plant};
use orbweave_model::{NodeId, SlotRange, limit};
use orbweave_scheduler::rivals::Phase;
use orbweave_scheduler::verdict::Verdict;
use orbweave_scheduler::zones;

/// Number of batches of a large workload that this node may hold beyond the count that the placer has seen.
const UNSEEN_BATCHES_MAX: u32 = 2;
/// Maximum length, in characters, of the reason sent when a release is refused.
const REFUSAL_CHARS_MAX: usize = 200;

/// This node's decision on an offer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum OfferDecision {
    /// Respond immediately with this verdict.
    Respond(Verdict),
    /// The slot is already claimed; respond once the claim is durable.
    Wait,
    /// Claim these slots, and respond once the claim is durable.
    Claim(SlotRange),
}

/// An admission rule. Returns a verdict on the offer, or `None` to defer to the next rule.
type Rule = fn(&OfferContext<'_>) -> Option<Verdict>;

/// The admission rules, in evaluation order. An offer that no rule decides is accepted. To add a reason for
/// refusal, add a function here; its user-facing text belongs to its [`Verdict`].
const RULES: &[Rule] = &[
    is_leaving,
    is_cut_off,
    holds_the_slot,
    disk_is_unwritable,
    view_is_stale,
    quota_is_exhausted,
    claim_is_full,
    skipped_by_injected_defect,
    release_is_refused,
    node_does_not_fit,
];

/// An offer, with the local state that the admission rules need to evaluate it.
struct OfferContext<'a> {
    agent: &'a Agent,
    ctx: &'a Context,
    view: &'a View<'a>,
    /// The placer that sent the offer.
    from: NodeId,
    offer: &'a Offer,
    desired: &'a Desired,
}

impl Agent {
    /// Decides how to respond to an offer, without changing any state.
    pub fn evaluate_offer(
        &self,
        ctx: &Context,
        view: &View<'_>,
        from: NodeId,
        offer: &Offer,
    ) -> OfferDecision {
        let desired = view.catalogue.workloads().get(&offer.workload);
        let Some(desired) = desired.filter(|desired| desired.spec.generation >= offer.generation) else {
            return OfferDecision::Respond(Verdict::Unknown);
        };
        let input = OfferContext { agent: self, ctx, view, from, offer, desired };
        let verdict = RULES.iter().find_map(|rule| rule(&input)).unwrap_or(Verdict::Fits);
        match self.slots.get(&(offer.workload.clone(), offer.slot)) {
            Some(slot) if verdict == Verdict::Fits && slot.staged => OfferDecision::Wait,
            None if verdict == Verdict::Fits => OfferDecision::Claim(input.slots_to_claim()),
            _ => OfferDecision::Respond(verdict),
        }
    }
}

fn is_leaving(input: &OfferContext<'_>) -> Option<Verdict> {
    input.view.is_leaving.then_some(Verdict::Leaving)
}

/// Refuses offers while this node is cut off: it would take slots from other nodes without running them.
fn is_cut_off(input: &OfferContext<'_>) -> Option<Verdict> {
    input.view.members.is_cut_off_from(&input.offer.workload).then_some(Verdict::CutOff)
}

/// Accepts a slot that is already assigned to this node, unless the slot is draining.
fn holds_the_slot(input: &OfferContext<'_>) -> Option<Verdict> {
    let slot = input.agent.slots.get(&(input.offer.workload.clone(), input.offer.slot))?;
    Some(if slot.phase == Phase::Draining { Verdict::Draining } else { Verdict::Fits })
}

/// Refuses offers while the disk is not writable, because no claim could become durable.
fn disk_is_unwritable(input: &OfferContext<'_>) -> Option<Verdict> {
    input.ctx.disk.check_writable().err().map(Verdict::Release)
}

/// Refuses an offer based on outdated information: the slot is not needed, another node or zone holds it, or
/// this node holds more slots of the workload than the placer has seen.
fn view_is_stale(input: &OfferContext<'_>) -> Option<Verdict> {
    let (name, slot) = (&input.offer.workload, input.offer.slot);
    let assignment = input.view.zones.assignment(name, slot);
    // Many batches of a large workload are placed concurrently, so no placer sees all of them.
    let batch_size = input.desired.batch_size();
    let unseen = if batch_size > 1 { UNSEEN_BATCHES_MAX * batch_size } else { 0 };
    let is_stale = matches!(assignment, Assignment::Elsewhere | Assignment::RunsElsewhere)
        || input.is_held_by_another(slot)
        || input.agent.held_count(name) > input.offer.held.saturating_add(unseen)
        || input.desired.spec.deleted
        || slot >= input.desired.spec.replicas;
    is_stale.then_some(Verdict::StaleView)
}

fn quota_is_exhausted(input: &OfferContext<'_>) -> Option<Verdict> {
    let is_covered = input.offer.slot < input.desired.slots() || plant::on(Plant::QuotaAtPlacerOnly);
    (!is_covered).then(|| Verdict::Quota(input.desired.spec.namespace().to_string()))
}

/// Refuses an offer if one more slot might not fit into this node's claim record.
fn claim_is_full(input: &OfferContext<'_>) -> Option<Verdict> {
    let (name, max_ranges) = (&input.offer.workload, limit::SLOT_RANGES_MAX);
    let is_full = input.agent.held_count(name) as usize >= max_ranges
        && input.agent.claim_of(name).ranges.len() >= max_ranges;
    is_full.then_some(Verdict::Instances)
}

fn skipped_by_injected_defect(_: &OfferContext<'_>) -> Option<Verdict> {
    plant::on(Plant::AdmissionSkipped).then_some(Verdict::Fits)
}

fn release_is_refused(input: &OfferContext<'_>) -> Option<Verdict> {
    let Some(wanted) =
        input.agent.desired_revision(input.view.catalogue, &input.offer.workload, input.offer.slot)
    else {
        return Some(Verdict::Unknown);
    };
    let why = wanted.release.as_ref().err()?;
    Some(Verdict::Release(why.chars().take(REFUSAL_CHARS_MAX).collect()))
}

fn node_does_not_fit(input: &OfferContext<'_>) -> Option<Verdict> {
    let verdict = input.view.placement.evaluate(&input.offer.workload, input.offer.slot);
    (verdict != Verdict::Fits).then_some(verdict)
}

impl OfferContext<'_> {
    /// Returns whether another node holds the slot, either by a claim that the placer has not seen or because
    /// it runs the slot and is healthy. An unresponsive holder does not count, as the placer may be right
    /// that it is dead. Neither does a holder that is itself handing the slot to this less loaded node.
    fn is_held_by_another(&self, slot: u32) -> bool {
        let holdings = self.agent.holdings(self.view, &self.offer.workload, slot);
        holdings.iter().filter(|holding| holding.phase != Phase::Draining).any(|holding| {
            let runs = holding.phase == Phase::Running && holding.holder != self.view.me && !holding.yields;
            holding.epoch > self.offer.epoch_seen
                || (runs
                    && self.view.members.is_healthy(holding.holder)
                    && !(holding.holder == self.from && self.view.placement.may_relieve(self.from)))
        })
    }

    /// Returns the offered slot and as many following slots of its batch as fit on this node. The placer
    /// offers the rest to other nodes.
    fn slots_to_claim(&self) -> SlotRange {
        let (name, first) = (&self.offer.workload, self.offer.slot);
        let Some(count) = self.offer.count else { return SlotRange { start: first, end: first + 1 } };
        let batch =
            SlotRange { start: first, end: self.desired.slots() }.lots(self.desired.batch_size()).next();
        let jobs = self.view.placement.used_by_jobs();
        let free = self.agent.free_capacity(&self.view.info.capacity, jobs, self.ctx.disk.is_writable());
        let room = zones::room(&free, &per_replica(&self.desired.spec.need));
        let max_count = count.min(room).min(batch.map_or(1, |batch| batch.len()));
        let assignment = |slot| self.view.zones.assignment(name, slot);
        let is_free = |slot: &u32| {
            !self.agent.slots.contains_key(&(name.clone(), *slot))
                && assignment(*slot) == assignment(first)
                && !self.is_held_by_another(*slot)
        };
        let more = (first + 1..first.saturating_add(max_count)).take_while(is_free).count() as u32;
        SlotRange { start: first, end: first + 1 + more }
    }
}
