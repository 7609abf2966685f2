//! Reads a payload's type and contents as a value. The functions return `None` when the bytes do not describe
//! a valid value. For example, a collection must not be empty, and must not contain a field or member twice.

use std::borrow::Cow;

use holdfast_json::Text;

use super::bytes::Reader;
use super::compact_lists::CompactReader;
use super::kinds::{
    EXPIRING_HASH, EXPIRING_HASH_LISTPACK, EXTENSION_MODULE, HASH, HASH_LISTPACK, HASH_ZIPLIST, JSON_MODULE,
    LIST, LIST_LISTPACKS, LIST_ZIPLIST, LIST_ZIPLISTS, MODULE_END, MODULE_STRING, MODULE_VALUE, SET,
    SET_INTSET, SET_LISTPACK, SORTED_SET, SORTED_SET_DIGITS, SORTED_SET_LISTPACK, SORTED_SET_ZIPLIST, STREAM,
    STREAM_7_0, STREAM_7_2, STREAM_8_6, STREAM_8_8, STRING, VALKEY_EXPIRING_HASH,
};
use super::stream;
use crate::log::ELEMENT_BYTES_MAX;
use crate::number::parse_f64_lossy;
use crate::types::extension_types::{self, Registration};
use crate::types::list::ListEnd;
use crate::types::sorted_set::Added;
use crate::types::{Extension, Hash, Json, List, Set, SortedSet, StringRef, Value};

/// Redis's exclusive upper limit for a field's expiry time, in ms since 1970. A greater number means damage.
const EXPIRY_MS_MAX: u64 = 1 << 48;

/// Reads a type byte, and then a value of that type.
pub fn value(reader: &mut Reader<'_>, is_valkeys: bool) -> Option<Value> {
    contents(reader.byte()?, reader, is_valkeys)
}

/// Reads a value of this type.
pub fn contents(kind: u8, reader: &mut Reader<'_>, is_valkeys: bool) -> Option<Value> {
    match kind {
        VALKEY_EXPIRING_HASH if is_valkeys => {
            valkeys_hash(reader).filter(|hash| !hash.is_empty()).map(Value::Hash)
        }
        VALKEY_EXPIRING_HASH.. if is_valkeys => None,
        STRING => Some(match reader.string()? {
            // A decompressed string is used without another copy, unless it is short enough to be a number.
            Cow::Owned(text) if text.len() > 20 => Value::Bytes(text),
            text @ (Cow::Borrowed(_) | Cow::Owned(_)) => {
                reader.check_room(text.len()).map(|()| Value::string(&text))?
            }
        }),
        kind @ (LIST | LIST_ZIPLIST | LIST_ZIPLISTS | LIST_LISTPACKS) => {
            let list = list(kind, reader)?;
            (!list.is_empty()).then_some(Value::List(list))
        }
        kind @ (SET | SET_INTSET | SET_LISTPACK) => {
            let set = set(kind, reader)?;
            (!set.is_empty()).then_some(Value::Set(set))
        }
        kind @ (SORTED_SET | SORTED_SET_DIGITS | SORTED_SET_ZIPLIST | SORTED_SET_LISTPACK) => {
            let set = sorted_set(kind, reader)?;
            (!set.is_empty()).then_some(Value::SortedSet(set))
        }
        kind @ (HASH | HASH_ZIPLIST | HASH_LISTPACK | EXPIRING_HASH | EXPIRING_HASH_LISTPACK) => {
            let hash = hash(kind, reader)?;
            (!hash.is_empty()).then_some(Value::Hash(hash))
        }
        kind @ (STREAM | STREAM_7_0 | STREAM_7_2 | STREAM_8_6 | STREAM_8_8) => {
            stream::read(kind, reader).map(Value::Stream)
        }
        MODULE_VALUE => match reader.number()? {
            JSON_MODULE => json(reader).map(Value::Json),
            module => extension(extension_type(module)?, reader).map(Value::Extension),
        },
        _ => None,
    }
}

