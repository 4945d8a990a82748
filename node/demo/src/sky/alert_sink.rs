//! Tracks alert arrivals by following the logs of the cloud service that prints each alert.

use super::board::StatusBoard;
use super::tally::{Alert, Way};
use orbweave_api::Client;
use orbweave_api::client::Item;
use orbweave_api::types::LogLine;
use orbweave_model::Wall;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// The name of the service that receives the alerts.
pub const ALERT_SERVICE_NAME: &str = "alert-desk";
/// Delay before a broken log stream is reopened.
const LOG_STREAM_RECONNECT_DELAY: Duration = Duration::from_millis(500);

/// Follows the alert service's log on a node and counts the alerts that arrive there, until the returned
/// handle is dropped.
pub fn follow_alerts(board: Arc<StatusBoard>, client: Client) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(async move {
        loop {
            if let Ok(mut lines) =
                client.lines(&format!("/v1/logs?workload={ALERT_SERVICE_NAME}&follow=true")).await
            {
                while let Ok(Some(item)) = lines.next::<LogLine>().await {
                    if let Item::Value(line) = item {
                        record_alert_arrival(&board, &line);
                    }
                }
            }
            sleep(LOG_STREAM_RECONNECT_DELAY).await;
        }
    }))
}

fn record_alert_arrival(board: &StatusBoard, line: &LogLine) {
    let Some((route, number)) = parse_alert_line(&line.text) else { return };
    let at = board.orbit_simulation.elapsed_ms(Wall(line.at_ms));
    let contact = |satellite| board.orbit_simulation.last_pass(satellite, at).map_or(0, |pass| pass.begins);
    board.with_photo_delivery_log(|tally| tally.on_alert_arrived(route, number, at, contact));
}

/// Parses a log line of the `print-message` component, which consists of a message's ID, topic and text.
/// Returns the alert's detection route and the photo's number.
fn parse_alert_line(line: &str) -> Option<(Way, u32)> {
    let mut words = line.splitn(3, ' ').skip(1);
    let route = match words.next()? {
        "alerts.on-board" => Way::OnBoard,
        "alerts.on-land" => Way::BentPipe,
        _ => return None,
    };
    let alert: Alert = serde_json::from_str(words.next()?).ok()?;
    Some((route, alert.image.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_line_yields_the_photo_number_and_the_route() {
        let text = r#"{"image":"17","width":320,"height":240,"count":1,"boxes":[[1,2,3,4]],"tookMs":9}"#;
        assert_eq!(parse_alert_line(&format!("ab12 alerts.on-board {text}")), Some((Way::OnBoard, 17)));
        assert_eq!(parse_alert_line(&format!("ab12 alerts.on-land {text}")), Some((Way::BentPipe, 17)));
        assert_eq!(parse_alert_line("ab12 alerts.on-land no alert"), None);
        assert_eq!(parse_alert_line("a host says something"), None);
    }
}
