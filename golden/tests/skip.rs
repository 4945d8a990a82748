//! Runs a test that lacks its program in a child process, and checks how that is reported.

use std::process::{Command, Output};

const CHILD: &str = "ORBWEAVE_SKIP_CHILD";

/// Runs the calling test again in a child. Returns `None` in that child.
fn run_in_child(is_ci: bool) -> Option<Output> {
    if std::env::var_os(CHILD).is_some() {
        assert!(!orbweave_golden::require_program("no-such-server"));
        return None;
    }
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", std::thread::current().name().unwrap()]).env(CHILD, "1").env_remove("CI");
    Some(command.envs(is_ci.then_some(("CI", "true"))).output().unwrap())
}

#[test]
fn a_skipped_test_is_reported_with_the_package_to_install() {
    let Some(output) = run_in_child(false) else { return };
    assert!(output.status.success());
    assert_eq!(
        String::from_utf8_lossy(&output.stderr),
        "SKIPPED a_skipped_test_is_reported_with_the_package_to_install: needs `no-such-server` on the PATH; \
         install the Debian package no-such-server\n"
    );
}

#[test]
fn a_missing_program_fails_the_test_in_ci() {
    let Some(output) = run_in_child(true) else { return };
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stdout).contains("CI skips no test"));
}
