//! Tests for the queue quotas of workloads and peers, and for invalid input from peers.

use super::bench::{Bench, name, topics};
use crate::messages::{BODY_BYTES_MAX, MessageOptions, Publication, PublishError, Quota};
use crate::messaging::custody::{CustodyMessage, Reply, Share, Transfer};
use crate::messaging::{Message, MessageAddress};
use orbweave_model::{MeshId, Wall};
use std::time::Duration;

const SMALL_QUEUE_BYTES: u64 = 40_000;

fn bench_with_small_queues(count: u8) -> Bench {
    let mut bench = Bench::new(count);
    let options = MessageOptions { waiting_bytes_max: SMALL_QUEUE_BYTES, ..MessageOptions::default() };
    bench.members.iter_mut().for_each(|member| member.messages.set_options(options));
    bench
}

#[test]
fn a_publisher_is_rejected_after_using_a_quarter_of_the_capacity() {
    let mut bench = bench_with_small_queues(1);
    bench.deploy("stock", topics("", "orders.new"), &[]);
    bench.deploy("bank", topics("orders.*", ""), &[0]);
    for _ in 0..20 {
        bench.publish_order("orders.new", &[7; 1_000]);
    }
    let refused = |result: &Result<_, PublishError>| {
        matches!(result, Err(PublishError::Full { whose: Quota::Workload, .. }))
    };
    let results = std::mem::take(&mut bench.members[0].published);
    let (accepted, last) = (results.iter().filter(|(_, r)| r.is_ok()).count(), &results[19].1);
    assert!((6..=9).contains(&accepted) && refused(last), "{accepted} {last:?}");
    bench.publish(0, &Publication::new(name("bank"), "orders.new", vec![7; 1_000]));
    bench.settle();
    assert!(bench.members[0].published[0].1.is_ok(), "each workload has its own quota");
    let long = vec![0; BODY_BYTES_MAX + 1];
    bench.publish_order("orders.new", &long);
    assert!(matches!(bench.members[0].published[1].1, Err(PublishError::TooLong { .. })));
}

#[test]
fn messages_without_subscribers_are_dropped_when_the_queue_is_full() {
    let mut bench = bench_with_small_queues(1);
    for n in 0..20 {
        bench.publish_order("orders.new", &[n; 1_000]);
    }
    assert!(bench.members[0].published.iter().all(|(_, result)| result.is_ok()));
    bench.deploy("stock", topics("", "orders.new"), &[0]);
    bench.run_for(Duration::from_secs(2));
    let got: Vec<u8> = bench.members[0].deliveries.iter().map(|delivery| delivery.body[0]).collect();
    assert!(got.len() < 10 && got.ends_with(&[18, 19]), "only the newest messages remain: {got:?}");
}

fn transfer(bench: &Bench, n: u64, topic: &str) -> Transfer {
    let publication = Publication::new(name("shop"), topic, vec![7; 1_000]);
    let to = MessageAddress::parse(topic).unwrap();
    let ids = (MeshId([1; 32]), bench.world.ids[1]);
    let message = Message::from_publication(ids, &publication, to, (Wall(1_800_000_000_000), n)).unwrap();
    let share = Share { subscribers: vec![name("stock")], all_but: None };
    Transfer { ticket: n, bundle: message.bytes().to_vec().into(), share, left_ms: u64::MAX, hops: 1 }
}

#[test]
fn a_flooding_peer_is_limited_to_its_quota() {
    let mut bench = bench_with_small_queues(3);
    bench.deploy("stock", topics("", "orders.new"), &[]);
    for n in 0..50 {
        bench.in_flight.push((1, 0, CustodyMessage::Transfer(transfer(&bench, n, "orders.new"))));
    }
    bench.settle();
    let used: u64 = bench.members[0]
        .messages
        .queue_summaries(bench.members[0].ctx.now.mono)
        .iter()
        .map(|q| q.bytes)
        .sum();
    assert!(used <= SMALL_QUEUE_BYTES / 4, "{used}");
    bench.publish_order("orders.new", b"shoes");
    assert!(bench.members[0].published[0].1.is_ok());
    bench.in_flight.push((2, 0, CustodyMessage::Transfer(transfer(&bench, 99, "orders.new"))));
    bench.settle();
    let now: u64 = bench.members[0]
        .messages
        .queue_summaries(bench.members[0].ctx.now.mono)
        .iter()
        .map(|q| q.bytes)
        .sum();
    assert!(now > used + 1_000, "each peer has its own quota");
}

#[test]
fn unsolicited_responses_are_ignored() {
    let mut bench = Bench::new(3);
    bench.deploy("stock", topics("", "orders.new"), &[1]);
    bench.disconnect(0, 1);
    bench.publish_order("orders.new", b"shoes");
    for ticket in 0..100 {
        let response = crate::messaging::custody::Answer { ticket, reply: Reply::Taken };
        bench.in_flight.push((2, 0, CustodyMessage::Answer(vec![response])));
    }
    bench.settle();
    assert_eq!(bench.queue_count(), 1);
}

#[test]
fn a_workload_gets_nothing_that_it_does_not_subscribe_to() {
    let mut bench = Bench::new(2);
    bench.deploy("stock", topics("", "orders.new"), &[0]);
    bench.in_flight.push((1, 0, CustodyMessage::Transfer(transfer(&bench, 1, "secrets"))));
    bench.settle();
    assert_eq!(
        (bench.received(0).len(), bench.queue_count()),
        (0, 1),
        "the specification may arrive after the message"
    );
    bench.run_for(Duration::from_secs(600));
    assert_eq!((bench.received(0).len(), bench.queue_count()), (0, 0));
}
