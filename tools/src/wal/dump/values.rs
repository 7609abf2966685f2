//! The contents of an encoded value, as a slot move, RESTORE or an import logs it. A large value is logged in
//! several parts, and each part is shown by itself, so that the whole value is never in memory.

use holdfast_server::platform::time::utc;
use holdfast_storage::types::stream::StreamId;
use holdfast_storage::types::value_format::{self, ValueFault};
use holdfast_storage::types::{Type, ValueRef};
use serde_json::{Value, json};

use super::json::{of_bytes, of_score};
use crate::print::counted;

/// Number of items of a collection that are printed without `--full`.
const SHOWN_ITEMS: usize = 10;

/// A piece of a value.
enum Item<'v> {
    /// A string, a JSON document, an element of a list, a member of a set, or an item of an extension type.
    Bytes(&'v [u8]),
    Field {
        name: &'v [u8],
        value: &'v [u8],
        expires_at_ms: Option<u64>,
    },
    Scored(f64, &'v [u8]),
    StreamEntry(StreamId, &'v [(&'v [u8], &'v [u8])]),
}

/// Calls `each` with the items of an encoded value or of a part, and returns the value's type.
fn for_each_item(encoded: &[u8], each: &mut dyn FnMut(Item<'_>)) -> Result<Type, ValueFault> {
    if let Some(items) = encoded.strip_prefix(&STREAM_HEADER) {
        return for_each_stream_entry(items, each).map(|()| Type::Stream).ok_or(ValueFault::Length(0));
    }
    if let Some((info, items)) = value_format::extension_items(encoded) {
        items.into_iter().for_each(|item| each(Item::Bytes(item)));
        return Ok(Type::Extension(info));
    }
    Ok(match value_format::decode(encoded)?.as_ref() {
        ValueRef::String(text) => {
            each(Item::Bytes(text.bytes(&mut itoa::Buffer::new())));
            Type::String
        }
        ValueRef::Hash(hash) => {
            for (name, value) in hash.iter() {
                each(Item::Field { name, value, expires_at_ms: hash.expiry_ms(name) });
            }
            Type::Hash
        }
        ValueRef::List(list) => {
            list.iter().for_each(|element| each(Item::Bytes(&element)));
            Type::List
        }
        ValueRef::Set(set) => {
            set.iter().for_each(|member| each(Item::Bytes(&member)));
            Type::Set
        }
        ValueRef::SortedSet(set) => {
            set.iter_from(0).for_each(|(member, score)| each(Item::Scored(score, member)));
            Type::SortedSet
        }
        // Only a later version of the format can lead here.
        ValueRef::Stream(_) | ValueRef::Extension(_) => {
            return Err(ValueFault::Unknown { version: encoded[0], kind: encoded[1] });
        }
        ValueRef::Json(document) => {
            let mut text = String::new();
            document.write(&mut |piece| text.push_str(piece));
            each(Item::Bytes(text.as_bytes()));
            Type::Json
        }
    })
}

/// The version and the type with which an encoded stream begins.
const STREAM_HEADER: [u8; 2] = [2, 5];
/// The first byte of a stream's item that holds an entry.
const STREAM_ENTRY: u8 = 1;

/// Reads the entries of a stream, in the format of `storage/src/types/stream/items.rs`. The storage crate can
/// decode a later part of a stream only together with all earlier parts, so the entries are read here.
fn for_each_stream_entry(mut bytes: &[u8], each: &mut dyn FnMut(Item<'_>)) -> Option<()> {
    fn number(bytes: &mut &[u8]) -> Option<u64> {
        Some(u64::from_le_bytes(bytes.split_off(..8)?.try_into().ok()?))
    }
    fn string<'b>(bytes: &mut &'b [u8]) -> Option<&'b [u8]> {
        let length = u32::from_le_bytes(bytes.split_off(..4)?.try_into().ok()?);
        bytes.split_off(..length as usize)
    }
    for _ in 0..number(&mut bytes)? {
        let Some(mut entry) = string(&mut bytes)?.strip_prefix(&[STREAM_ENTRY]) else { continue };
        let id = StreamId { ms: number(&mut entry)?, seq: number(&mut entry)? };
        let mut pairs = Vec::new();
        while !entry.is_empty() {
            pairs.push((string(&mut entry)?, string(&mut entry)?));
        }
        each(Item::StreamEntry(id, &pairs));
    }
    bytes.is_empty().then_some(())
}

/// The value's type and contents as text. `quote` formats a byte string.
pub(super) fn text(encoded: &[u8], full: bool, quote: &dyn Fn(&[u8]) -> String) -> String {
    let (mut count, mut shown) = (0, Vec::new());
    let read = for_each_item(encoded, &mut |item| {
        count += 1;
        if !full && shown.len() == SHOWN_ITEMS {
            return;
        }
        shown.push(match item {
            Item::Bytes(bytes) => quote(bytes),
            Item::Field { name, value, expires_at_ms } => {
                let expiry = expires_at_ms.map(|at_ms| format!(" (expires {})", utc(at_ms)));
                format!("{} {}{}", quote(name), quote(value), expiry.unwrap_or_default())
            }
            Item::Scored(score, member) => format!("{score} {}", quote(member)),
            Item::StreamEntry(id, pairs) => {
                let pairs = pairs.iter().map(|(name, value)| format!(" {} {}", quote(name), quote(value)));
                format!("{id}{}", pairs.collect::<String>())
            }
        });
    });
    if count > shown.len() as u64 {
        shown.push("…".to_owned());
    }
    let what = match read {
        Err(fault) => return format!("({} bytes that cannot be read: {fault})", encoded.len()),
        Ok(Type::String) => "string".to_owned(),
        Ok(Type::Json) => "JSON".to_owned(),
        Ok(Type::Extension(info)) => format!("{}, {}:", info.name, counted(count, "item")),
        Ok(Type::Hash) => format!("hash, {}:", counted(count, "field")),
        Ok(Type::List) => format!("list, {}:", counted(count, "element")),
        Ok(Type::Set) => format!("set, {}:", counted(count, "member")),
        Ok(Type::SortedSet) => format!("sorted set, {}:", counted(count, "member")),
        Ok(Type::Stream) if count == 0 => return "stream, no entries".to_owned(),
        Ok(Type::Stream) => format!("stream, {count} {}:", if count == 1 { "entry" } else { "entries" }),
    };
    format!("{what} {}", shown.join(" "))
}

/// The value's type, as the command TYPE names it, and all of its items as JSON.
pub(super) fn json(encoded: &[u8]) -> Value {
    let mut items = Vec::new();
    let read = for_each_item(encoded, &mut |item| {
        items.push(match item {
            Item::Bytes(bytes) => of_bytes(bytes),
            Item::Field { name, value, expires_at_ms: None } => json!([of_bytes(name), of_bytes(value)]),
            Item::Field { name, value, expires_at_ms } => {
                json!([of_bytes(name), of_bytes(value), expires_at_ms])
            }
            Item::Scored(score, member) => json!([of_score(score), of_bytes(member)]),
            Item::StreamEntry(id, pairs) => {
                let pairs = pairs.iter().map(|(name, value)| json!([of_bytes(name), of_bytes(value)]));
                json!([id.to_string(), Value::from_iter(pairs)])
            }
        });
    });
    match read {
        Ok(kind) => json!({ "type": kind.name(), "items": items }),
        Err(fault) => json!({ "error": fault.to_string() }),
    }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::DatabaseId;
    use holdfast_storage::mutation::{Bin, Expiry, ListEnd, Mutation, SmallList};
    use holdfast_storage::slots::Slot;

    use super::*;
    use crate::print::quoted;

    fn bin(text: &str) -> Bin<'static> {
        text.as_bytes().to_vec().into()
    }

    /// The value that these mutations give to the key `k`, encoded in parts of about `part_bytes`.
    fn parts(mutations: impl IntoIterator<Item = Mutation<'static>>, part_bytes: usize) -> Vec<Vec<u8>> {
        let mut slot = Slot::default();
        mutations.into_iter().for_each(|it| slot.replay_mutation(DatabaseId::ZERO, &it).unwrap());
        let mut parts = Vec::new();
        let value = slot.keyspace(DatabaseId::ZERO).peek(b"k", 0).unwrap();
        value_format::encode_in_parts(value, part_bytes, &mut |part| parts.push(part.to_vec()));
        parts
    }

    fn entry(ms: u64) -> Mutation<'static> {
        let fields = SmallList::one((bin("n"), bin(&ms.to_string())));
        Mutation::StreamAdd { key: bin("k"), id: StreamId { ms, seq: 1 }, fields }
    }

    #[test]
    fn a_value_of_each_type_is_readable() {
        let (key, one) = (|| bin("k"), || SmallList::one(bin("a")));
        let place = bin(holdfast_json::Place::ROOT.as_str());
        let cases = [
            (Mutation::SetString { key: key(), value: bin("a"), expiry: Expiry::Clear }, r#"string "a""#),
            (
                Mutation::HashSet { key: key(), pairs: SmallList::one((bin("a"), bin("b"))) },
                r#"hash, 1 field: "a" "b""#,
            ),
            (Mutation::ListPush { key: key(), end: ListEnd::Left, values: one() }, r#"list, 1 element: "a""#),
            (Mutation::SetAdd { key: key(), members: one() }, r#"set, 1 member: "a""#),
            (
                Mutation::SortedSetAdd { key: key(), entries: SmallList::one((0.5, bin("a"))) },
                r#"sorted set, 1 member: 0.5 "a""#,
            ),
            (entry(7), r#"stream, 1 entry: 7-1 "n" "7""#),
            (Mutation::JsonPut { key: key(), place, value: bin("[1,2]") }, r#"JSON "[1,2]""#),
        ];
        for (mutation, expected) in cases {
            assert_eq!(text(&parts([mutation], 1000)[0], false, &quoted), expected);
        }
        assert!(text(&[2, 5, 9], false, &quoted).contains("cannot be read"));
    }

    #[test]
    fn every_part_of_a_long_stream_is_readable_by_itself() {
        let group =
            Mutation::GroupSet { key: bin("k"), group: bin("g"), last_id: StreamId::MIN, entries_read: None };
        let parts = parts((1..=100).map(entry).chain([group]), 1000);
        assert!(parts.len() > 2 && text(&parts[1], false, &quoted).ends_with('…'));
        let items = parts.iter().flat_map(|part| json(part)["items"].as_array().unwrap().clone());
        assert!(items.eq((1..=100).map(|ms| json!([format!("{ms}-1"), [["n", ms.to_string()]]]))));
    }
}
