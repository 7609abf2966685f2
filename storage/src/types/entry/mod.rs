//! A key with its value, in one block. The block's bytes hold the key, its expiry and, if the value is a
//! short string, the value. Any other value is in the block's header.
//!
//! ```text
//! bytes  = lead u8 | key length, if long | expiry, if any | key | value, if a small string
//! lead   = EXPIRES | INTEGER | key length (63: it is long and follows in LEB128)
//! expiry = 40 bits of milliseconds since 2026, big endian; any other time is 0xff | u64 since 1970
//! word   = when the key was last used, and how often: see `last_use`
//! ```

/// The entry of a value that is, or may become, cold as a whole.
mod cooling;

use std::cell::Cell;
use std::ops::Range;

use super::cold_value::ColdValue;
use super::heap_block::{HEAP_BLOCK_MAX, HeapBlock, Kind, ShortBlockWord, SmallOrLarge, Word};
use super::packed::{Integer, Length, take_length};
use super::relocation::{Progress, Relocation};
use super::table::Keyed;
use super::value::STRING_MAX;
use super::{
    Extension, Hash, Json, List, Set, SortedSet, Stream, StringRef, Value, ValueRef, extension_types,
    long_string,
};

/// Longest string, in bytes, that is stored in the bytes of its key's block. A longer one has a vector of its
/// own, which can grow without being moved each time.
const INLINE_MAX: usize = 1024;
const EXPIRES: u8 = 0x80;
/// A flag in the entry's first byte. It means that the value is stored as a binary integer, in as few bytes
/// as it needs.
const INTEGER: u8 = 0x40;
const LONG_KEY: u8 = 0x3f;
/// Longest key, in bytes, whose block can also hold a string.
const INLINE_KEY_MAX: usize = u16::MAX as usize - INLINE_MAX - FRONT_MAX;
/// Maximum number of bytes that precede the key in an entry's block.
const FRONT_MAX: usize = 15;
/// The base of the short encoding of expiry times: 1 January 2026, in ms since 1970. The short encoding
/// covers times up to 2060.
const SHORT_EXPIRY_BASE_MS: u64 = 1_767_225_600_000;
/// The first byte of an expiry time that does not fit the short encoding.
const LONG_EXPIRY: u8 = 0xff;

/// A value that is stored in the header of its key's block, and not inline in the block's bytes.
pub(crate) enum HeaderValue {
    /// A string that is long, or was changed in place.
    #[expect(clippy::box_collection, reason = "one word, as all others are, so that a header is two")]
    Text(Box<Vec<u8>>),
    Hash(Hash),
    List(List),
    Set(Set),
    SortedSet(SortedSet),
    Stream(Box<Stream>),
    Json(Json),
    Extension(Extension),
}

/// The header of a key's block.
enum Header {
    Warm(HeaderValue),
    Cold(Box<ColdValue>),
}

const _: () = assert!(size_of::<Header>() == 16 && size_of::<Entry>() == 8);

impl HeaderValue {
    /// Takes over a value.
    pub(crate) fn of(value: Value) -> Self {
        match value {
            Value::Int(number) => Self::Text(Box::new(number.to_string().into_bytes())),
            Value::Bytes(bytes) => Self::Text(Box::new(bytes)),
            Value::Hash(hash) => Self::Hash(hash),
            Value::List(list) => Self::List(list),
            Value::Set(set) => Self::Set(set),
            Value::SortedSet(set) => Self::SortedSet(set),
            Value::Stream(stream) => Self::Stream(stream),
            Value::Json(json) => Self::Json(json),
            Value::Extension(value) => Self::Extension(value),
        }
    }

    /// An empty value of the same type.
    pub(crate) fn empty(&self) -> Self {
        match self {
            Self::Text(_) => Self::Text(Box::default()),
            Self::Hash(_) => Self::Hash(Hash::default()),
            Self::List(_) => Self::List(List::default()),
            Self::Set(_) => Self::Set(Set::default()),
            Self::SortedSet(_) => Self::SortedSet(SortedSet::default()),
            Self::Stream(_) => Self::Stream(Box::default()),
            Self::Json(_) => Self::Json(Json::default()),
            Self::Extension(value) => {
                let registration = extension_types::with_number(value.info().number.into());
                Self::Extension((registration.expect("a stored value has a known type").empty)())
            }
        }
    }

