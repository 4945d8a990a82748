//! Tests of nodes on scheduled links whose passes are configured by the operator.

use crate::satellite_jobs::sky::{SAT, Sky, pass};
use crate::{assert_no_violations, secs};
use orbweave_core::interface::Output;
use orbweave_core::link_plan::{LinkPlan, PlannedPass};
use orbweave_model::Mono;
use orbweave_scheduler::rank;
use orbweave_simnet::hooks::Adversary;
use orbweave_simnet::{Cluster, Faults, World, check};
use orbweave_state::membership::MemberState;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

#[test]
fn new_passes_are_discovered_after_the_last_known_pass() {
    for seed in 0..4 {
        let mut cluster = Cluster::of(5, seed, Faults::default());
        cluster.expect(secs(60), check::members_agree);
        let satellite = cluster.hosts[4].id;
        let restart = |cluster: &mut Cluster, from_s: u64, to_s: u64| {
            cluster.kill(4);
            cluster.run(secs(30));
            let pass = PlannedPass {
                begins: cluster.wall() + secs(from_s),
                ends: cluster.wall() + secs(to_s),
                host: None,
            };
            cluster.hosts[4].options.plan =
                Some(LinkPlan { passes: Some(vec![pass]), ..LinkPlan::default() });
            cluster.start(4);
        };
        let observed_state =
            |cluster: &Cluster| cluster.hosts[0].up().map(|node| node.member_state(satellite));
        // Peers keep dialling the lost node, and so receive its new contact plan.
        restart(&mut cluster, 1, 200);
        let known = |c: &Cluster| c.hosts[0].up().is_some_and(|node| node.is_scheduled(satellite));
        assert!(cluster.until(secs(120), known).is_some(), "seed {seed}\n{}", cluster.story(40));
        cluster.run(secs(300));
        assert_eq!(observed_state(&cluster), Some(MemberState::Dark { until: None }), "seed {seed}");
        restart(&mut cluster, 1, 3_600);
        let linked = |c: &Cluster| (0..4).any(|i| c.connected(i, 4));
        assert!(cluster.until(secs(90), linked).is_some(), "seed {seed}\n{}", cluster.story(40));
        cluster.run(secs(60));
        assert_eq!(observed_state(&cluster), Some(MemberState::Alive), "seed {seed}");
        assert_no_violations(&cluster);
    }
}

fn running_instances(cluster: &Cluster) -> usize {
    cluster.up().flat_map(|(_, host)| host.instances.values()).filter(|instance| instance.running).count()
}

#[test]
fn a_station_waits_for_higher_ranked_placers_when_a_pass_starts() {
    const STATIONS: usize = 20;
    for seed in 0..3 {
        let world = World::new(seed);
        let id = |station: usize| world.node_key(&format!("node-{station}")).node_id();
        let mut by_rank: Vec<usize> = (0..STATIONS).collect();
        by_rank.sort_by_key(|station| rank::rank_of(id(*station), "eye", 0, (0..STATIONS).map(id)));
        // The first placer and the last four each meet a satellite just after the deployment.
        let tables = [0, 16, 17, 18, 19].map(|rank| [pass(by_rank[rank], 30, 90)]);
        let mut sky = Sky::with_stations(seed, STATIONS, &tables.each_ref().map(|table| &table[..]), None);
        sky.run_to(29);
        let mut spec = sky.cluster.spec("eye", 1);
        spec.requires = "tier=orbit".parse().unwrap();
        sky.cluster.submit(by_rank[0], "eye", &spec);
        assert!(sky.cluster.until(secs(6), |c| running_instances(c) > 0).is_some(), "{}", sky.story());
        // The last four wait for at least 6.4 s after the deployment. They may not have the claim by then.
        assert_eq!(sky.cluster.until(secs(3), |c| running_instances(c) != 1), None, "{}", sky.story());
        assert_no_violations(&sky.cluster);
    }
}

/// Drops the frames of the satellite's first record exchanges, and records the number of every exchange.
struct LostExchanges {
    lost_count: usize,
    started: Rc<RefCell<BTreeSet<u64>>>,
}

impl Adversary for LostExchanges {
    fn name(&self) -> &'static str {
        "lost-exchanges"
    }

    fn act(&mut self, _: &mut Cluster) -> Option<Mono> {
        None
    }

    fn intercept(&mut self, _: usize, output: Output) -> Vec<Output> {
        if let Output::Sync { id, .. } = &output {
            self.started.borrow_mut().insert(id.number);
            if self.started.borrow().len() <= self.lost_count {
                return Vec::new();
            }
        }
        vec![output]
    }

    fn controls(&self, host: usize) -> bool {
        host == SAT
    }
}

#[test]
fn a_record_exchange_that_times_out_is_retried_in_the_same_pass() {
    for seed in 0..3 {
        let mut sky = Sky::new(seed, &[&[pass(0, 30, 900)]]);
        let started = Rc::<RefCell<BTreeSet<u64>>>::default();
        sky.cluster.add_adversary(Box::new(LostExchanges { lost_count: 2, started: started.clone() }));
        // The timeouts are 60 s and 120 s. Each is noticed within 15 s, and retried within 10 s.
        sky.run_to(280);
        assert_eq!(started.borrow().len(), 3, "{}", sky.story());
        sky.run_to(400);
        assert_eq!(started.borrow().len(), 3, "a successful exchange is not repeated\n{}", sky.story());
        sky.finish();
    }
}
