//! Offers of vacant slots: limits on pending offers, candidate selection and response handling.

use super::Placer;
use super::candidates::OfferedSlotCounts;
use super::vacancies::{SlotBatch, Vacancy};
use super::view::View;
use crate::common::Backoff;
use crate::context::Context;
use crate::event::{Event, EventKind};
use crate::io::Output;
use crate::message::{Answer, Message, Offer};
use orbweave_model::{Mono, NodeId, WorkloadName};
use orbweave_scheduler::candidate::Choice;
use orbweave_scheduler::verdict::Verdict;
use rand::Rng;
use std::collections::BTreeSet;
use std::time::Duration;

/// Timeout for the response to an offer. Three round-trip times are added to it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the claim that must follow an accepted offer.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a candidate is skipped after it refused an offer or did not respond.
const REFUSAL_COOLDOWN: Duration = Duration::from_secs(5);
/// How long a candidate is skipped after its second refusal caused by a stale view on either side.
const STALE_REFUSAL_COOLDOWN: Duration = Duration::from_millis(300);
/// Delay before an offer is retried after a refusal caused by a stale view. It is short because the response
/// updates the view.
const STALE_RETRY_AFTER: Duration = Duration::from_millis(20);
/// Delay before an offer is retried if the candidate lacks the workload's specification, which is still
/// propagating.
const UNKNOWN_RETRY_AFTER: Duration = Duration::from_millis(200);
/// Backoff between placement attempts while no node can take a slot.
const UNPLACED_BACKOFF: Backoff = Backoff { initial: Duration::from_secs(1), max: Duration::from_secs(10) };
/// Maximum number of offers that are waiting for a response or a claim.
const PENDING_OFFERS_MAX: u32 = 64;
/// Delay before further slots are offered once the limit on pending offers is reached.
const NEXT_ROUND_AFTER: Duration = Duration::from_millis(50);

/// One pass over the vacancies that are due. Large numbers of slots take several rounds, so that probes and
/// messages can be handled in between.
#[derive(Debug)]
pub(crate) struct OfferRound {
    due: std::vec::IntoIter<SlotBatch>,
    offered: OfferedSlotCounts,
    pending_offers: u32,
    /// Workloads with a slot that no node could take. Their other slots are skipped in this round.
    unplaced: BTreeSet<WorkloadName>,
}

impl OfferRound {
    /// Records that no node can currently take the slots of a batch.
    pub fn on_unplaced(&mut self, batch: SlotBatch) {
        self.unplaced.insert(batch.0);
    }
}

/// The best candidate for the slots of a batch, and the offer to send to it.
#[derive(Debug)]
pub(crate) struct BestCandidate {
    pub to: NodeId,
    node_name: String,
    rtt: Duration,
    /// The offer, without an ID yet.
    offer: Offer,
}

impl Placer {
    /// Starts a round of offers if any vacancy is due.
    pub fn start_round(&self, now: Mono) -> Option<OfferRound> {
        let due = self.vacancies.due_batches(now);
        if due.is_empty() {
            return None;
        }
        let (mut offered, mut offers) = (OfferedSlotCounts::new(), 0);
        for ((name, _), vacancy) in self.vacancies.offered() {
            if let Some(to) = vacancy.offered_to() {
                *offered.entry((name.clone(), to)).or_default() += vacancy.slots.len();
                // An offer that is due has timed out, so it is not pending.
                offers += u32::from(vacancy.next_at() > now);
            }
        }
        Some(OfferRound { due: due.into_iter(), offered, pending_offers: offers, unplaced: BTreeSet::new() })
    }

    /// Returns the next batch of the round that needs a candidate. Batches of a workload whose evaluation is
    /// postponed wait for that evaluation, because their slots may have been claimed in the meantime.
    pub fn next_batch(
        &mut self,
        now: Mono,
        round: &mut OfferRound,
        postponed_until: impl Fn(&WorkloadName) -> Option<Mono>,
    ) -> Option<SlotBatch> {
        while let Some(batch) = round.due.next() {
            let deferred_until = if let Some(at) = postponed_until(&batch.0) {
                Some(at)
            } else if round.pending_offers >= PENDING_OFFERS_MAX {
                Some(now + NEXT_ROUND_AFTER)
            } else {
                round.unplaced.contains(&batch.0).then_some(now + UNPLACED_BACKOFF.initial)
            };
            if let Some(at) = deferred_until {
                self.vacancies.update(&batch, |vacancy| vacancy.next_at = at);
            } else if self.abandon_offer(now, round, &batch) {
                return Some(batch);
            } else {
                round.on_unplaced(batch);
            }
        }
        None
    }

    /// Abandons the pending offer of a batch, if any: its candidate did not respond, or accepted but did not
    /// claim. Returns whether the batch is still vacant.
    fn abandon_offer(&mut self, now: Mono, round: &mut OfferRound, batch: &SlotBatch) -> bool {
        let ended = self.vacancies.update(batch, |vacancy| {
            let unresponsive = vacancy.offer.take().map(|(_, to)| to);
            vacancy.refused.extend(unresponsive.map(|to| (to, (Verdict::Unknown, now + REFUSAL_COOLDOWN))));
            vacancy.refused.retain(|_, (_, until)| *until > now);
            vacancy.next_at = now + UNPLACED_BACKOFF.delay(vacancy.attempts);
            vacancy.attempts += 1;
            (unresponsive, vacancy.slots.len())
        });
        if let Some((Some(unresponsive), count)) = ended {
            round.offered.entry((batch.0.clone(), unresponsive)).and_modify(|n| *n = n.saturating_sub(count));
        }
        ended.is_some()
    }

