//! Divides a mutation that is too long for one record into several shorter ones with the same effect. A
//! string can be divided anywhere, a collection between two of its elements. A part with a huge key
//! or element is still too long, and is cut into [fragments](super::fragments).

use crate::mutation::{Bin, Expiry, Mutation, SmallList};
use crate::mutations_of;
use crate::types::{ValueRef, value_format};

/// Maximum encoding overhead in a record, in bytes: for an element in addition to its contents, or for a
/// mutation in addition to its key and elements.
const OVERHEAD: usize = 32;

/// A callback for each mutation in turn.
type Each<'e> = &'e mut dyn FnMut(&Mutation<'_>);

/// Calls `each` with smaller mutations that together have the same effect as `mutation`. Each of them takes
/// at most about `bytes_max` bytes of a record, with two exceptions. A single element is never divided. And
/// because every mutation repeats the key, a mutation may always carry as many bytes of the value as the key
/// is long. Otherwise a very long key would be logged again for every few bytes of the value.
#[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
pub(crate) fn split_mutation(mutation: &Mutation<'_>, bytes_max: usize, each: Each<'_>) {
    let Some(key) = mutation.key() else { return each(mutation) };
    let part_bytes = bytes_max.saturating_sub(key.len() + OVERHEAD).max(key.len()).max(1);
    let bytes_of = |item: &Bin<'_>| item.len();
    match mutation {
        Mutation::SetString { value, expiry, .. } => set_string(key, value, *expiry, part_bytes, each),
        Mutation::SpliceString { offset, bytes, .. } if !bytes.is_empty() => {
            splice(key, *offset, bytes, part_bytes, each);
        }
        Mutation::StreamDelete { ids, .. } => {
            for ids in ids.chunks((part_bytes / OVERHEAD).max(1)) {
                each(&Mutation::StreamDelete { key: borrowed(key), ids: ids.to_vec() });
            }
        }
        Mutation::Acknowledge { group, ids, .. } => {
            for ids in ids.chunks((part_bytes / OVERHEAD).max(1)) {
                each(&Mutation::Acknowledge {
                    key: borrowed(key),
                    group: borrowed(group),
                    ids: ids.to_vec(),
                });
            }
        }
        Mutation::Claim { group, consumer, at_ms, entries, .. } => {
            for entries in entries.chunks((part_bytes / OVERHEAD).max(1)) {
                let (group, consumer) = (borrowed(group), borrowed(consumer));
                let entries = entries.to_vec();
                each(&Mutation::Claim { key: borrowed(key), group, consumer, at_ms: *at_ms, entries });
            }
        }
        Mutation::Release { group, entries, .. } => {
            for entries in entries.chunks((part_bytes / OVERHEAD).max(1)) {
                each(&Mutation::Release {
                    key: borrowed(key),
                    group: borrowed(group),
                    entries: entries.to_vec(),
                });
            }
        }
        Mutation::HashSet { pairs, .. } => {
            for pairs in groups(pairs, part_bytes, |(field, value)| field.len() + value.len() + OVERHEAD) {
                let pairs = pairs.iter().map(|(field, value)| (borrowed(field), borrowed(value))).collect();
                each(&Mutation::HashSet { key: borrowed(key), pairs });
            }
        }
        Mutation::SortedSetAdd { entries, .. } => {
            for entries in groups(entries, part_bytes, |(_, member)| member.len()) {
                let entries = entries.iter().map(|(score, member)| (*score, borrowed(member))).collect();
                each(&Mutation::SortedSetAdd { key: borrowed(key), entries });
            }
        }
        Mutation::FieldsExpireAt { at_ms, fields, .. } => {
            for fields in groups(fields, part_bytes, bytes_of) {
                let fields = all_borrowed(fields);
                each(&Mutation::FieldsExpireAt { key: borrowed(key), at_ms: *at_ms, fields });
            }
        }
        Mutation::FieldsExpired { fields, .. } => {
            for fields in groups(fields, part_bytes, bytes_of) {
                each(&Mutation::FieldsExpired { key: borrowed(key), fields: all_borrowed(fields) });
            }
        }
        Mutation::HashDelete { fields, .. } => {
            for fields in groups(fields, part_bytes, bytes_of) {
                each(&Mutation::HashDelete { key: borrowed(key), fields: all_borrowed(fields) });
            }
        }
        Mutation::ListPush { end, values, .. } => {
            for values in groups(values, part_bytes, bytes_of) {
                each(&Mutation::ListPush { key: borrowed(key), end: *end, values: all_borrowed(values) });
            }
        }
        Mutation::SetAdd { members, .. } => {
            for members in groups(members, part_bytes, bytes_of) {
                each(&Mutation::SetAdd { key: borrowed(key), members: all_borrowed(members) });
            }
        }
        Mutation::SetRemove { members, .. } => {
            for members in groups(members, part_bytes, bytes_of) {
                each(&Mutation::SetRemove { key: borrowed(key), members: all_borrowed(members) });
            }
        }
        Mutation::SortedSetRemove { members, .. } => {
            for members in groups(members, part_bytes, bytes_of) {
                each(&Mutation::SortedSetRemove { key: borrowed(key), members: all_borrowed(members) });
            }
        }
        // Begin at the tail, because removing later elements does not change the indexes of earlier ones.
        Mutation::ListRemove { indexes, .. } => {
            for indexes in indexes.chunks((part_bytes / OVERHEAD).max(1)).rev() {
                each(&Mutation::ListRemove { key: borrowed(key), indexes: indexes.to_vec() });
            }
        }
        // These mutations cannot be divided: they are short, or hold a single element, a single stream entry,
        // or a part of a value that was already divided.
        Mutation::SetInteger { .. }
        | Mutation::SpliceString { .. }
        | Mutation::Delete { .. }
        | Mutation::ExpireAt { .. }
        | Mutation::Persist { .. }
        | mutations_of!(TwoKeys)
        | Mutation::Restore { .. }
        | Mutation::RestoreMore { .. }
        | Mutation::ListPop { .. }
        | Mutation::ListSet { .. }
        | Mutation::ListInsert { .. }
        | Mutation::ListTrim { .. }
        | Mutation::ListRemoveEqual { .. }
        | Mutation::SortedSetRemoveRange { .. }
        | Mutation::AcknowledgeBefore { .. }
        | Mutation::StreamAdd { .. }
        | Mutation::StreamTrim { .. }
        | Mutation::StreamSet { .. }
        | Mutation::GroupSet { .. }
        | Mutation::GroupDelete { .. }
        | Mutation::ConsumerSet { .. }
        | Mutation::ConsumerDelete { .. }
        | Mutation::Deliver { .. }
        | Mutation::IdempotencySet { .. }
        | Mutation::IdempotencyAdd { .. }
        | Mutation::IdempotencyExpired { .. }
        | mutations_of!(Databases, Json, Extension) => each(mutation),
    }
}

fn borrowed<'a>(bytes: &'a [u8]) -> Bin<'a> {
    Bin::Borrowed(bytes)
}

