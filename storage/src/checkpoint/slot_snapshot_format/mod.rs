//! FORMAT: slot snapshots. The same format is used for checkpoints, full copies, slot migration and backups.
//! This module reads and writes no files; `slot_snapshot_files.rs` does.
//!
//! A snapshot holds all keys of one slot as of one slot sequence. It is a stream of entries that is divided
//! at any byte into chunks, so that writer and reader need memory only for one chunk and one entry. Every
//! chunk names its slot and snapshot, so a walk over snapshot files finds all snapshots without an index.
//!
//! ```text
//! snapshot   = chunk(0) … chunk(n, LAST)
//! entries = (length_and_more:varint key expiry_ms:varint value_length:varint value)…      expiry_ms 0 = never
//!           length_and_more = key length · 2 + 1 when the value is a further part of the key's value, else + 0
//!           a further part with an empty value stands for no key: its one-byte key is the number of the
//!           database to which the entries after it belong; those before it belong to database 0
//!
//! chunk, little-endian:
//!  +0  u32 magic "HFSI"      +4 u8 version   +5 u8 flags      +6 u16 slot
//!  +8  u8 kind               +9 u8 value format version       +10 u16 zero     +12 u32 chunk index
//!  +16 u32 stored length     +20 u32 raw length               +24 u64 raw offset (entry bytes in the chunks before)
//!  +32 20 bytes shard id     +52 u32 zero
//!  +56 u64 epoch             +64 u64 slot sequence            +72 u64 lsn
//!  +80 u64 keys (of the snapshot in its last chunk, else 0)
//!  +88 u32 crc32 of the stored body                           +92 u32 crc32 of bytes 0..92
//!  +96 stored body: raw length bytes of entries, lz4 block compressed when flag LZ4 is set
//! ```
//!
//! * *slot sequence*, *lsn*: the snapshot holds the effect of every record of the slot up to this sequence,
//!   and of none above it; `lsn` is the end of the newest of them (of its group, when it was part of one). A
//!   snapshot is used as a checkpoint only once the log is durable and committed up to there, so that no
//!   snapshot is ever ahead of its log.
//! * The header's crc is at the same place in all versions, so that a newer version can be told from damage.
//! * A large value is stored in parts, because its slot serves commands while the snapshot is made. Each part
//!   is a value of the same type, whose items are added to those of the parts before it. Other entries may
//!   stand between the parts.
//! * The bytes of a value are defined in `value_format/mod.rs`; this module does not look into them.

/// Builds slot snapshots.
mod builder;
/// Decodes slot snapshots.
mod decoder;

use std::ops::Range;

use holdfast_ids::{DatabaseId, Epoch, Lsn, NEEDS_NEWER, ShardId, SlotId, SlotSequence};

use crate::types::value_format::VALUE_FORMAT_VERSION;

pub use builder::{Compression, SlotSnapshotBuilder, SlotSnapshotSize};
pub use decoder::SlotSnapshotDecoder;

/// Version of the slot snapshot format; a reader refuses any other. Versions 1 and 2 were never released.
pub const SNAPSHOT_FORMAT_VERSION: u8 = 3;
/// Bytes of a chunk's header.
pub const CHUNK_HEADER_SIZE: usize = HEADER_CRC.end;
/// Bytes of entries that a writer puts into one chunk before it begins the next one.
pub const CHUNK_RAW_TARGET: usize = 1 << 20;
/// The most bytes of entries in one chunk. A header that claims more is damaged; this limits a reader's
/// memory.
pub const CHUNK_RAW_MAX: usize = 4 << 20;

const MAGIC: [u8; 4] = *b"HFSI";
const MAGIC_AT: Range<usize> = 0..4;
const VERSION: usize = MAGIC_AT.end;
const FLAGS: usize = VERSION + 1;
const SLOT: Range<usize> = FLAGS + 1..FLAGS + 3;
const KIND: usize = SLOT.end;
const VALUE_VERSION: usize = KIND + 1;
const ZERO_A: Range<usize> = VALUE_VERSION + 1..VALUE_VERSION + 3;
const INDEX: Range<usize> = ZERO_A.end..ZERO_A.end + 4;
const STORED_LENGTH: Range<usize> = INDEX.end..INDEX.end + 4;
const RAW_LENGTH: Range<usize> = STORED_LENGTH.end..STORED_LENGTH.end + 4;
const RAW_OFFSET: Range<usize> = RAW_LENGTH.end..RAW_LENGTH.end + 8;
const SHARD: Range<usize> = RAW_OFFSET.end..RAW_OFFSET.end + 20;
const ZERO_B: Range<usize> = SHARD.end..SHARD.end + 4;
const EPOCH: Range<usize> = ZERO_B.end..ZERO_B.end + 8;
const SEQUENCE: Range<usize> = EPOCH.end..EPOCH.end + 8;
const LSN: Range<usize> = SEQUENCE.end..SEQUENCE.end + 8;
const KEYS: Range<usize> = LSN.end..LSN.end + 8;
const BODY_CRC: Range<usize> = KEYS.end..KEYS.end + 4;
const HEADER_CRC: Range<usize> = BODY_CRC.end..BODY_CRC.end + 4;
const _: () = assert!(CHUNK_HEADER_SIZE == 96);
const _: () = assert!(CHUNK_RAW_TARGET <= CHUNK_RAW_MAX && CHUNK_RAW_MAX <= u32::MAX as usize);

