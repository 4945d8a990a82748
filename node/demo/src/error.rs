//! Errors of the demo.

use orbweave_api::ClientError;
use orbweave_dir::StateDirError;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

/// An error that stopped the demo, or a check that failed at its end.
#[derive(Debug, thiserror::Error)]
pub enum DemoError {
    /// An I/O operation failed.
    #[error("the demo cannot {what}: {source}")]
    Io {
        /// The operation that was attempted.
        what: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// No range of consecutive ports of the given length is free on loopback.
    #[error("there is no free range of {0} ports on loopback for the demo")]
    Ports(u16),
    /// An `orbweave` command that the demo ran failed.
    #[error("`orbweave {command}` failed: {said}")]
    Command {
        /// The command's arguments.
        command: String,
        /// The command's output, or the reason why it could not run.
        said: String,
    },
    /// A node process exited unexpectedly.
    #[error("node {name} exited unexpectedly ({status}); last lines of {}:\n{tail}", log.display())]
    NodeEnded {
        /// The node's name.
        name: String,
        /// The exit status.
        status: String,
        /// The path of the node's log.
        log: PathBuf,
        /// The last lines of the log.
        tail: String,
    },
    /// Waiting for a condition timed out.
    #[error("timed out after {within:?} waiting for {what}")]
    TooLate {
        /// The condition that the demo was waiting for.
        what: String,
        /// The time for which the demo waited.
        within: Duration,
    },
    /// A request to a node's admin API failed.
    #[error("node {name}: {source}")]
    Api {
        /// The node's name.
        name: String,
        /// The error with which the request failed.
        source: ClientError,
    },
    /// An operation on a node's state directory failed.
    #[error(transparent)]
    StateDir(#[from] StateDirError),
    /// The demo was stopped by Ctrl-C or another termination signal.
    #[error("the demo was interrupted, and its nodes were stopped")]
    Interrupted,
    /// Data built into the demo, such as an image or a location, is invalid.
    #[error("the demo's built-in data is invalid: {0}")]
    Built(String),
    /// The demo ran to completion, but the listed checks failed.
    #[error("the demo's checks failed: {}", .0.join("; "))]
    DidNotHold(Vec<String>),
}

impl DemoError {
    /// Returns a closure for `map_err` that wraps an I/O error with the attempted operation `what`.
    pub fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        move |source| Self::Io { what, source }
    }

    /// Returns a closure for `map_err` that wraps an admin API error with the node's name.
    pub fn api(name: &str) -> impl FnOnce(ClientError) -> Self {
        let name = name.to_owned();
        move |source| Self::Api { name, source }
    }
}
