//! FORMAT: one value as bytes, for `Mutation::Restore`, slot snapshots and copies. It does not depend on the
//! form in memory. All numbers are little endian. The first byte of every value is its version; the newest is
//! [`VALUE_FORMAT_VERSION`].
//!
//! ```text
//! value  = version u8 | type u8 | contents
//! string = 0: bytes up to the end
//! hash   = 1: count u64 | (field, value)…        bytes = length u32 | bytes
//! list   = 2: count u64 | element…               from the head
//! set    = 3: count u64 | member…                in no order
//! zset   = 4: count u64 | (score f64, member)…   ascending
//! stream = 5: count u64 | item…                  as bytes; see `stream/items.rs`
//! hash   = 6: count u64 | (field, expiry u64, value)…   when fields expire; expiry in ms since 1970, or 0: it does not expire
//! JSON   = 7: count u64, always 1 | the compact text
//! other  = the number of an extension type, from 64 on: count u64 | item…   as bytes; the type defines its items
//! ```
//!
//! Streams and hashes with fields that expire came with version 2, and JSON with version 3. All other types
//! are still written as version 1, except for extension types, whose version is their format level plus one.
//!
//! A collection is never empty, except a stream, which keeps its counters when it has no entries.
//! No field or member occurs twice, and no score is NaN.
//!
//! [`VALUE_FORMAT_VERSION`]: crate::types::value_format::VALUE_FORMAT_VERSION

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use holdfast_ids::{FormatLevel, NEEDS_NEWER};

use super::value::STRING_MAX;
use smallvec::SmallVec;

use super::extension_types::{self, TypeInfo};
use super::limits::HASH_MAX_LISTPACK_ENTRIES;
use super::list::ListEnd;
use super::sorted_set::Added;
use super::stream::items::{put_entry_item, replicated_part};
use super::stream::{StreamEntry, StreamId};
use super::{Hash, Json, List, Set, SortedSet, Value, ValueRef};

/// Newest version of the format. A value with a higher one is refused.
pub const VALUE_FORMAT_VERSION: u8 = 3;

/// Defines [`Kind`], so that every type that is written can be read.
macro_rules! kinds {
    (enum Kind { $($name:ident = $number:literal,)* }) => {
        /// The type of a value, as its second byte names it.
        #[derive(Clone, Copy, PartialEq, Eq)]
        enum Kind {
            $($name,)*
            Extension(&'static TypeInfo),
        }

        impl Kind {
            fn from_byte(byte: u8) -> Option<Self> {
                match byte {
                    $($number => Some(Self::$name),)*
                    _ => Some(Self::Extension(extension_types::with_number(byte.into())?.info)),
                }
            }

            fn to_byte(self) -> u8 {
                match self {
                    $(Self::$name => $number,)*
                    Self::Extension(info) => info.number,
                }
            }
        }
    };
}

kinds! {
    enum Kind {
        String = 0,
        Hash = 1,
        List = 2,
        Set = 3,
        SortedSet = 4,
        Stream = 5,
        ExpiringHash = 6,
        Json = 7,
    }
}

const HEADER_SIZE: usize = 2;
const COUNT_SIZE: usize = 8;
const LENGTH_SIZE: usize = 4;
const SCORE_SIZE: usize = 8;
const EXPIRY_SIZE: usize = 8;

/// Why bytes could not be read as a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ValueFault {
    /// The bytes end before the value does, or go on after it.
    #[error("an encoded value is truncated or has trailing bytes (detected at byte {0})")]
    Length(usize),
    /// A version or type that this version of holdfast does not know.
    #[error("value format {version} with type {kind} is not known to this version: {NEEDS_NEWER}")]
    Unknown {
        /// Version as read.
        version: u8,
        /// Type as read.
        kind: u8,
    },
    /// An empty collection, a field or member that occurs twice, a score that is not a number, or a string
    /// that is too long.
    #[error("an encoded value has invalid contents (detected at byte {0})")]
    Contents(usize),
}

