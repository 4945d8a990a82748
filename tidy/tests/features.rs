//! Tests that the demo and the tests share compiled dependencies, and that only the simulator enables defect
//! injection.

use orbweave_tidy::{assert_clean, features};

#[test]
fn the_demo_and_the_tests_compile_every_dependency_once() {
    assert_clean(&features::compiled_twice(&features::binary_tree(), &features::workspace_tree()));
}

#[test]
fn binary_and_workspace_builds_disable_defect_injection() {
    assert_clean(&features::with_defect_injection(&features::binary_tree()));
    assert_clean(&features::with_defect_injection(&features::workspace_tree()));
}

#[test]
fn simulator_build_with_defect_injection_is_reported() {
    let tree = features::simulator_tree_with_defects();
    let found: Vec<String> =
        features::with_defect_injection(&tree).into_iter().map(|finding| finding.location).collect();
    for name in ["orbweave-model ", "orbweave-state ", "orbweave-core ", "orbweave-simnet "] {
        assert!(found.iter().any(|place| place.starts_with(name)), "{name}: {found:?}");
    }
}

#[test]
fn a_feature_that_only_the_tests_turn_on_is_found() {
    let binary = "orbweave v1 []\ntokio v1 [net]\nbytes v1 [std] (*)\n\n";
    let workspace = "orbweave v1 []\ntokio v1 [net,time]\nbytes v1 [std]\nproptest v1 []\n";
    let findings = features::compiled_twice(binary, workspace);
    assert_eq!(findings.len(), 1);
    assert_eq!(findings[0].location, "tokio v1 [net]");
}
