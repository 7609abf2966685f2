//! `cmsgpack`: packs and unpacks values in the format of lua-cmsgpack.

use std::ops::ControlFlow;

use mlua::Lua;

use super::call::{
    Call, Failure, Outcome, Table, Value, add_function, check_length, fail, fail_at_own_limit,
};

/// Deepest nesting of tables. Tables nested deeper are packed as nil.
const DEPTH_MAX: usize = 16;

/// Creates the library's table.
pub fn library(lua: &Lua) -> mlua::Result<mlua::Table> {
    let table = lua.create_table()?;
    table.raw_set("_NAME", "cmsgpack")?;
    table.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    add_function(lua, &table, "pack", |call, out| {
        if call.count() == 0 {
            return fail("bad argument #0 to 'pack' (MessagePack pack needs input.)");
        }
        (1..=call.count()).try_for_each(|number| pack(call, call.argument(number), out, 0))?;
        call.push(Value::Text(out));
        Ok(())
    })?;
    let offset = |call: &Call<'_>, number| call.optional_number(number).unwrap_or(0.0) as i64;
    add_function(lua, &table, "unpack", |call, _| unpack(call, 0, 0))?;
    add_function(lua, &table, "unpack_one", move |call, _| unpack(call, 1, offset(call, 2)))?;
    add_function(lua, &table, "unpack_limit", move |call, _| {
        unpack(call, call.number(2) as i64, offset(call, 3))
    })?;
    Ok(table)
}

