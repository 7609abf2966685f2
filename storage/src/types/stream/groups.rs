//! A stream's consumer groups. A group stores how far it has read, its consumers, and its pending entries,
//! which are the entries that were delivered but not yet acknowledged. A pending entry belongs to a consumer,
//! unless the entry was released (XNACK).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use super::id::StreamId;
use super::tree_memory::spare_bytes;
use crate::types::rank_tree::RankTree;
use crate::types::relocation::{Progress, Relocation};

/// The number of deliveries at which counting stops. It marks an entry that no consumer can handle (XNACK
/// FATAL).
pub const DELIVERIES_MAX: u32 = u32::MAX;
/// The memory of one pending entry in bytes. The estimate allows for the entry being stored in three trees,
/// whose nodes are not full.
pub const PENDING_BYTES: usize =
    (size_of::<Delivered>() + size_of::<(u64, StreamId)>() + size_of::<StreamId>()) * 4 / 3;
/// The placeholder consumer number of an entry that XNACK has released, and that therefore belongs to no
/// consumer.
const NO_CONSUMER: u32 = u32::MAX;

/// A consumer group.
#[derive(Clone, Default)]
pub struct Group {
    pub(super) last_id: StreamId,
    pub(super) entries_read: Option<u64>,
    pending: RankTree<Delivered>,
    /// The pending entries of all consumers, sorted by [`Delivered::place`].
    by_time: RankTree<(u64, StreamId)>,
    /// The entries that XNACK has released, which have no consumer, sorted by [`Delivered::place`].
    released: RankTree<(u64, StreamId)>,
    /// The consumers, by number. The number of a removed consumer is used again.
    consumers: Vec<Option<Consumer>>,
    free: Vec<u32>,
    numbers: BTreeMap<Box<[u8]>, u32>,
    /// Memory of the consumers' names and records, bytes.
    consumers_memory: usize,
}

#[derive(Clone, Copy, Debug)]
struct Delivered {
    id: StreamId,
    /// The time of the delivery. For an entry that XNACK has released, this is not a time, but a number that
    /// grows with the order of release.
    at_ms: u64,
    count: u32,
    consumer: u32,
}

impl Delivered {
    /// The sort key for the order in which entries are claimed.
    fn place(self) -> (u64, StreamId) {
        (self.at_ms, self.id)
    }
}

/// A consumer of a group.
pub struct Consumer {
    name: Box<[u8]>,
    /// When the consumer last asked for entries (`seen_ms`) and last got some (`active_ms`). These times only
    /// tell an operator which consumers are alive. They are not part of the state. A replay derives them from
    /// the deliveries, and so misses the requests that have found nothing.
    seen_ms: AtomicU64,
    pub(super) active_ms: AtomicU64,
    pending: RankTree<StreamId>,
}

/// An entry that was delivered and is not acknowledged yet.
#[derive(Clone, Copy)]
pub struct Pending<'g> {
    /// The entry's ID. The entry may have been deleted from the stream since it was delivered.
    pub id: StreamId,
    /// When the entry was last delivered, in milliseconds since 1970; 0 if XNACK has released it.
    pub delivered_ms: u64,
    /// How often the entry was delivered.
    pub count: u32,
    /// The consumer to which the entry was last delivered; `None` if XNACK has released the entry.
    pub consumer: Option<&'g Consumer>,
}

impl<'g> Pending<'g> {
    /// The name of the entry's consumer; empty if XNACK has released the entry.
    pub fn consumer_name(&self) -> &'g [u8] {
        self.consumer.map_or(&[], Consumer::name)
    }

    /// The delivery count for replies. `DELIVERIES_MAX` is reported as `i64::MAX`, where Redis's counter
    /// saturates.
    pub fn shown_count(&self) -> i64 {
        if self.count == DELIVERIES_MAX { i64::MAX } else { self.count.into() }
    }

    /// Whether XCLAIM may take the entry: it is released, or has been idle for at least `min_idle_ms`.
    pub fn is_idle(&self, min_idle_ms: u64, now_ms: u64) -> bool {
        self.consumer.is_none() || now_ms.saturating_sub(self.delivered_ms) >= min_idle_ms
    }
}

impl Clone for Consumer {
    fn clone(&self) -> Self {
        Self {
            name: self.name.clone(),
            seen_ms: AtomicU64::new(self.seen_ms()),
            active_ms: AtomicU64::new(self.active_ms()),
            pending: self.pending.clone(),
        }
    }
}

