//! The file system that SQLite sees. It has one file, so a statement cannot reach the disk.
#![allow(unsafe_code)]

use super::file::File;
use crate::sync::lock;
use rusqlite::{Connection, OpenFlags, ffi};
use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};

const NAME: &CStr = c"orbweave";

thread_local! {
    /// The file of the connection that this thread is opening.
    static OPENING: Cell<Option<Arc<Mutex<File>>>> = const { Cell::new(None) };
}

#[repr(C)]
struct Handle {
    base: ffi::sqlite3_file,
    /// From `Arc::into_raw`.
    file: *const Mutex<File>,
}

static METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 1,
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: Some(truncate),
    xSync: Some(succeed),
    xFileSize: Some(size),
    xLock: Some(succeed),
    xUnlock: Some(succeed),
    xCheckReservedLock: Some(check_lock),
    xFileControl: Some(control),
    xSectorSize: Some(sector_size),
    xDeviceCharacteristics: Some(characteristics),
    xShmMap: None,
    xShmLock: None,
    xShmBarrier: None,
    xShmUnmap: None,
    xFetch: None,
    xUnfetch: None,
};

pub(super) fn connect(file: &Arc<Mutex<File>>) -> rusqlite::Result<Connection> {
    OPENING.set(Some(file.clone()));
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags_and_vfs("main", flags, NAME);
    OPENING.set(None);
    connection
}

pub(super) fn register() -> bool {
    // SAFETY: The default file system is null or lives for ever. The methods that are kept from it, for time
    // and randomness, do not use their first argument. The copy is leaked, so it outlives every connection.
    unsafe {
        let Some(system) = ffi::sqlite3_vfs_find(std::ptr::null()).as_ref() else { return false };
        let vfs = ffi::sqlite3_vfs {
            iVersion: 2,
            szOsFile: size_of::<Handle>() as c_int,
            pNext: std::ptr::null_mut(),
            zName: NAME.as_ptr(),
            xOpen: Some(open),
            xDelete: Some(delete),
            xAccess: Some(access),
            xFullPathname: Some(full_name),
            ..*system
        };
        ffi::sqlite3_vfs_register(Box::into_raw(Box::new(vfs)), 0) == ffi::SQLITE_OK
    }
}

unsafe extern "C" fn open(
    _: *mut ffi::sqlite3_vfs,
    _: ffi::sqlite3_filename,
    handle: *mut ffi::sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    let file = OPENING.take().filter(|_| flags & ffi::SQLITE_OPEN_MAIN_DB != 0);
    // SAFETY: SQLite provides `szOsFile` aligned bytes at `handle`, and `out_flags` is null or writable.
    unsafe {
        let Some(file) = file else {
            (*handle).pMethods = std::ptr::null();
            return ffi::SQLITE_CANTOPEN;
        };
        let base = ffi::sqlite3_file { pMethods: &raw const METHODS };
        handle.cast::<Handle>().write(Handle { base, file: Arc::into_raw(file) });
        if !out_flags.is_null() {
            out_flags.write(flags);
        }
    }
    ffi::SQLITE_OK
}

/// # Safety
///
/// `handle` must have been filled by [`open`], and not be closed.
unsafe fn with_file(handle: *mut ffi::sqlite3_file, work: impl FnOnce(&mut File) -> c_int) -> c_int {
    // SAFETY: An open handle owns a reference to the file.
    let file = unsafe { &*(*handle.cast::<Handle>()).file };
    catch_unwind(AssertUnwindSafe(|| work(&mut lock(file)))).unwrap_or(ffi::SQLITE_IOERR)
}

unsafe extern "C" fn close(handle: *mut ffi::sqlite3_file) -> c_int {
    // SAFETY: SQLite closes an open handle once, which releases the reference that `open` stored.
    drop(unsafe { Arc::from_raw((*handle.cast::<Handle>()).file) });
    ffi::SQLITE_OK
}

