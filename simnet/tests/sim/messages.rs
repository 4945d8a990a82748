//! Tests that acknowledged messages are delivered despite failures of the nodes that hold them.

use crate::{assert_no_violations, cluster_with_app, secs};
use orbweave_core::messages::{Publication, Topics};
use orbweave_core::workload::WorkloadOptions;
use orbweave_simnet::{Cluster, Faults, check};
use std::time::Duration;

/// Deploys one replica of a workload with these topics, and returns the host that runs it.
fn deploy(cluster: &mut Cluster, name: &str, publishes: &str, subscribes: &str) -> usize {
    let filters = |text: &str| text.split_whitespace().map(|topic| topic.parse().expect("a topic")).collect();
    let mut topics = Topics::default();
    (topics.publishes, topics.subscribes) = (filters(publishes), filters(subscribes));
    let mut options = WorkloadOptions::default();
    options.topics = Some(topics);
    let spec = cluster.spec(name, 1);
    cluster.submit_with(0, name, &spec, &options);
    cluster.expect(secs(90), |c| check::placed(c, name, 1));
    holder(cluster, name).expect("the workload is running")
}

fn holder(cluster: &Cluster, name: &str) -> Option<usize> {
    let runs = |host: &orbweave_simnet::Host| host.instances.values().any(|i| i.workload.as_str() == name);
    cluster.up().find(|(_, host)| runs(host)).map(|(i, _)| i)
}

fn publish(cluster: &mut Cluster, host: usize, times: usize) {
    let publication = Publication::new("sender".parse().expect("a name"), "news.day", vec![0; 900]);
    for _ in 0..times {
        cluster.publish_message(host, publication.clone());
    }
}

#[test]
fn messages_survive_repeated_crashes() {
    const ROUNDS: usize = 8;
    const MESSAGES_PER_ROUND: usize = 5;
    for seed in 0..4 {
        let mut cluster = cluster_with_app(5, 1, seed, Faults::rough());
        deploy(&mut cluster, "sender", "news.*", "");
        deploy(&mut cluster, "reader", "", "news.>");
        cluster.run(secs(10));
        for round in 0..ROUNDS {
            let Some(sender) = holder(&cluster, "sender") else {
                panic!("seed {seed}: no node runs the sender")
            };
            let wanted = cluster.acknowledged_messages() + MESSAGES_PER_ROUND;
            publish(&mut cluster, sender, MESSAGES_PER_ROUND);
            // At the crash, some messages are at the publisher, some in transit, and some at the subscriber.
            cluster.run(Duration::from_millis(seed * 7 + round as u64 * 11));
            let victim = [Some(sender), holder(&cluster, "reader")][round % 2].unwrap_or(sender);
            let are_acknowledged = |c: &Cluster| match c.acknowledged_messages() {
                count if count >= wanted => Ok(()),
                count => Err(format!("{count} of {wanted} messages are acknowledged")),
            };
            // The subscriber may share the publisher's node.
            if victim == sender && round % 2 == 1 {
                cluster.expect(secs(10), are_acknowledged);
            }
            cluster.restart(victim, secs(2));
            // Otherwise it may have been about to store the second copy.
            if victim != sender {
                cluster.expect(secs(10), are_acknowledged);
            }
            cluster.expect(secs(90), |c| check::placed(c, "sender", 1));
        }
        cluster.expect(secs(180), check::messages_arrived);
        let (delivered, acknowledged) =
            (cluster.delivery_ms(Some("reader")).len(), cluster.acknowledged_messages());
        // At least the messages of the rounds in which the subscriber crashes are acknowledged.
        assert!(acknowledged >= ROUNDS * MESSAGES_PER_ROUND / 2, "seed {seed}: {acknowledged}");
        assert_eq!(delivered, acknowledged, "seed {seed}");
        assert_no_violations(&cluster);
    }
}

#[test]
fn message_is_delivered_after_a_partition_heals() {
    let mut cluster = cluster_with_app(4, 1, 1, Faults::default());
    let sender = deploy(&mut cluster, "sender", "news.*", "");
    let reader = deploy(&mut cluster, "reader", "", "news.day");
    assert_ne!(sender, reader, "the partition must separate the sender from the reader");
    cluster.run(secs(10));
    cluster.partition(&[reader]);
    publish(&mut cluster, sender, 3);
    cluster.run(secs(1));
    assert_eq!(cluster.delivery_ms(Some("reader")).len(), 0);
    cluster.heal();
    cluster.expect(secs(120), |c| match c.delivery_ms(Some("reader")).len() {
        3 => Ok(()),
        delivered => Err(format!("{delivered} messages were delivered")),
    });
    assert_no_violations(&cluster);
}

#[test]
fn readings_arrive_in_order_and_commands_at_every_site() {
    // In the last three, a site starts a service just after its return, a relay changes a session's receiver, and a
    // node discards an earlier queue that it owned during its last survey.
    for seed in [0, 1, 529_913_044, 663_014_193, 7_250_073] {
        let outcome = orbweave_simnet::sites::messages::run(seed);
        assert_eq!(outcome.failure, None, "seed {seed}");
        assert!(outcome.counts["readings"] > 500 && outcome.counts["commands"] > 50, "{:?}", outcome.counts);
    }
}
