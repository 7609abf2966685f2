//! Prefetches the memory that a batch of requests or records will need. Finding a key takes several memory
//! reads that depend on each other. But sixteen independent reads can run in parallel in the time of one. So
//! the batch is prefetched stage by stage: first all slots, then the lines of their hash tables, then the
//! blocks of the keys. When the whole batch concerns one key, the members of that key's value are prefetched
//! instead. Prefetching changes no data and may be skipped.

use holdfast_ids::{DatabaseId, Lsn, SLOT_COUNT, SlotId};
use smallvec::SmallVec;

use crate::log::format::view_checked_record;
use crate::mutation::peek_key;
use crate::slots::Slots;
use crate::types::ValueRef;
pub use crate::types::key_hash::BATCH_MAX;
use crate::types::key_hash::hash_of;
use crate::types::table::Keyed;

/// The arguments of a request that may name a member of the key's value: a hash's field and a set's member
/// follow the key, a sorted set's member is the last argument.
#[derive(Clone, Copy, Debug)]
pub struct MemberArgs<'r> {
    /// The argument after the key.
    pub next: &'r [u8],
    /// The last argument of the request.
    pub last: &'r [u8],
}

/// The member arguments of consecutive requests on one key.
pub type Members<'r> = SmallVec<MemberArgs<'r>, BATCH_MAX>;

/// Prefetches the members that these requests on `key` need, when the key holds a large collection. Does
/// nothing while the slot is locked.
pub fn prefetch_members(slots: &Slots, key: &[u8], members: &Members<'_>) {
    slots.with_if_unlocked(SlotId::from_key(key), |slot| {
        match slot.keyspace(DatabaseId::ZERO).peek_warm(key, 0) {
            Some(ValueRef::Hash(hash)) => hash.prefetch(members.iter().map(|args| args.next)),
            Some(ValueRef::Set(set)) => set.prefetch(members.iter().map(|args| args.next)),
            Some(ValueRef::SortedSet(set)) => set.prefetch(members.iter().map(|args| args.last)),
            Some(
                ValueRef::String(_)
                | ValueRef::List(_)
                | ValueRef::Stream(_)
                | ValueRef::Json(_)
                | ValueRef::Extension(_),
            )
            | None => {}
        }
    });
}

/// Prefetches the keys of the next few non-empty slots, starting at slot number `from`, for a command that
/// reads them all. Returns the number of the slot at which to call it again.
pub(super) fn prefetch_slots(slots: &Slots, database: DatabaseId, from: u16) -> u16 {
    let counts = &slots.counts(database).keys;
    // Prefetching helps only for a medium number of keys. Fewer keys stay in the CPU cache anyway. With more
    // keys, each slot has enough keys for a prefetch batch of its own.
    if !(1000..4 * u64::from(SLOT_COUNT)).contains(&counts.total()) {
        return SLOT_COUNT;
    }
    let next = std::iter::successors(counts.next_slot(from), |id| counts.next_slot(id.number() + 1));
    let next: SmallVec<SlotId, BATCH_MAX> = next.take(BATCH_MAX).collect();
    next.iter().for_each(|&id| slots.prefetch(id));
    next.iter()
        .for_each(|&id| slots.with_if_unlocked(id, |slot| slot.keyspace(database).keys.prefetch_home(0)));
    for &id in &next {
        slots.with_if_unlocked(id, |slot| {
            slot.keyspace(database).keys.iter().take(BATCH_MAX).for_each(Keyed::prefetch)
        });
    }
    next.last().map_or(SLOT_COUNT, |id| id.number() + 1)
}

/// Collects up to [`BATCH_MAX`] keys and prefetches them together.
#[derive(Default)]
pub struct PrefetchBatch {
    keys: SmallVec<(SlotId, u64), BATCH_MAX>,
}

impl PrefetchBatch {
    /// Whether the batch has [`BATCH_MAX`] keys.
    pub fn is_full(&self) -> bool {
        self.keys.len() == BATCH_MAX
    }

    /// Adds a key to the batch.
    pub fn add(&mut self, key: &[u8]) {
        self.add_in(SlotId::from_key(key), key);
    }

