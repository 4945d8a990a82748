//! Stores whose nodes have had a clock that was far ahead.

use super::cluster::{STORE, TestCluster, workload};
use crate::entry::StoreEntry;
use crate::exclusive::Change;
use crate::io::BatchId;
use crate::register::{Ballot, Content, RegisterBody, StoreOperation, StoreOutcome};
use crate::registers::register_address;
use crate::replica::{Replica, ballot_time_at, is_far_ahead};
use orbweave_model::{NodeId, Wall};
use std::ops::Range;

const HOUR_MS: i64 = 3_600_000;
/// The node that is not a voter.
const CLIENT: usize = 3;

fn voter() -> NodeId {
    TestCluster::new(1, 1, 0).id(0)
}

fn move_clock(cluster: &mut TestCluster, node: usize, ms: i64) {
    cluster.with_node(node, |_, ctx, _| ctx.now.wall = Wall(ctx.now.wall.0.strict_add_signed(ms)));
}

fn can_write(cluster: &mut TestCluster, node: usize) -> bool {
    let id = cluster.request(node, STORE, StoreOperation::Add("a".to_owned(), 1));
    cluster.advance_ms(5_100);
    matches!(cluster.responses[&id], Some(Ok(StoreOutcome::Number(_))))
}

fn promise_far_ahead(cluster: &mut TestCluster, node: usize) -> Option<u64> {
    let mut promise = None;
    cluster.with_node(node, |registers, ctx, _| promise = registers.promise_far_ahead(ctx, &workload()));
    promise
}

#[test]
fn a_voter_whose_clock_was_ahead_has_promised_itself_nothing() {
    let mut cluster = TestCluster::new(3, 3, 1);
    cluster.advance_ms(6_000);
    for (node, hours) in [(0, 1), (1, 12), (2, 2)] {
        move_clock(&mut cluster, node, hours * HOUR_MS);
        cluster.loss_percent = 100;
        assert!(!can_write(&mut cluster, node));
        cluster.loss_percent = 0;
        assert!(can_write(&mut cluster, node));
        move_clock(&mut cluster, node, -hours * HOUR_MS);
        assert_eq!(promise_far_ahead(&mut cluster, node), None);
    }
    assert!((0..3).all(|node| can_write(&mut cluster, node)));
}

/// Makes a voter promise a ballot that is far ahead, to a client with the same wrong clock.
fn vote_with_fast_clock(cluster: &mut TestCluster, voter: usize, hours: i64) {
    [voter, CLIENT].into_iter().for_each(|node| move_clock(cluster, node, hours * HOUR_MS));
    can_write(cluster, CLIENT);
    [voter, CLIENT].into_iter().for_each(|node| move_clock(cluster, node, -hours * HOUR_MS));
    cluster.kill(CLIENT);
    cluster.start(CLIENT, false);
}

fn send_digests(cluster: &mut TestCluster) {
    send_digests_among(cluster, 0..3);
}

fn send_digests_among(cluster: &mut TestCluster, voters: Range<usize>) {
    for from in voters.clone() {
        let Some(time) = promise_far_ahead(cluster, from) else { continue };
        let report = (cluster.id(from), time);
        for to in voters.clone().filter(|to| *to != from) {
            cluster.with_node(to, |registers, ctx, _| {
                _ = registers.on_reported_promise(ctx, &workload(), report)
            });
        }
    }
}

/// Returns whether a voter itself has promised a ballot that is far ahead, rather than only heard of one.
fn has_promised_far_ahead(cluster: &mut TestCluster, voter: usize) -> bool {
    let mut is_far = false;
    cluster.with_node(voter, |registers, ctx, _| {
        is_far = is_far_ahead(Ballot(registers.replicas[&workload()].promise_limit(), 0), ctx.wall_time());
    });
    is_far
}

