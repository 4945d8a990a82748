//! Detects that the user has interrupted the demo.

use crate::error::DemoError;
use orbweave_platform::{SignalKind, signal};

/// Waits for SIGINT, SIGTERM or SIGHUP, and returns the error with which the demo then stops.
pub(crate) async fn wait_for_interrupt() -> DemoError {
    let listen = |kind| signal(kind).map_err(DemoError::io("listen for signals"));
    let (mut terminate, mut hang_up) = match (listen(SignalKind::terminate()), listen(SignalKind::hangup())) {
        (Ok(terminate), Ok(hang_up)) => (terminate, hang_up),
        (Err(error), _) | (_, Err(error)) => return error,
    };
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
        _ = hang_up.recv() => {}
    }
    DemoError::Interrupted
}
