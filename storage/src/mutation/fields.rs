//! The types of mutations' fields. A field's type alone decides how the field is written, read and shown.

use std::borrow::Cow;

use holdfast_ids::DatabaseId;
use serde::Deserialize;
use serde::de::{self, SeqAccess};
use serde_bytes::Bytes;

use super::msgpack::Encoder;
use super::small_list::SmallList;
use crate::types::list::ListEnd;
use crate::types::stream::{Counters, StreamId};

/// A byte string: borrowed from the request or the record, or owned when a command computed it.
pub type Bin<'a> = Cow<'a, [u8]>;

/// How a write changes the key's expiry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expiry {
    /// The key has no expiry afterwards.
    Clear,
    /// The key keeps the expiry it has.
    Keep,
    /// The key expires at this wall-clock time, in milliseconds since 1970.
    At(u64),
}

/// Why a key was deleted. The offline tool, notifications and statistics use it; the resulting state is the
/// same.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeleteReason {
    /// A command deleted it.
    Command,
    /// Its expiry time had passed.
    Expired,
    /// It was evicted to free memory.
    Evicted,
}

/// What a field holds, for tools that print mutations.
#[derive(Clone, PartialEq, Debug)]
pub enum FieldValue<'m> {
    /// A key, value, field, member or name.
    Bytes(&'m [u8]),
    /// A number, or a time in milliseconds since 1970.
    Number(i128),
    /// A sorted set's score.
    Score(f64),
    /// The name of an enum variant, or a stream ID.
    Text(Cow<'static, str>),
    /// A list of such values.
    List(Vec<Self>),
    /// The field's value is not known.
    Unknown,
}

impl FieldValue<'_> {
    fn word(word: &'static str) -> Self {
        Self::Text(Cow::Borrowed(word))
    }

    fn id(id: StreamId) -> Self {
        Self::Text(Cow::Owned(id.to_string()))
    }
}

/// A type that a mutation's field can have.
pub(super) trait Field<'de>: Sized {
    /// How many elements of the mutation's array the field takes.
    const ELEMENTS: usize = 1;

    /// Writes the field's elements of the mutation's array.
    fn write(&self, out: &mut Encoder<'_>);

    /// Reads the field's elements of the mutation's array.
    fn read<A: SeqAccess<'de>>(elements: &mut Elements<'_, A>) -> Result<Self, A::Error>;

    /// The field's value, for tools that print mutations.
    fn value(&self) -> FieldValue<'_>;

    /// The field's bytes, if the field is of a type that can hold a key.
    fn as_key(&self) -> Option<&[u8]> {
        None
    }

    /// The most bytes that the field takes in a record.
    #[inline]
    fn bytes_max(&self) -> usize {
        Self::ELEMENTS * NUMBER_BYTES_MAX
    }
}

/// The most bytes that a number takes in a record.
const NUMBER_BYTES_MAX: usize = 9;
/// Maximum size of the length prefix of a byte string or an array, in bytes.
const LENGTH_BYTES_MAX: usize = 5;

/// Maximum encoded size of a list of byte strings, counting `more` extra bytes for each string.
fn list_bytes_max<'b>(strings: impl Iterator<Item = &'b Bin<'b>>, more: usize) -> usize {
    LENGTH_BYTES_MAX + strings.map(|bytes| bytes.bytes_max() + more).sum::<usize>()
}

/// Reads the elements of one mutation's array in order. If an element is missing, the error says which one.
pub(super) struct Elements<'f, A> {
    access: &'f mut A,
    taken: usize,
}

impl<'f, 'de, A: SeqAccess<'de>> Elements<'f, A> {
    pub(super) fn new(access: &'f mut A) -> Self {
        Self { access, taken: 0 }
    }

