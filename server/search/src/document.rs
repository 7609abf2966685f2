//! The data that an index stores for one key: the values of the key's fields, and their expiry times. This
//! data is enough to evaluate a query for the key.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use holdfast_commands::geo::{GeoPosition, position};
use holdfast_json::{Budget, JsonRef, Kind as JsonKind};
use holdfast_storage::number::parse_f64;
use holdfast_storage::types::ValueRef;
use smallvec::SmallVec;

use crate::schema::{Field, Flag, Kind, Schema};
use crate::vector::Vector;
use crate::words::{Analysed, lower_case};

/// The maximum total size in bytes of the indexed fields of one key. It is limited because every member of
/// the shard splits these fields into words while it holds the slot's lock.
pub(crate) const SOURCE_BYTES_MAX: usize = 8 << 20;

/// A tag or a word. Most terms are short enough to be stored inline, so comparing them causes no additional
/// cache miss.
pub(crate) type Term = SmallVec<[u8; 16]>;

/// The values of one field. A path or an array can give several.
#[derive(PartialEq)]
pub(crate) enum Value {
    Missing,
    /// The field's tags. They are in lower case, unless the field is case-sensitive.
    Tags(SmallVec<[Term; 1]>),
    Numbers(SmallVec<[f64; 2]>),
    Text(Analysed),
    Places(SmallVec<[GeoPosition; 1]>),
    /// The field's vectors, and their concatenated sketches. A sketch is a compressed form of a vector.
    Vectors(Box<[Vector]>, Box<[u8]>),
}

impl Value {
    fn of_vectors(vectors: Box<[Vector]>) -> Self {
        let mut sketches = Vec::new();
        vectors.iter().for_each(|vector| vector.add_sketch_to(&mut sketches));
        Self::Vectors(vectors, sketches.into())
    }
}

/// The indexed data of one version of a key. Each change of the key creates a new `Document`.
pub(crate) struct Document {
    pub key: Arc<[u8]>,
    /// The values of the fields, indexed by field number.
    pub values: Box<[Value]>,
    /// For each sortable tag or text field, the field's number and its first string.
    sort_keys: Box<[(usize, Box<[u8]>)]>,
    /// The time from which the key can match a query, in milliseconds since 1970. A field with an invalid
    /// value keeps the key from matching until that field expires. So this is the latest expiry time of such
    /// fields, or 0 if there are none.
    start_ms: u64,
    /// When the key expires, in milliseconds since 1970.
    end_ms: u64,
    /// For each hash field that expires, the field's number and its expiry time in milliseconds since 1970.
    field_ends_ms: Box<[(usize, u64)]>,
    /// Number of words in all texts.
    pub words: usize,
    /// The key's fields exceed [`SOURCE_BYTES_MAX`], or evaluating their paths exceeded the work budget. All
    /// values then count as missing.
    pub is_too_large: bool,
    /// Whether the key has changed since this document was read from it. The flag is set and read only while
    /// the key's slot is locked.
    is_replaced: AtomicBool,
}

/// Why a key's values are not indexed.
enum Flaw {
    TooLarge,
    Invalid(Cow<'static, str>),
}

impl<T: Into<Cow<'static, str>>> From<T> for Flaw {
    fn from(why: T) -> Self {
        Self::Invalid(why.into())
    }
}

/// Gathers the parts of a document.
struct Reader<'s> {
    schema: &'s Schema,
    sort_keys: Vec<(usize, Box<[u8]>)>,
    words: usize,
    bytes: usize,
}

