//! A list. A small list is one packed run (strings stored back to back). A large list is a sequence of packed
//! nodes of bounded size. Nodes may be shared with a copy of the list. A shared node is copied before it is
//! changed.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use super::deferred_free::free_later;
use super::heap_block::{HeapBlock, Kind, SmallOrLarge};
use super::limits::is_small_list;
use super::packed::{Items, Packed};
use super::relocation::{Progress, Relocation};
use super::tail_offsets::TailOffsets;

/// Maximum size of a node in bytes; a longer element gets a node of its own. This is half of Redis's 8 KiB,
/// because a push at the head moves all bytes of the node.
const NODE_BYTES_MAX: usize = 4 * 1024 - 16;
/// Maximum number of elements in a node, so that a linear scan of one node stays short.
pub(crate) const NODE_LEN_MAX: usize = 128;
/// When a pop removes more elements than this, the removed nodes are passed to [`free_later`].
const FEW_ELEMENTS: usize = 10_000;

/// An end of a list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ListEnd {
    /// The head, index 0.
    Left,
    /// The tail, index -1.
    Right,
}

/// A list.
pub struct List(SmallOrLarge<(), Nodes, u32>);

/// A node of a large list: packed elements and their number. The number is stored outside the packed block,
/// so that a search by index reads only the block that it looks for.
#[derive(Clone)]
struct Node {
    packed: Arc<Packed>,
    count: u32,
}

#[derive(Default)]
struct Nodes {
    nodes: VecDeque<Node>,
    length: usize,
    /// Total size of all nodes' packed elements, in bytes.
    bytes: usize,
    /// Offsets of the last elements of the last node.
    tail: TailOffsets,
    /// See [`List::node_numbers`].
    first_number: i64,
}

/// The elements of a node, as they were when the node was shared.
pub(crate) struct SharedNode(Arc<Packed>);

impl SharedNode {
    pub(crate) fn elements(&self) -> impl Iterator<Item = &[u8]> {
        self.0.items()
    }

    /// Memory of the elements, bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.0.memory_bytes()
    }
}

