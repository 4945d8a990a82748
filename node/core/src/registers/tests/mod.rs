//! Rules of shared stores, with nothing else of a node.

mod bench;
#[path = "../../../../../simnet/src/history.rs"]
mod history;
mod objects;

use crate::register::Ballot;
use crate::replica::{Replica, ballot_at};
use bench::Bench;
use history::Op;
use orbweave_model::Wall;
use orbweave_model::uses::STORES_MAX;
use rand::RngExt;
use std::time::Duration;

/// What one client read last.
fn read(bench: &Bench, key: &str) -> Option<u64> {
    match bench.calls[key].iter().rev().find(|call| call.end.is_some()).map(|call| call.op) {
        Some(Op::Read(value)) => value,
        other => panic!("{other:?} is no answer to a read"),
    }
}

#[test]
fn what_one_node_writes_another_reads() {
    let mut bench = Bench::new(4, 3, 1);
    bench.ask(3, "a", Op::Write(Some(7)));
    bench.pass(100);
    bench.ask(0, "a", Op::Read(None));
    bench.pass(100);
    assert_eq!(read(&bench, "a"), Some(7));
    bench.ask(1, "a", Op::Swap(Some(7), 8, false));
    bench.pass(100);
    bench.ask(2, "a", Op::Swap(Some(7), 9, false));
    bench.pass(100);
    bench.ask(3, "a", Op::Read(None));
    bench.pass(100);
    assert_eq!((read(&bench, "a"), bench.errors.len()), (Some(8), 0));
    bench.list(3);
    bench.pass(100);
    assert_eq!(bench.keys, ["a"]);
}

#[test]
fn a_minority_that_is_away_delays_nothing_and_a_majority_makes_it_unavailable() {
    let mut bench = Bench::new(4, 3, 2);
    bench.kill(0);
    for round in 1..=20 {
        bench.ask(3, "a", Op::Add(1, 0));
        bench.pass(100);
        bench.ask(3, "a", Op::Read(None));
        bench.pass(100);
        assert_eq!(read(&bench, "a"), Some(round));
    }
    bench.kill(1);
    bench.ask(3, "a", Op::Write(Some(7)));
    bench.pass(6_000);
    assert!(bench.errors[0].contains("may have been written"), "{:?}", bench.errors);
    bench.ask(3, "b", Op::Write(Some(7)));
    bench.pass(6_000);
    assert!(bench.errors[1].starts_with("unavailable"), "{:?}", bench.errors);
    bench.start(0, false);
    bench.pass(10);
    bench.ask(3, "a", Op::Read(None));
    bench.pass(3_000);
    // The write that had no answer may have had its effect on one node.
    assert!([Some(20), Some(7)].contains(&read(&bench, "a")));
}

#[test]
fn what_is_deleted_or_over_goes_from_all_disks() {
    let mut bench = Bench::new(3, 3, 3);
    bench.ask(0, "a", Op::Write(Some(1)));
    bench.ask(1, "b", Op::Write(Some(2)));
    bench.pass(100);
    bench.ask(2, "a", Op::Write(None));
    bench.pass(400_000);
    let entries = |bench: &Bench| (0..3).map(|i| bench.entries(i)).collect::<Vec<_>>();
    assert_eq!(entries(&bench), [1, 1, 1]);
    bench.terms.lifetime = Some(Duration::from_secs(10));
    bench.ask(1, "b", Op::Write(Some(3)));
    bench.pass(9_000);
    bench.ask(0, "b", Op::Read(None));
    bench.pass(100);
    assert_eq!(read(&bench, "b"), Some(3));
    bench.pass(1_000);
    bench.ask(0, "b", Op::Read(None));
    bench.pass(100);
    assert_eq!(read(&bench, "b"), None);
    bench.pass(400_000);
    assert_eq!(entries(&bench), [0, 0, 0]);
}

#[test]
fn nodes_that_all_count_in_one_key_get_on() {
    let mut bench = Bench::new(3, 3, 4);
    bench.at_once_max = 60;
    bench.pass(5_000);
    for _ in 0..2_000 {
        (0..3).for_each(|i| (0..4).for_each(|_| bench.ask(i, "a", Op::Add(1, 0))));
        bench.pass(5);
    }
    let counted = bench.calls["a"].iter().filter(|call| call.end.is_some()).count();
    let latest = bench.calls["a"].iter().filter_map(|call| Some(call.end? - call.begin)).max();
    println!("{counted} in ten seconds, the slowest after {latest:?} ms");
    assert_eq!(bench.errors, Vec::<String>::new());
    assert!(counted > 3_000 && latest < Some(2_000), "{counted} {latest:?}");
}

