//! What came of it: the figures, and whether all that was promised held.

use super::board::Promises;
use super::tally::Figures;
use serde::Serialize;

/// The figures of one run, as the last line of `--headless` has them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Outcome {
    /// Node processes.
    pub nodes: usize,
    /// From the start to the end of the script, in real time.
    pub took_ms: u64,
    /// Ships found on satellites.
    pub on_board: Figures,
    /// Ships found on the ground, on photos that were sent down.
    pub bent_pipe: Figures,
    /// What was promised.
    pub promises: Promises,
}

impl Outcome {
    /// What was not as it must be.
    pub fn faults(&self) -> Vec<String> {
        let Promises { alerts_lost, unverified_run, healthy_restarted, forgeries_refused, forgeries_offered } =
            self.promises;
        let rules = [
            (self.on_board.alerts > 0, "no alert of a satellite arrived".to_owned()),
            (self.bent_pipe.alerts > 0, "no ship was found on a photo that was sent down".to_owned()),
            (alerts_lost == 0, format!("{alerts_lost} alerts were lost")),
            (unverified_run == 0, format!("{unverified_run} instances of unverified code ran")),
            (
                healthy_restarted == 0,
                format!("{healthy_restarted} instances were restarted on healthy nodes"),
            ),
            (forgeries_offered > 0, "no forgery was offered".to_owned()),
            (
                forgeries_refused == forgeries_offered,
                format!(
                    "{} of {forgeries_offered} forgeries were not refused",
                    forgeries_offered - forgeries_refused
                ),
            ),
        ];
        rules.into_iter().filter(|(holds, _)| !holds).map(|(_, fault)| fault).collect()
    }

    /// The same for people.
    pub fn told(&self) -> String {
        let minutes =
            |ms: Option<u64>| ms.map_or("-".to_owned(), |ms| format!("{} min", ms.div_ceil(60_000)));
        let real = |ms: Option<u64>| ms.map_or("-".to_owned(), |ms| format!("{ms} ms"));
        let mut text = format!("\n{:<36}{:>14}{:>14}\n", "", "on board", "bent pipe");
        let mut row = |name: &str, of: &dyn Fn(&Figures) -> String| {
            text.push_str(&format!("{name:<36}{:>14}{:>14}\n", of(&self.on_board), of(&self.bent_pipe)));
        };
        row("images", &|f| f.images.to_string());
        row("alerts on the ground", &|f| f.alerts.to_string());
        row("still on their way", &|f| f.waiting.to_string());
        row("wait for a station, p50 (sky)", &|f| minutes(f.wait_p50_ms));
        row("wait for a station, p95 (sky)", &|f| minutes(f.wait_p95_ms));
        row("finding and sending, p50 (real)", &|f| real(f.work_p50_ms));
        row("finding and sending, p95 (real)", &|f| real(f.work_p95_ms));
        row("bytes sent down", &|f| f.bytes.to_string());
        let Promises { alerts_lost, unverified_run, healthy_restarted, forgeries_refused, forgeries_offered } =
            self.promises;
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
    fn each_promise_that_did_not_hold_is_named() {
        let figures = Figures { alerts: 1, ..Figures::default() };
        let promises = Promises { forgeries_offered: 26, forgeries_refused: 26, ..Promises::default() };
        let outcome = Outcome { nodes: 13, took_ms: 1, on_board: figures, bent_pipe: figures, promises };
        assert_eq!(outcome.faults(), Vec::<String>::new());
        let promises = Promises {
            alerts_lost: 1,
            unverified_run: 1,
            healthy_restarted: 1,
            forgeries_refused: 25,
            forgeries_offered: 26,
        };
        let none = Figures::default();
        assert_eq!(Outcome { on_board: none, bent_pipe: none, promises, ..outcome }.faults().len(), 6);
    }
}
