//! FORMAT: a stream as items of the value format, each small enough that encoding needs little extra memory.
//! The items may be passed on in parts. The counters come first, and an item that names a group comes after
//! that group. Messages come after the retention.
//!
//! ```text
//! item     = tag u8 | contents                                all numbers little endian
//! counters = 0: last id | entries added u64 | greatest deleted id
//! entry    = 1: id | (name, value)…                           ascending
//! group    = 2: name | last id | known u8 | entries read u64
//! consumer = 3: group | name | last seen u64 | last active u64
//! pending  = 4: group | consumer | (id | delivered u64 | times u32)…
//! released = 5: group | (id | times u32)…                     in the order of their release
//! retention = 6: seconds u64 | most names u64 | names ever added u64
//! message  = 7: producer | name | id | added at u64           oldest first
//! id       = ms u64 | seq u64;   names and values = length u32 | bytes
//! ```

use std::borrow::Borrow;
use std::sync::atomic::Ordering;

use super::{Counters, Group, Remembered, Retention, Stream, StreamEntry, StreamId};

const COUNTERS: u8 = 0;
const ENTRY: u8 = 1;
const GROUP: u8 = 2;
const CONSUMER: u8 = 3;
const PENDING: u8 = 4;
const RELEASED: u8 = 5;
const RETENTION: u8 = 6;
const MESSAGE: u8 = 7;

/// The maximum number of pending entries that are encoded in one item.
const PENDING_MAX: usize = 1000;

fn put(item: &mut Vec<u8>, bytes: &[u8]) {
    item.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    item.extend_from_slice(bytes);
}

fn put_number(item: &mut Vec<u8>, number: u64) {
    item.extend_from_slice(&number.to_le_bytes());
}

fn put_id(item: &mut Vec<u8>, id: StreamId) {
    put_number(item, id.ms);
    put_number(item, id.seq);
}

/// Appends an entry's item.
pub(crate) fn put_entry_item(item: &mut Vec<u8>, entry: &StreamEntry<'_>) {
    item.push(ENTRY);
    put_id(item, entry.id);
    for (name, value) in entry.pairs() {
        put(item, name);
        put(item, &value);
    }
}

/// Encodes an idempotency record (XADD with IDMP) as an item of the value format.
pub(crate) fn message_item(message: &Remembered) -> Vec<u8> {
    let mut item = vec![MESSAGE];
    put(&mut item, &message.producer);
    put(&mut item, &message.name);
    put_id(&mut item, message.id);
    put_number(&mut item, message.at_ms);
    item
}

/// Returns the part of an encoded item that is the same on all nodes. It excludes a consumer's seen time and
/// active time, which are not replicated.
pub(crate) fn replicated_part(item: &[u8]) -> &[u8] {
    let times = if item.first() == Some(&CONSUMER) { 2 * size_of::<u64>() } else { 0 };
    &item[..item.len().saturating_sub(times)]
}

/// Iterator over the items of a group.
pub(crate) struct GroupItems<G> {
    name: Box<[u8]>,
    group: G,
    is_begun: bool,
    /// Number of released entries (XNACK) that have been written so far.
    released: usize,
    /// The consumers still to come.
    consumers: std::vec::IntoIter<u32>,
    /// The consumer whose pending entries are being written, and the first of them that is still to come.
    pending: Option<(u32, StreamId)>,
}

impl<G: Borrow<Group>> GroupItems<G> {
    /// The items of this group, which has this name.
    pub(crate) fn new(name: &[u8], group: G) -> Self {
        let consumers = group.borrow().consumer_numbers().into_iter();
        Self { name: name.into(), group, is_begun: false, released: 0, consumers, pending: None }
    }
}

