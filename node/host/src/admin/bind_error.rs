//! The error of opening the admin API's listeners.

use orbweave_dir::StateDirError;
use orbweave_failure::Failure;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

/// Why the admin API cannot listen.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// The state directory cannot be used.
    #[error(transparent)]
    StateDir(#[from] StateDirError),
    /// The socket cannot be opened.
    #[error("the admin API cannot listen on {}: {source}", path.display())]
    Socket {
        /// Where.
        path: PathBuf,
        /// What the operating system says.
        source: io::Error,
    },
    /// The port cannot be opened.
    #[error("the admin API cannot listen on {address}: {source}; choose another --port")]
    Port {
        /// Where.
        address: SocketAddr,
        /// What the operating system says.
        source: io::Error,
    },
    /// The address can be reached from elsewhere.
    #[error("the admin API listens on loopback only, and {0} is not")]
    NotLoopback(SocketAddr),
}

impl From<BindError> for Failure {
    fn from(error: BindError) -> Self {
        Self::new(error)
    }
}
