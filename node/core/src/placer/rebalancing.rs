//! Rebalancing: a node that holds more than its share of slots hands them over to new members, one at a time.
//!
//! A hand-over is an offer made by the slot's holder. The newcomer claims the slot at a higher epoch. The old
//! replica keeps serving until the new one is running, and then drains because its claim has lost the
//! conflict. No replica is missing at any time, and only the regular placement messages are needed.
//!
//! Slots move one by one, and only during the first two minutes, so in a large zone a newcomer may end up
//! with less than its share.

use super::Placer;
use super::view::{LocalSlot, PlacerView};
use crate::catalogue::{Catalogue, DesiredWorkload};
use crate::claim::{Claim, EPOCH_MAX};
use crate::context::Context;
use crate::cordon::Service;
use crate::interface::{Event, EventKind, Output};
use crate::message::{Answer, Datagram, Offer};
use crate::zones::SlotZoneAssignment;
use orbweave_model::{Backoff, Mono, NodeId, WorkloadName};
use orbweave_scheduler::candidate::Choice;
use orbweave_scheduler::newcomers::{self, DIFFERENCE, Load, Turn};
use orbweave_scheduler::rivals::{Phase, Reconcile};
use orbweave_scheduler::verdict::Verdict;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Delay before a new member is offered slots. The delay leaves time for the member's claims from before a
/// restart to arrive, and for vacant slots to be placed.
const NEW_MEMBER_OFFER_DELAY: Duration = Duration::from_secs(15);
/// Time window for detecting a flapping member: joins at most this far apart count as consecutive. From the
/// third consecutive join, the delay before the member is offered slots quadruples each time, up to this
/// value. This keeps a node with unstable links from attracting slots repeatedly.
pub(crate) const MEMBER_FLAP_WINDOW: Duration = Duration::from_secs(3_600);
/// Length of the period in which rebalancing offers slots to a new member.
const NEW_MEMBER_OFFER_WINDOW: Duration = Duration::from_secs(105);
/// Interval between rebalancing reviews. In each review, this node hands over at most one slot.
const REBALANCE_INTERVAL: Duration = Duration::from_secs(3);
/// Delay per rank before this node hands over a slot, where the rank is the number of nodes ahead of it in
/// the hand-over order. The delay leaves time for the claims from their hand-overs to arrive.
const HAND_OVER_DELAY_PER_RANK: Duration = Duration::from_millis(250);
/// Minimum time for which a slot must have been running before it may move.
const MIN_RUN_TIME_BEFORE_MOVE: Duration = Duration::from_secs(60);
/// Timeout for the response to a hand-over offer, and again for the claim that follows.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a new member is offered no slots after it refused or failed to claim one.
const HAND_OVER_REFUSAL_COOLDOWN: Duration = Duration::from_secs(10);
/// Maximum number of slots that are compared when choosing one to hand over.
const HAND_OVER_CANDIDATE_SLOTS_MAX: usize = 64;

/// Rebalancing state: the members that came up recently, and the hand-over in progress.
#[derive(Debug, Default)]
pub(super) struct RebalanceState {
    new_members: BTreeMap<NodeId, NewMember>,
    /// New members that are temporarily offered no slots, each with the time at which offers resume.
    offers_paused_until_by_member: BTreeMap<NodeId, Mono>,
    /// Pairs of a new member and a slot that it refused. That slot is not offered to that member again.
    refused_offers: BTreeSet<(NodeId, (WorkloadName, u32))>,
    /// Time of the next rebalancing review, or `None` if there are no new members.
    next_review_at: Option<Mono>,
    /// Whether this node has already waited for the nodes that are due to hand over a slot before it.
    has_waited_for_earlier_hand_overs: bool,
    pending_hand_over: Option<PendingHandOver>,
}

impl RebalanceState {
    pub fn next_due(&self) -> Option<Mono> {
        self.next_review_at
    }
}

/// A member that came up recently.
#[derive(Debug, Clone, Copy)]
struct NewMember {
    joined_at: Mono,
    /// Number of times that the member came up in quick succession.
    recent_join_count: u32,
}

