//! The report, as text and as JSON.

use crate::suite::SkippedProgram;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;

/// Results of all programs.
#[derive(Serialize)]
pub struct Report {
    /// Version of wasmtime used for comparison, if any.
    pub wasmtime: Option<String>,
    pub programs: Vec<Row>,
    pub left_out: Vec<SkippedProgram>,
}

/// Results of one program under Orbweave and under wasmtime.
#[derive(Serialize)]
pub struct Row {
    pub name: String,
    pub orbweave: Outcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wasmtime: Option<Outcome>,
}

/// Result of running one program under one runtime.
#[derive(Serialize)]
pub struct Outcome {
    pub passed: bool,
    /// Reason for the failure, if the program did not pass.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

impl Row {
    fn passed_under_wasmtime(&self) -> Option<bool> {
        self.wasmtime.as_ref().map(|outcome| outcome.passed)
    }
}

impl Report {
    /// Returns whether all programs passed, ignoring those that also fail under wasmtime.
    pub fn is_success(&self) -> bool {
        self.programs.iter().all(|row| row.orbweave.passed || row.passed_under_wasmtime() == Some(false))
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(if self.passed { "passes" } else { "FAILS" })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self.programs.iter().map(|row| row.name.len()).max().unwrap_or(0);
        writeln!(f, "{:width$}  orbweave  {}", "program", self.wasmtime.as_deref().unwrap_or(""))?;
        for Row { name, orbweave, wasmtime } in &self.programs {
            write!(f, "{name:width$}  {orbweave:8}")?;
            wasmtime.iter().try_for_each(|reference| write!(f, "  {reference}"))?;
            writeln!(f)?;
        }
        for Row { name, orbweave, wasmtime } in &self.programs {
            let reference = wasmtime.iter().map(|reference| ("wasmtime", reference));
            for (runtime, outcome) in [("orbweave", orbweave)].into_iter().chain(reference) {
                if let Some(why) = &outcome.why {
                    writeln!(f, "\n{name}, {runtime}: {why}")?;
                }
            }
        }
        let passed = self.programs.iter().filter(|row| row.orbweave.passed).count();
        write!(f, "\n{passed} of {} programs pass", self.programs.len())?;
        if self.wasmtime.is_some() {
            let reference =
                self.programs.iter().filter(|row| row.passed_under_wasmtime() == Some(true)).count();
            let differ = self
                .programs
                .iter()
                .filter(|row| row.passed_under_wasmtime() != Some(row.orbweave.passed))
                .count();
            write!(f, ", {reference} under wasmtime; {differ} differ")?;
        }
        let mut skipped = BTreeMap::<_, u32>::new();
        for program in &self.left_out {
            *skipped.entry(program.wants).or_default() += 1;
        }
        if skipped.is_empty() {
            return writeln!(f);
        }
        let skipped: Vec<_> =
            skipped.iter().map(|(wants, count)| format!("{count} that need {wants}")).collect();
        writeln!(f, "; skipped: {}", skipped.join(", "))
    }
}
