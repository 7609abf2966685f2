//! A node of a large list: some packed elements, which are in memory (*warm*) or in a cold file.

use std::borrow::Cow;
use std::sync::Arc;

use crate::types::cold::Place;
use crate::types::packed::{Items, Packed};

/// Maximum size of a node in bytes; a longer element gets a node of its own. This is half of Redis's 8 KiB,
/// because a push at the head moves all bytes of the node.
pub(super) const NODE_BYTES_MAX: usize = 4 * 1024 - 16;
/// Maximum number of elements in a node, so that a linear scan of one node stays short.
pub(crate) const NODE_LEN_MAX: usize = 128;

/// An element of a list. It is owned if it was read from a cold file. So reading a list leaves nothing behind
/// in memory, however long the list is.
pub type Element<'a> = Cow<'a, [u8]>;

/// A node. The number of its elements is stored outside the packed block, so that a search by index reads
/// only the block that it looks for. A clone shares the elements.
#[derive(Clone)]
pub(crate) enum Node {
    Warm {
        packed: Arc<Packed>,
        count: u8,
    },
    /// The packed elements are `length` bytes of `place`, from `start` on.
    Cold {
        place: Arc<Place>,
        count: u8,
        start: u16,
        length: u32,
    },
}

const _: () = assert!(size_of::<Node>() == 16 && NODE_LEN_MAX <= u8::MAX as usize);

pub(super) fn is_full(packed: &Packed, item: &[u8]) -> bool {
    let count = packed.count();
    count >= NODE_LEN_MAX || (count > 0 && packed.len() + item.len() > NODE_BYTES_MAX)
}

pub(super) fn copy_of(run: &Packed) -> Packed {
    Packed::new((), run.count() as u32, &[run.bytes()])
}

/// Removes the elements at these indexes, which must be ascending, from one packed node.
pub(super) fn remove_from(packed: &mut Packed, places: impl Iterator<Item = usize>) {
    let mut gone = places.peekable();
    let Some(first) = gone.next() else { return };
    if gone.peek().is_none() {
        return packed.remove(first, 1);
    }
    // To remove more than one element, rewrite the node in a single pass.
    let is_kept = |(place, item)| (place != first && gone.next_if_eq(&place).is_none()).then_some(item);
    let kept = Packed::of(packed.items().enumerate().filter_map(is_kept));
    *packed = kept;
}

impl Node {
    pub(super) fn of(packed: Packed) -> Self {
        Self::Warm { count: packed.count() as u8, packed: Arc::new(packed) }
    }

    /// The number of elements.
    #[inline]
    pub(super) fn count(&self) -> usize {
        let (Self::Warm { count, .. } | Self::Cold { count, .. }) = self;
        usize::from(*count)
    }

    /// The size of the packed elements, in bytes.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Warm { packed, .. } => packed.len(),
            Self::Cold { length, .. } => *length as usize,
        }
    }

    /// [`Self::bytes`] if the node is cold, and otherwise 0.
    #[inline]
    pub(super) fn cold_bytes(&self) -> usize {
        if let Self::Cold { length, .. } = self { *length as usize } else { 0 }
    }

    /// Memory of the elements, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        if let Self::Warm { packed, .. } = self { packed.memory_bytes() } else { 0 }
    }

    pub(super) fn place(&self) -> Option<&Arc<Place>> {
        if let Self::Cold { place, .. } = self { Some(place) } else { None }
    }

    /// The elements of a node that must be warm.
    #[inline]
    pub(super) fn packed(&self) -> &Packed {
        let Self::Warm { packed, .. } = self else { unreachable!("the node has been warmed") };
        packed
    }

    #[cfg(test)]
    pub(crate) fn warm_items(&self) -> Items<'_> {
        self.packed().items()
    }

    /// Changes the elements of a node that must be warm. Elements that a clone shares are copied first.
    #[inline]
    pub(super) fn change<R>(&mut self, change: impl FnOnce(&mut Packed) -> R) -> R {
        let Self::Warm { packed, count } = self else { unreachable!("the node has been warmed") };
        if Arc::strong_count(packed) > 1 {
            *packed = Arc::new(copy_of(packed));
        }
        let packed = Arc::get_mut(packed).expect("only the node's list can share it again");
        let result = change(packed);
        *count = packed.count() as u8;
        result
    }

    /// The elements of a node that must be warm.
    pub(super) fn into_packed(self) -> Packed {
        let Self::Warm { packed, .. } = self else { unreachable!("the node has been warmed") };
        Arc::try_unwrap(packed).unwrap_or_else(|shared| copy_of(&shared))
    }
}

/// Reads nodes. It keeps the last place that it has read, because neighbouring nodes share their place.
#[derive(Default)]
pub(crate) struct NodeReader(Option<Box<(Arc<Place>, Vec<u8>)>>);

impl NodeReader {
    /// The packed elements of a node.
    pub(super) fn bytes<'a>(&'a mut self, node: &'a Node) -> &'a [u8] {
        match node {
            Node::Warm { packed, .. } => packed.bytes(),
            Node::Cold { place, start, length, .. } => {
                self.0.take_if(|last| !Arc::ptr_eq(&last.0, place));
                let (_, bytes) = &**self.0.get_or_insert_with(|| Box::new((place.clone(), place.read())));
                &bytes[usize::from(*start)..][..*length as usize]
            }
        }
    }

    /// The elements of a node, which are valid until the next call.
    pub(crate) fn items<'a>(&'a mut self, node: &'a Node) -> Items<'a> {
        Items::of(self.bytes(node), node.count())
    }

    /// The elements of a node.
    #[inline]
    pub(super) fn elements<'a>(&mut self, node: &'a Node) -> NodeElements<'a> {
        match node {
            Node::Warm { packed, .. } => NodeElements::Warm(packed.items()),
            Node::Cold { .. } => self.cold_elements(node),
        }
    }

    #[cold]
    fn cold_elements(&mut self, node: &Node) -> NodeElements<'static> {
        NodeElements::Cold(Vec::from_iter(self.items(node).map(<[u8]>::to_vec)).into_iter())
    }
}

/// The elements of one node, from the first to the last.
pub(super) enum NodeElements<'a> {
    Warm(Items<'a>),
    Cold(std::vec::IntoIter<Vec<u8>>),
}

impl<'a> Iterator for NodeElements<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        match self {
            Self::Warm(items) => items.next().map(Cow::Borrowed),
            Self::Cold(elements) => elements.next().map(Cow::Owned),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match self {
            Self::Warm(items) => items.size_hint(),
            Self::Cold(elements) => elements.size_hint(),
        }
    }
}
