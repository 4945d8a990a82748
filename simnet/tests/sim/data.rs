//! Tests that stored data survives the replacement of machines.

use orbweave_simnet::schedule::Scenario;
use orbweave_simnet::{FaultOptions, Report, Run};

const REPLACE_EVERY_MACHINE: &str = include_str!("../../scenarios/data/replace-every-machine.toml");

fn data_metric(report: &Report, name: &str) -> u64 {
    report.coverage.0.get(&format!("data:{name}")).copied().unwrap_or(0)
}

#[test]
fn replacing_every_machine_loses_nothing_and_pauses_writes_for_under_a_second() {
    let report = Run::from_scenario(Scenario::parse(REPLACE_EVERY_MACHINE).expect("a scenario"), 1).execute();
    assert_eq!(report.failure(), None, "{report:#?}\n{}", report.story);
    assert_eq!(data_metric(&report, "retired"), 3);
    assert!(
        data_metric(&report, "keys-written") > 1_000 && data_metric(&report, "fetches") > 300,
        "{report:#?}"
    );
}

#[test]
fn a_voter_gets_the_writes_that_a_lossy_network_dropped() {
    let scenario = Scenario::parse(include_str!("../../scenarios/data/missed-writes.toml"));
    let report = Run::from_scenario(scenario.expect("a scenario"), 1).execute();
    assert_eq!(report.failure(), None, "{report:#?}\n{}", report.story);
    assert!(data_metric(&report, "keys-written") > 1_000, "{report:#?}");
}

/// In the first seed, two voters lose their link while many retired machines are queued for dialling. In the
/// second, the only record of a drain is on a retired machine. In the third, a drain is started on an
/// outdated node.
#[test]
fn retired_machines_delay_neither_a_quorum_nor_a_drain() {
    let options = FaultOptions { faults_s: 300, ..FaultOptions::default() };
    for seed in [6_135, 6_096, 7_007] {
        let report = Run::from_scenario(Scenario::generate_with_stored_data(seed, &options), seed).execute();
        assert_eq!(report.failure(), None, "seed {seed}: {report:#?}\n{}", report.story);
    }
}

#[test]
fn random_drains_losses_and_revocations_end_with_three_copies() {
    let options = FaultOptions { faults_s: 200, ..FaultOptions::default() };
    let run = |seed| {
        let scenario = Scenario::generate_with_stored_data(seed, &options);
        assert_eq!(Scenario::parse(&scenario.to_toml()).as_ref(), Ok(&scenario));
        let report = Run::from_scenario(scenario, seed).execute();
        assert_eq!(report.failure(), None, "seed {seed}: {report:#?}\n{}", report.story);
        report
    };
    let reports: Vec<Report> = (0..4).map(run).collect();
    for name in ["retired", "lost", "revoked", "orders", "fetches"] {
        assert!(reports.iter().any(|report| data_metric(report, name) > 0), "no seed covers {name}");
    }
}

#[test]
fn a_mistake_in_the_data_table_is_reported_with_its_line() {
    let text = "name = 'x'\n[[hosts]]\nname = 'a'\n[[data.event]]\nat-ms = 1\ndo = { lose = 'b' }\n";
    let error = Scenario::parse(text).expect_err("the scenario is invalid").to_string();
    assert_eq!(error, "line 4: data: there is no host \"b\"");
}
