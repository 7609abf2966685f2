//! `bit`: operations on numbers as 32 bits, as in LuaBitOp.

use std::io::Write;

use mlua::{Lua, Table};

use super::call::{Call, Value, add_function};

type Unary = fn(i32) -> i32;
type Fold = fn(i32, i32) -> i32;
type Shift = fn(i32, u32) -> i32;

/// Rounds a number and returns its low 32 bits. Adding 2^52 + 2^51 moves them into the low bits of the
/// mantissa. Beyond 2^51 the result is meaningless, but the same as in Redis.
fn bits(number: f64) -> i32 {
    (number + (3_u64 << 51) as f64).to_bits() as i32
}

/// Creates the library's table.
pub fn library(lua: &Lua) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    let unary: [(&str, Unary); 3] =
        [("tobit", |bits| bits), ("bnot", |bits| !bits), ("bswap", i32::swap_bytes)];
    for (name, run) in unary {
        add_operation(lua, &table, name, move |call| run(bits(call.number(1))))?;
    }
    let folds: [(&str, Fold); 3] = [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
    for (name, fold) in folds {
        add_operation(lua, &table, name, move |call| {
            (2..=call.count()).fold(bits(call.number(1)), |sum, number| fold(sum, bits(call.number(number))))
        })?;
    }
    let shifts: [(&str, Shift); 5] = [
        ("lshift", |number, by| ((number as u32) << by) as i32),
        ("rshift", |number, by| ((number as u32) >> by) as i32),
        ("arshift", |number, by| number >> by),
        ("rol", i32::rotate_left),
        ("ror", i32::rotate_right),
    ];
    for (name, shift) in shifts {
        add_operation(lua, &table, name, move |call| {
            shift(bits(call.number(1)), bits(call.number(2)) as u32 & 31)
        })?;
    }
    add_function(lua, &table, "tohex", |call, text| {
        let number = bits(call.number(1));
        let digits = call.optional_number(2).map_or(8, bits);
        write!(text, "{number:08x}").expect("a vector takes everything");
        if digits < 0 {
            text.make_ascii_uppercase();
        }
        call.push(Value::Text(&text[8 - digits.unsigned_abs().min(8) as usize..]));
        Ok(())
    })?;
    Ok(table)
}

fn add_operation(
    lua: &Lua,
    table: &Table,
    name: &str,
    run: impl Fn(&Call<'_>) -> i32 + 'static,
) -> mlua::Result<()> {
    add_function(lua, table, name, move |call, _| {
        call.push(Value::Number(run(call).into()));
        Ok(())
    })
}
