//! Rebalancing: a node that holds more than its share hands slots, one at a time, to members that came up.
//!
//! A hand-over is an offer by the holder of the slot. The newcomer claims the slot at a higher epoch; the holder
//! goes on until it runs there, and then drains as a rival that lost. So no replica is missing meanwhile, and no
//! message is needed but those of placing.
//!
//! Slots move one by one, and only for the first two minutes: in a large zone a newcomer then still holds less
//! than its share.

use super::Placer;
use super::view::{OwnSlot, View};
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

/// A newcomer is given slots from then on: what it held before a restart is known again, and what was vacant is
/// placed.
const GIVEN_AFTER: Duration = Duration::from_secs(15);
/// Arrivals of a member, each within this time of the last, are counted. From the third on it waits four times as
/// long each time, up to this time: a node whose links come and go must not take slots along each time.
pub(crate) const FLAP_WINDOW: Duration = Duration::from_secs(3_600);
/// It is given slots for so long.
const GIVEN_FOR: Duration = Duration::from_secs(105);
/// Between two slots that this node hands over.
const REVIEW_EVERY: Duration = Duration::from_secs(3);
/// Each node that gives before this one has so much time, in which the claim on its slot is seen.
const TURN: Duration = Duration::from_millis(250);
/// A slot stays so long where it is, at least.
const STAYS_FOR: Duration = Duration::from_secs(60);
/// An answer comes within this time, and then a claim.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);
/// A newcomer that did not take a slot is given none for so long.
const REFUSAL_HOLDS: Duration = Duration::from_secs(10);
/// Slots of which the best to give is chosen.
const WEIGHED_MAX: usize = 64;

/// Members that came up of late, and what this node gives them.
#[derive(Debug, Default)]
pub(super) struct Rebalancing {
    newcomers: BTreeMap<NodeId, Newcomer>,
    /// Newcomers that are given nothing, and until when.
    passed_over: BTreeMap<NodeId, Mono>,
    /// What a newcomer refused is not offered to it again.
    refused: BTreeSet<(NodeId, (WorkloadName, u32))>,
    /// None while there is no newcomer.
    next_review: Option<Mono>,
    /// Whether the nodes that give before this one have had their time.
    has_waited: bool,
    offer: Option<HandOver>,
}

impl Rebalancing {
    pub fn next_due(&self) -> Option<Mono> {
        self.next_review
    }
}

/// A member that came up.
#[derive(Debug, Clone, Copy)]
struct Newcomer {
    up_at: Mono,
    /// How often it came up, each time soon after the last.
    times: u32,
}

impl Newcomer {
    fn given_from(&self) -> Mono {
        // From the third time on, each return quadruples the delay.
        let doublings = self.times.saturating_sub(2).saturating_mul(2);
        self.up_at + Backoff { first: GIVEN_AFTER, longest: FLAP_WINDOW }.after(doublings)
    }

    fn given_until(&self) -> Mono {
        self.given_from() + GIVEN_FOR
    }
}

/// A slot that a newcomer is offered.
#[derive(Debug)]
struct HandOver {
    id: u64,
    to: NodeId,
    key: (WorkloadName, u32),
    until: Mono,
    /// Whether the offer was accepted: a claim is to follow.
    is_accepted: bool,
}

/// What this node does for newcomers.
#[derive(Debug, Default)]
pub(crate) struct Balance {
    /// Whether the hand-over under way is over.
    is_over: bool,
    /// Newcomers that did not claim what they accepted, or for which no slot here is suitable.
    passed_over: Vec<NodeId>,
    next: Next,
}

#[derive(Debug, Default)]
enum Next {
    #[default]
    Nothing,
    /// So many others give before this node.
    Wait(u32),
    Offer(Gift),
}

/// A slot for a newcomer.
#[derive(Debug)]
struct Gift {
    to: NodeId,
    name: String,
    /// How much better a place the newcomer is.
    gain: i64,
    /// Without its number.
    offer: Offer,
}

impl Placer {
    /// A member came up, so many times of late.
    pub fn on_newcomer(&mut self, now: Mono, node: NodeId, times: u32, holds_any: bool) {
        // A node that has not settled cannot tell who is new. If it holds nothing, it has nothing to give.
        if !self.is_settled && !holds_any {
            return;
        }
        let newcomer = Newcomer { up_at: now, times };
        self.rebalancing.newcomers.insert(node, newcomer);
        let next = self.rebalancing.next_review.get_or_insert(newcomer.given_from());
        *next = newcomer.given_from().min(*next);
    }

    /// Begins a review of newcomers, if that is due.
    pub fn begin_balance(&mut self, now: Mono) -> bool {
        let Rebalancing { newcomers, passed_over, refused, next_review, .. } = &mut self.rebalancing;
        if next_review.is_none_or(|at| at > now) {
            return false;
        }
        newcomers.retain(|_, newcomer| newcomer.given_until() > now);
        refused.retain(|(to, _)| newcomers.contains_key(to));
        passed_over.retain(|_, until| *until > now);
        *next_review = newcomers.values().map(|n| n.given_from().max(now + REVIEW_EVERY)).min();
        true
    }