    /// Borrows the value.
    pub(crate) fn as_ref(&self) -> ValueRef<'_> {
        match self {
            Self::Text(text) => ValueRef::String(StringRef::Bytes(text)),
            Self::Hash(hash) => ValueRef::Hash(hash),
            Self::List(list) => ValueRef::List(list),
            Self::Set(set) => ValueRef::Set(set),
            Self::SortedSet(set) => ValueRef::SortedSet(set),
            Self::Stream(stream) => ValueRef::Stream(stream),
            Self::Json(json) => ValueRef::Json(json),
            Self::Extension(value) => ValueRef::Extension(value),
        }
    }

    /// Memory of the value in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        match self {
            Self::Text(text) => size_of::<Vec<u8>>() + long_string::memory_bytes(text),
            Self::Hash(hash) => hash.memory_bytes(),
            Self::List(list) => list.memory_bytes(),
            Self::Set(set) => set.memory_bytes(),
            Self::SortedSet(set) => set.memory_bytes(),
            Self::Stream(stream) => stream.memory_bytes(),
            Self::Json(json) => json.memory_bytes(),
            Self::Extension(value) => value.memory_bytes(),
        }
    }
}

/// A key with its value, expiry and last use.
pub(crate) struct Entry(SmallOrLarge<(), Header, ShortBlockWord, Cell<u32>>);

impl Keyed for Entry {
    fn key(&self) -> &[u8] {
        let bytes = self.bytes();
        &bytes[Parts::of(bytes).key]
    }

    fn prefetch(&self) {
        self.0.prefetch();
    }
}

/// The positions of the expiry time, the key and the value within an entry's bytes.
struct Parts {
    /// Where the expiry is, or where it would be inserted.
    expiry_at: usize,
    key: Range<usize>,
}

impl Parts {
    fn of(bytes: &[u8]) -> Self {
        let lead = bytes[0];
        let (length, header) = match lead & LONG_KEY {
            LONG_KEY => take_length(&bytes[1..]),
            length => (usize::from(length), 0),
        };
        let expiry_at = 1 + header;
        let key_at = match lead & EXPIRES {
            0 => expiry_at,
            _ => expiry_at + if bytes[expiry_at] == LONG_EXPIRY { 9 } else { 5 },
        };
        Self { expiry_at, key: key_at..key_at + length }
    }
}

/// The bytes before a key, built without a heap allocation.
#[derive(Default)]
struct Front {
    bytes: [u8; FRONT_MAX],
    used: usize,
}

impl Front {
    fn new(key: &[u8], expires_at_ms: Option<u64>, is_integer: bool) -> Self {
        let mut front = Self { bytes: [0; FRONT_MAX], used: 1 };
        front.bytes[0] = if is_integer { INTEGER } else { 0 };
        if key.len() < usize::from(LONG_KEY) {
            front.bytes[0] |= key.len() as u8;
        } else {
            front.bytes[0] |= LONG_KEY;
            front.add(Length::of(key.len()).bytes());
        }
        if let Some(at_ms) = expires_at_ms {
            front.bytes[0] |= EXPIRES;
            front.add_expiry(at_ms);
        }
        front
    }

    fn add_expiry(&mut self, at_ms: u64) {
        match at_ms.wrapping_sub(SHORT_EXPIRY_BASE_MS).to_be_bytes() {
            [0, 0, 0, short @ ..] if short[0] != LONG_EXPIRY => self.add(&short),
            _ => {
                self.add(&[LONG_EXPIRY]);
                self.add(&at_ms.to_le_bytes());
            }
        }
    }

    #[inline]
    fn add(&mut self, bytes: &[u8]) {
        self.bytes[self.used..self.used + bytes.len()].copy_from_slice(bytes);
        self.used += bytes.len();
    }

    fn bytes(&self) -> &[u8] {
        &self.bytes[..self.used]
    }
}

impl Entry {
    /// A key that holds a string.
    pub(crate) fn with_string(
        key: &[u8],
        string: StringRef<'_>,
        expires_at_ms: Option<u64>,
        last_use: u32,
    ) -> Self {
        let small = |value: &[u8], is_integer| {
            let front = Front::new(key, expires_at_ms, is_integer);
            let word = ShortBlockWord(last_use.into());
            Self(SmallOrLarge::small(HeapBlock::new((), word, &[front.bytes(), key, value])))
        };
        let is_key_short = key.len() <= INLINE_KEY_MAX;
        match string {
            StringRef::Int(number) if is_key_short => small(Integer::of(number).bytes(), true),
            StringRef::Bytes(bytes) if is_key_short && bytes.len() <= INLINE_MAX => small(bytes, false),
            _ => {
                let text = Box::new(string.bytes(&mut itoa::Buffer::new()).to_vec());
                Self::with_header_value(key, HeaderValue::Text(text), expires_at_ms, last_use)
            }
        }
    }

