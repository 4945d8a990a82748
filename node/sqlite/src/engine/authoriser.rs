//! SQLite's authoriser callback. That of `rusqlite` panics on a name that is not UTF-8, which a statement can supply.
#![allow(unsafe_code)]

use rusqlite::{Connection, Error, Result, ffi};
use std::ffi::{CStr, c_char, c_int, c_void};
use std::str::Utf8Error;

/// Something that a statement is about to do.
pub(super) struct Action<'a> {
    /// One of SQLite's action codes, which gives the arguments their meaning.
    pub code: c_int,
    pub arguments: [Option<&'a str>; 2],
    pub database: Option<&'a str>,
}

#[derive(Clone, Copy)]
pub(super) enum Decision {
    Allow,
    /// The statement succeeds without the action.
    Ignore,
    Deny,
}

/// Has `decide` judge each action of the statements that the connection prepares. It may not panic.
pub(super) fn install<F>(connection: &Connection, decide: F) -> Result<()>
where
    F: Fn(Result<Action<'_>, Utf8Error>) -> Decision + Send + 'static,
{
    let data = Box::into_raw(Box::new(decide)).cast::<c_void>();
    // SAFETY: The handle is valid while the connection is borrowed. SQLite owns `data` from the first call on, and
    // frees it when that call fails or the connection closes, after which it prepares no statement.
    let code = unsafe {
        match ffi::sqlite3_set_clientdata(connection.handle(), c"authoriser".as_ptr(), data, Some(free::<F>))
        {
            ffi::SQLITE_OK => ffi::sqlite3_set_authorizer(connection.handle(), Some(call::<F>), data),
            code => code,
        }
    };
    if code == ffi::SQLITE_OK { Ok(()) } else { Err(Error::SqliteFailure(ffi::Error::new(code), None)) }
}

unsafe extern "C" fn free<F>(data: *mut c_void) {
    // SAFETY: `install` made this pointer from a `Box<F>`, and SQLite frees it once.
    drop(unsafe { Box::from_raw(data.cast::<F>()) });
}

unsafe extern "C" fn call<F: Fn(Result<Action<'_>, Utf8Error>) -> Decision>(
    data: *mut c_void,
    code: c_int,
    first: *const c_char,
    second: *const c_char,
    database: *const c_char,
    _trigger_or_view: *const c_char,
) -> c_int {
    // SAFETY: Each of SQLite's texts is null or ends with a zero, and lasts until this function returns.
    let text = |text: *const c_char| (!text.is_null()).then(|| unsafe { CStr::from_ptr(text) }.to_str());
    let action = || {
        let arguments = [text(first).transpose()?, text(second).transpose()?];
        Ok(Action { code, arguments, database: text(database).transpose()? })
    };
    // SAFETY: `install` registered a pointer to an `F` that lives as long as the connection.
    let decide = unsafe { &*data.cast::<F>() };
    match decide(action()) {
        Decision::Allow => ffi::SQLITE_OK,
        Decision::Ignore => ffi::SQLITE_IGNORE,
        Decision::Deny => ffi::SQLITE_DENY,
    }
}
