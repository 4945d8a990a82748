//! The commit and compaction protocol of SQLite databases. Internal to Orbweave. It performs no I/O, knows no
//! SQL, and takes time and randomness as arguments. `simnet swarm --databases` tests it.
//!
//! A database is an array of pages. One small key, the *head*, is replaced by compare-and-swap. It holds the
//! newest changes, and refers to *blobs*, which are written once under a random name:
//!
//! - *segments* of the log, which hold the changed bytes of pages;
//! - a *root*, which lists *indexes*, which list *chunks* of 16 pages.
//!
//! A page is its chunk's copy with the log applied. Changes are absolute, so a chunk may be newer than the
//! start of the log, and compaction can proceed in small steps.
//!
//! A blob's name has the head's *epoch*, and only a swap from a head of that epoch may add a reference to it.
//! An unreferenced blob of an earlier epoch is therefore garbage for ever, however late a write or a deletion
//! takes effect.
//!
//! ```
//! use orbweave_pages::{Limits, Machine, Output, Request, Response, Ticket};
//! use std::time::Duration;
//!
//! let (mut machine, now) = (Machine::new(Limits::for_store(64 << 20), 1), Duration::ZERO);
//! machine.read(Ticket(0));
//! let Some(Output::Store(lane, Request::Get(_))) = machine.poll(now) else { panic!() };
//! machine.handle_response(now, lane, Ok(Response::Values(vec![None])));
//! assert!(matches!(machine.poll(now), Some(Output::Reply(Ticket(0), Ok(empty))) if empty.page_count == 0));
//! ```
#![doc(hidden)]

mod compaction;
mod format;
mod image;
mod limits;
mod loader;
mod machine;
mod patch;
#[cfg(test)]
mod tests;

pub use compaction::{Checkpoint, Import, Step, Sweep};
pub use format::{BlobId, HEAD_KEY, Head};
pub use image::{Base, Image, Version};
pub use limits::{Limits, STORE_BYTES_MAX, STORE_BYTES_MIN};
pub use loader::Loader;
pub use machine::{Commit, Lane, Machine, Output, Ticket};
pub use patch::{Changes, Patch};

/// Size of a page.
pub const PAGE_BYTES: usize = 4096;
/// Number of pages in a chunk.
pub const CHUNK_PAGES: u32 = 16;
/// Size of a chunk, before compression.
pub const CHUNK_BYTES: usize = PAGE_BYTES * CHUNK_PAGES as usize;

/// The contents of a page.
pub type Page = [u8; PAGE_BYTES];

/// An operation on the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Reads keys.
    Get(Vec<String>),
    /// Sets or deletes keys.
    Set(Vec<(String, Option<Vec<u8>>)>),
    /// Sets a key to the second value if it has the first.
    Swap(String, Option<Vec<u8>>, Vec<u8>),
}

/// The result of a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// The values, in the order of the keys.
    Values(Vec<Option<Vec<u8>>>),
    /// The keys are written.
    Done,
    /// Whether the key had the expected value.
    Swapped(bool),
}

/// A failed operation on the store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The operation had no effect and will have none.
    #[error("{0}")]
    NotApplied(String),
    /// The store is at its limit. Other keys of the operation may have been written.
    #[error("{0}")]
    Full(String),
    /// The operation may have taken effect, or may do so later.
    #[error("{0}")]
    Indeterminate(String),
}

/// The reason why a read or a transaction failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// Nothing was applied, and an immediate retry is likely to succeed.
    #[error("another transaction came first; repeat this one")]
    Conflict,
    /// Nothing was applied. Compaction has deleted a blob of this version, or the store has lost it.
    #[error("the store lacks the key {0}; repeat the transaction, and restore the database if this persists")]
    Missing(String),
    /// Nothing was applied. A value is damaged, or has the format of a later release.
    #[error(
        "the store's key {0} is damaged or was written by a newer release; upgrade, or restore the database"
    )]
    Unreadable(String),
    /// The store failed. The variant says whether the transaction may have been committed.
    #[error(transparent)]
    Store(StoreError),
}

impl Failure {
    /// Describes the failure of an operation that cannot have committed anything.
    pub fn before_commit(error: StoreError) -> Self {
        match error {
            StoreError::Indeterminate(reason) => Self::Store(StoreError::NotApplied(reason)),
            definite => Self::Store(definite),
        }
    }
}
