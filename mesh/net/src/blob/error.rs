//! Errors of the blob store.

use crate::error::{FetchError, NetError};
use orbweave_model::Hash;
use std::fmt::Display;
use std::io;
use std::path::PathBuf;

/// An error from an operation on the local blob store.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BlobStoreError {
    #[error("cannot open the blob store at {}: {cause}", .dir.display())]
    OpenFailed { dir: PathBuf, cause: String },
    /// The blob store stopped after a failed write and has not been reopened yet. A later attempt may
    /// succeed.
    #[error("the blob store stopped after a failed write and will be reopened shortly")]
    Reopening,
    #[error("the garbage collector of the blob store has stopped")]
    GarbageCollectorStopped,
    /// A blob could not be read. It was not deleted, because it may still be intact.
    #[error("cannot read blob {}: {error}", .hash.short())]
    Unreadable { hash: Hash, error: io::Error },
    #[error("cannot sync blob {} to disk: {error}", .hash.short())]
    SyncFailed { hash: Hash, error: io::Error },
    /// An error of iroh-blobs, or of a blocking task.
    #[error("{0}")]
    Other(String),
}

impl BlobStoreError {
    pub(super) fn other(error: impl Display) -> Self {
        Self::Other(error.to_string())
    }
}

impl From<BlobStoreError> for NetError {
    fn from(error: BlobStoreError) -> Self {
        Self::Blobs(error.to_string())
    }
}

impl From<BlobStoreError> for FetchError {
    fn from(error: BlobStoreError) -> Self {
        Self::Store(error.to_string())
    }
}

/// An error from serving a peer's request for a blob.
#[derive(Debug, thiserror::Error)]
pub(super) enum BlobServeError {
    #[error("timed out waiting for the peer's blob request")]
    RequestTimeout,
    #[error("the peer's blob request was denied")]
    Denied,
    #[error(transparent)]
    Store(#[from] BlobStoreError),
    /// Reading the request or sending the blob failed.
    #[error("{0}")]
    Transfer(String),
}
