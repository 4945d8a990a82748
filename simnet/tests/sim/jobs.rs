//! Tests that accepted jobs finish, with one result per batch, despite failures of coordinators and workers.

mod concurrent_submissions;

use crate::cost::{Cost, CostObserver};
use crate::{assert_no_violations, secs};
use orbweave_core::job::JOBS_MAX;
use orbweave_core::job::outcome::Conclusion;
use orbweave_simnet::check::{self, jobs_told};
use orbweave_simnet::{Cluster, Faults, Host, HostOptions};
use std::rc::Rc;

fn converged_cluster(count: usize, seed: u64) -> Cluster {
    let mut cluster = Cluster::of(count, seed, Faults::default());
    cluster.expect(secs(60), check::members_agree);
    cluster
}

/// Returns the number of batches that ran, or an error if any batch has no result yet.
fn finished_batches(cluster: &Cluster, job: &str) -> Result<usize, String> {
    let (results, batches) = jobs_told(cluster, job).ok_or("no node has the job")?;
    let ran = results.values().filter(|result| matches!(result, Conclusion::Ran(_))).count();
    if results.len() == batches as usize {
        Ok(ran)
    } else {
        Err(format!("{} of {batches} batches have finished", results.len()))
    }
}

#[test]
fn all_tasks_of_a_job_run_though_its_leader_and_a_worker_die() {
    for seed in 0..12 {
        let mut cluster = converged_cluster(5, seed);
        let spec = cluster.job(1_000, 10, &[0, 1, 2]);
        let id = cluster.submit_job(seed as usize % 5, "sum", &spec);
        cluster.expect(secs(10), |c| match c.hosts.iter().find_map(|host| host.replies.get(&id)) {
            Some(Ok(())) => Ok(()),
            other => Err(format!("{other:?}")),
        });
        cluster.run(std::time::Duration::from_millis(40 * seed));
        cluster.kill(0);
        cluster.freeze(4);
        cluster.expect(secs(60), |c| finished_batches(c, "sum").map(drop));
        cluster.start(0);
        cluster.thaw(4);
        cluster.run(secs(60));
        assert_eq!(finished_batches(&cluster, "sum"), Ok(100), "seed {seed}");
        assert_no_violations(&cluster);
    }
}

#[test]
fn hundred_thousand_short_tasks_run_on_a_hundred_nodes_even_if_two_fail() {
    for with_failures in [false, true] {
        let mut cluster = converged_cluster(100, 1);
        let cost = Rc::new(Cost::default());
        cluster.add_checker(Box::new(CostObserver(Rc::clone(&cost))));
        let spec = cluster.job(100_000, 98, &[0, 1, 2]);
        cluster.submit_job(7, "many", &spec);
        let half = |c: &Cluster| {
            let ended = jobs_told(c, "many").map_or(0, |(results, _)| results.len());
            if ended > 510 { Ok(()) } else { Err(format!("{ended} batches have finished")) }
        };
        let mut took = cluster.expect(secs(600), half);
        if with_failures {
            // Fail the leading coordinator and one worker.
            cluster.kill(0);
            cluster.freeze(50);
        }
        took += cluster.expect(secs(600), |c| finished_batches(c, "many").map(drop));
        assert_eq!(finished_batches(&cluster, "many"), Ok(1_021));
        println!(
            "100,000 tasks of 20 ms on 800 cores took {took:?}; with two node failures: {with_failures}"
        );
        let per_batch = |count: u64| count as f64 / 1_021.0;
        let (message_bytes, entries) =
            (per_batch(cost.message_bytes.get()), per_batch(cost.entry_writes.get()));
        println!(
            "a batch of 98 tasks cost {message_bytes:.0} bytes of messages and {entries:.1} disk entries"
        );
        assert_no_violations(&cluster);
    }
}

#[test]
fn only_one_of_two_concurrent_jobs_with_the_same_name_runs() {
    for seed in 0..24 {
        let mut cluster = converged_cluster(5, seed);
        // Both jobs name the same coordinators, possibly in different orders.
        let orders = [[0, 1, 2], if seed % 2 == 0 { [0, 1, 2] } else { [2, 0, 1] }];
        let specs = [1, 2].map(|later| {
            let mut spec = cluster.job(8_000, 200, &orders[later as usize - 1]);
            spec.deadline = spec.deadline + secs(later);
            spec
        });
        let ids = [3, 4].map(|i| cluster.submit_job(i, "nightly", &specs[i - 3]));
        cluster.expect(secs(20), |c| {
            let replies = [3, 4].map(|i| c.hosts[i].replies.get(&ids[i - 3]));
            if replies == [Some(&Ok(())); 2] { Ok(()) } else { Err(format!("seed {seed}: {replies:?}")) }
        });
        cluster.run(secs(2));
        // Any coordinator may fail at this point, including one of the two that stored the job.
        cluster.kill(seed as usize % 3);
        cluster.expect(secs(60), |c| finished_batches(c, "nightly").map(drop));
        assert_eq!(finished_batches(&cluster, "nightly"), Ok(40), "seed {seed}");
    }
}