    pub(super) fn next<T: Deserialize<'de>>(&mut self) -> Result<T, A::Error> {
        let element = self.access.next_element()?;
        self.taken += 1;
        element.ok_or_else(|| {
            de::Error::invalid_length(self.taken - 1, &"a mutation with at least one more field")
        })
    }

    /// Reads a flat array of numbers in groups of `N`.
    fn groups_of<const N: usize>(&mut self) -> Result<Vec<[u64; N]>, A::Error> {
        let numbers: Vec<u64> = self.next()?;
        let (groups, rest) = numbers.as_chunks();
        if rest.is_empty() { Ok(groups.to_vec()) } else { Err(de::Error::custom("half a stream's ID")) }
    }
}

fn borrowed(bytes: &Bytes) -> Bin<'_> {
    Cow::Borrowed(&**bytes)
}

impl<'de> Field<'de> for Bin<'de> {
    #[inline(always)]
    fn write(&self, out: &mut Encoder<'_>) {
        out.bin(self);
    }

    fn read<A: SeqAccess<'de>>(elements: &mut Elements<'_, A>) -> Result<Self, A::Error> {
        elements.next::<&'de Bytes>().map(borrowed)
    }

    fn value(&self) -> FieldValue<'_> {
        FieldValue::Bytes(self)
    }

    fn as_key(&self) -> Option<&[u8]> {
        Some(self)
    }

    #[inline]
    fn bytes_max(&self) -> usize {
        self.len() + LENGTH_BYTES_MAX
    }
}

impl<'de> Field<'de> for SmallList<Bin<'de>> {
    fn write(&self, out: &mut Encoder<'_>) {
        out.array(self.len());
        self.iter().for_each(|bytes| out.bin(bytes));
    }

    fn read<A: SeqAccess<'de>>(elements: &mut Elements<'_, A>) -> Result<Self, A::Error> {
        let list: Vec<&'de Bytes> = elements.next()?;
        Ok(list.into_iter().map(borrowed).collect())
    }

    fn value(&self) -> FieldValue<'_> {
        FieldValue::List(self.iter().map(|bytes| FieldValue::Bytes(bytes)).collect())
    }

    fn bytes_max(&self) -> usize {
        list_bytes_max(self.iter(), 0)
    }
}

impl<'de> Field<'de> for SmallList<(Bin<'de>, Bin<'de>)> {
    fn write(&self, out: &mut Encoder<'_>) {
        out.array(self.len());
        for (first, second) in self {
            out.array(2);
            out.bin(first);
            out.bin(second);
        }
    }

    fn read<A: SeqAccess<'de>>(elements: &mut Elements<'_, A>) -> Result<Self, A::Error> {
        let pairs: Vec<(&'de Bytes, &'de Bytes)> = elements.next()?;
        Ok(pairs.into_iter().map(|(first, second)| (borrowed(first), borrowed(second))).collect())
    }

    fn value(&self) -> FieldValue<'_> {
        let pairs = self.iter().map(|(first, second)| [first, second].map(|bytes| FieldValue::Bytes(bytes)));
        FieldValue::List(pairs.map(|pair| FieldValue::List(pair.into())).collect())
    }

    fn bytes_max(&self) -> usize {
        list_bytes_max(self.iter().flat_map(|(first, second)| [first, second]), 1)
    }
}

impl<'de> Field<'de> for SmallList<(f64, Bin<'de>)> {
    fn write(&self, out: &mut Encoder<'_>) {
        out.array(self.len());
        for (score, member) in self {
            out.array(2);
            out.float(*score);
            out.bin(member);
        }
    }

    fn read<A: SeqAccess<'de>>(elements: &mut Elements<'_, A>) -> Result<Self, A::Error> {
        let entries: Vec<(f64, &'de Bytes)> = elements.next()?;
        Ok(entries.into_iter().map(|(score, member)| (score, borrowed(member))).collect())
    }

    fn value(&self) -> FieldValue<'_> {
        let entries =
            self.iter().map(|(score, member)| [FieldValue::Score(*score), FieldValue::Bytes(member)]);
        FieldValue::List(entries.map(|entry| FieldValue::List(entry.into())).collect())
    }

    fn bytes_max(&self) -> usize {
        list_bytes_max(self.iter().map(|(_, member)| member), 1 + NUMBER_BYTES_MAX)
    }
}

