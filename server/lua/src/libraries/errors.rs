//! The texts of the libraries' errors.

use mlua::{Error, Lua, Value};

/// An error that names the line of the script from which the library was called.
pub fn raised(lua: &Lua, text: &str) -> Error {
    let location = lua.inspect_stack(1, |caller| {
        let source = caller.source().short_src.map(|source| source.into_owned());
        source.zip(caller.current_line())
    });
    match location.flatten() {
        Some((source, line)) => Error::RuntimeError(format!("{source}:{line}: {text}")),
        None => Error::RuntimeError(text.to_owned()),
    }
}

/// The name of a value's type in Lua's error messages.
pub fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        other => other.type_name(),
    }
}
