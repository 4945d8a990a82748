//! What an untrusted statement may do. Connections are shared, so it may leave no state in one.

use super::authoriser::{Action, Decision};
use super::{costly, math};
use rusqlite::{Connection, Result, ffi};

/// Number of SQLite's instructions between checks of the deadline.
const PROGRESS_INSTRUCTIONS: i32 = 200;

pub(super) const TRANSACTION_IN_MIGRATION: &str =
    "migrations already run in a transaction; remove BEGIN, COMMIT and ROLLBACK";
pub(super) const NAME_NOT_UTF8: &str = "a name or an argument of a pragma is not UTF-8; convert or rename it";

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
pub(super) fn authorise(action: &Action<'_>, is_migration: bool) -> Result<Decision, String> {
    let reason = match (action.code, action.arguments) {
        (ffi::SQLITE_PRAGMA, [Some(name), value]) => {
            return authorise_pragma(&name.to_ascii_lowercase(), value, is_migration);
        }
        (ffi::SQLITE_ATTACH | ffi::SQLITE_DETACH, _) => {
            "ATTACH, DETACH and VACUUM are not allowed; to copy or shrink a database, use `orbweave store export` and `orbweave store import`"
        }
        // Every temporary table, view, index or trigger starts with a row in the temporary schema.
        (ffi::SQLITE_INSERT, _) if action.database == Some("temp") => {
            "temporary tables, views and triggers are not allowed; use WITH, or an ordinary table"
        }
        (ffi::SQLITE_FUNCTION, [_, Some("load_extension" | "fts3_tokenizer")]) => {
            "load_extension() and fts3_tokenizer() are not allowed; use the built-in extensions"
        }
        (ffi::SQLITE_TRANSACTION, _) if is_migration => TRANSACTION_IN_MIGRATION,
        // The first and the last of the codes that we have reviewed.
        (ffi::SQLITE_CREATE_INDEX..=ffi::SQLITE_RECURSIVE, _) => return Ok(Decision::Allow),
        _ => "this kind of statement is not allowed",
    };
    Err(reason.to_owned())
}

/// Returns whether a statement changes a setting that can outlast its transaction.
pub(super) fn changes_setting(action: &Action<'_>) -> bool {
    pragma_value(action, "defer_foreign_keys").is_some()
}

/// Returns the value to which a statement sets `PRAGMA foreign_keys`.
pub(super) fn foreign_keys_setting(action: &Action<'_>) -> Option<bool> {
    parse_switch(pragma_value(action, "foreign_keys")?)
}

fn pragma_value<'a>(action: &Action<'a>, pragma: &str) -> Option<&'a str> {
    let [name, value] = action.arguments;
    value.filter(|_| {
        action.code == ffi::SQLITE_PRAGMA && name.is_some_and(|name| name.eq_ignore_ascii_case(pragma))
    })
}

fn parse_switch(value: &str) -> Option<bool> {
    match value.to_ascii_lowercase().as_str() {
        "1" | "on" | "true" | "yes" => Some(true),
        "0" | "off" | "false" | "no" => Some(false),
        _ => None,
    }
}

fn authorise_pragma(name: &str, value: Option<&str>, is_migration: bool) -> Result<Decision, String> {
    let is_ignored = IGNORED_PRAGMAS.contains(&name);
    match value {
        _ if ALLOWED_PRAGMAS.contains(&name) => Ok(Decision::Allow),
        _ if name == "optimize" => Ok(Decision::Ignore),
        None if is_ignored || READABLE_PRAGMAS.contains(&name) => Ok(Decision::Allow),
        Some(_) if is_ignored => Ok(Decision::Ignore),
        Some(value) if name == "foreign_keys" => match parse_switch(value) {
            Some(is_on) if is_on || is_migration => Ok(Decision::Ignore),
            Some(_) => Err("PRAGMA foreign_keys can be turned off only in a migration; \
                to load a dump, run `sqlite3 new.db < DUMP`, and pass new.db to `orbweave store import`"
                .to_owned()),
            None => Err(format!("PRAGMA foreign_keys cannot be {value:.64}; write ON or OFF")),
        },
        Some(_) if READABLE_PRAGMAS.contains(&name) => {
            Err(format!("PRAGMA {name} can only be read; remove the statement"))
        }
        _ => Err(format!("PRAGMA {name:.64} is not allowed; remove the statement")),
    }
}
