//! FORMAT: the header block of a segment. All numbers are little endian.
//!
//! ```text
//!      0  magic "HFWAL\r\n\x1a"  8 | version u32 | mutation format u8 | 0 0 0
//!     16  shard id 20 | first LSN u64 | crc32 u32 over bytes 0..44
//!    512  watermark sector A   1024  watermark sector B
//!         magic "MARK" | counter u64 | durable LSN u64 | boot id 16 | crc32 u32 over the 36 bytes before
//!   1536  epoch history as of the first LSN: count u16 | (epoch u64, start LSN u64)… | crc32 u32 over all before, from 1536
//! ```
//!
//! The two sectors hold the durable watermarks. A watermark that is all zeros was never written. Each node
//! writes its own watermarks.

use holdfast_ids::{BootId, Epoch, Lsn, NEEDS_NEWER, ShardId};

use super::numbers::{u32_at, u64_at};
use crate::mutation::MUTATION_FORMAT_VERSION;

/// Version of the segment format. Segments with a higher version are refused.
pub const SEGMENT_VERSION: u32 = 1;
/// Size of a segment's header block, which precedes the first record.
pub const SEGMENT_HEADER_SIZE: u64 = 4096;
/// Maximum number of epochs stored in a segment's header. A log knows the epochs in its first segment's
/// header, and all later epochs. See [`is_forgotten`] for earlier epochs.
pub const HISTORY_MAX: usize = (SEGMENT_HEADER_SIZE as usize - HISTORY_AT - 2 - 4) / 16;

const SEGMENT_MAGIC: [u8; 8] = *b"HFWAL\r\n\x1a";
const WATERMARK_MAGIC: [u8; 4] = *b"MARK";
const SECTOR: usize = 512;
pub(super) const WATERMARK_SIZE: usize = 40;
pub(super) const HISTORY_AT: usize = 3 * SECTOR;

const _: () = assert!(WATERMARK_SIZE == 4 + 8 + 8 + 16 + 4 && WATERMARK_SIZE <= SECTOR);

/// The epochs in which the log was written: `(epoch, LSN of its first record)`, both ascending.
pub type EpochHistory = Vec<(Epoch, Lsn)>;

/// Whether `history` has reached its maximum length, and a record of `epoch` that ends at `end` is older than
/// every entry in it. The history then cannot tell whether the record belongs to its log, so a mismatch does
/// not mean that two logs have diverged.
pub fn is_forgotten(history: &EpochHistory, epoch: Epoch, end: Lsn) -> bool {
    history.len() >= HISTORY_MAX && epoch < history[0].0 && end <= history[0].1
}

/// What a segment's header says, apart from the durable watermarks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SegmentHeader {
    /// The shard that the log belongs to.
    pub shard: ShardId,
    /// LSN of the first record.
    pub first_lsn: Lsn,
    /// The epochs that began before `first_lsn`, at most the newest [`HISTORY_MAX`].
    pub history: EpochHistory,
}

/// A durable watermark: the position up to which this node's log was known to be durable, and the boot of the
/// machine in which the watermark was written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Watermark {
    /// The watermark with the higher counter is the newer one.
    pub counter: u64,
    /// Everything below this LSN is on this node's disk.
    pub durable_lsn: Lsn,
    /// The boot in which the watermark was written.
    pub boot: BootId,
}

/// Why a header block cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum HeaderFault {
    /// The block is damaged, or the file is not a segment.
    #[error("the segment's header is damaged ({0})")]
    Damaged(&'static str),
    /// The segment was written by a newer version of holdfast.
    #[error("the segment has format version {found}: {NEEDS_NEWER}")]
    Newer {
        /// The format version of the segment.
        found: u32,
    },
}