const FLAG_LZ4: u8 = 1;
const FLAG_LAST: u8 = 2;

/// What a slot snapshot holds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum SlotSnapshotKind {
    /// A slot's keys.
    Slot,
}

/// Identifies a snapshot: its slot, and the state that it holds. It is the same in every chunk of the
/// snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct SlotSnapshotStamp {
    /// What the slot snapshot holds.
    pub kind: SlotSnapshotKind,
    /// The shard whose log has the slot's records.
    pub shard: ShardId,
    /// The slot.
    pub slot: SlotId,
    /// The shard's epoch when the slot snapshot was made.
    pub epoch: Epoch,
    /// Sequence of the slot's newest record that the snapshot covers.
    pub sequence: SlotSequence,
    /// End of that record in the shard's log.
    pub lsn: Lsn,
    /// Version of the value format in which the entries' values are encoded.
    pub value_version: u8,
}

impl SlotSnapshotStamp {
    /// The sort key for snapshots of one slot: the greatest is the newest.
    pub fn freshness(&self) -> (Epoch, Lsn, SlotSequence) {
        (self.epoch, self.lsn, self.sequence)
    }
}

/// One key of a slot snapshot, or a further part of its value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Entry<'a> {
    /// The key's database.
    pub database: DatabaseId,
    /// The key.
    pub key: &'a [u8],
    /// The key's expiry time in milliseconds since 1970; `None` when it does not expire.
    pub expiry_ms: Option<u64>,
    /// The key's value, in the value format.
    pub value: &'a [u8],
    /// Whether `value` is a further part, to be added to the key's existing value.
    pub is_more: bool,
}

impl Entry<'_> {
    /// If this entry names a database instead of a key, returns that database, which applies to the entries
    /// that follow.
    fn names_database(&self) -> Option<DatabaseId> {
        match *self.key {
            [number] if self.is_more && self.value.is_empty() => Some(DatabaseId(number)),
            _ => None,
        }
    }
}

/// Why bytes are not the expected slot snapshot. Positions count from the beginning of the chunk.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SlotSnapshotError {
    /// There are fewer bytes than the chunk's header says, or than a header needs.
    #[error("the chunk ends after {have} of {need} bytes")]
    Short {
        /// Number of bytes that exist.
        have: u64,
        /// Number of bytes that are needed.
        need: u64,
    },
    /// The header's crc or magic is wrong.
    #[error("the chunk's header is damaged ({0})")]
    Header(&'static str),
    /// A newer version of holdfast wrote the slot snapshot.
    #[error("the slot snapshot has {format} {found}, and this program knows up to {known}: {NEEDS_NEWER}")]
    Newer {
        /// The field of the header that has the newer version.
        format: &'static str,
        /// Version in the header.
        found: u8,
        /// The newest version that this program reads.
        known: u8,
    },
    /// A value in the slot snapshot has a type that only a later version knows.
    #[error("the slot snapshot has an unknown type of value: {NEEDS_NEWER}")]
    NewerValue,
    /// The body's crc is wrong.
    #[error("the chunk's body is damaged (crc32 is {found:08x}, the header says {expected:08x})")]
    BodyCrc {
        /// The crc in the header.
        expected: u32,
        /// The crc of the body's bytes.
        found: u32,
    },
    /// The body does not decompress to what the header says.
    #[error("the chunk's body does not decompress to the length in its header")]
    Compression,
    /// The chunk is undamaged, but not the expected one.
    #[error("unexpected chunk: {0}")]
    Order(&'static str),
    /// The chunks are undamaged, but their entries cannot be decoded. This is a defect of the writer.
    #[error("the entries are malformed at byte {raw_offset} of the slot snapshot: {what}")]
    Entries {
        /// Offset in the slot snapshot's stream of entries.
        raw_offset: u64,
        /// The fault that was found.
        what: &'static str,
    },
}

/// A chunk's header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChunkHeader {
    /// Identifies the slot snapshot to which the chunk belongs.
    pub stamp: SlotSnapshotStamp,
    /// Index of the chunk in the slot snapshot, from 0.
    pub index: u32,
    /// Whether this is the slot snapshot's last chunk.
    pub last: bool,
    /// Bytes of the body as it is stored.
    pub stored_length: u32,
    /// Number of keys in the slot snapshot; 0 unless `last`.
    pub keys: u64,
    compressed: bool,
    raw_length: u32,
    raw_offset: u64,
    body_crc: u32,
}

