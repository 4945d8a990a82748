//! Tests of an operator's requests for specific voters.

use crate::secs;
use orbweave_core::durability::VoterChangeRequest;
use orbweave_core::exclusive::Exclusive;
use orbweave_core::register::StoreVoters;
use orbweave_core::workload::WorkloadOptions;
use orbweave_model::NodeId;
use orbweave_simnet::check::members_agree;
use orbweave_simnet::{Cluster, Faults, HostOptions};

#[test]
fn a_store_moves_to_nodes_of_another_zone_that_are_no_gateways() {
    let options =
        |host| HostOptions { zone: if host < 3 { "a" } else { "b" }.into(), ..HostOptions::default() };
    let mut cluster = Cluster::with((0..9).map(options).collect(), 1, Faults::default());
    cluster.expect(secs(90), members_agree);
    cluster.run(secs(90));
    let ids: Vec<NodeId> = cluster.hosts.iter().map(|host| host.id).collect();
    let voters = Exclusive { voters: ids[..3].to_vec(), lease_ms: 2_000, next: None };
    let (name, first_set) = ("shop".parse().unwrap(), voters.change());
    let mut options = WorkloadOptions::default();
    options.stores = Some(StoreVoters { voters, since: cluster.wall() });
    cluster.submit_with(0, "shop", &cluster.spec("shop", 1), &options);
    cluster.run(secs(30));

    let zones = cluster.hosts[0].up().unwrap().zones();
    let is_gateway = |node: &NodeId| zones.iter().any(|zone| zone.gateways.contains(node));
    let wanted: Vec<NodeId> = ids[3..].iter().copied().filter(|node| !is_gateway(node)).collect();
    assert_eq!(wanted.len(), 3);
    let request = VoterChangeRequest { replaced_voter_set: first_set, voters: wanted.clone() };
    let record = cluster.world.sign_voter_change_request(&name, &request, cluster.wall());
    cluster.submit_record(0, record);
    cluster.expect(secs(30), |cluster| {
        let voters = cluster.hosts[0].up().unwrap().current_voters(&name).unwrap().lenders();
        (voters == wanted).then_some(()).ok_or(format!("{voters:?}"))
    });
}
