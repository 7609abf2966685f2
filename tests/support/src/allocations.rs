//! An allocator that tells a test which blocks of memory its thread has allocated and not yet freed. Tests of
//! defragmentation use it to find the blocks that were not moved.
#![expect(unsafe_code, reason = "an allocator can only be implemented with unsafe code")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::RefCell;
use std::collections::HashMap;
use std::mem::ManuallyDrop;

/// For `#[global_allocator]`. It records nothing on a thread that is not within [`record`].
pub struct Recording;

#[derive(Default)]
struct Blocks {
    /// The size of each block that [`record`]'s first function has allocated, by address.
    old: HashMap<usize, usize>,
    is_complete: bool,
    allocated_bytes: usize,
}

thread_local! {
    /// It has no destructor, because a thread also allocates while it ends.
    static BLOCKS: ManuallyDrop<RefCell<Option<Blocks>>> = const { ManuallyDrop::new(RefCell::new(None)) };
}

/// Returns `None` if the thread does not record, and for the allocations that `work` itself makes.
fn with_blocks<R>(work: impl FnOnce(&mut Blocks) -> R) -> Option<R> {
    BLOCKS.with(|blocks| blocks.try_borrow_mut().ok()?.as_mut().map(work))
}

fn note_allocated(block: *mut u8, size: usize) -> *mut u8 {
    with_blocks(|blocks| {
        blocks.allocated_bytes += size;
        if !blocks.is_complete {
            blocks.old.insert(block.addr(), size);
        }
    });
    block
}

fn note_freed(block: *mut u8) {
    with_blocks(|blocks| blocks.old.remove(&block.addr()));
}

// SAFETY: every call is passed on to the system's allocator.
unsafe impl GlobalAlloc for Recording {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller meets the conditions of this same function.
        note_allocated(unsafe { System.alloc(layout) }, layout.size())
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`.
        note_allocated(unsafe { System.alloc_zeroed(layout) }, layout.size())
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        note_freed(block);
        // SAFETY: as in `alloc`.
        note_allocated(unsafe { System.realloc(block, layout, size) }, size)
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        note_freed(block);
        // SAFETY: as in `alloc`.
        unsafe { System.dealloc(block, layout) }
    }
}

/// What [`record`] has found out.
#[derive(Debug)]
pub struct Moves {
    /// The number of blocks that the structure had.
    pub blocks: usize,
    /// The sizes of the blocks that are still where they were, in ascending order.
    pub unmoved: Vec<usize>,
    /// The most bytes that one step has allocated.
    pub step_bytes_max: usize,
}

/// Makes a structure, and then calls `step` until it returns `true`, which means that the whole structure has
/// been moved to newly allocated memory. The test program must use the allocator [`Recording`].
pub fn record<T>(make: impl FnOnce() -> T, mut step: impl FnMut(&mut T) -> bool) -> (T, Moves) {
    BLOCKS.with(|blocks| blocks.replace(Some(Blocks::default())));
    let mut structure = make();
    let blocks = with_blocks(|blocks| {
        (blocks.is_complete, blocks.allocated_bytes) = (true, 0);
        blocks.old.len()
    });
    let mut moves = Moves { blocks: blocks.expect("it records"), unmoved: Vec::new(), step_bytes_max: 0 };
    assert!(moves.blocks > 0, "the global allocator is not `Recording`");
    let mut is_complete = false;
    while !is_complete {
        is_complete = step(&mut structure);
        let bytes = with_blocks(|blocks| std::mem::take(&mut blocks.allocated_bytes));
        moves.step_bytes_max = moves.step_bytes_max.max(bytes.expect("it records"));
    }
    moves.unmoved.extend(BLOCKS.with(|blocks| blocks.take()).expect("it records").old.into_values());
    moves.unmoved.sort_unstable();
    (structure, moves)
}
