//! A call of a library function, implemented directly on Lua's C interface. mlua's safe interface copies each
//! value through a second stack and wraps each allocation in a protected call. With that interface, cjson,
//! cmsgpack and struct took three to five times as long as in Redis.
//!
//! Lua raises errors by `longjmp`, which skips destructors, and most methods of [`Call`] can raise one. So a
//! library function owns no heap memory: it builds strings in a borrowed buffer, and a [`Failure`] exists
//! only while it is being returned.

#![expect(unsafe_code, reason = "the safe way takes much longer; see the module")]

use std::cell::{Cell, UnsafeCell};
use std::ffi::{CStr, c_int};
use std::marker::PhantomData;
use std::ops::ControlFlow;
use std::rc::Rc;

use mlua::ffi::{self, lua_State};
use mlua::{LightUserData, Lua};

use crate::end_check::STEPS_PER_CHECK;
use crate::errors::{OWN_LIMIT, note_own_limit};
use crate::interrupt;
use crate::lua_stack::{push_string, raise_if_ended, string_at};

/// The maximum size in bytes of the output that a library produces from one value. Without a limit, encoding
/// a table that contains several references to itself would practically never end.
const BYTES_MAX: usize = 512 << 20;

/// Fails when a library's output is too long.
#[inline]
pub fn check_length(out: &[u8]) -> Outcome {
    match out.len() {
        ..=0xF_FFFF => Ok(()),
        length if length > BYTES_MAX => fail_at_own_limit("the encoded value would take more than 512 MB"),
        length if crate::memory::buffer_bytes_max().is_some_and(|max| length > max) => {
            fail_at_own_limit("not enough memory")
        }
        _ => Ok(()),
    }
}

thread_local! {
    static BUFFER: UnsafeCell<Vec<u8>> = const { UnsafeCell::new(Vec::new()) };
}

/// The text of a library's error. When the error is raised, the script's name and line number are put in
/// front of the text.
pub struct Failure(pub String);

/// What a library function returns.
pub type Outcome<T = ()> = Result<T, Failure>;

/// Fails with this text.
pub fn fail<T>(text: impl Into<String>) -> Outcome<T> {
    Err(Failure(text.into()))
}

/// Fails because of a limit that holdfast has and Redis does not.
pub fn fail_at_own_limit<T>(text: &str) -> Outcome<T> {
    note_own_limit();
    fail(format!("{text}, {OWN_LIMIT}"))
}

/// A value that stays on Lua's stack during `'s`.
#[derive(Clone, Copy)]
pub enum Value<'s> {
    Nil,
    /// `cjson.null`
    Null,
    Boolean(bool),
    Number(f64),
    Text(&'s [u8]),
    Table(Table<'s>),
    /// Any other value, with the name of its type.
    Other(&'static str),
}

impl Value<'_> {
    /// The name of the value's type in Lua's error messages.
    pub fn type_name(self) -> &'static str {
        match self {
            Self::Nil => "nil",
            Self::Null => "userdata",
            Self::Boolean(_) => "boolean",
            Self::Number(_) => "number",
            Self::Text(_) => "string",
            Self::Table(_) => "table",
            Self::Other(name) => name,
        }
    }

    /// The value as an index of a list. `None` when it is not a positive integer.
    pub fn list_index(self) -> Option<usize> {
        let Self::Number(number) = self else { return None };
        Some(number as usize).filter(|&index| index > 0 && index as f64 == number)
    }
}

/// The position of a table on Lua's stack.
#[derive(Clone, Copy)]
pub struct Table<'s>(c_int, PhantomData<&'s ()>);

/// The arguments of a call, and the values that the call has pushed onto Lua's stack. The pushed values that
/// remain when the call ends are its results. The arguments stay on the stack during `'c`.
pub struct Call<'c> {
    state: *mut lua_State,
    arguments: c_int,
    pushed: c_int,
    steps: Cell<usize>,
    lifetime: PhantomData<&'c ()>,
}

