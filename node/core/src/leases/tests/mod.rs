//! Leases alone, rule by rule.

mod bench;

use crate::exclusive::Exclusive;
use crate::vault::{Operation, Outcome};
use bench::Bench;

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
fn of_two_nodes_that_seek_a_slot_one_has_it() {
    let mut bench = Bench::new(5);
    (bench.members[3].seeks, bench.members[4].seeks) = (true, true);
    bench.pass(10_000);
    assert_eq!(bench.holders().len(), 1);
}

#[test]
fn a_slot_stays_with_its_holder_as_long_as_most_voters_are_there() {
    let mut bench = Bench::new(5);
    bench.members[3].seeks = true;
    bench.pass(1_000);
    bench.members[4].seeks = true;
    bench.zone.away.insert(bench.id(0));
    bench.pass(10_000);
    assert_eq!(bench.holders(), [3]);
    bench.zone.away.insert(bench.id(1));
    bench.pass(2_000);
    assert_eq!(bench.holders(), [0_usize; 0]);
}

#[test]
fn another_node_has_the_slot_once_the_lease_of_a_lost_holder_is_over() {
    let mut bench = Bench::new(5);
    bench.members[3].seeks = true;
    bench.pass(1_000);
    bench.members[4].seeks = true;
    bench.zone.away.insert(bench.id(3));
    bench.pass(8_000);
    assert_eq!(bench.holders(), [4]);
}

#[test]
fn voters_that_were_restarted_lend_the_slot_to_its_holder_alone() {
    let mut bench = Bench::new(5);
    bench.members[3].seeks = true;
    bench.pass(1_000);
    (0..3).for_each(|i| bench.restart(i));
    bench.members[4].seeks = true;
    bench.pass(10_000);
    assert_eq!(bench.holders(), [3]);
}

#[test]
fn a_new_holder_reads_what_the_one_before_wrote() {
    let mut bench = Bench::new(5);
    bench.members[3].seeks = true;
    bench.pass(1_000);
    bench.ask(3, set("old"));
    assert_eq!(bench.members[3].answers, [Ok(Outcome::Done)]);
    bench.members[4].seeks = true;
    bench.zone.away.insert(bench.id(3));
    bench.pass(8_000);
    bench.ask(4, get());
    assert_eq!(bench.members[4].answers, [value("old")]);
}

#[test]
fn who_does_not_hold_the_slot_reads_and_writes_nothing() {
    let mut bench = Bench::new(5);
    bench.members[3].seeks = true;
    bench.pass(1_000);
    bench.ask(4, set("new"));
    assert!(bench.members[4].answers[0].is_err());
    bench.ask(3, get());
    assert_eq!(bench.members[3].answers, [Ok(Outcome::Values(vec![None]))]);
}

#[test]
fn a_write_is_done_when_most_voters_have_it() {
    let mut bench = Bench::new(4);
    bench.members[3].seeks = true;
    bench.pass(1_000);
    bench.ask(3, get());
    bench.zone.away.extend([bench.id(0), bench.id(1)]);
    bench.ask(3, set("new"));
    assert_eq!(bench.members[3].answers.len(), 1, "one voter alone has it");
    bench.zone.away.remove(&bench.id(1));
    bench.pass(1_000);
    assert_eq!(bench.members[3].answers[1], Ok(Outcome::Done));
}

#[test]
fn voters_that_follow_others_lend_the_slot_and_have_its_data() {
    let mut bench = Bench::new(7);
    bench.members[3].seeks = true;
    bench.pass(1_000);
    bench.ask(3, set("kept"));
    let next = bench.exclusive(0).followed_by((4..7).map(|i| bench.id(i)).collect());
    bench.specify(&next);
    bench.pass(5_000);
    assert_eq!(bench.holders(), [3]);
    bench.zone.away.extend((0..3).map(|i| bench.id(i)).collect::<Vec<_>>());
    bench.pass(10_000);
    assert_eq!(bench.holders(), [3]);
    bench.ask(3, get());
    assert_eq!(bench.members[3].answers[1], value("kept"));
}

#[test]
fn voters_are_changed_one_set_after_the_other_and_keep_their_lease() {
    let bench = Bench::new(5);
    let (leases, name) = (&bench.members[0].leases, &bench.slot.0);
    let before = bench.exclusive(0);
    let next = before.followed_by((2..5).map(|i| bench.id(i)).collect());
    let why = |after: &Exclusive, is_here: bool| {
        leases.may_be_lent_by(name, after, &[], |_| is_here).err().map(|error| error.to_string())
    };
    assert_eq!(why(&before, false), None, "nothing changes");
    assert_eq!(why(&next, true), None);
    assert!(why(&next, false).unwrap().contains("does not see a majority of the voters"));
    assert!(why(&Exclusive { lease_ms: 9_000, ..next }, true).unwrap().contains("which stays"));
    let stranger = Exclusive { voters: vec![bench.id(4)], ..before };
    assert!(why(&stranger, true).unwrap().contains("has other voters"));
}

#[test]
fn a_voter_that_lost_its_store_lends_nothing_for_as_long_as_a_lease_may_last() {
    let mut bench = Bench::new(5);
    bench.members[3].seeks = true;
    bench.pass(1_000);
    for i in 0..3 {
        let member = &mut bench.members[i];
        member.leases.lose_memory(&mut member.ctx);
    }
    bench.members[4].seeks = true;
    bench.zone.away.insert(bench.id(3));
    bench.pass(2_000);
    assert_eq!(bench.holders(), [0_usize; 0]);
    bench.pass(10_000);
    assert_eq!(bench.holders(), [4]);
}
