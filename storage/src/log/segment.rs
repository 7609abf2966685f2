//! One segment file: how it is created, filled, sealed and recycled. Other modules decide when each step
//! happens.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_ids::{Lsn, ShardId};

use super::format::{
    EpochHistory, RecordOffsets, SEGMENT_HEADER_SIZE, Seal, SealBuffers, SegmentHeader, Watermark,
};
use super::reserve::is_full;
use crate::platform::files::{self, File};

/// File name suffix of a segment whose header is not durable yet.
pub(super) const NEW_SUFFIX: &str = ".wal.new";
/// File name suffix of a released segment that is kept to be overwritten.
pub(super) const SPARE_SUFFIX: &str = ".wal.spare";
/// File name suffix of a repaired segment until it replaces the damaged one.
pub(crate) const REPAIR_SUFFIX: &str = ".wal.mend";
/// Space for records in the short segments that are made on a full disk.
pub(super) const SHORT_BYTES: u64 = 1 << 20;

/// File name of the segment that begins at this LSN.
pub fn file_name(first_lsn: Lsn) -> String {
    format!("{:020}.wal", first_lsn.0)
}

/// The LSN in a segment's file name; `None` for other files.
pub fn lsn_of_name(name: &str) -> Option<Lsn> {
    let digits = name.strip_suffix(".wal")?;
    (digits.len() == 20).then(|| digits.parse().ok().map(Lsn)).flatten()
}

/// Zeros that are written ahead of the records; see [`ActiveSegment::write_ahead`].
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// File name of a prepared segment, unless it was made from a spare (a released segment kept for reuse).
const PREPARED: &str = "prepared.wal.new";

/// A segment that is complete except for its first LSN. Its disk space, header block and length are durable,
/// but the first sector of the header is all zeros. If the file is still unused when the node stops, the next
/// start deletes it.
#[derive(Debug)]
pub struct PreparedSegment {
    path: PathBuf,
    file: File,
    shard: ShardId,
    history: EpochHistory,
    size: u64,
    /// The durable watermark in the header block.
    pub watermark: Watermark,
    /// Whether every byte of the file has been written before, as in a recycled segment.
    was_written: bool,
}

impl PreparedSegment {
    /// Prepares a segment with space for `size` bytes in total, from the file `spare` if there is one.
    ///
    /// # Errors
    /// When the operating system reports an error. A new file is removed again if possible; a spare stays.
    pub fn make(
        directory: &Path,
        shard: ShardId,
        history: EpochHistory,
        watermark: Watermark,
        size: u64,
        spare: Option<&Path>,
    ) -> io::Result<Self> {
        let path = spare.map_or_else(|| directory.join(PREPARED), Path::to_owned);
        let file = match spare {
            Some(spare) => files::open_read_write(spare)?,
            None => {
                if files::exists(&path)? {
                    files::remove_file(&path)?;
                }
                files::create_new(&path)?
            }
        };
        let header = SegmentHeader { shard, first_lsn: Lsn::ZERO, history: history.clone() };
        let filled = file
            .set_len(size)
            .and_then(|()| file.reserve(0, size))
            .and_then(|()| file.write_all_at(&header.encode_without_first_sector(&watermark), 0))
            .and_then(|()| file.sync_all());
        if let Err(error) = filled {
            if spare.is_none() {
                files::remove_file(&path)?;
            }
            return Err(error);
        }
        Ok(Self { path, file, shard, history, size, watermark, was_written: spare.is_some() })
    }

    /// Whether this prepared file can be used for a segment with `header` and a total size of exactly `size`
    /// bytes.
    pub fn suits(&self, header: &SegmentHeader, size: u64) -> bool {
        self.shard == header.shard && self.history == header.history && self.size == size
    }

    /// Writes the first LSN durably. Only needed for a segment that is the first of its log.
    ///
    /// # Errors
    /// When the operating system reports an error.
    pub fn write_first_sector(&self, header: &SegmentHeader) -> io::Result<()> {
        self.file.write_all_at(&header.encode_first_sector(), 0)?;
        self.file.sync_all()
    }

    /// Removes the file.
    ///
    /// # Errors
    /// When the operating system reports an error.
    pub fn remove(self) -> io::Result<()> {
        files::remove_file(&self.path)
    }
}

