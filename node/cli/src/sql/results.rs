//! Prints the results of statements.

use crate::output::{self, Format, TextColour, cell, format_table, sanitise_for_terminal};
use comfy_table::Cell;
use orbweave_api::sql::{SqlResult, SqlValue};
use orbweave_failure::Failure;

/// Maximum number of characters in a table's cell, to which every other cell of its column is padded.
const CELL_CHARS_MAX: usize = 2_000;

/// Prints a table, or one line of JSON.
pub(super) fn print(result: &SqlResult, format: Format) -> Result<(), Failure> {
    if format == Format::Json {
        return output::print_json_line(result);
    }
    if !result.columns.is_empty() {
        let header: Vec<String> = result.columns.iter().map(|name| sanitise_for_terminal(name)).collect();
        let header: Vec<&str> = header.iter().map(String::as_str).collect();
        let rows = result.rows.iter().map(|row| row.iter().map(value_cell).collect());
        output::print(&format_table(&header, rows.collect()))?;
    }
    if let Some(count) = result.changes {
        output::note(&format!("{count} row{} changed", if count == 1 { "" } else { "s" }));
    }
    Ok(())
}

fn value_cell(value: &SqlValue) -> Cell {
    let mut text = match value {
        SqlValue::Null => return cell("NULL", Some(TextColour::Dim)),
        SqlValue::Integer(number) => number.to_string(),
        SqlValue::Real(number) => format!("{number:?}"),
        SqlValue::Text(text) => text.lines().map(sanitise_for_terminal).collect::<Vec<_>>().join("\n"),
        SqlValue::Blob { hex } => format!("x'{}'", sanitise_for_terminal(hex)),
        SqlValue::Infinite { real } => sanitise_for_terminal(real),
    };
    if let Some((end, _)) = text.char_indices().nth(CELL_CHARS_MAX) {
        text.replace_range(end.., "… (see -o json)");
    }
    cell(text, None)
}
