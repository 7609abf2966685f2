//! FORMAT: a record of the log. All numbers are little endian.
//!
//! ```text
//!   0  length u32   of the whole record, header included
//!   4  crc32  u32   over bytes 8..length, xor a mix of the record's LSN: a record is valid only at its own LSN
//!   8  kind u8 | flags u8 | slot u16
//!  12  epoch u64 | slot sequence u64 | wall clock ms u64
//!  36  body
//! ```
//!
//! No other source file knows these byte offsets.

use std::ops::Range;

use holdfast_ids::{Epoch, Lsn, NEEDS_NEWER, SlotId, SlotSequence};

use super::crc::crc32;
use super::numbers::{u32_at, u64_at};
use crate::platform::sabotage::{self, Switch};

/// Size of a record's header, which precedes its body.
pub const RECORD_HEADER_SIZE: usize = 36;
/// Flag of a record: the next record belongs to the same group. A group is atomic.
pub const MORE_FOLLOWS: u8 = 1;
/// Size of the longest possible record. A greater length means damage.
pub const RECORD_SIZE_MAX: usize = 1 << 30;
/// The most bytes of log that are sent to another node in one piece. A frame of the bus has the same size
/// limit as a record, and needs some space for its own header.
pub const CHUNK_SIZE_MAX: usize = RECORD_SIZE_MAX - (1 << 20);
/// Maximum size of a key that can be written. Code that reads a mutation from the log has to hold one key and
/// one element in memory.
pub const KEY_BYTES_MAX: usize = 64 << 20;
/// Size of the longest element of a collection. A hash's field and its value together count as one element.
pub const ELEMENT_BYTES_MAX: usize = 896 << 20;

const FLAGS_AT: usize = 9;

const _: () = assert!(RECORD_HEADER_SIZE == 4 + 4 + 1 + 1 + 2 + 8 + 8 + 8);
const _: () = assert!(KEY_BYTES_MAX + ELEMENT_BYTES_MAX + (1 << 10) <= CHUNK_SIZE_MAX);

/// The kind of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RecordKind {
    /// Mutations of one slot.
    Mutations,
    /// The first record of a new master's epoch. The body is the master's node id.
    EpochStart,
    /// An entry of the metadata group's log. This crate does not interpret it.
    Metadata,
}

impl RecordKind {
    const fn code(self) -> u8 {
        match self {
            Self::Mutations => 1,
            Self::EpochStart => 2,
            Self::Metadata => 3,
        }
    }

    const fn from_code(code: u8) -> Option<Self> {
        match code {
            1 => Some(Self::Mutations),
            2 => Some(Self::EpochStart),
            3 => Some(Self::Metadata),
            _ => None,
        }
    }
}

/// The header of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecordHeader {
    /// The record's kind.
    pub kind: RecordKind,
    /// [`MORE_FOLLOWS`], and the number of the writer ([`crate::slots::writers`]).
    pub flags: u8,
    /// The slot that the record changes.
    pub slot: SlotId,
    /// The shard's epoch when the record was made.
    pub epoch: Epoch,
    /// The record's number within its slot.
    pub sequence: SlotSequence,
    /// When the record was made: milliseconds since 1970 on the master's wall clock.
    pub wall_clock_ms: u64,
}

/// A whole record that has been checked.
#[derive(Clone, Copy, Debug)]
pub struct RecordView<'a> {
    /// LSN at which the record begins.
    pub lsn: Lsn,
    /// Its header.
    pub header: RecordHeader,
    /// Its body.
    pub body: &'a [u8],
    /// All bytes of the record, including the header.
    pub bytes: &'a [u8],
}

impl RecordView<'_> {
    /// LSN at which the next record begins.
    pub fn end(&self) -> Lsn {
        self.lsn.advance(self.bytes.len() as u64)
    }
}

/// Why bytes are not a valid record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecordFault {
    /// There are only zeros, because the space was reserved and never written.
    #[error("no record begins here")]
    Empty,
    /// The bytes end before the record does. Holds the number of bytes that are needed.
    #[error("the record is cut short: {0} bytes are needed")]
    Short(usize),
    /// The record's length is impossible.
    #[error("the record's length {0} is impossible")]
    Length(u32),
    /// The CRC does not match.
    #[error("the record's CRC is {found:08x}, but the CRC computed from its bytes is {computed:08x}")]
    Crc {
        /// The CRC in the record.
        found: u32,
        /// The CRC computed from the record's bytes.
        computed: u32,
    },
    /// The CRC is right, but the contents are unknown: a newer version wrote the record.
    #[error("the record's kind {kind} or slot {slot} is not known to this version: {NEEDS_NEWER}")]
    Unknown {
        /// The record's kind as read.
        kind: u8,
        /// The record's slot as read.
        slot: u16,
    },
}

