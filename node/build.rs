//! Sets `ORBWEAVE_VERSION` to the package's version, followed by the commit of a release build. Also sets the
//! number of test threads.

use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // Cargo passes this on to the package's tests, which limit themselves (`tests/mesh/support/permits.rs`).
    println!("cargo::rustc-env=RUST_TEST_THREADS=48");
    // Development builds do not track the commit, which would rebuild the tests after every commit.
    let is_release = std::env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let build = if is_release { short_commit_hash() } else { Some("dev".to_owned()) };
    let suffix = build.map(|build| format!("+{build}")).unwrap_or_default();
    println!("cargo::rustc-env=ORBWEAVE_VERSION={}{suffix}", env!("CARGO_PKG_VERSION"));
}

/// Returns the abbreviated commit, or `None` if the source is neither a packaged crate nor a checkout.
fn short_commit_hash() -> Option<String> {
    let hash = match std::fs::read_to_string(".cargo_vcs_info.json") {
        Ok(info) => info.split('"').skip_while(|word| *word != "sha1").nth(2)?.to_owned(),
        Err(_) => {
            // Fails if the source was unpacked inside an unrelated repository.
            git_output(&["ls-files", "--error-unmatch", "build.rs"])?;
            println!("cargo::rerun-if-changed={}", git_output(&["rev-parse", "--git-path", "logs/HEAD"])?);
            git_output(&["rev-parse", "HEAD"])?
        }
    };
    hash.get(..7).map(str::to_owned)
}

fn git_output(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