/// The first version that knows the type. Values of the type are written with it.
fn version_of(kind: Kind) -> u8 {
    match kind {
        Kind::String | Kind::Hash | Kind::List | Kind::Set | Kind::SortedSet => 1,
        Kind::Stream | Kind::ExpiringHash => 2,
        Kind::Json => 3,
        Kind::Extension(info) => info.format_level.0 as u8 + 1,
    }
}

/// The newest version of the value format that may be written at this format level. Slot snapshots record
/// this version, and an older holdfast refuses a snapshot with a version that it does not know.
pub fn version_at(level: FormatLevel) -> u8 {
    let built_in = if level < FormatLevel::DOCUMENTS { Kind::Stream } else { Kind::Json };
    let extensions =
        extension_types::ALL.iter().filter(|registration| registration.info.format_level <= level);
    extensions
        .map(|registration| version_of(Kind::Extension(registration.info)))
        .fold(version_of(built_in), u8::max)
}

/// The lowest format level that supports the value that these bytes encode.
#[inline]
pub fn format_level(value: &[u8]) -> FormatLevel {
    // From version 3 on, each format level has its own version. An unknown version is reported when the
    // value is decoded.
    let [version @ (3..), ..] = *value else { return FormatLevel::FIRST };
    FormatLevel(u16::from(version.min(VALUE_FORMAT_VERSION)) - 1)
}

/// As [`format_level`], for a value in memory.
pub fn format_level_of(value: ValueRef<'_>) -> FormatLevel {
    format_level(&header_of(kind_of(value)))
}

fn known_kind(version: u8, kind: u8) -> Option<Kind> {
    Kind::from_byte(kind).filter(|known| version == version_of(*known))
}

/// Whether these bytes of a value name a version or a type that only a later holdfast knows.
pub fn is_newer(value: &[u8]) -> bool {
    matches!(*value, [version, kind, ..] if known_kind(version, kind).is_none())
}

fn header_of(kind: Kind) -> [u8; HEADER_SIZE] {
    [version_of(kind), kind.to_byte()]
}

fn kind_of(value: ValueRef<'_>) -> Kind {
    match value {
        ValueRef::String(_) => Kind::String,
        ValueRef::Hash(hash) if hash.volatile_len() > 0 => Kind::ExpiringHash,
        ValueRef::Hash(_) => Kind::Hash,
        ValueRef::List(_) => Kind::List,
        ValueRef::Set(_) => Kind::Set,
        ValueRef::SortedSet(_) => Kind::SortedSet,
        ValueRef::Stream(_) => Kind::Stream,
        ValueRef::Json(_) => Kind::Json,
        ValueRef::Extension(value) => Kind::Extension(value.info()),
    }
}

/// Appends the parts of a value to its bytes.
struct Writer<'b>(&'b mut Vec<u8>);

impl Writer<'_> {
    fn put(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn begin(&mut self, kind: Kind, count: usize) {
        self.put(&header_of(kind));
        self.put(&(count as u64).to_le_bytes());
    }

    fn item(&mut self, item: &[u8]) {
        self.put(&(item.len() as u32).to_le_bytes());
        self.put(item);
    }

    fn json(&mut self, json: &Json) {
        self.0.reserve(LENGTH_SIZE + json.text_bytes());
        self.put(&(json.text_bytes() as u32).to_le_bytes());
        json.write(&mut |piece| self.put(piece.as_bytes()));
    }

    fn value(&mut self, value: ValueRef<'_>) {
        let kind = kind_of(value);
        match value {
            ValueRef::String(string) => {
                self.put(&header_of(Kind::String));
                self.put(string.bytes(&mut itoa::Buffer::new()));
            }
            ValueRef::Hash(hash) => {
                self.begin(kind, hash.len());
                for (field, value) in hash.iter() {
                    self.item(field);
                    if kind == Kind::ExpiringHash {
                        self.put(&hash.expiry_ms(field).unwrap_or_default().to_le_bytes());
                    }
                    self.item(value);
                }
            }
            ValueRef::List(list) => {
                self.begin(Kind::List, list.len());
                list.iter().for_each(|element| self.item(&element));
            }
            ValueRef::Set(set) => {
                self.begin(Kind::Set, set.len());
                set.iter().for_each(|member| self.item(&member));
            }
            ValueRef::SortedSet(set) => {
                self.begin(Kind::SortedSet, set.len());
                for (member, score) in set.iter_from(0) {
                    self.put(&score.to_le_bytes());
                    self.item(member);
                }
            }
            ValueRef::Stream(stream) => {
                self.begin(Kind::Stream, stream.item_count());
                stream.items(|item| self.item(item));
            }
            ValueRef::Json(json) => {
                self.begin(Kind::Json, 1);
                self.json(json);
            }
            ValueRef::Extension(value) => {
                self.begin(kind, value.item_count());
                value.items().for_each(|item| self.item(&item));
            }
        }
    }
}

