//! Recovers the valid part of a damaged log that no other member of the shard can repair. The losses are
//! reported first; then the valid part can be made the node's data.
//!
//! The rule applies to each slot separately: **a slot's records are applied up to the first missing one**,
//! starting from the newest slot snapshot. The slot's later records may be valid, but they are skipped,
//! because they change a state that is no longer known. For example, a list may lack an element that a lost
//! record pushed, or a lost record may have renamed a key. Slots without missing records lose nothing. The
//! skipped records remain readable in the quarantined log. If the data is in a few large slots, an operator
//! may want to apply these records anyway ([`RecordsAfterGap::Apply`]). In that case, only the keys that a
//! lost record changed may be wrong.
//!
//! A slot whose newest snapshot is damaged begins empty. If the log still contains the slot's first record,
//! the slot is rebuilt completely.
//!
//! Afterwards a snapshot is made of every slot, and a new log begins far beyond the end of the old log. So no
//! other member mistakes the new log for the continuation of its own, and each member takes a full copy. In a
//! cluster the new log begins without an epoch, so that any other member that still holds records wins an
//! election against this node.
//!
//! A salvage may safely be interrupted. Each snapshot states the last record of the old log that it covers,
//! so the snapshots are consistent with the old log as long as the new log does not exist. The next start
//! then finds the damage again, or continues normally if the log was repaired meanwhile. Once the first
//! segment of the new log exists, the old log is abandoned, and another salvage only completes the work.
//!
//! [`RecordsAfterGap::Apply`]: crate::repair::salvage::RecordsAfterGap::Apply

/// What is lost.
mod losses;
/// Applies the records that can be applied.
mod replay;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_ids::{Epoch, Lsn, SlotId, SlotSequence};

pub use losses::{KEYS_NAMED, Keys, Losses, LostPlace, LostSlotSnapshot, SlotWithGap};
pub use replay::RecordsAfterGap;

use super::damaged_segments::open_damaged_segments;
use super::sources::RepairError;
use super::start_over::{first_lsn_after, start_over, was_started_over};
use crate::checkpoint::load::{self, LoadError};
use crate::checkpoint::manifest::{Manifest, ManifestError};
use crate::checkpoint::pass::{Checkpointer, PassError, PassSettings, SlotSource, StoreChunks};
use crate::checkpoint::slot_snapshot_files::SlotSnapshotFileError;
use crate::checkpoint::slot_snapshot_format::SlotSnapshotBuilder;
use crate::checkpoint::slot_snapshots::{LoadIntoSlots, SlotSnapshots};
use crate::data_dir::{DataDir, DataDirError};
use crate::log::OpenError;
use crate::log::format::SegmentHeader;
use crate::log::reader::{LostPart, newest_watermark, walk_past_damage};
use crate::log::segment::lsn_of_name;
use crate::node_state::{SlotSnapshotOf, SlotSnapshotRow};
use crate::platform::files;
use crate::slots::Slots;
use replay::SalvageReplay;

/// The new log begins this many epochs after the newest known one, because each start of a node without a
/// cluster may have begun an epoch.
const EPOCHS_LEFT_OUT: u64 = 1 << 16;

