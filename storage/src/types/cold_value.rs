//! A value that is in a cold file as a whole, in the [value format](super::value_format).
//!
//! Code that borrows such a value gets a cached copy, which stays until memory is needed. So code that knows
//! nothing of cold values is slow, but never wrong. A value that was only read leaves memory again without a
//! write.

use std::cell::OnceCell;
use std::sync::atomic::Ordering::Relaxed;

use super::cold::{self, Place, Sizes};
use super::value::EMBSTR_MAX;
use super::{Type, Value, ValueRef, value_format};

/// A larger collection stays in memory, because each change would have to read all of it.
const COLLECTION_BYTES_MAX: usize = 1 << 20;
/// A larger string or JSON document stays in memory.
const TEXT_BYTES_MAX: usize = 16 << 20;

/// The types whose values can be cold as a whole. Unlike [`Type`], this takes one byte.
#[derive(Clone, Copy)]
pub(crate) enum ColdType {
    String,
    Hash,
    List,
    Set,
    SortedSet,
    Json,
}

impl ColdType {
    /// The type of `value`, which takes `bytes` of memory. `None` if the value must stay in memory.
    pub(crate) fn of(value: ValueRef<'_>, bytes: usize, sizes: Sizes) -> Option<Self> {
        if bytes < sizes.value_bytes_min {
            return None;
        }
        let (cold_type, is_small) = match value {
            // The encoding of a shorter string depends on its history, which a cold file does not record.
            ValueRef::String(text) if text.len() > EMBSTR_MAX => (Self::String, text.len() <= TEXT_BYTES_MAX),
            ValueRef::Json(json) => (Self::Json, json.text_bytes() <= TEXT_BYTES_MAX),
            // Active expiry must find the fields that expire.
            ValueRef::Hash(hash) if hash.volatile_len() == 0 => (Self::Hash, bytes <= COLLECTION_BYTES_MAX),
            // A larger list cools its own middle, which it would do each time that it is read.
            ValueRef::List(list) if list.cold_bytes() == 0 => (Self::List, bytes < COLLECTION_BYTES_MAX),
            ValueRef::Set(_) => (Self::Set, bytes <= COLLECTION_BYTES_MAX),
            // A sorted set with one member may be the directory of a partitioned set, which many commands
            // must recognize.
            ValueRef::SortedSet(set) if set.len() > 1 => (Self::SortedSet, bytes <= COLLECTION_BYTES_MAX),
            // Reading a stream changes the times of its consumers, which a cached copy would lose.
            ValueRef::String(_)
            | ValueRef::Hash(_)
            | ValueRef::List(_)
            | ValueRef::SortedSet(_)
            | ValueRef::Stream(_)
            | ValueRef::Extension(_) => return None,
        };
        is_small.then_some(cold_type)
    }
}

/// A cold value.
pub(crate) struct ColdValue {
    pub(crate) place: Place,
    cached: OnceCell<Box<Value>>,
    /// By how many bytes the key's memory has shrunk when the value became cold.
    bytes: u32,
    cold_type: ColdType,
}

// Every cold key pays for this.
const _: () = assert!(size_of::<ColdValue>() == 40);

/// A value for a single use, which leaves nothing behind in memory if it is cold.
pub enum ReadValue<'k> {
    /// The value was in memory.
    Borrowed(ValueRef<'k>),
    /// The value was read from a cold file.
    Owned(Value),
}

impl ReadValue<'_> {
    /// Borrows the value.
    #[inline]
    pub fn get(&self) -> ValueRef<'_> {
        match self {
            Self::Borrowed(value) => *value,
            Self::Owned(value) => value.as_ref(),
        }
    }
}

/// Decodes the bytes of a cold value's place.
pub(crate) fn decode(bytes: &[u8]) -> Value {
    value_format::decode(bytes).expect("this process has encoded the value, and its checksum is right")
}

impl ColdValue {
    /// A value that was written to `place`. The caller must call [`Self::set_bytes`] next.
    pub(crate) fn new(place: Place, cold_type: ColdType) -> Self {
        Self { place, cached: OnceCell::new(), bytes: 0, cold_type }
    }

    /// Sets [`Self::bytes`]. The value must not be cached.
    pub(crate) fn set_bytes(&mut self, bytes: usize) {
        debug_assert!(!self.is_cached());
        self.bytes = bytes.max(1) as u32;
    }

    /// The same value, without a cached copy.
    pub(crate) fn share(&self) -> Self {
        Self { place: self.place.clone(), cached: OnceCell::new(), ..*self }
    }

    /// About how much memory the value takes when it is read, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes as usize
    }

    pub(crate) fn value_type(&self) -> Type {
        match self.cold_type {
            ColdType::String => Type::String,
            ColdType::Hash => Type::Hash,
            ColdType::List => Type::List,
            ColdType::Set => Type::Set,
            ColdType::SortedSet => Type::SortedSet,
            ColdType::Json => Type::Json,
        }
    }

    /// Identifies the cached copy among the cold store's recent reads.
    pub(crate) fn read_id(&self) -> u64 {
        std::ptr::from_ref(self).addr() as u64
    }

    pub(crate) fn is_cached(&self) -> bool {
        self.cached.get().is_some()
    }

    /// The cached copy of the value. If there is none, the value is read from its file.
    #[inline(never)]
    pub(crate) fn cached(&self) -> ValueRef<'_> {
        self.cache_with(|| decode(&self.place.read()))
    }

    /// As [`Self::cached`], but `read` provides the value if there is no cached copy.
    pub(crate) fn cache_with(&self, read: impl FnOnce() -> Value) -> ValueRef<'_> {
        let value: &Value = self.cached.get_or_init(|| {
            cold::store().counters.cached_bytes.fetch_add(self.bytes.into(), Relaxed);
            cold::add_debt(self.bytes());
            cold::store().recent_reads.note(self.read_id(), self.bytes());
            Box::new(read())
        });
        value.as_ref()
    }

    /// The value, without caching it.
    pub(crate) fn read(&self) -> ReadValue<'_> {
        match self.cached.get() {
            Some(value) => ReadValue::Borrowed(Value::as_ref(value)),
            None => ReadValue::Owned(decode(&self.place.read())),
        }
    }

    /// Removes the cached copy, and returns it.
    pub(crate) fn take_cached(&mut self) -> Option<Value> {
        let value = self.cached.take()?;
        cold::store().counters.cached_bytes.fetch_sub(self.bytes.into(), Relaxed);
        Some(*value)
    }

    /// The value, for a change. It is read from its file unless it is cached.
    pub(crate) fn take_value(&mut self) -> Value {
        self.take_cached().unwrap_or_else(|| decode(&self.place.read()))
    }
}

impl Drop for ColdValue {
    fn drop(&mut self) {
        self.take_cached();
    }
}
