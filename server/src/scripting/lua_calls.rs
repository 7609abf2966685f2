//! The hot path of scripts, on Lua's C interface: `redis.call` and `redis.pcall`, KEYS and ARGV, and replies
//! other than tables.
//!
//! mlua's safe interface makes new closures for each script, and copies each value through a second stack:
//! with that interface, an EVAL that releases a lock took 7.6 µs of processor time, while redis-server takes
//! 3.0.
//!
//! What the unsafe code relies on:
//! * Lua raises errors by `longjmp`, which skips destructors. So no value that needs dropping is alive across
//!   a call of Lua's interface that can raise one. These are the calls that allocate: `lua_pushlstring`,
//!   `lua_createtable`, `lua_rawset`, `lua_rawseti`, `luaL_checkstack`.
//! * `exec_raw` runs its closure in protected mode, so an error comes back as a `Result`.
//! * `CALLS` is set only while `with_calls` has the exclusive borrow of the calls, and only the thread's own
//!   Lua state reads it.

#![expect(
    unsafe_code,
    reason = "EVAL took twice the processor time of redis-server, most of it between Rust and Lua"
)]

use std::cell::Cell;
use std::ffi::c_int;
use std::ops::Range;
use std::ptr;

use holdfast_lua::end_check::STEPS_PER_CHECK;
use holdfast_lua::lua_stack::{push_string, raise_if_ended, string_at};
use holdfast_lua::{interrupt, numbers, values};
use mlua::ffi::{self, lua_State};
use mlua::{Function, Lua, Table, Value};
use smallvec::SmallVec;

use super::redis_call::{ARGUMENT_BYTES_MAX, RedisCalls};

type AnyCalls = RedisCalls<'static, 'static, 'static>;

thread_local! {
    /// The context of the running script's commands; null when no script runs.
    static CALLS: Cell<*mut AnyCalls> = const { Cell::new(ptr::null_mut()) };
}

/// Runs `work`, during which scripts can call commands through `calls`. A panic in `work` ends the process.
pub fn with_calls<R>(calls: &mut RedisCalls<'_, '_, '_>, work: impl FnOnce() -> R) -> R {
    let before = CALLS.replace(ptr::from_mut(calls).cast());
    assert!(before.is_null(), "a script cannot run another one");
    let result = work();
    CALLS.set(ptr::null_mut());
    result
}