impl NewMember {
    fn offer_window_start(&self) -> Mono {
        // From the third time on, each return quadruples the delay.
        let doublings = self.recent_join_count.saturating_sub(2).saturating_mul(2);
        self.joined_at
            + Backoff { initial_delay: NEW_MEMBER_OFFER_DELAY, max_delay: MEMBER_FLAP_WINDOW }
                .delay_after_failures(doublings)
    }

    fn offer_window_end(&self) -> Mono {
        self.offer_window_start() + NEW_MEMBER_OFFER_WINDOW
    }
}

/// A pending offer to hand over one of this node's slots to a new member.
#[derive(Debug)]
struct PendingHandOver {
    offer_id: u64,
    recipient: NodeId,
    slot_key: (WorkloadName, u32),
    deadline: Mono,
    /// Whether the offer was accepted, so that a claim is expected.
    is_accepted: bool,
}

/// The result of a rebalancing review.
#[derive(Debug, Default)]
pub(crate) struct RebalanceDecision {
    /// Whether the pending hand-over has completed or timed out.
    is_hand_over_finished: bool,
    /// New members to exclude from offers for a while, because they accepted a slot but did not claim it, or
    /// because none of this node's slots suits them.
    members_to_skip: Vec<NodeId>,
    action: RebalanceAction,
}

#[derive(Debug, Default)]
enum RebalanceAction {
    #[default]
    DoNothing,
    /// Wait for this many other nodes to hand over a slot first.
    WaitForOtherNodes(u32),
    Offer(SlotTransfer),
}

/// A slot that this node could hand over to a new member.
#[derive(Debug)]
struct SlotTransfer {
    recipient: NodeId,
    recipient_name: String,
    /// Amount by which the new member's placement score for the slot exceeds this node's.
    score_gain: i64,
    /// The offer to send. Its ID is assigned when it is sent.
    offer: Offer,
}

impl Placer {
    /// Records that a member joined. `recent_join_count` is the number of times that it joined in quick
    /// succession.
    pub fn on_member_joined(
        &mut self,
        now: Mono,
        node: NodeId,
        recent_join_count: u32,
        holds_any_slot: bool,
    ) {
        // A node that has not settled cannot determine which members are new. If it also holds no slots, it
        // has none to hand over.
        if !self.is_ready_to_place && !holds_any_slot {
            return;
        }
        let newcomer = NewMember { joined_at: now, recent_join_count };
        self.rebalance_state.new_members.insert(node, newcomer);
        let next = self.rebalance_state.next_review_at.get_or_insert(newcomer.offer_window_start());
        *next = newcomer.offer_window_start().min(*next);
    }

    /// Starts a rebalancing review if one is due, and returns whether it did.
    pub fn start_rebalance(&mut self, now: Mono) -> bool {
        let RebalanceState {
            new_members: newcomers,
            offers_paused_until_by_member: passed_over,
            refused_offers: refused,
            next_review_at: next_review,
            ..
        } = &mut self.rebalance_state;
        if next_review.is_none_or(|at| at > now) {
            return false;
        }
        newcomers.retain(|_, newcomer| newcomer.offer_window_end() > now);
        refused.retain(|(to, _)| newcomers.contains_key(to));
        passed_over.retain(|_, until| *until > now);
        *next_review = newcomers.values().map(|n| n.offer_window_start().max(now + REBALANCE_INTERVAL)).min();
        true
    }

