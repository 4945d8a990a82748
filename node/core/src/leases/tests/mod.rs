//! Unit tests for leases, in isolation from the rest of the node.

mod bench;

use crate::exclusive::Exclusive;
use crate::vault::{Operation, Outcome};
use bench::Bench;
use orbweave_model::Wall;

fn set(value: &str) -> Operation {
    Operation::Set(vec![("key".to_owned(), Some(value.as_bytes().to_vec()))])
}

fn get() -> Operation {
    Operation::Get(vec!["key".to_owned()])
}

fn value(value: &str) -> Result<Outcome, String> {
    Ok(Outcome::Values(vec![Some(value.as_bytes().to_vec())]))
}

#[test]
fn only_one_of_two_competing_nodes_gets_the_lease() {
    let mut bench = Bench::new(5);
    (bench.members[3].wants_lease, bench.members[4].wants_lease) = (true, true);
    bench.run_for_ms(10_000);
    assert_eq!(bench.holders().len(), 1);
}

#[test]
fn the_holder_keeps_its_lease_while_a_quorum_is_reachable() {
    let mut bench = Bench::new(5);
    bench.members[3].wants_lease = true;
    bench.run_for_ms(1_000);
    bench.members[4].wants_lease = true;
    bench.zone.offline.insert(bench.id(0));
    bench.run_for_ms(10_000);
    assert_eq!(bench.holders(), [3]);
    bench.zone.offline.insert(bench.id(1));
    bench.run_for_ms(2_000);
    assert_eq!(bench.holders(), [0_usize; 0]);
}

#[test]
fn another_node_gets_the_slot_after_the_lease_of_a_lost_holder_expires() {
    let mut bench = Bench::new(5);
    bench.members[3].wants_lease = true;
    bench.run_for_ms(1_000);
    bench.members[4].wants_lease = true;
    bench.zone.offline.insert(bench.id(3));
    bench.run_for_ms(8_000);
    assert_eq!(bench.holders(), [4]);
}

#[test]
fn restarted_voters_grant_the_slot_only_to_its_holder() {
    let mut bench = Bench::new(5);
    bench.members[3].wants_lease = true;
    bench.run_for_ms(1_000);
    (0..3).for_each(|i| bench.restart(i));
    bench.members[4].wants_lease = true;
    bench.run_for_ms(10_000);
    assert_eq!(bench.holders(), [3]);
}

#[test]
fn a_new_holder_reads_the_writes_of_the_previous_holder() {
    let mut bench = Bench::new(5);
    bench.members[3].wants_lease = true;
    bench.run_for_ms(1_000);
    bench.submit(3, set("old"));
    assert_eq!(bench.members[3].results, [Ok(Outcome::Done)]);
    bench.members[4].wants_lease = true;
    bench.zone.offline.insert(bench.id(3));
    bench.run_for_ms(8_000);
    bench.submit(4, get());
    assert_eq!(bench.members[4].results, [value("old")]);
}

#[test]
fn a_node_without_the_lease_cannot_access_the_store() {
    let mut bench = Bench::new(5);
    bench.members[3].wants_lease = true;
    bench.run_for_ms(1_000);
    bench.submit(4, set("new"));
    assert!(bench.members[4].results[0].is_err());
    bench.submit(3, get());
    assert_eq!(bench.members[3].results, [Ok(Outcome::Values(vec![None]))]);
}

#[test]
fn a_write_completes_once_a_quorum_has_persisted_it() {
    let mut bench = Bench::new(4);
    bench.members[3].wants_lease = true;
    bench.run_for_ms(1_000);
    bench.submit(3, get());
    bench.zone.offline.extend([bench.id(0), bench.id(1)]);
    bench.submit(3, set("new"));
    assert_eq!(bench.members[3].results.len(), 1, "only one voter has the write");
    bench.zone.offline.remove(&bench.id(1));
    bench.run_for_ms(1_000);
    assert_eq!(bench.members[3].results[1], Ok(Outcome::Done));
}

#[test]
fn successor_voters_take_over_the_lease_and_the_data() {
    let mut bench = Bench::new(7);
    bench.members[3].wants_lease = true;
    bench.run_for_ms(1_000);
    bench.submit(3, set("kept"));
    let next = bench.exclusive(0).followed_by((4..7).map(|i| bench.id(i)).collect());
    bench.apply_spec(&next);
    bench.run_for_ms(5_000);
    assert_eq!(bench.holders(), [3]);
    bench.zone.offline.extend((0..3).map(|i| bench.id(i)).collect::<Vec<_>>());
    bench.run_for_ms(10_000);
    assert_eq!(bench.holders(), [3]);
    bench.submit(3, get());
    assert_eq!(bench.members[3].results[1], value("kept"));
}

