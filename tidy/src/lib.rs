//! Repository rules, enforced as tests.
//!
//! Every check is a pure function from text (or the output of `cargo metadata`) to a list of [`Finding`]s,
//! which is empty if the rule is met. The tests in `tests/` run each check on the repository, and on a sample
//! that must fail to show that the check works.
//!
//! ```
//! use orbweave_tidy::calls;
//!
//! let clean = "fn later(now: Mono) -> Mono { now + STEP } // not Instant::now()";
//! assert!(calls::ambient("mesh/state/src/timer.rs", clean).is_empty());
//!
//! let ambient = "fn later() -> Instant { Instant::now() + STEP }";
//! let findings = calls::ambient("mesh/state/src/timer.rs", ambient);
//! assert!(findings[0].to_string().starts_with("mesh/state/src/timer.rs:1: "));
//! ```

pub mod arrows;
pub mod calls;
pub mod compat;
pub mod cycles;
pub mod docs;
pub mod features;
pub mod files;
pub mod imports;
pub mod licences;
pub mod manifest;
pub mod metadata;
pub mod parts;
pub mod rust_text;
pub mod tree;

use std::fmt;

/// A rule violation and its location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The location: a file, a `file:line` pair, or a crate name.
    pub location: String,
    /// Description of the violation and its fix.
    pub message: String,
}

impl Finding {
    /// Creates a finding about a whole file or crate.
    pub fn new(location: impl Into<String>, message: impl Into<String>) -> Self {
        Self { location: location.into(), message: message.into() }
    }

    /// Creates a finding at a 1-based line number.
    pub fn at(path: &str, line: usize, message: impl Into<String>) -> Self {
        Self::new(format!("{path}:{line}"), message)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.location, self.message)
    }
}

/// Asserts that there are no findings.
///
/// # Panics
///
/// Panics if `findings` is not empty, printing one finding per line.
#[track_caller]
pub fn assert_clean(findings: &[Finding]) {
    let lines: Vec<String> = findings.iter().map(Finding::to_string).collect();
    assert!(lines.is_empty(), "\n{}", lines.join("\n"));
}
