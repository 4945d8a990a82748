//! Tests that records and views converge despite network faults.

use crate::{assert_no_violations, cluster_with_app, secs};
use orbweave_simnet::{Cluster, Faults, HostOptions, check};
use std::time::Duration;

#[test]
fn nodes_converge_despite_loss_duplication_and_reordering() {
    for seed in 0..12 {
        let gossip = seed % 2 == 0;
        let faults = if gossip { Faults::rough() } else { Faults::rough().without_gossip() };
        let mut cluster = Cluster::of(5, seed, faults);
        cluster.run(Duration::from_millis(2_500 * (seed % 4)));
        for (i, (name, replicas)) in [("one", 1), ("two", 3), ("three", 5)].into_iter().enumerate() {
            let spec = cluster.spec(name, replicas);
            cluster.submit((seed as usize + i) % 5, name, &spec);
            cluster.run(Duration::from_millis(300));
        }
        cluster.expect(secs(120), |c| {
            check::placed(c, "one", 1)?;
            check::placed(c, "two", 3)?;
            check::healthy(c, "three", 5)
        });
        assert_no_violations(&cluster);
    }
}

#[test]
fn without_gossip_five_nodes_converge_within_5_seconds_and_fail_over_within_8() {
    let mut slowest = [Duration::ZERO; 2];
    for seed in 0..10 {
        let mut cluster = cluster_with_app(5, 3, seed, Faults::default().without_gossip());
        let spec = cluster.spec("late", 2);
        cluster.submit(1, "late", &spec);
        let took = cluster.expect(secs(5), |c| {
            check::placed(c, "late", 2)?;
            check::healthy(c, "app", 3)
        });
        slowest[0] = slowest[0].max(took);
        let victim = cluster.up().find(|(_, h)| !h.instances.is_empty()).expect("a node runs the workload").0;
        cluster.kill(victim);
        slowest[1] = slowest[1].max(cluster.expect(secs(8), |c| check::placed(c, "app", 3)));
        assert_no_violations(&cluster);
    }
    println!("without gossip: converged after {:?}, failed over after {:?}", slowest[0], slowest[1]);
}

#[test]
fn the_same_seed_gives_the_same_outputs_byte_for_byte() {
    let trace = |seed| {
        let mut cluster = cluster_with_app(5, 3, seed, Faults::rough());
        cluster.freeze(2);
        cluster.run(secs(5));
        cluster.thaw(2);
        cluster.partition(&[0, 1]);
        cluster.run(secs(20));
        cluster.heal();
        cluster.restart(3, secs(2));
        cluster.run(secs(60));
        cluster.trace()
    };
    for seed in 0..2 {
        assert_eq!(trace(seed), trace(seed));
    }
    assert_ne!(trace(0), trace(1));
}

#[test]
fn deleted_workload_is_not_revived_by_a_node_that_missed_the_deletion() {
    for seed in 0..6 {
        let mut cluster = cluster_with_app(5, 5, seed, Faults::rough());
        let absent = (seed as usize + 2) % 5;
        if seed % 2 == 0 {
            cluster.freeze(absent)
        } else {
            cluster.kill(absent)
        }
        cluster.run(secs(20));
        cluster.submit((absent + 1) % 5, "app", &orbweave_core::WorkloadSpec::deletion(2));
        cluster.expect(secs(90), |c| check::gone(c, "app"));
        cluster.run(secs(60 + 600 * (seed % 3)));
        if seed % 2 == 0 {
            cluster.thaw(absent)
        } else {
            cluster.start(absent)
        }
        cluster.expect(secs(90), |c| check::gone(c, "app").and_then(|()| check::converged(c)));
        cluster.run(secs(60));
        assert_eq!(check::gone(&cluster, "app"), Ok(()));
        assert_no_violations(&cluster);
    }
}

#[test]
fn future_dated_record_is_deferred_until_its_timestamp() {
    let mut cluster = Cluster::of(3, 1, Faults::default());
    cluster.expect(secs(30), check::members_agree);
    let at = cluster.wall() + secs(100);
    let record = cluster.world.record("app", &cluster.spec("app", 1), at);
    let id = cluster.submit_record(0, record.clone());
    cluster.run(secs(1));
    assert!(
        cluster.hosts[0].replies[&id].as_ref().is_err_and(|why| why.contains("ahead of this node's clock"))
    );
    cluster.send_input(1, orbweave_core::interface::Input::Gossip { bytes: record });
    cluster.run(secs(60));
    let known = |c: &Cluster, i: usize| c.hosts[i].up().is_some_and(|n| !n.workloads().is_empty());
    assert!(!(0..3).any(|i| known(&cluster, i)));
    let took =
        cluster.until(secs(60), |c| (0..3).all(|i| known(c, i))).expect("the record is eventually accepted");
    assert!(took >= secs(8), "{took:?}");
}

#[test]
fn node_works_with_its_clock_at_1970() {
    for (count, broken) in [(5, 1), (5, 0), (2, 1), (2, 0), (3, 2)] {
        let mut hosts = vec![HostOptions::default(); count];
        hosts[broken].clock.skew_ms = -1_800_000_000_000;
        let mut cluster = Cluster::with(hosts, 3, Faults::default());
        cluster.expect(secs(90), check::members_agree);
        let spec = cluster.spec("app", count as u32);
        cluster.submit((broken + 1) % count, "app", &spec);
        cluster.expect(secs(90), |c| check::healthy(c, "app", count as u32));
        cluster.restart(broken, secs(3));
        cluster.expect(secs(90), |c| check::healthy(c, "app", count as u32));
        // Correct the clock and break it again: the offset must not be applied twice.
        for skew in [0, -1_800_000_000_000, 0] {
            cluster.hosts[broken].options.clock.skew_ms = skew;
            cluster.run(secs(40));
            assert_eq!(check::placed(&cluster, "app", count as u32), Ok(()), "{}", cluster.story(50));
        }
        cluster.restart(broken, secs(3));
        cluster.expect(secs(90), |c| check::healthy(c, "app", count as u32));
        cluster.hosts[broken].options.clock.skew_ms = -1_800_000_000_000;
        // Node records expire after 15 minutes. The node's own record must not appear expired.
        cluster.run(secs(3_000));
        assert_eq!(check::placed(&cluster, "app", count as u32), Ok(()), "{}", cluster.story(50));
        assert_no_violations(&cluster);
    }
}

#[test]
fn dead_members_do_not_delay_the_end_of_a_partition() {
    for seed in 0..3 {
        let mut cluster = Cluster::of(18, seed, Faults::default());
        cluster.expect(secs(60), check::members_agree);
        for dead in 12..18 {
            cluster.kill(dead);
            cluster.run(secs(20));
        }
        cluster.run(secs(120));
        cluster.partition(&[0, 1, 2, 3, 4, 5, 6, 7]);
        cluster.run(secs(90));
        cluster.heal();
        let is_linked = |c: &Cluster| (0..8).all(|a| (8..12).all(|b| c.connected(a, b)));
        assert!(cluster.until(secs(90), is_linked).is_some(), "seed {seed}\n{}", cluster.story(20));
        assert_no_violations(&cluster);
    }
}