/// Unpacks up to `limit` values of the first argument, from `offset` on. The first result is the offset of
/// the rest, or -1 when nothing is left. If `limit` and `offset` are 0: unpacks all values, and returns no
/// offset.
fn unpack(call: &mut Call<'_>, limit: i64, offset: i64) -> Outcome {
    let text = call.text(1);
    let (Ok(limit), Ok(start)) = (usize::try_from(limit), usize::try_from(offset)) else {
        return fail(format!(
            "Invalid request to unpack with offset of {offset} and limit of {}.",
            text.len()
        ));
    };
    let Some(bytes) = text.get(start..) else {
        return fail(format!("Start offset {offset} greater than input length {}.", text.len()));
    };
    let wants_all = limit == 0 && start == 0;
    if !wants_all {
        call.push(Value::Nil);
    }
    let mut reader = Reader { bytes };
    let mut count = 0;
    while !reader.bytes.is_empty() && (wants_all || count < limit) {
        reader.push_value(call, 0)?;
        count += 1;
    }
    if !wants_all {
        call.replace_first(if reader.bytes.is_empty() {
            -1.0
        } else {
            (text.len() - reader.bytes.len()) as f64
        });
    }
    Ok(())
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

fn pack(call: &Call<'_>, value: Value<'_>, out: &mut Vec<u8>, depth: usize) -> Outcome {
    check_length(out)?;
    match value {
        Value::Boolean(truth) => out.push(0xc2 + u8::from(truth)),
        Value::Number(number) => pack_number(number, out),
        Value::Text(text) => {
            length(text.len(), (0xa0, 32), [0xd9, 0xda, 0xdb], out);
            out.extend_from_slice(text);
        }
        Value::Table(table) if depth < DEPTH_MAX => pack_table(call, table, out, depth + 1)?,
        _ => out.push(0xc0),
    }
    Ok(())
}

/// Packs a table with the keys 1 to n and no others as a list, and any other as a map.
fn pack_table(call: &Call<'_>, table: Table<'_>, out: &mut Vec<u8>, depth: usize) -> Outcome {
    let mut count = 0;
    let mut highest = 0;
    call.pairs(table, |key, _| {
        (count, highest) = (count + 1, highest.max(key.list_index().unwrap_or(usize::MAX)));
        Ok(ControlFlow::Continue(()))
    })?;
    if let Some(elements) = i32::try_from(count).ok().filter(|_| count == highest) {
        length(count, (0x90, 16), [0, 0xdc, 0xdd], out);
        return call.elements(table, elements, |element| pack(call, element, out, depth));
    }
    length(count, (0x80, 16), [0, 0xde, 0xdf], out);
    call.pairs(table, |key, value| {
        pack(call, key, out, depth)?;
        pack(call, value, out, depth).map(ControlFlow::Continue)
    })
}

fn pack_number(number: f64, out: &mut Vec<u8>) {
    // The conversion to `i64` saturates. 2^63 becomes `i64::MAX`, which converts back to 2^63, so the check
    // below has to exclude `i64::MAX`.
    let integer = number as i64;
    if integer as f64 == number && integer < i64::MAX {
        return pack_integer(integer, out);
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
}

impl<'b> Reader<'b> {
    fn take(&mut self, count: u64) -> Outcome<&'b [u8]> {
        self.bytes.split_off(..count as usize).ok_or_else(|| Failure("Missing bytes in input.".into()))
    }

    /// Reads a big-endian number of `bytes` bytes.
    fn number(&mut self, bytes: u64) -> Outcome<u64> {
        Ok(self.take(bytes)?.iter().fold(0, |sum, &byte| sum << 8 | u64::from(byte)))
    }

    fn push_value(&mut self, call: &mut Call<'_>, depth: usize) -> Outcome {
        if depth > 128 {
            return fail_at_own_limit("the input is nested more than 128 deep");
        }
        let kind = self.number(1)? as u8;
        let value = match kind {
            0..=0x7f | 0xe0.. => Value::Number((kind as i8).into()),
            0x80..=0x8f => return self.push_map(call, (kind & 0x0f).into(), depth),
            0x90..=0x9f => return self.push_list(call, (kind & 0x0f).into(), depth),
            0xa0..=0xbf => Value::Text(self.take((kind & 0x1f).into())?),
            0xc0 => Value::Nil,
            0xc2 | 0xc3 => Value::Boolean(kind == 0xc3),
            0xca => Value::Number(f32::from_bits(self.number(4)? as u32).into()),
            0xcb => Value::Number(f64::from_bits(self.number(8)?)),
            0xcc..=0xcf => Value::Number(self.number(1 << (kind - 0xcc))? as f64),
            0xd0..=0xd3 => {
                let bytes = 1 << (kind - 0xd0);
                let unused = 64 - 8 * bytes;
                Value::Number(((self.number(bytes)? << unused) as i64 >> unused) as f64)
            }
            0xc4..=0xc6 | 0xd9..=0xdb => {
                let count = self.number(1 << (kind - if kind < 0xd9 { 0xc4 } else { 0xd9 }))?;
                Value::Text(self.take(count)?)
            }
            0xdc | 0xdd => {
                let count = self.number(2 << (kind - 0xdc))?;
                return self.push_list(call, count, depth);
            }
            0xde | 0xdf => {
                let count = self.number(2 << (kind - 0xde))?;
                return self.push_map(call, count, depth);
            }
            _ => return fail("Bad data format in input."),
        };
        call.push(value);
        Ok(())
    }

    fn push_list(&mut self, call: &mut Call<'_>, count: u64, depth: usize) -> Outcome {
        // The table is not preallocated, because that would change its length if some elements are nil.
        call.push_table();
        // A string has fewer than `i32::MAX` bytes, so a greater count fails anyway because the input runs
        // out.
        for index in 1..=i32::try_from(count).unwrap_or(i32::MAX) {
            self.push_value(call, depth + 1)?;
            call.set_element(index);
        }
        Ok(())
    }

    fn push_map(&mut self, call: &mut Call<'_>, count: u64, depth: usize) -> Outcome {
        // The table is not preallocated, because that would change the order of the keys from the order that
        // scripts see in Redis.
        call.push_table();
        for _ in 0..count {
            self.push_value(call, depth + 1)?;
            self.push_value(call, depth + 1)?;
            call.set_field();
        }
        Ok(())
    }
}
