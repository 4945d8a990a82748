//! How results look: tables and colours for people on a terminal, JSON for programs.

use super::failure::Failure;
use comfy_table::presets::NOTHING;
use comfy_table::{Cell, Color, Table};
use indicatif::{ProgressBar, ProgressStyle};
use orbweave_host::api::types::{NodeState, Phase, ZoneState};
use owo_colors::OwoColorize;
use serde::Serialize;
use std::io::{self, IsTerminal, Write};

pub use orbweave_input::words::{age, bytes, moment, note, now_ms, round_trip, time_of_day};

/// The form of what is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// For people
    Text,
    /// For programs
    Json,
}

/// Prints to standard output. A reader that left is no error.
pub fn say(text: &str) -> Result<(), Failure> {
    say_bytes(text.as_bytes())
}

/// The same for what a program wrote, which need not be text.
pub fn say_bytes(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Err(e) if e.kind() == io::ErrorKind::BrokenPipe => Err(Failure::reader_left()),
        written => written.map_err(|e| Failure::new(format!("cannot write the result: {e}"))),
    }
}

/// Prints a value as JSON, over several lines.
pub fn say_json(value: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(value).map_err(Failure::new)?;
    say(&format!("{text}\n"))
}

/// Prints a value as JSON on one line.
pub fn say_json_line(value: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string(value).map_err(Failure::new)?;
    say(&format!("{text}\n"))
}

/// Prints for people what may go wrong later.
pub fn warn(text: &str) {
    note(&format!("{} {text}", paint(colour_on_stderr(), Paint::Yellow, "warning:")));
}

/// Colours that are used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Paint {
    /// Done, alive, running.
    Green,
    /// Under way, in doubt.
    Yellow,
    /// Failed, down.
    Red,
    /// What to do.
    Cyan,
    /// Beside the point.
    Dim,
}

fn colours_wanted() -> bool {
    let refused = std::env::var_os("NO_COLOR").is_some_and(|v| !v.is_empty());
    !refused && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}

/// Whether standard output takes colours.
pub fn colour_on_stdout() -> bool {
    io::stdout().is_terminal() && colours_wanted()
}

/// Whether standard error takes colours.
pub fn colour_on_stderr() -> bool {
    io::stderr().is_terminal() && colours_wanted()
}

/// The text in a colour, where colours are taken.
pub fn paint(colour: bool, paint: Paint, text: &str) -> String {
    match paint {
        _ if !colour => text.to_owned(),
        Paint::Green => text.green().to_string(),
        Paint::Yellow => text.yellow().to_string(),
        Paint::Red => text.red().to_string(),
        Paint::Cyan => text.cyan().to_string(),
        Paint::Dim => text.dimmed().to_string(),
    }
}

/// The colour of a phase.
pub fn phase_paint(phase: Phase) -> Paint {
    match phase {
        Phase::Running => Paint::Green,
        Phase::Failed => Paint::Red,
        Phase::Draining | Phase::Elsewhere => Paint::Dim,
        _ => Paint::Yellow,
    }
}

/// The colour of a member's state.
pub fn state_paint(state: NodeState) -> Paint {
    match state {
        NodeState::Alive => Paint::Green,
        NodeState::Suspect | NodeState::Overdue => Paint::Yellow,
        NodeState::Down => Paint::Red,
        NodeState::Dark | NodeState::Left => Paint::Dim,
    }
}

/// The colour of a zone's state.
pub fn zone_paint(state: ZoneState) -> Paint {
    match state {
        ZoneState::Alive => Paint::Green,
        ZoneState::Split => Paint::Yellow,
        ZoneState::Lost => Paint::Red,
    }
}

/// A cell of a table, in a colour where there is one.
pub fn cell(text: impl Into<String>, paint: Option<Paint>) -> Cell {
    let cell = Cell::new(text.into());
    match paint.filter(|_| colour_on_stdout()) {
        None => cell,
        Some(Paint::Green) => cell.fg(Color::Green),
        Some(Paint::Yellow) => cell.fg(Color::Yellow),
        Some(Paint::Red) => cell.fg(Color::Red),
        Some(Paint::Cyan) => cell.fg(Color::Cyan),
        Some(Paint::Dim) => cell.fg(Color::DarkGrey),
    }
}

/// A table without lines, as wide as what is in it.
pub fn table(header: &[&str], rows: Vec<Vec<Cell>>) -> String {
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

/// A line that shows what is waited for, and for how long; nothing off a terminal.
pub fn spinner() -> ProgressBar {
    let bar = ProgressBar::new_spinner();
    if let Ok(style) = ProgressStyle::with_template("{spinner} {msg} ({elapsed})") {
        bar.set_style(style);
    }
    bar.enable_steady_tick(std::time::Duration::from_millis(100));
    bar
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_has_no_lines_and_no_space_at_the_ends() {
        let rows = vec![vec![cell("hello", None), cell("1", Some(Paint::Green))]];
        assert_eq!(table(&["NAME", "N"], rows), "NAME   N\nhello  1\n");
    }
}
