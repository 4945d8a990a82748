//! The global allocator: mimalloc, because glibc's allocator accounts for a twelfth of a request's time.
//!
//! The compiler's child process keeps glibc's allocator. Its memory limit counts all writable memory, and
//! mimalloc reserves 1 GiB up front, or 1.5 times as much as glibc when configured to reserve incrementally.

use mimalloc::MiMalloc;
use rustix::fs::{Mode, OFlags};
use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::LazyLock;

/// Size of the buffer for reading this process's command line. It fits the longest executable path plus the
/// first argument.
const COMMAND_LINE_BUFFER_BYTES: usize = 4_096 + 64;

/// Whether this process is a child process that was spawned to compile a WebAssembly component. Computed
/// once, on the first allocation.
static IS_COMPILER_SUBPROCESS: LazyLock<bool> = LazyLock::new(is_compiler_subprocess);

/// Returns whether this process was spawned to compile a WebAssembly component, based on its first
/// command-line argument. Must not allocate, so it cannot use `std::env::args`.
fn is_compiler_subprocess() -> bool {
    let mut line = [0; COMMAND_LINE_BUFFER_BYTES];
    let file = rustix::fs::open(c"/proc/self/cmdline", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty());
    let length = file.and_then(|file| rustix::io::read(file, &mut line)).unwrap_or(0);
    line[..length].split(|byte| *byte == 0).nth(1) == Some(orbweave_wasm::COMPILE_ARGUMENT.as_bytes())
}

struct MimallocOrSystemAllocator;

#[global_allocator]
static ALLOCATOR: MimallocOrSystemAllocator = MimallocOrSystemAllocator;

#[allow(unsafe_code)]
// SAFETY: every call is forwarded unchanged to one allocator, which stays the same for the lifetime of the
// process.
unsafe impl GlobalAlloc for MimallocOrSystemAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { if *IS_COMPILER_SUBPROCESS { System.alloc(layout) } else { MiMalloc.alloc(layout) } }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc_zeroed`.
        unsafe {
            if *IS_COMPILER_SUBPROCESS { System.alloc_zeroed(layout) } else { MiMalloc.alloc_zeroed(layout) }
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `GlobalAlloc::realloc`, and `block` came from the same
        // allocator.
        unsafe {
            if *IS_COMPILER_SUBPROCESS {
                System.realloc(block, layout, size)
            } else {
                MiMalloc.realloc(block, layout, size)
            }
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the contract of `GlobalAlloc::dealloc`, and `block` came from the same
        // allocator.
        unsafe {
            if *IS_COMPILER_SUBPROCESS {
                System.dealloc(block, layout)
            } else {
                MiMalloc.dealloc(block, layout)
            }
        }
    }
}
