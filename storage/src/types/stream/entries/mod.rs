//! A stream's entries, in the order of their IDs. The entries are kept in nodes of up to 100 entries or a few
//! kilobytes. A tree finds a node by the node's ID, which is the ID of the first entry that was added to the
//! node. [`super::warm_node`] describes the layout of a node.
//!
//! Nodes are shared with a copy that is being made of the stream. A shared node is copied before it is
//! changed.

/// Moves nodes between memory and cold files.
mod cooling;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::fill::Fill;
use super::id::StreamId;
use super::node::Node;
use super::warm_node::{StreamEntry, WarmNode};
use crate::types::deferred_free::free_later;
use crate::types::relocation::{Progress, Relocation};

/// The memory overhead of a node in bytes: its entry in the tree, and the reference counts of its `Arc`.
const OVERHEAD_BYTES: usize = 3 * size_of::<(StreamId, Arc<Node>)>() / 2 + 16;
/// Up to this many nodes are removed one by one; more are split off together and passed to [`free_later`].
const FEW_NODES: usize = 8;

/// The entries of a stream.
///
/// A clone shares the nodes.
#[derive(Clone, Default)]
pub(crate) struct Entries {
    nodes: BTreeMap<StreamId, Arc<Node>>,
    length: usize,
    /// ID of the last entry; [`StreamId::MIN`] when there is none.
    last: StreamId,
    memory: usize,
    fill: Fill,
    /// `None` until the stream is large enough to have cold nodes.
    cold: Option<Box<ColdNodes>>,
}

/// What a stream needs once it may have cold nodes.
#[derive(Clone, Default)]
struct ColdNodes {
    /// The total size of the cold nodes, in bytes.
    bytes: usize,
    /// The nodes that are to become cold, oldest first, each with its memory in bytes. They may have been
    /// removed meanwhile.
    waiting: VecDeque<(StreamId, usize)>,
    /// The sum of the sizes in `waiting`.
    waiting_bytes: usize,
}

fn memory_of(node: &Node) -> usize {
    OVERHEAD_BYTES + node.memory_bytes()
}

impl Entries {
    pub(crate) fn len(&self) -> usize {
        self.length
    }

    /// ID of the last entry; [`StreamId::MIN`] when there is none.
    pub(crate) fn last(&self) -> StreamId {
        self.last
    }

    pub(crate) fn node_count(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory
    }

    /// The memory that the tree of nodes has reserved beyond [`Self::memory_bytes`].
    pub(super) fn spare_bytes(&self) -> usize {
        super::tree_memory::spare_bytes(&self.nodes)
    }

    /// Moves the nodes and their tree to newly allocated memory.
    pub(super) fn relocate(&mut self, relocation: &mut Relocation) -> Progress {
        relocation.in_turn(
            &mut self.nodes,
            &[
                |it, nodes| it.values(nodes, |it, node| it.unshared(node, Node::relocate)),
                |it, nodes| it.entries(nodes, |_, _, _| {}),
            ],
        )
    }

    /// Appends an entry, whose ID must be greater than all others.
    pub(crate) fn add<P: AsRef<[u8]>>(&mut self, id: StreamId, pairs: &[(P, P)]) {
        debug_assert!(self.length == 0 || id > self.last, "IDs only grow");
        let has_room = self.nodes.last_key_value().is_some_and(|(base, _)| self.fill.has_room(*base, pairs));
        let expected = if has_room { self.last.next().unwrap_or(id) } else { id };
        if !has_room {
            self.shrink_last_node();
            self.fill = Fill::new(id, pairs);
            let node = Node::Warm(WarmNode::for_fields(pairs));
            self.memory += memory_of(&node);
            self.nodes.insert(id, Arc::new(node));
            self.cool_before_last();
        }
        let mut last = self.nodes.last_entry().expect("there is one now");
        self.memory -= memory_of(last.get());
        let node = Arc::make_mut(last.get_mut());
        let has_own_names = node.warm().add(expected, id, pairs);
        self.fill.add(id, pairs, has_own_names);
        self.memory += memory_of(node);
        self.length += 1;
        self.last = id;
    }

    /// Frees the spare capacity of the last node, which takes no more entries.
    fn shrink_last_node(&mut self) {
        /// Only nodes up to this size are copied to free their spare capacity. A larger node consists of one
        /// long entry, and has hardly any spare capacity.
        const COPIED_BYTES_MAX: usize = 4 << 20;
        let Some(mut last) = self.nodes.last_entry().filter(|last| memory_of(last.get()) <= COPIED_BYTES_MAX)
        else {
            return;
        };
        self.memory -= memory_of(last.get());
        // A cloned vector has no spare capacity. Shrinking in place would not help: the allocator keeps the
        // whole block unless it shrinks by half or more.
        let exact = Node::clone(last.get());
        self.memory += memory_of(&exact);
        *last.get_mut() = Arc::new(exact);
    }