    /// Which newcomer is given which slot, if it is this node's turn.
    pub fn balance(&self, view: &View<'_>) -> Balance {
        let mut balance = Balance::default();
        if self.rebalancing.offer.is_none() && !self.holds_more_than_a_newcomer(view) {
            return balance;
        }
        // A hand-over ends where the newcomer's claim is seen. One that does not answer, or accepts and does not
        // claim, is passed over, so that others have their turn.
        if let Some(HandOver { to, key, until, .. }) = &self.rebalancing.offer {
            let is_claimed = view.holders.holdings(&key.0, key.1).iter().any(|h| h.holder == *to);
            let is_late = *until <= view.now;
            balance.is_over = is_claimed || is_late;
            balance.passed_over.extend((is_late && !is_claimed).then_some(*to));
            if !balance.is_over {
                return balance;
            }
        }
        let is_bystander =
            !self.is_settled || view.is_leaving || view.info.is_scheduled() || view.members.in_self_doubt();
        if is_bystander {
            return balance;
        }
        let loads = self.loads(view, &balance.passed_over);
        let Some(Turn { to, rank }) = newcomers::turn(view.me, &loads) else { return balance };
        if rank > 0 && !self.rebalancing.has_waited {
            balance.next = Next::Wait(rank);
        } else if let Some(gift) = self.best_gift(view, to) {
            balance.next = Next::Offer(gift);
        } else {
            balance.passed_over.push(to);
        }
        balance
    }

    /// Carries it out.
    pub fn apply_balance(&mut self, ctx: &mut Context, balance: Balance) {
        let (now, rebalancing) = (ctx.now.mono, &mut self.rebalancing);
        if balance.is_over {
            rebalancing.offer = None;
        }
        rebalancing
            .passed_over
            .extend(balance.passed_over.into_iter().map(|node| (node, now + REFUSAL_HOLDS)));
        rebalancing.has_waited = matches!(balance.next, Next::Wait(_));
        match balance.next {
            Next::Nothing => {}
            Next::Wait(rank) => rebalancing.next_review = Some(now + TURN.saturating_mul(rank)),
            Next::Offer(Gift { to, name, offer, .. }) => {
                self.offer_count += 1;
                let offer = Offer { id: self.offer_count, ..offer };
                let key = (offer.workload.clone(), offer.slot);
                let text = format!("{}/{} is offered to {name}, which came up", key.0, key.1);
                ctx.notify(Event::new(EventKind::OfferSent, text).of(&key.0).slot(key.1).about(to));
                let until = now + HAND_OVER_TIMEOUT;
                rebalancing.offer = Some(HandOver { id: offer.id, to, key, until, is_accepted: false });
                ctx.emit(Output::Datagram { to, bytes: Message::Offer(offer).encode() });
            }
        }
    }

    /// Whether this answer is that of a newcomer to the hand-over under way.
    pub fn is_of_newcomer(&self, from: NodeId, answer: &Answer) -> bool {
        let offer = self.rebalancing.offer.as_ref();
        offer.is_some_and(|offer| (offer.id, offer.to) == (answer.id, from) && !offer.is_accepted)
    }

    /// A newcomer, which has this name, answered the offer of a slot, while this node keeps so many.
    pub fn on_newcomer_answer(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        name: &str,
        answer: &Answer,
        kept: u32,
    ) {
        let now = ctx.now.mono;
        let Some(offer) = self.rebalancing.offer.take() else { return };
        let (workload, slot) = (&offer.key.0, offer.key.1);
        let event = |kind, text| Event::new(kind, text).of(workload).slot(slot).about(from);
        if answer.verdict == Verdict::Fits {
            let text = format!("{workload}/{slot} is handed over to {name}");
            let why = format!("it came up and holds {} slots, this node {kept}", answer.load);
            ctx.notify(event(EventKind::HandedOver, text).because(why));
            let until = now + HAND_OVER_TIMEOUT;
            self.rebalancing.offer = Some(HandOver { until, is_accepted: true, ..offer });
            return;
        }
        let text = format!("{name} does not take {workload}/{slot}");
        ctx.notify(event(EventKind::OfferRefused, text).because(answer.verdict.to_string()));
        self.rebalancing.passed_over.insert(from, now + REFUSAL_HOLDS);
        self.rebalancing.refused.insert((from, offer.key));
    }

    /// What each member that is alive holds by its claims, and this node in truth.
    fn loads(&self, view: &View<'_>, passed_over: &[NodeId]) -> Vec<Load> {
        let mut slots: BTreeMap<NodeId, u32> = view.members.alive().map(|node| (node, 0)).collect();
        for (name, claims) in view.catalogue.claims() {
            let wanted = slots_wanted(view.catalogue, name);
            for (holder, claim) in claims {
                if let Some(slots) = slots.get_mut(holder) {
                    *slots = slots.saturating_add(kept(claim, wanted));
                }
            }
        }
        slots.insert(view.me, view.kept_here());
        let is_newcomer = |node: NodeId| {
            let newcomer = self.rebalancing.newcomers.get(&node);
            newcomer.is_some_and(|newcomer| newcomer.given_from() <= view.now)
                && !self.rebalancing.passed_over.contains_key(&node)
                && !passed_over.contains(&node)
                && view.catalogue.service(node) == Service::Open
        };
        let load = |(node, slots)| Load { node, slots, is_newcomer: is_newcomer(node) };
        slots.into_iter().map(load).collect()
    }

