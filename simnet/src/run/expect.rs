//! Checks a scenario's expectations, and kills the hosts whose failure detection is measured.

use super::fill_rate::PlacementRateTracker;
use super::{ActiveRun, Quantiles, Reunion};
use crate::check::{self, Violation};
use crate::dice::Dice;
use crate::schedule::{Expect, Schedule, Sight};
use orbweave_model::Mono;
use orbweave_state::membership::MemberState;
use std::time::Duration;

/// Checker name under which failed expectations are reported.
const CHECKER_NAME: &str = "expectation";

/// Checks that reconvergence after a partition stayed within the limits on time, round trips and traffic
/// overhead.
fn check_reconvergence(
    reunion: &Reunion,
    ms: u64,
    round_trips: u32,
    overhead_percent: u64,
) -> Result<(), String> {
    let Reunion { differing_bytes, session_bytes, .. } = *reunion;
    let took = reunion.equal_after_ms.filter(|took| *took <= ms);
    if took.is_none() || reunion.differing == 0 {
        return Err(format!(
            "the two sides of the partition had no differing records, or did not converge within {ms} ms: \
             {reunion:?}"
        ));
    }
    if reunion.round_trips > f64::from(round_trips) {
        return Err(format!("a reconciliation took more than {round_trips} round trips: {reunion:?}"));
    }
    if session_bytes.saturating_mul(100) > differing_bytes.saturating_mul(100 + overhead_percent) {
        return Err(format!(
            "a reconciliation transferred over {overhead_percent} % more bytes than the differing records \
             contain: {reunion:?}"
        ));
    }
    Ok(())
}

/// Checks that at most `max_starts` instances were started at or after `ms` milliseconds since the start of
/// the run.
fn check_instance_starts_since(cluster: &crate::Cluster, ms: u64, max_starts: usize) -> Result<(), String> {
    let since = Mono(0) + Duration::from_millis(ms);
    let per_host = |host: &'_ crate::Host| {
        let later = host.started.iter().filter(|(at, ..)| *at >= since);
        later.map(|(at, workload, slot)| (*at, workload.clone(), *slot)).collect::<Vec<_>>()
    };
    let started: Vec<_> =
        cluster.hosts.iter().flat_map(|h| per_host(h).into_iter().map(|s| (&h.name, s))).collect();
    match started.iter().min_by_key(|(_, (at, ..))| *at) {
        Some((name, (at, workload, slot))) if started.len() > max_starts => {
            let (count, at) = (started.len(), at.since(Mono(0)).as_millis());
            Err(format!(
                "{count} instances were started, expected at most {max_starts}; first: {name} started \
                 {workload}/{slot} at {at} ms"
            ))
        }
        _ => Ok(()),
    }
}

impl ActiveRun {
    pub fn check_expectation_now(&mut self, expected: &Expect) {
        if let Err(words) = self.check_expectation(expected, None) {
            let at_ms = self.now_ms();
            self.failed_expectations.push(Violation { at_ms, host: None, checker: CHECKER_NAME, words });
        }
    }

    /// Checks the expectations for the end of the run. `took` is the time that the healed mesh took to
    /// converge.
    pub fn check_final_expectations(&mut self, schedule: &Schedule, took: Option<Duration>) {
        for expectation in schedule.expectations.iter().filter(|e| e.at_ms.is_none()) {
            if let Err(words) = self.check_expectation(&expectation.that, took) {
                let at_ms = self.now_ms();
                self.failed_expectations.push(Violation { at_ms, host: None, checker: CHECKER_NAME, words });
            }
        }
    }

