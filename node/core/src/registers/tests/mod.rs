//! Tests of shared stores in isolation from the rest of the node.

mod clocks;
mod cluster;
#[path = "../../../../../simnet/src/history.rs"]
mod history;
mod objects;
mod transfers;

use crate::register::{Ballot, StoreOperation, StoreOutcome};
use crate::replica::{Replica, ballot_time_at};
use cluster::TestCluster;
use history::RegisterOperation;
use orbweave_model::Wall;
use orbweave_model::uses::STORES_MAX;
use rand::RngExt;
use std::time::Duration;

/// Returns the result of the last completed read of `key`.
fn last_read(cluster: &TestCluster, key: &str) -> Option<u64> {
    match cluster.calls[key].iter().rev().find(|call| call.end.is_some()).map(|call| call.op) {
        Some(RegisterOperation::Read(value)) => value,
        other => panic!("{other:?} is not the result of a read"),
    }
}

#[test]
fn a_write_on_one_node_is_visible_on_another() {
    let mut cluster = TestCluster::new(4, 3, 1);
    cluster.submit(3, "a", RegisterOperation::Write(Some(7)));
    cluster.advance_ms(100);
    cluster.submit(0, "a", RegisterOperation::Read(None));
    cluster.advance_ms(100);
    assert_eq!(last_read(&cluster, "a"), Some(7));
    cluster.submit(1, "a", RegisterOperation::CompareAndSwap(Some(7), 8, false));
    cluster.advance_ms(100);
    cluster.submit(2, "a", RegisterOperation::CompareAndSwap(Some(7), 9, false));
    cluster.advance_ms(100);
    cluster.submit(3, "a", RegisterOperation::Read(None));
    cluster.advance_ms(100);
    assert_eq!((last_read(&cluster, "a"), cluster.errors.len()), (Some(8), 0));
    cluster.list(3);
    cluster.advance_ms(100);
    assert_eq!(cluster.keys, ["a"]);
}

#[test]
fn a_store_tolerates_losing_a_minority_and_is_unavailable_without_a_quorum() {
    let mut cluster = TestCluster::new(4, 3, 2);
    cluster.kill(0);
    for round in 1..=20 {
        cluster.submit(3, "a", RegisterOperation::Add(1, 0));
        cluster.advance_ms(100);
        cluster.submit(3, "a", RegisterOperation::Read(None));
        cluster.advance_ms(100);
        assert_eq!(last_read(&cluster, "a"), Some(round));
    }
    cluster.kill(1);
    cluster.submit(3, "a", RegisterOperation::Write(Some(7)));
    cluster.advance_ms(6_000);
    assert!(cluster.errors[0].contains("may have been written"), "{:?}", cluster.errors);
    cluster.submit(3, "b", RegisterOperation::Write(Some(7)));
    cluster.advance_ms(6_000);
    assert!(cluster.errors[1].starts_with("unavailable"), "{:?}", cluster.errors);
    cluster.start(0, false);
    cluster.advance_ms(10);
    cluster.submit(3, "a", RegisterOperation::Read(None));
    cluster.advance_ms(3_000);
    // The write that timed out may have taken effect on one node.
    assert!([Some(20), Some(7)].contains(&last_read(&cluster, "a")));
}

#[test]
fn deleted_and_expired_values_are_removed_from_all_disks() {
    let mut cluster = TestCluster::new(3, 3, 3);
    cluster.submit(0, "a", RegisterOperation::Write(Some(1)));
    cluster.submit(1, "b", RegisterOperation::Write(Some(2)));
    cluster.advance_ms(100);
    cluster.submit(2, "a", RegisterOperation::Write(None));
    cluster.advance_ms(400_000);
    let entries = |cluster: &TestCluster| (0..3).map(|i| cluster.disk_entry_count(i)).collect::<Vec<_>>();
    assert_eq!(entries(&cluster), [1, 1, 1]);
    cluster.limits.value_ttl = Some(Duration::from_secs(10));
    cluster.submit(1, "b", RegisterOperation::Write(Some(3)));
    cluster.advance_ms(9_000);
    cluster.submit(0, "b", RegisterOperation::Read(None));
    cluster.advance_ms(100);
    assert_eq!(last_read(&cluster, "b"), Some(3));
    cluster.advance_ms(1_000);
    cluster.submit(0, "b", RegisterOperation::Read(None));
    cluster.advance_ms(100);
    assert_eq!(last_read(&cluster, "b"), None);
    cluster.advance_ms(400_000);
    assert_eq!(entries(&cluster), [0, 0, 0]);
}