impl Document {
    /// Reads a key that has one of the index's prefixes. Returns `None` if the key has another type. An error
    /// means that the key is not indexed, and says which value does not suit its field.
    pub fn read(
        schema: &Schema,
        key: &[u8],
        value: ValueRef<'_>,
        expiry_ms: Option<u64>,
    ) -> Option<Result<Self, String>> {
        let mut reader = Reader { schema, sort_keys: Vec::new(), words: 0, bytes: 0 };
        let mut end_ms = expiry_ms.unwrap_or(u64::MAX);
        let mut field_ends_ms = Vec::new();
        let mut budget = Budget::default();
        match (value, schema.is_of_json) {
            (ValueRef::Hash(hash), false) => end_ms = end_ms.min(hash.end_ms().unwrap_or(u64::MAX)),
            (ValueRef::Json(json), true) => budget.grant(json.root()),
            _ => return None,
        }
        let mut values = Vec::with_capacity(schema.fields.len());
        let mut is_too_large = false;
        let mut start_ms = 0;
        for (number, field) in schema.fields.iter().enumerate() {
            let read = match (value, &field.path) {
                (ValueRef::Json(json), Some(path)) => match path.values(json.root(), &mut budget) {
                    Ok(found) => reader.of_json(number, &found),
                    Err(_) => Err(Flaw::TooLarge),
                },
                (ValueRef::Hash(hash), _) => {
                    let name = field.source.as_bytes();
                    if hash.volatile_len() > 0 {
                        field_ends_ms.extend(hash.expiry_ms(name).map(|at_ms| (number, at_ms)));
                    }
                    hash.get(name).map_or(Ok(Value::Missing), |bytes| reader.of_hash(number, bytes))
                }
                _ => unreachable!("the type was checked"),
            };
            match read {
                Ok(value) => values.push(value),
                Err(Flaw::Invalid(_))
                    if let Some(&(own, at_ms)) = field_ends_ms.last()
                        && own == number =>
                {
                    start_ms = at_ms.max(start_ms);
                    values.push(Value::Missing);
                }
                Err(Flaw::Invalid(why)) => return Some(Err(format!("in the field '{}', {why}", field.name))),
                Err(Flaw::TooLarge) => {
                    values = schema.fields.iter().map(|_| Value::Missing).collect();
                    is_too_large = true;
                    break;
                }
            }
        }
        Some(Ok(Self {
            key: key.into(),
            values: values.into(),
            sort_keys: reader.sort_keys.into(),
            start_ms,
            end_ms,
            field_ends_ms: field_ends_ms.into(),
            words: reader.words,
            is_too_large,
            is_replaced: AtomicBool::new(false),
        }))
    }

    pub fn is_live(&self, now_ms: u64) -> bool {
        (self.start_ms..self.end_ms).contains(&now_ms)
    }

    /// The earliest time at which the document may start or stop matching a query without being written to.
    /// This is usually the earliest expiry time of the key or of one of its fields.
    pub fn due_ms(&self) -> Option<u64> {
        if self.start_ms > 0 {
            return Some(0);
        }
        let ends_ms = self.field_ends_ms.iter().map(|(_, at_ms)| *at_ms).chain([self.end_ms]);
        ends_ms.min().filter(|at_ms| *at_ms < u64::MAX)
    }

    /// The values of a field, unless it has expired.
    pub fn value(&self, field: usize, now_ms: u64) -> &Value {
        let has_expired = self.field_ends_ms.iter().any(|(own, at_ms)| *own == field && *at_ms <= now_ms);
        if has_expired { const { &Value::Missing } } else { &self.values[field] }
    }

    pub fn sort_key(&self, field: usize, now_ms: u64) -> Option<&[u8]> {
        let (_, key) = self.sort_keys.iter().find(|(own, _)| *own == field)?;
        (*self.value(field, now_ms) != Value::Missing).then_some(key)
    }

    pub fn mark_replaced(&self) {
        self.is_replaced.store(true, Relaxed);
    }

    /// Whether the key has changed since this document was read from it.
    pub fn is_replaced(&self) -> bool {
        self.is_replaced.load(Relaxed)
    }

    /// About how many bytes of memory the document takes, including its entries in the index's tables.
    pub fn memory_bytes(&self) -> usize {
        const ENTRY_BYTES: usize = 96;
        const BLOCK_BYTES: usize = 24;
        let of_value = |value: &Value| match value {
            Value::Missing => 0,
            Value::Tags(tags) => tags.iter().map(|tag| tag.len() + BLOCK_BYTES).sum(),
            Value::Numbers(numbers) => size_of_val(&numbers[..]),
            Value::Text(text) => text.bytes(),
            Value::Places(places) => size_of_val(&places[..]),
            Value::Vectors(vectors, sketches) => {
                let of_vectors: usize = vectors.iter().map(|vector| vector.bytes() + BLOCK_BYTES).sum();
                of_vectors + sketches.len() + 2 * BLOCK_BYTES
            }
        };
        let of_values: usize = self.values.iter().map(|value| size_of::<Value>() + of_value(value)).sum();
        let of_sorting: usize = self.sort_keys.iter().map(|(_, key)| key.len() + 2 * BLOCK_BYTES).sum();
        size_of::<Self>() + ENTRY_BYTES + self.key.len() + of_values + of_sorting
    }
}

