//! The encoding of the values of stream entries in a node. A value that equals the value of the same field in
//! the node's first entry takes one byte. Numbers, dates and times take half a byte for each character.
//!
//! ```text
//! value = 0                          the first value of this field in the node
//!         2 · length + 1 | pairs     each byte has two characters, as their places in `ALPHABET`
//!         2 · length + 2 | text      any other
//! ```

use std::ops::Deref;

use crate::types::packed::{put_length, take_length};

/// The characters that take half a byte.
const ALPHABET: &[u8; 16] = b"0123456789-.:+TZ";
/// The longest text that is packed: the length of a timestamp with microseconds and time zone.
const PACKED_MAX: usize = 32;
/// The value in [`PLACES`] for a character that is not in the alphabet.
const ABSENT: u8 = 0xff;
/// The index of each character in `ALPHABET`.
const PLACES: [u8; 256] = {
    let mut places = [ABSENT; 256];
    let mut place = 0;
    while place < ALPHABET.len() {
        places[ALPHABET[place] as usize] = place as u8;
        place += 1;
    }
    places
};

/// Maximum encoded size of a text of `length` bytes.
pub(super) fn most_bytes(length: usize) -> usize {
    // Numbers up to 127 take one byte; no length takes more than nine.
    length + if length < 63 { 1 } else { 9 }
}

/// Appends the text as a value.
pub(super) fn put_value(bytes: &mut Vec<u8>, text: &[u8]) {
    match pack(text) {
        Some(pairs) => {
            put_length(bytes, 2 * text.len() + 1);
            bytes.extend_from_slice(&pairs[..text.len().div_ceil(2)]);
        }
        None => {
            put_length(bytes, 2 * text.len() + 2);
            bytes.extend_from_slice(text);
        }
    }
}

/// Appends a marker which says that the value equals that of the same field in the node's first entry.
pub(super) fn put_first(bytes: &mut Vec<u8>) {
    bytes.push(0);
}

/// The text with two characters in each byte; `None` when it is too long, too short to save space, or has a
/// character that is not in the alphabet.
fn pack(text: &[u8]) -> Option<[u8; PACKED_MAX / 2]> {
    let place = |character: u8| PLACES[usize::from(character)];
    // Fast path: the first character already rules out most texts.
    if !(2..=PACKED_MAX).contains(&text.len()) || place(text[0]) == ABSENT {
        return None;
    }
    let mut pairs = [0; PACKED_MAX / 2];
    let mut seen = 0;
    for (packed, pair) in pairs.iter_mut().zip(text.chunks(2)) {
        let first = place(pair[0]);
        let second = pair.get(1).map_or(0, |&second| place(second));
        seen |= first | second;
        *packed = (first << 4) | (second & 0x0f);
    }
    (seen != ABSENT).then_some(pairs)
}

/// A value as it is encoded in a node.
#[derive(Clone, Copy)]
pub(super) struct Stored<'s> {
    code: usize,
    bytes: &'s [u8],
}

impl<'s> Stored<'s> {
    /// Takes the value at the beginning of `bytes`.
    pub(super) fn take(bytes: &mut &'s [u8]) -> Self {
        let (code, used) = take_length(bytes);
        let length = match code {
            0 => 0,
            packed if packed % 2 == 1 => (packed / 2).div_ceil(2),
            plain => plain / 2 - 1,
        };
        let (stored, rest) = bytes[used..].split_at(length);
        *bytes = rest;
        Self { code, bytes: stored }
    }

    /// Whether the value is the marker for "same as this field's value in the node's first entry".
    pub(super) fn is_first(self) -> bool {
        self.code == 0
    }

    /// The value's text.
    pub(super) fn text(self) -> FieldValue<'s> {
        if self.code.is_multiple_of(2) {
            return FieldValue { plain: self.bytes, unpacked: [0; PACKED_MAX], length: 0 };
        }
        let mut unpacked = [0; PACKED_MAX];
        for (pair, packed) in unpacked.as_chunks_mut::<2>().0.iter_mut().zip(self.bytes) {
            pair[0] = ALPHABET[usize::from(packed >> 4)];
            pair[1] = ALPHABET[usize::from(packed & 0x0f)];
        }
        FieldValue { plain: &[], unpacked, length: self.code / 2 }
    }
}

/// The text of a value.
#[derive(Clone, Copy)]
pub struct FieldValue<'s> {
    /// The text, unless `length` is more than 0.
    plain: &'s [u8],
    unpacked: [u8; PACKED_MAX],
    /// Length of the text in `unpacked`; 0 when it is in `plain`.
    length: usize,
}

impl Deref for FieldValue<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self.length {
            0 => self.plain,
            length => &self.unpacked[..length],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Number of bytes that the text takes. Checks that it can be read again.
    fn bytes_of(text: &[u8]) -> usize {
        let mut bytes = Vec::new();
        put_value(&mut bytes, text);
        assert!(bytes.len() <= most_bytes(text.len()));
        let stored_bytes = bytes.len();
        bytes.extend_from_slice(b"next");
        let mut rest = &bytes[..];
        let stored = Stored::take(&mut rest);
        assert!(!stored.is_first());
        assert_eq!((&*stored.text(), rest), (text, &b"next"[..]));
        stored_bytes
    }

    #[test]
    fn numbers_and_times_take_half_a_byte_for_each_character() {
        let texts: [(&[u8], usize); 9] = [
            (b"", 1),
            (b"7", 2),
            (b"000000123456", 7),
            (b"-12.5", 4),
            (b"1766413383123", 8),
            (b"2026-12-22T15:43:03.123456+01:00", 17),
            (b"2026-12-22T15:43:03.1234567+01:00", 34),
            (b"paid", 5),
            (b"12a", 4),
        ];
        for (text, bytes) in texts {
            assert_eq!(bytes_of(text), bytes, "{}", text.escape_ascii());
        }
    }

    #[test]
    fn every_text_is_read_as_it_was_written() {
        let mut rng = fastrand::Rng::with_seed(8);
        for length in (0..70usize).chain([127, 128, 8190, 8191, 100_000]) {
            let digits: Vec<u8> = (0..length).map(|_| ALPHABET[rng.usize(..16)]).collect();
            let any: Vec<u8> = (0..length).map(|_| rng.u8(..)).collect();
            bytes_of(&digits);
            bytes_of(&any);
            // One other character among digits, anywhere.
            let mut mixed = digits;
            if let Some(at) = length.checked_sub(1).map(|last| rng.usize(..=last)) {
                mixed[at] = any[at];
                bytes_of(&mixed);
            }
        }
    }
}
