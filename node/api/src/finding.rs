//! Results of a node's health checks, each with a fix if it reports a problem.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The severity of a finding, from least to most severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// The check passed.
    Ok,
    /// The node participates in the mesh, but has a problem that should be fixed.
    Warning,
    /// The node cannot participate in the mesh, or soon will be unable to.
    Error,
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Ok => "ok",
            Self::Warning => "warning",
            Self::Error => "error",
        })
    }
}

/// The result of one health check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Finding {
    /// A machine-readable identifier of the check: `clock`, `udp-blocked`, `disk`, …
    pub code: String,
    /// The severity of the finding.
    pub level: Level,
    /// A human-readable description of the finding.
    pub what: String,
    /// The suggested fix, as a command if possible.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fix: Option<String>,
}

impl Finding {
    /// Creates a finding for a check that passed.
    pub fn ok(code: &str, what: impl Into<String>) -> Self {
        Self { code: code.to_owned(), level: Level::Ok, what: what.into(), fix: None }
    }

    /// Creates a finding for a problem that does not keep the node from participating in the mesh.
    pub fn warning(code: &str, what: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { level: Level::Warning, fix: Some(fix.into()), ..Self::ok(code, what) }
    }

    /// Creates a finding for a problem that keeps the node from participating in the mesh, or soon will.
    pub fn error(code: &str, what: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { level: Level::Error, ..Self::warning(code, what, fix) }
    }

    /// Returns whether the finding is a warning or an error.
    pub fn is_wrong(&self) -> bool {
        self.level > Level::Ok
    }
}

/// Formats names as an abbreviated list: `a, b and 3 more`.
#[doc(hidden)]
pub fn format_names(names: &[String]) -> String {
    const NAMES_SHOWN_MAX: usize = 3;
    match names.len() {
        0 => "none".to_owned(),
        1..=NAMES_SHOWN_MAX => match names.split_last() {
            Some((last, first)) if !first.is_empty() => format!("{} and {last}", first.join(", ")),
            _ => names.concat(),
        },
        count => format!("{} and {} more", names[..NAMES_SHOWN_MAX].join(", "), count - NAMES_SHOWN_MAX),
    }
}
