//! Reads and writes the lengths and strings of a payload. Reading returns `None` when the bytes end
//! too early or are not valid.

use std::borrow::Cow;

use super::lzf;
use super::unread::Bytes;
use crate::log::ELEMENT_BYTES_MAX;

/// Maximum number of bytes by which a decoded value may be larger than its payload. Compressed strings grow
/// when they are read. So do a stream's field names, which the payload stores once for many entries. Without
/// a limit, a payload of a few megabytes could fill the memory.
const GROWTH_BYTES_MAX: usize = 512 << 20;

/// Reads a payload's lengths and strings.
pub struct Reader<'p> {
    bytes: Bytes<'p>,
    /// The number of bytes by which the decoded value may still grow beyond its payload; see
    /// [`GROWTH_BYTES_MAX`].
    growth: usize,
    /// A read went past the end of the input.
    is_short: bool,
    /// Maximum memory that the decoded value may take, in bytes; `None` once the value has exceeded this
    /// limit.
    pub room: Option<usize>,
}

/// The first bytes of a string, which tell its length or its encoding.
enum Front {
    Length(u64),
    /// The string has this special encoding.
    Special(u8),
}

impl<'p> Reader<'p> {
    /// Reads from these bytes.
    pub fn new(bytes: &'p [u8]) -> Self {
        Self { bytes: Bytes(bytes), growth: GROWTH_BYTES_MAX, is_short: false, room: Some(usize::MAX) }
    }

    /// Creates a reader for a part of an RDB file. `GROWTH_BYTES_MAX` does not apply, because the file comes
    /// from an operator and is trusted.
    pub fn from_file(bytes: &'p [u8]) -> Self {
        Self { growth: usize::MAX, ..Self::new(bytes) }
    }

    /// The number of bytes that were not read.
    pub fn left(&self) -> usize {
        self.bytes.0.len()
    }

    /// Whether reading has failed because the bytes ended.
    pub fn is_short(&self) -> bool {
        self.is_short
    }

    /// Whether all bytes were read.
    pub fn is_at_end(&self) -> bool {
        self.bytes.0.is_empty()
    }

    /// The next byte.
    pub fn byte(&mut self) -> Option<u8> {
        self.array().map(|[byte]| byte)
    }

    /// The next `length` bytes.
    pub fn take(&mut self, length: usize) -> Option<&'p [u8]> {
        self.is_short |= length > self.left();
        self.bytes.take(length)
    }

    /// The next `N` bytes.
    pub fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.first_chunk().copied()
    }

    /// The next eight bytes, a time or a score.
    pub fn word(&mut self) -> Option<[u8; 8]> {
        self.array()
    }

    /// Notes that the value takes `bytes` more bytes than its payload; `None` when the total exceeds
    /// `GROWTH_BYTES_MAX`.
    pub fn count_growth(&mut self, bytes: usize) -> Option<()> {
        self.growth = self.growth.checked_sub(bytes)?;
        Some(())
    }

    /// Checks that a value of this many bytes is within the memory limit. Returns `None` if it is too large.
    pub fn check_room(&mut self, bytes: usize) -> Option<()> {
        self.room.take_if(|room| bytes > *room);
        self.room.map(drop)
    }

    fn front(&mut self) -> Option<Front> {
        let first = self.byte()?;
        let low = first & 0x3f;
        Some(match (first >> 6, first) {
            (0, _) => Front::Length(low.into()),
            (1, _) => Front::Length(u16::from_be_bytes([low, self.byte()?]).into()),
            (_, 0x80) => Front::Length(u32::from_be_bytes(self.array()?).into()),
            (_, 0x81) => Front::Length(u64::from_be_bytes(self.array()?)),
            (3, _) => Front::Special(low),
            _ => return None,
        })
    }

    /// A number that is written in the same way as a length.
    pub fn number(&mut self) -> Option<u64> {
        match self.front()? {
            Front::Length(number) => Some(number),
            Front::Special(_) => None,
        }
    }

    fn length(&mut self) -> Option<usize> {
        usize::try_from(self.number()?).ok()
    }

    /// A string, in any of its encodings.
    pub fn string(&mut self) -> Option<Cow<'p, [u8]>> {
        let number: i64 = match self.front()? {
            Front::Length(length) => return self.take(usize::try_from(length).ok()?).map(Cow::Borrowed),
            Front::Special(0) => i8::from_le_bytes(self.array()?).into(),
            Front::Special(1) => i16::from_le_bytes(self.array()?).into(),
            Front::Special(2) => i32::from_le_bytes(self.array()?).into(),
            Front::Special(3) => return self.packed_string().map(Cow::Owned),
            Front::Special(_) => return None,
        };
        Some(Cow::Owned(itoa::Buffer::new().format(number).as_bytes().to_vec()))
    }

    fn packed_string(&mut self) -> Option<Vec<u8>> {
        let packed_length = self.length()?;
        let length = self.length()?;
        let packed = self.take(packed_length)?;
        if length > ELEMENT_BYTES_MAX {
            return None;
        }
        self.count_growth(length)?;
        self.check_room(length)?;
        lzf::unpack(packed, length)
    }
}

