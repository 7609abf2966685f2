//! The nodes of a large list. These rules hold between two operations:
//!
//! * The first and the last node are warm, so pushes never read the disk.
//! * Cold nodes that share a place are neighbours, and they are warmed together. So a list needs all bytes
//!   of each of its places.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use super::node::{NODE_BYTES_MAX, Node, NodeReader, copy_of, is_full, remove_from};
use crate::types::cold::{self, Sizes};
use crate::types::deferred_free::free_later;
use crate::types::packed::Packed;
use crate::types::relocation::{Progress, Relocation};
use crate::types::tail_offsets::TailOffsets;

/// When a pop removes more elements than this, the removed nodes are passed to [`free_later`].
const FEW_ELEMENTS: usize = 10_000;
/// The most bytes in a place that has several nodes. A place is read as a whole.
const PLACE_BYTES_MAX: usize = u16::MAX as usize;
/// One operation moves about this many bytes at most between memory and disk, unless it has to change more.
const STEP_BYTES: usize = 1 << 20;
/// Passing over a cold node takes about as long as moving this many bytes.
const SKIP_BYTES: usize = 64;

/// An end of a list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ListEnd {
    /// The head, index 0.
    Left,
    /// The tail, index -1.
    Right,
}

#[derive(Default)]
pub(super) struct Nodes {
    pub(super) nodes: VecDeque<Node>,
    /// The number of elements.
    pub(super) length: usize,
    /// Total size of all nodes' packed elements, in bytes.
    pub(super) bytes: usize,
    /// The part of `bytes` that is cold.
    pub(super) cold_bytes: usize,
    /// Offsets of the last elements of the last node.
    pub(super) tail: TailOffsets,
    /// The number of the first node. A node keeps its number as long as the list is changed only by pushes
    /// and pops.
    pub(super) first_number: i64,
}

