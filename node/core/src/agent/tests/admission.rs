//! Each reason to refuse an offer, with its text for people.

use super::bench::{Bench, OTHER};
use crate::agent::Response;
use crate::message::Offer;
use crate::workload::WorkloadSpec;
use crate::zones::Assignment;
use orbweave_model::{Resources, SlotRange, limit};
use orbweave_scheduler::rivals::Phase;
use orbweave_scheduler::verdict::Verdict;
use std::time::Duration;

/// What this node answers to an offer of the first slot, after something changed.
fn answer(change: impl FnOnce(&mut Bench, &mut Offer)) -> Response {
    let mut bench = Bench::new();
    let mut offer = bench.offer(0);
    change(&mut bench, &mut offer);
    bench.consider(&offer)
}

/// The text of a refusal.
fn refusal(change: impl FnOnce(&mut Bench, &mut Offer)) -> String {
    match answer(change) {
        Response::Answer(verdict) if verdict != Verdict::Fits => verdict.to_string(),
        other => panic!("{other:?} is no refusal"),
    }
}

fn slot(start: u32, end: u32) -> Response {
    Response::Claim(SlotRange { start, end })
}

#[test]
fn a_slot_is_claimed_if_no_rule_speaks_against_it() {
    assert_eq!(answer(|_, _| {}), slot(0, 1));
}

#[test]
fn a_workload_that_is_not_known_yet_is_refused() {
    let unknown = "does not know this generation yet";
    assert_eq!(refusal(|_, offer| offer.workload = "other".parse().unwrap()), unknown);
    assert_eq!(refusal(|_, offer| offer.generation = 2), unknown);
}

#[test]
fn a_node_that_leaves_takes_nothing() {
    assert_eq!(refusal(|bench, _| bench.is_leaving = true), "is leaving");
}

#[test]
fn a_node_without_most_of_its_zone_takes_nothing_that_ends_there() {
    let cut_off = "does not see most of its zone, and must not run this workload then";
    assert_eq!(refusal(|bench, _| bench.rest.is_cut_off = true), cut_off);
}

#[test]
fn a_slot_that_is_held_already_is_answered_once_its_claim_is_durable() {
    assert_eq!(answer(|bench, offer| bench.claim(offer)), Response::Wait);
    assert_eq!(answer(|bench, _| bench.hold(0)), Response::Answer(Verdict::Fits));
}

#[test]
fn a_slot_that_drains_here_is_refused() {
    let drains = |bench: &mut Bench, _: &mut Offer| {
        bench.hold(0);
        bench.claim_elsewhere(0, 2, Phase::Running);
    };
    assert_eq!(refusal(drains), "still ends an earlier instance of this replica");
}

#[test]
fn a_node_whose_disk_takes_no_writes_promises_nothing() {
    let fails = |bench: &mut Bench, _: &mut Offer| {
        bench.ctx.disk.turn(false, bench.ctx.now.mono);
    };
    assert_eq!(refusal(fails), "refuses the release: this node's disk takes no writes");
}

#[test]
fn an_offer_by_a_stale_view_is_refused() {
    let stale = "holds more of this workload than the placer knew";
    assert_eq!(refusal(|_, offer| offer.slot = 4), stale, "there are four slots");
    assert_eq!(refusal(|bench, _| bench.specify(|spec| *spec = WorkloadSpec::deletion(2))), stale);
    assert_eq!(refusal(|bench, _| bench.rest.assignment = Assignment::Elsewhere), stale);
    assert_eq!(refusal(|bench, _| bench.hold(1)), stale, "the placer knows of no slot here");
    assert_eq!(refusal(|bench, _| bench.claim_elsewhere(0, 1, Phase::Preparing)), stale);
}

#[test]
fn a_slot_that_another_node_runs_is_taken_only_if_that_is_gone_or_hands_it_over() {
    let runs = |is_suspected, relieves| {
        answer(|bench, offer| {
            bench.claim_elsewhere(0, 1, Phase::Running);
            offer.epoch_seen = 1;
            (bench.rest.is_suspected, bench.rest.relieves) = (is_suspected, relieves);
        })
    };
    assert_eq!(runs(false, false), Response::Answer(Verdict::StaleView));
    assert_eq!(runs(true, false), slot(0, 1));
    assert_eq!(runs(false, true), slot(0, 1), "{OTHER} offers it itself");
}

#[test]
fn a_slot_beyond_the_quota_is_refused() {
    let used_up = "knows that the quota of namespace default is used up";
    let beyond = |slot| {
        move |bench: &mut Bench, offer: &mut Offer| {
            bench.bound(2);
            offer.slot = slot;
        }
    };
    assert_eq!(refusal(beyond(2)), used_up);
    assert_eq!(answer(beyond(1)), slot(1, 2));
}

#[test]
fn a_claim_that_could_not_name_one_more_slot_takes_none() {
    let most = limit::SLOT_RANGES_MAX as u32;
    let fill = |count| {
        move |bench: &mut Bench, offer: &mut Offer| {
            bench.info.capacity = Resources { instances: u32::MAX, ..Resources::default() };
            bench.specify(|spec| spec.replicas = 4 * most);
            for apart in 0..count {
                let one = Offer { slot: 2 * apart, held: apart, ..offer.clone() };
                bench.claim(&one);
            }
            *offer = Offer { slot: 2 * count, held: count, ..offer.clone() };
        }
    };
    assert_eq!(refusal(fill(most)), "has no instance left");
    assert_eq!(answer(fill(most - 1)), slot(2 * (most - 1), 2 * most - 1));
}

#[test]
fn a_release_that_is_not_accepted_here_is_refused() {
    let text = refusal(|bench, _| bench.specify(|spec| spec.release = vec![1, 2, 3]));
    assert!(text.starts_with("refuses the release: "), "{text}");
}

#[test]
fn a_release_that_expired_after_its_deployment_is_accepted() {
    let month = Duration::from_secs(31 * 24 * 3_600);
    assert_eq!(answer(|bench, _| bench.ctx.now.wall = bench.ctx.now.wall + month), slot(0, 1));
}

#[test]
fn a_place_that_does_not_fit_says_why() {
    let full = Verdict::Cpu(500, 100);
    assert_eq!(refusal(|bench, _| bench.rest.verdict = full), "needs 500m of cpu, 100m are free");
}

#[test]
fn of_several_slots_as_many_are_taken_as_there_is_room_for() {
    let several = |instances| {
        answer(|bench, offer| {
            bench.info.capacity = Resources { instances, ..Resources::default() };
            bench.specify(|spec| spec.replicas = 4_096);
            offer.count = Some(4);
        })
    };
    assert_eq!(several(100), slot(0, 4));
    assert_eq!(several(3), slot(0, 3));
    let one_is_held = answer(|bench, offer| {
        bench.specify(|spec| spec.replicas = 4_096);
        bench.claim_elsewhere(2, 1, Phase::Running);
        offer.count = Some(4);
    });
    assert_eq!(one_is_held, slot(0, 2));
}
