//! SQLite, as guests see it.

use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;

/// A parameter, or a cell of a result.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// SQL's `NULL`.
    Null,
    /// A signed integer.
    Integer(i64),
    /// A floating-point number.
    Real(f64),
    /// Text.
    Text(String),
    /// Bytes.
    Blob(Vec<u8>),
}

/// The result of one statement.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Rows {
    /// The names of the columns.
    pub columns: Vec<String>,
    /// The rows, each with one value per column.
    pub rows: Vec<Vec<Value>>,
    /// The connection's `changes()` after the statement.
    pub changes: u64,
    /// The connection's `last_insert_rowid()` after the statement.
    pub last_insert_rowid: i64,
}

/// The reason why a statement failed. Each text starts with a fixed word, by which guests tell them apart.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// SQLite refused the statement, which changed nothing. Holds the extended result code and the message.
    #[error("sqlite {0}: {1}")]
    Statement(i32, String),
    /// The database is at its limit. Nothing was applied.
    #[error("full: {0}")]
    Full(String),
    /// The transaction was rolled back, and may be repeated.
    #[error("unavailable: {0}")]
    NotApplied(String),
    /// The transaction may or may not have been committed.
    #[error("indeterminate: {0}")]
    Indeterminate(String),
}

/// The databases of one workload.
pub trait Databases: Send + Sync {
    /// Opens a connection. Returns `None` if the manifest does not declare the database.
    fn open(&self, name: &str) -> Option<Arc<dyn Connection>>;
}

/// A connection, which runs its statements one after another. Dropping it rolls back an open transaction.
pub trait Connection: Send + Sync {
    /// Runs one statement, within `timeout`. Dropping the future interrupts the statement.
    fn execute(
        &self,
        sql: String,
        parameters: Vec<Value>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Rows, Error>>;

    /// Rolls back an open transaction, without waiting. The runtime calls it when a guest's call ends.
    fn abandon_transaction(&self);
}