    /// Whether this node may have anything to give. Most have not, and need not compare all members.
    fn holds_more_than_a_newcomer(&self, view: &View<'_>) -> bool {
        let Some(most) = view.kept_here().checked_sub(DIFFERENCE) else { return false };
        let newcomers = self.rebalancing.newcomers.iter();
        let mut open = newcomers.filter(|(_, newcomer)| newcomer.given_from() <= view.now);
        open.any(|(node, _)| view.load_by_claims(*node) <= most)
    }

    /// The slot for which a newcomer is the better place by most.
    fn best_gift(&self, view: &View<'_>, to: NodeId) -> Option<Gift> {
        let labels = &view.nodes.get(&to)?.labels;
        let is_open = |key: &(WorkloadName, u32)| {
            let desired = view.catalogue.workloads().get(&key.0);
            desired.is_some_and(|desired| desired.spec.requires.matches(labels))
                && !self.rebalancing.refused.contains(&(to, key.clone()))
        };
        let slots = view.own.slots().filter(|slot| view.may_move(slot) && is_open(slot.key));
        let gifts = slots.take(WEIGHED_MAX).filter_map(|slot| self.gift(view, &slot, to));
        gifts.max_by_key(|gift| gift.gain)
    }

    /// A slot that this node runs alone as a gift, if the newcomer can take it and is a better place.
    fn gift(&self, view: &View<'_>, held: &OwnSlot<'_>, to: NodeId) -> Option<Gift> {
        let (name, slot) = (&held.key.0, held.key.1);
        let desired = view.catalogue.workloads().get(name)?;
        let spec = &desired.spec;
        let mut nodes = if spec.policy().looks_around() { view.nodes_to_ask(spec) } else { vec![to] };
        nodes.retain(|node| *node != view.me);
        nodes.push(view.me);
        let mut candidates = self.candidates(view, &nodes, name, spec);
        view.remove_slot(&mut candidates, name, slot, spec);
        for candidate in &mut candidates {
            // A holder is no nearer to itself than others are to the node that would place the slot.
            candidate.rtt_us = Some(0);
        }
        let choice = Choice::new(desired.need(name, slot), &candidates);
        let of = |node: NodeId| candidates.iter().find(|candidate| candidate.node == node);
        let (there, here) = (of(to)?, of(view.me)?);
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
        Some(Gift { to, name: view.members.name(to), gain, offer })
    }
}

impl View<'_> {
    /// Slots that this node holds and does not drain.
    pub fn kept_here(&self) -> u32 {
        self.own.slots().filter(|slot| slot.phase != Phase::Draining).count() as u32
    }

    /// Slots that another node holds by its claims and does not drain.
    fn load_by_claims(&self, holder: NodeId) -> u32 {
        let claims = self.catalogue.claimed_by(holder).iter().filter_map(|name| {
            let claim = self.catalogue.claims().get(name)?.get(&holder)?;
            Some(kept(claim, slots_wanted(self.catalogue, name)))
        });
        claims.fold(0, u32::saturating_add)
    }

    /// Whether another node holds so much more that this one may take a slot that it runs.
    pub fn may_relieve(&self, holder: NodeId) -> bool {
        self.load_by_claims(holder) >= self.kept_here().saturating_add(DIFFERENCE)
    }

    /// Whether a slot that this node holds has no reason to stay.
    fn may_move(&self, held: &OwnSlot<'_>) -> bool {
        let (name, slot) = (&held.key.0, held.key.1);
        let Some(desired) = self.catalogue.workloads().get(name) else { return false };
        let is_settled =
            held.phase == Phase::Running && !held.is_staged && held.since + STAYS_FOR <= self.now;
        let wins = match desired.rule() {
            Reconcile::KeepNewest => held.epoch < EPOCH_MAX,
            Reconcile::KeepOriginal => false,
            Reconcile::BestScore => true,
        };
        is_settled
            && wins
            && !self.own.is_rolling_out(name)
            && self.holders.holdings(name, slot).iter().all(|h| h.holder == self.me && !h.yields)
            && slot < desired.slots()
            && !desired.is_on_each_node()
            // It would be missing until its lease is over.
            && desired.spec.exclusive.is_none()
            && self.zones.assignment(self.catalogue, name, slot) == Assignment::Here
    }
}

fn slots_wanted(catalogue: &Catalogue, name: &WorkloadName) -> u32 {
    catalogue.workloads().get(name).map_or(0, Desired::slots)
}

/// How many of so many wanted slots a claim keeps: those beyond are no load.
fn kept(claim: &Claim, wanted: u32) -> u32 {
    let kept = claim.ranges.iter().filter(|range| range.phase != Phase::Draining);
    kept.map(|range| range.slots.end.min(wanted).saturating_sub(range.slots.start))
        .fold(0, u32::saturating_add)
}
