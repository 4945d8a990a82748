//! Tests the requests of a holder that other nodes take over its slots.

use super::bench::{Bench, OTHER, shop};
use super::rollouts::update;
use crate::agent::OfferDecision;
use crate::claim::{Claim, ClaimRange};
use crate::claim_fields::{ClaimFields, MoveReason, MoveRequest};
use crate::zones::SlotZoneAssignment;
use orbweave_scheduler::rivals::Phase;
use orbweave_scheduler::verdict::Verdict;

fn holding_one_slot() -> Bench {
    let mut bench = Bench::new();
    bench.mock.has_other_candidate = true;
    bench.hold(0);
    bench
}

fn request(bench: &Bench) -> Option<(Option<u32>, MoveReason)> {
    let request = bench.catalogue.claim_fields(&shop(), bench.mock.me).move_request?;
    Some((request.slot, request.reason))
}

fn is_rolled_back(bench: &Bench) -> bool {
    bench.agent.is_rolled_back(&bench.catalogue, &shop())
}

#[test]
fn a_stopping_node_waits_only_while_a_replica_may_still_move() {
    for (has_candidate, claim, wait_s) in [
        (false, None, 0),
        (true, None, 4),
        (true, Some(Phase::Preparing), 15),
        (true, Some(Phase::Running), 0),
    ] {
        let mut bench = holding_one_slot();
        bench.mock.has_other_candidate = has_candidate;
        bench.agent.start_handover(bench.ctx.now.mono);
        bench.run_until_idle();
        assert_eq!(request(&bench), Some((None, MoveReason::STOPPING)));
        assert_eq!(bench.evaluate_offer(&bench.offer(1)), OfferDecision::Respond(Verdict::Leaving));
        claim.into_iter().for_each(|phase| bench.claim_elsewhere(0, 2, phase));
        while !bench.agent.is_handover_finished(bench.ctx.now.mono, &bench.view()) {
            assert_eq!(bench.slots(), [(0, true)]);
            bench.advance_secs(1);
        }
        assert_eq!(bench.elapsed().as_secs(), wait_s, "{has_candidate}, {claim:?}");
    }
}

#[test]
fn a_stopping_node_turns_to_other_zones_if_its_own_takes_nothing() {
    for (has_candidate, assignment, wait_s, why) in [
        (false, SlotZoneAssignment::Vacant, 10, Some("no other node took it in time")),
        (false, SlotZoneAssignment::PreparingInOtherZone, 15, Some("the replacement did not start in time")),
        (true, SlotZoneAssignment::RunningInOtherZone, 6, None),
    ] {
        let mut bench = holding_one_slot();
        (bench.mock.has_other_candidate, bench.mock.has_remote_capacity) = (has_candidate, true);
        bench.agent.start_handover(bench.ctx.now.mono);
        bench.run_until_idle();
        let first = if has_candidate { MoveReason::STOPPING } else { MoveReason::LEAVING_ZONE };
        assert_eq!(request(&bench), Some((None, first)));
        bench.advance_secs(5);
        assert_eq!(request(&bench), Some((None, MoveReason::LEAVING_ZONE)));
        bench.mock.assignment = assignment;
        while !bench.agent.is_handover_finished(bench.ctx.now.mono, &bench.view()) {
            bench.advance_secs(1);
        }
        let reported = bench.agent.pending_handovers(&bench.view()).next().map(|(_, of)| of.explain());
        assert_eq!((bench.elapsed().as_secs(), reported), (wait_s, why), "{assignment:?}");
    }
}

#[test]
fn a_failing_revision_is_rolled_back_if_no_other_node_tries_it_in_time() {
    let mut bench = holding_one_slot();
    bench.starts_fail = true;
    update(&mut bench);
    bench.advance_secs(67);
    assert_eq!(request(&bench), Some((Some(0), MoveReason::FAILING_REVISION)));
    assert_eq!((is_rolled_back(&bench), bench.started, bench.slots()), (false, 4, vec![(0, true)]));
    bench.advance_secs(2);
    assert_eq!((is_rolled_back(&bench), request(&bench)), (true, None));
}

