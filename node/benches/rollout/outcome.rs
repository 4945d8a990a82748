//! The benchmark's results, as a table and as JSON.

use crate::load::{Exchange, RATE};
use crate::watch::Span;
use orbweave_node::api::types::RolloutState;
use serde::Serialize;
use std::fmt;
use std::time::Duration;

/// Maximum number of failed requests whose errors are printed.
const FAILURES_SHOWN: usize = 10;

/// Results of the whole run.
#[derive(Serialize)]
pub struct Outcome {
    replicas: u32,
    max_unavailable: u32,
    /// Total number of requests, including those sent between phases.
    requests: usize,
    failed: usize,
    before: PhaseStats,
    good: PhaseStats,
    bad: PhaseStats,
    /// Descriptions of the requirements that the run violated.
    pub faults: Vec<String>,
}

/// Results of one phase of the run.
#[derive(Serialize)]
struct PhaseStats {
    took_ms: f64,
    requests: usize,
    failed: usize,
    p50_ms: f64,
    p99_ms: f64,
    least_running: u32,
}

impl Outcome {
    /// Computes the results. `spans` holds the baseline, the good update and the bad update, in that order.
    pub fn new(replicas: u32, max_unavailable: u32, spans: &[Span; 3], exchanges: &[Exchange]) -> Self {
        let failures: Vec<&str> = exchanges.iter().filter_map(|e| e.failure.as_deref()).collect();
        for reason in failures.iter().take(FAILURES_SHOWN) {
            eprintln!("a request failed: {reason}");
        }
        let [before, good, bad] = spans;
        let least_running = spans.iter().map(|span| span.min_running).min().unwrap_or(0);
        let missing = replicas.saturating_sub(least_running);
        let faults = [
            (!failures.is_empty(), format!("{} requests failed", failures.len())),
            (missing > max_unavailable, format!("{missing} replicas were unavailable at the same time")),
            (
                good.state != Some(RolloutState::Complete),
                "the rollout of the good version did not complete".to_owned(),
            ),
            (bad.state != Some(RolloutState::RolledBack), "the bad version was not rolled back".to_owned()),
        ];
        Self {
            replicas,
            max_unavailable,
            requests: exchanges.len(),
            failed: failures.len(),
            before: PhaseStats::new(before, exchanges),
            good: PhaseStats::new(good, exchanges),
            bad: PhaseStats::new(bad, exchanges),
            faults: faults
                .into_iter()
                .filter(|(violated, _)| *violated)
                .map(|(_, description)| description)
                .collect(),
        }
    }
}

impl PhaseStats {
    fn new(span: &Span, exchanges: &[Exchange]) -> Self {
        let time = span.started..span.ended;
        let during: Vec<&Exchange> = exchanges.iter().filter(|e| time.contains(&e.due)).collect();
        let mut times: Vec<Duration> = during.iter().map(|e| e.latency).collect();
        times.sort_unstable();
        let percentile = |percent: usize| {
            let at = times.len().saturating_sub(1) * percent / 100;
            times.get(at).map_or(f64::NAN, |time| ms(*time))
        };
        Self {
            took_ms: ms(span.duration()),
            requests: during.len(),
            failed: during.iter().filter(|e| e.failure.is_some()).count(),
            p50_ms: percentile(50),
            p99_ms: percentile(99),
            least_running: span.min_running,
        }
    }
}

/// Converts a duration to milliseconds, rounded to two decimal places.
fn ms(span: Duration) -> f64 {
    (span.as_secs_f64() * 1e5).round() / 1e2
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { replicas, max_unavailable, requests, failed, .. } = self;
        writeln!(f, "{replicas} replicas on five nodes, of which {max_unavailable} may be unavailable")?;
        writeln!(f, "{requests} requests at {RATE} per second: {failed} failed")?;
        let [label, took, sent, lost, p50, p99, least] =
            ["", "seconds", "requests", "failed", "p50 ms", "p99 ms", "least running"];
        writeln!(f, "{label:28}{took:>9}{sent:>10}{lost:>8}{p50:>9}{p99:>9}{least:>15}")?;
        let rows = [
            ("before", &self.before),
            ("update to a good version", &self.good),
            ("update to a bad version", &self.bad),
        ];
        for (label, part) in rows {
            let PhaseStats { took_ms, requests, failed, p50_ms, p99_ms, least_running } = part;
            let seconds = took_ms / 1e3;
            write!(f, "{label:28}{seconds:9.1}{requests:10}{failed:8}")?;
            writeln!(f, "{p50_ms:9.2}{p99_ms:9.2}{least_running:15}")?;
        }
        match self.faults.is_empty() {
            true => write!(f, "the target is met"),
            false => write!(f, "the target is not met: {}", self.faults.join("; ")),
        }
    }
}