fn all_borrowed<'a>(items: &'a [Bin<'_>]) -> SmallList<Bin<'a>> {
    items.iter().map(|item| borrowed(item)).collect()
}

/// Divides `items` into groups of at most `part_bytes` bytes, including overhead, or of a single item.
fn groups<T>(items: &[T], part_bytes: usize, bytes_of: impl Fn(&T) -> usize) -> impl Iterator<Item = &[T]> {
    let mut rest = items;
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fits = |item: &&T| {
            bytes += bytes_of(item) + OVERHEAD;
            bytes <= part_bytes
        };
        let count = rest.iter().take_while(fits).count().max(1);
        let (group, after) = rest.split_at_checked(count)?;
        rest = after;
        Some(group)
    })
}

fn set_string(key: &[u8], text: &[u8], expiry: Expiry, part_bytes: usize, each: Each<'_>) {
    let (first, rest) = text.split_at(part_bytes.min(text.len()));
    each(&Mutation::SetString { key: borrowed(key), value: borrowed(first), expiry });
    splice(key, first.len() as u64, rest, part_bytes, each);
}

/// Emits the last part of the string first, so that the string is allocated only once, with its final length.
fn splice(key: &[u8], offset: u64, bytes: &[u8], part_bytes: usize, each: Each<'_>) {
    for (index, piece) in bytes.chunks(part_bytes).enumerate().rev() {
        let offset = offset + (index * part_bytes) as u64;
        each(&Mutation::SpliceString { key: borrowed(key), offset, bytes: borrowed(piece) });
    }
}