/// Appends a value's bytes to `out`.
pub fn encode(value: ValueRef<'_>, out: &mut Vec<u8>) {
    Writer(out).value(value);
}

/// Calls `each` with values of about `part_bytes` bytes, each with the next items of `value`. The first is
/// for `Mutation::Restore`, and the others for `Mutation::RestoreMore`. An item is never divided.
pub fn encode_in_parts(value: ValueRef<'_>, part_bytes: usize, each: &mut dyn FnMut(&[u8])) {
    let mut part = PartWriter::like(value);
    let mut add = |write: &dyn Fn(&mut PartWriter)| {
        write(&mut part);
        if part.len() >= part_bytes {
            part.take().inspect(|bytes| each(bytes));
        }
    };
    match value {
        ValueRef::String(text) if text.is_empty() => add(&|part| part.text(&[])),
        ValueRef::String(text) => {
            text.bytes(&mut itoa::Buffer::new())
                .chunks(part_bytes.max(1))
                .for_each(|piece| add(&|part| part.text(piece)));
        }
        ValueRef::Hash(hash) => {
            hash.iter().for_each(|(field, value)| add(&|part| part.field(hash, field, value)))
        }
        ValueRef::List(list) => list.iter().for_each(|element| add(&|part| part.item(&[&element]))),
        ValueRef::Set(set) => set.iter().for_each(|member| add(&|part| part.item(&[&member]))),
        ValueRef::SortedSet(set) => {
            set.iter_from(0).for_each(|(member, score)| add(&|part| part.scored(member, score)))
        }
        ValueRef::Stream(stream) => {
            stream.items_without_entries(|item| add(&|part| part.item(&[item])));
            stream
                .range(StreamId::MIN, StreamId::MAX)
                .for_each(|entry| add(&|part| part.stream_entry(&entry)));
        }
        ValueRef::Json(json) => add(&|part| part.json(json)),
        ValueRef::Extension(value) => value.items().for_each(|item| add(&|part| part.item(&[&item]))),
    }
    part.take().inspect(|bytes| each(bytes));
}

/// Copies a value. The elements are copied directly instead of being encoded and decoded, because a single
/// element may be huge. So hardly any memory is needed besides that of the copy.
pub fn copy(value: ValueRef<'_>) -> Value {
    match value {
        ValueRef::String(text) => Value::string(text.bytes(&mut itoa::Buffer::new())),
        ValueRef::List(list) => Value::List(list.copy()),
        ValueRef::Hash(hash) => Value::Hash(hash.copy()),
        ValueRef::Set(set) => {
            let mut copy = Set::default();
            set.iter().for_each(|member| _ = copy.add(&member));
            Value::Set(copy)
        }
        ValueRef::SortedSet(set) => {
            let mut copy = SortedSet::default();
            copy.expect(set.len());
            set.iter_from(0).for_each(|(member, score)| _ = copy.add(member, score));
            Value::SortedSet(copy)
        }
        ValueRef::Stream(stream) => Value::Stream(Box::new(stream.copy())),
        ValueRef::Json(json) => Value::Json(json.clone()),
        ValueRef::Extension(value) => Value::Extension(value.clone()),
    }
}