#[test]
fn a_voter_change_must_follow_the_current_set_and_keep_the_lease_duration() {
    let bench = Bench::new(5);
    let (leases, name) = (&bench.members[0].leases, &bench.slot.0);
    let before = bench.exclusive(0);
    let next = before.followed_by((2..5).map(|i| bench.id(i)).collect());
    let rejection = |after: &Exclusive, is_alive: bool| {
        leases.validate_voter_change(name, after, &[], |_| is_alive).err().map(|error| error.to_string())
    };
    assert_eq!(rejection(&before, false), None, "nothing changes");
    assert_eq!(rejection(&next, true), None);
    assert!(rejection(&next, false).unwrap().contains("cannot reach a majority of the voters"));
    assert!(rejection(&Exclusive { lease_ms: 9_000, ..next }, true).unwrap().contains("cannot be changed"));
    let unrelated = Exclusive { voters: vec![bench.id(4)], ..before };
    assert!(rejection(&unrelated, true).unwrap().contains("already has different voters"));
}

#[test]
fn a_voter_that_lost_its_state_grants_nothing_for_one_lease_duration() {
    let mut bench = Bench::new(5);
    bench.members[3].wants_lease = true;
    bench.run_for_ms(1_000);
    for i in 0..3 {
        let member = &mut bench.members[i];
        member.leases.on_state_lost(&mut member.ctx);
    }
    bench.members[4].wants_lease = true;
    bench.zone.offline.insert(bench.id(3));
    bench.run_for_ms(2_000);
    assert_eq!(bench.holders(), [0_usize; 0]);
    bench.run_for_ms(10_000);
    assert_eq!(bench.holders(), [4]);
}

#[test]
fn a_voter_that_also_lost_the_specification_waits_no_longer_once_it_returns() {
    let mut bench = Bench::new(5);
    bench.members[3].wants_lease = true;
    bench.run_for_ms(1_000);
    let (exclusive, name) = (bench.exclusive(0), bench.slot.0.clone());
    for member in &mut bench.members[..3] {
        member.leases.remove_workload(&name);
        member.leases.on_state_lost(&mut member.ctx);
    }
    bench.apply_spec(&exclusive);
    bench.members[4].wants_lease = true;
    bench.zone.offline.insert(bench.id(3));
    bench.run_for_ms(2_000);
    assert_eq!(bench.holders(), [0_usize; 0]);
    bench.run_for_ms(10_000);
    assert_eq!(bench.holders(), [4]);
}

#[test]
fn a_ballot_that_a_wiped_voter_granted_twice_loses_no_write() {
    let mut bench = Bench::new(5);
    bench.zone.offline = [bench.id(0)].into();
    bench.members[3].wants_lease = true;
    bench.run_for_ms(1_000);
    ["a", "b", "c"].into_iter().for_each(|text| bench.submit(3, set(text)));
    assert_eq!(bench.members[3].results.len(), 3);
    bench.zone.offline = [bench.id(1), bench.id(3)].into();
    bench.wipe(2);
    bench.members[4].wants_lease = true;
    bench.run_for_ms(6_000);
    assert_eq!(bench.holders(), [4]);
    bench.zone.offline.remove(&bench.id(1));
    bench.with_node(2, super::Leases::request_lost_slots);
    bench.settle();
    bench.submit(4, set("new"));
    bench.run_for_ms(6_000);
    bench.submit(4, get());
    let results = &bench.members[4].results;
    assert_eq!(results[1], value(if results[0].is_ok() { "new" } else { "c" }), "{results:?}");
}

#[test]
fn successors_wait_for_data_that_only_an_absent_voter_and_a_wiped_voter_had() {
    let mut bench = Bench::new(7);
    bench.zone.offline = [bench.id(0)].into();
    bench.members[3].wants_lease = true;
    bench.run_for_ms(1_000);
    bench.submit(3, set("kept"));
    bench.members[3].wants_lease = false;
    bench.zone.offline = [bench.id(1)].into();
    bench.wipe(2);
    bench.apply_spec(&bench.exclusive(0).followed_by((4..7).map(|i| bench.id(i)).collect()));
    bench.run_for_ms(10_000);
    bench.zone.offline.clear();
    bench.members[3].wants_lease = true;
    bench.run_for_ms(10_000);
    bench.submit(3, get());
    assert_eq!(bench.members[3].results, [Ok(Outcome::Done), value("kept")]);
}

#[test]
fn an_acknowledgement_stops_counting_before_its_voter_can_be_restored() {
    let mut bench = Bench::new(4);
    bench.members[3].wants_lease = true;
    bench.run_for_ms(1_000);
    bench.submit(3, get());
    bench.zone.stalled = [bench.id(0), bench.id(1)].into();
    bench.submit(3, set("new"));
    bench.zone.offline.insert(bench.id(2));
    bench.run_for_ms(3_000);
    bench.zone.stalled.remove(&bench.id(1));
    bench.run_for_ms(1_000);
    assert_eq!(bench.members[3].results.len(), 1, "only one voter is known to have the write");
    bench.zone.offline.clear();
    bench.run_for_ms(1_000);
    assert_eq!(bench.members[3].results[1], Ok(Outcome::Done));
}

