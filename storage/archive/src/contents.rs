//! FORMAT: the contents of the objects. Snapshots are chunks in the format of `slot_snapshot_format/mod.rs`,
//! back to back.
//!
//! ```text
//! log                    an LZ4 frame around a segment file without a seal; `lz4 -d` makes a file for `holdfast wal`
//! index, complete, restore point  version u8 = 1 | MessagePack [the object's name, fields in the order below] | crc32 u32 of all before
//! ```

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};

use holdfast_ids::{Epoch, Lsn, ShardId};
use holdfast_storage::checkpoint::slot_snapshot_format::{ChunkHeader, SlotSnapshotError};
use holdfast_storage::log::format::{HeaderFault, RecordFault, SegmentHeader, Watermark, decode_record};
use holdfast_storage::log::{
    EpochHistory, MORE_FOLLOWS, RecordView, SEGMENT_HEADER_SIZE, view_checked_record,
};
use holdfast_storage::message_pack::{self, Unreadable};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::{ArchiveError, Result, damaged, newer_or_damaged};
use crate::names::{LogName, Object, PASSES_PER_MS, SetupName, TimelineId};
use crate::objects::Objects;

const VERSION: u8 = 1;

/// A shard's id.
pub type ShardBytes = [u8; 20];

/// Locates the snapshot of each slot. A slot without a row has never had a record.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Index {
    /// The objects with slot snapshots.
    pub objects: Vec<SlotSnapshotObject>,
    /// The slots, ascending.
    pub rows: Vec<Row>,
    /// The first and the last slot of each range that the shard had when the snapshot upload pass began.
    pub owned: Vec<(u16, u16)>,
    /// When the pass began, ms since 1970.
    pub began_ms: u64,
}

/// An object with slot snapshots.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct SlotSnapshotObject {
    /// The numbers in the object's name: `from`, pass and counter (see `names.rs`).
    pub numbers: (u64, u64, u64),
    /// Its size.
    pub bytes: u64,
    /// The CRC-32 of its bytes.
    pub crc: u32,
}

impl SlotSnapshotObject {
    /// Checks all its bytes.
    pub(crate) fn check(&self, name: &str, bytes: &[u8]) -> Result<()> {
        if (bytes.len() as u64, crc32fast::hash(bytes)) != (self.bytes, self.crc) {
            return Err(damaged(name, "its size or its CRC does not match its index"));
        }
        // One program wrote the whole object, so all chunks have the same version as the first chunk.
        match ChunkHeader::decode(bytes) {
            Err(SlotSnapshotError::Newer { .. }) => Err(ArchiveError::Newer(name.to_owned())),
            _ => Ok(()),
        }
    }

    /// Start of the pass that made this object, ms since 1970.
    pub(crate) fn made_ms(&self) -> u64 {
        self.numbers.1 / PASSES_PER_MS
    }

    /// Its whole name.
    pub fn name(&self, timeline: &TimelineId) -> String {
        let (from, pass, number) = self.numbers;
        timeline.name(Object::Images(Lsn(from), pass, number))
    }
}

/// The snapshot of one slot.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Row {
    /// The slot.
    pub slot: u16,
    /// The slot sequence of the newest record that the snapshot includes.
    pub sequence: u64,
    /// Bytes of its keys and values without compression.
    pub raw_bytes: u64,
    /// Its chunks, in their order.
    pub parts: Vec<SlotSnapshotPart>,
}

/// Whole chunks of a slot snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlotSnapshotPart {
    /// An index into [`Index::objects`].
    pub object: usize,
    /// The offset in the object at which the chunks begin.
    pub offset: u32,
    /// Their length.
    pub bytes: u32,
}

