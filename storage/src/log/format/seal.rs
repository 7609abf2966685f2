//! FORMAT: the seal, which is the end of a full segment: an index of its records by slot, and a footer. All
//! numbers are little endian.
//!
//! ```text
//! index   (slot u16 | count u32 | offset in the file u32 …)… by ascending slot
//! footer  magic "HFSEAL\r\n" 8 | end LSN u64 | index offset u64 | index length u32 | records u32 |
//!         crc32 u32 over index and footer up to here
//! ```

use holdfast_ids::Lsn;

use super::numbers::{u32_at, u64_at};
use super::record_offsets::RecordOffsets;
use super::seal_index;

/// Size of the footer at the end of a sealed segment.
pub const FOOTER_SIZE: usize = 36;

const FOOTER_MAGIC: [u8; 8] = *b"HFSEAL\r\n";

const _: () = assert!(FOOTER_SIZE == 8 + 8 + 8 + 4 + 4 + 4);

/// The index and footer at the end of a sealed segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Seal {
    /// LSN after the last record.
    pub end_lsn: Lsn,
    /// Number of records.
    pub records: u32,
    /// For each slot, in ascending order, the file offsets of its records.
    pub index: Vec<(u16, Vec<u32>)>,
}

impl Seal {
    /// Makes the index and footer that follow a segment's last record, and passes them to `out` piece by
    /// piece. `records` has the slot and file offset of each record. The last record ends at LSN `end_lsn`
    /// and file offset `at`. The records are sorted by slot here, once per segment, and not while they are
    /// written. `pause` is called after every few thousand records, so that a caller that is in no hurry can
    /// let other threads run.
    ///
    /// # Errors
    /// When `out` returns an error.
    pub fn encode<E>(
        records: &RecordOffsets,
        end_lsn: Lsn,
        at: u64,
        buffers: &mut seal_index::Buffers,
        pause: &mut dyn FnMut(),
        out: &mut dyn FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut crc = crc32fast::Hasher::new();
        let mut index_length = 0;
        seal_index::encode(records, buffers, pause, &mut |piece: &[u8]| {
            crc.update(piece);
            index_length += piece.len() as u32;
            out(piece)
        })?;
        let mut footer = Vec::with_capacity(FOOTER_SIZE);
        footer.extend_from_slice(&FOOTER_MAGIC);
        footer.extend_from_slice(&end_lsn.0.to_le_bytes());
        footer.extend_from_slice(&at.to_le_bytes());
        footer.extend_from_slice(&index_length.to_le_bytes());
        footer.extend_from_slice(&(records.count() as u32).to_le_bytes());
        crc.update(&footer);
        footer.extend_from_slice(&crc.finalize().to_le_bytes());
        out(&footer)
    }

    /// Offset and length of the index. `None` when `footer`, the last [`FOOTER_SIZE`] bytes of the file, is
    /// not the footer of a seal.
    pub fn locate(footer: &[u8]) -> Option<(u64, u32)> {
        (footer.len() == FOOTER_SIZE && footer[..8] == FOOTER_MAGIC)
            .then(|| (u64_at(footer, 16), u32_at(footer, 24)))
    }

    /// Reads the index and the footer after it, which together are `bytes`. `None` when they are damaged.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let footer_at = bytes.len().checked_sub(FOOTER_SIZE)?;
        let (index, footer) = bytes.split_at(footer_at);
        if u32_at(footer, 32) != crc32fast::hash(&bytes[..bytes.len() - 4]) {
            return None;
        }
        let mut slots = Vec::new();
        let mut rest = index;
        while let Some((head, tail)) = rest.split_first_chunk::<6>() {
            let (slot, count) = (u16::from_le_bytes([head[0], head[1]]), u32_at(head, 2) as usize);
            let offsets = tail.get(..count.checked_mul(4)?)?;
            slots.push((slot, offsets.as_chunks().0.iter().map(|four| u32::from_le_bytes(*four)).collect()));
            rest = &tail[offsets.len()..];
        }
        Some(Self { end_lsn: Lsn(u64_at(footer, 8)), records: u32_at(footer, 28), index: slots })
    }
}
