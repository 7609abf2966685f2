//! Writes a value as a payload's type and contents.

use super::bytes::Writer;
use super::kinds::{
    EXPIRING_HASH, EXTENSION_MODULE, HASH, JSON_MODULE, LIST, MODULE_END, MODULE_STRING, MODULE_VALUE, SET,
    SORTED_SET, STREAM, STREAM_7_0, STRING, VALKEY_EXPIRING_HASH,
};
use super::stream;
use crate::types::ValueRef;

/// Which servers must be able to read a written value. Redis and Valkey use different formats for hash fields
/// that expire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dialect {
    /// Fields that expire are written as by Redis 7.4.
    Redis,
    /// Fields that expire are written as by Valkey 9.
    Valkey,
    /// For all servers from Redis 5 on. Omits the expiry times of fields and the counters of streams.
    Oldest,
}

/// The header that precedes a value's items. A value may be given in several parts, unless it is a stream
/// or has an extension type. First pass every part to [`Self::add`], and then pass every part to
/// [`Self::write_items`].
pub struct Head {
    now_ms: u64,
    form: Dialect,
    /// The type; `None` for a hash whose fields have all expired.
    pub kind: Option<u8>,
    count: u64,
    /// The earliest expiry of a hash's fields.
    first_ms: Option<u64>,
    /// The number of the extension type, if the value has such a type.
    extension: Option<u8>,
}

impl Head {
    /// Creates the header for writing a value as of the time `now_ms`.
    pub fn new(now_ms: u64, form: Dialect) -> Self {
        Self { now_ms, form, kind: None, count: 0, first_ms: None, extension: None }
    }

    /// Updates the header for one more part of the value.
    pub fn add(&mut self, part: ValueRef<'_>) {
        let is_oldest = self.form == Dialect::Oldest;
        let (kind, count) = match part {
            ValueRef::String(string) => (STRING, string.len()),
            ValueRef::List(list) => (LIST, list.len()),
            ValueRef::Set(set) => (SET, set.len()),
            ValueRef::SortedSet(set) => (SORTED_SET, set.len()),
            ValueRef::Stream(stream) if is_oldest || stream.are_counters_evident() => (STREAM, 0),
            ValueRef::Stream(_) => (STREAM_7_0, 0),
            ValueRef::Json(json) => (MODULE_VALUE, json.text_bytes()),
            ValueRef::Extension(value) => {
                self.extension = Some(value.info().number);
                (MODULE_VALUE, 0)
            }
            ValueRef::Hash(hash) => {
                let Some(live) = hash.at(self.now_ms) else { return };
                if hash.volatile_len() > 0 && !is_oldest {
                    self.first_ms =
                        live.iter().filter_map(|(field, _)| hash.expiry_ms(field)).chain(self.first_ms).min();
                }
                let expiring =
                    if self.form == Dialect::Valkey { VALKEY_EXPIRING_HASH } else { EXPIRING_HASH };
                (self.first_ms.map_or(HASH, |_| expiring), live.len())
            }
        };
        (self.kind, self.count) = (Some(kind), self.count + count as u64);
    }

    /// Writes the head, without the type.
    pub fn write(&self, writer: &mut Writer<'_>) {
        if let (Some(EXPIRING_HASH), Some(first_ms)) = (self.kind, self.first_ms) {
            writer.word(first_ms);
        }
        if let Some(number) = self.extension {
            return writer.number(EXTENSION_MODULE + u64::from(number));
        }
        if self.kind == Some(MODULE_VALUE) {
            writer.number(JSON_MODULE);
            writer.number(MODULE_STRING);
        }
        if !matches!(self.kind, Some(STREAM | STREAM_7_0)) {
            writer.number(self.count);
        }
    }

    /// Writes the items of a part of the value.
    pub fn write_items(&self, part: ValueRef<'_>, writer: &mut Writer<'_>) {
        match part {
            ValueRef::String(string) => writer.raw(string.bytes(&mut itoa::Buffer::new())),
            ValueRef::List(list) => list.iter().for_each(|element| writer.string(&element)),
            ValueRef::Set(set) => set.iter().for_each(|member| writer.string(&member)),
            ValueRef::SortedSet(set) => {
                for (member, score) in set.iter_from(0) {
                    writer.string(member);
                    writer.word(score.to_bits());
                }
            }
            ValueRef::Stream(entries) => stream::write(entries, self.kind == Some(STREAM_7_0), writer),
            ValueRef::Json(json) => {
                json.write(&mut |piece| writer.raw(piece.as_bytes()));
                writer.number(MODULE_END);
            }
            ValueRef::Extension(value) => {
                for item in value.items() {
                    writer.number(MODULE_STRING);
                    writer.string(&item);
                }
                writer.number(MODULE_END);
            }
            ValueRef::Hash(hash) => {
                let Some(live) = hash.at(self.now_ms) else { return };
                for (field, value) in live.iter() {
                    if let (Some(EXPIRING_HASH), Some(first_ms)) = (self.kind, self.first_ms) {
                        writer.number(hash.expiry_ms(field).map_or(0, |at_ms| at_ms - first_ms + 1));
                    }
                    writer.string(field);
                    writer.string(value);
                    if self.kind == Some(VALKEY_EXPIRING_HASH) {
                        writer.word(hash.expiry_ms(field).unwrap_or(u64::MAX));
                    }
                }
            }
        }
    }
}
