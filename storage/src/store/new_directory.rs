//! Writes keys into a new data directory. The keys go straight to the directory's log, so they need not fit
//! into memory.

use std::path::Path;
use std::sync::Arc;

use holdfast_ids::{DatabaseId, FormatLevel, SLOT_COUNT, SlotId, SlotSequence, TokenBase};

use super::error::StoreError;
use super::state::{Store, StoreConfig};
use crate::log::AppendError;
use crate::mutation::split::split_value;
use crate::mutation::{Expiry, Mutation};
use crate::platform::clock;
use crate::slots::notes::TokenNote;
use crate::slots::records::{SlotRecords, Stamp};
use crate::slots::writers::WriterNumber;
use crate::types::ValueRef;

/// Keys are collected in a record, and records in the log's buffer, up to this many bytes.
const BATCH_BYTES: usize = 256 << 10;

/// A data directory that is being written.
pub struct NewDirectory {
    store: Arc<Store>,
    sequences: Vec<SlotSequence>,
    /// The slot that `records` belong to, and the approximate size of these records in bytes.
    open: (SlotId, usize),
    records: SlotRecords,
    /// The lowest format level (version of the stored formats) that the keys need. The directory uses this
    /// level, so that a downgrade stays possible if the restore happens during an upgrade.
    level: FormatLevel,
}

impl NewDirectory {
    /// The subfolder in which a new directory is built. No node starts while it exists.
    pub const UNFINISHED: &str = "unfinished-restore";

    /// Begins the directory of a new node. `root` must be missing or empty.
    ///
    /// # Errors
    /// When the directory cannot be created.
    pub fn create(root: &Path) -> Result<Self, StoreError> {
        let (store, _) = Store::open(root, StoreConfig::default())?;
        let sequences = vec![SlotSequence::ZERO; SLOT_COUNT.into()];
        Ok(Self {
            store,
            sequences,
            open: (SlotId::default(), 0),
            records: SlotRecords::default(),
            level: FormatLevel::FIRST,
        })
    }

    /// Adds a key. Keys of one slot should follow each other.
    ///
    /// # Errors
    /// When the log cannot be written.
    pub fn add(
        &mut self,
        slot: SlotId,
        database: DatabaseId,
        key: &[u8],
        value: ValueRef<'_>,
        expiry_ms: Option<u64>,
    ) -> Result<(), AppendError> {
        let expiry = expiry_ms.map_or(Expiry::Clear, Expiry::At);
        let record_size = self.store.log.record_size();
        // Write the parts of a value as they come, because a list may be larger than memory. They need not be
        // in one group of records, because no node starts from an unfinished directory.
        let mut added = Ok(());
        split_value(key, value, expiry, record_size, &mut |mutation| {
            if added.is_ok() {
                added = self.make_room(slot).map(|()| self.push(database, mutation));
            }
        });
        added
    }

    /// Makes the fencing tokens of all slots greater than `value`.
    ///
    /// # Errors
    /// When the log cannot be written.
    pub fn raise_tokens(&mut self, value: i64) -> Result<(), AppendError> {
        let base = TokenBase::default().at(clock::wall_clock_ms());
        let note = TokenNote::default().above(SlotSequence::ZERO, base, value).mutation();
        SlotId::all().try_for_each(|slot| self.make_room(slot).map(|()| self.push(DatabaseId::SYSTEM, &note)))
    }

    /// Appends the collected records to the log if they have become long, or if they belong to a different
    /// slot than `slot`.
    fn make_room(&mut self, slot: SlotId) -> Result<(), AppendError> {
        if self.open.0 != slot || self.open.1 >= BATCH_BYTES {
            self.append()?;
        }
        self.open.0 = slot;
        Ok(())
    }

    fn push(&mut self, database: DatabaseId, mutation: &Mutation<'_>) {
        self.level = self.level.max(mutation.format_level());
        self.open.1 += mutation.bytes_max();
        self.records.push(database, mutation, self.store.log.record_size());
    }

    fn append(&mut self) -> Result<(), AppendError> {
        if self.records.is_empty() {
            return Ok(());
        }
        let log = &self.store.log;
        let slot = self.open.0;
        let mut left = self.records.count();
        let stamp = Stamp {
            epoch: log.epoch(),
            wall_clock_ms: clock::wall_clock_ms(),
            writer: WriterNumber::default(),
        };
        self.records.finish(slot, &mut self.sequences[slot.index()], stamp, &mut left);
        let end = log.append_group(self.records.finished())?;
        self.records.clear();
        self.open.1 = 0;
        if end.since(log.positions().written_lsn()) >= BATCH_BYTES as u64 {
            log.write_up_to(end)
        } else {
            Ok(())
        }
    }

    /// Makes everything durable, and closes the directory as a stopping node does.
    ///
    /// # Errors
    /// When the log or the directory's header cannot be written.
    pub fn finish(mut self) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        self.append()?;
        self.store.use_format_level(self.level)?;
        self.store.log.close()?;
        Ok(self.store.directory.mark_stopped()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutation::ListEnd;
    use crate::types::{List, digest};

    #[test]
    fn a_long_list_is_written_without_holding_its_records() {
        let (temp, mut list) = (tempfile::tempdir().unwrap(), List::default());
        (0..2000).for_each(|number| list.push(ListEnd::Right, &[number as u8; 5000]));
        let (slot, database) = (SlotId::from_key(b"jobs"), DatabaseId(3));
        let mut directory = NewDirectory::create(temp.path()).unwrap();
        directory.add(slot, database, b"jobs", ValueRef::List(&list), None).unwrap();
        assert!(directory.open.1 < 2 << 20);
        directory.finish().unwrap();
        let (store, _) = Store::open(temp.path(), StoreConfig::default()).unwrap();
        let found =
            store.slots().with(slot, |it| it.keyspace(database).peek(b"jobs", 0).map(digest::of_value));
        assert_eq!(found, Some(digest::of_value(ValueRef::List(&list))));
    }
}
