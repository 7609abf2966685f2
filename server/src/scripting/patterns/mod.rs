//! `string.find`, `match`, `gmatch` and `gsub` for scripts.
//!
//! Lua's own functions cannot be interrupted, and there are patterns for which they would search for years.
//! These do the same, with the same errors, but search (`matching.rs`) only until the script has to end. They
//! work on Lua's C interface, by the rules that `lua_calls.rs` describes, and take as long as Lua's own. With
//! mlua's safe interface `gsub` took up to 24 times as long on a text of 2.4 MB.

#![expect(unsafe_code, reason = "the safe way took up to 24 times as long; see the module")]

/// Looks for a pattern in a text.
mod matching;

use std::ffi::c_int;
use std::mem::MaybeUninit;

use memchr::{memchr, memmem};
use mlua::ffi::{self, lua_CFunction, lua_State, luaL_Buffer};
use mlua::{Lua, Table};

use super::end_check;
use super::lua_stack::{closure, push_string, raise, string_at};
use matching::{Capture, Search, SearchError};

/// Longer patterns are refused. The search calls itself for each part of a pattern.
const PATTERN_BYTES_MAX: usize = 2000;
/// A pattern without any of these signs is the text that it looks for.
const SPECIAL: &[u8] = b"^$*+?.([%-";

/// Creates a table with the four functions.
///
/// # Errors
/// When Lua has no memory for them.
pub fn functions(lua: &Lua) -> mlua::Result<Table> {
    let check_end = lua.create_function(|_, (): ()| end_check::check())?;
    let functions = lua.create_table()?;
    let all: [(_, lua_CFunction); 4] =
        [("find", find), ("match", match_), ("gmatch", gmatch), ("gsub", gsub)];
    for (name, function) in all {
        functions.raw_set(name, closure(lua, function, &check_end)?)?;
    }
    Ok(functions)
}

/// `string.find (s, pattern [, init [, plain]])`
unsafe extern "C-unwind" fn find(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this with a valid state. The strings stay on the stack. Nothing here needs dropping.
    unsafe {
        let (text, pattern) = (argument(state, 1), argument(state, 2));
        let from = first_place(state, text.len());
        let is_plain = ffi::lua_toboolean(state, 4) != 0
            || !up_to_zero(pattern).iter().any(|sign| SPECIAL.contains(sign));
        if !is_plain {
            return find_pattern(state, (text, pattern), from, true);
        }
        let Some(found) = memmem::find(&text[from..], pattern) else {
            ffi::lua_pushnil(state);
            return 1;
        };
        push_position(state, from + found + 1);
        push_position(state, from + found + pattern.len());
        2
    }
}

/// `string.match (s, pattern [, init])`
unsafe extern "C-unwind" fn match_(state: *mut lua_State) -> c_int {
    // SAFETY: as in `find`.
    unsafe {
        let (text, pattern) = (argument(state, 1), argument(state, 2));
        find_pattern(state, (text, pattern), first_place(state, text.len()), false)
    }
}

/// Returns the first match from `from` on: its captures, and with `with_place` before them where it begins
/// and ends.
unsafe fn find_pattern(
    state: *mut lua_State,
    (text, pattern): (&[u8], &[u8]),
    from: usize,
    with_place: bool,
) -> c_int {
    // SAFETY: as in `find`.
    unsafe {
        let mut search = begin(state, text, pattern);
        let Some((first, end)) = next_match(state, &mut search, from, true) else {
            ffi::lua_pushnil(state);
            return 1;
        };
        if !with_place {
            return push_captures(state, &search, (first, end));
        }
        push_position(state, first + 1);
        push_position(state, end);
        match search.captures() {
            [] => 2,
            _ => 2 + push_captures(state, &search, (first, end)),
        }
    }
}

/// `string.gmatch (s, pattern)`
unsafe extern "C-unwind" fn gmatch(state: *mut lua_State) -> c_int {
    // SAFETY: as in `find`. The closure's upvalues are the function that checks whether the script must end,
    // the text, the pattern, and a position.
    unsafe {
        argument(state, 1);
        argument(state, 2);
        ffi::lua_settop(state, 2);
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
        ffi::lua_insert(state, 1);
        ffi::lua_pushinteger(state, 0);
        ffi::lua_pushcclosure(state, next_of_gmatch, 4);
    }
    1
}