#[test]
fn evicted_job_does_not_run_again() {
    let mut cluster = converged_cluster(4, 3);
    let spec = cluster.job(200, 10, &[0, 1, 2]);
    cluster.submit_job(0, "first", &spec);
    cluster.expect(secs(20), |c| {
        if coordinator_count(c, "first") == 3 {
            Ok(())
        } else {
            Err("not all coordinators have the job".into())
        }
    });
    cluster.kill(2);
    cluster.expect(secs(60), |c| finished_batches(c, "first").map(drop));
    cluster.run(secs(2));
    let submit_next = |cluster: &mut Cluster, n: usize| {
        let spec = cluster.job(1, 1, &[0, 1, 3]);
        cluster.submit_job(0, &format!("next-{n}"), &spec);
        cluster.run(std::time::Duration::from_millis(100));
    };
    (0..JOBS_MAX).for_each(|n| submit_next(&mut cluster, n));
    assert_eq!(coordinator_count(&cluster, "first"), 2, "finished jobs do not count towards JOBS_MAX");
    cluster
        .hosts
        .iter_mut()
        .flat_map(|host| &mut host.node)
        .for_each(|node| node.set_kept_jobs_max(JOBS_MAX));
    submit_next(&mut cluster, JOBS_MAX);
    cluster.expect(secs(60), |c| {
        if coordinator_count(c, "first") == 0 {
            Ok(())
        } else {
            Err("a coordinator still has the job".into())
        }
    });
    cluster.start(2);
    cluster.run(secs(60));
    assert_eq!(
        coordinator_count(&cluster, "first"),
        1,
        "only the coordinator that missed the job's completion still has it"
    );
    let id = cluster.submit_job(0, "first", &spec);
    cluster.run(secs(5));
    let error = cluster.hosts[0].replies[&id].clone().unwrap_err();
    assert!(error.contains("has already finished, and is not run again"), "{error}");
}

#[test]
fn job_reads_the_output_of_another_running_job() {
    for seed in 0..8 {
        let mut cluster = converged_cluster(5, seed);
        let first = cluster.job(600, 10, &[0, 1, 2]);
        let mut second = cluster.job(600, 10, &[1, 2, 3]);
        second.source = cluster.source("first", &first);
        let mut sum = cluster.job(1, 1, &[2, 3, 4]);
        sum.source = cluster.source("second", &second);
        // Submit in reverse order, so that each job waits for its source.
        for (name, spec) in [("sum", &sum), ("second", &second), ("first", &first)] {
            cluster.submit_job(seed as usize % 5, name, spec);
            cluster.run(std::time::Duration::from_millis(300));
        }
        cluster.kill(1);
        let ran = |c: &Cluster, job: &str| finished_batches(c, job).unwrap_or(0);
        cluster.expect(secs(60), |c| finished_batches(c, "sum").map(drop));
        assert_eq!((ran(&cluster, "first"), ran(&cluster, "second"), ran(&cluster, "sum")), (60, 60, 1));
        cluster.start(1);
        cluster.run(secs(30));
        assert_no_violations(&cluster);
    }
}

/// Returns a cluster with two zones: three edge nodes and five cloud nodes.
fn two_zone_cluster(seed: u64) -> Cluster {
    let options = |i: usize| {
        let (zone, labels) = if i < 3 { ("ship", "tier=edge") } else { ("port", "tier=cloud") };
        HostOptions {
            zone: zone.to_owned(),
            labels: [labels.parse().unwrap()].into_iter().collect(),
            ..HostOptions::default()
        }
    };
    let mut cluster = Cluster::with((0..8).map(options).collect(), seed, Faults::default());
    cluster.expect(secs(90), check::members_agree);
    cluster.run(secs(60));
    cluster
}

