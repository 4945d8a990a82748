//! Opens a file from a user. Its schema is SQL that SQLite runs, and so needs the limits of a guest's statement.

use super::heap::Heap;
use super::{Fault, costly, guard, settings};
use crate::capacity::Share;
use orbweave_sql::sqlite::Error;
use rusqlite::{Connection, OpenFlags, ffi};
use std::path::Path;
use std::sync::Arc;
use tokio::time::Instant;

/// Runs `work` on a connection to the file. The fault is `Refused` if the file is damaged, and `Fatal` at a limit.
pub(crate) fn with_untrusted_file<T>(
    (path, flags): (&Path, OpenFlags),
    memory: &Arc<Share>,
    bytes_max: u64,
    deadline: Instant,
    work: impl FnOnce(&Connection) -> rusqlite::Result<T>,
) -> Result<T, Fault> {
    let result = Heap::new(memory).limited(bytes_max, 0, deadline, || {
        let mut connection = settings::limited(Connection::open_with_flags(path, flags)?)?;
        guard::add_callbacks(&mut connection, move || Instant::now() >= deadline)?;
        drop_modules(&connection);
        // The file's header can suggest any size.
        connection.execute_batch("PRAGMA cache_size = -2000")?;
        Ok(work(&connection)?)
    });
    let (code, problem) = match result {
        _ if Instant::now() >= deadline => return Err(Fault::timeout()),
        Err(Fault::Refused(Error::Statement(code @ ffi::SQLITE_TOOBIG, _))) => {
            let [value_mib, sql_mib] = [settings::VALUE_BYTES_MAX >> 20, settings::SQL_BYTES_MAX >> 20];
            (
                code,
                format!(
                    "has a row or a computed value over {value_mib} MiB, or a definition over {sql_mib} MiB"
                ),
            )
        }
        Err(Fault::Fatal(Error::Statement(code, _))) => {
            (code, format!("has a schema that is nested too deeply, or needs over {} MiB", bytes_max >> 20))
        }
        result => return result,
    };
    Err(Fault::Fatal(Error::Statement(code, format!("the file {problem}; remove that, and import it again"))))
}

/// Returns whether a running statement failed on a value, and neither on damage nor at a limit.
pub(crate) fn is_expression_error(error: &rusqlite::Error) -> bool {
    error.sqlite_error().is_some_and(|error| error.extended_code.get() == ffi::SQLITE_ERROR)
        && !error.to_string().ends_with(costly::TOO_LONG)
}

/// Leaves only the ordinary tables in which virtual tables keep their data. Otherwise `integrity_check` would report
/// a search index that differs from its content, which ordinary statements can cause.
#[allow(unsafe_code)]
fn drop_modules(connection: &Connection) {
    // SAFETY: The handle is valid while the connection is borrowed, and a null list keeps no module.
    unsafe { ffi::sqlite3_drop_modules(connection.handle(), std::ptr::null_mut()) };
}
