//! Tests of exclusive work and of the counter in its slot store.

use crate::cost::{Cost, CostObserver};
use crate::{assert_no_violations, secs};
use orbweave_core::entry::DatabaseEntry;
use orbweave_core::exclusive::Exclusive;
use orbweave_core::vault::VaultEntry;
use orbweave_core::{Node, WorkloadSpec};
use orbweave_model::{NodeId, wire};
use orbweave_simnet::{Cluster, Faults, Host, HostOptions, check};
use std::rc::Rc;
use std::time::Duration;

#[test]
fn counter_survives_a_crash_or_freeze_of_the_holder() {
    for seed in 0..12 {
        let mut cluster = Cluster::of(5, seed, Faults::default());
        cluster.expect(secs(60), check::members_agree);
        let mut spec = cluster.spec("till", 1);
        let voters = [0, 1, 2].map(|i| cluster.hosts[i].id).to_vec();
        spec.exclusive = Some(Exclusive { voters, lease_ms: 3_000, next: None });
        cluster.submit(0, "till", &spec);
        cluster.expect(secs(60), |c| check::placed(c, "till", 1));
        let expect_count = |cluster: &mut Cluster, number: u64| {
            cluster.expect(secs(30), |c| match c.counted("till") {
                n if n >= number => Ok(()),
                n => Err(format!("the counter is {n}, expected at least {number}")),
            });
        };
        expect_count(&mut cluster, 10);
        let holder = cluster.up().find(|(_, host)| !host.instances.is_empty()).map(|(i, _)| i).unwrap();
        if seed % 2 == 0 {
            cluster.kill(holder)
        } else {
            cluster.freeze(holder)
        }
        let before = cluster.counted("till");
        // The lease duration, plus the allowance for clock drift, plus five seconds.
        cluster.expect(Duration::from_millis(3_000 + 90 + 5_000), |c| {
            let runs = |(i, host): (usize, &Host)| i != holder && host.instances.values().any(|x| x.running);
            if c.up().any(runs) { Ok(()) } else { Err("no other node runs the workload yet".to_owned()) }
        });
        expect_count(&mut cluster, before + 10);
        if seed % 2 == 0 {
            cluster.start(holder)
        } else {
            cluster.thaw(holder)
        }
        expect_count(&mut cluster, before + 40);
        assert_no_violations(&cluster);
    }
}

#[test]
fn a_lease_is_renewed_by_a_few_datagrams() {
    let mut cluster = Cluster::of(5, 1, Faults::default());
    cluster.expect(secs(60), check::members_agree);
    let mut spec = cluster.spec("till", 1);
    let voters = [0, 1, 2].map(|i| cluster.hosts[i].id).to_vec();
    spec.exclusive = Some(Exclusive { voters, lease_ms: 10_000, next: None });
    cluster.submit(0, "till", &spec);
    cluster.expect(secs(60), |c| check::placed(c, "till", 1));
    let cost = Rc::new(Cost::default());
    cluster.add_checker(Box::new(CostObserver(Rc::clone(&cost))));
    cluster.run(secs(1_000));
    let bytes = cost.lease_bytes.get() as f64 / 1_000.0;
    println!("a ten-second lease costs {bytes:.0} bytes per second");
    assert!(bytes < 1_000.0);
    assert_no_violations(&cluster);
}

fn node_ids(cluster: &Cluster, indices: [usize; 3]) -> Vec<NodeId> {
    indices.map(|i| cluster.hosts[i].id).to_vec()
}

/// Returns a cluster of seven nodes that runs one replica of exclusive work, with its specification and its
/// voters (the first three nodes).
fn exclusive_cluster(seed: u64) -> (Cluster, WorkloadSpec, Exclusive) {
    let mut cluster = Cluster::of(7, seed, Faults::default());
    cluster.expect(secs(60), check::members_agree);
    let mut spec = cluster.spec("till", 1);
    let voters = Exclusive { voters: node_ids(&cluster, [0, 1, 2]), lease_ms: 5_000, next: None };
    spec.exclusive = Some(voters.clone());
    cluster.submit(5, "till", &spec);
    cluster.expect(secs(60), |c| check::placed(c, "till", 1));
    (cluster, spec, voters)
}

#[test]
fn a_voter_gets_missed_writes_although_the_work_was_deleted_before_it_returned() {
    let version = |host: &Host| {
        host.disk.restored().entries.iter().find_map(|bytes| {
            match wire::decode_open("an entry", bytes, usize::MAX).ok()? {
                DatabaseEntry::SlotStore(VaultEntry::Head(_, 0, version)) => Some(version),
                _ => None,
            }
        })
    };
    for seed in 0..3 {
        let (mut cluster, spec, _) = exclusive_cluster(seed);
        cluster.kill(0);
        cluster.run(secs(30));
        let deletion =
            WorkloadSpec { exclusive: spec.exclusive, ..WorkloadSpec::deletion(spec.generation + 1) };
        cluster.submit(5, "till", &deletion);
        cluster.run(secs(30));
        let newest = version(&cluster.hosts[1]).max(version(&cluster.hosts[2]));
        assert!(version(&cluster.hosts[0]) < newest);
        cluster.start(0);
        cluster.expect(secs(30), |c| match [0, 1, 2].map(|i| version(&c.hosts[i])) {
            versions if versions == [newest; 3] => Ok(()),
            versions => Err(format!("the voters have {versions:?}")),
        });
        assert_no_violations(&cluster);
    }
}

