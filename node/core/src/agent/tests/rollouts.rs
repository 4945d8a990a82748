//! Tests how a new revision replaces the previous one.

use super::bench::{Bench, shop};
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

#[test]
fn a_slot_that_waits_for_capacity_resumes_the_previous_revision_after_a_restart() {
    let mut bench = Bench::new();
    bench.hold(0);
    let (previous, capacity) = (bench.catalogue.workloads()[&shop()].spec.revision(), bench.info.capacity);
    bench.deploy(|spec| {
        spec.need.memory_bytes = capacity.memory_bytes + 1;
        let previous = Some(previous);
        spec.rollout = Some(Rollout {
            max_unavailable: 4,
            settle_ms: 0,
            paused: false,
            previous,
            attempt: None,
            proven: None,
        });
    });
    assert_eq!(generations(&bench)[0], Some(1));
    bench.agent = crate::agent::Agent::new(100);
    bench.agent.restore_slots(&bench.ctx, &bench.catalogue);
    bench.advance_secs(5);
    assert_eq!(generations(&bench)[0], Some(1));
    bench.info.capacity.memory_bytes += 1;
    bench.advance_secs(1);
    assert_eq!(generations(&bench)[0], Some(2));
}

#[test]
fn a_failing_holder_in_another_zone_does_not_hold_up_the_rollout() {
    use crate::claim::{Claim, ClaimRange};
    use crate::claim_fields::{AllotmentFields, FailingSlots};
    let mut bench = Bench::new();
    (1..4).for_each(|slot| bench.hold(slot));
    let claim = Claim::of(
        [ClaimRange::one(0, 1, orbweave_scheduler::rivals::Phase::Running, 0, Some(1))].into_iter(),
    );
    bench.mock.remote = Some((claim.clone(), AllotmentFields::default()));
    update(&mut bench);
    bench.advance_secs(10);
    assert_eq!(generations(&bench), [None, Some(1), Some(1), Some(1)]);
    let revision_mark = bench.catalogue.workloads()[&shop()].revision_mark();
    let failing_slots = Some(FailingSlots { revision_mark, slots: orbweave_model::Slots::range(0, 1) });
    bench.mock.remote = Some((claim, AllotmentFields { failing_slots, ..AllotmentFields::default() }));
    bench.review(&shop());
    bench.advance_secs(10);
    assert_eq!(generations(&bench), [None, Some(2), Some(2), Some(2)]);
}
