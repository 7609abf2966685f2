//! FORMAT: a stream in a payload. Lengths, strings and listpacks are as in `mod.rs` and `compact_lists.rs`.
//! Numbers of fixed size are big endian in IDs, and little endian elsewhere.
//!
//! ```text
//! stream   = count | node… | entries | last id | [first id | greatest deleted id | entries ever added] | count | group… | <messages>
//! id       = ms | number                                              both as lengths
//! node     = string: id (u64, u64) | string: listpack
//! listpack = entries there | entries deleted | fields | name… | 0 | entry…
//! entry    = flags | ms since the node's id | number since the node's | contents | elements of this entry
//! contents = value…                   flag 2: its fields are the node's
//!          | fields | (name | value)…
//! group    = string: name | last id | [entries read] | count | (id (u64, u64) | delivered u64 | times)… | count | consumer…
//!            | «count | id (u64, u64)…»                                pending for no consumer, in the order of release
//! consumer = string: name | last seen u64 | {last active u64} | count | id (u64, u64)…
//! messages = seconds | most names | count | (string: producer | count | (string: name | id)…)… | added | duplicates
//! ```
//!
//! Parts in [] exist since type 19 (Redis 7.0), in {} since 21 (7.2), in <> since 26 (8.6), in «» since 27
//! (8.8). Flag 1 marks a deleted entry. For type 15 the reader estimates the missing counters, as Redis does.
//! A stream is written as type 15 if these estimates are right, else as type 19. Neither type can store the
//! messages that a stream remembers (IDMP), nor pending entries without a consumer.

use std::borrow::Cow;

use super::bytes::{Reader, Writer};
use super::compact_lists::{CompactReader, ListpackWriter};
use super::kinds::{STREAM, STREAM_7_2, STREAM_8_6, STREAM_8_8};
use crate::log::ELEMENT_BYTES_MAX;
use crate::types::StringRef;
use crate::types::stream::{Counters, Group, Retention, Stream, StreamEntry, StreamId};

const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;

/// Maximum number of fields in a stream entry. A greater number means that the payload is damaged.
const FIELDS_MAX: i64 = 1 << 24;
/// Maximum number of entries, and of bytes, in a listpack that is written. These are Redis's defaults.
const NODE_ENTRIES: usize = 100;
const NODE_BYTES: usize = 4096;

type Text<'p> = Cow<'p, [u8]>;

/// Reads a stream that has this payload type.
pub fn read(kind: u8, reader: &mut Reader<'_>) -> Option<Box<Stream>> {
    let mut stream = Box::<Stream>::default();
    for _ in 0..reader.number()? {
        read_node(reader, &mut stream)?;
        reader.check_room(stream.memory_bytes() + stream.cold_bytes())?;
    }
    let _entries = reader.number()?;
    let mut counters =
        Counters { last_id: read_id(reader)?, added: stream.len() as u64, max_deleted: StreamId::MIN };
    if kind != STREAM {
        let _first = read_id(reader)?;
        counters.max_deleted = read_id(reader)?;
        counters.added = reader.number()?;
    }
    stream.set_counters(counters).then_some(())?;
    for _ in 0..reader.number()? {
        read_group(kind, reader, &mut stream)?;
    }
    if kind >= STREAM_8_6 {
        read_messages(reader, &mut stream)?;
    }
    Some(stream)
}

/// Reads the stream's idempotency records (XADD with IDMP).
fn read_messages(reader: &mut Reader<'_>, stream: &mut Stream) -> Option<()> {
    /// The IDMP settings (duration and maximum size) that Redis writes for a stream that has never used IDMP.
    const UNUSED: Retention = Retention { duration_s: 100, names_max: 100 };
    let retention = Retention { duration_s: reader.number()?, names_max: reader.number()? };
    let mut producers = Vec::new();
    let mut messages = Vec::new();
    for producer in 0..reader.number()? {
        producers.push(reader.string()?);
        for _ in 0..reader.number()? {
            let (name, id) = (reader.string()?, read_id(reader)?);
            // Count the producer's name against the growth limit, because holdfast's format repeats the name
            // with each message.
            reader.count_growth(producers.last()?.len())?;
            messages.push((id, producer as usize, name));
        }
    }
    let _counts = (reader.number()?, reader.number()?);
    if retention == UNUSED && messages.is_empty() {
        return Some(());
    }
    let is_valid = (1..=Retention::MAX.duration_s).contains(&retention.duration_s)
        && (1..=Retention::MAX.names_max).contains(&retention.names_max);
    is_valid.then(|| stream.set_retention(retention))?;
    messages.sort_unstable();
    // The payload stores no time for a message, so use the time in its stream ID.
    messages
        .iter()
        .try_for_each(|(id, producer, name)| stream.remember(&producers[*producer], name, *id, id.ms))
}

