//! The demo's timeline on standard error: lines with the time since the start, and a spinner below them on a
//! terminal.

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use orbweave_api::event::{NodeEvent, NodeEventKind};
use orbweave_model::NodeId;
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns the milliseconds since the Unix epoch, from the system clock that the demo shares with its nodes.
pub fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Prints the demo's timeline to standard error.
pub struct Timeline {
    spinner: Option<ProgressBar>,
    started_at_ms: u64,
    node_names: Mutex<BTreeMap<NodeId, String>>,
}

impl Timeline {
    /// Creates a timeline that starts at the current time.
    pub fn new() -> Self {
        let bar = std::io::stderr().is_terminal().then(|| {
            let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
            let style = ProgressStyle::with_template("{spinner} {msg}")
                .unwrap_or_else(|_| ProgressStyle::default_spinner());
            bar.set_style(style);
            bar.enable_steady_tick(Duration::from_millis(120));
            bar
        });
        Self { spinner: bar, started_at_ms: now_ms(), node_names: Mutex::default() }
    }

    /// Sets the display name of a node.
    pub fn set_node_name(&self, node: NodeId, name: &str) {
        self.node_names.lock().unwrap_or_else(PoisonError::into_inner).insert(node, name.to_owned());
    }

    /// Returns a node's display name, or its short ID if it has none.
    pub fn node_name(&self, node: NodeId) -> String {
        let names = self.node_names.lock().unwrap_or_else(PoisonError::into_inner);
        names.get(&node).cloned().unwrap_or_else(|| node.short())
    }

    /// Prints a line without a timestamp.
    pub fn print_without_timestamp(&self, text: &str) {
        match &self.spinner {
            Some(bar) => bar.suspend(|| eprintln!("{text}")),
            None => eprintln!("{text}"),
        }
    }

    /// Prints a line from the demo itself, with the current time.
    pub fn print_line(&self, text: &str) {
        self.print_timestamped(now_ms(), "demo", text);
    }

    /// Prints a line with the given timestamp and source.
    pub fn print_timestamped(&self, at_ms: u64, source: &str, text: &str) {
        let since = Duration::from_millis(at_ms.saturating_sub(self.started_at_ms));
        self.print_without_timestamp(&format!("{:>9.3} s  {source:<4}  {text}", since.as_secs_f64()));
    }

    /// Prints a node's event if its kind is relevant to the demo.
    pub fn print_event(&self, event: &NodeEvent) {
        if is_event_shown(event.kind) {
            self.print_timestamped(event.at_ms, &self.node_name(event.node), &self.format_event(event));
        }
    }

    /// Sets the message next to the spinner.
    pub fn set_spinner_message(&self, text: String) {
        if let Some(bar) = &self.spinner {
            bar.set_message(text);
        }
    }

    /// Removes the spinner.
    pub fn remove_spinner(&self) {
        if let Some(bar) = &self.spinner {
            bar.finish_and_clear();
        }
    }

    fn format_event(&self, event: &NodeEvent) -> String {
        let mut text = format!("{:<15} {}", event.kind.to_string(), event.text);
        if let Some(about) = event.about {
            text.push_str(&format!(" [{}]", self.node_name(about)));
        }
        if let Some(took_ms) = event.took_ms {
            text.push_str(&format!(" ({took_ms} ms)"));
        }
        if let Some(cause) = &event.cause {
            text.push_str(&format!(": {cause}"));
        }
        text
    }
}

/// Returns whether the timeline shows events of this kind: those about slot ownership, failure detection,
/// placement, fetching, compilation, starts, first responses, retries and rejections.
fn is_event_shown(kind: NodeEventKind) -> bool {
    use NodeEventKind::*;
    matches!(
        kind,
        MemberSuspect
            | MemberDown
            | MemberUp
            | OfferSent
            | OfferRefused
            | Claim
            | ClaimReleased
            | FetchStarted
            | FetchDone
            | FetchFailed
            | Compiled
            | Started
            | Failed
            | AnsweredFirstRequest
            | Drained
            | Stopped
            | ReleaseRefused
            | RecordRefused
            | RequestRetried
            | SelfDoubt
            | SelfDoubtOver
            | Cordon
            | Quota
            | RolledBack
    )
}
