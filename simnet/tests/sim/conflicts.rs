//! Tests of changes that are made on both sides of a partition.

use crate::secs;
use orbweave_core::cordon::{Cordon, Service};
use orbweave_core::exclusive::Exclusive;
use orbweave_core::interface::Input;
use orbweave_core::lineage::ChangeIntent;
use orbweave_core::register::StoreVoters;
use orbweave_core::sites::UPLINK_LABEL;
use orbweave_core::workload::{WorkloadOptions, WorkloadSpec};
use orbweave_model::{Label, Wall, WorkloadName};
use orbweave_simnet::check::members_agree;
use orbweave_simnet::{Cluster, Disk, Faults, HostOptions};
use orbweave_state::membership::MemberState;

type Version = (WorkloadSpec, WorkloadOptions);

fn name() -> WorkloadName {
    "shop".parse().unwrap()
}

fn mesh(zones: &[&str], seed: u64) -> Cluster {
    let options = |zone: &&str| HostOptions { zone: (*zone).to_owned(), ..HostOptions::default() };
    let mut cluster = Cluster::with(zones.iter().map(options).collect(), seed, Faults::default());
    cluster.expect(secs(90), members_agree);
    cluster.run(secs(40));
    cluster
}

fn current(cluster: &Cluster, host: usize) -> Option<Version> {
    let body = cluster.hosts[host].up()?.spec_of(&name())?;
    Some((WorkloadSpec::decode(&body).unwrap(), WorkloadOptions::decode_lenient(&body)))
}

fn reply(cluster: &mut Cluster, host: usize, command: u64) -> Result<(), String> {
    while !cluster.hosts[host].replies.contains_key(&command) {
        cluster.run(secs(1) / 10);
    }
    cluster.hosts[host].replies[&command].clone()
}

fn submit(cluster: &mut Cluster, host: usize, (spec, options): Version) -> Result<(), String> {
    let generation = current(cluster, host).map_or(1, |(spec, _)| spec.generation + 1);
    let spec = WorkloadSpec { generation, ..spec };
    let command = cluster.submit_change(host, &name(), (&spec, &options), ChangeIntent::default());
    reply(cluster, host, command)
}

fn sole_voter(cluster: &Cluster, host: usize) -> Exclusive {
    Exclusive { voters: vec![cluster.hosts[host].id], lease_ms: 2_000, next: None }
}

/// Returns the creation time of the new store.
fn deploy_store(cluster: &mut Cluster, host: usize) -> Wall {
    let (mut options, since) = (WorkloadOptions::default(), cluster.wall());
    options.stores = Some(StoreVoters { voters: sole_voter(cluster, host), since });
    submit(cluster, host, (cluster.spec("shop", 1), options)).unwrap();
    since
}

fn deploy_exclusive(cluster: &mut Cluster, host: usize) -> Result<(), String> {
    let spec = WorkloadSpec { exclusive: Some(sole_voter(cluster, host)), ..cluster.spec("shop", 1) };
    submit(cluster, host, (spec, WorkloadOptions::default()))
}

fn delete_data(cluster: &mut Cluster, host: usize) {
    let ((spec, before), mut options) = (current(cluster, host).unwrap(), WorkloadOptions::default());
    (options.stores, options.drops_stores) = (before.stores, Some(true));
    submit(cluster, host, (WorkloadSpec { exclusive: spec.exclusive, ..WorkloadSpec::deletion(0) }, options))
        .unwrap();
}

fn heal_and_assert_store_in_use(cluster: &mut Cluster, created_at: Wall) {
    cluster.heal();
    cluster.run(secs(120));
    for host in 0..cluster.hosts.len() {
        let (spec, options) = current(cluster, host).unwrap();
        assert_eq!((spec.deleted, options.stores.unwrap().since), (false, created_at), "host {host}");
    }
}

#[test]
fn store_of_the_majority_wins_while_the_cut_off_node_only_suspects_it() {
    for seed in 0..3 {
        let mut cluster = mesh(&["a"; 4], seed);
        cluster.partition(&[3]);
        let alive = |cluster: &Cluster| {
            let members = cluster.hosts[3].up().unwrap().members();
            members.iter().filter(|member| member.state == MemberState::Alive).count()
        };
        while alive(&cluster) > 1 {
            cluster.run(secs(1));
        }
        deploy_store(&mut cluster, 3);
        cluster.run(secs(3));
        let established = deploy_store(&mut cluster, 0);
        heal_and_assert_store_in_use(&mut cluster, established);
    }
}

