//! Why a store operation failed.

/// A failed store operation. The variant tells the caller whether it may retry.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// It had no effect and will have none. A retry may succeed.
    #[error("{0}")]
    NotApplied(String),
    /// It may have taken effect, or may do so later. Read before retrying a write that is not idempotent.
    #[error("{0}")]
    Indeterminate(String),
    /// It had no effect, and a retry fails too: it exceeds a limit or is invalid. In a batch this holds for one
    /// key, and the others may have been written.
    #[error("{0}")]
    Refused(String),
}
