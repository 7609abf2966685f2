//! The changes of one command, transaction or script in one slot, encoded as the records that are appended
//! when it commits. The changes form one record, unless that record's body would exceed the log's maximum
//! record size. Several records of a command form a group, which is applied as a whole or not at all.

use holdfast_ids::{DatabaseId, Epoch, SlotId, SlotSequence};

use super::writers::{self, WriterNumber};
use crate::log::long_group::{LongGroup, RecordBytes, SpillFile};
use crate::log::{
    AppendError, Log, MORE_FOLLOWS, RECORD_HEADER_SIZE, RecordHeader, RecordKind, finish_record,
};
use crate::mutation::fragments::for_each_fragment;
use crate::mutation::split::split_mutation;
use crate::mutation::{BodyBuilder, Fragment, Mutation};
use crate::platform::sabotage::{self, Switch};

/// The records of one slot. Space for the record's header is left in front of each body, so that finishing a
/// record moves no bytes. The memory is reused from command to command.
pub(crate) struct SlotRecords {
    /// Bodies of the records before the last one, in order.
    full: Vec<RecordBytes>,
    last: BodyBuilder,
    /// The database of the last record's newest mutation.
    database: DatabaseId,
}

impl Default for SlotRecords {
    fn default() -> Self {
        let last = BodyBuilder::with_header_space(RECORD_HEADER_SIZE);
        Self { full: Vec::new(), last, database: DatabaseId::ZERO }
    }
}

/// The state of the last record before a mutation was added.
#[derive(Clone, Copy)]
struct Savepoint {
    length: usize,
    count: u32,
    database: DatabaseId,
}

/// Header fields that all records of a command share.
#[derive(Clone, Copy)]
pub(crate) struct Stamp {
    pub(crate) epoch: Epoch,
    pub(crate) wall_clock_ms: u64,
    pub(crate) writer: WriterNumber,
}

impl SlotRecords {
    /// Adds a mutation of this database. When it would make the record exceed `record_size`, it begins a new
    /// record, or is divided among several.
    pub(crate) fn push(&mut self, database: DatabaseId, mutation: &Mutation<'_>, record_size: usize) {
        let before = self.savepoint();
        self.put(database, mutation);
        if before.count > 0 && sabotage::is_on(Switch::ChangesLoggedSeparately) {
            self.undo_push(before);
            self.end_record();
            return self.put(database, mutation);
        }
        if self.last.len() > record_size {
            self.undo_push(before);
            self.push_split(database, mutation, record_size);
        }
    }

    /// Adds the note that identifies the writing client. The note goes into the first record, or into a new
    /// record before it.
    #[cold]
    pub(crate) fn push_writer(&mut self, key: &[u8], record_size: usize) {
        let select = Mutation::Database { database: DatabaseId::SYSTEM };
        let note = writers::note(key);
        if self.full.is_empty() && self.last.len() + select.bytes_max() + note.bytes_max() <= record_size {
            return self.put(DatabaseId::SYSTEM, &note);
        }
        let mut first = BodyBuilder::with_header_space(RECORD_HEADER_SIZE);
        first.push(&select);
        first.push(&note);
        self.full.insert(0, RecordBytes::InMemory(first.take()));
    }

    /// Ends the current record, so that the next mutation begins a new one. The caller must add another
    /// mutation afterwards.
    pub(crate) fn end_record(&mut self) {
        if !self.last.is_empty() {
            self.full.push(RecordBytes::InMemory(self.last.take()));
            self.database = DatabaseId::ZERO;
        }
    }

    /// Moves the records from memory to `file`, except for a short last one.
    ///
    /// # Errors
    /// As [`Log::spill`]. The other records stay in memory.
    pub(crate) fn spill(&mut self, log: &Log, file: &mut SpillFile) -> Result<(), AppendError> {
        /// A shorter last record stays in memory, because even a spilled record takes 56 bytes of memory
        /// until it is written. The records of all slots that stay in memory for this reason take at most 16
        /// MiB.
        const SPILLED_BYTES_MIN: usize = 1 << 10;
        if !self.is_empty() && self.last.len() >= SPILLED_BYTES_MIN {
            self.end_record();
            self.select(DatabaseId::ZERO);
        }
        let first = self.full.partition_point(|record| matches!(record, RecordBytes::Spilled { .. }));
        for record in &mut self.full[first..] {
            if let Some(bytes) = record.in_memory() {
                *record = log.spill(file, bytes)?;
            }
        }
        Ok(())
    }

    fn put(&mut self, database: DatabaseId, mutation: &Mutation<'_>) {
        if database != self.database {
            self.select(database);
        }
        self.last.push(mutation);
    }

    #[cold]
    fn select(&mut self, database: DatabaseId) {
        self.last.push(&Mutation::Database { database });
        self.database = database;
    }

    fn savepoint(&self) -> Savepoint {
        Savepoint { length: self.last.len(), count: self.last.count(), database: self.database }
    }

    fn undo_push(&mut self, before: Savepoint) {
        self.last.truncate_to(before.length, before.count);
        self.database = before.database;
    }

    #[cold]
    fn push_split(&mut self, database: DatabaseId, mutation: &Mutation<'_>, record_size: usize) {
        split(database, mutation, record_size, &mut |part| self.push_part(database, part, record_size));
    }

