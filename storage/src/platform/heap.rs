//! What mimalloc holds, and how it returns free memory to the system (INFO memory, MEMORY).
#![expect(unsafe_code, reason = "mimalloc has these functions only in C")]

use std::ffi::{CStr, c_char, c_void};
use std::ptr::null_mut;

// Links the library. The crate declares the functions below only with a further dependency.
use libmimalloc_sys as _;

unsafe extern "C" {
    safe fn mi_collect(force: bool);
    fn mi_stats_print_out(out: unsafe extern "C" fn(*const c_char, *mut c_void), argument: *mut c_void);
    fn mi_process_info(
        elapsed_ms: *mut usize,
        user_ms: *mut usize,
        system_ms: *mut usize,
        resident: *mut usize,
        peak_resident: *mut usize,
        committed: *mut usize,
        peak_committed: *mut usize,
        page_faults: *mut usize,
    );
}

/// Bytes that the allocator has taken from the system and not returned, whether they are in use or free.
pub fn committed_bytes() -> u64 {
    let (mut committed, none) = (0, null_mut());
    // SAFETY: the function writes one number through each pointer that is not null.
    unsafe { mi_process_info(none, none, none, none, none, &raw mut committed, none, none) };
    committed as u64
}

/// Returns free memory to the system now instead of after the allocator's delay. Free blocks in pages that
/// another thread allocates from stay with that thread.
pub fn purge() {
    mi_collect(true);
}

/// The allocator's own report.
pub fn report() -> String {
    /// Memory is not allocated while the allocator reports, because it may hold its locks then.
    unsafe extern "C" fn add(part: *const c_char, text: *mut c_void) {
        // SAFETY: mimalloc passes a C string, and the pointer to `text` that it was given below.
        let (part, text) = unsafe { (CStr::from_ptr(part).to_bytes(), &mut *text.cast::<Vec<u8>>()) };
        text.extend_from_slice(&part[..part.len().min(text.capacity() - text.len())]);
    }
    const BYTES_MAX: usize = 64 << 10;
    let mut text = Vec::<u8>::with_capacity(BYTES_MAX);
    // SAFETY: `add` is called only before the function returns, and only on this thread.
    unsafe { mi_stats_print_out(add, (&raw mut text).cast()) };
    String::from_utf8_lossy(&text).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_purge_returns_freed_memory_to_the_system() {
        const BYTES: usize = 64 << 20;
        // SAFETY: the block has this size, and is freed once.
        let held = unsafe {
            let block = libmimalloc_sys::mi_malloc(BYTES);
            block.write_bytes(1, BYTES);
            let held = committed_bytes();
            libmimalloc_sys::mi_free(block);
            held
        };
        purge();
        assert!(committed_bytes() + BYTES as u64 / 2 < held, "{} of {held}", committed_bytes());
    }
}
