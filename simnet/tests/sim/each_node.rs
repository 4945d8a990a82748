//! Tests of workloads with one replica on every eligible node, in two zones.

use crate::{assert_no_violations, secs};
use orbweave_core::WorkloadSpec;
use orbweave_core::cordon::{Cordon, Service};
use orbweave_core::interface::Input;
use orbweave_model::limit;
use orbweave_scheduler::policy::Policy;
use orbweave_simnet::{Cluster, Faults, HostOptions, check};

/// Number of hosts. Each zone has three edge nodes and one other node.
const HOSTS: usize = 8;
/// Index of the last edge node.
const LAST_EDGE_HOST: usize = 5;

fn two_zone_cluster(seed: u64) -> Cluster {
    let host = |i: usize| HostOptions {
        zone: format!("zone-{}", i % 2),
        labels: if i < 6 { ["tier=edge".parse().unwrap()].into_iter().collect() } else { Default::default() },
        ..HostOptions::default()
    };
    let mut cluster = Cluster::with((0..HOSTS).map(host).collect(), seed, Faults::default());
    cluster.expect(secs(90), check::members_agree);
    cluster
}

fn on_each_node(cluster: &Cluster) -> WorkloadSpec {
    let spec = cluster.spec("agent", limit::MEMBERS_MAX as u32);
    WorkloadSpec { requires: "tier=edge".parse().unwrap(), policy: Some(Policy::on_each_node()), ..spec }
}

/// Returns the number of running instances on each host.
fn running_counts(cluster: &Cluster) -> Vec<usize> {
    let running = |i: usize| cluster.hosts[i].instances.values().filter(|one| one.running).count();
    (0..HOSTS).map(running).collect()
}

fn start_counts(cluster: &Cluster) -> Vec<usize> {
    cluster.hosts.iter().map(|host| host.started.len()).collect()
}

fn expect_running_counts(cluster: &mut Cluster, within: u64, wanted: [usize; HOSTS]) {
    cluster.expect(secs(within), |c| {
        let runs = running_counts(c);
        if runs == wanted {
            check::whole(c)
        } else {
            Err(format!("running instances per host are {runs:?}, expected {wanted:?}"))
        }
    });
}

#[test]
fn every_eligible_node_runs_one_replica_and_lost_ones_are_not_replaced() {
    for seed in 0..4 {
        let mut cluster = two_zone_cluster(seed);
        cluster.kill(LAST_EDGE_HOST);
        cluster.expect(secs(60), check::members_agree);
        let spec = on_each_node(&cluster);
        cluster.submit(0, "agent", &spec);
        expect_running_counts(&mut cluster, 30, [1, 1, 1, 1, 1, 0, 0, 0]);
        let before = start_counts(&cluster);

        // A new node adds one replica and moves no others.
        cluster.boot(LAST_EDGE_HOST);
        expect_running_counts(&mut cluster, 30, [1, 1, 1, 1, 1, 1, 0, 0]);
        // A lost node's replica is not replaced, and runs again when the node returns.
        cluster.kill(0);
        cluster.run(secs(60));
        assert_eq!(running_counts(&cluster)[1..], [1, 1, 1, 1, 1, 0, 0]);
        cluster.boot(0);
        expect_running_counts(&mut cluster, 30, [1, 1, 1, 1, 1, 1, 0, 0]);
        cluster.run(secs(180));
        let mut after = start_counts(&cluster);
        (after[LAST_EDGE_HOST], after[0]) = (after[LAST_EDGE_HOST] - 1, after[0] - 1);
        assert_eq!(after, before, "seed {seed}: {}", cluster.story(60));
        assert_no_violations(&cluster);
    }
}

#[test]
fn draining_stops_a_nodes_replica_and_a_replica_count_makes_the_workload_ordinary() {
    let mut cluster = two_zone_cluster(1);
    let spec = on_each_node(&cluster);
    cluster.submit(0, "agent", &spec);
    expect_running_counts(&mut cluster, 30, [1, 1, 1, 1, 1, 1, 0, 0]);
    let node = cluster.hosts[2].id;
    let set_service = |c: &mut Cluster, generation, service| {
        let bytes = c.world.cordon(node, &Cordon { generation, service }, c.wall());
        c.send_input(1, Input::Gossip { bytes });
    };
    set_service(&mut cluster, 1, Service::Drained);
    expect_running_counts(&mut cluster, 30, [1, 1, 0, 1, 1, 1, 0, 0]);
    set_service(&mut cluster, 2, Service::Open);
    expect_running_counts(&mut cluster, 30, [1, 1, 1, 1, 1, 1, 0, 0]);

    let two = WorkloadSpec { generation: 2, replicas: 2, policy: None, ..spec.clone() };
    cluster.submit(0, "agent", &two);
    cluster.expect(secs(60), |c| check::healthy(c, "agent", 2));
    cluster.submit(0, "agent", &WorkloadSpec { generation: 3, ..spec });
    expect_running_counts(&mut cluster, 60, [1, 1, 1, 1, 1, 1, 0, 0]);
    assert_no_violations(&cluster);
}
