//! Measures placement throughput: the time from the first submitted workload until its slots are running.

use crate::cluster::Cluster;
use orbweave_model::{Mono, Slots, WorkloadName};
use serde::Serialize;
use std::collections::BTreeMap;

/// A measurement of placement throughput: the number of slots that started, and the time that they took to
/// start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct Filled {
    /// Number of slots, over all measured workloads, that have run at least once.
    pub replicas: u32,
    /// Time from the first submission until the last of these slots first ran, in milliseconds.
    pub ms: u64,
    /// Slots started per second.
    pub per_s: u64,
    /// Total real time, in seconds, that nodes spent processing inputs during the measurement. It is measured
    /// on one CPU core and excludes links, disks and executors.
    pub deciding_s: f64,
}

/// A tracker of placement throughput. It counts the started slots of all workloads with a given name prefix.
#[derive(Debug, Default)]
pub(super) struct PlacementRateTracker {
    /// The baseline at the first workload submission: the virtual time, and the total real seconds that nodes
    /// had spent processing inputs.
    baseline_at_first_submission: Option<(Mono, f64)>,
    started_slots: BTreeMap<WorkloadName, Slots>,
    measurement: Filled,
}

impl PlacementRateTracker {
    /// Records that a workload was submitted.
    pub fn record_submission(&mut self, cluster: &Cluster) {
        self.baseline_at_first_submission
            .get_or_insert((cluster.time, cluster.processing_timer.total_seconds()));
    }

    /// Records that a slot has started.
    pub fn record_start(&mut self, cluster: &Cluster, workload: &WorkloadName, slot: u32) {
        let Some((since, deciding)) = self.baseline_at_first_submission else { return };
        let ran = self.started_slots.entry(workload.clone()).or_default();
        if ran.contains(slot) {
            return;
        }
        ran.insert(slot);
        let replicas = self.measurement.replicas + 1;
        let ms = cluster.time.since(since).as_millis() as u64;
        let per_s = u64::from(replicas) * 1_000 / ms.max(1);
        let deciding_s = cluster.processing_timer.total_seconds() - deciding;
        self.measurement = Filled { replicas, ms, per_s, deciding_s };
    }

    /// Returns the placement throughput measured so far.
    pub fn measurement(&self) -> Filled {
        self.measurement
    }
}