#[test]
fn lost_voters_are_replaced_without_interrupting_the_workload() {
    for seed in 0..8 {
        let (mut cluster, mut spec, first) = exclusive_cluster(seed);
        let expect_counter_advances = |cluster: &mut Cluster| {
            let before = cluster.counted("till");
            cluster.expect(secs(30), |c| match c.counted("till") > before + 10 {
                true => Ok(()),
                false => Err("the counter is not advancing".to_owned()),
            });
        };
        expect_counter_advances(&mut cluster);
        let instance_count =
            |cluster: &Cluster| cluster.hosts.iter().flat_map(|host| host.instances.keys()).count();
        let has_instance = |host: &Host| !host.instances.is_empty();
        let lost = [0, 1].into_iter().find(|i| !has_instance(&cluster.hosts[*i])).unwrap();
        cluster.kill(lost);
        let refused = cluster.refused_counts();
        let second = first.followed_by(node_ids(&cluster, [2, 3, 4]));
        for exclusive in [second.clone(), second.followed_by(node_ids(&cluster, [4, 5, 6]))] {
            spec.generation += 1;
            spec.exclusive = Some(exclusive.clone());
            let id = cluster.submit(5, "till", &spec);
            let name = "till".parse().unwrap();
            let uses_new_voters =
                |node: &Node| node.exclusive(&name) == Some(&exclusive) && node.is_lent_as_said(&name);
            cluster.expect(secs(20), |c| {
                match c.up().all(|(_, host)| host.up().is_some_and(uses_new_voters)) {
                    true => Ok(()),
                    false => Err(format!(
                        "the new voters are not granting leases yet: {:?}",
                        c.hosts[5].replies.get(&id)
                    )),
                }
            });
            expect_counter_advances(&mut cluster);
        }
        assert_eq!((instance_count(&cluster), cluster.refused_counts()), (1, refused), "seed {seed}");
        cluster.start(lost);
        cluster.run(secs(60));
        expect_counter_advances(&mut cluster);
        assert_no_violations(&cluster);
    }
}

#[test]
fn a_voter_with_a_full_disk_is_no_copy() {
    let mut cluster = Cluster::of(3, 1, Faults::default());
    cluster.expect(secs(60), check::members_agree);
    let mut spec = cluster.spec("till", 1);
    spec.exclusive = Some(Exclusive { voters: node_ids(&cluster, [0, 1, 2]), lease_ms: 5_000, next: None });
    cluster.submit(0, "till", &spec);
    cluster.expect(secs(60), |c| check::placed(c, "till", 1));
    let full = cluster.up().find(|(_, host)| host.instances.is_empty()).map(|(i, _)| i).unwrap();
    for (is_full, copies) in [(false, 3), (true, 2), (false, 3)] {
        cluster.hosts[full].disk_full = is_full;
        cluster.expect(secs(60), |c| {
            let reports = c.up().flat_map(|(_, host)| host.up().unwrap().voter_group_reports());
            let counted: Vec<usize> = reports.map(|report| report.available_copies).collect();
            if counted == [copies; 3] { Ok(()) } else { Err(format!("the nodes count {counted:?} copies")) }
        });
    }
    assert_no_violations(&cluster);
}

#[test]
fn voter_change_is_rejected_without_a_quorum() {
    let (mut cluster, mut spec, first) = exclusive_cluster(1);
    [0, 1].into_iter().for_each(|i| cluster.kill(i));
    cluster.run(secs(10));
    spec.generation += 1;
    spec.exclusive = Some(first.followed_by(node_ids(&cluster, [2, 3, 4])));
    let id = cluster.submit(5, "till", &spec);
    cluster.run(secs(2));
    let error = cluster.hosts[5].replies[&id].clone().unwrap_err();
    assert!(error.contains("cannot reach a majority of the voters"), "{error}");
    // Since the change was rejected, nothing is lost when the voters return.
    [0, 1].into_iter().for_each(|i| cluster.start(i));
    cluster.expect(secs(60), |c| check::placed(c, "till", 1));
    assert_no_violations(&cluster);
}

#[test]
fn only_eligible_node_resumes_exclusive_work_once_it_reaches_a_quorum() {
    for seed in 0..4 {
        let label = |i: usize| (if i == 3 { "tier=shop" } else { "tier=cloud" }).parse().unwrap();
        let options = |i| HostOptions { labels: [label(i)].into_iter().collect(), ..HostOptions::default() };
        let mut cluster = Cluster::with((0..6).map(options).collect(), seed, Faults::default());
        cluster.expect(secs(60), check::members_agree);
        let mut spec = cluster.spec("till", 1);
        spec.requires = "tier=shop".parse().unwrap();
        let voters = [0, 1, 2].map(|i| cluster.hosts[i].id).to_vec();
        spec.exclusive = Some(Exclusive { voters, lease_ms: 3_000, next: None });
        cluster.submit(5, "till", &spec);
        cluster.expect(secs(60), |c| check::placed(c, "till", 1));
        cluster.kill(2);
        let cut = [(3, 1), (1, 3)];
        cut.into_iter().for_each(|(from, to)| cluster.cut(from, to));
        cluster.run(secs(60));
        assert!(cluster.hosts[3].instances.is_empty(), "the holder must stop while it cannot reach a quorum");
        cut.into_iter().for_each(|(from, to)| cluster.mend(from, to));
        let reaches = |c: &Cluster| {
            let members = c.hosts[3].up().unwrap().members();
            let voter = members.into_iter().find(|member| member.node == c.hosts[1].id);
            if voter.is_some_and(|voter| voter.linked) { Ok(()) } else { Err("no link yet".to_owned()) }
        };
        cluster.expect(secs(200), reaches);
        cluster.expect(secs(5), |c| match c.hosts[3].instances.values().any(|instance| instance.running) {
            true => Ok(()),
            false => Err(format!("seed {seed}: the workload has not restarted")),
        });
        assert_no_violations(&cluster);
    }
}
