//! The functions that the edits of Lua's C sources call (`edits.rs`). These functions run at points where Lua
//! is not reentrant, so they are resolved by the linker instead of being looked up in Lua's registry.

#![expect(unsafe_code, reason = "C calls these by their names")]

use std::ffi::c_uint;

use holdfast_storage::types::key_hash::hash_of;

/// The hash by which Lua finds a string that it already has. Clients cannot choose strings that collide.
///
/// # Safety
/// `bytes` must point to `length` readable bytes, unless `length` is 0.
#[unsafe(no_mangle)]
unsafe extern "C" fn holdfast_secret_hash(bytes: *const u8, length: usize) -> c_uint {
    // SAFETY: the caller guarantees that `bytes` points to `length` bytes if `length` is not 0.
    let bytes = if length == 0 { &[] } else { unsafe { std::slice::from_raw_parts(bytes, length) } };
    hash_of(bytes) as c_uint
}

#[unsafe(no_mangle)]
extern "C" fn holdfast_note_own_limit() {
    crate::errors::note_own_limit();
}
