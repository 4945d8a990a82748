//! Tests for the queue quotas of workloads and peers, and for invalid input from peers.

use super::bench::{Bench, name, topics};
use crate::messages::settings::TopicSettings;
use crate::messages::{BODY_BYTES_MAX, MessageOptions, Publication, PublishError, QueueCommand, Quota};
use crate::messaging::MessageAddress;
use crate::messaging::custody::{CustodyMessage, Reply, Share, Transfer};
use crate::messaging::envelope::Envelope;
use crate::peer_message::PeerMessage;
use orbweave_model::{MeshId, Wall};
use std::time::Duration;

const SMALL_QUEUE_BYTES: u64 = 40_000;

fn bench_with_small_queues(count: u8) -> Bench {
    let mut bench = Bench::new(count);
    let options = MessageOptions { waiting_bytes_max: SMALL_QUEUE_BYTES, ..MessageOptions::default() };
    (0..count.into()).for_each(|i| bench.set_options(i, options));
    bench
}

#[test]
fn a_full_queue_refuses_messages_and_leaves_room_for_others() {
    let mut bench = bench_with_small_queues(1);
    bench.deploy("shop", topics("orders.* alarms", ""), &[0]);
    bench.deploy("stock", topics("", "orders.new alarms"), &[]);
    bench.deploy("bank", topics("orders.*", ""), &[0]);
    for _ in 0..40 {
        bench.publish_order("orders.new", &[7; 1_000]);
    }
    let results = std::mem::take(&mut bench.members[0].published);
    let (accepted, last) = (results.iter().filter(|(_, r)| r.is_ok()).count(), &results[39].1);
    let is_refused = matches!(last, Err(PublishError::Full { whose: Quota::Workload, .. }));
    assert!((22..=25).contains(&accepted) && is_refused, "{accepted} {last:?}");
    assert!(bench.queues(0)[0].used_percent >= 95);
    bench.publish(0, &Publication::new(name("bank"), "orders.new", vec![7; 1_000]));
    bench.publish_order("alarms", &[7; 1_000]);
    assert!(
        bench.members[0].published.iter().all(|(_, result)| result.is_ok()),
        "other workloads and topics have room"
    );
    let long = vec![0; BODY_BYTES_MAX + 1];
    bench.publish_order("orders.new", &long);
    assert!(matches!(bench.members[0].published[2].1, Err(PublishError::TooLong { .. })));
}

#[test]
fn the_oldest_messages_make_room_if_the_topic_says_so_or_has_no_subscriber() {
    for has_subscriber in [true, false] {
        let mut bench = bench_with_small_queues(1);
        if has_subscriber {
            let mut shop = topics("orders.*", "");
            let filter = "orders.*".parse().unwrap();
            shop.settings =
                vec![TopicSettings { filter, lifetime_ms: None, priority: None, drops_oldest: true }];
            bench.deploy("shop", shop, &[0]);
            bench.deploy("stock", topics("", "orders.new"), &[]);
        }
        for n in 0..60 {
            bench.publish_order("orders.new", &[n; 1_000]);
        }
        assert!(bench.members[0].published.iter().all(|(_, result)| result.is_ok()));
        bench.deploy("stock", topics("", "orders.new"), &[0]);
        bench.run_for(Duration::from_secs(2));
        let got: Vec<u8> = bench.members[0].deliveries.iter().map(|delivery| delivery.body[0]).collect();
        let dropped = bench.members[0].messages.storage().losses.displaced as u8;
        assert!(dropped > 30 && got == Vec::from_iter(dropped..60), "{dropped} were dropped: {got:?}");
        assert!(bench.members[0].events.iter().any(|event| event.starts_with("MessageDropped")));
    }
}

#[test]
fn a_full_queue_that_drops_the_oldest_keeps_its_second_copy() {
    let (mut bench, mut shop) = (bench_with_small_queues(2), topics("orders.*", ""));
    let filter = "orders.*".parse().unwrap();
    shop.settings = vec![TopicSettings { filter, lifetime_ms: None, priority: None, drops_oldest: true }];
    bench.deploy("shop", shop, &[0]);
    bench.deploy("stock", topics("", "orders.new"), &[]);
    for n in 0..60 {
        bench.publish_order("orders.new", &[n; 1_000]);
        assert_eq!(bench.queues(0)[0].uncopied, 0, "message {n}");
    }
}

#[test]
fn a_reply_address_has_the_length_limit_of_a_topic() {
    let mut bench = Bench::new(1);
    let reply_to = Some(format!("{}{}", bench.inbox(0, "shop", 0), "0".repeat(300)));
    bench.publish(0, &Publication { reply_to, ..Publication::new(name("shop"), "orders.new", Vec::new()) });
    bench.settle();
    assert!(matches!(bench.members[0].published[..], [(_, Err(PublishError::Topic(_)))]));
}

