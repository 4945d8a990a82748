//! The global allocator: mimalloc, because glibc's allocator accounts for a twelfth of a request's time.
//!
//! The child processes keep glibc's allocator. Their memory limit counts all writable memory, and
//! mimalloc reserves 1 GiB up front, or 1.5 times as much as glibc when configured to reserve incrementally.

#[allow(unsafe_code)]
mod thread_cache;

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::LazyLock;
use thread_cache::CachedMimalloc;

/// Whether this process is a child process that compiles a WebAssembly component within a memory limit.
/// Computed once, on the first allocation.
static HAS_MEMORY_LIMIT: LazyLock<bool> = LazyLock::new(|| {
    [orbweave_wasm::COMPILE_ARGUMENT, crate::POLICY_ARGUMENT]
        .into_iter()
        .any(orbweave_platform::will_limit_memory)
});

/// Selects the allocator of this process. Its functions must not be inlined: a caller on a guest's stack can move
/// to another thread, and would keep the address of the previous thread's cache.
pub struct MimallocOrSystemAllocator;

#[cfg(test)]
#[global_allocator]
static ALLOCATOR: MimallocOrSystemAllocator = MimallocOrSystemAllocator;

#[allow(unsafe_code)]
// SAFETY: every call is forwarded unchanged to one allocator, which stays the same for the lifetime of the
// process.
unsafe impl GlobalAlloc for MimallocOrSystemAllocator {
    #[inline(never)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { if *HAS_MEMORY_LIMIT { System.alloc(layout) } else { CachedMimalloc.alloc(layout) } }
    }

    #[inline(never)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc_zeroed`.
        unsafe {
            if *HAS_MEMORY_LIMIT { System.alloc_zeroed(layout) } else { CachedMimalloc.alloc_zeroed(layout) }
        }
    }

    #[inline(never)]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `GlobalAlloc::realloc`, and `block` came from the same
        // allocator.
        unsafe {
            if *HAS_MEMORY_LIMIT {
                System.realloc(block, layout, size)
            } else {
                CachedMimalloc.realloc(block, layout, size)
            }
        }
    }

    #[inline(never)]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the contract of `GlobalAlloc::dealloc`, and `block` came from the same
        // allocator.
        unsafe {
            if *HAS_MEMORY_LIMIT {
                System.dealloc(block, layout)
            } else {
                CachedMimalloc.dealloc(block, layout)
            }
        }
    }
}
