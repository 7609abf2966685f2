//! Opens a log: finds out what is on the disk, removes a torn tail, and makes the rest durable.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};

use holdfast_ids::{BootId, Epoch, LogPoint, Lsn, ShardId};

use super::discard::discard_beginning;
use super::error::OpenError;
use super::format::{SEGMENT_HEADER_SIZE, SealBuffers, SegmentHeader, Watermark};
use super::group_commit;
use super::health::GOOD;
use super::leftovers::remove_leftovers;
use super::operation_timer::OperationTimer;
use super::positions::Positions;
use super::recovery::{RecordVisitor, find_segments, read_all};
use super::reserve::{Reserve, is_full};
use super::segment::{ActiveSegment, SHORT_BYTES, SealedSegment, lsn_of_name, make_durable};
use super::segment_scan::{FoundSegment, rescan};
use super::state::{Log, LogConfig};
use super::sync_state::SyncState;
use super::truncate::{quarantine_file, quarantine_tail};
use super::writer::{Pending, Writer};
use crate::platform::files;
use crate::platform::locks::Mutex;

/// What was found when the log was opened.
#[derive(Clone, Debug, Default)]
pub struct Recovery {
    /// End of the log.
    pub end: Lsn,
    /// The position up to which the log was known to be durable.
    pub durable_lsn: Lsn,
    /// The boot id in the newest durable watermark. If it is the current boot's, the page cache has survived
    /// and the log is complete.
    pub boot: BootId,
    /// Why the tail was removed; `None` when there was no torn tail.
    pub torn: Option<String>,
    /// Where the records that were removed with the tail are kept; `None` when there were none.
    pub quarantine: Option<PathBuf>,
    /// The log has just been created.
    pub is_new: bool,
    /// If the beginning of the log was quarantined because of damage, this describes the damage. Slot
    /// snapshots contain the data of the quarantined part.
    pub discarded: Option<String>,
}

impl Log {
    /// Whether `directory` contains a segment of a log.
    ///
    /// # Errors
    /// When the directory cannot be listed. One that does not exist is not an error: it contains no segment.
    pub fn has_segments(directory: &Path) -> Result<bool, OpenError> {
        match files::list(directory) {
            Ok(names) => Ok(names.iter().any(|name| lsn_of_name(name).is_some())),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
            Err(source) => Err(OpenError::Io { path: directory.to_owned(), source }),
        }
    }

    /// Opens the log of `owner` in `directory`. If the directory has no segments, a new log is created that
    /// begins at `start_if_new`. Records at or above `from` are passed to `visitor`. A torn tail is removed,
    /// durably, before this returns.
    ///
    /// # Errors
    /// When the log is damaged, lacks a segment, belongs to another shard or was written by a newer version,
    /// or when `visitor` returns an error. Nothing was changed then. After an I/O error, the removal of a
    /// torn tail may have begun.
    pub fn open(
        directory: &Path,
        owner: ShardId,
        config: &LogConfig,
        start_if_new: Lsn,
        from: Lsn,
        visitor: &mut dyn RecordVisitor,
    ) -> Result<(Arc<Self>, Recovery), OpenError> {
        Self::open_with(directory, owner, config, start_if_new, from, LogPoint::default(), visitor)
    }

    /// As [`Self::open`], for the case that slot snapshots contain all data below `covered.lsn`.
    /// `covered.epoch` is the epoch in which the newest snapshot was made. Records from `covered` on are
    /// passed to `visitor`, perhaps twice. If older records are damaged or missing, the log is opened without
    /// them, and their segments are quarantined. All snapshots must have been loaded first, because if a
    /// snapshot is unreadable, the log may be the only remaining copy of its data.
    ///
    /// # Errors
    /// As [`Self::open`], for the log from `covered` on.
    pub fn open_covered(
        directory: &Path,
        owner: ShardId,
        config: &LogConfig,
        covered: LogPoint,
        visitor: &mut dyn RecordVisitor,
    ) -> Result<(Arc<Self>, Recovery), OpenError> {
        Self::open_with(directory, owner, config, covered.lsn, covered.lsn, covered, visitor)
    }

