//! What an untrusted statement may do. Connections are shared, so it may leave no state in one.

use super::{costly, math};
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::{Connection, Result};

/// Number of SQLite's instructions between checks of the deadline.
const PROGRESS_INSTRUCTIONS: i32 = 200;

pub(super) const TRANSACTION_IN_MIGRATION: &str =
    "migrations already run in a transaction; remove BEGIN, COMMIT and ROLLBACK";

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

pub(super) fn add_callbacks(
    connection: &mut Connection,
    is_spent: impl Fn() -> bool + Clone + Send + 'static,
) -> Result<()> {
    math::add_functions(connection)?;
    costly::limit(connection, is_spent.clone())?;
    connection.progress_handler(PROGRESS_INSTRUCTIONS, Some(is_spent))
}

/// Returns the decision, or the reason for a denial.
pub(super) fn authorise(context: &AuthContext<'_>, is_migration: bool) -> Result<Authorization, String> {
    let reason = match context.action {
        AuthAction::Pragma { pragma_name, pragma_value } => {
            return authorise_pragma(&pragma_name.to_ascii_lowercase(), pragma_value, is_migration);
        }
        AuthAction::Attach { .. } | AuthAction::Detach { .. } => {
            "ATTACH, DETACH and VACUUM are not allowed; to copy or shrink a database, use `orbweave store export` and `orbweave store import`"
        }
        AuthAction::Unknown { .. } => "this kind of statement is not allowed",
        // Every temporary table, view, index or trigger starts with a row in the temporary schema.
        AuthAction::Insert { .. } if context.database_name == Some("temp") => {
            "temporary tables, views and triggers are not allowed; use WITH, or an ordinary table"
        }
        AuthAction::Function { function_name: "load_extension" | "fts3_tokenizer" } => {
            "load_extension() and fts3_tokenizer() are not allowed; use the built-in extensions"
        }
        AuthAction::Transaction { .. } if is_migration => TRANSACTION_IN_MIGRATION,
        _ => return Ok(Authorization::Allow),
    };
    Err(reason.to_owned())
}

/// Returns whether a statement changes a setting that can outlast its transaction.
pub(super) fn changes_setting(context: &AuthContext<'_>) -> bool {
    matches!(context.action, AuthAction::Pragma { pragma_name, pragma_value: Some(_) }
        if pragma_name.eq_ignore_ascii_case("defer_foreign_keys"))
}

fn authorise_pragma(name: &str, value: Option<&str>, is_migration: bool) -> Result<Authorization, String> {
    let is_ignored = IGNORED_PRAGMAS.contains(&name);
    let is_on = |value: &str| ["1", "on", "true", "yes"].iter().any(|on| value.eq_ignore_ascii_case(on));
    match value {
        _ if ALLOWED_PRAGMAS.contains(&name) => Ok(Authorization::Allow),
        _ if name == "optimize" => Ok(Authorization::Ignore),
        None if is_ignored || READABLE_PRAGMAS.contains(&name) => Ok(Authorization::Allow),
        Some(_) if is_ignored => Ok(Authorization::Ignore),
        Some(value) if name == "foreign_keys" && (is_on(value) || is_migration) => Ok(Authorization::Ignore),
        Some(_) if name == "foreign_keys" => {
            Err("PRAGMA foreign_keys can be turned off only in a migration; \
            instead of a dump, load the SQLite file with `orbweave store import`"
                .to_owned())
        }
        Some(_) if READABLE_PRAGMAS.contains(&name) => {
            Err(format!("PRAGMA {name} can only be read; remove the statement"))
        }
        _ => Err(format!("PRAGMA {name:.64} is not allowed; remove the statement")),
    }
}
