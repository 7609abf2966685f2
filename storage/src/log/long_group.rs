//! A group of records that is too long to be kept in memory. The log accepts only whole groups, so the
//! records wait in a temporary file until the command has ended or, on a replica, until the group's last
//! piece has arrived.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_ids::Lsn;

use super::format::{RecordHeader, RecordView, finish_crcs, finish_record, view_checked_record};
use super::segment::NEW_SUFFIX;
use crate::platform::files::{self, File};

/// The bytes of one record. Its header may still be blank.
pub(crate) enum RecordBytes {
    InMemory(Vec<u8>),
    /// The record is stored in a [`SpillFile`]. `crc` detects bytes that the disk has corrupted, which would
    /// otherwise become part of a valid record.
    Spilled {
        offset: u64,
        length: u32,
        crc: u32,
    },
}

impl RecordBytes {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::InMemory(bytes) => bytes.len(),
            Self::Spilled { length, .. } => *length as usize,
        }
    }

    pub(crate) fn in_memory(&mut self) -> Option<&mut [u8]> {
        match self {
            Self::InMemory(bytes) => Some(bytes),
            Self::Spilled { .. } => None,
        }
    }
}

/// The temporary file. It is created at its first use and has no name, so it is gone when it is dropped.
#[derive(Default)]
pub(crate) struct SpillFile {
    file: Option<File>,
    length: u64,
}

impl SpillFile {
    /// Size of the file on disk, in bytes.
    pub(crate) fn len(&self) -> u64 {
        self.length
    }

    /// Writes a record to the file, which is in the log's `directory`.
    pub(super) fn push(&mut self, directory: &Path, record: &[u8]) -> io::Result<RecordBytes> {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let file = match &mut self.file {
            Some(file) => file,
            none => {
                // After a crash between these calls, the next start removes a file with this suffix.
                let path =
                    directory.join(format!("spill-{}{NEW_SUFFIX}", NUMBER.fetch_add(1, Ordering::Relaxed)));
                let file = files::create_new_private(&path)?;
                files::remove_file(&path)?;
                none.insert(file)
            }
        };
        let offset = self.length;
        file.write_all_at(record, offset)?;
        self.length += record.len() as u64;
        Ok(RecordBytes::Spilled { offset, length: record.len() as u32, crc: crc32fast::hash(record) })
    }
}

/// A reservation of disk space for a running command. Dropping the value ends the reservation.
pub(crate) struct SpaceClaim {
    /// The sum of all claims.
    pub(super) all: Arc<AtomicU64>,
    pub(super) bytes: u64,
}

impl Drop for SpaceClaim {
    fn drop(&mut self) {
        self.all.fetch_sub(self.bytes, Ordering::AcqRel);
    }
}

/// The records of one group.
#[derive(Default)]
pub(crate) struct LongGroup {
    pub(crate) file: SpillFile,
    pub(crate) records: Vec<(RecordHeader, RecordBytes)>,
}

impl LongGroup {
    /// Number of bytes that the group takes in the log. This iterates over all its records.
    pub(crate) fn len(&self) -> u64 {
        self.records.iter().map(|(_, bytes)| bytes.len() as u64).sum()
    }

    /// The index and the LSN of each record, if the group begins at `first`.
    pub(crate) fn places(&self, first: Lsn) -> impl Iterator<Item = (usize, Lsn)> {
        let lengths = self.records.iter().map(|(_, bytes)| bytes.len() as u64);
        lengths.scan(first, |at, length| Some(std::mem::replace(at, at.advance(length)))).enumerate()
    }

    /// Fills `out` with the first bytes of a record, without checking them. The record must be at least as
    /// long as `out`.
    pub(crate) fn read_beginning(&self, index: usize, out: &mut [u8]) -> io::Result<()> {
        match &self.records[index].1 {
            RecordBytes::InMemory(bytes) => out.copy_from_slice(&bytes[..out.len()]),
            RecordBytes::Spilled { offset, .. } => {
                self.file.file.as_ref().expect("a record was spilled").read_exact_at(out, *offset)?;
            }
        }
        Ok(())
    }

    /// Appends a record to `out`, encoded as it is stored in the log at `lsn`.
    pub(crate) fn read<'o>(
        &self,
        index: usize,
        lsn: Lsn,
        out: &'o mut Vec<u8>,
    ) -> io::Result<RecordView<'o>> {
        let (header, bytes) = &self.records[index];
        let start = out.len();
        out.resize(start + bytes.len(), 0);
        let record = &mut out[start..];
        self.read_beginning(index, record)?;
        if matches!(bytes, RecordBytes::Spilled { crc, .. } if *crc != crc32fast::hash(record)) {
            return Err(io::Error::other(format!(
                "the record for LSN {lsn} was damaged while it was in a temporary file"
            )));
        }
        finish_record(record, header);
        finish_crcs(record, lsn);
        Ok(view_checked_record(record, lsn))
    }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::{Epoch, SlotId, SlotSequence};

    use super::*;
    use crate::log::format::{RecordKind, decode_record};

    #[test]
    fn two_commands_cannot_count_on_the_same_free_space() {
        let temp = tempfile::tempdir().unwrap();
        let (log, ..) = crate::log::tests::open(temp.path()).unwrap();
        let most = files::free_bytes(temp.path()).unwrap() / 10 * 7;
        let first = log.claim_space(most).unwrap();
        assert!(log.claim_space(most).is_none());
        drop(first);
        assert!(log.claim_space(most).is_some());
    }

    #[test]
    fn a_spilled_record_leaves_no_file_and_is_refused_if_the_disk_has_changed_it() {
        let (temp, mut group) = (tempfile::tempdir().unwrap(), LongGroup::default());
        let (kind, slot, sequence) = (RecordKind::Mutations, SlotId::default(), SlotSequence(1));
        let header = RecordHeader { kind, flags: 0, slot, epoch: Epoch(1), sequence, wall_clock_ms: 1 };
        let bytes = group.file.push(temp.path(), &[7; 100]).unwrap();
        group.records.push((header, bytes));
        assert_eq!(files::list(temp.path()).unwrap(), [""; 0]);
        let mut out = Vec::new();
        assert_eq!(
            decode_record(group.read(0, Lsn(5), &mut out).unwrap().bytes, Lsn(5)).unwrap().header,
            header
        );
        group.file.file.as_ref().unwrap().write_all_at(&[8], 99).unwrap();
        assert!(group.read(0, Lsn(5), &mut out).is_err());
    }
}
