//! Measures a run's fault coverage and recovery times, observing the nodes from outside as a checker does.

use super::failure_detection::HostFailures;
use super::fill_rate::PlacementRateTracker;
use super::reconvergence::{ReconvergenceTracker, Reunion};
use super::satellites::ContactTimes;
use crate::cluster::Cluster;
use crate::hooks::{Checker, Observed};
use crate::host::Instance;
use crate::schedule::{Expect, Kind, Schedule};
use orbweave_core::interface::{EventKind, Output};
use orbweave_core::io::Write;
use orbweave_model::{Mono, WorkloadName, wire};
use orbweave_state::record::{Record, RecordId, RecordKind};
use serde::Serialize;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::rc::Rc;

/// Maximum number of false failure detections for which a description is kept.
const FALSE_DETECTIONS_MAX: usize = 100;

/// Record kinds and their names in reports. All other kinds are counted as `other`.
const RECORD_KIND_NAMES: [(RecordKind, &str); 9] = [
    (RecordKind::NODE, "node"),
    (RecordKind::WORKLOAD, "workload"),
    (RecordKind::CLAIM, "claim"),
    (RecordKind::TRUST, "trust"),
    (RecordKind::CERTIFICATE, "certificate"),
    (RecordKind::CORDON, "cordon"),
    (RecordKind::QUOTA, "quota"),
    (RecordKind::SUMMARY, "summary"),
    (RecordKind::ALLOTMENT, "allotment"),
];

/// The number of occurrences of each kind of fault, record and event in a run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Coverage(pub BTreeMap<String, u64>);

impl Coverage {
    fn count_fault(&mut self, kind: Kind) {
        *self.0.entry(format!("fault:{}", kind.name())).or_default() += 1;
    }

    /// Adds `count` to the counter of a record kind.
    fn count_records(&mut self, kind: RecordKind, count: u64) {
        let name =
            RECORD_KIND_NAMES.iter().find(|(known, _)| *known == kind).map_or("other", |(_, name)| name);
        *self.0.entry(format!("record:{name}")).or_default() += count;
    }

    fn count_events(&mut self, kind: EventKind, count: u64) {
        *self.0.entry(format!("event:{kind:?}")).or_default() += count;
    }

    /// Returns the required coverage for a series of random runs (`simnet swarm`). Each required kind of
    /// fault, record and event has a count of one.
    pub fn wanted() -> Self {
        let mut all = Self::default();
        Kind::EVENTS.into_iter().chain(Kind::LASTING).for_each(|kind| all.count_fault(kind));
        RECORD_KIND_NAMES.iter().for_each(|(kind, _)| all.count_records(*kind, 1));
        all.count_records(RecordKind(u8::MAX), 1);
        // These runs send no requests to services. `simnet requests` does, and fails without these events.
        let needs_requests = [EventKind::Scaled, EventKind::RevisionTested];
        EventKind::of_core()
            .filter(|kind| !needs_requests.contains(kind))
            .for_each(|kind| all.count_events(kind, 1));
        all
    }
}

/// The median and 99th percentile of a sample.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Quantiles {
    /// The median.
    pub p50: Option<u64>,
    /// The 99th percentile.
    pub p99: Option<u64>,
}

impl Quantiles {
    pub(crate) fn from_samples(mut samples: Vec<u64>) -> Self {
        samples.sort_unstable();
        let at =
            |percent: usize| samples.get((samples.len() * percent).div_ceil(100).saturating_sub(1)).copied();
        Self { p50: at(50), p99: at(99) }
    }

    /// Returns whether the sample was empty.
    pub(super) fn is_empty(&self) -> bool {
        self.p50.is_none()
    }

    pub(crate) fn check_limits(self, metric: &str, p50_ms: u64, p99_ms: u64) -> Result<(), String> {
        match (self.p50, self.p99) {
            (Some(p50), Some(p99)) if p50 <= p50_ms && p99 <= p99_ms => Ok(()),
            (Some(p50), Some(p99)) => Err(format!(
                "{metric} took {p50} ms (median) and {p99} ms (99th percentile), expected at most {p50_ms} \
                 and {p99_ms} ms"
            )),
            _ => Err(format!("no sample of {metric} was measured")),
        }
    }
}

/// The failover of one slot, from the failure of its host until the slot ran again.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Recovery {
    /// Duration of the outage, in milliseconds.
    pub ms: u64,
    /// The slot, as `WORKLOAD/SLOT`.
    pub slot: String,
    /// Time of the host's failure, in milliseconds since the start of the run.
    pub at_ms: u64,
}

type WorkloadSlot = (WorkloadName, u32);

