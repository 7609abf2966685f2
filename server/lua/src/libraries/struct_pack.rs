//! `struct`: packs and unpacks values by a format (`>I4s`), as Roberto Ierusalimschy's library does.

use mlua::{Lua, Table};

use super::call::{Call, Failure, Outcome, Value, add_function, check_length, fail};

/// Largest size of an integer that a format may name, in bytes.
const SIZE_MAX: usize = 32;

/// Creates the library's table.
pub fn library(lua: &Lua) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    add_function(lua, &table, "pack", pack)?;
    add_function(lua, &table, "unpack", |call, _| unpack(call))?;
    add_function(lua, &table, "size", |call, _| {
        let mut items = Items::new(call.text(1));
        let mut total = 0;
        while let Some(item) = items.next(call)? {
            match item.kind {
                ItemType::Text | ItemType::Bytes(0) => {
                    return fail("bad argument #1 to 'size' (variable-size format in 'size')");
                }
                _ if total > 1 << 40 => return fail("integral size overflow"),
                _ => total += items.padding(&item, total) + item.size(),
            }
        }
        call.push(Value::Number(total as f64));
        Ok(())
    })?;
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
}

impl<'f> Items<'f> {
    fn new(format: &'f [u8]) -> Self {
        Self { format, is_big: false, alignment: 1 }
    }

    fn number(&mut self, default: usize) -> Outcome<usize> {
        let digits = self.format.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (text, rest) = self.format.split_at(digits);
        self.format = rest;
        if text.is_empty() {
            return Ok(default);
        }
        let number = std::str::from_utf8(text).ok().and_then(|text| text.parse::<u32>().ok());
        let number = number.filter(|number| *number < 1 << 30).map(|number| number as usize);
        number.ok_or_else(|| Failure("integral size overflow".into()))
    }

    fn integer_size(&mut self) -> Outcome<usize> {
        let size = self.number(4)?;
        if size == 0 || size > SIZE_MAX {
            return fail(format!("integral size {size} is larger than limit of {SIZE_MAX}"));
        }
        Ok(size)
    }

    fn next(&mut self, call: &Call<'_>) -> Outcome<Option<Item>> {
        while let Some((&option, rest)) = self.format.split_first() {
            call.step();
            self.format = rest;
            let kind = match option {
                b'b' => ItemType::Signed(1),
                b'B' => ItemType::Unsigned(1),
                b'h' => ItemType::Signed(2),
                b'H' => ItemType::Unsigned(2),
                b'l' => ItemType::Signed(8),
                b'L' | b'T' => ItemType::Unsigned(8),
                b'i' => ItemType::Signed(self.integer_size()?),
                b'I' => ItemType::Unsigned(self.integer_size()?),
                b'f' => ItemType::Float,
                b'd' | b'n' => ItemType::Double,
                b's' => ItemType::Text,
                b'c' => ItemType::Bytes(self.number(1)?),
                b'x' => ItemType::Padding,
                b' ' => continue,
                b'<' | b'>' | b'=' => {
                    self.is_big = option == b'>';
                    continue;
                }
                b'!' => {
                    self.alignment = self.number(8)?;
                    if !self.alignment.is_power_of_two() {
                        return fail("alignment is not a power of 2");
                    }
                    continue;
                }
                _ => return fail(format!("invalid format option '{}'", char::from(option))),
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

    /// Appends `size` bytes of an integer, in the format's byte order.
    fn write(&self, integer: i128, size: usize, out: &mut Vec<u8>) {
        let byte = |index: usize| (integer >> (8 * index).min(127)) as u8;
        out.extend((0..size).map(|index| byte(if self.is_big { size - 1 - index } else { index })));
    }

    /// Reads the lowest 64 bits of an integer in the format's byte order.
    fn read(&self, bytes: &[u8]) -> u64 {
        let add = |sum: u64, byte: &u8| sum << 8 | u64::from(*byte);
        if self.is_big { bytes.iter().fold(0, add) } else { bytes.iter().rev().fold(0, add) }
    }
}

fn pack(call: &mut Call<'_>, out: &mut Vec<u8>) -> Outcome {
    let mut items = Items::new(call.text(1));
    let mut argument = 1;
    while let Some(item) = items.next(call)? {
        check_length(out)?;
        out.resize(out.len() + items.padding(&item, out.len()), 0);
        argument += usize::from(item.kind != ItemType::Padding);
        match item.kind {
            ItemType::Padding => out.push(0),
            ItemType::Signed(size) | ItemType::Unsigned(size) => {
                let number = call.number(argument);
                let whole = if number < 0.0 { i128::from(number as i64) } else { i128::from(number as u64) };
                items.write(whole, size, out);
            }
            ItemType::Float => items.write((call.number(argument) as f32).to_bits().into(), 4, out),
            ItemType::Double => items.write(call.number(argument).to_bits().into(), 8, out),
            ItemType::Text => {
                out.extend_from_slice(call.text(argument));
                out.push(0);
            }
            ItemType::Bytes(0) => out.extend_from_slice(call.text(argument)),
            ItemType::Bytes(size) => match call.text(argument).get(..size) {
                Some(text) => out.extend_from_slice(text),
                None => return fail(format!("bad argument #{argument} to 'pack' (string too short)")),
            },
        }
    }
    call.push(Value::Text(out));
    Ok(())
}

fn unpack(call: &mut Call<'_>) -> Outcome {
    let mut items = Items::new(call.text(1));
    let data = call.text(2);
    let short = || Failure("bad argument #2 to 'unpack' (data string too short)".into());
    let Some(mut at) = (call.optional_number(3).unwrap_or(1.0) as usize).checked_sub(1) else {
        return fail("bad argument #3 to 'unpack' (offset must be 1 or greater)");
    };
    while let Some(item) = items.next(call)? {
        if at > data.len() {
            return Err(short());
        }
        at += items.padding(&item, at);
        let rest = data.get(at..).ok_or_else(short)?;
        let size = match item.kind {
            // The previous value is the string's length. The string replaces that value.
            ItemType::Bytes(0) => match call.pop_number() {
                Some(number) if number >= 0.0 => number as usize,
                Some(_) => return Err(short()),
                None => return fail("format 'c0' needs a previous size"),
            },
            ItemType::Text => match rest.iter().position(|&byte| byte == 0) {
                Some(end) => end + 1,
                None => return fail("unfinished string in data"),
            },
            _ => item.size(),
        };
        let bytes = rest.get(..size).ok_or_else(short)?;
        at += size;
        call.push(match item.kind {
            ItemType::Padding => continue,
            ItemType::Text => Value::Text(&bytes[..size - 1]),
            ItemType::Bytes(_) => Value::Text(bytes),
            ItemType::Float => Value::Number(f32::from_bits(items.read(bytes) as u32).into()),
            ItemType::Double => Value::Number(f64::from_bits(items.read(bytes))),
            ItemType::Unsigned(_) => Value::Number(items.read(bytes) as f64),
            ItemType::Signed(_) => {
                let unused = 64 - 8 * size.min(8);
                Value::Number(((items.read(bytes) << unused) as i64 >> unused) as f64)
            }
        });
    }
    call.push(Value::Number(at as f64 + 1.0));
    Ok(())
}