/// The extension type whose values are written with this module id.
pub fn extension_type(module: u64) -> Option<&'static Registration> {
    extension_types::with_number(module.checked_sub(EXTENSION_MODULE)?)
}

fn json(reader: &mut Reader<'_>) -> Option<Json> {
    (reader.number()? == MODULE_STRING).then_some(())?;
    let text = reader.string()?;
    // Memory is needed twice: for the compact JSON text, and for the document that is built from it.
    reader.check_room(2 * text.len())?;
    (reader.number()? == MODULE_END).then_some(())?;
    Some(Json::of(&Text::parse(&text).ok()?))
}

fn extension(registration: &Registration, reader: &mut Reader<'_>) -> Option<Extension> {
    let mut value = (registration.empty)();
    loop {
        match reader.number()? {
            MODULE_STRING => value.push_item(&reader.string()?).ok()?,
            MODULE_END if value.item_count() > 0 => return Some(value),
            _ => return None,
        }
        reader.check_room(value.memory_bytes())?;
    }
}

fn list(kind: u8, reader: &mut Reader<'_>) -> Option<List> {
    let mut list = List::default();
    let nodes = if kind == LIST_ZIPLIST { 1 } else { reader.number()? };
    for _ in 0..nodes {
        list_node(kind, reader, &mut list)?;
        reader.check_room(list.memory_bytes() + list.cold_bytes())?;
    }
    Some(list)
}

/// Appends the next node of a list of this type to `list`. If the bytes end within the node, nothing is
/// appended.
pub fn list_node(kind: u8, reader: &mut Reader<'_>, list: &mut List) -> Option<()> {
    /// The two forms of a node in [`LIST_LISTPACKS`]: one long element alone, or several elements in a
    /// listpack.
    const ALONE: u64 = 1;
    const TOGETHER: u64 = 2;
    let form = match kind {
        LIST => ALONE,
        LIST_LISTPACKS => reader.number()?,
        _ => TOGETHER,
    };
    let string = reader.string()?;
    match (form, kind) {
        (ALONE, _) => list.push(ListEnd::Right, &string),
        (TOGETHER, LIST_LISTPACKS) => push_all(list, CompactReader::listpack(&string)?)?,
        (TOGETHER, _) => push_all(list, CompactReader::ziplist(&string)?)?,
        _ => return None,
    }
    Some(())
}

fn push_all(list: &mut List, mut elements: CompactReader<'_>) -> Option<()> {
    while !elements.is_at_end() {
        list.push(ListEnd::Right, elements.take()?.bytes(&mut itoa::Buffer::new()));
    }
    Some(())
}

fn set(kind: u8, reader: &mut Reader<'_>) -> Option<Set> {
    let mut set = Set::default();
    if kind == SET {
        for _ in 0..reader.number()? {
            set.add(&reader.string()?).then_some(())?;
            reader.check_room(set.memory_bytes())?;
        }
        return Some(set);
    }
    let string = reader.string()?;
    let mut members =
        if kind == SET_INTSET { CompactReader::intset(&string)? } else { CompactReader::listpack(&string)? };
    while !members.is_at_end() {
        set.add(members.take()?.bytes(&mut itoa::Buffer::new())).then_some(())?;
        reader.check_room(set.memory_bytes())?;
    }
    Some(set)
}

