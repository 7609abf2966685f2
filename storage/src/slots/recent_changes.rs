//! Tracks which keys the newest records of a slot have changed, so that a read of another key need not wait
//! for these records to be committed. This matters for queues, which keep all their keys in one slot, so that
//! the slot's newest record is hardly ever committed.
//!
//! The invariant is that a key has the same value at every LSN from `RecentChanges::lsn_of` on. So once the
//! log is safe up to that LSN, no failover can roll back what the read has returned.
//!
//! A slot tracks its recent changes only after a read has had to wait. This state can be dropped at any time,
//! and reads then wait for the slot's newest record again.

use std::collections::VecDeque;

use holdfast_ids::{DatabaseId, Lsn};

use crate::log::AckLevel;
use crate::mutation::Mutation;
use crate::platform::sabotage::{self, Switch};
use crate::types::key_hash::hash_of;

/// Tracking stops after this many changes during which no read would have had to wait, or when this many
/// changes are waiting for the log.
const CHANGES_MAX: usize = 1024;
/// The LSN of a change that is not in the log yet.
const UNLOGGED: Lsn = Lsn(u64::MAX);

/// The keys of one slot that have changed after an LSN.
pub(super) struct RecentChanges {
    /// Every change that is not in `changes` ends at this LSN or before it.
    floor: Lsn,
    /// For each change, the hash of its key and its LSN, oldest first. Hash collisions, and the same key in
    /// several databases, are harmless: they only make a read wait longer than necessary.
    changes: VecDeque<(u64, Lsn)>,
    /// Number of changes since the last read.
    unread: usize,
    /// The position of the log that replies wait for.
    pub(super) level: AckLevel,
}

impl RecentChanges {
    /// Begins to note the changes of a slot whose newest record ends at `newest_lsn`.
    pub(super) fn after(newest_lsn: Lsn, level: AckLevel) -> Self {
        Self { floor: newest_lsn, changes: VecDeque::new(), unread: 0, level }
    }

    /// Records a mutation before it is applied. If this returns `false`, the caller must drop `self`, because
    /// the mutation may affect any key, or there were too many changes.
    pub(super) fn note(&mut self, database: DatabaseId, mutation: &Mutation<'_>) -> bool {
        // The internal system database holds the migration notes, which decide whether any of the slot's keys
        // are visible. So a change in it affects every key.
        let Some(key) = mutation.key().filter(|_| database <= DatabaseId::IN_FLIGHT) else { return false };
        if !sabotage::is_on(Switch::ChangedKeysForgotten) {
            self.changes.push_back((hash_of(key), UNLOGGED));
        }
        if let Mutation::Rename { to, .. } | Mutation::Copy { to, .. } = mutation {
            self.changes.push_back((hash_of(to), UNLOGGED));
        }
        self.unread += 1;
        self.unread.max(self.changes.len()) < CHANGES_MAX
    }

    /// Records that the tracked changes were appended to the log and end at `lsn`. Changes up to `safe_lsn`
    /// are forgotten.
    pub(super) fn logged(&mut self, lsn: Lsn, safe_lsn: Lsn) {
        let unlogged = self.changes.iter_mut().rev().take_while(|(_, known)| *known == UNLOGGED);
        unlogged.for_each(|(_, known)| *known = lsn);
        while let Some((_, lsn)) = self.changes.pop_front_if(|(_, lsn)| *lsn <= safe_lsn) {
            self.floor = lsn;
        }
    }