impl<G: Borrow<Group>> Iterator for GroupItems<G> {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let group = self.group.borrow();
        let mut item = Vec::new();
        if !std::mem::replace(&mut self.is_begun, true) {
            item.push(GROUP);
            put(&mut item, &self.name);
            put_id(&mut item, group.last_id());
            item.push(u8::from(group.entries_read().is_some()));
            put_number(&mut item, group.entries_read().unwrap_or(0));
            return Some(item);
        }
        if self.released < group.released_len() {
            item.push(RELEASED);
            put(&mut item, &self.name);
            for pending in group.released_from(self.released).take(PENDING_MAX) {
                put_id(&mut item, pending.id);
                item.extend_from_slice(&pending.count.to_le_bytes());
            }
            self.released += PENDING_MAX;
            return Some(item);
        }
        if let Some((number, from)) = self.pending.take()
            && let Some(consumer) = group.consumer_of_number(number)
        {
            let mut left = consumer.pending_from(from);
            let mut next = left.next();
            if next.is_some() {
                item.push(PENDING);
                put(&mut item, &self.name);
                put(&mut item, consumer.name());
                for _ in 0..PENDING_MAX {
                    let Some(pending) = next.and_then(|id| group.pending(id)) else { break };
                    put_id(&mut item, pending.id);
                    put_number(&mut item, pending.delivered_ms);
                    item.extend_from_slice(&pending.count.to_le_bytes());
                    next = left.next();
                }
                self.pending = next.map(|id| (number, id));
                return Some(item);
            }
        }
        let number = self.consumers.next()?;
        let consumer = group.consumer_of_number(number)?;
        item.push(CONSUMER);
        put(&mut item, &self.name);
        put(&mut item, consumer.name());
        put_number(&mut item, consumer.seen_ms());
        put_number(&mut item, consumer.active_ms());
        self.pending = Some((number, StreamId::MIN));
        Some(item)
    }
}

impl Stream {
    /// Number of the stream's items.
    pub(crate) fn item_count(&self) -> usize {
        let of_consumer = |pending: usize| 1 + pending.div_ceil(PENDING_MAX);
        let of_groups = self.groups().map(|(_, group)| {
            let of_consumers = group.consumers().map(|consumer| of_consumer(consumer.pending_len()));
            1 + group.released_len().div_ceil(PENDING_MAX) + of_consumers.sum::<usize>()
        });
        let of_idempotency = self.idempotency().map_or(0, |known| 1 + known.name_count());
        1 + self.len() + of_groups.sum::<usize>() + of_idempotency
    }

    /// The counters as an item.
    pub(crate) fn counters_item(&self) -> Vec<u8> {
        let Counters { last_id, added, max_deleted } = self.counters();
        let mut item = vec![COUNTERS];
        put_id(&mut item, last_id);
        put_number(&mut item, added);
        put_id(&mut item, max_deleted);
        item
    }

    /// Encodes the stream's IDMP settings (duration and maximum size) as an item. Returns `None` if the
    /// stream has none.
    pub(crate) fn retention_item(&self) -> Option<Vec<u8>> {
        let known = self.idempotency()?;
        let Retention { duration_s, names_max } = known.retention();
        let mut item = vec![RETENTION];
        [duration_s, names_max, known.added()].into_iter().for_each(|number| put_number(&mut item, number));
        Some(item)
    }

    /// The stream's idempotency records (XADD with IDMP), oldest first.
    pub(crate) fn messages(&self) -> impl Iterator<Item = &Remembered> {
        self.idempotency().into_iter().flat_map(|known| known.remembered())
    }

    /// Calls `each` with all items except the entries.
    pub(crate) fn items_without_entries(&self, mut each: impl FnMut(&[u8])) {
        each(&self.counters_item());
        self.retention_item()
            .into_iter()
            .chain(self.messages().map(message_item))
            .for_each(|item| each(&item));
        for (name, group) in self.groups() {
            GroupItems::new(name, group).for_each(|item| each(&item));
        }
    }

    /// A stream with the same entries, counters, groups and remembered messages. It shares the nodes of the
    /// entries, so nothing is read from cold files.
    pub(crate) fn copy(&self) -> Self {
        let mut copy = Self::default();
        self.items_without_entries(|item| assert!(copy.add_item(item), "the item was just encoded"));
        copy.entries = self.entries.clone();
        copy
    }

    /// Calls `each` with all items, in an order in which [`Self::add_item`] accepts them.
    pub(crate) fn items(&self, mut each: impl FnMut(&[u8])) {
        self.items_without_entries(&mut each);
        let mut item = Vec::new();
        for entry in self.range(StreamId::MIN, StreamId::MAX) {
            item.clear();
            put_entry_item(&mut item, &entry);
            each(&item);
        }
    }

