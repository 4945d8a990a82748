//! Errors of the blob store.

use crate::error::{FetchError, NetError};
use orbweave_model::Hash;
use std::fmt::Display;
use std::io;
use std::path::PathBuf;

/// Why an operation on the local blob store failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreError {
    #[error("it cannot be opened at {}: {cause}", .dir.display())]
    Open { dir: PathBuf, cause: String },
    /// A later attempt may succeed.
    #[error("it stopped after a failed write and will be reopened shortly")]
    Reopening,
    #[error("its garbage collector stopped")]
    CollectorStopped,
    /// The blob may be intact, so it was not deleted.
    #[error("cannot read blob {}: {error}", .hash.short())]
    Unreadable { hash: Hash, error: io::Error },
    #[error("{} may not be on the disk: {error}", .hash.short())]
    NotDurable { hash: Hash, error: io::Error },
    /// An error of iroh-blobs, or of a blocking task.
    #[error("{0}")]
    Other(String),
}

impl StoreError {
    pub(super) fn other(error: impl Display) -> Self {
        Self::Other(error.to_string())
    }
}

impl From<StoreError> for NetError {
    fn from(error: StoreError) -> Self {
        Self::Blobs(error.to_string())
    }
}

impl From<StoreError> for FetchError {
    fn from(error: StoreError) -> Self {
        Self::Store(error.to_string())
    }
}

/// Why a peer's request for a blob was not served.
#[derive(Debug, thiserror::Error)]
pub(super) enum ServeError {
    #[error("timed out waiting for the request")]
    NoRequest,
    #[error("denied")]
    Denied,
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Reading the request or sending the blob failed.
    #[error("{0}")]
    Transfer(String),
}
