//! The report of a simulation run.

use super::fill_rate::Filled;
use super::measure::{Coverage, Quantiles, Recovery};
use super::reconvergence::Reunion;
use super::{ActiveRun, Measurement};
use crate::check::Violation;
use crate::schedule::Schedule;
use orbweave_model::Branch;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// Traffic in bytes per node per second, including all overhead.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct Bytes {
    /// Traffic on ground links, in bytes per node per second.
    pub land: u64,
    /// Traffic in both directions on satellite links, in bytes per satellite per second.
    pub orbit: u64,
    /// Traffic in both directions on satellite links, in bytes per second of satellite contact time.
    pub orbit_in_contact: u64,
}

/// The results of a run. Serializes to one line of JSON.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Report {
    /// The scenario's name.
    pub scenario: String,
    /// The seed that determined the run's random choices.
    pub seed: u64,
    /// Number of hosts.
    pub nodes: usize,
    /// Simulated duration of the run, in seconds.
    pub virtual_s: f64,
    /// Real duration in seconds, from creating the hosts to the end of the run. It is 0 if the run was given
    /// no clock.
    pub wall_s: f64,
    /// Ratio of simulated time to real time.
    pub speed: f64,
    /// Number of simulator events processed, such as message arrivals, timers and completed writes.
    pub events: u64,
    /// Measurements for the schedule's `[measured]` window, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub measured: Option<Measurement>,
    /// Hash of all node outputs and their times.
    pub trace: String,
    /// Violations of invariants and expectations.
    pub violations: Vec<Violation>,
    /// Whether the healed mesh converged within the time limit.
    pub converged: bool,
    /// Time in milliseconds from a host's failure until its slots ran again.
    pub recovery_ms: Quantiles,
    /// Time from the publication of a message until a subscriber's instance accepted it.
    #[serde(skip_serializing_if = "Quantiles::is_empty")]
    pub delivery_ms: Quantiles,
    /// Traffic sent by the nodes.
    pub bytes_per_node_s: Bytes,
    /// Failure detection time of the placers, in milliseconds. It is measured from a scheduled host kill
    /// until the highest-ranked placer of each affected slot detected the failure.
    #[serde(skip_serializing_if = "Quantiles::is_empty")]
    pub first_placer_ms: Quantiles,
    /// Time in milliseconds from a scheduled host kill until 99 % of the nodes detected the failure.
    #[serde(skip_serializing_if = "Quantiles::is_empty")]
    pub nearly_all_ms: Quantiles,
    /// Placement throughput, by workload name prefix. Only measured if the scenario has a `filled-within`
    /// expectation.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub filled: BTreeMap<String, Filled>,
    /// Number of times that a running node was declared down.
    pub false_deaths: usize,
    /// Cost of reconverging after each healed partition. Only measured if the scenario has a `reunited`
    /// expectation.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reunions: Vec<Reunion>,
    /// Peak resident memory of the process, in MiB. Set by the caller, since the library performs no IO.
    pub max_rss_mib: u64,
    /// Time that the healed mesh took to converge.
    #[serde(skip)]
    pub converged_after: Option<Duration>,
    /// Reason why the mesh did not converge.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unconverged: Option<String>,
    /// All failovers, in chronological order.
    #[serde(skip)]
    pub recoveries: Vec<Recovery>,
    /// Number of occurrences of each kind of fault, record and event.
    #[serde(skip)]
    pub coverage: Coverage,
    /// Log of the most recent events of all nodes.
    #[serde(skip)]
    pub story: String,
}

/// Number of leading words of a convergence error that `Report::symptom` includes. These words distinguish
/// different causes of non-convergence.
const ERROR_SUMMARY_WORD_COUNT: usize = 6;
/// Number of log lines kept for a failed run.
const FAILURE_LOG_LINES: usize = 120;

impl Report {
    /// Returns the name of the first checker that failed, `unconverged` if the mesh did not converge, or
    /// `None` if the run passed.
    pub fn failure(&self) -> Option<&str> {
        match self.violations.first() {
            Some(violation) => Some(violation.checker),
            None if self.converged => None,
            None => Some("unconverged"),
        }
    }

