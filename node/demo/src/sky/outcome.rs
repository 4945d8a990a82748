//! The measurements of the full demo, and the checks of its guarantees.

use super::board::GuaranteeCounters;
use super::tally::DetectionRouteStats;
use super::urgent_job::UrgentJobReport;
use serde::Serialize;

/// The results of one run, as printed in the last line of `--headless`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Results {
    #[serde(flatten)]
    pub outcome: Outcome,
    pub urgent_job: UrgentJobReport,
}

impl Results {
    /// Returns a message for each failed check.
    pub fn failed_checks(&self) -> Vec<String> {
        self.outcome.failed_checks().into_iter().chain(self.urgent_job.failure()).collect()
    }

    /// Formats the results for the terminal.
    pub fn format_summary(&self) -> String {
        format!("{}\n{}", self.outcome.format_summary(), self.urgent_job.format_summary())
    }
}

/// The measurements of ship detection and of the faults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Outcome {
    /// Number of node processes.
    pub nodes: usize,
    /// Real time from the start of the demo to the end of the scripted faults, in milliseconds.
    pub took_ms: u64,
    /// Statistics of ship detection on the satellites.
    pub on_board: DetectionRouteStats,
    /// Statistics of ship detection on the ground, for which satellites send down whole photos ("bent pipe").
    pub bent_pipe: DetectionRouteStats,
    /// The counters that show whether the mesh's guarantees held.
    pub promises: GuaranteeCounters,
}

impl Outcome {
    /// Returns a message for each failed check.
    pub fn failed_checks(&self) -> Vec<String> {
        let GuaranteeCounters {
            alerts_lost,
            unverified_run,
            healthy_restarted,
            forgeries_refused,
            forgeries_offered,
        } = self.promises;
        let rules = [
            (self.on_board.alerts > 0, "no alert from a satellite arrived".to_owned()),
            (
                self.bent_pipe.alerts > 0,
                "no ship was detected in any photo that a satellite sent to the ground".to_owned(),
            ),
            (alerts_lost == 0, format!("{alerts_lost} alerts were lost")),
            (unverified_run == 0, format!("{unverified_run} instances of unverified code ran")),
            (
                healthy_restarted == 0,
                format!("{healthy_restarted} instances were restarted on healthy nodes"),
            ),
            (forgeries_offered > 0, "no forged release was submitted to the nodes".to_owned()),
            (
                forgeries_refused == forgeries_offered,
                format!(
                    "{} of {forgeries_offered} forged releases were not refused",
                    forgeries_offered - forgeries_refused
                ),
            ),
        ];
        rules.into_iter().filter(|(holds, _)| !holds).map(|(_, fault)| fault).collect()
    }

    /// Formats the measurements as a human-readable table.
    pub fn format_summary(&self) -> String {
        let minutes =
            |ms: Option<u64>| ms.map_or("-".to_owned(), |ms| format!("{} min", ms.div_ceil(60_000)));
        let real = |ms: Option<u64>| ms.map_or("-".to_owned(), |ms| format!("{ms} ms"));
        let mut text = format!("\n{:<36}{:>14}{:>14}\n", "", "on board", "bent pipe");
        let mut row = |name: &str, format_cell: &dyn Fn(&DetectionRouteStats) -> String| {
            text.push_str(&format!(
                "{name:<36}{:>14}{:>14}\n",
                format_cell(&self.on_board),
                format_cell(&self.bent_pipe)
            ));
        };
        row("images", &|f| f.images.to_string());
        row("alerts on the ground", &|f| f.alerts.to_string());
        row("still in transit", &|f| f.waiting.to_string());
        row("wait for a station, p50 (sky)", &|f| minutes(f.wait_p50_ms));
        row("wait for a station, p95 (sky)", &|f| minutes(f.wait_p95_ms));
        row("detection and sending, p50 (real)", &|f| real(f.work_p50_ms));
        row("detection and sending, p95 (real)", &|f| real(f.work_p95_ms));
        row("bytes sent down", &|f| f.bytes.to_string());
        let GuaranteeCounters {
            alerts_lost,
            unverified_run,
            healthy_restarted,
            forgeries_refused,
            forgeries_offered,
        } = self.promises;
        text + &format!(
            "\nAlerts lost: {alerts_lost}. Unverified code run: {unverified_run}. Healthy work restarted: \
             {healthy_restarted}. Forgeries refused: {forgeries_refused} of {forgeries_offered}."
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_violated_guarantee_is_reported() {
        let stats = DetectionRouteStats { alerts: 1, ..DetectionRouteStats::default() };
        let promises = GuaranteeCounters {
            forgeries_offered: 26,
            forgeries_refused: 26,
            ..GuaranteeCounters::default()
        };
        let outcome = Outcome { nodes: 13, took_ms: 1, on_board: stats, bent_pipe: stats, promises };
        assert_eq!(outcome.failed_checks(), Vec::<String>::new());
        let results = Results { outcome: outcome.clone(), urgent_job: UrgentJobReport::default() };
        assert_eq!(results.failed_checks(), ["the urgent job was not assigned to a satellite"]);
        let json = serde_json::to_value(&results).unwrap();
        assert!(json["promises"]["alertsLost"] == 0 && json["urgentJob"].is_object(), "{json}");
        let promises = GuaranteeCounters {
            alerts_lost: 1,
            unverified_run: 1,
            healthy_restarted: 1,
            forgeries_refused: 25,
            forgeries_offered: 26,
        };
        let none = DetectionRouteStats::default();
        assert_eq!(Outcome { on_board: none, bent_pipe: none, promises, ..outcome }.failed_checks().len(), 6);
    }
}