#[test]
fn change_that_is_overtaken_during_its_write_is_kept_once_it_is_acknowledged() {
    for seed in 0..3 {
        let mut cluster = mesh(&["a"; 3], seed);
        let [first, second, third] = [1, 2, 3].map(|replicas| cluster.spec("shop", replicas));
        submit(&mut cluster, 0, (first, WorkloadOptions::default())).unwrap();
        cluster.run(secs(5));
        cluster.hosts[1].slow_disk = Some(secs(30));
        let (spec, options) = (WorkloadSpec { generation: 2, ..second }, Default::default());
        let overtaken = cluster.submit_change(1, &name(), (&spec, &options), ChangeIntent::default());
        cluster.run(secs(1) / 100);
        submit(&mut cluster, 0, (third, options)).unwrap();
        assert!(!cluster.hosts[1].replies.contains_key(&overtaken), "seed {seed}: the write was too quick");
        reply(&mut cluster, 1, overtaken).unwrap();
        cluster.kill(1);
        cluster.hosts[1].slow_disk = None;
        cluster.start(1);
        cluster.run(secs(60));
        for host in &cluster.hosts {
            let versions = host.up().unwrap().conflicts().remove(&name()).unwrap_or_default();
            let mut replicas: Vec<_> = versions.iter().map(|version| version.spec.replicas).collect();
            replicas.sort_unstable();
            assert_eq!(replicas, [2, 3], "seed {seed}, {}", host.name);
        }
    }
}

#[test]
fn stale_deletion_of_earlier_data_spares_the_new_store() {
    let mut cluster = mesh(&["a"; 4], 1);
    deploy_store(&mut cluster, 0);
    cluster.run(secs(30));
    cluster.partition(&[3]);
    cluster.run(secs(40));
    delete_data(&mut cluster, 0);
    cluster.run(secs(10));
    let new = deploy_store(&mut cluster, 0);
    delete_data(&mut cluster, 3);
    heal_and_assert_store_in_use(&mut cluster, new);
}

#[test]
fn change_without_a_lineage_cannot_bring_back_the_store_that_lost() {
    let mut cluster = mesh(&["a"; 4], 2);
    cluster.partition(&[3]);
    cluster.run(secs(40));
    deploy_store(&mut cluster, 3);
    cluster.run(secs(5));
    let established = deploy_store(&mut cluster, 0);
    heal_and_assert_store_in_use(&mut cluster, established);
    let (spec, options) = current(&cluster, 0).unwrap();
    let command = cluster.submit_with(0, "shop", &WorkloadSpec { generation: 2, ..spec }, &options);
    assert!(reply(&mut cluster, 0, command).unwrap_err().contains("which data stays in use"));
    heal_and_assert_store_in_use(&mut cluster, established);
}

#[test]
fn part_of_a_split_zone_does_not_make_a_majority_for_exclusive_work() {
    let mut cluster = mesh(&["a", "a", "b", "b", "b", "b", "b"], 3);
    cluster.partition(&[0, 1, 2]);
    cluster.run(secs(180));
    let error = deploy_exclusive(&mut cluster, 0).unwrap_err();
    assert!(error.contains("of the 7 nodes"), "{error}");
    deploy_exclusive(&mut cluster, 3).unwrap();
}

#[test]
fn nodes_of_a_zone_that_restarts_while_it_is_cut_off_refuse_new_exclusive_work() {
    let mut cluster = mesh(&["a", "a", "a", "a", "b", "b", "b", "b", "b"], 1);
    (0..4).for_each(|host| cluster.kill(host));
    cluster.partition(&[0, 1, 2, 3]);
    cluster.run(secs(15));
    (0..4).for_each(|host| cluster.start(host));
    cluster.run(secs(3));
    for host in 0..4 {
        let refusal = deploy_exclusive(&mut cluster, host).unwrap_err();
        assert!(refusal.contains("reaches only 4 of the 9 nodes"), "{host}: {refusal}");
    }
}

/// Returns a mesh in which the zone `a` is a leaf if `has_leaf` is set. Hosts join through the first one.
fn mesh_with_leaf(zones: &[&str], has_leaf: bool) -> Cluster {
    let options = |zone: &&str| {
        let uplink = Label { key: UPLINK_LABEL.into(), value: "leaf".into() };
        let labels = (has_leaf && *zone == "a").then_some(uplink).into_iter().collect();
        HostOptions { zone: (*zone).to_owned(), labels, ..HostOptions::default() }
    };
    let mut cluster = Cluster::with(zones.iter().map(options).collect(), 1, Faults::default());
    cluster.run(secs(180));
    cluster
}

