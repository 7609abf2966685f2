//! The allocator of every program that holds data: mimalloc.
#![expect(
    unsafe_code,
    reason = "measured against the crate mimalloc, which asks for an alignment every time and so gets the next larger size class \
              for a size that fits one exactly: a key of 16 with a value of 100 bytes took 154 bytes instead of 147"
)]

use std::alloc::{GlobalAlloc, Layout};

use libmimalloc_sys::{
    mi_free, mi_malloc, mi_malloc_aligned, mi_realloc, mi_realloc_aligned, mi_usable_size, mi_zalloc,
    mi_zalloc_aligned,
};

/// Every block of mimalloc begins at a multiple of this, because every size class is a multiple of it.
const WORD: usize = size_of::<usize>();

/// When a block of at least this size grows, its old memory is returned to the system during the copy.
/// Otherwise a buffer that doubles repeatedly would take up to three times its length.
const LARGE_BYTES: usize = 16 << 20;

/// # Safety
/// As [`GlobalAlloc::realloc`], with a `size` above that of `layout`.
#[cold]
unsafe fn grow_large(block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
    const STEP_BYTES: usize = 4 << 20;
    // SAFETY: both blocks have at least the old size. The old block is changed only after the new block has
    // been allocated.
    unsafe {
        if size <= mi_usable_size(block.cast()) {
            return block;
        }
        let moved = Allocator.alloc(Layout::from_size_align_unchecked(size, layout.align()));
        if !moved.is_null() {
            for offset in (0..layout.size()).step_by(STEP_BYTES) {
                let length = STEP_BYTES.min(layout.size() - offset);
                moved.add(offset).copy_from_nonoverlapping(block.add(offset), length);
                super::heap::discard_at(block.add(offset), length);
            }
            mi_free(block.cast());
            super::heap::purge();
        }
        moved
    }
}

/// Frees a huge block and returns its memory to the system immediately. Otherwise a command could make the
/// next copy of a huge element before the allocator, which does this after a delay, has returned the memory.
///
/// # Safety
/// As [`GlobalAlloc::dealloc`].
#[cold]
unsafe fn free_huge(block: *mut u8, size: usize) {
    // SAFETY: the block is `size` bytes long, and its contents are no longer needed.
    unsafe {
        super::heap::discard_at(block, size);
        mi_free(block.cast());
    }
}

/// For `#[global_allocator]`.
pub struct Allocator;

// SAFETY: mimalloc returns null or a block of at least the requested size. An alignment above `WORD` is
// requested explicitly, and every block satisfies any smaller alignment.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let size = layout.size();
        let align = layout.align();
        // SAFETY: any size is allowed, and a layout's alignment is a power of two.
        unsafe { if align <= WORD { mi_malloc(size) } else { mi_malloc_aligned(size, align) } }.cast()
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let size = layout.size();
        let align = layout.align();
        // SAFETY: as in `alloc`.
        unsafe { if align <= WORD { mi_zalloc(size) } else { mi_zalloc_aligned(size, align) } }.cast()
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller promises that the block is from this allocator, and still in use.
        unsafe {
            match layout.align() {
                _ if (LARGE_BYTES..size).contains(&layout.size()) => grow_large(block, layout, size),
                ..=WORD => mi_realloc(block.cast(), size).cast(),
                align => mi_realloc_aligned(block.cast(), size, align).cast(),
            }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: as in `realloc`.
        unsafe {
            if layout.size() >= 2 * LARGE_BYTES {
                free_huge(block, layout.size())
            } else {
                mi_free(block.cast())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The addresses of many blocks that are in use at the same time, in ascending order.
    fn addresses(size: usize, align: usize) -> Vec<usize> {
        let layout = Layout::from_size_align(size, align).unwrap();
        // SAFETY: the size is not zero.
        let blocks: Vec<_> = (0..200).map(|_| unsafe { Allocator.alloc(layout) }).collect();
        let mut addresses: Vec<_> = blocks.iter().map(|block| block.addr()).collect();
        // SAFETY: each block is freed once, with its layout.
        blocks.into_iter().for_each(|block| unsafe { Allocator.dealloc(block, layout) });
        addresses.sort_unstable();
        addresses
    }

    #[test]
    fn a_large_block_keeps_its_bytes_when_it_grows() {
        let bytes = b"seven b".repeat(LARGE_BYTES / 6);
        let [old, new] = [1, 3].map(|times| Layout::array::<u8>(times * bytes.len()).unwrap());
        // SAFETY: each block is used within its layout, and only written bytes are read.
        unsafe {
            let block = Allocator.alloc(old);
            block.copy_from(bytes.as_ptr(), bytes.len());
            let block = Allocator.realloc(block, old, new.size());
            assert!(std::slice::from_raw_parts(block, bytes.len()) == bytes);
            Allocator.dealloc(block, new);
        }
    }

    #[test]
    fn a_size_that_fits_a_class_takes_no_more() {
        for size in [48, 80, 96, 112, 160] {
            let addresses = addresses(size, 8);
            assert_eq!(addresses.windows(2).map(|pair| pair[1] - pair[0]).min(), Some(size));
        }
    }

    #[test]
    fn every_block_has_the_alignment_that_was_asked_for() {
        for align in [1, 8, 16, 64, 4096] {
            for size in [1, 7, 8, 24, 40, 100, 5000] {
                assert!(addresses(size, align).iter().all(|address| address % align == 0), "{size}, {align}");
            }
        }
    }
}
