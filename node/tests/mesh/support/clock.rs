//! Runs nodes with a fake system clock.

use super::Node;
use std::path::{Path, PathBuf};

/// Returns the path of libfaketime. Prints a skip notice and returns `None` if it is not installed.
pub fn faketime() -> Option<PathBuf> {
    let found = ["x86_64", "aarch64"]
        .map(|arch| PathBuf::from(format!("/usr/lib/{arch}-linux-gnu/faketime/libfaketimeMT.so.1")));
    let found = found.into_iter().find(|path| path.exists());
    if found.is_none() {
        orbweave_golden::skip("the Debian package libfaketime");
    }
    found
}

/// Starts a node with a fake clock. `time` is an offset in seconds, or `@` followed by a UTC time.
pub async fn up_with_fake_clock(node: &mut Node, faketime: &Path, time: &str) {
    let mut command = node.command(&[], &["up"]);
    command.args(["--listen", "127.0.0.1", "--no-mdns"]);
    command.env("LD_PRELOAD", faketime).env("FAKETIME", time).env("TZ", "UTC");
    command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    node.spawn_command(command);
    node.wait_until_ready().await;
}