    /// Decides whether this node should offer one of its slots to a new member, and if so, chooses the slot
    /// and the member.
    pub fn decide_rebalance(&self, view: &PlacerView<'_>) -> RebalanceDecision {
        let mut decision = RebalanceDecision::default();
        if self.rebalance_state.pending_hand_over.is_none() && !self.holds_more_slots_than_new_member(view) {
            return decision;
        }
        // A hand-over completes when the newcomer's claim arrives. A newcomer that does not respond, or
        // accepts but does not claim, is skipped so that it does not block the others.
        if let Some(PendingHandOver { recipient: to, slot_key: key, deadline: until, .. }) =
            &self.rebalance_state.pending_hand_over
        {
            let is_claimed =
                view.holder_lookup.effective_claims(&key.0, key.1).iter().any(|h| h.holder == *to);
            let is_late = *until <= view.now;
            decision.is_hand_over_finished = is_claimed || is_late;
            decision.members_to_skip.extend((is_late && !is_claimed).then_some(*to));
            if !decision.is_hand_over_finished {
                return decision;
            }
        }
        let is_inactive = !self.is_ready_to_place
            || view.is_leaving
            || view.own_info.is_scheduled()
            || view.members.is_isolation_suspected();
        if is_inactive {
            return decision;
        }
        let loads = self.slot_counts_of_members(view, &decision.members_to_skip);
        let Some(Turn { to, rank }) = newcomers::turn(view.me, &loads) else { return decision };
        if rank > 0 && !self.rebalance_state.has_waited_for_earlier_hand_overs {
            decision.action = RebalanceAction::WaitForOtherNodes(rank);
        } else if let Some(transfer) = self.best_slot_transfer(view, to) {
            decision.action = RebalanceAction::Offer(transfer);
        } else {
            decision.members_to_skip.push(to);
        }
        decision
    }

    /// Applies a rebalancing decision.
    pub fn apply_rebalance(&mut self, ctx: &mut Context, decision: RebalanceDecision) {
        let (now, rebalancing) = (ctx.now.mono, &mut self.rebalance_state);
        if decision.is_hand_over_finished {
            rebalancing.pending_hand_over = None;
        }
        rebalancing.offers_paused_until_by_member.extend(
            decision.members_to_skip.into_iter().map(|node| (node, now + HAND_OVER_REFUSAL_COOLDOWN)),
        );
        rebalancing.has_waited_for_earlier_hand_overs =
            matches!(decision.action, RebalanceAction::WaitForOtherNodes(_));
        match decision.action {
            RebalanceAction::DoNothing => {}
            RebalanceAction::WaitForOtherNodes(rank) => {
                rebalancing.next_review_at = Some(now + HAND_OVER_DELAY_PER_RANK.saturating_mul(rank))
            }
            RebalanceAction::Offer(SlotTransfer { recipient: to, recipient_name: name, offer, .. }) => {
                self.total_offers_made += 1;
                let offer = Offer { id: self.total_offers_made, ..offer };
                let key = (offer.workload.clone(), offer.slot);
                let text = format!("offered {}/{} to new member {name}", key.0, key.1);
                ctx.emit_event(Event::new(EventKind::OfferSent, text).of(&key.0).slot(key.1).about(to));
                let until = now + HAND_OVER_TIMEOUT;
                rebalancing.pending_hand_over = Some(PendingHandOver {
                    offer_id: offer.id,
                    recipient: to,
                    slot_key: key,
                    deadline: until,
                    is_accepted: false,
                });
                ctx.emit(Output::Datagram { to, bytes: Datagram::Offer(offer).encode() });
            }
        }
    }

    /// Returns whether `response` belongs to the pending hand-over offer.
    pub fn is_hand_over_response(&self, from: NodeId, response: &Answer) -> bool {
        let offer = self.rebalance_state.pending_hand_over.as_ref();
        offer.is_some_and(|offer| {
            (offer.offer_id, offer.recipient) == (response.id, from) && !offer.is_accepted
        })
    }

