//! Finds the values of a key that an index reads, and limits their total size over all indexes.

use std::fmt;

use holdfast_json::{Budget, JsonRef, Kind as JsonKind};
use holdfast_storage::types::ValueRef;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_128;

use crate::schema::{Kind, Schema};

/// The maximum number of bytes that all indexes together read from one key. It is limited because every
/// member of the shard splits these bytes into words while it holds the slot's lock.
pub(crate) const SOURCE_BYTES_MAX: usize = 8 << 20;
/// Each field of an index counts as this many bytes for the later indexes, even if the key lacks the field.
const FIELD_BYTES: usize = 64;
/// Each value of a field after the first counts as this many additional bytes. The reason is that a short tag
/// or number takes ten times as much memory in an index as in its key.
const VALUE_BYTES: usize = 16;

/// Why a key is not in an index that covers it.
#[derive(Debug, PartialEq)]
pub(crate) enum Failure {
    /// A value does not suit its field. The text names the field and the reason.
    Invalid(String),
    /// The fields of this index alone exceed the key's [`Allowance`].
    TooLarge,
    /// Older indexes have used so much of the key's [`Allowance`] that the rest does not suffice.
    CrowdedOut,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let whose = match self {
            Self::Invalid(why) => return f.write_str(why),
            Self::TooLarge => "this index",
            Self::CrowdedOut => "this index and of older indexes together",
        };
        write!(
            f,
            "the key is too large: the fields of {whose} count as more than {SOURCE_BYTES_MAX} bytes, \
             or their paths take too long to evaluate"
        )
    }
}

/// What the key has stored for one field of an index.
pub(crate) enum Source<'v> {
    Missing,
    HashField(&'v [u8]),
    /// The values that the field's path selects. There is at least one.
    Json(SmallVec<JsonRef<'v>, 1>),
}

/// One [`Source`] for each field of an index.
pub(crate) type Sources<'v> = SmallVec<Source<'v>, 8>;

impl Source<'_> {
    pub fn bytes(&self) -> usize {
        match self {
            Self::Missing => 0,
            Self::HashField(bytes) => bytes.len(),
            Self::Json(values) => values.iter().map(|value| value.text_bytes()).sum(),
        }
    }

    /// How much of the key's [`Allowance`] this source uses for a field of this kind, in bytes.
    fn cost(&self, kind: &Kind) -> usize {
        let separator = if let Kind::Tag { separator } = kind { *separator } else { None };
        let values = match self {
            Self::Missing => 0,
            Self::HashField(bytes) => 1 + separator.map_or(0, |it| memchr::memchr_iter(it, bytes).count()),
            Self::Json(selected) => {
                let mut values = 0;
                for value in selected {
                    let is_list = value.kind() == JsonKind::Array && !matches!(kind, Kind::Vector(_));
                    values += if is_list { value.count() } else { 1 };
                    if let Some(separator) = separator {
                        // Any escape sequence may stand for the separator.
                        value.write(&mut |piece| {
                            values += memchr::memchr2_iter(separator, b'\\', piece.as_bytes()).count();
                        });
                    }
                }
                values
            }
        };
        self.bytes() + VALUE_BYTES * values.saturating_sub(1)
    }

    /// A hash of the contents. Computing it is about a thousand times as fast as splitting a text into words.
    pub fn fingerprint(&self) -> u128 {
        match self {
            Self::Missing => 0,
            Self::HashField(bytes) => xxh3_128(bytes),
            Self::Json(values) => {
                let mut fingerprint = 0u128;
                let mut add = |piece: &str| {
                    let both = [fingerprint, xxh3_128(piece.as_bytes())].map(u128::to_le_bytes);
                    fingerprint = xxh3_128(both.as_flattened());
                };
                values.iter().for_each(|value| value.write(&mut add));
                fingerprint
            }
        }
    }
}

/// The work that all indexes together may still spend on one version of a key.
///
/// The indexes must draw on the allowance in the order of their ranks. Whether a key is in an index then
/// depends only on the key and on the definitions, so all members agree, and a new index never takes a key
/// out of an older one.
pub(crate) struct Allowance<'v> {
    value: ValueRef<'v>,
    /// The length of the key's name, of which each index keeps a copy.
    name_bytes: usize,
    bytes_left: usize,
    paths: Budget,
}

impl<'v> Allowance<'v> {
    pub fn new(key: &[u8], value: ValueRef<'v>) -> Self {
        let mut paths = Budget::default();
        if let ValueRef::Json(json) = value {
            paths.grant(json.root());
        }
        Self { value, name_bytes: key.len(), bytes_left: SOURCE_BYTES_MAX, paths }
    }

    /// Finds the key's values for the fields of an index, and deducts their size. Returns `None` if the index
    /// is for another type of key.
    pub fn draw(&mut self, schema: &'v Schema) -> Option<Result<Sources<'v>, Failure>> {
        match (self.value, schema.is_of_json) {
            (ValueRef::Hash(_), false) | (ValueRef::Json(_), true) => {}
            _ => return None,
        }
        let is_first = self.bytes_left == SOURCE_BYTES_MAX;
        let sources = if self.bytes_left > 0 { self.find(schema) } else { None };
        let costs = sources.iter().flatten().zip(&schema.fields).map(|(it, field)| it.cost(&field.kind));
        let bytes = self.name_bytes + costs.sum::<usize>();
        let drawn = match sources {
            Some(sources) if bytes <= self.bytes_left => {
                self.bytes_left -= bytes;
                Ok(sources)
            }
            _ if is_first || bytes > SOURCE_BYTES_MAX => Err(Failure::TooLarge),
            _ => Err(Failure::CrowdedOut),
        };
        self.bytes_left = self.bytes_left.saturating_sub(FIELD_BYTES * schema.fields.len());
        Some(drawn)
    }

    /// Returns `None` if the paths take too long to evaluate.
    fn find(&mut self, schema: &'v Schema) -> Option<Sources<'v>> {
        let sources = schema.fields.iter().map(|field| match (self.value, &field.path) {
            (ValueRef::Json(json), Some(path)) => {
                let mut values = SmallVec::new();
                path.for_each_value(json.root(), &mut self.paths, |value| values.push(value)).ok()?;
                Some(if values.is_empty() { Source::Missing } else { Source::Json(values) })
            }
            (ValueRef::Hash(hash), _) => {
                Some(hash.get(field.source.as_bytes()).map_or(Source::Missing, Source::HashField))
            }
            _ => unreachable!("the type was checked"),
        });
        sources.collect()
    }
}
