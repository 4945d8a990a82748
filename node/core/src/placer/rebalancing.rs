//! Rebalancing: a node that holds more than its share of slots hands them over to new members, one at a time.
//!
//! A hand-over is an offer made by the slot's holder. The newcomer claims the slot at a higher epoch. The old
//! replica keeps serving until the new one is running, and then drains because its claim has lost the
//! conflict. No replica is missing at any time, and only the regular placement messages are needed.
//!
//! Slots move one by one, and only during the first two minutes, so in a large zone a newcomer may end up
//! with less than its share.

use super::Placer;
use super::view::{LocalSlot, View};
use crate::catalogue::{Catalogue, Desired};
use crate::claim::{Claim, EPOCH_MAX};
use crate::context::Context;
use crate::cordon::Service;
use crate::event::{Event, EventKind};
use crate::io::Output;
use crate::message::{Answer, Message, Offer};
use crate::zones::Assignment;
use orbweave_model::{Backoff, Mono, NodeId, WorkloadName};
use orbweave_scheduler::candidate::Choice;
use orbweave_scheduler::newcomers::{self, DIFFERENCE, Load, Turn};
use orbweave_scheduler::rivals::{Phase, Reconcile};
use orbweave_scheduler::verdict::Verdict;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Delay before a newcomer is offered slots. By then, its claims from before a restart are known again and
/// vacant slots have been placed.
const NEWCOMER_DELAY: Duration = Duration::from_secs(15);
/// Maximum interval between two arrivals of a member for them to count as flapping. From the third arrival
/// on, the delay before it is offered slots quadruples each time, up to this value, so that a node with
/// unstable links does not attract slots repeatedly.
pub(crate) const FLAP_WINDOW: Duration = Duration::from_secs(3_600);
/// Length of the period in which a newcomer is offered slots.
const NEWCOMER_WINDOW: Duration = Duration::from_secs(105);
/// Interval between two hand-overs by this node.
const REVIEW_INTERVAL: Duration = Duration::from_secs(3);
/// Delay for each node that ranks before this one, which leaves time for the claim on that node's slot to
/// arrive.
const DELAY_PER_RANK: Duration = Duration::from_millis(250);
/// Minimum time for which a slot must have been running before it may move.
const MIN_RUN_TIME: Duration = Duration::from_secs(60);
/// Timeout for the response to a hand-over offer, and again for the claim that follows.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a newcomer is skipped after it failed to take a slot.
const REFUSAL_COOLDOWN: Duration = Duration::from_secs(10);
/// Maximum number of slots that are compared when choosing one to hand over.
const COMPARED_SLOTS_MAX: usize = 64;

/// Rebalancing state: the members that came up recently, and the hand-over in progress.
#[derive(Debug, Default)]
pub(super) struct Rebalancing {
    newcomers: BTreeMap<NodeId, Newcomer>,
    /// Newcomers that are temporarily offered no slots, with the time at which that ends.
    skipped_until: BTreeMap<NodeId, Mono>,
    /// Slots that a newcomer refused. They are not offered to it again.
    refused: BTreeSet<(NodeId, (WorkloadName, u32))>,
    /// Time of the next rebalancing review, or `None` if there are no newcomers.
    next_review: Option<Mono>,
    /// Whether this node has already waited for the nodes that rank before it.
    has_waited: bool,
    hand_over: Option<HandOver>,
}

impl Rebalancing {
    pub fn next_due(&self) -> Option<Mono> {
        self.next_review
    }
}

/// A member that came up recently.
#[derive(Debug, Clone, Copy)]
struct Newcomer {
    up_at: Mono,
    /// Number of times that the member came up in quick succession.
    arrivals: u32,
}

impl Newcomer {
    fn eligible_from(&self) -> Mono {
        // From the third time on, each return quadruples the delay.
        let doublings = self.arrivals.saturating_sub(2).saturating_mul(2);
        self.up_at + Backoff { initial: NEWCOMER_DELAY, max: FLAP_WINDOW }.delay(doublings)
    }

    fn eligible_until(&self) -> Mono {
        self.eligible_from() + NEWCOMER_WINDOW
    }
}

/// A pending offer of a slot to a newcomer.
#[derive(Debug)]
struct HandOver {
    id: u64,
    to: NodeId,
    key: (WorkloadName, u32),
    deadline: Mono,
    /// Whether the offer was accepted, so that a claim is expected.
    is_accepted: bool,
}

