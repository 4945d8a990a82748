//! Tests each reason for refusing an offer, and its user-facing text.

use super::bench::{Bench, OTHER};
use crate::agent::OfferDecision;
use crate::claim::EPOCH_MAX;
use crate::exclusive::Exclusive;
use crate::message::Offer;
use crate::workload::WorkloadSpec;
use crate::zones::SlotZoneAssignment;
use orbweave_model::{Resources, SlotRange, limit};
use orbweave_scheduler::rivals::{Phase, Reconcile};
use orbweave_scheduler::verdict::Verdict;
use std::time::Duration;

/// Applies `change` to a fresh bench, and returns the decision on an offer of slot 0.
fn decide(change: impl FnOnce(&mut Bench, &mut Offer)) -> OfferDecision {
    let mut bench = Bench::new();
    let mut offer = bench.offer(0);
    change(&mut bench, &mut offer);
    bench.evaluate_offer(&offer)
}

/// Applies `change` to a fresh bench, and returns the text of the refusal. Panics if the offer is accepted.
fn refusal(change: impl FnOnce(&mut Bench, &mut Offer)) -> String {
    match decide(change) {
        OfferDecision::Respond(verdict) if verdict != Verdict::Fits => verdict.to_string(),
        other => panic!("{other:?} is not a refusal"),
    }
}

fn claims_slots(start: u32, end: u32) -> OfferDecision {
    OfferDecision::Claim(SlotRange { start, end })
}

#[test]
fn slot_is_claimed_if_no_rule_refuses_it() {
    assert_eq!(decide(|_, _| {}), claims_slots(0, 1));
}

#[test]
fn a_workload_that_is_not_known_yet_is_refused() {
    let unknown = "has not received this generation yet";
    assert_eq!(refusal(|_, offer| offer.workload = "other".parse().unwrap()), unknown);
    assert_eq!(refusal(|_, offer| offer.generation = 2), unknown);
}

#[test]
fn leaving_node_refuses_offers() {
    assert_eq!(refusal(|bench, _| bench.is_leaving = true), "is leaving");
}

#[test]
fn cut_off_node_refuses_workloads_that_need_a_majority() {
    let cut_off = "cannot reach a majority of its zone, which this workload requires";
    assert_eq!(refusal(|bench, _| bench.mock.is_cut_off = true), cut_off);
}

#[test]
fn offer_of_a_held_slot_is_accepted_once_its_claim_is_durable() {
    assert_eq!(decide(|bench, offer| bench.claim(offer)), OfferDecision::WaitForDurableClaim);
    assert_eq!(decide(|bench, _| bench.hold(0)), OfferDecision::Respond(Verdict::Fits));
}

#[test]
fn draining_slot_is_refused() {
    let drains = |bench: &mut Bench, _: &mut Offer| {
        bench.hold(0);
        bench.claim_elsewhere(0, 2, Phase::Running);
    };
    assert_eq!(refusal(drains), "is still stopping an earlier instance of this replica");
}

#[test]
fn node_with_an_unwritable_disk_refuses_offers() {
    let fails = |bench: &mut Bench, _: &mut Offer| {
        bench.ctx.disk.set_writable(false, bench.ctx.now.mono);
    };
    assert_eq!(refusal(fails), "refuses the release: this node's disk is not writable");
}

#[test]
fn offer_based_on_a_stale_view_is_refused() {
    let stale = "holds more replicas of this workload than the placer expected";
    assert_eq!(refusal(|_, offer| offer.slot = 4), stale, "there are four slots");
    assert_eq!(refusal(|bench, _| bench.deploy(|spec| *spec = WorkloadSpec::deletion(2))), stale);
    assert_eq!(refusal(|bench, _| bench.mock.assignment = SlotZoneAssignment::PreparingInOtherZone), stale);
    assert_eq!(refusal(|bench, _| bench.hold(1)), stale, "the placer has seen no slot on this node");
    assert_eq!(refusal(|bench, _| bench.claim_elsewhere(0, 1, Phase::Preparing)), stale);
}

#[test]
fn running_slot_is_taken_only_if_its_holder_is_suspected_or_hands_it_over() {
    let runs = |is_suspected, relieves| {
        decide(|bench, offer| {
            bench.claim_elsewhere(0, 1, Phase::Running);
            offer.epoch_seen = 1;
            (bench.mock.is_suspected, bench.mock.may_relieve) = (is_suspected, relieves);
        })
    };
    assert_eq!(runs(false, false), OfferDecision::Respond(Verdict::StaleView));
    assert_eq!(runs(true, false), claims_slots(0, 1));
    assert_eq!(runs(false, true), claims_slots(0, 1), "{OTHER} offers it itself");
}

