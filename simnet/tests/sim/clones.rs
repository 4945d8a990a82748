//! Tests of duplicate identities: two processes with the same key.

use crate::{assert_no_violations, secs};
use orbweave_core::exclusive::Exclusive;
use orbweave_simnet::{Cluster, Faults, HostOptions, check};

/// The host that runs the workload. It is not a voter.
const HOLDER: usize = 3;
/// An unstarted host on which the clone runs.
const SPARE: usize = 5;

/// Returns a cluster of five nodes in which one runs an exclusive counter workload, and the first three are
/// its voters.
fn counter_cluster(seed: u64) -> Cluster {
    let label = |i: usize| (if i == HOLDER { "tier=shop" } else { "tier=cloud" }).parse().unwrap();
    let options = |i| HostOptions { labels: [label(i)].into_iter().collect(), ..HostOptions::default() };
    let mut cluster = Cluster::strangers((0..=SPARE).map(options).collect(), seed, Faults::default());
    (0..SPARE).for_each(|i| cluster.join(i));
    cluster.expect(secs(60), check::members_agree);
    let mut spec = cluster.spec("till", 1);
    spec.requires = "tier=shop".parse().unwrap();
    let voters = [0, 1, 2].map(|i| cluster.hosts[i].id).to_vec();
    spec.exclusive = Some(Exclusive { voters, lease_ms: 5_000, next: None });
    cluster.submit(0, "till", &spec);
    cluster.expect(secs(60), |c| check::placed(c, "till", 1));
    expect_counter_advances(&mut cluster);
    cluster
}

fn expect_counter_advances(cluster: &mut Cluster) {
    let before = cluster.counted("till");
    cluster.expect(secs(30), |c| match c.counted("till") > before + 10 {
        true => Ok(()),
        false => Err("the counter is not advancing".to_owned()),
    });
}

/// Asserts that the clone exits and the original keeps running.
fn expect_clone_exits(cluster: &mut Cluster) {
    cluster.expect(secs(150), |c| match c.hosts[SPARE].node {
        None => Ok(()),
        Some(_) => Err("the clone is still running".to_owned()),
    });
    assert_eq!(
        cluster.hosts[SPARE].life,
        cluster.hosts[HOLDER].life + 1,
        "the clone must have started exactly once"
    );
    expect_counter_advances(cluster);
    cluster.expect(secs(90), |c| check::healthy(c, "till", 1));
    assert_no_violations(cluster);
}

#[test]
fn clone_of_a_holder_exits_and_the_holder_continues() {
    for seed in 0..12 {
        let mut cluster = counter_cluster(seed);
        assert!(cluster.clone_to(HOLDER, SPARE));
        expect_clone_exits(&mut cluster);
    }
}

#[test]
fn partitioned_clone_does_not_repeat_counter_values() {
    for seed in 0..12 {
        let mut cluster = counter_cluster(seed);
        // Only the clone can reach a quorum of voters.
        cluster.partition(&[HOLDER, 0]);
        assert!(cluster.clone_to(HOLDER, SPARE));
        cluster.run(secs(10));
        expect_counter_advances(&mut cluster);
        assert!(cluster.hosts[SPARE].is_up(), "the clone cannot detect the original across the partition");
        cluster.heal();
        expect_clone_exits(&mut cluster);
    }
}

#[test]
fn checker_detects_a_lasting_duplicate_identity() {
    // The previous version does not report its start time.
    let options = |i| HostOptions { previous_version: i == 2, ..HostOptions::default() };
    let mut cluster = Cluster::strangers((0..4).map(options).collect(), 1, Faults::default());
    (0..3).for_each(|i| cluster.join(i));
    cluster.expect(secs(60), check::members_agree);
    assert!(cluster.clone_to(2, 3));
    cluster.run(secs(100));
    let noticed: Vec<&str> = cluster.violations().iter().map(|violation| violation.checker).collect();
    assert_eq!(noticed, ["twins"]);
}

#[test]
fn one_host_has_one_clone_at_a_time_and_no_member_is_overwritten() {
    let mut cluster = counter_cluster(1);
    cluster.kill(4);
    assert!(!cluster.clone_to(HOLDER, 4) && !cluster.clone_to(SPARE, SPARE));
    cluster.partition(&[HOLDER]);
    assert!(cluster.clone_to(HOLDER, SPARE) && !cluster.clone_to(HOLDER, SPARE));
    assert!(cluster.is_clone(SPARE) && !cluster.is_clone(HOLDER));
    assert_eq!(cluster.host_of(&cluster.hosts[SPARE].id), Some(HOLDER));
}
