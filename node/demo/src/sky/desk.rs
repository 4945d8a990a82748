//! Where alerts arrive: a service in the clouds that prints each, as its nodes tell.

use super::board::Board;
use super::tally::{Alert, Way};
use orbweave_api::Client;
use orbweave_api::client::Item;
use orbweave_api::types::LogLine;
use orbweave_model::Wall;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// The service.
pub const DESK: &str = "alert-desk";
/// Before a stream that broke is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(500);

/// Counts the alerts that arrive at a node, until the handle is dropped.
pub fn follow(board: Arc<Board>, client: Client) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(async move {
        loop {
            if let Ok(mut lines) = client.lines(&format!("/v1/logs?workload={DESK}&follow=true")).await {
                while let Ok(Some(item)) = lines.next::<LogLine>().await {
                    if let Item::Value(line) = item {
                        arrived(&board, &line);
                    }
                }
            }
            sleep(REOPEN_PAUSE).await;
        }
    }))
}

fn arrived(board: &Board, line: &LogLine) {
    let Some((way, number)) = read(&line.text) else { return };
    let at = board.heavens.since(Wall(line.at_ms));
    let contact = |satellite| board.heavens.last_pass(satellite, at).map_or(0, |pass| pass.begins);
    board.tally(|tally| tally.on_alert(way, number, at, contact));
}

/// A line of `print-message`: the id of the message, its topic and its text.
fn read(line: &str) -> Option<(Way, u32)> {
    let mut words = line.splitn(3, ' ').skip(1);
    let way = match words.next()? {
        "alerts.on-board" => Way::OnBoard,
        "alerts.on-land" => Way::BentPipe,
        _ => return None,
    };
    let alert: Alert = serde_json::from_str(words.next()?).ok()?;
    Some((way, alert.image.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_says_which_photo_an_alert_is_about_and_where_the_ships_were_found() {
        let text = r#"{"image":"17","width":320,"height":240,"count":1,"boxes":[[1,2,3,4]],"tookMs":9}"#;
        assert_eq!(read(&format!("ab12 alerts.on-board {text}")), Some((Way::OnBoard, 17)));
        assert_eq!(read(&format!("ab12 alerts.on-land {text}")), Some((Way::BentPipe, 17)));
        assert_eq!(read("ab12 alerts.on-land no alert"), None);
        assert_eq!(read("a host says something"), None);
    }
}
