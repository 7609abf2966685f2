//! `cmsgpack`: packs and unpacks values in the format of lua-cmsgpack.

use mlua::{Lua, MultiValue, Table, Value};

use super::errors::raised;
use super::tables::{BYTES_MAX, RESULTS_MAX, list_length};
use crate::end_check::{self, Steps};
use crate::errors::OWN_LIMIT;

/// Deepest nesting of tables. Tables nested deeper are packed as nil.
const DEPTH_MAX: usize = 16;

/// Creates the library's table.
pub fn library(lua: &Lua) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    let pack = |lua: &Lua, values: MultiValue| {
        if values.is_empty() {
            return Err(raised(lua, "bad argument #0 to 'pack' (MessagePack pack needs input.)"));
        }
        let mut bytes = Vec::new();
        values.iter().try_for_each(|value| pack(value, &mut bytes, 0))?;
        lua.create_string(bytes)
    };
    table.raw_set("pack", lua.create_function(pack)?)?;
    let all = |lua: &Lua, text: mlua::LuaString| unpack(lua, &text.as_bytes(), 0, 0);
    table.raw_set("unpack", lua.create_function(all)?)?;
    let one = |lua: &Lua, (text, offset): (mlua::LuaString, Option<i64>)| {
        unpack(lua, &text.as_bytes(), 1, offset.unwrap_or(0))
    };
    table.raw_set("unpack_one", lua.create_function(one)?)?;
    let some = |lua: &Lua, (text, limit, offset): (mlua::LuaString, i64, Option<i64>)| {
        unpack(lua, &text.as_bytes(), limit, offset.unwrap_or(0))
    };
    table.raw_set("unpack_limit", lua.create_function(some)?)?;
    Ok(table)
}

/// Unpacks up to `limit` values from `offset` on. The first result is the offset of the rest, or -1 when
/// nothing is left. If `limit` and `offset` are 0: unpacks all values, and returns no offset.
fn unpack(lua: &Lua, text: &[u8], limit: i64, offset: i64) -> mlua::Result<MultiValue> {
    let (Ok(limit), Ok(start)) = (usize::try_from(limit), usize::try_from(offset)) else {
        let length = text.len();
        let refusal = format!("Invalid request to unpack with offset of {offset} and limit of {length}.");
        return Err(raised(lua, &refusal));
    };
    let Some(bytes) = text.get(start..) else {
        let refusal = format!("Start offset {offset} greater than input length {}.", text.len());
        return Err(raised(lua, &refusal));
    };
    let wants_all = limit == 0 && start == 0;
    let mut reader = Reader { bytes, steps: Steps::default() };
    let mut values = Vec::new();
    while !reader.bytes.is_empty() && (wants_all || values.len() < limit) {
        if values.len() >= RESULTS_MAX {
            return Err(raised(lua, "too many results to unpack"));
        }
        values.push(reader.value(lua, 0)?);
    }
    if !wants_all {
        let next = text.len() - reader.bytes.len();
        let next = if reader.bytes.is_empty() { -1 } else { next as i64 };
        values.insert(0, Value::Integer(next));
    }
    Ok(MultiValue::from_iter(values))
}

/// Writes a length in the shortest form: in the first byte if it is below `short.1`, otherwise as 8 bits (if
/// `forms` has that form), 16 or 32 bits.
fn length(count: usize, short: (u8, usize), forms: [u8; 3], out: &mut Vec<u8>) {
    match count {
        _ if count < short.1 => out.push(short.0 | count as u8),
        0..=0xff if forms[0] != 0 => out.extend_from_slice(&[forms[0], count as u8]),
        0..=0xffff => {
            out.push(forms[1]);
            out.extend_from_slice(&(count as u16).to_be_bytes());
        }
        _ => {
            out.push(forms[2]);
            out.extend_from_slice(&(count as u32).to_be_bytes());
        }
    }
}

fn pack(value: &Value, out: &mut Vec<u8>, depth: usize) -> mlua::Result<()> {
    if out.len() > BYTES_MAX {
        return Err(mlua::Error::RuntimeError("more than 512 MB cannot be packed".into()));
    }
    match value {
        Value::Boolean(truth) => out.push(0xc2 + u8::from(*truth)),
        Value::Integer(number) => pack_integer(*number, out),
        Value::Number(number) => pack_number(*number, out),
        Value::String(text) => {
            length(text.as_bytes().len(), (0xa0, 32), [0xd9, 0xda, 0xdb], out);
            out.extend_from_slice(&text.as_bytes());
        }
        Value::Table(table) if depth < DEPTH_MAX => {
            end_check::check()?;
            if let Some(count) = list_length(table)? {
                length(count, (0x90, 16), [0, 0xdc, 0xdd], out);
                for index in 1..=count {
                    pack(&table.raw_get::<Value>(index)?, out, depth + 1)?;
                }
                return Ok(());
            }
            length(table.pairs::<Value, Value>().count(), (0x80, 16), [0, 0xde, 0xdf], out);
            for pair in table.pairs::<Value, Value>() {
                let (key, value) = pair?;
                pack(&key, out, depth + 1)?;
                pack(&value, out, depth + 1)?;
            }
        }
        _ => out.push(0xc0),
    }
    Ok(())
}

