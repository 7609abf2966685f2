//! Copies a stream, in the order of its entries.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::mutation::Mutation;
use crate::mutations_of;
use crate::types::deferred_free::free_later;
use crate::types::stream::items::{GroupItems, message_item};
use crate::types::stream::{Group, Node, PENDING_BYTES, Remembered, Stream, StreamId};
use crate::types::value_format::PartWriter;

/// The progress of a stream's copy. Entries are copied node by node. The old contents of a node that is about
/// to change are saved first.
pub(super) struct StreamWalk {
    /// The stream's counters and its retention settings for idempotency records, encoded as items of the
    /// value format.
    head: VecDeque<Vec<u8>>,
    /// The stream's idempotency records (XADD with IDMP) as they were when the copy of this value began.
    messages: VecDeque<Remembered>,
    /// The groups as they were when the copy of this value began.
    groups: VecDeque<GroupItems<Group>>,
    /// The last entry that belongs to the copy; later ones are new.
    end: StreamId,
    /// The last node that was copied.
    after: Option<StreamId>,
    kept: BTreeMap<StreamId, Arc<Node>>,
    /// All remaining nodes of the copy are in `kept`.
    only_kept: bool,
    /// Memory of the nodes in `kept`, bytes.
    nodes_bytes: usize,
    /// Bytes of memory of `groups`, and approximately how many of these bytes are no longer shared with the
    /// stream.
    groups_bytes: usize,
    changed_bytes: usize,
}

impl StreamWalk {
    pub(super) fn of(stream: &Stream) -> Self {
        let head = [stream.counters_item()].into_iter().chain(stream.retention_item()).collect();
        let messages = stream.messages().cloned().collect();
        // Cloning the groups is fast, because a clone shares the pending entries.
        let groups = stream.groups().map(|(name, group)| GroupItems::new(name, group.clone())).collect();
        let end = stream.last_entry_id();
        let groups_bytes = stream.groups().map(|(_, group)| group.memory_bytes()).sum();
        let (after, kept, only_kept, nodes_bytes, changed_bytes) = Default::default();
        Self { head, messages, groups, end, after, kept, only_kept, nodes_bytes, groups_bytes, changed_bytes }
    }

    pub(super) fn kept_bytes(&self) -> usize {
        self.nodes_bytes + if self.groups.is_empty() { 0 } else { self.changed_bytes.min(self.groups_bytes) }
    }

    pub(super) fn step(&mut self, stream: Option<&Stream>, budget: usize, part: &mut PartWriter) -> bool {
        while part.len() < budget {
            if let Some(item) =
                self.head.pop_front().or_else(|| self.messages.pop_front().as_ref().map(message_item))
            {
                part.item(&[&item]);
                continue;
            }
            if let Some(group) = self.groups.front_mut() {
                match group.next() {
                    Some(item) => part.item(&[&item]),
                    None => {
                        let bytes = self.changed_bytes.min(self.groups_bytes) / self.groups.len();
                        free_later(self.groups.pop_front(), bytes);
                        self.groups_bytes -= bytes;
                    }
                }
                continue;
            }
            let stream = stream.filter(|_| !self.only_kept);
            let present = stream.and_then(|stream| stream.entries().nodes_after(self.after).next());
            let kept = self.kept.first_key_value().map(|(base, node)| (*base, node));
            // When a node is both in `kept` and in the stream, the saved node from `kept` is chosen, because
            // it comes first in this chain.
            let next = kept.into_iter().chain(present).min_by_key(|(base, _)| *base);
            let Some((base, node)) = next.filter(|(base, _)| *base <= self.end) else { return true };
            node.entries(base)
                .take_while(|entry| entry.id <= self.end)
                .for_each(|entry| part.stream_entry(&entry));
            self.after = Some(base);
            self.nodes_bytes -= self.kept.remove(&base).map_or(0, |node| node.memory_bytes());
        }
        false
    }

    fn keep(&mut self, base: StreamId, node: &Arc<Node>) {
        if !self.only_kept && self.after.is_none_or(|after| base > after) {
            self.kept.entry(base).or_insert_with(|| {
                self.nodes_bytes += node.memory_bytes();
                node.clone()
            });
        }
    }

    pub(super) fn save_before(&mut self, stream: &Stream, mutation: &Mutation<'_>) {
        let entries = stream.entries();
        match mutation {
            Mutation::StreamDelete { ids, .. } => {
                ids.iter()
                    .filter_map(|id| entries.node_of(*id))
                    .for_each(|(base, node)| self.keep(base, node));
            }
            Mutation::StreamTrim { count, .. } => {
                entries.first_nodes(*count as usize).for_each(|(base, node)| self.keep(base, node));
            }
            // After this mutation, the stream may assign IDs again that it had assigned before.
            Mutation::StreamSet { counters, .. } if counters.last_id < self.end => {
                entries.nodes_after(self.after).for_each(|(base, node)| self.keep(base, node));
                self.only_kept = true;
            }
            // These mutations add entries after the end of the copy.
            Mutation::StreamAdd { .. } | Mutation::RestoreMore { .. } => {}
            Mutation::Acknowledge { ids, .. } => self.changed_bytes += ids.len() * PENDING_BYTES,
            Mutation::Claim { entries, .. } | Mutation::Release { entries, .. } => {
                self.changed_bytes += entries.len() * PENDING_BYTES
            }
            Mutation::GroupDelete { group, .. }
            | Mutation::ConsumerDelete { group, .. }
            | Mutation::AcknowledgeBefore { group, .. } => {
                self.changed_bytes += stream.group(group).map_or(0, Group::memory_bytes)
            }
            // The counters, groups and messages were cloned when the copy began.
            Mutation::GroupSet { .. }
            | Mutation::StreamSet { .. }
            | Mutation::ConsumerSet { .. }
            | Mutation::Deliver { .. }
            | Mutation::IdempotencySet { .. }
            | Mutation::IdempotencyAdd { .. }
            | Mutation::IdempotencyExpired { .. } => {}
            mutations_of!(
                Replacing, Expiry, TwoKeys, Databases, String, Hash, List, Set, SortedSet, Json, Extension
            ) => {}
        }
    }
}
