//! `struct`: packs and unpacks values by a format (`>I4s`), as Roberto Ierusalimschy's library does.

use mlua::{Lua, MultiValue, Table, Value};

use super::errors::raised;
use super::tables::{BYTES_MAX, RESULTS_MAX};
use crate::end_check::Steps;

/// Largest size of an integer that a format may name, in bytes.
const SIZE_MAX: usize = 32;

/// Creates the library's table.
pub fn library(lua: &Lua) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    table.raw_set("pack", lua.create_function(pack)?)?;
    table.raw_set("unpack", lua.create_function(unpack)?)?;
    let size = |lua: &Lua, format: mlua::LuaString| {
        let format = format.as_bytes();
        let (mut items, mut total) = (Items::new(&format), 0);
        while let Some(item) = items.next(lua)? {
            match item.kind {
                ItemType::Text | ItemType::Bytes(0) => {
                    return Err(raised(lua, "bad argument #1 to 'size' (variable-size format in 'size')"));
                }
                _ if total > 1 << 40 => return Err(raised(lua, "integral size overflow")),
                _ => total += items.padding(&item, total) + item.size(),
            }
        }
        Ok(total)
    };
    table.raw_set("size", lua.create_function(size)?)?;
    Ok(table)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ItemType {
    Signed(usize),
    Unsigned(usize),
    Float,
    Double,
    /// A string that ends with a zero byte.
    Text,
    /// A string of this many bytes. When packing, 0 means the whole string. When unpacking, 0 means that the
    /// previous value is the length.
    Bytes(usize),
    Padding,
}

struct Item {
    kind: ItemType,
}

impl Item {
    fn size(&self) -> usize {
        match self.kind {
            ItemType::Signed(size) | ItemType::Unsigned(size) | ItemType::Bytes(size) => size,
            ItemType::Float => 4,
            ItemType::Double => 8,
            ItemType::Text => 0,
            ItemType::Padding => 1,
        }
    }
}

struct Items<'f> {
    format: &'f [u8],
    is_big: bool,
    alignment: usize,
    steps: Steps,
}

impl<'f> Items<'f> {
    fn new(format: &'f [u8]) -> Self {
        Self { format, is_big: false, alignment: 1, steps: Steps::default() }
    }

    fn number(&mut self, lua: &Lua, default: usize) -> mlua::Result<usize> {
        let digits = self.format.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (text, rest) = self.format.split_at(digits);
        self.format = rest;
        if text.is_empty() {
            return Ok(default);
        }
        let number = std::str::from_utf8(text).ok().and_then(|text| text.parse::<u32>().ok());
        let number = number.filter(|number| *number < 1 << 30).map(|number| number as usize);
        number.ok_or_else(|| raised(lua, "integral size overflow"))
    }

    fn integer_size(&mut self, lua: &Lua) -> mlua::Result<usize> {
        let size = self.number(lua, 4)?;
        if size == 0 || size > SIZE_MAX {
            let text = format!("integral size {size} is larger than limit of {SIZE_MAX}");
            return Err(raised(lua, &text));
        }
        Ok(size)
    }

    fn next(&mut self, lua: &Lua) -> mlua::Result<Option<Item>> {
        while let Some((&option, rest)) = self.format.split_first() {
            self.steps.count()?;
            self.format = rest;
            let kind = match option {
                b'b' => ItemType::Signed(1),
                b'B' => ItemType::Unsigned(1),
                b'h' => ItemType::Signed(2),
                b'H' => ItemType::Unsigned(2),
                b'l' => ItemType::Signed(8),
                b'L' | b'T' => ItemType::Unsigned(8),
                b'i' => ItemType::Signed(self.integer_size(lua)?),
                b'I' => ItemType::Unsigned(self.integer_size(lua)?),
                b'f' => ItemType::Float,
                b'd' | b'n' => ItemType::Double,
                b's' => ItemType::Text,
                b'c' => ItemType::Bytes(self.number(lua, 1)?),
                b'x' => ItemType::Padding,
                b' ' => continue,
                b'<' | b'>' | b'=' => {
                    self.is_big = option == b'>';
                    continue;
                }
                b'!' => {
                    self.alignment = self.number(lua, 8)?;
                    if !self.alignment.is_power_of_two() {
                        return Err(raised(lua, "alignment is not a power of 2"));
                    }
                    continue;
                }
                _ => {
                    let text = format!("invalid format option '{}'", char::from(option));
                    return Err(raised(lua, &text));
                }
            };
            return Ok(Some(Item { kind }));
        }
        Ok(None)
    }

    /// Number of padding bytes that `item` needs in front of it at `offset`.
    fn padding(&self, item: &Item, offset: usize) -> usize {
        let size = item.size().min(self.alignment);
        match item.kind {
            ItemType::Text | ItemType::Bytes(_) | ItemType::Padding => 0,
            _ if size <= 1 || !size.is_power_of_two() => 0,
            _ => offset.next_multiple_of(size) - offset,
        }
    }

    fn bytes(&self, little: &[u8]) -> Vec<u8> {
        if self.is_big { little.iter().rev().copied().collect() } else { little.to_vec() }
    }
}

