//! Reports how much memory mimalloc holds, and returns free memory to the system (MEMORY MALLOC-STATS,
//! PURGE).
#![expect(unsafe_code, reason = "mimalloc has these functions only in C")]

use std::ffi::{CStr, c_char, c_long, c_void};

use libmimalloc_sys::{
    mi_collect, mi_good_size, mi_option_allow_thp, mi_option_arena_purge_mult, mi_option_page_max_reclaim,
    mi_option_purge_delay, mi_option_set_default, mi_options_print_out, mi_stats_print_out,
};

/// Limits the number of partly used pages that mimalloc lets a thread keep for itself. Without a limit, a
/// thread that deletes most keys keeps all their pages, and memory that other threads free in these pages is
/// not returned while that thread is idle. Defragmentation would then only increase memory usage.
pub fn share_sparse_pages() {
    const PAGES_PER_SIZE_CLASS: c_long = 64;
    // SAFETY: the option exists, and any number is valid for it.
    unsafe { mi_option_set_default(mi_option_page_max_reclaim, PAGES_PER_SIZE_CLASS) };
}

/// Makes the allocator return free memory to the system after 50 ms instead of a second. The allocator reuses
/// freed blocks only for blocks of a similar size, so a command that turns one large value into another would
/// hold the memory of both. In a measurement, SUNIONSTORE of 72 MB peaked at 234 MB instead of 304 MB. With a
/// delay of 10 ms, a GET of 1 MB took 50% longer.
pub fn shorten_purge_delay() {
    const DELAY_MS: c_long = 50;
    // SAFETY: the options exist, and any number is valid for them.
    unsafe {
        mi_option_set_default(mi_option_purge_delay, DELAY_MS);
        // By default, mimalloc waits four times the delay for most of its memory.
        mi_option_set_default(mi_option_arena_purge_mult, 1);
    }
}

/// Makes the allocator return free ranges that are smaller than a huge page (2 MiB). By default it keeps
/// them if the system has transparent huge pages, so scattered keys would pin nearly all freed memory.
pub fn return_small_ranges() {
    const ALLOW_AND_SPLIT_HUGE_PAGES: c_long = 1;
    // SAFETY: the option exists, and any number is valid for it.
    unsafe { mi_option_set_default(mi_option_allow_thp, ALLOW_AND_SPLIT_HUGE_PAGES) };
}

/// The number of bytes that an allocation of this size really takes: `bytes` rounded up to the allocator's
/// next size class.
pub fn block_bytes(bytes: usize) -> usize {
    // SAFETY: the function only calculates.
    unsafe { mi_good_size(bytes) }
}

/// Returns free memory to the system now instead of after the allocator's delay. Free blocks in pages that
/// another thread allocates from stay with that thread.
pub fn purge() {
    // SAFETY: the function touches only memory that is free, and may be called at any time.
    unsafe { mi_collect(true) };
}

/// Returns the pages within a part of a large buffer to the system, so that a buffer can be moved without
/// being in memory twice. Their bytes become zero.
pub fn discard(bytes: &mut [u8]) {
    // SAFETY: the bytes are borrowed exclusively, and any value is a valid byte.
    unsafe { discard_at(bytes.as_mut_ptr(), bytes.len()) }
}

/// As [`discard`], for bytes that need not be initialised.
///
/// # Safety
/// The caller must be allowed to overwrite the `length` bytes at `bytes`.
pub(super) unsafe fn discard_at(bytes: *mut u8, length: usize) {
    /// A multiple of every page size.
    const PAGE_BYTES: usize = 64 << 10;
    let start = bytes.addr().next_multiple_of(PAGE_BYTES);
    let whole = (bytes.addr() + length).saturating_sub(start) / PAGE_BYTES * PAGE_BYTES;
    // SAFETY: the pages lie within the caller's range of bytes, and stay mapped. If the call fails, the only
    // effect is that the pages stay in memory.
    unsafe { libc::madvise(bytes.with_addr(start).cast(), whole, libc::MADV_DONTNEED) };
}

/// The allocator's own report, followed by its options.
pub fn report() -> String {
    /// Output callback. It must not allocate, because mimalloc may hold its locks while it reports.
    unsafe extern "C" fn add(part: *const c_char, text: *mut c_void) {
        // SAFETY: mimalloc passes a C string, and the pointer to `text` that it was given below.
        let (part, text) = unsafe { (CStr::from_ptr(part).to_bytes(), &mut *text.cast::<Vec<u8>>()) };
        text.extend_from_slice(&part[..part.len().min(text.capacity() - text.len())]);
    }
    const BYTES_MAX: usize = 64 << 10;
    let mut text = Vec::<u8>::with_capacity(BYTES_MAX);
    // SAFETY: `add` is called only before these functions return, and only on this thread.
    unsafe {
        mi_stats_print_out(Some(add), (&raw mut text).cast());
        mi_options_print_out(Some(add), (&raw mut text).cast());
    }
    String::from_utf8_lossy(&text).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_purge_returns_freed_memory_to_the_system() {
        const BYTES: usize = 64 << 20;
        // SAFETY: the block has this size, and is freed once.
        let block = unsafe {
            let block = libmimalloc_sys::mi_malloc(BYTES);
            block.write_bytes(1, BYTES);
            libmimalloc_sys::mi_free(block);
            block
        };
        purge();
        assert!(!is_in_ram(block, BYTES));

        // In the same test, because mimalloc skips a purge while another thread runs one.
        const SMALL_BYTES: usize = 1 << 20;
        return_small_ranges();
        // SAFETY: each block has this size, and is freed once.
        unsafe {
            let pairs = [(); 32].map(|()| [(); 2].map(|()| libmimalloc_sys::mi_malloc(SMALL_BYTES)));
            pairs.iter().flatten().for_each(|block| block.write_bytes(1, SMALL_BYTES));
            pairs.iter().for_each(|[freed, _]| libmimalloc_sys::mi_free(*freed));
            holdfast_test_support::wait::wait_until("small ranges to be returned", || {
                purge();
                pairs.iter().filter(|[freed, _]| !is_in_ram(*freed, SMALL_BYTES)).count() >= 16
            });
            pairs.iter().for_each(|[_, kept]| libmimalloc_sys::mi_free(*kept));
        }
    }

    /// Whether the middle of a block of this size is in memory.
    fn is_in_ram(block: *mut c_void, bytes: usize) -> bool {
        let (page, mut state) = (block.map_addr(|address| (address + bytes / 2) & !0xffff), 0);
        // SAFETY: the call reads no memory, and writes one byte for the one page.
        unsafe { libc::mincore(page, 1, &raw mut state) == 0 && state & 1 == 1 }
    }
}
