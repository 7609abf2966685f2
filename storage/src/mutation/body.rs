//! A record's body: the mutations of one record, one after the other.

use holdfast_ids::{DatabaseId, NEEDS_NEWER};
use serde::de::{self, DeserializeSeed, Deserializer, SeqAccess, Visitor};

use super::Mutation;
use super::fields::{DeleteReason, Elements, Expiry};
use super::msgpack::{ARRAY_32, BIN_8, Encoder, FIX_ARRAY, FIX_ARRAY_MAX, UINT_64};
use crate::message_pack::is_cut_short;

/// The body is not an array of known mutations, though the record's CRC was right.
#[derive(Clone, Debug, thiserror::Error)]
#[error("mutation {index} of the record's body is not known to this version: {reason}{}", if *.is_newer { format!(": {NEEDS_NEWER}") } else { String::new() })]
pub struct DecodeError {
    /// `true` if a newer version of holdfast has written the body, `false` if a part of the body is missing.
    pub is_newer: bool,
    /// Number of mutations before the faulty one.
    pub index: usize,
    /// The decoder's message.
    pub reason: String,
}

/// Encodes the mutations of one record into its body. It is reused from record to record, so that the hot
/// path allocates no memory.
#[derive(Default, Debug)]
pub struct BodyBuilder {
    /// `header_space` bytes for the header, then one byte for `array(count)`, then the mutations.
    /// [`Self::finish`] writes the count, and inserts more bytes for the count when necessary. While `count`
    /// is 0, the buffer still holds the previous record.
    bytes: Vec<u8>,
    header_space: usize,
    count: u32,
}

impl BodyBuilder {
    /// A builder that leaves `header_space` free bytes in front of each body, for the record's header; see
    /// [`Self::finish_with_header_space`].
    pub fn with_header_space(header_space: usize) -> Self {
        Self { header_space, ..Self::default() }
    }

    /// Adds a mutation.
    pub fn push(&mut self, mutation: &Mutation<'_>) {
        if self.count == 0 {
            // This nearly always just truncates the previous record. Its leftover bytes are overwritten when
            // the new record is finished.
            self.bytes.resize(self.header_space + 1, 0);
        }
        self.count += 1;
        mutation.encode(&mut Encoder(&mut self.bytes, None));
    }

    /// Bytes of the mutations so far, including the free space in front. Meaningless without mutations.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// The number of bytes of memory that the builder has allocated.
    pub(crate) fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// Removes the newest mutations, so that `length` bytes and `count` mutations are left.
    pub(crate) fn truncate_to(&mut self, length: usize, count: u32) {
        self.bytes.truncate(length);
        self.count = count;
    }

    /// Number of mutations in the body.
    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    /// The bytes that [`Self::finish_with_header_space`] returned last.
    pub(crate) fn finished(&mut self) -> &mut [u8] {
        &mut self.bytes
    }

    /// Finishes the body and gives it, with the free space in front, to the caller. The next mutation begins
    /// a new body.
    pub(crate) fn take(&mut self) -> Vec<u8> {
        self.finish_with_header_space();
        self.count = 0;
        std::mem::take(&mut self.bytes)
    }

    /// Whether the body has no mutations.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The finished body; empty when it has no mutations. Call [`Self::clear`] before the next push.
    pub fn finish(&mut self) -> &[u8] {
        let header_space = self.header_space;
        self.finish_with_header_space().get(header_space..).unwrap_or_default()
    }

    /// As [`Self::finish`], with the free space in front of the body, whose contents are arbitrary; empty
    /// when the body has no mutations.
    #[inline]
    pub fn finish_with_header_space(&mut self) -> &mut [u8] {
        match self.count {
            0 => return &mut [],
            1..=FIX_ARRAY_MAX => self.bytes[self.header_space] = FIX_ARRAY | self.count as u8,
            _ => self.write_wide_count(),
        }
        &mut self.bytes
    }

    #[cold]
    fn write_wide_count(&mut self) {
        let mut header = [ARRAY_32, 0, 0, 0, 0];
        header[1..].copy_from_slice(&self.count.to_be_bytes());
        self.bytes.splice(self.header_space..=self.header_space, header);
    }

    /// Empties the builder. Keeps at most 64 KiB of memory for the next record.
    #[inline]
    pub fn clear(&mut self) {
        const KEPT_BYTES: usize = 1 << 16;
        self.count = 0;
        if self.bytes.capacity() > KEPT_BYTES {
            self.bytes.clear();
            self.bytes.shrink_to(KEPT_BYTES);
        }
    }
}

/// The key of a body's first mutation, read without decoding the rest. `None` when the key is longer than 255
/// bytes, or the body has another form than usual.
pub(crate) fn peek_key(body: &[u8]) -> Option<&[u8]> {
    match *body {
        [FIX_ARRAY..=0x9f, FIX_ARRAY..=0x9f, 0..=0x7f, BIN_8, length, ref rest @ ..] => {
            rest.get(..usize::from(length))
        }
        _ => None,
    }
}