unsafe extern "C-unwind" fn next_of_gmatch(state: *mut lua_State) -> c_int {
    // SAFETY: `gmatch` has set the upvalues: they are two strings and a number.
    unsafe {
        let [text, pattern] = [2, 3].map(|index| string_at(state, ffi::lua_upvalueindex(index)));
        let from = ffi::lua_tonumber(state, ffi::lua_upvalueindex(4)) as usize;
        if from > text.len() {
            return 0;
        }
        let mut search = begin(state, text, pattern);
        let Some((first, end)) = next_match(state, &mut search, from, false) else { return 0 };
        push_position(state, after(first, end));
        ffi::lua_replace(state, ffi::lua_upvalueindex(4));
        push_captures(state, &search, (first, end))
    }
}

/// Where to go on after a match. After an empty one the next character is left out, or the same match would
/// be found for ever.
fn after(first: usize, end: usize) -> usize {
    end.max(first + 1)
}

/// `string.gsub (s, pattern, repl [, n])`
unsafe extern "C-unwind" fn gsub(state: *mut lua_State) -> c_int {
    // SAFETY: as in `find`. `luaL_buffinit` initialises the buffer, which stays in its place. While it is
    // used, each step leaves the stack as it was.
    unsafe {
        let (text, pattern) = (argument(state, 1), argument(state, 2));
        let kind = ffi::lua_type(state, 3);
        let most = ffi::luaL_optinteger(state, 4, text.len() as i64 + 1);
        if !matches!(kind, ffi::LUA_TNUMBER | ffi::LUA_TSTRING | ffi::LUA_TFUNCTION | ffi::LUA_TTABLE) {
            ffi::luaL_argerror(state, 3, c"string/function/table expected".as_ptr());
        }
        let mut search = begin(state, text, pattern);
        let mut buffer = MaybeUninit::<luaL_Buffer>::uninit();
        let buffer = buffer.as_mut_ptr();
        ffi::luaL_buffinit(state, buffer);
        let (mut from, mut copied, mut count) = (0, 0, 0);
        while count < most && from <= text.len() {
            let Some((first, end)) = next_match(state, &mut search, from, true) else { break };
            add(buffer, &text[copied..first]);
            add_replacement(state, buffer, &search, (first, end));
            (copied, from, count) = (end, after(first, end), count + 1);
            if pattern.first() == Some(&b'^') {
                break;
            }
        }
        add(buffer, &text[copied..]);
        ffi::luaL_pushresult(buffer);
        ffi::lua_pushinteger(state, count);
    }
    2
}

/// Adds what `gsub` writes in place of a match.
unsafe fn add_replacement(
    state: *mut lua_State,
    buffer: *mut luaL_Buffer,
    search: &Search<'_>,
    found: (usize, usize),
) {
    // SAFETY: the replacement is the third argument. What is pushed here is taken away again.
    unsafe {
        match ffi::lua_type(state, 3) {
            ffi::LUA_TFUNCTION => {
                ffi::lua_pushvalue(state, 3);
                let captures = push_captures(state, search, found);
                ffi::lua_call(state, captures, 1);
            }
            ffi::LUA_TTABLE => {
                push_capture(state, search, 0, found);
                ffi::lua_gettable(state, 3);
            }
            _ => return add_text(state, buffer, search, found),
        }
        if ffi::lua_toboolean(state, -1) == 0 {
            ffi::lua_settop(state, -2);
            return add(buffer, &search.text()[found.0..found.1]);
        }
        if ffi::lua_isstring(state, -1) == 0 {
            let kind = ffi::luaL_typename(state, -1);
            ffi::luaL_error(state, c"invalid replacement value (a %s)".as_ptr(), kind);
        }
        ffi::luaL_addvalue(buffer);
    }
}

/// Adds the text of the third argument, with captures in the places of `%0` to `%9`.
unsafe fn add_text(
    state: *mut lua_State,
    buffer: *mut luaL_Buffer,
    search: &Search<'_>,
    found: (usize, usize),
) {
    // SAFETY: a number was converted to a string in its place.
    unsafe {
        let mut rest = string_at(state, 3);
        while let Some(at) = memchr(b'%', rest) {
            add(buffer, &rest[..at]);
            match rest.get(at + 1) {
                Some(b'0') => add(buffer, &search.text()[found.0..found.1]),
                Some(digit @ b'1'..=b'9') => {
                    push_capture(state, search, usize::from(digit - b'1'), found);
                    ffi::luaL_addvalue(buffer);
                }
                // As in Lua, a zero follows the last character.
                sign => add(buffer, &[sign.copied().unwrap_or(0)]),
            }
            rest = rest.get(at + 2..).unwrap_or_default();
        }
        add(buffer, rest);
    }
}

