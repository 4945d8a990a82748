//! Tests that acknowledged messages survive link failures, disk stalls and restarts.

use super::bench::{Bench, Member, name, topics};
use crate::entry::DatabaseEntry;
use crate::messages::Publication;
use crate::messaging::MessageAddress;
use crate::messaging::custody::{Custody, CustodyEntry, CustodyMessage, Share};
use crate::messaging::envelope::Envelope;
use crate::peer_message::PeerMessage;
use orbweave_model::wire;
use proptest::prelude::*;
use std::collections::BTreeSet;
use std::time::Duration;

#[test]
fn a_restarted_custodian_delivers_the_messages_it_acknowledged() {
    let mut bench = Bench::new(2);
    bench.deploy("stock", topics("", "orders.new"), &[1]);
    bench.disconnect(0, 1);
    bench.publish_order("orders.new", b"shoes");
    assert!(bench.members[0].published.is_empty(), "a node that has just started waits for its zone");
    bench.run_for(Duration::from_secs(6));
    assert!(bench.members[0].published[0].1.is_ok());
    bench.restart(0);
    bench.reconnect(0, 1);
    bench.run_for(Duration::from_secs(10));
    assert_eq!((bench.received(1), bench.queue_count()), (vec!["shoes".into()], 0));
}

#[test]
fn a_peer_that_never_responds_is_only_sent_offers() {
    let mut bench = Bench::new(3);
    bench.deploy("stock", topics("", "orders.new"), &[1, 2]);
    // A node of the first release ignores unknown message types.
    (bench.legacy_node, bench.world.earlier_releases) = (Some(1), [1, 2].into());
    bench.publish_order("orders.new", b"shoes");
    bench.run_for(Duration::from_secs(60));
    assert!(!bench.ignored.is_empty());
    assert!(
        bench
            .ignored
            .iter()
            .all(|message| matches!(message, PeerMessage::Custody(CustodyMessage::Offer(_), _))),
        "{:?}",
        bench.ignored
    );
    assert_eq!((bench.received(2), bench.queue_count()), (vec!["shoes".into()], 0));
}

#[test]
fn a_lost_response_causes_no_second_delivery() {
    for earlier_releases in [[].into(), [1].into()] {
        let mut bench = Bench::new(2);
        bench.world.earlier_releases = earlier_releases;
        bench.deploy("stock", topics("", "orders.new"), &[1]);
        bench.publish_order("orders.new", b"first");
        bench.drops_responses = true;
        bench.publish_order("orders.new", b"shoes");
        assert_eq!(
            (bench.received(1).len(), bench.queue_count()),
            (2, 1),
            "the message arrived, but the sender has no confirmation"
        );
        bench.disconnect(0, 1);
        bench.drops_responses = false;
        bench.run_for(Duration::from_secs(30));
        bench.reconnect(0, 1);
        bench.run_for(Duration::from_secs(10));
        assert_eq!((bench.received(1).len(), bench.queue_count()), (2, 0));
    }
}

#[test]
fn messages_follow_a_replica_back_to_a_node_whose_response_was_lost() {
    let mut bench = Bench::new(3);
    bench.deploy("stock", topics("", "orders.new"), &[1]);
    bench.drops_responses = true;
    bench.publish_order("orders.new", b"shoes");
    bench.drops_responses = false;
    bench.deploy("stock", topics("", "orders.new"), &[2]);
    bench.run_for(Duration::from_secs(10));
    assert_eq!((bench.received(1).len(), bench.received(2).len(), bench.queue_count()), (1, 1, 0));

    bench.deploy("stock", topics("", "orders.new"), &[1]);
    bench.publish_order("orders.new", b"socks");
    bench.run_for(Duration::from_secs(10));
    assert_eq!((bench.received(1), bench.queue_count()), (vec!["shoes".into(), "socks".into()], 0));
}

