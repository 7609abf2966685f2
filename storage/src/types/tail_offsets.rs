//! Remembers the byte offsets of the last elements in a list's last node. A node's elements are stored back
//! to back and can only be traversed from the front, so without the offsets each pop at the tail would
//! traverse the node twice. On nodes of 40 elements, these traversals took a seventh of RPOP's processor
//! time.

use super::packed::Packed;

/// Maximum number of offsets that are remembered, so one scan of the node serves this many pops.
const KNOWN_MAX: usize = 16;

/// Byte offsets of the last elements in a list's node, ascending.
#[derive(Clone, Debug, Default)]
pub(super) struct TailOffsets {
    starts: [u16; KNOWN_MAX],
    known: usize,
}

impl TailOffsets {
    /// Forgets all offsets, because the node may have changed elsewhere than at its end.
    pub(super) fn forget(&mut self) {
        self.known = 0;
    }

    /// Byte offset of the last element; `None` when it is not known.
    pub(super) fn last(&self) -> Option<usize> {
        Some(usize::from(self.starts[self.known.checked_sub(1)?]))
    }

    /// Notes that an element was added at the end, at this byte offset.
    pub(super) fn push(&mut self, start: usize) {
        // A node with more than one element is far shorter than 64 KiB, so the conversion should not fail.
        let Ok(start) = u16::try_from(start) else { return self.forget() };
        if self.known == KNOWN_MAX {
            self.starts.copy_within(1.., 0);
            self.known -= 1;
        }
        self.starts[self.known] = start;
        self.known += 1;
    }

    /// Returns the byte offset of the last element, which the caller then removes. Scans the node when the
    /// offset is not known.
    pub(super) fn pop(&mut self, run: &Packed) -> usize {
        if self.known == 0 {
            let mut at = 0;
            run.lengths().for_each(|length| {
                self.push(at);
                at += length;
            });
        }
        match self.last() {
            Some(start) => {
                self.known -= 1;
                start
            }
            None => run.start(run.count() - 1),
        }
    }

    /// For tests: compares the remembered offsets with the run.
    #[cfg(test)]
    pub(super) fn check(&self, run: &Packed) {
        let first = run.count() - self.known;
        let known = self.starts[..self.known].iter().map(|&start| usize::from(start));
        assert!(known.eq((first..run.count()).map(|index| run.start(index))));
    }
}
