//! Complete scenario files. [`Schedule`] is a released type that cannot gain fields, so [`Scenario`] holds
//! the additional tables.

use super::{ConnectivityPlan, ScenarioError, Schedule, StorageTestPlan};
use serde::{Deserialize, Serialize};

/// A complete scenario file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scenario {
    /// All parts of the scenario file except the `[paths]` and `[data]` tables.
    pub schedule: Schedule,
    /// The `[paths]` table. Without it, hosts are linked directly and run no path selection.
    pub paths: Option<ConnectivityPlan>,
    /// The `[data]` table. Without it, no simulated storage clients run: only replicas use stores, and no
    /// objects are written.
    pub data: Option<StorageTestPlan>,
}

/// The `[paths]` and `[data]` tables of a scenario file, which are not part of a [`Schedule`].
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct NonScheduleTables {
    paths: Option<ConnectivityPlan>,
    data: Option<StorageTestPlan>,
}

impl From<Schedule> for Scenario {
    fn from(schedule: Schedule) -> Self {
        Self { schedule, paths: None, data: None }
    }
}

impl Scenario {
    /// Parses and validates a scenario file. Errors name the line and the field.
    pub fn parse(text: &str) -> Result<Self, ScenarioError> {
        let (tables, rest) = split_off_non_schedule_tables(text);
        let schedule = Schedule::parse(&rest)?;
        let NonScheduleTables { paths, data } =
            toml::from_str(&tables).map_err(|e| ScenarioError::Toml(e.to_string()))?;
        let error = |table: &str, why| {
            let line = text.lines().position(|line| parse_table_name(line) == Some(table)).unwrap_or(0) + 1;
            ScenarioError::Field { line, field: table.into(), why }
        };
        paths.iter().try_for_each(|plan| plan.validate(&schedule)).map_err(|why| error("paths", why))?;
        data.iter().try_for_each(|plan| plan.validate(&schedule)).map_err(|why| error("data", why))?;
        Ok(Self { schedule, paths, data })
    }

    /// Formats the scenario as TOML.
    pub fn to_toml(&self) -> String {
        let schedule = self.schedule.to_toml();
        if self.paths.is_none() && self.data.is_none() {
            return schedule;
        }
        let tables =
            toml::to_string(&NonScheduleTables { paths: self.paths.clone(), data: self.data.clone() });
        format!("{schedule}\n{}", tables.unwrap_or_else(|error| format!("# {error}\n")))
    }
}

/// Returns the name of the top-level table if `line` is a table header.
fn parse_table_name(line: &str) -> Option<&str> {
    let name = line.trim_start().strip_prefix('[')?.trim_start_matches(['[', ' ']);
    // Lines of a nested array start with a bracket too, but never continue with a letter.
    name.split(['.', ']', ' ']).next().filter(|name| name.starts_with(|c: char| c.is_ascii_alphabetic()))
}

/// Splits a scenario file into the text of the `[paths]` and `[data]` tables and the remaining text. In each
/// part, blank lines replace the lines of the other part, so that errors report the original line numbers.
fn split_off_non_schedule_tables(text: &str) -> (String, String) {
    let (mut tables, mut rest, mut is_table) = (String::new(), String::new(), false);
    for line in text.lines() {
        is_table = parse_table_name(line).map_or(is_table, |name| matches!(name, "paths" | "data"));
        if is_table { &mut tables } else { &mut rest }.push_str(line);
        tables.push('\n');
        rest.push('\n');
    }
    (tables, rest)
}
