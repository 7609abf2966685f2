//! Detects files that were deleted, replaced or truncated while the node runs. No write fails in these cases:
//! for example, the kernel lets a process continue to write to a deleted file.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use holdfast_ids::SlotId;

use super::state::Store;
use crate::checkpoint::slot_snapshot_files;
use crate::log::Log;
use crate::node_state::SlotSnapshotOf;
use crate::platform::files;

/// A file that the next start would miss.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MissingFile {
    /// The data directory is unusable without this file.
    Vital(PathBuf),
    /// A checkpoint after [`Store::forget_missing_snapshots`] replaces this file.
    Replaceable(PathBuf),
}

/// Returns the path of the log's active segment if that path no longer refers to a file with everything that
/// was written to the segment.
fn lost_active_segment(log: &Log) -> io::Result<Option<PathBuf>> {
    let Some(active) = log.open_segments().pop() else { return Ok(None) };
    Ok((!active.is_in_place()? || log.is_active_segment_cut()?).then_some(active.path))
}

impl Store {
    /// Looks for a missing file. With `is_thorough`, the older segments and the slot snapshots are checked
    /// too. The result may name a file that the node is just replacing, so trust it only if a second call
    /// returns the same file. In a cluster, `metadata` is the node's log of the metadata group.
    ///
    /// # Errors
    /// When the file system reports an error.
    pub fn missing_file(&self, metadata: Option<&Log>, is_thorough: bool) -> io::Result<Option<MissingFile>> {
        let directory = &self.directory;
        for log in self.is_complete().then_some(&*self.log).into_iter().chain(metadata) {
            if let Some(path) = lost_active_segment(log)? {
                return Ok(Some(MissingFile::Vital(path)));
            }
        }
        if !directory.is_header_as_written()? {
            return Ok(Some(MissingFile::Vital(directory.header())));
        }
        if !files::exists(&directory.snapshots())? {
            return Ok(Some(MissingFile::Vital(directory.snapshots())));
        }
        if !is_thorough || !self.is_complete() {
            return Ok(None);
        }
        let mut segments = self.log.open_segments();
        segments.pop();
        segments.retain(|it| it.end_lsn > self.manifest().covered_lsn());
        for segment in segments {
            if !segment.is_in_place()? {
                return Ok(Some(MissingFile::Replaceable(segment.path)));
            }
        }
        let path = |(_, file)| slot_snapshot_files::path_of(&directory.snapshots(), file);
        Ok(self.missing_snapshots()?.pop().map(path).map(MissingFile::Replaceable))
    }

    /// The slots whose snapshots are gone, each with the number of its file.
    fn missing_snapshots(&self) -> io::Result<Vec<(SlotId, u64)>> {
        let rows = self.manifest().rows().rows;
        let mut ends = BTreeMap::new();
        for row in rows.values() {
            let end = ends.entry(row.file).or_default();
            *end = (row.offset + row.length).max(*end);
        }
        let mut missing = BTreeSet::new();
        for (file, end) in ends {
            let length =
                match files::open_read(&slot_snapshot_files::path_of(&self.directory.snapshots(), file)) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
                    opened => opened?.len()?,
                };
            missing.extend((length < end).then_some(file));
        }
        let all = rows.into_iter().map(|(SlotSnapshotOf::Slot(slot), row)| (slot, row.file));
        Ok(all.filter(|(_, file)| missing.contains(file)).collect())
    }

    /// Makes the next checkpoint write new snapshots of the slots whose snapshot files are missing.
    ///
    /// # Errors
    /// When the file system reports an error while the files are checked.
    pub fn forget_missing_snapshots(&self) -> io::Result<()> {
        for (slot, _) in self.missing_snapshots()? {
            self.slots.with(slot, |slot| slot.mark_not_snapshotted());
        }
        Ok(())
    }
}