    /// A key whose value is not in the bytes of the key's block: a collection or a long string.
    pub(crate) fn with_header_value(
        key: &[u8],
        value: HeaderValue,
        expires_at_ms: Option<u64>,
        last_use: u32,
    ) -> Self {
        Self::with_header(key, Header::Warm(value), expires_at_ms, last_use)
    }

    fn with_header(key: &[u8], header: Header, expires_at_ms: Option<u64>, last_use: u32) -> Self {
        let front = Front::new(key, expires_at_ms, false);
        Self(SmallOrLarge::large(HeapBlock::new(header, Cell::new(last_use), &[front.bytes(), key])))
    }

    /// A key that holds this value.
    pub(crate) fn with_value(key: &[u8], value: Value, expires_at_ms: Option<u64>, last_use: u32) -> Self {
        let value = match value {
            Value::Int(number) => {
                return Self::with_string(key, StringRef::Int(number), expires_at_ms, last_use);
            }
            Value::Bytes(bytes) if bytes.len() <= INLINE_MAX => {
                return Self::with_string(key, StringRef::Bytes(&bytes), expires_at_ms, last_use);
            }
            value => HeaderValue::of(value),
        };
        Self::with_header_value(key, value, expires_at_ms, last_use)
    }

    /// The same entry under another key.
    pub(crate) fn renamed(self, key: &[u8]) -> Self {
        let expires_at_ms = self.expires_at_ms();
        let last_use = self.last_use();
        if let Some(string) = self.inline_string() {
            return Self::with_string(key, string, expires_at_ms, last_use);
        }
        match self.0.take() {
            Kind::Large(block) => Self::with_header(key, block.into_header(), expires_at_ms, last_use),
            Kind::Small(_) => unreachable!("only strings are in their key's block"),
        }
    }

    /// The value, without its key.
    pub(crate) fn into_value(self) -> Value {
        if let Some(string) = self.inline_string() {
            return Value::string(string.bytes(&mut itoa::Buffer::new()));
        }
        match self.0.take() {
            Kind::Large(block) => match block.into_header() {
                Header::Warm(HeaderValue::Text(text)) => Value::Bytes(*text),
                Header::Warm(HeaderValue::Hash(hash)) => Value::Hash(hash),
                Header::Warm(HeaderValue::List(list)) => Value::List(list),
                Header::Warm(HeaderValue::Set(set)) => Value::Set(set),
                Header::Warm(HeaderValue::SortedSet(set)) => Value::SortedSet(set),
                Header::Warm(HeaderValue::Stream(stream)) => Value::Stream(stream),
                Header::Warm(HeaderValue::Json(json)) => Value::Json(json),
                Header::Warm(HeaderValue::Extension(value)) => Value::Extension(value),
                Header::Cold(mut cold) => cold.take_value(),
            },
            Kind::Small(_) => unreachable!("only strings are in their key's block"),
        }
    }

    fn bytes(&self) -> &[u8] {
        match self.0.view() {
            Kind::Small(block) => block.bytes(),
            Kind::Large(block) => block.bytes(),
        }
    }

    /// When the key expires, in ms since 1970; `None` when it does not.
    #[inline]
    pub(crate) fn expires_at_ms(&self) -> Option<u64> {
        let bytes = self.bytes();
        if bytes[0] & EXPIRES == 0 {
            return None;
        }
        match &bytes[Parts::of(bytes).expiry_at..] {
            [LONG_EXPIRY, long @ ..] => long.first_chunk().map(|at_ms| u64::from_le_bytes(*at_ms)),
            short => {
                let [a, b, c, d, e] = *short.first_chunk()?;
                Some(SHORT_EXPIRY_BASE_MS + u64::from_be_bytes([0, 0, 0, a, b, c, d, e]))
            }
        }
    }

