//! Minimises a failing schedule automatically.
//!
//! Uses delta debugging (Zeller and Hildebrandt, Simplifying and Isolating Failure-Inducing Input, 2002): it
//! removes ever smaller groups of events, then hosts, then time, for as long as the same checker still fails.

use crate::schedule::{Action, Hosts, Schedule};

/// Minimises a schedule. `fails` runs a candidate and returns whether it still fails.
pub fn shrink(schedule: Schedule, mut fails: impl FnMut(&Schedule) -> bool) -> Schedule {
    let mut best = schedule;
    loop {
        let before = schedule_size(&best);
        shrink_events(&mut best, &mut fails);
        simplify_events_and_settings(&mut best, &mut fails);
        shrink_hosts(&mut best, &mut fails);
        shrink_duration(&mut best, &mut fails);
        if schedule_size(&best) >= before {
            return best;
        }
    }
}

/// Returns the size of a schedule, which shrinking minimises. The tuple holds:
///
/// - the number of events;
/// - the number of host names in events;
/// - the number of hosts plus their settings;
/// - the duration in milliseconds.
fn schedule_size(schedule: &Schedule) -> (usize, usize, usize, u64) {
    let named = schedule.events.iter().map(|event| event.action.hosts().len()).sum();
    let features =
        schedule.hosts.iter().map(|host| usize::from(host.drift_ppm != 0) + host.labels.len()).sum::<usize>();
    (schedule.events.len(), named, schedule.hosts.len() + features, schedule.faults_end_ms())
}

fn adopt_candidate_if_failing(
    best: &mut Schedule,
    candidate: Schedule,
    fails: &mut impl FnMut(&Schedule) -> bool,
) -> bool {
    let better = candidate != *best && fails(&candidate);
    if better {
        *best = candidate;
    }
    better
}

/// Removes events with the ddmin algorithm of delta debugging: it tests the schedule without each chunk of
/// events, using ever smaller chunks.
fn shrink_events(best: &mut Schedule, fails: &mut impl FnMut(&Schedule) -> bool) {
    let mut parts = 2;
    while !best.events.is_empty() {
        let count = best.events.len();
        let part = count.div_ceil(parts);
        let mut start = 0;
        let mut smaller = false;
        while start < best.events.len() {
            let mut candidate = best.clone();
            let end = (start + part).min(candidate.events.len());
            candidate.events.drain(start..end);
            if adopt_candidate_if_failing(best, candidate, fails) {
                smaller = true;
            } else {
                start += part;
            }
        }
        if part == 1 && !smaller {
            return;
        }
        parts = if smaller { parts.max(2) } else { (parts * 2).min(count) };
    }
}

/// Removes hosts from events that name several, and resets non-default settings of the mesh.
fn simplify_events_and_settings(best: &mut Schedule, fails: &mut impl FnMut(&Schedule) -> bool) {
    for k in 0..best.events.len() {
        let mut n = 0;
        loop {
            let mut candidate = best.clone();
            if !remove_host_from_action(&mut candidate.events[k].action, n) {
                break;
            }
            if !adopt_candidate_if_failing(best, candidate, fails) {
                n += 1;
            }
        }
    }
    let simplifications: [fn(&mut Schedule); 7] = [
        |s| s.calm_s = None,
        |s| s.links.gossip = true,
        |s| s.links = crate::schedule::Net { gossip: s.links.gossip, ..Default::default() },
        |s| s.hosts.iter_mut().for_each(|host| (host.drift_ppm, host.skew_ms) = (0, 0)),
        |s| s.hosts.iter_mut().for_each(|host| host.previous_version = false),
        |s| s.hosts.iter_mut().for_each(|host| host.certified_hours_ago = None),
        |s| s.hosts.iter_mut().for_each(|host| host.labels.clear()),
    ];
    for change in simplifications {
        let mut candidate = best.clone();
        change(&mut candidate);
        adopt_candidate_if_failing(best, candidate, fails);
    }
}