/// The `complete` object, which says how far a timeline is complete. It lets a reader distinguish an idle
/// shard from a dead one.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Complete {
    /// The timeline has the log up to this LSN.
    pub lsn: u64,
    /// The epoch of the record before `lsn`.
    pub epoch: u64,
    /// The timeline has all writes acknowledged before this time, ms since 1970.
    pub at_ms: u64,
    /// All shards of the cluster that were seen with slots, each with the time when it lost its last slot, if
    /// it has.
    pub shards: Vec<(ShardBytes, Option<u64>)>,
    /// Identifies the node that currently has the right to write to the timeline.
    pub claim: Claim,
    /// The shard's timelines that this one follows, each with its tip (its end) at the time when it was
    /// recorded. See `branches.rs`.
    pub succeeds: Vec<Tip>,
    /// Set if a second writer took over the timeline that this writer used before. The value is the time, in
    /// ms since 1970, from which that timeline no longer holds this writer's log.
    pub displaced_ms: Option<u64>,
    /// The earliest point in time that the timeline could ever restore, ms since 1970.
    pub first_ms: Option<u64>,
    /// The writer's `archive-keep`, in ms. `None` means that the writer deletes nothing.
    pub keep_ms: Option<u64>,
    /// The shard need not be restorable before this time, ms since 1970: older objects have expired, or the
    /// operator has accepted their loss.
    pub written_off_ms: u64,
    /// The names of the shard's objects that were found corrupt. These objects count as missing.
    pub garbled: BTreeSet<String>,
    /// The timeline's newest setup (users and configuration). It is named here so that a reader notices when
    /// that object is missing.
    pub setup: Option<SetupName>,
}

/// A writer's claim to a timeline. A writer that finds a greater claim than its own stops writing to the
/// timeline.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug, Serialize, Deserialize)]
pub struct Claim {
    /// The epoch in which the writer is master; 0 without a cluster, where no epochs are assigned.
    pub epoch: u64,
    /// Counts the claims to the timeline: one more than in the previous claim.
    pub turn: u64,
    /// A random number that identifies the writer.
    pub writer: u64,
}

/// The end of a timeline at some point in time.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Tip {
    /// The timeline's number.
    pub number: u64,
    /// The end of the timeline's log.
    pub lsn: u64,
    /// The `turn` of the timeline's claim, which counts the writers that have claimed the timeline.
    pub turn: u64,
    /// The timeline's last point in time, ms since 1970, or 0 if it had none. Used to detect the loss of a
    /// whole timeline.
    pub last_ms: u64,
}

/// A point in time that is exact across all shards.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct RestorePoint {
    /// The time of the restore point, ms since 1970.
    pub at_ms: u64,
    /// Each shard with slots, the LSN at which its log ended, and the epoch of the record before that.
    pub shards: Vec<(ShardBytes, u64, u64)>,
    /// Set if the restore point is a backup, which has timelines of its own.
    pub backup: Option<Backup>,
}

/// The additional fields of a restore point that is a backup.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Backup {
    /// The number of each shard's timeline.
    pub timelines: Vec<(ShardBytes, u64)>,
    /// An archive at the same path deletes the backup after this time, ms since 1970. `None` means never.
    pub keep_until_ms: Option<u64>,
}

/// Encodes an index, a restore point or a [`Complete`] for storage under `name`.
pub fn encode(name: &str, fields: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    rmp_serde::encode::write(&mut bytes, &(name, fields)).expect("writing to memory cannot fail");
    let crc = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
    bytes
}

/// Reads what [`encode`] has made.
///
/// # Errors
/// When the object is damaged, is of a newer version, or was written under another name.
pub fn decode<T: DeserializeOwned>(name: &str, bytes: &[u8]) -> Result<T> {
    let valid =
        bytes.split_last_chunk().filter(|(body, crc)| crc32fast::hash(body) == u32::from_le_bytes(**crc));
    let body = match valid.ok_or_else(|| damaged(name, "its CRC is wrong"))?.0 {
        [VERSION, body @ ..] => body,
        [version, ..] if *version > VERSION => return Err(ArchiveError::Newer(name.to_owned())),
        _ => return Err(damaged(name, "it does not begin with a valid format version")),
    };
    let refused = |error| newer_or_damaged(matches!(error, Unreadable::Newer(_)), name, error);
    match message_pack::decode::<(String, T)>(body).map_err(refused)? {
        (own, fields) if own == name => Ok(fields),
        (own, _) => Err(damaged(
            name,
            format!("it was written under the name {own}, and has since been renamed or copied"),
        )),
    }
}