/// Splits a large value into several, each with some of its items. [`append_part`] puts them together again.
pub(crate) struct PartWriter {
    kind: Kind,
    count: u64,
    /// The header, including room for the item count, which takes `head_size` bytes, followed by the items.
    bytes: Vec<u8>,
    head_size: usize,
}

impl PartWriter {
    /// Makes parts of the same type as this value.
    pub(crate) fn like(value: ValueRef<'_>) -> Self {
        let kind = kind_of(value);
        let bytes =
            [&header_of(kind)[..], if kind == Kind::String { &[] } else { &[0; COUNT_SIZE] }].concat();
        Self { kind, count: 0, head_size: bytes.len(), bytes }
    }

    /// Adds `field` of `hash` with its value. If the hash has expiring fields, also adds the field's expiry
    /// time.
    pub(crate) fn field(&mut self, hash: &Hash, field: &[u8], value: &[u8]) {
        if self.kind == Kind::Hash {
            return self.item(&[field, value]);
        }
        self.item(&[field]);
        self.bytes.extend_from_slice(&hash.expiry_ms(field).unwrap_or_default().to_le_bytes());
        self.bytes.extend_from_slice(&(value.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(value);
    }

    /// Adds a field with its value, or a list's element or a set's member.
    pub(crate) fn item(&mut self, pieces: &[&[u8]]) {
        self.count += 1;
        for piece in pieces {
            self.bytes.extend_from_slice(&(piece.len() as u32).to_le_bytes());
            self.bytes.extend_from_slice(piece);
        }
    }

    /// Adds a member with its score.
    pub(crate) fn scored(&mut self, member: &[u8], score: f64) {
        self.bytes.extend_from_slice(&score.to_le_bytes());
        self.item(&[member]);
    }

    /// Adds an entry of a stream.
    pub(crate) fn stream_entry(&mut self, entry: &StreamEntry<'_>) {
        self.item(&[&[]]);
        let start = self.bytes.len();
        put_entry_item(&mut self.bytes, entry);
        let length = (self.bytes.len() - start) as u32;
        self.bytes[start - LENGTH_SIZE..start].copy_from_slice(&length.to_le_bytes());
    }

    /// Adds a whole JSON document.
    pub(crate) fn json(&mut self, json: &Json) {
        self.count += 1;
        Writer(&mut self.bytes).json(json);
    }

    /// Adds bytes of a string.
    pub(crate) fn text(&mut self, bytes: &[u8]) {
        self.count += 1;
        self.bytes.extend_from_slice(bytes);
    }

    /// Number of bytes added since the last [`Self::take`].
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() - self.head_size
    }

    /// The value made of the items that were added since the last call; `None` when there are none.
    pub(crate) fn take(&mut self) -> Option<Vec<u8>> {
        let count = std::mem::take(&mut self.count);
        if count == 0 {
            return None;
        }
        if self.kind != Kind::String {
            self.bytes[HEADER_SIZE..HEADER_SIZE + COUNT_SIZE].copy_from_slice(&count.to_le_bytes());
        }
        // Hand over the buffer instead of copying it, because an element may be huge. Only the header is
        // copied for the next part.
        let next = self.bytes[..self.head_size].to_vec();
        Some(std::mem::replace(&mut self.bytes, next))
    }
}

/// Adds the items of a further part to a value; for a string, its bytes.
///
/// # Errors
/// When the part is not a value, is of another type, or repeats an item that is already in `value`. `value`
/// is lost then.
pub fn append_part(value: Value, part: &[u8]) -> Result<Value, ValueFault> {
    let mut reader = Reader { bytes: part, at: 0 };
    let begun = begin(&mut reader)?;
    let begun = begun.filter(|begun| begun.value.as_ref().type_name() == value.as_ref().type_name());
    let Begun { kind, left, .. } = begun.ok_or(ValueFault::Contents(HEADER_SIZE))?;
    let append_text = |mut text: Vec<u8>| {
        let more = &part[reader.at..];
        if text.len() + more.len() > STRING_MAX {
            return Err(ValueFault::Contents(part.len()));
        }
        let length = text.len() + more.len();
        super::long_string::reserve(&mut text, length);
        text.extend_from_slice(more);
        Ok(Value::Bytes(text))
    };
    match value {
        Value::Int(number) => return append_text(itoa::Buffer::new().format(number).as_bytes().to_vec()),
        Value::Bytes(text) => return append_text(text),
        Value::Json(_) => return Err(ValueFault::Contents(HEADER_SIZE)),
        Value::Hash(_)
        | Value::List(_)
        | Value::Set(_)
        | Value::SortedSet(_)
        | Value::Stream(_)
        | Value::Extension(_) => {}
    }
    read_items(Begun { kind, value, left }, Reader { bytes: &part[reader.at..], at: 0 })
}

/// The number of items that the first bytes of a collection announce.
pub(crate) fn item_count(bytes: &[u8]) -> Option<u64> {
    Reader { bytes, at: HEADER_SIZE }.array().map(u64::from_le_bytes)
}

/// Whether these bytes are a sorted set in which a score is -0.
pub(crate) fn has_negative_zero(bytes: &[u8]) -> bool {
    let mut reader = Reader { bytes, at: HEADER_SIZE + COUNT_SIZE };
    let mut scores = std::iter::from_fn(|| reader.array().filter(|_| reader.item().is_some()));
    bytes.starts_with(&header_of(Kind::SortedSet)) && scores.any(|score| score == (-0f64).to_le_bytes())
}

/// The string's contents when these bytes are the value of a string, otherwise `None`.
pub(crate) fn as_string(bytes: &[u8]) -> Option<&[u8]> {
    bytes.strip_prefix(&header_of(Kind::String)).filter(|text| text.len() <= STRING_MAX)
}

/// Calls `each` with every field of an encoded hash, or with every member of an encoded set or sorted set.
/// Stops at the first invalid bytes.
pub(crate) fn each_name(value: &[u8], mut each: impl FnMut(&[u8])) {
    let mut reader = Reader { bytes: value, at: HEADER_SIZE + COUNT_SIZE };
    let Some(kind) = value.get(1).copied().and_then(Kind::from_byte) else { return };
    while let Some(name) = next_name(kind, &mut reader) {
        each(name);
    }
}

/// Calls `each` with the bytes of every item of a value or a part, and whether the order of the items
/// matters. A string's items are its blocks of 4 KiB.
pub(crate) fn each_item(value: &[u8], mut each: impl FnMut(&[u8], bool)) {
    let mut reader = Reader { bytes: value, at: HEADER_SIZE + COUNT_SIZE };
    match value.get(1).copied().and_then(Kind::from_byte) {
        None => {}
        Some(Kind::String) => value[HEADER_SIZE..].chunks(4096).for_each(|block| each(block, true)),
        Some(Kind::List | Kind::Json | Kind::Extension(_)) => {
            std::iter::from_fn(|| reader.item()).for_each(|element| each(element, true))
        }
        Some(Kind::Stream) => {
            std::iter::from_fn(|| reader.item()).for_each(|item| each(replicated_part(item), true))
        }
        Some(kind @ (Kind::Hash | Kind::ExpiringHash | Kind::Set | Kind::SortedSet)) => {
            let mut start = reader.at;
            while next_name(kind, &mut reader).is_some() {
                each(&value[std::mem::replace(&mut start, reader.at)..reader.at], false);
            }
        }
    }
}

/// The type and the items of an encoded value of an extension type, or of any part of such a value. Returns
/// `None` for other types, and if the bytes are truncated.
pub fn extension_items(value: &[u8]) -> Option<(&'static TypeInfo, Vec<&[u8]>)> {
    let mut reader = Reader { bytes: value, at: 0 };
    let [version, kind] = reader.array()?;
    let Kind::Extension(info) = known_kind(version, kind)? else { return None };
    let count = u64::from_le_bytes(reader.array()?);
    Some((info, (0..count).map(|_| reader.item()).collect::<Option<_>>()?))
}

fn next_name<'a>(kind: Kind, reader: &mut Reader<'a>) -> Option<&'a [u8]> {
    match kind {
        Kind::Hash => reader.item().filter(|_| reader.item().is_some()),
        Kind::ExpiringHash => {
            reader.item().filter(|_| reader.take(EXPIRY_SIZE).is_some() && reader.item().is_some())
        }
        Kind::Set => reader.item(),
        Kind::SortedSet => reader.take(SCORE_SIZE).and_then(|_| reader.item()),
        Kind::String | Kind::List | Kind::Stream | Kind::Json | Kind::Extension(_) => None,
    }
}

