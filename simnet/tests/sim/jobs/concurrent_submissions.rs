//! Tests of concurrent submissions under one name: exactly one job runs, once, and every caller is referred
//! to it.

use super::{converged_cluster, finished_batches};
use crate::{assert_no_violations, secs};
use orbweave_core::interface::{Input, Output};
use orbweave_core::job::message::JobMessage;
use orbweave_core::job::ticket::JobSpec;
use orbweave_core::peer_message::PeerMessage;
use orbweave_simnet::hooks::{Checker, Observed};
use orbweave_simnet::{Cluster, check};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

const NAME: &str = "nightly";
const TASKS: u32 = 60;
const BATCH_SIZE: u32 = 5;
const BATCHES: usize = (TASKS / BATCH_SIZE) as usize;

/// Number of times that each batch was started, by job name and batch index.
type BatchStarts = Rc<RefCell<BTreeMap<(String, u32), u32>>>;

struct BatchStartCounter(BatchStarts);

impl Checker for BatchStartCounter {
    fn name(&self) -> &'static str {
        "lots-begun"
    }

    fn observe(&mut self, _: &Cluster, _: usize, event: &Observed<'_>) -> Result<(), String> {
        if let Observed::Output(Output::RunBatch(run)) = event {
            *self.0.borrow_mut().entry((run.job.to_string(), run.lot)).or_default() += 1;
        }
        Ok(())
    }
}

fn count_batch_starts(cluster: &mut Cluster) -> BatchStarts {
    let batch_starts = BatchStarts::default();
    cluster.add_checker(Box::new(BatchStartCounter(Rc::clone(&batch_starts))));
    batch_starts
}

/// Returns the `n`-th pseudo-random number of a seed, in the range `0..below`.
fn pseudo_random(seed: u64, n: u64, below: u64) -> u64 {
    let mixed = (seed * 1_000 + n + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed >> 33) % below
}

/// Returns the job that the `n`-th caller submits. As with the CLI, every caller signs a different ticket.
fn caller_spec(cluster: &Cluster, n: u64, coordinators: &[usize]) -> JobSpec {
    let mut spec = cluster.job(TASKS, BATCH_SIZE, coordinators);
    spec.deadline = spec.deadline + Duration::from_millis(n);
    spec.args = vec![format!("--caller={n}")];
    spec
}

/// Submits the job from each host in `callers`, a few milliseconds apart. Returns each host with its command
/// ID.
fn submit_from_all(
    cluster: &mut Cluster,
    seed: u64,
    callers: &[usize],
    coordinators: &[usize],
) -> Vec<(usize, u64)> {
    let call = |(n, host): (usize, &usize)| {
        cluster.run(Duration::from_millis(pseudo_random(seed, n as u64, 12)));
        let spec = caller_spec(cluster, n as u64, coordinators);
        (*host, cluster.submit_job(*host, NAME, &spec))
    };
    callers.iter().enumerate().map(call).collect()
}

/// Asserts that every submission is accepted and that the job finishes.
fn expect_accepted_and_finished(cluster: &mut Cluster, calls: &[(usize, u64)], within: Duration) {
    cluster.expect(within, |c| {
        let responses = calls.iter().map(|(host, id)| (host, c.hosts[*host].replies.get(id)));
        let other: Vec<_> = responses.filter(|(_, response)| *response != Some(&Ok(()))).collect();
        if other.is_empty() { Ok(()) } else { Err(format!("not accepted: {other:?}")) }
    });
    cluster.expect(secs(60), |c| finished_batches(c, NAME).map(drop));
    assert_eq!(finished_batches(cluster, NAME), Ok(BATCHES));
}

fn assert_each_batch_ran_once(batch_starts: &BatchStarts, seed: u64) {
    let batch_starts = batch_starts.borrow();
    let repeated: Vec<_> = batch_starts.iter().filter(|(_, count)| **count > 1).collect();
    assert!(
        repeated.is_empty() && batch_starts.len() == BATCHES,
        "seed {seed}: {} batches ran; repeated: {repeated:?}",
        batch_starts.len()
    );
}

#[test]
fn concurrent_submissions_of_one_name_run_once_and_all_succeed() {
    for seed in 0..60 {
        let count = [1, 2, 3, 5, 7][seed as usize % 5];
        let mut cluster = converged_cluster(count, seed);
        let batch_starts = count_batch_starts(&mut cluster);
        // Choose coordinators as the CLI does.
        let coordinators: &[usize] = if count < 3 { &[0] } else { &[0, 1, 2] };
        let callers: Vec<usize> = (0..2 + pseudo_random(seed, 90, 7))
            .map(|n| pseudo_random(seed, 50 + n, count as u64) as usize)
            .collect();
        let mut calls = submit_from_all(&mut cluster, seed, &callers, coordinators);
        expect_accepted_and_finished(&mut cluster, &calls, secs(5));
        // Submit once more after the job has finished.
        calls.extend(submit_from_all(&mut cluster, seed, &[count - 1], coordinators));
        expect_accepted_and_finished(&mut cluster, &calls, secs(5));
        cluster.run(secs(20));
        assert_each_batch_ran_once(&batch_starts, seed);
        assert_no_violations(&cluster);
    }
}

