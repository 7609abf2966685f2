//! Reads records of an open log, for replicas and other members.

use holdfast_ids::Lsn;

use super::error::ReadError;
use super::format::{RECORD_HEADER_SIZE, decode_record, record_length, whole_groups, whole_records};
use super::segment::offset_of;
use super::state::Log;

impl Log {
    /// Appends whole groups of records to `out`, from `from` on: about `max_bytes` at most, but at least one
    /// group. Appends nothing when `from` is the end of the written log. Returns the LSN after what was read.
    /// If a group is longer than the configured group size, only its first records are read;
    /// [`Self::read_records`] reads the rest.
    ///
    /// # Errors
    /// `TooOld` when the log begins after `from`, `Beyond` when it ends before `from`, `File` when the bytes
    /// cannot be read or the first group is damaged. If later records are damaged, the records before them
    /// are returned.
    pub fn read_chunk(&self, from: Lsn, max_bytes: usize, out: &mut Vec<u8>) -> Result<Lsn, ReadError> {
        self.read(from, max_bytes, self.group_size, out)
    }

    /// As [`Self::read_chunk`], but reads whole records, at least one, and may begin and end inside a group.
    ///
    /// # Errors
    /// As [`Self::read_chunk`].
    pub fn read_records(&self, from: Lsn, max_bytes: usize, out: &mut Vec<u8>) -> Result<Lsn, ReadError> {
        self.read(from, max_bytes, 0, out)
    }

    /// Reads whole groups if they are no longer than `group_size`, otherwise whole records.
    fn read(
        &self,
        from: Lsn,
        max_bytes: usize,
        group_size: usize,
        out: &mut Vec<u8>,
    ) -> Result<Lsn, ReadError> {
        let end = self.positions.written_lsn();
        if from >= end {
            return if from == end { Ok(from) } else { Err(ReadError::Beyond { end, wanted: from }) };
        }
        let (path, file, first_lsn, segment_end) = {
            let writer = self.writer.lock();
            let first = writer.sealed.front().map_or(writer.active.first_lsn, |segment| segment.first_lsn);
            if from < first {
                return Err(ReadError::TooOld { first, wanted: from });
            }
            match writer
                .sealed
                .iter()
                .rev()
                .find(|segment| segment.first_lsn <= from && from < segment.end_lsn)
            {
                Some(segment) => {
                    (segment.path.clone(), segment.file.clone(), segment.first_lsn, segment.end_lsn)
                }
                None => {
                    let active = &writer.active;
                    (active.path.clone(), active.file.clone(), active.first_lsn, active.end_lsn)
                }
            }
        };
        let offset = offset_of(from, first_lsn);
        let fail = |offset: u64, what: String| ReadError::File { path: path.clone(), offset, what };
        let available = segment_end.min(end).since(from) as usize;
        let start = out.len();
        // Whether the chunk may end inside a group.
        let mut is_divided = group_size == 0;
        let mut wanted = available.min(max_bytes.max(RECORD_HEADER_SIZE));
        loop {
            let known = wanted.min(out.len() - start);
            out.resize(start + wanted, 0);
            file.read_exact_at(&mut out[start + known..], offset + known as u64)
                .map_err(|error| fail(offset, error.to_string()))?;
            let whole = whole_groups(&out[start..]);
            if whole > 0 {
                out.truncate(start + whole);
                break;
            }
            // The first group is longer than what was read.
            let length = record_length(&out[start..]).unwrap_or(0);
            if wanted >= group_size && length <= wanted {
                let first = out.len().min(start + length.max(max_bytes));
                let (records, _) = whole_records(&out[start..first]);
                if records > 0 {
                    is_divided = true;
                    out.truncate(start + records);
                    break;
                }
            }
            if length < RECORD_HEADER_SIZE || length > available || wanted == available {
                out.truncate(start);
                return Err(self.read_fault(from, fail(offset, format!("there is no record at LSN {from}"))));
            }
            wanted = length.max((wanted * 2).min(group_size)).min(available);
        }
        let mut at = start;
        while at < out.len() {
            let lsn = from.advance((at - start) as u64);
            match decode_record(&out[at..], lsn) {
                Ok(record) => at += record.bytes.len(),
                Err(fault) => {
                    // A record that is damaged on disk must be neither used nor sent to a replica. Return the
                    // valid records before it: another member may need them to repair its own log.
                    let valid = if is_divided { at - start } else { whole_groups(&out[start..at]) };
                    out.truncate(start + valid);
                    if valid == 0 {
                        let offset = offset + (at - start) as u64;
                        return Err(self.read_fault(from, fail(offset, fault.to_string())));
                    }
                    break;
                }
            }
        }
        Ok(from.advance((out.len() - start) as u64))
    }

    /// Determines why no records were found at `wanted`. Their segment may have been released and overwritten
    /// during the read.
    fn read_fault(&self, wanted: Lsn, fault: ReadError) -> ReadError {
        let first = self.first_lsn();
        if wanted < first { ReadError::TooOld { first, wanted } } else { fault }
    }
}
