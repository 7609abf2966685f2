//! Moves the nodes of a large stream between memory and cold files.
//!
//! The first node is always warm, because trims and consumer groups need the ID of the first entry. So is a
//! last node that still takes entries. Any other node waits in a short queue after it was filled or changed,
//! and then becomes cold. So readers that keep up with the stream need no disk, and a node from which several
//! entries are deleted in turn is written only once.

use std::sync::Arc;

use super::{Entries, memory_of};
use crate::types::cold::{self, Batch, Place};
use crate::types::stream::id::StreamId;
use crate::types::stream::node::Node;

/// One operation moves about this many bytes at most between memory and disk.
const STEP_BYTES: usize = 1 << 20;
/// A node with more memory than this is written by itself, so that it need not be copied.
const BATCHED_BYTES_MAX: usize = 64 << 10;

impl Entries {
    /// Bytes of the entries that are in cold files.
    #[inline]
    pub(crate) fn cold_bytes(&self) -> usize {
        self.cold.as_ref().map_or(0, |cold| cold.bytes)
    }

    /// Records that the cold bytes of some nodes have changed.
    pub(super) fn count_cold(&mut self, before: usize, after: usize) {
        if before != after {
            let cold = self.cold.get_or_insert_default();
            cold.bytes = cold.bytes + after - before;
        }
    }

    /// About how many bytes the cold entries among the first `count` entries of `nodes` take in a reply.
    /// Reads nothing.
    pub(in crate::types::stream) fn cold_reply_bytes<'n, I: Iterator<Item = (StreamId, &'n Node)>>(
        &self,
        nodes: impl FnOnce() -> I,
        count: usize,
    ) -> usize {
        if self.cold_bytes() == 0 {
            return 0;
        }
        // The range may begin at the end of the first node, so the entries of that node are not subtracted.
        let mut left = count;
        let wanted = nodes().enumerate().map_while(|(index, (_, node))| {
            let is_wanted = left > 0;
            left = left.saturating_sub(if index == 0 { 0 } else { node.len() });
            is_wanted.then(|| node.cold_reply_bytes())
        });
        wanted.sum()
    }

    /// Reads the first node into memory if it is cold.
    #[inline]
    pub(super) fn warm_first(&mut self) {
        if self.cold_bytes() > 0
            && let Some((&base, node)) = self.nodes.first_key_value()
            && node.place().is_some()
        {
            self.change(base, |node| _ = node.warm());
        }
    }

    /// Called when a new last node was added. So a start, a full copy or a restore cannot load entries faster
    /// than the disk takes them.
    #[inline]
    pub(super) fn cool_before_last(&mut self) {
        if cold::store().is_on()
            && let Some((&base, _)) = self.nodes.iter().nth_back(1)
        {
            self.cool_later(base);
        }
    }

    fn is_large(&self, sizes: cold::Sizes) -> bool {
        self.memory + self.cold_bytes() >= sizes.large_bytes_min
    }

    /// Puts a warm node into the queue, and cools the oldest nodes of the queue once there are enough.
    #[inline(never)]
    pub(super) fn cool_later(&mut self, base: StreamId) {
        let Some(sizes) = cold::store().sizes().filter(|sizes| self.is_large(*sizes)) else { return };
        let cold = self.cold.get_or_insert_default();
        // If nothing is cold or waiting, the stream has just become large, and its older nodes follow.
        let most_bytes = if cold.bytes + cold.waiting_bytes == 0 { 2 * STEP_BYTES } else { 0 };
        let known = cold.waiting.len();
        let mut added_bytes = 0;
        for (&base, node) in self.nodes.range(..=base).rev() {
            cold.waiting.push_back((base, memory_of(node)));
            added_bytes += memory_of(node);
            if added_bytes > most_bytes {
                break;
            }
        }
        if cold.waiting.len() > known + 1 {
            cold.waiting.make_contiguous()[known..].reverse();
        }
        cold.waiting_bytes += added_bytes;
        if cold.waiting_bytes < sizes.end_bytes + sizes.batch_bytes {
            return;
        }
        let mut due = Vec::new();
        while cold.waiting_bytes > sizes.end_bytes
            && let Some((base, bytes)) = cold.waiting.pop_front()
        {
            cold.waiting_bytes -= bytes;
            due.push(base);
        }
        self.cool_all(due);
    }

    /// Cools the nodes with these IDs, except those that are missing, cold, or at an end of the stream.
    fn cool_all(&mut self, bases: Vec<StreamId>) {
        let ends = [self.nodes.keys().next().copied(), self.nodes.keys().next_back().copied()];
        let mut batch = Batch::new();
        for base in bases.into_iter().filter(|base| !ends.contains(&Some(*base))) {
            let Some(Node::Warm(node)) = self.nodes.get(&base).map(|node| &**node) else { continue };
            if node.bytes.len() <= BATCHED_BYTES_MAX {
                batch.add(base, |bytes| bytes.extend_from_slice(&node.bytes));
            } else if let Some(place) = cold::store().write(&node.bytes) {
                self.put_place(base, place);
            }
            if batch.is_full() {
                batch.write().for_each(|(base, place)| self.put_place(base, place));
            }
        }
        batch.write().for_each(|(base, place)| self.put_place(base, place));
    }

    /// Replaces the bytes of a node by the place to which they were written. A copy of the stream that shares
    /// the node keeps its bytes.
    fn put_place(&mut self, base: StreamId, place: Place) {
        let node = self.nodes.get_mut(&base).expect("the node was just written");
        let old = std::mem::replace(node, Arc::new(node.cooled(place)));
        self.memory = self.memory + memory_of(node) - memory_of(&old);
        let cold_bytes = node.cold_bytes();
        self.count_cold(old.cold_bytes(), cold_bytes);
    }

    /// One step of a pass that brings all nodes into the state that they should have: it cools warm nodes,
    /// moves cold nodes out of retired files, and warms everything if cooling is off. The step begins at the
    /// ID `from`. Returns the ID for the next step, or `None` at the end of the stream.
    pub(crate) fn tend(&mut self, from: StreamId) -> Option<StreamId> {
        let (is_on, sizes) = (cold::store().is_on(), cold::store().sizes());
        if is_on && sizes.is_none() {
            // Another pass follows when the disk has room again.
            return None;
        }
        let waiting = Vec::from_iter(self.cold.iter().flat_map(|cold| &cold.waiting).map(|(base, _)| *base));
        let (mut due, mut work_bytes, mut next) = (Vec::new(), 0, None);
        for (&base, node) in self.nodes.range(from..) {
            if work_bytes >= STEP_BYTES {
                next = Some(base);
                break;
            }
            work_bytes += memory_of(node);
            if node.place().map_or_else(|| !waiting.contains(&base), |place| !is_on || place.is_retired()) {
                work_bytes += node.cold_bytes();
                due.push(base);
            }
        }
        for &base in &due {
            if self.nodes[&base].place().is_some() {
                self.change(base, |node| _ = node.warm());
            }
        }
        if sizes.is_some_and(|sizes| self.is_large(sizes)) {
            self.cool_all(due);
        }
        next
    }
}