/// Number of bytes that [`encode`] writes for a value.
pub fn encoded_len(value: ValueRef<'_>) -> u64 {
    let items = match value {
        ValueRef::String(string) => return (HEADER_SIZE + string.len()) as u64,
        ValueRef::Hash(hash) => {
            let expiry = if hash.volatile_len() > 0 { EXPIRY_SIZE } else { 0 };
            let each = hash.iter().map(|(field, value)| 2 * LENGTH_SIZE + expiry + field.len() + value.len());
            each.sum::<usize>()
        }
        ValueRef::List(list) => list.iter().map(|element| LENGTH_SIZE + element.len()).sum(),
        ValueRef::Set(set) => set.iter().map(|member| LENGTH_SIZE + member.len()).sum(),
        ValueRef::SortedSet(set) => {
            set.iter_from(0).map(|(member, _)| SCORE_SIZE + LENGTH_SIZE + member.len()).sum()
        }
        ValueRef::Stream(stream) => {
            let mut bytes = 0;
            stream.items(|item| bytes += LENGTH_SIZE + item.len());
            bytes
        }
        ValueRef::Json(json) => LENGTH_SIZE + json.text_bytes(),
        ValueRef::Extension(value) => value.items().map(|item| LENGTH_SIZE + item.len()).sum(),
    };
    (HEADER_SIZE + COUNT_SIZE + items) as u64
}