impl Reader<'_> {
    fn count(&mut self, bytes: usize) -> Result<(), Flaw> {
        self.bytes += bytes;
        if self.bytes > SOURCE_BYTES_MAX { Err(Flaw::TooLarge) } else { Ok(()) }
    }

    fn of_hash(&mut self, number: usize, bytes: &[u8]) -> Result<Value, Flaw> {
        self.count(bytes.len())?;
        match &self.schema.fields[number].kind {
            // redis-om writes an empty string for a number that is absent, and the search module reads it as
            // 0.
            Kind::Numeric if bytes.is_empty() => Ok(Value::Numbers([0.0][..].into())),
            Kind::Numeric => {
                Ok(Value::Numbers([parse_f64(bytes).ok_or("the value is not a number")?][..].into()))
            }
            Kind::Vector(space) => Ok(Value::of_vectors([space.decode(bytes)?].into())),
            _ => self.of_strings(number, &[bytes]),
        }
    }

    fn of_json(&mut self, number: usize, found: &[JsonRef<'_>]) -> Result<Value, Flaw> {
        if found.is_empty() {
            return Ok(Value::Missing);
        }
        self.count(found.iter().map(|value| value.text_bytes()).sum())?;
        let is_null = |value: &JsonRef<'_>| value.kind() == JsonKind::Null;
        let as_number = |value: JsonRef<'_>| {
            value.as_number().map(|number| number.to_f64()).ok_or("a value is not a number")
        };
        let kind = &self.schema.fields[number].kind;
        if let Kind::Vector(space) = kind {
            let vectors = found.iter().filter(|value| !is_null(value)).map(|array| {
                let numbers: Result<_, _> = array.items().map(|(_, value)| as_number(value)).collect();
                Ok(space.of_numbers(numbers?)?)
            });
            return vectors.collect::<Result<_, Flaw>>().map(Value::of_vectors);
        }
        let mut values = SmallVec::<[JsonRef<'_>; 2]>::new();
        for value in found {
            match value.kind() {
                JsonKind::Array => values.extend(value.items().map(|(_, element)| element)),
                _ => values.push(*value),
            }
        }
        let values = values.into_iter().filter(|value| !is_null(value));
        if let Kind::Numeric = kind {
            return Ok(Value::Numbers(values.map(as_number).collect::<Result<_, _>>()?));
        }
        let strings = values.map(|value| match value.as_bool() {
            Some(truth) if matches!(kind, Kind::Tag { .. }) => Ok(truth.to_string().into()),
            _ => value.as_str().ok_or("a value is not a string"),
        });
        let strings: SmallVec<[Cow<'_, str>; 2]> = strings.collect::<Result<_, _>>()?;
        self.of_strings(
            number,
            &SmallVec::<[_; 2]>::from_iter(strings.iter().map(|string| string.as_bytes())),
        )
    }

    fn of_strings(&mut self, number: usize, strings: &[&[u8]]) -> Result<Value, Flaw> {
        let field = &self.schema.fields[number];
        if let Some(first) = strings.first().filter(|_| field.has(Flag::Sortable)) {
            let is_kept = field.has(Flag::Unnormalized);
            self.sort_keys.push((number, if is_kept { (*first).into() } else { lower_case(first) }));
        }
        Ok(match field.kind {
            Kind::Tag { separator } => {
                let tags = strings.iter().flat_map(|string| string.split(|byte| Some(*byte) == separator));
                let tags =
                    tags.map(<[u8]>::trim_ascii).filter(|tag| !tag.is_empty() || field.has(Flag::IndexEmpty));
                Value::Tags(tags.map(|tag| Term::from_slice(&normal_tag(field, tag))).collect())
            }
            Kind::Text { .. } => {
                let mut text = Analysed::default();
                for string in strings {
                    if string.is_empty() && field.has(Flag::IndexEmpty) {
                        text.add_empty()
                    } else {
                        self.words += text.add(string, &self.schema.stopwords, !field.has(Flag::NoStem))
                    }
                }
                Value::Text(text.finish())
            }
            Kind::Geo => {
                let places: Option<_> = strings.iter().map(|string| place(string)).collect();
                Value::Places(places.ok_or("a value is not of the form 'longitude,latitude'")?)
            }
            Kind::Numeric | Kind::Vector(_) => unreachable!("these are not read from strings"),
        })
    }
}

/// Converts a tag to the normalized form in which the index stores and compares it.
pub(crate) fn normal_tag(field: &Field, tag: &[u8]) -> Box<[u8]> {
    if field.has(Flag::CaseSensitive) { tag.into() } else { lower_case(tag) }
}

fn place(text: &[u8]) -> Option<GeoPosition> {
    let mut numbers = text.split(|byte| b", ".contains(byte)).filter(|number| !number.is_empty());
    position(numbers.next()?, numbers.next()?).ok().filter(|_| numbers.next().is_none())
}
