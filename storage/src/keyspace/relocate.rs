//! Moves a keyspace to newly allocated memory, in short steps (defragmentation).

use super::{Extras, Keyspace};
use crate::types::entry::Entry;
use crate::types::key_hash::hash_of;
use crate::types::relocation::{Progress, Relocation, Walked};
use crate::types::table::{KeyInElement, Keyed, Table};

/// The number of keys that are looked up at once.
const BATCH_KEYS: usize = 64;

/// The position of a move through all keys. It names keys by their hashes and not by their places in the
/// table, so that a large value is continued, and not begun again, after other keys have come and gone.
#[derive(Default)]
struct Batch {
    /// The keys that remain of this batch. The last one is being moved.
    hashes: Vec<u64>,
    /// The cursor of the scan that finds the next batch.
    cursor: u64,
}

impl Keyspace {
    /// Moves the keys, their values, the table of keys and the expiry indexes.
    pub(crate) fn relocate(&mut self, relocation: &mut Relocation) -> Progress {
        relocation.in_turn(
            self,
            &[
                |it, keyspace| relocate_entries(&mut keyspace.keys, it),
                |it, keyspace| keyspace.keys.relocate(it, |_, _| {}),
                |it, keyspace| keyspace.extras.as_mut().map_or(Ok(()), |own| relocate_extras(own, it)),
            ],
        )
    }
}

fn relocate_entries(keys: &mut Table<Entry>, relocation: &mut Relocation) -> Progress {
    relocation.walk(|relocation, Batch { hashes, cursor }| {
        if hashes.is_empty() {
            *cursor =
                keys.scan(&KeyInElement, *cursor, BATCH_KEYS, |entry| hashes.push(hash_of(entry.key())));
        }
        if let Some(&hash) = hashes.last()
            && let Some(entry) = keys.find_mut(hash, |entry| hash_of(entry.key()) == hash)
        {
            entry.relocate(relocation)?;
            relocation.count_key();
        }
        hashes.pop();
        Ok(if hashes.is_empty() && *cursor == 0 { Walked::Wholly } else { Walked::Partly })
    })
}

fn relocate_extras(extras: &mut Box<Extras>, relocation: &mut Relocation) -> Progress {
    relocation.in_turn(
        &mut **extras,
        &[
            |it, extras| extras.expiring_keys.relocate(it),
            |it, extras| extras.expiring_fields.as_mut().map_or(Ok(()), |fields| fields.relocate_boxed(it)),
        ],
    )?;
    relocation.boxed(extras);
    Ok(())
}

#[cfg(all(test, not(miri)))]
mod tests {
    use holdfast_json::Text;
    use holdfast_test_support::allocations::{Recording, record};

    use super::*;
    use crate::mutation::{Expiry, ListEnd};
    use crate::types::stream::{Retention, StreamId};
    use crate::types::{Hash, Json, List, Set, SortedSet, Stream, StringRef, Type, Value, extension_types};

    #[global_allocator]
    static ALLOCATOR: Recording = Recording;

    /// The number of elements and their length. The shapes give each type its small encoding, a table with
    /// one segment, one segment that is too much for a step, and trees with three levels.
    const SHAPES: [(usize, usize); 4] = [(3, 10), (5, 300), (150, 20_000), (10_000, 100)];

    /// A value that uses every kind of block that its type has. A new type must be added here.
    fn sample(kind: Type, count: usize, length: usize) -> Value {
        let elements = (0..count).map(|number| (number as u64, format!("{number:x>length$}").into_bytes()));
        match kind {
            Type::String => Value::Bytes(vec![b'x'; length]),
            Type::Hash => {
                let mut hash = Hash::default();
                for (number, element) in elements {
                    hash.set(&element, b"value");
                    hash.set_expiry(&element, (count > 3).then_some(1000 + number));
                }
                Value::Hash(hash)
            }
            Type::List => {
                let mut list = List::default();
                elements.for_each(|(_, element)| list.push(ListEnd::Right, &element));
                Value::List(list)
            }
            Type::Set => {
                let mut set = Set::default();
                elements.for_each(|(_, element)| _ = set.add(&element));
                Value::Set(set)
            }
            Type::SortedSet => {
                let mut set = SortedSet::default();
                elements.for_each(|(number, element)| _ = set.add(&element, number as f64));
                Value::SortedSet(set)
            }
            Type::Stream => {
                let mut stream = Box::new(Stream::default());
                stream.set_retention(Retention::MAX);
                stream.set_group(b"group", StreamId::MIN, None);
                for (number, element) in elements {
                    let (id, name) = (StreamId { ms: number + 1, seq: 0 }, [(number % 3) as u8]);
                    assert!(stream.add(id, &[(&b"field"[..], &element[..])]));
                    stream.remember(&name, &element, id, 1).unwrap();
                    stream.claim(b"group", &name, 1, [(id, 1)].into_iter()).unwrap();
                }
                stream.release(b"group", &[(StreamId { ms: 1, seq: 0 }, 1)]).unwrap();
                stream.remove_consumer(b"group", &[2]).unwrap();
                Value::Stream(stream)
            }
            Type::Extension(info) => {
                let registration = extension_types::with_number(info.number.into()).unwrap();
                let mut value = (registration.empty)();
                (registration.sample_operations)()
                    .iter()
                    .for_each(|operation| value.apply(operation).unwrap());
                Value::Extension(value)
            }
            Type::Json => {
                let members = elements.map(|(number, _)| format!("\"{number}\":\"{number:x>length$}\""));
                let text = format!("{{\"nested\":[{{{}}}]}}", Vec::from_iter(members).join(","));
                Value::Json(Json::of(&Text::parse(text.as_bytes()).unwrap()))
            }
        }
    }