#[test]
fn bytes_lost_on_the_way_to_a_stopped_subscriber_do_not_hold_up_another_on_its_node() {
    let mut bench = Bench::new(2);
    let body = super::sites::incompressible(20_000);
    bench.deploy("stock", topics("", "orders.new"), &[1]);
    bench.deploy("billing", topics("", "orders.paid"), &[1]);
    bench.publish_order("orders.new", b"shoes");
    bench.session_bytes_max = 0;
    bench.publish_order("orders.new", &body);
    bench.deploy("stock", topics("", "orders.new"), &[]);
    bench.run_for(Duration::from_secs(2));
    bench.session_bytes_max = usize::MAX;
    bench.publish_order("orders.paid", &body);
    bench.run_for(Duration::from_secs(10));
    assert_eq!((bench.received(1).len(), bench.queue_count()), (2, 1));

    bench.deploy("stock", topics("", "orders.new"), &[1]);
    bench.run_for(Duration::from_secs(10));
    assert_eq!((bench.received(1).len(), bench.queue_count()), (3, 0));
}

#[test]
fn a_publication_waits_for_the_second_disk() {
    let mut bench = Bench::new(2);
    bench.deploy("stock", topics("", "orders.new"), &[]);
    bench.members[1].is_stalled = true;
    bench.publish_order("orders.new", b"shoes");
    assert!(bench.members[0].published.is_empty());
    bench.members[1].is_stalled = false;
    bench.settle();
    assert_eq!((bench.members[0].published.len(), bench.chunk_keys(1).len()), (1, 1));
}

#[test]
fn messages_survive_the_loss_of_one_disk_after_another() {
    let mut bench = Bench::new(3);
    bench.deploy("stock", topics("", "orders.new"), &[]);
    bench.publish_numbers(0, 1, 0..50);
    for lost in [0, 1, 2, 0] {
        bench.members[lost].disk.clear();
        bench.restart(lost);
        bench.run_for(Duration::from_secs(150));
        assert_eq!((0..3).filter(|i| !bench.chunk_keys(*i).is_empty()).count(), 2, "after {lost}");
    }
    bench.deploy("stock", topics("", "orders.new"), &[2]);
    bench.run_for(Duration::from_secs(5));
    assert_eq!((bench.numbers(2), bench.received(2).len()), ((0..50).collect(), 50));
}

#[test]
fn a_damaged_queue_is_replaced_by_its_copy_or_else_its_loss_is_counted() {
    for (nodes, lost) in [(2, 0), (1, 1)] {
        let mut bench = Bench::new(nodes);
        bench.deploy("stock", topics("", "orders.new"), &[]);
        bench.publish_numbers(0, 1, 0..9);
        let key = bench.chunk_keys(0).remove(4);
        bench.members[0].disk.remove(&key);
        bench.restart(0);
        bench.deploy("stock", topics("", "orders.new"), &[0]);
        bench.run_for(Duration::from_secs(150));
        let damaged = bench.members[0].messages.storage().losses.damaged;
        assert_eq!((bench.numbers(0).len() as u64, damaged, bench.queue_count()), (9 - lost, lost, 0));
    }
}

#[test]
fn the_entries_of_earlier_releases_move_into_queues() {
    let mut bench = Bench::new(1);
    let Member { ctx, disk, .. } = &mut bench.members[0];
    let (publication, to) =
        (Publication::new(name("shop"), "", b"shoes".to_vec()), MessageAddress::parse("orders.new"));
    let envelope = Envelope::new(ctx.me, publication, to.unwrap(), (ctx.wall_time(), 1));
    let (message, expires) = (envelope.id(ctx.mesh), ctx.wall_time() + Duration::from_secs(600));
    let share = Share { subscribers: vec![name("stock")], all_but: None };
    let custody = Custody { message, share, expires, left_ms: 600_000, hops: 0, from: None };
    for (suffix, entry) in [
        ("", CustodyEntry::Bundle(envelope.bundle(ctx.mesh).into())),
        ("/custody", CustodyEntry::Custody(custody)),
    ] {
        disk.insert(
            format!("message/{message}{suffix}").into_bytes(),
            wire::encode(&DatabaseEntry::Message(entry)),
        );
    }
    for _ in 0..2 {
        bench.restart(0);
        bench.settle();
        assert_eq!(bench.members[0].disk.keys().cloned().collect::<Vec<_>>(), bench.chunk_keys(0));
    }
    bench.deploy("stock", topics("", "orders.new"), &[0]);
    bench.run_for(Duration::from_secs(2));
    assert_eq!((bench.received(0), bench.members[0].deliveries[0].message), (vec!["shoes".into()], message));
}