    /// Decodes an item and adds its contents to the stream. Returns `false` if the item is invalid, or
    /// inconsistent with the stream. In that case some of the item's pending entries may already have been
    /// added.
    pub(crate) fn add_item(&mut self, item: &[u8]) -> bool {
        let Some((tag, contents)) = item.split_first() else { return false };
        let mut reader = Reader(contents);
        let taken = match *tag {
            COUNTERS => self.take_counters(&mut reader),
            ENTRY => self.take_entry(&mut reader),
            GROUP => self.take_group(&mut reader),
            CONSUMER => self.take_consumer(&mut reader),
            PENDING => self.take_pending(&mut reader),
            RELEASED => self.take_released(&mut reader),
            RETENTION => self.take_retention(&mut reader),
            MESSAGE => self.take_message(&mut reader),
            _ => None,
        };
        taken == Some(true) && reader.0.is_empty()
    }

    fn take_counters(&mut self, reader: &mut Reader<'_>) -> Option<bool> {
        let (last_id, added, max_deleted) = (reader.id()?, reader.number()?, reader.id()?);
        Some(self.set_counters(Counters { last_id, added, max_deleted }))
    }

    fn take_entry(&mut self, reader: &mut Reader<'_>) -> Option<bool> {
        let id = reader.id()?;
        let mut pairs = Vec::new();
        while !reader.0.is_empty() {
            pairs.push((reader.bytes()?, reader.bytes()?));
        }
        let fits = id > self.last_entry_id() && id <= self.counters.last_id && !pairs.is_empty();
        if fits {
            self.entries.add(id, &pairs);
        }
        Some(fits)
    }

    fn take_group(&mut self, reader: &mut Reader<'_>) -> Option<bool> {
        let (name, last_id) = (reader.bytes()?, reader.id()?);
        let (is_known, read) = (reader.array::<1>()?, reader.number()?);
        let is_new = self.group(name).is_none();
        if is_new {
            self.set_group(name, last_id, (is_known == [1]).then_some(read));
        }
        Some(is_new)
    }

    fn take_consumer(&mut self, reader: &mut Reader<'_>) -> Option<bool> {
        let (group, name) = (reader.bytes()?, reader.bytes()?);
        let (seen_ms, active_ms) = (reader.number()?, reader.number()?);
        let is_new = self.add_consumer(group, name, seen_ms)?;
        self.group(group)?.consumer(name)?.active_ms.store(active_ms, Ordering::Relaxed);
        Some(is_new)
    }

    fn take_released(&mut self, reader: &mut Reader<'_>) -> Option<bool> {
        let group = reader.bytes()?;
        self.group(group)?;
        while !reader.0.is_empty() {
            let (id, count) = (reader.id()?, u32::from_le_bytes(reader.array()?));
            if self.group(group)?.pending(id).is_some() {
                return Some(false);
            }
            self.release(group, &[(id, count)])?;
        }
        Some(true)
    }

    fn take_retention(&mut self, reader: &mut Reader<'_>) -> Option<bool> {
        let (duration_s, names_max, added) = (reader.number()?, reader.number()?, reader.number()?);
        let is_new = self.idempotency.is_none();
        if is_new {
            self.set_retention(Retention { duration_s, names_max });
            self.idempotency.as_mut()?.added = added;
        }
        Some(is_new)
    }

    fn take_message(&mut self, reader: &mut Reader<'_>) -> Option<bool> {
        let (producer, name, id, at_ms) = (reader.bytes()?, reader.bytes()?, reader.id()?, reader.number()?);
        let known = self.idempotency.as_mut()?;
        let is_new = known.number_of(producer, name).is_none();
        if is_new {
            known.add(producer, name, id, at_ms);
        }
        Some(is_new)
    }

    fn take_pending(&mut self, reader: &mut Reader<'_>) -> Option<bool> {
        let (group, name) = (reader.bytes()?, reader.bytes()?);
        self.group(group)?.consumer(name)?;
        while !reader.0.is_empty() {
            let (id, at_ms) = (reader.id()?, reader.number()?);
            let count = u32::from_le_bytes(reader.array()?);
            if self.group(group)?.pending(id).is_some() {
                return Some(false);
            }
            self.claim(group, name, at_ms, [(id, count)].into_iter())?;
        }
        Some(true)
    }
}

