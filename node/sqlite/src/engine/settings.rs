//! The limits and settings of every connection that runs untrusted SQL.

use rusqlite::config::DbConfig;
use rusqlite::limits::Limit;
use rusqlite::{Connection, Result};

/// Maximum size of a text, a blob or a row.
pub(super) const VALUE_BYTES_MAX: i32 = 4 << 20;
pub(super) const SQL_BYTES_MAX: i32 = 1 << 20;
const LIKE_PATTERN_BYTES_MAX: i32 = 256;

/// Applies the limits, and keeps the connection from using any further file.
pub(super) fn restricted(connection: Connection) -> Result<Connection> {
    connection.execute_batch("PRAGMA journal_mode = MEMORY; PRAGMA temp_store = MEMORY")?;
    connection.set_limit(Limit::SQLITE_LIMIT_ATTACHED, 0)?;
    limited(connection)
}

pub(super) fn limited(connection: Connection) -> Result<Connection> {
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_TRUSTED_SCHEMA, false)?;
    connection.set_limit(Limit::SQLITE_LIMIT_WORKER_THREADS, 0)?;
    connection.set_limit(Limit::SQLITE_LIMIT_LENGTH, VALUE_BYTES_MAX)?;
    connection.set_limit(Limit::SQLITE_LIMIT_SQL_LENGTH, SQL_BYTES_MAX)?;
    connection.set_limit(Limit::SQLITE_LIMIT_LIKE_PATTERN_LENGTH, LIKE_PATTERN_BYTES_MAX)?;
    connection.execute_batch("PRAGMA cell_size_check = ON")?;
    Ok(connection)
}