unsafe fn add(buffer: *mut luaL_Buffer, text: &[u8]) {
    // SAFETY: Lua copies the bytes.
    unsafe { ffi::luaL_addlstring(buffer, text.as_ptr().cast(), text.len()) };
}

/// The string at `index`, or an error in Lua's words.
unsafe fn argument<'s>(state: *mut lua_State, index: c_int) -> &'s [u8] {
    // SAFETY: afterwards the value is a string.
    unsafe {
        ffi::luaL_checklstring(state, index, std::ptr::null_mut());
        string_at(state, index)
    }
}

/// Where `find` and `match` begin, counted from 0. Scripts count from 1, and with negative numbers from the
/// end of the text.
unsafe fn first_place(state: *mut lua_State, length: usize) -> usize {
    // SAFETY: it raises an error in Lua's words when the third argument is no number.
    let from = unsafe { ffi::luaL_optinteger(state, 3, 1) };
    let first = if from < 0 { from.saturating_add_unsigned(length as u64) } else { from - 1 };
    usize::try_from(first).unwrap_or(0).min(length)
}

/// In Lua a pattern ends at its first zero.
fn up_to_zero(pattern: &[u8]) -> &[u8] {
    &pattern[..memchr(0, pattern).unwrap_or(pattern.len())]
}

unsafe fn begin<'s>(state: *mut lua_State, text: &'s [u8], pattern: &'s [u8]) -> Search<'s> {
    let pattern = up_to_zero(pattern);
    if pattern.len() > PATTERN_BYTES_MAX {
        // SAFETY: nothing here needs dropping.
        unsafe { raise(state, c"malformed pattern (too complex)") };
    }
    Search::new(text, pattern, || end_check::check().is_ok())
}

/// See [`Search::next_match`]. Raises an error when the pattern is malformed, and when the script must end.
unsafe fn next_match(
    state: *mut lua_State,
    search: &mut Search<'_>,
    from: usize,
    has_anchor: bool,
) -> Option<(usize, usize)> {
    let why = match search.next_match(from, has_anchor) {
        Ok(found) => return found,
        Err(SearchError::Malformed(problem)) => problem,
        Err(SearchError::Interrupted) => {
            // SAFETY: the first upvalue is a function without arguments and results. It raises the error with
            // which the script ends.
            unsafe {
                ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
                ffi::lua_call(state, 0, 0);
            }
            c"the search was interrupted"
        }
    };
    // SAFETY: nothing here needs dropping.
    unsafe { raise(state, why) }
}

/// Pushes all captures of a match. A match without captures counts as one.
unsafe fn push_captures(state: *mut lua_State, search: &Search<'_>, found: (usize, usize)) -> c_int {
    let count = search.captures().len().max(1);
    // SAFETY: room on the stack is made first.
    unsafe {
        ffi::luaL_checkstack(state, count as c_int, c"too many captures".as_ptr());
        (0..count).for_each(|index| push_capture(state, search, index, found));
    }
    count as c_int
}

unsafe fn push_capture(
    state: *mut lua_State,
    search: &Search<'_>,
    index: usize,
    (first, end): (usize, usize),
) {
    // SAFETY: there is room for one value.
    unsafe {
        match search.captures().get(index) {
            Some(&Capture::Text(start, end)) => push_string(state, &search.text()[start..end]),
            Some(&Capture::Position(at)) => push_position(state, at + 1),
            Some(Capture::Unfinished(_)) => raise(state, c"unfinished capture"),
            None if index == 0 => push_string(state, &search.text()[first..end]),
            None => raise(state, c"invalid capture index"),
        }
    }
}

unsafe fn push_position(state: *mut lua_State, position: usize) {
    // SAFETY: there is room for one value.
    unsafe { ffi::lua_pushinteger(state, position as i64) };
}

#[cfg(test)]
mod tests;