    fn open_with(
        directory: &Path,
        owner: ShardId,
        config: &LogConfig,
        start_if_new: Lsn,
        from: Lsn,
        covered: LogPoint,
        visitor: &mut dyn RecordVisitor,
    ) -> Result<(Arc<Self>, Recovery), OpenError> {
        let io_error = |source| OpenError::Io { path: directory.to_owned(), source };
        #[cfg(test)]
        super::tests::wait_until_closed(directory);
        files::create_dir_all(directory).map_err(io_error)?;
        let found = find_segments(directory, Some(owner), true, covered, config.boot)?;
        if let Some(first) = found.segments.first()
            && first.header.first_lsn > from
        {
            return Err(OpenError::TooShort { first: first.header.first_lsn, wanted: from });
        }
        let mut found = read_all(found, from, visitor)?;
        let mut recovery = Recovery {
            end: found.end_lsn,
            durable_lsn: found.watermark.durable_lsn,
            boot: found.watermark.boot,
            torn: found.torn.clone(),
            quarantine: quarantine_tail(directory, &found).map_err(io_error)?,
            is_new: found.segments.is_empty(),
            discarded: found.discarded.why.clone(),
        };
        for path in &found.segments_after_end {
            quarantine_file(directory, path).map_err(io_error)?;
        }
        discard_beginning(directory, &mut found).map_err(io_error)?;
        let mut watermark = found.watermark;
        let mut history = found.history.clone();
        let mut sealed: VecDeque<SealedSegment> = VecDeque::new();
        let active = if found.segments.is_empty() {
            history.clear();
            recovery.end = start_if_new;
            watermark = Watermark { counter: 1, durable_lsn: start_if_new, boot: config.boot };
            let header = SegmentHeader { shard: owner, first_lsn: start_if_new, history: Vec::new() };
            let create = |size| ActiveSegment::create(directory, &header, &watermark, size, None);
            // On a full disk a short segment is enough to start.
            let created = create(config.segment_size).or_else(|error| {
                if is_full(&error) { create(SEGMENT_HEADER_SIZE + SHORT_BYTES) } else { Err(error) }
            });
            created.map_err(io_error)?
        } else {
            let mut segments = found.segments;
            let last = segments.pop().expect("there is one");
            watermark.counter = watermark.counter_beside(&last.watermark);
            sealed.extend(segments.into_iter().map(|segment| SealedSegment {
                path: segment.path,
                first_lsn: segment.header.first_lsn,
                end_lsn: segment.end_lsn,
                file: segment.file,
            }));
            reopen(last, config.segment_size)?
        };
        let end = active.end_lsn;
        let epoch = history.last().map_or(Epoch::ZERO, |&(epoch, _)| epoch);
        // Makes everything that was found durable, so that the watermark written below is true.
        for segment in sealed.iter().filter(|segment| segment.end_lsn > recovery.durable_lsn) {
            let length = segment.file.len().map_err(io_error)?;
            make_durable(&segment.file, segment.first_lsn, recovery.durable_lsn, length).map_err(io_error)?;
        }
        make_durable(&active.file, active.first_lsn, recovery.durable_lsn, active.end_offset())
            .map_err(io_error)?;
        files::sync_directory(directory).map_err(io_error)?;
        let commit = Arc::new(SyncState::new(config.fsync, config.measures_slow_disk));
        let log = Arc::new(Self {
            directory: directory.to_owned(),
            segment_size: AtomicU64::new(config.segment_size),
            spare_segments: config.spare_segments,
            boot: config.boot,
            record_size: config.record_size,
            group_size: config.group_size,
            pending: Mutex::new(Pending::starting_at(end)),
            writer: Mutex::new(Writer {
                owner,
                active,
                sealed,
                unsynced: Vec::new(),
                spares: Vec::new(),
                prepared: None,
                next_is_requested: false,
                preparing_failed: false,
                rotation: None,
                sealing: None,
                watermark,
                history,
                spare_buffer: Vec::new(),
                is_end_in_use: false,
            }),
            removing: Mutex::new(()),
            commit,
            seal_buffers: Mutex::new(SealBuffers::allocate()),
            positions: Positions::default(),
            epoch: AtomicU64::new(epoch.0),
            token_base: Mutex::default(),
            health: AtomicU8::new(GOOD),
            wanted_free_bytes: AtomicU64::new(0),
            claimed_bytes: Arc::default(),
            failure: Mutex::default(),
            is_closed: AtomicBool::new(false),
            writing: OperationTimer::default(),
            syncing: OperationTimer::default(),
            reserve: Reserve::new(directory, config.segment_size),
            syncer: Mutex::default(),
        });
        remove_leftovers(directory).map_err(io_error)?;
        log.write_watermark(end).map_err(io_error)?;
        log.positions.restart(end, end);
        // Detect a full disk now. Otherwise the first write would be accepted, and its client would get no
        // reply.
        log.refuse_writes_without_reserve();
        let syncer = group_commit::start(&log).map_err(io_error)?;
        *log.syncer.lock() = syncer;
        #[cfg(test)]
        super::tests::note_open(directory);
        Ok((log, recovery))
    }
}

/// Reopens the segment in which the log ends, so that more records can be appended. The segment is truncated
/// after its last valid record.
fn reopen(found: FoundSegment, segment_size: u64) -> Result<ActiveSegment, OpenError> {
    let path = found.path.clone();
    let io_error = |source| OpenError::Io { path: path.clone(), source };
    let first_lsn = found.header.first_lsn;
    let sealed = SealedSegment {
        path: found.path.clone(),
        first_lsn,
        end_lsn: found.end_lsn,
        file: found.file.clone(),
    };
    let mut active = rescan(&sealed, found.end_lsn).map_err(io_error)?;
    let end = active.end_offset();
    active.file.set_len(end).map_err(io_error)?;
    // A full disk does not keep the node from starting: it serves reads, and accepts writes when there is
    // space.
    active.try_reserve_space(segment_size.max(end)).map_err(io_error)?;
    Ok(active)
}