/// Returns a bench in which node 3 holds the slot, and has written "new" while voter 0 was stalled.
fn bench_with_missed_write() -> Bench {
    let mut bench = Bench::new(5);
    bench.members[3].wants_lease = true;
    bench.run_for_ms(1_000);
    bench.submit(3, set("old"));
    bench.zone.stalled.insert(bench.id(0));
    bench.submit(3, set("new"));
    bench.run_for_ms(5_000);
    assert_eq!(stored_values(&bench), ["old", "new", "new"]);
    bench
}

fn stored_values(bench: &Bench) -> [String; 3] {
    [0, 1, 2].map(|i| {
        let copy = bench.members[i].leases.replica_snapshot(&bench.slot);
        String::from_utf8(copy.entries[0].1.to_vec()).unwrap()
    })
}

#[test]
fn a_voter_gets_a_missed_write_without_another_write_and_then_the_store_is_silent() {
    let mut bench = bench_with_missed_write();
    bench.zone.stalled.clear();
    bench.run_for_ms(1_000);
    assert_eq!(stored_values(&bench), ["new"; 3]);
    let sent = bench.store_message_count;
    bench.run_for_ms(10_000);
    assert_eq!(bench.store_message_count, sent);
}

#[test]
fn a_voter_gets_a_missed_write_from_a_later_holder_that_does_not_use_the_store() {
    let mut bench = bench_with_missed_write();
    bench.zone.offline = [bench.id(0), bench.id(3)].into();
    bench.members[4].wants_lease = true;
    bench.run_for_ms(8_000);
    assert_eq!(bench.holders(), [4]);
    bench.zone.offline.remove(&bench.id(0));
    bench.zone.stalled.clear();
    bench.run_for_ms(2_000);
    assert_eq!(stored_values(&bench), ["new"; 3]);
}

/// Returns a bench whose slot has had no holder for a while. Voter 0 has missed the last write, and is offline.
fn bench_without_holder() -> Bench {
    let mut bench = bench_with_missed_write();
    bench.zone.offline.insert(bench.id(0));
    bench.zone.stalled.clear();
    bench.members[3].wants_lease = false;
    bench.run_for_ms(5_000);
    bench
}

#[test]
fn a_voter_gets_a_missed_write_from_one_other_voter_while_the_slot_has_no_holder() {
    for is_silent in [false, true] {
        let mut bench = bench_without_holder();
        bench.zone.offline.clear();
        // A voter that is alive and silent is like one of an earlier release.
        let id = bench.id(1);
        if is_silent { &mut bench.zone.stalled } else { &mut bench.zone.offline }.insert(id);
        bench.run_for_ms(3_000);
        assert_eq!(stored_values(&bench), ["new"; 3]);
        assert!(!bench.members[0].leases.has_missed_writes(&bench.slot.0));
        bench.zone.offline = [bench.id(1)].into();
        bench.members[4].wants_lease = true;
        bench.run_for_ms(3_000);
        bench.submit(4, get());
        assert_eq!(bench.members[4].results, [value("new")]);
    }
}

#[test]
fn a_repaired_voter_grants_only_ballots_above_that_of_its_data() {
    let mut bench = bench_without_holder();
    bench.members[4].wants_lease = true;
    bench.run_for_ms(3_000);
    bench.submit(4, set("newest"));
    bench.members[4].wants_lease = false;
    bench.zone.offline.clear();
    bench.run_for_ms(5_000);
    assert_eq!(stored_values(&bench), ["newest"; 3]);
    let leases = &bench.members[0].leases;
    assert_eq!(leases.latest_grant(&bench.slot).unwrap().1, leases.replica_version(&bench.slot).0);
}

#[test]
fn a_voter_takes_no_writes_to_other_data_of_the_same_workload() {
    let mut bench = bench_without_holder();
    let name = bench.slot.0.clone();
    bench.with_node(0, |leases, ctx, _| leases.set_data_id(ctx, &name, Wall(7), false));
    bench.zone.offline.clear();
    bench.run_for_ms(20_000);
    assert_eq!(stored_values(&bench), ["old", "new", "new"]);
}

#[test]
fn a_holder_neither_reads_nor_overwrites_other_data_of_the_same_workload() {
    let mut bench = Bench::new(5);
    let name = bench.slot.0.clone();
    let set_data_id = |bench: &mut Bench, i, id, replaces| {
        bench.with_node(i, |leases, ctx, _| {
            if replaces {
                leases.take_slot_data(ctx, &name);
            }
            leases.set_data_id(ctx, &name, Wall(id), replaces);
        });
    };
    (0..5).for_each(|i| set_data_id(&mut bench, i, 7, false));
    bench.members[3].wants_lease = true;
    bench.run_for_ms(1_000);
    bench.submit(3, set("loser"));
    // The first voter has not heard of the other data yet.
    (1..5).for_each(|i| set_data_id(&mut bench, i, 8, i < 3));
    bench.run_for_ms(5_000);
    bench.members[3].results.clear();
    bench.submit(3, get());
    bench.submit(3, set("winner"));
    bench.run_for_ms(5_000);
    assert_eq!(bench.members[3].results[0], Ok(Outcome::Values(vec![None])));
    assert_eq!(stored_values(&bench), ["loser", "winner", "winner"]);
}
