//! Tests that every slot ends up with exactly one holder despite node and link failures.

use crate::{assert_no_violations, cluster_with_app, secs};
use orbweave_core::interface::{Input, Output};
use orbweave_core::message::Datagram;
use orbweave_model::{Label, Mono, Now, Resources};
use orbweave_scheduler::policy::{Near, Policy, Target};
use orbweave_scheduler::rivals::Reconcile;
use orbweave_simnet::link::{LinkModel, RoundTrips};
use orbweave_simnet::{Cluster, Faults, HostOptions, check};
use orbweave_state::record::RecordKind;
use std::time::Duration;

fn holders(cluster: &Cluster) -> Vec<usize> {
    cluster.up().filter(|(_, h)| h.instances.values().any(|i| i.running)).map(|(i, _)| i).collect()
}

fn start_counts(cluster: &Cluster, hosts: &[usize]) -> Vec<usize> {
    hosts.iter().map(|&i| cluster.hosts[i].started.len()).collect()
}

#[test]
fn a_killed_holder_is_replaced_within_ten_seconds() {
    let mut slowest = Duration::ZERO;
    for seed in 0..16 {
        let mut cluster = cluster_with_app(5, 3, seed, Faults::default());
        cluster.run(Duration::from_millis(137 * seed));
        let victim = holders(&cluster)[seed as usize % 3];
        let healthy: Vec<usize> = holders(&cluster).into_iter().filter(|&i| i != victim).collect();
        let before = start_counts(&cluster, &healthy);
        cluster.kill(victim);
        let took = cluster.expect(secs(10), |c| check::placed(c, "app", 3));
        slowest = slowest.max(took);
        cluster.run(secs(30));
        assert_eq!(start_counts(&cluster, &healthy), before, "a healthy replica was restarted");
        cluster.start(victim);
        cluster.expect(secs(60), |c| check::healthy(c, "app", 3));
        assert_no_violations(&cluster);
    }
    println!("slowest replacement of a killed holder: {slowest:?}");
}

#[test]
fn last_of_three_nodes_takes_over_all_slots() {
    let mut slowest = Duration::ZERO;
    for seed in 0..12 {
        let mut cluster = cluster_with_app(3, 3, seed, Faults::default());
        let survivor = seed as usize % 3;
        for victim in (0..3).filter(|&i| i != survivor) {
            cluster.kill(victim);
            cluster.run(Duration::from_millis(400 * (seed / 3)));
        }
        slowest = slowest.max(cluster.expect(secs(30), |c| check::placed(c, "app", 3)));
        assert_eq!(cluster.hosts[survivor].instances.len(), 3);
        for i in 0..3 {
            cluster.start(i);
        }
        cluster.expect(secs(90), |c| check::healthy(c, "app", 3));
        assert_no_violations(&cluster);
    }
    println!("slowest takeover of all slots by the survivor: {slowest:?}");
}

#[test]
fn a_frozen_holder_that_thaws_leaves_exactly_as_many_replicas_and_restarts_no_healthy_one() {
    for seed in 0..16 {
        let faults = if seed % 4 == 3 { Faults::default().without_gossip() } else { Faults::default() };
        let mut cluster = cluster_with_app(5, 3, seed, faults);
        cluster.run(Duration::from_millis(311 * seed));
        let victim = holders(&cluster)[seed as usize % 3];
        let healthy: Vec<usize> = holders(&cluster).into_iter().filter(|&i| i != victim).collect();
        let before = start_counts(&cluster, &healthy);
        cluster.freeze(victim);
        cluster.run([secs(1), secs(4), secs(15), secs(120), secs(1_200)][seed as usize % 5]);
        cluster.thaw(victim);
        cluster.expect(secs(60), |c| check::healthy(c, "app", 3));
        cluster.run(secs(60));
        cluster.expect(secs(10), |c| check::healthy(c, "app", 3));
        assert_eq!(start_counts(&cluster, &healthy), before, "seed {seed}: a healthy replica was restarted");
        assert_no_violations(&cluster);
    }
}

