//! Tests that a rollout reaches every slot, and is rolled back only if it fails.

use crate::{assert_no_violations, cluster_with_app, secs};
use orbweave_core::WorkloadSpec;
use orbweave_core::workload::{PartOf, Revision, Rollout};
use orbweave_model::PublicKey;
use orbweave_simnet::{Cluster, Faults, check};
use std::time::Duration;

const SETTLE: Duration = secs(5);

/// Returns the specification that follows `before`, rolled out one slot at a time. Setting the variable `env`
/// makes it a new revision.
fn next_revision(before: &WorkloadSpec, env: &str) -> WorkloadSpec {
    let mut spec = WorkloadSpec { generation: before.generation + 1, ..before.clone() };
    spec.env.insert(env.into(), "yes".into());
    spec.rollout = Some(Rollout {
        max_unavailable: 1,
        settle_ms: SETTLE.as_millis() as u64,
        paused: false,
        previous: Some(before.revision()),
        attempt: None,
        proven: None,
    });
    spec
}

/// Returns the generation that each slot runs, as seen by the first running host.
fn generations(cluster: &Cluster) -> Vec<Option<u64>> {
    let name = "app".parse().unwrap();
    let (_, host) = cluster.up().next().unwrap();
    host.up().unwrap().slots(&name).into_iter().map(|slot| slot.generation).collect()
}

fn all_slots_run_generation(cluster: &Cluster, replicas: u32, generation: u64) -> Result<(), String> {
    check::placed(cluster, "app", replicas)?;
    let generations = generations(cluster);
    let all = generations.iter().all(|g| *g == Some(generation));
    if all { Ok(()) } else { Err(format!("slots run generations {generations:?}, expected {generation}")) }
}

fn rollout_finished(cluster: &Cluster) -> Result<(), String> {
    let name = "app".parse().unwrap();
    let finished = cluster.up().all(|(_, h)| h.up().unwrap().progress(&name).is_some_and(|p| p.is_over));
    if finished { Ok(()) } else { Err("not all nodes see the rollout as finished".into()) }
}

/// Returns a cluster that has rolled out generation 2, and that generation's specification.
fn rolled_out_cluster(seed: u64) -> (Cluster, WorkloadSpec) {
    let mut cluster = cluster_with_app(5, 4, seed, Faults::default());
    let spec = next_revision(&cluster.spec("app", 4), "SECOND");
    cluster.submit(1, "app", &spec);
    let took = cluster.expect(secs(90), rollout_finished);
    assert!(took >= SETTLE * 4, "the slots must settle one at a time, but the rollout took only {took:?}");
    all_slots_run_generation(&cluster, 4, 2).unwrap();
    (cluster, spec)
}

#[test]
fn settled_revision_survives_restarts_failovers_and_scaling() {
    for seed in 0..6 {
        let (mut cluster, spec) = rolled_out_cluster(seed);
        // Restart all nodes twice within the settle time.
        for _ in 0..2 {
            (0..5).for_each(|i| cluster.kill(i));
            (0..5).for_each(|i| cluster.start(i));
            cluster.run(secs(2));
        }
        cluster.expect(secs(60), |c| all_slots_run_generation(c, 4, 2));
        cluster.kill(seed as usize % 5);
        cluster.expect(secs(30), |c| check::placed(c, "app", 4));
        all_slots_run_generation(&cluster, 4, 2).unwrap();
        let more = WorkloadSpec { generation: 3, replicas: 9, ..spec };
        let entry = (seed as usize + 1) % 5;
        cluster.submit(entry, "app", &more);
        cluster.expect(secs(60), |c| check::placed(c, "app", 9));
        all_slots_run_generation(&cluster, 9, 3).expect("new replicas start with the settled revision");
        assert_no_violations(&cluster);
    }
}

