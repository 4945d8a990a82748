//! The measurements of the short demo, and the checks on them.

use super::load::RequestRecord;
use serde::Serialize;
use std::time::Duration;

/// Maximum time that the mesh may take to recover from an injected fault. A slower recovery fails the demo.
pub const RECOVERY_TIME_MAX: Duration = Duration::from_secs(30);

/// The measurements of one run, as printed in the last line of `--json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Outcome {
    /// Number of node processes.
    pub nodes: usize,
    /// Desired number of replicas.
    pub replicas: u32,
    /// Number of requests sent, capped at the demo's planned total of 600.
    pub requests: usize,
    /// Number of requests without a correct response.
    pub failed: usize,
    /// Number of requests that succeeded after a retry on another replica.
    pub retried: usize,
    /// Milliseconds from killing a node until any other node declared it down.
    pub detect_ms: Option<u64>,
    /// Milliseconds from killing a replica's node until the replacement replica first responded.
    pub failover_ms: Option<u64>,
    /// Milliseconds from freezing a replica's node with SIGSTOP until the replacement replica first
    /// responded.
    pub failover_stop_ms: Option<u64>,
    /// Number of running replicas once the frozen node had been resumed and the mesh had settled.
    pub after_thaw_replicas: u32,
    /// Number of replicas restarted on nodes without an injected fault.
    pub healthy_restarts: u64,
    /// Whether every node rejected the component that was altered after signing.
    pub tampered_refused: bool,
    /// Whether every node rejected the unsigned component.
    pub unsigned_refused: bool,
    /// Number of targets (bright objects on water) found in the satellite image. Every response must report
    /// the same number.
    pub targets: usize,
}

impl Outcome {
    /// Returns a message for each failed check.
    pub fn failed_checks(&self) -> Vec<String> {
        let mut faults = Vec::new();
        let mut check = |holds: bool, fault: String| {
            if !holds {
                faults.push(fault);
            }
        };
        check(self.failed == 0, format!("{} of the requests failed", self.failed));
        for (what, took) in [("the kill", self.failover_ms), ("the freeze", self.failover_stop_ms)] {
            let in_time = took.is_some_and(|ms| Duration::from_millis(ms) <= RECOVERY_TIME_MAX);
            check(in_time, format!("no replacement responded within {RECOVERY_TIME_MAX:?} after {what}"));
        }
        check(self.detect_ms.is_some(), "no node declared the killed node down".to_owned());
        check(
            self.after_thaw_replicas == self.replicas,
            format!(
                "{} replicas were running after the frozen node resumed, instead of {}",
                self.after_thaw_replicas, self.replicas
            ),
        );
        check(
            self.healthy_restarts == 0,
            format!("{} instances were restarted on healthy nodes", self.healthy_restarts),
        );
        check(self.tampered_refused, "the tampered component was not refused".to_owned());
        check(self.unsigned_refused, "the unsigned component was not refused".to_owned());
        check(self.targets > 0, "no target was found in the image".to_owned());
        faults
    }
}

/// Returns the send time and error of each failed request. A request also counts as failed if the number of
/// objects detected in the image differs from `targets`.
pub fn find_failed_requests(exchanges: &[RequestRecord], targets: usize) -> Vec<(u64, String)> {
    exchanges
        .iter()
        .filter_map(|e| match &e.outcome {
            Ok(response) if response.targets == targets => None,
            Ok(response) => Some((
                e.sent_at_ms,
                format!("the response reported {} targets instead of {targets}", response.targets),
            )),
            Err(why) => Some((e.sent_at_ms, why.clone())),
        })
        .collect()
}

/// Finds the first response from the replica that replaced the one on `old_node` in `slot`. Only responses
/// since `since_ms` count. Returns the response's time and node.
pub fn first_replacement_response(
    exchanges: &[RequestRecord],
    slot: u32,
    old_node: &str,
    since_ms: u64,
) -> Option<(u64, String)> {
    exchanges
        .iter()
        .filter(|e| e.completed_at_ms >= since_ms)
        .filter_map(|e| {
            let response = e.outcome.as_ref().ok()?;
            (response.slot == slot && response.node != old_node)
                .then(|| (e.completed_at_ms, response.node.clone()))
        })
        .min()
}

