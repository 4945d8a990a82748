//! Tests that a service keeps serving while it is scaled down.

use crate::{assert_no_violations, secs};
use orbweave_core::WorkloadSpec;
use orbweave_model::{Resources, limit};
use orbweave_scheduler::policy::Policy;
use orbweave_simnet::{Cluster, Faults, HostOptions, check};
use std::time::Duration;

fn cluster_of(hosts: impl Iterator<Item = HostOptions>, seed: u64) -> Cluster {
    let mut cluster = Cluster::with(hosts.collect(), seed, Faults::default());
    cluster.expect(secs(90), check::members_agree);
    cluster
}

fn holder_of(cluster: &Cluster, slot: u32) -> usize {
    cluster.up().find(|(_, host)| host.instances.values().any(|one| one.slot == slot)).unwrap().0
}

/// Returns whether some node would send a request to a replica of its own.
fn is_served(cluster: &Cluster) -> bool {
    cluster.up().any(|(_, host)| {
        let routes = host.up().unwrap().routes();
        routes.iter().flat_map(|route| &route.replicas).any(|(holder, ..)| *holder == host.id)
    })
}

/// Submits one replica, and returns for how long nothing served in the next minute.
fn scale_to_one(cluster: &mut Cluster, spec: WorkloadSpec) -> Duration {
    let entry = cluster.up().next().unwrap().0;
    cluster.submit(entry, "web", &WorkloadSpec { generation: 2, replicas: 1, ..spec });
    let step = Duration::from_millis(50);
    let steps_without_service = (0..1_200).filter(|_| {
        cluster.run(step);
        !is_served(cluster)
    });
    let outage = step * steps_without_service.count() as u32;
    cluster.expect(secs(1), |c| check::healthy(c, "web", 1));
    assert_no_violations(cluster);
    outage
}

#[test]
fn surplus_replicas_serve_until_a_failed_replica_has_restarted() {
    for seed in 0..4 {
        let mut cluster = cluster_of((0..4).map(|_| HostOptions::default()), seed);
        let spec = cluster.spec("web", 3);
        cluster.submit(0, "web", &spec);
        cluster.expect(secs(60), |c| check::healthy(c, "web", 3));
        let holder = holder_of(&cluster, 0);
        // After the second failure, the restart is delayed.
        cluster.fail_instances(holder, "web");
        cluster.expect(secs(10), |c| check::healthy(c, "web", 3));
        cluster.fail_instances(holder, "web");
        cluster.run(Duration::from_millis(500));
        assert_eq!(scale_to_one(&mut cluster, spec), Duration::ZERO, "seed {seed}: {}", cluster.story(60));
    }
}

#[test]
fn a_change_from_each_node_to_one_replica_causes_no_outage() {
    for seed in 0..8 {
        let host = |i: usize| HostOptions {
            zone: format!("zone-{}", i / 3),
            labels: (i >= 3).then(|| "tier=edge".parse().unwrap()).into_iter().collect(),
            ..HostOptions::default()
        };
        let mut cluster = cluster_of((0..6).map(host), seed);
        let spec = WorkloadSpec { requires: "tier=edge".parse().unwrap(), ..cluster.spec("web", 1) };
        let (replicas, policy) = (limit::MEMBERS_MAX as u32, Some(Policy::on_each_node()));
        cluster.submit(0, "web", &WorkloadSpec { replicas, policy, ..spec.clone() });
        cluster.run(secs(30));
        assert_eq!(cluster.up().map(|(_, host)| host.instances.len()).sum::<usize>(), 3);
        // No other node takes this slot, because each has one already.
        cluster.kill(holder_of(&cluster, 0));
        cluster.run(secs(30));
        assert_eq!(scale_to_one(&mut cluster, spec), Duration::ZERO, "seed {seed}: {}", cluster.story(60));
    }
}

#[test]
fn a_surplus_replica_frees_the_capacity_that_the_remaining_slot_needs() {
    let need = Resources { cpu_milli: HostOptions::default().capacity.cpu_milli, ..Resources::default() };
    let mut cluster = cluster_of((0..3).map(|_| HostOptions::default()), 1);
    let spec = WorkloadSpec { need, ..cluster.spec("web", 3) };
    cluster.submit(0, "web", &spec);
    cluster.expect(secs(60), |c| check::healthy(c, "web", 3));
    cluster.kill(holder_of(&cluster, 0));
    cluster.run(secs(30));
    let entry = holder_of(&cluster, 1);
    cluster.submit(entry, "web", &WorkloadSpec { generation: 2, replicas: 1, ..spec });
    cluster.expect(secs(10), |c| check::healthy(c, "web", 1));
    assert_no_violations(&cluster);
}