    /// The only node that can contain the entry with this ID; `None` when the ID is lower than the IDs of all
    /// nodes.
    pub(crate) fn node_of(&self, id: StreamId) -> Option<(StreamId, &Arc<Node>)> {
        self.nodes.range(..=id).next_back().map(|(base, node)| (*base, node))
    }

    /// The nodes after the one with this ID, or all nodes.
    pub(crate) fn nodes_after(&self, base: Option<StreamId>) -> impl Iterator<Item = (StreamId, &Arc<Node>)> {
        use std::ops::Bound;
        let from = base.map_or(Bound::Unbounded, Bound::Excluded);
        self.nodes.range((from, Bound::Unbounded)).map(|(base, node)| (*base, node))
    }

    /// The nodes that have the first `count` entries.
    pub(crate) fn first_nodes(&self, count: usize) -> impl Iterator<Item = (StreamId, &Arc<Node>)> {
        let mut left = count;
        self.nodes_after(None).take_while(move |(_, node)| {
            let has_some = left > 0;
            left = left.saturating_sub(node.len());
            has_some
        })
    }

    /// The nodes that can have entries from `from` to `to`.
    pub(super) fn nodes_of(
        &self,
        from: StreamId,
        to: StreamId,
    ) -> impl DoubleEndedIterator<Item = (StreamId, &Node)> {
        let first = self.node_of(from).map_or(from, |(base, _)| base);
        let nodes = (from <= to).then(|| self.nodes.range(first..=to));
        nodes.into_iter().flatten().map(|(base, node)| (*base, &**node))
    }

    /// The entries from `from` to `to`, both included, ascending.
    pub(crate) fn range(&self, from: StreamId, to: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        self.nodes_of(from, to)
            .flat_map(|(base, node)| node.entries(base))
            .skip_while(move |entry| entry.id < from)
            .take_while(move |entry| entry.id <= to)
    }

    /// The entries from `to` down to `from`, both included.
    pub(crate) fn range_down(&self, from: StreamId, to: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        self.nodes_of(from, to)
            .rev()
            .flat_map(|(base, node)| node.entries(base).collect::<Vec<_>>().into_iter().rev())
            .skip_while(move |entry| entry.id > to)
            .take_while(move |entry| entry.id >= from)
    }

    /// Removes the entry; `false` when it did not exist.
    pub(crate) fn remove(&mut self, id: StreamId) -> bool {
        let Some((base, node)) = self.node_of(id) else { return false };
        let found = node.entries(base).enumerate().find(|(_, entry)| entry.id >= id);
        let Some(index) = found.filter(|(_, entry)| entry.id == id).map(|(index, _)| index) else {
            return false;
        };
        if node.len() == 1 {
            let node = self.nodes.remove(&base).expect("the node was just found");
            self.memory -= memory_of(&node);
            self.count_cold(node.cold_bytes(), 0);
            self.warm_first();
        } else {
            let was_cold = node.place().is_some();
            self.change(base, |node| node.warm().remove(base, index..index + 1));
            if was_cold {
                self.cool_later(base);
            }
        }
        self.length -= 1;
        if id == self.last {
            let last = self.nodes.last_key_value();
            let last = last.and_then(|(base, node)| node.entries(*base).last());
            self.last = last.map_or(StreamId::MIN, |entry| entry.id);
        }
        true
    }

    /// Removes the first `count` entries. There must be at least as many.
    pub(crate) fn trim_front(&mut self, count: usize) {
        let mut left = count;
        let mut whole = 0;
        let (mut bytes, mut cold_bytes) = (0, 0);
        for node in self.nodes.values() {
            let Some(after) = left.checked_sub(node.len()) else { break };
            left = after;
            whole += 1;
            bytes += memory_of(node);
            cold_bytes += node.cold_bytes();
        }
        self.memory -= bytes;
        self.count_cold(cold_bytes, 0);
        self.length -= count;
        if whole <= FEW_NODES {
            (0..whole).for_each(|_| drop(self.nodes.pop_first()));
        } else {
            let kept = self.nodes.keys().nth(whole).copied();
            let kept = kept.map(|first| self.nodes.split_off(&first)).unwrap_or_default();
            free_later(std::mem::replace(&mut self.nodes, kept), bytes);
        }
        if self.length == 0 {
            self.last = StreamId::MIN;
        }
        self.warm_first();
        if left > 0
            && let Some(&base) = self.nodes.keys().next()
        {
            self.change(base, |node| node.warm().remove(base, 0..left));
        }
    }