impl SegmentHeader {
    /// The header block of a new segment.
    pub fn encode(&self, watermark: &Watermark) -> Vec<u8> {
        let mut block = Vec::with_capacity(SEGMENT_HEADER_SIZE as usize);
        block.extend_from_slice(&SEGMENT_MAGIC);
        block.extend_from_slice(&SEGMENT_VERSION.to_le_bytes());
        block.extend_from_slice(&[MUTATION_FORMAT_VERSION, 0, 0, 0]);
        block.extend_from_slice(&self.shard.0);
        block.extend_from_slice(&self.first_lsn.0.to_le_bytes());
        let crc = crc32fast::hash(&block);
        block.extend_from_slice(&crc.to_le_bytes());
        // The watermark goes into the sector that its counter selects. The next watermark then goes into the
        // other one.
        block.resize(watermark.offset() as usize, 0);
        block.extend_from_slice(&watermark.encode());
        block.resize(HISTORY_AT, 0);
        let kept = &self.history[self.history.len().saturating_sub(HISTORY_MAX)..];
        block.extend_from_slice(&(kept.len() as u16).to_le_bytes());
        for (epoch, start) in kept {
            block.extend_from_slice(&epoch.0.to_le_bytes());
            block.extend_from_slice(&start.0.to_le_bytes());
        }
        let crc = crc32fast::hash(&block[HISTORY_AT..]);
        block.extend_from_slice(&crc.to_le_bytes());
        block.resize(SEGMENT_HEADER_SIZE as usize, 0);
        block
    }

    /// The header block of a segment whose first LSN is not known yet. Its first sector is all zeros.
    pub fn encode_without_first_sector(&self, watermark: &Watermark) -> Vec<u8> {
        let mut block = self.encode(watermark);
        block[..SECTOR].fill(0);
        block
    }

    /// The first sector of the header block, which [`Self::encode_without_first_sector`] leaves out.
    pub fn encode_first_sector(&self) -> Vec<u8> {
        let mut block = self.encode(&Watermark::default());
        block.truncate(SECTOR);
        block
    }

    /// Reads a header block, and the newer of its two watermarks.
    ///
    /// # Errors
    /// When any part of the block is damaged, or a newer version wrote it.
    pub fn decode(block: &[u8]) -> Result<(Self, Watermark), HeaderFault> {
        if block.len() < SEGMENT_HEADER_SIZE as usize || block[..8] != SEGMENT_MAGIC {
            return Err(HeaderFault::Damaged("no magic"));
        }
        // The CRC is at the same place in all versions. It is checked first, so that a damaged version number
        // is not taken for a newer version.
        if u32_at(block, 44) != crc32fast::hash(&block[..44]) {
            return Err(HeaderFault::Damaged("CRC of the header"));
        }
        let version = u32_at(block, 8);
        if version > SEGMENT_VERSION || block[12] > MUTATION_FORMAT_VERSION {
            return Err(HeaderFault::Newer { found: version.max(u32::from(block[12])) });
        }
        let shard = block[16..36].first_chunk().copied().map(ShardId).unwrap_or_default();
        let watermark_a = Watermark::decode(&block[SECTOR..2 * SECTOR]);
        let watermark_b = Watermark::decode(&block[2 * SECTOR..HISTORY_AT]);
        // A watermark that cannot be read was torn by a power cut while it was written. The other one, which
        // is older, is still valid.
        let watermark = match (watermark_a, watermark_b) {
            (Ok(a), Ok(b)) => {
                if b.counter > a.counter {
                    b
                } else {
                    a
                }
            }
            (Ok(only), Err(_)) | (Err(_), Ok(only)) if only.counter > 0 => only,
            _ => return Err(HeaderFault::Damaged("CRC of the durable watermarks")),
        };
        let history = decode_history(block)?;
        Ok((Self { shard, first_lsn: Lsn(u64_at(block, 36)), history }, watermark))
    }

    /// Reads the epoch history from a header block, even if the rest of the block is damaged. Returns `None`
    /// if the history itself is damaged.
    pub fn history_in(block: &[u8]) -> Option<EpochHistory> {
        if block.len() < SEGMENT_HEADER_SIZE as usize { None } else { decode_history(block).ok() }
    }
}

