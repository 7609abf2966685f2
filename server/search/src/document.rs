//! The data that an index stores for one key: the values of the key's fields, and their expiry times. This
//! data is enough to evaluate a query for the key.

use std::borrow::Cow;
use std::mem::{replace, take};
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use holdfast_commands::geo::{GeoPosition, position};
use holdfast_json::{JsonRef, Kind as JsonKind};
use holdfast_storage::number::parse_f64;
use holdfast_storage::types::ValueRef;
use holdfast_storage::types::relocation::{Progress, Relocation};
use smallvec::SmallVec;

use crate::schema::{Field, Flag, Kind, Schema};
use crate::sources::{Allowance, Failure, Source};
use crate::vector::Vector;
use crate::words::{Analysed, lower_case};

/// A field with at least this many bytes is a *long field*. The next version of its document reuses the
/// field's [`Value`] if the field has not changed.
const LONG_BYTES: usize = 128;

/// A tag or a word. Most terms are short enough to be stored inline, so comparing them causes no additional
/// cache miss.
pub(crate) type Term = SmallVec<u8, 16>;

/// Moves the items to newly allocated memory, unless they are stored inline.
pub(crate) fn relocate_small_vec<T: Copy, const N: usize>(
    items: &mut SmallVec<T, N>,
    relocation: &mut Relocation,
) {
    if items.spilled() {
        relocation.cloned(items, items.capacity() * size_of::<T>());
    }
}

/// Moves what the items own with `visit`, and then the items, to newly allocated memory. Items that another
/// version of the document shares stay where they are. `moved` returns the item for the new memory.
fn relocate_items<T>(
    items: &mut Arc<[T]>,
    relocation: &mut Relocation,
    visit: impl FnMut(&mut Relocation, &mut T),
    moved: fn(&mut T) -> T,
) -> Progress {
    let Some(own) = Arc::get_mut(items) else { return Ok(()) };
    relocation.each(own, visit)?;
    // Even an empty list has a block, for its reference counts.
    if relocation.admits(size_of_val(own).max(1)) {
        *items = own.iter_mut().map(moved).collect();
    }
    Ok(())
}

fn relocate_bytes(bytes: &mut Arc<[u8]>, relocation: &mut Relocation) {
    if Arc::strong_count(bytes) == 1 {
        relocation.shared_bytes(bytes);
    }
}

/// A list that is cheap to clone. A single item, which is the usual case, needs no allocation.
#[derive(Clone, PartialEq)]
pub(crate) enum List<T> {
    One(T),
    Other(Arc<[T]>),
}

impl<T> Deref for List<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        match self {
            Self::One(item) => std::slice::from_ref(item),
            Self::Other(items) => items,
        }
    }
}

impl<T> FromIterator<T> for List<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        match SmallVec::<T, 1>::from_iter(items).into_inner() {
            Ok([item]) => Self::One(item),
            Err(items) => Self::Other(items.into_vec().into()),
        }
    }
}

/// The values of one field. A path or an array can give several. A clone shares their memory.
#[derive(Clone, PartialEq)]
pub(crate) enum Value {
    Missing,
    /// The field's tags. They are in lower case, unless the field is case-sensitive.
    Tags(List<Term>),
    Numbers(List<f64>),
    Text(Arc<Analysed>),
    Places(List<GeoPosition>),
    /// The field's vectors, and their concatenated sketches. A sketch is a compressed form of a vector.
    Vectors(Arc<[Vector]>, Arc<[u8]>),
}

/// The approximate overhead of an allocation, in bytes.
const BLOCK_BYTES: usize = 24;

impl Value {
    fn of_vectors(vectors: Arc<[Vector]>) -> Self {
        let mut sketches = Vec::new();
        vectors.iter().for_each(|vector| vector.add_sketch_to(&mut sketches));
        Self::Vectors(vectors, sketches.into())
    }