/// Hashes an LSN to 32 bits, which are combined with a record's CRC.
const fn mix(lsn: Lsn) -> u32 {
    (lsn.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32
}

/// Appends a record to `out`. Its CRC is not complete until [`finish_crcs`] has added the record's LSN.
pub fn encode_record(out: &mut Vec<u8>, header: &RecordHeader, body: &[u8]) {
    let start = out.len();
    out.reserve(RECORD_HEADER_SIZE + body.len());
    out.extend_from_slice(&[0; RECORD_HEADER_SIZE]);
    out.extend_from_slice(body);
    finish_record(&mut out[start..], header);
}

/// Fills in the header of a record. `record` must consist of [`RECORD_HEADER_SIZE`] free bytes followed by
/// the body. As in [`encode_record`], the CRC does not include the record's LSN yet.
pub fn finish_record(record: &mut [u8], header: &RecordHeader) {
    let length = record.len();
    assert!((RECORD_HEADER_SIZE..=RECORD_SIZE_MAX).contains(&length), "a record of {length} bytes");
    record[..4].copy_from_slice(&(length as u32).to_le_bytes());
    record[8] = header.kind.code();
    record[FLAGS_AT] = header.flags;
    record[10..12].copy_from_slice(&header.slot.number().to_le_bytes());
    record[12..20].copy_from_slice(&header.epoch.0.to_le_bytes());
    record[20..28].copy_from_slice(&header.sequence.0.to_le_bytes());
    record[28..RECORD_HEADER_SIZE].copy_from_slice(&header.wall_clock_ms.to_le_bytes());
    let crc = crc32(&record[8..]);
    record[4..8].copy_from_slice(&crc.to_le_bytes());
}

/// Completes the CRCs of encoded records that will be written from `lsn` on.
pub fn finish_crcs(records: &mut [u8], lsn: Lsn) {
    let mut at = 0;
    while let Some(length) = record_length(&records[at..]) {
        let crc = u32_at(records, at + 4) ^ mix(lsn.advance(at as u64));
        records[at + 4..at + 8].copy_from_slice(&crc.to_le_bytes());
        at += length;
    }
    debug_assert_eq!(at, records.len(), "only whole records get an LSN");
}

/// The length that the record at the beginning of `bytes` claims. It is not checked.
pub fn record_length(bytes: &[u8]) -> Option<usize> {
    bytes.first_chunk().map(|length| u32::from_le_bytes(*length) as usize)
}

/// Length of the group of records at the beginning of `bytes`; a single record is a group, too. `None` when
/// `bytes` ends before the group does. Only the lengths are checked.
pub fn group_length(bytes: &[u8]) -> Option<usize> {
    let mut at = 0;
    loop {
        let length = record_length(&bytes[at..])?;
        let record = bytes[at..].get(..length).filter(|_| length >= RECORD_HEADER_SIZE)?;
        at += length;
        if record[FLAGS_AT] & MORE_FOLLOWS == 0 {
            return Some(at);
        }
    }
}

/// Total length of the whole groups of records at the beginning of `bytes`.
pub(in crate::log) fn whole_groups(bytes: &[u8]) -> usize {
    let mut at = 0;
    while let Some(length) = group_length(&bytes[at..]) {
        at += length;
    }
    at
}

/// Total length of the whole records at the beginning of `bytes`, and whether the last of them ends its
/// group. Only the lengths are checked.
pub fn whole_records(bytes: &[u8]) -> (usize, bool) {
    let (mut at, mut ends_group) = (0, true);
    while let Some(length) = record_length(&bytes[at..])
        && length >= RECORD_HEADER_SIZE
        && let Some(record) = bytes[at..].get(..length)
    {
        at += length;
        ends_group = record[FLAGS_AT] & MORE_FOLLOWS == 0;
    }
    (at, ends_group)
}

/// The header of the record at the beginning of `bytes`, and the record's length. The CRC is not checked.
/// Returns `None` if the header or the length cannot be valid.
pub fn claimed_header(bytes: &[u8]) -> Option<(RecordHeader, usize)> {
    let header = bytes.first_chunk::<RECORD_HEADER_SIZE>()?;
    let length = u32_at(header, 0) as usize;
    let record = view(header, header, Lsn::ZERO).ok()?;
    (RECORD_HEADER_SIZE..=RECORD_SIZE_MAX).contains(&length).then_some((record.header, length))
}

/// The timestamp in the header of the record at the beginning of `bytes`. The record is not validated.
/// Returns `None` if `bytes` is too short to contain the timestamp.
pub fn claimed_wall_clock_ms(bytes: &[u8]) -> Option<u64> {
    bytes.first_chunk::<RECORD_HEADER_SIZE>().map(|header| u64_at(header, RECORD_HEADER_SIZE - 8))
}

/// The slot in the header of the record at the beginning of `bytes`. The record is not validated. Returns
/// `None` if `bytes` is too short to contain the slot.
pub fn record_slot(bytes: &[u8]) -> Option<u16> {
    bytes.get(10..12).map(|slot| u16::from_le_bytes([slot[0], slot[1]]))
}

/// Reads and checks the record at the beginning of `bytes`, which was written at `lsn`.
///
/// # Errors
/// When the bytes are not a valid record.
pub fn decode_record(bytes: &[u8], lsn: Lsn) -> Result<RecordView<'_>, RecordFault> {
    let Some(header) = bytes.first_chunk::<RECORD_HEADER_SIZE>() else {
        return Err(if bytes.iter().all(|&byte| byte == 0) {
            RecordFault::Empty
        } else {
            RecordFault::Short(RECORD_HEADER_SIZE)
        });
    };
    let claimed = u32_at(header, 0);
    let length = claimed as usize;
    if claimed == 0 && header.iter().all(|&byte| byte == 0) {
        return Err(RecordFault::Empty);
    }
    if !(RECORD_HEADER_SIZE..=RECORD_SIZE_MAX).contains(&length) {
        return Err(RecordFault::Length(claimed));
    }
    let Some(bytes) = bytes.get(..length) else { return Err(RecordFault::Short(length)) };
    let (found, computed) = (u32_at(header, 4), crc32(&bytes[8..]) ^ mix(lsn));
    if found != computed && !sabotage::is_on(Switch::TornTailKept) {
        return Err(RecordFault::Crc { found, computed });
    }
    view(header, bytes, lsn).map_err(|(kind, slot)| RecordFault::Unknown { kind, slot })
}

