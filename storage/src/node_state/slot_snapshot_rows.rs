//! FORMAT: the rows that say where each slot's snapshot is. The rows of 128 slots share a record, because
//! sled takes much memory for each small record that changes. With one record for each slot, a checkpoint of
//! all slots made the process 85 MB larger, most of it on sled's thread.
//!
//! ```text
//! tree "snapshots"  key: u16 big-endian, a group's number: 128 slots one after the other, those from 128 · number on
//!                value, little-endian: u8 version  row…      ascending
//!                row = u16 slot  u64 file  u64 offset  u64 length  u64 epoch  u64 sequence  u64 lsn  u64 keys
//!                key "stamp", value: u8 version  u64 newest file  u64 generation  u64 rows  u32 crc32 of all rows, ascending
//! ```

use std::collections::{BTreeMap, BTreeSet};

use holdfast_ids::{Epoch, Lsn, SlotId, SlotSequence};

/// Version of the rows. Rows of another version are not read but rebuilt from the slot snapshot files.
pub const NODE_STATE_FORMAT_VERSION: u8 = 2;

const ROW_SIZE: usize = 2 + 7 * 8;
/// Number of slots whose rows are stored together in one sled entry.
const GROUP_SLOTS: u16 = 128;
const STAMP_SIZE: usize = 1 + 3 * 8 + 4;

/// What a slot snapshot holds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum SlotSnapshotOf {
    /// The keys of this slot.
    Slot(SlotId),
}

impl SlotSnapshotOf {
    fn number(self) -> u16 {
        match self {
            Self::Slot(slot) => slot.number(),
        }
    }

    /// Number of the sled entry that holds this slot snapshot's row.
    fn group(self) -> u16 {
        self.number() / GROUP_SLOTS
    }
}

impl std::fmt::Display for SlotSnapshotOf {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Slot(slot) => write!(f, "slot {slot}"),
        }
    }
}

/// Where a slot snapshot is stored, and which state of the slot it contains.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SlotSnapshotRow {
    /// Number of the slot snapshot file.
    pub file: u64,
    /// Offset of the slot snapshot in the file, in bytes.
    pub offset: u64,
    /// The slot snapshot's length in bytes.
    pub length: u64,
    /// The epoch in which the slot snapshot was made.
    pub epoch: Epoch,
    /// Sequence of the slot's newest record that the snapshot covers.
    pub sequence: SlotSequence,
    /// LSN at which the slot's newest record in the snapshot ends.
    pub lsn: Lsn,
    /// Number of keys in the slot snapshot.
    pub keys: u64,
}

impl SlotSnapshotRow {
    fn encode(&self, of: SlotSnapshotOf) -> [u8; ROW_SIZE] {
        let fields =
            [self.file, self.offset, self.length, self.epoch.0, self.sequence.0, self.lsn.0, self.keys];
        let mut bytes = [0; ROW_SIZE];
        bytes[..2].copy_from_slice(&of.number().to_le_bytes());
        for (place, field) in bytes[2..].as_chunks_mut::<8>().0.iter_mut().zip(fields) {
            place.copy_from_slice(&field.to_le_bytes());
        }
        bytes
    }

    fn decode(bytes: &[u8; ROW_SIZE]) -> Option<(SlotSnapshotOf, Self)> {
        let (number, fields) = bytes.split_first_chunk::<2>()?;
        let of = SlotId::new(u16::from_le_bytes(*number)).map(SlotSnapshotOf::Slot)?;
        let mut numbers = numbers(fields);
        let row = Self {
            file: numbers.next()?,
            offset: numbers.next()?,
            length: numbers.next()?,
            epoch: Epoch(numbers.next()?),
            sequence: SlotSequence(numbers.next()?),
            lsn: Lsn(numbers.next()?),
            keys: numbers.next()?,
        };
        row.offset.checked_add(row.length)?;
        Some((of, row))
    }
}

pub(super) fn numbers(bytes: &[u8]) -> impl Iterator<Item = u64> + '_ {
    let (numbers, _) = bytes.as_chunks::<8>();
    numbers.iter().map(|bytes| u64::from_le_bytes(*bytes))
}

/// All slot snapshot rows.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct SlotSnapshotRows {
    /// One row for each slot that has a snapshot.
    pub rows: BTreeMap<SlotSnapshotOf, SlotSnapshotRow>,
    /// Number of the newest slot snapshot file when the rows were written. If the directory has a newer one,
    /// the rows are stale.
    pub newest_file: u64,
    /// How many times the rows were written.
    pub generation: u64,
}

impl SlotSnapshotRows {
    pub(super) fn stamp(&self) -> [u8; STAMP_SIZE] {
        let mut crc = crc32fast::Hasher::new();
        for (of, row) in &self.rows {
            crc.update(&row.encode(*of));
        }
        let mut bytes = [0; STAMP_SIZE];
        bytes[0] = NODE_STATE_FORMAT_VERSION;
        let fields = [self.newest_file, self.generation, self.rows.len() as u64];
        for (place, field) in bytes[1..].as_chunks_mut::<8>().0.iter_mut().zip(fields) {
            place.copy_from_slice(&field.to_le_bytes());
        }
        bytes[STAMP_SIZE - 4..].copy_from_slice(&crc.finalize().to_le_bytes());
        bytes
    }

    /// Encodes the rows of a group of slots as one sled entry; `None` when none of the group's slots has a
    /// snapshot.
    pub(super) fn encode_group(&self, group: u16) -> Option<Vec<u8>> {
        let first = group * GROUP_SLOTS;
        let slot = |number| SlotId::new(number).map(SlotSnapshotOf::Slot);
        let rows = self.rows.range(slot(first)?..=slot(first + GROUP_SLOTS - 1)?);
        let mut bytes = vec![NODE_STATE_FORMAT_VERSION];
        rows.for_each(|(of, row)| bytes.extend_from_slice(&row.encode(*of)));
        (bytes.len() > 1).then_some(bytes)
    }

    /// Decodes the sled entry of a group of slots, and adds its rows. Returns `None` when the entry cannot be
    /// decoded; some of its rows may then have been added.
    pub fn take_group(&mut self, key: &[u8], bytes: &[u8]) -> Option<()> {
        let group = u16::from_be_bytes(*<&[u8; 2]>::try_from(key).ok()?);
        let rows = bytes.strip_prefix(&[NODE_STATE_FORMAT_VERSION])?;
        let (rows, []) = rows.as_chunks::<ROW_SIZE>() else { return None };
        for row in rows {
            let (of, row) = SlotSnapshotRow::decode(row).filter(|(of, _)| of.group() == group)?;
            self.rows.insert(of, row);
        }
        Some(())
    }
}

/// The numbers of the sled entries that hold the rows of these slot snapshots.
pub(super) fn groups_of(changed: impl IntoIterator<Item = SlotSnapshotOf>) -> BTreeSet<u16> {
    changed.into_iter().map(SlotSnapshotOf::group).collect()
}