/// Why the valid part of the data cannot be recovered.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    /// The data directory cannot be opened or written.
    #[error(transparent)]
    Directory(#[from] DataDirError),
    /// The node was receiving a full copy of a master's data, and the copy was never completed.
    #[error(
        "the copy of a master's data was not finished, so there is nothing to salvage; start the node, and it will copy all data again automatically"
    )]
    Incomplete,
    /// The slot snapshots cannot be read.
    #[error(transparent)]
    SlotSnapshots(#[from] LoadError),
    /// The index of the slot snapshots cannot be used.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// A segment is not damaged, but cannot be used: it belongs to another log, was written by a newer
    /// version, or cannot be read.
    #[error(transparent)]
    Segment(#[from] RepairError),
    /// The same problems as in `Segment`, but found while the records were read.
    #[error(transparent)]
    Log(#[from] OpenError),
    /// Slot snapshots of the recovered data could not be made.
    #[error(transparent)]
    Checkpoint(#[from] PassError),
    /// A file operation in the log's directory failed.
    #[error("{path}: {source}")]
    Io {
        /// The log's directory.
        path: PathBuf,
        /// What the operating system said.
        source: io::Error,
    },
}

/// A damaged data directory that was examined and is locked.
pub struct Salvage {
    directory: Arc<DataDir>,
    manifest: Arc<Manifest>,
    slots: Slots,
    /// LSN at which the new log will begin: beyond everything that the log or a slot snapshot has ever held.
    beginning: Lsn,
    /// The newest epoch found in log and slot snapshots.
    epoch: Epoch,
    losses: Losses,
}

impl Salvage {
    /// Reads everything that can be read of a stopped node's data, and finds what is lost. Does not change
    /// the data.
    ///
    /// # Errors
    /// When the directory is in use, or its data were never complete, or a file cannot be read for another
    /// reason than damage.
    pub fn examine(root: &Path, load_threads: usize, later: RecordsAfterGap) -> Result<Self, SalvageError> {
        let directory = Arc::new(DataDir::open_offline(root)?);
        let identity = directory.identity();
        if identity.incomplete {
            return Err(SalvageError::Incomplete);
        }
        let manifest = Arc::new(Manifest::open_despite_losses(directory.clone())?);
        let slots = Slots::default();
        let damaged_snapshots = load_valid(&manifest, load_threads, &slots)?;
        let snapshotted = manifest.rows().rows.values().map(|row| row.lsn).max().unwrap_or_default();
        let covered = manifest.covered_lsn();

        let mut damaged_headers = Vec::new();
        let mut segments = Vec::new();
        let mut is_newest_header_lost = false;
        for segment in open_damaged_segments(&directory.wal(), identity.shard)? {
            is_newest_header_lost = segment.header_fault.is_some();
            if let Some(fault) = segment.header_fault {
                damaged_headers.push(LostPart {
                    path: segment.found.path.clone(),
                    offset: 0,
                    from_lsn: segment.found.header.first_lsn,
                    to_lsn: segment.found.header.first_lsn,
                    what: fault.to_string(),
                });
            }
            segments.push(segment.found);
        }
        let of_log =
            segments.iter().flat_map(|segment| segment.header.history.iter().map(|(epoch, _)| *epoch));
        let of_snapshots = manifest.rows().rows.into_values().map(|row| row.epoch);
        let epoch = of_log.chain(of_snapshots).max().unwrap_or_default();
        // Look at the file names, because `segments` omits the empty segment of an interrupted salvage.
        let names = files::list(&directory.wal());
        let names = names.map_err(|source| SalvageError::Io { path: directory.wal(), source })?;
        if let Some(newest) = names.iter().filter_map(|name| lsn_of_name(name)).max()
            && was_started_over(newest)
            && newest > covered
        {
            let losses = Losses { is_interrupted: true, ..Losses::default() };
            let beginning = first_lsn_after(newest);
            return Ok(Self { directory, manifest, slots, beginning, epoch, losses });
        }
        // Damage below `covered` loses no data, unless a slot snapshot is damaged or lost.
        let unknown_snapshots = manifest.check_tally().err().map(|error| error.to_string());
        let spared =
            if damaged_snapshots.is_empty() && unknown_snapshots.is_none() { covered } else { Lsn::ZERO };
        let mut replay = SalvageReplay::new(&slots, spared, later);
        if let Some(first) = segments.first()
            && first.header.first_lsn > covered
        {
            replay.note_missing(
                &directory.wal(),
                covered,
                first.header.first_lsn,
                "the log's beginning is missing",
            );
        }
        let known_end = newest_watermark(&segments).max(snapshotted);
        let mut end = walk_past_damage(&mut segments, &mut replay)?;
        let has_had_a_log = identity.has_log || identity.in_group || covered > Lsn::ZERO;
        match segments.last() {
            None if has_had_a_log => {
                end = covered;
                replay.note_missing_end(
                    &directory.wal(),
                    covered,
                    snapshotted.max(covered),
                    "the whole log is missing",
                );
            }
            // A segment is sealed only when its successor exists, so a sealed last segment means that newer
            // ones are missing. Records are also missing if the last segment has lost its header and has no
            // valid record, because it had been in use.
            Some(last)
                if last.sealed_end.is_some()
                    || end < known_end
                    || is_newest_header_lost && last.records == 0 =>
            {
                replay.note_missing_end(
                    &directory.wal(),
                    end,
                    known_end.max(end),
                    "the log's newest part is missing, together with everything that was written after it",
                );
            }
            _ => {}
        }
        let mut losses = replay.finish();
        losses.unknown_snapshots = unknown_snapshots;
        losses.harmless.extend(damaged_headers);
        for (slot, (row, what)) in damaged_snapshots {
            let is_whole =
                !losses.doubtful.contains(&slot) && slots.with(slot, |slot| slot.sequence()) >= row.sequence;
            if is_whole {
                losses.rebuilt.insert(slot, what);
            } else {
                losses.slots.remove(&slot);
                losses.snapshots.insert(slot, LostSlotSnapshot { what, keys: row.keys });
            }
            slots.with(slot, |slot| {
                if slot.sequence() < row.sequence {
                    slot.begin_load(row.sequence, row.lsn);
                }
                slot.mark_not_snapshotted();
            });
        }
        let beginning = first_lsn_after(end.max(snapshotted).max(covered));
        Ok(Self { directory, manifest, slots, beginning, epoch, losses })
    }

    /// What would be lost by [`Self::accept`].
    pub fn losses(&self) -> &Losses {
        &self.losses
    }

    /// The data that can be recovered.
    pub fn slots(&self) -> &Slots {
        &self.slots
    }

    /// The data directory.
    pub fn directory(&self) -> &DataDir {
        &self.directory
    }

    /// Number of keys that are left.
    pub fn keys(&self) -> u64 {
        self.slots.key_count()
    }

    /// Makes the recovered data the node's data, durably. Returns where the old log is kept; `None` when
    /// there was none.
    ///
    /// # Errors
    /// When the disk fails. The directory is then as damaged as before, and the salvage can be repeated.
    pub fn accept(self) -> Result<Option<PathBuf>, SalvageError> {
        let Self { directory, manifest, slots, beginning, epoch, .. } = &self;
        // Another member may have the lost records, so mark the log as incomplete. This node then asks the
        // other members before it becomes master.
        directory.mark_log_incomplete()?;
        let source = Source { slots, directory, covered: manifest.covered_lsn(), epoch: *epoch };
        Checkpointer::new(manifest.clone(), PassSettings::default()).run(&source)?;
        let wal = directory.wal();
        let identity = directory.identity();
        // A node without a cluster begins new epochs by itself. Its next epoch has to be higher than any
        // epoch that the lost records may have had, or fencing tokens would be issued twice.
        let above = epoch.begin(EPOCHS_LEFT_OUT, 0);
        let history = if identity.in_group { Vec::new() } else { vec![(above, Lsn(beginning.0 - 1))] };
        let header = SegmentHeader { shard: identity.shard, first_lsn: *beginning, history };
        let kept = start_over(&wal, &header, directory.boot(), &directory.quarantine_dir())
            .map_err(|source| SalvageError::Io { path: wal, source })?;
        manifest.raise_covered_lsn(*beginning)?;
        Ok(kept)
    }
}

/// Loads every snapshot that can be read. Returns the slots with damaged snapshots and the reason; these
/// slots are left empty.
fn load_valid(
    manifest: &Manifest,
    threads: usize,
    slots: &Slots,
) -> Result<BTreeMap<SlotId, (SlotSnapshotRow, String)>, LoadError> {
    let mut damaged = BTreeMap::new();
    match load::load_all(manifest, threads, &LoadIntoSlots(slots)) {
        Ok(_) => return Ok(damaged),
        Err(error @ LoadError::Thread(_)) => return Err(error),
        Err(_) => {}
    }
    for (of, row) in manifest.rows().rows {
        let SlotSnapshotOf::Slot(slot) = of;
        if let Err(error) = load::load_one(manifest, of, &LoadIntoSlots(slots)) {
            if error.is_newer() {
                return Err(error);
            }
            slots.with(slot, |slot| slot.begin_load(SlotSequence::ZERO, Lsn::ZERO));
            damaged.insert(slot, (row, error.to_string()));
        }
    }
    Ok(damaged)
}

/// Gives a checkpoint pass access to the recovered slots. The pass leaves the covered LSN of the old log
/// unchanged.
struct Source<'s> {
    slots: &'s Slots,
    directory: &'s DataDir,
    covered: Lsn,
    epoch: Epoch,
}

impl SlotSource for Source<'_> {
    fn applied_lsn(&self) -> Lsn {
        self.covered
    }

    fn dirty_slots(&self) -> Vec<SlotId> {
        SlotId::all().filter(|&id| self.slots.with(id, |slot| slot.is_dirty())).collect()
    }

    fn copy_slot(
        &self,
        slot: SlotId,
        snapshot: &mut SlotSnapshotBuilder,
        store: StoreChunks<'_>,
    ) -> Result<(), SlotSnapshotFileError> {
        let shard = self.directory.identity().shard;
        SlotSnapshots { slots: self.slots, shard, epoch: &|| self.epoch }.copy(slot, snapshot, store)
    }

    /// Nothing to wait for: the old log is on the disk, and the new one is empty.
    fn wait_until_safe(&self, _: Lsn) -> Result<(), String> {
        Ok(())
    }

    fn on_snapshotted(&self, id: SlotId, row: &SlotSnapshotRow) {
        self.slots.with(id, |slot| slot.mark_snapshotted(row.sequence, row.lsn));
    }
}

#[cfg(test)]
mod tests;