    /// Handles the response to a hand-over offer from the new member named `name`. `active_slot_count` is the
    /// number of slots that this node holds and is not draining.
    pub fn on_hand_over_response(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        name: &str,
        response: &Answer,
        active_slot_count: u32,
    ) {
        let now = ctx.now.mono;
        let Some(offer) = self.rebalance_state.pending_hand_over.take() else { return };
        let (workload, slot) = (&offer.slot_key.0, offer.slot_key.1);
        let event = |kind, text| Event::new(kind, text).of(workload).slot(slot).about(from);
        if response.verdict == Verdict::Fits {
            let text = format!("handing over {workload}/{slot} to {name}");
            let why = format!(
                "the new member holds {} slots and this node holds {active_slot_count}",
                response.load
            );
            ctx.emit_event(event(EventKind::HandedOver, text).because(why));
            let until = now + HAND_OVER_TIMEOUT;
            self.rebalance_state.pending_hand_over =
                Some(PendingHandOver { deadline: until, is_accepted: true, ..offer });
            return;
        }
        let text = format!("{name} refused {workload}/{slot}");
        ctx.emit_event(event(EventKind::OfferRefused, text).because(response.verdict.to_string()));
        self.rebalance_state.offers_paused_until_by_member.insert(from, now + HAND_OVER_REFUSAL_COOLDOWN);
        self.rebalance_state.refused_offers.insert((from, offer.slot_key));
    }

    /// Returns the number of slots on each live member. A peer's number is taken from its claims, and this
    /// node's from local state.
    fn slot_counts_of_members(&self, view: &PlacerView<'_>, skipped_members: &[NodeId]) -> Vec<Load> {
        let mut slots: BTreeMap<NodeId, u32> = view.members.live_members().map(|node| (node, 0)).collect();
        for (name, claims) in view.catalogue.claims() {
            let wanted = desired_slot_count(view.catalogue, name);
            for (holder, claim) in claims {
                if let Some(slots) = slots.get_mut(holder) {
                    *slots = slots.saturating_add(count_active_slots(claim, wanted));
                }
            }
        }
        slots.insert(view.me, view.active_slot_count());
        let is_newcomer = |node: NodeId| {
            let newcomer = self.rebalance_state.new_members.get(&node);
            newcomer.is_some_and(|newcomer| newcomer.offer_window_start() <= view.now)
                && !self.rebalance_state.offers_paused_until_by_member.contains_key(&node)
                && !skipped_members.contains(&node)
                && view.catalogue.cordon_state(node) == Service::Open
        };
        let load = |(node, slots)| Load { node, slots, is_newcomer: is_newcomer(node) };
        slots.into_iter().map(load).collect()
    }

    /// Returns whether this node holds so many more slots than a new member that a hand-over may be needed.
    /// This quick check saves most nodes from comparing all members.
    fn holds_more_slots_than_new_member(&self, view: &PlacerView<'_>) -> bool {
        let Some(load_threshold) = view.active_slot_count().checked_sub(DIFFERENCE) else { return false };
        let newcomers = self.rebalance_state.new_members.iter();
        let mut open = newcomers.filter(|(_, newcomer)| newcomer.offer_window_start() <= view.now);
        open.any(|(node, _)| view.claimed_slot_count(*node) <= load_threshold)
    }

    /// Returns the slot transfer to the new member `to` that improves the placement score the most.
    fn best_slot_transfer(&self, view: &PlacerView<'_>, to: NodeId) -> Option<SlotTransfer> {
        let labels = &view.nodes.get(&to)?.labels;
        let is_open = |key: &(WorkloadName, u32)| {
            let desired = view.catalogue.workloads().get(&key.0);
            desired.is_some_and(|desired| desired.spec.requires.matches(labels))
                && !self.rebalance_state.refused_offers.contains(&(to, key.clone()))
        };
        let slots =
            view.local_slots.slots().filter(|slot| view.is_slot_movable(slot) && is_open(slot.slot_key));
        let transfers = slots
            .take(HAND_OVER_CANDIDATE_SLOTS_MAX)
            .filter_map(|slot| self.evaluate_transfer(view, &slot, to));
        transfers.max_by_key(|transfer| transfer.score_gain)
    }

