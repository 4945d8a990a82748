//! Offers of vacant slots: limits on pending offers, candidate selection and response handling.

use super::Placer;
use super::candidates::OfferedSlotCounts;
use super::vacancies::{SlotBatchKey, Vacancy};
use super::view::PlacerView;
use crate::common::Backoff;
use crate::context::Context;
use crate::interface::{Event, EventKind, Output};
use crate::message::{Answer, Datagram, Offer};
use orbweave_model::{Mono, NodeId, WorkloadName};
use orbweave_scheduler::candidate::Choice;
use orbweave_scheduler::verdict::Verdict;
use rand::Rng;
use std::collections::BTreeSet;
use std::time::Duration;

/// Base timeout for the response to an offer. The actual timeout adds three times the round-trip time to the
/// candidate.
const OFFER_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the claim that must follow an accepted offer.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a candidate is skipped after it refused an offer or did not respond.
const REFUSAL_COOLDOWN: Duration = Duration::from_secs(5);
/// How long a candidate node is skipped after two refusals that were caused by outdated records, on either
/// that node or this one.
const OUTDATED_RECORDS_REFUSAL_COOLDOWN: Duration = Duration::from_millis(300);
/// Number of candidates that must each refuse twice because of outdated records before the placer concludes that
/// it has missed a claim. It would otherwise take the slot itself.
const OUTDATED_REFUSERS_BEFORE_RECONCILING: usize = 2;
/// Delay before an offer is retried after a refusal caused by outdated information. The delay is short
/// because the refusal itself brings the placer's information up to date.
const OUTDATED_RECORDS_RETRY_DELAY: Duration = Duration::from_millis(20);
/// Delay before an offer is retried if the candidate lacks the workload's specification, which is still
/// propagating.
const UNKNOWN_WORKLOAD_RETRY_DELAY: Duration = Duration::from_millis(200);
/// Backoff between placement attempts while no node can take a slot.
const UNPLACEABLE_SLOT_RETRY_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_secs(1), max_delay: Duration::from_secs(10) };
/// Maximum number of offers that are waiting for a response or a claim.
const PENDING_OFFERS_MAX: u32 = 64;
/// Delay before further slots are offered once the limit on pending offers is reached.
const NEXT_OFFER_ROUND_DELAY: Duration = Duration::from_millis(50);

/// One pass of making offers for the vacant slots whose placement is due. Large numbers of slots take several
/// rounds, so that probes and messages can be handled in between.
#[derive(Debug)]
pub(crate) struct OfferRound {
    slot_batches_to_place: std::vec::IntoIter<SlotBatchKey>,
    offered_slot_counts: OfferedSlotCounts,
    pending_offer_count: u32,
    /// Workloads with a slot that no node could take. Their other slots are skipped in this round.
    unplaceable_workloads: BTreeSet<WorkloadName>,
}

impl OfferRound {
    /// Records that no node can currently take the slots of a batch.
    pub fn mark_unplaceable(&mut self, batch: SlotBatchKey) {
        self.unplaceable_workloads.insert(batch.0);
    }
}

/// The best candidate for the slots of a batch, and the offer to send to it.
#[derive(Debug)]
pub(crate) struct BestCandidate {
    pub node: NodeId,
    node_name: String,
    rtt: Duration,
    /// The offer to send. Its ID is assigned when it is sent.
    offer: Offer,
}

impl Placer {
    /// Starts a round of offers if the placement of any vacant slot is due.
    pub fn start_offer_round(&self, now: Mono) -> Option<OfferRound> {
        let due = self.vacancies.due_batches(now);
        if due.is_empty() {
            return None;
        }
        let (mut offered, mut offers) = (OfferedSlotCounts::new(), 0);
        for ((name, _), vacancy) in self.vacancies.with_pending_offer() {
            if let Some(to) = vacancy.offered_to() {
                *offered.entry((name.clone(), to)).or_default() += vacancy.slots.len();
                // An offer that is due has timed out, so it is not pending.
                offers += u32::from(vacancy.next_attempt_at() > now);
            }
        }
        Some(OfferRound {
            slot_batches_to_place: due.into_iter(),
            offered_slot_counts: offered,
            pending_offer_count: offers,
            unplaceable_workloads: BTreeSet::new(),
        })
    }

