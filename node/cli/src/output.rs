//! Output formatting: tables and colours for terminals, and JSON for scripts.

pub(crate) mod failure;
pub(crate) mod hints;
pub(crate) mod progress;

use comfy_table::presets::NOTHING;
use comfy_table::{Cell, Color, Table};
use indicatif::{ProgressBar, ProgressStyle};
use orbweave_api::finding::Finding;
use orbweave_api::types::{NodeState, Phase, ZoneState};
use orbweave_failure::Failure;
use orbweave_host::doctor::stores;
use owo_colors::OwoColorize;
use serde::Serialize;
use std::io::{self, IsTerminal, Write};

pub use orbweave_input::words::{age, bytes, moment, note, now_ms, round_trip, time_of_day};

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Human-readable text
    Text,
    /// Machine-readable JSON
    Json,
}

/// Prints text to standard output. If the pipe is closed, returns a `Failure` that ends the command without
/// an error message.
pub fn print(text: &str) -> Result<(), Failure> {
    print_bytes(text.as_bytes())
}

/// Prints raw bytes to standard output, such as a guest's output. Handles errors like [`print()`].
pub fn print_bytes(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Err(e) if e.kind() == io::ErrorKind::BrokenPipe => Err(Failure::reader_left()),
        written => written.map_err(|e| Failure::new(format!("cannot write the result: {e}"))),
    }
}

/// Prints a value as indented JSON.
pub fn print_json(value: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(value).map_err(Failure::new)?;
    print(&format!("{text}\n"))
}

/// Prints a value as JSON on one line.
pub fn print_json_line(value: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string(value).map_err(Failure::new)?;
    print(&format!("{text}\n"))
}

/// Prints a warning to standard error.
pub fn warn(text: &str) {
    note(&format!("{} {text}", colourise(colour_on_stderr(), TextColour::Yellow, "warning:")));
}

/// The colours used in terminal output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TextColour {
    /// The colour for a state that is good: succeeded, alive or running.
    Green,
    /// The colour for a state that is in progress or uncertain.
    Yellow,
    /// The colour for a state that is bad: failed or down.
    Red,
    /// The colour for a suggested action.
    Cyan,
    /// Dimmed text, for secondary information.
    Dim,
}

fn colours_enabled() -> bool {
    let refused = std::env::var_os("NO_COLOR").is_some_and(|v| !v.is_empty());
    !refused && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}

/// Returns whether to use colour on standard output.
pub fn colour_on_stdout() -> bool {
    io::stdout().is_terminal() && colours_enabled()
}

/// Returns whether to use colour on standard error.
pub fn colour_on_stderr() -> bool {
    io::stderr().is_terminal() && colours_enabled()
}

/// Returns the text in the colour `paint`, or unchanged if `colour` is false.
pub fn colourise(colour: bool, paint: TextColour, text: &str) -> String {
    match paint {
        _ if !colour => text.to_owned(),
        TextColour::Green => text.green().to_string(),
        TextColour::Yellow => text.yellow().to_string(),
        TextColour::Red => text.red().to_string(),
        TextColour::Cyan => text.cyan().to_string(),
        TextColour::Dim => text.dimmed().to_string(),
    }
}

/// Returns the colour in which a replica's phase is displayed.
pub fn phase_colour(phase: Phase) -> TextColour {
    match phase {
        Phase::Running => TextColour::Green,
        Phase::Failed => TextColour::Red,
        Phase::Draining | Phase::Elsewhere => TextColour::Dim,
        _ => TextColour::Yellow,
    }
}

/// Returns the colour in which a member's state is displayed.
pub fn node_state_colour(state: NodeState) -> TextColour {
    match state {
        NodeState::Alive => TextColour::Green,
        NodeState::Suspect | NodeState::Overdue => TextColour::Yellow,
        NodeState::Down => TextColour::Red,
        NodeState::Dark | NodeState::Left => TextColour::Dim,
    }
}

/// Returns the colour in which a zone's state is displayed.
pub fn zone_state_colour(state: ZoneState) -> TextColour {
    match state {
        ZoneState::Alive => TextColour::Green,
        ZoneState::Split => TextColour::Yellow,
        ZoneState::Lost => TextColour::Red,
    }
}

/// Creates a table cell. The colour applies only if standard output uses colour.
pub fn cell(text: impl Into<String>, paint: Option<TextColour>) -> Cell {
    let cell = Cell::new(text.into());
    match paint.filter(|_| colour_on_stdout()) {
        None => cell,
        Some(TextColour::Green) => cell.fg(Color::Green),
        Some(TextColour::Yellow) => cell.fg(Color::Yellow),
        Some(TextColour::Red) => cell.fg(Color::Red),
        Some(TextColour::Cyan) => cell.fg(Color::Cyan),
        Some(TextColour::Dim) => cell.fg(Color::DarkGrey),
    }
}

/// Formats a borderless table whose columns fit their contents.
pub fn format_table(header: &[&str], rows: Vec<Vec<Cell>>) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(header.iter().copied().map(Cell::new).collect::<Vec<_>>());
    if colour_on_stdout() {
        table.enforce_styling();
    } else {
        table.force_no_tty();
    }
    for row in rows {
        table.add_row(row);
    }
    for index in 0..header.len() {
        if let Some(column) = table.column_mut(index) {
            column.set_padding((0, 2));
        }
    }
    let mut text = String::new();
    for line in table.lines() {
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

/// Creates a spinner with a message and the elapsed time. It is hidden unless standard error is a terminal.
pub fn spinner() -> ProgressBar {
    let bar = ProgressBar::new_spinner();
    if let Ok(style) = ProgressStyle::with_template("{spinner} {msg} ({elapsed})") {
        bar.set_style(style);
    }
    bar.enable_steady_tick(std::time::Duration::from_millis(100));
    bar
}

/// Returns whether a finding makes `doctor` exit with code 1. This is true of all warnings and errors except
/// the warning that data has a single copy, because a mesh may legitimately be too small for three copies.
pub fn is_failing_finding(finding: &Finding) -> bool {
    finding.is_wrong() && finding.code != stores::SINGLE_COPY_FINDING_CODE
}

/// Formats a host message about a guest, which may have several lines, such as a backtrace. Continuation
/// lines are indented so that they cannot be mistaken for separate entries.
pub fn format_runtime_log_message(text: &str) -> String {
    text.lines().map(sanitise_for_terminal).collect::<Vec<_>>().join("\n    ")
}

/// Replaces control characters other than tabs, so that text from guests and peers cannot control the
/// terminal.
pub fn sanitise_for_terminal(text: &str) -> String {
    let is_bidi_control = |c| matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    text.chars()
        .map(|c| if (c.is_control() && c != '\t') || is_bidi_control(c) { '\u{fffd}' } else { c })
        .collect()
}

/// Returns `name`, or `fallback` if it is empty.
pub fn name_or_fallback(name: &str, fallback: &str) -> String {
    if name.is_empty() { fallback.to_owned() } else { name.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_has_no_lines_and_no_space_at_the_ends() {
        let rows = vec![vec![cell("hello", None), cell("1", Some(TextColour::Green))]];
        assert_eq!(format_table(&["NAME", "N"], rows), "NAME   N\nhello  1\n");
    }
}
