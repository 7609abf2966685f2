//! FORMAT: small collections as Redis stores them: elements back to back in one string. All numbers are
//! little endian, except the lengths of texts in a ziplist.
//!
//! ```text
//! ziplist  = size in bytes u32 | offset of the last entry u32 | count u16 | entry… | 0xff
//! entry    = length of the entry before it: u8, or 0xfe u32
//!          | 00 and 6 bits, 01 and 14 bits, or 0x80 u32: length | text
//!          | 0xfe i8 | 0xc0 i16 | 0xf0 i24 | 0xd0 i32 | 0xe0 i64 | 0xf1 to 0xfd: 0 to 12
//!
//! listpack = size in bytes u32 | count u16 | entry… | 0xff
//! entry    = (0 and 7 bits | 110 and 13 bits, signed | 0xf1 i16 | 0xf2 i24 | 0xf3 i32 | 0xf4 i64
//!          | 10 and 6 bits, 1110 and 12 bits, or 0xf0 u32: length | text) | length of this entry, to be read backwards
//!
//! intset   = bytes per number u32 | count u32 | number…
//! ```

use super::unread::Bytes;
use crate::types::StringRef;

/// The end of a ziplist and of a listpack.
const END: u8 = 0xff;

/// Reads the elements of a ziplist, listpack or intset, one after the other.
pub struct CompactReader<'p> {
    rest: Bytes<'p>,
    form: Form,
}

#[derive(Clone, Copy)]
enum Form {
    Ziplist,
    Listpack,
    /// Numbers with this many bytes each.
    Intset(u32),
}

impl<'p> CompactReader<'p> {
    /// The elements of a ziplist; `None` when the bytes are not a ziplist.
    pub fn ziplist(bytes: &'p [u8]) -> Option<Self> {
        Self::list(bytes, 10, Form::Ziplist)
    }

    /// The elements of a listpack; `None` when the bytes are not a listpack.
    pub fn listpack(bytes: &'p [u8]) -> Option<Self> {
        Self::list(bytes, 6, Form::Listpack)
    }

    /// The numbers of an intset; `None` when the bytes are not an intset.
    pub fn intset(bytes: &'p [u8]) -> Option<Self> {
        let mut rest = Bytes(bytes);
        let (size, count) = (u32::from_le_bytes(rest.array()?), u32::from_le_bytes(rest.array()?));
        let is_whole = u64::from(size) * u64::from(count) == rest.0.len() as u64;
        (matches!(size, 2 | 4 | 8) && is_whole).then_some(Self { rest, form: Form::Intset(size) })
    }

    fn list(bytes: &'p [u8], header_size: usize, form: Form) -> Option<Self> {
        let (bytes_said, _) = bytes.split_first_chunk()?;
        let (&end, entries) = bytes.get(header_size..)?.split_last()?;
        let is_whole = u32::from_le_bytes(*bytes_said) as usize == bytes.len() && end == END;
        is_whole.then_some(Self { rest: Bytes(entries), form })
    }

    /// Whether all elements were read.
    pub fn is_at_end(&self) -> bool {
        self.rest.0.is_empty()
    }

    /// The next element; `None` when there is none, or it is damaged.
    pub fn take(&mut self) -> Option<StringRef<'p>> {
        let rest = &mut self.rest;
        match self.form {
            Form::Ziplist => ziplist_entry(rest),
            Form::Listpack => listpack_entry(rest),
            Form::Intset(2) => short(rest),
            Form::Intset(4) => medium(rest),
            Form::Intset(_) => long(rest),
        }
    }

    /// The next element as a number; `None` when it is not one.
    pub fn number(&mut self) -> Option<i64> {
        self.take()?.as_i64()
    }
}

fn text<'p>(rest: &mut Bytes<'p>, length: u32) -> Option<StringRef<'p>> {
    rest.take(length as usize).map(StringRef::Bytes)
}

fn short<'p>(rest: &mut Bytes<'p>) -> Option<StringRef<'p>> {
    rest.array().map(|bytes| StringRef::Int(i16::from_le_bytes(bytes).into()))
}

fn of_three_bytes<'p>(rest: &mut Bytes<'p>) -> Option<StringRef<'p>> {
    let [low, middle, high] = rest.array()?;
    Some(StringRef::Int((i32::from_le_bytes([0, low, middle, high]) >> 8).into()))
}

fn medium<'p>(rest: &mut Bytes<'p>) -> Option<StringRef<'p>> {
    rest.array().map(|bytes| StringRef::Int(i32::from_le_bytes(bytes).into()))
}