#[test]
fn batches_beyond_a_zones_capacity_run_in_another_zone() {
    for seed in 0..4 {
        let mut cluster = two_zone_cluster(seed);
        let spec = cluster.job(60_000, 400, &[0, 1, 2]);
        cluster.submit_job(0, "many", &spec);
        let mut remote_workers = std::collections::BTreeSet::new();
        while finished_batches(&cluster, "many").is_err() {
            assert!(cluster.time() < secs(1_000), "{:?}", finished_batches(&cluster, "many"));
            cluster.run(std::time::Duration::from_millis(50));
            remote_workers.extend((3..8).filter(|i| !cluster.hosts[*i].lots.is_empty()));
        }
        assert_eq!(finished_batches(&cluster, "many"), Ok(150));
        assert!(
            remote_workers.len() > 1,
            "seed {seed}: only the remote workers {remote_workers:?} ran batches"
        );
        assert_no_violations(&cluster);
    }
}

#[test]
fn a_job_that_only_another_zone_can_run_runs_there() {
    let mut cluster = two_zone_cluster(4);
    let mut spec = cluster.job(200, 10, &[0, 1, 2]);
    spec.requires = "tier=cloud".parse().unwrap();
    cluster.submit_job(0, "far", &spec);
    cluster.expect(secs(60), |c| finished_batches(c, "far").map(drop));
    assert_eq!(finished_batches(&cluster, "far"), Ok(20));
    assert_no_violations(&cluster);
}

#[test]
fn job_is_aborted_if_its_source_job_is_cancelled() {
    let mut cluster = converged_cluster(3, 7);
    let mut first = cluster.job(10_000, 100, &[0, 1, 2]);
    let mut second = cluster.job(1, 1, &[0, 1, 2]);
    second.source = cluster.source("first", &first);
    cluster.submit_job(0, "first", &first);
    cluster.submit_job(0, "second", &second);
    cluster.run(secs(2));
    first.cancelled = true;
    cluster.submit_job(0, "first", &first);
    cluster.expect(secs(20), |c| finished_batches(c, "second").map(drop));
    let (results, _) = jobs_told(&cluster, "second").unwrap();
    let Conclusion::NotRun(why) = &results[&0] else { panic!("{results:?}") };
    assert!(why.contains("was cancelled"), "{why}");
    assert_no_violations(&cluster);
}

#[test]
fn job_with_no_eligible_node_by_its_deadline_is_reported_as_not_run() {
    let mut cluster = converged_cluster(3, 7);
    let mut spec = cluster.job(10, 1, &[0, 1, 2]);
    spec.requires = "tier=moon".parse().unwrap();
    spec.deadline = cluster.wall() + secs(5);
    cluster.submit_job(0, "moon", &spec);
    cluster.expect(secs(20), |c| finished_batches(c, "moon").map(drop));
    let (results, _) = jobs_told(&cluster, "moon").unwrap();
    assert!(results.values().all(|end| matches!(end, Conclusion::NotRun(_))), "{results:?}");
    assert_no_violations(&cluster);
}

/// Returns the number of running hosts that coordinate a job.
fn coordinator_count(cluster: &Cluster, name: &str) -> usize {
    let name = name.parse().unwrap();
    cluster.up().filter_map(|(_, host)| host.up()).map(|node| node.jobs(Some(&name)).len()).sum()
}

#[test]
fn batches_run_under_another_leader_are_not_reported_as_not_run() {
    for starts_down in [false, true] {
        for seed in 0..4 {
            let mut cluster = converged_cluster(5, seed);
            let mut spec = cluster.job(400_000, 4_000, &[0, 1, 2]);
            spec.deadline = cluster.wall() + secs(30);
            if starts_down {
                cluster.kill(0);
            }
            cluster.submit_job(1, "long", &spec);
            cluster.run(std::time::Duration::from_millis(if starts_down { 0 } else { 300 }));
            cluster.partition(&[0]);
            cluster.run(secs(32));
            if starts_down {
                cluster.start(0);
            }
            cluster.heal();
            // Only the second leader has a record of the running batches.
            let all_have_job = |c: &Cluster| {
                if coordinator_count(c, "long") == 3 {
                    Ok(())
                } else {
                    Err("not all coordinators have the job".into())
                }
            };
            cluster.expect(secs(60), all_have_job);
            cluster.run(std::time::Duration::from_millis(20));
            cluster.kill(1);
            cluster.expect(secs(120), |c| finished_batches(c, "long").map(drop));
            cluster.start(1);
            cluster.run(secs(60));
            assert_no_violations(&cluster);
        }
    }
}

