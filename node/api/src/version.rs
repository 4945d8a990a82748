//! The program's version, as `--version`, `status`, `nodes` and `doctor` show it.

use std::sync::OnceLock;

static VERSION: OnceLock<&'static str> = OnceLock::new();

/// Sets the version, including the commit. The binary calls this at startup, so that a new commit does not
/// rebuild the libraries. Later calls have no effect.
pub fn set(version: &'static str) {
    let _ = VERSION.set(version);
}

/// Returns the version, such as `0.3.0+414e7c5`. In a program that embeds these crates, it has no commit.
pub fn current() -> &'static str {
    VERSION.get().copied().unwrap_or(env!("CARGO_PKG_VERSION"))
}