#[test]
fn a_copy_takes_nothing_from_voters_that_still_use_other_data() {
    for is_empty in [false, true] {
        let mut cluster = TestCluster::new(3, 3, 5);
        (0..3).for_each(|i| cluster.use_data(i, 1));
        if !is_empty {
            cluster.submit(0, "a", RegisterOperation::Write(Some(1)));
        }
        cluster.advance_ms(1_000);
        cluster.use_data(0, 2);
        cluster.kill(0);
        cluster.start(0, true);
        cluster.advance_ms(5_000);
        assert_eq!((cluster.disk_entry_count(0), cluster.has_all_data(0)), (0, false));
        (1..3).for_each(|i| cluster.use_data(i, 2));
        cluster.submit(1, "b", RegisterOperation::Write(Some(2)));
        cluster.advance_ms(30_000);
        assert!(cluster.has_all_data(0));
        cluster.kill(1);
        cluster.submit(0, "b", RegisterOperation::Read(None));
        cluster.advance_ms(5_000);
        assert_eq!(last_read(&cluster, "b"), Some(2));
    }
}

#[test]
fn concurrent_increments_of_one_key_make_progress() {
    let mut cluster = TestCluster::new(3, 3, 4);
    cluster.concurrency_max = 60;
    cluster.advance_ms(5_000);
    for _ in 0..2_000 {
        (0..3).for_each(|i| (0..4).for_each(|_| cluster.submit(i, "a", RegisterOperation::Add(1, 0))));
        cluster.advance_ms(5);
    }
    let counted = cluster.calls["a"].iter().filter(|call| call.end.is_some()).count();
    let latest = cluster.calls["a"].iter().filter_map(|call| Some(call.end? - call.begin)).max();
    println!("{counted} in ten seconds, the slowest after {latest:?} ms");
    assert_eq!(cluster.errors, Vec::<String>::new());
    assert!(counted > 3_000 && latest < Some(2_000), "{counted} {latest:?}");
}

#[test]
fn the_last_swaps_of_large_values_keep_their_promises_until_another_node_writes() {
    let mut cluster = TestCluster::new(3, 3, 5);
    let run = |cluster: &mut TestCluster, node, operation| {
        let id = cluster.request(node, cluster::STORE, operation);
        cluster.advance_ms(300);
        cluster.responses[&id].clone().unwrap().unwrap()
    };
    let swap = |key: u32, old: Option<u8>, new: u8| {
        StoreOperation::Swap(key.to_string(), old.map(|old| vec![old; 5_000]), vec![new; 5_000])
    };
    let promise_count = |cluster: &TestCluster| {
        let proposers = cluster.members[0].registers.proposer_state.proposer_by_register.values();
        proposers.filter(|proposer| proposer.cached_promise.is_some()).count()
    };
    for key in 0..70 {
        assert_eq!(run(&mut cluster, 0, swap(key, None, 1)), StoreOutcome::Swapped(true));
    }
    assert_eq!(promise_count(&cluster), 64);
    for key in [68, 69] {
        assert_eq!(run(&mut cluster, 1, swap(key, Some(1), 2)), StoreOutcome::Swapped(true));
    }
    run(&mut cluster, 0, StoreOperation::Get(vec!["67".to_owned(), "68".to_owned()]));
    assert_eq!(promise_count(&cluster), 63);
    assert_eq!(run(&mut cluster, 0, swap(69, Some(1), 3)), StoreOutcome::Swapped(false));
}

#[test]
fn a_refused_swap_does_not_keep_an_outdated_store_size() {
    let mut cluster = TestCluster::new(3, 3, 6);
    cluster.limits.total_bytes_max = 1_000;
    let swap = |cluster: &mut TestCluster, key: &str, old: Option<usize>, new: usize| {
        let operation = StoreOperation::Swap(key.to_owned(), old.map(|old| vec![1; old]), vec![1; new]);
        let id = cluster.request(0, cluster::STORE, operation);
        cluster.advance_ms(300);
        cluster.responses[&id] == Some(Ok(StoreOutcome::Swapped(true)))
    };
    assert!(swap(&mut cluster, "large", None, 800) && swap(&mut cluster, "a", None, 1));
    assert!(!swap(&mut cluster, "a", Some(1), 500));
    assert!(swap(&mut cluster, "large", Some(800), 1));
    assert!(swap(&mut cluster, "a", Some(1), 500));
}

#[test]
fn keys_can_be_deleted_from_a_store_far_above_its_lowered_limit() {
    let mut cluster = TestCluster::new(1, 1, 6);
    let set = |cluster: &mut TestCluster, key: u32, bytes: Option<usize>| {
        let operation = StoreOperation::Set(vec![(key.to_string(), bytes.map(|bytes| vec![1; bytes]))]);
        let id = cluster.request(0, cluster::STORE, operation);
        cluster.advance_ms(100);
        cluster.responses[&id] == Some(Ok(StoreOutcome::Done))
    };
    cluster.limits.total_bytes_max = 100 << 20;
    assert!((0..140).all(|key| set(&mut cluster, key, Some(500_000))));
    cluster.limits.total_bytes_max = 1_000;
    assert!(set(&mut cluster, 0, None) && set(&mut cluster, 1, Some(10)));
    assert!(!set(&mut cluster, 0, Some(1)) && !set(&mut cluster, 1, Some(11)));
}