/// A segment that accepts no more records.
#[derive(Clone, Debug)]
pub struct SealedSegment {
    /// Path of the segment's file.
    pub path: PathBuf,
    /// LSN of its first record.
    pub first_lsn: Lsn,
    /// LSN after its last record.
    pub end_lsn: Lsn,
    /// The open file, for reading.
    pub file: Arc<File>,
}

impl SealedSegment {
    /// Whether the segment's path still refers to its open file, and the file is long enough for the
    /// segment's records.
    pub(crate) fn is_in_place(&self) -> io::Result<bool> {
        let end = SEGMENT_HEADER_SIZE + self.end_lsn.since(self.first_lsn);
        Ok(self.file.is_at(&self.path)? && self.file.len()? >= end)
    }

    /// Whether `other` is the same file, with the same end LSN.
    pub(super) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.file, &other.file) && self.end_lsn == other.end_lsn
    }
}

/// The segment to which records are written.
#[derive(Debug)]
pub struct ActiveSegment {
    /// Path of the segment's file.
    pub path: PathBuf,
    /// LSN of its first record.
    pub first_lsn: Lsn,
    /// LSN after its last record.
    pub end_lsn: Lsn,
    /// The open file.
    pub file: Arc<File>,
    /// Space is reserved up to this file offset.
    pub reserved: u64,
    /// Space up to this file offset has been written at least once. Syncing records in that space is faster,
    /// because the file system has no new allocation to make durable.
    pub(super) written_once: u64,
    /// Slot and file offset of each record, in the order of the log.
    pub(super) index: RecordOffsets,
    /// The kernel has been told to start writing the file to disk up to this offset.
    pub(super) writing_out: u64,
}

/// File offset of an LSN in the segment that begins at `first_lsn`.
pub fn offset_of(lsn: Lsn, first_lsn: Lsn) -> u64 {
    SEGMENT_HEADER_SIZE + lsn.since(first_lsn)
}

impl ActiveSegment {
    /// Makes a segment with space for `size` bytes in total, from the file `spare` if there is one. When this
    /// returns, the segment is durable, including its file name.
    ///
    /// # Errors
    /// When the operating system reports an error. A half-made file is removed again if possible.
    pub fn create(
        directory: &Path,
        header: &SegmentHeader,
        watermark: &Watermark,
        size: u64,
        spare: Option<&Path>,
    ) -> io::Result<Self> {
        let path = directory.join(file_name(header.first_lsn));
        let new = path.with_extension(&NEW_SUFFIX[1..]);
        let made = Self::make(directory, &path, &new, header, watermark, size, spare);
        if made.is_err() && spare.is_none() && files::exists(&new).unwrap_or(false) {
            // Most likely the disk is full. Removing the file frees the space that was reserved so far.
            files::remove_file(&new)?;
        }
        made
    }

    fn make(
        directory: &Path,
        path: &Path,
        new: &Path,
        header: &SegmentHeader,
        watermark: &Watermark,
        size: u64,
        spare: Option<&Path>,
    ) -> io::Result<Self> {
        let file = match spare {
            // The old records may stay in the recycled file, because a record is valid only at its own LSN,
            // and the old records were written at other LSNs.
            Some(spare) => {
                let file = files::open_read_write(spare)?;
                file.set_len(size)?;
                file
            }
            None => {
                // A crash or a failed cleanup may have left this file behind.
                if files::exists(new)? {
                    files::remove_file(new)?;
                }
                files::create_new(new)?
            }
        };
        file.reserve(0, size)?;
        file.write_all_at(&header.encode(watermark), 0)?;
        file.sync_all()?;
        // The file gets its final name only now, so that every file with a segment's name has a header.
        files::rename(spare.unwrap_or(new), path)?;
        files::sync_directory(directory)?;
        Ok(Self {
            path: path.to_owned(),
            first_lsn: header.first_lsn,
            end_lsn: header.first_lsn,
            file: Arc::new(file),
            reserved: size,
            written_once: if spare.is_some() { size } else { 0 },
            index: RecordOffsets::default(),
            writing_out: 0,
        })
    }

