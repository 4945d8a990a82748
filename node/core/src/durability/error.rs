//! The error type of store operations.

/// A failed store operation. The variant indicates whether the caller may retry.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The operation had no effect and will have none. A retry may succeed.
    #[error("{0}")]
    NotApplied(String),
    /// The operation may have taken effect, or may do so later. Read before retrying a write that is not
    /// idempotent.
    #[error("{0}")]
    Indeterminate(String),
    /// The operation is invalid or exceeds a limit. It had no effect, and a retry fails too. In a batch this
    /// applies to one key, and the other keys may have been written.
    #[error("{0}")]
    Refused(String),
}
