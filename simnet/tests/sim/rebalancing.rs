//! Tests that a new node receives its share of slots, and that no slot moves twice.

use crate::{assert_no_violations, secs};
use orbweave_core::cordon::{Cordon, Service};
use orbweave_core::interface::Input;
use orbweave_simnet::adversary::{Liar, Lie};
use orbweave_simnet::dice::Dice;
use orbweave_simnet::{Cluster, Faults, check};
use std::collections::BTreeMap;

/// Returns the number of instances running on host `i`.
fn running_count(cluster: &Cluster, i: usize) -> usize {
    cluster.hosts[i].instances.values().filter(|instance| instance.running).count()
}

/// Returns a cluster of `count` hosts, of which the last `off` are off, running three workloads of `replicas`
/// replicas each.
fn cluster_with_hosts_off(off: usize, count: usize, replicas: u32, seed: u64) -> Cluster {
    let mut cluster = Cluster::of(count, seed, Faults::default());
    cluster.expect(secs(60), check::members_agree);
    (count - off..count).for_each(|last| cluster.kill(last));
    cluster.expect(secs(60), check::members_agree);
    for name in ["one", "two", "three"] {
        let spec = cluster.spec(name, replicas);
        cluster.submit(0, name, &spec);
    }
    cluster.expect(secs(90), |c| all_healthy(c, replicas));
    // Wait until the slots are old enough to be moved, and no node counts as new.
    cluster.run(secs(150));
    cluster
}

fn all_healthy(cluster: &Cluster, replicas: u32) -> Result<(), String> {
    ["one", "two", "three"].iter().try_for_each(|name| check::healthy(cluster, name, replicas))
}

#[test]
fn the_second_node_of_a_mesh_receives_its_share() {
    for seed in 0..5 {
        let mut cluster = Cluster::of(2, seed, Faults::default());
        cluster.kill(1);
        cluster.run(secs(30));
        let spec = cluster.spec("one", 10);
        cluster.submit(0, "one", &spec);
        cluster.expect(secs(60), |c| check::healthy(c, "one", 10));
        cluster.run(secs(150));
        cluster.boot(1);
        cluster.expect(secs(90), |c| match running_count(c, 1) {
            5 => Ok(()),
            count => Err(format!("the new node runs {count} instances")),
        });
        assert_no_violations(&cluster);
    }
}

#[test]
fn a_node_that_joins_receives_its_share_within_a_minute_and_no_slot_moves_twice() {
    for seed in 0..5 {
        let mut cluster = cluster_with_hosts_off(1, 6, 10, seed);
        let before: Vec<usize> = cluster.hosts.iter().map(|host| host.started.len()).collect();
        cluster.boot(5);
        let took =
            cluster.until(secs(60), |c| running_count(c, 5) >= 5).expect("the new node receives its share");
        cluster.expect(secs(10), |c| all_healthy(c, 10));
        cluster.run(secs(180));
        cluster.expect(secs(10), |c| all_healthy(c, 10));
        assert_eq!(running_count(&cluster, 5), 5, "{took:?} {}", cluster.story(60));
        // No slot moved twice, and no other node started an instance.
        let mut moved: BTreeMap<(String, u32), usize> = BTreeMap::new();
        for (host, before) in cluster.hosts.iter().zip(&before).take(5) {
            assert_eq!(host.started.len(), *before, "{} {}", host.name, cluster.story(60));
        }
        for (_, workload, slot) in cluster.hosts[5].started.iter().skip(before[5]) {
            *moved.entry((workload.to_string(), *slot)).or_default() += 1;
        }
        assert!(moved.len() == 5 && moved.values().all(|times| *times == 1), "{moved:?}");
        assert_no_violations(&cluster);
    }
}