/// Passes the running script's `RedisCalls` to `work`, which must not run Lua code. Returns `None` if no
/// script is running.
pub fn of_running_script<R>(work: impl FnOnce(&mut RedisCalls<'_, '_, '_>) -> R) -> Option<R> {
    // SAFETY: `with_calls` borrows the `RedisCalls` exclusively while the pointer is set. No other reference
    // to it is alive here, and `work` creates none, because `work` runs no Lua code.
    unsafe { CALLS.get().as_mut() }.map(work)
}

/// Adds `call`, `pcall` and `is_in_c` to the table `host`.
///
/// # Errors
/// When Lua has no memory for the functions.
pub fn add_to(lua: &Lua, host: &Table) -> mlua::Result<()> {
    // SAFETY: these functions follow Lua's rules for C functions: they take their arguments from the stack,
    // and return the number of results.
    unsafe {
        host.raw_set("call", lua.create_c_function(call)?)?;
        host.raw_set("pcall", lua.create_c_function(pcall)?)?;
        host.raw_set("is_in_c", lua.create_c_function(is_in_c)?)
    }
}

/// A function that Lua keeps until its state is closed.
#[derive(Clone, Copy, Debug)]
pub struct KeptFunction(i64);

impl KeptFunction {
    /// Stores the function in the Lua state, so that it is not garbage-collected.
    ///
    /// # Errors
    /// When Lua has no memory for it.
    pub fn new(lua: &Lua, function: Function) -> mlua::Result<Self> {
        let keep = |state: *mut lua_State| {
            // SAFETY: the function is on top of the stack, and `luaL_ref` pops it. No value here has a
            // destructor that a Lua error could skip.
            unsafe {
                let number = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
                ffi::lua_pushinteger(state, i64::from(number));
            }
        };
        // SAFETY: `keep` uses the state only while it runs, and does not unwind.
        unsafe { lua.exec_raw(function, keep) }.map(Self)
    }
}

/// How a script ended.
pub enum Ended {
    /// The script returned a string, a number or nil, which is already written as its reply.
    Replied,
    /// The script returned another value, which is not written yet.
    Returned(Value),
    /// The script raised this error.
    Raised(Value),
}

const REPLIED: i64 = 0;
const RETURNED: i64 = 1;

/// Calls `run` of the prelude with the script and tables of its keys and arguments.
///
/// # Errors
/// When Lua has no memory left.
pub fn run(
    lua: &Lua,
    (run, script): (KeptFunction, KeptFunction),
    keys: &[&[u8]],
    arguments: &[&[u8]],
) -> mlua::Result<Ended> {
    let run = |state: *mut lua_State| {
        // SAFETY: only numbers and borrowed slices are alive in this closure. The reply is written between
        // calls of Lua's interface; a string that is written stays on the stack until then.
        unsafe {
            ffi::luaL_checkstack(state, 8, c"no room for a script".as_ptr());
            ffi::lua_rawgeti(state, ffi::LUA_REGISTRYINDEX, run.0);
            ffi::lua_rawgeti(state, ffi::LUA_REGISTRYINDEX, script.0);
            push_strings(state, keys);
            push_strings(state, arguments);
            ffi::lua_call(state, 3, 2);
            let is_done = ffi::lua_toboolean(state, -2) != 0;
            if is_done && write_simple_reply(state) {
                ffi::lua_settop(state, 0);
                ffi::lua_pushinteger(state, REPLIED);
            } else {
                ffi::lua_pushinteger(state, RETURNED + i64::from(!is_done));
                ffi::lua_replace(state, -3);
            }
        }
    };
    // SAFETY: the closure uses the state only while it runs. A panic in it ends the process.
    let (how, value): (i64, Value) = unsafe { interrupt::run(lua, (), run) }?;
    Ok(match how {
        REPLIED => Ended::Replied,
        RETURNED => Ended::Returned(value),
        _ => Ended::Raised(value),
    })
}

/// Calls `load_library` of the prelude with a library and the function that registers the library's
/// functions. Returns whether the library ended without an error, and the error.
///
/// # Errors
/// When Lua has no memory left.
pub fn load(lua: &Lua, call: (Function, Function, Function)) -> mlua::Result<(bool, Value)> {
    // SAFETY: the function and its two arguments are on the stack. No value here has a destructor that a Lua
    // error could skip.
    let run = |state: *mut lua_State| unsafe { ffi::lua_call(state, 2, ffi::LUA_MULTRET) };
    // SAFETY: the closure uses the state only while it runs. A panic in it ends the process.
    unsafe { interrupt::run(lua, call, run) }
}

/// Pushes a list of these strings.
///
/// # Safety
/// The stack must have room for two values. A Lua error skips the caller's destructors.
unsafe fn push_strings(state: *mut lua_State, args: &[&[u8]]) {
    // SAFETY: the caller guarantees room on the stack, and slices have no destructors that a Lua error could
    // skip.
    unsafe {
        ffi::lua_createtable(state, args.len() as c_int, 0);
        for (index, word) in (1..).zip(args) {
            push_string(state, word);
            ffi::lua_rawseti(state, -2, index);
        }
    }
}

/// Writes the value on top of the stack as the script's reply. Returns `false` if the value is a table, or
/// has another type that only the slow path handles.
///
/// # Safety
/// A script is running, and `CALLS` is set.
unsafe fn write_simple_reply(state: *mut lua_State) -> bool {
    // SAFETY: `with_calls` borrows the `RedisCalls` exclusively while the pointer is set. None of the Lua
    // functions that are called here raises an error.
    let (calls, kind) = unsafe { (&mut *CALLS.get(), ffi::lua_type(state, -1)) };
    match kind {
        // SAFETY: the value is a string, and stays on the stack until the caller removes it.
        ffi::LUA_TSTRING => calls.reply.bulk(unsafe { string_at(state, -1) }),
        // SAFETY: reads a number from the stack.
        ffi::LUA_TNUMBER => calls.reply.integer(values::truncated(unsafe { ffi::lua_tonumber(state, -1) })),
        ffi::LUA_TNIL => calls.reply.null(),
        _ => return false,
    }
    true
}

/// `redis.call`: the reply of a command, or an error.
unsafe extern "C-unwind" fn call(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this function with a valid state, and no value here has a destructor that a Lua error
    // could skip.
    unsafe {
        if run_command(state) {
            return 1;
        }
        ffi::lua_error(state)
    }
}

/// `redis.pcall`: the reply of a command, or a table that describes the error.
unsafe extern "C-unwind" fn pcall(state: *mut lua_State) -> c_int {
    // SAFETY: as in `call`.
    unsafe { run_command(state) };
    1
}

/// Whether the argument is a function that is not written in Lua.
unsafe extern "C-unwind" fn is_in_c(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this with a valid state and has room for the result.
    unsafe { ffi::lua_pushboolean(state, ffi::lua_iscfunction(state, 1)) };
    1
}

/// Runs the command whose arguments are on the stack, and pushes its reply. On an error it pushes a table
/// with the error's text, and returns `false`.
///
/// # Safety
/// Called by Lua, with the command's arguments on the stack. An error skips the caller's destructors.
unsafe fn run_command(state: *mut lua_State) -> bool {
    let calls = CALLS.get();
    let (is_done, output): (bool, &[u8]) = if calls.is_null() {
        (false, b"ERR redis.call can only be used while a script runs")
    } else {
        // SAFETY: `with_calls` borrows the `RedisCalls` exclusively while the pointer is set, and no other
        // reference to it is alive, because commands do not call scripts. Everything that `call_with_args`
        // creates is dropped when that function returns.
        let calls = unsafe { &mut *calls };
        (call_with_args(state, calls), calls.output())
    };
    // SAFETY: from here on only slices are alive, and none of them is in Lua's memory.
    unsafe {
        // Clear the stack, because the arguments are no longer needed. With thousands of arguments there
        // would be no room for the reply.
        ffi::lua_settop(state, 0);
        if is_done {
            push_reply(state, &mut EncodedReply(output));
        } else {
            push_field(state, b"err", |state| push_string(state, output));
        }
    }
    of_running_script(|calls| calls.drop_large_output());
    is_done
}

/// Runs the command whose arguments are on the stack; see [`RedisCalls::call`].
fn call_with_args(state: *mut lua_State, calls: &mut RedisCalls<'_, '_, '_>) -> bool {
    enum Word<'s> {
        Text(&'s [u8]),
        /// Where the text of a number is in `numbers`.
        Number(Range<usize>),
    }
    let mut bytes = 0;
    let mut numbers = SmallVec::<u8, 32>::new();
    let mut args = SmallVec::<Word<'_>, 8>::new();
    // SAFETY: none of the functions called on the state raises an error. The arguments stay on the stack
    // until this function's caller returns to Lua.
    unsafe {
        for index in 1..=ffi::lua_gettop(state) {
            args.push(match ffi::lua_type(state, index) {
                ffi::LUA_TSTRING => Word::Text(string_at(state, index)),
                ffi::LUA_TNUMBER => {
                    let start = numbers.len();
                    numbers.extend(&numbers::argument(ffi::lua_tonumber(state, index)));
                    Word::Number(start..numbers.len())
                }
                _ => return calls.refuse("ERR Lua redis lib command arguments must be strings or integers"),
            });
            if let Some(Word::Text(text)) = args.last() {
                bytes += text.len();
            }
            if bytes > ARGUMENT_BYTES_MAX {
                let text = "ERR the arguments of a script's command take more than 512 MB";
                calls.abort_if_changed(text);
                return calls.refuse(text);
            }
        }
    }
    let texts: SmallVec<&[u8], 8> = args
        .iter()
        .map(|word| match word {
            Word::Text(text) => *text,
            Word::Number(range) => &numbers[range.clone()],
        })
        .collect();
    calls.call(&texts)
}

/// A RESP reply that holdfast itself has encoded, so it is always complete and valid.
struct EncodedReply<'b>(&'b [u8]);

