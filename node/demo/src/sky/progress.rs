//! Tells the terminal how far the photos are.

use super::board::Board;
use super::tally::Way;
use crate::journal::Journal;
use crate::show::Show;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// A line comes after so many looks.
const LINE_EVERY: u32 = 15;
/// Between two looks.
const LOOK: Duration = Duration::from_secs(1);

/// Says how many photos and alerts there are, until the handle is dropped.
pub fn tell(board: Arc<Board>, journal: Arc<Journal>, show: Arc<Show>) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(async move {
        for look in 1.. {
            sleep(LOOK).await;
            board.count_restarts(&journal);
            let figures = board.tally(|tally| tally.figures(Way::OnBoard));
            let text = format!(
                "{} photos, {} alerts on the ground, {} wait for a station",
                figures.images, figures.alerts, figures.waiting
            );
            if look % LINE_EVERY == 0 {
                show.line(&text);
            }
            show.status(text);
        }
    }))
}
