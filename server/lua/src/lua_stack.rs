//! Strings and errors on the stack of Lua's C interface.

#![expect(unsafe_code, reason = "the safe way takes much longer; `lua_calls.rs` has figures")]

use std::ffi::{c_char, c_int};

use mlua::ffi::{self, lua_State};

/// Pushes a string.
///
/// # Safety
/// The stack must have room for one more value. A Lua error skips the caller's destructors.
pub unsafe fn push_string(state: *mut lua_State, text: &[u8]) {
    // SAFETY: Lua copies the bytes before it returns.
    unsafe { ffi::lua_pushlstring(state, text.as_ptr().cast::<c_char>(), text.len()) };
}

/// The bytes of the string at stack position `index`.
///
/// # Safety
/// The value at `index` is a string, and stays on the stack for as long as the slice is used.
pub unsafe fn string_at<'s>(state: *mut lua_State, index: c_int) -> &'s [u8] {
    let mut length = 0;
    // SAFETY: Lua returns a valid pointer for a string. It does not move strings.
    unsafe {
        let bytes = ffi::lua_tolstring(state, index, &raw mut length);
        std::slice::from_raw_parts(bytes.cast::<u8>(), length)
    }
}

/// Raises an error if the script must end.
///
/// # Safety
/// `state` must be the running Lua state. The error skips the caller's destructors.
#[cold]
pub unsafe fn raise_if_ended(state: *mut lua_State) {
    // Call into Lua only if an error must be raised. A call can collect garbage, which could remove entries
    // from a weak table between two iterations over that table.
    if crate::end_check::check().is_ok() {
        return;
    }
    // SAFETY: room for one value is made first, and the stack is left as it was.
    unsafe {
        ffi::luaL_checkstack(state, 1, c"the script must end".as_ptr());
        push_string(state, crate::CHECK_END.as_bytes());
        match ffi::lua_rawget(state, ffi::LUA_REGISTRYINDEX) {
            ffi::LUA_TFUNCTION => ffi::lua_call(state, 0, 0),
            _ => ffi::lua_pop(state, 1),
        }
    }
}
