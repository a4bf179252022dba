//! The global allocator: the C library's in a small process, and mimalloc for the small blocks of a large one (ADR 062).

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicBool, Ordering};

use libmimalloc_sys::{mi_any_heap_contains, mi_collect, mi_free, mi_malloc_aligned};

/// The largest block that mimalloc serves. Each larger size class would hold a partly used page for each thread.
const SMALL_BYTES: usize = 1024;

/// Whether new small blocks come from mimalloc. It is never reset, and a thread that got a block from another one also
/// sees the value that the other saw.
static USES_MIMALLOC: AtomicBool = AtomicBool::new(false);

/// Uses the system allocator, except for small blocks after [`use_mimalloc`].
#[derive(Debug)]
pub struct Allocator;

/// Makes [`Allocator`] take new small blocks from mimalloc, which is faster but keeps several MiB of its own.
pub fn use_mimalloc() {
    USES_MIMALLOC.store(true, Ordering::Relaxed);
}

/// Returns mimalloc's free pages to the kernel.
#[allow(unsafe_code)]
pub(crate) fn trim() {
    if USES_MIMALLOC.load(Ordering::Relaxed) {
        // SAFETY: `mi_collect` is thread-safe and touches only free memory.
        unsafe { mi_collect(true) };
    }
}

fn is_for_mimalloc(size: usize) -> bool {
    size <= SMALL_BYTES && USES_MIMALLOC.load(Ordering::Relaxed)
}

#[allow(unsafe_code)]
fn is_from_mimalloc(block: *mut u8, size: usize) -> bool {
    // SAFETY: the function accepts any address, and does not read from it.
    is_for_mimalloc(size) && unsafe { mi_any_heap_contains(block.cast()) }
}

// SAFETY: both allocators keep the contract, and each block is resized or freed by the one that it came from.
#[allow(unsafe_code)]
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller passes a valid layout with a non-zero size.
        unsafe {
            match is_for_mimalloc(layout.size()) {
                true => mi_malloc_aligned(layout.size(), layout.align()).cast(),
                false => System.alloc(layout),
            }
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`. Zeroed blocks are mostly large, and `calloc` leaves their pages untouched.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller passes a live block with its layout.
        unsafe {
            match is_from_mimalloc(block, layout.size()) {
                true => mi_free(block.cast()),
                false => System.dealloc(block, layout),
            }
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller passes a live block with its layout, and a size that is valid for its alignment. The copy
        // stays within both blocks.
        unsafe {
            if !is_from_mimalloc(block, layout.size()) {
                return System.realloc(block, layout, size);
            }
            let moved = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
            if !moved.is_null() {
                moved.copy_from_nonoverlapping(block, layout.size().min(size));
                mi_free(block.cast());
            }
            moved
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[global_allocator]
    static ALLOCATOR: Allocator = Allocator;

    const SIZES: [usize; 6] = [1, 24, SMALL_BYTES - 1, SMALL_BYTES, SMALL_BYTES + 1, 1 << 20];

    #[repr(align(256))]
    struct Aligned(u8);

    fn pattern(size: usize) -> Vec<u8> {
        (0..size).map(|index| (index % 251) as u8).collect()
    }

    /// Allocates a block for each pair of an initial and a final size.
    fn blocks(uses_mimalloc: bool) -> Vec<(Vec<u8>, usize)> {
        let block = |size: usize| {
            let mut block = pattern(size);
            assert_eq!(is_from_mimalloc(block.as_mut_ptr(), 1), uses_mimalloc && size <= SMALL_BYTES, "{size}");
            block
        };
        SIZES.into_iter().flat_map(|from| SIZES.map(|to| (block(from), to))).collect()
    }

    #[test]
    fn blocks_from_before_and_after_the_switch_can_be_resized_and_freed() {
        let before = blocks(false);
        use_mimalloc();
        let after = std::thread::spawn(|| blocks(true)).join().unwrap();
        for (mut block, size) in before.into_iter().chain(after) {
            let kept = block.len().min(size);
            block.resize(size, 0);
            block.shrink_to_fit();
            trim();
            assert_eq!(block[..kept], pattern(kept));
        }
        let mut aligned: Vec<Aligned> = Vec::with_capacity(1);
        for count in 0..10 {
            aligned.push(Aligned(count));
            assert!(std::hint::black_box(aligned.as_ptr()).is_aligned() && aligned[0].0 == 0);
        }
    }
}
