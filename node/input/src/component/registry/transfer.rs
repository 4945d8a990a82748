//! Shows a progress bar for slow transfers.

use indicatif::{ProgressBar, ProgressStyle};
use std::time::{Duration, Instant};

/// Delay before the progress bar appears, so that short transfers show none.
const PROGRESS_BAR_DELAY: Duration = Duration::from_secs(1);

/// The progress bar of an upload to, or a download from, a registry.
pub struct Transfer {
    label: String,
    total_bytes: u64,
    started_at: Instant,
    progress_bar: Option<ProgressBar>,
}

impl Transfer {
    /// Starts tracking a transfer of `size` bytes. `label` describes it, as in "reading
    /// localhost:5000/app:1".
    pub fn new(label: String, size: u64) -> Self {
        Self { label, total_bytes: size, started_at: Instant::now(), progress_bar: None }
    }

    /// Sets the number of bytes transferred so far.
    pub fn set_progress(&mut self, bytes: u64) {
        if self.started_at.elapsed() < PROGRESS_BAR_DELAY {
            return;
        }
        let (label, size) = (&self.label, self.total_bytes);
        let bar = self.progress_bar.get_or_insert_with(|| {
            // Draws to standard error, and only if that is a terminal.
            let bar = ProgressBar::new(size).with_message(label.clone());
            let style = ProgressStyle::with_template("{msg} {wide_bar} {bytes} of {total_bytes} ({eta})");
            style.map(|style| bar.clone().with_style(style)).unwrap_or(bar)
        });
        bar.set_position(bytes);
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        if let Some(bar) = &self.progress_bar {
            bar.finish_and_clear();
        }
    }
}