fn pack_number(number: f64, out: &mut Vec<u8>) {
    const EXACT: f64 = (1u64 << 53) as f64;
    if number.fract() == 0.0 && number.abs() <= EXACT {
        return pack_integer(number as i64, out);
    }
    if f64::from(number as f32) == number {
        out.push(0xca);
        out.extend_from_slice(&(number as f32).to_be_bytes());
    } else {
        out.push(0xcb);
        out.extend_from_slice(&number.to_be_bytes());
    }
}

fn pack_integer(number: i64, out: &mut Vec<u8>) {
    match number {
        0..=0x7f => out.push(number as u8),
        -32..=-1 => out.push(number as i8 as u8),
        0x80..=0xff => out.extend_from_slice(&[0xcc, number as u8]),
        0x100..=0xffff => {
            out.push(0xcd);
            out.extend_from_slice(&(number as u16).to_be_bytes());
        }
        0x1_0000..=0xffff_ffff => {
            out.push(0xce);
            out.extend_from_slice(&(number as u32).to_be_bytes());
        }
        0x1_0000_0000.. => {
            out.push(0xcf);
            out.extend_from_slice(&number.to_be_bytes());
        }
        -0x80..=-33 => out.extend_from_slice(&[0xd0, number as i8 as u8]),
        -0x8000..=-0x81 => {
            out.push(0xd1);
            out.extend_from_slice(&(number as i16).to_be_bytes());
        }
        -0x8000_0000..=-0x8001 => {
            out.push(0xd2);
            out.extend_from_slice(&(number as i32).to_be_bytes());
        }
        _ => {
            out.push(0xd3);
            out.extend_from_slice(&number.to_be_bytes());
        }
    }
}

struct Reader<'b> {
    bytes: &'b [u8],
    steps: Steps,
}

impl<'b> Reader<'b> {
    fn take(&mut self, lua: &Lua, count: usize) -> mlua::Result<&'b [u8]> {
        let (taken, rest) =
            self.bytes.split_at_checked(count).ok_or_else(|| raised(lua, "Missing bytes in input."))?;
        self.bytes = rest;
        Ok(taken)
    }

    /// Reads a big-endian number of `bytes` bytes.
    fn number(&mut self, lua: &Lua, bytes: usize) -> mlua::Result<u64> {
        Ok(self.take(lua, bytes)?.iter().fold(0, |sum, &byte| sum << 8 | u64::from(byte)))
    }

    fn value(&mut self, lua: &Lua, depth: usize) -> mlua::Result<Value> {
        if depth > 128 {
            return Err(raised(lua, &format!("the input is nested more than 128 deep, {OWN_LIMIT}")));
        }
        self.steps.count()?;
        let signed = |number: u64, bits: u32| Value::Integer((number << (64 - bits)) as i64 >> (64 - bits));
        let kind = self.number(lua, 1)? as u8;
        Ok(match kind {
            0..=0x7f => Value::Integer(i64::from(kind)),
            0xe0.. => Value::Integer(i64::from(kind as i8)),
            0x80..=0x8f => self.map(lua, usize::from(kind & 0x0f), depth)?,
            0x90..=0x9f => self.list(lua, usize::from(kind & 0x0f), depth)?,
            0xa0..=0xbf => self.text(lua, usize::from(kind & 0x1f))?,
            0xc0 => Value::Nil,
            0xc2 | 0xc3 => Value::Boolean(kind == 0xc3),
            0xca => Value::Number(f64::from(f32::from_bits(self.number(lua, 4)? as u32))),
            0xcb => Value::Number(f64::from_bits(self.number(lua, 8)?)),
            0xcc..=0xce => Value::Integer(self.number(lua, 1 << (kind - 0xcc))? as i64),
            0xcf => Value::Number(self.number(lua, 8)? as f64),
            0xd0..=0xd3 => {
                let bytes = 1 << (kind - 0xd0);
                signed(self.number(lua, bytes)?, 8 * bytes as u32)
            }
            0xd9..=0xdb => {
                let count = self.number(lua, 1 << (kind - 0xd9))?;
                self.text(lua, count as usize)?
            }
            0xc4..=0xc6 => {
                let count = self.number(lua, 1 << (kind - 0xc4))?;
                self.text(lua, count as usize)?
            }
            0xdc | 0xdd => {
                let count = self.number(lua, 2 << (kind - 0xdc))?;
                self.list(lua, count as usize, depth)?
            }
            0xde | 0xdf => {
                let count = self.number(lua, 2 << (kind - 0xde))?;
                self.map(lua, count as usize, depth)?
            }
            _ => return Err(raised(lua, "Bad data format in input.")),
        })
    }

    fn text(&mut self, lua: &Lua, count: usize) -> mlua::Result<Value> {
        Ok(Value::String(lua.create_string(self.take(lua, count)?)?))
    }

    fn list(&mut self, lua: &Lua, count: usize, depth: usize) -> mlua::Result<Value> {
        let table = lua.create_table()?;
        for index in 1..=count {
            table.raw_set(index, self.value(lua, depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    fn map(&mut self, lua: &Lua, count: usize, depth: usize) -> mlua::Result<Value> {
        let table = lua.create_table()?;
        for _ in 0..count {
            let (key, value) = (self.value(lua, depth + 1)?, self.value(lua, depth + 1)?);
            table.raw_set(key, value)?;
        }
        Ok(Value::Table(table))
    }
}
