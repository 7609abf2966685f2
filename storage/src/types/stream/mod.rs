//! A stream: entries ordered by ID, and consumer groups that read them.

mod tree_memory;
mod fill;
mod entries;
mod groups;
mod id;
mod idempotency;
mod warm_node;
mod node;
mod values;
/// A stream as items of the value format.
pub(crate) mod items;

use std::collections::BTreeMap;

use super::relocation::{Progress, Relocation};

pub(crate) use entries::Entries;
pub use groups::{Consumer, DELIVERIES_MAX, Group, PENDING_BYTES, Pending};
pub use id::StreamId;
pub(crate) use idempotency::Remembered;
pub use idempotency::{Idempotency, Retention};
pub(crate) use node::Node;
pub use values::FieldValue;
pub use warm_node::{Pairs, StreamEntry};

/// The counters of a stream. Removing entries does not reset them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counters {
    /// The last ID that was given to an entry. The next one must be greater.
    pub last_id: StreamId,
    /// How many entries were ever added.
    pub added: u64,
    /// The greatest ID of an entry that was deleted individually (XDEL).
    pub max_deleted: StreamId,
}

/// A stream with its counters and consumer groups.
#[derive(Default)]
pub struct Stream {
    entries: Entries,
    counters: Counters,
    /// Groups are boxed, because the tree reserves room for eleven of them, and most streams have one.
    groups: BTreeMap<Box<[u8]>, Box<Group>>,
    groups_memory: usize,
    /// The idempotency records (XADD with IDMP); `None` until retention settings have been stored for the
    /// stream.
    idempotency: Option<Box<Idempotency>>,
}

/// The entries that XTRIM keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keep {
    /// This many of the newest entries.
    Newest(u64),
    /// The entries from this ID on.
    From(StreamId),
}

impl Stream {
    /// Number of entries.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether the stream has no entry. It can exist without any.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The stream's counters.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// Number of nodes that hold the entries.
    pub fn node_count(&self) -> usize {
        self.entries.node_count()
    }

    pub(crate) fn entries(&self) -> &Entries {
        &self.entries
    }

    /// The entries from `from` to `to`, both included, ascending.
    pub fn range(&self, from: StreamId, to: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        self.entries.range(from, to)
    }

    /// The entries from `to` down to `from`, both included.
    pub fn range_down(&self, from: StreamId, to: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        self.entries.range_down(from, to)
    }

    /// Bytes of the entries that are in cold files. They are not in [`Self::memory_bytes`].
    #[inline]
    pub fn cold_bytes(&self) -> usize {
        self.entries.cold_bytes()
    }

    /// About how many bytes the cold ones among the first `count` entries of [`Self::range`] take in a reply.
    /// Reads nothing from disk.
    pub fn cold_bytes_in(&self, from: StreamId, to: StreamId, count: usize) -> usize {
        self.entries.cold_reply_bytes(|| self.entries.nodes_of(from, to), count)
    }

    /// As [`Self::cold_bytes_in`], for [`Self::range_down`].
    pub fn cold_bytes_down(&self, from: StreamId, to: StreamId, count: usize) -> usize {
        self.entries.cold_reply_bytes(|| self.entries.nodes_of(from, to).rev(), count)
    }

    /// As [`Self::cold_bytes_in`], for the entries with these IDs.
    pub fn cold_bytes_of(&self, ids: impl Iterator<Item = StreamId>) -> usize {
        if self.cold_bytes() == 0 {
            return 0;
        }
        let nodes = ids.filter_map(|id| self.entries.node_of(id));
        nodes.map(|(_, node)| node.cold_reply_bytes() / node.len()).sum()
    }

    /// See [`Entries::tend`].
    pub(crate) fn tend(&mut self, from: StreamId) -> Option<StreamId> {
        self.entries.tend(from)
    }