impl ChunkHeader {
    /// Bytes of the whole chunk, including its header.
    pub fn chunk_length(&self) -> u64 {
        CHUNK_HEADER_SIZE as u64 + u64::from(self.stored_length)
    }

    /// Bytes of entries in this chunk, before compression.
    pub fn raw_length(&self) -> u32 {
        self.raw_length
    }

    /// Bytes of entries in the slot snapshot, up to the end of this chunk.
    pub fn raw_end(&self) -> u64 {
        self.raw_offset + u64::from(self.raw_length)
    }

    fn encode(&self) -> [u8; CHUNK_HEADER_SIZE] {
        let mut bytes = [0; CHUNK_HEADER_SIZE];
        let stamp = &self.stamp;
        bytes[MAGIC_AT].copy_from_slice(&MAGIC);
        bytes[VERSION] = SNAPSHOT_FORMAT_VERSION;
        bytes[FLAGS] = if self.compressed { FLAG_LZ4 } else { 0 } | if self.last { FLAG_LAST } else { 0 };
        bytes[SLOT].copy_from_slice(&stamp.slot.number().to_le_bytes());
        bytes[KIND] = stamp.kind as u8;
        bytes[VALUE_VERSION] = stamp.value_version;
        bytes[INDEX].copy_from_slice(&self.index.to_le_bytes());
        bytes[STORED_LENGTH].copy_from_slice(&self.stored_length.to_le_bytes());
        bytes[RAW_LENGTH].copy_from_slice(&self.raw_length.to_le_bytes());
        bytes[RAW_OFFSET].copy_from_slice(&self.raw_offset.to_le_bytes());
        bytes[SHARD].copy_from_slice(&stamp.shard.0);
        bytes[EPOCH].copy_from_slice(&stamp.epoch.0.to_le_bytes());
        bytes[SEQUENCE].copy_from_slice(&stamp.sequence.0.to_le_bytes());
        bytes[LSN].copy_from_slice(&stamp.lsn.0.to_le_bytes());
        bytes[KEYS].copy_from_slice(&self.keys.to_le_bytes());
        bytes[BODY_CRC].copy_from_slice(&self.body_crc.to_le_bytes());
        let crc = crc32fast::hash(&bytes[..HEADER_CRC.start]);
        bytes[HEADER_CRC].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes the header at the beginning of `bytes`, which may have further bytes behind it.
    ///
    /// # Errors
    /// When the header is truncated, damaged or of a newer version.
    pub fn decode(bytes: &[u8]) -> Result<Self, SlotSnapshotError> {
        let Some(bytes) = bytes.first_chunk::<CHUNK_HEADER_SIZE>() else {
            return Err(SlotSnapshotError::Short {
                have: bytes.len() as u64,
                need: CHUNK_HEADER_SIZE as u64,
            });
        };
        if bytes[MAGIC_AT] != MAGIC {
            return Err(SlotSnapshotError::Header("no chunk begins here"));
        }
        if u32::from_le_bytes(field(bytes, HEADER_CRC)) != crc32fast::hash(&bytes[..HEADER_CRC.start]) {
            return Err(SlotSnapshotError::Header("crc32 differs"));
        }
        for (format, found, known) in [
            ("format version", bytes[VERSION], SNAPSHOT_FORMAT_VERSION),
            ("value format", bytes[VALUE_VERSION], VALUE_FORMAT_VERSION),
            ("kind", bytes[KIND], SlotSnapshotKind::Slot as u8),
            ("flags", bytes[FLAGS], FLAG_LZ4 | FLAG_LAST),
        ] {
            if found > known {
                return Err(SlotSnapshotError::Newer { format, found, known });
            }
        }
        if bytes[VERSION] < SNAPSHOT_FORMAT_VERSION {
            return Err(SlotSnapshotError::Header("it was written before version 1.0"));
        }
        let stamp = SlotSnapshotStamp {
            kind: SlotSnapshotKind::Slot,
            shard: ShardId(field(bytes, SHARD)),
            slot: SlotId::new(u16::from_le_bytes(field(bytes, SLOT)))
                .ok_or(SlotSnapshotError::Header("no such slot"))?,
            epoch: Epoch(u64::from_le_bytes(field(bytes, EPOCH))),
            sequence: SlotSequence(u64::from_le_bytes(field(bytes, SEQUENCE))),
            lsn: Lsn(u64::from_le_bytes(field(bytes, LSN))),
            value_version: bytes[VALUE_VERSION],
        };
        let header = Self {
            stamp,
            index: u32::from_le_bytes(field(bytes, INDEX)),
            last: bytes[FLAGS] & FLAG_LAST != 0,
            stored_length: u32::from_le_bytes(field(bytes, STORED_LENGTH)),
            keys: u64::from_le_bytes(field(bytes, KEYS)),
            compressed: bytes[FLAGS] & FLAG_LZ4 != 0,
            raw_length: u32::from_le_bytes(field(bytes, RAW_LENGTH)),
            raw_offset: u64::from_le_bytes(field(bytes, RAW_OFFSET)),
            body_crc: u32::from_le_bytes(field(bytes, BODY_CRC)),
        };
        // A writer stores a chunk uncompressed when compression does not make it smaller, so the stored
        // length cannot exceed the raw one.
        if header.raw_length as usize > CHUNK_RAW_MAX || header.stored_length > header.raw_length {
            return Err(SlotSnapshotError::Header("impossible length"));
        }
        if header.raw_offset > u64::MAX - CHUNK_RAW_MAX as u64 {
            return Err(SlotSnapshotError::Header("impossible offset"));
        }
        Ok(header)
    }

    /// Checks the crc of a whole chunk's body (`chunk` begins with this header) and returns the body.
    ///
    /// # Errors
    /// When the body is truncated or damaged.
    pub fn verify_body<'a>(&self, chunk: &'a [u8]) -> Result<&'a [u8], SlotSnapshotError> {
        let end = self.chunk_length();
        let body = chunk
            .get(CHUNK_HEADER_SIZE..end as usize)
            .ok_or(SlotSnapshotError::Short { have: chunk.len() as u64, need: end })?;
        let found = crc32fast::hash(body);
        if found != self.body_crc {
            return Err(SlotSnapshotError::BodyCrc { expected: self.body_crc, found });
        }
        Ok(body)
    }
}

