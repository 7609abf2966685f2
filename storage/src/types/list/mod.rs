//! A list. A small list is one packed run (strings stored back to back). A large list is a sequence of packed
//! nodes of bounded size. Nodes may be shared with a copy of the list. A shared node is copied before it is
//! changed.
//!
//! With `maxdata`, the nodes in the middle of a large list are in cold files. The modules are listed in layer
//! order, lowest first.

/// A node, which is warm or cold.
mod node;
/// The nodes of a large list.
mod nodes;

use std::ops::Range;
use std::sync::Arc;

use super::heap_block::{HeapBlock, Kind, SmallOrLarge};
use super::limits::is_small_list;
use super::packed::Packed;
use super::relocation::{Progress, Relocation};
pub use node::Element;
use node::{NODE_BYTES_MAX, NodeElements, copy_of, is_full, remove_from};
pub(crate) use node::{NODE_LEN_MAX, Node, NodeReader};
pub use nodes::ListEnd;
use nodes::Nodes;

/// A list.
pub struct List(SmallOrLarge<(), Nodes, u32>);

impl Default for List {
    fn default() -> Self {
        Self(SmallOrLarge::small(Packed::empty()))
    }
}

impl List {
    /// Moves the list to newly allocated memory.
    pub(crate) fn relocate(&mut self, relocation: &mut Relocation) -> Progress {
        match self.0.view_mut() {
            Kind::Small(packed) => relocation.block(packed),
            Kind::Large(large) => {
                large.header_mut().relocate(relocation)?;
                relocation.block(large);
            }
        }
        Ok(())
    }

    /// Number of elements.
    pub fn len(&self) -> usize {
        match self.0.view() {
            Kind::Small(packed) => packed.count(),
            Kind::Large(nodes) => nodes.header().length,
        }
    }

