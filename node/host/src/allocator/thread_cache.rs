//! Gives each thread the small blocks that it freed last, which are still in the CPU's caches.
//!
//! mimalloc reuses a freed block only after the other free blocks of its page. A request thus touches cold
//! memory with most of its allocations, and displaces its guest from the caches.

use libmimalloc_sys::{mi_free, mi_malloc, mi_zalloc};
use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ptr;

const BLOCK_BYTES_MAX: usize = 4_096;
/// The alignment that `mi_malloc` guarantees for multiples of this size.
/// `mi_malloc_aligned` would pad most blocks.
const BLOCK_ALIGNMENT: usize = 16;
const CLASS_COUNT: usize = 28;
/// The limits of one size class. A thread thus holds less than 600 KiB of blocks.
const CLASS_BLOCKS_MAX: usize = 128;
const CLASS_BYTES_MAX: usize = 24 * 1024;

thread_local! {
    static FREE_LISTS: [FreeList; CLASS_COUNT] = const { [const { FreeList::new() }; CLASS_COUNT] };
}

/// Returns the index and the size of the blocks that serve `layout`, or `None` if they are not cached. Like
/// mimalloc, this has four sizes for each power of two.
fn size_class(layout: Layout) -> Option<(usize, usize)> {
    let last_byte = layout.size().wrapping_sub(1);
    if last_byte >= BLOCK_BYTES_MAX || layout.align() > BLOCK_ALIGNMENT {
        return None;
    }
    let shift = (last_byte | 64).ilog2() as usize - 2;
    let step = last_byte >> shift;
    Some(((shift - 4) * 4 + step, (step + 1) << shift))
}

/// A stack of the free blocks of one class. Each block starts with a pointer to the next.
struct FreeList {
    head: Cell<*mut u8>,
    length: Cell<usize>,
}

impl FreeList {
    const fn new() -> Self {
        Self { head: Cell::new(ptr::null_mut()), length: Cell::new(0) }
    }

    fn pop(&self) -> Option<*mut u8> {
        self.length.set(self.length.get().checked_sub(1)?);
        // SAFETY: the list was not empty, so it owns its first block, to which `push` has written a pointer.
        Some(self.head.replace(unsafe { self.head.get().cast::<*mut u8>().read() }))
    }

    /// Takes a block, or returns `false` if the list is full.
    ///
    /// # Safety
    ///
    /// The block must be unused, and come from mimalloc with `size`, which is that of the list's class.
    unsafe fn push(&self, block: *mut u8, size: usize) -> bool {
        let length = self.length.get() + 1;
        if length > CLASS_BLOCKS_MAX || length * size > CLASS_BYTES_MAX {
            return false;
        }
        // SAFETY: the block is unused, and every class has the size and the alignment for a pointer.
        unsafe { block.cast::<*mut u8>().write(self.head.replace(block)) };
        self.length.set(length);
        true
    }
}

impl Drop for FreeList {
    fn drop(&mut self) {
        while let Some(block) = self.pop() {
            // SAFETY: the list owned the block, which came from mimalloc.
            unsafe { mi_free(block.cast()) };
        }
    }
}

/// mimalloc with a cache for each thread. A thread that is exiting uses mimalloc directly.
pub(super) struct CachedMimalloc;

// SAFETY: a layout always has the same class, whose blocks come from mimalloc and are at least as large and as
// aligned. A block belongs either to the caller or to one list. The standard library does not call the global
// allocator for thread-local variables.
unsafe impl GlobalAlloc for CachedMimalloc {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        let Some((index, size)) = size_class(layout) else { return unsafe { MiMalloc.alloc(layout) } };
        match FREE_LISTS.try_with(|lists| lists[index].pop()) {
            Ok(Some(block)) => block,
            // SAFETY: any size is allowed.
            _ => unsafe { mi_malloc(size).cast() },
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        match size_class(layout) {
            // SAFETY: any size is allowed.
            Some((_, size)) => unsafe { mi_zalloc(size).cast() },
            // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc_zeroed`.
            None => unsafe { MiMalloc.alloc_zeroed(layout) },
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that the new layout is valid, and that it owns a block of `layout`. A
        // new block does not overlap that one.
        unsafe {
            let new_layout = Layout::from_size_align_unchecked(size, layout.align());
            match (size_class(layout), size_class(new_layout)) {
                (None, None) => MiMalloc.realloc(block, layout, size),
                (old, new) if old == new => block,
                _ => {
                    let moved = self.alloc(new_layout);
                    if !moved.is_null() {
                        ptr::copy_nonoverlapping(block, moved, layout.size().min(size));
                        self.dealloc(block, layout);
                    }
                    moved
                }
            }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let is_cached = size_class(layout).is_some_and(|(index, size)| {
            // SAFETY: the caller releases the block, which was allocated with the size of its class.
            FREE_LISTS.try_with(|lists| unsafe { lists[index].push(block, size) }) == Ok(true)
        });
        if !is_cached {
            // SAFETY: the caller releases the block, which came from mimalloc.
            unsafe { mi_free(block.cast()) };
        }
    }
}

/// These tests run on the global allocator, which is this one.
#[cfg(test)]
mod tests {
    use super::*;

    fn class(size: usize, alignment: usize) -> Option<(usize, usize)> {
        size_class(Layout::from_size_align(size, alignment).unwrap())
    }

    #[test]
    fn each_class_has_one_size_that_fits_all_of_its_requests() {
        let mut sizes = [None; CLASS_COUNT];
        for size in 1..=BLOCK_BYTES_MAX {
            let (index, class_size) = class(size, BLOCK_ALIGNMENT).unwrap();
            assert!((size..size + size / 4 + 16).contains(&class_size));
            assert_eq!(*sizes[index].get_or_insert(class_size), class_size);
        }
        assert_eq!([class(BLOCK_BYTES_MAX + 1, 1), class(32, 32)], [None, None]);
    }

    #[test]
    fn blocks_are_aligned_and_a_thread_keeps_a_bounded_amount() {
        let mut kept = [0; CLASS_COUNT];
        for size in (8..=BLOCK_BYTES_MAX).step_by(8) {
            let blocks = std::hint::black_box(vec![vec![1u8; size]; 2 * CLASS_BLOCKS_MAX]);
            assert!(blocks.into_iter().all(|block| block.as_ptr().addr().is_multiple_of(BLOCK_ALIGNMENT)));
            let (index, class_size) = class(size, 1).unwrap();
            kept[index] = class_size * FREE_LISTS.with(|lists| lists[index].length.get());
        }
        assert!((400 * 1024..600 * 1024).contains(&kept.iter().sum::<usize>()), "{kept:?}");
    }

    #[test]
    fn contents_survive_resizing_and_threads_that_exit() {
        let mut buffers = vec![Vec::new(); 200];
        for round in 0..50 {
            let resize = move || {
                for (fill, buffer) in (1u8..).zip(&mut buffers) {
                    assert!(buffer.iter().all(|byte| *byte == fill));
                    let size = (usize::from(fill) * 7_919 + round * 104_729) % (16 << (round % 10));
                    assert!(std::hint::black_box(vec![0u8; size]).iter().all(|byte| *byte == 0));
                    buffer.resize(size, fill);
                    buffer.shrink_to_fit();
                }
                buffers
            };
            buffers = std::thread::spawn(resize).join().unwrap();
        }
    }
}
