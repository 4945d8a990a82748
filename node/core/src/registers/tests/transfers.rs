//! Requests are repeated only to voters without a slow transfer.

use super::cluster::{STORE, TestCluster};
use crate::interface::Direction;
use crate::io::CommandId;
use crate::register::{RegisterBody, RegisterMessage, StoreOperation};
use crate::registers::register_address;
use std::ops::Range;

const CLIENT: usize = 3;

fn report(
    cluster: &mut TestCluster,
    voters: Range<usize>,
    (direction, id): (Direction, u64),
    has_ended: bool,
) {
    for voter in voters {
        let transfer = (cluster.id(voter), direction, 3 * id + voter as u64);
        cluster.with_node(CLIENT, |registers, ctx, _| {
            registers.on_slow_transfer(ctx.now.mono, transfer, has_ended)
        });
    }
}

fn write(bytes: usize) -> StoreOperation {
    StoreOperation::Set(vec![("a".to_owned(), Some(vec![7; bytes]))])
}

fn rounds(cluster: &TestCluster) -> Vec<u64> {
    cluster.members[CLIENT].registers.proposer_state.register_by_round_id.keys().copied().collect()
}

fn advance_to_next_packet(cluster: &mut TestCluster, sent_count: usize) {
    while cluster.sent_count == sent_count {
        cluster.advance_ms(1);
    }
}

/// Starts a write whose promises are lost, and returns shortly before the client repeats its request.
fn write_and_lose_promises(cluster: &mut TestCluster) -> CommandId {
    cluster.request(CLIENT, STORE, StoreOperation::Set(vec![("b".to_owned(), Some(vec![7]))]));
    cluster.advance_ms(300);
    let before = cluster.sent_count;
    let id = cluster.request(CLIENT, STORE, write(1));
    advance_to_next_packet(cluster, before);
    cluster.loss_percent = 100;
    cluster.advance_ms(400);
    cluster.loss_percent = 0;
    id
}

/// Returns the number of packets from the first to the third second of an operation whose packets are all lost.
/// The operation must succeed once the transfers and the loss have ended.
fn count_repeats(operation: StoreOperation, slow_voters: usize, direction: Direction) -> usize {
    let mut cluster = TestCluster::new(4, 3, 1);
    // This leaves the client with a promise, so that its next write starts with the value.
    cluster.request(CLIENT, STORE, write(1));
    cluster.advance_ms(300);
    cluster.loss_percent = 100;
    report(&mut cluster, 0..slow_voters, (direction, 0), false);
    let id = cluster.request(CLIENT, STORE, operation);
    cluster.advance_ms(400);
    let before = cluster.sent_count;
    cluster.advance_ms(2_000);
    let repeats = cluster.sent_count - before;
    report(&mut cluster, 0..slow_voters, (direction, 0), true);
    cluster.loss_percent = 0;
    cluster.advance_ms(1_500);
    assert!(matches!(cluster.responses[&id], Some(Ok(_))), "{:?}", cluster.responses[&id]);
    repeats
}

#[test]
fn a_read_is_not_repeated_while_a_response_may_be_arriving() {
    for read in [StoreOperation::Get(vec!["a".to_owned()]), StoreOperation::Keys(None)] {
        assert_eq!(count_repeats(read.clone(), 3, Direction::Incoming), 0, "{read:?}");
        assert_eq!(count_repeats(read.clone(), 1, Direction::Incoming), 2 * 4, "{read:?}");
        assert_eq!(count_repeats(read.clone(), 3, Direction::Outgoing), 3 * 4, "{read:?}");
    }
}

#[test]
fn only_a_large_write_waits_for_an_outgoing_transfer() {
    assert_eq!(count_repeats(write(100_000), 3, Direction::Outgoing), 0);
    assert_eq!(count_repeats(write(100_000), 1, Direction::Outgoing), 2 * 4);
    assert_eq!(count_repeats(write(100_000), 3, Direction::Incoming), 3 * 4);
    assert_eq!(count_repeats(write(1), 3, Direction::Outgoing), 3 * 4);
}

#[test]
fn other_traffic_does_not_keep_a_lost_request_from_being_repeated() {
    let mut cluster = TestCluster::new(4, 3, 1);
    cluster.loss_percent = 100;
    let id = cluster.request(CLIENT, STORE, write(1));
    report(&mut cluster, 0..3, (Direction::Incoming, 0), false);
    for transfer in 1..12 {
        cluster.advance_ms(300);
        cluster.loss_percent = 0;
        report(&mut cluster, 0..3, (Direction::Incoming, transfer), false);
        report(&mut cluster, 0..3, (Direction::Incoming, transfer - 1), true);
    }
    assert!(matches!(cluster.responses[&id], Some(Ok(_))), "{:?}", cluster.responses[&id]);
}

#[test]
fn a_voter_that_is_not_voting_yet_does_not_restart_a_round_with_a_slow_transfer() {
    let mut cluster = TestCluster::new(4, 3, 1);
    cluster.request(CLIENT, STORE, write(1));
    cluster.advance_ms(300);
    // One voter refuses, because it has lost its disk and cannot copy the store from a quorum. Another is silent.
    cluster.kill(1);
    cluster.kill(2);
    cluster.start(2, true);
    report(&mut cluster, 1..2, (Direction::Outgoing, 0), false);
    cluster.request(CLIENT, STORE, write(100_000));
    cluster.advance_ms(100);
    let first = rounds(&cluster);
    cluster.advance_ms(2_000);
    assert_eq!((first.len(), &first), (1, &rounds(&cluster)));
}