#[derive(Debug, Default)]
pub(super) struct RunMetrics {
    fault_counts: Coverage,
    /// Number of events that nodes emitted, by kind.
    event_counts: BTreeMap<EventKind, u64>,
    record_counts: BTreeMap<RecordKind, u64>,
    pub false_failure_detections: Vec<String>,
    /// Log of all node events, if one was requested.
    pub event_log: Option<String>,
    /// Slots whose host failed and that are not running anywhere, with the time of the failure.
    outage_start_by_slot: BTreeMap<WorkloadSlot, Mono>,
    /// Completed failovers.
    pub recoveries: Vec<Recovery>,
    /// Hosts that left the mesh gracefully. Declaring them down does not count as a false failure detection.
    leaving_hosts: BTreeSet<usize>,
    pub host_failures: HostFailures,
    /// Placement throughput trackers, by workload name prefix.
    pub placement_rate_trackers: BTreeMap<String, PlacementRateTracker>,
    /// Measurement of a healed partition whose sides have not converged yet.
    pub reconvergence_tracker: Option<ReconvergenceTracker>,
    /// Whether the scenario has an expectation about reconvergence after partitions.
    should_measure_reconvergence: bool,
    partition_heals: Vec<Reunion>,
    pub contact_times: ContactTimes,
}

impl RunMetrics {
    pub fn for_schedule(schedule: &Schedule, log_events: bool) -> Self {
        let event_log = log_events.then(String::new);
        let measure_reconvergence =
            schedule.expectations.iter().any(|e| matches!(e.that, Expect::Reunited { .. }));
        let fill_trackers = schedule.expectations.iter().filter_map(|e| match &e.that {
            Expect::FilledWithin { workloads, .. } => {
                Some((workloads.clone(), PlacementRateTracker::default()))
            }
            _ => None,
        });
        let fill_trackers = fill_trackers.collect();
        let mut measured = Self {
            event_log,
            should_measure_reconvergence: measure_reconvergence,
            placement_rate_trackers: fill_trackers,
            ..Self::default()
        };
        let hosts = &schedule.hosts;
        let whole_run_faults = [
            (Kind::GossipOff, !schedule.links.gossip),
            (Kind::Drift, hosts.iter().any(|host| host.drift_ppm != 0)),
            (Kind::PreviousVersion, hosts.iter().any(|host| host.previous_version)),
            (Kind::OldCertificates, hosts.iter().any(|host| host.certified_hours_ago.is_some())),
            (Kind::Zones, hosts.iter().any(|host| !host.zone.is_empty())),
        ];
        for (kind, _) in whole_run_faults.into_iter().filter(|(_, on)| *on) {
            measured.record_fault(kind);
        }
        measured
    }

    /// Records that a fault took effect.
    pub fn record_fault(&mut self, kind: Kind) {
        self.fault_counts.count_fault(kind);
    }

    /// Returns the coverage of the run so far.
    pub fn coverage(&self) -> Coverage {
        let mut coverage = self.fault_counts.clone();
        self.record_counts.iter().for_each(|(kind, count)| coverage.count_records(*kind, *count));
        self.event_counts.iter().for_each(|(kind, count)| coverage.count_events(*kind, *count));
        coverage
    }

    /// Returns the time from a host's failure until its slots ran again, in milliseconds.
    pub fn recovery_quantiles_ms(&self) -> Quantiles {
        Quantiles::from_samples(self.recoveries.iter().map(|recovery| recovery.ms).collect())
    }

    /// Starts measuring reconvergence. Call this just before the partition around `side` heals.
    pub fn start_reconvergence_measurement(&mut self, cluster: &Cluster, side: BTreeSet<usize>) {
        if !self.should_measure_reconvergence {
            return;
        }
        self.partition_heals.extend(self.reconvergence_tracker.take().map(|before| before.measurement()));
        self.reconvergence_tracker = Some(ReconvergenceTracker::start(cluster, side));
    }

    /// Completes the current reconvergence measurement if all nodes hold the same records.
    pub fn poll_reconvergence(&mut self, cluster: &Cluster) {
        if let Some(reunion) =
            self.reconvergence_tracker.as_ref().and_then(|measuring| measuring.result_if_converged(cluster))
        {
            self.reconvergence_tracker = None;
            self.partition_heals.push(reunion);
        }
    }

    /// Returns the measurements of all healed partitions, including those that have not converged.
    pub fn partition_heals(&self) -> Vec<Reunion> {
        self.partition_heals
            .iter()
            .cloned()
            .chain(self.reconvergence_tracker.as_ref().map(ReconvergenceTracker::measurement))
            .collect()
    }

    /// Records an outage for each slot of a host that is about to lose power. Slots that also run on another
    /// host, as after a partition, are skipped.
    fn record_outages(&mut self, cluster: &Cluster, i: usize) {
        let now = Mono(0) + cluster.time();
        let others = cluster.up().filter(|(k, _)| *k != i);
        let elsewhere: BTreeSet<WorkloadSlot> =
            others.flat_map(|(_, host)| host.instances.values()).filter_map(running_slot).collect();
        let lost = cluster.hosts[i].instances.values().filter_map(running_slot);
        for slot in lost.filter(|slot| !elsewhere.contains(slot)) {
            self.outage_start_by_slot.entry(slot).or_insert(now);
        }
    }

