//! Stats for INFO that are not kept as running totals, because updating a total would slow down every
//! command. These stats are collected on request. Locked slots are skipped instead of waited for, so even a
//! command that holds slots may request the stats.

use std::sync::atomic::Ordering::Relaxed;

use holdfast_ids::{DATABASE_COUNT_MAX, DatabaseId, SlotId};

use super::all_slots::Slots;

/// Number of a database's expiring keys that are sampled.
const SAMPLES: u64 = 32;

/// What [`Slots::survey_watchers`] has found.
#[derive(Default, Debug)]
pub struct WatcherSurvey {
    /// Keys that clients watch.
    pub watched_keys: usize,
    /// Keys on which clients are blocked.
    pub awaited_keys: usize,
    /// Keys whose deletion would unblock a client.
    pub keys_with_awaited_deletion: usize,
}

/// What [`Slots::survey_databases`] has found in one database.
#[derive(Default, Debug)]
pub struct DatabaseSurvey {
    /// Memory of the tables of keys, bytes.
    pub table_bytes: u64,
    /// Memory of the indexes of keys that expire, bytes.
    pub expiries_bytes: u64,
}

/// What [`Slots::estimate_expiries`] has found.
#[derive(Clone, Copy, Default, Debug)]
pub struct ExpiryEstimate {
    /// Number of keys with an expiry.
    pub keys: u64,
    /// Number of keys with an expiry that have expired but are not deleted yet.
    pub expired: u64,
    /// Average TTL of the keys with an expiry that have not expired yet; 0 if there are none.
    pub average_ttl_ms: u64,
}

impl Slots {
    /// The databases that clients can select, by number. Looks at every slot.
    pub fn survey_databases(&self) -> Vec<DatabaseSurvey> {
        let mut found: Vec<_> = (0..DATABASE_COUNT_MAX).map(|_| DatabaseSurvey::default()).collect();
        for id in SlotId::all() {
            self.with_if_unlocked(id, |slot| {
                for (database, _) in slot.databases().filter(|(database, _)| database.is_selectable()) {
                    let found = &mut found[usize::from(database.0)];
                    let keys = slot.visible_keys(database);
                    found.table_bytes += keys.table_bytes() as u64;
                    found.expiries_bytes += keys.expiries_bytes() as u64;
                }
            });
        }
        found
    }

    /// Counts the keys that clients watch or are blocked on. Skips the slots that have had no such clients
    /// since the last call.
    pub fn survey_watchers(&self) -> WatcherSurvey {
        let mut survey = WatcherSurvey::default();
        for (id, flag) in SlotId::all().zip(&self.has_watchers).filter(|(_, flag)| flag.load(Relaxed)) {
            self.with_if_unlocked(id, |slot| {
                flag.store(slot.may_have_watchers(), Relaxed);
                let selectable = slot.databases().filter(|(database, _)| database.is_selectable());
                for watchers in selectable.filter_map(|(database, _)| slot.watchers(database)) {
                    survey.watched_keys += watchers.watched_keys();
                    for is_deletion_awaited in watchers.awaited_keys() {
                        survey.awaited_keys += 1;
                        survey.keys_with_awaited_deletion += usize::from(is_deletion_awaited);
                    }
                }
            });
        }
        survey
    }

    /// Looks at a few evenly spaced keys among those of a database that expire.
    pub fn estimate_expiries(&self, database: DatabaseId, now_ms: u64) -> ExpiryEstimate {
        let counts = &self.counts(database).volatile;
        let keys = counts.total();
        let wanted = keys.min(SAMPLES);
        let mut samples = 0;
        let mut live = 0;
        let mut ttl_sum_ms = 0;
        for (id, rank) in (0..wanted).filter_map(|step| counts.locate((2 * step + 1) * keys / (2 * wanted))) {
            self.with_if_unlocked(id, |slot| {
                let Some(at_ms) = slot.visible_keys(database).expiry_ms_at(rank) else { return };
                samples += 1;
                live += u64::from(at_ms > now_ms);
                ttl_sum_ms += u128::from(at_ms.saturating_sub(now_ms));
            });
        }
        let average_ttl_ms = (ttl_sum_ms / u128::from(live.max(1))) as u64;
        ExpiryEstimate { keys, expired: keys * (samples - live) / samples.max(1), average_ttl_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutation::{Expiry, Mutation};

    #[test]
    fn a_slot_counts_in_the_estimates_by_its_number_of_keys() {
        let slots = Slots::default();
        let mut ids = SlotId::all();
        let mut add_slot = |count: u32, at_ms| {
            slots.with(ids.next().unwrap(), |slot| {
                for key in (0..count).map(u32::to_le_bytes) {
                    let (key, value) = (key[..].into(), b"v"[..].into());
                    slot.load(&Mutation::SetString { key, value, expiry: Expiry::At(at_ms) }).unwrap();
                }
            });
        };
        add_slot(600, 2000);
        (0..200).for_each(|_| add_slot(1, 6000));
        add_slot(800, 1000);
        let found = slots.estimate_expiries(DatabaseId::ZERO, 1000);
        assert_eq!((found.keys, found.expired, found.average_ttl_ms), (1600, 800, 2000));
    }
}
