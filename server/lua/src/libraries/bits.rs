//! `bit`: operations on numbers as 32 bits, as in LuaBitOp.

use mlua::{Lua, Table, Variadic};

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
    table.raw_set("tobit", lua.create_function(|_, number: f64| Ok(bits(number)))?)?;
    table.raw_set("bnot", lua.create_function(|_, number: f64| Ok(!bits(number)))?)?;
    table.raw_set("bswap", lua.create_function(|_, number: f64| Ok(bits(number).swap_bytes()))?)?;
    let folds: [(&str, Fold); 3] = [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
    for (name, fold) in folds {
        let run = move |_: &Lua, (first, more): (f64, Variadic<f64>)| {
            Ok(more.iter().fold(bits(first), |sum, &number| fold(sum, bits(number))))
        };
        table.raw_set(name, lua.create_function(run)?)?;
    }
    let shifts: [(&str, Shift); 5] = [
        ("lshift", |number, by| ((number as u32) << by) as i32),
        ("rshift", |number, by| ((number as u32) >> by) as i32),
        ("arshift", |number, by| number >> by),
        ("rol", i32::rotate_left),
        ("ror", i32::rotate_right),
    ];
    for (name, shift) in shifts {
        let run = move |_: &Lua, (number, by): (f64, f64)| Ok(shift(bits(number), bits(by) as u32 & 31));
        table.raw_set(name, lua.create_function(run)?)?;
    }
    let tohex = |_: &Lua, (number, digits): (f64, Option<f64>)| {
        let digits = digits.map_or(8, bits);
        let text = format!("{:08x}", bits(number));
        let text = &text[8 - digits.unsigned_abs().min(8) as usize..];
        Ok(if digits < 0 { text.to_uppercase() } else { text.to_owned() })
    };
    table.raw_set("tohex", lua.create_function(tohex)?)?;
    Ok(table)
}