/// Size of the longest record that [`next_valid_record`] can find. Without this limit, long runs of damaged
/// bytes would be checksummed again and again.
pub const FOUND_RECORD_MAX: usize = 16 << 20;

/// The first of `offsets` in `bytes` at which a valid record begins. `lsn_at` converts an offset to an LSN.
/// The CRC includes the LSN, so a record that is found was written at this place.
pub fn next_valid_record(
    bytes: &[u8],
    mut offsets: Range<usize>,
    lsn_at: impl Fn(usize) -> Lsn,
) -> Option<usize> {
    let may_begin = |at: usize| {
        let Some(header) = bytes[at..].first_chunk::<RECORD_HEADER_SIZE>() else { return false };
        let length = u32_at(header, 0) as usize;
        (RECORD_HEADER_SIZE..=FOUND_RECORD_MAX.min(bytes.len() - at)).contains(&length)
            && RecordKind::from_code(header[8]).is_some()
            && SlotId::new(u16::from_le_bytes([header[10], header[11]])).is_some()
    };
    offsets.find(|&at| may_begin(at) && decode_record(&bytes[at..], lsn_at(at)).is_ok())
}

/// Reads the record at the beginning of `bytes`, which was written at `lsn`. [`decode_record`] must have
/// checked it before; it is not checked again.
///
/// # Panics
/// When `bytes` does not begin with a record that `decode_record` would accept.
pub fn view_checked_record(bytes: &[u8], lsn: Lsn) -> RecordView<'_> {
    let header = bytes.first_chunk::<RECORD_HEADER_SIZE>().expect("a checked record has a header");
    let record = bytes.get(..u32_at(header, 0) as usize).filter(|record| record.len() >= RECORD_HEADER_SIZE);
    let record = record.expect("a checked record is whole");
    view(header, record, lsn).expect("a checked record is of a known kind")
}

/// Interprets a complete record. If the record's kind or slot is unknown, the error contains both values.
fn view<'a>(
    header: &[u8; RECORD_HEADER_SIZE],
    bytes: &'a [u8],
    lsn: Lsn,
) -> Result<RecordView<'a>, (u8, u16)> {
    let (kind, slot) = (header[8], u16::from_le_bytes([header[10], header[11]]));
    let (Some(kind), Some(slot)) = (RecordKind::from_code(kind), SlotId::new(slot)) else {
        return Err((kind, slot));
    };
    let header = RecordHeader {
        kind,
        flags: header[9],
        slot,
        epoch: Epoch(u64_at(header, 12)),
        sequence: SlotSequence(u64_at(header, 20)),
        wall_clock_ms: u64_at(header, 28),
    };
    Ok(RecordView { lsn, header, body: &bytes[RECORD_HEADER_SIZE..], bytes })
}
