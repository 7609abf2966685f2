//! Copies a large value in parts.

use std::sync::Arc;

use super::extension::ExtensionWalk;
use super::list::ListWalk;
use super::members::{MembersWalk, Saved};
use super::stream::StreamWalk;
use super::text::TextWalk;
use crate::keyspace::Keyspace;
use crate::mutation::{Bin, Mutation};
use crate::types::cold::Place;
use crate::types::entry::{Entry, HeaderValue};
use crate::types::table::Keyed;
use crate::types::value_format::PartWriter;
use crate::types::{Hash, Json, Set, SortedSet, StringRef, ValueRef};

/// A callback that receives the copied data of a keyspace. Its arguments are the key, its expiry, the encoded
/// value, and whether the value continues a value emitted earlier. A part of a large value is passed as owned
/// bytes, because it may contain a huge element.
pub(super) type Emit<'e> = &'e mut dyn FnMut(&[u8], Option<u64>, Bin<'_>, bool);

/// The progress of the copy of one large value.
pub(super) struct LargeValueCopy {
    /// The key that held the value when the copy began.
    key: Box<[u8]>,
    expires_at_ms: Option<u64>,
    /// Where the value is now.
    pub(super) location: ValueLocation,
    has_begun: bool,
    part: PartWriter,
    walk: Walk,
}

pub(super) enum ValueLocation {
    Key(Box<[u8]>),
    Taken(Option<Arc<HeaderValue>>),
}

/// How far the copy of a large value has come.
enum Walk {
    Text(TextWalk),
    Members(MembersWalk),
    List(ListWalk),
    Stream(StreamWalk),
    /// A clone of a JSON document. It shares the original's memory until the original changes, which sets
    /// `has_changed`.
    Json {
        clone: Json,
        has_changed: bool,
    },
    Extension(ExtensionWalk),
    /// A value that was cold as a whole. Its place never changes, so the copy does not follow the key.
    Cold(Place),
}

impl LargeValueCopy {
    pub(super) fn of(entry: &Entry) -> Self {
        if let Some(cold) = entry.cold_value() {
            return Self {
                key: entry.key().into(),
                expires_at_ms: entry.expires_at_ms(),
                location: ValueLocation::Taken(None),
                has_begun: false,
                // This writer stays empty.
                part: PartWriter::like(ValueRef::String(StringRef::Int(0))),
                walk: Walk::Cold(cold.place.clone()),
            };
        }
        let value = entry.value();
        let walk = match value {
            ValueRef::String(text) => Walk::Text(TextWalk::new(text.len())),
            ValueRef::Hash(hash) => Walk::Members(MembersWalk::new(Saved::Hash(Hash::default()), hash.len())),
            ValueRef::Set(set) => Walk::Members(MembersWalk::new(Saved::Set(Set::table()), set.len())),
            ValueRef::SortedSet(set) => {
                Walk::Members(MembersWalk::new(Saved::Sorted(SortedSet::default()), set.len()))
            }
            ValueRef::List(list) => Walk::List(ListWalk::of(list)),
            ValueRef::Stream(stream) => Walk::Stream(StreamWalk::of(stream)),
            ValueRef::Json(json) => Walk::Json { clone: json.clone(), has_changed: false },
            ValueRef::Extension(value) => Walk::Extension(ExtensionWalk::of(value)),
        };
        Self {
            key: entry.key().into(),
            expires_at_ms: entry.expires_at_ms(),
            location: ValueLocation::Key(entry.key().into()),
            has_begun: false,
            part: PartWriter::like(value),
            walk,
        }
    }

    /// Approximate number of bytes of memory that are retained only for this copy.
    pub(super) fn kept_bytes(&self) -> usize {
        let of_walk = match &self.walk {
            Walk::Text(walk) => walk.kept_bytes(),
            Walk::Members(walk) => walk.kept_bytes(),
            Walk::List(walk) => walk.kept_bytes(),
            Walk::Stream(walk) => walk.kept_bytes(),
            Walk::Json { clone, has_changed } => usize::from(*has_changed) * clone.memory_bytes(),
            Walk::Extension(walk) => walk.kept_bytes(),
            Walk::Cold(_) => 0,
        };
        let ValueLocation::Taken(Some(value)) = &self.location else { return of_walk };
        of_walk + value.memory_bytes()
    }

    /// Whether the value is at this key now.
    pub(super) fn is_at(&self, key: &[u8]) -> bool {
        matches!(&self.location, ValueLocation::Key(location) if **location == *key)
    }

    pub(super) fn emit_part(&mut self, emit: Emit<'_>) {
        let value = if let Walk::Cold(place) = &self.walk { Some(place.read()) } else { self.part.take() };
        if let Some(value) = value {
            emit(&self.key, self.expires_at_ms, value.into(), self.has_begun);
            self.has_begun = true;
        }
    }

    /// Copies about `budget` further bytes; `true` when the value is complete.
    pub(super) fn step(&mut self, keys: &Keyspace, budget: usize) -> bool {
        let value = match &self.location {
            ValueLocation::Key(key) => keys.entry_and_size(key).map(|(entry, _)| entry.value()),
            ValueLocation::Taken(value) => value.as_deref().map(HeaderValue::as_ref),
        };
        let part = &mut self.part;
        // If the key no longer holds a value of the type that is being copied, mutations have removed all
        // elements of the value, and each element was saved before its removal.
        match &mut self.walk {
            Walk::Text(walk) => {
                let Some(ValueRef::String(text)) = value else { return true };
                walk.step(text.bytes(&mut itoa::Buffer::new()), budget, part)
            }
            Walk::Members(walk) => walk.step(value, budget, part),
            Walk::List(walk) => {
                let list = if let Some(ValueRef::List(list)) = value { Some(list) } else { None };
                walk.step(list, budget, part)
            }
            Walk::Stream(walk) => {
                let stream = if let Some(ValueRef::Stream(stream)) = value { Some(stream) } else { None };
                walk.step(stream, budget, part)
            }
            Walk::Json { clone, .. } => {
                part.json(clone);
                true
            }
            Walk::Extension(walk) => walk.step(budget, part),
            Walk::Cold(_) => true,
        }
    }

    /// Saves what the mutation is about to change in the value. Each `Walk` variant handles all mutations of
    /// its value type.
    pub(super) fn save_before(&mut self, value: ValueRef<'_>, mutation: &Mutation<'_>) {
        match &mut self.walk {
            Walk::Text(walk) => {
                let ValueRef::String(text) = value else { return };
                walk.save_before(text.bytes(&mut itoa::Buffer::new()), mutation);
            }
            Walk::Members(walk) => walk.save_before(value, mutation),
            Walk::List(walk) => {
                let ValueRef::List(list) = value else { return };
                walk.save_before(list, mutation);
            }
            Walk::Stream(walk) => {
                let ValueRef::Stream(stream) = value else { return };
                walk.save_before(stream, mutation);
            }
            Walk::Json { has_changed, .. } => *has_changed = true,
            Walk::Extension(walk) => {
                let ValueRef::Extension(original) = value else { return };
                walk.count_change(original, mutation);
            }
            Walk::Cold(_) => {}
        }
    }
}
