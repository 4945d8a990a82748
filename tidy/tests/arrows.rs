//! Tests that crates have only the allowed dependencies, and that sans-IO crates depend on no IO crate.

use orbweave_tidy::metadata::Metadata;
use orbweave_tidy::{arrows, assert_clean};
use std::path::Path;

#[test]
fn crates_have_only_allowed_dependencies() {
    assert_clean(&arrows::forbidden_dependencies(&Metadata::load()));
}

#[test]
fn sans_io_crates_depend_on_no_io_crate() {
    assert_clean(&arrows::io_dependencies(&Metadata::load()));
}

#[test]
fn every_crate_that_the_rules_name_exists() {
    let metadata = Metadata::load();
    let named = arrows::ALLOWED.iter().map(|(name, _)| *name).chain(arrows::SANS_IO.iter().copied());
    let missing: Vec<_> = named.filter(|name| !metadata.members.contains_key(*name)).collect();
    assert!(missing.is_empty(), "no such crates: {missing:?}");
}

#[test]
fn sans_io_directories_match_the_sans_io_crates() {
    let metadata = Metadata::load();
    let root = orbweave_tidy::tree::root();
    let dirs: Vec<_> = arrows::SANS_IO
        .iter()
        .filter_map(|name| {
            Path::new(&metadata.members.get(*name)?.manifest).parent()?.strip_prefix(&root).ok()
        })
        .map(|dir| dir.to_string_lossy().into_owned())
        .collect();
    assert_eq!(dirs.len(), arrows::SANS_IO.len());
    assert!(dirs.iter().all(|f| orbweave_tidy::calls::SANS_IO.contains(&&**f)), "{dirs:?}");
}

/// Metadata with two violations: the scheduler depends on the state crate, and the simulator depends on tokio
/// through another crate. `mio` is only a dev-dependency.
const BAD_METADATA: &str = r#"{
  "workspace_members": ["s", "t", "sim"],
  "packages": [
    { "id": "s", "name": "orbweave-scheduler", "version": "0.1.0", "manifest_path": "scheduler/Cargo.toml" },
    { "id": "t", "name": "orbweave-state", "version": "0.1.0", "manifest_path": "mesh/state/Cargo.toml" },
    { "id": "sim", "name": "orbweave-simnet", "version": "0.1.0", "manifest_path": "simnet/Cargo.toml" },
    { "id": "h", "name": "helper", "version": "1.0.0", "manifest_path": "helper/Cargo.toml" },
    { "id": "k", "name": "tokio", "version": "1.0.0", "manifest_path": "tokio/Cargo.toml" },
    { "id": "m", "name": "mio", "version": "1.0.0", "manifest_path": "mio/Cargo.toml" }
  ],
  "resolve": { "nodes": [
    { "id": "s", "deps": [{ "pkg": "t", "dep_kinds": [{ "kind": null }] }] },
    { "id": "t", "deps": [] },
    { "id": "sim", "deps": [
      { "pkg": "h", "dep_kinds": [{ "kind": null }] },
      { "pkg": "m", "dep_kinds": [{ "kind": "dev" }] }
    ] },
    { "id": "h", "deps": [{ "pkg": "k", "dep_kinds": [{ "kind": null }] }] },
    { "id": "k", "deps": [] },
    { "id": "m", "deps": [] }
  ] }
}"#;

#[test]
fn forbidden_dependency_is_reported() {
    let metadata = Metadata::parse(BAD_METADATA).unwrap();
    let findings: Vec<_> =
        arrows::forbidden_dependencies(&metadata).iter().map(ToString::to_string).collect();
    assert_eq!(findings, ["orbweave-scheduler: must not depend on orbweave-state"]);
}

#[test]
fn transitive_io_dependency_is_reported_but_dev_dependency_is_not() {
    let metadata = Metadata::parse(BAD_METADATA).unwrap();
    let findings: Vec<_> = arrows::io_dependencies(&metadata).iter().map(ToString::to_string).collect();
    assert_eq!(findings, ["orbweave-simnet: is sans-IO, but depends on tokio"]);
}
