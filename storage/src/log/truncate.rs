//! Truncates and replaces the log, and quarantines the removed parts in its `quarantine` folder.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use holdfast_ids::{BootId, Epoch, Lsn, ShardId};

use super::error::AppendError;
use super::format::{EpochHistory, SEGMENT_HEADER_SIZE, SegmentHeader, Watermark};
use super::recovery::FoundLog;
use super::reserve::is_full;
use super::segment::{
    ActiveSegment, PreparedSegment, SHORT_BYTES, SealedSegment, copy_all, copy_range, file_name, offset_of,
};
use super::segment_scan::rescan;
use super::state::Log;
use super::writer::Writer;
use crate::platform::files;

/// Folder inside the log's directory for removed parts of the log.
pub const QUARANTINE: &str = "quarantine";
/// When the tail of the log is quarantined, this many bytes of the active segment before the tail are copied
/// too. These records show what led up to the tail, and may contain notes that identify the writers of the
/// tail's records.
const CONTEXT_BYTES: u64 = 4 << 20;

impl Log {
    /// Truncates the log at `at`. The removed tail is kept as a readable log in a directory of its own, which
    /// is returned. Records that were appended and not yet written are written first, so that the kept tail
    /// contains them. No records may be appended meanwhile.
    ///
    /// # Errors
    /// `NoSpace`: there is no space to keep the tail, and nothing was changed. `Poisoned`: the log has
    /// failed, and may be truncated in part.
    pub fn truncate_keeping_tail(&self, at: Lsn) -> Result<PathBuf, AppendError> {
        self.write_up_to(self.end().lsn)?;
        let _removing = self.removing.lock();
        let _exclusive = self.commit.exclusive.lock();
        let mut writer = self.lock_end();
        self.finish_rotation(&mut writer)
            .map_err(|error| self.handle_io_error("making a segment durable", &error))?;
        // A failed copy leaves the log unchanged. `handle_io_error` lets the log recover from a full disk;
        // any other error is permanent.
        let kept = self
            .copy_tail(&writer, at)
            .map_err(|error| self.handle_io_error("quarantining the log's tail", &error))?;
        self.truncate_files(&mut writer, at)
            .map_err(|error| self.fail_for_good("cutting the log", &error))?;
        Ok(kept)
    }

    /// Truncates the log at `at` and keeps nothing of the tail. For the metadata group's log.
    ///
    /// # Errors
    /// `Poisoned`: the log has failed, and may be truncated in part.
    pub fn truncate(&self, at: Lsn) -> Result<(), AppendError> {
        let _removing = self.removing.lock();
        let _exclusive = self.commit.exclusive.lock();
        let mut writer = self.lock_end();
        self.finish_rotation(&mut writer)
            .map_err(|error| self.fail_for_good("making a segment durable", &error))?;
        self.truncate_files(&mut writer, at).map_err(|error| self.fail_for_good("cutting the log", &error))
    }

    /// Copies the log from `at` on, and some of what precedes it. The copy can be read like any log.
    fn copy_tail(&self, writer: &Writer, at: Lsn) -> io::Result<PathBuf> {
        let directory = unused_directory(&self.directory.join(QUARANTINE), &format!("{:020}", at.0))?;
        if let Err(error) = Self::copy_segments(writer, at, &directory) {
            // Remove the incomplete copy, so that it is not mistaken for the whole tail.
            files::remove_directory(&directory)?;
            return Err(error);
        }
        Ok(directory)
    }

