//! Tests that acknowledged messages survive link failures, disk stalls and restarts.

use super::bench::{Bench, Member, name, topics};
use crate::messages::Publication;
use crate::messaging::custody::CustodyMessage;
use proptest::prelude::*;
use std::collections::BTreeSet;
use std::time::Duration;

#[test]
fn a_restarted_custodian_delivers_the_messages_it_acknowledged() {
    let mut bench = Bench::new(2);
    bench.deploy("stock", topics("", "orders.new"), &[1]);
    bench.disconnect(0, 1);
    bench.publish_order("orders.new", b"shoes");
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
    bench.legacy_node = Some(1);
    bench.publish_order("orders.new", b"shoes");
    bench.run_for(Duration::from_secs(60));
    assert!(!bench.ignored.is_empty());
    assert!(
        bench.ignored.iter().all(|message| matches!(message, CustodyMessage::Offer(_))),
        "{:?}",
        bench.ignored
    );
    assert_eq!((bench.received(2), bench.queue_count()), (vec!["shoes".into()], 0));
}

#[test]
fn a_lost_response_causes_an_offer_but_no_second_delivery() {
    let mut bench = Bench::new(2);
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
    ) {
        let mut bench = Bench::new(NODES);
        bench.reorder_seed = Some(dice);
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
