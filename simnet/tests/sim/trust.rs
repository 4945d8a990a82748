//! Tests of revocations, certificates and releases, with records arriving in any order.

use crate::{assert_no_violations, cluster_with_app, secs};
use orbweave_core::exclusive::Exclusive;
use orbweave_core::interface::Input;
use orbweave_core::register::StoreVoters;
use orbweave_core::workload::{WorkloadOptions, WorkloadSpec};
use orbweave_model::{InstanceId, Wall};
use orbweave_simnet::{Cluster, ExecutorModel, Faults, HostOptions, check};
use std::collections::BTreeSet;

#[test]
fn a_revoked_nodes_records_vanish_in_any_order_of_arrival() {
    for seed in 0..6 {
        let mut cluster = cluster_with_app(4, 4, seed, Faults::default());
        let victim = 3;
        let key = cluster.hosts[victim].key.public();
        let victim_records: Vec<Vec<u8>> = cluster.hosts[victim].disk.records().map(<[u8]>::to_vec).collect();
        let revocation = cluster.world.revocation(key, cluster.wall());
        // A restarted node receives the victim's records and the revocation in varying order.
        let late = 2;
        cluster.kill(late);
        cluster.submit_record(0, revocation.clone());
        cluster.run(secs(20));
        cluster.kill(victim);
        cluster.start(late);
        let mut all = victim_records;
        let at = [0, all.len() / 2, all.len()][seed as usize % 3];
        all.insert(at, revocation);
        for bytes in all {
            cluster.send_input(late, Input::Gossip { bytes });
        }
        cluster.expect(secs(60), |c| {
            check::placed(c, "app", 4)?;
            check::converged(c)?;
            let stale = c.up().find(|(_, h)| {
                let author = |b: &[u8]| c.read(b).is_some_and(|r| r.id().author == key);
                h.disk.records().any(author) || h.up().unwrap().members().iter().any(|m| m.node == key.into())
            });
            stale
                .map_or(Ok(()), |(_, h)| Err(format!("{} still has the revoked node or its records", h.name)))
        });
        cluster.restart(0, secs(1));
        cluster.expect(secs(60), |c| check::placed(c, "app", 4).and_then(|()| check::converged(c)));
        assert_no_violations(&cluster);
    }
}

#[test]
fn future_dated_release_is_accepted_once_it_is_valid() {
    // The first node's clock is 20 s ahead, and the release is dated by that clock. With only two nodes,
    // neither can determine which clock is wrong.
    let mut hosts = vec![HostOptions::default(); 2];
    hosts[0].clock.skew_ms = 20_000;
    let mut cluster = Cluster::with(hosts, 1, Faults::default());
    cluster.expect(secs(30), check::members_agree);
    let mut spec = cluster.spec("app", 3);
    spec.release = cluster.world.release("app", 1, cluster.wall() + secs(20), cluster.wall() + secs(9_999));
    cluster.submit(0, "app", &spec);
    cluster.run(secs(5));
    assert!(cluster.hosts[1].instances.is_empty());
    cluster.run(secs(30));
    cluster.expect(secs(5), |c| {
        check::placed(c, "app", 3).or_else(|_| {
            // The first node may hold all slots by now, but every node must still accept the release.
            let ok = c.up().all(|(_, h)| h.up().unwrap().workloads()[0].release.is_ok());
            if ok { Ok(()) } else { Err("a node still refuses the release".into()) }
        })
    });
}

#[test]
fn certificates_past_half_their_lifetime_are_renewed_and_replicated() {
    let old = HostOptions { certified_ago: secs(80 * 24 * 3_600), ..HostOptions::default() };
    let mut cluster = Cluster::with(vec![old; 4], 2, Faults::default());
    let before: Vec<_> = cluster.hosts.iter().map(|h| h.certificate.clone()).collect();
    cluster.expect(secs(60), |c| {
        let old = c.hosts.iter().zip(&before).find(|(h, before)| h.certificate == **before);
        old.map_or(Ok(()), |(h, _)| Err(format!("{} has its old certificate", h.name)))
    });
    cluster.restart(2, secs(1));
    cluster.expect(secs(90), |c| check::members_agree(c).and_then(|()| check::converged(c)));
    assert_no_violations(&cluster);
}

#[test]
fn node_with_an_expired_certificate_renews_it_and_reconnects() {
    let [fresh, expired] = [1, 91].map(|days| secs(days * 24 * 3_600));
    let hosts =
        [fresh, fresh, expired].map(|ago| HostOptions { certified_ago: ago, ..HostOptions::default() });
    let mut cluster = Cluster::strangers(hosts.to_vec(), 5, Faults::default());
    (0..3).for_each(|i| cluster.start(i));
    cluster.introduce(1, 0);
    cluster.run(secs(5));
    // The node with the expired certificate only has the address of a peer that cannot reach the admitting node.
    cluster.partition(&[0]);
    cluster.introduce(2, 1);
    cluster.run(secs(30));
    assert!(cluster.hosts[1].up().unwrap().members().len() == 2, "an expired certificate gets no link");
    cluster.heal();
    cluster.introduce(2, 1);
    cluster.expect(secs(60), |c| check::members_agree(c).and_then(|()| check::converged(c)));
    assert_no_violations(&cluster);
}

