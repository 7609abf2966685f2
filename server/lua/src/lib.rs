//! Links the Lua 5.1 that scripts run in. `build.rs` takes its C sources from the crate `lua-src`, applies
//! `edits.rs` and compiles them. The server uses it through `mlua`.
//!
//! The edited code looks for the entries below in Lua's registry. It works without them, too.

/// A function without arguments that raises an error when the script must end. Lua's library calls it in
/// loops that can take long.
pub const CHECK_END: &str = "holdfast.check_end";

/// A light userdata with the address of a C function. Coroutines are resumed by it in place of `lua_resume`.
pub const RESUME: &str = "holdfast.resume";

/// A function that gets the error which has ended a coroutine, and returns the error that the script sees.
pub const COROUTINE_ERROR: &str = "holdfast.coroutine_error";
