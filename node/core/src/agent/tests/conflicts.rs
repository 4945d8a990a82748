//! Tests conflicting claims, and slots that should move to another node.

use super::bench::{Bench, NO_LEASE, shop};
use crate::exclusive::Exclusive;
use crate::workload::WorkloadSpec;
use crate::zones::SlotZoneAssignment;
use orbweave_model::NodeId;
use orbweave_scheduler::policy::{OVER_NODES, Policy, Spread};
use orbweave_scheduler::rivals::Phase;

fn exclusive() -> Exclusive {
    Exclusive { voters: (1..4).map(|n| NodeId([n; 32])).collect(), lease_ms: 10_000, next: None }
}

#[test]
fn losing_holder_keeps_running_until_the_winner_is_serving() {
    let mut bench = Bench::new();
    bench.hold(0);
    bench.claim_elsewhere(0, 2, Phase::Preparing);
    assert_eq!(bench.slots(), [(0, true)]);
    bench.mock.is_new = true;
    bench.claim_elsewhere(0, 2, Phase::Running);
    assert_eq!(bench.slots(), [(0, true)], "the claim of a node that just joined may be outdated");
    bench.mock.is_new = false;
    bench.claim_elsewhere(0, 2, Phase::Running);
    assert_eq!(bench.last_cause("is draining"), Some("other keeps the slot (epoch 2)"));
    bench.advance_secs(2);
    assert_eq!((bench.running.len(), bench.slots()), (0, vec![]));
}

#[test]
fn the_winner_of_a_slot_keeps_it() {
    let mut bench = Bench::new();
    bench.claim_elsewhere(0, 1, Phase::Draining);
    bench.hold(0);
    bench.claim_elsewhere(0, 1, Phase::Running);
    bench.advance_secs(2);
    assert_eq!(bench.slots(), [(0, true)]);
}

#[test]
fn slot_that_runs_in_another_zone_is_drained() {
    let mut bench = Bench::new();
    bench.hold(0);
    bench.mock.assignment = SlotZoneAssignment::RunningInOtherZone;
    bench.deploy(|_| {});
    assert_eq!(bench.last_cause("is draining"), Some("another zone keeps the slot"));
}

#[test]
fn a_drained_node_runs_its_slots_until_another_one_does() {
    let mut bench = Bench::new();
    bench.hold(0);
    bench.drain_this_node();
    bench.advance_secs(5);
    let why = bench.agent.yield_reason(&bench.view(), &shop(), 0, bench.mock.me);
    assert_eq!((why.as_deref(), bench.slots()), (Some("the replica's node is drained"), vec![(0, true)]));
    bench.claim_elsewhere(0, 1, Phase::Running);
    bench.advance_secs(2);
    assert_eq!(bench.slots(), []);
}

#[test]
fn highest_slots_yield_when_a_spread_limit_is_exceeded() {
    let mut bench = Bench::new();
    (0..3).for_each(|slot| bench.hold(slot));
    let spread = vec![Spread { over: OVER_NODES.into(), at_most: Some(2), max_skew: None }];
    bench.deploy(|spec| spec.policy = Some(Policy { spread, ..Policy::default() }));
    let yields = |slot| bench.agent.should_yield(&bench.view(), &shop(), slot, bench.mock.me);
    assert_eq!([0, 1, 2].map(yields), [false, false, true]);
}

#[test]
fn exclusive_work_runs_only_with_a_lease() {
    let mut bench = Bench::new();
    bench.has_lease = false;
    bench.deploy(|spec| spec.exclusive = Some(exclusive()));
    bench.hold(0);
    assert_eq!((bench.started, bench.slots()), (0, vec![(0, false)]));
    bench.has_lease = true;
    bench.deploy(|spec| spec.exclusive = Some(exclusive()));
    assert_eq!(bench.slots(), [(0, true)]);
    bench.has_lease = false;
    bench.agent.on_lease_expired(&mut bench.ctx, &(shop(), 0), NO_LEASE);
    bench.run_until_idle();
    assert_eq!((bench.running.len(), bench.slots()), (0, vec![(0, false)]));
    assert_eq!(bench.last_cause("is suspended on this node"), Some(NO_LEASE));
}

#[test]
fn exclusive_slot_stays_with_the_node_that_runs_it() {
    let mut bench = Bench::new();
    bench.deploy(|spec| spec.exclusive = Some(exclusive()));
    bench.hold(0);
    bench.claim_elsewhere(0, 9, Phase::Running);
    assert_eq!(bench.slots(), [(0, true)], "no other node can run the slot while this node has the lease");
    let mut bench = Bench::new();
    bench.has_lease = false;
    bench.deploy(|spec| spec.exclusive = Some(exclusive()));
    bench.hold(0);
    bench.claim_elsewhere(0, 0, Phase::Running);
    assert_eq!(
        (bench.last_cause("is released by this node"), bench.slots()),
        (Some("other is already running the slot"), vec![])
    );
}

#[test]
fn a_node_that_does_not_qualify_any_more_runs_its_slot_until_another_one_does() {
    let mut bench = Bench::new();
    bench.hold(0);
    let requires_workers = |spec: &mut WorkloadSpec| {
        spec.requires = "role=worker".parse().unwrap();
        spec.env.insert("KEY".to_owned(), "another value".to_owned());
    };
    bench.deploy(requires_workers);
    bench.advance_secs(5);
    let why = bench.agent.yield_reason(&bench.view(), &shop(), 0, bench.mock.me);
    assert_eq!(why.as_deref(), Some("its labels do not satisfy `role=worker`"));
    assert_eq!((bench.slots(), bench.started), (vec![(0, true)], 1), "the running instance is not replaced");
    bench.claim_elsewhere(0, 1, Phase::Running);
    bench.advance_secs(2);
    assert_eq!(bench.slots(), [(0, true)], "the other node does not qualify either");
    bench.label_other_node("role=worker");
    bench.claim_elsewhere(0, 2, Phase::Running);
    bench.advance_secs(2);
    assert_eq!(bench.slots(), []);
}

#[test]
fn nothing_starts_on_a_node_that_does_not_qualify_any_more() {
    let mut bench = Bench::new();
    bench.hold(0);
    bench.deploy(|spec| spec.requires = "role=worker".parse().unwrap());
    let running = *bench.running.first().unwrap();
    bench.fail(running);
    bench.advance_secs(5);
    assert_eq!((bench.slots(), bench.started), (vec![], 1));
}

#[test]
fn slot_is_drained_if_only_another_zone_qualifies() {
    let mut bench = Bench::new();
    bench.hold(0);
    bench.mock.has_remote_capacity = true;
    bench.deploy(|spec| spec.requires = "role=worker".parse().unwrap());
    let why = bench.last_cause("is draining");
    assert_eq!(why, Some("this node does not qualify: its labels do not satisfy `role=worker`"));
}