/// Adds a function to a library. `run` gets the call and an empty buffer.
pub fn add_function<F>(lua: &Lua, library: &mlua::Table, name: &str, run: F) -> mlua::Result<()>
where
    F: Fn(&mut Call<'_>, &mut Vec<u8>) -> Outcome + 'static,
{
    let run = Rc::new(run);
    let upvalues = (LightUserData(Rc::as_ptr(&run).cast_mut().cast()), lua.create_any_userdata(run)?);
    // SAFETY: both upvalues are on the stack. The second upvalue keeps alive the data that the first one
    // points to.
    let push = |state| unsafe { ffi::lua_pushcclosure(state, enter::<F>, 2) };
    // SAFETY: the closure uses the state only while it runs, and has nothing to drop.
    library.raw_set(name, unsafe { lua.exec_raw::<mlua::Function>(upvalues, push) }?)
}

/// Frees the libraries' buffer if it has grown large. Call this after a script, which may have ended in the
/// middle of a library function.
pub fn free_large_buffer() {
    const KEPT_BYTES: usize = 64 << 10;
    // SAFETY: the only other reference to the buffer is created by `enter`, and the library functions that it
    // runs never call this function.
    let buffer = unsafe { &mut *BUFFER.with(UnsafeCell::get) };
    if buffer.capacity() > KEPT_BYTES {
        *buffer = Vec::new();
    }
}

/// The C function behind each library function.
unsafe extern "C-unwind" fn enter<F>(state: *mut lua_State) -> c_int
where
    F: Fn(&mut Call<'_>, &mut Vec<u8>) -> Outcome,
{
    // SAFETY: `add_function` made the upvalue. No script code runs during a library function, so there is no
    // second reference to the buffer. The failure is dropped before Lua is called again.
    unsafe {
        let run = &*ffi::lua_touserdata(state, ffi::lua_upvalueindex(1)).cast::<F>();
        let buffer = &mut *BUFFER.with(UnsafeCell::get);
        buffer.clear();
        let arguments = ffi::lua_gettop(state);
        let mut call = Call { state, arguments, pushed: 0, steps: Cell::new(0), lifetime: PhantomData };
        match run(&mut call, buffer) {
            Ok(()) => return call.pushed,
            Err(Failure(text)) => *buffer = text.into_bytes(),
        }
        ffi::lua_settop(state, 0);
        ffi::luaL_where(state, 1);
        push_string(state, buffer);
        ffi::lua_concat(state, 2);
        ffi::lua_error(state)
    }
}

impl<'c> Call<'c> {
    /// Number of arguments.
    pub fn count(&self) -> usize {
        self.arguments as usize
    }

    /// The position of an argument, counted from 1. The stack has no value there if the argument is missing.
    fn position(&self, number: usize) -> c_int {
        if (1..=self.count()).contains(&number) {
            return number as c_int;
        }
        // No result may have been pushed yet. Otherwise Lua would find that result at the position of a
        // missing argument.
        assert_eq!(self.pushed, 0, "arguments are read before results are pushed");
        self.make_room(1);
        self.arguments + 1
    }

    /// An argument, counted from 1.
    pub fn argument(&self, number: usize) -> Value<'c> {
        // SAFETY: no method removes an argument from the stack.
        if number > self.count() { Value::Nil } else { unsafe { self.value_at(self.position(number)) } }
    }

    /// An argument that is a number, or the text of one. Otherwise raises Lua's own error.
    pub fn number(&self, number: usize) -> f64 {
        let position = self.position(number);
        // SAFETY: the position is within the stack.
        unsafe {
            match ffi::lua_type(self.state, position) {
                ffi::LUA_TNUMBER => ffi::lua_tonumber(self.state, position),
                _ => ffi::luaL_checknumber(self.state, position),
            }
        }
    }

    /// As [`Self::number`]; `None` when the argument is missing or nil.
    pub fn optional_number(&self, number: usize) -> Option<f64> {
        (!matches!(self.argument(number), Value::Nil)).then(|| self.number(number))
    }

    /// An argument that is a string or a number. Otherwise raises Lua's own error.
    pub fn text(&self, number: usize) -> &'c [u8] {
        let mut length = 0;
        // SAFETY: the position is within the stack. If the value is a number, Lua replaces it on the stack
        // with its text. Lua does not move strings in memory.
        unsafe {
            let bytes = ffi::luaL_checklstring(self.state, self.position(number), &raw mut length);
            std::slice::from_raw_parts(bytes.cast(), length)
        }
    }

    /// # Safety
    /// `position` is positive, and its value stays on the stack during `'s`.
    unsafe fn value_at<'s>(&self, position: c_int) -> Value<'s> {
        // SAFETY: each function reads a value of the type that it expects.
        unsafe {
            match ffi::lua_type(self.state, position) {
                ffi::LUA_TNIL => Value::Nil,
                ffi::LUA_TBOOLEAN => Value::Boolean(ffi::lua_toboolean(self.state, position) != 0),
                ffi::LUA_TNUMBER => Value::Number(ffi::lua_tonumber(self.state, position)),
                ffi::LUA_TSTRING => Value::Text(string_at(self.state, position)),
                ffi::LUA_TTABLE => Value::Table(Table(position, PhantomData)),
                ffi::LUA_TLIGHTUSERDATA if ffi::lua_touserdata(self.state, position).is_null() => Value::Null,
                ffi::LUA_TFUNCTION => Value::Other("function"),
                ffi::LUA_TTHREAD => Value::Other("thread"),
                _ => Value::Other("userdata"),
            }
        }
    }

    /// Raises an error if the stack has no room for this many more values. The stack holds at most 8000
    /// values in total.
    fn make_room(&self, values: c_int) {
        const WHY: &CStr = c"stack overflow (too many results to unpack)";
        // SAFETY: `self.state` is the running Lua state. Lua reserves a few stack slots beyond the limit for
        // raising an error.
        unsafe {
            // mlua's `luaL_checkstack` is not used, because it would ask for twenty more stack slots than
            // needed.
            if ffi::lua_checkstack(self.state, values) == 0 {
                ffi::luaL_error(self.state, WHY.as_ptr());
            }
        }
    }

    /// Counts a step of a loop that can take long. Checks periodically whether the script must end, and
    /// raises an error if so. Each value that is read from a table or pushed is counted automatically.
    #[inline]
    pub fn step(&self) {
        self.steps.set(self.steps.get().wrapping_add(1));
        if self.steps.get().is_multiple_of(STEPS_PER_CHECK) {
            self.check_end();
        }
    }

    #[cold]
    fn check_end(&self) {
        // SAFETY: `self.state` is the running Lua state, and a library function owns nothing that needs to be
        // dropped.
        unsafe { raise_if_ended(self.state) }
    }

    /// Calls `visit` with each key of a table and its value, until `visit` returns a break.
    pub fn pairs(
        &self,
        table: Table<'_>,
        mut visit: impl FnMut(Value<'_>, Value<'_>) -> Outcome<ControlFlow<()>>,
    ) -> Outcome {
        // Check for an interrupt, because iterating over a table that was once large takes long, however few
        // pairs it has left.
        if interrupt::is_pending() {
            self.check_end();
        }
        self.make_room(2);
        // SAFETY: the stack has room for a key and a value. Both stay on the stack during `visit`, which can
        // change neither the stack below them nor a table, because that would need `&mut self`.
        unsafe {
            let top = ffi::lua_gettop(self.state);
            let mut flow = Ok(ControlFlow::Continue(()));
            ffi::lua_pushnil(self.state);
            while matches!(flow, Ok(ControlFlow::Continue(()))) && ffi::lua_next(self.state, table.0) != 0 {
                self.step();
                flow = visit(self.value_at(top + 1), self.value_at(top + 2));
                ffi::lua_settop(self.state, top + 1);
            }
            ffi::lua_settop(self.state, top);
            flow.map(drop)
        }
    }

    /// Calls `visit` with the elements 1 to `length` of a table, including those that are nil.
    pub fn elements(
        &self,
        table: Table<'_>,
        length: c_int,
        mut visit: impl FnMut(Value<'_>) -> Outcome,
    ) -> Outcome {
        self.make_room(1);
        // SAFETY: as in `pairs`.
        unsafe {
            let top = ffi::lua_gettop(self.state);
            (1..=length).try_for_each(|index| {
                self.step();
                ffi::lua_rawgeti(self.state, table.0, index.into());
                let outcome = visit(self.value_at(top + 1));
                ffi::lua_settop(self.state, top);
                outcome
            })
        }
    }

    /// Pushes a value.
    ///
    /// # Panics
    /// If `value` is a table or `Other`.
    #[inline]
    pub fn push(&mut self, value: Value<'_>) {
        self.begin_push();
        // SAFETY: the stack has room for the value.
        unsafe {
            match value {
                Value::Nil => ffi::lua_pushnil(self.state),
                Value::Null => ffi::lua_pushlightuserdata(self.state, std::ptr::null_mut()),
                Value::Boolean(truth) => ffi::lua_pushboolean(self.state, truth.into()),
                Value::Number(number) => ffi::lua_pushnumber(self.state, number),
                Value::Text(text) => push_string(self.state, text),
                Value::Table(_) | Value::Other(_) => unreachable!("only simple values are pushed"),
            }
        }
    }

    /// Pushes an empty table.
    pub fn push_table(&mut self) {
        self.begin_push();
        // SAFETY: the stack has room for the new table.
        unsafe { ffi::lua_createtable(self.state, 0, 0) }
    }

    /// Pushes an empty table that has a new metatable, in which the field `mark` is `true`.
    pub fn push_marked_table(&mut self, mark: &[u8]) {
        self.push_table();
        self.push_table();
        self.push(Value::Text(mark));
        self.push(Value::Boolean(true));
        self.set_field();
        self.take_for_table(1);
        // SAFETY: the table and its metatable are on top of the stack.
        unsafe { ffi::lua_setmetatable(self.state, -2) };
    }

    /// The result of Lua's operator `#` for a table.
    pub fn length_of(&self, table: Table<'_>) -> c_int {
        // SAFETY: the table is on the stack.
        c_int::try_from(unsafe { ffi::lua_rawlen(self.state, table.0) }).unwrap_or(c_int::MAX)
    }

    /// Whether the table has a metatable in which the field `mark` is neither nil nor `false`.
    pub fn is_marked(&self, table: Table<'_>, mark: &[u8]) -> bool {
        self.make_room(2);
        // SAFETY: the stack has room for the metatable and for the key, which its value replaces. A raw
        // access runs no code of the script.
        unsafe {
            if ffi::lua_getmetatable(self.state, table.0) == 0 {
                return false;
            }
            push_string(self.state, mark);
            ffi::lua_rawget(self.state, -2);
            let is_marked = ffi::lua_toboolean(self.state, -1) != 0;
            ffi::lua_settop(self.state, -3);
            is_marked
        }
    }

    #[inline]
    fn begin_push(&mut self) {
        self.step();
        // Lua guarantees every C function this many free stack slots, so no check is needed below that
        // number.
        if self.pushed >= ffi::LUA_MINSTACK {
            self.make_room(1);
        }
        self.pushed += 1;
    }

    /// Checks that a pushed table lies below the top `values` values, and subtracts `values` from the count
    /// of pushed values.
    fn take_for_table(&mut self, values: c_int) {
        // SAFETY: the position is among the pushed values.
        let is_table = self.pushed > values && unsafe { ffi::lua_istable(self.state, -values - 1) } != 0;
        assert!(is_table, "a table is pushed before its contents");
        self.pushed -= values;
    }

    /// Moves the last pushed value into the table that was pushed before it.
    pub fn set_element(&mut self, index: c_int) {
        self.take_for_table(1);
        // SAFETY: the table and the value are on top of the stack.
        unsafe { ffi::lua_rawseti(self.state, -2, index.into()) }
    }

    /// Moves the last two pushed values, a key and its value, into the table that was pushed before them.
    pub fn set_field(&mut self) {
        self.take_for_table(2);
        // SAFETY: the table, the key and the value are on top of the stack.
        unsafe { ffi::lua_rawset(self.state, -3) }
    }

    /// Removes the last pushed value. `None` when there is none, or it is not a number or the text of one.
    pub fn pop_number(&mut self) -> Option<f64> {
        if self.pushed == 0 {
            return None;
        }
        self.pushed -= 1;
        // SAFETY: the stack has a value on top, and that value is not an argument.
        unsafe {
            let number = (ffi::lua_isnumber(self.state, -1) != 0).then(|| ffi::lua_tonumber(self.state, -1));
            ffi::lua_pop(self.state, 1);
            number
        }
    }

    /// Replaces the first pushed value by a number.
    pub fn replace_first(&mut self, number: f64) {
        assert!(self.pushed > 0, "a value is pushed before it is replaced");
        self.push(Value::Number(number));
        self.pushed -= 1;
        // SAFETY: the position is that of a pushed value.
        unsafe { ffi::lua_replace(self.state, self.arguments + 1) }
    }
}