/// Submits new exclusive work on all of `hosts` at the same time.
fn deploy_on_each(cluster: &mut Cluster, hosts: &[usize], prefix: &str) -> Vec<Result<(), String>> {
    let submit = |&host: &usize| {
        let name = format!("{prefix}-{host}");
        let spec = WorkloadSpec { exclusive: Some(sole_voter(cluster, host)), ..cluster.spec(&name, 1) };
        let version = (&spec, &WorkloadOptions::default());
        (host, cluster.submit_change(host, &name.parse().unwrap(), version, ChangeIntent::default()))
    };
    let commands: Vec<_> = hosts.iter().map(submit).collect();
    commands.into_iter().map(|(host, command)| reply(cluster, host, command)).collect()
}

#[test]
fn every_node_of_a_minority_refuses_new_exclusive_work_as_soon_as_it_is_cut_off() {
    // With five nodes cut off, the zone `a` still reaches the zone `b`.
    for (cut_off, has_leaf) in [(4, false), (5, false), (4, true), (5, true)] {
        let mut cluster = mesh_with_leaf(&["c", "c", "c", "c", "c", "c", "b", "a", "a", "a", "a"], has_leaf);
        let minority: Vec<usize> = (11 - cut_off..11).collect();
        assert_eq!(deploy_on_each(&mut cluster, &minority, "before"), vec![Ok(()); cut_off], "{has_leaf}");
        cluster.run(secs(10));
        cluster.partition(&minority);
        for outcome in deploy_on_each(&mut cluster, &minority, "during") {
            let is_refused = outcome.as_ref().is_err_and(|why| why.contains("reaches only"));
            assert!(is_refused, "{cut_off} cut off, leaf: {has_leaf}: {outcome:?}");
        }
    }
}

#[test]
fn a_minority_that_reaches_only_the_gateways_of_another_zone_refuses_new_exclusive_work() {
    for has_leaf in [false, true] {
        let mut cluster = mesh_with_leaf(&[["b"; 12].as_slice(), &["a"; 4]].concat(), has_leaf);
        let zones = cluster.hosts[12].up().unwrap().zones();
        let is_gateway =
            |host: usize| zones.iter().any(|zone| zone.gateways.contains(&cluster.hosts[host].id));
        let (minority, majority): (Vec<_>, Vec<_>) =
            (0..16).partition(|&host| host >= 12 || is_gateway(host));
        assert_eq!(minority.len(), 7);
        cluster.partition(&minority);
        for outcome in deploy_on_each(&mut cluster, &minority, "shop") {
            assert!(
                outcome.as_ref().is_err_and(|why| why.contains("reaches only")),
                "{has_leaf}: {outcome:?}"
            );
        }
        assert_eq!(deploy_on_each(&mut cluster, &majority, "shop"), vec![Ok(()); 9], "{has_leaf}");
    }
}

#[test]
fn a_small_zone_accepts_new_exclusive_work_just_after_a_node_of_a_large_zone_has_died() {
    for has_leaf in [false, true] {
        let mut cluster = mesh_with_leaf(&[["b"; 12].as_slice(), &["a"; 4]].concat(), has_leaf);
        let zones = cluster.hosts[12].up().unwrap().zones();
        let is_gateway =
            |host: usize| zones.iter().any(|zone| zone.gateways.contains(&cluster.hosts[host].id));
        let dead = (0..12).find(|&host| !is_gateway(host)).unwrap();
        cluster.partition(&[dead]);
        assert_eq!(deploy_on_each(&mut cluster, &[12, 13, 14, 15], "shop"), vec![Ok(()); 4], "{has_leaf}");
    }
}

#[test]
fn every_node_of_a_healthy_mesh_accepts_new_exclusive_work() {
    for (hub_size, has_leaf) in (1..=5).flat_map(|size| [(size, false), (size, true)]) {
        let zones = [vec!["b"; hub_size], vec!["a"; 4]].concat();
        let mut cluster = mesh_with_leaf(&zones, has_leaf);
        for host in 0..zones.len() {
            let outcome = deploy_on_each(&mut cluster, &[host], "shop");
            assert_eq!(outcome, [Ok(())], "host {host}, hub of {hub_size}, leaf: {has_leaf}");
        }
    }
}