impl Consumer {
    /// Its name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// When the consumer last asked for entries, in ms since 1970.
    pub fn seen_ms(&self) -> u64 {
        self.seen_ms.load(Ordering::Relaxed)
    }

    /// When the consumer last received entries, in ms since 1970; 0 means never.
    pub fn active_ms(&self) -> u64 {
        self.active_ms.load(Ordering::Relaxed)
    }

    /// Notes that the consumer asks for entries now, and whether it gets any.
    pub fn touch(&self, now_ms: u64, gets_something: bool) {
        self.seen_ms.store(now_ms, Ordering::Relaxed);
        if gets_something {
            self.active_ms.store(now_ms, Ordering::Relaxed);
        }
    }

    /// Number of entries that the consumer has not acknowledged.
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// The entries that the consumer has not acknowledged, from this ID on.
    pub fn pending_from(&self, from: StreamId) -> impl Iterator<Item = StreamId> {
        self.pending.iter_from(self.pending.rank(|id| *id < from))
    }

    fn relocate(&mut self, relocation: &mut Relocation) -> Progress {
        self.pending.relocate(relocation)?;
        relocation.slice(&mut self.name);
        Ok(())
    }

    fn remove_pending(&mut self, id: StreamId) {
        self.pending.remove_last_where(|known| *known <= id);
    }

    fn memory_bytes(&self) -> usize {
        2 * (self.name.len() + size_of::<Box<[u8]>>()) + size_of::<Self>()
    }
}

impl Group {
    /// The ID of the last entry that was delivered.
    pub fn last_id(&self) -> StreamId {
        self.last_id
    }

    /// Number of entries that the group has read, up to [`Self::last_id`]; `None` when it is not known.
    pub fn entries_read(&self) -> Option<u64> {
        self.entries_read
    }

