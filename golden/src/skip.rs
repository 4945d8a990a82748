//! Reports tests that cannot run on this machine.
//!
//! The standard test harness cannot skip a test at run time, and hides the output of a test that passes.

use std::io::Write;
use std::process::{Command, Stdio};

/// Reports that the current test is skipped because `requirement` is missing. The caller then returns.
///
/// `requirement` completes the phrase "needs …", and says what to install.
///
/// # Panics
///
/// If the `CI` environment variable is set: CI must run every test.
pub fn skip(requirement: &str) {
    assert!(std::env::var_os("CI").is_none(), "CI skips no test, and this one needs {requirement}");
    let thread = std::thread::current();
    let line = format!("SKIPPED {}: needs {requirement}\n", thread.name().unwrap_or("a test"));
    // Unlike `eprintln!`, this bypasses the harness's capture.
    let _ = std::io::stderr().write_all(line.as_bytes());
}

/// Returns whether `program` can be started. If not, calls [`skip`] with the package to install.
pub fn require_program(program: &str) -> bool {
    let is_installed = Command::new(program).arg("--help").stdin(Stdio::null()).output().is_ok();
    if !is_installed {
        skip(&format!("`{program}` on the PATH; install {}", package_of(program)));
    }
    is_installed
}

fn package_of(program: &str) -> String {
    let debian_package = match program {
        "weed" => return "seaweedfs from conda-forge (see CONTRIBUTING.md)".to_owned(),
        "ip" => "iproute2",
        "nft" => "nftables",
        "tinyproxy" => "tinyproxy-bin",
        "miniupnpd" => "miniupnpd-nftables",
        other => other,
    };
    format!("the Debian package {debian_package}")
}
