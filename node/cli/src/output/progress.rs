//! Shows progress during a long wait: a spinner if standard error is a terminal, and occasional lines of text
//! otherwise.

use crate::output;
use indicatif::ProgressBar;
use std::time::{Duration, Instant};

/// Minimum time between two progress lines, and before the first, when standard error is not a terminal.
const PROGRESS_LINE_INTERVAL: Duration = Duration::from_secs(2);

/// A progress indicator. Dropping it clears the spinner.
pub struct Progress {
    spinner: ProgressBar,
    last_printed_time_and_text: (Instant, String),
}

impl Progress {
    pub fn new() -> Self {
        Self { spinner: output::spinner(), last_printed_time_and_text: (Instant::now(), String::new()) }
    }

    pub fn show(&mut self, text: &str) {
        if !self.spinner.is_hidden() {
            self.spinner.set_message(text.to_owned());
        } else if self.last_printed_time_and_text.0.elapsed() >= PROGRESS_LINE_INTERVAL
            && self.last_printed_time_and_text.1 != text
        {
            output::note(text);
            self.last_printed_time_and_text = (Instant::now(), text.to_owned());
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.spinner.finish_and_clear();
    }
}