#[cfg(test)]
thread_local! {
    /// The number of nodes that lookups by index have skipped over.
    pub(super) static NODES_PASSED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

impl Nodes {
    /// Moves the warm nodes to newly allocated memory, except those that a copy of the list shares.
    pub(super) fn relocate(&mut self, relocation: &mut Relocation) -> Progress {
        relocation.indexes(self.nodes.len(), |relocation, index| {
            if let Node::Warm { packed, .. } = &mut self.nodes[index]
                && Arc::strong_count(packed) == 1
                && relocation.admits(packed.memory_bytes())
            {
                *packed = Arc::new(copy_of(packed));
            }
            Ok(())
        })?;
        relocation.queue(&mut self.nodes);
        Ok(())
    }

    /// The last element, if its offset is remembered.
    pub(super) fn known_last(&self) -> Option<&[u8]> {
        Some(self.nodes.back()?.packed().item_at(self.tail.last()?))
    }

    /// The index of the node that has the element at `index`, and the element's index in that node. `index`
    /// must be below the length.
    pub(super) fn locate(&self, index: usize) -> (usize, usize) {
        if index <= self.length / 2 {
            return self.locate_from_head(index);
        }
        let mut after = self.length;
        for (at, node) in self.nodes.iter().enumerate().rev() {
            #[cfg(test)]
            NODES_PASSED.set(NODES_PASSED.get() + 1);
            after -= node.count();
            if index >= after {
                return (at, index - after);
            }
        }
        unreachable!("indexes are below the length")
    }

    fn locate_from_head(&self, index: usize) -> (usize, usize) {
        let mut left = index;
        for (passed, node) in self.nodes.iter().enumerate() {
            #[cfg(test)]
            NODES_PASSED.set(NODES_PASSED.get() + 1);
            match left.checked_sub(node.count()) {
                Some(less) => left = less,
                None => return (passed, left),
            }
        }
        unreachable!("indexes are below the length")
    }

    /// Changes the elements of one node, which is warmed first if necessary.
    #[inline]
    fn change(&mut self, at: usize, change: impl FnOnce(&mut Packed)) {
        self.warm(at);
        let (before, after) = self.nodes[at].change(|packed| {
            let before = packed.len();
            change(packed);
            (before, packed.len())
        });
        self.bytes = self.bytes + after - before;
    }

    /// The nodes that contain the `count` elements at one end, and perhaps some more elements. They share
    /// their contents with these nodes.
    pub(super) fn copy_end(&self, end: ListEnd, count: usize) -> Self {
        let mut part = Self::default();
        while part.length < count {
            let taken = part.nodes.len();
            let is_left = end == ListEnd::Left;
            let node = self.nodes[if is_left { taken } else { self.nodes.len() - 1 - taken }].clone();
            part.length += node.count();
            part.bytes += node.bytes();
            part.cold_bytes += node.cold_bytes();
            part.nodes.insert(if is_left { taken } else { 0 }, node);
        }
        part.after_removal();
        part
    }

    pub(super) fn push(&mut self, end: ListEnd, item: &[u8]) {
        let is_only = self.nodes.len() <= 1;
        let node = match end {
            ListEnd::Left => self.nodes.front_mut(),
            ListEnd::Right => self.nodes.back_mut(),
        };
        self.length += 1;
        let Some(node) = node.filter(|node| !is_full(node.packed(), item)) else {
            return self.push_node(end, item);
        };
        node.change(|packed| {
            let before = packed.len();
            match end {
                ListEnd::Left => {
                    packed.insert(0, item);
                    if is_only {
                        self.tail.forget();
                    }
                }
                ListEnd::Right => {
                    packed.push(item);
                    self.tail.push(before);
                }
            }
            self.bytes += packed.len() - before;
        });
    }

    fn push_node(&mut self, end: ListEnd, item: &[u8]) {
        let mut packed = Packed::empty();
        packed.push(item);
        self.bytes += packed.len();
        match end {
            ListEnd::Left => {
                self.nodes.push_front(Node::of(packed));
                self.first_number -= 1;
            }
            ListEnd::Right => {
                self.nodes.push_back(Node::of(packed));
                self.tail.forget();
                self.tail.push(0);
            }
        }
        self.cool(end);
    }

    /// Removes the list's last element, unless it is the only element of its node. Returns `false` if nothing
    /// was removed.
    fn pop_last(&mut self) -> bool {
        let Some(node) = self.nodes.back_mut().filter(|node| node.count() > 1) else { return false };
        node.change(|packed| {
            let start = self.tail.pop(packed);
            self.bytes -= packed.len() - start;
            packed.remove_last_at(start);
        });
        self.length -= 1;
        true
    }

    /// Removes `count` elements from one end. Whole nodes are dropped without being read.
    pub(super) fn pop(&mut self, end: ListEnd, count: usize) {
        if end == ListEnd::Right && count == 1 && self.pop_last() {
            return;
        }
        let mut left = count.min(self.length);
        self.length -= left;
        self.tail.forget();
        let mut garbage = Vec::new();
        let bytes_before = self.bytes - self.cold_bytes;
        while left > 0 {
            let at = if end == ListEnd::Left { 0 } else { self.nodes.len() - 1 };
            let there = self.nodes[at].count();
            let here = left.min(there);
            left -= here;
            if here < there {
                self.change(at, |packed| {
                    packed.remove(if end == ListEnd::Left { 0 } else { there - here }, here)
                });
            } else {
                self.first_number += i64::from(end == ListEnd::Left);
                let gone = match end {
                    ListEnd::Left => self.nodes.pop_front(),
                    ListEnd::Right => self.nodes.pop_back(),
                };
                self.bytes -= gone.as_ref().map_or(0, Node::bytes);
                self.cold_bytes -= gone.as_ref().map_or(0, Node::cold_bytes);
                garbage.extend(gone.filter(|_| count > FEW_ELEMENTS));
            }
        }
        if !garbage.is_empty() {
            let bytes = bytes_before.saturating_sub(self.bytes - self.cold_bytes) + size_of_val(&*garbage);
            free_later(garbage, bytes);
        }
        self.after_removal();
    }

    /// Warms the new ends, and frees memory of the queue of nodes when most nodes have been removed.
    #[inline]
    fn after_removal(&mut self) {
        if self.cold_bytes > 0 {
            self.warm(0);
            self.warm(self.nodes.len() - 1);
        }
        if self.nodes.capacity() > 64 && self.nodes.len() * 4 < self.nodes.capacity() {
            self.nodes.shrink_to(self.nodes.len() * 2);
        }
    }

    pub(super) fn set(&mut self, index: usize, item: &[u8]) {
        let (node, place) = self.locate(index);
        self.tail.forget();
        self.change(node, |packed| packed.set(place, item));
        self.split(node);
        self.cool_near(node);
    }

    /// Splits a warm node if it has become too large.
    pub(super) fn split(&mut self, node: usize) {
        let mut at = node;
        while self.nodes[at].bytes() > NODE_BYTES_MAX && self.nodes[at].count() > 1 {
            let mut fit = 0;
            let mut bytes = 0;
            for item in self.nodes[at].packed().items() {
                bytes += item.len() + 2;
                if fit > 0 && bytes > NODE_BYTES_MAX {
                    break;
                }
                fit += 1;
            }
            self.split_at(at, fit.min(self.nodes[at].count() - 1));
            at += 1;
        }
    }

    /// Moves the elements of a warm node from `place` on into a new node behind it.
    fn split_at(&mut self, node: usize, place: usize) {
        let tail = self.nodes[node].change(|packed| packed.split_off(place));
        self.nodes.insert(node + 1, Node::of(tail));
    }

    pub(super) fn insert(&mut self, index: usize, item: &[u8]) {
        if index == 0 {
            return self.push(ListEnd::Left, item);
        }
        if index == self.length {
            return self.push(ListEnd::Right, item);
        }
        let (mut node, mut place) = self.locate(index);
        self.tail.forget();
        self.warm(node);
        if place > 0 && is_full(self.nodes[node].packed(), item) {
            self.split_at(node, place);
            (node, place) = (node + 1, 0);
        }
        // If the node is still full, the insertion point is in front of it, and the element gets its own
        // node.
        if is_full(self.nodes[node].packed(), item) {
            self.nodes.insert(node, Node::of(Packed::empty()));
        }
        self.change(node, |packed| packed.insert(place, item));
        self.length += 1;
        self.cool_near(node);
    }

    pub(super) fn remove(&mut self, indexes: &[u64]) {
        let Some(lowest) = indexes.first().map(|&index| index as usize) else { return };
        if lowest + 1 == self.length {
            return self.pop(ListEnd::Right, 1);
        }
        let (start, place) = self.locate(lowest);
        let mut rest = indexes;
        let mut first = lowest - place;
        let mut end = start;
        let mut walk = self.begin_walk(start);
        self.tail.forget();
        while !rest.is_empty() && end < self.nodes.len() {
            #[cfg(test)]
            NODES_PASSED.set(NODES_PASSED.get() + 1);
            let count = self.nodes[end].count();
            let here = rest.partition_point(|&index| (index as usize) < first + count);
            if let Some(gone @ [_, ..]) = rest.split_off(..here) {
                self.change(end, |packed| {
                    remove_from(packed, gone.iter().map(|&index| index as usize - first))
                });
                self.cool_behind(&mut walk, end);
            }
            (first, end) = (first + count, end + 1);
        }
        self.length -= indexes.len() - rest.len();
        self.drop_empty(start..end);
    }

    pub(super) fn remove_equal(&mut self, end: ListEnd, count: usize, value: &[u8]) -> usize {
        let mut left = count;
        let mut unseen = 0..self.nodes.len();
        let (mut places, mut reader) = (Vec::new(), NodeReader::default());
        let is_left = end == ListEnd::Left;
        let mut walk = self.begin_walk(if is_left { 0 } else { self.nodes.len() - 1 });
        self.tail.forget();
        while left > 0
            && let Some(index) = if is_left { unseen.next() } else { unseen.next_back() }
        {
            places.clear();
            let items = reader.items(&self.nodes[index]);
            places.extend(items.enumerate().filter(|(_, item)| *item == value).map(|(at, _)| at));
            let here = places.len().min(left);
            if here > 0 {
                let gone = if is_left { &places[..here] } else { &places[places.len() - here..] };
                self.change(index, |packed| remove_from(packed, gone.iter().copied()));
                self.cool_behind(&mut walk, index);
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
            if self.nodes[index].count() > 0 {
                self.nodes.swap(kept, index);
                kept += 1;
            }
        }
        self.nodes.drain(kept..end);
        self.after_removal();
        self.cool_near(start);
    }
}

/// The position of an operation that changes many nodes in turn, and so must cool them as it goes.
struct Walk {
    /// The nodes that the operation has passed before this one have been cooled.
    from: usize,
    /// The warm bytes of the list at that time.
    warm_bytes: usize,
}

/// Moves nodes between memory and cold files.
impl Nodes {
    fn warm_bytes(&self) -> usize {
        self.bytes - self.cold_bytes
    }

    /// Reads a node into memory if it is cold, together with the nodes that share its place.
    #[inline]
    fn warm(&mut self, at: usize) {
        if self.cold_bytes > 0 && self.nodes[at].place().is_some() {
            self.warm_place(at);
        }
    }

    #[cold]
    fn warm_place(&mut self, at: usize) {
        let place = self.nodes[at].place().expect("the node is cold").clone();
        let shares_it = |node: &&Node| node.place().is_some_and(|other| Arc::ptr_eq(other, &place));
        let start = at - self.nodes.range(..at).rev().take_while(shares_it).count();
        let end = at + self.nodes.range(at..).take_while(shares_it).count();
        let mut reader = NodeReader::default();
        for node in self.nodes.range_mut(start..end) {
            self.cold_bytes -= node.bytes();
            *node = Node::of(Packed::new((), node.count() as u32, &[reader.bytes(node)]));
        }
    }

    /// Which parts of this list are to become cold. `None` if no part is, or if nothing can be written now.
    fn sizes(&self) -> Option<Sizes> {
        cold::store().sizes().filter(|sizes| self.bytes >= sizes.large_bytes_min && self.nodes.len() > 2)
    }

    /// The nodes that may be cold, which are all except some warm ones at each end. Also returns the bytes of
    /// the warm nodes among them.
    fn middle(&self, sizes: Sizes) -> (Range<usize>, usize) {
        let mut middle = 1..self.nodes.len() - 1;
        let mut warm_bytes = self.warm_bytes();
        for end in [ListEnd::Left, ListEnd::Right] {
            let is_left = end == ListEnd::Left;
            let mut kept_bytes = self.nodes[if is_left { 0 } else { self.nodes.len() - 1 }].bytes();
            while !middle.is_empty()
                && let node @ Node::Warm { .. } =
                    &self.nodes[if is_left { middle.start } else { middle.end - 1 }]
                && kept_bytes + node.bytes() <= sizes.end_bytes
            {
                kept_bytes += node.bytes();
                _ = if is_left { middle.next() } else { middle.next_back() };
            }
            warm_bytes -= kept_bytes;
        }
        (middle, warm_bytes)
    }

    /// Moves nodes from the middle of the list to cold files, beginning near `end`. Every method that makes a
    /// list grow calls this. So a start, a full copy or a restore cannot load data faster than the disk
    /// takes them.
    #[inline]
    fn cool(&mut self, end: ListEnd) {
        if cold::store().is_on() {
            self.cool_some(end);
        }
    }

    /// As [`Self::cool`], after a change of the node with this index.
    fn cool_near(&mut self, at: usize) {
        self.cool(if at < self.nodes.len() / 2 { ListEnd::Left } else { ListEnd::Right });
    }

    #[inline(never)]
    fn cool_some(&mut self, end: ListEnd) {
        let Some(sizes) = self.sizes() else { return };
        let (middle, warm_bytes) = self.middle(sizes);
        if warm_bytes < sizes.batch_bytes {
            return;
        }
        // The limit is above what a walk leaves behind.
        let mut wanted_bytes = warm_bytes.min(2 * STEP_BYTES);
        let is_enough = |at: &usize| {
            wanted_bytes =
                wanted_bytes.saturating_sub(self.nodes[*at].bytes() - self.nodes[*at].cold_bytes());
            wanted_bytes == 0
        };
        let range = match end {
            ListEnd::Left => middle.start..middle.clone().find(is_enough).map_or(middle.end, |last| last + 1),
            ListEnd::Right => middle.clone().rfind(is_enough).unwrap_or(middle.start)..middle.end,
        };
        self.cool_all(range);
    }

    fn begin_walk(&self, from: usize) -> Walk {
        Walk { from, warm_bytes: self.warm_bytes() }
    }

    /// Cools the nodes that `walk` has passed on its way to the node `at`, once it has warmed enough of them.
    fn cool_behind(&mut self, walk: &mut Walk, at: usize) {
        // Try even if a write has just failed. The walk frees whole files, so a full disk soon has room
        // again.
        if self.warm_bytes() > walk.warm_bytes + STEP_BYTES && cold::store().is_on() {
            self.cool_all(walk.from.min(at).max(1)..(walk.from.max(at) + 1).min(self.nodes.len() - 1));
            *walk = self.begin_walk(at);
        }
    }

    /// Cools all warm nodes in `range`, which must not include an end. Returns `false` if a write has failed.
    fn cool_all(&mut self, mut range: Range<usize>) -> bool {
        let mut bytes = Vec::new();
        while let Some(first) = range.find(|at| self.nodes[*at].place().is_none()) {
            let mut length = self.nodes[first].bytes();
            let fits = |node: &&Node| {
                length += node.bytes();
                node.place().is_none() && length <= PLACE_BYTES_MAX
            };
            range.start += self.nodes.range(range.clone()).take_while(fits).count();
            let batch = first..range.start;
            // A single node may be huge, so it is not copied.
            let contents = if batch.len() == 1 {
                self.nodes[first].packed().bytes()
            } else {
                bytes.clear();
                self.nodes
                    .range(batch.clone())
                    .for_each(|node| bytes.extend_from_slice(node.packed().bytes()));
                &bytes
            };
            if contents.is_empty() {
                continue;
            }
            let Some(place) = cold::store().write(contents).map(Arc::new) else { return false };
            let mut start = 0;
            for node in self.nodes.range_mut(batch) {
                let (count, length) = (node.count() as u8, node.bytes());
                *node =
                    Node::Cold { place: place.clone(), count, start: start as u16, length: length as u32 };
                start += length;
            }
            self.cold_bytes += start;
        }
        true
    }

    /// One step of a pass that brings all nodes into the state that they should have: it cools the middle,
    /// moves cold nodes out of retired files, and warms everything if cooling is off. The step begins at the
    /// node with the number `from`. Returns the number for the next step, or `None` at the end of the list.
    pub(super) fn tend(&mut self, from: i64) -> Option<i64> {
        let is_on = cold::store().is_on();
        if is_on && cold::store().sizes().is_none() {
            // Another pass follows when the disk has room again.
            return None;
        }
        let start =
            usize::try_from(from.saturating_sub(self.first_number)).unwrap_or(0).min(self.nodes.len());
        let (mut end, mut work_bytes) = (start, 0);
        while end < self.nodes.len() && work_bytes < STEP_BYTES {
            if self.nodes[end].place().is_some_and(|place| !is_on || place.is_retired()) {
                self.warm(end);
            }
            work_bytes += SKIP_BYTES + self.nodes[end].memory_bytes();
            end += 1;
        }
        if let Some(sizes) = self.sizes() {
            let (middle, _) = self.middle(sizes);
            self.cool_all(start.max(middle.start)..end.min(middle.end));
        }
        (end < self.nodes.len()).then_some(self.first_number + end as i64)
    }
}
