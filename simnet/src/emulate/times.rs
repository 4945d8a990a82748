//! Derives timings from node events, in the same way for simulated and real nodes.

use super::Told;
use crate::run::Quantiles;
use crate::schedule::Expect;
use std::collections::{BTreeMap, BTreeSet};

/// Minimum fetch time that counts as a transfer. A faster fetch means that the component was already local.
const TRANSFER_DURATION_MIN_MS: u64 = 5;

/// Accumulator of failover, transfer and propagation times. It expects events in chronological order.
#[derive(Debug, Clone, Default)]
pub struct Times {
    started_at_ms_by_host: BTreeMap<usize, u64>,
    /// When each specification was first accepted, and the hosts that have accepted it.
    propagation_by_spec: BTreeMap<String, (u64, BTreeSet<usize>)>,
    running_hosts_by_slot: BTreeMap<(String, u32), BTreeSet<usize>>,
    /// Slots that have not run since their host was killed, and the time of the kill.
    lost_at_ms_by_slot: BTreeMap<(String, u32), u64>,
    failover_ms: Vec<u64>,
    transfer_ms: Vec<u64>,
    propagation_ms: Vec<u64>,
}

impl Times {
    /// Records an event from a host. `at_ms` must come from a clock that all hosts share.
    pub fn hear(&mut self, at_ms: u64, host: usize, event: Told) {
        match event {
            Told::Up => drop(self.started_at_ms_by_host.insert(host, at_ms)),
            Told::Killed => {
                self.started_at_ms_by_host.remove(&host);
                for (slot, hosts) in &mut self.running_hosts_by_slot {
                    if hosts.remove(&host) && hosts.is_empty() {
                        self.lost_at_ms_by_slot.entry(slot.clone()).or_insert(at_ms);
                    }
                }
            }
            Told::Accepted(spec) => {
                let (since, known) = self.propagation_by_spec.entry(spec).or_insert((at_ms, BTreeSet::new()));
                // Skip hosts that were stopped in the meantime: their delay is not caused by the network.
                let was_up = self.started_at_ms_by_host.get(&host).is_some_and(|up| up <= since);
                if known.insert(host) && known.len() > 1 && was_up {
                    self.propagation_ms.push(at_ms.saturating_sub(*since));
                }
            }
            Told::Fetched(took_ms) if took_ms >= TRANSFER_DURATION_MIN_MS => self.transfer_ms.push(took_ms),
            Told::Fetched(_) => {}
            Told::Started(workload, slot) => {
                let slot = (workload, slot);
                if let Some(since) = self.lost_at_ms_by_slot.remove(&slot) {
                    self.failover_ms.push(at_ms.saturating_sub(since));
                }
                self.running_hosts_by_slot.entry(slot).or_default().insert(host);
            }
            Told::Ended(workload, slot) => {
                if let Some(hosts) = self.running_hosts_by_slot.get_mut(&(workload, slot)) {
                    hosts.remove(&host);
                }
            }
        }
    }

    /// Adds the measurements of another run.
    pub fn absorb(&mut self, other: &Self) {
        self.failover_ms.extend(&other.failover_ms);
        self.transfer_ms.extend(&other.transfer_ms);
        self.propagation_ms.extend(&other.propagation_ms);
    }

    /// Returns the hosts that run at least one replica.
    pub fn holders(&self) -> BTreeSet<usize> {
        self.running_hosts_by_slot.values().flatten().copied().collect()
    }

    /// Returns each slot of a workload that has ever run, with the number of hosts that currently run it.
    fn host_count_per_slot<'a>(&'a self, workload: &'a str) -> impl Iterator<Item = (u32, usize)> + 'a {
        let select = move |((name, slot), hosts): (&'a (String, u32), &'a BTreeSet<usize>)| {
            (name == workload).then_some((*slot, hosts.len()))
        };
        self.running_hosts_by_slot.iter().filter_map(select)
    }

    /// Checks a scenario expectation against the recorded events. Returns `None` if these events are
    /// insufficient to evaluate the expectation.
    pub fn holds(&self, expectation: &Expect) -> Option<Result<(), String>> {
        Some(match expectation {
            Expect::Placed { workload, replicas } => {
                let runs: Vec<(u32, usize)> =
                    self.host_count_per_slot(workload).filter(|(_, hosts)| *hosts > 0).collect();
                let is_placed = runs.len() == *replicas as usize && runs.iter().all(|(_, hosts)| *hosts == 1);
                let why = || {
                    format!(
                        "{workload} has these (slot, instance count) pairs: {runs:?}; expected {replicas} \
                         slots with one instance each"
                    )
                };
                is_placed.then_some(()).ok_or_else(why)
            }
            Expect::Gone { workload } => {
                match self.host_count_per_slot(workload).find(|(_, hosts)| *hosts > 0) {
                    Some((slot, _)) => Err(format!("{workload}/{slot} still runs")),
                    None => Ok(()),
                }
            }
            Expect::Running { workload, least, most } => {
                let runs = self.host_count_per_slot(workload).map(|(_, hosts)| hosts).sum::<usize>() as u32;
                let is_in_range = (*least..=*most).contains(&runs);
                is_in_range.then_some(()).ok_or_else(|| {
                    format!("{runs} instances of {workload} are running, expected {least} to {most}")
                })
            }
            Expect::Recovered { p50_ms, p99_ms } => {
                self.failover().check_limits("recovery", *p50_ms, *p99_ms)
            }
            _ => return None,
        })
    }

    /// Returns the times in milliseconds from a host's failure until its slots ran again.
    pub fn failover(&self) -> Quantiles {
        Quantiles::from_samples(self.failover_ms.clone())
    }

    /// Returns the times in milliseconds to transfer a component to a host that lacked it.
    pub fn transfer(&self) -> Quantiles {
        Quantiles::from_samples(self.transfer_ms.clone())
    }

    /// Returns the propagation times of specifications in milliseconds, from the first node to each other
    /// node.
    pub fn news(&self) -> Quantiles {
        Quantiles::from_samples(self.propagation_ms.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_duration_is_measured_from_its_triggering_event() {
        let mut times = Times::default();
        let slot = |n| ("app".to_owned(), n);
        let started = |n| Told::Started(slot(n).0, n);
        (0..3).for_each(|host| times.hear(0, host, Told::Up));
        let accepted = || Told::Accepted("app generation 1".to_owned());
        for (at, host, event) in [
            (10, 0, accepted()),
            (12, 1, accepted()),
            (30, 1, Told::Fetched(17)),
            (31, 0, Told::Fetched(1)),
            (40, 1, started(0)),
            (41, 0, started(1)),
            (41, 2, started(1)),
            (100, 1, Told::Killed),
            (101, 0, Told::Killed),
            (160, 2, started(0)),
            (170, 1, Told::Up),
            (175, 1, accepted()),
            (180, 0, Told::Up),
            (190, 2, accepted()),
        ] {
            times.hear(at, host, event);
        }
        let median = |quantiles: Quantiles| quantiles.p50;
        assert_eq!(median(times.failover()), Some(60), "slot 1 kept running on host 2");
        assert_eq!(median(times.transfer()), Some(17));
        assert_eq!((times.news().p50, times.news().p99), (Some(2), Some(180)));
        assert_eq!(times.holders(), BTreeSet::from([2]));
        let holds = |replicas| times.holds(&Expect::Placed { workload: "app".into(), replicas });
        assert_eq!(holds(2), Some(Ok(())));
        assert!(holds(3).is_some_and(|event| event.is_err()));
        assert_eq!(times.holds(&Expect::MembersAgree), None);
    }
}
