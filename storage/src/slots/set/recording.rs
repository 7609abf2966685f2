//! Adds mutations to a command's records, and moves the records to a temporary file when they become too long
//! for memory.

use holdfast_ids::DatabaseId;

use super::Scratch;
use crate::log::{Log, RECORD_HEADER_SIZE};
use crate::mutation::split::split_value;
use crate::mutation::{Expiry, Mutation};
use crate::slots::records::{Part, split};
use crate::types::ValueRef;

/// The held slot, by its position, and the database that a mutation changes.
pub(super) type Place = (usize, DatabaseId);

impl Scratch {
    /// Adds a mutation, which takes at most `bytes`.
    #[inline]
    pub(super) fn record(
        &mut self,
        log: &Log,
        (position, database): Place,
        mutation: &Mutation<'_>,
        bytes: usize,
    ) {
        if self.uncommitted.record_bytes + bytes + RECORD_HEADER_SIZE >= log.record_size() {
            return self.record_in_long(log, (position, database), mutation, bytes);
        }
        self.uncommitted.record_bytes += bytes;
        self.records[position].push(database, mutation, log.record_size());
    }

    #[cold]
    fn record_in_long(
        &mut self,
        log: &Log,
        (position, database): Place,
        mutation: &Mutation<'_>,
        bytes: usize,
    ) {
        let mut add = |part: Part<'_, '_>| {
            self.uncommitted.record_bytes += part.bytes_max();
            self.records[position].push_part(database, part, log.record_size());
            self.spill_if_due(log);
        };
        if bytes + RECORD_HEADER_SIZE < log.record_size() {
            add(Part::Mutation(mutation))
        } else {
            split(database, mutation, log.record_size(), &mut add)
        }
    }

    fn spill_if_due(&mut self, log: &Log) {
        let bytes = self.uncommitted.record_bytes;
        let spilled = &mut self.uncommitted.spilled;
        if bytes <= spilled.as_ref().map_or(0, |spilled| spilled.1) + log.group_size() {
            return;
        }
        let (file, spilled_at) = &mut **spilled.get_or_insert_default();
        *spilled_at = bytes;
        if self.records.iter_mut().try_for_each(|records| records.spill(log, file)).is_err() {
            // The log has already reported the error. The records stay in memory, and the next command checks
            // the disk's free space again.
            self.uncommitted.room_bytes = 0;
        }
    }

    /// Adds the mutations that give `key` this value, without a copy of all of it in memory.
    pub(super) fn record_value(
        &mut self,
        log: &Log,
        place: Place,
        key: &[u8],
        value: ValueRef<'_>,
        expiry: Expiry,
    ) {
        split_value(key, value, expiry, log.record_size(), &mut |mutation| {
            self.record(log, place, mutation, mutation.bytes_max());
        });
    }
}