#[test]
fn certificates_that_were_renewed_while_all_clocks_were_ahead_are_replaced() {
    const YEAR_MS: i64 = 365 * 24 * 3_600_000;
    let mut cluster = Cluster::with(vec![HostOptions::default(); 4], 2, Faults::default());
    cluster.expect(secs(30), check::members_agree);
    (0..4).for_each(|i| cluster.kill(i));
    for skew_ms in [YEAR_MS, 0] {
        let before: Vec<_> = cluster.hosts.iter().map(|h| h.certificate.clone()).collect();
        cluster.hosts.iter_mut().for_each(|host| host.options.clock.skew_ms = skew_ms);
        if skew_ms > 0 {
            (0..4).for_each(|i| cluster.boot(i));
        } else {
            // The old certificates must be good for new links.
            cluster.partition(&[3]);
            cluster.run(secs(120));
            cluster.heal();
        }
        cluster.expect(secs(300), |c| {
            let old = c.hosts.iter().zip(&before).find(|(h, before)| h.certificate == **before);
            old.map_or_else(
                || check::members_agree(c),
                |(h, _)| Err(format!("{} has its old certificate", h.name)),
            )
        });
    }
    cluster.restart(2, secs(1));
    cluster.expect(secs(90), |c| check::members_agree(c).and_then(|()| check::converged(c)));
}

#[test]
fn a_zone_that_restarted_with_certificates_from_the_future_returns_to_trusted_clocks() {
    const YEAR_MS: i64 = 365 * 24 * 3_600_000;
    for count in [1, 2, 3, 5] {
        let mut cluster = Cluster::with(vec![HostOptions::default(); count], 2, Faults::default());
        cluster.expect(secs(30), check::members_agree);
        let certificates = |c: &Cluster| c.hosts.iter().map(|h| h.certificate.clone()).collect::<Vec<_>>();
        let are_renewed = |c: &Cluster, old: &[Vec<u8>]| certificates(c).iter().zip(old).all(|(a, b)| a != b);
        let restart_all = |cluster: &mut Cluster, skew_ms| {
            (0..count).for_each(|i| cluster.kill(i));
            cluster.hosts.iter_mut().for_each(|host| host.options.clock.skew_ms = skew_ms);
            (0..count).for_each(|i| cluster.boot(i));
            cluster.run(secs(300));
        };
        let ahead_count = |c: &Cluster| {
            let nodes = c.hosts.iter().filter_map(|host| host.node.as_ref());
            nodes.filter(|node| node.corrected(c.wall()) > c.wall() + secs(60)).count()
        };
        let first = certificates(&cluster);
        restart_all(&mut cluster, YEAR_MS);
        assert!(are_renewed(&cluster, &first), "{count} nodes");
        let from_the_future = certificates(&cluster);
        restart_all(&mut cluster, 0);
        assert_eq!(
            ahead_count(&cluster),
            count,
            "nodes cannot tell this from a boot without a hardware clock"
        );

        for i in 0..count {
            cluster.kill(i);
            cluster.boot(i);
            cluster.hosts[i].node.as_mut().unwrap().trust_system_clock();
            cluster.run(secs(30));
        }
        cluster.run(secs(300));
        assert_eq!(ahead_count(&cluster), 0, "{count} nodes");
        assert!(are_renewed(&cluster, &from_the_future), "{count} nodes");
        restart_all(&mut cluster, 0);
        assert_eq!(ahead_count(&cluster), 0, "{count} nodes, after a restart without the flag");
        cluster.expect(secs(90), |c| check::members_agree(c).and_then(|()| check::converged(c)));
    }
}

#[test]
fn a_revoked_publishers_component_stops_everywhere() {
    let mut cluster = cluster_with_app(3, 2, 1, Faults::default());
    let publisher = cluster.world.publisher_key();
    let revocation = cluster.world.revocation(publisher, cluster.wall());
    cluster.submit_record(1, revocation);
    cluster.expect(secs(60), |c| check::gone(c, "app"));
}

/// Returns all instances, each with the index of its host.
fn instances(cluster: &Cluster) -> BTreeSet<(usize, InstanceId)> {
    let host_instances = |(i, host): (usize, &orbweave_simnet::Host)| {
        host.instances.keys().map(move |id| (i, *id)).collect::<Vec<_>>()
    };
    cluster.hosts.iter().enumerate().flat_map(host_instances).collect()
}