fn sorted_set(kind: u8, reader: &mut Reader<'_>) -> Option<SortedSet> {
    let mut set = SortedSet::default();
    if matches!(kind, SORTED_SET | SORTED_SET_DIGITS) {
        for _ in 0..reader.number()? {
            let member = reader.string()?;
            let score = match kind {
                SORTED_SET => f64::from_le_bytes(reader.word()?),
                _ => score_in_digits(reader)?,
            };
            add_scored(&mut set, &member, score)?;
            reader.check_room(set.memory_bytes())?;
        }
        return Some(set);
    }
    let string = reader.string()?;
    let mut entries = match kind {
        SORTED_SET_ZIPLIST => CompactReader::ziplist(&string)?,
        _ => CompactReader::listpack(&string)?,
    };
    while !entries.is_at_end() {
        let member = entries.take()?;
        let score = match entries.take()? {
            StringRef::Int(score) => score as f64,
            StringRef::Bytes(digits) => parse_f64_lossy(digits)?,
        };
        add_scored(&mut set, member.bytes(&mut itoa::Buffer::new()), score)?;
        reader.check_room(set.memory_bytes())?;
    }
    Some(set)
}

fn score_in_digits(reader: &mut Reader<'_>) -> Option<f64> {
    match reader.byte()? {
        253 => None,
        254 => Some(f64::INFINITY),
        255 => Some(f64::NEG_INFINITY),
        length => parse_f64_lossy(reader.take(length.into())?),
    }
}

fn add_scored(set: &mut SortedSet, member: &[u8], score: f64) -> Option<()> {
    // Adding 0.0 turns -0 into 0, as the commands do, because the server reserves the score -0 for internal
    // use (`server/commands/src/partitioned_set.rs`).
    (!score.is_nan() && set.add(member, score + 0.0) == Added::New).then_some(())
}

fn hash(kind: u8, reader: &mut Reader<'_>) -> Option<Hash> {
    let mut hash = Hash::default();
    let first_ms = match kind {
        EXPIRING_HASH | EXPIRING_HASH_LISTPACK => u64::from_le_bytes(reader.word()?),
        _ => 0,
    };
    if matches!(kind, HASH | EXPIRING_HASH) {
        for _ in 0..reader.number()? {
            let since_first = if kind == HASH { 0 } else { reader.number()? };
            let at_ms = if since_first == 0 { 0 } else { first_ms.checked_add(since_first - 1)? };
            let field = reader.string()?;
            let value = reader.string()?;
            add_field(&mut hash, &field, &value, at_ms)?;
            reader.check_room(hash.memory_bytes())?;
        }
        return Some(hash);
    }
    let string = reader.string()?;
    let mut fields = if kind == HASH_ZIPLIST {
        CompactReader::ziplist(&string)?
    } else {
        CompactReader::listpack(&string)?
    };
    while !fields.is_at_end() {
        let field = fields.take()?;
        let value = fields.take()?;
        let at_ms = match kind {
            EXPIRING_HASH_LISTPACK => u64::try_from(fields.number()?).ok()?,
            _ => 0,
        };
        let mut of_field = itoa::Buffer::new();
        let mut of_value = itoa::Buffer::new();
        add_field(&mut hash, field.bytes(&mut of_field), value.bytes(&mut of_value), at_ms)?;
        reader.check_room(hash.memory_bytes())?;
    }
    Some(hash)
}

fn valkeys_hash(reader: &mut Reader<'_>) -> Option<Hash> {
    let mut hash = Hash::default();
    for _ in 0..reader.number()? {
        let field = reader.string()?;
        let value = reader.string()?;
        let at_ms = match i64::from_le_bytes(reader.word()?) {
            -1 => 0,
            at_ms => u64::try_from(at_ms).ok()?.max(1),
        };
        add_field(&mut hash, &field, &value, at_ms)?;
        reader.check_room(hash.memory_bytes())?;
    }
    Some(hash)
}

/// Adds a field to the hash. An `at_ms` of 0 means that the field does not expire.
fn add_field(hash: &mut Hash, field: &[u8], value: &[u8], at_ms: u64) -> Option<()> {
    let fits = field.len() + value.len() <= ELEMENT_BYTES_MAX && at_ms < EXPIRY_MS_MAX;
    let is_new = fits && hash.set(field, value);
    (is_new && (at_ms == 0 || hash.set_expiry(field, Some(at_ms)))).then_some(())
}