    fn copy_segments(writer: &Writer, at: Lsn, directory: &Path) -> io::Result<()> {
        let active = &writer.active;
        let context = active.first_record_from(Lsn(at.0.saturating_sub(CONTEXT_BYTES)));
        if let Some(first_lsn) = context.filter(|&lsn| lsn <= at && at < active.end_lsn) {
            // The records can be copied unchanged, because a record's CRC depends on its LSN and not on its
            // offset in a file.
            let history = writer.history.iter().copied().filter(|&(_, start)| start < first_lsn).collect();
            let header = SegmentHeader { shard: writer.owner, first_lsn, history };
            let watermark = Watermark { durable_lsn: active.end_lsn, ..writer.watermark };
            let copy = files::create_new(&directory.join(file_name(first_lsn)))?;
            copy.write_all_at(&header.encode(&watermark), 0)?;
            let records = offset_of(first_lsn, active.first_lsn)..active.end_offset();
            copy_range(&active.file, records, &copy, SEGMENT_HEADER_SIZE)?;
            copy.sync_all()?;
            return files::sync_directory(directory);
        }
        let sealed = writer.sealed.iter().map(|segment| (&segment.file, segment.first_lsn, segment.end_lsn));
        let all = sealed.chain([(&writer.active.file, writer.active.first_lsn, writer.active.end_lsn)]);
        for (file, first_lsn, _) in all.filter(|(_, _, end_lsn)| *end_lsn > at) {
            let copy = files::create_new(&directory.join(file_name(first_lsn)))?;
            copy_all(file, &copy)?;
            copy.sync_all()?;
        }
        files::sync_directory(directory)
    }

    fn truncate_files(&self, writer: &mut Writer, at: Lsn) -> io::Result<()> {
        assert!(
            at <= writer.active.end_lsn,
            "the log cannot be truncated at {at}: it ends at {}",
            writer.active.end_lsn
        );
        let first = writer.sealed.front().map_or(writer.active.first_lsn, |segment| segment.first_lsn);
        assert!(at >= first, "the log cannot be truncated at {at}: it begins at {first}");
        // Sync the remaining log first, because the watermark written below declares it durable.
        for file in std::mem::take(&mut writer.unsynced) {
            file.sync_data()?;
        }
        writer.active.file.sync_data()?;
        // A segment that was prepared in advance contains the watermark from that time. If the truncated log
        // continued in that segment, recovery would expect records up to that watermark, and report damage.
        if writer.prepared.as_ref().is_some_and(|prepared| prepared.watermark.durable_lsn > at) {
            Self::drop_prepared(writer)?;
        }
        writer.history.retain(|&(_, start)| start < at);
        let size = self.segment_size.load(Ordering::Relaxed);
        // Remove the newest segments first, so that a crash in between leaves no gap in the log.
        while writer.active.first_lsn > at || (writer.active.first_lsn == at && !writer.sealed.is_empty()) {
            let previous = writer.sealed.pop_back().expect("the log begins at or below the truncation");
            // Remove the seal first: a sealed segment without a successor would mean that a segment is
            // missing.
            previous.file.set_len(offset_of(previous.end_lsn, previous.first_lsn))?;
            previous.file.sync_all()?;
            files::remove_file(&writer.active.path)?;
            // The removal must be durable before the log is truncated further. Otherwise a power cut could
            // bring the removed segment back, and its durable watermark would make the truncation look like
            // damage.
            files::sync_directory(&self.directory)?;
            // If this segment begins after `at`, too, the next iteration removes it, and its records do not
            // matter.
            writer.active = rescan(&previous, at.max(previous.first_lsn).min(previous.end_lsn))?;
        }
        let active = &mut writer.active;
        if active.end_lsn > at && !active.forget_from(at) {
            let sealed = SealedSegment {
                path: active.path.clone(),
                first_lsn: active.first_lsn,
                end_lsn: at,
                file: active.file.clone(),
            };
            *active = rescan(&sealed, at)?;
        }
        // Lower the watermark first: if a crash interrupts the truncation, the rest is a torn tail at worst,
        // not damage.
        let mut block = vec![0; SEGMENT_HEADER_SIZE as usize];
        writer.active.file.read_exact_at(&mut block, 0)?;
        let (_, own) = SegmentHeader::decode(&block).map_err(io::Error::other)?;
        writer.watermark.counter = writer.watermark.counter_beside(&own);
        writer.watermark =
            Watermark { counter: writer.watermark.counter + 1, durable_lsn: at, boot: self.boot };
        writer.active.file.write_all_at(&writer.watermark.encode(), writer.watermark.offset())?;
        writer.active.file.sync_data()?;
        writer.watermark.counter += 1;
        writer.active.file.write_all_at(&writer.watermark.encode(), writer.watermark.offset())?;
        let end = writer.active.end_offset();
        writer.active.file.set_len(end)?;
        writer.active.try_reserve_space(size.max(end))?;
        writer.active.file.sync_all()?;
        files::sync_directory(&self.directory)?;
        let epoch = writer.history.last().map_or(Epoch::ZERO, |&(epoch, _)| epoch);
        self.epoch.store(epoch.0, Ordering::Release);
        self.pending.lock().restart_at(at);
        self.positions.restart(at, at);
        self.accept_writes_if_space();
        Ok(())
    }

