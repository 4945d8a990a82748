//! Whether this node takes a slot that it is offered, by its own true figures.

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

/// Lots of a large workload that this node may hold without a placer's knowledge.
const LOTS_UNSEEN: u32 = 2;
/// Characters of an answer that say why a release is refused.
const REFUSAL_CHARS_MAX: usize = 200;

/// What this node does about an offer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Response {
    /// It answers at once.
    Answer(Verdict),
    /// It claimed the slot already, and answers once that is durable.
    Wait,
    /// It claims these slots, and answers once that is durable.
    Claim(SlotRange),
}

/// Settles an offer with a verdict, or leaves it to the next rule.
type Rule = fn(&Case<'_>) -> Option<Verdict>;

/// The rules of admission, in their order. What none of them settles fits. A new reason to refuse is one more
/// function here; its text for people stands at its [`Verdict`].
const RULES: &[Rule] = &[
    is_leaving,
    is_cut_off,
    holds_the_slot,
    has_no_disk,
    view_is_stale,
    quota_is_used_up,
    claim_is_full,
    is_planted,
    release_is_refused,
    place_does_not_fit,
];

/// An offer, and what this node knows of its workload.
struct Case<'a> {
    agent: &'a Agent,
    ctx: &'a Context,
    view: &'a View<'a>,
    /// The placer.
    from: NodeId,
    offer: &'a Offer,
    desired: &'a Desired,
}

impl Agent {
    /// What this node does about an offer. It changes nothing yet.
    pub fn consider(&self, ctx: &Context, view: &View<'_>, from: NodeId, offer: &Offer) -> Response {
        let desired = view.catalogue.workloads().get(&offer.workload);
        let Some(desired) = desired.filter(|desired| desired.spec.generation >= offer.generation) else {
            return Response::Answer(Verdict::Unknown);
        };
        let case = Case { agent: self, ctx, view, from, offer, desired };
        let verdict = RULES.iter().find_map(|rule| rule(&case)).unwrap_or(Verdict::Fits);
        match self.slots.get(&(offer.workload.clone(), offer.slot)) {
            Some(slot) if verdict == Verdict::Fits && slot.staged => Response::Wait,
            None if verdict == Verdict::Fits => Response::Claim(case.slots_to_claim()),
            _ => Response::Answer(verdict),
        }
    }
}

fn is_leaving(case: &Case<'_>) -> Option<Verdict> {
    case.view.is_leaving.then_some(Verdict::Leaving)
}

/// A node that is cut off would take what others run, and run nothing.
fn is_cut_off(case: &Case<'_>) -> Option<Verdict> {
    case.view.members.is_cut_off_from(&case.offer.workload).then_some(Verdict::CutOff)
}

/// A slot that is assigned to this node already stays accepted, unless it ends.
fn holds_the_slot(case: &Case<'_>) -> Option<Verdict> {
    let slot = case.agent.slots.get(&(case.offer.workload.clone(), case.offer.slot))?;
    Some(if slot.phase == Phase::Draining { Verdict::Draining } else { Verdict::Fits })
}

/// No claim would become durable.
fn has_no_disk(case: &Case<'_>) -> Option<Verdict> {
    case.ctx.disk.refusal().err().map(Verdict::Release)
}

/// The placer does not know what this node knows: that the slot is not wanted, that another node or zone has
/// it, or how many of the workload are here.
fn view_is_stale(case: &Case<'_>) -> Option<Verdict> {
    let (name, slot) = (&case.offer.workload, case.offer.slot);
    let assignment = case.view.zones.assignment(name, slot);
    // Of a large workload many lots are placed at once: no placer sees all of them.
    let lot = case.desired.lot();
    let unseen = if lot > 1 { LOTS_UNSEEN * lot } else { 0 };
    let is_stale = matches!(assignment, Assignment::Elsewhere | Assignment::RunsElsewhere)
        || case.is_held_by_another(slot)
        || case.agent.held(name) > case.offer.held.saturating_add(unseen)
        || case.desired.spec.deleted
        || slot >= case.desired.spec.replicas;
    is_stale.then_some(Verdict::StaleView)
}

fn quota_is_used_up(case: &Case<'_>) -> Option<Verdict> {
    let is_covered = case.offer.slot < case.desired.slots() || plant::on(Plant::QuotaAtPlacerOnly);
    (!is_covered).then(|| Verdict::Quota(case.desired.spec.namespace().to_string()))
}

/// One more slot might not fit into the claim of this node.
fn claim_is_full(case: &Case<'_>) -> Option<Verdict> {
    let (name, most) = (&case.offer.workload, limit::SLOT_RANGES_MAX);
    let is_full = case.agent.held(name) as usize >= most && case.agent.claim_of(name).ranges.len() >= most;
    is_full.then_some(Verdict::Instances)
}

fn is_planted(_: &Case<'_>) -> Option<Verdict> {
    plant::on(Plant::AdmissionSkipped).then_some(Verdict::Fits)
}

fn release_is_refused(case: &Case<'_>) -> Option<Verdict> {
    let Some(wanted) = case.agent.wanted(case.view.catalogue, &case.offer.workload, case.offer.slot) else {
        return Some(Verdict::Unknown);
    };
    let why = wanted.release.as_ref().err()?;
    Some(Verdict::Release(why.chars().take(REFUSAL_CHARS_MAX).collect()))
}

fn place_does_not_fit(case: &Case<'_>) -> Option<Verdict> {
    let verdict = case.view.place.judge(&case.offer.workload, case.offer.slot);
    (verdict != Verdict::Fits).then_some(verdict)
}

impl Case<'_> {
    /// Whether another node has a slot, as this one sees it: by a claim that the placer has not seen, or since
    /// it runs the slot and is healthy. A holder that does not answer may be dead, as the placer says; and a
    /// holder may itself hand a slot over to a node that holds less.
    fn is_held_by_another(&self, slot: u32) -> bool {
        let rivals = self.agent.holdings(self.view, &self.offer.workload, slot);
        rivals.iter().filter(|rival| rival.phase != Phase::Draining).any(|rival| {
            let runs = rival.phase == Phase::Running && rival.holder != self.view.me && !rival.yields;
            rival.epoch > self.offer.epoch_seen
                || (runs
                    && self.view.members.is_healthy(rival.holder)
                    && !(rival.holder == self.from && self.view.place.relieves(self.from)))
        })
    }

    /// The first slot of the offer, and as many of its lot after it as there is room for. The placer offers the
    /// others elsewhere.
    fn slots_to_claim(&self) -> SlotRange {
        let (name, first) = (&self.offer.workload, self.offer.slot);
        let Some(count) = self.offer.count else { return SlotRange { start: first, end: first + 1 } };
        let lot = SlotRange { start: first, end: self.desired.slots() }.lots(self.desired.lot()).next();
        let jobs = self.view.place.taken_by_jobs();
        let free = self.agent.free(&self.view.info.capacity, jobs, self.ctx.disk.writes());
        let room = zones::room(&free, &per_replica(&self.desired.spec.need));
        let most = count.min(room).min(lot.map_or(1, |lot| lot.len()));
        let assignment = |slot| self.view.zones.assignment(name, slot);
        let is_free = |slot: &u32| {
            !self.agent.slots.contains_key(&(name.clone(), *slot))
                && assignment(*slot) == assignment(first)
                && !self.is_held_by_another(*slot)
        };
        let more = (first + 1..first.saturating_add(most)).take_while(is_free).count() as u32;
        SlotRange { start: first, end: first + 1 + more }
    }
}