#[test]
fn conflicting_claims_after_a_partition_have_the_same_winner_everywhere() {
    for seed in 0..18 {
        let rule = [Reconcile::KeepNewest, Reconcile::KeepOriginal, Reconcile::BestScore][seed as usize % 3];
        let faults = if seed % 2 == 0 { Faults::default() } else { Faults::rough() };
        let mut cluster = Cluster::of(6, seed, faults);
        cluster.expect(secs(60), check::members_agree);
        let mut spec = cluster.spec("app", 4);
        spec.reconcile = Some(rule);
        cluster.submit(0, "app", &spec);
        cluster.expect(secs(60), |c| check::placed(c, "app", 4));
        let before = holders(&cluster);
        let side: &[usize] = [&[0, 1][..], &[0, 1, 2], &[5]][(seed / 3) as usize % 3];
        cluster.partition(side);
        cluster.run(secs(60));
        // During the partition, each side runs all replicas.
        let slots: u32 = cluster.hosts.iter().map(|h| h.instances.len() as u32).sum();
        assert!(slots > 4, "seed {seed}: neither side replaced the missing replicas: {}", cluster.story(40));
        cluster.heal();
        cluster.expect(secs(150), |c| check::healthy(c, "app", 4));
        if rule == Reconcile::KeepOriginal {
            assert_eq!(holders(&cluster), before, "seed {seed}: an original holder lost its slot");
        }
        assert_no_violations(&cluster);
    }
}

#[test]
fn one_way_link_failure_ends_with_one_holder_per_slot() {
    for seed in 0..6 {
        let mut cluster = cluster_with_app(5, 3, seed, Faults::default());
        let victim = holders(&cluster)[0];
        for other in (0..5).filter(|&i| i != victim) {
            if seed % 2 == 0 { cluster.cut(victim, other) } else { cluster.cut(other, victim) }
        }
        cluster.run(secs(45));
        cluster.heal();
        cluster.expect(secs(120), |c| check::healthy(c, "app", 3));
        assert_no_violations(&cluster);
    }
}

#[test]
fn random_faults_end_with_exactly_one_holder_per_slot() {
    for seed in 0..16 {
        let faults = if seed % 3 == 2 { Faults::rough().without_gossip() } else { Faults::rough() };
        let mut cluster = cluster_with_app(6, 4, seed, faults);
        let mut rng_state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let mut roll = |n: u64| {
            rng_state ^= rng_state << 13;
            rng_state ^= rng_state >> 7;
            rng_state ^= rng_state << 17;
            rng_state % n
        };
        for _ in 0..12 {
            let i = roll(6) as usize;
            match roll(7) {
                0 => cluster.kill(i),
                1 => cluster.start(i),
                2 => cluster.freeze(i),
                3 => cluster.thaw(i),
                4 => cluster.partition(&[i, (i + 1) % 6]),
                5 => cluster.heal(),
                _ => cluster.cut(i, (i + 3) % 6),
            }
            cluster.run(Duration::from_millis(200 + roll(9_000)));
        }
        cluster.heal();
        for i in 0..6 {
            cluster.thaw(i);
            cluster.start(i);
        }
        cluster.expect(secs(180), |c| check::healthy(c, "app", 4));
        assert_no_violations(&cluster);
    }
}

