//! Tests that a namespace stays within its quota, and that quota is granted in order of request.

use crate::{assert_no_violations, cluster_with_app, secs};
use orbweave_core::WorkloadSpec;
use orbweave_core::quota::Quota;
use orbweave_model::Namespace;
use orbweave_scheduler::quota::Bounds;
use orbweave_simnet::{Cluster, Faults, check};
use std::time::Duration;

fn set_quota(cluster: &mut Cluster, i: usize, generation: u64, instances: Option<u64>) {
    let quota = Quota { generation, bounds: Bounds { instances, ..Bounds::default() } };
    let record = cluster.world.quota(&Namespace::default(), &quota, cluster.wall());
    cluster.submit_record(i, record);
}

/// Returns the sorted slots of a workload's running instances.
fn running_slots(cluster: &Cluster, name: &str) -> Vec<u32> {
    let instances = cluster.up().flat_map(|(_, host)| host.instances.values());
    let matching = instances.filter(|instance| instance.running && instance.workload.as_str() == name);
    let mut slots: Vec<u32> = matching.map(|instance| instance.slot).collect();
    slots.sort_unstable();
    slots
}

fn runs_first_slots(cluster: &Cluster, name: &str, slots: u32) -> Result<(), String> {
    let runs = running_slots(cluster, name);
    let all = runs.iter().copied().eq(0..slots);
    if all { Ok(()) } else { Err(format!("{name} runs in slots {runs:?}, expected the first {slots}")) }
}

/// Submits a workload as the CLI does, recording when it grew so that it queues for quota.
fn submit_scaled(
    cluster: &mut Cluster,
    i: usize,
    name: &str,
    last: &mut Option<WorkloadSpec>,
    replicas: u32,
) {
    let mut spec = WorkloadSpec { replicas, ..last.clone().unwrap_or_else(|| cluster.spec(name, replicas)) };
    let now = cluster.wall();
    spec.generation = last.as_ref().map_or(1, |last| last.generation + 1);
    spec.grow_from(last.as_ref().map(|last| (last, now)), now);
    cluster.submit(i, name, &spec);
    *last = Some(spec);
}

#[test]
fn quota_admits_the_first_replicas_and_the_rest_once_removed() {
    for seed in 0..4 {
        let mut cluster = cluster_with_app(5, 4, seed, Faults::default());
        set_quota(&mut cluster, 1, 1, Some(2));
        cluster.expect(secs(30), |c| runs_first_slots(c, "app", 2));
        // Slots beyond the quota are not started, even if a holder fails.
        let holder = cluster.up().find(|(_, host)| !host.instances.is_empty()).map(|(i, _)| i).unwrap();
        cluster.kill(holder);
        cluster.expect(secs(30), |c| runs_first_slots(c, "app", 2));
        cluster.start(holder);
        set_quota(&mut cluster, 2, 2, None);
        cluster.expect(secs(60), |c| check::healthy(c, "app", 4));
        assert_no_violations(&cluster);
    }
}

#[test]
fn scaling_up_queues_for_quota_without_evicting_other_workloads() {
    let mut cluster = Cluster::of(5, 7, Faults::default());
    cluster.expect(secs(60), check::members_agree);
    set_quota(&mut cluster, 0, 1, Some(6));
    let (mut one, mut other) = (None, None);
    let pause = Duration::from_secs(2);
    submit_scaled(&mut cluster, 0, "one", &mut one, 2);
    cluster.run(pause);
    submit_scaled(&mut cluster, 3, "other", &mut other, 3);
    cluster.expect(secs(60), |c| runs_first_slots(c, "one", 2).and(runs_first_slots(c, "other", 3)));
    submit_scaled(&mut cluster, 1, "one", &mut one, 5);
    cluster.expect(secs(30), |c| runs_first_slots(c, "one", 3));
    submit_scaled(&mut cluster, 2, "other", &mut other, 4);
    cluster.run(secs(20));
    runs_first_slots(&cluster, "one", 3).and(runs_first_slots(&cluster, "other", 3)).unwrap();
    // Released quota goes to the workload that requested it first.
    submit_scaled(&mut cluster, 4, "other", &mut other, 2);
    cluster.expect(secs(30), |c| runs_first_slots(c, "one", 4).and(runs_first_slots(c, "other", 2)));
    assert_no_violations(&cluster);
}

#[test]
fn different_quotas_converge_after_a_partition() {
    for seed in 0..4 {
        let mut cluster = cluster_with_app(6, 4, seed, Faults::default());
        cluster.partition(&[0, 1, 2]);
        cluster.run(secs(5));
        set_quota(&mut cluster, 0, 1, Some(1));
        cluster.run(secs(1));
        set_quota(&mut cluster, 5, 2, Some(3));
        cluster.run(secs(40));
        cluster.heal();
        cluster.expect(secs(120), |c| runs_first_slots(c, "app", 3));
        assert_no_violations(&cluster);
    }
}
