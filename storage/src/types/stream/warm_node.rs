//! A node of a stream: some consecutive entries in one byte buffer. The buffer begins with the field names
//! and the values of the first entry. So an entry with the same fields stores only its values, and a value
//! that equals the first entry's takes one byte.
//!
//! ```text
//! node  = number of fields | (name, value)…   entry…            each number in LEB128, each name after its length
//! entry = length of the rest | id | value…                      the node's fields
//!         length of the rest | 1 | number of fields | ms | seq | (name, value)…
//! id    = 0: the expected one; ms + 1: so many milliseconds later, with seq 0
//!         1 | 0 | ms | seq: any other
//! ```
//!
//! An entry's expected ID is the successor of the previous entry's ID; for the first entry it is the node's
//! ID. `ms` is relative to the expected ID. [`super::values`] describes how a value is encoded.

use std::ops::{Deref, Range};
use std::rc::Rc;

use super::id::StreamId;
use super::values::{FieldValue, Stored, most_bytes, put_first, put_value};
use crate::types::limits::STREAM_NODE_MAX_BYTES;
use crate::types::packed::{put_length, take_length};

/// Maximum length of a value of the first entry that the node keeps for comparison with later entries. Longer
/// values are seldom repeated, and would stay in memory after their entry is deleted.
const FIRST_VALUE_MAX: usize = 64;
/// An ID can have the short encoding only if it is at most this many ms after the expected ID.
const NEAR_MS: u64 = u32::MAX as u64;
/// Maximum encoded size of an entry's ID and field count together.
const ID_BYTES_MAX: usize = 31;

/// One or more consecutive entries, in memory.
#[derive(Clone, Default)]
pub(crate) struct WarmNode {
    pub(super) count: u32,
    /// Where the entries begin: after the node's fields.
    pub(super) start: u32,
    pub(super) bytes: Vec<u8>,
}

/// The bytes of a node, for reading.
#[derive(Clone)]
pub(super) enum NodeBytes<'s> {
    Warm(&'s [u8]),
    /// A copy from a cold file, which the entries own. So reading a stream leaves nothing behind in memory,
    /// however long the stream is.
    Read(Rc<Vec<u8>>),
}

impl Deref for NodeBytes<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Warm(bytes) => bytes,
            Self::Read(bytes) => bytes,
        }
    }
}

/// One entry.
#[derive(Clone)]
pub struct StreamEntry<'s> {
    /// Its ID.
    pub id: StreamId,
    count: usize,
    node: NodeBytes<'s>,
    /// Where in `node` its shared field names are, if the entry uses them. `None` if the entry has its own
    /// field names, in which case `items` has a name before each value.
    fields: Option<Range<usize>>,
    items: Range<usize>,
}

impl StreamEntry<'_> {
    /// Number of its fields.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether the entry has no field.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Its fields and their values.
    pub fn pairs(&self) -> Pairs<'_> {
        let fields = self.fields.clone().map(|fields| &self.node[fields]);
        Pairs { left: self.count, fields, items: &self.node[self.items.clone()] }
    }
}

/// Iterator over an entry's fields with their values.
#[derive(Clone)]
pub struct Pairs<'s> {
    left: usize,
    fields: Option<&'s [u8]>,
    items: &'s [u8],
}

impl<'s> Iterator for Pairs<'s> {
    type Item = (&'s [u8], FieldValue<'s>);

    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        let Some(fields) = &mut self.fields else {
            let name = take_item(&mut self.items);
            return Some((name, Stored::take(&mut self.items).text()));
        };
        let name = take_item(fields);
        let first = Stored::take(fields);
        let value = Stored::take(&mut self.items);
        Some((name, if value.is_first() { first.text() } else { value.text() }))
    }
}

fn take_number(bytes: &mut &[u8]) -> usize {
    let (number, used) = take_length(bytes);
    *bytes = &bytes[used..];
    number
}

fn take_item<'s>(bytes: &mut &'s [u8]) -> &'s [u8] {
    let length = take_number(bytes);
    let (item, rest) = bytes.split_at(length);
    *bytes = rest;
    item
}

fn put_item(bytes: &mut Vec<u8>, item: &[u8]) {
    put_length(bytes, item.len());
    bytes.extend_from_slice(item);
}