    /// Discards the contents of the log and begins a new one of `owner` at `first_lsn`, with the epochs of
    /// `history`. Used for a full copy, and when the node changes its shard. The old log, unless it is empty,
    /// is kept in a directory of its own, which is returned.
    ///
    /// # Errors
    /// `NoSpace`: there is no space for a new log, and the old one is unchanged. `Poisoned`: the log has
    /// failed for good, now or before.
    pub fn reset(
        &self,
        owner: ShardId,
        first_lsn: Lsn,
        history: EpochHistory,
    ) -> Result<Option<PathBuf>, AppendError> {
        let _removing = self.removing.lock();
        let _exclusive = self.commit.exclusive.lock();
        let mut writer = self.lock_end();
        if self.is_poisoned() {
            return Err(self.refusal());
        }
        let first = self
            .prepare_first(&mut writer, &SegmentHeader { shard: owner, first_lsn, history: history.clone() })
            .map_err(|error| self.handle_io_error("making a new log", &error))?;
        let result = self.replace_all(&mut writer, owner, first_lsn, history, first);
        result.map_err(|error| self.fail_for_good("replacing the log", &error))
    }

    /// Creates the first segment of a new log. On a full disk, a short segment is created in the space freed
    /// from the log's reserve.
    fn prepare_first(&self, writer: &mut Writer, header: &SegmentHeader) -> io::Result<PreparedSegment> {
        self.finish_rotation(writer)?;
        // Normally the old records in a recycled file are invalid, because they were written at other LSNs.
        // The new log may use those LSNs again, so it must not recycle any file.
        while let Some(spare) = writer.spares.last() {
            files::remove_file(spare)?;
            writer.spares.pop();
        }
        Self::drop_prepared(writer)?;
        let watermark = Watermark { counter: 1, durable_lsn: header.first_lsn, boot: self.boot };
        let make = |size| {
            let made = PreparedSegment::make(
                &self.directory,
                header.shard,
                header.history.clone(),
                watermark,
                size,
                None,
            )?;
            made.write_first_sector(header)?;
            Ok(made)
        };
        make(self.segment_size.load(Ordering::Relaxed)).or_else(|error| {
            if !is_full(&error) {
                return Err(error);
            }
            self.reserve.release()?;
            make(SEGMENT_HEADER_SIZE + SHORT_BYTES)
        })
    }