    fn record_event(&mut self, cluster: &Cluster, host: usize, event: &orbweave_core::interface::Event) {
        *self.event_counts.entry(event.kind).or_default() += 1;
        self.contact_times.observe(cluster, host, event.kind);
        let now = Mono(0) + cluster.time();
        if let Some(event_log) = &mut self.event_log {
            let (ms, name) = (now.0 / 1_000_000, &cluster.hosts[host].name);
            let cause = event.cause.as_deref().unwrap_or_default();
            // Writing to a `String` never fails.
            let _ = writeln!(
                event_log,
                "{:6}.{:03} {name} {:?}: {} {cause}",
                ms / 1_000,
                ms % 1_000,
                event.kind,
                event.text
            );
        }
        match (event.kind, &event.workload, event.slot, event.about) {
            (EventKind::Started, Some(workload), Some(slot), _) => {
                for (_, tracker) in
                    trackers_for_workload(&mut self.placement_rate_trackers, workload.as_str())
                {
                    tracker.record_start(cluster, workload, slot);
                }
                if let Some(since) = self.outage_start_by_slot.remove(&(workload.clone(), slot)) {
                    self.recoveries.push(Recovery {
                        ms: now.since(since).as_millis() as u64,
                        slot: format!("{workload}/{slot}"),
                        at_ms: since.0 / 1_000_000,
                    });
                }
            }
            (EventKind::MemberDown, _, _, Some(about)) => {
                let me = cluster.hosts[host].id;
                self.host_failures.record_detection(me, about, now);
                let alive = cluster
                    .host_of(&about)
                    .filter(|i| cluster.hosts[*i].is_up() && !self.leaving_hosts.contains(i));
                if let Some(i) = alive
                    && self.false_failure_detections.len() < FALSE_DETECTIONS_MAX
                {
                    let (observer, victim) = (&cluster.hosts[host].name, &cluster.hosts[i].name);
                    self.false_failure_detections
                        .push(format!("{observer} declared {victim} down at {} ms", now.0 / 1_000_000));
                }
            }
            _ => {}
        }
    }
}

fn trackers_for_workload<'a>(
    fill_trackers: &'a mut BTreeMap<String, PlacementRateTracker>,
    workload: &'a str,
) -> impl Iterator<Item = (&'a String, &'a mut PlacementRateTracker)> {
    fill_trackers.iter_mut().filter(|(prefix, _)| workload.starts_with(prefix.as_str()))
}

fn running_slot(instance: &Instance) -> Option<WorkloadSlot> {
    instance.running.then(|| (instance.workload.clone(), instance.slot))
}

/// A checker that never fails and only updates the run's metrics.
pub(super) struct MetricsObserver(pub Rc<RefCell<RunMetrics>>);

impl Checker for MetricsObserver {
    fn name(&self) -> &'static str {
        "measured"
    }

    fn reads_messages(&self) -> bool {
        false
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        let mut measured = self.0.borrow_mut();
        match event {
            Observed::Output(Output::Sync { id, bytes }) => {
                if let Some(measuring) = &mut measured.reconvergence_tracker {
                    measuring.record_frame(cluster, host, *id, bytes.len());
                }
            }
            Observed::Output(Output::Notify(event)) => measured.record_event(cluster, host, event),
            Observed::Output(Output::Persist { writes, .. }) => {
                for write in writes {
                    if let Write::PutRecord { key, .. } = write
                        && let Ok(id) = wire::decode_open::<RecordId>("a record ID", key, key.len())
                    {
                        *measured.record_counts.entry(id.kind).or_default() += 1;
                    }
                }
            }
            Observed::Durable { records, .. } => {
                if let Some(event_log) = &mut measured.event_log {
                    records
                        .iter()
                        .for_each(|record| super::voters::log_voters(event_log, cluster, host, record));
                }
            }
            Observed::Leaving => {
                measured.leaving_hosts.insert(host);
            }
            Observed::Started => {
                measured.leaving_hosts.remove(&host);
            }
            Observed::Killed => {
                measured.record_outages(cluster, host);
                measured.contact_times.record_kill(cluster, host);
            }
            Observed::Submitted { record, .. } => {
                // A new specification supersedes the old one, so discard the workload's open outages.
                if let Some(id) = cluster.read(record).as_ref().map(Record::id) {
                    for (_, tracker) in trackers_for_workload(&mut measured.placement_rate_trackers, &id.key)
                    {
                        tracker.record_submission(cluster);
                    }
                    measured.outage_start_by_slot.retain(|(workload, _), _| workload.as_str() != id.key);
                }
            }
            _ => {}
        }
        Ok(())
    }
}