/// Writes `number` in LEB128, padded to fill all of `bytes`. [`take_number`] accepts the padding.
fn fill_with_number(bytes: &mut [u8], mut number: usize) {
    let Some((last, others)) = bytes.split_last_mut() else { return };
    for byte in others {
        *byte = number as u8 | 0x80;
        number >>= 7;
    }
    *last = number as u8;
}

/// Number of bytes that a number takes.
fn number_bytes(number: usize) -> usize {
    (usize::BITS - (number | 1).leading_zeros()).div_ceil(7) as usize
}

/// Writes an entry's ID. `own_fields` is the number of its fields, or 0 when they are the node's.
fn put_id(bytes: &mut Vec<u8>, expected: StreamId, id: StreamId, own_fields: usize) {
    let ms = id.ms - expected.ms;
    if own_fields == 0 && id == expected {
        bytes.push(0);
    } else if own_fields == 0 && id.seq == 0 && ms <= NEAR_MS {
        // `ms` is not 0 here, because an ID with the same time and a sequence number of 0 would be the
        // expected ID.
        put_length(bytes, ms as usize + 1);
    } else {
        bytes.push(1);
        put_length(bytes, own_fields);
        put_length(bytes, ms as usize);
        put_length(bytes, id.seq as usize);
    }
}

/// Reads what [`put_id`] has written: the ID and the number of own fields.
fn take_id(items: &mut &[u8], expected: StreamId) -> (StreamId, usize) {
    match take_number(items) {
        0 => (expected, 0),
        1 => {
            let own_fields = take_number(items);
            let ms = expected.ms + take_number(items) as u64;
            (StreamId { ms, seq: take_number(items) as u64 }, own_fields)
        }
        later => (StreamId { ms: expected.ms + (later as u64 - 1), seq: 0 }, 0),
    }
}

/// The first entry's value as the node stores it beside the field's name: empty if `value` is too long.
fn first_value(value: &[u8]) -> &[u8] {
    if value.len() <= FIRST_VALUE_MAX { value } else { &[] }
}

/// The position of an entry in its node.
pub(super) struct Position {
    bytes: Range<usize>,
    /// The ID that is expected at this position: the successor of the previous entry's ID.
    expected: StreamId,
}

/// The entries of a node with their positions. They begin at the offset `start`, and `base` is the node's ID.
pub(super) fn walk(
    node: NodeBytes<'_>,
    start: u32,
    base: StreamId,
) -> impl Iterator<Item = (Position, StreamEntry<'_>)> {
    let (fields_count, fields_at) = take_length(&node);
    let mut at = start as usize;
    let mut expected = base;
    std::iter::from_fn(move || {
        let mut rest = node.get(at..).filter(|rest| !rest.is_empty())?;
        let length = take_number(&mut rest);
        let end = node.len() - rest.len() + length;
        let mut items = &rest[..length];
        let (id, own_fields) = take_id(&mut items, expected);
        let position = Position { bytes: at..end, expected };
        at = end;
        expected = id.next().unwrap_or(StreamId::MAX);
        let (count, fields) = if own_fields == 0 {
            (fields_count, Some(fields_at..start as usize))
        } else {
            (own_fields, None)
        };
        Some((position, StreamEntry { id, count, node: node.clone(), fields, items: end - items.len()..end }))
    })
}

impl WarmNode {
    /// An empty node with the fields of `pairs`. The caller then adds `pairs` as the first entry.
    pub(super) fn for_fields<P: AsRef<[u8]>>(pairs: &[(P, P)]) -> Self {
        let item = |(name, value): &(P, P)| 2 + name.as_ref().len() + first_value(value.as_ref()).len();
        let mut bytes = Vec::with_capacity(1 + pairs.iter().map(item).sum::<usize>());
        put_length(&mut bytes, pairs.len());
        for (name, value) in pairs {
            put_item(&mut bytes, name.as_ref());
            put_value(&mut bytes, first_value(value.as_ref()));
        }
        Self { count: 0, start: bytes.len() as u32, bytes }
    }

    /// Returns the number of field names in the node's header, and the bytes that hold these names with the
    /// values of the first entry.
    fn fields(&self) -> (usize, &[u8]) {
        let mut fields = &self.bytes[..self.start as usize];
        let count = take_number(&mut fields);
        (count, fields)
    }