    /// Checks that moving the keyspace changes nothing, and that all steps are short. Returns the number of
    /// its blocks, and the sizes of those that were not moved.
    fn move_all(make: impl Fn() -> Keyspace) -> (usize, Vec<usize>) {
        let mut relocation = Relocation::default();
        // A list would otherwise allocate this thread's cold store during the recording.
        crate::types::cold::store();
        let (keys, moves) = record(&make, |keys| relocation.step(|it| keys.relocate(it)).is_ok());
        assert!(moves.step_bytes_max < 512 << 10, "one step has moved {} bytes", moves.step_bytes_max);
        assert_eq!(keys.digest(), make().digest());
        assert_eq!(keys.memory, keys.keys.iter().map(Entry::memory_bytes).sum::<usize>());
        (moves.blocks, moves.unmoved)
    }

    #[test]
    fn every_block_of_every_type_is_moved_in_short_steps() {
        for kind in Type::all() {
            for (count, length) in SHAPES {
                let (blocks, unmoved) = move_all(|| {
                    let mut keys = Keyspace::default();
                    keys.put_value(b"key", sample(kind, count, length), Expiry::At(1 << 50));
                    keys
                });
                // A B-tree that needs more than one step keeps a few of its nodes.
                let unmoved_max = if kind == Type::Stream && count > 100 { blocks / 50 } else { 0 };
                let unmoved = Vec::from_iter(unmoved.into_iter().filter(|bytes| *bytes <= 128 << 10));
                assert!(unmoved.len() <= unmoved_max, "{kind:?} {count} × {length}: {blocks}, {unmoved:?}");
            }
        }
    }

    /// `maxmemory` and its margin rely on the count.
    #[test]
    fn no_value_takes_much_more_memory_than_is_counted_for_it() {
        for kind in Type::all() {
            for (count, length) in SHAPES {
                let make = || {
                    let mut keys = Keyspace::default();
                    keys.put_value(b"key", sample(kind, count, length), Expiry::Clear);
                    keys
                };
                let (keys, blocks) = record(make, |_| true);
                let (counted, real) = (keys.memory_bytes(), blocks.unmoved.iter().sum::<usize>());
                // The smallest values have a few blocks whose headers are not counted.
                assert!(
                    real <= counted * 3 / 2 + 64,
                    "{kind:?} {count} × {length}: {real}, counted {counted}"
                );
            }
        }
    }

    #[test]
    fn a_table_of_many_keys_and_its_expiry_index_are_moved_in_short_steps() {
        let (_, unmoved) = move_all(|| {
            let mut keys = Keyspace::default();
            for number in 0..20_000u64 {
                keys.put_string(&number.to_be_bytes(), StringRef::Bytes(&[1; 50]), Expiry::At(1 + number));
            }
            keys
        });
        assert!(unmoved.is_empty(), "{unmoved:?}");
    }

    #[test]
    fn a_large_value_is_continued_while_other_keys_come_and_go() {
        let (mut relocation, mut others) = (Relocation::default(), 0..1000u32);
        let make = || {
            let mut keys = Keyspace::default();
            keys.put_value(b"large", sample(Type::Set, 5000, 1000), Expiry::Clear);
            keys
        };
        let (_, moves) = record(make, |keys| {
            let other = others.next().expect("the move ends");
            keys.put_string(&other.to_be_bytes(), StringRef::Int(0), Expiry::Clear);
            keys.remove(&(other / 2).to_be_bytes());
            relocation.step(|it| keys.relocate(it)).is_ok()
        });
        assert!(moves.unmoved.is_empty(), "{moves:?}");
    }

    #[test]
    fn a_value_may_be_replaced_by_any_other_between_two_steps() {
        let (mut keys, mut relocation) = (Keyspace::default(), Relocation::default());
        for (before, after) in Type::all().flat_map(|kind| Type::all().map(move |other| (kind, other))) {
            keys.put_value(b"key", sample(before, 20, 20_000), Expiry::Clear);
            let is_paused = relocation.step(|it| keys.relocate(it)).is_err();
            assert_eq!(is_paused, !matches!(before, Type::String | Type::Extension(_)));
            keys.put_value(b"key", sample(after, 5, 3000), Expiry::Clear);
            let digest = keys.digest();
            while relocation.step(|it| keys.relocate(it)).is_err() {}
            assert_eq!(keys.digest(), digest);
        }
    }
}
