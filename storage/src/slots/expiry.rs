//! Finds the slots, and the databases of a slot, that contain expired keys or fields. The caller deletes
//! those keys and fields through mutations.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use holdfast_ids::{DatabaseId, SlotId};

use super::migration_phase::MigrationPhase;
use super::slot::Slot;
use crate::keyspace::Keyspace;
use crate::platform::locks::Mutex;

const NEVER: u64 = u64::MAX;

/// When the next key or field of each slot expires, in milliseconds since 1970. Read without the slots'
/// locks.
pub(super) struct NextExpiries {
    slots: Box<[AtomicU64]>,
    /// A lower bound for the next expiry time of all slots, so that an idle node has to read only this one
    /// value.
    earliest: AtomicU64,
    /// Held during [`Self::due`], which computes `earliest` anew.
    searching: Mutex<()>,
}

impl Default for NextExpiries {
    fn default() -> Self {
        Self {
            slots: SlotId::all().map(|_| AtomicU64::new(NEVER)).collect(),
            earliest: AtomicU64::new(NEVER),
            searching: Mutex::default(),
        }
    }
}

impl NextExpiries {
    /// Sets the next expiry time of a slot, which the caller has locked.
    pub(super) fn set(&self, id: SlotId, at_ms: Option<u64>) {
        let known = &self.slots[id.index()];
        let at_ms = at_ms.unwrap_or(NEVER);
        let before = known.load(Relaxed);
        if at_ms > before {
            known.store(at_ms, Relaxed);
        } else if at_ms < before {
            // The order of these stores matters: a concurrent call of `due` either sees the slot's new time,
            // or the value that it computes for `earliest` is lowered afterwards.
            known.store(at_ms, SeqCst);
            if at_ms < self.earliest.load(SeqCst) {
                self.earliest.fetch_min(at_ms, SeqCst);
            }
        }
    }

    /// The slots whose next expiry time has been reached, in ascending order.
    pub(super) fn due(&self, now_ms: u64) -> Vec<SlotId> {
        let _searching = self.searching.lock();
        if now_ms < self.earliest.load(SeqCst) {
            return Vec::new();
        }
        self.earliest.store(NEVER, SeqCst);
        let mut due = Vec::new();
        let mut earliest = NEVER;
        for (id, at_ms) in SlotId::all().zip(&self.slots) {
            let at_ms = at_ms.load(SeqCst);
            earliest = earliest.min(at_ms);
            if at_ms <= now_ms {
                due.push(id);
            }
        }
        self.earliest.fetch_min(earliest, SeqCst);
        due
    }
}

/// The slot's databases that have expired keys or fields. Empty while the slot migrates, because nothing
/// expires then.
pub fn due_databases(slot: &Slot, now_ms: u64) -> impl Iterator<Item = DatabaseId> {
    let is_here = slot.migration_phase() == MigrationPhase::None;
    let is_due = move |keys: &Keyspace| is_here && keys.is_due(now_ms);
    slot.databases().filter(move |(_, keys)| is_due(keys)).map(|(database, _)| database)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutation::{DeleteReason, Mutation};
    use crate::slots::Scratch;
    use crate::store::testing::{open, set};

    #[test]
    fn only_slots_with_an_expired_key_are_due_and_stay_due_until_it_is_deleted() {
        let temp = tempfile::tempdir().unwrap();
        let store = open(temp.path());
        let change = |mutation: Mutation<'_>| {
            let mut scratch = Scratch::default();
            let mut data = store.lock(&[SlotId::from_key(mutation.key().unwrap())], 1, &mut scratch);
            data.mutate(&mutation).unwrap();
            data.commit().unwrap();
        };
        let [a, b] = [b"a", b"b"].map(|key| SlotId::from_key(key));
        for (key, at_ms) in [("a", 100), ("b", 200), ("{b}2", 300)] {
            set(&store, key, "1");
            change(Mutation::ExpireAt { key: key.as_bytes().into(), at_ms });
        }
        let due = |store: &crate::store::Store, now_ms| store.slots().due_slots(now_ms);
        assert_eq!([99, 100, 100, 200].map(|ms| due(&store, ms)), [vec![], vec![a], vec![a], vec![b, a]]);
        for key in [b"a", b"b"] {
            change(Mutation::Delete { key: key[..].into(), reason: DeleteReason::Expired });
        }
        assert_eq!([299, 300].map(|ms| due(&store, ms)), [vec![], vec![b]]);
        change(Mutation::ExpireAt { key: b"{b}2"[..].into(), at_ms: 50 });
        assert_eq!(due(&store, 50), [b]);
        store.checkpoint().unwrap();
        store.slots().clear();
        assert_eq!(due(&store, 1000), []);
        store.rebuild().unwrap();
        assert_eq!([49, 50].map(|ms| due(&store, ms)), [vec![], vec![b]]);
    }
}