#[test]
fn workers_results_stay_valid_after_its_key_is_revoked() {
    for seed in 0..4 {
        let mut cluster = converged_cluster(5, seed);
        let spec = cluster.job(40_000, 200, &[0, 1, 2]);
        cluster.submit_job(1, "many", &spec);
        cluster.run(secs(1));
        // This coordinator misses the results that the other two record.
        cluster.partition(&[2]);
        let half = |c: &Cluster| match jobs_told(c, "many").map_or(0, |(results, _)| results.len()) {
            100.. => Ok(()),
            ended => Err(format!("{ended} batches have finished")),
        };
        cluster.expect(secs(60), half);
        let key = cluster.hosts[4].key.public();
        let revocation = cluster.world.revocation(key, cluster.wall());
        cluster.submit_record(3, revocation);
        cluster.expect(secs(5), |c| {
            let knows = |(i, host): (usize, &Host)| i == 2 || host.up().unwrap().authority().is_revoked(&key);
            if c.up().all(knows) { Ok(()) } else { Err("not all nodes have the revocation".into()) }
        });
        let (results, _) = jobs_told(&cluster, "many").unwrap();
        let by_revoked = results.values().filter(|result| match result {
            Conclusion::Ran(receipt) => cluster.read(receipt).unwrap().id().author == key,
            _ => false,
        });
        assert!(
            by_revoked.count() > 0 && results.len() < 200,
            "seed {seed}: {} batches have finished",
            results.len()
        );
        // The next leader records the revoked worker's results again.
        cluster.kill(0);
        cluster.heal();
        cluster.expect(secs(100), |c| finished_batches(c, "many").map(drop));
        assert_eq!(finished_batches(&cluster, "many"), Ok(200), "seed {seed}");
        assert_no_violations(&cluster);
    }
}

#[test]
fn a_job_is_known_after_a_restart_though_its_operator_was_revoked() {
    let mut cluster = converged_cluster(4, 2);
    let spec = cluster.job(20, 1, &[0, 1, 2]);
    cluster.submit_job(0, "nightly", &spec);
    cluster.expect(secs(20), |c| finished_batches(c, "nightly").map(drop));
    let revocation = cluster.world.revocation(cluster.world.operator.public(), cluster.wall());
    cluster.submit_record(3, revocation);
    cluster.run(secs(20));
    (0..3).for_each(|i| cluster.restart(i, secs(1)));
    cluster.run(secs(20));
    // Otherwise, another job with this name would be mistaken for this one.
    assert_eq!((coordinator_count(&cluster, "nightly"), finished_batches(&cluster, "nightly")), (3, Ok(20)));
    assert_no_violations(&cluster);
}

#[test]
fn job_can_be_cancelled_while_its_coordinators_persist_it() {
    for delay in 0..60 {
        let mut cluster = converged_cluster(3, delay);
        let coordinators = [0, 1, 2];
        let mut spec =
            cluster.job(100_000, 100, if delay % 2 == 0 { &coordinators } else { &coordinators[..1] });
        cluster.submit_job(0, "long", &spec);
        cluster.run(std::time::Duration::from_millis(delay));
        spec.cancelled = true;
        let id = cluster.submit_job(0, "long", &spec);
        cluster.expect(secs(10), |c| match c.hosts[0].replies.get(&id) {
            Some(Ok(())) => Ok(()),
            other => Err(format!("after {delay} ms: {other:?}")),
        });
        cluster.expect(secs(20), |c| finished_batches(c, "long").map(drop));
        assert_no_violations(&cluster);
    }
}

#[test]
fn cancelled_job_ends_and_keeps_its_name_reserved() {
    let mut cluster = converged_cluster(3, 5);
    let mut spec = cluster.job(10_000, 10, &[0, 1, 2]);
    cluster.submit_job(0, "long", &spec);
    cluster.run(secs(2));
    spec.cancelled = true;
    cluster.submit_job(1, "long", &spec);
    cluster.expect(secs(10), |c| finished_batches(c, "long").map(drop));
    let ran = finished_batches(&cluster, "long").unwrap();
    assert!(ran < 1_000, "all batches ran despite the cancellation");
    (spec.cancelled, spec.tasks) = (false, 20);
    let id = cluster.submit_job(0, "long", &spec);
    cluster.run(secs(5));
    // Submitting another job under this name returns the existing job, and runs nothing.
    assert_eq!(cluster.hosts[0].replies[&id], Ok(()));
    assert_eq!(finished_batches(&cluster, "long"), Ok(ran));
    spec.cancelled = true;
    let id = cluster.submit_job(0, "long", &spec);
    cluster.run(secs(5));
    let why = cluster.hosts[0].replies[&id].clone().unwrap_err();
    assert!(why.contains("another job of the name long"), "{why}");
    assert_no_violations(&cluster);
}