/// Returns the given percentile of the response times, in milliseconds.
pub fn response_time_percentile_ms(exchanges: &[RequestRecord], percent: usize) -> u64 {
    let mut latencies: Vec<u64> =
        exchanges.iter().map(|e| e.completed_at_ms.saturating_sub(e.sent_at_ms)).collect();
    latencies.sort_unstable();
    let last = latencies.len().saturating_sub(1);
    latencies.get((latencies.len() * percent / 100).min(last)).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::super::load::Answer;
    use super::*;

    fn exchange(answered_ms: u64, node: &str, slot: u32) -> RequestRecord {
        let response = Answer { node: node.to_owned(), slot, attempt: 1, targets: 4 };
        RequestRecord { sent_at_ms: answered_ms - 50, completed_at_ms: answered_ms, outcome: Ok(response) }
    }

    fn outcome() -> Outcome {
        Outcome {
            nodes: 5,
            replicas: 3,
            requests: 600,
            failed: 0,
            retried: 2,
            detect_ms: Some(1_200),
            failover_ms: Some(1_500),
            failover_stop_ms: Some(1_600),
            after_thaw_replicas: 3,
            healthy_restarts: 0,
            tampered_refused: true,
            unsigned_refused: true,
            targets: 4,
        }
    }

    #[test]
    fn the_last_line_has_the_names_and_the_order_that_scripts_rely_on() {
        assert_eq!(
            serde_json::to_string(&outcome()).unwrap(),
            "{\"nodes\":5,\"replicas\":3,\"requests\":600,\"failed\":0,\"retried\":2,\"detect_ms\":1200,\
             \"failover_ms\":1500,\"failover_stop_ms\":1600,\"after_thaw_replicas\":3,\"healthy_restarts\":0,\
             \"tampered_refused\":true,\"unsigned_refused\":true,\"targets\":4}"
        );
    }

    #[test]
    fn every_failed_check_is_reported() {
        assert_eq!(outcome().failed_checks(), Vec::<String>::new());
        let broken = Outcome {
            failed: 1,
            detect_ms: None,
            failover_ms: None,
            failover_stop_ms: Some(30_001),
            after_thaw_replicas: 4,
            healthy_restarts: 1,
            tampered_refused: false,
            unsigned_refused: false,
            targets: 0,
            ..outcome()
        };
        assert_eq!(broken.failed_checks().len(), 9);
    }

    #[test]
    fn only_another_node_in_the_same_slot_and_after_the_fault_is_the_replacement() {
        let exchanges = [
            exchange(100, "b", 1),
            exchange(900, "a", 1),
            exchange(950, "c", 2),
            exchange(1_300, "b", 1),
            exchange(1_200, "b", 1),
        ];
        assert_eq!(first_replacement_response(&exchanges, 1, "a", 800), Some((1_200, "b".to_owned())));
        assert_eq!(first_replacement_response(&exchanges, 0, "a", 800), None);
    }

    #[test]
    fn a_response_with_a_different_target_count_is_a_failure() {
        let mut exchanges = vec![exchange(100, "a", 0), exchange(200, "b", 1)];
        assert_eq!(find_failed_requests(&exchanges, 4), vec![]);
        exchanges.push(RequestRecord { outcome: Err("503".to_owned()), ..exchange(300, "a", 0) });
        assert_eq!(find_failed_requests(&exchanges, 5).len(), 3);
    }

    #[test]
    fn percentile_handles_empty_and_single_element_input() {
        assert_eq!(response_time_percentile_ms(&[], 99), 0);
        assert_eq!(response_time_percentile_ms(&[exchange(100, "a", 0)], 99), 50);
    }
}
