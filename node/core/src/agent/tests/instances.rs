//! Tests how instances are started, retried and stopped.

use super::bench::{Bench, shop};
use crate::agent::PendingClaim;
use crate::catalogue::Pin;
use crate::context::AfterCommitAction;
use crate::fleet_records::Stage;
use crate::workload::Revision;
use orbweave_model::InstanceId;
use orbweave_scheduler::contract::{Contract, Replace};
use orbweave_scheduler::rivals::Phase;

#[test]
fn a_slot_runs_once_its_claim_is_durable() {
    let mut bench = Bench::new();
    bench.claim(&bench.offer(0));
    let claims = bench.agent.take_due_claims(bench.ctx.now.mono);
    bench.run_until_idle();
    assert_eq!((bench.started, bench.slots()), (0, vec![(0, false)]));
    let [(_, PendingClaim { after_commit_actions: after, .. })] = &claims[..] else { panic!("{claims:?}") };
    let [AfterCommitAction::StartClaimedSlots { slots, .. }, AfterCommitAction::AcceptOffer { slot: 0, .. }] =
        after[..]
    else {
        panic!("{after:?}")
    };
    bench.agent.on_claim_durable(&mut bench.ctx, &shop(), slots);
    bench.run_until_idle();
    assert_eq!((bench.running.len(), bench.slots()), (1, vec![(0, true)]));
}

#[test]
fn all_slots_of_a_workload_wait_for_one_fetch() {
    let mut bench = Bench::new();
    bench.claim(&bench.offer(0));
    bench.claim(&bench.offer(1));
    bench.run_until_idle();
    assert_eq!((bench.fetched, bench.running.len()), (1, 2));
    assert_eq!(bench.accepted, [0, 1]);
}

#[test]
fn failing_instance_is_retried_with_backoff_and_then_released() {
    let mut bench = Bench::new();
    bench.starts_fail = true;
    bench.hold(0);
    let mut starts = vec![0];
    while !bench.slots().is_empty() {
        let before = bench.started;
        bench.advance_secs(1);
        if bench.started > before {
            starts.push(bench.elapsed().as_secs());
        }
    }
    assert_eq!(starts, [0, 2, 6]);
    assert_eq!(bench.last_cause("is released by this node"), Some("failed 3 times: it trapped"));
    let backs_off = |bench: &Bench| bench.agent.is_backing_off(bench.ctx.now.mono, &shop());
    assert!(backs_off(&bench));
    bench.advance_secs(15);
    assert!(backs_off(&bench));
    bench.advance_secs(1);
    assert!(!backs_off(&bench), "it may be offered here again");
}

#[test]
fn backoff_grows_when_a_workload_fails_here_repeatedly() {
    let mut bench = Bench::new();
    bench.starts_fail = true;
    let mut pauses = Vec::new();
    for _ in 0..3 {
        bench.hold(0);
        bench.advance_secs(6);
        let since = bench.elapsed();
        while bench.agent.is_backing_off(bench.ctx.now.mono, &shop()) {
            bench.advance_secs(1);
        }
        pauses.push((bench.elapsed() - since).as_secs());
    }
    assert_eq!(pauses, [16, 32, 60]);
}

#[test]
fn new_revision_does_not_wait_for_the_retry_of_the_old_one() {
    let mut bench = Bench::new();
    bench.starts_fail = true;
    bench.hold(0);
    bench.starts_fail = false;
    bench.deploy(|_| {});
    assert!(bench.running.is_empty(), "the same revision waits");
    bench.deploy(|spec| spec.env.extend([("FIXED".to_owned(), "1".to_owned())]));
    assert_eq!(bench.running.len(), 1);
}

#[test]
fn new_revision_ends_the_backoff_of_its_workload() {
    let mut bench = Bench::new();
    bench.starts_fail = true;
    bench.hold(0);
    bench.advance_secs(6);
    bench.deploy(|_| {});
    assert!(bench.agent.is_backing_off(bench.ctx.now.mono, &shop()));
    bench.deploy(|spec| spec.env.extend([("FIXED".to_owned(), "1".to_owned())]));
    assert!(!bench.agent.is_backing_off(bench.ctx.now.mono, &shop()));
}