    /// Adds up to [`BATCH_MAX`] more keys of one request, then prefetches the batch.
    #[inline(never)]
    pub fn add_all<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>, slots: &Slots) {
        keys.take(BATCH_MAX).for_each(|key| self.add(key));
        self.fetch(slots);
    }

    fn add_in(&mut self, slot: SlotId, key: &[u8]) {
        self.keys.push((slot, hash_of(key)));
    }

    /// Prefetches the batch and empties it.
    pub fn fetch(&mut self, slots: &Slots) {
        // For a single key, a prefetch gains nothing over the read itself.
        if self.keys.len() > 1 {
            self.keys.iter().for_each(|&(slot, _)| slots.prefetch(slot));
            self.keys.iter().for_each(|&(slot, hash)| slots.prefetch_line(slot, hash));
            self.keys.iter().for_each(|&(slot, hash)| slots.prefetch_entry(slot, hash));
        }
        self.keys.clear();
    }

    /// Prefetches the memory for the first few records in `bytes`, which must hold consecutive, verified
    /// records. Returns the length in bytes of the records that were covered.
    pub(crate) fn records(&mut self, bytes: &[u8], slots: &Slots) -> usize {
        let mut at = 0;
        while !self.is_full() && at < bytes.len() {
            let record = view_checked_record(&bytes[at..], Lsn::ZERO);
            if let Some(key) = peek_key(record.body) {
                self.add_in(record.header.slot, key);
            }
            at += record.bytes.len();
        }
        self.fetch(slots);
        at
    }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::{Epoch, SlotSequence};

    use super::*;
    use crate::log::{RecordHeader, RecordKind};
    use crate::mutation::{BodyBuilder, Mutation, SmallList};

    #[test]
    fn records_are_walked_batch_by_batch_to_their_end() {
        let mut bytes = Vec::new();
        for number in 0..BATCH_MAX as u64 + 3 {
            let key = number.to_string().into_bytes();
            let mut body = BodyBuilder::default();
            body.push(&Mutation::SetInteger { key: key.as_slice().into(), value: 1 });
            let header = RecordHeader {
                kind: RecordKind::Mutations,
                flags: 0,
                slot: SlotId::from_key(&key),
                epoch: Epoch(1),
                sequence: SlotSequence(1),
                wall_clock_ms: 0,
            };
            crate::log::format::encode_record(&mut bytes, &header, body.finish());
        }
        let (slots, mut prefetch) = (Slots::default(), PrefetchBatch::default());
        let first = prefetch.records(&bytes, &slots);
        assert!(first < bytes.len(), "one call covers one batch");
        assert_eq!(first + prefetch.records(&bytes[first..], &slots), bytes.len());
        assert_eq!(prefetch.records(&[], &slots), 0);
    }

    /// Creates a key of each collection type with `members` members, and a string.
    fn collections(slots: &Slots, members: u64) {
        let (words, mut body) =
            ((0..members).map(|number| format!("member:{number}")), BodyBuilder::default());
        for word in words {
            let word = || word.as_bytes().into();
            body.push(&Mutation::HashSet { key: b"{a}hash".into(), pairs: SmallList::one((word(), word())) });
            body.push(&Mutation::SetAdd { key: b"{a}set".into(), members: SmallList::one(word()) });
            body.push(&Mutation::SortedSetAdd {
                key: b"{a}sorted".into(),
                entries: SmallList::one((1.0, word())),
            });
            let (end, values) = (crate::mutation::ListEnd::Left, SmallList::one(word()));
            body.push(&Mutation::ListPush { key: b"{a}list".into(), end, values });
        }
        body.push(&Mutation::SetInteger { key: b"{a}string".into(), value: 1 });
        let header = RecordHeader {
            kind: RecordKind::Mutations,
            flags: 0,
            slot: SlotId::from_key(b"{a}"),
            epoch: Epoch(1),
            sequence: SlotSequence(1),
            wall_clock_ms: 0,
        };
        let mut bytes = Vec::new();
        crate::log::format::encode_record(&mut bytes, &header, body.finish());
        assert!(slots.apply_record(&view_checked_record(&bytes, Lsn::ZERO)).unwrap());
    }

    #[test]
    fn prefetching_members_works_for_every_collection_and_changes_nothing() {
        for number_of_members in [1, 100, 200, 5_000] {
            let slots = Slots::default();
            collections(&slots, number_of_members);
            let before = slots.memory_bytes();
            let there: &[u8] = b"member:0";
            let members: Members<'_> = [(there, there), (b"not there", b"2")]
                .iter()
                .map(|&(next, last)| MemberArgs { next, last })
                .collect();
            for key in ["{a}hash", "{a}set", "{a}sorted", "{a}list", "{a}string", "{a}none"] {
                prefetch_members(&slots, key.as_bytes(), &members);
            }
            assert_eq!((slots.key_count(), slots.memory_bytes()), (5, before));
            slots.with(SlotId::from_key(b"{a}"), |_| prefetch_members(&slots, b"{a}set", &members));
        }
    }

    #[test]
    fn prefetching_does_not_wait_for_a_locked_slot() {
        let (slots, mut prefetch) = (Slots::default(), PrefetchBatch::default());
        prefetch.add(b"a");
        prefetch.add(b"b");
        slots.with(SlotId::from_key(b"a"), |_| prefetch.fetch(&slots));
        assert!(!prefetch.is_full());
    }
}
