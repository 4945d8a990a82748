//! Measures how long nodes take to detect that a host was killed.

use super::measure::Quantiles;
use crate::cluster::Cluster;
use orbweave_model::{Mono, NodeId, WorkloadName};
use orbweave_scheduler::rank;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Percentage of nodes that must detect a failure for it to count as known to nearly all.
const NEARLY_ALL_PERCENT: usize = 99;
/// Detection time recorded for a node that never detected the failure.
const NEVER: Duration = Duration::MAX;

/// All host failures of a run whose detection is measured.
#[derive(Debug, Default)]
pub(super) struct Deaths(Vec<Death>);

#[derive(Debug)]
struct Death {
    victim: NodeId,
    at: Mono,
    /// First placer of each slot that the victim held.
    placers: BTreeSet<NodeId>,
    observer_count: usize,
    /// Time that each other node took to detect the failure.
    detection_times: BTreeMap<NodeId, Duration>,
}

impl Deaths {
    /// Records that a host is about to be killed, and which nodes should detect it.
    pub fn record_kill(&mut self, cluster: &Cluster, victim: usize) {
        // Only members of the same zone track the victim.
        let zone = &cluster.hosts[victim].options.zone;
        let island_hosts = cluster.up_in(cluster.island_of[victim]);
        let others = island_hosts.filter(|(i, host)| *i != victim && host.options.zone == *zone);
        let others: Vec<NodeId> = others.map(|(_, host)| host.id).collect();
        let slots: BTreeSet<(WorkloadName, u32)> =
            cluster.hosts[victim].instances.values().map(|x| (x.workload.clone(), x.slot)).collect();
        let first = |(workload, slot): &(WorkloadName, u32)| {
            rank::placers(workload.as_str(), *slot, others.iter().copied(), 1).into_iter().next()
        };
        self.0.push(Death {
            victim: cluster.hosts[victim].id,
            at: Mono(0) + cluster.time(),
            placers: slots.iter().filter_map(first).collect(),
            observer_count: others.len(),
            detection_times: BTreeMap::new(),
        });
    }

    /// Records that `observer` has declared `victim` down.
    pub fn record_detection(&mut self, observer: NodeId, victim: NodeId, now: Mono) {
        if let Some(death) = self.0.iter_mut().rfind(|death| death.victim == victim) {
            death.detection_times.entry(observer).or_insert_with(|| now.since(death.at));
        }
    }

    /// Returns the time from a failure until the first placer of each slot detected it, in milliseconds.
    pub fn first_placer_detection_ms(&self) -> Quantiles {
        let placer_times = |death: &Death| -> Vec<Duration> {
            death
                .placers
                .iter()
                .map(|placer| death.detection_times.get(placer).copied().unwrap_or(NEVER))
                .collect()
        };
        Quantiles::from_samples(self.0.iter().flat_map(placer_times).map(millis).collect())
    }

    /// Returns the time from a failure until 99 % of the other nodes detected it, in milliseconds.
    pub fn nearly_all_detection_ms(&self) -> Quantiles {
        Quantiles::from_samples(
            self.0.iter().map(|death| millis(death.nearly_all_detection_time())).collect(),
        )
    }
}

impl Death {
    fn nearly_all_detection_time(&self) -> Duration {
        let mut times: Vec<Duration> = self.detection_times.values().copied().collect();
        times.sort_unstable();
        let required = (self.observer_count * NEARLY_ALL_PERCENT).div_ceil(100);
        required.checked_sub(1).and_then(|last| times.get(last)).copied().unwrap_or(NEVER)
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