    /// Changes the node with this ID, which must exist.
    fn change(&mut self, base: StreamId, change: impl FnOnce(&mut Node)) {
        let node = self.nodes.get_mut(&base).expect("the caller has found the node");
        let (memory_before, cold_before) = (memory_of(node), node.cold_bytes());
        change(Arc::make_mut(node));
        self.memory = self.memory + memory_of(node) - memory_before;
        let cold_after = node.cold_bytes();
        self.count_cold(cold_before, cold_after);
    }

    /// Number of entries with a lower ID.
    pub(crate) fn count_before(&self, id: StreamId) -> usize {
        let Some((base, node)) = id.previous().and_then(|id| self.node_of(id)) else { return 0 };
        let before: usize = self.nodes.range(..base).map(|(_, node)| node.len()).sum();
        before + node.entries(base).take_while(|entry| entry.id < id).count()
    }

    /// Returns the number of entries that approximate trimming (`~`) removes, which removes only whole nodes.
    /// Nodes are counted from the start of the stream, as long as all their IDs are below `kept` and the
    /// total does not exceed `most`.
    pub(crate) fn count_in_whole_nodes(&self, most: u64, kept: Option<StreamId>) -> usize {
        let mut count = 0;
        let mut nodes = self.nodes.iter().peekable();
        while let Some((base, node)) = nodes.next() {
            // The entries are decoded only as the last resort, because every XADD with MAXLEN gets here, and
            // the node may be cold.
            let next_base = nodes.peek().map(|(next, _)| **next);
            let is_before = |kept| {
                next_base.is_some_and(|next| next <= kept) || node.entries(*base).all(|entry| entry.id < kept)
            };
            if (count + node.len()) as u64 > most || !kept.is_none_or(is_before) {
                break;
            }
            count += node.len();
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;
    use crate::types::cold::{self, Cooling};

    type Fields = Vec<(Vec<u8>, Vec<u8>)>;
    type Model = BTreeMap<StreamId, Fields>;

    fn pairs(rng: &mut fastrand::Rng) -> Vec<(Vec<u8>, Vec<u8>)> {
        let fields = if rng.u8(..4) > 0 { 2 } else { rng.usize(1..5) };
        let mut value = || match rng.u8(..4) {
            0 => b"paid".to_vec(),
            1 => Vec::new(),
            2 => rng.u32(..300).to_string().into_bytes(),
            _ => vec![b'v'; rng.usize(..200)],
        };
        (0..fields).map(|field| (format!("field{field}").into_bytes(), value())).collect()
    }

    fn contents<'e>(entries: impl Iterator<Item = StreamEntry<'e>>) -> Vec<(StreamId, Fields)> {
        entries
            .map(|entry| {
                let pairs: Vec<_> =
                    entry.pairs().map(|(name, value)| (name.to_vec(), value.to_vec())).collect();
                assert_eq!(entry.len(), pairs.len());
                (entry.id, pairs)
            })
            .collect()
    }

    fn check(entries: &Entries, model: &Model, rng: &mut fastrand::Rng) {
        assert_eq!(entries.len(), model.len());
        assert_eq!(entries.last(), model.last_key_value().map_or(StreamId::MIN, |(id, _)| *id));
        let memory: usize = entries.nodes.values().map(|node| memory_of(node)).sum();
        assert_eq!(entries.memory_bytes(), memory);
        assert_eq!(entries.cold_bytes(), entries.nodes.values().map(|node| node.cold_bytes()).sum::<usize>());
        assert!(entries.nodes.values().next().is_none_or(|first| first.place().is_none()));
        let mut bound = || StreamId { ms: rng.u64(..400), seq: rng.u64(..4) };
        let (from, to) = (bound(), bound());
        if from <= to {
            let expected: Vec<_> = model.range(from..=to).map(|(id, pairs)| (*id, pairs.clone())).collect();
            assert_eq!(contents(entries.range(from, to)), expected);
            let down: Vec<_> = expected.into_iter().rev().collect();
            assert_eq!(contents(entries.range_down(from, to)), down);
        } else {
            assert_eq!(entries.range(from, to).count() + entries.range_down(from, to).count(), 0);
        }
        assert_eq!(entries.count_before(from), model.range(..from).count());
    }

    #[test]
    fn entries_behave_like_a_map() {
        compare_with_a_map();
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn entries_that_are_always_cold_behave_like_a_map() {
        let _directory = cold::testing::cool(Cooling::Always);
        compare_with_a_map();
        let counters = &cold::store().counters;
        assert!(counters.reads.load(Relaxed) > 100);
        assert_eq!([counters.files.load(Relaxed), counters.live_bytes.load(Relaxed)], [0, 0]);
    }

    fn compare_with_a_map() {
        let mut rng = fastrand::Rng::with_seed(3);
        for _ in 0..if cfg!(miri) { 1 } else { 30 } {
            let (mut entries, mut model) = (Entries::default(), Model::new());
            let mut id = StreamId { ms: rng.u64(..3), seq: rng.u64(..3) };
            for _ in 0..400 {
                match rng.u8(..10) {
                    0 => {
                        let gone = StreamId { ms: rng.u64(..id.ms + 2), seq: rng.u64(..4) };
                        assert_eq!(entries.remove(gone), model.remove(&gone).is_some());
                    }
                    1 if rng.bool() => {
                        let count = rng.usize(..=model.len() / 3);
                        entries.trim_front(count);
                        (0..count).for_each(|_| drop(model.pop_first()));
                    }
                    _ => {
                        id = if rng.bool() {
                            id.next().unwrap()
                        } else {
                            StreamId { ms: id.ms + 1, seq: rng.u64(..3) }
                        };
                        let pairs = pairs(&mut rng);
                        entries.add(id, &pairs);
                        model.insert(id, pairs);
                    }
                }
                check(&entries, &model, &mut rng);
            }
            entries.trim_front(model.len());
            assert_eq!((entries.len(), entries.node_count(), entries.memory_bytes()), (0, 0, 0));
        }
    }

    #[test]
    fn ids_may_be_as_far_apart_as_numbers_go() {
        const FAR: u64 = u64::MAX;
        let numbers =
            [(0, 1), (0, FAR), (1, 0), (1, 7), (1 << 33, 0), (FAR - 1, 0), (FAR, 0), (FAR, 5), (FAR, FAR)];
        let ids = numbers.map(|(ms, seq)| StreamId { ms, seq });
        // Each entry in turn is removed, so that the next entry's ID must be encoded relative to a different
        // predecessor.
        for removed in 0..ids.len() {
            let mut entries = Entries::default();
            ids.iter().for_each(|id| entries.add(*id, &[(b"f", b"v")]));
            assert!(entries.remove(ids[removed]) && entries.node_count() == 1);
            let expected = ids.iter().enumerate().filter(|(index, _)| *index != removed).map(|(_, id)| *id);
            assert!(entries.range(StreamId::MIN, StreamId::MAX).map(|entry| entry.id).eq(expected));
        }
    }

    #[test]
    fn an_entry_takes_less_memory_than_the_text_of_its_values() {
        let mut entries = Entries::default();
        for number in 0..10_000 {
            let (order, amount) = (format!("{number:012}"), format!("{:04}", number * 7 % 10_000));
            let pairs = [("order", &*order), ("state", "paid"), ("amount", &*amount)];
            entries.add(StreamId { ms: 1_766_413_383_123 + number, seq: 0 }, &pairs);
        }
        let each = entries.memory_bytes() / 10_000;
        assert!(each <= 15, "{each} bytes");
    }

    #[test]
    fn a_full_node_has_no_spare_memory_even_if_it_is_being_copied() {
        let mut entries = Entries::default();
        let mut shared = Vec::new();
        for ms in 0..500 {
            let text = format!("text {ms}");
            entries.add(StreamId { ms, seq: 0 }, &[("text", &*text)]);
            if ms % 200 == 99 {
                shared.extend(entries.nodes.values().cloned());
            }
        }
        // A clone has no spare memory.
        let is_exact = |node: &Arc<Node>| node.memory_bytes() == Node::clone(node).memory_bytes();
        assert!(entries.nodes.values().take(4).all(is_exact));
    }

    #[test]
    fn only_whole_nodes_within_the_limit_are_trimmed() {
        let mut entries = Entries::default();
        for ms in 1..=1000 {
            entries.add(StreamId { ms, seq: 0 }, &[(b"f", b"v")]);
        }
        assert_eq!(entries.node_count(), 10);
        let kept = |ms| Some(StreamId { ms, seq: 0 });
        assert_eq!(entries.count_in_whole_nodes(u64::MAX, kept(250)), 200);
        assert_eq!(entries.count_in_whole_nodes(u64::MAX, kept(201)), 200);
        assert_eq!(entries.count_in_whole_nodes(199, kept(250)), 100);
        assert_eq!(entries.count_in_whole_nodes(300, None), 300);
        entries.trim_front(950);
        assert_eq!((entries.len(), entries.node_count()), (50, 1));
    }
}