#[test]
fn an_earlier_transfer_does_not_keep_a_lost_request_from_being_repeated() {
    for operation in [StoreOperation::Get(vec!["a".to_owned()]), StoreOperation::Keys(None), write(1)] {
        let mut cluster = TestCluster::new(4, 3, 1);
        report(&mut cluster, 0..3, (Direction::Incoming, 0), false);
        cluster.advance_ms(100);
        cluster.loss_percent = 100;
        let id = cluster.request(CLIENT, STORE, operation.clone());
        cluster.advance_ms(300);
        cluster.loss_percent = 0;
        cluster.advance_ms(1_500);
        assert!(matches!(cluster.responses[&id], Some(Ok(_))), "{operation:?}: {:?}", cluster.responses[&id]);
    }
}

#[test]
fn the_refusal_of_a_repeated_prepare_does_not_discard_the_promises_in_transit() {
    for voters_with_earlier_transfer in [0..0, 0..3] {
        let mut cluster = TestCluster::new(4, 3, 1);
        report(&mut cluster, voters_with_earlier_transfer, (Direction::Incoming, 1), false);
        write_and_lose_promises(&mut cluster);
        let (first, before) = (rounds(&cluster), cluster.sent_count);
        advance_to_next_packet(&mut cluster, before);
        report(&mut cluster, 0..3, (Direction::Incoming, 0), false);
        cluster.advance_ms(2_000);
        assert_eq!((first.len(), &first), (1, &rounds(&cluster)));
    }
}

#[test]
fn other_traffic_does_not_keep_a_round_with_lost_promises_from_restarting() {
    let mut cluster = TestCluster::new(4, 3, 1);
    let id = write_and_lose_promises(&mut cluster);
    report(&mut cluster, 0..3, (Direction::Incoming, 0), false);
    for transfer in 1..9 {
        cluster.advance_ms(300);
        report(&mut cluster, 0..3, (Direction::Incoming, transfer), false);
        report(&mut cluster, 0..3, (Direction::Incoming, transfer - 1), true);
    }
    assert!(matches!(cluster.responses[&id], Some(Ok(_))), "{:?}", cluster.responses[&id]);
}

/// Returns whether a voter responds to a read of the value that [`write`] has set.
fn responds_to_read(cluster: &mut TestCluster, round: u64) -> bool {
    let register = ("shop".parse().unwrap(), (STORE.to_owned(), "a".to_owned()));
    let body = RegisterBody::Read(register_address(&register, Default::default()));
    let (client, before) = (cluster.id(CLIENT), cluster.sent_count);
    cluster.with_node(0, |registers, ctx, view| {
        registers.handle_messages(ctx, view, client, vec![RegisterMessage { round, body }])
    });
    cluster.sent_count > before
}

fn cluster_with_value(bytes: usize) -> TestCluster {
    let mut cluster = TestCluster::new(4, 3, 1);
    cluster.request(CLIENT, STORE, write(bytes));
    cluster.advance_ms(300);
    cluster
}

#[test]
fn the_early_repeat_of_a_read_gets_no_second_copy_of_a_large_value() {
    for (bytes, expected) in [(100_000, [true, false, true, true]), (100, [true; 4])] {
        let mut cluster = cluster_with_value(bytes);
        let responses = [(0, 1), (50, 1), (0, 2), (500, 1)].map(|(pause_ms, round)| {
            cluster.advance_ms(pause_ms);
            responds_to_read(&mut cluster, round)
        });
        assert_eq!(responses, expected, "{bytes} bytes");
    }
}

#[test]
fn a_voter_sends_a_large_value_again_only_after_its_transfer_has_ended() {
    let mut cluster = cluster_with_value(100_000);
    let report = |cluster: &mut TestCluster, id, has_ended| {
        let transfer = (cluster.id(CLIENT), Direction::Outgoing, id);
        cluster
            .with_node(0, |registers, ctx, _| registers.on_slow_transfer(ctx.now.mono, transfer, has_ended));
    };
    assert!(responds_to_read(&mut cluster, 1));
    cluster.advance_ms(200);
    report(&mut cluster, 0, false);
    for _ in 0..4 {
        cluster.advance_ms(500);
        assert!(!responds_to_read(&mut cluster, 1));
    }
    report(&mut cluster, 1, false);
    report(&mut cluster, 0, true);
    cluster.advance_ms(500);
    assert!(responds_to_read(&mut cluster, 1), "a later transfer cannot be the response");
}

#[test]
fn a_read_keeps_its_round_while_the_voters_are_silent() {
    let mut cluster = cluster_with_value(100_000);
    cluster.loss_percent = 100;
    let id = cluster.request(CLIENT, STORE, StoreOperation::Get(vec!["a".to_owned()]));
    cluster.advance_ms(100);
    let first = rounds(&cluster);
    cluster.advance_ms(2_000);
    assert_eq!((first.len(), &first), (1, &rounds(&cluster)));
    cluster.loss_percent = 0;
    cluster.advance_ms(600);
    assert!(matches!(cluster.responses[&id], Some(Ok(_))), "{:?}", cluster.responses[&id]);
}