fn long<'p>(rest: &mut Bytes<'p>) -> Option<StringRef<'p>> {
    rest.array().map(|bytes| StringRef::Int(i64::from_le_bytes(bytes)))
}

fn ziplist_entry<'p>(rest: &mut Bytes<'p>) -> Option<StringRef<'p>> {
    match rest.byte()? {
        0xfe => {
            rest.take(4)?;
        }
        END => return None,
        _ => {}
    }
    let first = rest.byte()?;
    match first {
        0..=0x3f => text(rest, first.into()),
        0x40..=0x7f => {
            let length = u16::from_be_bytes([first & 0x3f, rest.byte()?]);
            text(rest, length.into())
        }
        0x80 => {
            let length = u32::from_be_bytes(rest.array()?);
            text(rest, length)
        }
        0xc0 => short(rest),
        0xd0 => medium(rest),
        0xe0 => long(rest),
        0xf0 => of_three_bytes(rest),
        0xfe => rest.array().map(|byte| StringRef::Int(i8::from_le_bytes(byte).into())),
        0xf1..=0xfd => Some(StringRef::Int(i64::from(first & 0xf) - 1)),
        _ => None,
    }
}

fn listpack_entry<'p>(rest: &mut Bytes<'p>) -> Option<StringRef<'p>> {
    let before = rest.0.len();
    let first = rest.byte()?;
    let element = match first {
        0..=0x7f => StringRef::Int(first.into()),
        0x80..=0xbf => text(rest, u32::from(first & 0x3f))?,
        0xc0..=0xdf => {
            // The sign is the highest of 13 bits.
            let bits = i16::from_be_bytes([first << 3, 0]) | i16::from(rest.byte()?) << 3;
            StringRef::Int((bits >> 3).into())
        }
        0xe0..=0xef => {
            let length = u16::from_be_bytes([first & 0xf, rest.byte()?]);
            text(rest, length.into())?
        }
        0xf0 => {
            let length = u32::from_le_bytes(rest.array()?);
            text(rest, length)?
        }
        0xf1 => short(rest)?,
        0xf2 => of_three_bytes(rest)?,
        0xf3 => medium(rest)?,
        0xf4 => long(rest)?,
        _ => return None,
    };
    rest.take(backwards_size(before - rest.0.len()))?;
    Some(element)
}

/// Size in bytes of the backward length that follows a listpack entry; each byte holds 7 bits. As in Redis,
/// the thresholds from 16,383 on are one lower than necessary.
fn backwards_size(entry_length: usize) -> usize {
    match entry_length {
        0..=127 => 1,
        128..16_383 => 2,
        16_383..2_097_151 => 3,
        2_097_151..268_435_455 => 4,
        _ => 5,
    }
}

/// Builds a listpack.
pub struct ListpackWriter {
    bytes: Vec<u8>,
    count: usize,
}

impl ListpackWriter {
    /// An empty listpack.
    pub fn new() -> Self {
        Self { bytes: vec![0; 6], count: 0 }
    }

    /// Adds a number.
    pub fn number(&mut self, number: i64) {
        match (u8::try_from(number), i16::try_from(number), i32::try_from(number)) {
            (Ok(small @ 0..=0x7f), ..) => self.entry(&[small], &[]),
            (_, Ok(number), _) => self.entry(&[0xf1], &number.to_le_bytes()),
            (.., Ok(number)) => self.entry(&[0xf3], &number.to_le_bytes()),
            _ => self.entry(&[0xf4], &number.to_le_bytes()),
        }
    }

    /// Adds a text.
    pub fn text(&mut self, text: &[u8]) {
        let length = text.len() as u32;
        let [low, high, ..] = length.to_le_bytes();
        match length {
            0..=0x3f => self.entry(&[0x80 | low], text),
            0x40..=0xfff => self.entry(&[0xe0 | high, low], text),
            _ => {
                let [a, b, c, d] = length.to_le_bytes();
                self.entry(&[0xf0, a, b, c, d], text);
            }
        }
    }

    fn entry(&mut self, front: &[u8], rest: &[u8]) {
        self.count += 1;
        self.bytes.extend_from_slice(front);
        self.bytes.extend_from_slice(rest);
        let length = front.len() + rest.len();
        let size = backwards_size(length);
        // The length is read backwards. Each of its bytes but the first has the high bit set, which tells the
        // reader that another byte precedes it.
        for place in (0..size).rev() {
            let bits = (length >> (7 * place)) as u8 & 0x7f;
            self.bytes.push(if place + 1 == size { bits } else { bits | 0x80 });
        }
    }

