//! The allocator of the program: mimalloc, since glibc's takes a twelfth of a request's time.
//!
//! The compile child keeps glibc's. Its bound counts the memory that it can write to, of which mimalloc takes a gibibyte
//! at once, and half as much again as glibc when told to take it bit by bit.

use mimalloc::MiMalloc;
use rustix::fs::{Mode, OFlags};
use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::LazyLock;

/// The longest path of a program, and the argument behind it.
const COMMAND_LINE_BYTES: usize = 4_096 + 64;

/// Decided by the first allocation, for good.
static IS_COMPILE_CHILD: LazyLock<bool> = LazyLock::new(is_compile_child);

/// Must not allocate, as `std::env::args` does.
fn is_compile_child() -> bool {
    let mut line = [0; COMMAND_LINE_BYTES];
    let file = rustix::fs::open(c"/proc/self/cmdline", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty());
    let length = file.and_then(|file| rustix::io::read(file, &mut line)).unwrap_or(0);
    line[..length].split(|byte| *byte == 0).nth(1) == Some(orbweave_wasm::COMPILE_ARGUMENT.as_bytes())
}

struct Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

#[allow(unsafe_code)]
// SAFETY: every call goes unchanged to one allocator, which is the same for the whole life of the process.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: by our caller.
        unsafe { if *IS_COMPILE_CHILD { System.alloc(layout) } else { MiMalloc.alloc(layout) } }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: by our caller.
        unsafe { if *IS_COMPILE_CHILD { System.alloc_zeroed(layout) } else { MiMalloc.alloc_zeroed(layout) } }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: by our caller, who has the block from the same one of the two.
        unsafe {
            if *IS_COMPILE_CHILD {
                System.realloc(block, layout, size)
            } else {
                MiMalloc.realloc(block, layout, size)
            }
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: by our caller, who has the block from the same one of the two.
        unsafe {
            if *IS_COMPILE_CHILD { System.dealloc(block, layout) } else { MiMalloc.dealloc(block, layout) }
        }
    }
}