#[test]
fn a_growing_backlog_reports_when_it_will_be_full() {
    let mut bench = bench_with_small_queues(1);
    bench.deploy("stock", topics("", "orders.new"), &[]);
    for _ in 0..60 {
        bench.publish_order("orders.new", &[7; 40]);
        bench.run_for(Duration::from_secs(1));
    }
    let seconds = bench.queues(0)[0].full_in.unwrap().as_secs();
    assert!((50..70).contains(&seconds), "half of the room is used: {seconds}");
}

#[test]
fn buffered_telemetry_survives_a_restart_and_keeps_the_newest_records() {
    let mut bench = Bench::new(2);
    for n in 0..20 {
        bench.command(0, QueueCommand::Spool { signal: 1, records: vec![vec![n; 791]], bytes_max: 5_000 });
    }
    bench.run_for(Duration::from_secs(2));
    assert_eq!(bench.members[0].messages.spooled(1, 0).lost_count, 15);
    bench.restart(0);
    bench.settle();
    let spooled = bench.members[0].messages.spooled(1, u64::MAX);
    assert_eq!(Vec::from_iter(spooled.records.iter().map(|record| record[0])), [15, 16, 17, 18, 19]);
    bench.command(0, spooled.removal.unwrap());
    assert!(bench.members.iter().all(|member| member.disk.is_empty()));
}

fn transfer(bench: &Bench, n: u64, topic: &str) -> PeerMessage {
    transfer_after_hops(bench, n, topic, 1)
}

fn transfer_after_hops(bench: &Bench, n: u64, topic: &str, hops: u32) -> PeerMessage {
    let (publication, to) =
        (Publication::new(name("shop"), topic, vec![7; 1_000]), MessageAddress::parse(topic).unwrap());
    let bundle = Envelope::new(bench.world.ids[1], publication, to, (Wall(1_800_000_000_000), n))
        .bundle(MeshId([1; 32]));
    let share = Share { subscribers: vec![name("stock")], all_but: None };
    CustodyMessage::Transfer(Transfer { ticket: n, bundle: bundle.into(), share, left_ms: u64::MAX, hops })
        .into()
}

#[test]
fn a_flooding_peer_leaves_room_for_others() {
    let mut bench = bench_with_small_queues(3);
    bench.world.earlier_releases = [1, 2].into();
    bench.deploy("stock", topics("", "orders.new"), &[]);
    for n in 0..50 {
        bench.in_flight.push((1, 0, transfer(&bench, n, "orders.new")));
    }
    bench.settle();
    let used = bench.members[0].messages.storage().bytes;
    assert!(used <= SMALL_QUEUE_BYTES * 3 / 4, "{used}");
    bench.publish_order("orders.new", b"shoes");
    assert!(bench.members[0].published[0].1.is_ok());
    bench.in_flight.push((2, 0, transfer(&bench, 99, "orders.new")));
    bench.settle();
    assert!(bench.members[0].messages.storage().bytes > used + 1_000, "each peer has its own share");
}

#[test]
fn messages_in_a_routing_loop_are_delayed_on_every_round() {
    let mut bench = Bench::new(3);
    bench.world.earlier_releases = [1, 2].into();
    bench.deploy("stock", topics("", "orders.new"), &[1]);
    for round in 0..3 {
        for n in 0..10 {
            bench.in_flight.push((2, 0, transfer_after_hops(&bench, 10 * round + n, "orders.new", 10)));
        }
        bench.settle();
        bench.run_for(Duration::from_secs(1));
        assert_eq!(bench.received(1).len() as u64, 10 * round);
        bench.run_for(Duration::from_secs(5));
        assert_eq!(bench.received(1).len() as u64, 10 * round + 10, "they wait together");
    }
}

#[test]
fn unsolicited_responses_are_ignored() {
    let mut bench = Bench::new(3);
    bench.deploy("stock", topics("", "orders.new"), &[1]);
    bench.disconnect(0, 1);
    bench.publish_order("orders.new", b"shoes");
    for ticket in 0..100 {
        let response = crate::messaging::custody::Answer { ticket, reply: Reply::Taken };
        bench.in_flight.push((2, 0, CustodyMessage::Answer(vec![response]).into()));
    }
    bench.settle();
    assert_eq!(bench.queue_count(), 1);
}

#[test]
fn a_workload_gets_nothing_that_it_does_not_subscribe_to() {
    let mut bench = Bench::new(2);
    bench.deploy("stock", topics("", "orders.new"), &[0]);
    bench.in_flight.push((1, 0, transfer(&bench, 1, "secrets")));
    bench.settle();
    assert_eq!(
        (bench.received(0).len(), bench.queue_count()),
        (0, 1),
        "the specification may arrive after the message"
    );
    bench.run_for(Duration::from_secs(600));
    assert_eq!((bench.received(0).len(), bench.queue_count()), (0, 0));
}
