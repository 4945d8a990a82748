//! Tests for messaging over scheduled links.

use super::bench::{Bench, name, topics};
use crate::messages::{MessageOptions, Publication, Urgency, Way};
use crate::testing::START_TIME;
use std::time::Duration;

/// Creates three ground nodes and a satellite. The satellite is dark, and its only contact is with the third
/// node.
fn bench_with_satellite() -> Bench {
    let mut bench = Bench::new(4);
    bench.world.satellites.insert(3);
    bench.restart(3);
    (0..3).for_each(|station| bench.disconnect(station, 3));
    bench.world.contacts = vec![(3, 2, START_TIME.wall.0 + 600_000, START_TIME.wall.0 + 900_000)];
    bench
}

#[test]
fn a_message_for_a_satellite_waits_at_the_station_with_the_earliest_contact() {
    let mut bench = bench_with_satellite();
    bench.deploy("camera", topics("", "orders.>"), &[3]);
    bench.publish_order("orders.photo", b"the sea");
    bench.run_for(Duration::from_secs(2));
    let queues = bench.queues(2);
    let begins = START_TIME.wall + Duration::from_secs(600);
    assert_eq!(
        queues.iter().map(|queue| queue.way).collect::<Vec<_>>(),
        [Way::Contact(bench.world.ids[3], begins)]
    );
    assert!(bench.queues(0).is_empty(), "the station has taken custody");
    bench.run_for(Duration::from_secs(600));
    bench.reconnect(2, 3);
    bench.run_for(Duration::from_secs(1));
    assert_eq!((bench.received(3), bench.queue_count()), (vec!["the sea".into()], 0));
}

#[test]
fn ground_nodes_resolve_the_subscribers_for_a_satellite() {
    let mut bench = bench_with_satellite();
    bench.deploy("camera", topics("photos", ""), &[3]);
    bench.deploy("finder", topics("", "photos"), &[3]);
    bench.deploy("archive", topics("", "photos"), &[0]);
    bench.deploy("alerts", topics("", "photos"), &[1]);
    bench.publish(3, &Publication::new(name("camera"), "photos", b"ships".to_vec()));
    bench.run_for(Duration::from_secs(60));
    assert_eq!(
        (bench.received(3), bench.queue_count()),
        (vec!["ships".into()], 1),
        "the local subscriber receives the message immediately"
    );
    bench.reconnect(2, 3);
    bench.run_for(Duration::from_secs(1));
    assert_eq!((bench.received(0), bench.received(1)), (vec!["ships".into()], vec!["ships".into()]));
    assert_eq!((bench.received(3).len(), bench.queue_count()), (1, 0));
}

#[test]
fn urgent_messages_are_sent_first_within_the_budget_of_a_pass() {
    let mut bench = bench_with_satellite();
    bench.deploy("camera", topics("photos", ""), &[3]);
    bench.deploy("archive", topics("", "photos"), &[2]);
    let options = MessageOptions { pass_bytes_max: 3_500, ..MessageOptions::default() };
    bench.set_options(3, options);
    for (text, urgency) in [
        ("late", Urgency::Bulk),
        ("first", Urgency::Normal),
        ("second", Urgency::Normal),
        ("now", Urgency::Expedited),
    ] {
        let mut photo = Publication::new(name("camera"), "photos", format!("{text:1000}").into_bytes());
        photo.urgency = urgency;
        bench.publish(3, &photo);
    }
    bench.settle();
    let got = |bench: &Bench| bench.received(2).iter().map(|text| text.trim().to_owned()).collect::<Vec<_>>();
    bench.reconnect(2, 3);
    bench.run_for(Duration::from_secs(60));
    assert_eq!(got(&bench), ["now", "first"]);
    bench.disconnect(2, 3);
    bench.run_for(Duration::from_secs(600));
    bench.reconnect(2, 3);
    bench.run_for(Duration::from_secs(60));
    assert_eq!(got(&bench), ["now", "first", "second", "late"]);
}