#[test]
fn callers_with_different_coordinator_orders_get_the_same_job() {
    for seed in 0..40 {
        let mut cluster = converged_cluster(5, seed);
        let batch_starts = count_batch_starts(&mut cluster);
        let orders = [[0, 1, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
        let mut calls = Vec::new();
        for (n, order) in orders.iter().take(2 + seed as usize % 3).enumerate() {
            let spec = caller_spec(&cluster, n as u64, order);
            let host = pseudo_random(seed, n as u64, 5) as usize;
            calls.push((host, cluster.submit_job(host, NAME, &spec)));
            cluster.run(Duration::from_millis(pseudo_random(seed, 10 + n as u64, 6)));
        }
        expect_accepted_and_finished(&mut cluster, &calls, secs(20));
        cluster.run(secs(20));
        assert_each_batch_ran_once(&batch_starts, seed);
        assert_no_violations(&cluster);
    }
}

#[test]
fn one_dead_coordinator_does_not_block_callers() {
    for seed in 0..45 {
        let mut cluster = converged_cluster(if seed % 2 == 0 { 3 } else { 5 }, seed);
        let batch_starts = count_batch_starts(&mut cluster);
        let dead = seed as usize % 3;
        cluster.kill(dead);
        if seed % 5 < 3 {
            // Let the other nodes detect the failure.
            cluster.run(secs(60));
        }
        let callers = [(dead + 1) % 3, (dead + 2) % 3, (dead + 1) % 3];
        let calls = submit_from_all(&mut cluster, seed, &callers, &[0, 1, 2]);
        expect_accepted_and_finished(&mut cluster, &calls, secs(20));
        cluster.start(dead);
        cluster.run(secs(40));
        assert_eq!(finished_batches(&cluster, NAME), Ok(BATCHES));
        assert_each_batch_ran_once(&batch_starts, seed);
        assert_no_violations(&cluster);
    }
}

#[test]
fn others_can_use_the_name_if_the_node_with_the_component_dies() {
    for seed in 0..40 {
        let mut cluster = converged_cluster(5, seed);
        let first = caller_spec(&cluster, 0, &[0, 1, 2]);
        cluster.submit_job(3, NAME, &first);
        cluster.run(Duration::from_millis(pseudo_random(seed, 1, 40)));
        cluster.kill(3);
        let calls = submit_from_all(&mut cluster, seed, &[4, 0], &[0, 1, 2]);
        expect_accepted_and_finished(&mut cluster, &calls, secs(60));
        // Restart the first caller's node and submit again.
        cluster.start(3);
        cluster.expect(secs(60), check::members_agree);
        let again = submit_from_all(&mut cluster, seed, &[3], &[0, 1, 2]);
        expect_accepted_and_finished(&mut cluster, &again, secs(20));
        assert_no_violations(&cluster);
    }
}

/// Nodes of the first release send a job to all coordinators concurrently, so each coordinator may have
/// accepted a different job.
#[test]
fn coordinators_with_conflicting_jobs_of_one_name_agree_on_one() {
    for seed in 0..24 {
        let mut cluster = converged_cluster(5, seed);
        let warm = cluster.job(3, 1, &[0, 1, 2]);
        cluster.submit_job(3, "warm", &warm);
        cluster.expect(secs(20), |c| finished_batches(c, "warm").map(drop));
        let batch_starts = count_batch_starts(&mut cluster);
        for coordinator in 0..3 {
            let mut spec = caller_spec(&cluster, 10 + coordinator as u64 + seed, &[0, 1, 2]);
            spec.stewards.rotate_left(seed as usize % 3);
            let ticket = cluster.world.job_ticket(NAME, &spec, cluster.wall());
            let bytes = PeerMessage::from(JobMessage::Take(ticket.into())).encode();
            let from = cluster.hosts[3].id;
            cluster.send_input(coordinator, Input::Message { from, bytes });
        }
        cluster.run(Duration::from_millis(pseudo_random(seed, 3, 3_000)));
        let calls = submit_from_all(&mut cluster, seed, &[3, 4], &[0, 1, 2]);
        expect_accepted_and_finished(&mut cluster, &calls, secs(40));
        cluster.run(secs(20));
        assert_each_batch_ran_once(&batch_starts, seed);
        assert_no_violations(&cluster);
    }
}
