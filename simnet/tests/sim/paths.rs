//! Tests of partially connected networks, with the production path selection on each host.

use crate::{assert_no_violations, secs};
use orbweave_core::node_info::NodeInfo;
use orbweave_paths::PathKind;
use orbweave_simnet::schedule::Scenario;
use orbweave_simnet::{Cluster, FaultOptions, Run, check};
use orbweave_state::membership::MemberState;
use orbweave_state::record::RecordKind;
use std::path::Path;

fn committed_scenarios() -> Vec<Scenario> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios/paths");
    let read = |entry: std::io::Result<std::fs::DirEntry>| {
        let path = entry.expect("an entry").path();
        let text = std::fs::read_to_string(&path).expect("a scenario");
        Scenario::parse(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
    };
    let all: Vec<Scenario> = std::fs::read_dir(directory).expect("a directory").map(read).collect();
    assert!(all.len() >= 5);
    all
}

/// Returns a cluster of hosts `node-0` and up with 20 ms round trips, after they have had time to discover
/// each other.
fn started_cluster(count: usize, paths: &str, seed: u64) -> Cluster {
    let text = format!(
        "name = 'x'\n[links]\nbetween = 'wan'\nbetween-ms = 10\n\
         [[hosts]]\nname = 'node'\ncount = {count}\nspread = {count}\n[paths]\n{paths}"
    );
    let mut cluster = Run::from_scenario(Scenario::parse(&text).expect("a scenario"), seed).into_cluster();
    cluster.run(secs(15));
    cluster
}

fn relay(cluster: &Cluster, from: usize, to: usize) -> Option<usize> {
    let Some(PathKind::Relayed { first_relay: via, .. }) = cluster.selected_path(from, to) else {
        return None;
    };
    cluster.host_of(&via)
}

fn is_direct(cluster: &Cluster, a: usize, b: usize) -> bool {
    [cluster.selected_path(a, b), cluster.selected_path(b, a)]
        .iter()
        .all(|path| matches!(path, Some(PathKind::Direct(_))))
}

/// Returns the addresses of host `subject`, according to the node record held by host `observer`.
fn published_addresses(cluster: &Cluster, observer: usize, subject: usize) -> Vec<String> {
    let mut records = cluster.hosts[observer].up().expect("a node").records();
    let record = records
        .find(|r| r.id().kind == RecordKind::NODE && r.id().author == cluster.hosts[subject].id.into());
    NodeInfo::decode(record.expect("a record").body()).expect("a node record").addresses
}

#[test]
fn every_committed_scenario_with_paths_passes() {
    for scenario in committed_scenarios() {
        let seed = scenario.schedule.seed.unwrap_or(0);
        let report = Run::from_scenario(scenario, seed).execute();
        assert_eq!(report.failure(), None, "{report:#?}\n{}", report.story);
    }
}

#[test]
fn without_path_selection_the_checker_finds_duplicates() {
    let names = ["bridge-does-not-relay", "broken-pairs", "chain", "nat-relay-lost"];
    let mut scenarios = committed_scenarios();
    scenarios.retain(|scenario| names.contains(&scenario.schedule.name.as_str()));
    assert_eq!(scenarios.len(), names.len());
    for mut scenario in scenarios {
        scenario.paths.iter_mut().for_each(|paths| paths.disabled = true);
        scenario.schedule.healed = false;
        let report = Run::from_scenario(scenario, 0).execute();
        let is_duplicate =
            |message: &str| message.contains("has run on both") || message.contains("in place of");
        let found = report.violations.iter().any(|v| v.checker == "surplus" && is_duplicate(&v.words));
        assert!(found, "{}: {:#?}", report.scenario, report.violations);
    }
}

#[test]
fn random_runs_with_paths_pass_and_round_trip_through_toml() {
    let options = FaultOptions { faults_s: 200, ..FaultOptions::default() };
    let mut seen = std::collections::BTreeSet::new();
    for seed in 0..6 {
        let scenario = Scenario::generate_with_paths(seed, 7, &options);
        assert_eq!(Scenario::parse(&scenario.to_toml()).as_ref(), Ok(&scenario));
        let report = Run::from_scenario(scenario, seed).execute();
        assert_eq!(report.failure(), None, "seed {seed}: {report:#?}\n{}", report.story);
        seen.extend(report.coverage.0.into_keys());
    }
    for name in ["relayed-dial", "relay-crash", "address-change", "seconds-judged"] {
        assert!(seen.contains(&format!("paths:{name}")), "no seed covers {name}");
    }
}

