//! FORMAT: one value in Redis's own format, as DUMP returns it and RESTORE takes it.
//!
//! ```text
//! payload   = type u8 | contents | version u16 | CRC-64 u64      little endian; the CRC covers all bytes before it
//! length    = 00 and 6 bits | 01 and 14 bits | 0x80 u32 | 0x81 u64                    big endian
//! string    = length | bytes
//!           | 0xc0 i8 | 0xc1 i16 | 0xc2 i32                      the digits of this number
//!           | 0xc3 | packed length | length | packed bytes       see `lzf.rs`
//!
//! written and read                                               count and expiry are lengths
//!  0 string     = string
//!  1 list       = count | string…                                from the head
//!  2 set        = count | string…
//!  4 hash       = count | (field string | value string)…
//!  5 sorted set = count | (member string | score f64)…
//!  7 JSON       = the module ReJSON-RL, version 3 | 5 | string: the text | 0       see `file.rs`
//!  7 extension  = the module holdfast-, version: the type's number | (5 | string: an item)… | 0
//! 15, 19 stream = see `stream.rs`
//! 24 hash       = first expiry u64 | count | (expiry | field string | value string)…
//!                 expiry in ms since the first one, plus 1; 0: this field does not expire. Since Redis 7.4
//! 22 hash       = count | (field string | value string | expiry i64)…          ms since 1970 or -1. Only in version 80
//!
//! only read                                                      ziplist, listpack and intset: see `compact_lists.rs`
//!  3 sorted set = count | (member string | length u8 | score in digits)…        length 253: NaN, 254: inf, 255: -inf
//! 10 list       = string: ziplist               14 list = count | (string: ziplist)…
//! 18 list       = count | (1 | string, or 2 | string: listpack)…
//! 11 set        = string: intset                20 set  = string: listpack
//! 12 sorted set = string: ziplist               17 sorted set = string: listpack               member, score
//! 13 hash       = string: ziplist               16 hash = string: listpack                     field, value
//! 25 hash       = first expiry u64 | string: listpack            field, value, expiry in ms since 1970 or 0. Since Redis 7.4
//! 21, 26, 27 stream = see `stream.rs`
//! ```
//!
//! A value is written in the oldest form that can express it, so that older versions of Redis can read it,
//! too.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

/// FORMAT: the kinds of payloads.
mod kinds;
/// FORMAT: a CRC of 64 bits.
mod checksum;
/// The bytes that are not read yet.
mod unread;
/// FORMAT: strings that Redis has compressed.
mod lzf;
/// Reads and writes the lengths and strings of a payload.
mod bytes;
/// FORMAT: ziplists, listpacks and intsets.
mod compact_lists;
/// FORMAT: streams.
mod stream;
/// Reads a payload's type and contents as a value.
mod read;
/// Writes a value as a payload's type and contents.
mod write;
/// FORMAT: a file with all values (RDB).
pub mod file;
/// Writes an RDB file to the disk.
pub mod file_writer;

use crate::types::{Value, ValueRef};

use bytes::{Reader, Writer};
use kinds::{VERSION_MAX, VERSION_OF_VALKEY};
pub use write::Dialect;
use write::Head;

/// Why a payload was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PayloadFault {
    /// The version is newer than [`VERSION_MAX`], or the CRC is wrong.
    #[error("DUMP payload version or checksum are wrong")]
    Footer,
    /// The bytes describe no value that a key can hold.
    #[error("Bad data format")]
    Contents,
    /// The value needs more memory than the caller has allowed.
    #[error("the value is too large")]
    TooLarge,
}

/// Reads the value of a payload. Allocates only for data that the payload really contains, whatever lengths
/// it claims.
///
/// # Errors
/// When the payload is damaged, has a newer version, or describes no value that a key can hold.
pub fn read(payload: &[u8]) -> Result<Value, PayloadFault> {
    read_within(payload, usize::MAX)
}