    /// Number of pending entries.
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    fn to_pending(&self, delivered: Delivered) -> Pending<'_> {
        let Delivered { id, at_ms, count, consumer } = delivered;
        let consumer = self.consumer_of_number(consumer);
        Pending { id, delivered_ms: consumer.map_or(0, |_| at_ms), count, consumer }
    }

    /// The number of pending entries that XNACK has released.
    pub fn released_len(&self) -> usize {
        self.released.len()
    }

    /// The released entries in the order of their release, without the first `skipped`.
    pub(crate) fn released_from(&self, skipped: usize) -> impl Iterator<Item = Pending<'_>> {
        self.released.iter_from(skipped).filter_map(|(_, id)| self.pending(id))
    }

    /// The pending entries in the order in which XREADGROUP claims them: the released ones, then the others
    /// by the time of their delivery.
    pub fn longest_idle_first(&self) -> impl Iterator<Item = Pending<'_>> {
        self.released_from(0).chain(self.by_time.iter_from(0).filter_map(|(_, id)| self.pending(id)))
    }

    /// A copy of the group in which the entries that XNACK has released belong to a consumer with an empty
    /// name, and have been idle since 1970.
    pub(crate) fn without_released(&self) -> Self {
        let mut copy = self.clone();
        for Pending { id, count, .. } in self.released_from(0) {
            let (number, _) = copy.get_or_add_consumer(b"", 0);
            copy.deliver(id, number, 0, count);
        }
        copy
    }

    /// The pending entries, from this ID on.
    pub fn pending_from(&self, from: StreamId) -> impl Iterator<Item = Pending<'_>> {
        let first = self.pending.rank(|known| known.id < from);
        self.pending.iter_from(first).map(|delivered| self.to_pending(delivered))
    }

    /// The ID of the last pending entry; `None` when there is none.
    pub fn last_pending(&self) -> Option<StreamId> {
        self.pending.get(self.pending.len().checked_sub(1)?).map(|delivered| delivered.id)
    }

    fn delivered(&self, id: StreamId) -> Option<Delivered> {
        self.pending.get(self.pending.rank(|known| known.id < id)).filter(|known| known.id == id)
    }

    /// What is known of an entry's delivery; `None` when the entry was never delivered, or is acknowledged.
    pub fn pending(&self, id: StreamId) -> Option<Pending<'_>> {
        self.delivered(id).map(|delivered| self.to_pending(delivered))
    }

    /// The consumer with this name; `None` when it does not exist.
    pub fn consumer(&self, name: &[u8]) -> Option<&Consumer> {
        self.consumers[*self.numbers.get(name)? as usize].as_ref()
    }

    /// All consumers, ordered by name.
    pub fn consumers(&self) -> impl ExactSizeIterator<Item = &Consumer> {
        let named = |number: &u32| self.consumers[*number as usize].as_ref().expect("the consumer exists");
        self.numbers.values().map(named)
    }

    /// The numbers of all consumers, in the order of their names.
    pub(super) fn consumer_numbers(&self) -> Vec<u32> {
        self.numbers.values().copied().collect()
    }

    pub(super) fn consumer_of_number(&self, number: u32) -> Option<&Consumer> {
        self.consumers.get(number as usize)?.as_ref()
    }

    /// Approximate memory in bytes, computed without iterating over the entries.
    pub(crate) fn memory_bytes(&self) -> usize {
        // Each pending entry is stored in two of the group's trees and in its consumer's tree.
        let of_consumers = self.pending.len() * size_of::<StreamId>() * 4 / 3;
        let of_order = self.by_time.memory_bytes() + self.released.memory_bytes();
        let of_names = self.consumers_memory + spare_bytes(&self.numbers);
        size_of::<Self>() + self.pending.memory_bytes() + of_order + of_consumers + of_names
    }

    /// Moves the pending entries and the consumers to newly allocated memory.
    pub(super) fn relocate(&mut self, relocation: &mut Relocation) -> Progress {
        relocation.in_turn(
            self,
            &[
                |it, group| group.pending.relocate(it),
                |it, group| group.by_time.relocate(it),
                |it, group| group.released.relocate(it),
                |it, group| it.entries(&mut group.numbers, |it, name, _| it.slice(name)),
                |it, group| {
                    it.each_nested(&mut group.consumers, |it, consumer| {
                        consumer.as_mut().map_or(Ok(()), |consumer| consumer.relocate(it))
                    })
                },
            ],
        )?;
        relocation.vec(&mut self.consumers);
        relocation.vec(&mut self.free);
        Ok(())
    }

    /// The number of the consumer with this name, and whether it is new: a consumer that does not exist is
    /// added.
    pub(super) fn get_or_add_consumer(&mut self, name: &[u8], now_ms: u64) -> (u32, bool) {
        if let Some(&number) = self.numbers.get(name) {
            return (number, false);
        }
        let consumer = Consumer {
            name: name.into(),
            seen_ms: AtomicU64::new(now_ms),
            active_ms: AtomicU64::new(0),
            pending: RankTree::default(),
        };
        self.consumers_memory += consumer.memory_bytes();
        let number = self.free.pop().unwrap_or_else(|| {
            // Most groups have one consumer, and `push` would reserve room for four.
            self.consumers.reserve_exact(usize::from(self.consumers.is_empty()));
            self.consumers.push(None);
            self.consumers.len() as u32 - 1
        });
        self.consumers[number as usize] = Some(consumer);
        self.numbers.insert(name.into(), number);
        (number, true)
    }

    /// Removes the consumer with its pending entries; `false` when it did not exist.
    pub(super) fn remove(&mut self, name: &[u8]) -> bool {
        let Some(number) = self.numbers.remove(name) else { return false };
        let Some(consumer) = self.consumers[number as usize].take() else { return false };
        self.free.push(number);
        self.consumers_memory -= consumer.memory_bytes();
        if consumer.pending_len() == self.pending_len() {
            (self.pending, self.by_time) = Default::default();
            return true;
        }
        for id in consumer.pending.iter_from(0) {
            let removed = self.pending.remove_last_where(|known| known.id <= id);
            self.by_time.remove_last_where(|place| *place <= removed.place());
        }
        true
    }

    /// Makes the entry pending for the consumer with this number. If the entry was pending for another
    /// consumer, it is taken away from that one.
    pub(super) fn deliver(&mut self, id: StreamId, number: u32, at_ms: u64, count: u32) {
        let delivered = Delivered { id, at_ms, count, consumer: number };
        let known = self.delivered(id);
        match known {
            Some(known) => {
                self.pending.replace_last_where(|known| known.id <= id, delivered);
                self.unlist(known);
            }
            None => self.pending.insert(delivered, |known| known.id < id),
        }
        let place = delivered.place();
        self.order_of(delivered).insert(place, |known| *known < place);
        if let Some(Some(consumer)) = self.consumers.get_mut(number as usize) {
            consumer.pending.insert(id, |known| *known < id);
            consumer.seen_ms.fetch_max(at_ms, Ordering::Relaxed);
            if known.is_none_or(|known| known.consumer != number) {
                consumer.active_ms.fetch_max(at_ms, Ordering::Relaxed);
            }
        }
    }

    /// Releases the entry (XNACK): it is pending, but belongs to no consumer. Released entries are claimed in
    /// the order of their release.
    pub(super) fn release(&mut self, id: StreamId, count: u32) {
        let last = self.released.len().checked_sub(1).and_then(|rank| self.released.get(rank));
        self.deliver(id, NO_CONSUMER, last.map_or(0, |(turn, _)| turn + 1), count);
    }

    /// Acknowledges the entry; `false` when it was not pending.
    pub(super) fn acknowledge(&mut self, id: StreamId) -> bool {
        let Some(known) = self.delivered(id) else { return false };
        self.pending.remove_last_where(|known| known.id <= id);
        self.unlist(known);
        true
    }

    /// Acknowledges the entries with a lower ID than `first`, and returns their number.
    pub(super) fn acknowledge_before(&mut self, first: StreamId) -> usize {
        let mut pending = std::mem::take(&mut self.pending);
        let count = pending.rank(|known| known.id < first);
        pending.remove_range(0..count, |known| self.unlist(known));
        self.pending = pending;
        count
    }

    fn order_of(&mut self, delivered: Delivered) -> &mut RankTree<(u64, StreamId)> {
        if delivered.consumer == NO_CONSUMER { &mut self.released } else { &mut self.by_time }
    }

    /// Removes a delivery from all trees except `pending`.
    fn unlist(&mut self, delivered: Delivered) {
        self.order_of(delivered).remove_last_where(|place| *place <= delivered.place());
        if let Some(Some(consumer)) = self.consumers.get_mut(delivered.consumer as usize) {
            consumer.remove_pending(delivered.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(ms: u64) -> StreamId {
        StreamId { ms, seq: 0 }
    }

    #[test]
    fn deliveries_alone_show_that_a_consumer_is_alive() {
        let mut group = Group::default();
        let (number, _) = group.get_or_add_consumer(b"a", 5);
        group.deliver(id(1), number, 70, 1);
        group.deliver(id(1), number, 90, 2);
        let consumer = group.consumer(b"a").unwrap();
        assert_eq!((consumer.active_ms(), consumer.seen_ms()), (70, 90), "reading it again is no activity");
    }

    fn ids(consumer: &Consumer) -> Vec<u64> {
        consumer.pending_from(StreamId::MIN).map(|id| id.ms).collect()
    }

    #[test]
    fn an_entry_is_pending_for_one_consumer_until_it_is_acknowledged() {
        let mut group = Group::default();
        let ((alice, _), (bob, is_new)) =
            (group.get_or_add_consumer(b"alice", 1), group.get_or_add_consumer(b"bob", 2));
        assert!(is_new && group.get_or_add_consumer(b"bob", 3) == (bob, false));
        (1..=4).for_each(|ms| group.deliver(id(ms), alice, 10, 1));
        group.deliver(id(3), bob, 20, 2);
        assert_eq!(
            (ids(group.consumer(b"alice").unwrap()), ids(group.consumer(b"bob").unwrap())),
            (vec![1, 2, 4], vec![3])
        );
        let third = group.pending(id(3)).unwrap();
        assert_eq!((third.delivered_ms, third.count, third.consumer_name()), (20, 2, &b"bob"[..]));
        assert!(group.acknowledge(id(3)) && !group.acknowledge(id(3)));
        assert_eq!((group.pending_len(), group.last_pending()), (3, Some(id(4))));
        assert!(group.remove(b"alice") && !group.remove(b"alice"));
        assert_eq!((group.pending_len(), group.consumers().len()), (0, 1));
        assert_eq!(group.get_or_add_consumer(b"carol", 4), (alice, true), "a number is used again");
    }

    #[test]
    fn removing_consumers_and_entries_frees_their_memory() {
        let mut group = Group::default();
        let empty = group.memory_bytes();
        for name in 0..100u32 {
            let (number, _) = group.get_or_add_consumer(&name.to_be_bytes(), 1);
            (0..100).for_each(|ms| group.deliver(id(ms * 100 + u64::from(name)), number, 1, 1));
        }
        let each = (group.memory_bytes() - empty) / 10_000;
        assert!((80..108).contains(&each), "{each} bytes for an entry that is not acknowledged");
        (0..100u32).for_each(|name| assert!(group.remove(&name.to_be_bytes())));
        assert_eq!(group.memory_bytes(), empty);
    }
}
