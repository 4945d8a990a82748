//! Tests that network coordinates let nodes estimate the latency between any two other nodes.

use crate::{assert_no_violations, secs};
use orbweave_core::interface::Input;
use orbweave_model::Label;
use orbweave_scheduler::policy::{Near, Policy, Target};
use orbweave_simnet::link::{LinkModel, RoundTrips};
use orbweave_simnet::{Cluster, Faults, HostOptions, check};
use std::time::Duration;

/// Number of nodes. They form a line, with a 10 ms round trip between neighbours.
const NODES: usize = 12;
/// Interval at which a driver measures the round-trip times of its links.
const RTT_INTERVAL: Duration = secs(15);

fn round_trip_us(one: usize, other: usize) -> u32 {
    one.abs_diff(other) as u32 * 10_000
}

/// Node 4 places a workload that should be near itself and near node 9. Of the two candidates, node 2 is
/// nearer to node 4, but node 7 is nearer to both combined.
#[test]
fn workload_near_two_targets_runs_between_them() {
    for seed in 0..4 {
        let pairs = (0..NODES).flat_map(|one| (0..NODES).map(move |other| round_trip_us(one, other)));
        let topology = RoundTrips {
            site: (0..).take(NODES).collect(),
            sites: NODES,
            round_trip_us: pairs.collect(),
            inside: LinkModel::lan().into(),
            between: LinkModel::lan().into(),
        };
        let labelled = |i: usize| {
            let label = match i {
                2 | 7 => Some("tier=edge"),
                4 => Some("role=cache"),
                9 => Some("role=database"),
                _ => None,
            };
            let labels = label.into_iter().map(|label| label.parse::<Label>().unwrap()).collect();
            HostOptions { labels, ..HostOptions::default() }
        };
        let hosts = (0..NODES).map(labelled).collect();
        let mut cluster = Cluster::across(topology, hosts, seed, Faults::default());
        (0..NODES).for_each(|i| cluster.join(i));
        cluster.expect(secs(60), check::members_agree);
        // Run until every node has published its coordinate twice.
        for _ in 0..secs(33 * 60).as_secs() / RTT_INTERVAL.as_secs() {
            cluster.run(RTT_INTERVAL);
            for (one, other) in (0..NODES).flat_map(|one| (0..NODES).map(move |other| (one, other))) {
                if one != other {
                    let rtt = Duration::from_micros(round_trip_us(one, other).into());
                    let peer = cluster.hosts[other].id;
                    cluster.send_input(one, Input::Rtt { peer, rtt });
                }
            }
        }
        let near = |labels: &str| Near { to: Target::Labels(labels.parse().unwrap()), within_ms: None };
        let mut spec = cluster.spec("app", 1);
        spec.requires = "tier=edge".parse().unwrap();
        let near = vec![near("role=cache"), near("role=database")];
        spec.policy = Some(Policy { near, ..Policy::default() });
        cluster.submit(0, "app", &spec);
        cluster.expect(secs(30), |c| check::placed(c, "app", 1));
        let started: Vec<usize> = (0..NODES).filter(|i| !cluster.hosts[*i].started.is_empty()).collect();
        assert_eq!(started, [7], "seed {seed}\n{}", cluster.story(40));
        assert_no_violations(&cluster);
    }
}