/// Removes a byte string of fewer than 256 bytes from the front of `bytes`.
#[inline]
fn short_bin(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let [BIN_8, length, rest @ ..] = bytes else { return None };
    rest.split_at_checked(usize::from(*length))
}

/// Fast path that decodes a body which only sets a key to a string, where key and string are each shorter
/// than 256 bytes. This is the most common record, and decoding it with the generic decoder took an eighth of
/// the startup time. The body may end with a short note, as that of a forwarded SET does. The second value is
/// the key of that note.
#[inline]
fn short_string(body: &[u8]) -> Option<(Mutation<'_>, Option<&[u8]>)> {
    /// The selection of the system database, and the beginning of a `Delete`.
    const NOTE: [u8; 6] = [FIX_ARRAY | 2, 23, 0xcc, DatabaseId::SYSTEM.0, FIX_ARRAY | 3, 4];
    let (count, rest) = body.split_first()?;
    // A mutation of four elements, with the opcode of `SetString`.
    let (key, rest) = short_bin(rest.strip_prefix(&[FIX_ARRAY | 4, 1])?)?;
    let (value, rest) = short_bin(rest)?;
    let (expiry, rest) = rest.split_at_checked(if rest.first() == Some(&UINT_64) { 9 } else { 1 })?;
    let note = match (count.wrapping_sub(FIX_ARRAY), rest) {
        (1, []) => None,
        (3, _) => Some(short_bin(rest.strip_prefix(&NOTE)?).filter(|(_, reason)| *reason == [0])?.0),
        _ => return None,
    };
    let expiry = match expiry {
        [0] => Expiry::Clear,
        [UINT_64, at_ms @ ..] => {
            Expiry::At(i64::from_be_bytes(at_ms.try_into().ok()?).try_into().ok().filter(|at_ms| *at_ms > 0)?)
        }
        _ => return None,
    };
    Some((Mutation::SetString { key: key.into(), value: value.into(), expiry }, note))
}

/// Calls `each` with the mutations of a record's body, in order; returns how many there were. A
/// [`Joiner`](super::Joiner) has to see the body first, because it may be a fragment.
///
/// # Errors
/// When the body is not an array of known mutations; `each` was called for those before the first unknown
/// one.
pub fn decode_body<'a>(body: &'a [u8], mut each: impl FnMut(Mutation<'a>)) -> Result<usize, DecodeError> {
    if let Some((mutation, note)) = short_string(body) {
        each(mutation);
        let Some(key) = note else { return Ok(1) };
        each(Mutation::Database { database: DatabaseId::SYSTEM });
        each(Mutation::Delete { key: key.into(), reason: DeleteReason::Command });
        return Ok(3);
    }
    let mut index = 0;
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(body);
    match deserializer.deserialize_seq(BodyVisitor { each, index: &mut index }) {
        Ok(()) => Ok(index),
        Err(error) => Err(DecodeError { is_newer: !is_cut_short(&error), index, reason: error.to_string() }),
    }
}

struct BodyVisitor<'i, F> {
    each: F,
    index: &'i mut usize,
}

impl<'de, F: FnMut(Mutation<'de>)> Visitor<'de> for BodyVisitor<'_, F> {
    type Value = ();

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an array of mutations")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut mutations: A) -> Result<(), A::Error> {
        while let Some(mutation) = mutations.next_element_seed(MutationVisitor)? {
            (self.each)(mutation);
            *self.index += 1;
        }
        Ok(())
    }
}

struct MutationVisitor;

impl<'de> DeserializeSeed<'de> for MutationVisitor {
    type Value = Mutation<'de>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for MutationVisitor {
    type Value = Mutation<'de>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a mutation: an array of an opcode and its fields")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Self::Value, A::Error> {
        let mut elements = Elements::new(&mut elements);
        let opcode = elements.next()?;
        Mutation::read(opcode, &mut elements)?
            .ok_or_else(|| de::Error::custom(format_args!("unknown mutation opcode {opcode}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_string_with_a_note_takes_the_fast_path_and_other_bodies_do_not() {
        let system = DatabaseId::SYSTEM;
        for (expiry, database, reason, is_fast) in [
            (Expiry::Clear, system, DeleteReason::Command, true),
            (Expiry::At(1_700_000_000_000), system, DeleteReason::Command, true),
            (Expiry::Clear, system, DeleteReason::Expired, false),
            (Expiry::Clear, DatabaseId::IN_FLIGHT, DeleteReason::Command, false),
        ] {
            let mutations = [
                Mutation::SetString { key: b"k"[..].into(), value: b"v"[..].into(), expiry },
                Mutation::Database { database },
                Mutation::Delete { key: b":note"[..].into(), reason },
            ];
            let (mut builder, mut decoded) = (BodyBuilder::default(), Vec::new());
            mutations.iter().for_each(|mutation| builder.push(mutation));
            let body = builder.finish();
            assert_eq!(short_string(body).is_some(), is_fast);
            assert_eq!(decode_body(body, |mutation| decoded.push(mutation)).unwrap(), 3);
            assert_eq!(decoded, mutations);
        }
    }
}
