//! Limits the functions whose time grows with the product of two arguments' lengths.
//!
//! SQLite checks the deadline only between instructions, and one call of these could take hours. Each is replaced
//! by a function that checks the lengths, and then calls the original on an empty database.

use super::settings;
use crate::sync::lock;
use rusqlite::functions::{Context, FunctionFlags, SubType};
use rusqlite::types::{Assign, ToSql, Value, ValueRef};
use rusqlite::{Connection, Error, Result, params_from_iter};
use std::sync::{Arc, Mutex};

/// The end of the error of a refused call.
pub(super) const TOO_LONG: &str = "are too long";

const JSON_SUBTYPE: u32 = b'J' as u32;

/// Each function's name, its number of arguments, and the largest product, which takes about a second.
const FUNCTIONS: [(&str, usize, u64); 8] = [
    ("instr", 2, 1 << 34),
    ("replace", 3, 1 << 34),
    ("trim", 2, 1 << 28),
    ("ltrim", 2, 1 << 28),
    ("rtrim", 2, 1 << 28),
    ("unhex", 2, 1 << 28),
    ("json_patch", 2, 1 << 34),
    ("jsonb_patch", 2, 1 << 34),
];

pub(super) fn limit(
    connection: &Connection,
    is_spent: impl Fn() -> bool + Clone + Send + 'static,
) -> Result<()> {
    let originals = Arc::new(Mutex::new(None));
    let flags = FunctionFlags::SQLITE_UTF8
        | FunctionFlags::SQLITE_DETERMINISTIC
        | FunctionFlags::SQLITE_INNOCUOUS
        | FunctionFlags::SQLITE_RESULT_SUBTYPE;
    for (name, count, product_max) in FUNCTIONS {
        let (originals, is_spent) = (originals.clone(), is_spent.clone());
        let sql = format!("SELECT {name}({})", vec!["?"; count].join(", "));
        connection.create_scalar_function(name, count as i32, flags, move |call: &mut Context<'_>| {
            if length(call.get_raw(0)) * length(call.get_raw(1)) > product_max || is_spent() {
                return Err(Error::UserFunctionError(format!("the arguments of {name}() {TOO_LONG}").into()));
            }
            let mut originals = lock(&originals);
            let originals = match &mut *originals {
                Some(connection) => connection,
                none => none.insert(Connection::open_in_memory().and_then(settings::restricted)?),
            };
            let arguments = params_from_iter((0..count).map(|position| call.get_raw(position)));
            let value =
                originals.prepare_cached(&sql)?.query_row(arguments, |row| match row.get_ref(0)? {
                    ValueRef::Text(bytes) => Ok(Output::Text(bytes.to_vec())),
                    _ => row.get(0).map(Output::Other),
                })?;
            let subtype: SubType = (name == "json_patch").then_some(JSON_SUBTYPE);
            Ok((value, subtype))
        })?;
    }
    Ok(())
}

/// A function's result. Unlike that of a [`Value`], its text need not be UTF-8.
enum Output {
    Text(Vec<u8>),
    Other(Value),
}

impl ToSql for Output {
    fn to_sql(&self, assign: Assign) -> Result<()> {
        match self {
            Self::Text(bytes) => ValueRef::Text(bytes).to_sql(assign),
            Self::Other(value) => value.to_sql(assign),
        }
    }
}

fn length(value: ValueRef<'_>) -> u64 {
    match value {
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes.len() as u64,
        _ => 1,
    }
}