    /// Returns the next slot batch in this round that needs a candidate node. Batches of a workload with a
    /// postponed evaluation are deferred until that evaluation, because their slots may have been claimed in
    /// the meantime.
    pub fn next_batch(
        &mut self,
        now: Mono,
        round: &mut OfferRound,
        postponed_until: impl Fn(&WorkloadName) -> Option<Mono>,
    ) -> Option<SlotBatchKey> {
        while let Some(batch) = round.slot_batches_to_place.next() {
            let deferred_until = if let Some(at) = postponed_until(&batch.0) {
                Some(at)
            } else if round.pending_offer_count >= PENDING_OFFERS_MAX {
                Some(now + NEXT_OFFER_ROUND_DELAY)
            } else {
                round
                    .unplaceable_workloads
                    .contains(&batch.0)
                    .then_some(now + UNPLACEABLE_SLOT_RETRY_BACKOFF.initial_delay)
            };
            if let Some(at) = deferred_until {
                self.vacancies.update(&batch, |vacancy| vacancy.next_attempt_at = at);
            } else if self.abandon_offer(now, round, &batch) {
                return Some(batch);
            } else {
                round.mark_unplaceable(batch);
            }
        }
        None
    }

    /// Abandons a slot batch's pending offer, if any. Called when the candidate has not responded, or has
    /// accepted but not claimed the slots. Returns whether the batch is still vacant.
    fn abandon_offer(&mut self, now: Mono, round: &mut OfferRound, batch: &SlotBatchKey) -> bool {
        let ended = self.vacancies.update(batch, |vacancy| {
            let unresponsive = vacancy.pending_offer.take().map(|(_, to)| to);
            vacancy
                .refusals_by_node
                .extend(unresponsive.map(|to| (to, (Verdict::Unknown, now + REFUSAL_COOLDOWN))));
            vacancy.refusals_by_node.retain(|_, (_, until)| *until > now);
            vacancy.next_attempt_at =
                now + UNPLACEABLE_SLOT_RETRY_BACKOFF.delay_after_failures(vacancy.attempt_count);
            vacancy.attempt_count += 1;
            (unresponsive, vacancy.slots.len())
        });
        if let Some((Some(unresponsive), count)) = ended {
            round
                .offered_slot_counts
                .entry((batch.0.clone(), unresponsive))
                .and_modify(|n| *n = n.saturating_sub(count));
        }
        ended.is_some()
    }

    /// Chooses the best candidate for the slots of a batch. Returns `None` if no node can take the first
    /// slot.
    pub fn choose_candidate(
        &self,
        view: &PlacerView<'_>,
        round: &OfferRound,
        batch: &SlotBatchKey,
        rng: &mut impl Rng,
    ) -> Option<BestCandidate> {
        let (name, vacancy) = (&batch.0, self.vacancies.get(batch)?);
        let (slot, count) = (vacancy.slots.start, vacancy.slots.len());
        let desired = view.catalogue.workloads().get(name)?;
        if view.local_slots.is_release_refused(name, slot) {
            return None;
        }
        let spec = &desired.spec;
        let nodes = view.nodes_to_evaluate(name, spec);
        let mut candidates =
            self.candidates_with_offers(view, &nodes, name, spec, &round.offered_slot_counts);
        view.treat_slot_as_vacant(&mut candidates, name, slot);
        vacancy.apply_refusals(&mut candidates);
        let (to, score) = Choice::new(desired.placement_requirements(name, slot), &candidates).best(rng)?;
        let offer = Offer {
            id: 0,
            workload: name.clone(),
            generation: spec.generation,
            slot,
            epoch_seen: view.catalogue.highest_epoch(name, slot),
            held: candidates.iter().find(|c| c.node == to).map_or(0, |c| c.held),
            score,
            count: (count > 1).then_some(count),
        };
        Some(BestCandidate {
            node: to,
            node_name: view.members.node_name(to),
            rtt: view.links.rtt(to).unwrap_or_default(),
            offer,
        })
    }