/// The result of a rebalancing review.
#[derive(Debug, Default)]
pub(crate) struct RebalanceDecision {
    /// Whether the pending hand-over has completed or timed out.
    is_hand_over_finished: bool,
    /// Newcomers to skip: they accepted a slot but did not claim it, or no local slot suits them.
    skipped: Vec<NodeId>,
    action: RebalanceAction,
}

#[derive(Debug, Default)]
enum RebalanceAction {
    #[default]
    Nothing,
    /// Wait for this many other nodes to hand over a slot first.
    Wait(u32),
    Offer(SlotTransfer),
}

/// A slot that this node could hand over to a newcomer.
#[derive(Debug)]
struct SlotTransfer {
    to: NodeId,
    node_name: String,
    /// Amount by which the newcomer's placement score exceeds this node's.
    score_gain: i64,
    /// The offer, without an ID yet.
    offer: Offer,
}

impl Placer {
    /// Records that a member came up. `arrivals` is the number of times that it did so recently.
    pub fn on_newcomer(&mut self, now: Mono, node: NodeId, arrivals: u32, holds_any: bool) {
        // A node that has not settled cannot determine which members are new. If it also holds no slots, it
        // has none to hand over.
        if !self.is_settled && !holds_any {
            return;
        }
        let newcomer = Newcomer { up_at: now, arrivals };
        self.rebalancing.newcomers.insert(node, newcomer);
        let next = self.rebalancing.next_review.get_or_insert(newcomer.eligible_from());
        *next = newcomer.eligible_from().min(*next);
    }

    /// Starts a rebalancing review if one is due, and returns whether it did.
    pub fn start_rebalance(&mut self, now: Mono) -> bool {
        let Rebalancing { newcomers, skipped_until: passed_over, refused, next_review, .. } =
            &mut self.rebalancing;
        if next_review.is_none_or(|at| at > now) {
            return false;
        }
        newcomers.retain(|_, newcomer| newcomer.eligible_until() > now);
        refused.retain(|(to, _)| newcomers.contains_key(to));
        passed_over.retain(|_, until| *until > now);
        *next_review = newcomers.values().map(|n| n.eligible_from().max(now + REVIEW_INTERVAL)).min();
        true
    }

    /// Decides which slot, if any, this node should offer to which newcomer.
    pub fn decide_rebalance(&self, view: &View<'_>) -> RebalanceDecision {
        let mut decision = RebalanceDecision::default();
        if self.rebalancing.hand_over.is_none() && !self.holds_more_than_a_newcomer(view) {
            return decision;
        }
        // A hand-over completes when the newcomer's claim arrives. A newcomer that does not respond, or
        // accepts but does not claim, is skipped so that it does not block the others.
        if let Some(HandOver { to, key, deadline: until, .. }) = &self.rebalancing.hand_over {
            let is_claimed = view.holders.holdings(&key.0, key.1).iter().any(|h| h.holder == *to);
            let is_late = *until <= view.now;
            decision.is_hand_over_finished = is_claimed || is_late;
            decision.skipped.extend((is_late && !is_claimed).then_some(*to));
            if !decision.is_hand_over_finished {
                return decision;
            }
        }
        let is_inactive =
            !self.is_settled || view.is_leaving || view.info.is_scheduled() || view.members.in_self_doubt();
        if is_inactive {
            return decision;
        }
        let loads = self.member_loads(view, &decision.skipped);
        let Some(Turn { to, rank }) = newcomers::turn(view.me, &loads) else { return decision };
        if rank > 0 && !self.rebalancing.has_waited {
            decision.action = RebalanceAction::Wait(rank);
        } else if let Some(transfer) = self.best_transfer(view, to) {
            decision.action = RebalanceAction::Offer(transfer);
        } else {
            decision.skipped.push(to);
        }
        decision
    }

    /// Applies a rebalancing decision.
    pub fn apply_rebalance(&mut self, ctx: &mut Context, decision: RebalanceDecision) {
        let (now, rebalancing) = (ctx.now.mono, &mut self.rebalancing);
        if decision.is_hand_over_finished {
            rebalancing.hand_over = None;
        }
        rebalancing
            .skipped_until
            .extend(decision.skipped.into_iter().map(|node| (node, now + REFUSAL_COOLDOWN)));
        rebalancing.has_waited = matches!(decision.action, RebalanceAction::Wait(_));
        match decision.action {
            RebalanceAction::Nothing => {}
            RebalanceAction::Wait(rank) => {
                rebalancing.next_review = Some(now + DELAY_PER_RANK.saturating_mul(rank))
            }
            RebalanceAction::Offer(SlotTransfer { to, node_name: name, offer, .. }) => {
                self.offer_count += 1;
                let offer = Offer { id: self.offer_count, ..offer };
                let key = (offer.workload.clone(), offer.slot);
                let text = format!("offered {}/{} to new member {name}", key.0, key.1);
                ctx.notify(Event::new(EventKind::OfferSent, text).of(&key.0).slot(key.1).about(to));
                let until = now + HAND_OVER_TIMEOUT;
                rebalancing.hand_over =
                    Some(HandOver { id: offer.id, to, key, deadline: until, is_accepted: false });
                ctx.emit(Output::Datagram { to, bytes: Message::Offer(offer).encode() });
            }
        }
    }