#[test]
fn exclusive_name_is_not_reused_while_its_voters_in_another_zone_are_cut_off() {
    let mut cluster = mesh(&["a", "a", "a", "a", "b"], 4);
    deploy_exclusive(&mut cluster, 4).unwrap();
    cluster.run(secs(30));
    cluster.partition(&[4]);
    cluster.run(secs(90));
    delete_data(&mut cluster, 0);
    let error = deploy_exclusive(&mut cluster, 0).unwrap_err();
    assert!(error.contains("may still let it run"), "{error}");
    cluster.heal();
    cluster.run(secs(120));
    deploy_exclusive(&mut cluster, 0).unwrap();
}

#[test]
fn new_stores_do_not_get_two_suspects_as_voters() {
    let mut cluster = mesh(&["a"; 4], 5);
    cluster.partition(&[0, 1]);
    let suspects = |cluster: &Cluster| {
        let members = cluster.hosts[0].up().unwrap().members().into_iter();
        members.filter(|member| member.state == MemberState::Suspect).map(|of| of.node).collect::<Vec<_>>()
    };
    cluster.expect(secs(20), |cluster| (suspects(cluster).len() == 2).then_some(()).ok_or_else(String::new));
    for name in ["a", "b", "c", "d", "e", "f"] {
        let voters = cluster.hosts[0].up().unwrap().choose_voters_by_labels(
            &name.parse().unwrap(),
            false,
            &Default::default(),
        );
        assert_eq!(voters.iter().filter(|voter| suspects(&cluster).contains(voter)).count(), 1, "{name}");
    }
}

#[test]
fn a_node_refuses_to_delete_exclusive_work_that_it_does_not_know() {
    let mut cluster = mesh(&["a"; 3], 1);
    let deletion = WorkloadSpec { exclusive: Some(sole_voter(&cluster, 0)), ..WorkloadSpec::deletion(1) };
    let refusal = submit(&mut cluster, 1, (deletion, WorkloadOptions::default())).unwrap_err();
    assert!(refusal.contains("does not know shop"), "{refusal}");
}

#[test]
fn each_copy_of_data_that_was_set_aside_blocks_a_drain_and_its_loss_is_reported() {
    // Both sides run the work, which the checkers would report.
    let mut cluster = mesh(&["a"; 7], 1).with_checkers(Vec::new());
    cluster.partition(&[4, 5, 6]);
    cluster.run(secs(60));
    for side in [[0, 1, 2], [4, 5, 6]] {
        let voters =
            Exclusive { voters: side.map(|i| cluster.hosts[i].id).to_vec(), lease_ms: 2_000, next: None };
        let spec = WorkloadSpec { exclusive: Some(voters), ..cluster.spec("shop", 1) };
        let intent = ChangeIntent { skips_quorum_check: true, ..ChangeIntent::default() };
        let command = cluster.submit_change(side[0], &name(), (&spec, &WorkloadOptions::default()), intent);
        reply(&mut cluster, side[0], command).unwrap();
        cluster.run(secs(20));
    }
    cluster.heal();
    let expect_copies = |cluster: &mut Cluster, held_unreachable_and_lost| {
        cluster.expect(secs(120), |cluster| {
            let all = cluster.hosts[0].up().unwrap().kept_and_lost_set_aside_data(None);
            let counts =
                all.first().map(|of| (of.holders.len(), of.unreachable_holders.len(), of.lost_copy_count));
            (counts == Some(held_unreachable_and_lost)).then_some(()).ok_or(format!("{all:?}"))
        });
        cluster.run(secs(5));
    };
    expect_copies(&mut cluster, (3, 0, 0));
    let cordon = Cordon { generation: 1, service: Service::Drained };
    let bytes = cluster.world.cordon(cluster.hosts[4].id, &cordon, cluster.wall());
    cluster.send_input(0, Input::Gossip { bytes });
    cluster.run(secs(30));
    let blockers = cluster.assess_drain(0, 4).unwrap().blockers;
    assert!(blockers.iter().any(|of| of.text.contains("set aside") && of.fix.is_some()), "{blockers:?}");
    for (lost, host) in (1..).zip([5, 6, 4]) {
        cluster.kill(host);
        expect_copies(&mut cluster, (4 - lost, 1, lost - 1));
        cluster.hosts[host].disk = Disk::default();
        cluster.boot(host);
        expect_copies(&mut cluster, (3 - lost, 0, lost));
    }
}
