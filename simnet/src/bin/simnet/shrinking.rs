//! `simnet shrink`: a failing seed becomes a short scenario.

use crate::Source;
use indicatif::ProgressBar;
use orbweave_simnet::schedule::{PathsPlan, Scenario};
use orbweave_simnet::{Run, Schedule, shrink};

/// Shrinks a failing seed and prints what is left; says that it did not fail if so.
pub fn run(seed: u64, source: &Source) -> Result<bool, String> {
    let Scenario { mut schedule, mut paths } = source.draw(seed);
    let first = Run::of_scenario(scenario(&schedule, &paths), seed).execute();
    let (Some(failure), Some(symptom)) = (first.failure(), first.symptom()) else {
        eprintln!("seed {seed} does not fail: there is nothing to shrink");
        return Ok(true);
    };
    let fails = |schedule: &Schedule, paths: &Option<PathsPlan>| {
        let report = Run::of_scenario(scenario(schedule, paths), seed).until_broken().execute();
        report.symptom().as_ref() == Some(&symptom)
    };
    for k in (0..paths.as_ref().map_or(0, |plan| plan.events.len())).rev() {
        let mut fewer = paths.clone();
        fewer.iter_mut().for_each(|plan| drop(plan.events.remove(k)));
        if fails(&schedule, &fewer) {
            paths = fewer;
        }
    }
    // What came after the first violation did not cause it.
    if let Some(at_ms) = first.violations.first().map(|v| v.at_ms).filter(|at| *at > 0) {
        let mut early = schedule.clone();
        early.events.retain(|event| event.at_ms <= at_ms);
        (early.faults_s, early.converge_within_s) = (at_ms.div_ceil(1_000), Some(0));
        if fails(&early, &paths) {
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
        fails(candidate, &paths)
    });
    bar.finish_and_clear();
    // Nothing but the search wants it to be well at once.
    small.converge_within_s = None;
    small.name = format!("seed-{seed}-{failure}");
    let report = Run::of_scenario(scenario(&small, &paths), seed).execute();
    small.compact();
    println!("# Shrunk from seed {seed} in {runs} runs; {failure}:");
    for violation in report.violations.iter().take(3) {
        println!("# {}", violation.to_string().replace('\n', " "));
    }
    if let Some(why) = &report.unconverged {
        println!("# {}", why.replace('\n', " "));
    }
    println!("{}", scenario(&small, &paths).to_toml());
    Ok(false)
}

fn scenario(schedule: &Schedule, paths: &Option<PathsPlan>) -> Scenario {
    let mut paths = paths.clone();
    paths.iter_mut().for_each(|plan| plan.retain_hosts_of(schedule));
    Scenario { schedule: schedule.clone(), paths }
}
