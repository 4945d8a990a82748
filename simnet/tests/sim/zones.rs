//! Tests of placement across zones, and of zones that are partitioned, lose their gateways or split.

use crate::{assert_no_violations, secs};
use orbweave_core::cordon::{Cordon, Service};
use orbweave_core::interface::Input;
use orbweave_core::zone::ZoneState;
use orbweave_scheduler::rivals::Reconcile;
use orbweave_simnet::check::{self, healthy, members_agree, placed};
use orbweave_simnet::{Cluster, ExecutorModel, Faults, HostOptions};
use std::collections::BTreeMap;

/// Returns a cluster of `zones` zones with `nodes_per_zone` nodes each, assigned round-robin.
fn zoned_cluster(zones: usize, nodes_per_zone: usize, seed: u64, faults: Faults) -> Cluster {
    let options = |i: usize| HostOptions { zone: format!("zone-{}", i % zones), ..HostOptions::default() };
    Cluster::with((0..zones * nodes_per_zone).map(options).collect(), seed, faults)
}

fn zoned_cluster_with_app(
    count: usize,
    nodes_per_zone: usize,
    replicas: u32,
    seed: u64,
    faults: Faults,
) -> Cluster {
    let mut cluster = zoned_cluster(count, nodes_per_zone, seed, faults);
    cluster.expect(secs(90), members_agree);
    let spec = cluster.spec("app", replicas);
    let entry = seed as usize % cluster.hosts.len();
    cluster.submit(entry, "app", &spec);
    cluster.expect(secs(120), |c| healthy(c, "app", replicas));
    cluster
}

fn hosts_in_zone(cluster: &Cluster, zone: &str) -> Vec<usize> {
    (0..cluster.hosts.len()).filter(|i| cluster.hosts[*i].options.zone == zone).collect()
}

/// Returns the number of running replicas in each zone.
fn replicas_by_zone(cluster: &Cluster) -> BTreeMap<String, usize> {
    let mut shares = BTreeMap::new();
    for (_, host) in cluster.up() {
        *shares.entry(host.options.zone.clone()).or_default() +=
            host.instances.values().filter(|instance| instance.running).count();
    }
    shares
}

/// Returns a zone's gateways, as seen by one of its nodes.
fn gateways(cluster: &Cluster, zone: &str) -> Vec<usize> {
    let (_, host) = cluster.on_land_of(0, zone).next().unwrap();
    let own = host.up().unwrap().zones().into_iter().find(|z| z.own).unwrap();
    own.gateways.iter().filter_map(|id| cluster.host_of(id)).collect()
}

fn cut(cluster: &mut Cluster, side: &[usize], others: &[usize]) {
    for (a, b) in side.iter().flat_map(|a| others.iter().map(move |b| (*a, *b))) {
        cluster.cut(a, b);
        cluster.cut(b, a);
    }
}

fn zone_state(cluster: &Cluster, observer: usize, zone: &str) -> ZoneState {
    let zones = cluster.hosts[observer].up().unwrap().zones();
    zones.into_iter().find(|z| z.name == zone).unwrap().state
}

#[test]
fn replicas_are_spread_over_zones_and_all_agree_on_them() {
    for seed in 0..4 {
        for faults in [Faults::default(), Faults::default().without_gossip()] {
            let mut cluster = zoned_cluster_with_app(3, 5, 9, seed, faults);
            assert!(replicas_by_zone(&cluster).values().all(|n| *n == 3), "{:?}", replicas_by_zone(&cluster));
            // The placement must stay stable.
            let started = |c: &Cluster| c.hosts.iter().map(|host| host.started.len()).sum::<usize>();
            let before = started(&cluster);
            cluster.run(secs(120));
            assert_eq!(started(&cluster), before);
            assert_no_violations(&cluster);
        }
    }
}

#[test]
fn replica_with_no_eligible_node_in_any_zone_moves_to_a_reopened_node() {
    for seed in 0..4 {
        let options = |i: usize| HostOptions {
            zone: format!("zone-{}", i % 2),
            labels: [(if i < 3 { "tier=edge" } else { "tier=cloud" }).parse().unwrap()].into_iter().collect(),
            ..HostOptions::default()
        };
        // Hosts 0 and 2 are in the same zone.
        let mut cluster = Cluster::with((0..8).map(options).collect(), seed, Faults::default());
        cluster.expect(secs(90), members_agree);
        let set_service = |c: &mut Cluster, host: usize, generation, service| {
            let bytes = c.world.cordon(c.hosts[host].id, &Cordon { generation, service }, c.wall());
            c.submit_record(3, bytes);
        };
        set_service(&mut cluster, 1, 1, Service::Drained);
        set_service(&mut cluster, 2, 1, Service::Drained);
        let mut spec = cluster.spec("app", 1);
        spec.requires = "tier=edge".parse().unwrap();
        cluster.submit(3, "app", &spec);
        cluster.expect(secs(120), |c| healthy(c, "app", 1));
        set_service(&mut cluster, 0, 1, Service::Drained);
        // The replica keeps running, since no other node is eligible.
        cluster.run(secs(60));
        set_service(&mut cluster, 2, 2, Service::Open);
        let runs = |c: &Cluster, i: usize| c.hosts[i].instances.values().any(|instance| instance.running);
        cluster.expect(secs(120), |c| match (runs(c, 0), runs(c, 2)) {
            (false, true) => healthy(c, "app", 1),
            other => Err(format!("seed {seed}: running on hosts 0 and 2: {other:?}")),
        });
        assert_no_violations(&cluster);
    }
}

