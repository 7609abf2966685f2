//! `holdfast` with Lua's C code under AddressSanitizer (`tests/build.rs`). It uses the C library's allocator,
//! because the sanitizer does not know the blocks of mimalloc.

#![expect(unsafe_code, reason = "it links C libraries, and makes a mistake on purpose")]

use std::ffi::{c_char, c_int, c_void};
use std::process::ExitCode;

#[cfg(has_sanitizer)]
#[link(name = "asan")]
#[link(name = "lua_sanitized", kind = "static", modifiers = "+whole-archive")]
unsafe extern "C" {}

unsafe extern "C" {
    fn luaL_newstate() -> *mut c_void;
    fn luaL_loadbuffer(state: *mut c_void, bytes: *const u8, length: usize, name: *const c_char) -> c_int;
}

fn main() -> ExitCode {
    if std::env::args().nth(1).is_some_and(|word| word == "read-past-a-block") {
        let block = Box::new([b' '; 16]);
        // SAFETY: none; a test checks that the sanitizer ends the process here.
        unsafe { luaL_loadbuffer(luaL_newstate(), block.as_ptr(), block.len() + 1, c"spaces".as_ptr()) };
        return ExitCode::SUCCESS;
    }
    holdfast_harness::process::die_with_test();
    holdfast_tools::main()
}
