//! Nodes whose machine shows another time.

use super::Node;
use std::path::{Path, PathBuf};

/// The library that shows a process another time; tests that need it say so where it is not there.
pub fn faketime() -> Option<PathBuf> {
    let found = ["x86_64", "aarch64"]
        .map(|arch| PathBuf::from(format!("/usr/lib/{arch}-linux-gnu/faketime/libfaketimeMT.so.1")));
    let found = found.into_iter().find(|path| path.exists());
    if found.is_none() {
        orbweave_golden::skip("the Debian package libfaketime");
    }
    found
}

/// Starts a node whose machine shows another time: so many seconds off, or `@` and a time in UTC.
pub async fn up_at(node: &mut Node, faketime: &Path, time: &str) {
    let mut command = node.command(&[], &["up"]);
    command.args(["--listen", "127.0.0.1", "--no-mdns"]);
    command.env("LD_PRELOAD", faketime).env("FAKETIME", time).env("TZ", "UTC");
    command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    node.spawn_command(command);
    node.ready().await;
}