#[test]
fn the_last_nodes_of_a_zone_hand_their_replica_to_another_zone_before_they_leave() {
    for (seed, nodes_per_zone) in [(0, 1), (1, 1), (2, 1), (3, 2), (4, 2), (5, 2)] {
        let mut cluster = zoned_cluster_with_app(3, nodes_per_zone, 1, seed, Faults::default());
        let (zone, _) = replicas_by_zone(&cluster).into_iter().find(|(_, count)| *count == 1).unwrap();
        let stopping = hosts_in_zone(&cluster, &zone);
        stopping.iter().for_each(|i| cluster.send_input(*i, Input::Stop));
        let has_left = |c: &Cluster| stopping.iter().all(|i| c.hosts[*i].up().is_none_or(|of| of.has_left()));
        let took = cluster.until(secs(15), has_left).unwrap();
        let elsewhere = replicas_by_zone(&cluster).into_iter().filter(|(other, _)| *other != zone);
        assert_eq!(elsewhere.map(|(_, count)| count).sum::<usize>(), 1, "seed {seed}, after {took:?}");
        println!("seed {seed}: the handover took {took:?}");
        stopping.into_iter().for_each(|i| cluster.kill(i));
        cluster.expect(secs(60), |c| placed(c, "app", 1));
        assert_no_violations(&cluster);
    }
}

#[test]
fn a_replica_stays_in_the_zone_of_a_stopping_node_while_another_one_serves() {
    let mut cluster = zoned_cluster_with_app(3, 1, 2, 0, Faults::default());
    let (zone, _) = replicas_by_zone(&cluster).into_iter().find(|(_, count)| *count == 1).unwrap();
    let holder = hosts_in_zone(&cluster, &zone)[0];
    // The zones learn that each other's replicas run.
    cluster.run(secs(10));
    cluster.send_input(holder, Input::Stop);
    let reasons: Vec<_> = cluster.hosts[holder].up().unwrap().not_handed_over().map(|(_, why)| why).collect();
    assert_eq!(reasons, ["no other node of this zone can run it, and other replicas keep serving"]);
}

#[test]
fn a_stopping_node_reports_at_once_that_no_other_zone_is_in_reach() {
    let mut cluster = zoned_cluster_with_app(2, 1, 1, 0, Faults::default());
    let holder = usize::from(cluster.hosts[0].instances.is_empty());
    cluster.kill(1 - holder);
    cluster.run(secs(60));
    cluster.send_input(holder, Input::Stop);
    let reasons: Vec<_> = cluster.hosts[holder].up().unwrap().not_handed_over().map(|(_, why)| why).collect();
    assert_eq!(reasons, ["no other node of this zone or of a hub in reach can run it"]);
}

#[test]
fn slots_of_a_lost_zone_are_taken_over_after_its_grace_period() {
    for seed in 0..4 {
        let mut cluster = zoned_cluster_with_app(3, 5, 9, seed, Faults::default());
        for i in hosts_in_zone(&cluster, "zone-2") {
            cluster.kill(i);
        }
        let took = cluster.expect(secs(60), |c| placed(c, "app", 9));
        assert!(took > secs(10), "the slots moved before the zone's grace period ended: {took:?}");
        let witness = hosts_in_zone(&cluster, "zone-0")[0];
        assert_eq!(zone_state(&cluster, witness, "zone-2"), ZoneState::Lost);
        for i in hosts_in_zone(&cluster, "zone-2") {
            cluster.start(i);
        }
        cluster.expect(secs(240), |c| healthy(c, "app", 9));
        assert_no_violations(&cluster);
    }
}