    /// An LSN after which `key` has not changed. It may lie beyond the end of the log.
    pub(super) fn lsn_of(&mut self, key: &[u8]) -> Lsn {
        self.unread = 0;
        let wanted = hash_of(key);
        self.changes.iter().rev().find(|(hash, _)| *hash == wanted).map_or(self.floor, |(_, lsn)| *lsn)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::{CommitLimit, SlotId};

    use super::*;
    use crate::mutation::DeleteReason;
    use crate::slots::{LockedSlots, Scratch};
    use crate::store::Store;
    use crate::store::testing::{open, set};
    use crate::types::{StringRef, ValueRef};

    const KEYS: [&[u8]; 6] = [b"{t}0", b"{t}1", b"{t}2", b"{t}3", b"{t}4", b"{t}5"];

    fn with_slot<R>(store: &Store, work: impl FnOnce(&mut LockedSlots<'_>) -> R) -> (R, Lsn) {
        let mut scratch = Scratch::default();
        let mut data = store.lock(&[SlotId::from_key(b"t")], 1, &mut scratch);
        (work(&mut data), data.commit().unwrap())
    }

    fn read_lsn(store: &Store, key: &[u8]) -> Lsn {
        with_slot(store, |data| data.lsn_of_keys([key].into_iter(), || AckLevel::Committed)).0
    }

    fn commit_up_to(store: &Store, lsn: Lsn) {
        store.log().write_up_to(lsn).unwrap();
        store.log().positions().set_commit_limit(CommitLimit::Written { others: lsn });
    }

    fn change_at_random(data: &mut LockedSlots<'_>, rng: &mut fastrand::Rng) {
        let (slot, key, other) =
            (SlotId::from_key(b"t"), rng.choice(KEYS).unwrap(), rng.choice(KEYS).unwrap());
        let (is_movable, second) = (key != other && data.peek(key).is_some(), DatabaseId(1));
        match rng.u8(..40) {
            0 => drop(data.flush_slot(slot).unwrap()),
            1 => data.swap_databases(slot, DatabaseId::ZERO, second).unwrap(),
            2..4 if is_movable => data.rename(key, other).unwrap(),
            4..6 if is_movable => data.move_to_database(key, second).unwrap(),
            6..10 if is_movable => data.copy_value(key, DatabaseId::ZERO, other).unwrap(),
            10..16 => drop(
                data.mutate(&Mutation::Delete { key: key.into(), reason: DeleteReason::Command }).unwrap(),
            ),
            _ => drop(data.mutate(&Mutation::SetInteger { key: key.into(), value: rng.i64(..) }).unwrap()),
        }
    }

    /// The model is the list of all states that the slot has had. A failover may return to any of them that
    /// is not before the LSN for which the read waits.
    #[test]
    fn a_read_shows_what_the_key_holds_in_every_log_that_reaches_its_lsn() {
        let temp = tempfile::tempdir().unwrap();
        let (store, mut rng) = (open(temp.path()), fastrand::Rng::with_seed(1));
        let values = |data: &mut LockedSlots<'_>| {
            KEYS.map(|key| match data.peek(key) {
                Some(ValueRef::String(StringRef::Int(number))) => Some(number),
                _ => None,
            })
        };
        let (mut states, mut spared) = (vec![with_slot(&store, values)], 0);
        commit_up_to(&store, states[0].1);
        for _ in 0..20_000 {
            match rng.u8(..100) {
                0 => {
                    with_slot(&store, |data| {
                        change_at_random(data, &mut rng);
                        store.roll_back(data).unwrap();
                    });
                    // This keeps the log short that the next rollback reads.
                    commit_up_to(&store, store.log().end().lsn);
                    store.checkpoint().unwrap();
                }
                1..15 => commit_up_to(&store, states[states.len().saturating_sub(rng.usize(1..8))].1),
                15..50 => states.push(with_slot(&store, |data| {
                    (0..rng.u8(1..3)).for_each(|_| change_at_random(data, &mut rng));
                    values(data)
                })),
                _ => {
                    let (index, (shown, newest_lsn)) = (rng.usize(..KEYS.len()), states[states.len() - 1]);
                    let lsn = read_lsn(&store, KEYS[index]);
                    let oldest = states.partition_point(|(_, end)| *end <= lsn) - 1;
                    assert!(states[oldest..].iter().all(|(values, _)| values[index] == shown[index]));
                    assert!(lsn <= newest_lsn);
                    spared += usize::from(lsn < newest_lsn);
                }
            }
        }
        assert!(spared > 2000, "only {spared} reads did not wait for the slot's newest record");
    }

    #[test]
    fn a_read_waits_for_the_whole_slot_after_many_unread_changes_and_after_a_note() {
        let temp = tempfile::tempdir().unwrap();
        let store = open(temp.path());
        commit_up_to(&store, Lsn::ZERO);
        let first = set(&store, "{t}0", "1");
        assert_eq!(read_lsn(&store, KEYS[1]), first);
        let second = set(&store, "{t}0", "2");
        assert_eq!([KEYS[0], KEYS[1]].map(|key| read_lsn(&store, key)), [second, first]);
        let unread = (0..CHANGES_MAX).map(|_| set(&store, "{t}0", "3")).max().unwrap();
        assert_eq!(read_lsn(&store, KEYS[1]), unread);

        let note = |data: &mut LockedSlots<'_>| {
            data.select(DatabaseId::SYSTEM);
            data.mutate(&Mutation::SetInteger { key: KEYS[0].into(), value: 1 }).unwrap();
        };
        let (_, noted) = with_slot(&store, note);
        assert_eq!(read_lsn(&store, KEYS[1]), noted);
    }
}