#[test]
fn the_slot_of_a_suspected_holder_is_not_claimed_only_to_be_released() {
    let offer_with = |epoch, score, change: fn(&mut WorkloadSpec)| {
        decide(|bench, offer| {
            bench.deploy(change);
            bench.claim_elsewhere(0, epoch, Phase::Running);
            (offer.epoch_seen, offer.score, bench.mock.is_suspected) = (epoch, score, true);
        })
    };
    let stale = OfferDecision::Respond(Verdict::StaleView);
    assert_eq!(offer_with(1, 0, |spec| spec.reconcile = Some(Reconcile::KeepOriginal)), stale);
    assert_eq!(offer_with(1, -1, |spec| spec.reconcile = Some(Reconcile::BestScore)), stale);
    assert_eq!(offer_with(1, 1, |spec| spec.reconcile = Some(Reconcile::BestScore)), claims_slots(0, 1));
    assert_eq!(offer_with(EPOCH_MAX, -1, |_| {}), stale);
    let make_exclusive = |spec: &mut WorkloadSpec| {
        spec.exclusive = Some(Exclusive { voters: vec![OTHER], lease_ms: 10_000, next: None });
    };
    assert_eq!(offer_with(1, 0, make_exclusive), stale);
}

#[test]
fn a_slot_that_was_released_right_after_its_claim_is_refused_for_a_second() {
    let mut bench = Bench::new();
    bench.mock.may_relieve = true;
    bench.claim_elsewhere(0, EPOCH_MAX, Phase::Running);
    let offer = Offer { epoch_seen: EPOCH_MAX, score: -1, ..bench.offer(0) };
    bench.claim(&offer);
    bench.run_until_idle();
    assert_eq!(bench.slots(), []);
    assert_eq!(bench.evaluate_offer(&offer), OfferDecision::Respond(Verdict::StaleView));
    bench.advance_secs(1);
    assert_eq!(bench.evaluate_offer(&offer), claims_slots(0, 1));
}

#[test]
fn a_slot_beyond_the_quota_is_refused() {
    let used_up = "reports that the quota of namespace default is exhausted";
    let beyond = |slot| {
        move |bench: &mut Bench, offer: &mut Offer| {
            bench.set_quota(2);
            offer.slot = slot;
        }
    };
    assert_eq!(refusal(beyond(2)), used_up);
    assert_eq!(decide(beyond(1)), claims_slots(1, 2));
}

#[test]
fn offer_is_refused_when_the_claim_is_full() {
    let max_ranges = limit::SLOT_RANGES_MAX as u32;
    let fill = |count| {
        move |bench: &mut Bench, offer: &mut Offer| {
            bench.info.capacity = Resources { instances: u32::MAX, ..Resources::default() };
            bench.deploy(|spec| spec.replicas = 4 * max_ranges);
            for index in 0..count {
                let one = Offer { slot: 2 * index, held: index, ..offer.clone() };
                bench.claim(&one);
            }
            *offer = Offer { slot: 2 * count, held: count, ..offer.clone() };
        }
    };
    assert_eq!(refusal(fill(max_ranges)), "has no capacity for another replica");
    assert_eq!(decide(fill(max_ranges - 1)), claims_slots(2 * (max_ranges - 1), 2 * max_ranges - 1));
}

#[test]
fn a_release_that_is_not_accepted_here_is_refused() {
    let text = refusal(|bench, _| bench.deploy(|spec| spec.release = vec![1, 2, 3]));
    assert!(text.starts_with("refuses the release: "), "{text}");
}

#[test]
fn a_release_that_expired_after_its_deployment_is_accepted() {
    let month = Duration::from_secs(31 * 24 * 3_600);
    assert_eq!(decide(|bench, _| bench.ctx.now.wall = bench.ctx.now.wall + month), claims_slots(0, 1));
}

#[test]
fn node_that_does_not_fit_reports_the_reason() {
    let full = Verdict::Cpu(500, 100);
    assert_eq!(refusal(|bench, _| bench.mock.verdict = full), "needs 500m of cpu, 100m are free");
}

#[test]
fn multi_slot_offer_is_accepted_up_to_the_free_capacity() {
    let several = |instances| {
        decide(|bench, offer| {
            bench.info.capacity = Resources { instances, ..Resources::default() };
            bench.deploy(|spec| spec.replicas = 4_096);
            offer.count = Some(4);
        })
    };
    assert_eq!(several(100), claims_slots(0, 4));
    assert_eq!(several(3), claims_slots(0, 3));
    let one_is_held = decide(|bench, offer| {
        bench.deploy(|spec| spec.replicas = 4_096);
        bench.claim_elsewhere(2, 1, Phase::Running);
        offer.count = Some(4);
    });
    assert_eq!(one_is_held, claims_slots(0, 2));
}
