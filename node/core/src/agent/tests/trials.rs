//! Tests how failing requests are attributed to a revision.

use super::bench::{Bench, OTHER, shop};
use super::rollouts::update;
use crate::claim_fields::{ClaimFields, MoveReason};
use crate::protocol::reports::ServingReport;
use orbweave_scheduler::rivals::Phase;
use std::time::Duration;

fn generation(bench: &Bench) -> u64 {
    bench.agent.build_claim(&shop()).at(0).and_then(|range| range.generation).unwrap()
}

/// Reports successes and failures for the instance in slot 0.
fn serve(bench: &mut Bench, (successes, failures): (u32, u32)) {
    let instance = bench.agent.slots()[&(shop(), 0)].running_instance_id().unwrap();
    let error = "status 500".to_owned();
    let report = ServingReport { instance, successes, failures, error, shed: 0, busy_time: Duration::ZERO };
    bench.agent.on_serving_reports(&mut bench.ctx, &bench.catalogue, &[report]);
    bench.run_until_idle();
}

/// Serves requests for `seconds`. `outcomes` gets the second, and whether the newest revision runs.
fn serve_for(bench: &mut Bench, seconds: u64, outcomes: impl Fn(u64, bool) -> (u32, u32)) {
    for second in 0..seconds {
        let is_new = generation(bench) == bench.catalogue.workloads()[&shop()].spec.generation;
        serve(bench, outcomes(second, is_new));
        bench.advance_secs(1);
    }
}

fn updated(before: (u32, u32)) -> Bench {
    let mut bench = Bench::new();
    (0..4).for_each(|slot| bench.hold(slot));
    serve(&mut bench, before);
    update(&mut bench);
    serve(&mut bench, (1, 0));
    bench
}

fn only_new_fails(_: u64, is_new: bool) -> (u32, u32) {
    if is_new { (0, 10) } else { (10, 0) }
}

fn assert_outcome(bench: &mut Bench, is_rolled_back: bool, case: &str) {
    bench.advance_secs(60);
    let progress = bench.agent.rollout_progress(&bench.view(), &shop()).unwrap();
    let expected = if is_rolled_back { (true, 0, 0) } else { (false, 4, 4) };
    assert_eq!((progress.failed.is_some(), progress.updated, progress.settled), expected, "{case}");
    let cause = bench.last_cause("is rolled back");
    assert_eq!(
        cause.is_some_and(|cause| cause.ends_with("0 % before: status 500")),
        is_rolled_back,
        "{case}"
    );
}

#[test]
fn revision_that_fails_far_more_requests_is_rolled_back() {
    for (case, old, new, delay_s, is_rolled_back) in [
        ("all fail", (50, 0), (0, 10), 0, true),
        ("a third fails", (50, 0), (40, 20), 0, true),
        ("all slots have settled", (50, 0), (0, 10), 30, true),
        ("the probation is over", (50, 0), (0, 50), 61, false),
        ("requests are rare", (50, 0), (0, 10), 61, true),
        ("slightly worse", (50, 0), (90, 10), 0, false),
        ("the previous one failed too", (20, 30), (0, 50), 0, false),
    ] {
        let mut bench = updated(old);
        bench.advance_secs(delay_s);
        serve_for(&mut bench, 10, |_, is_new| if is_new { new } else { old });
        assert_outcome(&mut bench, is_rolled_back, case);
    }
}

#[test]
fn a_node_that_never_served_the_previous_revision_tries_it_but_only_after_a_recent_update() {
    for (delay_s, is_rolled_back) in [(0, true), (3_601, false)] {
        let mut bench = updated((0, 0));
        bench.advance_secs(delay_s);
        serve_for(&mut bench, 10, only_new_fails);
        assert_outcome(&mut bench, is_rolled_back, &format!("after {delay_s} s"));
    }
}

#[test]
fn failures_that_the_revision_does_not_cause_roll_nothing_back() {
    type CountsAt = fn(u64) -> (u32, u32);
    let cases: [(&str, CountsAt); 5] = [
        ("too few failures", |second| if second == 0 { (0, 9) } else { (0, 0) }),
        ("a backend fails", |_| (0, 10)),
        ("a client provokes errors", |_| (20, 10)),
        ("a backend recovers during the trial", |second| if second == 0 { (0, 20) } else { (20, 0) }),
        ("the requests end during the trial", |second| if second == 0 { (0, 20) } else { (0, 0) }),
    ];
    for (case, outcomes) in cases {
        let mut bench = updated((50, 0));
        serve_for(&mut bench, 30, |second, _| outcomes(second));
        assert_outcome(&mut bench, false, case);
    }
}

#[test]
fn another_holder_confirms_or_refutes_the_result() {
    for (is_failing, is_serving, rolled_back_after_s) in
        [(true, false, Some(1)), (false, false, Some(22)), (false, true, None)]
    {
        let mut bench = Bench::new();
        bench.hold(0);
        bench.claim_elsewhere(1, 1, Phase::Running);
        serve(&mut bench, (50, 0));
        update(&mut bench);
        serve_for(&mut bench, 3, only_new_fails);
        assert_eq!((generation(&bench), bench.last_cause("is rolled back")), (1, None));
        let mark = bench.catalogue.workloads()[&shop()].revision_mark();
        let (failing_revision, serving_revision) = (is_failing.then_some(mark), is_serving.then_some(mark));
        let fields = ClaimFields { failing_revision, serving_revision, ..ClaimFields::default() };
        bench.catalogue.set_claim_fields(&shop(), OTHER, fields);
        bench.advance_secs(rolled_back_after_s.unwrap_or(100));
        assert_eq!(bench.last_cause("is rolled back").is_some(), rolled_back_after_s.is_some());
        let request = bench.agent.build_claim_fields(&bench.catalogue, &shop()).move_request;
        assert_eq!(request.map(|request| request.reason), is_serving.then_some(MoveReason::FAILING_REVISION));
        assert_eq!(generation(&bench), 1);
    }
}

#[test]
fn a_holder_reports_that_the_revision_works_when_another_reports_that_it_fails() {
    let mut bench = updated((50, 0));
    let mark = bench.catalogue.workloads()[&shop()].revision_mark();
    serve(&mut bench, (50, 0));
    assert_eq!(bench.agent.build_claim_fields(&bench.catalogue, &shop()).serving_revision, None);
    bench.catalogue.set_claim_fields(
        &shop(),
        OTHER,
        ClaimFields { failing_revision: Some(mark), ..ClaimFields::default() },
    );
    bench.claim_elsewhere(3, 0, Phase::Preparing);
    assert_eq!(bench.agent.build_claim_fields(&bench.catalogue, &shop()).serving_revision, Some(mark));
}

#[test]
fn a_bad_revision_is_rolled_back_each_time_that_it_is_deployed() {
    let mut bench = Bench::new();
    bench.hold(0);
    for round in 1..=2 {
        serve(&mut bench, (50, 0));
        update(&mut bench);
        serve_for(&mut bench, 5, only_new_fails);
        assert_eq!(bench.events.iter().filter(|(text, _)| text.contains("is rolled back")).count(), round);
        // Like `deploy` after a rollback, keep the revision to return to.
        let rollout = bench.catalogue.workloads()[&shop()].spec.rollout.clone();
        bench.deploy(|spec| spec.rollout = rollout);
        bench.advance_secs(100);
    }
}