    /// The entry with this ID; `None` when it does not exist.
    pub fn get(&self, id: StreamId) -> Option<StreamEntry<'_>> {
        self.range(id, id).next()
    }

    /// ID of the first entry; [`StreamId::MIN`] when there is none.
    pub fn first_entry_id(&self) -> StreamId {
        self.range(StreamId::MIN, StreamId::MAX).next().map_or(StreamId::MIN, |entry| entry.id)
    }

    /// ID of the last entry; [`StreamId::MIN`] when there is none.
    pub fn last_entry_id(&self) -> StreamId {
        self.entries.last()
    }

    /// Returns the number of oldest entries that trimming removes. If `nodes_up_to` is set, trimming is
    /// approximate (`~`): it removes only whole nodes, and at most that many entries, where 0 means no limit.
    pub fn excess(&self, keep: Keep, nodes_up_to: Option<u64>) -> u64 {
        let length = self.len() as u64;
        let excess = match keep {
            Keep::Newest(kept) => length.saturating_sub(kept),
            Keep::From(_) if nodes_up_to.is_some() => length,
            Keep::From(first) => self.entries.count_before(first) as u64,
        };
        let most = match nodes_up_to {
            None => return excess,
            Some(0) => excess,
            Some(limit) => excess.min(limit),
        };
        let kept = if let Keep::From(first) = keep { Some(first) } else { None };
        self.entries.count_in_whole_nodes(most, kept) as u64
    }

    /// The consumer group with this name; `None` when it does not exist.
    pub fn group(&self, name: &[u8]) -> Option<&Group> {
        self.groups.get(name).map(|group| &**group)
    }

    /// All groups, ordered by name.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], &Group)> {
        self.groups.iter().map(|(name, group)| (&**name, &**group))
    }

    /// The stream's idempotency records (XADD with IDMP); `None` when the stream has no IDMP retention.
    pub fn idempotency(&self) -> Option<&Idempotency> {
        self.idempotency.as_deref()
    }

    /// Whether an entry with the ID `from` or a higher one was deleted individually, for example by XDEL. If
    /// so, the number of entries after `from` cannot be computed from the stream's counters.
    fn has_holes_from(&self, from: StreamId) -> bool {
        let deleted = self.counters.max_deleted;
        !self.is_empty() && deleted != StreamId::MIN && from <= deleted
    }

    /// Number of entries ever added up to this ID; `None` when it is not known.
    pub fn added_up_to(&self, id: StreamId) -> Option<u64> {
        let Counters { last_id, added, max_deleted } = self.counters;
        let first = self.first_entry_id();
        let has_no_holes = max_deleted == StreamId::MIN || max_deleted < first;
        if added == 0 {
            Some(0)
        } else if self.is_empty() && id <= last_id {
            Some(added)
        } else if id != StreamId::MIN && id < max_deleted {
            None
        } else if id == last_id {
            Some(added)
        } else if id > last_id {
            None
        } else if has_no_holes && id < first {
            Some(added.saturating_sub(self.len() as u64))
        } else if has_no_holes && id == first {
            Some(added.saturating_sub(self.len() as u64) + 1)
        } else {
            None
        }
    }

    /// Whether the counters of the stream and of its groups equal the values that would be estimated from the
    /// entries alone.
    pub fn are_counters_evident(&self) -> bool {
        self.counters.added == self.len() as u64
            && self.counters.max_deleted == StreamId::MIN
            && self.groups().all(|(_, group)| group.entries_read() == self.added_up_to(group.last_id()))
    }

    /// Whether no entry after `id` was deleted or trimmed. Only then can a group's `entries-read` be advanced
    /// by counting the entries after `id`.
    fn is_whole_after(&self, id: StreamId) -> bool {
        id >= self.first_entry_id() && !self.has_holes_from(id)
    }

    /// The new [`Group::entries_read`] of the group when it is given the next `count` entries.
    pub fn read_after(&self, group: &Group, count: usize) -> Option<u64> {
        let mut read = group.entries_read();
        let mut last = group.last_id();
        let mut ids = self.range(last.next()?, StreamId::MAX).map(|entry| entry.id);
        for left in (1..=count as u64).rev() {
            if let Some(read) = read.filter(|_| self.is_whole_after(last)) {
                return Some(read + left);
            }
            last = ids.next()?;
            read = self.added_up_to(last);
        }
        read
    }

    /// Number of entries that the group has still to read; `None` when it is not known.
    pub fn lag(&self, group: &Group) -> Option<i64> {
        let Counters { added, max_deleted, .. } = self.counters;
        let read = match group.entries_read() {
            _ if added == 0 || self.is_empty() => return Some(0),
            _ if group.last_id().max(max_deleted) < self.first_entry_id() => return Some(self.len() as i64),
            Some(read) if !self.has_holes_from(group.last_id()) => read,
            _ => self.added_up_to(group.last_id())?,
        };
        Some(added.wrapping_sub(read) as i64)
    }

    /// Memory of the stream in bytes, computed without iterating over the entries.
    pub fn memory_bytes(&self) -> usize {
        let of_idempotency = self.idempotency().map_or(0, Idempotency::memory_bytes);
        let of_groups = self.groups_memory + tree_memory::spare_bytes(&self.groups);
        let of_entries = self.entries.memory_bytes() + self.entries.spare_bytes();
        size_of::<Self>() + of_entries + of_groups + of_idempotency
    }

    /// Moves the entries, the groups and the idempotency records to newly allocated memory.
    pub(crate) fn relocate(self: &mut Box<Self>, relocation: &mut Relocation) -> Progress {
        relocation.in_turn(
            &mut **self,
            &[
                |it, stream| stream.entries.relocate(it),
                |it, stream| {
                    it.values(&mut stream.groups, |it, group| group.relocate(it).map(|()| it.boxed(group)))
                },
                |it, stream| it.entries(&mut stream.groups, |it, name, _| it.slice(name)),
                |it, stream| stream.idempotency.as_mut().map_or(Ok(()), |records| records.relocate(it)),
            ],
        )?;
        if let Some(records) = self.idempotency.take_if(|_| relocation.admits(size_of::<Idempotency>())) {
            self.idempotency = Some(Box::new(*records));
        }
        relocation.boxed(self);
        Ok(())
    }

    /// Sets how long idempotency records are kept, and discards all existing ones.
    pub(crate) fn set_retention(&mut self, retention: Retention) {
        match &mut self.idempotency {
            Some(known) => known.begin_again(retention),
            None => self.idempotency = Some(Box::new(Idempotency::new(retention))),
        }
    }

    /// Adds an idempotency record, which says that a producer's message created the entry `id`. Returns
    /// `None` when the stream has no IDMP retention.
    pub(crate) fn remember(&mut self, producer: &[u8], name: &[u8], id: StreamId, at_ms: u64) -> Option<()> {
        let known = self.idempotency.as_mut()?;
        known.add(producer, name, id, at_ms);
        known.added = known.added.saturating_add(1);
        Some(())
    }

    /// Forgets the oldest `count` messages; `false` when there are fewer, and then nothing is changed.
    pub(crate) fn forget_oldest(&mut self, count: u64) -> bool {
        self.idempotency.as_mut().is_some_and(|known| known.forget_oldest(count))
    }

    /// Adds an entry. `false` when its ID is not greater than all before it, or it has no fields; then
    /// nothing is changed.
    pub(crate) fn add<P: AsRef<[u8]>>(&mut self, id: StreamId, pairs: &[(P, P)]) -> bool {
        if id <= self.counters.last_id || pairs.is_empty() {
            return false;
        }
        self.entries.add(id, pairs);
        self.counters.last_id = id;
        self.counters.added = self.counters.added.saturating_add(1);
        true
    }

    /// Removes the entry; `false` when it did not exist.
    pub(crate) fn remove(&mut self, id: StreamId) -> bool {
        let is_removed = self.entries.remove(id);
        if is_removed {
            self.counters.max_deleted = self.counters.max_deleted.max(id);
        }
        is_removed
    }

    /// Removes the first `count` entries; `false` when there are fewer, and then nothing is changed.
    pub(crate) fn trim_front(&mut self, count: u64) -> bool {
        let fits = count <= self.len() as u64;
        if fits {
            self.entries.trim_front(count as usize);
        }
        fits
    }

    /// Sets the counters; `false` when there are entries after the new `last_id`, and then nothing is
    /// changed.
    pub(crate) fn set_counters(&mut self, counters: Counters) -> bool {
        let fits = counters.last_id >= self.last_entry_id();
        if fits {
            self.counters = counters;
        }
        fits
    }

    /// Sets how far the group has read. Creates the group if it does not exist.
    pub(crate) fn set_group(&mut self, name: &[u8], last_id: StreamId, entries_read: Option<u64>) {
        // The log has room for only 63 bits of this number.
        let entries_read = entries_read.filter(|read| i64::try_from(*read).is_ok());
        if !self.groups.contains_key(name) {
            let group = Box::<Group>::default();
            self.groups_memory += name.len() + group.memory_bytes();
            self.groups.insert(name.into(), group);
        }
        self.change_group(name, |group| (group.last_id, group.entries_read) = (last_id, entries_read));
    }

    /// Removes the group; `false` when it did not exist.
    pub(crate) fn remove_group(&mut self, name: &[u8]) -> bool {
        let Some(group) = self.groups.remove(name) else { return false };
        let bytes = group.memory_bytes();
        self.groups_memory -= name.len() + bytes;
        super::deferred_free::free_later(group, bytes);
        true
    }

    fn change_group<R>(&mut self, name: &[u8], change: impl FnOnce(&mut Group) -> R) -> Option<R> {
        let group = self.groups.get_mut(name)?;
        let before = group.memory_bytes();
        let result = change(group);
        self.groups_memory = self.groups_memory + group.memory_bytes() - before;
        Some(result)
    }

    /// Adds a consumer to the group; returns whether it is new. `None` when the group does not exist.
    pub(crate) fn add_consumer(&mut self, group: &[u8], consumer: &[u8], now_ms: u64) -> Option<bool> {
        self.change_group(group, |group| group.get_or_add_consumer(consumer, now_ms).1)
    }

    /// Removes a consumer from the group; `false` when it did not exist. `None` when the group does not
    /// exist.
    pub(crate) fn remove_consumer(&mut self, group: &[u8], consumer: &[u8]) -> Option<bool> {
        self.change_group(group, |group| group.remove(consumer))
    }

    /// Delivers the entries after the group's `last_id`, up to `upto`, to the consumer, which has to
    /// acknowledge them. Returns their number; `None` when the group does not exist.
    pub(crate) fn deliver(
        &mut self,
        group: &[u8],
        consumer: &[u8],
        upto: StreamId,
        now_ms: u64,
    ) -> Option<usize> {
        let from = self.groups.get(group)?.last_id.next();
        // Take the entries out of the stream temporarily, because `claim` borrows the whole stream.
        let entries = std::mem::take(&mut self.entries);
        let mut count = 0;
        let delivered = from.into_iter().flat_map(|from| entries.range(from, upto)).inspect(|_| count += 1);
        let claimed = self.claim(group, consumer, now_ms, delivered.map(|entry| (entry.id, 1)));
        self.entries = entries;
        claimed.map(|()| count)
    }

    /// Makes these entries pending for the consumer. Each comes with its number of deliveries, the last of
    /// which was at `at_ms`. `None` when the group does not exist.
    pub(crate) fn claim(
        &mut self,
        group: &[u8],
        consumer: &[u8],
        at_ms: u64,
        entries: impl Iterator<Item = (StreamId, u32)>,
    ) -> Option<()> {
        self.change_group(group, |group| {
            let (number, _) = group.get_or_add_consumer(consumer, at_ms);
            entries.for_each(|(id, count)| group.deliver(id, number, at_ms, count));
        })
    }

    /// Releases these entries (XNACK): they are pending, but belong to no consumer. Each entry is given with
    /// its delivery count. Returns `None` if the group does not exist.
    pub(crate) fn release(&mut self, group: &[u8], entries: &[(StreamId, u32)]) -> Option<()> {
        self.change_group(group, |group| entries.iter().for_each(|(id, count)| group.release(*id, *count)))
    }

    /// As [`Self::acknowledge`], for all pending entries with a lower ID than `first`.
    pub(crate) fn acknowledge_before(&mut self, group: &[u8], first: StreamId) -> Option<usize> {
        self.change_group(group, |group| group.acknowledge_before(first))
    }

    /// Acknowledges entries; returns how many of them were pending. `None` when the group does not exist.
    pub(crate) fn acknowledge(&mut self, group: &[u8], ids: &[StreamId]) -> Option<usize> {
        self.change_group(group, |group| ids.iter().filter(|id| group.acknowledge(**id)).count())
    }
}