#[test]
fn a_service_that_ran_only_in_a_lost_zone_starts_from_the_spare_copy_of_its_component() {
    let mut cluster = zoned_cluster(2, 3, 1, Faults::default());
    cluster.expect(secs(90), members_agree);
    let spec = cluster.spec("app", 1);
    cluster.submit(1, "app", &spec);
    cluster.expect(secs(120), |c| healthy(c, "app", 1));
    assert_eq!(replicas_by_zone(&cluster)["zone-1"], 1, "the component was uploaded where it runs");
    let others = hosts_in_zone(&cluster, "zone-0");
    cluster.expect(secs(120), |c| match others.iter().any(|i| !c.files_of(*i).1.is_empty()) {
        true => Ok(()),
        false => Err("the other zone has no copy".to_owned()),
    });
    hosts_in_zone(&cluster, "zone-1").into_iter().for_each(|i| cluster.kill(i));
    cluster.expect(secs(120), |c| match replicas_by_zone(c)["zone-0"] {
        1 => Ok(()),
        count => Err(format!("{count} replicas run in zone-0")),
    });
    assert_no_violations(&cluster);
}

#[test]
fn zone_that_loses_all_its_gateways_continues_with_new_ones() {
    for seed in 0..4 {
        let mut cluster = zoned_cluster_with_app(3, 7, 9, seed, Faults::default());
        // Wait until the temporary gateways from startup have stepped down.
        cluster.until(secs(60), |c| gateways(c, "zone-1").len() == 3).expect("three gateways");
        let lost = gateways(&cluster, "zone-1");
        let held: usize = lost.iter().map(|i| cluster.hosts[*i].instances.len()).sum();
        let before: usize = cluster.hosts.iter().map(|host| host.started.len()).sum();
        for i in lost {
            cluster.kill(i);
        }
        cluster.expect(secs(60), |c| placed(c, "app", 9));
        assert_eq!(replicas_by_zone(&cluster)["zone-1"], 3, "the zone must keep its slots");
        let after: usize = cluster.hosts.iter().map(|host| host.started.len()).sum();
        assert_eq!(after - before, held, "only the lost gateways' replicas may move");
        cluster.expect(secs(120), members_agree);
        assert_no_violations(&cluster);
    }
}

#[test]
fn crashed_leader_does_not_split_its_zone_or_resume_leadership() {
    for seed in 0..4 {
        let mut cluster = zoned_cluster_with_app(2, 6, 6, seed, Faults::default());
        cluster.expect(secs(120), members_agree);
        let followed_leader = |c: &Cluster, i: usize| c.hosts[i].up().and_then(|node| node.followed_leader());
        let all = hosts_in_zone(&cluster, "zone-1");
        let leader = all
            .iter()
            .copied()
            .find(|i| followed_leader(&cluster, *i) == Some(cluster.hosts[*i].id))
            .unwrap();
        let others: Vec<usize> = all.into_iter().filter(|i| *i != leader).collect();
        let remote_observer = hosts_in_zone(&cluster, "zone-0")[0];
        cluster.kill(leader);
        let is_alive = |c: &Cluster| zone_state(c, remote_observer, "zone-1") == ZoneState::Alive;
        for _ in 0..240 {
            cluster.run(std::time::Duration::from_millis(250));
            assert!(is_alive(&cluster), "seed {seed}: {}", cluster.story(40));
        }
        let next = followed_leader(&cluster, others[0]).filter(|next| *next != cluster.hosts[leader].id);
        assert!(next.is_some(), "seed {seed}: another node must be the leader");
        cluster.expect(secs(60), |c| placed(c, "app", 6));
        cluster.start(leader);
        // All nodes still have the old leader's last record, but it must have no effect.
        for _ in 0..240 {
            cluster.run(std::time::Duration::from_millis(250));
            assert!(is_alive(&cluster), "seed {seed}: {}", cluster.story(40));
            assert_eq!(followed_leader(&cluster, others[0]), next, "seed {seed}");
        }
        cluster.expect(secs(60), |c| placed(c, "app", 6));
        assert_no_violations(&cluster);
    }
}

#[test]
fn partitioned_zones_converge_after_healing() {
    for seed in 0..4 {
        let mut cluster = zoned_cluster_with_app(2, 5, 6, seed, Faults::default());
        let (one, other) = (hosts_in_zone(&cluster, "zone-0"), hosts_in_zone(&cluster, "zone-1"));
        cut(&mut cluster, &one, &other);
        cluster.run(secs(90));
        // Each zone takes over the other's slots.
        assert!(replicas_by_zone(&cluster).values().all(|n| *n == 6), "{:?}", replicas_by_zone(&cluster));
        cluster.heal();
        cluster.expect(secs(240), |c| healthy(c, "app", 6));
        assert_no_violations(&cluster);
    }
}

