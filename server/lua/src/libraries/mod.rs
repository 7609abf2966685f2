//! The Lua libraries that Redis gives to scripts, with Redis's error texts.

mod errors;
mod call;

mod bits;
mod json;
mod msgpack;
mod struct_pack;

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Lua, Table};

pub use call::free_large_buffer;
pub use json::Settings as JsonSettings;

/// Adds `cjson`, `cmsgpack`, `struct` and `bit` to `host`. The caller resets `json_settings` before each
/// script.
///
/// # Errors
/// When Lua runs out of memory.
pub fn add_to(lua: &Lua, host: &Table, json_settings: &Rc<Cell<JsonSettings>>) -> mlua::Result<()> {
    host.raw_set("cjson", json::library(lua, json_settings)?)?;
    host.raw_set("cmsgpack", msgpack::library(lua)?)?;
    host.raw_set("struct", struct_pack::library(lua)?)?;
    host.raw_set("bit", bits::library(lua)?)
}
