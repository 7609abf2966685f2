//! FORMAT of the log on disk: segment files, which are named after the LSN of their first record.
//!
//! ```text
//! segment file `<first LSN, 20 digits>.wal`
//!      0  header block, 4096 bytes         header.rs
//!   4096  records, back to back            record.rs; the record at LSN n begins at file offset 4096 + n - first LSN
//!         then zeros (space reserved), or in a full segment the seal, at the end of the file        seal.rs
//! ```
//!
//! The records are the same bytes on every member of the shard. The modules are listed in layer order, lowest
//! first.

/// Computes the CRC of a record.
mod crc;
/// Reads little-endian numbers.
mod numbers;
/// FORMAT: a record.
mod record;
/// FORMAT: the header block.
mod header;
/// The slot and file offset of each record in the active segment.
mod record_offsets;
/// Builds the index in a segment's seal.
mod seal_index;
/// FORMAT: the seal.
mod seal;

pub use header::{
    EpochHistory, HISTORY_MAX, HeaderFault, SEGMENT_HEADER_SIZE, SEGMENT_VERSION, SegmentHeader, Watermark,
    is_forgotten,
};
pub(super) use record::whole_groups;
pub use record::{
    CHUNK_SIZE_MAX, ELEMENT_BYTES_MAX, FOUND_RECORD_MAX, KEY_BYTES_MAX, MORE_FOLLOWS, RECORD_HEADER_SIZE,
    RECORD_SIZE_MAX, RecordFault, RecordHeader, RecordKind, RecordView, claimed_header,
    claimed_wall_clock_ms, decode_record, encode_record, finish_crcs, finish_record, group_length,
    next_valid_record, record_length, record_slot, view_checked_record, whole_records,
};
pub use record_offsets::RecordOffsets;
pub use seal::{FOOTER_SIZE, Seal};
pub use seal_index::Buffers as SealBuffers;

#[cfg(test)]
mod tests;