/// Calls `each` with the mutations that give `key` this value, without a copy of all of it in memory.
pub(crate) fn split_value(
    key: &[u8],
    value: ValueRef<'_>,
    expiry: Expiry,
    record_size: usize,
    each: Each<'_>,
) {
    // Every part repeats the key.
    let part_bytes = (record_size / 2).max(key.len());
    if let ValueRef::String(text) = value
        && text.len() > part_bytes
    {
        let mut digits = itoa::Buffer::new();
        return each(&Mutation::SetString { key: key.into(), value: text.bytes(&mut digits).into(), expiry });
    }
    let mut is_first = true;
    value_format::encode_in_parts(value, part_bytes, &mut |part| {
        let key = key.into();
        let value = part.into();
        each(&if std::mem::take(&mut is_first) {
            Mutation::Restore { key, value, expiry }
        } else {
            Mutation::RestoreMore { key, value }
        });
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::apply;
    use crate::keyspace::Keyspace;
    use crate::mutation::{BodyBuilder, ListEnd};
    use crate::types::stream::StreamId;

    const KEY: &[u8] = b"key";

    fn names(prefix: &str, count: usize) -> Vec<String> {
        (0..count).map(|number| format!("{prefix}{number}")).collect()
    }

    fn bins(names: &[String]) -> SmallList<Bin<'_>> {
        names.iter().map(|name| borrowed(name.as_bytes())).collect()
    }

    /// Pairs of a mutation that creates the key, if any, and the mutation to divide.
    fn cases<'a>(some: &'a [String], more: &'a [String]) -> Vec<(Option<Mutation<'a>>, Mutation<'a>)> {
        let key = || borrowed(KEY);
        let pairs = |names: &'a [String]| {
            names
                .iter()
                .map(|name| (borrowed(name.as_bytes()), borrowed(name.as_bytes())))
                .collect::<SmallList<_>>()
        };
        let entries = |names: &'a [String]| {
            names
                .iter()
                .enumerate()
                .map(|(n, name)| (n as f64, borrowed(name.as_bytes())))
                .collect::<SmallList<_>>()
        };
        let hash = Mutation::HashSet { key: key(), pairs: pairs(some) };
        let list = Mutation::ListPush { key: key(), end: ListEnd::Left, values: bins(some) };
        let set = Mutation::SetAdd { key: key(), members: bins(some) };
        let sorted = Mutation::SortedSetAdd { key: key(), entries: entries(some) };
        let text = borrowed(some[0].as_bytes());
        let string = Mutation::SetString { key: key(), value: text, expiry: Expiry::At(1 << 40) };
        let long: Vec<u8> = some.concat().into_bytes();
        let mut all = vec![
            (
                None,
                Mutation::SetString { key: key(), value: long.clone().into(), expiry: Expiry::At(1 << 40) },
            ),
            (
                Some(string.clone()),
                Mutation::SetString { key: key(), value: long.clone().into(), expiry: Expiry::Keep },
            ),
            (Some(string), Mutation::SpliceString { key: key(), offset: 5, bytes: long.into() }),
            (Some(hash.clone()), Mutation::HashSet { key: key(), pairs: pairs(more) }),
            (Some(hash.clone()), Mutation::HashDelete { key: key(), fields: bins(&some[10..]) }),
            (Some(hash.clone()), Mutation::HashDelete { key: key(), fields: bins(some) }),
            (Some(list.clone()), Mutation::ListPush { key: key(), end: ListEnd::Left, values: bins(more) }),
            (
                Some(list),
                Mutation::ListRemove { key: key(), indexes: (3..some.len() as u64 - 1).step_by(2).collect() },
            ),
            (Some(set.clone()), Mutation::SetAdd { key: key(), members: bins(more) }),
            (Some(set), Mutation::SetRemove { key: key(), members: bins(&some[1..]) }),
            (Some(sorted.clone()), Mutation::SortedSetAdd { key: key(), entries: entries(more) }),
            (Some(sorted), Mutation::SortedSetRemove { key: key(), members: bins(&some[1..]) }),
        ];
        let expires = Mutation::FieldsExpireAt { key: key(), at_ms: 1 << 40, fields: bins(&some[5..]) };
        all.push((Some(hash.clone()), expires));
        all.push((Some(hash), Mutation::FieldsExpired { key: key(), fields: bins(&some[10..]) }));
        let id = |ms| StreamId { ms, seq: 0 };
        let entry = Mutation::StreamAdd { key: key(), id: id(7), fields: pairs(&some[..1]) };
        let ids = (0..300).map(id).collect::<Vec<_>>();
        all.push((Some(entry), Mutation::StreamDelete { key: key(), ids }));
        all
    }

    #[test]
    fn a_key_as_long_as_a_record_is_not_repeated_for_each_few_bytes() {
        for key_length in [500, 990, 5000] {
            let key = vec![b'k'; key_length];
            let value = vec![b'v'; 20_000];
            let mutation =
                Mutation::SetString { key: borrowed(&key), value: borrowed(&value), expiry: Expiry::Clear };
            let mut bytes = 0;
            split_mutation(&mutation, 1000, &mut |part| {
                let mut body = BodyBuilder::default();
                body.push(part);
                bytes += body.finish().len();
            });
            assert!(bytes < 3 * (key.len() + value.len()), "{bytes} bytes for a key of {key_length}");
        }
    }

    #[test]
    fn the_parts_have_the_effect_of_the_whole_mutation_and_are_short() {
        let (some, more) = (names("element", 300), names("another", 300));
        for (before, mutation) in cases(&some, &more) {
            for bytes_max in [1, 150, 1000, 1 << 20] {
                let (mut whole, mut divided) = (Keyspace::default(), Keyspace::default());
                if let Some(before) = &before {
                    apply(&mut whole, before).unwrap();
                    apply(&mut divided, before).unwrap();
                }
                apply(&mut whole, &mutation).unwrap();
                let mut parts = 0;
                split_mutation(&mutation, bytes_max, &mut |part| {
                    apply(&mut divided, part).unwrap();
                    parts += 1;
                    let mut body = BodyBuilder::default();
                    body.push(part);
                    let length = body.finish().len();
                    assert!(length <= bytes_max.max(100), "{length} bytes of {bytes_max}: {part:?}");
                });
                assert_eq!(whole.digest(), divided.digest(), "in parts of {bytes_max} bytes: {mutation:?}");
                assert!(parts > 0 && (bytes_max > 1 || parts > 1 || whole.digest() == 0), "{mutation:?}");
            }
        }
    }
}
