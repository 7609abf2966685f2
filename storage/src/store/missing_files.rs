//! Notices files that were deleted, replaced or cut short while the node runs. The kernel lets a process go
//! on writing to a deleted file, so no write fails.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use holdfast_ids::SlotId;

use super::state::Store;
use crate::checkpoint::image_files;
use crate::node_state::ImageOf;
use crate::platform::files;

/// A file that the next start would miss.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MissingFile {
    /// The directory is of no use without it.
    Vital(PathBuf),
    /// A checkpoint after [`Store::forget_missing_images`] makes up for it.
    Replaceable(PathBuf),
}

fn names_in(directory: &Path) -> io::Result<Vec<String>> {
    match files::list(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed,
    }
}

impl Store {
    /// Looks for a missing file; with `is_thorough` also among the older segments and the images. It may name
    /// one that the node is just replacing, so believe only a result that repeats.
    ///
    /// # Errors
    /// When the disk does not tell.
    pub fn missing_file(&self, is_member: bool, is_thorough: bool) -> io::Result<Option<MissingFile>> {
        let (directory, mut segments) = (&self.directory, self.log.open_segments());
        if let Some(active) = segments.pop().filter(|_| self.is_complete())
            && (!active.is_in_place()? || self.log.is_active_segment_cut()?)
        {
            return Ok(Some(MissingFile::Vital(active.path)));
        }
        for path in [directory.header(), directory.images()] {
            if !files::exists(&path)? {
                return Ok(Some(MissingFile::Vital(path)));
            }
        }
        if is_member && !names_in(&directory.metadata())?.iter().any(|name| name.ends_with(".wal")) {
            return Ok(Some(MissingFile::Vital(directory.metadata())));
        }
        if !is_thorough || !self.is_complete() {
            return Ok(None);
        }
        segments.retain(|it| it.end_lsn > self.manifest().covered_lsn());
        for segment in segments {
            if !segment.is_in_place()? {
                return Ok(Some(MissingFile::Replaceable(segment.path)));
            }
        }
        let path = |(_, file)| image_files::path_of(&directory.images(), file);
        Ok(self.missing_images()?.pop().map(path).map(MissingFile::Replaceable))
    }

    /// The slots whose images are gone, each with the number of its file.
    fn missing_images(&self) -> io::Result<Vec<(SlotId, u64)>> {
        let (rows, mut ends) = (self.manifest().rows().rows, BTreeMap::new());
        for row in rows.values() {
            let end = ends.entry(row.file).or_default();
            *end = (row.offset + row.length).max(*end);
        }
        let mut missing = BTreeSet::new();
        for (file, end) in ends {
            let length = match files::open_read(&image_files::path_of(&self.directory.images(), file)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
                opened => opened?.len()?,
            };
            missing.extend((length < end).then_some(file));
        }
        let all = rows.into_iter().map(|(ImageOf::Slot(slot), row)| (slot, row.file));
        Ok(all.filter(|(_, file)| missing.contains(file)).collect())
    }

    /// Has the next checkpoint make new images of the slots whose files are gone.
    ///
    /// # Errors
    /// When the disk does not tell which these are.
    pub fn forget_missing_images(&self) -> io::Result<()> {
        for (slot, _) in self.missing_images()? {
            self.slots.with(slot, |slot| slot.mark_not_imaged());
        }
        Ok(())
    }
}
