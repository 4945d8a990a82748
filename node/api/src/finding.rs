//! What was found of a node: how it is, and the command that mends it where it is not well.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// How much a finding matters; the worst last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// It was looked at, and is as it should be.
    Ok,
    /// The node takes part, and something should be mended.
    Warning,
    /// It does not take part, or will not for long.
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

/// One thing that was looked at.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Finding {
    /// What it is about, for programs: `clock`, `udp-blocked`, `disk`, …
    pub code: String,
    /// How much it matters.
    pub level: Level,
    /// What is so, and where, in words.
    pub what: String,
    /// What to do: a command, where there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fix: Option<String>,
}

impl Finding {
    /// It is as it should be.
    pub fn ok(code: &str, what: impl Into<String>) -> Self {
        Self { code: code.to_owned(), level: Level::Ok, what: what.into(), fix: None }
    }

    /// The node takes part, but for this.
    pub fn warning(code: &str, what: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { level: Level::Warning, fix: Some(fix.into()), ..Self::ok(code, what) }
    }

    /// The node does not take part, or not for long.
    pub fn error(code: &str, what: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { level: Level::Error, ..Self::warning(code, what, fix) }
    }

    /// Whether something is to be mended.
    pub fn is_wrong(&self) -> bool {
        self.level > Level::Ok
    }
}

/// Names in a sentence: `a, b and 3 more`.
#[doc(hidden)]
pub fn some_of(names: &[String]) -> String {
    const SHOWN: usize = 3;
    match names.len() {
        0 => "nobody".to_owned(),
        1..=SHOWN => match names.split_last() {
            Some((last, first)) if !first.is_empty() => format!("{} and {last}", first.join(", ")),
            _ => names.concat(),
        },
        all => format!("{} and {} more", names[..SHOWN].join(", "), all - SHOWN),
    }
}
