//! Ends scripts whose single steps take long. To convert a text of 100 MB to a number takes 0.3 s, for
//! `tonumber` and for an addition. A comparison reads such a text, too. Lua checks only every some thousand
//! instructions whether the script must end. So the node interrupts the thread of a script that should have
//! ended (`housekeeping.rs`), and Lua checks after the step that is under way.
//!
//! Lua has one function that can be called while it runs, in a signal handler on the same thread, for just
//! this purpose: `lua_sethook`.

#![expect(unsafe_code, reason = "without an interruption the check comes hours too late; see the module")]

use std::ffi::c_int;
use std::ptr;
use std::sync::Once;
use std::sync::atomic::{AtomicPtr, Ordering};

use mlua::ffi::{self, lua_State};
use mlua::{FromLuaMulti, HookTriggers, IntoLuaMulti, Lua, VmState};

use super::end_check;
use crate::platform::set_interrupt_handler;

/// Number of Lua instructions between two checks whether the script must end.
const INSTRUCTIONS: u32 = 20_000;

thread_local! {
    /// The Lua state that runs on this thread and can be interrupted; null while none does.
    static STATE: AtomicPtr<lua_State> = const { AtomicPtr::new(ptr::null_mut()) };
}

/// Has the scripts of this Lua state check whether they must end.
///
/// # Errors
/// When Lua has no memory for it.
pub fn check_scripts(lua: &Lua) -> mlua::Result<()> {
    static HANDLER: Once = Once::new();
    // SAFETY: `on_interrupt` says why it can run in the middle of anything.
    HANDLER.call_once(|| unsafe { set_interrupt_handler(on_interrupt) });
    // Coroutines inherit only a global hook.
    lua.set_global_hook(HookTriggers::new().every_nth_instruction(INSTRUCTIONS), |_, _| {
        // After an interruption the checks would go on with each instruction.
        set_checks(ffi::LUA_MASKCOUNT, INSTRUCTIONS);
        end_check::check().map(|()| VmState::Continue)
    })
}

/// Runs `work` as [`Lua::exec_raw`] does. What it calls can be interrupted.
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
    // SAFETY: as the caller promises. The state is forgotten below, also after an error.
    let result = unsafe { lua.exec_raw(arguments, work) };
    STATE.with(|running| running.store(ptr::null_mut(), Ordering::Relaxed));
    result
}

/// Runs a coroutine of the running script, by `resume`. While it runs, it is interrupted, and not the Lua
/// state that waits for it.
///
/// # Safety
/// The coroutine lives until `resume` returns, and `resume` does not unwind.
pub unsafe fn run_coroutine(coroutine: *mut lua_State, resume: impl FnOnce() -> c_int) -> c_int {
    let waiting = STATE.with(|running| running.swap(coroutine, Ordering::Relaxed));
    let how = resume();
    STATE.with(|running| running.store(waiting, Ordering::Relaxed));
    how
}

/// What a thread does that is interrupted. It allocates nothing, takes no lock, and calls nothing of Lua's
/// but what Lua allows here.
extern "C" fn on_interrupt(_: c_int) {
    // Calls too: no instruction runs while a loop in C, such as `gsub`, calls a metamethod that is in C.
    set_checks(ffi::LUA_MASKCOUNT | ffi::LUA_MASKCALL, 1);
}

/// Has the running Lua state check at the events of `mask`, with this many instructions between two counts.
/// It forgets how many it has counted.
fn set_checks(mask: c_int, instructions: u32) {
    let state = STATE.with(|running| running.load(Ordering::Relaxed));
    if !state.is_null() {
        // SAFETY: the state runs on this thread. Lua allows `lua_sethook` in the middle of anything, and
        // `lua_gethook` only reads a field.
        unsafe {
            ffi::lua_sethook(state, ffi::lua_gethook(state), mask, instructions as c_int);
        }
    }
}
