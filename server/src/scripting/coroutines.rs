//! `coroutine.resume` and `coroutine.wrap` for scripts. The library's other functions are Lua's own.
//!
//! These two do what Lua's do. But each coroutine is a Lua state of its own, and a script that runs for too
//! long is interrupted by way of the state that runs (`interrupt.rs`).

#![expect(
    unsafe_code,
    reason = "with mlua's safe interface only texts could be errors, and no coroutine could be interrupted"
)]

use std::ffi::{CStr, c_int};
use std::mem::MaybeUninit;

use mlua::ffi::{self, lua_CFunction, lua_State};
use mlua::{Function, Lua, Table};

use super::interrupt;
use super::lua_stack::closure;

unsafe extern "C-unwind" {
    /// Has `to` count the nested calls of `from` as its own, so that coroutines that resume one another do
    /// not use up the thread's stack.
    fn lua_setlevel(from: *mut lua_State, to: *mut lua_State);
}

/// Errors that Lua raises where nothing catches a lack of memory: it would end the process. For a string that
/// exists it needs no memory.
const KEPT_TEXTS: [&str; 2] = ["C stack overflow", "error in error handling"];

/// Adds `resume` and `wrap` to the table `host`. `error_for_script` converts an error that has ended a
/// coroutine.
///
/// # Errors
/// When Lua has no memory for them.
pub fn add_to(lua: &Lua, host: &Table, error_for_script: &Function) -> mlua::Result<()> {
    KEPT_TEXTS.iter().try_for_each(|text| lua.set_named_registry_value(text, *text))?;
    let all: [(_, lua_CFunction); 2] = [("resume", resume), ("wrap", wrap)];
    for (name, function) in all {
        host.raw_set(name, closure(lua, function, error_for_script)?)?;
    }
    Ok(())
}

/// `coroutine.resume (co [, val1, ···])`
unsafe extern "C-unwind" fn resume(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this with a valid state. Nothing here needs dropping.
    unsafe {
        let coroutine = ffi::lua_tothread(state, 1);
        if coroutine.is_null() {
            ffi::luaL_argerror(state, 1, c"coroutine expected".as_ptr());
        }
        let results = go_on(state, coroutine, ffi::lua_gettop(state) - 1);
        ffi::lua_pushboolean(state, c_int::from(results.is_some()));
        let results = results.unwrap_or(1);
        ffi::lua_insert(state, -1 - results);
        results + 1
    }
}

/// `coroutine.wrap (f)`
unsafe extern "C-unwind" fn wrap(state: *mut lua_State) -> c_int {
    // SAFETY: as in `resume`. The closure gets two upvalues: the function that converts errors, and the
    // coroutine.
    unsafe {
        if ffi::lua_type(state, 1) != ffi::LUA_TFUNCTION || ffi::lua_iscfunction(state, 1) != 0 {
            ffi::luaL_argerror(state, 1, c"Lua function expected".as_ptr());
        }
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
        let coroutine = ffi::lua_newthread(state);
        ffi::lua_pushvalue(state, 1);
        ffi::lua_xmove(state, coroutine, 1);
        ffi::lua_pushcclosure(state, go_on_wrapped, 2);
    }
    1
}

/// What `wrap` returns. An error of the coroutine becomes one of its caller.
unsafe extern "C-unwind" fn go_on_wrapped(state: *mut lua_State) -> c_int {
    // SAFETY: as in `resume`. The second upvalue is a coroutine.
    unsafe {
        let coroutine = ffi::lua_tothread(state, ffi::lua_upvalueindex(2));
        if let Some(results) = go_on(state, coroutine, ffi::lua_gettop(state)) {
            return results;
        }
        if ffi::lua_isstring(state, -1) != 0 {
            ffi::luaL_where(state, 1);
            ffi::lua_insert(state, -2);
            ffi::lua_concat(state, 2);
        }
        ffi::lua_error(state)
    }
}