#[test]
fn the_second_node_rolls_back_even_if_the_first_has_released_its_slot() {
    let mut bench = holding_one_slot();
    bench.starts_fail = true;
    update(&mut bench);
    let failing_revision = Some(bench.catalogue.workloads()[&shop()].revision_mark());
    for fields in [ClaimFields { failing_revision, ..ClaimFields::default() }, ClaimFields::default()] {
        bench.catalogue.set_claim_fields(&shop(), OTHER, fields);
        bench.claim_elsewhere(1, 1, Phase::Running);
    }
    bench.advance_secs(6);
    assert_eq!(bench.last_cause("is rolled back"), Some("3 failures: it trapped"));
}

#[test]
fn a_revision_that_does_not_fit_waits_for_another_node_or_for_capacity() {
    let mut bench = holding_one_slot();
    let memory_bytes = bench.info.capacity.memory_bytes + 1;
    bench.deploy(|spec| spec.need.memory_bytes = memory_bytes);
    bench.advance_secs(5);
    assert_eq!(request(&bench), Some((Some(0), MoveReason::NO_CAPACITY)));
    assert_eq!((bench.started, bench.slots()), (1, vec![(0, true)]));
    bench.info.capacity.memory_bytes = memory_bytes;
    bench.advance_secs(1);
    assert_eq!((bench.started, request(&bench)), (2, None));
}

#[test]
fn a_holder_does_not_yield_for_a_request_that_it_has_withdrawn() {
    let mut bench = holding_one_slot();
    let move_request = Some(MoveRequest { slot: Some(0), reason: MoveReason::NO_CAPACITY });
    let yields = [bench.mock.me, OTHER].map(|holder| {
        bench.catalogue.set_claim_fields(&shop(), holder, ClaimFields { move_request, ..Default::default() });
        bench.agent.should_yield(&bench.view(), &shop(), 0, holder)
    });
    assert_eq!(yields, [false, true]);
}

#[test]
fn a_node_with_a_failing_plugin_takes_only_slots_that_run_nowhere() {
    let mut bench = holding_one_slot();
    bench.agent.set_workloads_with_failing_plugin([shop()].into());
    bench.run_until_idle();
    assert_eq!(request(&bench), Some((None, MoveReason::FAILING_PLUGIN)));
    bench.catalogue.set_claim_fields(&shop(), OTHER, bench.catalogue.claim_fields(&shop(), bench.mock.me));
    bench.claim_elsewhere(1, 0, Phase::Running);
    assert_eq!(bench.evaluate_offer(&bench.offer(1)), OfferDecision::Respond(Verdict::BackingOff));
    assert!(matches!(bench.evaluate_offer(&bench.offer(2)), OfferDecision::Claim(_)));
    bench.agent.set_workloads_with_failing_plugin([].into());
    bench.run_until_idle();
    assert_eq!(request(&bench), None);
}

#[test]
fn a_revision_that_has_worked_elsewhere_is_never_rolled_back_by_this_node() {
    let mut bench = holding_one_slot();
    bench.claim_elsewhere(1, 1, Phase::Running);
    bench.starts_fail = true;
    update(&mut bench);
    bench.advance_secs(10);
    assert_eq!(request(&bench), None, "the other holder tries first");
    let settled = Some(bench.catalogue.workloads()[&shop()].revision_mark());
    let range = ClaimRange { settled, ..ClaimRange::one(1, 1, Phase::Running, 0, Some(2)) };
    for claim in [Claim::of([range].into_iter()), Claim::default()] {
        bench.catalogue.on_claim(&mut bench.ctx, shop(), OTHER, claim.into());
        bench.advance_secs(100);
        assert_eq!(request(&bench), Some((Some(0), MoveReason::FAILING_REVISION)));
        assert_eq!((is_rolled_back(&bench), bench.slots()), (false, vec![(0, true)]));
    }
    bench.starts_fail = false;
    bench.advance_secs(65);
    assert_eq!(bench.catalogue.claim_fields(&shop(), bench.mock.me), ClaimFields::default());
}