#[test]
fn a_workload_is_scaled_and_changed_in_place() {
    let mut cluster = cluster_with_app(4, 2, 1, Faults::default());
    let mut spec = cluster.spec("app", 4);
    spec.generation = 2;
    cluster.submit(2, "app", &spec);
    cluster.expect(secs(30), |c| check::healthy(c, "app", 4));
    let started: usize = cluster.hosts.iter().map(|h| h.started.len()).sum();
    assert_eq!(started, 4, "scaling must not restart any replica");
    spec.generation = 3;
    spec.env.insert("KEY".into(), "value".into());
    cluster.submit(3, "app", &spec);
    cluster.expect(secs(30), |c| {
        let started: usize = c.hosts.iter().map(|h| h.started.len()).sum();
        if started == 8 { check::healthy(c, "app", 4) } else { Err(format!("{started} starts")) }
    });
    spec.generation = 4;
    spec.replicas = 1;
    cluster.submit(0, "app", &spec);
    cluster.expect(secs(30), |c| check::healthy(c, "app", 1));
    assert_no_violations(&cluster);
}

#[test]
fn failed_replica_is_restarted_even_while_its_successor_starts() {
    for seed in 0..8 {
        let mut cluster = cluster_with_app(3, 2, seed, Faults::default());
        let holder = holders(&cluster)[0];
        cluster.fail_instances(holder, "app");
        cluster.expect(secs(30), |c| check::placed(c, "app", 2));
        let mut spec = cluster.spec("app", 2);
        spec.generation = 2;
        spec.env.insert("KEY".into(), "value".into());
        let holder = holders(&cluster)[0];
        cluster.submit(holder, "app", &spec);
        cluster.run(Duration::from_millis(25 + 10 * seed));
        cluster.fail_instances(holder, "app");
        cluster.expect(secs(30), |c| check::healthy(c, "app", 2));
        assert_no_violations(&cluster);
    }
}

#[test]
fn in_a_zone_of_forty_every_datagram_can_be_read() {
    let mut cluster = cluster_with_app(40, 20, 1, Faults::default());
    cluster.kill(7);
    cluster.kill(8);
    cluster.run(secs(10));
    cluster.start(7);
    cluster.expect(secs(60), |c| check::placed(c, "app", 20));
    assert_no_violations(&cluster);
}

#[test]
fn slot_moves_away_from_a_node_on_which_it_fails_to_start() {
    let mut hosts = vec![HostOptions::default(); 3];
    hosts[1].broken = true;
    let mut cluster = Cluster::with(hosts, 5, Faults::default());
    cluster.expect(secs(30), check::members_agree);
    let spec = cluster.spec("app", 3);
    cluster.submit(0, "app", &spec);
    cluster.expect(secs(120), |c| check::placed(c, "app", 3));
    assert!(cluster.hosts[1].instances.is_empty());
}

#[test]
fn full_node_accepts_no_slot_and_the_slot_is_placed_elsewhere() {
    let mut hosts = vec![HostOptions::default(); 4];
    hosts[0].capacity = Resources { cpu_milli: 50, ..hosts[0].capacity };
    hosts[1].capacity = Resources { instances: 1, ..hosts[1].capacity };
    let mut cluster = Cluster::with(hosts, 6, Faults::rough());
    cluster.expect(secs(60), check::members_agree);
    let spec = cluster.spec("app", 9);
    cluster.submit(1, "app", &spec);
    cluster.expect(secs(120), |c| check::placed(c, "app", 9));
    assert!(cluster.hosts[0].instances.is_empty() && cluster.hosts[1].instances.len() <= 1);
    assert_no_violations(&cluster);
}

#[test]
fn node_stays_within_its_power_budget() {
    let mut hosts = vec![HostOptions::default(); 3];
    hosts[0].capacity.power_milliwatt = Some(5_000);
    hosts[1].capacity.power_milliwatt = Some(1_000);
    let mut cluster = Cluster::with(hosts, 7, Faults::default());
    cluster.expect(secs(60), check::members_agree);
    let mut spec = cluster.spec("app", 9);
    spec.need.power_milliwatt = Some(2_000);
    cluster.submit(1, "app", &spec);
    cluster.expect(secs(120), |c| check::placed(c, "app", 9));
    assert!(cluster.hosts[0].instances.len() <= 2 && cluster.hosts[1].instances.is_empty());
    assert_no_violations(&cluster);
}

