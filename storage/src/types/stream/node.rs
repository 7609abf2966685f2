//! A node of a stream: some consecutive entries, which are in memory (*warm*) or in a cold file.

use std::sync::Arc;

use super::id::StreamId;
use super::warm_node::{NodeBytes, StreamEntry, WarmNode, walk};
use crate::types::cold::Place;
use crate::types::relocation::{Progress, Relocation};

/// The memory of a [`Place`] behind an `Arc`, in bytes.
const PLACE_BYTES: usize = size_of::<Place>() + 2 * size_of::<usize>();

/// A node.
#[derive(Clone)]
pub(crate) enum Node {
    Warm(WarmNode),
    /// The fields of a [`WarmNode`], with a place instead of its bytes.
    Cold {
        count: u32,
        start: u32,
        place: Arc<Place>,
    },
}

const _: () = assert!(size_of::<Node>() == size_of::<WarmNode>());

/// An empty node, which stands in for a node while that is moved.
impl Default for Node {
    fn default() -> Self {
        Self::Warm(WarmNode::default())
    }
}

impl Node {
    /// Number of entries.
    pub(super) fn len(&self) -> usize {
        let (Self::Warm(WarmNode { count, .. }) | Self::Cold { count, .. }) = self;
        *count as usize
    }

    /// The entries. `base` is the node's ID. A cold node is read from its file.
    pub(crate) fn entries(&self, base: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        let (bytes, start) = match self {
            Self::Warm(node) => (NodeBytes::Warm(&node.bytes), node.start),
            Self::Cold { start, place, .. } => (NodeBytes::Read(place.read_shared()), *start),
        };
        walk(bytes, start, base).map(|(_, entry)| entry)
    }

    /// The node for a change. A cold node is read into memory first.
    #[inline]
    pub(super) fn warm(&mut self) -> &mut WarmNode {
        if let Self::Cold { count, start, place } = self {
            *self = Self::Warm(WarmNode { count: *count, start: *start, bytes: place.read() });
        }
        let Self::Warm(node) = self else { unreachable!("the node has been warmed") };
        node
    }

    /// The node that this one becomes when its bytes have been written to `place`.
    pub(super) fn cooled(&self, place: Place) -> Self {
        let (Self::Warm(WarmNode { count, start, .. }) | Self::Cold { count, start, .. }) = *self;
        Self::Cold { count, start, place: Arc::new(place) }
    }

    pub(super) fn place(&self) -> Option<&Place> {
        if let Self::Cold { place, .. } = self { Some(place) } else { None }
    }

    /// The size of the entries if they are cold, and otherwise 0.
    pub(super) fn cold_bytes(&self) -> usize {
        self.place().map_or(0, Place::len)
    }

    /// About how many bytes all entries take in a reply if they are cold, and otherwise 0. A reply repeats
    /// the field names, and the values that the node stores only once.
    pub(super) fn cold_reply_bytes(&self) -> usize {
        /// An entry's ID and the headers of its arrays.
        const FRAMING_BYTES: usize = 40;
        let Self::Cold { count, start, place } = self else { return 0 };
        place.len() + *count as usize * (FRAMING_BYTES + 2 * *start as usize)
    }

    /// Memory of the node, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + if let Self::Warm(node) = self { node.bytes.capacity() } else { PLACE_BYTES }
    }

    /// Moves the entries to newly allocated memory.
    pub(super) fn relocate(relocation: &mut Relocation, node: &mut Self) -> Progress {
        if let Self::Warm(node) = node {
            relocation.vec(&mut node.bytes);
        }
        Ok(())
    }
}