    /// As [`Self::push`], for a mutation that is not to be divided any further.
    pub(crate) fn push_part(&mut self, database: DatabaseId, part: Part<'_, '_>, record_size: usize) {
        let part = match part {
            Part::Mutation(mutation) => mutation,
            Part::Fragment(fragment) => return self.push_fragment(fragment),
        };
        let select = Mutation::Database { database };
        if self.last.len() + select.bytes_max() + part.bytes_max() > record_size {
            self.end_record();
        }
        self.put(database, part);
    }

    fn push_fragment(&mut self, fragment: Fragment<'_>) {
        if fragment.is_first() {
            self.end_record();
            // Add a mutation without effect, because the slot counts as changed only while its last record is
            // not empty.
            self.select(DatabaseId::ZERO);
        }
        self.full.push(RecordBytes::InMemory(fragment.encode(&[0; RECORD_HEADER_SIZE])));
    }

    /// Whether there are no changes.
    pub(crate) fn is_empty(&self) -> bool {
        self.last.is_empty()
    }

    /// Number of records.
    pub(crate) fn count(&self) -> usize {
        self.full.len() + usize::from(!self.is_empty())
    }

    /// Finishes the record when there is exactly one.
    pub(crate) fn finish_one(&mut self, slot: SlotId, sequence: SlotSequence, stamp: Stamp) -> &mut [u8] {
        debug_assert_eq!(self.count(), 1);
        let record = self.last.finish_with_header_space();
        finish_record(record, &header(slot, sequence, stamp, false));
        record
    }

    /// Finishes all records. They get the sequence numbers after `sequence`, which is set to the last one.
    /// `left` is the number of records that the command has yet to finish, in this slot and the following
    /// ones.
    pub(crate) fn finish(
        &mut self,
        slot: SlotId,
        sequence: &mut SlotSequence,
        stamp: Stamp,
        left: &mut usize,
    ) {
        let last = self.last.finish_with_header_space();
        for record in self.full.iter_mut().filter_map(RecordBytes::in_memory).chain([last]) {
            *left -= 1;
            *sequence = sequence.next();
            finish_record(record, &header(slot, *sequence, stamp, *left > 0));
        }
    }

    /// As [`Self::finish`], when records were spilled. They all go into `group`.
    pub(crate) fn finish_into(
        &mut self,
        group: &mut LongGroup,
        slot: SlotId,
        sequence: &mut SlotSequence,
        stamp: Stamp,
        left: &mut usize,
    ) {
        self.end_record();
        for record in std::mem::take(&mut self.full) {
            *left -= 1;
            *sequence = sequence.next();
            group.records.push((header(slot, *sequence, stamp, *left > 0), record));
        }
        // Add a mutation without effect, so that the slot counts as changed until `clear` is called.
        self.select(DatabaseId::ZERO);
    }

    /// The finished records, after [`Self::finish`].
    pub(crate) fn finished(&mut self) -> impl Iterator<Item = &mut [u8]> {
        self.full.iter_mut().filter_map(RecordBytes::in_memory).chain([self.last.finished()])
    }

    /// Removes all records. Keeps a bounded amount of memory for the next command.
    pub(crate) fn clear(&mut self) {
        self.full.clear();
        self.last.clear();
        self.database = DatabaseId::ZERO;
    }

    /// Frees the memory that was kept for the next command, if it exceeds `bytes`.
    pub(crate) fn keep_at_most(&mut self, bytes: usize) {
        if self.last.capacity() > bytes {
            *self = Self::default();
        }
    }
}

/// A part of a mutation that goes into a record without being divided further.
#[derive(Clone, Copy)]
pub(crate) enum Part<'p, 'm> {
    Mutation(&'p Mutation<'m>),
    Fragment(Fragment<'p>),
}

impl Part<'_, '_> {
    /// Upper bound for the part's size in the log, in bytes.
    pub(crate) fn bytes_max(&self) -> usize {
        match self {
            Self::Mutation(mutation) => mutation.bytes_max(),
            Self::Fragment(fragment) => RECORD_HEADER_SIZE + fragment.encoded_len(),
        }
    }
}

/// Calls `each` with the parts of a mutation that is too long for a record of this size.
pub(crate) fn split(
    database: DatabaseId,
    mutation: &Mutation<'_>,
    record_size: usize,
    each: &mut dyn FnMut(Part<'_, '_>),
) {
    /// Mutations up to this size are never cut into fragments, however small the record size is. So code that
    /// reads internal notes need not join fragments.
    const UNCUT_BYTES: usize = 256;
    let bytes_max = record_size.saturating_sub(RECORD_HEADER_SIZE);
    split_mutation(mutation, bytes_max, &mut |part| {
        if part.bytes_max() > record_size.max(UNCUT_BYTES) {
            for_each_fragment(database, part, bytes_max, &mut |fragment| each(Part::Fragment(fragment)))
        } else {
            each(Part::Mutation(part))
        }
    });
}

fn header(slot: SlotId, sequence: SlotSequence, stamp: Stamp, more_follow: bool) -> RecordHeader {
    let more_follow = more_follow && !sabotage::is_on(Switch::ChangesLoggedSeparately);
    RecordHeader {
        kind: RecordKind::Mutations,
        flags: stamp.writer.flags() | if more_follow { MORE_FOLLOWS } else { 0 },
        slot,
        epoch: stamp.epoch,
        sequence,
        wall_clock_ms: stamp.wall_clock_ms,
    }
}
