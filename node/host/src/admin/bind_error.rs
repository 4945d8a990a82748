//! The error type for opening the admin API's listeners.

use orbweave_dir::StateDirError;
use orbweave_failure::Failure;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

/// An error from binding the admin API's listeners.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// The state directory cannot be used.
    #[error(transparent)]
    StateDir(#[from] StateDirError),
    /// The admin API's Unix socket cannot be opened.
    #[error("the admin API cannot listen on {}: {source}", path.display())]
    Socket {
        /// The path of the socket.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The admin API's TCP port cannot be opened.
    #[error("the admin API cannot listen on {address}: {source}; choose another --port or --admin-address")]
    Port {
        /// The address that could not be bound.
        address: SocketAddr,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The requested address is not a loopback address.
    #[error("the admin API can listen only on loopback, and {0} is not a loopback address")]
    NotLoopback(SocketAddr),
}

impl From<BindError> for Failure {
    fn from(error: BindError) -> Self {
        Self::new(error)
    }
}
