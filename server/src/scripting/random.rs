//! `math.random` and `math.randomseed`. Each script has a generator of its own, so its numbers do not depend
//! on other scripts. After `math.randomseed` they are the same as in Redis: those of POSIX's `lrand48`.
//! Without a seed they are different in each run.

#![expect(unsafe_code, reason = "Lua's C interface checks the arguments, with the errors that scripts know")]

use std::ffi::{CStr, c_int};

use holdfast_lua::values;
use mlua::ffi::{self, lua_State};
use mlua::{Lua, Table};

use super::lua_calls;

/// Adds `random` and `randomseed` to the table `host`.
///
/// # Errors
/// When Lua has no memory for the functions.
pub fn add_to(lua: &Lua, host: &Table) -> mlua::Result<()> {
    // SAFETY: these functions follow Lua's rules for C functions: they take their arguments from the stack,
    // and return the number of results.
    unsafe {
        host.raw_set("random", lua.create_c_function(random)?)?;
        host.raw_set("randomseed", lua.create_c_function(randomseed)?)
    }
}

/// Advances the generator. Returns a number from 0 to just below 1.
fn next_fraction(state: &mut u64) -> f64 {
    const HIGHEST: u64 = (1 << 31) - 1;
    *state = state.wrapping_mul(0x5_DEEC_E66D).wrapping_add(11) % (1 << 48);
    ((*state >> 17) % HIGHEST) as f64 / HIGHEST as f64
}

/// `math.random ([m [, n]])`
unsafe extern "C-unwind" fn random(state: *mut lua_State) -> c_int {
    // The prelude does not show `math` to a library that is being loaded, so there is a running script.
    let fraction = lua_calls::of_running_script(|calls| next_fraction(calls.random_state()));
    let fraction = fraction.unwrap_or_default();
    const EMPTY: &CStr = c"interval is empty";
    // SAFETY: Lua calls this function with a valid state that has room for the result. No value here has a
    // destructor that a Lua error could skip.
    unsafe {
        let count = ffi::lua_gettop(state);
        let (low, high) = match count {
            0 => {
                ffi::lua_pushnumber(state, fraction);
                return 1;
            }
            1 => (1.0, f64::from(low_bits(state, 1))),
            2 => (f64::from(low_bits(state, 1)), f64::from(low_bits(state, 2))),
            _ => return ffi::luaL_error(state, c"wrong number of arguments".as_ptr()),
        };
        if low > high {
            return ffi::luaL_argerror(state, count, EMPTY.as_ptr());
        }
        ffi::lua_pushnumber(state, low + (fraction * (high - low + 1.0)).floor());
    }
    1
}

/// `math.randomseed (x)`
unsafe extern "C-unwind" fn randomseed(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this function with a valid state. No value here has a destructor that a Lua error
    // could skip.
    let seed = unsafe { low_bits(state, 1) }.cast_unsigned();
    // As `srand48`.
    lua_calls::of_running_script(|calls| *calls.random_state() = u64::from(seed) << 16 | 0x330E);
    0
}

/// The low 32 bits of an argument, as in Redis. Seeds are often times in milliseconds, which need more bits.
///
/// # Safety
/// Called by a function that Lua has called. An error skips the callers' destructors.
unsafe fn low_bits(state: *mut lua_State, index: c_int) -> i32 {
    // SAFETY: the caller guarantees that Lua has called it, so the state is valid.
    values::truncated(unsafe { ffi::luaL_checknumber(state, index) }) as i32
}