#[test]
fn undeclared_stores_are_limited_in_number_and_expire() {
    let (mut replica, wall) = (Replica::new(Wall(0)), Wall(60_000));
    let try_create = |replica: &mut Replica, store: String| {
        let is_allowed = replica.accepts_undeclared_store(&store);
        if is_allowed {
            replica.prepare(&(store, "a".to_owned()), Ballot(ballot_time_at(wall), 1), wall).unwrap();
        }
        is_allowed
    };
    assert_eq!((0..1_000).filter(|n| try_create(&mut replica, format!("store-{n}"))).count(), 2 * STORES_MAX);
    assert!(try_create(&mut replica, "store-0".to_owned()), "an existing store is still accepted");
    replica.expire_promises(u64::MAX);
    assert_eq!(replica.key_and_byte_counts(), (0, 0));
    assert!(try_create(&mut replica, "another".to_owned()));
}

/// Runs clients on all nodes under a random schedule of message loss, crashes and disk loss.
fn run_with_faults(seed: u64) -> TestCluster {
    let mut cluster = TestCluster::new(5, 3 + 2 * (seed as usize % 2), seed);
    (cluster.loss_percent, cluster.delay_max_ms) = ([0, 2, 20][seed as usize % 3], 2_000);
    for _ in 0..120 {
        for _ in 0..cluster.rng.random_range(1..5) {
            let (i, key) = (cluster.rng.random_range(0..5), ["a", "b", "c"][cluster.rng.random_range(0..3)]);
            let fresh = cluster.unique_value();
            let last = cluster.calls.get(key).and_then(|calls| {
                calls.iter().rev().find_map(|call| match call.op {
                    RegisterOperation::Read(value) | RegisterOperation::Write(value) => value,
                    _ => None,
                })
            });
            let op = match (key, cluster.rng.random_range(0..5)) {
                (_, 0 | 1) => RegisterOperation::Read(None),
                ("c", _) => RegisterOperation::Add(1, 0),
                (_, 2) => RegisterOperation::CompareAndSwap(last, fresh, false),
                (_, 3) if cluster.rng.random_range(0..4) == 0 => RegisterOperation::Write(None),
                _ => RegisterOperation::Write(Some(fresh)),
            };
            cluster.submit(i, key, op);
        }
        let ms = cluster.rng.random_range(1..60);
        cluster.advance_ms(ms);
        let i = cluster.rng.random_range(0..5);
        // A voter that lost its disk must finish copying before another voter may lose its disk.
        let all_have_data = (0..cluster.voter_count).all(|other| cluster.has_all_data(other));
        match cluster.rng.random_range(0..30) {
            0 if !cluster.members[i].is_down => cluster.kill(i),
            1..4 if cluster.members[i].is_down && cluster.has_all_data(i) => {
                let is_lost = cluster.rng.random_range(0..3) == 0 && all_have_data;
                cluster.start(i, is_lost);
            }
            _ => {}
        }
    }
    cluster.advance_ms(6_000);
    cluster
}

#[test]
fn each_key_is_linearizable_under_faults() {
    let mut completed = 0;
    for seed in 0..200 {
        let cluster = run_with_faults(seed);
        cluster.check_linearizable().unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        completed += cluster.calls.values().flatten().filter(|call| call.end.is_some()).count();
    }
    assert!(completed > 200 * 120, "{completed}");
}

/// Issues enough writes that they are forwarded to one voter, which crashes occasionally.
#[test]
fn a_busy_store_stays_linearizable_when_its_coordinator_crashes() {
    for seed in 0..20 {
        let mut cluster = TestCluster::new(4, 3, 1_000 + seed);
        (cluster.loss_percent, cluster.delay_max_ms) = if seed < 10 { (0, 10) } else { (1, 1_000) };
        let keys: Vec<String> = (0..40).map(|n| format!("key-{n}")).collect();
        let (mut asked, mut crashes) = (0, 0);
        for step in 0..600 {
            for _ in 0..8 {
                let (i, key) =
                    (cluster.rng.random_range(0..4), &keys[cluster.rng.random_range(0..keys.len())]);
                let fresh = cluster.unique_value();
                let op = match cluster.rng.random_range(0..4) {
                    0 => RegisterOperation::Read(None),
                    1 => RegisterOperation::CompareAndSwap(None, fresh, false),
                    _ => RegisterOperation::Write(Some(fresh)),
                };
                cluster.submit(i, key, op);
                asked += 1;
            }
            cluster.advance_ms(3);
            if seed >= 10 && step % 200 == 100 {
                let i = cluster.rng.random_range(0..3);
                cluster.kill(i);
                cluster.advance_ms(200);
                cluster.start(i, false);
                crashes += 1;
            }
        }
        cluster.advance_ms(6_000);
        cluster.check_linearizable().unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        assert!(crashes > 0 || cluster.errors.is_empty(), "seed {seed}: {:?}", cluster.errors);
        let completed = cluster.calls.values().flatten().filter(|call| call.end.is_some()).count();
        assert!(completed * 3 > asked, "seed {seed}: {completed} of {asked}");
    }
}
