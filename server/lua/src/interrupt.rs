//! Stops scripts in which a single instruction takes a long time. Converting a string of 100 MB to a number
//! takes 0.3 s, in `tonumber` or in an addition; comparing such strings is slow, too. Lua checks only every
//! few thousand instructions whether the script must end. So the node sends a signal to the thread of an
//! overdue script (`long_work.rs`), and Lua checks right after the current instruction.
//!
//! The signal handler calls `lua_sethook`, the one function that Lua allows in a signal handler, for exactly
//! this purpose.

#![expect(unsafe_code, reason = "without an interruption the check comes hours too late; see the module")]

use std::ffi::c_int;
use std::ptr;
use std::sync::Once;
use std::sync::atomic::{AtomicPtr, Ordering};

use mlua::ffi::{self, lua_State};
use mlua::{FromLuaMulti, HookTriggers, IntoLuaMulti, Lua, VmState};

use super::{end_check, memory};
use crate::platform::set_interrupt_handler;

/// Number of Lua instructions between two checks whether the script must end.
const INSTRUCTIONS: u32 = 20_000;

thread_local! {
    /// The Lua state that runs on this thread and can be interrupted; null while none does.
    static STATE: AtomicPtr<lua_State> = const { AtomicPtr::new(ptr::null_mut()) };
}

/// Installs the hook that makes the scripts of this Lua state check whether they must end.
///
/// # Errors
/// When Lua runs out of memory.
pub fn check_scripts(lua: &Lua) -> mlua::Result<()> {
    static HANDLER: Once = Once::new();
    // SAFETY: `on_interrupt` is async-signal-safe; see its documentation.
    HANDLER.call_once(|| unsafe { set_interrupt_handler(on_interrupt) });
    // Install the hook as a global hook, because coroutines inherit no other kind of hook.
    lua.set_global_hook(HookTriggers::new().every_nth_instruction(INSTRUCTIONS), |lua, _| {
        // Restore the normal interval, which an interrupt has set to one instruction.
        set_checks(ffi::LUA_MASKCOUNT, INSTRUCTIONS);
        memory::collect_if_short(lua)?;
        end_check::check().map(|()| VmState::Continue)
    })
}

/// Runs `work` as [`Lua::exec_raw`] does. The Lua code that `work` calls can be interrupted.
///
/// # Safety
/// As for [`Lua::exec_raw`].
pub unsafe fn run<R: FromLuaMulti>(
    lua: &Lua,
    arguments: impl IntoLuaMulti,
    work: impl FnOnce(*mut lua_State),
) -> mlua::Result<R> {
    let work = |state: *mut lua_State| {
        STATE.with(|running| running.store(state, Ordering::Relaxed));
        work(state);
    };
    // SAFETY: the caller upholds the safety contract of `Lua::exec_raw`. `STATE` is cleared below, even after
    // an error.
    let result = unsafe { lua.exec_raw(arguments, work) };
    STATE.with(|running| running.store(ptr::null_mut(), Ordering::Relaxed));
    result
}

/// Runs a coroutine of the running script by calling `resume`. Meanwhile interrupts go to the coroutine, not
/// to the Lua state that waits for it.
///
/// # Safety
/// The coroutine lives until `resume` returns, and `resume` does not unwind.
pub unsafe fn run_coroutine(coroutine: *mut lua_State, resume: impl FnOnce() -> c_int) -> c_int {
    let waiting = STATE.with(|running| running.swap(coroutine, Ordering::Relaxed));
    let how = resume();
    STATE.with(|running| running.store(waiting, Ordering::Relaxed));
    how
}

/// The signal handler. It is async-signal-safe: it allocates nothing, takes no lock, and calls only the Lua
/// functions that are allowed in a handler.
extern "C" fn on_interrupt(_: c_int) {
    // Also run the hook on function calls: no instruction runs while a C loop, such as `gsub`, calls a
    // metamethod written in C.
    set_checks(ffi::LUA_MASKCOUNT | ffi::LUA_MASKCALL, 1);
}

/// Whether this thread's script was interrupted, and has not checked yet whether it must end.
pub(crate) fn is_pending() -> bool {
    let state = STATE.with(|running| running.load(Ordering::Relaxed));
    // SAFETY: the state runs on this thread, and the call only reads a field.
    !state.is_null() && unsafe { ffi::lua_gethookcount(state) } == 1
}

/// Makes the running Lua state call its hook at the events in `mask`, with a count event every `instructions`
/// instructions. Resets the instruction counter.
fn set_checks(mask: c_int, instructions: u32) {
    let state = STATE.with(|running| running.load(Ordering::Relaxed));
    if !state.is_null() {
        // SAFETY: the state runs on this thread. Lua allows `lua_sethook` to be called asynchronously, and
        // `lua_gethook` only reads a field.
        unsafe {
            ffi::lua_sethook(state, ffi::lua_gethook(state), mask, instructions as c_int);
        }
    }
}