/// Passes a payload to a callback piece by piece while it is produced, so that a large payload need not be
/// held in memory.
pub struct Writer<'o>(pub &'o mut dyn FnMut(&[u8]));

impl Writer<'_> {
    /// Adds bytes as they are.
    pub fn raw(&mut self, bytes: &[u8]) {
        (self.0)(bytes);
    }

    /// Adds a length, or a number that is written as one.
    pub fn number(&mut self, number: u64) {
        match number {
            0..=0x3f => self.raw(&[number as u8]),
            0x40..=0x3fff => self.raw(&(number as u16 | 0x4000).to_be_bytes()),
            0x4000..=0xffff_ffff => {
                self.raw(&[0x80]);
                self.raw(&(number as u32).to_be_bytes());
            }
            _ => {
                self.raw(&[0x81]);
                self.raw(&number.to_be_bytes());
            }
        }
    }

    /// Adds a string.
    pub fn string(&mut self, string: &[u8]) {
        self.number(string.len() as u64);
        self.raw(string);
    }

    /// Adds a time, or a score's bits.
    pub fn word(&mut self, word: u64) {
        self.raw(&word.to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_and_strings_of_every_form_are_read() {
        let cases: [(&[u8], u64); 4] = [
            (&[0x3f], 63),
            (&[0x7f, 0xff], 16_383),
            (&[0x80, 0, 1, 0, 0], 65_536),
            (&[0x81, 0, 0, 0, 1, 0, 0, 0, 0], 1 << 32),
        ];
        for (bytes, number) in cases {
            assert_eq!(Reader::new(bytes).number(), Some(number));
            assert_eq!(Reader::new(&bytes[..bytes.len() - 1]).number(), None);
            let mut written = Vec::new();
            Writer(&mut |bytes| written.extend_from_slice(bytes)).number(number);
            assert_eq!(written, bytes);
        }
        let cases: [(&[u8], &[u8]); 5] = [
            (&[2, b'a', b'b'], b"ab"),
            (&[0xc0, 0x85], b"-123"),
            (&[0xc1, 0, 0x80], b"-32768"),
            (&[0xc2, 0xff, 0xff, 0xff, 0x7f], b"2147483647"),
            (&[0xc3, 5, 20, 0, b'a', 0xe0, 10, 0], &[b'a'; 20]),
        ];
        for (bytes, string) in cases {
            assert_eq!(Reader::new(bytes).string().as_deref(), Some(string));
            assert_eq!(Reader::new(&bytes[..bytes.len() - 1]).string(), None);
        }
    }

    #[test]
    fn impossible_lengths_are_refused() {
        assert_eq!(Reader::new(&[0x81, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]).string(), None);
        assert_eq!(Reader::new(&[0xc3, 2, 0x80, 0x7f, 0xff, 0xff, 0xff, 0, b'a']).string(), None);
        assert_eq!(Reader::new(&[0x82, 0]).number(), None);
        assert_eq!(Reader::new(&[0xc4, 0]).string(), None);
    }
}