    /// Makes a prepared segment the active one, beginning with this header. This does not wait for the disk:
    /// neither the file name nor the sector with the first LSN is durable yet. Until they are, no watermark
    /// may be written into the segment, and nothing in it counts as durable.
    ///
    /// # Errors
    /// When the operating system reports an error. The file cannot be used then.
    pub fn from_prepared(
        directory: &Path,
        prepared: PreparedSegment,
        header: &SegmentHeader,
    ) -> io::Result<Self> {
        debug_assert!(prepared.suits(header, prepared.size));
        let path = directory.join(file_name(header.first_lsn));
        prepared.file.write_all_at(&header.encode_first_sector(), 0)?;
        files::rename(&prepared.path, &path)?;
        Ok(Self {
            path,
            first_lsn: header.first_lsn,
            end_lsn: header.first_lsn,
            file: Arc::new(prepared.file),
            reserved: prepared.size,
            written_once: if prepared.was_written { prepared.size } else { 0 },
            index: RecordOffsets::default(),
            writing_out: 0,
        })
    }

    /// Reserves space for `size` bytes in total.
    ///
    /// # Errors
    /// When the operating system reports an error. The reserved space is unchanged then.
    pub fn reserve_space(&mut self, size: u64) -> io::Result<()> {
        self.file.reserve(0, size)?;
        self.reserved = size.max(self.reserved);
        Ok(())
    }