    /// Evaluates moving a slot that only this node runs to the new member `to`. Returns the transfer if that
    /// member can take the slot and has a higher placement score than this node.
    fn evaluate_transfer(
        &self,
        view: &PlacerView<'_>,
        held: &LocalSlot<'_>,
        to: NodeId,
    ) -> Option<SlotTransfer> {
        let (name, slot) = (&held.slot_key.0, held.slot_key.1);
        let desired = view.catalogue.workloads().get(name)?;
        let spec = &desired.spec;
        let mut nodes = if spec.policy().looks_around() { view.eligible_nodes(spec) } else { vec![to] };
        nodes.retain(|node| *node != view.me);
        nodes.push(view.me);
        let mut candidates = self.candidates(view, &nodes, name, spec);
        view.treat_slot_as_vacant(&mut candidates, name, slot);
        for candidate in &mut candidates {
            // Ignore latency, so that the holder gains no advantage from its zero distance to itself.
            candidate.rtt_us = Some(0);
        }
        let choice = Choice::new(desired.placement_requirements(name, slot), &candidates);
        let find_candidate = |node: NodeId| candidates.iter().find(|candidate| candidate.node == node);
        let (there, here) = (find_candidate(to)?, find_candidate(view.me)?);
        let score = choice.score(there);
        let gain = score.saturating_sub(choice.score(here));
        let loses = spec.reconcile == Some(Reconcile::BestScore) && score <= held.placement_score;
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
        Some(SlotTransfer {
            recipient: to,
            recipient_name: view.members.node_name(to),
            score_gain: gain,
            offer,
        })
    }
}

impl PlacerView<'_> {
    /// Returns the number of slots that this node holds and is not draining.
    pub fn active_slot_count(&self) -> u32 {
        self.local_slots.slots().filter(|slot| slot.phase != Phase::Draining).count() as u32
    }

    /// Returns the number of slots that `holder` claims and is not draining.
    fn claimed_slot_count(&self, holder: NodeId) -> u32 {
        let claims = self.catalogue.workloads_claimed_by(holder).iter().filter_map(|name| {
            let claim = self.catalogue.claims().get(name)?.get(&holder)?;
            Some(count_active_slots(claim, desired_slot_count(self.catalogue, name)))
        });
        claims.fold(0, u32::saturating_add)
    }

    /// Returns whether rebalancing allows this node to take over a slot from `holder`. That requires `holder`
    /// to have sufficiently more slots than this node.
    pub fn may_take_over_from(&self, holder: NodeId) -> bool {
        self.claimed_slot_count(holder) >= self.active_slot_count().saturating_add(DIFFERENCE)
    }

    /// Returns whether a local slot may be moved by rebalancing.
    fn is_slot_movable(&self, held: &LocalSlot<'_>) -> bool {
        let (name, slot) = (&held.slot_key.0, held.slot_key.1);
        let Some(desired) = self.catalogue.workloads().get(name) else { return false };
        let is_settled = held.phase == Phase::Running
            && !held.is_claim_unpersisted
            && held.phase_started_at + MIN_RUN_TIME_BEFORE_MOVE <= self.now;
        let wins = match desired.conflict_policy() {
            Reconcile::KeepNewest => held.epoch < EPOCH_MAX,
            Reconcile::KeepOriginal => false,
            Reconcile::BestScore => true,
        };
        is_settled
            && wins
            && !self.local_slots.is_rolling_out(name)
            && self.holder_lookup.effective_claims(name, slot).iter().all(|h| h.holder == self.me && !h.yields)
            && slot < desired.slot_count()
            && !desired.is_on_each_node()
            // A replica of exclusive work would be missing until its lease expires.
            && desired.spec.exclusive.is_none()
            && self.zones.zone_assignment_of_slot(self.catalogue, name, slot) == SlotZoneAssignment::ThisZone
    }
}

fn desired_slot_count(catalogue: &Catalogue, name: &WorkloadName) -> u32 {
    catalogue.workloads().get(name).map_or(0, DesiredWorkload::slot_count)
}

/// Counts the slots of a claim that are not draining. Slots numbered `wanted` or higher do not count as load.
fn count_active_slots(claim: &Claim, wanted: u32) -> u32 {
    let kept = claim.ranges.iter().filter(|range| range.phase != Phase::Draining);
    kept.map(|range| range.slots.end.min(wanted).saturating_sub(range.slots.start))
        .fold(0, u32::saturating_add)
}