/// As [`read()`], for a value of at most about `room` bytes of memory.
///
/// # Errors
/// As [`read()`], and when the value needs more than `room` bytes.
pub fn read_within(payload: &[u8], room: usize) -> Result<Value, PayloadFault> {
    read_with(payload, |bytes| {
        let mut reader = Reader::new(bytes);
        reader.room = Some(room);
        reader
    })
}

/// As [`read()`], for a payload from a server that an operator has chosen, and that is therefore trusted. The
/// value may be of any size.
///
/// # Errors
/// As [`read()`].
pub fn read_trusted(payload: &[u8]) -> Result<Value, PayloadFault> {
    read_with(payload, Reader::from_file)
}

fn read_with<'p>(
    payload: &'p [u8],
    reader: impl FnOnce(&'p [u8]) -> Reader<'p>,
) -> Result<Value, PayloadFault> {
    let (covered, crc) = payload.split_last_chunk().ok_or(PayloadFault::Footer)?;
    let (value, version) = covered.split_last_chunk().ok_or(PayloadFault::Footer)?;
    let version = u16::from_le_bytes(*version);
    let is_valkeys = version == VERSION_OF_VALKEY;
    if version > VERSION_MAX && !is_valkeys || u64::from_le_bytes(*crc) != checksum::crc64(covered) {
        return Err(PayloadFault::Footer);
    }
    let mut reader = reader(value);
    let value = read::value(&mut reader, is_valkeys);
    let value = value.ok_or(reader.room.map_or(PayloadFault::TooLarge, |_| PayloadFault::Contents))?;
    if reader.is_at_end() { Ok(value) } else { Err(PayloadFault::Contents) }
}

/// The payload of a value as it is at `now_ms`; `None` for a hash whose fields have all expired.
pub fn write(value: ValueRef<'_>, now_ms: u64) -> Option<Vec<u8>> {
    write_as(value, now_ms, Dialect::Redis)
}

/// As [`write()`], in this dialect.
pub fn write_as(value: ValueRef<'_>, now_ms: u64, form: Dialect) -> Option<Vec<u8>> {
    Payload::of(value, now_ms, form).map(|payload| payload.to_vec())
}

/// A payload that is not written yet. Its length is known, so that its buffer is allocated once.
pub struct Payload<'v> {
    value: ValueRef<'v>,
    head: Head,
    kind: u8,
    /// Its length in bytes.
    pub length: usize,
}

impl<'v> Payload<'v> {
    /// As [`write_as`].
    pub fn of(value: ValueRef<'v>, now_ms: u64, form: Dialect) -> Option<Self> {
        let mut head = Head::new(now_ms, form);
        head.add(value);
        let (this, mut length) = (Self { value, kind: head.kind?, head, length: 0 }, size_of::<u64>());
        this.write_covered(&mut Writer(&mut |bytes| length += bytes.len()));
        Some(Self { length, ..this })
    }

    /// Writes the bytes that the CRC covers, which are the whole payload except the CRC itself.
    fn write_covered(&self, writer: &mut Writer<'_>) {
        writer.raw(&[self.kind]);
        self.head.write(writer);
        self.head.write_items(self.value, writer);
        writer.raw(&kinds::first_version(self.kind).to_le_bytes());
    }

    /// Appends the payload to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        let start = out.len();
        self.write_covered(&mut Writer(&mut |bytes| out.extend_from_slice(bytes)));
        out.extend(checksum::crc64(&out[start..]).to_le_bytes());
    }

    /// The payload's bytes.
    pub fn to_vec(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.length);
        self.write(&mut bytes);
        bytes
    }
}

/// Appends version and CRC to a payload's type and contents.
pub fn seal(payload: Vec<u8>) -> Vec<u8> {
    let version = kinds::first_version(payload.first().copied().unwrap_or_default());
    checksum::seal(payload, version)
}

#[cfg(test)]
mod tests;
