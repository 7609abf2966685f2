//! Converts errors from Lua or Rust for the script that catches them, or for its client.

use std::cell::Cell;

use holdfast_protocol::command_table::errors::CommandError;
use mlua::{Error, Lua, Table, Value};

use super::end_check::{self, Refused};

/// The name of scripts in their error messages.
pub const SCRIPT: &str = "@user_script";
/// The name of libraries in their error messages.
pub const FUNCTION: &str = "@user_function";

/// Text that a Lua library includes in its error when it refuses input that Redis would have accepted.
pub const OWN_LIMIT: &str = "a limit of holdfast";

thread_local! {
    static HAS_MET_OWN_LIMIT: Cell<bool> = const { Cell::new(false) };
}

/// Records that the next error in this thread's script is caused by a limit that holdfast has and Redis does
/// not. The error's text cannot be used to detect this, because a script may put any user input into an
/// error.
pub fn note_own_limit() {
    HAS_MET_OWN_LIMIT.set(true);
}

/// Whether [`note_own_limit`] was called on this thread since the last call of this function.
pub fn take_own_limit() -> bool {
    HAS_MET_OWN_LIMIT.take()
}

/// Checks whether a script may continue after catching `error`. A script that has already written is aborted
/// if it hit a limit that Redis does not have. Otherwise the script would take a code path that it never
/// takes in Redis, and could stop with its work half done.
///
/// # Errors
/// As [`end_check::check`].
pub fn check_caught(error: &Value) -> mlua::Result<()> {
    if take_own_limit() {
        let text = match error {
            Value::String(text) => text.to_string_lossy(),
            Value::Error(error) => message(error),
            _ => OWN_LIMIT.to_owned(),
        };
        end_check::abort_if_written(format!("ERR {}", text.trim_start_matches("ERR ")));
    }
    end_check::check()
}

/// Returns the error reply for a failure that the script had no chance to catch.
pub fn own_text(error: &Error) -> CommandError {
    let text = message(error);
    CommandError::Text(if is_refusal(error) { text } else { format!("ERR {text}") }.into())
}

/// The reply for an error that a script raised, with the line that raised it.
pub fn raised_text(raised: &Table, name: &str, source: &str) -> CommandError {
    let get = |name: &str| raised.raw_get::<Value>(name).unwrap_or_default();
    let text = match get("err") {
        Value::String(text) => text.to_string_lossy(),
        _ => "ERR unknown error".to_owned(),
    };
    let location = match get("line") {
        Value::Integer(line) => format!(" script: {name}, on {source}:{line}."),
        _ => String::new(),
    };
    CommandError::Text((text + &location).into())
}

/// The text of an error, without what mlua adds to it.
pub fn message(error: &Error) -> String {
    match error {
        Error::CallbackError { cause, .. } | Error::WithContext { cause, .. } => message(cause),
        Error::RuntimeError(text) | Error::SyntaxError { message: text, .. } => text.clone(),
        Error::MemoryError(_) => "not enough memory".to_owned(),
        other => other.to_string(),
    }
}

fn is_refusal(error: &Error) -> bool {
    match error {
        Error::CallbackError { cause, .. } => is_refusal(cause),
        other => other.downcast_ref::<Refused>().is_some(),
    }
}

/// The script's current line number. While a function from outside the script runs, returns the line of the
/// call.
fn line(lua: &Lua) -> Option<usize> {
    // The search is limited because each tail call counts as a stack level, and a script can make hundreds of
    // millions of tail calls.
    const LEVELS_MAX: usize = 1000;
    (0..LEVELS_MAX)
        .map_while(|level| {
            lua.inspect_stack(level, |at| {
                at.current_line().filter(|_| matches!(at.source().source.as_deref(), Some(SCRIPT | FUNCTION)))
            })
        })
        .flatten()
        .next()
}

/// Converts a Rust error to the Lua value that Redis would raise: a table with an `err` field for a `Refused`
/// error, otherwise a string.
pub fn as_raised(lua: &Lua, error: Value) -> mlua::Result<Value> {
    let Value::Error(error) = error else { return Ok(error) };
    let text = lua.create_string(message(&error))?;
    if !is_refusal(&error) {
        return Ok(Value::String(text));
    }
    let table = lua.create_table()?;
    table.raw_set("err", text)?;
    Ok(Value::Table(table))
}

/// Converts an error to what a script's `pcall` gets in Redis: a string, even if the error was raised as a
/// table with an `err` field. With `as_table`, returns a table with `err` and `line` instead.
pub fn error_for_script(lua: &Lua, error: Value, as_table: bool) -> mlua::Result<Value> {
    let (text, has_code) = match as_raised(lua, error)? {
        Value::Table(table) if as_table && table.raw_get::<Value>("line")?.is_integer() => {
            return Ok(Value::Table(table));
        }
        Value::Table(table) => match table.raw_get("err")? {
            Value::Nil if !as_table => return Ok(Value::Table(table)),
            text => (text, true),
        },
        other => (other, false),
    };
    if !as_table {
        return Ok(text);
    }
    let text = match text {
        text if has_code => text,
        Value::String(text) => Value::String(lua.create_string([b"ERR ", &*text.as_bytes()].concat())?),
        other => Value::String(lua.create_string(format!("ERR {}", other.to_string()?))?),
    };
    let table = lua.create_table()?;
    table.raw_set("err", text)?;
    table.raw_set("source", SCRIPT)?;
    table.raw_set("line", line(lua))?;
    Ok(Value::Table(table))
}