fn decode_history(block: &[u8]) -> Result<EpochHistory, HeaderFault> {
    let count = usize::from(u16::from_le_bytes([block[HISTORY_AT], block[HISTORY_AT + 1]]));
    let end = HISTORY_AT + 2 + 16 * count;
    if count > HISTORY_MAX || u32_at(block, end) != crc32fast::hash(&block[HISTORY_AT..end]) {
        return Err(HeaderFault::Damaged("CRC of the epoch history"));
    }
    let entry = |index: usize| {
        let at = HISTORY_AT + 2 + 16 * index;
        (Epoch(u64_at(block, at)), Lsn(u64_at(block, at + 8)))
    };
    Ok((0..count).map(entry).collect())
}

impl Watermark {
    /// The bytes of the watermark, which belong at [`Self::offset`].
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(WATERMARK_SIZE);
        bytes.extend_from_slice(&WATERMARK_MAGIC);
        bytes.extend_from_slice(&self.counter.to_le_bytes());
        bytes.extend_from_slice(&self.durable_lsn.0.to_le_bytes());
        bytes.extend_from_slice(&self.boot.0);
        let crc = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Whether the watermark was written during `boot`. If the machine has not rebooted since then,
    /// everything that was written to the log can still be read, even if it was not synced.
    pub fn is_of(&self, boot: BootId) -> bool {
        self.boot == boot && boot != BootId::default()
    }

    /// File offset at which this watermark is written. Watermarks go into the two sectors in turn, so that a
    /// torn write leaves the other one intact.
    pub fn offset(&self) -> u64 {
        (1 + (self.counter + 1) % 2) * SECTOR as u64
    }

    /// Returns the counter from which to continue in a segment whose newest watermark is `own`. The counter
    /// selects the sector, and is chosen so that the next watermark does not overwrite `own`, which may be
    /// the segment's only watermark.
    pub fn counter_beside(&self, own: &Self) -> u64 {
        let next_is_at = Self { counter: self.counter + 1, ..*self }.offset();
        if next_is_at == own.offset() { self.counter + 1 } else { self.counter }
    }

    /// The newest readable watermark in a header block, no matter how damaged the rest of the block is.
    pub fn newest_in(block: &[u8]) -> Option<Self> {
        let watermarks = block.as_chunks::<SECTOR>().0.iter().skip(1).take(2);
        let valid = watermarks
            .filter_map(|sector| Self::decode(sector).ok())
            .filter(|watermark| watermark.counter > 0);
        valid.max_by_key(|watermark| watermark.counter)
    }

    /// The unreadable watermarks in a header block: their offsets, and what is wrong.
    pub fn faults(block: &[u8]) -> Vec<(u64, HeaderFault)> {
        let sectors = block.as_chunks::<SECTOR>().0.iter().enumerate().skip(1).take(2);
        let fault = |(index, sector): (usize, &[u8; SECTOR])| {
            Self::decode(sector).err().map(|fault| ((index * SECTOR) as u64, fault))
        };
        sectors.filter_map(fault).collect()
    }

    fn decode(sector: &[u8]) -> Result<Self, HeaderFault> {
        if sector.iter().all(|&byte| byte == 0) {
            return Ok(Self::default());
        }
        if sector[..4] != WATERMARK_MAGIC
            || u32_at(sector, WATERMARK_SIZE - 4) != crc32fast::hash(&sector[..WATERMARK_SIZE - 4])
        {
            return Err(HeaderFault::Damaged("CRC of a durable watermark"));
        }
        let boot = sector[20..36].first_chunk().copied().map(BootId).unwrap_or_default();
        Ok(Self { counter: u64_at(sector, 4), durable_lsn: Lsn(u64_at(sector, 12)), boot })
    }
}