unsafe extern "C" fn read(
    handle: *mut ffi::sqlite3_file,
    to: *mut c_void,
    length: c_int,
    offset: i64,
) -> c_int {
    let (Ok(length), Ok(offset)) = (usize::try_from(length), u64::try_from(offset)) else {
        return ffi::SQLITE_IOERR_READ;
    };
    // SAFETY: The handle is open, and SQLite provides `length` writable bytes, which are initialised first.
    unsafe {
        to.cast::<u8>().write_bytes(0, length);
        let buffer = std::slice::from_raw_parts_mut(to.cast(), length);
        with_file(handle, |file| file.read(offset, buffer))
    }
}

unsafe extern "C" fn write(
    handle: *mut ffi::sqlite3_file,
    from: *const c_void,
    length: c_int,
    offset: i64,
) -> c_int {
    let (Ok(length), Ok(offset)) = (usize::try_from(length), u64::try_from(offset)) else {
        return ffi::SQLITE_IOERR_WRITE;
    };
    // SAFETY: The handle is open, and SQLite provides `length` readable bytes.
    unsafe {
        let buffer = std::slice::from_raw_parts(from.cast(), length);
        with_file(handle, |file| file.write(offset, buffer))
    }
}

unsafe extern "C" fn truncate(handle: *mut ffi::sqlite3_file, bytes: i64) -> c_int {
    // SAFETY: The handle is open.
    unsafe { with_file(handle, |file| file.truncate(bytes.unsigned_abs())) }
}

unsafe extern "C" fn size(handle: *mut ffi::sqlite3_file, bytes: *mut i64) -> c_int {
    // SAFETY: The handle is open, and SQLite provides the place for the result.
    unsafe {
        with_file(handle, |file| {
            bytes.write(file.size_bytes() as i64);
            ffi::SQLITE_OK
        })
    }
}

unsafe extern "C" fn check_lock(_: *mut ffi::sqlite3_file, is_locked: *mut c_int) -> c_int {
    // SAFETY: SQLite provides the place for the result.
    unsafe { is_locked.write(0) };
    ffi::SQLITE_OK
}

unsafe extern "C" fn access(
    _: *mut ffi::sqlite3_vfs,
    _: *const c_char,
    _: c_int,
    exists: *mut c_int,
) -> c_int {
    // SAFETY: SQLite provides the place for the result.
    unsafe { exists.write(0) };
    ffi::SQLITE_OK
}

unsafe extern "C" fn full_name(
    _: *mut ffi::sqlite3_vfs,
    _: *const c_char,
    capacity: c_int,
    to: *mut c_char,
) -> c_int {
    let name = c"main".to_bytes_with_nul();
    if capacity < name.len() as c_int {
        return ffi::SQLITE_CANTOPEN;
    }
    // SAFETY: SQLite provides `capacity` writable bytes.
    unsafe { to.cast::<u8>().copy_from_nonoverlapping(name.as_ptr(), name.len()) };
    ffi::SQLITE_OK
}

/// Locks and flushes are not needed: a connection sees an immutable version, and the store makes commits durable.
extern "C" fn succeed(_: *mut ffi::sqlite3_file, _: c_int) -> c_int {
    ffi::SQLITE_OK
}

extern "C" fn delete(_: *mut ffi::sqlite3_vfs, _: *const c_char, _: c_int) -> c_int {
    ffi::SQLITE_OK
}

extern "C" fn control(_: *mut ffi::sqlite3_file, _: c_int, _: *mut c_void) -> c_int {
    ffi::SQLITE_NOTFOUND
}

extern "C" fn sector_size(_: *mut ffi::sqlite3_file) -> c_int {
    512
}

extern "C" fn characteristics(_: *mut ffi::sqlite3_file) -> c_int {
    0
}

pub(super) fn set_last_insert_rowid(connection: &Connection, rowid: i64) {
    // SAFETY: The handle is valid while the connection is borrowed, and no other thread uses it.
    unsafe { ffi::sqlite3_set_last_insert_rowid(connection.handle(), rowid) }
}