/// The part of an item that is not read yet.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (array, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*array)
    }

    fn number(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    fn id(&mut self) -> Option<StreamId> {
        Some(StreamId { ms: self.number()?, seq: self.number()? })
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = u32::from_le_bytes(self.array()?);
        let (bytes, rest) = self.0.split_at_checked(length as usize)?;
        self.0 = rest;
        Some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_test_support::samples;

    use super::*;
    use crate::types::{ValueRef, digest};

    fn id(ms: u64) -> StreamId {
        StreamId { ms, seq: ms % 3 }
    }

    fn stream() -> Stream {
        let mut stream = Stream::default();
        for ms in 1..=3000 {
            assert!(stream.add(id(ms), &[(&b"f"[..], ms.to_string().as_bytes())]));
        }
        assert!(stream.remove(id(40)) && stream.trim_front(7));
        stream.set_group(b"empty", StreamId::MIN, None);
        stream.set_group(b"workers", StreamId::MIN, Some(0));
        stream.add_consumer(b"workers", b"idle", 5);
        assert_eq!(stream.deliver(b"workers", b"busy", id(2500), 77), Some(2492));
        assert_eq!(stream.acknowledge(b"workers", &[id(8), id(9), id(3000)]), Some(2));
        let released: Vec<_> = (100..1200).rev().map(|ms| (id(ms), 3)).collect();
        stream.release(b"workers", &released);
        stream.set_retention(Retention { duration_s: 5, names_max: 2 });
        (1..=3).for_each(|ms| stream.remember(b"producer", &[ms], id(ms.into()), ms.into()).unwrap());
        stream
    }

    #[test]
    fn items_have_the_bytes_of_the_samples() {
        let mut stream = Stream::default();
        for ms in 1..=4 {
            assert!(stream.add(id(ms), &[(&b"field"[..], &b"value"[..]), (b"", b"2")]));
        }
        assert!(stream.remove(id(2)));
        stream.set_group(b"empty", StreamId::MIN, None);
        stream.set_group(b"workers", StreamId::MIN, Some(0));
        stream.add_consumer(b"workers", b"idle", 5);
        stream.deliver(b"workers", b"busy", id(3), 77);
        let mut written = Vec::new();
        stream.items(|item| written.push((format!("item {}", written.len()), item.to_vec())));
        stream.release(b"workers", &[(id(3), 1), (id(1), 0)]);
        stream.set_retention(Retention { duration_s: 5, names_max: 2 });
        stream.remember(b"producer", b"name", id(4), 78);
        stream.items(|item| {
            if item[0] >= RELEASED {
                written.push((format!("item {}", written.len()), item.to_vec()));
            }
        });
        samples::check("stream-items", &written);
    }

    #[test]
    fn the_items_together_are_the_stream() {
        let stream = stream();
        let (mut again, mut items) = (Stream::default(), Vec::new());
        stream.items(|item| items.push(item.to_vec()));
        assert_eq!(items.len(), stream.item_count());
        for item in &items {
            assert!(again.add_item(item), "{:?}", item.escape_ascii().to_string());
            assert!(item[0] == COUNTERS || !again.add_item(item), "an item is accepted only once");
        }
        let digest = |stream: &Stream| digest::of_value(ValueRef::Stream(stream));
        assert_eq!(digest(&again), digest(&stream));
        assert_eq!(again.counters(), stream.counters());
    }

    #[test]
    fn invalid_items_are_refused() {
        let stream = stream();
        let mut items = Vec::new();
        stream.items(|item| items.push(item.to_vec()));
        for item in &items[..13] {
            for length in 0..item.len().min(200) {
                let mut other = Stream::default();
                other.add_item(&items[0]);
                other.add_item(&items[1]);
                let before = digest::of_value(ValueRef::Stream(&other));
                if !other.add_item(&item[..length]) && item[0] != PENDING {
                    assert_eq!(digest::of_value(ValueRef::Stream(&other)), before);
                }
            }
        }
        assert!(!Stream::default().add_item(&[9]) && !Stream::default().add_item(&[]));
    }
}