    /// The earliest expiry of a hash's fields, or of a stream's idempotency records, in ms since 1970; `None`
    /// when the value has nothing that expires separately.
    pub(crate) fn next_field_expiry_ms(&self) -> Option<u64> {
        match self.0.view() {
            Kind::Large(block) => match block.header() {
                Header::Warm(HeaderValue::Hash(hash)) => hash.next_expiry_ms(),
                Header::Warm(HeaderValue::Stream(stream)) => stream.idempotency()?.expiries_ms().next(),
                _ => None,
            },
            Kind::Small(_) => None,
        }
    }

    /// Sets or removes the key's expiry.
    pub(crate) fn set_expiry(&mut self, expires_at_ms: Option<u64>) {
        fn change<H, W: Word, const TAG: usize>(
            block: &mut HeapBlock<H, W, TAG>,
            expires_at_ms: Option<u64>,
        ) {
            let parts = Parts::of(block.bytes());
            let mut expiry = Front::default();
            expires_at_ms.inspect(|at_ms| expiry.add_expiry(*at_ms));
            block.splice(parts.expiry_at..parts.key.start, &[expiry.bytes()]);
            let lead = &mut block.bytes_mut()[0];
            *lead = if expires_at_ms.is_some() { *lead | EXPIRES } else { *lead & !EXPIRES };
        }
        match self.0.view_mut() {
            Kind::Small(block) => change(block, expires_at_ms),
            Kind::Large(block) => change(block, expires_at_ms),
        }
    }

    fn used(&self) -> &Cell<u32> {
        match self.0.view() {
            Kind::Small(block) => &block.word().0,
            Kind::Large(block) => block.word(),
        }
    }

    /// When the key was last used and how often, packed into one `u32` as the module `last_use` describes.
    pub(crate) fn last_use(&self) -> u32 {
        self.used().get()
    }

    /// Sets the packed access time and frequency that `last_use` returns.
    pub(crate) fn set_last_use(&self, word: u32) {
        // Written only when it changes, so that a second read within the same second does not write to the
        // key's memory.
        if self.last_use() != word {
            self.used().set(word);
        }
    }