    fn relocate(&mut self, relocation: &mut Relocation) -> Progress {
        match self {
            Self::Missing | Self::Numbers(List::One(_)) | Self::Places(List::One(_)) => {}
            Self::Numbers(List::Other(numbers)) => relocate_items(numbers, relocation, |_, _| {}, |it| *it)?,
            Self::Places(List::Other(places)) => relocate_items(places, relocation, |_, _| {}, |it| *it)?,
            Self::Tags(List::One(tag)) => relocate_small_vec(tag, relocation),
            Self::Tags(List::Other(tags)) => {
                relocate_items(tags, relocation, |it, tag| relocate_small_vec(tag, it), take)?;
            }
            Self::Text(text) => relocation.unshared(text, Analysed::relocate)?,
            Self::Vectors(vectors, sketches) => {
                let moved = |vector: &mut Vector| replace(vector, Vector::Single(Box::default()));
                relocate_items(vectors, relocation, Vector::relocate, moved)?;
                relocate_bytes(sketches, relocation);
            }
        }
        Ok(())
    }

    fn memory_bytes(&self) -> usize {
        match self {
            Self::Missing => 0,
            Self::Tags(tags) => tags.iter().map(|tag| tag.len() + BLOCK_BYTES).sum(),
            Self::Numbers(numbers) => size_of_val(&numbers[..]),
            Self::Text(text) => text.bytes() + 2 * BLOCK_BYTES,
            Self::Places(places) => size_of_val(&places[..]),
            Self::Vectors(vectors, sketches) => {
                let of_vectors: usize = vectors.iter().map(|vector| vector.bytes() + BLOCK_BYTES).sum();
                of_vectors + sketches.len() + 3 * BLOCK_BYTES
            }
        }
    }
}

/// What is needed to reuse the value of a long field: see [`LONG_BYTES`].
#[derive(Clone, Copy)]
struct LongField {
    number: usize,
    /// See [`Source::fingerprint`].
    fingerprint: u128,
    /// The field's share of [`Document::words`].
    words: usize,
    /// The memory of the field's value, in bytes.
    bytes: usize,
}

/// The indexed data of one version of a key. Each change of the key creates a new `Document`.
#[derive(Default)]
pub(crate) struct Document {
    pub key: Arc<[u8]>,
    /// The document's number. The index sets it.
    pub number: u32,
    /// The values of the fields, indexed by field number.
    pub values: Box<[Value]>,
    /// For each sortable tag or text field, the field's number and its first string.
    sort_keys: Box<[(usize, Arc<[u8]>)]>,
    /// The long fields, in the order of their numbers.
    long_fields: Box<[LongField]>,
    /// The memory of `values`, in bytes.
    value_bytes: usize,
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
    /// Whether the key has changed since this document was read from it. The flag is set and read only while
    /// the key's slot is locked.
    is_replaced: AtomicBool,
}

/// Why a value does not suit its field.
type Flaw = Cow<'static, str>;

/// A key with its value, as it is stored in its slot.
#[derive(Clone, Copy)]
pub(crate) struct StoredKey<'v> {
    pub key: &'v [u8],
    pub value: ValueRef<'v>,
    pub expiry_ms: Option<u64>,
}

/// Gathers the parts of a document.
struct Reader<'s> {
    schema: &'s Schema,
    sort_keys: Vec<(usize, Arc<[u8]>)>,
    long_fields: Vec<LongField>,
    words: usize,
    value_bytes: usize,
}

impl Document {
    /// Reads a key as if no other index covered it. Returns `None` if the index is for another type of key.
    pub fn read(
        schema: &Schema,
        key: &[u8],
        value: ValueRef<'_>,
        expiry_ms: Option<u64>,
    ) -> Option<Result<Self, Failure>> {
        let stored = StoredKey { key, value, expiry_ms };
        let sources = Allowance::new(key, value).draw(schema)?;
        Some(sources.and_then(|sources| Self::of_sources(schema, stored, &sources, |_| None)))
    }

