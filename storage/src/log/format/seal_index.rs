//! Builds the index in a segment's seal; its bytes are described in [`super::seal`]. A counting sort groups
//! the records, which come in the order of the log, by slot. Only one piece of the index is in memory at a
//! time.
//!
//! [`super::seal`]: crate::log::format::seal

use std::ops::Range;

use holdfast_ids::SLOT_COUNT;

use super::record_offsets::{PIECE, RecordOffsets};

/// Size of one piece of the index in bytes. A single slot may need more.
const PIECE_BYTES: usize = 128 << 10;
/// Size of the slot number and the count in front of a slot's offsets.
const HEAD: usize = 6;

/// Preallocated buffers for building the index. Allocating them during sealing made the kernel clear two
/// megabytes of fresh pages at once. That took 4 to 7 ms in a virtual machine whose host had not backed the
/// pages yet.
pub struct Buffers {
    /// For each slot, first the number of its records, and later the position in the index at which its next
    /// offset is written.
    counts: Vec<u32>,
    piece: Vec<u8>,
}

impl Buffers {
    /// Allocates the memory and writes to all of it, so that the kernel provides its pages now.
    pub fn allocate() -> Self {
        let mut piece = vec![1; PIECE_BYTES + HEAD + 4 * PIECE];
        piece.clear();
        Self { counts: vec![1; usize::from(SLOT_COUNT)], piece }
    }
}

/// For each slot that has records, in ascending order, passes the slot number, the record count and the
/// records' offsets to `out`, a few hundred kilobytes at a time. `pause` is called periodically.
///
/// # Errors
/// When `out` returns an error.
pub fn encode<E>(
    records: &RecordOffsets,
    buffers: &mut Buffers,
    pause: &mut dyn FnMut(),
    out: &mut dyn FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let Buffers { counts, piece } = buffers;
    counts.fill(0);
    for (slots, _) in records.pieces() {
        slots.iter().for_each(|&slot| counts[usize::from(slot)] += 1);
        pause();
    }
    let mut next = 0;
    while let Some(slots) = next_slots(counts, next) {
        next = slots.end;
        if slots.len() == 1 {
            encode_one_slot(records, slots.start as u16, counts[slots.start], piece, pause, out)?;
        } else {
            encode_several_slots(records, slots.start, &mut counts[slots], piece, pause);
            out(piece)?;
        }
        pause();
    }
    Ok(())
}

/// The next slots from `from` on that fit into one piece together, or a single slot that needs more than one
/// piece. `None` when no more slots have records.
fn next_slots(counts: &[u32], from: usize) -> Option<Range<usize>> {
    let size = |slot: usize| if counts[slot] == 0 { 0 } else { HEAD + 4 * counts[slot] as usize };
    let first = (from..counts.len()).find(|&slot| counts[slot] > 0)?;
    let mut end = first + 1;
    let mut bytes = size(first);
    while end < counts.len() && bytes + size(end) <= PIECE_BYTES {
        bytes += size(end);
        end += 1;
    }
    Some(first..end)
}

/// Writes the index of a slot that fills a whole piece (output buffer) alone. The slot's offsets are already
/// sorted.
fn encode_one_slot<E>(
    records: &RecordOffsets,
    slot: u16,
    count: u32,
    piece: &mut Vec<u8>,
    pause: &mut dyn FnMut(),
    out: &mut dyn FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    piece.clear();
    piece.extend_from_slice(&slot.to_le_bytes());
    piece.extend_from_slice(&count.to_le_bytes());
    for (slots, offsets) in records.pieces() {
        let of_it = slots.iter().zip(offsets).filter(|(other, _)| **other == slot);
        of_it.for_each(|(_, offset)| piece.extend_from_slice(&offset.to_le_bytes()));
        if piece.len() >= PIECE_BYTES {
            out(piece)?;
            piece.clear();
        }
        pause();
    }
    out(piece)
}

/// Fills `piece` with the index of several slots, beginning with `first`. `counts` contains the number of
/// records of each of them, and is overwritten.
fn encode_several_slots(
    records: &RecordOffsets,
    first: usize,
    counts: &mut [u32],
    piece: &mut Vec<u8>,
    pause: &mut dyn FnMut(),
) {
    piece.clear();
    for (slot, place) in (first..).zip(&mut *counts).filter(|(_, count)| **count > 0) {
        let count = *place;
        piece.extend_from_slice(&(slot as u16).to_le_bytes());
        piece.extend_from_slice(&count.to_le_bytes());
        // From here on, `place` is where the slot's next offset goes.
        *place = piece.len() as u32;
        piece.resize(piece.len() + 4 * count as usize, 0);
    }
    for (slots, offsets) in records.pieces() {
        for (&slot, offset) in slots.iter().zip(offsets) {
            if let Some(place) = counts.get_mut(usize::from(slot).wrapping_sub(first)) {
                piece[*place as usize..][..4].copy_from_slice(&offset.to_le_bytes());
                *place += 4;
            }
        }
        pause();
    }
}