    /// The value. A cold value is read, and stays cached; see [`Self::read`] for a single use.
    #[inline]
    pub(crate) fn value(&self) -> ValueRef<'_> {
        match self.0.view() {
            Kind::Small(block) => ValueRef::String(string_in(block.bytes())),
            Kind::Large(block) => match block.header() {
                Header::Warm(value) => value.as_ref(),
                Header::Cold(cold) => cold.cached(),
            },
        }
    }

    /// The value, if it is a string in the bytes of the key's block.
    fn inline_string(&self) -> Option<StringRef<'_>> {
        if let Kind::Small(block) = self.0.view() { Some(string_in(block.bytes())) } else { None }
    }

    /// Whether the value is a string in memory.
    pub(crate) fn is_string(&self) -> bool {
        match self.0.view() {
            Kind::Small(_) => true,
            Kind::Large(block) => matches!(block.header(), Header::Warm(HeaderValue::Text(_))),
        }
    }

    /// The encoding that OBJECT ENCODING reports. As in Redis, a string that was changed in place is
    /// `raw`, whatever its length.
    pub(crate) fn encoding(&self) -> &'static str {
        match self.0.view() {
            Kind::Large(block) if matches!(block.header(), Header::Warm(HeaderValue::Text(_))) => "raw",
            _ => self.value().encoding(),
        }
    }

    /// Mutable access to the value; `None` for a string in the bytes of the key's block. A cold value is
    /// moved back into memory first, so the entry's size may change even if the caller changes nothing.
    #[inline]
    pub(crate) fn header_value_mut(&mut self) -> Option<&mut HeaderValue> {
        if self.cold_value().is_some() {
            self.warm();
        }
        let Kind::Large(block) = self.0.view_mut() else { return None };
        let Header::Warm(value) = block.header_mut() else { unreachable!("the value has been warmed") };
        Some(value)
    }

    /// Replaces the value, whatever its type, by this string, and sets the expiry. Uses the block's
    /// memory again where possible.
    pub(crate) fn set_string(&mut self, key: &[u8], string: StringRef<'_>, expires_at_ms: Option<u64>) {
        let integer;
        let (value, kind) = match string {
            StringRef::Int(number) => {
                integer = Integer::of(number);
                (integer.bytes(), INTEGER)
            }
            StringRef::Bytes(bytes) => (bytes, 0),
        };
        match self.0.view_mut() {
            // The key in front of the value stays as it is.
            Kind::Small(block) if value.len() <= INLINE_MAX => {
                let value_at = Parts::of(block.bytes()).key.end;
                block.splice(value_at..block.len(), &[value]);
                let lead = &mut block.bytes_mut()[0];
                *lead = (*lead & !INTEGER) | kind;
            }
            _ => {
                *self = Self::with_string(key, string, expires_at_ms, self.last_use());
                return;
            }
        }
        if self.expires_at_ms() != expires_at_ms {
            self.set_expiry(expires_at_ms);
        }
    }

    /// Overwrites a string from `offset` on with `bytes`; a gap before `offset` is filled with zeros. The
    /// value must be a string, and its new length must not exceed [`STRING_MAX`].
    pub(crate) fn splice_string(&mut self, key: &[u8], offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        if let Some(string) = self.inline_string() {
            // A string that was changed in place once will probably be changed again. So it moves to a vector
            // of its own, and the key's block keeps its size.
            let text = string.bytes(&mut itoa::Buffer::new()).to_vec();
            *self = Self::with_header_value(
                key,
                HeaderValue::Text(Box::new(text)),
                self.expires_at_ms(),
                self.last_use(),
            );
        }
        let Some(HeaderValue::Text(text)) = self.header_value_mut() else {
            unreachable!("only strings are spliced")
        };
        if text.len() < end {
            long_string::reserve(text, end);
            text.resize(end, 0);
        }
        text[offset..end].copy_from_slice(bytes);
    }

    /// Moves the key and its value to newly allocated memory.
    pub(crate) fn relocate(&mut self, relocation: &mut Relocation) -> Progress {
        match self.0.view_mut() {
            Kind::Small(block) => relocation.block(block),
            Kind::Large(block) => {
                match block.header_mut() {
                    Header::Warm(HeaderValue::Text(text)) => {
                        relocation.vec(text);
                        relocation.boxed(text);
                    }
                    Header::Warm(HeaderValue::Hash(hash)) => hash.relocate(relocation)?,
                    Header::Warm(HeaderValue::List(list)) => list.relocate(relocation)?,
                    Header::Warm(HeaderValue::Set(set)) => set.relocate(relocation)?,
                    Header::Warm(HeaderValue::SortedSet(set)) => set.relocate(relocation)?,
                    Header::Warm(HeaderValue::Stream(stream)) => stream.relocate(relocation)?,
                    Header::Warm(HeaderValue::Json(json)) => json.relocate(relocation)?,
                    Header::Warm(HeaderValue::Extension(value)) => {
                        relocation.indexes(value.item_count(), |relocation, index| {
                            relocation.admits(value.relocate_item(index));
                            Ok(())
                        })?;
                        value.relocate_boxes();
                    }
                    Header::Cold(_) => {}
                }
                relocation.block(block);
            }
        }
        Ok(())
    }

    /// Memory of the entry with its value, in bytes. It is computed without iterating over the value.
    pub(crate) fn memory_bytes(&self) -> usize {
        match self.0.view() {
            Kind::Small(block) => block.memory_bytes(),
            Kind::Large(block) => {
                block.memory_bytes()
                    + match block.header() {
                        Header::Warm(value) => value.memory_bytes(),
                        // A cached copy is counted by the cold store.
                        Header::Cold(_) => size_of::<ColdValue>(),
                    }
            }
        }
    }

    /// Bytes of the value that are in cold files.
    #[inline]
    pub(crate) fn cold_bytes(&self) -> usize {
        let Kind::Large(block) = self.0.view() else { return 0 };
        match block.header() {
            Header::Warm(HeaderValue::List(list)) => list.cold_bytes(),
            Header::Warm(HeaderValue::Stream(stream)) => stream.cold_bytes(),
            Header::Warm(_) => 0,
            Header::Cold(cold) => cold.bytes(),
        }
    }

    /// The memory that the entry would take if nothing were cold, in bytes.
    pub(crate) fn data_bytes(&self) -> usize {
        self.memory_bytes() + self.cold_bytes()
    }
}

/// The string in the bytes of a small block.
#[inline]
fn string_in(bytes: &[u8]) -> StringRef<'_> {
    let value = &bytes[Parts::of(bytes).key.end..];
    match bytes[0] & INTEGER {
        0 => StringRef::Bytes(value),
        _ => StringRef::Int(Integer::value(value)),
    }
}

