//! A list. A small one is one packed run. A large one is a sequence of packed nodes of bounded size.

use std::collections::VecDeque;

use super::heap_block::{HeapBlock, Kind, SmallOrLarge};
use super::limits::is_small_list;
use super::packed::{Items, Packed};
use super::tail_offsets::TailOffsets;

/// Most bytes of a node; a longer element has a node of its own. Half of Redis's 8 KiB, because a push at the
/// head moves all bytes of the node.
const NODE_BYTES_MAX: usize = 4 * 1024 - 16;
/// Most elements of a node, so that a walk within one is short.
const NODE_LEN_MAX: usize = 128;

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

/// A packed run with its number of elements. The number is stored outside the run, so that a search by index
/// reads only the node that it looks for.
struct Node {
    packed: Packed,
    count: u32,
}

#[derive(Default)]
struct Nodes {
    nodes: VecDeque<Node>,
    length: usize,
    /// Bytes of all nodes' runs.
    bytes: usize,
    /// Offsets of the last elements of the last node.
    tail: TailOffsets,
}

/// The beginning of a node, from which a search by index can go on. Any change of the list invalidates it.
#[derive(Clone, Copy, Default)]
pub(crate) struct Bookmark {
    node: usize,
    index: usize,
}

#[cfg(test)]
thread_local! {
    /// Number of nodes that searches by index have passed.
    pub(crate) static NODES_PASSED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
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

/// A run's elements from the last to the first.
fn items_rev(packed: &Packed) -> impl Iterator<Item = &[u8]> {
    packed.items().collect::<Vec<_>>().into_iter().rev()
}

impl List {
    /// Moves the packed form to newly allocated memory.
    pub(crate) fn relocate(&mut self) {
        self.0.relocate_small();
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
        // In Redis's form an element takes one byte more, for walking backwards, and the list takes seven
        // more.
        if is_small_list(self.len(), bytes + self.len() + 7) { "listpack" } else { "quicklist" }
    }

    /// The packed runs, from head to tail.
    fn runs(&self) -> impl DoubleEndedIterator<Item = &Packed> {
        let (one, many) = match self.0.view() {
            Kind::Small(packed) => (Some(packed), None),
            Kind::Large(nodes) => (None, Some(nodes.header().nodes.iter().map(|node| &node.packed))),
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
        // Reliable queues look for the element that they pushed last, which needs no walk of its node.
        let last = match self.0.view() {
            Kind::Small(_) => None,
            Kind::Large(nodes) => nodes.header().known_last(),
        };
        last.into_iter().chain(self.runs().rev().flat_map(items_rev).skip(last.iter().len()))
    }

    /// `length` elements from `start` on, fewer when the list ends.
    pub fn range(&self, start: usize, length: usize) -> impl Iterator<Item = &[u8]> {
        self.range_after(&mut None, start, length)
    }

    /// As [`Self::range`]. The search for `start` begins at `bookmark`, which must not lie after `start`, and
    /// moves the bookmark to the node that it finds. So a walk in many steps passes each node once.
    pub(crate) fn range_after<'l>(
        &'l self,
        bookmark: &mut Option<Bookmark>,
        start: usize,
        length: usize,
    ) -> impl Iterator<Item = &'l [u8]> + use<'l> {
        let (first, place, rest) = match self.0.view() {
            Kind::Small(packed) => (Some(packed), start, None),
            Kind::Large(nodes) => {
                let nodes = nodes.header();
                let (node, place) = match *bookmark {
                    _ if start >= nodes.length => (nodes.nodes.len(), 0),
                    Some(from) => nodes.locate_after(from, start),
                    None => nodes.locate(start),
                };
                *bookmark = Some(Bookmark { node, index: start - place });
                let after = (node + 1).min(nodes.nodes.len());
                (nodes.nodes.get(node).map(|node| &node.packed), place, Some(nodes.nodes.range(after..)))
            }
        };
        let first: Option<Items<'_>> = first.map(|run| run.items());
        let rest = rest.into_iter().flatten().flat_map(|node| node.packed.items());
        first.into_iter().flatten().skip(place).chain(rest).take(length)
    }

    /// A list with the same elements, copied run by run.
    pub(crate) fn copy(&self) -> Self {
        let copy = |run: &Packed| Packed::new((), run.count() as u32, &[run.bytes()]);
        Self(match self.0.view() {
            Kind::Small(packed) => SmallOrLarge::small(copy(packed)),
            Kind::Large(large) => {
                let Nodes { length, bytes, ref tail, .. } = *large.header();
                let nodes = self.runs().map(|run| Node::of(copy(run))).collect();
                SmallOrLarge::large(HeapBlock::new(
                    Nodes { nodes, length, bytes, tail: tail.clone() },
                    (),
                    &[],
                ))
            }
        })
    }

    /// The nodes of the list; a small list becomes a large one first.
    fn make_large(&mut self) -> &mut Nodes {
        if let Kind::Small(packed) = self.0.view_mut() {
            let packed = std::mem::replace(packed, Packed::empty());
            let (length, bytes) = (packed.count(), packed.len());
            let nodes =
                Nodes { nodes: [Node::of(packed)].into(), length, bytes, tail: TailOffsets::default() };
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
            self.0 = SmallOrLarge::small(last.map_or_else(Packed::empty, |node| node.packed));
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

    /// Memory of the list in bytes, without `Self`.
    pub fn memory_bytes(&self) -> usize {
        match self.0.view() {
            Kind::Small(packed) => packed.memory_bytes(),
            Kind::Large(nodes) => {
                let each = size_of::<Node>() + Packed::empty().memory_bytes();
                nodes.memory_bytes() + nodes.header().bytes + nodes.header().nodes.len() * each
            }
        }
    }
}

/// Removes the elements at these indexes, which must be ascending, from one run.
fn remove_from(packed: &mut Packed, places: impl Iterator<Item = usize>) {
    let mut gone = places.peekable();
    let Some(first) = gone.next() else { return };
    if gone.peek().is_none() {
        return packed.remove(first, 1);
    }
    // To remove more than one, the run is written anew in one walk.
    let is_kept = |(place, item)| (place != first && gone.next_if_eq(&place).is_none()).then_some(item);
    let kept = Packed::of(packed.items().enumerate().filter_map(is_kept));
    *packed = kept;
}

impl Node {
    fn of(packed: Packed) -> Self {
        Self { count: packed.count() as u32, packed }
    }
}

impl Nodes {
    /// The last element, if its offset is remembered.
    fn known_last(&self) -> Option<&[u8]> {
        Some(self.nodes.back()?.packed.item_at(self.tail.last()?))
    }

    /// The index of the node that has the element at `index`, and the element's index in that node. `index`
    /// must be below the length.
    fn locate(&self, index: usize) -> (usize, usize) {
        if index <= self.length / 2 {
            return self.locate_after(Bookmark::default(), index);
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

    /// As [`Self::locate`], for an index that is not before `from`.
    fn locate_after(&self, from: Bookmark, index: usize) -> (usize, usize) {
        let mut left = index - from.index;
        for (passed, Node { count, .. }) in self.nodes.range(from.node..).enumerate() {
            #[cfg(test)]
            NODES_PASSED.set(NODES_PASSED.get() + 1);
            match left.checked_sub(*count as usize) {
                Some(less) => left = less,
                None => return (from.node + passed, left),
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
                        node.packed.insert(0, item);
                        if is_only {
                            self.tail.forget();
                        }
                    }
                    ListEnd::Right => {
                        node.packed.push(item);
                        self.tail.push(before);
                    }
                }
                node.count += 1;
                self.bytes += node.packed.len() - before;
            }
            _ => {
                let node = Node::of(Packed::of([item]));
                self.bytes += node.packed.len();
                match end {
                    ListEnd::Left => self.nodes.push_front(node),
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

    /// Removes the last element, if its node has others; `false` when nothing was removed.
    fn pop_last(&mut self) -> bool {
        let Some(node) = self.nodes.back_mut().filter(|node| node.count > 1) else { return false };
        let (before, start) = (node.packed.len(), self.tail.pop(&node.packed));
        node.packed.remove_last_at(start);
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
        while left > 0 {
            let node = match end {
                ListEnd::Left => self.nodes.front_mut(),
                ListEnd::Right => self.nodes.back_mut(),
            };
            let Some(node) = node else { return };
            let (there, before) = (node.count as usize, node.packed.len());
            let here = left.min(there);
            left -= here;
            if here < there {
                node.packed.remove(if end == ListEnd::Left { 0 } else { there - here }, here);
                node.count -= here as u32;
                self.bytes -= before - node.packed.len();
            } else {
                self.bytes -= before;
                match end {
                    ListEnd::Left => self.nodes.pop_front(),
                    ListEnd::Right => self.nodes.pop_back(),
                };
            }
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
        let packed = &mut self.nodes[node].packed;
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
            let (mut fit, mut bytes) = (0, 0);
            for item in self.nodes[at].packed.items() {
                bytes += item.len() + 2;
                if fit > 0 && bytes > NODE_BYTES_MAX {
                    break;
                }
                fit += 1;
            }
            let fit = fit.min(self.nodes[at].count as usize - 1);
            let tail = Node::of(self.nodes[at].packed.split_off(fit));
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
                let tail = Node::of(self.nodes[node].packed.split_off(place));
                self.nodes[node].count = place as u32;
                self.nodes.insert(node + 1, tail);
            }
            // The insertion point is between two nodes now. The element goes to the second, or to a node of
            // its own if that is full.
            if place > 0 {
                (node, place) = (node + 1, 0);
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
        self.nodes[node].packed.insert(place, item);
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
        let (mut rest, mut first, mut end) = (indexes, lowest - place, start);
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
                remove_from(&mut node.packed, gone.iter().map(|&index| index as usize - first));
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
mod tests {
    use super::*;

    /// Checks the invariants of the nodes.
    fn check(list: &List) {
        if let Kind::Large(nodes) = list.0.view() {
            let nodes = nodes.header();
            assert!(nodes.nodes.len() > 1, "a single node is a small list");
            nodes.tail.check(&nodes.nodes.back().unwrap().packed);
            assert_eq!(nodes.length, nodes.nodes.iter().map(|node| node.count as usize).sum::<usize>());
            assert_eq!(nodes.bytes, nodes.nodes.iter().map(|node| node.packed.len()).sum::<usize>());
            assert!(
                nodes.nodes.iter().all(|node| node.count as usize == node.packed.count() && node.count > 0)
            );
            assert!(
                nodes.nodes.iter().all(|node| node.count == 1 || node.packed.len() <= NODE_BYTES_MAX + 8)
            );
        }
    }

    #[test]
    fn a_list_behaves_like_a_deque() {
        for (seed, longest) in [(4, 300), (5, 12), (6, 6_000)] {
            let (mut list, mut model) = (List::default(), VecDeque::<Vec<u8>>::new());
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut most_nodes = 0;
            for step in 0..if cfg!(miri) { 200 } else { 12_000u32 } {
                // Grows, then shrinks, then grows.
                let growing = step / 4_000 % 2 == 0;
                let length = if rng.u8(..40) == 0 { rng.usize(..longest * 3) } else { rng.usize(..longest) };
                let item = vec![b'a' + (step % 26) as u8; length];
                let index = rng.usize(..=model.len());
                match rng.u8(..12) {
                    0 | 1 if growing => {
                        list.push(ListEnd::Left, &item);
                        model.push_front(item);
                    }
                    2 | 3 if growing => {
                        list.push(ListEnd::Right, &item);
                        model.push_back(item);
                    }
                    4 | 5 if growing => {
                        list.insert(index, &item);
                        model.insert(index, item);
                    }
                    6 | 7 if index < model.len() => {
                        list.set(index, &item);
                        model[index] = item;
                    }
                    8 if index + 3 < model.len() && (!growing || step % 4 == 0) => {
                        list.remove(&[index as u64, index as u64 + 1, index as u64 + 3]);
                        model.remove(index + 3);
                        model.drain(index..index + 2);
                    }
                    9 => {
                        let count = rng.usize(..if growing { 2 } else { 8 });
                        list.pop(ListEnd::Right, count);
                        model.truncate(model.len().saturating_sub(count));
                    }
                    10 if index < model.len() => {
                        list.remove(&[index as u64]);
                        model.remove(index);
                    }
                    _ => {
                        let count = rng.usize(..if growing { 2 } else { 8 }).min(model.len());
                        list.pop(ListEnd::Left, count);
                        model.drain(..count);
                    }
                }
                check(&list);
                most_nodes = most_nodes.max(list.runs().count());
                assert_eq!(list.len(), model.len());
                assert_eq!(list.get(index), model.get(index).map(Vec::as_slice));
                if step % 100 == 0 {
                    list = list.copy();
                    check(&list);
                    assert!(list.iter().eq(model.iter().map(Vec::as_slice)));
                    assert!(list.iter_rev().eq(model.iter().rev().map(Vec::as_slice)));
                    let expected = model.iter().skip(index).take(400).map(Vec::as_slice);
                    assert!(list.range(index, 400).eq(expected));
                }
            }
            assert!(cfg!(miri) || most_nodes > 2, "{most_nodes} nodes with items up to {longest}");
        }
    }

    #[test]
    fn elements_at_many_indexes_are_removed_at_once() {
        let mut list = List::default();
        (0..5_000u32).for_each(|number| list.push(ListEnd::Right, &number.to_le_bytes()));
        let gone: Vec<u64> = (0..5_000).filter(|index| index % 3 != 0).collect();
        list.remove(&gone);
        check(&list);
        assert!(list.iter().eq(
            (0..5_000u32).step_by(3).map(u32::to_le_bytes).collect::<Vec<_>>().iter().map(|item| &item[..])
        ));
        list.remove(&(0..list.len() as u64).collect::<Vec<_>>());
        assert!(list.is_empty() && matches!(list.0.view(), Kind::Small(_)));
    }

    #[test]
    fn a_removal_near_an_end_passes_only_the_nodes_at_that_end() {
        let mut list = List::default();
        (0..20_000u32).for_each(|number| list.push(ListEnd::Right, &number.to_le_bytes()));
        NODES_PASSED.set(0);
        for indexes in [&[19_999][..], &[19_990, 19_998], &[3]] {
            list.remove(indexes);
        }
        assert!(NODES_PASSED.get() <= 4, "{} nodes", NODES_PASSED.get());
        check(&list);
    }

    #[test]
    fn the_encoding_follows_the_bytes() {
        let mut list = List::default();
        (0..70).for_each(|_| list.push(ListEnd::Right, &[b'x'; 100]));
        assert_eq!(list.encoding(), "listpack");
        (0..20).for_each(|_| list.push(ListEnd::Left, &[b'x'; 100]));
        assert_eq!(list.encoding(), "quicklist");
        list.pop(ListEnd::Right, 60);
        assert_eq!(list.encoding(), "listpack");
    }
}