fn pack(lua: &Lua, (format, values): (mlua::LuaString, MultiValue)) -> mlua::Result<mlua::LuaString> {
    let format = format.as_bytes();
    let (mut items, mut out) = (Items::new(&format), Vec::new());
    let mut values = values.into_iter();
    while let Some(item) = items.next(lua)? {
        if out.len() > BYTES_MAX {
            return Err(raised(lua, "more than 512 MB cannot be packed"));
        }
        out.resize(out.len() + items.padding(&item, out.len()), 0);
        if item.kind == ItemType::Padding {
            out.push(0);
            continue;
        }
        let value = values.next().unwrap_or_default();
        let number = || match &value {
            Value::Integer(number) => Ok(*number as f64),
            Value::Number(number) => Ok(*number),
            Value::String(text) => std::str::from_utf8(&text.as_bytes())
                .ok()
                .and_then(|text| text.trim().parse().ok())
                .ok_or_else(|| raised(lua, "bad argument to 'pack' (number expected, got string)")),
            other => {
                let text = format!("bad argument to 'pack' (number expected, got {})", other.type_name());
                Err(raised(lua, &text))
            }
        };
        match item.kind {
            ItemType::Signed(size) | ItemType::Unsigned(size) => {
                let number = number()?;
                let whole = if number < 0.0 { number as i64 as i128 } else { i128::from(number as u64) };
                let mut little = whole.to_le_bytes().to_vec();
                little.resize(SIZE_MAX, if whole < 0 { 0xff } else { 0 });
                out.extend(items.bytes(&little[..size]));
            }
            ItemType::Float => out.extend(items.bytes(&(number()? as f32).to_le_bytes())),
            ItemType::Double => out.extend(items.bytes(&number()?.to_le_bytes())),
            ItemType::Text | ItemType::Bytes(_) => {
                let kind = value.type_name();
                let Some(text) = lua.coerce_string(value)? else {
                    let text = format!("bad argument to 'pack' (string expected, got {kind})");
                    return Err(raised(lua, &text));
                };
                let text = text.as_bytes();
                match item.kind {
                    ItemType::Bytes(size) if size > text.len() => {
                        return Err(raised(lua, "bad argument to 'pack' (string too short)"));
                    }
                    ItemType::Bytes(size) if size > 0 => out.extend_from_slice(&text[..size]),
                    _ => out.extend_from_slice(&text),
                }
                if item.kind == ItemType::Text {
                    out.push(0);
                }
            }
            ItemType::Padding => {}
        }
    }
    lua.create_string(out)
}

fn unpack(
    lua: &Lua,
    (format, data, position): (mlua::LuaString, mlua::LuaString, Option<usize>),
) -> mlua::Result<MultiValue> {
    let (format, data) = (format.as_bytes(), data.as_bytes());
    let short = || raised(lua, "bad argument #2 to 'unpack' (data string too short)");
    let mut at = position
        .unwrap_or(1)
        .checked_sub(1)
        .ok_or_else(|| raised(lua, "bad argument #3 to 'unpack' (offset must be 1 or greater)"))?;
    let (mut items, mut values) = (Items::new(&format), Vec::new());
    while let Some(item) = items.next(lua)? {
        if at > data.len() {
            return Err(short());
        }
        if values.len() >= RESULTS_MAX {
            return Err(raised(lua, "too many results to unpack"));
        }
        at += items.padding(&item, at);
        let mut size = item.size();
        if item.kind == ItemType::Bytes(0) {
            // The previous value is the string's length. The string replaces that value.
            size = match values.pop() {
                Some(Value::Integer(number)) => usize::try_from(number).map_err(|_| short())?,
                Some(Value::Number(number)) if number >= 0.0 => number as usize,
                _ => return Err(raised(lua, "format 'c0' needs a previous size")),
            };
        }
        let rest = data.get(at..).ok_or_else(short)?;
        if item.kind == ItemType::Text {
            let end = rest.iter().position(|&byte| byte == 0);
            let end = end.ok_or_else(|| raised(lua, "unfinished string in data"))?;
            values.push(Value::String(lua.create_string(&rest[..end])?));
            at += end + 1;
            continue;
        }
        let bytes = rest.get(..size).ok_or_else(short)?;
        at += size;
        let little = items.bytes(bytes);
        match item.kind {
            ItemType::Padding | ItemType::Text => {}
            ItemType::Bytes(_) => values.push(Value::String(lua.create_string(bytes)?)),
            ItemType::Float => {
                let bits = little.iter().rev().fold(0, |sum, &byte| sum << 8 | u32::from(byte));
                values.push(Value::Number(f64::from(f32::from_bits(bits))));
            }
            ItemType::Double | ItemType::Signed(_) | ItemType::Unsigned(_) => {
                let low = &little[..little.len().min(8)];
                let bits = low.iter().rev().fold(0, |sum, &byte| sum << 8 | u64::from(byte));
                values.push(match item.kind {
                    ItemType::Double => Value::Number(f64::from_bits(bits)),
                    ItemType::Signed(size) if size < 8 => {
                        let unused = 64 - 8 * size as u32;
                        Value::Integer((bits << unused) as i64 >> unused)
                    }
                    ItemType::Signed(_) => Value::Integer(bits as i64),
                    _ => Value::Number(bits as f64),
                });
            }
        }
    }
    values.push(Value::Number(at as f64 + 1.0));
    Ok(MultiValue::from_iter(values))
}