const _: () = assert!(STRING_MAX <= HEAP_BLOCK_MAX);

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn text_of(entry: &Entry) -> Vec<u8> {
        match entry.value() {
            ValueRef::String(string) => string.bytes(&mut itoa::Buffer::new()).to_vec(),
            _ => panic!("no string"),
        }
    }

    #[test]
    fn a_key_of_16_and_a_value_of_100_bytes_take_123_and_an_expiry_five_more() {
        let bytes =
            |at_ms| Entry::with_string(&[b'k'; 16], StringRef::Bytes(&[b'v'; 100]), at_ms, 0).memory_bytes();
        assert_eq!([None, Some(SHORT_EXPIRY_BASE_MS + (1 << 39)), Some(1)].map(bytes), [123, 128, 132]);
        let entry = Entry::with_string(&[b'k'; 16], StringRef::Int(1_000_000), None, 0);
        assert_eq!(entry.memory_bytes(), 26);
        let entry = Entry::with_header_value(&[b'k'; 16], HeaderValue::Set(Set::default()), None, 0);
        assert_eq!(entry.memory_bytes(), 24 + 1 + 16 + Set::default().memory_bytes());
    }

    #[test]
    fn a_string_changed_in_place_is_raw_until_it_is_set_again() {
        let mut entry = Entry::with_string(b"k", StringRef::Int(7), Some(9), 3);
        assert_eq!(entry.encoding(), "int");
        entry.splice_string(b"k", 1, b"1");
        assert_eq!((entry.encoding(), text_of(&entry)), ("raw", b"71".to_vec()));
        entry = entry.renamed(b"l");
        assert_eq!((entry.encoding(), entry.expires_at_ms(), entry.last_use()), ("raw", Some(9), 3));
        entry.set_string(b"l", StringRef::Bytes(b"short"), None);
        assert_eq!(entry.encoding(), "embstr");
        entry.set_string(b"l", StringRef::Bytes(&[b'x'; 45]), None);
        assert_eq!(entry.encoding(), "raw");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(if cfg!(miri) { 4 } else { 256 }))]
        #[test]
        fn an_entry_keeps_its_key_value_expiry_and_last_use(
            key_length in prop::sample::select(vec![0usize, 1, 62, 63, 64, 200, 20_000, INLINE_KEY_MAX, INLINE_KEY_MAX + 1, 70_000]),
            steps in prop::collection::vec((0..9u8, any::<u32>(), 0..1_500usize), 1..20)
        ) {
            let key: Vec<u8> = (0..key_length).map(|byte| byte as u8).collect();
            let mut entry = Entry::with_string(&key, StringRef::Int(-5), None, 1);
            let (mut text, mut expiry, mut used) = (b"-5".to_vec(), None, 1);
            for (action, number, length) in steps {
                match action {
                    0 => {
                        text = vec![b'x'; length];
                        entry.set_string(&key, StringRef::of(&text), expiry);
                    }
                    1 => {
                        text = number.to_string().into_bytes();
                        expiry = Some(u64::from(number) << 9);
                        entry.set_string(&key, StringRef::of(&text), expiry);
                    }
                    2 => {
                        expiry = (number % 2 == 0).then_some(u64::from(number));
                        entry.set_expiry(expiry);
                    }
                    3 => {
                        used = number;
                        entry.set_last_use(used);
                    }
                    4 => {
                        let offset = number as usize % 1_200;
                        let bytes = vec![b'y'; length % 70];
                        text.resize(text.len().max(offset + bytes.len()), 0);
                        text[offset..offset + bytes.len()].copy_from_slice(&bytes);
                        entry.splice_string(&key, offset, &bytes);
                    }
                    7 => {
                        let limit_ms = SHORT_EXPIRY_BASE_MS + u64::from(number % 3) * (0xff << 31);
                        expiry = Some(limit_ms - 1 + length as u64 % 2);
                        entry.set_expiry(expiry);
                    }
                    8 => {
                        let bytes = entry.memory_bytes();
                        entry.relocate(&mut Relocation::default()).unwrap();
                        prop_assert_eq!(entry.memory_bytes(), bytes);
                    }
                    5 => entry = entry.renamed(b"other").renamed(&key),
                    _ => entry = Entry::with_value(&key, Value::Bytes(text.clone()), expiry, used),
                }
                prop_assert_eq!(entry.key(), &key[..]);
                prop_assert_eq!(text_of(&entry), text.clone());
                prop_assert_eq!((entry.expires_at_ms(), entry.last_use()), (expiry, used));
            }
        }
    }
}