    /// Whether the list has no element.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The encoding that OBJECT ENCODING reports.
    pub fn encoding(&self) -> &'static str {
        let bytes = match self.0.view() {
            Kind::Small(packed) => packed.len(),
            Kind::Large(nodes) => nodes.header().bytes,
        };
        // In a Redis listpack, each element takes one more byte, for backward traversal, and the list takes
        // seven more bytes.
        if is_small_list(self.len(), bytes + self.len() + 7) { "listpack" } else { "quicklist" }
    }

    /// The elements of each node with an index in `range`. A small list counts as one node. A cold node is
    /// read only when the iterator reaches it.
    #[inline]
    fn runs(&self, range: Range<usize>) -> impl DoubleEndedIterator<Item = NodeElements<'_>> {
        let mut reader = NodeReader::default();
        range.map(move |at| match self.0.view() {
            Kind::Small(packed) => NodeElements::Warm(packed.items()),
            Kind::Large(nodes) => reader.elements(&nodes.header().nodes[at]),
        })
    }

    fn node_count(&self) -> usize {
        match self.0.view() {
            Kind::Small(_) => 1,
            Kind::Large(nodes) => nodes.header().nodes.len(),
        }
    }

    /// The index of the node that has the element at `index`, and the element's index in that node. Beyond
    /// the end, the first number is that of all nodes.
    fn locate(&self, index: usize) -> (usize, usize) {
        match self.0.view() {
            _ if index >= self.len() => (self.node_count(), 0),
            Kind::Small(_) => (0, index),
            Kind::Large(nodes) => nodes.header().locate(index),
        }
    }

    /// The element at one end; `None` if the list is empty. It is never cold.
    pub fn at_end(&self, end: ListEnd) -> Option<&[u8]> {
        match (self.0.view(), end) {
            (Kind::Small(packed), ListEnd::Left) => packed.item(0),
            (Kind::Small(packed), ListEnd::Right) => packed.items().last(),
            (Kind::Large(nodes), ListEnd::Left) => nodes.header().nodes.front()?.packed().item(0),
            (Kind::Large(nodes), ListEnd::Right) => {
                let nodes = nodes.header();
                nodes.known_last().or_else(|| nodes.nodes.back()?.packed().items().last())
            }
        }
    }

    /// The element at `index` from the head; `None` beyond the end.
    pub fn get(&self, index: usize) -> Option<Element<'_>> {
        if index.checked_add(1) == Some(self.len()) {
            return self.at_end(ListEnd::Right).map(Element::Borrowed);
        }
        let (node, place) = self.locate(index);
        self.runs(node..self.node_count()).next()?.nth(place)
    }

    /// The elements from head to tail.
    pub fn iter(&self) -> impl Iterator<Item = Element<'_>> {
        self.runs(0..self.node_count()).flatten()
    }

    /// The elements from tail to head.
    pub fn iter_rev(&self) -> impl Iterator<Item = Element<'_>> {
        // Check the last element first, which needs no scan of its node. Reliable queues usually look for the
        // element that they pushed last.
        let last = match self.0.view() {
            Kind::Small(_) => None,
            Kind::Large(nodes) => nodes.header().known_last(),
        };
        let all = self.runs(0..self.node_count()).rev().flat_map(|run| Vec::from_iter(run).into_iter().rev());
        last.map(Element::Borrowed).into_iter().chain(all.skip(last.iter().len()))
    }

    /// `length` elements from `start` on, fewer when the list ends.
    pub fn range(&self, start: usize, length: usize) -> impl Iterator<Item = Element<'_>> {
        let (node, place) = self.locate(start);
        self.runs(node..self.node_count()).flatten().skip(place).take(length)
    }

    /// Bytes of the elements that are in cold files.
    #[inline]
    pub fn cold_bytes(&self) -> usize {
        match self.0.view() {
            Kind::Small(_) => 0,
            Kind::Large(nodes) => nodes.header().cold_bytes,
        }
    }

    /// The part of [`Self::cold_bytes`] that has to be read for the elements with these indexes.
    pub fn cold_bytes_in(&self, range: Range<usize>) -> usize {
        match self.0.view() {
            Kind::Large(large) if self.cold_bytes() > 0 && !range.is_empty() && range.end <= self.len() => {
                let nodes = large.header();
                let (first, last) = (nodes.locate(range.start).0, nodes.locate(range.end - 1).0);
                nodes.nodes.range(first..=last).map(Node::cold_bytes).sum()
            }
            Kind::Small(_) | Kind::Large(_) => 0,
        }
    }

    /// Whether the list has nodes that could be cold.
    pub(crate) fn has_middle(&self) -> bool {
        self.node_count() > 2
    }

    /// See [`Nodes::tend`].
    pub(crate) fn tend(&mut self, from: i64) -> Option<i64> {
        match self.0.view_mut() {
            Kind::Small(_) => None,
            Kind::Large(nodes) => nodes.header_mut().tend(from),
        }
    }

    /// A list with the same elements. It shares their memory with this one.
    pub(crate) fn copy(&self) -> Self {
        self.copy_end(ListEnd::Left, self.len())
    }

    /// As [`Self::copy`], for the `count` elements at one end. The list must have them.
    pub(crate) fn copy_end(&self, end: ListEnd, count: usize) -> Self {
        let mut copy = Self(match self.0.view() {
            Kind::Small(packed) => SmallOrLarge::small(copy_of(packed)),
            Kind::Large(large) => {
                SmallOrLarge::large(HeapBlock::new(large.header().copy_end(end, count), (), &[]))
            }
        });
        copy.pop(if end == ListEnd::Left { ListEnd::Right } else { ListEnd::Left }, copy.len() - count);
        copy
    }

    /// The range of numbers that identify the list's nodes. A node of a large list keeps its number as long
    /// as the list is changed only by pushes and pops.
    pub(crate) fn node_numbers(&self) -> Range<i64> {
        match self.0.view() {
            Kind::Small(_) => 0..1,
            Kind::Large(large) => {
                let Nodes { first_number, nodes, .. } = large.header();
                *first_number..first_number + nodes.len() as i64
            }
        }
    }

    /// Returns a shared reference to the node with this number, which must be in [`Self::node_numbers`].
    pub(crate) fn share_node(&self, number: i64) -> Node {
        match self.0.view() {
            Kind::Small(packed) => Node::of(copy_of(packed)),
            Kind::Large(large) => {
                let Nodes { first_number, nodes, .. } = large.header();
                nodes[(number - first_number) as usize].clone()
            }
        }
    }

    /// If the node that contains the element at `index` is shared with a copy of the list, returns the node's
    /// memory in bytes. Otherwise returns 0.
    pub(crate) fn shared_bytes_at(&self, index: usize) -> usize {
        match self.0.view() {
            Kind::Large(large) if index < self.len() => {
                let nodes = large.header();
                match &nodes.nodes[nodes.locate(index).0] {
                    Node::Warm { packed, .. } if Arc::strong_count(packed) > 1 => packed.memory_bytes(),
                    Node::Warm { .. } | Node::Cold { .. } => 0,
                }
            }
            Kind::Small(_) | Kind::Large(_) => 0,
        }
    }

    /// The nodes of the list; a small list becomes a large one first.
    fn make_large(&mut self) -> &mut Nodes {
        if let Kind::Small(packed) = self.0.view_mut() {
            let packed = std::mem::replace(packed, Packed::empty());
            let length = packed.count();
            let bytes = packed.len();
            let nodes = Nodes { nodes: [Node::of(packed)].into(), length, bytes, ..Nodes::default() };
            self.0 = SmallOrLarge::large(HeapBlock::new(nodes, (), &[]));
        }
        match self.0.view_mut() {
            Kind::Large(nodes) => nodes.header_mut(),
            Kind::Small(_) => unreachable!("made large just now"),
        }
    }

    /// Makes the list a small one again when no more than one node is left.
    fn make_small_if_possible(&mut self) {
        if let Kind::Large(nodes) = self.0.view_mut()
            && nodes.header().nodes.len() <= 1
        {
            let last = nodes.header_mut().nodes.pop_front();
            self.0 = SmallOrLarge::small(last.map_or_else(Packed::empty, Node::into_packed));
        }
    }

    pub(crate) fn push(&mut self, end: ListEnd, item: &[u8]) {
        match (self.0.view_mut(), end) {
            (Kind::Small(packed), ListEnd::Right) if !is_full(packed, item) => packed.push(item),
            (Kind::Small(packed), ListEnd::Left) if !is_full(packed, item) => packed.insert(0, item),
            _ => self.make_large().push(end, item),
        }
    }

    /// Removes `count` elements from one end, or all when there are fewer.
    pub(crate) fn pop(&mut self, end: ListEnd, count: usize) {
        match self.0.view_mut() {
            Kind::Small(packed) => {
                let count = count.min(packed.count());
                packed.remove(if end == ListEnd::Left { 0 } else { packed.count() - count }, count);
            }
            Kind::Large(nodes) => {
                nodes.header_mut().pop(end, count);
                self.make_small_if_possible();
            }
        }
    }

    /// Replaces the element at `index`, which must be below the length.
    pub(crate) fn set(&mut self, index: usize, item: &[u8]) {
        match self.0.view_mut() {
            Kind::Small(packed) if packed.count() == 1 || item.len() <= NODE_BYTES_MAX / 2 => {
                packed.set(index, item);
                if packed.len() > NODE_BYTES_MAX {
                    self.make_large().split(0);
                }
            }
            _ => {
                self.make_large().set(index, item);
                self.make_small_if_possible();
            }
        }
    }

    /// Inserts an element at `index`, which must not be beyond the length.
    pub(crate) fn insert(&mut self, index: usize, item: &[u8]) {
        match self.0.view_mut() {
            Kind::Small(packed) if !is_full(packed, item) => packed.insert(index, item),
            _ => self.make_large().insert(index, item),
        }
    }

    /// Removes the elements at these indexes, which must be ascending and below the length.
    pub(crate) fn remove(&mut self, indexes: &[u64]) {
        match self.0.view_mut() {
            Kind::Small(packed) => remove_from(packed, indexes.iter().map(|&index| index as usize)),
            Kind::Large(nodes) => {
                nodes.header_mut().remove(indexes);
                self.make_small_if_possible();
            }
        }
    }

    /// Removes up to `count` elements that equal `value`, those nearest to `end`. Returns their number.
    pub(crate) fn remove_equal(&mut self, end: ListEnd, count: usize, value: &[u8]) -> usize {
        let removed = self.make_large().remove_equal(end, count, value);
        self.make_small_if_possible();
        removed
    }

    /// Memory of the list in bytes, without `Self` and without [`Self::cold_bytes`].
    pub fn memory_bytes(&self) -> usize {
        match self.0.view() {
            Kind::Small(packed) => packed.memory_bytes(),
            Kind::Large(nodes) => {
                // Include the two reference counts of each node's `Arc`.
                let each =
                    size_of::<Node>() + size_of::<(usize, usize, Packed)>() + Packed::empty().memory_bytes();
                let Nodes { nodes: queue, bytes, cold_bytes, .. } = nodes.header();
                nodes.memory_bytes() + (bytes - cold_bytes) + queue.len() * each
            }
        }
    }
}

#[cfg(test)]
mod tests;
