//! Tracks the slot and file offset of each record in the active segment while records are written. This
//! information goes into the index in the segment's seal.

/// Number of records in one piece of the list. The list is split into pieces so that existing entries never
/// move when it grows. With a single vector, the worker that triggered a reallocation had to copy half a
/// million entries, into pages that the kernel had to clear first.
pub const PIECE: usize = 4096;

/// Slot and file offset of each record, in the order of the log.
#[derive(Debug, Default)]
pub struct RecordOffsets {
    pieces: Vec<Piece>,
}

/// Slots and offsets are in separate arrays, because as pairs each record would take 8 bytes instead of 6.
#[derive(Debug)]
struct Piece {
    count: usize,
    slots: Box<[u16; PIECE]>,
    offsets: Box<[u32; PIECE]>,
}

impl RecordOffsets {
    /// Adds a record of this slot at this file offset.
    pub fn push(&mut self, slot: u16, offset: u32) {
        match self.pieces.last_mut() {
            Some(Piece { count, slots, offsets }) if *count < PIECE => {
                slots[*count] = slot;
                offsets[*count] = offset;
                *count += 1;
            }
            _ => self.push_to_new_piece(slot, offset),
        }
    }

    #[cold]
    fn push_to_new_piece(&mut self, slot: u16, offset: u32) {
        self.pieces.push(Piece { count: 0, slots: Box::new([0; PIECE]), offsets: Box::new([0; PIECE]) });
        self.push(slot, offset);
    }

    /// Number of records.
    pub fn count(&self) -> usize {
        self.pieces.last().map_or(0, |last| (self.pieces.len() - 1) * PIECE + last.count)
    }

    /// Finds the first record that begins at or after `offset`. Returns the number of records before that
    /// record, and its file offset.
    pub fn first_from(&self, offset: u64) -> Option<(usize, u64)> {
        self.pieces().enumerate().find_map(|(piece, (_, offsets))| {
            let place = offsets.partition_point(|&known| u64::from(known) < offset);
            Some((piece * PIECE + place, u64::from(*offsets.get(place)?)))
        })
    }

    /// Keeps only the first `count` records.
    pub fn truncate(&mut self, count: usize) {
        self.pieces.truncate(count.div_ceil(PIECE));
        let before = self.pieces.len().saturating_sub(1) * PIECE;
        if let Some(last) = self.pieces.last_mut() {
            last.count = last.count.min(count - before);
        }
    }

    /// All records in order, one piece at a time. Each item consists of a slice with the records' slots and a
    /// slice with their file offsets.
    pub fn pieces(&self) -> impl Iterator<Item = (&[u16], &[u32])> {
        self.pieces.iter().map(|piece| (&piece.slots[..piece.count], &piece.offsets[..piece.count]))
    }
}

impl FromIterator<(u16, u32)> for RecordOffsets {
    fn from_iter<T: IntoIterator<Item = (u16, u32)>>(records: T) -> Self {
        let mut offsets = Self::default();
        records.into_iter().for_each(|(slot, offset)| offsets.push(slot, offset));
        offsets
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_returned_in_order() {
        for count in [0, 1, PIECE - 1, PIECE, PIECE + 1, 3 * PIECE] {
            let records: Vec<(u16, u32)> = (0..count).map(|n| ((n % 7) as u16, n as u32)).collect();
            let offsets: RecordOffsets = records.iter().copied().collect();
            assert_eq!(offsets.count(), count);
            let back = offsets.pieces().flat_map(|(slots, offsets)| slots.iter().zip(offsets));
            assert_eq!(back.map(|(&slot, &offset)| (slot, offset)).collect::<Vec<_>>(), records);
        }
    }

    #[test]
    fn records_are_found_by_offset_and_go_on_after_a_truncation() {
        for count in [0, 1, PIECE - 1, PIECE, PIECE + 1, 2 * PIECE] {
            let mut offsets: RecordOffsets = (1..=3 * PIECE as u32).map(|n| (0, 10 * n)).collect();
            let next = 10 * (count as u64 + 1);
            assert_eq!([next - 9, next].map(|offset| offsets.first_from(offset)), [Some((count, next)); 2]);
            offsets.truncate(count);
            assert_eq!((offsets.count(), offsets.first_from(next)), (count, None));
            offsets.push(0, next as u32 + 5);
            assert_eq!(offsets.first_from(next), Some((count, next + 5)));
        }
    }
}
