//! Groups the events of a run into rows of timeline markers, such as power, links and operator actions.

use super::recording::RunRecording;
use crate::schedule::{Action, Schedule};

/// A marker for one event on the timeline.
#[derive(Debug)]
pub(super) struct EventMarker {
    pub at_ms: u64,
    pub css_class: &'static str,
    pub tooltip: String,
}

/// Returns the rows of event markers. Empty rows are omitted.
pub(super) fn event_rows(
    schedule: &Schedule,
    recording: &RunRecording,
) -> Vec<(&'static str, Vec<EventMarker>)> {
    const ROW_LABELS: [&str; 6] = ["power", "links", "link quality", "machines", "attacks", "operators"];
    let mut rows: Vec<(&'static str, Vec<EventMarker>)> = ROW_LABELS.map(|name| (name, Vec::new())).into();
    let mut put = |row: &str, at_ms: u64, class: &'static str, tooltip: String| {
        if let Some((_, marks)) = rows.iter_mut().find(|(name, _)| *name == row) {
            marks.push(EventMarker { at_ms, css_class: class, tooltip });
        }
    };
    // Use the recorded crashes and starts: periodic kills are not among the schedule's events, and not every
    // event takes effect.
    for (at, host) in &recording.host_stops {
        put("power", *at, "bad", format!("{host} loses power"));
    }
    for (at, host) in &recording.host_restarts {
        put("power", *at, "good", format!("{host} starts"));
    }
    for event in &schedule.events {
        if let Some((row, class)) = marker_row_and_css_class(&event.action) {
            put(row, event.at_ms, class, format!("{:?}", event.action));
        }
    }
    rows.retain(|(_, marks)| !marks.is_empty());
    rows
}

/// Returns the timeline row's label and the CSS class for an action's marker. Returns `None` if the marker is
/// derived from the recorded run instead of the schedule.
fn marker_row_and_css_class(action: &Action) -> Option<(&'static str, &'static str)> {
    Some(match action {
        Action::Crash(_) | Action::Start(_) => return None,
        Action::Replace { .. } => ("power", "good"),
        Action::Leave(_) => ("power", "people"),
        Action::Cut { .. } | Action::Split(_) => ("links", "bad"),
        Action::Mend { .. } | Action::Join(_) | Action::MendAll => ("links", "good"),
        Action::Weather(line) if *line == Default::default() => ("link quality", "good"),
        Action::Weather(_) => ("link quality", "bad"),
        Action::SlowDisk { ms: 0, .. } | Action::FreeDisk(_) | Action::Repair(_) | Action::Thaw(_) => {
            ("machines", "good")
        }
        Action::Admit { .. } => ("attacks", "bad"),
        Action::Topics(_)
        | Action::Stores(_)
        | Action::Deploy(_)
        | Action::RunJob { .. }
        | Action::ChangeVoters { .. }
        | Action::Delete { .. }
        | Action::RevokeNode { .. }
        | Action::Cordon { .. }
        | Action::Quota { .. }
        | Action::RevokePublisher { .. } => ("operators", "people"),
        // Faults of disks, clocks and executors, and frozen hosts.
        _ => ("machines", "bad"),
    })
}
