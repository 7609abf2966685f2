//! Lua 5.1 for scripts and functions, except for the parts that need a node, which are in the server's
//! `scripting`. [`scripts`] tracks the cached and the running scripts, and is the best place to start
//! reading. [`end_check`], [`interrupt`] and [`coroutines`] end a script that runs for too long; [`values`],
//! [`errors`] and [`libraries`] are what a script and its client see.
//!
//! `build.rs` takes Lua's C sources from the crate `lua-src`, applies `edits.rs` and compiles them. The
//! edited code looks up this crate's constants in Lua's registry, and also works without them.

/// Interrupts a thread with a signal.
pub mod platform;
/// The script cache, and the running scripts.
pub mod scripts;
/// FORMAT: libraries of functions, stored and dumped.
pub mod library_format;
/// Libraries of functions (FUNCTION LOAD).
pub mod function_libraries;
/// Limits and counts Lua's memory.
pub mod memory;
/// Formats numbers as text.
pub mod numbers;
/// Ends scripts that run for too long.
pub mod end_check;
/// The errors that a script and its client get.
pub mod errors;
/// The functions that our edits of Lua call.
mod callbacks;
/// Interrupts scripts in which a single instruction takes a long time.
pub mod interrupt;
/// Strings and errors on Lua's stack.
pub mod lua_stack;
/// Coroutines, which can be interrupted.
pub mod coroutines;
/// Converts what a script returns to its reply.
pub mod values;
/// The Lua libraries cjson, cmsgpack, struct and bit.
pub mod libraries;

/// A function without arguments that raises an error when the script must end. Lua's library calls it in
/// loops that can take long.
pub const CHECK_END: &str = "holdfast.check_end";

/// A light userdata with the address of a C function that resumes coroutines in place of `lua_resume`.
pub const RESUME: &str = "holdfast.resume";

/// A function that gets the error which has ended a coroutine, and returns the error that the script sees.
pub const COROUTINE_ERROR: &str = "holdfast.coroutine_error";