#[test]
fn split_zone_is_reported_as_split_and_recovers_after_healing() {
    // The two halves report each other as separate only temporarily, and sometimes not at all (see
    // `update_gateway_liveness` in the core). Each half then follows its own view.
    let mut seen = 0;
    for seed in 0..8 {
        let mut cluster = zoned_cluster_with_app(2, 8, 8, seed, Faults::default());
        let all = hosts_in_zone(&cluster, "zone-0");
        let (half, rest) = all.split_at(4);
        cut(&mut cluster, half, rest);
        let witness = hosts_in_zone(&cluster, "zone-1")[0];
        let is_split = |c: &Cluster| zone_state(c, witness, "zone-0") == ZoneState::Split;
        seen += u32::from(cluster.until(secs(120), is_split).is_some());
        cluster.heal();
        cluster.expect(secs(240), |c| healthy(c, "app", 8));
        assert_no_violations(&cluster);
    }
    assert!(seen >= 6, "the split was detected in only {seen} of 8 seeds");
}

#[test]
fn workload_follows_its_labels_and_leaves_a_zone_with_no_eligible_node() {
    let options = |i: usize| {
        let label = if i.is_multiple_of(2) { "tier=edge" } else { "tier=cloud" };
        let labels = [label.parse().unwrap()].into_iter().collect();
        HostOptions { zone: format!("zone-{}", i % 2), labels, ..HostOptions::default() }
    };
    let mut cluster = Cluster::with((0..8).map(options).collect(), 1, Faults::default());
    cluster.expect(secs(90), members_agree);
    let mut spec = cluster.spec("app", 3);
    spec.requires = "tier=cloud".parse().unwrap();
    cluster.submit(0, "app", &spec);
    cluster.expect(secs(60), |c| healthy(c, "app", 3));
    assert_eq!(replicas_by_zone(&cluster)["zone-1"], 3);
    // After this change, no node in the current zone is eligible.
    spec.requires = "tier=edge".parse().unwrap();
    spec.generation += 1;
    cluster.submit(1, "app", &spec);
    cluster.expect(secs(120), |c| match replicas_by_zone(c)["zone-0"] {
        3 => healthy(c, "app", 3),
        other => Err(format!("{other} of 3 replicas run in zone-0")),
    });
    assert_no_violations(&cluster);
}

#[test]
fn slow_start_in_another_zone_is_not_cancelled() {
    let executor = ExecutorModel { compile_base: secs(150), ..ExecutorModel::default() };
    let mut cluster = zoned_cluster(2, 4, 1, Faults { executor, ..Faults::default() });
    cluster.expect(secs(90), members_agree);
    let set_service = |c: &mut Cluster, zone: &str, generation, service| {
        for host in hosts_in_zone(c, zone) {
            let bytes = c.world.cordon(c.hosts[host].id, &Cordon { generation, service }, c.wall());
            c.submit_record(0, bytes);
        }
    };
    set_service(&mut cluster, "zone-0", 1, Service::Cordoned);
    let mut spec = cluster.spec("app", 3);
    spec.reconcile = Some(Reconcile::KeepOriginal);
    cluster.submit(0, "app", &spec);
    cluster.expect(secs(300), |c| healthy(c, "app", 3));
    set_service(&mut cluster, "zone-0", 2, Service::Open);
    set_service(&mut cluster, "zone-1", 1, Service::Drained);
    cluster.expect(secs(900), |c| match replicas_by_zone(c)["zone-0"] {
        3 => healthy(c, "app", 3),
        other => Err(format!("{other} of 3 replicas run in zone-0")),
    });
    let starts: usize =
        hosts_in_zone(&cluster, "zone-0").into_iter().map(|i| cluster.hosts[i].started.len()).sum();
    assert_eq!(starts, 3, "replicas in zone-0 were stopped and started again");
    assert_no_violations(&cluster);
}

#[test]
fn record_reaches_all_zones_within_seconds() {
    for seed in 0..4 {
        let mut cluster = zoned_cluster(4, 6, seed, Faults::default());
        cluster.expect(secs(90), members_agree);
        let spec = cluster.spec("app", 4);
        cluster.submit(0, "app", &spec);
        let name = "app".parse().unwrap();
        let known = |c: &Cluster| c.up().all(|(_, host)| host.up().is_some_and(|node| node.wants(&name)));
        let took = cluster.until(secs(30), known).expect("the workload reaches every node");
        assert!(took < secs(5), "{took:?}");
        cluster.expect(secs(60), |c| check::healthy(c, "app", 4));
        assert_no_violations(&cluster);
    }
}

#[test]
fn waves_update_leaves_while_sites_are_offline_and_a_cloud_is_lost() {
    // In the later ones, records on a leaf's link are lost: the first in either direction, and several in a row.
    for seed in [1, 529_914_023, 663_015_003, 13_220_014] {
        let outcome = orbweave_simnet::sites::rollouts::run(seed);
        assert_eq!((outcome.failure, outcome.counts["deploy"]), (None, 5), "seed {seed}");
    }
}