fn deviate(bench: &mut Bench, has_earlier_revision: bool) {
    let desired = &bench.catalogue.workloads()[&shop()];
    let pin = |revision: Revision| Pin {
        stage: Stage::Deviating,
        downloads_newest: false,
        revision_hash: revision.run_key(),
        revision,
        author: desired.record.id().author,
        release: desired.release.clone(),
        config: Default::default(),
        before_deviation: None,
    };
    let mut fix = desired.spec.revision();
    fix.generation += 1;
    fix.env.extend([("BROKEN".to_owned(), "1".to_owned())]);
    let before_deviation = has_earlier_revision.then(|| pin(desired.spec.revision()).into());
    let pin = Pin { before_deviation, ..pin(fix) };
    bench.catalogue.set_pin(&mut bench.ctx, &shop(), Some(pin.into()));
}

#[test]
fn a_slot_tries_the_earlier_revision_before_a_failed_deviation_releases_it() {
    let mut bench = Bench::new();
    deviate(&mut bench, true);
    bench.starts_fail = true;
    bench.hold(0);
    bench.advance_secs(1);
    assert_eq!((bench.started, bench.slots()), (2, vec![(0, false)]));
    bench.advance_secs(8);
    assert_eq!((bench.started, bench.slots()), (4, vec![]));
}

#[test]
fn rejoining_the_fleet_does_not_wait_for_the_retry_of_a_deviation() {
    let mut bench = Bench::new();
    bench.starts_fail = true;
    deviate(&mut bench, false);
    bench.hold(0);
    bench.starts_fail = false;
    bench.catalogue.set_pin(&mut bench.ctx, &shop(), None);
    bench.run_until_idle();
    assert_eq!(bench.slots(), [(0, true)]);
}

#[test]
fn a_pinned_slot_backs_off_if_neither_a_deviation_nor_the_earlier_revision_starts() {
    let mut bench = Bench::new();
    bench.deploy(|spec| spec.partition = Some(Contract { replace: Replace::Never, ..Contract::default() }));
    bench.hold(0);
    bench.starts_fail = true;
    bench.fail(InstanceId(1));
    deviate(&mut bench, true);
    bench.advance_secs(300);
    let started = bench.started;
    bench.advance_secs(120);
    assert_eq!(bench.started - started, 2);
}

#[test]
fn rejoining_the_fleet_ends_the_backoff_of_a_failed_deviation() {
    let mut bench = Bench::new();
    deviate(&mut bench, false);
    bench.starts_fail = true;
    bench.hold(0);
    bench.advance_secs(6);
    assert!(bench.agent.is_backing_off(bench.ctx.now.mono, &shop()));
    bench.catalogue.set_pin(&mut bench.ctx, &shop(), None);
    bench.run_until_idle();
    assert!(!bench.agent.is_backing_off(bench.ctx.now.mono, &shop()));
}

#[test]
fn running_instance_that_fails_is_restarted_in_place() {
    let mut bench = Bench::new();
    bench.hold(0);
    bench.fail(InstanceId(1));
    bench.run_until_idle();
    assert_eq!((bench.running.len(), bench.slots()), (0, vec![(0, false)]));
    bench.advance_secs(2);
    assert_eq!(bench.running.iter().collect::<Vec<_>>(), [&InstanceId(2)]);
    assert_eq!(bench.slots(), [(0, true)]);
}

#[test]
fn pinned_slot_is_not_released_once_it_has_run() {
    let mut bench = Bench::new();
    let pinned = Contract { replace: Replace::Never, ..Contract::default() };
    bench.deploy(|spec| spec.partition = Some(pinned));
    bench.hold(0);
    bench.starts_fail = true;
    bench.fail(InstanceId(1));
    bench.advance_secs(60);
    assert_eq!(bench.slots(), [(0, false)]);
    assert!(bench.started > 3);
    bench.starts_fail = false;
    bench.advance_secs(60);
    assert_eq!(bench.slots(), [(0, true)]);
}