    /// Makes the document for a key. `previous` returns the document that the same index holds for the key
    /// now. It is called only if the key has long fields, and gets their size in bytes.
    pub fn of_sources(
        schema: &Schema,
        StoredKey { key, value, expiry_ms }: StoredKey<'_>,
        sources: &[Source<'_>],
        previous: impl FnOnce(usize) -> Option<Arc<Self>>,
    ) -> Result<Self, Failure> {
        let mut end_ms = expiry_ms.unwrap_or(u64::MAX);
        let mut field_ends_ms = Vec::new();
        if let ValueRef::Hash(hash) = value {
            end_ms = end_ms.min(hash.end_ms().unwrap_or(u64::MAX));
            for (number, field) in schema.fields.iter().enumerate().filter(|_| hash.volatile_len() > 0) {
                field_ends_ms.extend(hash.expiry_ms(field.source.as_bytes()).map(|at_ms| (number, at_ms)));
            }
        }
        let mut reader =
            Reader { schema, sort_keys: Vec::new(), long_fields: Vec::new(), words: 0, value_bytes: 0 };
        let mut values = vec![Value::Missing; sources.len()];
        let mut start_ms = 0;
        let mut store = |number: usize, read: Result<Value, Flaw>| {
            match (read, field_ends_ms.iter().find(|(own, _)| *own == number)) {
                (Ok(value), _) => values[number] = value,
                (Err(_), Some((_, at_ms))) => start_ms = start_ms.max(*at_ms),
                (Err(why), None) => {
                    let name = &schema.fields[number].name;
                    return Err(Failure::Invalid(format!("in the field '{name}', {why}")));
                }
            }
            Ok(())
        };
        // The long fields are read last. A key with an invalid value has no document whose values could be
        // reused, so each of its updates would otherwise split its texts into words in vain.
        let mut long_fields = SmallVec::<usize, 8>::new();
        for (number, source) in sources.iter().enumerate() {
            if source.bytes() < LONG_BYTES {
                store(number, reader.of_source(number, source))?;
            } else {
                long_fields.push(number);
            }
        }
        let long_bytes = long_fields.iter().map(|number| sources[*number].bytes()).sum();
        let previous = if long_bytes == 0 { None } else { previous(long_bytes) };
        // For the same reason, a vector of the wrong length must be noticed before a text is split.
        long_fields.sort_by_key(|number| matches!(schema.fields[*number].kind, Kind::Text { .. }));
        for number in long_fields {
            store(number, reader.of_long_source(number, &sources[number], previous.as_deref()))?;
        }
        reader.long_fields.sort_unstable_by_key(|field| field.number);
        Ok(Self {
            key: key.into(),
            number: 0,
            values: values.into(),
            sort_keys: reader.sort_keys.into(),
            long_fields: reader.long_fields.into(),
            value_bytes: reader.value_bytes,
            start_ms,
            end_ms,
            field_ends_ms: field_ends_ms.into(),
            words: reader.words,
            is_replaced: AtomicBool::new(false),
        })
    }

    fn long_field(&self, number: usize) -> Option<&LongField> {
        let position = self.long_fields.binary_search_by_key(&number, |field| field.number).ok()?;
        Some(&self.long_fields[position])
    }

    /// Whether a field has the same values in both documents. Long fields are not read for this.
    pub fn has_same_values(&self, other: &Self, field: usize) -> bool {
        match (self.long_field(field), other.long_field(field)) {
            (Some(own), Some(other)) => own.fingerprint == other.fingerprint,
            _ => self.values[field] == other.values[field],
        }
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

    /// Moves what the document owns to newly allocated memory, except its key, which the index shares.
    pub fn relocate(&mut self, relocation: &mut Relocation) -> Progress {
        relocation.in_turn(
            self,
            &[
                |it, own| it.each_nested(&mut own.values, |it, value| value.relocate(it)),
                |it, own| it.each(&mut own.sort_keys, |it, (_, key)| relocate_bytes(key, it)),
            ],
        )?;
        relocation.slice(&mut self.values);
        relocation.slice(&mut self.sort_keys);
        relocation.slice(&mut self.long_fields);
        relocation.slice(&mut self.field_ends_ms);
        Ok(())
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
        let of_values = self.value_bytes + size_of_val(&*self.values) + size_of_val(&*self.long_fields);
        let of_sorting: usize = self.sort_keys.iter().map(|(_, key)| key.len() + 2 * BLOCK_BYTES).sum();
        size_of::<Self>() + ENTRY_BYTES + self.key.len() + of_values + of_sorting
    }
}

impl Reader<'_> {
    /// Reads a long field, unless `previous` has the same contents in that field.
    fn of_long_source(
        &mut self,
        number: usize,
        source: &Source<'_>,
        previous: Option<&Document>,
    ) -> Result<Value, Flaw> {
        let fingerprint = source.fingerprint();
        if let Some(previous) = previous
            && let Some(known) = previous.long_field(number).filter(|known| known.fingerprint == fingerprint)
        {
            self.sort_keys.extend(previous.sort_keys.iter().find(|(own, _)| *own == number).cloned());
            self.long_fields.push(*known);
            self.words += known.words;
            self.value_bytes += known.bytes;
            return Ok(previous.values[number].clone());
        }
        let (words_before, bytes_before) = (self.words, self.value_bytes);
        let value = self.of_source(number, source)?;
        let (words, bytes) = (self.words - words_before, self.value_bytes - bytes_before);
        self.long_fields.push(LongField { number, fingerprint, words, bytes });
        Ok(value)
    }

    fn of_source(&mut self, number: usize, source: &Source<'_>) -> Result<Value, Flaw> {
        let value = match source {
            Source::Missing => Value::Missing,
            Source::HashField(bytes) => self.of_hash(number, bytes)?,
            Source::Json(found) => self.of_json(number, found)?,
        };
        self.value_bytes += value.memory_bytes();
        Ok(value)
    }

    fn of_hash(&mut self, number: usize, bytes: &[u8]) -> Result<Value, Flaw> {
        match &self.schema.fields[number].kind {
            // redis-om writes an empty string for a number that is absent, and the search module reads it as
            // 0.
            Kind::Numeric if bytes.is_empty() => Ok(Value::Numbers(List::One(0.0))),
            Kind::Numeric => {
                Ok(Value::Numbers(List::One(parse_f64(bytes).ok_or("the value is not a number")?)))
            }
            Kind::Vector(space) => Ok(Value::of_vectors([space.decode(bytes)?].into())),
            _ => self.of_strings(number, &[bytes]),
        }
    }

    fn of_json(&mut self, number: usize, found: &[JsonRef<'_>]) -> Result<Value, Flaw> {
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
        let mut values = SmallVec::<JsonRef<'_>, 2>::new();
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
        let strings: SmallVec<Cow<'_, str>, 2> = strings.collect::<Result<_, _>>()?;
        self.of_strings(number, &SmallVec::<_, 2>::from_iter(strings.iter().map(|string| string.as_bytes())))
    }

    fn of_strings(&mut self, number: usize, strings: &[&[u8]]) -> Result<Value, Flaw> {
        let field = &self.schema.fields[number];
        if let Some(first) = strings.first().filter(|_| field.has(Flag::Sortable)) {
            let is_kept = field.has(Flag::Unnormalized);
            self.sort_keys.push((number, if is_kept { (*first).into() } else { lower_case(first).into() }));
        }
        Ok(match field.kind {
            Kind::Tag { separator } => {
                let tags = strings.iter().flat_map(|string| string.split(|byte| Some(*byte) == separator));
                let tags =
                    tags.map(<[u8]>::trim_ascii).filter(|tag| !tag.is_empty() || field.has(Flag::IndexEmpty));
                // A stored tag takes twelve times the memory of "a,", so a long list must not repeat its
                // tags.
                let mut seen = foldhash::HashSet::default();
                let tags = tags.enumerate().filter(|(count, tag)| *count < 64 || seen.insert(*tag));
                Value::Tags(tags.map(|(_, tag)| Term::from(&*normal_tag(field, tag))).collect())
            }
            Kind::Text { .. } => {
                let mut text = Analysed::default();
                for string in strings {
                    if string.is_empty() && field.has(Flag::IndexEmpty) {
                        text.add_empty()
                    } else {
                        let language = (!field.has(Flag::NoStem)).then_some(self.schema.language);
                        self.words += text.add(string, &self.schema.stopwords, language)
                    }
                }
                Value::Text(Arc::new(text.finish()))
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
