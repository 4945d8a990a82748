//! Prints the number of photos and alerts to the terminal.

use super::board::StatusBoard;
use super::tally::Way;
use crate::journal::EventJournal;
use crate::timeline::Timeline;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// Number of status updates between two printed status lines. The updates in between appear only next to the
/// spinner.
const STATUS_UPDATES_PER_PRINTED_LINE: u32 = 15;
/// Interval between status updates.
const STATUS_UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// Reports the number of photos and alerts periodically, until the returned handle is dropped.
pub fn spawn_progress_reporter(
    board: Arc<StatusBoard>,
    journal: Arc<EventJournal>,
    timeline: Arc<Timeline>,
) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(async move {
        for tick in 1.. {
            sleep(STATUS_UPDATE_INTERVAL).await;
            board.update_restart_count(&journal);
            let stats = board.with_photo_delivery_log(|tally| tally.route_stats(Way::OnBoard));
            let text = format!(
                "{} photos, {} alerts on the ground, {} waiting for a station",
                stats.images, stats.alerts, stats.waiting
            );
            if tick % STATUS_UPDATES_PER_PRINTED_LINE == 0 {
                timeline.print_line(&text);
            }
            timeline.set_spinner_message(text);
        }
    }))
}