impl<'de> Field<'de> for u64 {
    fn write(&self, out: &mut Encoder<'_>) {
        out.uint(*self);
    }

    fn read<A: SeqAccess<'de>>(elements: &mut Elements<'_, A>) -> Result<Self, A::Error> {
        elements.next()
    }

    fn value(&self) -> FieldValue<'_> {
        FieldValue::Number((*self).into())
    }
}

impl<'de> Field<'de> for i64 {
    fn write(&self, out: &mut Encoder<'_>) {
        out.int(*self);
    }

    fn read<A: SeqAccess<'de>>(elements: &mut Elements<'_, A>) -> Result<Self, A::Error> {
        elements.next()
    }

    fn value(&self) -> FieldValue<'_> {
        FieldValue::Number((*self).into())
    }
}

impl<'de> Field<'de> for Vec<u64> {
    fn write(&self, out: &mut Encoder<'_>) {
        out.array(self.len());
        self.iter().for_each(|&number| out.uint(number));
    }

    fn read<A: SeqAccess<'de>>(elements: &mut Elements<'_, A>) -> Result<Self, A::Error> {
        elements.next()
    }

    fn value(&self) -> FieldValue<'_> {
        FieldValue::List(self.iter().map(|&number| FieldValue::Number(number.into())).collect())
    }

    fn bytes_max(&self) -> usize {
        LENGTH_BYTES_MAX + self.len() * NUMBER_BYTES_MAX
    }
}

/// A count that may be unknown, which is encoded as -1.
impl<'de> Field<'de> for Option<u64> {
    fn write(&self, out: &mut Encoder<'_>) {
        out.int(self.map_or(-1, |count| count as i64));
    }

    fn read<A: SeqAccess<'de>>(elements: &mut Elements<'_, A>) -> Result<Self, A::Error> {
        Ok(u64::try_from(elements.next::<i64>()?).ok())
    }

    fn value(&self) -> FieldValue<'_> {
        self.map_or(FieldValue::Unknown, |count| FieldValue::Number(count.into()))
    }
}

impl<'de> Field<'de> for DatabaseId {
    fn write(&self, out: &mut Encoder<'_>) {
        out.uint(self.0.into());
    }

    fn read<A: SeqAccess<'de>>(elements: &mut Elements<'_, A>) -> Result<Self, A::Error> {
        elements.next().map(Self)
    }

    fn value(&self) -> FieldValue<'_> {
        FieldValue::Number(self.0.into())
    }
}

impl<'de> Field<'de> for Expiry {
    #[inline(always)]
    fn write(&self, out: &mut Encoder<'_>) {
        out.int(match self {
            Self::Clear => 0,
            Self::Keep => -1,
            Self::At(at_ms) => i64::try_from(*at_ms).unwrap_or(i64::MAX).max(1),
        });
    }

    fn read<A: SeqAccess<'de>>(elements: &mut Elements<'_, A>) -> Result<Self, A::Error> {
        match elements.next::<i64>()? {
            0 => Ok(Self::Clear),
            -1 => Ok(Self::Keep),
            at_ms => u64::try_from(at_ms).map(Self::At).map_err(|_| de::Error::custom("negative expiry")),
        }
    }

    fn value(&self) -> FieldValue<'_> {
        match self {
            Self::Clear => FieldValue::word("clear"),
            Self::Keep => FieldValue::word("keep"),
            Self::At(at_ms) => FieldValue::Number((*at_ms).into()),
        }
    }
}

/// Implements [`Field`] for a simple enum, given each variant's encoded number and its name for tools.
macro_rules! words {
    ($type:ident, $what:literal: $($variant:ident = $code:literal $word:literal),*) => {
        impl<'de> Field<'de> for $type {
            fn write(&self, out: &mut Encoder<'_>) {
                out.uint(match self { $(Self::$variant => $code),* });
            }

            fn read<A: SeqAccess<'de>>(elements: &mut Elements<'_, A>) -> Result<Self, A::Error> {
                match elements.next::<u8>()? {
                    $($code => Ok(Self::$variant),)*
                    other => Err(de::Error::custom(format_args!("{} {other}", $what))),
                }
            }

            fn value(&self) -> FieldValue<'_> {
                FieldValue::word(match self { $(Self::$variant => $word),* })
            }
        }
    };
}