    /// Returns whether `response` belongs to the pending hand-over offer.
    pub fn is_hand_over_response(&self, from: NodeId, response: &Answer) -> bool {
        let offer = self.rebalancing.hand_over.as_ref();
        offer.is_some_and(|offer| (offer.id, offer.to) == (response.id, from) && !offer.is_accepted)
    }

    /// Handles the response to a hand-over offer from the newcomer named `name`. `kept` is the number of
    /// slots that this node holds and is not draining.
    pub fn on_hand_over_response(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        name: &str,
        response: &Answer,
        kept: u32,
    ) {
        let now = ctx.now.mono;
        let Some(offer) = self.rebalancing.hand_over.take() else { return };
        let (workload, slot) = (&offer.key.0, offer.key.1);
        let event = |kind, text| Event::new(kind, text).of(workload).slot(slot).about(from);
        if response.verdict == Verdict::Fits {
            let text = format!("handing over {workload}/{slot} to {name}");
            let why = format!("the new member holds {} slots and this node holds {kept}", response.load);
            ctx.notify(event(EventKind::HandedOver, text).because(why));
            let until = now + HAND_OVER_TIMEOUT;
            self.rebalancing.hand_over = Some(HandOver { deadline: until, is_accepted: true, ..offer });
            return;
        }
        let text = format!("{name} refused {workload}/{slot}");
        ctx.notify(event(EventKind::OfferRefused, text).because(response.verdict.to_string()));
        self.rebalancing.skipped_until.insert(from, now + REFUSAL_COOLDOWN);
        self.rebalancing.refused.insert((from, offer.key));
    }

    /// Returns the number of slots on each live member: from its claims for a peer, and from local state for
    /// this node.
    fn member_loads(&self, view: &View<'_>, passed_over: &[NodeId]) -> Vec<Load> {
        let mut slots: BTreeMap<NodeId, u32> = view.members.alive().map(|node| (node, 0)).collect();
        for (name, claims) in view.catalogue.claims() {
            let wanted = slots_wanted(view.catalogue, name);
            for (holder, claim) in claims {
                if let Some(slots) = slots.get_mut(holder) {
                    *slots = slots.saturating_add(count_active_slots(claim, wanted));
                }
            }
        }
        slots.insert(view.me, view.active_slot_count());
        let is_newcomer = |node: NodeId| {
            let newcomer = self.rebalancing.newcomers.get(&node);
            newcomer.is_some_and(|newcomer| newcomer.eligible_from() <= view.now)
                && !self.rebalancing.skipped_until.contains_key(&node)
                && !passed_over.contains(&node)
                && view.catalogue.service(node) == Service::Open
        };
        let load = |(node, slots)| Load { node, slots, is_newcomer: is_newcomer(node) };
        slots.into_iter().map(load).collect()
    }

    /// Returns whether this node may have a slot to hand over. This quick check saves most nodes from
    /// comparing all members.
    fn holds_more_than_a_newcomer(&self, view: &View<'_>) -> bool {
        let Some(load_threshold) = view.active_slot_count().checked_sub(DIFFERENCE) else { return false };
        let newcomers = self.rebalancing.newcomers.iter();
        let mut open = newcomers.filter(|(_, newcomer)| newcomer.eligible_from() <= view.now);
        open.any(|(node, _)| view.load_by_claims(*node) <= load_threshold)
    }

    /// Returns the transfer to newcomer `to` that improves the placement score the most.
    fn best_transfer(&self, view: &View<'_>, to: NodeId) -> Option<SlotTransfer> {
        let labels = &view.nodes.get(&to)?.labels;
        let is_open = |key: &(WorkloadName, u32)| {
            let desired = view.catalogue.workloads().get(&key.0);
            desired.is_some_and(|desired| desired.spec.requires.matches(labels))
                && !self.rebalancing.refused.contains(&(to, key.clone()))
        };
        let slots = view.local.slots().filter(|slot| view.may_move(slot) && is_open(slot.key));
        let transfers =
            slots.take(COMPARED_SLOTS_MAX).filter_map(|slot| self.evaluate_transfer(view, &slot, to));
        transfers.max_by_key(|transfer| transfer.score_gain)
    }

