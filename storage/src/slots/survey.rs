//! Stats for INFO that have no running total, because one would cost every command time. They are collected
//! from all slots on request.

use holdfast_ids::{DatabaseId, SlotId};

use super::all_slots::Slots;
use crate::keyspace::Keyspace;

/// At least this many of a database's expiring keys are sampled, and fewer than twice as many.
const SAMPLES: u64 = 256;

/// What [`Slots::survey`] has found.
#[derive(Default, Debug)]
pub struct Survey {
    /// Keys that clients watch.
    pub watched_keys: usize,
    /// Keys on which clients are blocked.
    pub awaited_keys: usize,
    /// Keys whose deletion would unblock a client.
    pub keys_with_awaited_deletion: usize,
    /// The databases that clients can select, by number.
    pub databases: Vec<DatabaseSurvey>,
}

/// What [`Slots::survey`] has found in one database.
#[derive(Default, Debug)]
pub struct DatabaseSurvey {
    /// Memory of the tables of keys, bytes.
    pub table_bytes: u64,
    /// Memory of the indexes of keys that expire, bytes.
    pub expiries_bytes: u64,
    /// One in this many expiring keys is sampled.
    step: usize,
    /// Number of expiring keys to skip before the next sample.
    to_skip: usize,
    live_samples: u64,
    expired_samples: u64,
    ttl_sum_ms: u128,
}

impl Slots {
    /// Looks at every slot once, but skips locked slots instead of waiting. So a command that holds slots may
    /// call this.
    pub fn survey(&self, now_ms: u64) -> Survey {
        let selectable = (0..=u8::MAX).map(DatabaseId).filter(|database| database.is_selectable());
        let databases = selectable.map(|database| {
            let step = (self.counts_of(database).1 / SAMPLES).max(1) as usize;
            DatabaseSurvey { step, to_skip: step / 2, ..DatabaseSurvey::default() }
        });
        let mut survey = Survey { databases: databases.collect(), ..Survey::default() };
        for id in SlotId::all() {
            self.with_if_unlocked(id, |slot| {
                for (database, _) in slot.databases().filter(|(database, _)| database.is_selectable()) {
                    survey.databases[usize::from(database.0)].add(slot.visible_keys(database), now_ms);
                    let Some(watchers) = slot.watchers(database) else { continue };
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
}

impl Survey {
    /// Estimated percentage of the keys with an expiry that have expired and are not deleted yet.
    pub fn expired_percent(&self) -> f64 {
        let (mut expired, mut all) = (0, 0);
        for database in &self.databases {
            expired += database.expired_samples * database.step as u64;
            all += (database.expired_samples + database.live_samples) * database.step as u64;
        }
        100.0 * expired as f64 / all.max(1) as f64
    }
}

impl DatabaseSurvey {
    fn add(&mut self, keys: &Keyspace, now_ms: u64) {
        self.table_bytes += keys.table_bytes() as u64;
        self.expiries_bytes += keys.expiries_bytes() as u64;
        while self.to_skip < keys.volatile_len() {
            match keys.expiry_ms_at(self.to_skip).filter(|&at_ms| at_ms > now_ms) {
                Some(at_ms) => {
                    self.live_samples += 1;
                    self.ttl_sum_ms += u128::from(at_ms - now_ms);
                }
                None => self.expired_samples += 1,
            }
            self.to_skip += self.step;
        }
        self.to_skip -= keys.volatile_len();
    }

    /// Estimated average TTL of the keys with an expiry; 0 without such keys.
    pub fn average_ttl_ms(&self) -> u64 {
        (self.ttl_sum_ms / u128::from(self.live_samples.max(1))) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutation::Expiry;
    use crate::types::StringRef;

    #[test]
    fn a_slot_counts_in_the_estimates_by_its_number_of_keys() {
        let mut found = DatabaseSurvey { step: 10, to_skip: 5, ..DatabaseSurvey::default() };
        let mut add_slot = |count: u32, at_ms| {
            let mut keys = Keyspace::default();
            for number in 0..count {
                keys.put_string(&number.to_le_bytes(), StringRef::Bytes(b"v"), Expiry::At(at_ms));
            }
            found.add(&keys, 1000);
        };
        add_slot(300, 2000);
        (0..100).for_each(|_| add_slot(1, 6000));
        add_slot(100, 1000);
        assert_eq!(found.average_ttl_ms(), 2000);
        assert_eq!(Survey { databases: vec![found], ..Survey::default() }.expired_percent(), 20.0);
    }
}