/// Reads from bytes that may be incomplete. Each method returns `None` when they end too early.
struct Reader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let end = self.at.checked_add(length)?;
        let taken = self.bytes.get(self.at..end)?;
        self.at = end;
        Some(taken)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.first_chunk().copied()
    }

    fn item(&mut self) -> Option<&'a [u8]> {
        let length = u32::from_le_bytes(self.array()?);
        self.take(length as usize)
    }
}

/// A value whose decoding has begun but is not complete.
struct Begun {
    kind: Kind,
    value: Value,
    /// Number of items still to come; 0 for a string, which has no items.
    left: u64,
}

/// Reads the items that a collection still lacks. They must end where the bytes end.
fn read_items(
    Begun { kind, mut value, mut left }: Begun,
    mut reader: Reader<'_>,
) -> Result<Value, ValueFault> {
    match &mut value {
        Value::SortedSet(set) => set.expect(left as usize),
        Value::Hash(hash) if kind == Kind::Hash && hash.is_empty() => {
            // Read one field more than the small encoding of a hash can hold. The remaining fields are
            // inserted into a table one by one.
            let first = left.min(HASH_MAX_LISTPACK_ENTRIES.get() as u64 + 1);
            let pair = |_| {
                let start = reader.at;
                reader.item().and_then(|field| Some((field, reader.item()?))).ok_or(ValueFault::Length(start))
            };
            let pairs = (0..first).map(pair).collect::<Result<SmallVec<_, 16>, _>>()?;
            if hash.set_all(pairs.iter().copied()) < pairs.len() {
                return Err(ValueFault::Contents(reader.at));
            }
            left -= first;
        }
        Value::Int(_)
        | Value::Bytes(_)
        | Value::Hash(_)
        | Value::List(_)
        | Value::Set(_)
        | Value::Stream(_)
        | Value::Json(_)
        | Value::Extension(_) => {}
    }
    for _ in 0..left {
        let start = reader.at;
        if !item(kind, &mut value, &mut reader).ok_or(ValueFault::Length(start))? {
            return Err(ValueFault::Contents(reader.at));
        }
    }
    if reader.at < reader.bytes.len() {
        return Err(ValueFault::Length(reader.at));
    }
    Ok(value)
}