#[test]
fn a_member_that_invents_stores_gets_few_of_them_and_not_for_long() {
    let (mut replica, wall) = (Replica::new(Wall(0)), Wall(60_000));
    let begin = |replica: &mut Replica, store: String| {
        let may = replica.takes_unnamed(&store);
        if may {
            replica.prepare((store, "a".to_owned()), Ballot(ballot_at(wall), 1), wall);
        }
        may
    };
    assert_eq!((0..1_000).filter(|n| begin(&mut replica, format!("store-{n}"))).count(), 2 * STORES_MAX);
    assert!(begin(&mut replica, "store-0".to_owned()), "it is one of them");
    replica.forget_promises(u64::MAX);
    assert_eq!(replica.size(), (0, 0));
    assert!(begin(&mut replica, "another".to_owned()));
}

/// Clients on all nodes, letters that get lost, crashes and lost disks.
fn storm(seed: u64) -> Bench {
    let mut bench = Bench::new(5, 3 + 2 * (seed as usize % 2), seed);
    (bench.lost, bench.slow) = ([0, 2, 20][seed as usize % 3], 2_000);
    for _ in 0..120 {
        for _ in 0..bench.dice.random_range(1..5) {
            let (i, key) = (bench.dice.random_range(0..5), ["a", "b", "c"][bench.dice.random_range(0..3)]);
            let fresh = bench.fresh();
            let last = bench.calls.get(key).and_then(|calls| {
                calls.iter().rev().find_map(|call| match call.op {
                    Op::Read(value) | Op::Write(value) => value,
                    _ => None,
                })
            });
            let op = match (key, bench.dice.random_range(0..5)) {
                (_, 0 | 1) => Op::Read(None),
                ("c", _) => Op::Add(1, 0),
                (_, 2) => Op::Swap(last, fresh, false),
                (_, 3) if bench.dice.random_range(0..4) == 0 => Op::Write(None),
                _ => Op::Write(Some(fresh)),
            };
            bench.ask(i, key, op);
        }
        let ms = bench.dice.random_range(1..60);
        bench.pass(ms);
        let i = bench.dice.random_range(0..5);
        // Whoever lost its disk must have copied before another one may lose its own.
        let are_whole = (0..bench.voters).all(|other| bench.is_whole(other));
        match bench.dice.random_range(0..30) {
            0 if !bench.members[i].is_down => bench.kill(i),
            1..4 if bench.members[i].is_down && bench.is_whole(i) => {
                let is_lost = bench.dice.random_range(0..3) == 0 && are_whole;
                bench.start(i, is_lost);
            }
            _ => {}
        }
    }
    bench.pass(6_000);
    bench
}

#[test]
fn each_key_is_one_register_whatever_happens() {
    let mut answered = 0;
    for seed in 0..200 {
        let bench = storm(seed);
        bench.check().unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        answered += bench.calls.values().flatten().filter(|call| call.end.is_some()).count();
    }
    assert!(answered > 200 * 120, "{answered}");
}

/// So many writes that they go through one voter, which crashes now and then.
#[test]
fn a_busy_store_keeps_its_promises_while_the_voter_that_does_most_crashes() {
    for seed in 0..20 {
        let mut bench = Bench::new(4, 3, 1_000 + seed);
        (bench.lost, bench.slow) = if seed < 10 { (0, 10) } else { (1, 1_000) };
        let keys: Vec<String> = (0..40).map(|n| format!("key-{n}")).collect();
        let (mut asked, mut crashes) = (0, 0);
        for step in 0..600 {
            for _ in 0..8 {
                let (i, key) = (bench.dice.random_range(0..4), &keys[bench.dice.random_range(0..keys.len())]);
                let fresh = bench.fresh();
                let op = match bench.dice.random_range(0..4) {
                    0 => Op::Read(None),
                    1 => Op::Swap(None, fresh, false),
                    _ => Op::Write(Some(fresh)),
                };
                bench.ask(i, key, op);
                asked += 1;
            }
            bench.pass(3);
            if seed >= 10 && step % 200 == 100 {
                let i = bench.dice.random_range(0..3);
                bench.kill(i);
                bench.pass(200);
                bench.start(i, false);
                crashes += 1;
            }
        }
        bench.pass(6_000);
        bench.check().unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        assert!(crashes > 0 || bench.errors.is_empty(), "seed {seed}: {:?}", bench.errors);
        let answered = bench.calls.values().flatten().filter(|call| call.end.is_some()).count();
        assert!(answered * 3 > asked, "seed {seed}: {answered} of {asked}");
    }
}