impl<'b> EncodedReply<'b> {
    fn take(&mut self, length: usize) -> &'b [u8] {
        let (taken, rest) = self.0.split_at(length);
        self.0 = &rest[2..];
        taken
    }

    fn line(&mut self) -> &'b [u8] {
        let end = self.0.iter().position(|&byte| byte == b'\r').expect("our own replies are complete");
        self.take(end)
    }
}

/// Pushes a table with one field, whose value `push_value` pushes.
///
/// # Safety
/// The stack must have room for three values, plus those that `push_value` needs. An error skips the caller's
/// destructors.
unsafe fn push_field(state: *mut lua_State, name: &[u8], push_value: impl FnOnce(*mut lua_State)) {
    // SAFETY: the caller guarantees that the stack has enough room.
    unsafe {
        ffi::lua_createtable(state, 0, 1);
        push_string(state, name);
        push_value(state);
        ffi::lua_rawset(state, -3);
    }
}

/// Pushes a reply as Lua sees it (redis.io, "Redis Lua API reference", type conversion).
///
/// # Safety
/// An error skips the caller's destructors.
unsafe fn push_reply(state: *mut lua_State, reply: &mut EncodedReply<'_>) {
    if reply.0.is_empty() {
        // SAFETY: only a running script has a reply, so `CALLS` is set. This call frees the previous piece of
        // the reply. No caller reads that piece again, because each caller has parsed its element count
        // before it pushes its first element.
        reply.0 = unsafe { &mut *CALLS.get() }.next_piece();
    }
    let line = reply.line();
    let kind = line[0];
    let line = &line[1..];
    let number = || holdfast_storage::number::parse_i64(line).unwrap_or(-1);
    // SAFETY: room on the stack is made first, and only slices and numbers are alive here.
    unsafe {
        let check_end = |index: i64| {
            if (index as usize).is_multiple_of(STEPS_PER_CHECK) {
                raise_if_ended(state);
            }
        };
        ffi::luaL_checkstack(state, 8, c"the reply is nested too deeply".as_ptr());
        match kind {
            b'+' => push_field(state, b"ok", |state| push_string(state, line)),
            b'-' => push_field(state, b"err", |state| push_string(state, line)),
            b':' => ffi::lua_pushinteger(state, number()),
            b'$' | b'*' if number() < 0 => ffi::lua_pushboolean(state, 0),
            b'$' => push_string(state, reply.take(number() as usize)),
            b'_' => ffi::lua_pushnil(state),
            b'#' => ffi::lua_pushboolean(state, c_int::from(line == b"t")),
            b',' => {
                let number = std::str::from_utf8(line).ok().and_then(|text| text.parse().ok());
                push_field(state, b"double", |state| ffi::lua_pushnumber(state, number.unwrap_or(f64::NAN)));
            }
            b'(' => push_field(state, b"big_number", |state| push_string(state, line)),
            // RESP3 attributes have no representation in Lua, so they are read and dropped.
            b'|' => {
                for _ in 0..2 * number() {
                    push_reply(state, reply);
                    ffi::lua_settop(state, -2);
                }
                push_reply(state, reply);
            }
            b'=' => {
                let all = reply.take(number() as usize);
                push_field(state, b"verbatim_string", |state| {
                    ffi::lua_createtable(state, 0, 2);
                    for (name, text) in [(&b"format"[..], &all[..3]), (b"string", &all[4..])] {
                        push_string(state, name);
                        push_string(state, text);
                        ffi::lua_rawset(state, -3);
                    }
                });
            }
            b'%' | b'~' => push_field(state, if kind == b'%' { b"map" } else { b"set" }, |state| {
                // Do not preallocate, to match Redis: the order in which `pairs` returns the entries depends
                // on how the table has grown.
                ffi::lua_createtable(state, 0, 0);
                for index in 1..=number() {
                    // Check whether the script must end, because with colliding keys this loop takes
                    // quadratic time.
                    check_end(index);
                    push_reply(state, reply);
                    match kind {
                        b'%' => push_reply(state, reply),
                        _ => ffi::lua_pushboolean(state, 1),
                    }
                    ffi::lua_rawset(state, -3);
                }
            }),
            _ => {
                ffi::lua_createtable(state, number() as c_int, 0);
                for index in 1..=number() {
                    check_end(index);
                    push_reply(state, reply);
                    ffi::lua_rawseti(state, -2, index);
                }
            }
        }
    }
}
