//! The reasons why a record of the log cannot be applied to a slot.

use holdfast_ids::{Lsn, SlotId, SlotSequence};

use crate::apply::ApplyError;
use crate::mutation::DecodeError;

/// A record of the log does not fit the slot's state. Heavy load cannot cause that.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReplayError {
    /// A record of the slot is missing.
    #[error(
        "slot {slot}: record with sequence {found} at LSN {lsn} follows sequence {known}; records are missing between them"
    )]
    Gap {
        /// The slot.
        slot: SlotId,
        /// Sequence of the slot's newest known record.
        known: SlotSequence,
        /// Sequence of the record that was to be applied.
        found: SlotSequence,
        /// Where the record begins.
        lsn: Lsn,
    },
    /// The record's body cannot be read.
    #[error("slot {slot}, LSN {lsn}: {source}")]
    Body {
        /// The slot.
        slot: SlotId,
        /// Where the record begins.
        lsn: Lsn,
        /// Which mutation, and the decoder's message.
        source: DecodeError,
    },
    /// A record cannot be read back from the log or from a temporary file.
    #[error("the record at LSN {lsn} cannot be read back from the disk: {why}")]
    Unreadable {
        /// Where the record begins.
        lsn: Lsn,
        /// The operating system's message.
        why: String,
    },
    /// A mutation contradicts the state.
    #[error("slot {slot}, LSN {lsn}: {source}")]
    Apply {
        /// The slot.
        slot: SlotId,
        /// Where the record begins.
        lsn: Lsn,
        /// How the mutation contradicts the state.
        source: ApplyError,
    },
}

impl ReplayError {
    /// Whether a newer version of holdfast has written the record. Such an error must never cause data to be
    /// discarded.
    pub fn is_newer(&self) -> bool {
        match self {
            Self::Body { source, .. } => source.is_newer,
            Self::Apply { source, .. } => source.is_newer(),
            Self::Gap { .. } | Self::Unreadable { .. } => false,
        }
    }
}
