//! Reports a test as ignored if this machine lacks a program or permission that it needs.
//!
//! The test harness cannot ignore a test that has started, so requirements are checked during compilation. If
//! `CI` is set, no test is ignored, and a missing requirement fails the test.
//!
//! ```
//! #[orbweave_requires::requires("redis-server", "root")]
//! fn a_test() {}
//! ```

use proc_macro::TokenStream;
use std::env;
use std::path::Path;
use std::process::Command;

/// Ignores the test unless all requirements are met. Put it above the test attribute.
///
/// A requirement is `"root"`, `"user-namespaces"`, `"toolchains"`, `"libfaketime"` or the name of a program.
#[proc_macro_attribute]
pub fn requires(requirements: TokenStream, test: TokenStream) -> TokenStream {
    let attribute = ignore_attribute(&requirements.to_string(), env::var_os("CI").is_some());
    let mut output: TokenStream = attribute.parse().expect("the reason is quoted");
    output.extend(test);
    output
}

/// Returns the `ignore` attribute for a list of quoted requirements, or an empty string if the test must run.
fn ignore_attribute(requirements: &str, is_ci: bool) -> String {
    let names = requirements.split('"').skip(1).step_by(2);
    let missing: Vec<String> = names.filter(|name| !is_ci && !is_met(name)).map(describe).collect();
    if missing.is_empty() {
        return String::new();
    }
    format!("#[ignore = {:?}]", format!("needs {}", missing.join("; ")))
}

fn is_met(requirement: &str) -> bool {
    match requirement {
        "root" => can_unshare(&["-mn", "true"]),
        "user-namespaces" => can_unshare(&["-Urmn", "mount", "-t", "tmpfs", "none", "/tmp"]),
        "toolchains" => env::var_os("ORBWEAVE_TOOLCHAINS").is_some(),
        "libfaketime" => Path::new(&format!("/usr/lib/{}-linux-gnu/faketime", env::consts::ARCH)).exists(),
        "chromium" => {
            env::var_os("ORBWEAVE_CHROMIUM").is_some()
                || ["chromium", "chromium-browser", "google-chrome"].into_iter().any(is_on_path)
        }
        program => is_on_path(program),
    }
}

fn can_unshare(arguments: &[&str]) -> bool {
    Command::new("unshare").args(arguments).output().is_ok_and(|output| output.status.success())
}

fn is_on_path(program: &str) -> bool {
    env::split_paths(&env::var_os("PATH").unwrap_or_default()).any(|dir| dir.join(program).is_file())
}

/// Completes the phrase "needs …".
fn describe(requirement: &str) -> String {
    let debian_package = match requirement {
        "root" => return "root, to create network namespaces".into(),
        "user-namespaces" => return "`unshare`, and permission to create user namespaces".into(),
        "toolchains" => return "ORBWEAVE_TOOLCHAINS=DIR, after `components/toolchains/build DIR`".into(),
        "grpcurl" => return "grpcurl from conda-forge".into(),
        "weed" => return "seaweedfs from conda-forge (see CONTRIBUTING.md)".into(),
        "ip" => "iproute2",
        "kill" => "procps",
        "miniupnpd" => "miniupnpd-nftables",
        "nft" => "nftables",
        "pg_ctlcluster" => "postgresql",
        "prlimit" => "util-linux",
        "promtool" => "prometheus",
        "script" => "bsdutils",
        "tinyproxy" => "tinyproxy-bin",
        "xz" => "xz-utils",
        other => other,
    };
    format!("the Debian package {debian_package}")
}

#[cfg(test)]
mod tests {
    use super::ignore_attribute;

    #[test]
    fn a_test_is_ignored_with_the_package_to_install() {
        assert_eq!(ignore_attribute(r#""sh""#, false), "");
        assert_eq!(
            ignore_attribute(r#""sh", "no-such-server""#, false),
            r#"#[ignore = "needs the Debian package no-such-server"]"#
        );
    }

    #[test]
    fn ci_ignores_no_test() {
        assert_eq!(ignore_attribute(r#""no-such-server""#, true), "");
    }
}