#[test]
fn failed_fetch_while_out_of_contact_does_not_count_as_a_failure() {
    let mut bench = Bench::new();
    (bench.fetches_fail, bench.has_contact) = (true, false);
    bench.hold(0);
    bench.advance_secs(70);
    assert_eq!((bench.slots(), bench.fetched), (vec![(0, false)], 5));
    bench.has_contact = true;
    bench.advance_secs(30);
    assert_eq!(bench.slots(), []);
}

#[test]
fn generation_that_does_not_affect_an_instance_does_not_restart_it() {
    let mut bench = Bench::new();
    bench.hold(0);
    bench.deploy(|spec| spec.replicas = 3);
    assert_eq!((bench.started, bench.running.len()), (1, 1));
    assert_eq!(bench.agent.build_claim(&shop()).ranges[0].generation, Some(2));
    bench.deploy(|spec| spec.concurrency = 7);
    assert_eq!((bench.started, bench.running.iter().collect::<Vec<_>>()), (2, vec![&InstanceId(2)]));
}

#[test]
fn draining_instance_keeps_serving_for_the_drain_time() {
    let mut bench = Bench::new();
    bench.hold(3);
    bench.deploy(|spec| spec.replicas = 2);
    assert_eq!(bench.last_cause("is draining"), Some("the workload was scaled down"));
    assert_eq!(bench.agent.build_claim(&shop()).ranges[0].phase, Phase::Draining);
    bench.advance_secs(1);
    assert_eq!(bench.running.len(), 1);
    bench.advance_secs(1);
    assert_eq!((bench.running.len(), bench.slots()), (0, vec![]));
}

#[test]
fn instance_stops_when_its_publisher_is_revoked() {
    let mut bench = Bench::new();
    bench.hold(0);
    let release = bench.catalogue.workloads()[&shop()].release.clone();
    bench.papers.revoke(release.unwrap().statement().publisher);
    bench.claim_elsewhere(3, 1, Phase::Preparing);
    assert_eq!(bench.last_cause("is draining"), Some("the publisher of the running component was revoked"));
}

#[test]
fn cut_off_node_suspends_its_instance_and_keeps_the_slot() {
    let mut bench = Bench::new();
    bench.hold(0);
    bench.mock.is_cut_off = true;
    bench.deploy(|_| {});
    assert_eq!((bench.running.len(), bench.slots()), (0, vec![(0, false)]));
    bench.mock.is_cut_off = false;
    bench.deploy(|_| {});
    assert_eq!((bench.running.len(), bench.slots()), (1, vec![(0, true)]));
}

#[test]
fn leaving_node_keeps_slots_that_must_not_be_replaced() {
    for (replace, stay) in [(Replace::Lost, vec![]), (Replace::Never, vec![(0, false)])] {
        let mut bench = Bench::new();
        bench.deploy(|spec| spec.partition = Some(Contract { replace, ..Contract::default() }));
        bench.hold(0);
        bench.is_leaving = true;
        let Bench { agent, ctx, catalogue, .. } = &mut bench;
        agent.drain_all_slots(ctx, catalogue, false);
        bench.advance_secs(2);
        assert_eq!((bench.running.len(), bench.slots()), (0, stay), "{replace:?}");
    }
}

#[test]
fn restarted_node_resumes_its_slots() {
    let mut bench = Bench::new();
    bench.hold(0);
    bench.hold(2);
    let before = bench.agent.started_instance_count();
    bench.agent = crate::agent::Agent::new(before);
    bench.running.clear();
    bench.agent.restore_slots(&bench.ctx, &bench.catalogue);
    bench.run_until_idle();
    assert_eq!(bench.slots(), [(0, true), (2, true)]);
    assert_eq!(bench.running.iter().collect::<Vec<_>>(), [&InstanceId(3), &InstanceId(4)]);
}
