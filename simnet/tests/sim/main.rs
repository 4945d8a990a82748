//! Tests the mesh's guarantees in the simulator, over many seeds.

mod adversaries;
mod checkers;
mod clones;
mod conflicts;
mod contacts;
mod convergence;
mod coordinates;
mod cost;
mod crash;
mod data;
mod databases;
mod each_node;
mod exclusive;
mod hostile;
mod inputs;
mod jobs;
mod messages;
mod paths;
mod placement;
mod quotas;
mod rebalancing;
mod rollouts;
mod satellite_jobs;
mod scale_down;
mod scaling;
mod schedules;
mod sites;
mod trust;
mod versions;
mod voter_requests;
mod zones;

use orbweave_simnet::{Cluster, Faults};
use std::time::Duration;

pub(crate) const fn secs(s: u64) -> Duration {
    Duration::from_secs(s)
}

/// Returns a converged cluster of `count` nodes that runs `replicas` replicas of `app`.
pub(crate) fn cluster_with_app(count: usize, replicas: u32, seed: u64, faults: Faults) -> Cluster {
    let mut cluster = Cluster::of(count, seed, faults);
    cluster.expect(secs(60), orbweave_simnet::check::members_agree);
    let spec = cluster.spec("app", replicas);
    let id = cluster.submit(seed as usize % count, "app", &spec);
    cluster.expect(secs(90), |c| orbweave_simnet::check::placed(c, "app", replicas));
    assert_eq!(cluster.hosts[seed as usize % count].replies.get(&id), Some(&Ok(())));
    cluster
}

/// Asserts that no checker has reported a violation.
pub(crate) fn assert_no_violations(cluster: &Cluster) {
    assert!(cluster.violations().is_empty(), "{:#?}\n{}", cluster.violations(), cluster.story(40));
}