#[test]
fn failed_revision_is_rolled_back_and_can_be_retried() {
    for seed in 0..6 {
        let mut cluster = cluster_with_app(5, 4, seed, Faults::default());
        let before = cluster.spec("app", 4);
        (0..5).for_each(|i| cluster.hosts[i].options.broken = true);
        let mut spec = next_revision(&before, "SECOND");
        cluster.submit(1, "app", &spec);
        let name = "app".parse().unwrap();
        let failed = |c: &Cluster| {
            let failed =
                c.up().all(|(_, h)| h.up().unwrap().progress(&name).is_some_and(|p| p.failed.is_some()));
            if failed { Ok(()) } else { Err("not all nodes see the rollout as failed".into()) }
        };
        cluster.expect(secs(60), failed);
        // The failure must be remembered even if the node that observed it crashes.
        cluster.kill(seed as usize % 5);
        cluster.run(secs(30));
        (0..5).for_each(|i| cluster.hosts[i].options.broken = false);
        cluster.start(seed as usize % 5);
        cluster.expect(secs(60), |c| all_slots_run_generation(c, 4, 1));
        cluster.run(secs(60));
        all_slots_run_generation(&cluster, 4, 1).expect("a failed rollout is not retried automatically");
        spec.generation = 3;
        spec.rollout.as_mut().unwrap().attempt = Some(1);
        cluster.submit(2, "app", &spec);
        cluster.expect(secs(120), rollout_finished);
        all_slots_run_generation(&cluster, 4, 3).unwrap();
        assert_no_violations(&cluster);
    }
}

#[test]
fn revoked_previous_revision_does_not_block_a_rollout() {
    for seed in 0..4 {
        let mut cluster = Cluster::of(5, seed, Faults::default());
        cluster.expect(secs(60), check::members_agree);
        let mut before = cluster.spec("app", 3);
        before.release = cluster.world.release_of("app", 1, 1_000, true);
        cluster.submit(0, "app", &before);
        cluster.expect(secs(60), |c| check::placed(c, "app", 3));
        let publisher: PublicKey = cluster.world.second_publisher_key();
        let revocation = cluster.world.revocation(publisher, cluster.wall());
        cluster.submit_record(1, revocation);
        cluster.run(secs(20));
        let mut spec = next_revision(&before, "SECOND");
        spec.release = cluster.world.release_of("app", 2, 1_000, false);
        cluster.submit(2, "app", &spec);
        cluster.expect(secs(60), |c| all_slots_run_generation(c, 3, 2));
        assert_no_violations(&cluster);
    }
}

#[test]
fn intermediate_revision_keeps_running_until_its_slot_is_updated() {
    for seed in 0..4 {
        let mut cluster = cluster_with_app(5, 4, seed, Faults::default());
        let first = cluster.spec("app", 4);
        let second = next_revision(&first, "SECOND");
        cluster.submit(1, "app", &second);
        // The third revision arrives mid-rollout, and can only roll back to the first.
        cluster.run(SETTLE * 2);
        let middle = generations(&cluster);
        assert!(middle.contains(&Some(2)) && middle.contains(&Some(1)), "{middle:?}");
        let mut third = next_revision(&second, "THIRD");
        let previous: Revision = first.revision();
        third.rollout.as_mut().unwrap().previous = Some(previous);
        let started = |c: &Cluster| c.hosts.iter().map(|h| h.started.len()).sum::<usize>();
        let before = started(&cluster);
        cluster.submit(2, "app", &third);
        cluster.expect(secs(120), |c| all_slots_run_generation(c, 4, 3));
        assert_eq!(started(&cluster) - before, 4, "each slot must restart exactly once");
        assert_no_violations(&cluster);
    }
}