/// Reads an index, a restore point or a [`Complete`] that must exist.
///
/// # Errors
/// The same errors as [`decode`], and an error when the storage does not return the object.
pub fn read<T: DeserializeOwned>(objects: &dyn Objects, name: &str) -> Result<T> {
    decode(name, &objects.read(name, None)?)
}

impl Index {
    /// As [`decode`]. Also checks that the rows name only existing slots and objects.
    ///
    /// # Errors
    /// As [`decode`].
    pub fn decode(name: &str, bytes: &[u8]) -> Result<Self> {
        let index: Self = decode(name, bytes)?;
        let is_valid = |row: &Row| {
            row.slot < holdfast_ids::SLOT_COUNT
                && !row.parts.is_empty()
                && row.parts.iter().all(|part| part.object < index.objects.len())
        };
        if index.rows.iter().all(is_valid) && index.rows.is_sorted_by(|one, other| one.slot < other.slot) {
            Ok(index)
        } else {
            Err(damaged(name, "a row is impossible"))
        }
    }

    /// The row of this slot.
    pub fn row(&self, slot: u16) -> Option<&Row> {
        self.rows.binary_search_by_key(&slot, |row| row.slot).ok().map(|at| &self.rows[at])
    }

    /// Bytes of all slot snapshots as they are stored.
    pub fn stored_bytes(&self) -> u64 {
        self.rows.iter().flat_map(|row| &row.parts).map(|part| u64::from(part.bytes)).sum()
    }
}

/// Encodes `records` as the chunk of log `name`: a segment header and the records, compressed.
pub fn encode_log(shard: ShardId, name: &LogName, history: EpochHistory, records: &[u8]) -> Vec<u8> {
    let header = SegmentHeader { shard, first_lsn: name.first, history };
    let header = header.encode(&Watermark { counter: 1, durable_lsn: name.end, ..Watermark::default() });
    let blocks = lz4_flex::frame::FrameInfo::new().block_size(lz4_flex::frame::BlockSize::Max256KB);
    let mut frame =
        lz4_flex::frame::FrameEncoder::with_frame_info(blocks, Vec::with_capacity(records.len() / 2));
    frame.write_all(&header).and_then(|()| frame.write_all(records)).expect("writing to memory cannot fail");
    frame.finish().expect("writing to memory cannot fail")
}

/// A chunk of log whose records have been checked.
pub struct LogChunk {
    first: Lsn,
    /// The segment's header, and the records.
    bytes: Vec<u8>,
}

impl LogChunk {
    /// Unpacks the object with this name.
    ///
    /// # Errors
    /// When the content does not match the name, a record is damaged, or a newer version wrote the object.
    pub fn decode(timeline: &TimelineId, name: &LogName, packed: &[u8]) -> Result<Self> {
        let wrong = |what: String| damaged(&timeline.name(Object::Log(*name)), what);
        let length = name.end.since(name.first).saturating_add(SEGMENT_HEADER_SIZE);
        // LZ4 compresses by a factor of 255 at most.
        let mut bytes = Vec::with_capacity(length.min(packed.len() as u64 * 255) as usize);
        let mut frame = lz4_flex::frame::FrameDecoder::new(packed).take(length.saturating_add(1));
        frame.read_to_end(&mut bytes).map_err(|error| wrong(format!("it cannot be unpacked: {error}")))?;
        let (header, _) = SegmentHeader::decode(&bytes).map_err(|fault| match fault {
            HeaderFault::Newer { .. } => ArchiveError::Newer(timeline.name(Object::Log(*name))),
            HeaderFault::Damaged(_) => wrong(fault.to_string()),
        })?;
        if (header.shard, header.first_lsn, bytes.len() as u64) != (timeline.shard, name.first, length) {
            return Err(wrong("its shard, its first LSN or its length does not match its name".into()));
        }
        let (chunk, mut at, mut newest_ms) = (Self { first: name.first, bytes }, name.first, 0);
        while at < name.end {
            let record = decode_record(chunk.from(at), at).map_err(|fault| match fault {
                RecordFault::Unknown { .. } => ArchiveError::Newer(timeline.name(Object::Log(*name))),
                _ => wrong(format!("LSN {at}: {fault}")),
            })?;
            let continues = record.header.flags & MORE_FOLLOWS != 0;
            let fits = if name.is_open { continues } else { !continues || record.end() < name.end };
            if record.header.epoch != name.epoch || !fits {
                return Err(wrong(format!("the record at LSN {at} does not match the object's name")));
            }
            (at, newest_ms) = (record.end(), newest_ms.max(record.header.wall_clock_ms));
        }
        if newest_ms != name.newest_ms {
            return Err(wrong("the time of its latest record does not match its name".into()));
        }
        Ok(chunk)
    }