#[test]
fn capacity_of_a_draining_replica_is_not_reused() {
    for seed in 0..4 {
        let mut host = HostOptions::default();
        host.capacity.cpu_milli = 100;
        let mut cluster = Cluster::with(vec![host], seed, Faults::default());
        cluster.run(secs(5));
        let (app, next) = (cluster.spec("app", 1), cluster.spec("next", 1));
        cluster.submit(0, "app", &app);
        cluster.expect(secs(10), |c| check::placed(c, "app", 1));
        cluster.submit(0, "next", &next);
        cluster.run(secs(15));
        cluster.submit(0, "app", &orbweave_core::WorkloadSpec::deletion(2));
        cluster.expect(secs(20), |c| check::placed(c, "next", 1));
        assert_no_violations(&cluster);
    }
}

/// Thirty nodes form a line, with a 5 ms round trip between neighbours. Node 0 is the target of the `near`
/// rule, and nodes 7 and up are eligible edge nodes.
#[test]
fn near_rule_picks_the_nearest_node_on_the_first_placement() {
    let site: Vec<u32> = (0..30).collect();
    let rtt_us = |from: u32, to: u32| from.abs_diff(to) * 5_000;
    for seed in 0..8 {
        let topology = RoundTrips {
            site: site.clone(),
            sites: site.len(),
            round_trip_us: site.iter().flat_map(|a| site.iter().map(|b| rtt_us(*a, *b))).collect(),
            inside: LinkModel::lan().into(),
            between: LinkModel::lan().into(),
        };
        let labelled = |i: &u32| {
            let labels = [(*i == 0).then_some("role=database"), (*i >= 7).then_some("tier=edge")];
            let labels = labels.into_iter().flatten().map(|label| label.parse::<Label>().unwrap());
            HostOptions { labels: labels.collect(), ..HostOptions::default() }
        };
        let hosts = site.iter().map(labelled).collect();
        let mut cluster = Cluster::across(topology, hosts, seed, Faults::default());
        (0..site.len()).for_each(|i| cluster.join(i));
        cluster.expect(secs(60), check::members_agree);
        cluster.run(secs(10));
        let to = Target::Labels("role=database".parse().unwrap());
        let mut spec = cluster.spec("app", 1);
        spec.requires = "tier=edge".parse().unwrap();
        spec.policy = Some(Policy { near: vec![Near { to, within_ms: None }], ..Policy::default() });
        cluster.submit(20, "app", &spec);
        cluster.expect(secs(30), |c| check::placed(c, "app", 1));
        let started: Vec<usize> = (0..site.len()).filter(|i| !cluster.hosts[*i].started.is_empty()).collect();
        assert_eq!(started, [7], "seed {seed}\n{}", cluster.story(40));
        assert_no_violations(&cluster);
    }
}

#[test]
fn draining_replica_keeps_its_allocation_even_if_its_successor_is_smaller() {
    let mut faults = Faults::default();
    faults.executor.start = (secs(1), secs(2));
    let mut host = HostOptions::default();
    host.capacity.cpu_milli = 200;
    let mut cluster = Cluster::with(vec![host], 1, faults);
    let spec_with = |cluster: &Cluster, name: &str, cpu_milli: u32, generation: u64| {
        let mut spec = cluster.spec(name, 1);
        (spec.need.cpu_milli, spec.generation) = (cpu_milli, generation);
        spec
    };
    let spec = spec_with(&cluster, "large", 200, 1);
    cluster.submit(0, "large", &spec);
    cluster.expect(secs(30), |c| check::placed(c, "large", 1));
    let spec = spec_with(&cluster, "large", 100, 2);
    cluster.submit(0, "large", &spec);
    cluster.run(Duration::from_millis(500));
    let spec = spec_with(&cluster, "small", 100, 1);
    cluster.submit(0, "small", &spec);
    let gone = orbweave_core::WorkloadSpec::deletion(3);
    cluster.submit(0, "large", &gone);
    cluster.expect(secs(30), |c| check::placed(c, "small", 1));
    assert_no_violations(&cluster);
}