    fn has_names_of<P: AsRef<[u8]>>(&self, pairs: &[(P, P)]) -> bool {
        let (count, mut fields) = self.fields();
        let is_next = |(name, _): &(P, P)| {
            let known = take_item(&mut fields);
            Stored::take(&mut fields);
            known == name.as_ref()
        };
        count == pairs.len() && pairs.iter().all(is_next)
    }

    /// Adds an entry at the end. `expected` is the ID after the last entry's; in an empty node it is the
    /// node's ID. Returns whether the entry has other fields than the node.
    pub(super) fn add<P: AsRef<[u8]>>(&mut self, expected: StreamId, id: StreamId, pairs: &[(P, P)]) -> bool {
        let has_own_names = !self.has_names_of(pairs);
        // The size of the values is known only after they are written. So reserve a length prefix that is
        // wide enough for the largest possible size.
        let mut most = ID_BYTES_MAX;
        for (name, value) in pairs {
            most += most_bytes(value.as_ref().len());
            if has_own_names {
                most += most_bytes(name.as_ref().len());
            }
        }
        let length_at = self.bytes.len();
        let start = length_at + number_bytes(most);
        self.reserve(start + most);
        self.bytes.resize(start, 0);
        put_id(&mut self.bytes, expected, id, if has_own_names { pairs.len() } else { 0 });
        if has_own_names {
            for (name, value) in pairs {
                put_item(&mut self.bytes, name.as_ref());
                put_value(&mut self.bytes, value.as_ref());
            }
        } else {
            self.add_values(pairs);
        }
        let length = self.bytes.len() - start;
        fill_with_number(&mut self.bytes[length_at..start], length);
        self.count += 1;
        has_own_names
    }

    /// Writes the values of an entry with the node's fields.
    fn add_values<P: AsRef<[u8]>>(&mut self, pairs: &[(P, P)]) {
        // Offset of the current field's name in the node's header.
        let mut field_at = number_bytes(pairs.len());
        for (_, value) in pairs {
            let mut fields = &self.bytes[field_at..self.start as usize];
            take_item(&mut fields);
            let first_at = self.start as usize - fields.len();
            Stored::take(&mut fields);
            field_at = self.start as usize - fields.len();
            let value_at = self.bytes.len();
            put_value(&mut self.bytes, value.as_ref());
            if self.bytes[value_at..] == self.bytes[first_at..field_at] {
                self.bytes.truncate(value_at);
                put_first(&mut self.bytes);
            }
        }
    }

    /// Grows the capacity to at least `needed` bytes. Growth is by doubling, capped at the size of a full
    /// node.
    fn reserve(&mut self, needed: usize) {
        if needed > self.bytes.capacity() {
            let full = match STREAM_NODE_MAX_BYTES.get() {
                0 => usize::MAX,
                limit => limit.max(256),
            };
            let usual = (self.bytes.len() * 2).min(full);
            self.bytes.reserve_exact(needed.max(usual) - self.bytes.len());
        }
    }

    /// Removes the entries with these indexes. `base` is the node's ID.
    pub(super) fn remove(&mut self, base: StreamId, entries: Range<usize>) {
        let (bytes, head) = {
            let mut walk = walk(NodeBytes::Warm(&self.bytes), self.start, base).skip(entries.start);
            let Some((first, _)) = walk.next().filter(|_| !entries.is_empty()) else { return };
            // The next entry's ID is encoded relative to the last removed entry, so it must be encoded again.
            match walk.nth(entries.len() - 1) {
                Some((next, entry)) => {
                    let own_fields = if entry.fields.is_some() { 0 } else { entry.count };
                    let mut head = Vec::new();
                    let mut id = Vec::new();
                    put_id(&mut id, first.expected, entry.id, own_fields);
                    put_length(&mut head, id.len() + entry.items.len());
                    head.append(&mut id);
                    (first.bytes.start..next.bytes.end - entry.items.len(), head)
                }
                None => (first.bytes.start..self.bytes.len(), Vec::new()),
            }
        };
        self.bytes.splice(bytes, head);
        self.count -= entries.len() as u32;
    }
}