    /// Offers the slots of a batch to the chosen candidate. If the candidate is this node, returns the offer
    /// instead of sending it.
    pub fn send_offer(
        &mut self,
        ctx: &mut Context,
        round: &mut OfferRound,
        batch: &SlotBatchKey,
        best: BestCandidate,
    ) -> Option<Offer> {
        let BestCandidate { node: to, node_name: name, rtt, offer } = best;
        self.total_offers_made += 1;
        let offer = Offer { id: self.total_offers_made, ..offer };
        let (workload, slot) = (&offer.workload, offer.slot);
        *round.offered_slot_counts.entry((workload.clone(), to)).or_default() += offer.count.unwrap_or(1);
        round.pending_offer_count += 1;
        self.vacancies.update(batch, |vacancy| {
            (vacancy.pending_offer, vacancy.is_offer_accepted) = (Some((offer.id, to)), false);
            vacancy.next_attempt_at = ctx.now.mono + OFFER_RESPONSE_TIMEOUT + rtt.saturating_mul(3);
        });
        let text = format!("offered {workload}/{slot} to {name}");
        ctx.emit_event(Event::new(EventKind::OfferSent, text).of(workload).slot(slot).about(to));
        if to == ctx.me {
            return Some(offer);
        }
        ctx.emit(Output::Datagram { to, bytes: Datagram::Offer(offer).encode() });
        None
    }

    /// Handles the response to an offer from the candidate named `name`. Returns `true` if this node should
    /// reconcile records with the candidate, because one of them lacks a record.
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
                let is_first = !std::mem::replace(&mut vacancy.is_offer_accepted, true);
                vacancy.next_attempt_at =
                    if is_first { now + CLAIM_TIMEOUT } else { vacancy.next_attempt_at };
                is_first
            };
            if self.vacancies.update(&batch, accepts) == Some(true) {
                let text = format!("{name} accepted {workload}/{first}");
                ctx.emit_event(event(EventKind::OfferAccepted, text));
            }
            return false;
        }
        let (cooldown, retry_after) = match verdict {
            Verdict::StaleView => (OUTDATED_RECORDS_REFUSAL_COOLDOWN, Some(OUTDATED_RECORDS_RETRY_DELAY)),
            Verdict::Unknown => (REFUSAL_COOLDOWN, Some(UNKNOWN_WORKLOAD_RETRY_DELAY)),
            _ => (REFUSAL_COOLDOWN, None),
        };
        let has_missed_claim = self.vacancies.update(&batch, |vacancy| {
            (vacancy.pending_offer, vacancy.next_attempt_at) = (None, now);
            if let Some(wait) =
                retry_after.filter(|_| vacancy.last_refuser_with_outdated_records.replace(from) != Some(from))
            {
                vacancy.next_attempt_at = now + wait;
                return false;
            }
            vacancy.refusals_by_node.insert(from, (verdict.clone(), now + cooldown));
            let outdated = vacancy.refusals_by_node.values().filter(|(why, _)| *why == Verdict::StaleView);
            *verdict == Verdict::StaleView && outdated.count() == OUTDATED_REFUSERS_BEFORE_RECONCILING
        });
        let text = format!("{name} refused {workload}/{first}");
        ctx.emit_event(event(EventKind::OfferRefused, text).because(verdict.to_string()));
        (*verdict == Verdict::Unknown || has_missed_claim == Some(true)) && from != ctx.me
    }
}