    /// As [`Self::reserve_space`], but a full disk is not an error. The segment then has no space after its
    /// last record until some is reserved.
    ///
    /// # Errors
    /// When the operating system reports any other error.
    pub fn try_reserve_space(&mut self, size: u64) -> io::Result<()> {
        match self.file.reserve(0, size) {
            Ok(()) => self.reserved = size,
            Err(error) if is_full(&error) => self.reserved = self.end_offset(),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// A `SealedSegment` view of this segment's current records. Writes no seal.
    pub fn as_sealed(&self) -> SealedSegment {
        SealedSegment {
            path: self.path.clone(),
            first_lsn: self.first_lsn,
            end_lsn: self.end_lsn,
            file: self.file.clone(),
        }
    }

    /// Wraps a segment file that already exists. The segment counts as empty until [`Self::note_record`] has
    /// been called for each record in the file.
    pub fn reopened(path: PathBuf, file: Arc<File>, first_lsn: Lsn, reserved: u64) -> Self {
        Self {
            path,
            first_lsn,
            end_lsn: first_lsn,
            file,
            reserved,
            written_once: 0,
            index: RecordOffsets::default(),
            writing_out: 0,
        }
    }

    /// Writes zeros after the last record if fewer than `bytes / 2` bytes after that record have been written
    /// before. The zeros reach up to `bytes` beyond the last record, but not beyond the reserved space.
    /// Records that later overwrite the zeros become durable faster, because the file system has no new
    /// allocation to record.
    ///
    /// # Errors
    /// When the operating system reports an error. The records are unharmed.
    pub fn write_ahead(&mut self, bytes: u64) -> io::Result<()> {
        let end = self.end_offset();
        let from = self.written_once.max(end);
        let to = (end + bytes).min(self.reserved);
        if from - end >= bytes / 2 {
            return Ok(());
        }
        let mut at = from;
        while at < to {
            let piece = &ZEROS[..ZEROS.len().min((to - at) as usize)];
            self.file.write_all_at(piece, at)?;
            at += piece.len() as u64;
            self.written_once = at;
        }
        Ok(())
    }

    /// Returns the range of file offsets that the disk is to begin writing now, and remembers it. The range
    /// covers all whole pages up to the end that were not returned before. The last page is left out, because
    /// more records go into it.
    pub(super) fn take_for_write_out(&mut self) -> Range<u64> {
        const PAGE: u64 = 4096;
        let from = self.writing_out;
        let to = self.end_offset() / PAGE * PAGE;
        self.writing_out = to.max(from);
        from..self.writing_out
    }

    /// Notes that a record of this slot and length has been written at the end.
    pub fn note_record(&mut self, slot: u16, length: usize) {
        // The index cannot name offsets beyond 4 GiB. Only a group of records of more than 4 GiB reaches that
        // far, and its records can be found by reading.
        if let Ok(offset) = u32::try_from(self.end_offset()) {
            self.index.push(slot, offset);
        }
        self.end_lsn = self.end_lsn.advance(length as u64);
    }

    /// The LSN of the first record that begins at `lsn` or after it; `None` when the index has none.
    pub(super) fn first_record_from(&self, lsn: Lsn) -> Option<Lsn> {
        let (_, offset) = self.index.first_from(offset_of(lsn.max(self.first_lsn), self.first_lsn))?;
        Some(self.first_lsn.advance(offset - SEGMENT_HEADER_SIZE))
    }

    /// Forgets the records from `lsn` on; the caller truncates the file. Returns `false`, and does nothing,
    /// when the index has no record that begins there.
    pub(super) fn forget_from(&mut self, lsn: Lsn) -> bool {
        let offset = offset_of(lsn, self.first_lsn);
        let Some((count, _)) = self.index.first_from(offset).filter(|(_, found)| *found == offset) else {
            return false;
        };
        self.index.truncate(count);
        self.end_lsn = lsn;
        self.written_once = 0;
        self.writing_out = 0;
        true
    }

    /// File offset after the last record.
    pub fn end_offset(&self) -> u64 {
        offset_of(self.end_lsn, self.first_lsn)
    }

    /// Writes the index and footer, and truncates the file after them. Does not sync the file.
    ///
    /// # Errors
    /// When the operating system reports an error. The segment remains usable without its seal.
    pub fn seal(&mut self) -> io::Result<()> {
        self.seal_with_pauses(&mut SealBuffers::allocate(), &mut || ())
    }

    /// As [`Self::seal`], but calls `pause` after each small piece of the work, which takes milliseconds in
    /// total.
    ///
    /// # Errors
    /// As [`Self::seal`].
    pub fn seal_with_pauses(&mut self, buffers: &mut SealBuffers, pause: &mut dyn FnMut()) -> io::Result<()> {
        let end = self.end_offset();
        let records = std::mem::take(&mut self.index);
        let mut at = end;
        Seal::encode(&records, self.end_lsn, end, buffers, pause, &mut |piece| {
            self.file.write_all_at(piece, at)?;
            at += piece.len() as u64;
            Ok::<(), io::Error>(())
        })?;
        self.file.set_len(at)
    }

    /// Turns this into a segment that accepts no more records.
    pub fn into_sealed(self) -> SealedSegment {
        SealedSegment { path: self.path, first_lsn: self.first_lsn, end_lsn: self.end_lsn, file: self.file }
    }
}

/// Makes a segment durable up to file offset `end`. Everything at or above `from` may not be durable yet, and
/// is written once more before the sync. The reason: after a failed fsync, perhaps in an earlier process of
/// this boot, the kernel considers the data clean, so that a sync alone would not write it.
///
/// # Errors
/// When the operating system reports an error.
pub fn make_durable(file: &File, first_lsn: Lsn, from: Lsn, end: u64) -> io::Result<()> {
    const BYTES_AT_ONCE: usize = 1 << 20;
    let rewrite = |range: Range<u64>, buffer: &mut Vec<u8>| {
        let mut offset = range.start;
        while offset < range.end {
            buffer.resize(BYTES_AT_ONCE.min((range.end - offset) as usize), 0);
            file.read_exact_at(buffer, offset)?;
            file.write_all_at(buffer, offset)?;
            offset += buffer.len() as u64;
        }
        Ok::<(), io::Error>(())
    };
    let mut buffer = Vec::new();
    rewrite(0..SEGMENT_HEADER_SIZE, &mut buffer)?;
    rewrite(offset_of(from.max(first_lsn), first_lsn)..end, &mut buffer)?;
    file.sync_all()
}

/// Copies all bytes of a file.
pub(crate) fn copy_all(from: &File, to: &File) -> io::Result<()> {
    copy_range(from, 0..u64::MAX, to, 0)
}

/// Copies the bytes of `from` in this range, as far as the file reaches, to offset `at` of `to`.
pub(super) fn copy_range(from: &File, range: Range<u64>, to: &File, at: u64) -> io::Result<()> {
    let mut buffer = vec![0; 1 << 20];
    let mut offset = range.start;
    while offset < range.end {
        let wanted = (buffer.len() as u64).min(range.end - offset) as usize;
        let filled = from.read_up_to_at(&mut buffer[..wanted], offset)?;
        if filled == 0 {
            break;
        }
        to.write_all_at(&buffer[..filled], at + (offset - range.start))?;
        offset += filled as u64;
    }
    Ok(())
}