/// The bytes of a header field. `at` must have the length `N`.
fn field<const N: usize>(bytes: &[u8; CHUNK_HEADER_SIZE], at: Range<usize>) -> [u8; N] {
    let mut value = [0; N];
    value.copy_from_slice(&bytes[at]);
    value
}

/// The entry at the beginning of `bytes`, and the bytes behind it; `None` when the entry is not complete yet.
fn take_entry(bytes: &[u8]) -> Result<Option<(Entry<'_>, &[u8])>, &'static str> {
    let Some((length, rest)) = take_varint(bytes)? else { return Ok(None) };
    let (key_length, is_more) = (length / 2, length % 2 == 1);
    let Some((key, rest)) = take_bytes(rest, key_length) else { return Ok(None) };
    let Some((expiry_ms, rest)) = take_varint(rest)? else { return Ok(None) };
    let Some((value_length, rest)) = take_varint(rest)? else { return Ok(None) };
    let Some((value, rest)) = take_bytes(rest, value_length) else { return Ok(None) };
    let expiry_ms = (expiry_ms != 0).then_some(expiry_ms);
    Ok(Some((Entry { database: DatabaseId::ZERO, key, expiry_ms, value, is_more }, rest)))
}

/// Appends an entry without the `length` bytes of its value.
fn put_entry_head(out: &mut Vec<u8>, key: &[u8], expiry_ms: Option<u64>, length: usize, is_more: bool) {
    put_varint(out, key.len() as u64 * 2 + u64::from(is_more));
    out.extend_from_slice(key);
    put_varint(out, expiry_ms.unwrap_or(0));
    put_varint(out, length as u64);
}

fn take_bytes(bytes: &[u8], length: u64) -> Option<(&[u8], &[u8])> {
    bytes.split_at_checked(usize::try_from(length).ok()?)
}

fn take_varint(bytes: &[u8]) -> Result<Option<(u64, &[u8])>, &'static str> {
    let mut value = 0u64;
    for (place, &byte) in bytes.iter().enumerate() {
        let bits = u64::from(byte & 0x7f);
        let shift = 7 * place as u32;
        if shift > 63 || (shift == 63 && bits > 1) {
            return Err("a number is longer than 64 bits");
        }
        value |= bits << shift;
        if byte & 0x80 == 0 {
            return Ok(bytes.get(place + 1..).map(|rest| (value, rest)));
        }
    }
    Ok(None)
}

fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

#[cfg(test)]
mod tests;