    fn check_expectation(&self, expected: &Expect, took: Option<Duration>) -> Result<(), String> {
        let cluster = &self.cluster;
        let measured = self.metrics.borrow();
        match expected {
            Expect::Placed { workload, replicas } => {
                check::placed(cluster, workload, *replicas).map_err(|why| format!("{workload}: {why}"))
            }
            Expect::Gone { workload } => {
                check::gone(cluster, workload).map_err(|why| format!("{workload}: {why}"))
            }
            Expect::Running { workload, least, most } => {
                let per_host = |host: &crate::Host| {
                    let all = host.instances.values();
                    all.filter(|x| x.running && x.workload.as_str() == workload).count() as u32
                };
                let running: u32 = cluster.up().map(|(_, host)| per_host(host)).sum();
                if (*least..=*most).contains(&running) {
                    Ok(())
                } else {
                    Err(format!("{running} instances of {workload} are running, expected {least} to {most}"))
                }
            }
            Expect::MembersAgree => check::members_agree(cluster),
            Expect::Converged => check::converged(cluster),
            Expect::ConvergedWithin { ms } => match took {
                Some(took) if took <= Duration::from_millis(*ms) => Ok(()),
                Some(took) => Err(format!("the mesh converged after {took:?}, expected at most {ms} ms")),
                None => Err("the mesh did not converge".into()),
            },
            Expect::Recovered { p50_ms, p99_ms } => {
                measured.recovery_quantiles_ms().check_limits("recovery", *p50_ms, *p99_ms)
            }
            Expect::FirstPlacerKnew { p50_ms, p99_ms } => measured
                .host_failures
                .detection_by_top_placer_ms()
                .check_limits("failure detection by the first placer", *p50_ms, *p99_ms),
            Expect::NearlyAllKnew { p50_ms, p99_ms } => measured
                .host_failures
                .detection_by_99_percent_ms()
                .check_limits("failure detection by 99 % of the nodes", *p50_ms, *p99_ms),
            Expect::Reunited { ms, round_trips, overhead_percent } => {
                let reunions = measured.partition_heals();
                if reunions.is_empty() {
                    return Err("no partition was healed by a `join` action".into());
                }
                reunions.iter().try_for_each(|r| check_reconvergence(r, *ms, *round_trips, *overhead_percent))
            }
            Expect::StartedSince { ms, most } => check_instance_starts_since(cluster, *ms, *most),
            Expect::FilledWithin { workloads, replicas, ms } => {
                let filled = measured
                    .placement_rate_trackers
                    .get(workloads)
                    .map(PlacementRateTracker::measurement)
                    .unwrap_or_default();
                if filled.replicas >= *replicas && filled.ms <= *ms {
                    return Ok(());
                }
                let (ran, after) = (filled.replicas, filled.ms);
                Err(format!(
                    "{ran} slots of workloads with the name prefix {workloads} had started after {after} \
                     ms, expected {replicas} within {ms} ms"
                ))
            }
            Expect::Holds { node, least, most } => {
                let Some(host) = cluster.host_named(node) else {
                    return Err(format!("there is no host {node}"));
                };
                let runs = cluster.hosts[host].instances.values().filter(|instance| instance.running).count();
                if (*least..=*most).contains(&runs) {
                    Ok(())
                } else {
                    Err(format!("{node} runs {runs} instances, expected {least} to {most}"))
                }
            }
            Expect::Seen { node, state } => self.check_member_state(node, *state),
            Expect::LandBytes(most) => match self.stopwatch.measure_window() {
                None => {
                    Err("traffic was not measured, because the [measured] window is missing or has not ended"
                        .into())
                }
                Some(window) if window.bytes_per_node_s.land <= *most => Ok(()),
                Some(window) => {
                    let land = window.bytes_per_node_s.land;
                    Err(format!("ground nodes send {land} bytes per second each, expected at most {most}"))
                }
            },
            Expect::OrbitBytes { averaged, in_contact } => {
                let sent =
                    self.stopwatch.measure_whole_run(cluster, &measured.contact_times).bytes_per_node_s;
                let (a, b) = (sent.orbit, sent.orbit_in_contact);
                if b == 0 {
                    return Err("no satellite was ever in contact".into());
                }
                if a <= *averaged && b <= *in_contact {
                    return Ok(());
                }
                Err(format!(
                    "satellite links carry {a} bytes per second on average and {b} during contacts, \
                     expected at most {averaged} and {in_contact}"
                ))
            }
            Expect::Delivered { workload, least, p50_ms, p99_ms } => {
                let delays = cluster.delivery_ms(Some(workload));
                if delays.len() < *least {
                    return Err(format!(
                        "{workload} received {} messages, expected at least {least}",
                        delays.len()
                    ));
                }
                Quantiles::from_samples(delays).check_limits("message delivery", *p50_ms, *p99_ms)
            }
            Expect::NoFalseDeath => match measured.false_failure_detections.first() {
                None => Ok(()),
                Some(first) => Err(format!(
                    "live nodes were declared down {} times; first: {first}",
                    measured.false_failure_detections.len()
                )),
            },
        }
    }

    fn check_member_state(&self, node: &str, state: Sight) -> Result<(), String> {
        let Some(target) = self.cluster.host_named(node) else {
            return Err(format!("there is no host {node}"));
        };
        let id = self.cluster.hosts[target].id;
        let mut observers = 0;
        for (_, host) in self.cluster.on_land_in(self.cluster.island_by_host[target]) {
            let Some(seen) = host.up().map(|up| up.member_state(id)) else { continue };
            let (alive, dark) = (seen == MemberState::Alive, matches!(seen, MemberState::Dark { .. }));
            let (overdue, dead) = (seen == MemberState::Overdue, seen == MemberState::Down);
            let holds = match state {
                Sight::Alive => alive,
                Sight::Dark => dark,
                Sight::Well => dark || alive,
                Sight::Overdue => overdue,
                Sight::Dead => dead,
                Sight::Missed => overdue || dead,
            };
            if !holds {
                return Err(format!("{} sees {node} as {seen:?}, expected {state:?}", host.name));
            }
            observers += 1;
        }
        if observers == 0 { Err(format!("no ground node is up to observe {node}")) } else { Ok(()) }
    }

    /// Powers off a random host that runs an instance, and returns its index.
    pub fn kill_random_replica_host(&mut self, dice: &mut Dice) -> Option<usize> {
        let busy = |host: &crate::Host| host.instances.values().any(|instance| instance.running);
        let candidates: Vec<usize> =
            self.cluster.up().filter(|(_, host)| busy(host)).map(|(i, _)| i).collect();
        let victim = *dice.pick(&candidates)?;
        self.metrics.borrow_mut().host_failures.record_kill(&self.cluster, victim);
        self.cluster.kill(victim);
        Some(victim)
    }
}
