//! Checks that the binary and the whole workspace enable the same features. Any difference makes a clean
//! build compile that dependency, and its dependents, twice.

use crate::Finding;
use crate::metadata::run;
use std::collections::BTreeSet;
use std::process::Command;

/// Returns the crates that `cargo run` builds, one `name version [features]` line each.
pub fn binary_tree() -> String {
    cargo_tree(&["--package", "orbweave", "--edges", "normal,build"])
}

/// Returns the crates that `cargo test --workspace` builds.
pub fn workspace_tree() -> String {
    cargo_tree(&["--workspace", "--edges", "normal,build,dev"])
}

/// Finds crates in `binary` that are missing from `workspace` or have different features there.
pub fn compiled_twice(binary: &str, workspace: &str) -> Vec<Finding> {
    let workspace_crates = crates(workspace);
    let twice = crates(binary).into_iter().filter(|line| !workspace_crates.contains(line));
    twice
        .map(|line| {
            Finding::new(
                line,
                "has different features in test builds: set the same features in [workspace.dependencies]",
            )
        })
        .collect()
}

/// Returns the crates that the simulator builds with defect injection enabled.
pub fn simulator_tree_with_defects() -> String {
    cargo_tree(&["--package", "orbweave-simnet", "--features", "plants", "--edges", "normal,build"])
}

/// Finds crates built with the defect injection feature `plants`; see `orbweave_model::plant`.
pub fn with_defect_injection(tree: &str) -> Vec<Finding> {
    let features = |line: &str| line.rsplit_once('[').map(|(_, rest)| rest.trim_end_matches(']').to_owned());
    let has_feature =
        |line: &&str| features(line).is_some_and(|all| all.split(',').any(|one| one == "plants"));
    let found = crates(tree).into_iter().filter(has_feature);
    found
        .map(|line| Finding::new(line, "has the feature `plants`, which only the simulator may enable"))
        .collect()
}

fn crates(tree: &str) -> BTreeSet<&str> {
    tree.lines().map(|line| line.trim_end_matches(" (*)")).filter(|line| !line.is_empty()).collect()
}

fn cargo_tree(selection: &[&str]) -> String {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let base_args = ["tree", "--locked", "--prefix", "none", "--format", "{p} [{f}]"];
    run(Command::new(cargo).current_dir(crate::tree::root()).args(base_args).args(selection))
}