#[cfg(all(test, not(miri)))]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;
    use crate::types::cold::Cooling;
    use crate::types::cold::testing::{ON, cool};

    fn id(ms: u64) -> StreamId {
        StreamId { ms, seq: 0 }
    }

    fn event(number: u64) -> Vec<u8> {
        [&number.to_le_bytes()[..], &[b'e'; 992]].concat()
    }

    /// A stream of 8 MB.
    fn events() -> Entries {
        let mut entries = Entries::default();
        (1..=8000).for_each(|ms| entries.add(id(ms), &[(&b"event"[..], &event(ms)[..])]));
        entries
    }

    fn reads_of(work: impl FnOnce()) -> u64 {
        let reads = || cold::store().counters.reads.load(Relaxed);
        let before = reads();
        work();
        reads() - before
    }

    fn tend(entries: &mut Entries) {
        std::iter::successors(Some(StreamId::MIN), |from| entries.tend(*from)).count();
    }

    fn assert_has_events(entries: &Entries, numbers: impl Iterator<Item = u64>) {
        let found = entries.range(StreamId::MIN, StreamId::MAX);
        assert!(found.map(|entry| entry.pairs().next().unwrap().1.to_vec()).eq(numbers.map(event)));
    }

    #[test]
    fn a_growing_stream_keeps_little_in_memory_and_its_newest_entries_need_no_disk() {
        let _directory = cool(ON);
        let entries = events();
        assert!(entries.memory_bytes() < 450_000, "{}", entries.memory_bytes());
        assert_eq!(reads_of(|| assert_eq!(entries.range(id(7960), StreamId::MAX).count(), 41)), 0);
        assert_has_events(&entries, 1..=8000);
        assert!(cold::store().counters.written_bytes.load(Relaxed) < 8_200_000);
    }

    #[test]
    fn a_trim_reads_at_most_the_nodes_at_its_border() {
        let _directory = cool(ON);
        let mut entries = events();
        let reads = reads_of(|| {
            let count = entries.count_in_whole_nodes(u64::MAX, Some(id(6002)));
            assert!((5990..=6001).contains(&count));
            entries.trim_front(6001);
        });
        assert!(reads <= 2, "{reads}");
        assert_has_events(&entries, 6002..=8000);
    }

    #[test]
    fn deletions_all_over_a_stream_do_not_bring_it_into_memory() {
        let _directory = cool(ON);
        let mut entries = events();
        (1..=8000).step_by(2).for_each(|ms| assert!(entries.remove(id(ms))));
        assert!(entries.memory_bytes() < 450_000, "{}", entries.memory_bytes());
        assert_has_events(&entries, (2..=8000).step_by(2));
    }

    #[test]
    fn a_pass_cools_an_existing_stream_empties_retired_files_and_warms_it_again() {
        let _directory = cool(Cooling::Off);
        let mut entries = events();
        cold::store().set_cooling(ON);
        tend(&mut entries);
        assert!(entries.memory_bytes() < 450_000);
        entries.trim_front(100);
        cold::store().retire_older(u64::MAX);
        tend(&mut entries);
        assert_eq!(cold::store().counters.file_bytes.load(Relaxed), entries.cold_bytes() as u64);
        cold::store().set_cooling(Cooling::Off);
        tend(&mut entries);
        assert_eq!((entries.cold_bytes(), cold::store().counters.files.load(Relaxed)), (0, 0));
        assert_has_events(&entries, 101..=8000);
    }
}