#[test]
fn new_node_that_accepts_no_slots_does_not_block_another() {
    for lie in [Lie::OnlyAnswersProbes, Lie::AdmitsEverything] {
        let mut cluster = cluster_with_hosts_off(2, 7, 10, 1);
        cluster.add_adversary(Box::new(Liar::new(Dice::new(1), 6, lie)));
        cluster.boot(5);
        cluster.boot(6);
        let took = cluster.until(secs(115), |c| running_count(c, 5) >= 4);
        assert!(took.is_some(), "{lie:?}: {} slots {}", running_count(&cluster, 5), cluster.story(60));
        assert_no_violations(&cluster);
    }
}

#[test]
fn briefly_suspected_node_does_not_count_as_new() {
    let mut cluster = cluster_with_hosts_off(1, 6, 10, 2);
    let set_service = |c: &mut Cluster, generation, service| {
        let bytes = c.world.cordon(c.hosts[5].id, &Cordon { generation, service }, c.wall());
        c.send_input(0, Input::Gossip { bytes });
    };
    set_service(&mut cluster, 1, Service::Cordoned);
    cluster.boot(5);
    cluster.run(secs(200));
    set_service(&mut cluster, 2, Service::Open);
    cluster.run(secs(30));
    assert_eq!(running_count(&cluster, 5), 0);
    // Cut the node off briefly from each peer in turn, so that its watchers suspect it.
    for other in 0..5 {
        cluster.cut(5, other);
        cluster.run(secs(4));
        cluster.mend(5, other);
    }
    let story = cluster.story(100);
    assert!(story.contains("node-5 missed its probes") && !story.contains("MemberDown: node-5"), "{story}");
    cluster.run(secs(150));
    assert_eq!(running_count(&cluster, 5), 0, "{}", cluster.story(100));
    assert_no_violations(&cluster);
}

#[test]
fn flapping_node_waits_longer_for_its_share_each_time() {
    let mut cluster = cluster_with_hosts_off(1, 6, 10, 3);
    cluster.boot(5);
    cluster.expect(secs(60), |c| {
        if running_count(c, 5) == 5 { Ok(()) } else { Err("the new node has not received its share".into()) }
    });
    cluster.kill(5);
    cluster.expect(secs(60), |c| all_healthy(c, 10));
    cluster.run(secs(60));
    cluster.boot(5);
    cluster.run(secs(55));
    assert_eq!(running_count(&cluster, 5), 0, "{}", cluster.story(60));
    let took = cluster.until(secs(60), |c| running_count(c, 5) == 5);
    assert!(took.is_some(), "{}", cluster.story(60));
    assert_no_violations(&cluster);
}

#[test]
fn keep_original_workload_is_not_rebalanced() {
    use orbweave_scheduler::rivals::Reconcile;
    let mut cluster = Cluster::of(4, 7, Faults::default());
    cluster.expect(secs(60), check::members_agree);
    cluster.kill(3);
    cluster.expect(secs(60), check::members_agree);
    let mut spec = cluster.spec("app", 12);
    spec.reconcile = Some(Reconcile::KeepOriginal);
    cluster.submit(0, "app", &spec);
    cluster.expect(secs(90), |c| check::healthy(c, "app", 12));
    cluster.run(secs(150));
    cluster.boot(3);
    cluster.run(secs(150));
    assert_eq!(running_count(&cluster, 3), 0);
    cluster.expect(secs(10), |c| check::healthy(c, "app", 12));
    assert_no_violations(&cluster);
}

#[test]
fn balanced_mesh_moves_no_slots() {
    let mut cluster = Cluster::of(4, 9, Faults::default());
    cluster.expect(secs(60), check::members_agree);
    let spec = cluster.spec("app", 4);
    cluster.submit(0, "app", &spec);
    cluster.expect(secs(90), |c| check::healthy(c, "app", 4));
    let before: usize = cluster.hosts.iter().map(|host| host.started.len()).sum();
    cluster.run(secs(300));
    let after: usize = cluster.hosts.iter().map(|host| host.started.len()).sum();
    assert_eq!(before, after, "{}", cluster.story(60));
    assert_no_violations(&cluster);
}
