//! Tests of nodes on scheduled links whose passes are configured by the operator.

use crate::{assert_no_violations, secs};
use orbweave_core::link_plan::{LinkPlan, PlannedPass};
use orbweave_simnet::{Cluster, Faults, check};
use orbweave_state::membership::MemberState;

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