    /// The whole listpack.
    pub fn finish(mut self) -> Vec<u8> {
        self.bytes.push(END);
        let length = self.bytes.len() as u32;
        self.bytes[..4].copy_from_slice(&length.to_le_bytes());
        // A count of `u16::MAX` means at least that many: the reader then counts the entries itself.
        let count = u16::try_from(self.count).unwrap_or(u16::MAX);
        self.bytes[4..6].copy_from_slice(&count.to_le_bytes());
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(mut packed: CompactReader<'_>) -> Option<Vec<String>> {
        let mut elements = Vec::new();
        while !packed.is_at_end() {
            let element = packed.take()?;
            elements.push(String::from_utf8_lossy(element.bytes(&mut itoa::Buffer::new())).into_owned());
        }
        Some(elements)
    }

    #[test]
    fn a_listpack_gives_back_what_was_put_in() {
        let numbers = [0, 1, 127, 128, -1, -32_768, 40_000, -2_147_483_648, 1 << 40, i64::MIN, i64::MAX];
        let lengths =
            [0, 1, 63, 64, 125, 126, 127, 128, 4095, 4096, 16_377, 16_378, 16_379, 70_000, 2_097_146];
        let mut writer = ListpackWriter::new();
        numbers.iter().for_each(|number| writer.number(*number));
        lengths.iter().for_each(|length| writer.text(&vec![b'x'; *length]));
        let bytes = writer.finish();
        let expected = numbers.iter().map(i64::to_string);
        let expected = expected.chain(lengths.iter().map(|length| "x".repeat(*length)));
        assert_eq!(all(CompactReader::listpack(&bytes).unwrap()), Some(expected.collect()));
    }

    #[test]
    fn numbers_of_every_size_are_read() {
        let listpack = [
            &[0, 0, 0, 0, 5, 0][..],
            &[0xdf, 0xff, 2],
            &[0xcf, 0xff, 2],
            &[0xd0, 0x00, 2],
            &[0xf2, 0xfe, 0xff, 0xff, 4],
            &[0xf2, 0x00, 0x00, 0x01, 4],
            &[END],
        ];
        let mut listpack = listpack.concat();
        listpack[0] = listpack.len() as u8;
        let expected = ["-1", "4095", "-4096", "-2", "65536"].map(str::to_owned).to_vec();
        assert_eq!(all(CompactReader::listpack(&listpack).unwrap()), Some(expected));
        let ziplist = [
            &[0, 0, 0, 0, 0, 0, 0, 0, 6, 0][..],
            &[0, 0xf1],
            &[2, 0xfd],
            &[2, 0xfe, 0x80],
            &[3, 0xf0, 0xfe, 0xff, 0xff],
            &[0xfe, 5, 0, 0, 0, 0xd0, 1, 0, 0, 0x80],
            &[10, 0x40, 2, b'a', b'b'],
            &[END],
        ];
        let mut ziplist = ziplist.concat();
        ziplist[0] = ziplist.len() as u8;
        let expected = ["0", "12", "-128", "-2", "-2147483647", "ab"].map(str::to_owned).to_vec();
        assert_eq!(all(CompactReader::ziplist(&ziplist).unwrap()), Some(expected));
        let intset = [2, 0, 0, 0, 2, 0, 0, 0, 0xff, 0xff, 5, 0];
        let expected = ["-1", "5"].map(str::to_owned).to_vec();
        assert_eq!(all(CompactReader::intset(&intset).unwrap()), Some(expected));
        assert!(CompactReader::intset(&intset[..11]).is_none());
    }

    #[test]
    fn truncated_listpacks_and_wrong_lengths_are_refused() {
        let mut writer = ListpackWriter::new();
        writer.text(b"text");
        writer.number(1 << 40);
        let bytes = writer.finish();
        // The longest range is left out: with the end byte appended it is the whole listpack again.
        for length in 0..bytes.len() - 1 {
            assert!(CompactReader::listpack(&bytes[..length]).is_none());
            let mut cut = [&bytes[..length], &[END]].concat();
            let said = (cut.len() as u32).to_le_bytes();
            if let Some(header) = cut.get_mut(..4) {
                header.copy_from_slice(&said);
            }
            let elements = CompactReader::listpack(&cut).and_then(all);
            assert!(elements.is_none_or(|elements| elements.len() < 2), "{length}");
        }
    }
}