#[cfg(test)]
thread_local! {
    /// The number of nodes that lookups by index have skipped over.
    static NODES_PASSED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

impl Default for List {
    fn default() -> Self {
        Self(SmallOrLarge::small(Packed::empty()))
    }
}

fn is_full(packed: &Packed, item: &[u8]) -> bool {
    let count = packed.count();
    count >= NODE_LEN_MAX || (count > 0 && packed.len() + item.len() > NODE_BYTES_MAX)
}

fn copy_of(run: &Packed) -> Packed {
    Packed::new((), run.count() as u32, &[run.bytes()])
}

/// The elements of one packed node, from the last to the first.
fn items_rev(packed: &Packed) -> impl Iterator<Item = &[u8]> {
    packed.items().collect::<Vec<_>>().into_iter().rev()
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

    /// The blocks of packed elements that make up the list, from head to tail.
    fn runs(&self) -> impl DoubleEndedIterator<Item = &Packed> {
        let (one, many) = match self.0.view() {
            Kind::Small(packed) => (Some(packed), None),
            Kind::Large(nodes) => (None, Some(nodes.header().nodes.iter().map(|node| &*node.packed))),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }

    /// The element at `index` from the head; `None` beyond the end.
    pub fn get(&self, index: usize) -> Option<&[u8]> {
        match self.0.view() {
            Kind::Small(packed) => packed.item(index),
            Kind::Large(nodes) => {
                let nodes = nodes.header();
                if index + 1 == nodes.length
                    && let Some(last) = nodes.known_last()
                {
                    return Some(last);
                }
                let (node, place) = (index < nodes.length).then(|| nodes.locate(index))?;
                nodes.nodes[node].packed.item(place)
            }
        }
    }

    /// The elements from head to tail.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.runs().flat_map(|run| run.items())
    }

    /// The elements from tail to head.
    pub fn iter_rev(&self) -> impl Iterator<Item = &[u8]> {
        // Check the last element first, which needs no scan of its node. Reliable queues usually look for the
        // element that they pushed last.
        let last = match self.0.view() {
            Kind::Small(_) => None,
            Kind::Large(nodes) => nodes.header().known_last(),
        };
        last.into_iter().chain(self.runs().rev().flat_map(items_rev).skip(last.iter().len()))
    }

    /// `length` elements from `start` on, fewer when the list ends.
    pub fn range(&self, start: usize, length: usize) -> impl Iterator<Item = &[u8]> {
        let (first, place, rest) = match self.0.view() {
            Kind::Small(packed) => (Some(packed), start, None),
            Kind::Large(nodes) => {
                let nodes = nodes.header();
                let (node, place) =
                    if start < nodes.length { nodes.locate(start) } else { (nodes.nodes.len(), 0) };
                let after = (node + 1).min(nodes.nodes.len());
                (nodes.nodes.get(node).map(|node| &*node.packed), place, Some(nodes.nodes.range(after..)))
            }
        };
        let first: Option<Items<'_>> = first.map(|run| run.items());
        let rest = rest.into_iter().flatten().flat_map(|node| node.packed.items());
        first.into_iter().flatten().skip(place).chain(rest).take(length)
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
                let all = &large.header().nodes;
                let mut part = Nodes::default();
                while part.length < count {
                    let taken = part.nodes.len();
                    let is_left = end == ListEnd::Left;
                    let node = all[if is_left { taken } else { all.len() - 1 - taken }].clone();
                    part.length += node.count as usize;
                    part.bytes += node.packed.len();
                    part.nodes.insert(if is_left { taken } else { 0 }, node);
                }
                SmallOrLarge::large(HeapBlock::new(part, (), &[]))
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
    pub(crate) fn share_node(&self, number: i64) -> SharedNode {
        SharedNode(match self.0.view() {
            Kind::Small(packed) => Arc::new(copy_of(packed)),
            Kind::Large(large) => {
                let Nodes { first_number, nodes, .. } = large.header();
                nodes[(number - first_number) as usize].packed.clone()
            }
        })
    }

    /// If the node that contains the element at `index` is shared with a copy of the list, returns the node's
    /// memory in bytes. Otherwise returns 0.
    pub(crate) fn shared_bytes_at(&self, index: usize) -> usize {
        match self.0.view() {
            Kind::Large(large) if index < self.len() => {
                let nodes = large.header();
                let packed = &nodes.nodes[nodes.locate(index).0].packed;
                if Arc::strong_count(packed) > 1 { packed.memory_bytes() } else { 0 }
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

    /// Memory of the list in bytes, without `Self`.
    pub fn memory_bytes(&self) -> usize {
        match self.0.view() {
            Kind::Small(packed) => packed.memory_bytes(),
            Kind::Large(nodes) => {
                // Include the two reference counts of each node's `Arc`.
                let each =
                    size_of::<Node>() + size_of::<(usize, usize, Packed)>() + Packed::empty().memory_bytes();
                nodes.memory_bytes() + nodes.header().bytes + nodes.header().nodes.len() * each
            }
        }
    }
}

/// Removes the elements at these indexes, which must be ascending, from one packed node.
fn remove_from(packed: &mut Packed, places: impl Iterator<Item = usize>) {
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
    fn of(packed: Packed) -> Self {
        Self { count: packed.count() as u32, packed: Arc::new(packed) }
    }

    fn packed_mut(&mut self) -> &mut Packed {
        if Arc::strong_count(&self.packed) > 1 {
            self.packed = Arc::new(copy_of(&self.packed));
        }
        Arc::get_mut(&mut self.packed).expect("only the node's list can share it again")
    }

    fn into_packed(self) -> Packed {
        Arc::try_unwrap(self.packed).unwrap_or_else(|shared| copy_of(&shared))
    }
}

impl Nodes {
    /// Moves the nodes to newly allocated memory, except those that a copy of the list shares.
    fn relocate(&mut self, relocation: &mut Relocation) -> Progress {
        relocation.indexes(self.nodes.len(), |relocation, index| {
            let packed = &mut self.nodes[index].packed;
            if Arc::strong_count(packed) == 1 && relocation.admits(packed.memory_bytes()) {
                *packed = Arc::new(copy_of(packed));
            }
            Ok(())
        })?;
        relocation.queue(&mut self.nodes);
        Ok(())
    }

    /// The last element, if its offset is remembered.
    fn known_last(&self) -> Option<&[u8]> {
        Some(self.nodes.back()?.packed.item_at(self.tail.last()?))
    }

    /// The index of the node that has the element at `index`, and the element's index in that node. `index`
    /// must be below the length.
    fn locate(&self, index: usize) -> (usize, usize) {
        if index <= self.length / 2 {
            return self.locate_from_head(index);
        }
        let mut after = self.length;
        for (node, Node { count, .. }) in self.nodes.iter().enumerate().rev() {
            #[cfg(test)]
            NODES_PASSED.set(NODES_PASSED.get() + 1);
            after -= *count as usize;
            if index >= after {
                return (node, index - after);
            }
        }
        unreachable!("indexes are below the length")
    }

    fn locate_from_head(&self, index: usize) -> (usize, usize) {
        let mut left = index;
        for (passed, Node { count, .. }) in self.nodes.iter().enumerate() {
            #[cfg(test)]
            NODES_PASSED.set(NODES_PASSED.get() + 1);
            match left.checked_sub(*count as usize) {
                Some(less) => left = less,
                None => return (passed, left),
            }
        }
        unreachable!("indexes are below the length")
    }

    fn push(&mut self, end: ListEnd, item: &[u8]) {
        let is_only = self.nodes.len() <= 1;
        let node = match end {
            ListEnd::Left => self.nodes.front_mut(),
            ListEnd::Right => self.nodes.back_mut(),
        };
        match node {
            Some(node) if !is_full(&node.packed, item) => {
                let before = node.packed.len();
                match end {
                    ListEnd::Left => {
                        node.packed_mut().insert(0, item);
                        if is_only {
                            self.tail.forget();
                        }
                    }
                    ListEnd::Right => {
                        node.packed_mut().push(item);
                        self.tail.push(before);
                    }
                }
                node.count += 1;
                self.bytes += node.packed.len() - before;
            }
            _ => {
                let mut packed = Packed::empty();
                packed.push(item);
                let node = Node::of(packed);
                self.bytes += node.packed.len();
                match end {
                    ListEnd::Left => {
                        self.nodes.push_front(node);
                        self.first_number -= 1;
                    }
                    ListEnd::Right => {
                        self.nodes.push_back(node);
                        self.tail.forget();
                        self.tail.push(0);
                    }
                }
            }
        }
        self.length += 1;
    }

    /// Removes the list's last element, unless it is the only element of its node. Returns `false` if nothing
    /// was removed.
    fn pop_last(&mut self) -> bool {
        let Some(node) = self.nodes.back_mut().filter(|node| node.count > 1) else { return false };
        let before = node.packed.len();
        let start = self.tail.pop(&node.packed);
        node.packed_mut().remove_last_at(start);
        node.count -= 1;
        self.bytes -= before - start;
        self.length -= 1;
        true
    }

    fn pop(&mut self, end: ListEnd, count: usize) {
        if end == ListEnd::Right && count == 1 && self.pop_last() {
            return;
        }
        let mut left = count.min(self.length);
        self.length -= left;
        self.tail.forget();
        let mut garbage = Vec::new();
        let bytes_before = self.bytes;
        while left > 0 {
            let node = match end {
                ListEnd::Left => self.nodes.front_mut(),
                ListEnd::Right => self.nodes.back_mut(),
            };
            let Some(node) = node else { return };
            let there = node.count as usize;
            let before = node.packed.len();
            let here = left.min(there);
            left -= here;
            if here < there {
                node.packed_mut().remove(if end == ListEnd::Left { 0 } else { there - here }, here);
                node.count -= here as u32;
                self.bytes -= before - node.packed.len();
            } else {
                self.bytes -= before;
                self.first_number += i64::from(end == ListEnd::Left);
                let gone = match end {
                    ListEnd::Left => self.nodes.pop_front(),
                    ListEnd::Right => self.nodes.pop_back(),
                };
                garbage.extend(gone.filter(|_| count > FEW_ELEMENTS));
            }
        }
        if !garbage.is_empty() {
            free_later(garbage, bytes_before - self.bytes);
        }
        self.shrink_node_queue();
    }

    /// Frees memory of the queue of nodes when most nodes have been removed.
    fn shrink_node_queue(&mut self) {
        if self.nodes.capacity() > 64 && self.nodes.len() * 4 < self.nodes.capacity() {
            self.nodes.shrink_to(self.nodes.len() * 2);
        }
    }

    fn set(&mut self, index: usize, item: &[u8]) {
        let (node, place) = self.locate(index);
        self.tail.forget();
        let packed = self.nodes[node].packed_mut();
        let before = packed.len();
        packed.set(place, item);
        self.bytes = self.bytes + packed.len() - before;
        if packed.len() > NODE_BYTES_MAX {
            self.split(node);
        }
    }

    /// Splits a node that has become too large.
    fn split(&mut self, node: usize) {
        let mut at = node;
        while self.nodes[at].packed.len() > NODE_BYTES_MAX && self.nodes[at].count > 1 {
            let mut fit = 0;
            let mut bytes = 0;
            for item in self.nodes[at].packed.items() {
                bytes += item.len() + 2;
                if fit > 0 && bytes > NODE_BYTES_MAX {
                    break;
                }
                fit += 1;
            }
            let fit = fit.min(self.nodes[at].count as usize - 1);
            let tail = Node::of(self.nodes[at].packed_mut().split_off(fit));
            self.nodes[at].count = fit as u32;
            at += 1;
            self.nodes.insert(at, tail);
        }
    }

    fn insert(&mut self, index: usize, item: &[u8]) {
        if index == 0 {
            return self.push(ListEnd::Left, item);
        }
        if index == self.length {
            return self.push(ListEnd::Right, item);
        }
        let (mut node, mut place) = self.locate(index);
        self.tail.forget();
        if is_full(&self.nodes[node].packed, item) {
            if place > 0 {
                let tail = Node::of(self.nodes[node].packed_mut().split_off(place));
                self.nodes[node].count = place as u32;
                self.nodes.insert(node + 1, tail);
            }
            // The insertion point is now between two nodes. The element goes into the second node or, if that
            // is full, into a node of its own.
            if place > 0 {
                node += 1;
                place = 0;
            }
            if is_full(&self.nodes[node].packed, item) {
                let own = Node::of(Packed::of([item]));
                self.bytes += own.packed.len();
                self.length += 1;
                self.nodes.insert(node, own);
                return;
            }
        }
        let before = self.nodes[node].packed.len();
        self.nodes[node].packed_mut().insert(place, item);
        self.nodes[node].count += 1;
        self.bytes += self.nodes[node].packed.len() - before;
        self.length += 1;
    }

    fn remove(&mut self, indexes: &[u64]) {
        let Some(lowest) = indexes.first().map(|&index| index as usize) else { return };
        if lowest + 1 == self.length {
            return self.pop(ListEnd::Right, 1);
        }
        let (start, place) = self.locate(lowest);
        let mut rest = indexes;
        let mut first = lowest - place;
        let mut end = start;
        self.tail.forget();
        for node in self.nodes.range_mut(start..) {
            #[cfg(test)]
            NODES_PASSED.set(NODES_PASSED.get() + 1);
            end += 1;
            let count = node.count as usize;
            let here = rest.partition_point(|&index| (index as usize) < first + count);
            if here > 0 {
                let before = node.packed.len();
                let (gone, more) = rest.split_at(here);
                remove_from(node.packed_mut(), gone.iter().map(|&index| index as usize - first));
                node.count = node.packed.count() as u32;
                self.bytes -= before - node.packed.len();
                rest = more;
            }
            first += count;
            if rest.is_empty() {
                break;
            }
        }
        self.length -= indexes.len() - rest.len();
        self.drop_empty(start..end);
    }

    fn remove_equal(&mut self, end: ListEnd, count: usize, value: &[u8]) -> usize {
        let mut left = count;
        let mut unseen = 0..self.nodes.len();
        let mut places = Vec::new();
        let is_left = end == ListEnd::Left;
        self.tail.forget();
        while left > 0
            && let Some(index) = if is_left { unseen.next() } else { unseen.next_back() }
        {
            let node = &mut self.nodes[index];
            places.clear();
            places
                .extend(node.packed.items().enumerate().filter(|(_, item)| *item == value).map(|(at, _)| at));
            let here = places.len().min(left);
            let before = node.packed.len();
            if here > 0 {
                let gone = if is_left { &places[..here] } else { &places[places.len() - here..] };
                remove_from(node.packed_mut(), gone.iter().copied());
                node.count -= here as u32;
                self.bytes -= before - node.packed.len();
                left -= here;
            }
        }
        self.length -= count - left;
        self.drop_empty(if is_left { 0..unseen.start } else { unseen.end..self.nodes.len() });
        count - left
    }

    /// Removes those of these nodes that have no element.
    fn drop_empty(&mut self, Range { start, end }: Range<usize>) {
        let mut kept = start;
        for index in start..end {
            if self.nodes[index].count > 0 {
                self.nodes.swap(kept, index);
                kept += 1;
            }
        }
        self.nodes.drain(kept..end);
        self.shrink_node_queue();
    }
}

#[cfg(test)]
mod tests;