/// Removes the `n`-th host from an action's list, unless it is the only one. Returns whether a host was
/// removed.
fn remove_host_from_action(action: &mut Action, n: usize) -> bool {
    let drop = |list: &mut Vec<String>| {
        let can_remove = list.len() > 1 && n < list.len();
        if can_remove {
            list.remove(n);
        }
        can_remove
    };
    match action {
        Action::Crash(list)
        | Action::Start(list)
        | Action::Freeze(list)
        | Action::Thaw(list)
        | Action::Split(list)
        | Action::Join(list) => drop(list),
        Action::Cut { from, to } | Action::Mend { from, to } => drop(from) || drop(to),
        _ => false,
    }
}

/// Removes hosts that no event refers to, starting with the last.
fn shrink_hosts(best: &mut Schedule, fails: &mut impl FnMut(&Schedule) -> bool) {
    expand_host_groups(best);
    let mut k = best.hosts.len();
    while k > 0 {
        k -= 1;
        let name = best.hosts[k].name.clone();
        let named = best.events.iter().any(|event| event.action.hosts().contains(&name.as_str()));
        if !named && best.hosts.len() > 1 {
            let mut candidate = best.clone();
            candidate.hosts.remove(k);
            adopt_candidate_if_failing(best, candidate, fails);
        }
    }
}

/// Splits host groups into one entry per host.
fn expand_host_groups(schedule: &mut Schedule) {
    let split = |group: &Hosts| -> Vec<Hosts> {
        let one = |(k, name)| Hosts {
            name,
            count: None,
            site: group.site_of(k),
            spread: 0,
            number: group.number + k,
            zone: group.zone_of(k),
            zones: 0,
            island: group.island_of(k),
            islands: 0,
            ..group.clone()
        };
        (0..).zip(group.names()).map(one).collect()
    };
    schedule.hosts = schedule.hosts.iter().flat_map(split).collect();
}

/// Ends the fault phase at its last event, and shortens the gaps between events.
fn shrink_duration(best: &mut Schedule, fails: &mut impl FnMut(&Schedule) -> bool) {
    let mut candidate = best.clone();
    candidate.faults_s = candidate.events.last().map_or(0, |event| event.at_ms.div_ceil(1_000));
    adopt_candidate_if_failing(best, candidate, fails);
    for k in 0..best.events.len() {
        let before = if k == 0 { 0 } else { best.events[k - 1].at_ms };
        let gap = best.events[k].at_ms - before;
        for keep in [gap / 8, gap / 2] {
            let mut candidate = best.clone();
            let reduction = best.events[k].at_ms - before - keep;
            candidate.events[k..].iter_mut().for_each(|event| event.at_ms -= reduction);
            candidate.faults_s = candidate.faults_s.saturating_sub(reduction / 1_000);
            if reduction > 500 && adopt_candidate_if_failing(best, candidate, fails) {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::FaultOptions;

    #[test]
    fn shrinking_keeps_only_the_events_needed_for_the_failure() {
        let drawn =
            Schedule::draw(5, 20, &FaultOptions { kind_on_ppm: 1_000_000, ..FaultOptions::default() });
        let fails = |schedule: &Schedule| {
            let crash = schedule.events.iter().position(
                |e| matches!(&e.action, Action::Crash(nodes) if nodes.contains(&"node-3".to_owned())),
            );
            let frozen = schedule.events.iter().rposition(|e| matches!(&e.action, Action::Freeze(_)));
            crash.zip(frozen).is_some_and(|(a, b)| a < b)
        };
        assert!(fails(&drawn), "the seed's schedule must contain the failing pattern");
        let small = shrink(drawn, fails);
        assert_eq!(small.events.len(), 2, "{}", small.to_toml());
        assert!(small.hosts.len() <= 2, "{}", small.to_toml());
        assert!(small.faults_end_ms() < 60_000, "{}", small.to_toml());
    }
}