#[test]
fn a_link_moves_to_another_relay_within_three_seconds() {
    for seed in 0..5 {
        let mut cluster = started_cluster(4, "symmetric-nat = ['node-2', 'node-3']", seed);
        let lost = relay(&cluster, 2, 3).expect("a relay");
        cluster.kill(lost);
        let has_moved = |c: &Cluster| [relay(c, 2, 3), relay(c, 3, 2)] == [Some(1 - lost); 2];
        assert!(cluster.until(secs(3), has_moved).is_some(), "seed {seed}");
        cluster.expect(secs(10), check::members_agree);
        assert_no_violations(&cluster);
    }
}

#[test]
fn port_preserving_nats_punch_a_hole_and_symmetric_ones_stay_relayed() {
    let cluster =
        started_cluster(5, "cone-nat = ['node-1', 'node-2']\nsymmetric-nat = ['node-3', 'node-4']", 1);
    assert!(is_direct(&cluster, 1, 2));
    assert_eq!(relay(&cluster, 3, 4), Some(0));
    assert_eq!(published_addresses(&cluster, 3, 1), ["192.168.0.1:8081", "10.0.0.1:8081"]);
}

#[test]
fn repaired_route_is_used_again_within_five_seconds() {
    let mut cluster = started_cluster(3, "", 2);
    cluster.cut(1, 2);
    cluster.run(secs(30));
    assert_eq!(relay(&cluster, 1, 2), Some(0));
    cluster.mend(1, 2);
    assert!(cluster.until(secs(5), |c| is_direct(c, 1, 2)).is_some());
    assert_no_violations(&cluster);
}

#[test]
fn a_new_address_is_published_and_reached_from_behind_nat() {
    let mut cluster = started_cluster(3, "symmetric-nat = ['node-2']", 3);
    cluster.change_address(1);
    let new = Some(PathKind::Direct("10.1.0.1:8081".parse().expect("an address")));
    assert!(cluster.until(secs(3), |c| c.selected_path(2, 1) == new).is_some());
    assert!(cluster.until(secs(3), |c| published_addresses(c, 2, 1) == ["10.1.0.1:8081"]).is_some());
    cluster.run(secs(20));
    assert_no_violations(&cluster);
}

#[test]
fn peer_reachable_only_by_probes_keeps_its_replicas_and_gets_no_requests() {
    let mut cluster = started_cluster(3, "no-relay = ['node-0']\napart = [[['node-1'], ['node-2']]]", 4);
    let spec = cluster.spec("app", 3);
    cluster.submit(0, "app", &spec);
    cluster.expect(secs(30), |c| check::placed(c, "app", 3));
    cluster.run(secs(60));
    let (node, other) = (cluster.hosts[1].up().expect("a node"), cluster.hosts[2].id);
    assert_eq!(cluster.hosts[2].instances.len(), 1);
    assert!(node.is_peer_seen_indirectly(other) && node.counts(other));
    assert_eq!(node.member_state(other), MemberState::Suspect);
    let replicas = &node.routes()[0].replicas;
    assert!(replicas.len() == 2 && replicas.iter().all(|(holder, ..)| *holder != other));
    assert_no_violations(&cluster);
}

#[test]
fn restarted_public_host_is_redialled_once_it_is_seen() {
    for seed in 0..4 {
        let mut cluster = started_cluster(3, "no-relay = ['node-0']\nsymmetric-nat = ['node-2']", seed);
        cluster.restart(1, secs(150 + 13 * seed));
        assert!(cluster.until(secs(10), |c| c.connected(1, 2)).is_some(), "seed {seed}");
    }
}

#[test]
fn errors_in_the_paths_table_report_the_line() {
    let error = |paths: &str| {
        let text = format!("name = 'x'\n[paths]\n{paths}\n[[hosts]]\nname = 'a'\n");
        Scenario::parse(&text).expect_err("the scenario is invalid").to_string()
    };
    assert_eq!(error("cone-nat = ['b']"), "line 2: paths: there is no host \"b\"");
    let unknown = error("chains = [\n['a'],\n]\nnat = []");
    assert!(unknown.contains("line 6") && unknown.contains("nat"), "{unknown}");
    assert!(error("cone-nat = ['a']\nsymmetric-nat = ['a']").contains("both"));
}
