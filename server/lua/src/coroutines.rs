//! Connects Lua's coroutines with the server. Each coroutine is a Lua state of its own, and interrupting a
//! script requires the state that is currently running (`interrupt.rs`).

#![expect(unsafe_code, reason = "mlua's safe interface does not tell which coroutine runs")]

use std::ffi::{c_int, c_void};

use mlua::ffi::{self, lua_State};
use mlua::{Function, LightUserData, Lua};

use super::interrupt;

/// Error texts that Lua creates outside any protected call, where running out of memory would end the
/// process. Keeping them interned means that Lua never has to allocate them.
const KEPT_TEXTS: [&str; 2] = ["C stack overflow", "error in error handling"];

/// Makes the coroutines of a Lua state interruptible. `error_for_script` converts an error that has ended a
/// coroutine.
///
/// # Errors
/// When Lua runs out of memory.
pub fn prepare(lua: &Lua, error_for_script: Function) -> mlua::Result<()> {
    KEPT_TEXTS.iter().try_for_each(|text| lua.set_named_registry_value(text, *text))?;
    lua.set_named_registry_value(crate::RESUME, LightUserData(resume as *mut c_void))?;
    lua.set_named_registry_value(crate::COROUTINE_ERROR, error_for_script)
}

/// Lua's library calls this in place of `lua_resume`.
unsafe extern "C" fn resume(coroutine: *mut lua_State, arguments: c_int) -> c_int {
    // SAFETY: the caller's stack keeps the coroutine alive. `lua_resume` catches the coroutine's errors.
    unsafe { interrupt::run_coroutine(coroutine, || ffi::lua_resume_(coroutine, arguments)) }
}

#[cfg(test)]
mod tests {
    use mlua::Value;

    use super::*;

    /// Resumes coroutines in coroutines until Lua refuses, and returns the error of the innermost one.
    const NESTED: &str = "
        local resume, problem = coroutine.resume, nil
        local function nest()
            local _, found = resume(coroutine.create(nest))
            problem = problem or found
        end
        nest()
        return problem";

    #[test]
    fn the_process_goes_on_when_there_is_no_memory_for_the_text_of_an_error() {
        let lua = Lua::new();
        let same = lua.create_function(|_, error: Value| Ok(error)).expect("a function");
        prepare(&lua, same).expect("memory");
        let nested = lua.load(NESTED).into_function().expect("it compiles");
        let used_bytes = lua.used_memory();
        let has_enough_memory = |more_bytes: usize| {
            lua.set_memory_limit(used_bytes + more_bytes).expect("a limit");
            let problem = nested.call::<String>(());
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