    /// Reads and unpacks a chunk that must exist.
    ///
    /// # Errors
    /// The same errors as [`Self::decode`], and an error when the storage does not return the object.
    pub fn read(objects: &dyn Objects, timeline: &TimelineId, name: &LogName) -> Result<Self> {
        Self::decode(timeline, name, &objects.read(&timeline.name(Object::Log(*name)), None)?)
    }

    /// The bytes of the log from this LSN on, which must be within the chunk.
    pub fn from(&self, lsn: Lsn) -> &[u8] {
        &self.bytes[(SEGMENT_HEADER_SIZE + lsn.since(self.first)) as usize..]
    }

    /// The record that begins at this LSN.
    pub(crate) fn record(&self, lsn: Lsn) -> RecordView<'_> {
        view_checked_record(self.from(lsn), lsn)
    }

    /// All records.
    pub fn records(&self) -> impl Iterator<Item = RecordView<'_>> {
        let at = |lsn: Lsn| (!self.from(lsn).is_empty()).then(|| self.record(lsn));
        std::iter::successors(at(self.first), move |record| at(record.end()))
    }
}

/// The epoch of the record before this LSN.
pub fn epoch_before(history: &EpochHistory, lsn: Lsn) -> Epoch {
    history.iter().rfind(|(_, first)| *first < lsn).map_or(Epoch::ZERO, |(epoch, _)| *epoch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_have_the_bytes_of_the_samples_and_every_changed_byte_is_noticed() {
        let row = Row {
            slot: 7,
            sequence: 8,
            raw_bytes: 9,
            parts: vec![SlotSnapshotPart { object: 0, offset: 10, bytes: 11 }],
        };
        let objects = vec![SlotSnapshotObject { numbers: (1, 2, 3), bytes: 400, crc: 5 }];
        let index = Index { objects, rows: vec![row], owned: vec![(0, 99)], began_ms: 12 };
        let complete = Complete {
            lsn: 1,
            epoch: 2,
            at_ms: 3,
            shards: vec![([4; 20], None), ([5; 20], Some(6))],
            claim: Claim { epoch: 7, turn: 8, writer: 9 },
            succeeds: vec![Tip { number: 10, lsn: 11, turn: 12, last_ms: 17 }],
            displaced_ms: Some(13),
            first_ms: Some(14),
            keep_ms: Some(15),
            written_off_ms: 16,
            garbled: ["g".to_owned()].into(),
            setup: Some(SetupName { number: 18, at_ms: 19 }),
        };
        let backup = Backup { timelines: vec![([2; 20], 5)], keep_until_ms: Some(6) };
        let restore_point = RestorePoint { at_ms: 1, shards: vec![([2; 20], 3, 4)], backup: Some(backup) };
        let written = [
            ("index", encode("i", &index)),
            ("complete", encode("c", &complete)),
            ("mark", encode("m", &restore_point)),
        ];
        let written = written.map(|(name, bytes)| (name.to_owned(), bytes));
        holdfast_test_support::samples::check("archive-objects", &written);
        assert_eq!(Index::decode("i", &written[0].1).unwrap(), index);
        assert!(Index::decode("other", &written[0].1).is_err());
        for at in 0..written[0].1.len() {
            let mut bytes = written[0].1.clone();
            bytes[at] ^= 1;
            assert!(Index::decode("i", &bytes).is_err());
        }
    }
}
