//! FORMAT: the digest by which a standby and its source compare a slot, also when their versions differ. It
//! is a sum over the items of all values, so a large slot can be read in steps, as for a checkpoint. The
//! system's database differs between clusters, and is left out.
//!
//! ```text
//! key    = Mix(database) over the key, the expiry in ms or 0, and the type of value
//! item   = key over the item's number (0 if their order does not count), and its bytes
//! digest = the wrapping sum of all keys and items, u64
//! ```

use std::collections::BTreeMap;

use holdfast_ids::{DatabaseId, SlotId};

use crate::checkpoint::slot_snapshots::{COPY_STEP_BYTES, COPY_WHOLE_BYTES};
use crate::slots::copy::CopyNumber;
use crate::slots::{Slot, Slots};
use crate::types::digest::Mix;
use crate::types::value_format;

/// A computation of a slot's digest that has been started. The result describes the slot as it was at the
/// start.
#[must_use = "the slot saves old data until `finish` is called"]
pub struct BegunDigest(State);

enum State {
    Known(u64),
    Copying(SlotId, CopyNumber),
}

/// The digest of a part of a value. `items` counts the value's items, from part to part.
fn of_part(database: DatabaseId, key: &[u8], expiry_ms: Option<u64>, part: &[u8], items: &mut u64) -> u64 {
    if database == DatabaseId::SYSTEM {
        return 0;
    }
    let of_key = Mix(database.0.into()).bytes(key).word(expiry_ms.unwrap_or(0)).word(part[1].into());
    // An empty string has no item.
    let mut sum = if *items == 0 { of_key.finish() } else { 0 };
    value_format::each_item(part, |item, is_ordered| {
        *items += 1;
        sum = sum.wrapping_add(of_key.word(if is_ordered { *items } else { 0 }).bytes(item).finish());
    });
    sum
}

/// The digest of a slot, in one go.
pub fn of_slot(slot: &Slot) -> u64 {
    let (mut sum, mut bytes) = (0u64, Vec::new());
    for (database, keys) in slot.databases() {
        keys.for_each(|key, value, expiry_ms| {
            bytes.clear();
            value_format::encode(value, &mut bytes);
            sum = sum.wrapping_add(of_part(database, key, expiry_ms, &bytes, &mut 0));
        });
    }
    sum
}

impl BegunDigest {
    /// Begins the digest of a slot as it is now.
    pub fn of(id: SlotId, slot: &mut Slot) -> Self {
        let is_large = slot.data_bytes() > COPY_WHOLE_BYTES;
        Self(if is_large { State::Copying(id, slot.begin_copy()) } else { State::Known(of_slot(slot)) })
    }

    /// Whether [`Self::finish`] returns at once.
    pub fn is_known(&self) -> bool {
        matches!(self.0, State::Known(_))
    }

    /// The digest; `None` when the slot was emptied or reloaded meanwhile. The caller must hold no slot.
    pub fn finish(self, slots: &Slots) -> Option<u64> {
        let (id, copy) = match self.0 {
            State::Known(digest) => return Some(digest),
            State::Copying(id, copy) => (id, copy),
        };
        let (mut sum, mut open, mut parts) = (0u64, BTreeMap::new(), Vec::new());
        loop {
            let stepped = slots.with_fairly(id, |slot| {
                slot.copy_more(copy, COPY_STEP_BYTES, &mut |database, key, expiry_ms, part, _| {
                    parts.push(((database, key.to_vec()), expiry_ms, part.into_owned()));
                })
            })?;
            let mut last = None;
            for (name, expiry_ms, part) in parts.drain(..) {
                let mut items = open.remove(&name).unwrap_or(0);
                sum = sum.wrapping_add(of_part(name.0, &name.1, expiry_ms, &part, &mut items));
                last = Some((name, items));
            }
            if stepped.is_done {
                return Some(sum);
            }
            if stepped.has_open_values { open.extend(last) } else { open.clear() }
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_test_support::samples;

    use super::*;
    use crate::mutation::Mutation;
    use crate::slots::copy::tests::{any_mutation, filled};
    use crate::types::list::ListEnd;
    use crate::types::stream::StreamId;
    use crate::types::{Hash, List, Set, SortedSet, Stream, Value};

    #[test]
    fn digests_have_the_bytes_of_the_samples() {
        let (mut hash, mut expiring, mut list) = (Hash::default(), Hash::default(), List::default());
        let (mut set, mut sorted, mut stream) = (Set::default(), SortedSet::default(), Stream::default());
        stream.set_group(b"workers", StreamId::MIN, Some(0));
        for (ms, name) in [(1, &b"one"[..]), (2, b"a name of more than eight bytes")] {
            hash.set(name, b"value");
            expiring.set(name, b"value");
            expiring.set_expiry(name, Some(ms));
            list.push(ListEnd::Right, name);
            set.add(name);
            sorted.add(name, -1.5);
            assert!(stream.add(StreamId { ms, seq: 0 }, &[(name, &b"value"[..])]));
        }
        stream.deliver(b"workers", b"busy", StreamId { ms: 1, seq: 0 }, 77);
        let values = [
            ("empty string", Value::string(b"")),
            ("string", Value::string(b"text")),
            ("hash", Value::Hash(hash)),
            ("expiring hash", Value::Hash(expiring)),
            ("list", Value::List(list)),
            ("set", Value::Set(set)),
            ("sorted set", Value::SortedSet(sorted)),
            ("stream", Value::Stream(stream.into())),
            ("document", Value::Json(holdfast_json::Json::of(&holdfast_json::Text::string("text")))),
        ];
        let digest = |(name, value): (&str, Value)| {
            let mut bytes = Vec::new();
            value_format::encode(value.as_ref(), &mut bytes);
            let digest = of_part(DatabaseId(9), b"key", Some(300), &bytes, &mut 0);
            (name.to_owned(), digest.to_le_bytes().to_vec())
        };
        samples::check("standby-digests", &values.map(digest));
    }

    #[test]
    fn a_large_slot_is_digested_in_steps_as_it_was_at_the_beginning() {
        let (slots, id, mut rng) = (Slots::default(), SlotId::default(), fastrand::Rng::with_seed(1));
        filled().for_each(|key, value, expiry_ms| {
            let mut bytes = Vec::new();
            value_format::encode(value, &mut bytes);
            slots.with(id, |slot| slot.load_entry(DatabaseId::ZERO, key, &bytes, expiry_ms, false)).unwrap();
        });
        for _ in 0..3 {
            let (expected, begun) = slots.with(id, |slot| (of_slot(slot), BegunDigest::of(id, slot)));
            slots.with(id, |slot| {
                let range = Mutation::SortedSetRemoveRange { key: b"zset"[..].into(), start: 9, count: 700 };
                slot.replay_mutation(DatabaseId::ZERO, &range).unwrap();
                assert_ne!(of_slot(slot), expected);
                for _ in 0..200 {
                    let mutation = any_mutation(slot.keyspace(DatabaseId::ZERO), &mut rng, true);
                    slot.replay_mutation(DatabaseId::ZERO, &mutation).unwrap();
                }
            });
            assert!(!begun.is_known());
            assert_eq!(begun.finish(&slots), Some(expected));
        }
    }
}
