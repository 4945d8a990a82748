//! Tests for messages that cross to other zones.

use super::bench::{Bench, name, topics};
use crate::messages::settings::DeliverySettings;
use crate::messages::{Publication, Urgency};
use std::time::Duration;

/// Creates a publisher's node, the zone `ship` with the gateway 1 and the node 2, and the zone `mine` with node 3.
fn three_zones() -> Bench {
    let mut bench = Bench::new(4);
    bench.world.zones = [(1, "ship"), (2, "ship"), (3, "mine")].into();
    bench
}

pub(super) fn incompressible(bytes: usize) -> Vec<u8> {
    let mut body = vec![0; bytes];
    blake3::Hasher::new().finalize_xof().fill(&mut body);
    body
}

#[test]
fn every_site_or_every_replica_gets_a_message_also_if_it_is_offline() {
    for (to_each_replica, expected) in [(false, [1, 1, 0, 1]), (true, [1, 1, 1, 1])] {
        let (mut bench, mut stock) = (three_zones(), topics("", "orders.new"));
        stock.delivery =
            Some(DeliverySettings { to_each_site: !to_each_replica, to_each_replica, ..Default::default() });
        bench.deploy("stock", stock, &[0, 1, 2, 3]);
        bench.set_reachable(3, false);
        bench.publish_order("orders.new", b"shoes");
        bench.run_for(Duration::from_secs(3_600));
        assert_eq!(
            Vec::from_iter(bench.queues(0).into_iter().map(|queue| queue.zone)),
            [Some("mine".into())]
        );
        bench.set_reachable(3, true);
        bench.run_for(Duration::from_secs(2));
        assert_eq!(([0, 1, 2, 3].map(|i| bench.received(i).len()), bench.queue_count()), (expected, 0));
    }
}

#[test]
fn a_transfer_resumes_through_a_gateway_and_an_alarm_overtakes_it() {
    let (mut bench, picture) = (three_zones(), incompressible(300_000));
    bench.deploy("stock", topics("", "orders.*"), &[2]);
    bench.session_bytes_max = 200_000;
    bench.publish_order("orders.picture", &picture);
    bench.disconnect(0, 1);
    bench.run_for(Duration::from_secs(60));
    let alarm = Publication::new(name("shop"), "orders.alarm", b"fire".to_vec());
    bench.publish(0, &Publication { urgency: Urgency::Expedited, ..alarm });
    bench.settle();
    bench.session_bytes_max = usize::MAX;
    bench.reconnect(0, 1);
    bench.run_for(Duration::from_secs(5));
    let bodies = Vec::from_iter(bench.members[2].deliveries.iter().map(|delivery| delivery.body.clone()));
    assert!(bodies == [b"fire".to_vec(), picture], "{} messages arrived", bodies.len());
    // Each byte crosses two links, and only what was in flight is sent again.
    assert!(bench.session_bytes < 2 * 300_000 + 130_000, "{}", bench.session_bytes);
    assert!(bench.members[1].disk.is_empty(), "the gateway only relays");
}

#[test]
fn a_backlog_is_compressed() {
    let mut bench = three_zones();
    bench.deploy("stock", topics("", "orders.*"), &[3]);
    bench.disconnect(0, 3);
    let reading = |n: usize| format!(r#"{{"sensor":"tank","number":{n},"litres":{}}}"#, n * 7_919 % 1_000);
    (0..1_000).for_each(|n| bench.publish_order("orders.new", reading(n).as_bytes()));
    bench.restart(0);
    bench.reconnect(0, 3);
    bench.run_for(Duration::from_secs(5));
    assert_eq!(bench.received(3), Vec::from_iter((0..1_000).map(reading)));
    assert!(bench.session_bytes * 3 < 1_000 * reading(0).len(), "{}", bench.session_bytes);
}

#[test]
fn messages_that_waited_for_a_subscriber_reach_all_its_sites() {
    let (mut bench, mut stock) = (three_zones(), topics("", "orders.new"));
    stock.delivery = Some(DeliverySettings { to_each_site: true, ..Default::default() });
    bench.publish_order("orders.new", b"shoes");
    for nodes in [&[][..], &[1], &[1, 3]] {
        bench.deploy("stock", stock.clone(), nodes);
        bench.run_for(Duration::from_secs(3));
    }
    bench.run_for(Duration::from_secs(10));
    assert_eq!(([1, 3].map(|i| bench.received(i).len()), bench.queue_count()), ([1, 1], 0));
}

#[test]
fn a_node_that_starts_with_a_wrong_clock_makes_nothing_expire_elsewhere() {
    let mut bench = three_zones();
    bench.deploy("stock", topics("", "orders.new"), &[]);
    bench.publish_order("orders.new", b"shoes");
    bench.members[0].ctx.now.wall = bench.members[0].ctx.now.wall + Duration::from_secs(30 * 24 * 3_600);
    bench.restart(0);
    bench.deploy("stock", topics("", "orders.new"), &[3]);
    bench.run_for(Duration::from_secs(3));
    assert_eq!(bench.received(3), ["shoes"]);
}

#[test]
fn a_replica_that_is_between_two_nodes_gets_its_messages() {
    let (mut bench, mut stock) = (Bench::new(2), topics("", "orders.*"));
    stock.delivery = Some(DeliverySettings { to_each_replica: true, ..DeliverySettings::default() });
    bench.deploy("stock", stock.clone(), &[0, super::world::NOWHERE]);
    bench.publish_numbers(0, 1, 0..1);
    bench.deploy("stock", stock, &[0, 1]);
    bench.run_for(Duration::from_secs(3));
    assert_eq!([bench.numbers(0), bench.numbers(1)], [[0], [0]]);
}
