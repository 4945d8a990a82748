//! Tests how a new revision replaces the previous one.

use super::bench::{Bench, shop};
use crate::protocol::reports::ServingReport;
use crate::workload::{Rollout, WorkloadSpec};
use orbweave_model::Hash;

/// Starts four slots on the first revision, then begins to roll out a second one, one slot at a time with a
/// settle time of two seconds.
fn rolling_out(starts_fail: bool) -> Bench {
    let mut bench = Bench::new();
    (0..4).for_each(|slot| bench.hold(slot));
    bench.starts_fail = starts_fail;
    update(&mut bench);
    bench
}

pub fn update(bench: &mut Bench) {
    let previous = Some(bench.catalogue.workloads()[&shop()].spec.revision());
    let rollout = Rollout {
        max_unavailable: 1,
        settle_ms: 2_000,
        paused: false,
        previous,
        attempt: None,
        proven: None,
    };
    bench.deploy(|spec: &mut WorkloadSpec| {
        spec.concurrency = 7;
        spec.rollout = Some(rollout);
    });
}

/// Returns the generation that each slot runs.
fn generations(bench: &Bench) -> Vec<Option<u64>> {
    let claim = bench.agent.build_claim(&shop());
    (0..4).map(|slot| claim.at(slot).and_then(|range| range.generation)).collect()
}

#[test]
fn new_revision_is_rolled_out_one_slot_at_a_time() {
    let mut bench = rolling_out(false);
    assert_eq!(generations(&bench), [2, 1, 1, 1].map(Some));
    bench.advance_secs(1);
    assert_eq!(generations(&bench), [2, 1, 1, 1].map(Some));
    bench.advance_secs(1);
    // The first slot has settled, so the others follow in order.
    assert_eq!(generations(&bench), [2, 2, 1, 1].map(Some));
    bench.advance_secs(6);
    assert_eq!(generations(&bench), [2, 2, 2, 2].map(Some));
    assert!(bench.agent.rollout_progress(&bench.view(), &shop()).is_some_and(|progress| progress.is_over));
}

#[test]
fn revision_that_fails_to_start_is_rolled_back() {
    let mut bench = rolling_out(true);
    bench.advance_secs(5);
    assert_eq!(bench.last_cause("is rolled back"), None);
    bench.advance_secs(1);
    assert_eq!(bench.last_cause("generation 2 of shop is rolled back"), Some("3 failures: it trapped"));
    let progress = bench.agent.rollout_progress(&bench.view(), &shop()).unwrap();
    assert_eq!((progress.failed, progress.updated), (Some(bench.mock.me), 0));
    let started = bench.started;
    bench.advance_secs(60);
    assert_eq!((bench.started, bench.running.len()), (started, 4), "the previous revision keeps running");
}

/// Reports successes and failures for the instance in slot 0.
fn serve(bench: &mut Bench, (successes, failures): (u32, u32)) {
    let instance = bench.agent.slots()[&(shop(), 0)].running_instance_id().unwrap();
    let report = ServingReport { instance, successes, failures, error: "status 500".to_owned() };
    bench.agent.on_serving_reports(&mut bench.ctx, &bench.catalogue, &[report]);
    bench.run_until_idle();
}

#[test]
fn revision_that_fails_far_more_requests_is_rolled_back() {
    for (case, before, after, delay_s, generation) in [
        ("all fail", (50, 0), (0, 10), 0, 1),
        ("a third fails", (50, 0), (40, 20), 0, 1),
        ("all slots have settled", (50, 0), (0, 10), 30, 1),
        ("the probation is over", (50, 0), (0, 50), 61, 2),
        ("requests are rare", (50, 0), (0, 10), 61, 1),
        ("too few failures", (50, 0), (0, 9), 0, 2),
        ("slightly worse", (50, 0), (90, 10), 0, 2),
        ("the previous one failed too", (20, 30), (0, 50), 0, 2),
        ("too few requests before", (9, 0), (0, 50), 0, 2),
    ] {
        let mut bench = Bench::new();
        (0..4).for_each(|slot| bench.hold(slot));
        serve(&mut bench, before);
        update(&mut bench);
        serve(&mut bench, (1, 0));
        bench.advance_secs(delay_s);
        serve(&mut bench, after);
        bench.advance_secs(10);
        assert_eq!(generations(&bench), [Some(generation); 4], "{case}");
        let cause = bench.last_cause("is rolled back");
        assert_eq!(
            cause.is_some_and(|cause| cause.ends_with("0 % before: status 500")),
            generation == 1,
            "{case}"
        );
    }
}

#[test]
fn a_bad_revision_is_rolled_back_each_time_that_it_is_deployed() {
    let mut bench = Bench::new();
    bench.hold(0);
    for round in 1..=2 {
        serve(&mut bench, (50, 0));
        update(&mut bench);
        serve(&mut bench, (0, 50));
        assert_eq!(bench.events.iter().filter(|(text, _)| text.contains("is rolled back")).count(), round);
        // Like `deploy` after a rollback, keep the revision to return to.
        let rollout = bench.catalogue.workloads()[&shop()].spec.rollout.clone();
        bench.deploy(|spec| spec.rollout = rollout);
        bench.advance_secs(100);
    }
}

#[test]
fn an_empty_slot_runs_the_previous_revision_until_the_new_component_has_arrived() {
    let mut bench = Bench::new();
    bench.hold(0);
    let (hash, release) = (Hash::of(b"other"), bench.papers.release("other", bench.ctx.now.wall));
    let previous = Some(bench.catalogue.workloads()[&shop()].spec.revision());
    let rollout = Rollout {
        max_unavailable: 1,
        settle_ms: 2_000,
        paused: false,
        previous,
        attempt: None,
        proven: None,
    };
    bench.stalled = Some(hash);
    bench.deploy(|spec| (spec.release, spec.rollout) = (release, Some(rollout)));
    bench.fail(*bench.running.first().unwrap());
    bench.advance_secs(4);
    assert_eq!(bench.slots(), [(0, false)]);
    bench.advance_secs(2);
    assert_eq!((bench.slots(), generations(&bench)[0]), (vec![(0, true)], Some(1)));

    bench.agent.on_component_fetched(&mut bench.ctx, &bench.catalogue, hash, &Ok(()), true);
    bench.advance_secs(1);
    assert_eq!((bench.slots(), generations(&bench)[0]), (vec![(0, true)], Some(2)));
}