/// Runs a coroutine until it yields or ends. It gets the `arguments` on top of the stack. Returns how many
/// results stand there then; `None`: an error stands there.
unsafe fn go_on(state: *mut lua_State, coroutine: *mut lua_State, arguments: c_int) -> Option<c_int> {
    // SAFETY: the caller's stack keeps the coroutine alive. What is moved between the stacks has its place
    // there.
    unsafe {
        if let Some(problem) = why_not(state, coroutine) {
            ffi::lua_pushliteral(state, problem);
            return None;
        }
        if ffi::lua_checkstack(coroutine, arguments) == 0 {
            ffi::luaL_error(state, c"too many arguments to resume".as_ptr());
        }
        ffi::lua_xmove(state, coroutine, arguments);
        lua_setlevel(state, coroutine);
        let how = interrupt::run_coroutine(coroutine, || ffi::lua_resume_(coroutine, arguments));
        if !matches!(how, 0 | ffi::LUA_YIELD) {
            ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
            ffi::lua_xmove(coroutine, state, 1);
            ffi::lua_call(state, 1, 1);
            return None;
        }
        let results = ffi::lua_gettop(coroutine);
        if ffi::lua_checkstack(state, results + 1) == 0 {
            ffi::luaL_error(state, c"too many results to resume".as_ptr());
        }
        ffi::lua_xmove(coroutine, state, results);
        Some(results)
    }
}

/// Why a coroutine cannot go on, in Lua's words.
unsafe fn why_not(state: *mut lua_State, coroutine: *mut lua_State) -> Option<&'static CStr> {
    if state == coroutine {
        return Some(c"cannot resume running coroutine");
    }
    let mut frame = MaybeUninit::uninit();
    // SAFETY: these functions only read the coroutine's state.
    unsafe {
        match ffi::lua_status(coroutine) {
            ffi::LUA_YIELD => None,
            0 if ffi::lua_getstack(coroutine, 0, frame.as_mut_ptr()) != 0 => {
                Some(c"cannot resume normal coroutine")
            }
            // Its function is on the stack until it begins.
            0 if ffi::lua_gettop(coroutine) > 0 => None,
            _ => Some(c"cannot resume dead coroutine"),
        }
    }
}

#[cfg(test)]
mod tests {
    use mlua::Value;

    use super::*;

    /// Resumes coroutines in coroutines until Lua refuses, and returns the error of the innermost one.
    const NESTED: &str = "
        local resume, problem = ..., nil
        local function nest()
            local _, found = resume(coroutine.create(nest))
            problem = problem or found
        end
        nest()
        return problem";

    #[test]
    fn the_process_goes_on_when_there_is_no_memory_for_the_text_of_an_error() {
        let lua = Lua::new();
        let host = lua.create_table().expect("a table");
        let same = lua.create_function(|_, error: Value| Ok(error)).expect("a function");
        add_to(&lua, &host, &same).expect("functions");
        let resume: Function = host.get("resume").expect("it was added");
        let nested = lua.load(NESTED).into_function().expect("it compiles");
        let used_bytes = lua.used_memory();
        let has_enough_memory = |more_bytes: usize| {
            lua.set_memory_limit(used_bytes + more_bytes).expect("a limit");
            let problem = nested.call::<String>(&resume);
            lua.set_memory_limit(0).expect("no limit");
            lua.gc_collect().expect("memory is freed");
            problem.is_ok_and(|problem| problem == "C stack overflow")
        };
        let (mut too_few, mut enough) = (0, 4 << 20);
        while enough - too_few > 1 {
            let middle = usize::midpoint(too_few, enough);
            *(if has_enough_memory(middle) { &mut enough } else { &mut too_few }) = middle;
        }
        // The text of the error is the last string that is made. It takes 41 bytes.
        let results: Vec<bool> = (enough - 2000..enough + 2000).step_by(8).map(has_enough_memory).collect();
        assert!(results.contains(&true) && results.contains(&false), "{enough} bytes are not the limit");
    }
}
