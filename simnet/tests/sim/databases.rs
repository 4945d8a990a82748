//! Tests the commit protocol of SQLite databases on the nodes' stores.

use orbweave_model::Branch;
use orbweave_simnet::schedule::Scenario;
use orbweave_simnet::{FaultOptions, Report, Run};

fn run(seed: u64, faults_s: u64) -> Report {
    let scenario =
        Scenario::generate_with_database(seed, &FaultOptions { faults_s, ..FaultOptions::default() });
    let scenario = Scenario::parse(&scenario.to_toml()).expect("a generated scenario parses");
    let report = Run::from_scenario(scenario, seed).execute();
    assert_eq!(report.failure(), None, "seed {seed}: {report:#?}\n{}", report.story);
    report
}

#[test]
fn no_schedule_of_faults_loses_repeats_or_splits_a_transaction() {
    let reports: Vec<Report> = (0..4).map(|seed| run(seed, 150)).collect();
    let counters = ["commits", "reads", "imports", "compaction-steps"].map(|name| format!("data:sql-{name}"));
    let branches = [
        Branch::DatabaseLoadRestarted,
        Branch::DatabaseStoreFull,
        Branch::DatabaseStrayFound,
        Branch::DatabaseSwapFoundApplied,
        Branch::DatabaseWriterReplaced,
    ];
    let branches = branches.iter().filter(|_| Branch::ARE_COUNTED).map(|branch| format!("branch:{branch:?}"));
    for name in branches.chain(counters) {
        assert!(reports.iter().any(|report| report.coverage.0.contains_key(&name)), "no seed covers {name}");
    }
}

#[test]
fn a_seed_with_a_database_replays_exactly() {
    assert_eq!(run(4, 40).trace, run(4, 40).trace);
}