#[test]
fn voters_with_different_promises_far_ahead_survive_the_loss_of_any_one() {
    let mut cluster = TestCluster::new(4, 3, 2);
    cluster.advance_ms(6_000);
    vote_with_fast_clock(&mut cluster, 0, 1);
    vote_with_fast_clock(&mut cluster, 1, 500_000);
    assert!(!can_write(&mut cluster, CLIENT), "no ballot suits two voters");
    send_digests(&mut cluster);
    assert!(can_write(&mut cluster, CLIENT));
    for voter in 0..3 {
        cluster.kill(voter);
        assert!(
            (0..4).filter(|node| *node != voter).all(|node| can_write(&mut cluster, node)),
            "without {voter}"
        );
        cluster.start(voter, false);
        send_digests(&mut cluster);
    }
}

#[test]
fn a_write_follows_one_promise_far_ahead_only_when_a_quorum_needs_its_voter() {
    for proposer in [0, 1, CLIENT] {
        let mut cluster = TestCluster::new(4, 3, 3);
        cluster.advance_ms(6_000);
        vote_with_fast_clock(&mut cluster, 0, 12);
        send_digests(&mut cluster);
        assert!(can_write(&mut cluster, proposer));
        assert!(!has_promised_far_ahead(&mut cluster, 1));
        cluster.kill(2);
        assert!(can_write(&mut cluster, proposer), "through {proposer}");
    }
}

#[test]
fn deleted_keys_are_removed_after_their_retention_despite_a_promise_far_ahead() {
    let mut cluster = TestCluster::new(4, 3, 6);
    let key_counts = |cluster: &mut TestCluster| {
        [0, 1, 2].map(|voter| {
            let mut count = 0;
            cluster
                .with_node(voter, |registers, _, _| count = registers.replica_digest(&workload()).key_count);
            count
        })
    };
    cluster.advance_ms(6_000);
    assert!(can_write(&mut cluster, CLIENT));
    cluster.with_node(0, |registers, ctx, _| {
        registers.restore(StoreEntry::Promised(workload(), 2 * ballot_time_at(ctx.wall_time())));
    });
    // The first tombstones have ordinary ballots, and the later ones have ballots that are far ahead.
    for _ in 0..2 {
        send_digests(&mut cluster);
        for value in [Some(vec![1]), None] {
            let keys = (0..30).map(|key| (format!("key-{key}"), value.clone())).collect();
            let id = cluster.request(CLIENT, STORE, StoreOperation::Set(keys));
            cluster.advance_ms(3_000);
            assert!(matches!(cluster.responses[&id], Some(Ok(_))));
        }
        cluster.advance_ms(50_000);
        assert_eq!(key_counts(&mut cluster)[1..], [31, 31]);
        for _ in 0..60 {
            send_digests(&mut cluster);
            cluster.advance_ms(10_000);
        }
        assert!(can_write(&mut cluster, CLIENT));
        assert_eq!(key_counts(&mut cluster), [1, 1, 1]);
        assert!(has_promised_far_ahead(&mut cluster, 1));
    }
}

#[test]
fn a_cleanup_keeps_the_ballots_that_a_voter_of_an_older_release_accepts() {
    let mut cluster = TestCluster::new(4, 3, 7);
    cluster.advance_ms(6_000);
    vote_with_fast_clock(&mut cluster, 0, 12);
    for _ in 0..40 {
        send_digests_among(&mut cluster, 0..2);
        cluster.advance_ms(10_000);
    }
    assert!(!has_promised_far_ahead(&mut cluster, 1));
    cluster.kill(0);
    assert!(can_write(&mut cluster, 1));
}

#[test]
fn the_ballot_of_a_removed_tombstone_is_refused_after_a_restart() {
    let mut cluster = TestCluster::new(3, 3, 8);
    let (from, key) = (cluster.id(1), (STORE.to_owned(), "a".to_owned()));
    let place = register_address(&(workload(), key), Change::default());
    cluster.with_node(0, |registers, ctx, view| {
        let ballot = Ballot(2 * ballot_time_at(ctx.wall_time()), 1);
        registers.on_reported_promise(ctx, &workload(), (from, ballot.0));
        let accept = RegisterBody::Accept(place.clone(), ballot, Content::default(), None);
        registers.on_proposer_request(ctx, view, from, 1, accept);
        registers.on_proposer_request(ctx, view, from, 1, RegisterBody::Forget(place.clone(), ballot));
        assert_eq!(registers.replica_digest(&workload()).key_count, 0);
    });
    cluster.advance_ms(100);
    cluster.kill(0);
    cluster.start(0, false);
    assert!(promise_far_ahead(&mut cluster, 0).is_some());
}

