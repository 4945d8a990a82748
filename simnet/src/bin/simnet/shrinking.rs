//! `simnet shrink`: reduces a failing seed to a short scenario.

use indicatif::ProgressBar;
use orbweave_simnet::schedule::Scenario;
use orbweave_simnet::{Run, Schedule, shrink};

/// Shrinks a failing seed and prints the resulting scenario. Returns `true` if the seed does not fail.
pub fn run(seed: u64, mut tables: Scenario) -> Result<bool, String> {
    tables.schedule = tables.schedule.with_random_faults(seed);
    tables.schedule.seed = Some(seed);
    let mut schedule = tables.schedule.clone();
    let first = Run::from_scenario(tables.clone(), seed).execute();
    let (Some(failure), Some(symptom)) = (first.failure(), first.symptom()) else {
        eprintln!(
            "seed {seed} does not fail: there is nothing to shrink. If a swarm found it, give the same flags"
        );
        return Ok(true);
    };
    if failure != "expectation" {
        // They would fail once the events that satisfy them are removed.
        schedule.expectations.clear();
    }
    let fails = |schedule: &Schedule, tables: &Scenario| {
        let scenario = build_scenario(schedule, tables);
        // An expectation about a workload that was removed would fail too, and could not be replayed.
        if !schedule.expectations.is_empty() && Scenario::parse(&scenario.to_toml()).is_err() {
            return false;
        }
        let report = Run::from_scenario(scenario, seed).until_broken().execute();
        report.symptom().as_ref() == Some(&symptom)
    };
    for k in (0..tables.paths.as_ref().map_or(0, |plan| plan.events.len())).rev() {
        let mut fewer = tables.clone();
        fewer.paths.iter_mut().for_each(|plan| drop(plan.events.remove(k)));
        if fails(&schedule, &fewer) {
            tables = fewer;
        }
    }
    for k in (0..tables.data.as_ref().map_or(0, |plan| plan.events.len())).rev() {
        let mut fewer = tables.clone();
        fewer.data.iter_mut().for_each(|plan| drop(plan.events.remove(k)));
        if fails(&schedule, &fewer) {
            tables = fewer;
        }
    }
    // Events after the first violation cannot have caused it.
    if let Some(at_ms) = first.violations.first().map(|v| v.at_ms).filter(|at| *at > 0) {
        let mut early = schedule.clone();
        early.events.retain(|event| event.at_ms <= at_ms);
        (early.faults_s, early.converge_within_s) = (at_ms.div_ceil(1_000), Some(0));
        if fails(&early, &tables) {
            schedule = early;
        }
    }
    let bar = ProgressBar::new_spinner();
    let mut runs = 0_u32;
    let mut small = shrink::shrink(schedule, |candidate| {
        runs += 1;
        bar.set_message(format!(
            "run {runs}: {} events, {} hosts",
            candidate.events.len(),
            candidate.hosts.len()
        ));
        bar.tick();
        fails(candidate, &tables)
    });
    bar.finish_and_clear();
    // The zero convergence timeout was only needed to speed up the search.
    small.converge_within_s = None;
    small.name = format!("seed-{seed}-{failure}");
    let report = Run::from_scenario(build_scenario(&small, &tables), seed).execute();
    small.compact();
    println!("# Shrunk from seed {seed} in {runs} runs; {failure}:");
    for violation in report.violations.iter().take(3) {
        println!("# {}", violation.to_string().replace('\n', " "));
    }
    if let Some(why) = &report.unconverged {
        println!("# {}", why.replace('\n', " "));
    }
    println!("{}", build_scenario(&small, &tables).to_toml());
    Ok(false)
}

/// Combines a schedule with the `[paths]` and `[data]` tables of another scenario.
fn build_scenario(schedule: &Schedule, tables: &Scenario) -> Scenario {
    let (mut paths, mut data) = (tables.paths.clone(), tables.data.clone());
    paths.iter_mut().for_each(|plan| plan.retain_known_hosts(schedule));
    data.iter_mut().for_each(|plan| plan.retain_known_hosts(schedule));
    Scenario { schedule: schedule.clone(), paths, data }
}