/// Reads the header before the items; `None` when the bytes end within it.
fn begin(reader: &mut Reader<'_>) -> Result<Option<Begun>, ValueFault> {
    let Some([version, kind]) = reader.array() else { return Ok(None) };
    let kind = known_kind(version, kind).ok_or(ValueFault::Unknown { version, kind })?;
    let value = match kind {
        Kind::String => return Ok(Some(Begun { kind, value: Value::Bytes(Vec::new()), left: 0 })),
        Kind::Hash | Kind::ExpiringHash => Value::Hash(Hash::default()),
        Kind::List => Value::List(List::default()),
        Kind::Set => Value::Set(Set::default()),
        Kind::SortedSet => Value::SortedSet(SortedSet::default()),
        Kind::Stream => Value::Stream(Box::default()),
        Kind::Json => Value::Json(Json::default()),
        Kind::Extension(info) => {
            let registration = extension_types::with_number(info.number.into());
            Value::Extension((registration.expect("the kind came from this list").empty)())
        }
    };
    match reader.array().map(u64::from_le_bytes) {
        Some(count) if count == 0 || count > 1 && kind == Kind::Json => {
            Err(ValueFault::Contents(HEADER_SIZE + COUNT_SIZE))
        }
        Some(left) => Ok(Some(Begun { kind, value, left })),
        None => Ok(None),
    }
}

/// Reads one item into the collection. Returns `None` if the item is truncated, and `false` if it is invalid,
/// such as a duplicate or a NaN score.
fn item(kind: Kind, value: &mut Value, reader: &mut Reader<'_>) -> Option<bool> {
    Some(match value {
        Value::Hash(hash) if kind == Kind::ExpiringHash => {
            let (field, at_ms, value) = (reader.item()?, u64::from_le_bytes(reader.array()?), reader.item()?);
            hash.set(field, value) && (at_ms == 0 || hash.set_expiry(field, Some(at_ms)))
        }
        Value::Hash(hash) => hash.set(reader.item()?, reader.item()?),
        Value::List(list) => {
            list.push(ListEnd::Right, reader.item()?);
            true
        }
        Value::Set(set) => set.add(reader.item()?),
        Value::SortedSet(set) => {
            let (score, member) = (f64::from_le_bytes(reader.array()?), reader.item()?);
            !score.is_nan() && set.add(member, score) == Added::New
        }
        Value::Stream(stream) => stream.add_item(reader.item()?),
        Value::Json(json) => Json::parse_stored(reader.item()?).map(|read| *json = read).is_ok(),
        Value::Extension(value) => value.push_item(reader.item()?).is_ok(),
        Value::Int(_) | Value::Bytes(_) => unreachable!("strings have no items"),
    })
}

/// Reads a value.
///
/// # Errors
/// When the bytes are not a valid value.
pub fn decode(bytes: &[u8]) -> Result<Value, ValueFault> {
    if let Some(text) = as_string(bytes) {
        return Ok(Value::string(text));
    }
    let mut reader = Reader { bytes, at: 0 };
    let begun = begin(&mut reader)?.ok_or(ValueFault::Length(0))?;
    if begun.kind == Kind::String {
        // `as_string` has refused this string, so it must be too long.
        return Err(ValueFault::Contents(bytes.len()));
    }
    read_items(begun, reader)
}

#[cfg(test)]
mod tests;
