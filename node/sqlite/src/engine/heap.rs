//! Limits the memory of each connection, and charges it to the node's budget. SQLite's own limit covers only the
//! whole process.
//!
//! The allocator also stops two things that the progress handler cannot: deep recursion, such as that of nested
//! views, and long expressions on large values.
#![allow(unsafe_code)]

use super::Fault;
use crate::capacity::{Charge, Share};
use orbweave_sql::sqlite::Error;
use rusqlite::ffi;
use std::cell::{Cell, RefCell};
use std::ffi::{c_int, c_void};
use std::sync::{Arc, OnceLock};
use tokio::time::Instant;

/// Stack that a statement may use. Threads have 2 MiB, and SQLite needs some of the rest to clean up.
const STACK_BYTES_MAX: usize = 640 << 10;
/// Size from which an allocation checks the deadline.
const LARGE_BYTES: i64 = 64 << 10;
/// Memory that a running statement has without a charge. It holds a full page cache.
const ALLOWANCE_BYTES: i64 = 3 << 20;
/// Step by which a charge grows, so that few allocations take a lock.
const CHARGE_STEP_BYTES: u64 = 256 << 10;
/// Memory that SQLite allocates while it opens a connection.
const CONNECTION_BYTES: u64 = 128 << 10;

static SYSTEM: OnceLock<System> = OnceLock::new();

thread_local! {
    static ACCOUNT: Cell<Option<Account>> = const { Cell::new(None) };
    static CHARGE: RefCell<Option<Charge>> = const { RefCell::new(None) };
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
    /// Memory outside SQLite, which only the node's budget limits.
    other_bytes: i64,
    charged_bytes: i64,
    is_budget_exhausted: bool,
    stack_start: usize,
    deadline: Instant,
}

/// The memory of one connection.
pub(super) struct Heap {
    pub share: Arc<Share>,
    used_bytes: i64,
    charge: Charge,
}

impl Heap {
    pub fn new(share: &Arc<Share>) -> Self {
        Self { share: share.clone(), used_bytes: 0, charge: share.charge() }
    }

    pub fn bytes(&self) -> u64 {
        CONNECTION_BYTES.saturating_add_signed(self.used_bytes)
    }

    /// Sets the charge that the connection has until its next statement. Returns whether that fits.
    pub fn hold(&mut self, bytes: u64) -> bool {
        self.charge.set(bytes)
    }

    /// Runs `work`, and counts what SQLite allocates and frees on this thread. The connection already has
    /// `other_bytes` outside SQLite.
    pub fn limited<T>(
        &mut self,
        bytes_max: u64,
        other_bytes: u64,
        deadline: Instant,
        work: impl FnOnce() -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        struct Close<'a>(&'a mut Heap);
        impl Drop for Close<'_> {
            fn drop(&mut self) {
                if let (Some(account), Some(charge)) = (ACCOUNT.take(), CHARGE.take()) {
                    (self.0.used_bytes, self.0.charge) = (account.used_bytes, charge);
                }
            }
        }
        ACCOUNT.set(Some(Account {
            used_bytes: self.used_bytes,
            bytes_max: i64::try_from(bytes_max).unwrap_or(i64::MAX),
            other_bytes: other_bytes as i64,
            charged_bytes: self.charge.bytes() as i64,
            is_budget_exhausted: false,
            stack_start: stack_position(),
            deadline,
        }));
        CHARGE.set(Some(std::mem::replace(&mut self.charge, self.share.charge())));
        let _close = Close(self);
        let result = work();
        let is_out_of_memory = matches!(result, Err(Fault::Refused(Error::Statement(code, _))) if code & 0xff == ffi::SQLITE_NOMEM);
        match result {
            // SQLite reports a failed allocation under several codes.
            Err(_) if ACCOUNT.get().is_some_and(|account| account.is_budget_exhausted) => {
                Err(Fault::no_memory())
            }
            Err(_) if is_out_of_memory => {
                let message =
                    format!("the statement is nested too deeply, or needs over {} MiB", bytes_max >> 20);
                Err(Fault::Fatal(Error::Statement(ffi::SQLITE_NOMEM, message)))
            }
            result => result,
        }
    }
}

/// Counts memory that the running statement allocates outside SQLite.
pub(super) fn count_other(bytes: usize) -> Result<(), Fault> {
    ACCOUNT.set(
        ACCOUNT.get().map(|account| Account { other_bytes: account.other_bytes + bytes as i64, ..account }),
    );
    ACCOUNT.get().is_none_or(|account| is_charged(account, 0)).then_some(()).ok_or_else(Fault::no_memory)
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
            && is_charged(account, bytes)
    })
}

/// Raises the charge to cover `bytes` more, if the node's budget allows that.
fn is_charged(mut account: Account, bytes: i64) -> bool {
    let needed_bytes = account.used_bytes + account.other_bytes + bytes - ALLOWANCE_BYTES;
    if needed_bytes <= account.charged_bytes {
        return true;
    }
    let rounded_bytes = needed_bytes.unsigned_abs().next_multiple_of(CHARGE_STEP_BYTES);
    let fits =
        CHARGE.with_borrow_mut(|charge| charge.as_mut().is_some_and(|charge| charge.set(rounded_bytes)));
    if fits {
        account.charged_bytes = rounded_bytes as i64;
    } else {
        account.is_budget_exhausted = true;
    }
    ACCOUNT.set(Some(account));
    fits
}

fn count(bytes: i64) {
    ACCOUNT.set(ACCOUNT.get().map(|account| Account { used_bytes: account.used_bytes + bytes, ..account }));
}

fn stack_position() -> usize {
    let marker = 0_u8;
    std::ptr::from_ref(std::hint::black_box(&marker)).addr()
}
