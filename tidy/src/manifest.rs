//! Checks each crate's lint configuration.

use crate::Finding;

/// Reports a manifest that does not inherit the workspace's lints.
pub fn missing_workspace_lints(path: &str, manifest: &str) -> Vec<Finding> {
    let mut section = "";
    for line in manifest.lines().map(str::trim) {
        if line.starts_with('[') {
            section = line;
        }
        let setting: String = line.split_whitespace().collect();
        if matches!((section, &*setting), ("[lints]", "workspace=true") | ("", "lints.workspace=true")) {
            return Vec::new();
        }
    }
    vec![Finding::new(path, "add [lints] with workspace = true")]
}

/// Reports a sans-IO crate whose `clippy.toml` is missing or not identical to the shared one.
pub fn clippy_config_mismatch(path: &str, own: Option<&str>, common: &str) -> Vec<Finding> {
    match own {
        Some(text) if text == common => Vec::new(),
        Some(_) => {
            vec![Finding::new(path, "differs from clippy-sans-io.toml: replace it with a link to that file")]
        }
        None => vec![Finding::new(path, "missing: link it to clippy-sans-io.toml")],
    }
}