words!(ListEnd, "list end": Left = 0 "left", Right = 1 "right");
words!(DeleteReason, "delete reason": Command = 0 "command", Expired = 1 "expired", Evicted = 2 "evicted");

impl<'de> Field<'de> for StreamId {
    const ELEMENTS: usize = 2;

    fn write(&self, out: &mut Encoder<'_>) {
        out.uint(self.ms);
        out.uint(self.seq);
    }

    fn read<A: SeqAccess<'de>>(elements: &mut Elements<'_, A>) -> Result<Self, A::Error> {
        Ok(Self { ms: elements.next()?, seq: elements.next()? })
    }

    fn value(&self) -> FieldValue<'_> {
        FieldValue::id(*self)
    }
}

impl<'de> Field<'de> for Vec<StreamId> {
    fn write(&self, out: &mut Encoder<'_>) {
        out.array(self.len() * 2);
        self.iter().flat_map(|id| [id.ms, id.seq]).for_each(|number| out.uint(number));
    }

    fn read<A: SeqAccess<'de>>(elements: &mut Elements<'_, A>) -> Result<Self, A::Error> {
        Ok(elements.groups_of()?.into_iter().map(|[ms, seq]| StreamId { ms, seq }).collect())
    }

    fn value(&self) -> FieldValue<'_> {
        FieldValue::List(self.iter().copied().map(FieldValue::id).collect())
    }

    fn bytes_max(&self) -> usize {
        LENGTH_BYTES_MAX + self.len() * 2 * NUMBER_BYTES_MAX
    }
}

/// Entries of a stream, and how often each was delivered.
impl<'de> Field<'de> for Vec<(StreamId, u32)> {
    fn write(&self, out: &mut Encoder<'_>) {
        out.array(self.len() * 3);
        let numbers = self.iter().flat_map(|(id, count)| [id.ms, id.seq, (*count).into()]);
        numbers.for_each(|number| out.uint(number));
    }

    fn read<A: SeqAccess<'de>>(elements: &mut Elements<'_, A>) -> Result<Self, A::Error> {
        let entry = |[ms, seq, count]: [u64; 3]| {
            u32::try_from(count).map(|count| (StreamId { ms, seq }, count)).map_err(de::Error::custom)
        };
        elements.groups_of()?.into_iter().map(entry).collect()
    }

    fn value(&self) -> FieldValue<'_> {
        let entries =
            self.iter().map(|(id, count)| [FieldValue::id(*id), FieldValue::Number((*count).into())]);
        FieldValue::List(entries.map(|entry| FieldValue::List(entry.into())).collect())
    }

    fn bytes_max(&self) -> usize {
        LENGTH_BYTES_MAX + self.len() * 3 * NUMBER_BYTES_MAX
    }
}

impl<'de> Field<'de> for Counters {
    const ELEMENTS: usize = 5;

    fn write(&self, out: &mut Encoder<'_>) {
        self.last_id.write(out);
        self.added.write(out);
        self.max_deleted.write(out);
    }

    fn read<A: SeqAccess<'de>>(elements: &mut Elements<'_, A>) -> Result<Self, A::Error> {
        Ok(Self {
            last_id: StreamId::read(elements)?,
            added: elements.next()?,
            max_deleted: StreamId::read(elements)?,
        })
    }

    /// The last ID, the number of entries ever added, and the greatest deleted ID.
    fn value(&self) -> FieldValue<'_> {
        FieldValue::List(vec![
            FieldValue::id(self.last_id),
            FieldValue::Number(self.added.into()),
            FieldValue::id(self.max_deleted),
        ])
    }
}