    /// Returns the transfer of a slot that only this node runs, if the newcomer can take the slot and scores
    /// higher.
    fn evaluate_transfer(&self, view: &View<'_>, held: &LocalSlot<'_>, to: NodeId) -> Option<SlotTransfer> {
        let (name, slot) = (&held.key.0, held.key.1);
        let desired = view.catalogue.workloads().get(name)?;
        let spec = &desired.spec;
        let mut nodes = if spec.policy().looks_around() { view.eligible_nodes(spec) } else { vec![to] };
        nodes.retain(|node| *node != view.me);
        nodes.push(view.me);
        let mut candidates = self.candidates(view, &nodes, name, spec);
        view.remove_slot(&mut candidates, name, slot, spec);
        for candidate in &mut candidates {
            // Ignore latency, so that the holder gains no advantage from its zero distance to itself.
            candidate.rtt_us = Some(0);
        }
        let choice = Choice::new(desired.need(name, slot), &candidates);
        let find_candidate = |node: NodeId| candidates.iter().find(|candidate| candidate.node == node);
        let (there, here) = (find_candidate(to)?, find_candidate(view.me)?);
        let score = choice.score(there);
        let gain = score.saturating_sub(choice.score(here));
        let loses = spec.reconcile == Some(Reconcile::BestScore) && score <= held.score;
        if gain <= 0 || loses || choice.judge(there) != Verdict::Fits {
            return None;
        }
        let offer = Offer {
            id: 0,
            workload: name.clone(),
            generation: spec.generation,
            slot,
            epoch_seen: held.epoch,
            held: there.held,
            score,
            count: None,
        };
        Some(SlotTransfer { to, node_name: view.members.name(to), score_gain: gain, offer })
    }
}

impl View<'_> {
    /// Returns the number of slots that this node holds and is not draining.
    pub fn active_slot_count(&self) -> u32 {
        self.local.slots().filter(|slot| slot.phase != Phase::Draining).count() as u32
    }

    /// Returns the number of slots that `holder` claims and is not draining.
    fn load_by_claims(&self, holder: NodeId) -> u32 {
        let claims = self.catalogue.claimed_by(holder).iter().filter_map(|name| {
            let claim = self.catalogue.claims().get(name)?.get(&holder)?;
            Some(count_active_slots(claim, slots_wanted(self.catalogue, name)))
        });
        claims.fold(0, u32::saturating_add)
    }

    /// Returns whether `holder` has enough more slots than this node that this node may take over one of
    /// them.
    pub fn may_take_over_from(&self, holder: NodeId) -> bool {
        self.load_by_claims(holder) >= self.active_slot_count().saturating_add(DIFFERENCE)
    }

    /// Returns whether a local slot may be moved by rebalancing.
    fn may_move(&self, held: &LocalSlot<'_>) -> bool {
        let (name, slot) = (&held.key.0, held.key.1);
        let Some(desired) = self.catalogue.workloads().get(name) else { return false };
        let is_settled =
            held.phase == Phase::Running && !held.is_staged && held.since + MIN_RUN_TIME <= self.now;
        let wins = match desired.conflict_policy() {
            Reconcile::KeepNewest => held.epoch < EPOCH_MAX,
            Reconcile::KeepOriginal => false,
            Reconcile::BestScore => true,
        };
        is_settled
            && wins
            && !self.local.is_rolling_out(name)
            && self.holders.holdings(name, slot).iter().all(|h| h.holder == self.me && !h.yields)
            && slot < desired.slots()
            && !desired.is_on_each_node()
            // A replica of exclusive work would be missing until its lease expires.
            && desired.spec.exclusive.is_none()
            && self.zones.assignment(self.catalogue, name, slot) == Assignment::Here
    }
}

fn slots_wanted(catalogue: &Catalogue, name: &WorkloadName) -> u32 {
    catalogue.workloads().get(name).map_or(0, Desired::slots)
}

/// Counts the slots of a claim that are not draining. Slots numbered `wanted` or higher do not count as load.
fn count_active_slots(claim: &Claim, wanted: u32) -> u32 {
    let kept = claim.ranges.iter().filter(|range| range.phase != Phase::Draining);
    kept.map(|range| range.slots.end.min(wanted).saturating_sub(range.slots.start))
        .fold(0, u32::saturating_add)
}