/// An event injected between two publications.
#[derive(Debug, Clone, Copy)]
enum Fault {
    Disconnect(usize, usize),
    Reconnect(usize, usize),
    Restart(usize),
    Move(usize),
    Stall(usize),
    AdvanceTime(u64),
}

const NODES: u8 = 4;

fn arbitrary_fault() -> impl Strategy<Value = Fault> {
    let node = || 0..usize::from(NODES);
    let pair =
        move || (node(), 1..usize::from(NODES)).prop_map(|(a, step)| (a, (a + step) % usize::from(NODES)));
    prop_oneof![
        3 => pair().prop_map(|(a, b)| Fault::Disconnect(a, b)),
        3 => pair().prop_map(|(a, b)| Fault::Reconnect(a, b)),
        1 => node().prop_map(Fault::Restart),
        2 => node().prop_map(Fault::Move),
        1 => node().prop_map(Fault::Stall),
        4 => (1..20_000_u64).prop_map(Fault::AdvanceTime),
    ]
}

proptest! {
    #[test]
    fn every_subscriber_gets_all_that_was_acknowledged(
        troubles in prop::collection::vec(arbitrary_fault(), 1..40),
        dice in any::<u64>(),
        earlier_releases in prop::collection::btree_set(0..usize::from(NODES), 0..2),
    ) {
        let mut bench = Bench::new(NODES);
        (bench.reorder_seed, bench.world.earlier_releases) = (Some(dice), earlier_releases);
        bench.deploy("shop", topics("orders.*", ""), &[0, 1, 2, 3]);
        bench.deploy("stock", topics("", "orders.new"), &[1]);
        bench.deploy("audit", topics("", "orders.>"), &[2]);
        for (n, trouble) in troubles.into_iter().enumerate() {
            let order = Publication::new(name("shop"), "orders.new", n.to_string().into_bytes());
            bench.publish(n % usize::from(NODES), &order);
            match trouble {
                Fault::Disconnect(a, b) => bench.disconnect(a, b),
                Fault::Reconnect(a, b) => bench.reconnect(a, b),
                Fault::Restart(i) => bench.restart(i),
                Fault::Move(i) => bench.deploy("stock", topics("", "orders.new"), &[i]),
                Fault::Stall(i) => bench.members[i].is_stalled ^= true,
                Fault::AdvanceTime(ms) => bench.run_for(Duration::from_millis(ms)),
            }
        }
        for a in 0..usize::from(NODES) {
            bench.members[a].is_stalled = false;
            (0..a).for_each(|b| bench.reconnect(a, b));
        }
        bench.run_for(Duration::from_secs(600));
        let acknowledged: BTreeSet<_> =
            bench.members.iter().flat_map(|m| &m.published).filter_map(|(_, result)| result.clone().ok()).collect();
        for workload in ["stock", "audit"] {
            let of = |member: &'_ Member| {
                let got = member.deliveries.iter().filter(|delivery| delivery.workload.as_str() == workload);
                got.map(|delivery| delivery.message).collect::<Vec<_>>()
            };
            let got: BTreeSet<_> = bench.members.iter().flat_map(of).collect();
            prop_assert!(acknowledged.is_subset(&got), "{workload} did not receive some acknowledged messages");
        }
        prop_assert_eq!(bench.queue_count(), 0);
    }
}
