//! Reports the node's state to a service manager, using the `sd_notify` protocol of systemd.

use std::time::Duration;

/// Maximum time to wait while the service manager's queue is full.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);
/// Time that the node may need to stop after its shutdown delay.
const STOP_TIME_AFTER_DELAY: Duration = Duration::from_secs(90);

/// Reports that the node serves requests.
pub(super) fn notify_ready() {
    notify("READY=1\nSTATUS=ready");
}

/// Reports that the node has begun to shut down, and that it will first keep serving for `delay`. systemd
/// would otherwise kill a node whose delay exceeds the unit's stop timeout.
pub(super) fn notify_stopping(delay: Duration) {
    let timeout_us = (delay + STOP_TIME_AFTER_DELAY).as_micros();
    notify(&format!("STOPPING=1\nSTATUS=stopping\nEXTEND_TIMEOUT_USEC={timeout_us}"));
}

/// Sets the text that `systemctl status` shows to the first line of `text`.
pub(super) fn notify_status(text: &str) {
    notify(&format!("STATUS={}", text.lines().next().unwrap_or_default()));
}

fn notify(message: &str) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) else { return };
    if let Err(error) =
        orbweave_platform::send_to_service_manager(&socket, &format!("{message}\n"), SEND_TIMEOUT)
    {
        crate::output::warn(&format!("cannot notify the service manager at {}: {error}", socket.display()));
    }
}