#[test]
fn a_promise_far_ahead_does_not_interrupt_the_wait_for_slow_voters() {
    let mut cluster = TestCluster::new(4, 3, 4);
    cluster.advance_ms(6_000);
    vote_with_fast_clock(&mut cluster, 0, 12);
    cluster.extra_delay_ms = 400;
    assert!(can_write(&mut cluster, 0));
}

#[test]
fn a_swap_that_was_forwarded_with_a_fast_clock_has_no_effect_after_it_has_failed() {
    let mut cluster = TestCluster::new(4, 3, 5);
    let run = |cluster: &mut TestCluster, operation| {
        let id = cluster.request(1, STORE, operation);
        cluster.advance_ms(6_000);
        cluster.responses[&id].clone().unwrap().unwrap()
    };
    let set = |value| StoreOperation::Set(vec![("a".to_owned(), Some(vec![value]))]);
    cluster.advance_ms(6_000);
    run(&mut cluster, set(1));
    move_clock(&mut cluster, CLIENT, HOUR_MS);
    cluster.with_node(CLIENT, |registers, ctx, _| {
        registers.write_coordinator_selector.mark_stores_contended(ctx.now.mono, &workload());
    });
    cluster.extra_delay_ms = 3_000;
    let swap = cluster.request(CLIENT, STORE, StoreOperation::Swap("a".to_owned(), Some(vec![2]), vec![3]));
    cluster.advance_ms(100);
    cluster.extra_delay_ms = 0;
    cluster.advance_ms(2_000);
    assert_eq!(cluster.responses[&swap], Some(Ok(StoreOutcome::Swapped(false))));
    run(&mut cluster, set(2));
    let value = run(&mut cluster, StoreOperation::Get(vec!["a".to_owned()]));
    assert_eq!(value, StoreOutcome::Values(vec![Some(vec![2])]));
}

#[test]
fn a_voter_that_lost_its_state_stays_above_the_promise_that_it_had_reported() {
    let wall = Wall(1_800_000_000_000);
    let (mut source, far) = (Replica::new(wall), 2 * ballot_time_at(wall));
    source.on_reported_promise((voter(), far), wall);
    let floor =
        Replica::new(wall).raise_ballot_floor_above(source.highest_possible_promise(wall), Some(wall));
    assert_eq!(floor, far + 30_000_000);
}

#[test]
fn the_end_of_a_copy_does_not_lower_the_persisted_promise_limit() {
    let wall = Wall(1_800_000_000_000);
    let (mut replica, ballot) = (Replica::new(wall), Ballot(ballot_time_at(wall) + 20_000_000, 0));
    let limit = replica.raise_persisted_promise_limit(ballot, (wall, BatchId(1)));
    assert_eq!(Some(replica.raise_ballot_floor_above(ballot, None)), limit);
}

#[test]
fn a_reported_promise_must_leave_room_for_later_ballots() {
    let wall = Wall(1_800_000_000_000);
    let (mut replica, far) = (Replica::new(wall), 2 * ballot_time_at(wall));
    assert!(!replica.on_reported_promise((voter(), u64::MAX), wall));
    assert!(
        replica.on_reported_promise((voter(), far), wall)
            && !replica.on_reported_promise((voter(), far + 1), wall)
    );
}

#[test]
fn a_clock_that_was_ahead_at_startup_is_not_passed_on_to_a_new_voter() {
    let replica = Replica::new(Wall(10_000_000));
    assert!(replica.highest_possible_promise(Wall(10_000_000)) > Ballot::default());
    assert_eq!(replica.highest_possible_promise(Wall(1_000_000)), Ballot::default());
}
