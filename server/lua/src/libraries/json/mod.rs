//! `cjson`, with lua-cjson's error texts. A script's settings are valid for that script only: the next one
//! starts with the defaults.

mod settings;
mod decode;
mod encode;

use std::cell::Cell;
use std::rc::Rc;

use mlua::{IntoLuaMulti, Lua, MultiValue, Table, Value};

use super::call::{self, Call, Outcome, add_function, fail};
use super::errors::{raised, type_name};
use settings::Invalid;

pub use settings::Settings;

/// Creates the library's table.
pub fn library(lua: &Lua, settings: &Rc<Cell<Settings>>) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    table.raw_set("null", Value::NULL)?;
    table.raw_set("_NAME", "cjson")?;
    table.raw_set("_VERSION", "2.1.0")?;
    let own = settings.clone();
    add_function(lua, &table, "encode", move |call, out| {
        check_one_argument(call, "encode")?;
        encode::write(call, call.argument(1), &own.get(), out)?;
        call.push(call::Value::Text(out));
        Ok(())
    })?;
    let own = settings.clone();
    add_function(lua, &table, "decode", move |call, unescaped| {
        check_one_argument(call, "decode")?;
        decode::push(call, call.text(1), &own.get(), unescaped)
    })?;
    for (name, args_max, choose) in SETTING_FUNCTIONS {
        let own = settings.clone();
        let run = move |lua: &Lua, args: MultiValue| {
            if args.len() > args_max {
                return Err(bad_argument(lua, name, args_max + 1, "found too many arguments"));
            }
            let mut chosen = own.get();
            let shown = choose(&mut chosen, &SettingArguments { lua, name, args: args.into_vec() })?;
            own.set(chosen);
            Ok(shown)
        };
        table.raw_set(name, lua.create_function(run)?)?;
    }
    table.raw_set("new", lua.create_function(|lua, ()| library(lua, &Rc::default()))?)?;
    Ok(table)
}

type Choose = fn(&mut Settings, &SettingArguments<'_>) -> mlua::Result<MultiValue>;

/// Functions that change a setting and return its value: (name, maximum number of arguments, implementation).
const SETTING_FUNCTIONS: [(&str, usize, Choose); 8] = [
    ("encode_sparse_array", 3, |settings, given| {
        let converts = given.flag(0, &mut settings.converts_sparse)?;
        let ratio = given.number(1, &mut settings.sparse_ratio, 0, INTEGER_MAX)?;
        let safe = given.number(2, &mut settings.sparse_safe, 0, INTEGER_MAX)?;
        (converts, ratio, safe).into_lua_multi(given.lua)
    }),
    ("encode_max_depth", 1, |settings, given| {
        given.number(0, &mut settings.encode_depth_max, 1, INTEGER_MAX)?.into_lua_multi(given.lua)
    }),
    ("decode_max_depth", 1, |settings, given| {
        given.number(0, &mut settings.decode_depth_max, 1, INTEGER_MAX)?.into_lua_multi(given.lua)
    }),
    ("encode_number_precision", 1, |settings, given| {
        given.number(0, &mut settings.digits, 1, 14)?.into_lua_multi(given.lua)
    }),
    ("encode_keep_buffer", 1, |settings, given| {
        given.flag(0, &mut settings.keeps_buffer)?.into_lua_multi(given.lua)
    }),
    ("encode_invalid_numbers", 1, |settings, given| {
        if matches!(given.word(0), Value::String(text) if *text.as_bytes() == *b"null") {
            settings.encode_invalid = Invalid::WriteNull;
        } else if !given.word(0).is_nil() {
            let mut writes = false;
            given.flag(0, &mut writes)?;
            settings.encode_invalid = if writes { Invalid::Write } else { Invalid::Refuse };
        }
        match settings.encode_invalid {
            Invalid::WriteNull => "null".into_lua_multi(given.lua),
            other => (other == Invalid::Write).into_lua_multi(given.lua),
        }
    }),
    ("decode_array_with_array_mt", 1, |settings, given| {
        given.flag(0, &mut settings.marks_arrays)?.into_lua_multi(given.lua)
    }),
    ("decode_invalid_numbers", 1, |settings, given| {
        given.flag(0, &mut settings.decodes_invalid)?.into_lua_multi(given.lua)
    }),
];

const INTEGER_MAX: i64 = i32::MAX as i64;

/// The arguments of a function that changes a setting.
struct SettingArguments<'l> {
    lua: &'l Lua,
    name: &'static str,
    args: Vec<Value>,
}

impl SettingArguments<'_> {
    fn word(&self, index: usize) -> &Value {
        self.args.get(index).unwrap_or(&Value::Nil)
    }

    /// Changes the setting if the argument is given. Returns the setting's value.
    fn flag(&self, index: usize, setting: &mut bool) -> mlua::Result<bool> {
        match self.word(index) {
            Value::Nil => {}
            Value::Boolean(truth) => *setting = *truth,
            Value::String(text) if *text.as_bytes() == *b"on" => *setting = true,
            Value::String(text) if *text.as_bytes() == *b"off" => *setting = false,
            Value::String(text) => {
                let text = format!("invalid option '{}'", text.to_string_lossy());
                return Err(bad_argument(self.lua, self.name, index + 1, &text));
            }
            other => return Err(not_a("string", self.lua, self.name, index + 1, other)),
        }
        Ok(*setting)
    }

    /// As [`Self::flag`], for a number from `min` to `max`.
    fn number(&self, index: usize, setting: &mut i64, min: i64, max: i64) -> mlua::Result<i64> {
        let word = self.word(index);
        if !word.is_nil() {
            let number = self.lua.coerce_number(word.clone())?;
            let number =
                number.ok_or_else(|| not_a("number", self.lua, self.name, index + 1, word))?.trunc() as i64;
            if !(min..=max).contains(&number) {
                let text = format!("expected integer between {min} and {max}");
                return Err(bad_argument(self.lua, self.name, 1, &text));
            }
            *setting = number;
        }
        Ok(*setting)
    }
}

fn check_one_argument(call: &Call<'_>, name: &str) -> Outcome {
    if call.count() == 1 {
        Ok(())
    } else {
        fail(format!("bad argument #1 to '{name}' (expected 1 argument)"))
    }
}

fn bad_argument(lua: &Lua, name: &str, index: usize, what: &str) -> mlua::Error {
    raised(lua, &format!("bad argument #{index} to '{name}' ({what})"))
}

fn not_a(wanted: &str, lua: &Lua, name: &str, index: usize, value: &Value) -> mlua::Error {
    bad_argument(lua, name, index, &format!("{wanted} expected, got {}", type_name(value)))
}
