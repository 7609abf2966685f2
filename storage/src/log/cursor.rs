//! Follows an open log. Replicas, migrations, the archive, psync replicas and standbys are all served through
//! a [`Cursor`]. Each of these consumers specifies how far the log may be read for it.

use holdfast_ids::Lsn;

use super::error::ReadError;
use super::format::{RecordView, group_length, view_checked_record, whole_records};
use super::state::Log;

/// Consecutive records whose CRCs have been checked.
#[derive(Clone, Copy)]
pub struct Records<'b> {
    /// The LSN at which the first record begins.
    pub first_lsn: Lsn,
    /// The records' bytes, exactly as they are in the log.
    pub bytes: &'b [u8],
}

impl<'b> Records<'b> {
    /// The records, in order.
    pub fn iter(mut self) -> impl Iterator<Item = RecordView<'b>> {
        std::iter::from_fn(move || {
            let record = (!self.bytes.is_empty()).then(|| view_checked_record(self.bytes, self.first_lsn))?;
            self.take(record.bytes.len());
            Some(record)
        })
    }

    /// The groups of records, in order. If the last group is incomplete, it is left out.
    pub fn groups(mut self) -> impl Iterator<Item = Self> {
        std::iter::from_fn(move || Some(self.take(group_length(self.bytes)?)))
    }

    /// Where the last record ends.
    pub fn end(self) -> Lsn {
        self.first_lsn.advance(self.bytes.len() as u64)
    }

    fn take(&mut self, length: usize) -> Self {
        let taken = Self { bytes: &self.bytes[..length], ..*self };
        *self = Self { first_lsn: taken.end(), bytes: &self.bytes[length..] };
        taken
    }
}

/// A position in a log, and the records that were read last. These records are invalid if the log has been
/// truncated since, which [`super::Positions::history_version`] shows.
#[derive(Default)]
pub struct Cursor {
    lsn: Lsn,
    is_in_group: bool,
    divides_groups: bool,
    /// The buffer is reused, because the kernel would have to clear newly allocated memory each time.
    bytes: Vec<u8>,
}

impl Cursor {
    /// A cursor before the record at `lsn`.
    pub fn new(lsn: Lsn) -> Self {
        Self { lsn, ..Self::default() }
    }

    /// Like [`Self::new`], but the cursor keeps each read short, even if the read then ends inside a group of
    /// records.
    pub fn in_pieces(lsn: Lsn) -> Self {
        Self { divides_groups: true, ..Self::new(lsn) }
    }

    /// Where the next record begins.
    pub fn lsn(&self) -> Lsn {
        self.lsn
    }

    /// Whether the next record continues the group of the last one.
    pub fn is_in_group(&self) -> bool {
        self.is_in_group
    }

    /// The records that the last read returned.
    pub fn records(&self) -> Records<'_> {
        Records { first_lsn: Lsn(self.lsn.0 - self.bytes.len() as u64), bytes: &self.bytes }
    }

    /// Reads about `max_bytes` of the records that end at or before `up_to`. Reads at least one group, if
    /// there is one. Only a group above the configured group size is returned in pieces.
    ///
    /// # Errors
    /// As [`Log::read_chunk`]. The call can be repeated.
    pub fn read(&mut self, log: &Log, up_to: Lsn, max_bytes: usize) -> Result<Records<'_>, ReadError> {
        self.read_groups(log, up_to, max_bytes, 0)
    }

    /// Like [`Self::read`], but continues to the end of a long group, or until it has read `group_bytes_max`
    /// bytes of that group.
    ///
    /// # Errors
    /// As [`Log::read_chunk`].
    pub fn read_groups(
        &mut self,
        log: &Log,
        up_to: Lsn,
        max_bytes: usize,
        group_bytes_max: usize,
    ) -> Result<Records<'_>, ReadError> {
        self.bytes.clear();
        // A record can be as long as the longest command, so the buffer may have grown.
        self.bytes.shrink_to(max_bytes);
        let mut has_advanced = self.append(log, up_to, max_bytes)?;
        while has_advanced && self.is_in_group && self.bytes.len() < group_bytes_max {
            has_advanced = self.append(log, up_to, max_bytes)?;
        }
        Ok(self.records())
    }

    /// Reads further records into the buffer. Returns whether there were any.
    fn append(&mut self, log: &Log, up_to: Lsn, max_bytes: usize) -> Result<bool, ReadError> {
        let start = self.bytes.len();
        let room = up_to.0.saturating_sub(self.lsn.0) as usize;
        // A cursor beyond the end of the log is an error, even if no bytes are wanted.
        if room == 0 && self.lsn <= log.positions().written_lsn() {
            return Ok(false);
        }
        let read = if self.is_in_group || self.divides_groups { Log::read_records } else { Log::read_chunk };
        read(log, self.lsn, max_bytes.min(room), &mut self.bytes)
            .inspect_err(|_| self.bytes.truncate(start))?;
        let mut new = &self.bytes[start..];
        if self.is_in_group {
            // Only the rest of the current group is wanted, because what follows may be the beginning of
            // another long group.
            new = &new[..group_length(new).unwrap_or(new.len())];
        }
        let (length, ends_group) = whole_records(&new[..new.len().min(room)]);
        self.bytes.truncate(start + length);
        if length > 0 {
            (self.lsn, self.is_in_group) = (self.lsn.advance(length as u64), !ends_group);
        }
        Ok(length > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::MORE_FOLLOWS;
    use crate::log::tests::{append, open, record};

    #[test]
    fn a_cursor_stops_at_its_limit_and_divides_groups_only_if_asked() {
        let directory = tempfile::tempdir().unwrap();
        let (log, ..) = open(directory.path()).unwrap();
        let first = append(&log, 1, b"alone");
        let ends = [(); 2].map(|()| {
            let flags = [MORE_FOLLOWS, MORE_FOLLOWS, 0].into_iter();
            let mut group = flags.flat_map(|flags| record(1, 2, flags, &[7; 100])).collect::<Vec<u8>>();
            let end = log.append(&mut group).unwrap();
            log.write_up_to(end).unwrap();
            end
        });
        let counts = |records: Records<'_>| (records.iter().count(), records.groups().count());
        let mut cursor = Cursor::new(Lsn::ZERO);
        assert_eq!(counts(cursor.read(&log, first, 1 << 20).unwrap()), (1, 1));
        assert_eq!(counts(cursor.read(&log, first, 1 << 20).unwrap()), (0, 0));
        assert_eq!(counts(cursor.read(&log, ends[1], 1).unwrap()), (3, 1));
        assert_eq!(counts(cursor.read(&log, Lsn(ends[1].0 - 1), 1).unwrap()), (2, 0));
        assert!(cursor.is_in_group());

        assert_eq!(counts(Cursor::in_pieces(first).read(&log, ends[1], 1).unwrap()), (1, 0));
        assert_eq!(
            Cursor::in_pieces(first).read_groups(&log, ends[1], 1, usize::MAX).unwrap().end(),
            ends[0]
        );
        assert_eq!(counts(Cursor::in_pieces(first).read_groups(&log, ends[1], 1, 200).unwrap()), (2, 0));
        let beyond = Cursor::new(ends[1].advance(1)).read(&log, first, 1).map(|_| ());
        assert!(matches!(beyond, Err(ReadError::Beyond { .. })));
    }
}