    /// Returns a short description that identifies the kind of failure, or `None` if the run passed. It is
    /// more specific than [`failure`](Self::failure): if the mesh did not converge, it includes the reason,
    /// without the names and numbers that vary between runs.
    pub fn symptom(&self) -> Option<String> {
        let failure = self.failure()?;
        let why = self.unconverged.as_deref().filter(|_| self.violations.is_empty()).unwrap_or_default();
        let words = why.split_whitespace().filter(|word| word.chars().all(|c| c.is_alphabetic() || c == ','));
        let words: Vec<&str> = words.take(ERROR_SUMMARY_WORD_COUNT).collect();
        Some(format!("{failure} {}", words.join(" ")).trim_end().to_owned())
    }

    pub(super) fn from_panic(scenario: String, seed: u64, nodes: usize, message: String) -> Self {
        Self {
            scenario,
            seed,
            nodes,
            virtual_s: 0.0,
            wall_s: 0.0,
            speed: 0.0,
            events: 0,
            measured: None,
            trace: String::new(),
            violations: vec![Violation { at_ms: 0, host: None, checker: "panic", words: message }],
            converged: false,
            recovery_ms: Quantiles::default(),
            delivery_ms: Quantiles::default(),
            bytes_per_node_s: Bytes::default(),
            first_placer_ms: Quantiles::default(),
            nearly_all_ms: Quantiles::default(),
            filled: BTreeMap::new(),
            false_deaths: 0,
            reunions: Vec::new(),
            max_rss_mib: 0,
            converged_after: None,
            unconverged: Some("a node panicked".into()),
            recoveries: Vec::new(),
            coverage: Coverage::default(),
            story: String::new(),
        }
    }
}

impl ActiveRun {
    pub(super) fn into_report(
        self,
        schedule: Schedule,
        seed: u64,
        took: Option<Duration>,
        unconverged: Option<String>,
    ) -> Report {
        let Self { cluster, metrics: measured, failed_expectations: broken, stopwatch, .. } = self;
        let measured = measured.borrow();
        let hosts = cluster.hosts.len();
        let whole = stopwatch.measure_whole_run(&cluster, &measured.contact_times);
        let mut violations = cluster.violations().to_vec();
        violations.extend(broken);
        let failed = !violations.is_empty() || unconverged.is_some();
        let mut coverage = measured.coverage();
        let branches = Branch::take_counts().into_iter();
        coverage.0.extend(branches.map(|(branch, count)| (format!("branch:{branch:?}"), count)));
        coverage.0.extend(cluster.input_counts.iter().map(|(name, count)| (format!("input:{name}"), *count)));
        let path_coverage = cluster.path_network.iter().flat_map(|network| &network.path_and_fault_counts);
        coverage.0.extend(path_coverage.map(|(name, count)| (format!("paths:{name}"), *count)));
        let data_coverage = cluster.storage_clients.iter().flat_map(|data| &data.report_counters);
        coverage.0.extend(data_coverage.map(|(name, count)| (format!("data:{name}"), *count)));
        Report {
            scenario: schedule.name,
            seed,
            nodes: hosts,
            virtual_s: whole.virtual_s,
            wall_s: whole.wall_s,
            speed: whole.speed,
            events: whole.events,
            measured: stopwatch.measure_window(),
            trace: cluster.trace().to_string(),
            violations,
            converged: unconverged.is_none(),
            recovery_ms: measured.recovery_quantiles_ms(),
            delivery_ms: Quantiles::from_samples(cluster.delivery_ms(None)),
            bytes_per_node_s: whole.bytes_per_node_s,
            first_placer_ms: measured.host_failures.detection_by_top_placer_ms(),
            nearly_all_ms: measured.host_failures.detection_by_99_percent_ms(),
            filled: measured
                .placement_rate_trackers
                .iter()
                .map(|(prefix, tracker)| (prefix.clone(), tracker.measurement()))
                .collect(),
            false_deaths: measured.false_failure_detections.len(),
            reunions: measured.partition_heals(),
            max_rss_mib: 0,
            converged_after: took,
            unconverged,
            recoveries: measured.recoveries.clone(),
            coverage,
            story: match &measured.event_log {
                Some(event_log) => event_log.clone(),
                None if failed => cluster.story(FAILURE_LOG_LINES),
                None => String::new(),
            },
        }
    }
}
