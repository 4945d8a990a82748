//! What an untrusted statement may do. Connections are shared, so it may leave no state in one.

use rusqlite::config::DbConfig;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::limits::Limit;
use rusqlite::{Connection, Result};

/// Maximum size of a text, a blob or a row.
const VALUE_BYTES_MAX: i32 = 4 << 20;
const SQL_BYTES_MAX: i32 = 1 << 20;
const LIKE_PATTERN_BYTES_MAX: i32 = 256;

/// Pragmas that only read, or that change the database within a transaction.
const ALLOWED_PRAGMAS: &[&str] = &[
    "application_id",
    "defer_foreign_keys",
    "foreign_key_check",
    "foreign_key_list",
    "index_info",
    "index_list",
    "index_xinfo",
    "integrity_check",
    "quick_check",
    "table_info",
    "table_list",
    "table_xinfo",
    "user_version",
];
/// Pragmas that are allowed without a value.
const READABLE_PRAGMAS: &[&str] = &[
    "auto_vacuum",
    "collation_list",
    "compile_options",
    "data_version",
    "database_list",
    "encoding",
    "foreign_keys",
    "freelist_count",
    "function_list",
    "module_list",
    "page_count",
    "page_size",
    "read_uncommitted",
    "recursive_triggers",
    "schema_version",
];
/// Settings that programs commonly make for a local file. Setting them does nothing.
const IGNORED_PRAGMAS: &[&str] =
    &["busy_timeout", "cache_size", "journal_mode", "mmap_size", "synchronous", "temp_store"];

pub(super) fn restricted(connection: Connection) -> Result<Connection> {
    connection.execute_batch(
        "PRAGMA journal_mode = MEMORY; PRAGMA temp_store = MEMORY; PRAGMA cell_size_check = ON",
    )?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_TRUSTED_SCHEMA, false)?;
    connection.set_limit(Limit::SQLITE_LIMIT_ATTACHED, 0)?;
    connection.set_limit(Limit::SQLITE_LIMIT_WORKER_THREADS, 0)?;
    connection.set_limit(Limit::SQLITE_LIMIT_LENGTH, VALUE_BYTES_MAX)?;
    connection.set_limit(Limit::SQLITE_LIMIT_SQL_LENGTH, SQL_BYTES_MAX)?;
    connection.set_limit(Limit::SQLITE_LIMIT_LIKE_PATTERN_LENGTH, LIKE_PATTERN_BYTES_MAX)?;
    Ok(connection)
}

pub(super) fn authorise(context: &AuthContext<'_>, is_migration: bool) -> Authorization {
    let is_allowed = match context.action {
        AuthAction::Pragma { pragma_name, pragma_value } => {
            return authorise_pragma(&pragma_name.to_ascii_lowercase(), pragma_value, is_migration);
        }
        AuthAction::Attach { .. } | AuthAction::Detach { .. } | AuthAction::Unknown { .. } => false,
        // Every temporary table, view, index or trigger starts with a row in the temporary schema.
        AuthAction::Insert { .. } => context.database_name != Some("temp"),
        AuthAction::Function { function_name } => {
            !["load_extension", "fts3_tokenizer"].contains(&function_name)
        }
        AuthAction::Transaction { .. } => !is_migration,
        _ => true,
    };
    if is_allowed { Authorization::Allow } else { Authorization::Deny }
}

/// Returns whether a statement changes a setting that can outlast its transaction.
pub(super) fn changes_setting(context: &AuthContext<'_>) -> bool {
    matches!(context.action, AuthAction::Pragma { pragma_name, pragma_value: Some(_) }
        if pragma_name.eq_ignore_ascii_case("defer_foreign_keys"))
}

fn authorise_pragma(name: &str, value: Option<&str>, is_migration: bool) -> Authorization {
    let is_ignored = IGNORED_PRAGMAS.contains(&name);
    let is_on = |value: &str| ["1", "on", "true", "yes"].iter().any(|on| value.eq_ignore_ascii_case(on));
    match value {
        _ if ALLOWED_PRAGMAS.contains(&name) => Authorization::Allow,
        None if is_ignored || READABLE_PRAGMAS.contains(&name) => Authorization::Allow,
        Some(_) if is_ignored => Authorization::Ignore,
        Some(value) if name == "foreign_keys" && (is_on(value) || is_migration) => Authorization::Ignore,
        _ => Authorization::Deny,
    }
}