fn read_id(reader: &mut Reader<'_>) -> Option<StreamId> {
    Some(StreamId { ms: reader.number()?, seq: reader.number()? })
}

/// Reads an ID that is stored as two numbers of 64 bits.
fn whole_id(bytes: &[u8]) -> Option<StreamId> {
    let (ms, seq) = bytes.split_first_chunk()?;
    Some(StreamId { ms: u64::from_be_bytes(*ms), seq: u64::from_be_bytes(seq.try_into().ok()?) })
}

fn text(element: StringRef<'_>) -> Text<'_> {
    match element {
        StringRef::Bytes(bytes) => Cow::Borrowed(bytes),
        StringRef::Int(number) => Cow::Owned(itoa::Buffer::new().format(number).as_bytes().to_vec()),
    }
}

fn field_count(elements: &mut CompactReader<'_>) -> Option<i64> {
    elements.number().filter(|count| (0..=FIELDS_MAX).contains(count))
}

fn read_node(reader: &mut Reader<'_>, stream: &mut Stream) -> Option<()> {
    let (first, listpack) = (whole_id(&reader.string()?)?, reader.string()?);
    let mut elements = CompactReader::listpack(&listpack)?;
    let _counts = (elements.number()?, elements.number()?);
    let names = 0..field_count(&mut elements)?;
    let names = names.map(|_| elements.take().map(text)).collect::<Option<Vec<Text<'_>>>>()?;
    let names_bytes: usize = names.iter().map(|name| name.len()).sum();
    let _end = elements.number()?;
    while !elements.is_at_end() {
        let flags = elements.number()?;
        let (ms, seq) = (elements.number()? as u64, elements.number()? as u64);
        let id = StreamId { ms: first.ms.wrapping_add(ms), seq: first.seq.wrapping_add(seq) };
        let pairs: Option<Vec<(Text<'_>, Text<'_>)>> = if flags & SAME_FIELDS != 0 {
            reader.count_growth(names_bytes)?;
            names.iter().map(|name| Some((Cow::Borrowed(&**name), text(elements.take()?)))).collect()
        } else {
            let fields = 0..field_count(&mut elements)?;
            fields.map(|_| Some((text(elements.take()?), text(elements.take()?)))).collect()
        };
        let (pairs, _elements) = (pairs?, elements.number()?);
        if flags & DELETED == 0 {
            let bytes_of =
                |(name, value): &(Text<'_>, Text<'_>)| name.len() + value.len() + 2 * size_of::<u64>();
            let fits = pairs.iter().map(bytes_of).sum::<usize>() <= ELEMENT_BYTES_MAX;
            (fits && stream.add(id, &pairs)).then_some(())?;
        }
    }
    Some(())
}

fn read_time(reader: &mut Reader<'_>) -> Option<u64> {
    // Redis stores -1 for "never", which becomes 0 here.
    Some(u64::try_from(i64::from_le_bytes(reader.word()?)).unwrap_or(0))
}

fn read_group(kind: u8, reader: &mut Reader<'_>, stream: &mut Stream) -> Option<()> {
    let (group, last_id) = (reader.string()?, read_id(reader)?);
    let entries_read = match kind {
        STREAM => stream.added_up_to(last_id),
        _ => Some(reader.number()?).filter(|read| *read != u64::MAX),
    };
    stream.group(&group).is_none().then_some(())?;
    stream.set_group(&group, last_id, entries_read);
    // The pending entries, ascending. Each belongs to one of the consumers that follow.
    let mut pending: Vec<(StreamId, u64, u32)> = Vec::new();
    for _ in 0..reader.number()? {
        let (id, at_ms) = (whole_id(reader.take(16)?)?, read_time(reader)?);
        let times = u32::try_from(reader.number()?).unwrap_or(u32::MAX);
        pending.last().is_none_or(|(last, ..)| *last < id).then_some(())?;
        pending.push((id, at_ms, times));
    }
    for _ in 0..reader.number()? {
        let (name, seen_ms) = (reader.string()?, read_time(reader)?);
        let active_ms = if kind >= STREAM_7_2 { read_time(reader)? } else { seen_ms };
        stream.add_consumer(&group, &name, seen_ms)?.then_some(())?;
        for _ in 0..reader.number()? {
            let id = whole_id(reader.take(16)?)?;
            let found = pending.binary_search_by_key(&id, |(id, ..)| *id).ok()?;
            stream.group(&group)?.pending(id).is_none().then_some(())?;
            let (_, at_ms, times) = pending[found];
            stream.claim(&group, &name, at_ms, [(id, times)].into_iter())?;
        }
        let consumer = stream.group(&group)?.consumer(&name)?;
        consumer.touch(active_ms, active_ms > 0);
        consumer.touch(seen_ms, false);
    }
    for _ in 0..if kind >= STREAM_8_8 { reader.number()? } else { 0 } {
        let id = whole_id(reader.take(16)?)?;
        let (.., times) = pending[pending.binary_search_by_key(&id, |(id, ..)| *id).ok()?];
        stream.group(&group)?.pending(id).is_none().then_some(())?;
        stream.release(&group, &[(id, times)])?;
    }
    (stream.group(&group)?.pending_len() == pending.len()).then_some(())
}

/// Writes a stream's contents, as type 19 if it `has_counters`, and else as type 15.
pub fn write(stream: &Stream, has_counters: bool, writer: &mut Writer<'_>) {
    let Counters { last_id, added, max_deleted } = stream.counters();
    let mut count = 0;
    for_each_node(stream, |entries| count += u64::from(!entries.is_empty()));
    writer.number(count);
    for_each_node(stream, |entries| {
        if let Some((id, listpack)) = node(entries) {
            writer.number(16);
            write_whole_id(id, writer);
            writer.string(&listpack);
        }
    });
    writer.number(stream.len() as u64);
    write_id(last_id, writer);
    if has_counters {
        write_id(stream.first_entry_id(), writer);
        write_id(max_deleted, writer);
        writer.number(added);
    }
    writer.number(stream.groups().len() as u64);
    for (name, group) in stream.groups() {
        writer.string(name);
        write_id(group.last_id(), writer);
        if has_counters {
            writer.number(group.entries_read().unwrap_or(u64::MAX));
        }
        match group.released_len() {
            0 => write_pending(group, writer),
            _ => write_pending(&group.without_released(), writer),
        }
    }
}

fn write_id(id: StreamId, writer: &mut Writer<'_>) {
    writer.number(id.ms);
    writer.number(id.seq);
}

fn write_whole_id(id: StreamId, writer: &mut Writer<'_>) {
    writer.raw(&id.ms.to_be_bytes());
    writer.raw(&id.seq.to_be_bytes());
}

/// Divides the stream's entries into batches that each fit into one listpack, and calls `each` with every
/// batch. A batch may be empty.
fn for_each_node(stream: &Stream, mut each: impl FnMut(&[StreamEntry<'_>])) {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    for entry in stream.range(StreamId::MIN, StreamId::MAX) {
        let length: usize = entry.pairs().map(|(name, value)| name.len() + value.len()).sum();
        if entries.len() == NODE_ENTRIES || bytes + length > NODE_BYTES {
            each(&entries);
            entries.clear();
            bytes = 0;
        }
        entries.push(entry);
        bytes += length;
    }
    each(&entries);
}

/// A listpack with these entries, and its base ID; `None` when there are no entries.
fn node(entries: &[StreamEntry<'_>]) -> Option<(StreamId, Vec<u8>)> {
    let first = entries.first()?;
    let mut listpack = ListpackWriter::new();
    listpack.number(entries.len() as i64);
    listpack.number(0);
    listpack.number(first.len() as i64);
    first.pairs().for_each(|(name, _)| listpack.text(name));
    listpack.number(0);
    for entry in entries {
        let has_same_fields = entry.len() == first.len()
            && entry.pairs().zip(first.pairs()).all(|((name, _), (first_name, _))| name == first_name);
        listpack.number(if has_same_fields { SAME_FIELDS } else { 0 });
        listpack.number(entry.id.ms.wrapping_sub(first.id.ms) as i64);
        listpack.number(entry.id.seq.wrapping_sub(first.id.seq) as i64);
        // Flags and ID come first. An entry with the node's fields then has only its values; any other has a
        // field count, names and values.
        let elements = if has_same_fields { 3 + entry.len() } else { 4 + 2 * entry.len() };
        if !has_same_fields {
            listpack.number(entry.len() as i64);
        }
        for (name, value) in entry.pairs() {
            if !has_same_fields {
                listpack.text(name);
            }
            listpack.text(&value);
        }
        listpack.number(elements as i64);
    }
    Some((first.id, listpack.finish()))
}

fn write_pending(group: &Group, writer: &mut Writer<'_>) {
    writer.number(group.pending_len() as u64);
    for pending in group.pending_from(StreamId::MIN) {
        write_whole_id(pending.id, writer);
        writer.word(pending.delivered_ms);
        writer.number(pending.shown_count() as u64);
    }
    writer.number(group.consumers().len() as u64);
    for consumer in group.consumers() {
        writer.string(consumer.name());
        writer.word(consumer.seen_ms());
        writer.number(consumer.pending_len() as u64);
        consumer.pending_from(StreamId::MIN).for_each(|id| write_whole_id(id, writer));
    }
}