/// Returns a cluster in the middle of an update, and the instances from before the update. Starting an
/// instance takes five seconds.
fn updating_cluster(second_publisher: bool) -> (Cluster, BTreeSet<(usize, InstanceId)>) {
    let start = (secs(5), secs(5));
    let executor = ExecutorModel { start, ..ExecutorModel::default() };
    let mut cluster = cluster_with_app(3, 3, 1, Faults { executor, ..Faults::default() });
    let before = instances(&cluster);
    let mut update = cluster.spec("app", 3);
    update.generation += 1;
    if second_publisher {
        update.release = cluster.world.release_of("app", 1, 1_000, true);
    } else {
        update.env.insert("GREETING".into(), "hello".into());
    }
    cluster.submit(0, "app", &update);
    // Checking a component that is already present also takes five seconds.
    cluster.run(secs(8));
    assert!(instances(&cluster).len() > before.len(), "the update must be in progress");
    (cluster, before)
}

#[test]
fn reverting_during_an_update_keeps_the_running_instances() {
    let (mut cluster, before) = updating_cluster(false);
    let mut reverted = cluster.spec("app", 3);
    reverted.generation += 2;
    cluster.submit(0, "app", &reverted);
    cluster.run(secs(20));
    assert_eq!(instances(&cluster), before);
    cluster.expect(secs(5), |c| check::placed(c, "app", 3));
    assert_no_violations(&cluster);
}

#[test]
fn an_update_whose_publisher_is_revoked_in_the_middle_of_it_never_runs() {
    let (mut cluster, before) = updating_cluster(true);
    let revocation = cluster.world.revocation(cluster.world.second_publisher_key(), cluster.wall());
    cluster.submit_record(1, revocation);
    cluster.run(secs(20));
    assert_eq!(instances(&cluster), before);
    assert_no_violations(&cluster);
}

#[test]
fn a_workload_fails_over_after_its_release_expired() {
    let mut cluster = Cluster::of(3, 4, Faults::default());
    cluster.expect(secs(30), check::members_agree);
    let mut spec = cluster.spec("app", 1);
    spec.release = cluster.world.release("app", 1, Wall(0), cluster.wall() + secs(60));
    cluster.submit(0, "app", &spec);
    cluster.expect(secs(30), |c| check::placed(c, "app", 1));
    cluster.run(secs(90));
    let holder = cluster.up().find(|(_, host)| !host.instances.is_empty()).unwrap().0;
    cluster.kill(holder);
    cluster.expect(secs(60), |c| check::placed(c, "app", 1));
    assert_no_violations(&cluster);
}

#[test]
fn a_revoked_operators_workload_stays_listed_through_restarts_and_runs_nothing() {
    let mut cluster = cluster_with_app(3, 2, 1, Faults::default());
    cluster.kill(2);
    cluster.run(secs(1));
    let revocation = cluster.world.revocation(cluster.world.operator.public(), cluster.wall());
    cluster.submit_record(0, revocation);
    cluster.run(secs(20));
    cluster.restart(0, secs(1));
    cluster.start(2);
    cluster.run(secs(60));
    for host in &cluster.hosts {
        assert!(
            host.up().unwrap().revocation_stop_reason(&"app".parse().unwrap()).is_some(),
            "{}",
            host.name
        );
        assert!(host.instances.is_empty(), "{}", host.name);
    }
}

#[test]
fn a_name_deployed_by_two_namespaces_during_a_partition_ends_with_one_namespace_and_its_own_store() {
    let mut cluster = Cluster::of(4, 3, Faults::default());
    cluster.expect(secs(30), check::members_agree);
    cluster.partition(&[0, 1]);
    let mut deployed = Vec::new();
    for (host, namespace) in [(0, "a"), (2, "b")] {
        cluster.run(secs(5));
        let spec = WorkloadSpec { namespace: namespace.parse().ok(), ..cluster.spec("api", 1) };
        let voters = Exclusive { voters: vec![cluster.hosts[host].id], lease_ms: 2_000, next: None };
        let mut options = WorkloadOptions::default();
        options.stores = Some(StoreVoters { voters, since: cluster.wall() });
        cluster.submit_with(host, "api", &spec, &options);
        deployed.push((spec.namespace, cluster.wall()));
    }
    cluster.run(secs(5));
    cluster.heal();
    cluster.run(secs(120));
    for host in &cluster.hosts {
        let body = host.up().unwrap().spec_of(&"api".parse().unwrap()).unwrap();
        // A store's keys are qualified by `since`.
        let since = WorkloadOptions::decode(&body).unwrap().stores.unwrap().since;
        assert_eq!((WorkloadSpec::decode(&body).unwrap().namespace, since), deployed[0], "{}", host.name);
    }
}
