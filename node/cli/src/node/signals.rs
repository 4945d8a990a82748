//! Translates signals into requests to stop the node or to reload its files.

use orbweave_failure::Failure;
use orbweave_platform::{Signal, SignalKind, signal};
use std::io::{self, IsTerminal};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// Exit code after a second SIGTERM or SIGINT, following the shell convention for Ctrl-C.
const EXIT_INTERRUPTED: i32 = 130;
/// How long the terminal is watched after SIGHUP. A terminal emulator may send the signal before it closes the
/// terminal.
const TERMINAL_WATCH_DURATION: Duration = Duration::from_secs(2);
const TERMINAL_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The node's signal handlers. A signal that arrives before anything waits for it is not lost.
pub(super) struct Signals {
    stop_token: CancellationToken,
    reload_notify: Arc<Notify>,
    _tasks: [AbortOnDropHandle<()>; 2],
}

impl Signals {
    /// Installs the handlers. Call this before any slow step: without a handler, SIGHUP kills the process, and
    /// the first process of a container ignores SIGTERM.
    pub fn install() -> Result<Self, Failure> {
        let listen = |kind| signal(kind).map_err(|e| Failure::new(format!("cannot handle signals: {e}")));
        let (stop, reload) = (CancellationToken::new(), Arc::new(Notify::new()));
        let terminations = handle_terminations(
            listen(SignalKind::terminate())?,
            listen(SignalKind::interrupt())?,
            stop.clone(),
        );
        let hangups = handle_hangups(
            listen(SignalKind::hangup())?,
            is_attached_to_terminal(),
            stop.clone(),
            reload.clone(),
        );
        let tasks = [tokio::spawn(terminations), tokio::spawn(hangups)].map(AbortOnDropHandle::new);
        Ok(Self { stop_token: stop, reload_notify: reload, _tasks: tasks })
    }

    /// Completes after SIGTERM or SIGINT, or when the node's terminal has closed.
    pub async fn stop_requested(&self) {
        self.stop_token.cancelled().await;
    }

    /// Completes at the next SIGHUP.
    pub async fn reload_requested(&self) {
        self.reload_notify.notified().await;
    }
}

/// Requests a stop at the first signal, and exits immediately at the second.
async fn handle_terminations(mut terminate: Signal, mut interrupt: Signal, stop: CancellationToken) {
    let mut next = async || {
        tokio::select! {
            Some(()) = terminate.recv() => {}
            Some(()) = interrupt.recv() => {}
            else => std::future::pending().await,
        }
    };
    next().await;
    stop.cancel();
    next().await;
    std::process::exit(EXIT_INTERRUPTED);
}

/// Requests a reload at each SIGHUP. A closing terminal sends the same signal, and then the node stops.
async fn handle_hangups(
    mut hangup: Signal,
    had_terminal: bool,
    stop: CancellationToken,
    reload: Arc<Notify>,
) {
    while hangup.recv().await.is_some() {
        reload.notify_one();
        if had_terminal && tokio::time::timeout(TERMINAL_WATCH_DURATION, terminal_closed()).await.is_ok() {
            stop.cancel();
        }
    }
}

async fn terminal_closed() {
    while is_attached_to_terminal() {
        tokio::time::sleep(TERMINAL_POLL_INTERVAL).await;
    }
}

/// Returns whether the process has a controlling terminal and uses it. Under `nohup` it does not.
fn is_attached_to_terminal() -> bool {
    let uses_terminal = io::stdin().is_terminal() || io::stdout().is_terminal() || io::stderr().is_terminal();
    uses_terminal && !orbweave_platform::has_lost_terminal()
}