    /// Chooses the best candidate for the slots of a batch. Returns `None` if no node can take the first
    /// slot.
    pub fn choose_candidate(
        &self,
        view: &View<'_>,
        round: &OfferRound,
        batch: &SlotBatch,
        rng: &mut impl Rng,
    ) -> Option<BestCandidate> {
        let (name, vacancy) = (&batch.0, self.vacancies.get(batch)?);
        let (slot, count) = (vacancy.slots.start, vacancy.slots.len());
        let desired = view.catalogue.workloads().get(name)?;
        if view.local.is_release_refused(name, slot) {
            return None;
        }
        let spec = &desired.spec;
        let nodes = view.nodes_to_evaluate(name, spec);
        let mut candidates = self.candidates_with_offers(view, &nodes, name, spec, &round.offered);
        view.remove_slot(&mut candidates, name, slot, spec);
        vacancy.apply_refusals(&mut candidates);
        let (to, score) = Choice::new(desired.need(name, slot), &candidates).best(rng)?;
        let offer = Offer {
            id: 0,
            workload: name.clone(),
            generation: spec.generation,
            slot,
            epoch_seen: view.catalogue.epoch_seen(name, slot),
            held: candidates.iter().find(|c| c.node == to).map_or(0, |c| c.held),
            score,
            count: (count > 1).then_some(count),
        };
        Some(BestCandidate {
            to,
            node_name: view.members.name(to),
            rtt: view.links.rtt(to).unwrap_or_default(),
            offer,
        })
    }

    /// Offers the slots of a batch to the chosen candidate. If that is this node, returns the offer instead
    /// of sending it.
    pub fn send_offer(
        &mut self,
        ctx: &mut Context,
        round: &mut OfferRound,
        batch: &SlotBatch,
        best: BestCandidate,
    ) -> Option<Offer> {
        let BestCandidate { to, node_name: name, rtt, offer } = best;
        self.offer_count += 1;
        let offer = Offer { id: self.offer_count, ..offer };
        let (workload, slot) = (&offer.workload, offer.slot);
        *round.offered.entry((workload.clone(), to)).or_default() += offer.count.unwrap_or(1);
        round.pending_offers += 1;
        self.vacancies.update(batch, |vacancy| {
            (vacancy.offer, vacancy.is_accepted) = (Some((offer.id, to)), false);
            vacancy.next_at = ctx.now.mono + RESPONSE_TIMEOUT + rtt.saturating_mul(3);
        });
        let text = format!("offered {workload}/{slot} to {name}");
        ctx.notify(Event::new(EventKind::OfferSent, text).of(workload).slot(slot).about(to));
        if to == ctx.me {
            return Some(offer);
        }
        ctx.emit(Output::Datagram { to, bytes: Message::Offer(offer).encode() });
        None
    }

    /// Handles the response to an offer from the candidate named `name`. Returns `true` if the candidate
    /// lacks the workload's specification, in which case this node should reconcile records with it.
    pub fn on_offer_response(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        name: &str,
        response: &Answer,
    ) -> bool {
        let now = ctx.now.mono;
        let Some(batch) = self.vacancies.batch_for_offer(response.id, from).cloned() else { return false };
        let (workload, first) = (&batch.0, batch.1);
        self.record_candidate_report(now, from, workload, response);
        let event = |kind, text| Event::new(kind, text).of(workload).slot(first).about(from);
        let verdict = &response.verdict;
        if *verdict == Verdict::Fits {
            // Extend the deadline only once, or a candidate could keep the slot vacant by accepting
            // repeatedly.
            let accepts = |vacancy: &mut Vacancy| {
                let is_first = !std::mem::replace(&mut vacancy.is_accepted, true);
                vacancy.next_at = if is_first { now + CLAIM_TIMEOUT } else { vacancy.next_at };
                is_first
            };
            if self.vacancies.update(&batch, accepts) == Some(true) {
                let text = format!("{name} accepted {workload}/{first}");
                ctx.notify(event(EventKind::OfferAccepted, text));
            }
            return false;
        }
        let (cooldown, retry_after) = match verdict {
            Verdict::StaleView => (STALE_REFUSAL_COOLDOWN, Some(STALE_RETRY_AFTER)),
            Verdict::Unknown => (REFUSAL_COOLDOWN, Some(UNKNOWN_RETRY_AFTER)),
            _ => (REFUSAL_COOLDOWN, None),
        };
        self.vacancies.update(&batch, |vacancy| {
            (vacancy.offer, vacancy.next_at) = (None, now);
            if let Some(wait) =
                retry_after.filter(|_| vacancy.last_stale_candidate.replace(from) != Some(from))
            {
                vacancy.next_at = now + wait;
            } else {
                vacancy.refused.insert(from, (verdict.clone(), now + cooldown));
            }
        });
        let text = format!("{name} refused {workload}/{first}");
        ctx.notify(event(EventKind::OfferRefused, text).because(verdict.to_string()));
        *verdict == Verdict::Unknown && from != ctx.me
    }
}
