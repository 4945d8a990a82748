//! Limits the memory of each connection. SQLite's own limit covers the whole process.
//!
//! The allocator also stops two things that the progress handler cannot: deep recursion, such as that of nested
//! views, and long expressions on large values.
#![allow(unsafe_code)]

use rusqlite::ffi;
use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::sync::OnceLock;
use tokio::time::Instant;

/// Stack that a statement may use. Threads have 2 MiB, and SQLite needs some of the rest to clean up.
const STACK_BYTES_MAX: usize = 640 << 10;
/// Size from which an allocation checks the deadline.
const LARGE_BYTES: i64 = 64 << 10;

static SYSTEM: OnceLock<System> = OnceLock::new();

thread_local! {
    static ACCOUNT: Cell<Option<Account>> = const { Cell::new(None) };
}

struct System {
    allocate: unsafe extern "C" fn(c_int) -> *mut c_void,
    free: unsafe extern "C" fn(*mut c_void),
    resize: unsafe extern "C" fn(*mut c_void, c_int) -> *mut c_void,
    size: unsafe extern "C" fn(*mut c_void) -> c_int,
}

#[derive(Clone, Copy)]
struct Account {
    used_bytes: i64,
    bytes_max: i64,
    stack_start: usize,
    deadline: Instant,
}

/// Runs `work`, and adds what SQLite allocates and frees on this thread to `used_bytes`.
pub(super) fn limited<T>(
    used_bytes: i64,
    bytes_max: u64,
    deadline: Instant,
    work: impl FnOnce() -> T,
) -> (T, i64) {
    struct Close;
    impl Drop for Close {
        fn drop(&mut self) {
            ACCOUNT.set(None);
        }
    }
    let bytes_max = i64::try_from(bytes_max).unwrap_or(i64::MAX);
    ACCOUNT.set(Some(Account { used_bytes, bytes_max, stack_start: stack_position(), deadline }));
    let _close = Close;
    (work(), ACCOUNT.get().map_or(used_bytes, |account| account.used_bytes))
}

pub(super) fn install() -> bool {
    // SAFETY: The struct holds only pointers, for which zero is valid. Each option gets the argument that
    // sqlite3.h specifies, and SQLite copies the struct. The caller runs this once, before any other use of
    // SQLite; if SQLite is already initialised, the calls fail without an effect.
    unsafe {
        let mut methods: ffi::sqlite3_mem_methods = std::mem::zeroed();
        ffi::sqlite3_config(ffi::SQLITE_CONFIG_GETMALLOC, &raw mut methods);
        let (Some(allocate), Some(free), Some(resize), Some(size)) =
            (methods.xMalloc, methods.xFree, methods.xRealloc, methods.xSize)
        else {
            return false;
        };
        SYSTEM.get_or_init(|| System { allocate, free, resize, size });
        methods.xMalloc = Some(counted_allocate);
        methods.xFree = Some(counted_free);
        methods.xRealloc = Some(counted_resize);
        ffi::sqlite3_config(ffi::SQLITE_CONFIG_MALLOC, &raw const methods) == ffi::SQLITE_OK
            && ffi::sqlite3_config(ffi::SQLITE_CONFIG_MEMSTATUS, 0) == ffi::SQLITE_OK
    }
}

unsafe extern "C" fn counted_allocate(bytes: c_int) -> *mut c_void {
    let Some(system) = SYSTEM.get().filter(|_| may_grow(bytes.into())) else { return std::ptr::null_mut() };
    // SAFETY: SQLite's own allocator gets SQLite's argument, and measures only its own allocation.
    unsafe {
        let block = (system.allocate)(bytes);
        if !block.is_null() {
            count((system.size)(block).into());
        }
        block
    }
}

unsafe extern "C" fn counted_free(block: *mut c_void) {
    let Some(system) = SYSTEM.get().filter(|_| !block.is_null()) else { return };
    // SAFETY: SQLite passes a live block, which came from the same allocator.
    unsafe {
        count(-i64::from((system.size)(block)));
        (system.free)(block);
    }
}

unsafe extern "C" fn counted_resize(block: *mut c_void, bytes: c_int) -> *mut c_void {
    let Some(system) = SYSTEM.get() else { return std::ptr::null_mut() };
    // SAFETY: SQLite passes a live block, never null, which came from the same allocator.
    unsafe {
        let old_bytes = i64::from((system.size)(block));
        if !may_grow(i64::from(bytes) - old_bytes) {
            return std::ptr::null_mut();
        }
        let block = (system.resize)(block, bytes);
        if !block.is_null() {
            count(i64::from((system.size)(block)) - old_bytes);
        }
        block
    }
}

fn may_grow(bytes: i64) -> bool {
    ACCOUNT.get().filter(|_| bytes > 0).is_none_or(|account| {
        account.used_bytes + bytes <= account.bytes_max
            && account.stack_start.abs_diff(stack_position()) <= STACK_BYTES_MAX
            && (bytes < LARGE_BYTES || Instant::now() < account.deadline)
    })
}

fn count(bytes: i64) {
    ACCOUNT.set(ACCOUNT.get().map(|account| Account { used_bytes: account.used_bytes + bytes, ..account }));
}

fn stack_position() -> usize {
    let marker = 0_u8;
    std::ptr::from_ref(std::hint::black_box(&marker)).addr()
}
