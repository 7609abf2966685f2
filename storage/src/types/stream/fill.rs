//! Decides where a stream's nodes end. Trimming with `~` removes whole nodes, so clients can observe node
//! boundaries. The boundaries match Redis's: deleted entries still count, and sizes are computed as for a
//! listpack.

use super::id::StreamId;
use crate::number::parse_i64;
use crate::types::limits::{STREAM_NODE_MAX_BYTES, STREAM_NODE_MAX_ENTRIES};

/// Tracks how full a stream's last node is. It counts all entries that were ever added to the node, including
/// deleted ones.
#[derive(Clone, Default)]
pub(super) struct Fill {
    /// The node's ID.
    base: StreamId,
    entries: usize,
    bytes: usize,
}

impl Fill {
    /// For a new node whose first entry has this ID and these fields.
    pub(super) fn new<P: AsRef<[u8]>>(base: StreamId, pairs: &[(P, P)]) -> Self {
        // Size of a listpack's header and terminator, plus the four small numbers that Redis stores in every
        // node.
        const EMPTY_BYTES: usize = 15;
        Self { base, entries: 0, bytes: EMPTY_BYTES + name_bytes(pairs) }
    }

    /// Whether the node with the ID `base` has room for an entry with `pairs`. Always `false` for an older
    /// node that has become the last one again through deletions.
    pub(super) fn has_room<P: AsRef<[u8]>>(&self, base: StreamId, pairs: &[(P, P)]) -> bool {
        let is_below = |value: usize, limit: usize| limit == 0 || value < limit;
        let more: usize = pairs.iter().map(|(name, value)| name.as_ref().len() + value.as_ref().len()).sum();
        base == self.base
            && is_below(self.bytes + more, STREAM_NODE_MAX_BYTES.get())
            && is_below(self.entries, STREAM_NODE_MAX_ENTRIES.get())
    }

    /// Counts an entry. `has_own_names`: its fields are not those of the node's first entry.
    pub(super) fn add<P: AsRef<[u8]>>(&mut self, id: StreamId, pairs: &[(P, P)], has_own_names: bool) {
        let distances = [id.ms.wrapping_sub(self.base.ms), id.seq.wrapping_sub(self.base.seq)];
        self.entries += 1;
        // The flags and the number of items take two bytes each.
        self.bytes += 4 + distances.map(|distance| integer_bytes(distance as i64)).iter().sum::<usize>();
        self.bytes += pairs.iter().map(|(_, value)| text_bytes(value.as_ref())).sum::<usize>();
        if has_own_names {
            self.bytes += 2 + name_bytes(pairs);
        }
    }
}

fn name_bytes<P: AsRef<[u8]>>(pairs: &[(P, P)]) -> usize {
    pairs.iter().map(|(name, _)| text_bytes(name.as_ref())).sum()
}

fn integer_bytes(number: i64) -> usize {
    match number {
        0..128 => 2,
        -0x1000..0x1000 => 3,
        -0x8000..0x8000 => 4,
        -0x80_0000..0x80_0000 => 5,
        -0x8000_0000..0x8000_0000 => 6,
        _ => 10,
    }
}

fn text_bytes(text: &[u8]) -> usize {
    match (parse_i64(text), text.len()) {
        (Some(number), _) => integer_bytes(number),
        (None, length @ ..64) => length + 2,
        (None, length @ ..126) => length + 3,
        (None, length @ ..4096) => length + 4,
        (None, length) => length + 7,
    }
}
