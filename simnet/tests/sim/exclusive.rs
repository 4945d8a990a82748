//! Exclusive work, and the data that it counts in.

use crate::cost::{Cost, Count};
use crate::{secs, unbroken};
use orbweave_core::exclusive::Exclusive;
use orbweave_core::{Node, WorkloadSpec};
use orbweave_model::NodeId;
use orbweave_simnet::{Cluster, Faults, Host, HostOptions, check};
use std::rc::Rc;
use std::time::Duration;

#[test]
fn what_was_counted_stays_counted_though_the_holder_dies_or_freezes() {
    for seed in 0..12 {
        let mut cluster = Cluster::of(5, seed, Faults::default());
        cluster.expect(secs(60), check::members_agree);
        let mut spec = cluster.spec("till", 1);
        let voters = [0, 1, 2].map(|i| cluster.hosts[i].id).to_vec();
        spec.exclusive = Some(Exclusive { voters, lease_ms: 3_000, next: None });
        cluster.submit(0, "till", &spec);
        cluster.expect(secs(60), |c| check::placed(c, "till", 1));
        let counts_to = |cluster: &mut Cluster, number: u64| {
            cluster.expect(secs(30), |c| match c.counted("till") {
                n if n >= number => Ok(()),
                n => Err(format!("it counted to {n}, not to {number}")),
            });
        };
        counts_to(&mut cluster, 10);
        let holder = cluster.up().find(|(_, host)| !host.instances.is_empty()).map(|(i, _)| i).unwrap();
        if seed % 2 == 0 {
            cluster.kill(holder)
        } else {
            cluster.freeze(holder)
        }
        let before = cluster.counted("till");
        // The lease, what clocks may drift, and five seconds.
        cluster.expect(Duration::from_millis(3_000 + 90 + 5_000), |c| {
            let runs = |(i, host): (usize, &Host)| i != holder && host.instances.values().any(|x| x.running);
            if c.up().any(runs) { Ok(()) } else { Err("nobody else runs it yet".to_owned()) }
        });
        counts_to(&mut cluster, before + 10);
        if seed % 2 == 0 {
            cluster.start(holder)
        } else {
            cluster.thaw(holder)
        }
        counts_to(&mut cluster, before + 40);
        unbroken(&cluster);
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
    cluster.watched_also_by(Box::new(Count(Rc::clone(&cost))));
    cluster.run(secs(1_000));
    let bytes = cost.leases.get() as f64 / 1_000.0;
    println!("a lease of ten seconds takes {bytes:.0} bytes a second");
    assert!(bytes < 1_000.0);
    unbroken(&cluster);
}

fn hosts(cluster: &Cluster, which: [usize; 3]) -> Vec<NodeId> {
    which.map(|i| cluster.hosts[i].id).to_vec()
}

/// Seven nodes, one replica of exclusive work that runs, and its voters.
fn lent_by_the_first_three(seed: u64) -> (Cluster, WorkloadSpec, Exclusive) {
    let mut cluster = Cluster::of(7, seed, Faults::default());
    cluster.expect(secs(60), check::members_agree);
    let mut spec = cluster.spec("till", 1);
    let voters = Exclusive { voters: hosts(&cluster, [0, 1, 2]), lease_ms: 5_000, next: None };
    spec.exclusive = Some(voters.clone());
    cluster.submit(5, "till", &spec);
    cluster.expect(secs(60), |c| check::placed(c, "till", 1));
    (cluster, spec, voters)
}

#[test]
fn voters_follow_others_that_are_lost_and_nothing_stops() {
    for seed in 0..8 {
        let (mut cluster, mut spec, first) = lent_by_the_first_three(seed);
        let counted = |cluster: &mut Cluster| {
            let before = cluster.counted("till");
            cluster.expect(secs(30), |c| match c.counted("till") > before + 10 {
                true => Ok(()),
                false => Err("it counts no more".to_owned()),
            });
        };
        counted(&mut cluster);
        let begun = |cluster: &Cluster| cluster.hosts.iter().flat_map(|host| host.instances.keys()).count();
        let has_it = |host: &Host| !host.instances.is_empty();
        let lost = [0, 1].into_iter().find(|i| !has_it(&cluster.hosts[*i])).unwrap();
        cluster.kill(lost);
        let refused = cluster.refused_counts();
        let second = first.followed_by(hosts(&cluster, [2, 3, 4]));
        for exclusive in [second.clone(), second.followed_by(hosts(&cluster, [4, 5, 6]))] {
            spec.generation += 1;
            spec.exclusive = Some(exclusive.clone());
            let id = cluster.submit(5, "till", &spec);
            let name = "till".parse().unwrap();
            let lends =
                |node: &Node| node.exclusive(&name) == Some(&exclusive) && node.is_lent_as_said(&name);
            cluster.expect(secs(20), |c| match c.up().all(|(_, host)| host.up().is_some_and(lends)) {
                true => Ok(()),
                false => Err(format!("the next voters do not lend it: {:?}", c.hosts[5].replies.get(&id))),
            });
            counted(&mut cluster);
        }
        assert_eq!((begun(&cluster), cluster.refused_counts()), (1, refused), "seed {seed}");
        cluster.start(lost);
        cluster.run(secs(60));
        counted(&mut cluster);
        unbroken(&cluster);
    }
}

#[test]
fn nobody_follows_voters_most_of_whom_are_lost() {
    let (mut cluster, mut spec, first) = lent_by_the_first_three(1);
    [0, 1].into_iter().for_each(|i| cluster.kill(i));
    cluster.run(secs(10));
    spec.generation += 1;
    spec.exclusive = Some(first.followed_by(hosts(&cluster, [2, 3, 4])));
    let id = cluster.submit(5, "till", &spec);
    cluster.run(secs(2));
    let said = cluster.hosts[5].replies[&id].clone().unwrap_err();
    assert!(said.contains("does not see a majority of the voters"), "{said}");
    // So nothing is lost once they are back.
    [0, 1].into_iter().for_each(|i| cluster.start(i));
    cluster.expect(secs(60), |c| check::placed(c, "till", 1));
    unbroken(&cluster);
}

#[test]
fn what_nobody_else_can_run_waits_for_its_voters_and_runs_once_they_are_in_reach() {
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
        assert!(cluster.hosts[3].instances.is_empty(), "most of its voters are out of reach");
        cut.into_iter().for_each(|(from, to)| cluster.mend(from, to));
        let reaches = |c: &Cluster| {
            let members = c.hosts[3].up().unwrap().members();
            let voter = members.into_iter().find(|member| member.node == c.hosts[1].id);
            if voter.is_some_and(|voter| voter.linked) { Ok(()) } else { Err("no link yet".to_owned()) }
        };
        cluster.expect(secs(200), reaches);
        cluster.expect(secs(5), |c| match c.hosts[3].instances.values().any(|instance| instance.running) {
            true => Ok(()),
            false => Err(format!("seed {seed}: it does not run again")),
        });
        unbroken(&cluster);
    }
}
