//! The node's own log, which goes to standard error.
//!
//! For a background node, standard error is `node.log`. Rotation replaces the file descriptor itself, so panic
//! messages and everything else that bypasses `tracing` also reach the current file.

use crate::output;
use orbweave_platform::OpenOptionsExt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

/// Size at which `node.log` is renamed to `node.log.1`.
const LOG_BYTES_MAX: u64 = 8 << 20;

/// The file behind the standard error of a background node.
pub(super) struct LogFile {
    path: PathBuf,
    /// Held while the file is being replaced.
    replacement_lock: Mutex<()>,
}

impl LogFile {
    /// Starts limiting the size of standard error, which must be the file at `path`.
    pub fn start_size_limiting(path: PathBuf) -> Arc<Self> {
        let log = Arc::new(Self { path, replacement_lock: Mutex::new(()) });
        log.rotate_if_full();
        let (for_panics, report_panic) = (Arc::clone(&log), std::panic::take_hook());
        std::panic::set_hook(Box::new(move |panic| {
            for_panics.rotate_if_full();
            report_panic(panic);
        }));
        log
    }

    /// Opens the file again, because another program may have renamed it. After an error, the log continues
    /// in the previous file.
    pub fn reopen(&self) -> io::Result<()> {
        let _replacing = self.replacement_lock.lock();
        self.redirect_stderr()
    }

    fn rotate_if_full(&self) {
        let Ok(_replacing) = self.replacement_lock.try_lock() else { return };
        let Ok(size) = orbweave_platform::stderr_bytes() else { return };
        // On a full disk, creating the next file can fail. Losing old lines is then better than growing.
        if size >= LOG_BYTES_MAX && self.rotate().is_err() && size >= 2 * LOG_BYTES_MAX {
            let _ = orbweave_platform::truncate_stderr();
        }
    }

    fn rotate(&self) -> io::Result<()> {
        // Another program may have rotated the file already.
        if orbweave_platform::is_stderr(&self.path) {
            fs::rename(&self.path, self.path.with_extension("log.1"))?;
        }
        self.redirect_stderr()
    }

    fn redirect_stderr(&self) -> io::Result<()> {
        orbweave_platform::redirect_stderr(&open(&self.path)?)
    }
}

/// Opens a log file for appending. A new file is accessible only to its owner.
pub(super) fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}

/// Sends `tracing` events to standard error, and rotates `file` when it is full.
pub(super) fn start_tracing(file: Option<Arc<LogFile>>) {
    // The clients of Redis and NATS would log every failed attempt. The node reports each outage once.
    let default =
        "warn,orbweave=info,orbweave_core=info,orbweave_net=info,orbweave_wasm=info,redis=off,async_nats=off";
    let filter = tracing_subscriber::EnvFilter::try_from_env("ORBWEAVE_LOG")
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new(default));
    let colour = io::stderr().is_terminal() && output::colour_on_stderr();
    let writer = move || {
        if let Some(file) = &file {
            file.rotate_if_full();
        }
        io::stderr()
    };
    // Fails only if a subscriber is already installed, as in tests.
    let _ = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(writer)
        .with_ansi(colour)
        // A logging error would be reported to the stream that just failed, which would crash the node.
        .log_internal_errors(false)
        .try_init();
}
