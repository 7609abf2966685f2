//! Migrations that a node does not know about, because an unclean failover has removed them from its log. The
//! registry still records these migrations.

use std::io;
use std::path::{Path, PathBuf};

use holdfast_ids::{DatabaseId, SlotId, SlotSequence};

use super::{MigrationError, change_as, delete_note, write_log};
use crate::rdb::file_writer::FileWriter;
use crate::slots::notes::{MigrationNote, QUEUED};
use crate::slots::writers::WriterNumber;
use crate::slots::{MigrationPhase, Scratch};
use crate::store::Store;
use crate::types::ValueRef;

/// Name of the files in `quarantine/`.
const NAME: &str = "moved-slots";

/// Deletes the keys of each of `slots` that has migrated to another shard. The keys are quarantined first,
/// because that shard may have lost them, too. `has_moved_out` is called again while the slot is locked.
/// Returns the emptied slots and the RDB file with their keys; `None` if there was nothing to do.
///
/// # Errors
/// When this node cannot write. The next call continues the work.
pub fn finish_missed_migrations(
    store: &Store,
    slots: impl Iterator<Item = SlotId>,
    has_moved_out: &dyn Fn(SlotId) -> bool,
) -> Result<Option<(Vec<SlotId>, PathBuf)>, MigrationError> {
    let is_left_behind = |id: &SlotId| {
        store.slots().with(*id, |slot| slot.holds_keys() && slot.migration_phase() == MigrationPhase::None)
    };
    let slots: Vec<SlotId> = slots.filter(is_left_behind).collect();
    if slots.is_empty() {
        return Ok(None);
    }
    let mut scratch = Scratch::default();
    // Try an empty change first, or a node that cannot write would create a new RDB file at every attempt.
    change_as(store, slots[0], &mut scratch, |_| Ok(WriterNumber::MOVED_AWAY))?;
    let file = quarantine(store, &slots).map_err(MigrationError::Quarantine)?;
    for &id in &slots {
        change_as(store, id, &mut scratch, |set| {
            if !set.has_moving() && has_moved_out(id) {
                set.flush_moving_data(id)?;
                delete_note(set, id, QUEUED)?;
            }
            Ok(WriterNumber::MOVED_AWAY)
        })?;
    }
    write_log(store)?;
    Ok(Some((slots, file)))
}

/// Writes the keys of `slots` to a new RDB file in `quarantine/`, durably.
fn quarantine(store: &Store, slots: &[SlotId]) -> io::Result<PathBuf> {
    let unfinished = store.directory().quarantine_dir().join(format!("{NAME}.new"));
    write_keys(store, slots, &[], &unfinished, |_, _, _, _| true)?;
    store.directory().quarantine(&unfinished, NAME).map_err(io::Error::other)
}

/// Writes the given function libraries and the wanted keys of `slots` to an RDB file, and syncs the file.
/// Only one slot at a time is copied into memory.
pub(crate) fn write_keys(
    store: &Store,
    slots: &[SlotId],
    libraries: &[&[u8]],
    path: &Path,
    is_wanted: impl Fn(SlotId, DatabaseId, &[u8], ValueRef<'_>) -> bool,
) -> io::Result<()> {
    let mut file = FileWriter::create(path)?;
    libraries.iter().try_for_each(|code| file.parts.library(code))?;
    for &id in slots {
        let mut done = Ok(());
        store.slots().with(id, |slot| {
            for (database, keys) in
                slot.databases().filter(|(id, _)| ![DatabaseId::SYSTEM, DatabaseId::UNFINISHED].contains(id))
            {
                keys.for_each(|key, value, expires_at_ms| {
                    if done.is_ok() && is_wanted(id, database, key, value) {
                        done = file.parts.key(database.0, key, value, expires_at_ms);
                    }
                });
            }
        });
        done?;
    }
    file.finish()
}

/// Slots that have migrated to this node's shard, but whose data the node lacks.
#[derive(Default, PartialEq, Eq, Debug)]
pub struct LackingSlots {
    /// Slots that the node has not received, or only in part.
    pub not_received: Vec<SlotId>,
    /// Slots with records but no keys. Either they arrived empty, or the records are from an earlier period
    /// in which this shard owned them.
    pub empty: Vec<SlotId>,
}

impl LackingSlots {
    /// Examines the slots in `moved_in`, which have migrated to this node's shard. Waits for commands that
    /// have locked these slots.
    pub fn among(store: &Store, moved_in: &[SlotId]) -> Self {
        let mut lacking = Self::default();
        for &id in moved_in {
            store.slots().with(id, |slot| {
                let is_partial = matches!(
                    MigrationNote::of(slot.keyspace(DatabaseId::SYSTEM)),
                    Some(MigrationNote::In(_))
                );
                if is_partial || slot.sequence() == SlotSequence::ZERO {
                    lacking.not_received.push(id);
                } else if !slot.holds_keys() {
                    lacking.empty.push(id);
                }
            });
        }
        lacking
    }
}