#[test]
fn workloads_updated_together_are_rolled_back_together() {
    let part = |generation| Some(PartOf { application: "shop".parse().unwrap(), generation });
    let runs = |cluster: &Cluster, name: &str| {
        let name = name.parse().unwrap();
        let (_, host) = cluster.up().next().unwrap();
        host.up().unwrap().slots(&name).iter().map(|slot| slot.generation).collect::<Vec<_>>()
    };
    for seed in 0..4 {
        let mut cluster = cluster_with_app(5, 2, seed, Faults::default());
        let change = |cluster: &Cluster, name: &str, env: &str, generation| {
            let before = WorkloadSpec { part_of: part(1), ..cluster.spec(name, 2) };
            WorkloadSpec { part_of: part(generation), ..next_revision(&before, env) }
        };
        cluster.submit(0, "web", &cluster.spec("web", 2));
        cluster.submit(0, "log", &cluster.spec("log", 2));
        cluster.expect(secs(60), |c| check::placed(c, "web", 2).and_then(|()| check::placed(c, "log", 2)));
        // `app` and `web` are updated together, and `web` never starts. `log` belongs to an earlier update.
        let [app, web, log] = [("app", "SECOND", 2), ("web", "BAD", 2), ("log", "SECOND", 1)]
            .map(|(name, env, generation)| (name, change(&cluster, name, env, generation)));
        for (name, spec) in [&app, &log, &web] {
            cluster.submit(1, name, spec);
        }
        let rolled_back = |c: &Cluster| {
            let all = ["app", "web", "log"].map(|name| runs(c, name));
            let wanted = [vec![Some(1); 2], vec![Some(1); 2], vec![Some(2); 2]];
            if all == wanted {
                Ok(())
            } else {
                Err(format!("slots run generations {all:?}, expected {wanted:?}"))
            }
        };
        cluster.run(SETTLE * 3);
        cluster.expect(secs(120), rolled_back);
        cluster.run(secs(60));
        rolled_back(&cluster).expect("a failed rollout is not retried automatically");
        // After a restart, nodes recover the rollout's failure from claims.
        (0..5).for_each(|i| cluster.kill(i));
        (0..5).for_each(|i| cluster.start(i));
        cluster.run(secs(60));
        rolled_back(&cluster).expect("the rollback survives a restart");
        // Another update starts both rollouts again.
        for (name, env) in [("app", "SECOND"), ("web", "THIRD")] {
            let mut spec = change(&cluster, name, env, 3);
            spec.generation = 3;
            spec.rollout.as_mut().unwrap().attempt = Some(1);
            cluster.submit(2, name, &spec);
        }
        cluster.expect(secs(120), |c| {
            let all = ["app", "web"].map(|name| runs(c, name));
            if all.iter().flatten().all(|g| *g == Some(3)) { Ok(()) } else { Err(format!("{all:?}")) }
        });
        assert_no_violations(&cluster);
    }
}

#[test]
fn one_node_that_cannot_start_a_revision_does_not_roll_it_back() {
    for (seed, replicas) in [(0, 1), (1, 1), (2, 4), (3, 4), (4, 12)] {
        let mut cluster = cluster_with_app(5, replicas, seed, Faults::default());
        let has_first_slot =
            |i: &usize| cluster.hosts[*i].instances.values().any(|instance| instance.slot == 0);
        let bad = (0..5).find(has_first_slot).unwrap();
        cluster.hosts[bad].options.broken = true;
        let spec = next_revision(&cluster.spec("app", replicas), "SECOND");
        cluster.submit(1, "app", &spec);
        cluster.expect(secs(300), |c| {
            rollout_finished(c).and_then(|()| all_slots_run_generation(c, replicas, 2))
        });
        assert_no_violations(&cluster);
    }
}

#[test]
fn a_single_replica_that_fails_on_two_nodes_is_rolled_back() {
    for seed in 0..4 {
        let mut cluster = cluster_with_app(5, 1, seed, Faults::default());
        (0..5).for_each(|i| cluster.hosts[i].options.broken = true);
        let spec = next_revision(&cluster.spec("app", 1), "SECOND");
        cluster.submit(1, "app", &spec);
        let progress = |c: &Cluster| c.hosts[0].up().unwrap().progress(&"app".parse().unwrap());
        cluster
            .expect(secs(30), |c| progress(c).and_then(|of| of.failed).map(drop).ok_or("no rollback".into()));
        (0..5).for_each(|i| cluster.hosts[i].options.broken = false);
        cluster.expect(secs(90), |c| all_slots_run_generation(c, 1, 1));
        assert_no_violations(&cluster);
    }
}
