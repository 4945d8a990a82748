//! Measures how long nodes take to detect that a host was killed.

use super::measure::Quantiles;
use crate::cluster::Cluster;
use orbweave_model::{Mono, NodeId, WorkloadName};
use orbweave_scheduler::rank;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Percentage of nodes that counts as "nearly all" when measuring how long nodes take to detect a host
/// failure.
const DETECTION_TIME_PERCENTILE: usize = 99;
/// Detection time recorded for a node that never detected the failure.
const NEVER_DETECTED: Duration = Duration::MAX;

/// The host failures of a run for which the detection time is measured.
#[derive(Debug, Default)]
pub(super) struct HostFailures(Vec<HostFailure>);

#[derive(Debug)]
struct HostFailure {
    failed_node: NodeId,
    failed_at: Mono,
    /// For each slot that the failed node held, the highest-ranked placer (the node that refills a vacant
    /// slot).
    top_ranked_placers: BTreeSet<NodeId>,
    observer_count: usize,
    /// Time that each other node took to detect the failure.
    detection_times: BTreeMap<NodeId, Duration>,
}

impl HostFailures {
    /// Records that a host is about to be killed, and which nodes should detect it.
    pub fn record_kill(&mut self, cluster: &Cluster, victim: usize) {
        // Only members of the same zone track the victim.
        let zone = &cluster.hosts[victim].options.zone;
        let island_hosts = cluster.up_in(cluster.island_by_host[victim]);
        let others = island_hosts.filter(|(i, host)| *i != victim && host.options.zone == *zone);
        let others: Vec<NodeId> = others.map(|(_, host)| host.id).collect();
        let slots: BTreeSet<(WorkloadName, u32)> =
            cluster.hosts[victim].instances.values().map(|x| (x.workload.clone(), x.slot)).collect();
        let first = |(workload, slot): &(WorkloadName, u32)| {
            rank::placers(workload.as_str(), *slot, others.iter().copied(), 1).into_iter().next()
        };
        self.0.push(HostFailure {
            failed_node: cluster.hosts[victim].id,
            failed_at: Mono(0) + cluster.time(),
            top_ranked_placers: slots.iter().filter_map(first).collect(),
            observer_count: others.len(),
            detection_times: BTreeMap::new(),
        });
    }

    /// Records that `observer` has declared `victim` down.
    pub fn record_detection(&mut self, observer: NodeId, victim: NodeId, now: Mono) {
        if let Some(death) = self.0.iter_mut().rfind(|death| death.failed_node == victim) {
            death.detection_times.entry(observer).or_insert_with(|| now.since(death.failed_at));
        }
    }

    /// Returns the failure detection times of the highest-ranked placers, in milliseconds. Each is measured
    /// from a host's failure until the placer of one of its slots detected the failure.
    pub fn detection_by_top_placer_ms(&self) -> Quantiles {
        let placer_times = |death: &HostFailure| -> Vec<Duration> {
            death
                .top_ranked_placers
                .iter()
                .map(|placer| death.detection_times.get(placer).copied().unwrap_or(NEVER_DETECTED))
                .collect()
        };
        Quantiles::from_samples(self.0.iter().flat_map(placer_times).map(saturating_millis).collect())
    }

    /// Returns the time from a failure until 99 % of the other nodes detected it, in milliseconds.
    pub fn detection_by_99_percent_ms(&self) -> Quantiles {
        Quantiles::from_samples(
            self.0.iter().map(|death| saturating_millis(death.time_until_99_percent_detected())).collect(),
        )
    }
}

impl HostFailure {
    fn time_until_99_percent_detected(&self) -> Duration {
        let mut times: Vec<Duration> = self.detection_times.values().copied().collect();
        times.sort_unstable();
        let required = (self.observer_count * DETECTION_TIME_PERCENTILE).div_ceil(100);
        required.checked_sub(1).and_then(|last| times.get(last)).copied().unwrap_or(NEVER_DETECTED)
    }
}

fn saturating_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