#[test]
fn pending_larger_revision_keeps_its_capacity_reserved() {
    let mut host = HostOptions::default();
    host.capacity.cpu_milli = 200;
    let mut cluster = Cluster::with(vec![host], 1, Faults::default());
    let spec = cluster.spec("app", 1);
    cluster.submit(0, "app", &spec);
    cluster.expect(secs(30), |c| check::placed(c, "app", 1));
    // This revision never starts, and is retried repeatedly.
    let env = [("BAD".to_owned(), "1".to_owned())].into();
    let mut spec = orbweave_core::WorkloadSpec { generation: 2, env, ..cluster.spec("app", 1) };
    spec.need.cpu_milli = 200;
    cluster.submit(0, "app", &spec);
    cluster.run(secs(1));
    for _ in 0..100 {
        cluster.run(Duration::from_millis(97));
        let node = cluster.hosts[0].up().expect("the node is up");
        let free =
            node.members().iter().find_map(|member| member.load).expect("the node reports its own load").free;
        assert_eq!(free.cpu_milli, 0, "{}", cluster.story(20));
    }
}

#[test]
fn terminating_replicas_do_not_affect_spreading() {
    for seed in 0..16 {
        let mut cluster = cluster_with_app(3, 6, seed, Faults::default());
        let fewer = orbweave_core::WorkloadSpec { generation: 2, ..cluster.spec("app", 2) };
        cluster.submit(0, "app", &fewer);
        cluster.run(Duration::from_millis(300));
        let name = "app".parse().expect("a name");
        let mut first = None;
        for node in cluster.up().filter_map(|(_, host)| host.up()) {
            let reported = node.slots(&name).into_iter().chain(node.surplus(&name));
            let mut reported: Vec<_> =
                reported.map(|report| (report.slot, report.holding.map(|h| h.holder))).collect();
            let all = reported.len();
            reported.sort();
            reported.dedup();
            assert_eq!(reported.len(), all, "a replica is reported twice: {reported:?}");
            first = reported.first().and_then(|(_, holder)| *holder);
        }
        // The node that should take over holds only terminating replicas; the other survivor holds one that
        // stays.
        let victim = cluster.hosts.iter().position(|host| Some(host.id) == first).expect("a holder");
        cluster.kill(victim);
        cluster.expect(secs(30), |c| check::healthy(c, "app", 2));
        assert_eq!(holders(&cluster).len(), 2, "{}", cluster.story(40));
        assert_no_violations(&cluster);
    }
}

#[test]
fn a_holder_responds_to_a_conflicting_claim_with_its_own() {
    let mut cluster = Cluster::of(2, 1, Faults { notice_after: secs(600), ..Faults::default() });
    cluster.expect(secs(60), check::members_agree);
    cluster.partition(&[0]);
    let spec = cluster.spec("app", 1);
    for host in 0..2 {
        cluster.submit(host, "app", &spec);
    }
    cluster.run(secs(30));
    let [bytes, response] = [0, 1].map(|host| {
        let mut records = cluster.hosts[host].up().unwrap().records();
        Datagram::Record(records.find(|of| of.id().kind == RecordKind::CLAIM).unwrap().bytes()).encode()
    });
    let (from, now) = (cluster.hosts[0].id, Now { mono: Mono(0) + cluster.time(), wall: cluster.wall() });
    let node = cluster.hosts[1].node.as_mut().unwrap();
    node.handle_input(now, Input::Datagram { from, bytes });
    let mut outputs = std::iter::from_fn(|| node.poll());
    assert!(
        outputs.any(|of| matches!(of, Output::Datagram { to, bytes } if to == from && bytes == response))
    );
}
