//! Reads cold values for a request while no slot is locked, so that the disk delays only that request.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_ids::{DatabaseId, SlotId};

use super::all_slots::Slots;
use crate::keyspace::KeyRef;
use crate::types::cold::{self, Place};
use crate::types::cold_value::decode;

/// One request has at most this many bytes read in advance, unless one value is larger. It reads the rest
/// while it runs.
const BYTES_MAX: usize = 8 << 20;
/// A larger value is left to a reader thread even if it is in the page cache, because decoding it takes long.
const DIRECT_BYTES_MAX: usize = 64 << 10;
/// How long a reader waits for a slot that a command holds.
const LOCK_WAIT: Duration = Duration::from_millis(10);

/// The cold values that a request is going to need.
#[derive(Default)]
pub struct ColdReads {
    wanted: Vec<(DatabaseId, Box<[u8]>, Place)>,
    /// The memory of all values that were added, in bytes.
    bytes: usize,
}

impl ColdReads {
    /// Adds the value of a key in a locked slot, if it is cold and not cached. A small value in the page
    /// cache is read at once, which is several times cheaper than waking another thread.
    pub fn add(&mut self, database: DatabaseId, found: KeyRef<'_>) {
        let Some(cold) = found.0.cold_value().filter(|cold| !cold.is_cached() && self.bytes < BYTES_MAX)
        else {
            return;
        };
        self.bytes += cold.bytes();
        if cold.place.len() <= DIRECT_BYTES_MAX
            && let Some(bytes) = cold.place.try_read()
        {
            cold.cache_with(|| decode(&bytes));
        } else {
            self.wanted.push((database, found.key().into(), cold.place.clone()));
        }
    }

    /// The memory of the values, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether nothing is left to read.
    pub fn is_empty(&self) -> bool {
        self.wanted.is_empty()
    }

    /// Reads the values, and caches each one whose key still has it. Call this on a thread that may wait for
    /// the disk, and that holds no slot.
    pub fn read(self, slots: &Slots) {
        cold::store().counters.waits.fetch_add(1, Relaxed);
        for (database, key, place) in self.wanted {
            let value = decode(&place.read());
            slots.with_timeout(SlotId::from_key(&key), LOCK_WAIT, |slot| {
                let cold = slot.keyspace(database).find(&key, 0).and_then(|found| found.0.cold_value());
                cold.filter(|cold| cold.place == place).inspect(|cold| _ = cold.cache_with(|| value));
            });
        }
        slots.pay_debt(None, &mut None);
    }
}

#[cfg(all(test, not(miri)))]
mod tests {
    use super::*;
    use crate::store::testing::{open, set};
    use crate::types::cold::Cooling;
    use crate::types::cold::testing::cool;
    use crate::types::{StringRef, ValueRef};

    #[test]
    fn a_value_that_was_replaced_while_it_was_read_is_not_cached() {
        let (directory, slot) = (cool(Cooling::Always), SlotId::from_key(b"{k}"));
        let (store, mut reads) = (open(directory.path()), ColdReads::default());
        for key in ["{k}kept", "{k}replaced"] {
            set(&store, key, &"old".repeat(DIRECT_BYTES_MAX));
            store.slots().with_if_unlocked(slot, |slot| {
                reads.add(DatabaseId::ZERO, slot.keyspace(DatabaseId::ZERO).find(key.as_bytes(), 0).unwrap());
            });
        }
        set(&store, "{k}replaced", &"new".repeat(DIRECT_BYTES_MAX));
        reads.read(store.slots());
        assert_eq!(cold::store().cached_bytes() as usize / (3 * DIRECT_BYTES_MAX - 100), 1);
        store.slots().with_if_unlocked(slot, |slot| {
            let value = slot.keyspace(DatabaseId::ZERO).peek(b"{k}replaced", 0);
            assert!(matches!(value, Some(ValueRef::String(StringRef::Bytes([b'n', ..])))));
        });
    }
}
