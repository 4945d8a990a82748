//! SQLite itself: runs untrusted statements on one version of a database, and collects the changed pages.

mod authoriser;
mod costly;
mod file;
mod guard;
mod heap;
mod math;
mod script;
mod settings;
mod text;
mod untrusted;
mod vfs;
mod worker;

pub(crate) use file::without_counters;
pub use script::split_statements;
pub(crate) use script::{line_of, statements};
pub(crate) use text::Kind;
pub use text::counts_changes;
pub(crate) use untrusted::{is_expression_error, with_untrusted_file};
pub(crate) use worker::{Budget, Counters, Statement, Worker};

use crate::protocol::{Failure, StoreError};
use orbweave_sql::sqlite::Error;
use std::sync::OnceLock;

/// The reason why work on a database stopped.
#[derive(Debug)]
pub(crate) enum Fault {
    /// The caller gets this error. An open transaction continues if SQLite lets it.
    Refused(Error),
    /// The caller gets this error, and the transaction is rolled back.
    Fatal(Error),
    /// The transaction is rolled back. It can be repeated after some failures.
    Failed(Failure),
    /// The statement writes, and did not run because the transaction may only read.
    NeedsWrite,
}

impl Fault {
    pub fn timeout() -> Self {
        Self::Fatal(Error::NotApplied("the statement did not finish in time, and was rolled back".to_owned()))
    }

    /// The deadline passed while the statement waited for one of the database's `resources`.
    pub fn busy(resources: &str) -> Self {
        Self::Fatal(Error::NotApplied(format!(
            "the statement did not start in time, because the database has reached its limit of {resources} on this node; end transactions and slow queries sooner"
        )))
    }

    pub fn no_memory() -> Self {
        Self::Fatal(Error::NotApplied(
            "other statements and transactions use the memory that this node has for the database; repeat the transaction, run fewer large queries concurrently, or raise the node's --memory".to_owned(),
        ))
    }

    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Failed(Failure::Conflict | Failure::Missing(_)))
    }
}

impl From<Failure> for Fault {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<rusqlite::Error> for Fault {
    fn from(error: rusqlite::Error) -> Self {
        let (code, message) = match error {
            rusqlite::Error::SqlInputError { error, msg, .. } => (error.extended_code.get(), msg),
            other => (
                other.sqlite_error().map_or(rusqlite::ffi::SQLITE_ERROR, |e| e.extended_code.get()),
                other.to_string(),
            ),
        };
        Self::Refused(Error::Statement(code, message))
    }
}

impl From<Fault> for Error {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Refused(error) | Fault::Fatal(error) => error,
            Fault::Failed(Failure::Store(StoreError::Full(reason))) => Self::Full(reason),
            Fault::Failed(Failure::Store(StoreError::Indeterminate(reason))) => Self::Indeterminate(reason),
            Fault::Failed(failure) => Self::NotApplied(failure.to_string()),
            Fault::NeedsWrite => Self::Statement(
                rusqlite::ffi::SQLITE_READONLY,
                "this database is a read-only mirror; write to it at its home".to_owned(),
            ),
        }
    }
}

/// Installs the allocator and the file system. Nothing in the process may have used SQLite before.
pub(crate) fn initialise() -> std::io::Result<()> {
    static IS_READY: OnceLock<bool> = OnceLock::new();
    if *IS_READY.get_or_init(|| heap::install() && vfs::register()) {
        return Ok(());
    }
    Err(std::io::Error::other("cannot limit SQLite's memory, because this process has already used SQLite"))
}
