//! Runs nodes with a fake system clock.

use super::Node;
use std::path::{Path, PathBuf};

/// Returns the path of libfaketime.
pub fn faketime() -> PathBuf {
    let found = ["x86_64", "aarch64"]
        .map(|arch| PathBuf::from(format!("/usr/lib/{arch}-linux-gnu/faketime/libfaketimeMT.so.1")));
    found.into_iter().find(|path| path.exists()).expect("install libfaketime")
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
