//! Damaged places in the log.

use std::ops::Range;
use std::path::PathBuf;

use holdfast_ids::Lsn;

/// Which part of a segment is damaged.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DamagedPart {
    /// The header, or the epoch history in it. It can be rebuilt from the rest of the log.
    Header,
    /// One of the two durable watermarks. The other one is valid.
    Watermark,
    /// Records are damaged. The bytes in this range are lost on this node; only another member of the shard
    /// can provide them.
    Records(Range<Lsn>),
    /// The index and footer at the end. They can be made again from the records.
    Seal,
}

/// One damaged place.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SegmentDamage {
    /// The damaged file.
    pub path: PathBuf,
    /// Offset in the file.
    pub offset: u64,
    /// The damaged part.
    pub part: DamagedPart,
    /// The slot of the first damaged record; `None` when the segment's index does not say.
    pub slot: Option<u16>,
    /// What is wrong.
    pub what: String,
}

impl std::fmt::Display for SegmentDamage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}, offset {}", self.path.display(), self.offset)?;
        match &self.part {
            DamagedPart::Header => write!(f, " (header)")?,
            DamagedPart::Watermark => write!(f, " (durable watermark)")?,
            DamagedPart::Records(lost) => {
                write!(f, " (LSN {} to {}, slot ", lost.start, lost.end)?;
                match self.slot {
                    Some(slot) => write!(f, "{slot})")?,
                    None => write!(f, "?)")?,
                }
            }
            DamagedPart::Seal => write!(f, " (index)")?,
        }
        write!(f, ": {}", self.what)
    }
}