    fn replace_all(
        &self,
        writer: &mut Writer,
        owner: ShardId,
        first_lsn: Lsn,
        history: EpochHistory,
        first: PreparedSegment,
    ) -> io::Result<Option<PathBuf>> {
        let is_empty = writer.sealed.is_empty() && writer.active.first_lsn == writer.active.end_lsn;
        let kept = if is_empty {
            None
        } else {
            let name = format!("replaced-{:020}", first_lsn.0);
            Some(unused_directory(&self.directory.join(QUARANTINE), &name)?)
        };
        let paths: Vec<PathBuf> = writer
            .sealed
            .iter()
            .map(|segment| segment.path.clone())
            .chain([writer.active.path.clone()])
            .collect();
        for path in paths {
            let name = path.file_name().map(PathBuf::from).unwrap_or_default();
            match &kept {
                Some(kept) => files::rename(&path, &kept.join(name))?,
                None => files::remove_file(&path)?,
            }
        }
        if let Some(kept) = &kept {
            files::sync_directory(kept)?;
        }
        writer.owner = owner;
        writer.sealed.clear();
        writer.unsynced.clear();
        let header = SegmentHeader { shard: owner, first_lsn, history: history.clone() };
        writer.watermark = first.watermark;
        writer.active = ActiveSegment::from_prepared(&self.directory, first, &header)?;
        files::sync_directory(&self.directory)?;
        let epoch = history.last().map_or(Epoch::ZERO, |&(epoch, _)| epoch);
        writer.history = history;
        self.epoch.store(epoch.0, Ordering::Release);
        self.pending.lock().restart_at(first_lsn);
        self.positions.restart(first_lsn, first_lsn);
        self.accept_writes_if_space();
        Ok(kept)
    }
}

/// Quarantines a file that no longer belongs to the log.
pub(super) fn quarantine_file(directory: &Path, path: &Path) -> io::Result<()> {
    let kept = unused_directory(&directory.join(QUARANTINE), "surplus")?;
    let name = path.file_name().map(PathBuf::from).unwrap_or_default();
    tracing::warn!(file = %path.display(), to = %kept.display(), "a segment after the end of the log is quarantined, because it is no longer part of the log");
    files::rename(path, &kept.join(name))?;
    files::sync_directory(&kept)?;
    files::sync_directory(directory)
}

/// Copies the records behind the log's end, which are about to be removed, to the `quarantine` folder. The
/// copy can be read like any log. Returns its path; `None` when there are no such records.
///
/// # Errors
/// When valid records cannot be copied. If the tail is only an unfinished record, a full disk is not an
/// error.
pub(super) fn quarantine_tail(directory: &Path, found: &FoundLog) -> io::Result<Option<PathBuf>> {
    let end = found.end_lsn;
    let Some(last) = found.segments.last().filter(|_| found.cut_end > end) else { return Ok(None) };
    let kept = unused_directory(&directory.join(QUARANTINE), &format!("{:020}", end.0))?;
    let history = found.history.clone();
    let header = SegmentHeader { shard: last.header.shard, first_lsn: end, history };
    let watermark = Watermark { counter: 1, durable_lsn: end, boot: BootId::default() };
    let copied = files::create_new(&kept.join(file_name(end))).and_then(|copy| {
        copy.write_all_at(&header.encode(&watermark), 0)?;
        let records = last.offset_of(end)..last.offset_of(found.cut_end);
        copy_range(&last.file, records, &copy, SEGMENT_HEADER_SIZE)?;
        copy.sync_all()?;
        files::sync_directory(&kept)
    });
    let Err(error) = copied else {
        let bytes = found.cut_end.since(end);
        tracing::warn!(quarantine = %kept.display(), bytes, end_lsn = end.0, "the log's end is damaged or was never finished: the records after that position are quarantined. To recover their keys, run holdfast restore --quarantine");
        return Ok(Some(kept));
    };
    files::remove_directory(&kept)?;
    if is_full(&error) && !found.has_valid_records_after_end { Ok(None) } else { Err(error) }
}

/// Creates a directory with this name, or with this name and a number if it exists already.
pub(crate) fn unused_directory(parent: &Path, name: &str) -> io::Result<PathBuf> {
    let mut number = 0;
    let path = loop {
        let path = parent.join(if number == 0 { name.to_owned() } else { format!("{name}.{number}") });
        if !files::exists(&path)? {
            break path;
        }
        number += 1;
    };
    files::create_dir_all(&path)?;
    files::sync_directory(parent)?;
    Ok(path)
}
