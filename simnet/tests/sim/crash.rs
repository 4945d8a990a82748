//! Tests that a crash at any point loses nothing that was acknowledged, and that peers never receive data
//! that the crashed node has lost.

use crate::{assert_no_violations, cluster_with_app, secs};
use orbweave_model::Wall;
use orbweave_simnet::{Cluster, DiskModel, Faults, check};
use std::time::Duration;

#[test]
fn crash_at_any_point_loses_no_acknowledged_record() {
    for seed in 0..40 {
        // With a slow disk, some writes are pending most of the time.
        let faults = Faults {
            disk: DiskModel::between(Duration::from_millis(20), Duration::from_millis(400)),
            ..Faults::default()
        };
        let mut cluster = Cluster::of(3, seed, faults);
        cluster.run(secs(12));
        let mut acknowledged = Vec::new();
        for round in 0..6_u64 {
            let name = format!("app-{round}");
            let mut spec = cluster.spec(&name, 1 + (round % 3) as u32);
            let host = (seed + round) as usize % 3;
            cluster.submit(host, &name, &spec);
            cluster.run(Duration::from_millis((seed * 37 + round * 211) % 900));
            spec.generation = 2;
            cluster.submit(host, &name, &spec);
            cluster.run(Duration::from_millis((seed * 53 + round * 97) % 700));
            acknowledged.extend(acknowledged_records(&cluster, host));
            cluster.kill(host);
            assert_no_violations(&cluster);
            cluster.start(host);
            for bytes in &acknowledged {
                let record = cluster.read(bytes).expect("a submitted record is valid");
                let known = cluster.hosts.iter().any(|h| {
                    let held =
                        h.disk.records().filter_map(|b| cluster.read(b)).find(|r| r.id() == record.id());
                    held.is_some_and(|held| !record.supersedes(&held))
                });
                assert!(known, "seed {seed}: {record:?} was acknowledged and is lost");
            }
        }
        assert_no_violations(&cluster);
    }
}

fn acknowledged_records(cluster: &Cluster, host: usize) -> Vec<Vec<u8>> {
    let host = &cluster.hosts[host];
    let replies = host.replies.iter().filter(|(_, reply)| reply.is_ok());
    replies.filter_map(|(id, _)| host.submission(*id)).map(<[u8]>::to_vec).collect()
}

#[test]
fn newer_of_two_concurrent_submissions_is_persisted_regardless_of_order() {
    let faults = Faults {
        disk: DiskModel::between(Duration::from_millis(300), Duration::from_millis(300)),
        ..Faults::default()
    };
    let mut cluster = Cluster::of(1, 1, faults);
    cluster.run(secs(5));
    let mut spec = cluster.spec("app", 1);
    let old = cluster.world.record("app", &spec, cluster.wall());
    spec.generation = 2;
    let new = cluster.world.record("app", &spec, cluster.wall() + secs(1));
    let (new, old) = (cluster.submit_record(0, new), cluster.submit_record(0, old));
    cluster.run(secs(5));
    assert_eq!(cluster.hosts[0].replies[&new], Ok(()));
    assert!(cluster.hosts[0].replies[&old].as_ref().is_err_and(|why| why.contains("newer")));
    cluster.restart(0, secs(1));
    cluster.run(secs(1));
    assert_eq!(cluster.hosts[0].up().unwrap().workloads()[0].spec.generation, 2);
}

#[test]
fn resubmitted_record_is_accepted_and_older_one_is_rejected() {
    let mut cluster = Cluster::of(2, 3, Faults::default());
    cluster.run(secs(5));
    let mut spec = cluster.spec("app", 1);
    let first = cluster.world.record("app", &spec, cluster.wall());
    // The duplicate arrives while the first copy is still being written.
    let twice = [cluster.submit_record(0, first.clone()), cluster.submit_record(0, first.clone())];
    cluster.run(secs(5));
    spec.generation = 2;
    let second = cluster.world.record("app", &spec, cluster.wall());
    let later = [cluster.submit_record(1, first.clone()), cluster.submit_record(0, second.clone())];
    cluster.run(secs(5));
    let last = [cluster.submit_record(1, second), cluster.submit_record(1, first)];
    cluster.run(secs(5));
    for (host, id) in [(0, twice[0]), (0, twice[1]), (1, later[0]), (0, later[1]), (1, last[0])] {
        assert_eq!(cluster.hosts[host].replies[&id], Ok(()), "{id}");
    }
    assert!(cluster.hosts[1].replies[&last[1]].as_ref().is_err_and(|why| why.contains("newer")));
    assert_no_violations(&cluster);
}

#[test]
fn node_that_restarts_alone_resumes_its_slots() {
    for seed in 0..6 {
        let mut cluster = cluster_with_app(3, 3, seed, Faults::default());
        for i in 0..3 {
            cluster.kill(i);
        }
        // An hour is longer than the TTL of node records.
        cluster.run([secs(5), secs(3_600)][seed as usize % 2]);
        let alone = seed as usize % 3;
        for _ in 0..3 {
            cluster.start(alone);
            let resumed = cluster.until(secs(1), |c| c.hosts[alone].instances.values().any(|i| i.running));
            assert!(resumed.is_some(), "seed {seed}: {}", cluster.story(40));
            cluster.run(Duration::from_millis(300 + 700 * seed));
            cluster.kill(alone);
        }
        cluster.start(alone);
        cluster.expect(secs(30), |c| check::placed(c, "app", 3));
        assert_no_violations(&cluster);
    }
}

#[test]
fn admitted_workload_resumes_after_its_release_expires() {
    let mut cluster = Cluster::of(2, 4, Faults::default());
    cluster.expect(secs(30), check::members_agree);
    let mut spec = cluster.spec("app", 2);
    spec.release = cluster.world.release("app", 1, Wall(0), cluster.wall() + secs(60));
    cluster.submit(0, "app", &spec);
    cluster.expect(secs(30), |c| check::placed(c, "app", 2));
    cluster.run(secs(120));
    assert_eq!(check::placed(&cluster, "app", 2), Ok(()));
    cluster.kill(0);
    cluster.kill(1);
    cluster.start(1);
    cluster.run(secs(3));
    assert!(cluster.hosts[1].instances.values().any(|i| i.running), "{}", cluster.story(20));
}

#[test]
fn single_node_keeps_its_routes_through_a_long_freeze() {
    let mut cluster = cluster_with_app(1, 2, 1, Faults::default());
    cluster.freeze(0);
    cluster.run(secs(3_600));
    cluster.thaw(0);
    cluster.run(secs(20));
    assert_eq!(check::placed(&cluster, "app", 2), Ok(()));
    assert_eq!(cluster.hosts[0].started.len(), 2);
    cluster.restart(0, secs(1));
    cluster.run(secs(2));
    assert_eq!(check::placed(&cluster, "app", 2), Ok(()));
    assert_no_violations(&cluster);
}
