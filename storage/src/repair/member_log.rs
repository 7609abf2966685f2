//! Reads records for the repair of a closed log from the files of another member of the shard. That member
//! must be stopped, or its files must have been copied to this machine. Even if both logs are damaged,
//! together they may contain every record.

use std::path::{Path, PathBuf};

use holdfast_ids::{Lsn, ShardId};

use super::damaged_segments::open_damaged_segments;
use super::sources::{ClosedLog, RecordSource, RepairError};
use crate::log::segment_scan::{FoundSegment, SegmentScan};

/// Records are returned in pieces of about this many bytes. The last record of a piece is always whole.
const AT_ONCE_BYTES: usize = 1 << 20;

/// The log of another member, read from its files.
pub struct MemberLog {
    directory: PathBuf,
    segments: Vec<FoundSegment>,
}

impl MemberLog {
    /// Opens the segments in `directory`, damaged or not.
    ///
    /// # Errors
    /// When a segment cannot be read, belongs to another shard, or was written by a newer version.
    pub fn open(directory: &Path, owner: ShardId) -> Result<Self, RepairError> {
        let segments =
            open_damaged_segments(directory, owner)?.into_iter().map(|segment| segment.found).collect();
        Ok(Self { directory: directory.to_owned(), segments })
    }
}

impl RecordSource for MemberLog {
    fn records(&mut self, _: &ClosedLog, from: Lsn) -> Result<Vec<u8>, String> {
        let place = self.directory.display();
        let segment = self.segments.iter().rfind(|segment| segment.header.first_lsn <= from);
        let segment = segment.ok_or_else(|| format!("the log in {place} begins after LSN {from}"))?;
        let mut scan = SegmentScan::starting_at(segment, from);
        let mut bytes = Vec::new();
        while bytes.len() < AT_ONCE_BYTES {
            match scan.next().map_err(|error| error.to_string())? {
                Ok(record) => bytes.extend_from_slice(record.bytes),
                Err(_) if !bytes.is_empty() => break,
                Err(fault) => {
                    return Err(format!("the log in {place} has no valid record at LSN {from}: {fault}"));
                }
            }
        }
        Ok(bytes)
    }
}
