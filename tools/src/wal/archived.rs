//! Reads the logs in an archive, one shard after the other. Discarded records come directly before the epoch
//! that has replaced them.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::Result;
use holdfast_archive::ArchiveError;
use holdfast_archive::catalog::Catalog;
use holdfast_archive::contents::LogChunk;
use holdfast_archive::losses::losses;
use holdfast_archive::names::{self, IndexName, LogName, Object};
use holdfast_archive::records::Records;
use holdfast_archive::timeline::{Chunk, Timeline};
use holdfast_ids::{Epoch, Lsn, SlotId};
use holdfast_server::platform::time::utc;
use holdfast_storage::log::RecordView;
use holdfast_storage::slots::writers::NOTE_LASTS_MS;
use indicatif::ProgressBar;

use super::query::{Query, Visit};
use super::story::{Fate, Story};
use crate::archives::{loss_name, short};
use crate::progress::new_bar;

/// Visits the records. Returns a note for each known gap.
pub(super) fn read(catalog: &Catalog, query: &Query<'_>, visit: Visit<'_>) -> Result<Vec<String>> {
    let mut wanted = Vec::new();
    let mut notes = Vec::new();
    for (shard, gone_ms) in catalog.shards() {
        let mut known_ms = query.times.start;
        for timeline in catalog.of_shard(shard).filter(|timeline| timeline.last_ms() >= query.times.start) {
            let begins_ms = if timeline.first() == Lsn::ZERO { 0 } else { timeline.id.number };
            let first_ms = timeline.first_ms().unwrap_or(begins_ms).max(begins_ms);
            if begins_ms > 0 && (1..first_ms.min(query.times.end)).contains(&known_ms) {
                notes.push(format!(
                    "the archive lacks the log of the shard {} from {} to {}",
                    short(shard),
                    utc(known_ms),
                    utc(first_ms)
                ));
            }
            known_ms = known_ms.max(timeline.last_ms());
            wanted.push((timeline, wanted_chunks(catalog, timeline, query)?));
        }
        if gone_ms.is_none() && catalog.of_shard(shard).next().is_none() {
            notes.push(format!("the archive contains no data of the shard {}", short(shard)));
        }
    }
    let bytes = wanted.iter().flat_map(|(_, chunks)| chunks).map(|chunk| chunk.end.since(chunk.first)).sum();
    let bar = if query.shows_bar { new_bar(bytes) } else { ProgressBar::hidden() };
    for (timeline, chunks) in wanted {
        read_timeline(catalog, timeline, &chunks, query, &bar, visit)?;
    }
    bar.finish_and_clear();
    // If the new master has begun a timeline of its own, the archive may not show which writes it had.
    for loss in losses(catalog).iter().filter(|loss| loss.at_ms >= query.times.start) {
        notes.push(format!(
            "a failover of the shard {} may have lost writes up to {}: holdfast restore --lost-writes {} reads those writes",
            short(loss.timeline.id.shard),
            utc(loss.at_ms),
            loss_name(loss)
        ));
    }
    Ok(notes)
}

/// The chunks of a timeline that the query needs.
fn wanted_chunks(catalog: &Catalog, timeline: &Timeline, query: &Query<'_>) -> Result<Vec<Chunk>> {
    let is_first = |chunk: &&Chunk| {
        chunk.name.newest_ms.saturating_add(NOTE_LASTS_MS) >= query.times.start && chunk.end > query.from
    };
    let Some(first) = timeline.chunks.iter().find(is_first) else { return Ok(Vec::new()) };
    let end = timeline.end_of_time(query.times.end);
    let chunks = timeline.between(first.first, end)?;
    let Some(key) = query.key else { return Ok(chunks) };
    let slot = SlotId::from_key(key);
    let quiet = quiet_ranges(&timeline.indexes, first.first..end, &mut |name| {
        match timeline.read_index(&*catalog.objects, name) {
            Ok(index) => Ok(Some(index.row(slot.number()).map_or(0, |row| row.sequence))),
            // The log can be read without the index.
            Err(ArchiveError::Damaged { .. }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    })?;
    Ok(without_quiet(&chunks, &quiet))
}

/// Reads the number of a slot's newest record from an index. Returns `None` if the index is damaged.
type Sequences<'s> = &'s mut dyn FnMut(IndexName) -> Result<Option<u64>>;

/// Finds ranges of the log in which a slot has no record. A chunk has no index by slot, but each index of
/// slot snapshots has the number of the slot's newest record. If two indexes have the same number, the slot
/// has no record between them. Bisection reads only a few indexes for a slot that seldom changes.
fn quiet_ranges(
    indexes: &[IndexName],
    wanted: Range<Lsn>,
    sequence_in: Sequences<'_>,
) -> Result<Vec<Range<Lsn>>> {
    let first = indexes.iter().rposition(|index| index.end <= wanted.start).unwrap_or(0);
    let last = indexes.iter().position(|index| index.from >= wanted.end).map_or(indexes.len(), |at| at + 1);
    let indexes = &indexes[first..last.max(first)];
    let Some(last) = indexes.len().checked_sub(1) else { return Ok(Vec::new()) };
    let low = (0, sequence_in(indexes[0])?);
    let high = if last == 0 { low } else { (last, sequence_in(indexes[last])?) };
    let mut quiet = Vec::new();
    let mut pairs = vec![(low, high)];
    while let Some((low @ (low_at, before), high @ (high_at, after))) = pairs.pop() {
        if after == Some(0) {
            quiet.push(Lsn::ZERO..indexes[high_at].from);
        } else if before == after && before.is_some() {
            quiet.push(indexes[low_at].end..indexes[high_at].from);
        } else if high_at - low_at > 1 {
            let at = low_at.midpoint(high_at);
            let middle = (at, sequence_in(indexes[at])?);
            pairs.extend([(low, middle), (middle, high)]);
        }
    }
    Ok(quiet)
}

/// Removes the chunks that lie within a quiet range. The first chunk of each epoch stays, because it shows
/// the failover. So do the chunks that may have the notes of the writers of later records.
fn without_quiet(chunks: &[Chunk], quiet: &[Range<Lsn>]) -> Vec<Chunk> {
    let is_quiet =
        |chunk: &Chunk| quiet.iter().any(|range| range.start <= chunk.first && chunk.end <= range.end);
    let mut wanted = Vec::new();
    // The time from which the notes of writers are needed for the next chunk that is not quiet.
    let mut noted_since_ms = u64::MAX;
    for (at, chunk) in chunks.iter().enumerate().rev() {
        let previous = chunks[..at].last();
        let begins_epoch = previous.is_none_or(|previous| previous.name.epoch != chunk.name.epoch);
        if !is_quiet(chunk) || begins_epoch || chunk.name.newest_ms >= noted_since_ms {
            wanted.push(*chunk);
        }
        if !is_quiet(chunk) {
            noted_since_ms =
                previous.map_or(0, |previous| previous.name.newest_ms.saturating_sub(NOTE_LASTS_MS));
        }
    }
    wanted.reverse();
    wanted
}

fn read_timeline(
    catalog: &Catalog,
    timeline: &Timeline,
    chunks: &[Chunk],
    query: &Query<'_>,
    bar: &ProgressBar,
    visit: Visit<'_>,
) -> Result<()> {
    // The lowest LSN that is known to belong to each epoch. It replaces the records of earlier epochs.
    let mut starts = BTreeMap::<Epoch, Lsn>::new();
    let later = catalog.of_shard(timeline.id.shard).filter(|other| other.id.number >= timeline.id.number);
    for chunk in later.flat_map(|other| &other.chunks) {
        starts.entry(chunk.name.epoch).or_insert(chunk.first);
    }
    let is_discarded = |epoch: Epoch, lsn: Lsn| starts.range(epoch.next()..).any(|(_, start)| *start <= lsn);
    let mut lost = replaced_objects(catalog, timeline)?;
    lost.retain(|name| {
        name.newest_ms >= query.times.start && is_discarded(name.epoch, Lsn(name.end.0.saturating_sub(1)))
    });
    let mut lost = lost.into_iter().peekable();
    let mut story = Story::default();
    let mut tell = |record: &RecordView<'_>| {
        let fate = if is_discarded(record.header.epoch, record.lsn) { Fate::Discarded } else { Fate::Kept };
        if record.lsn >= query.from { visit(&story.read(timeline.id, record, fate)?) } else { Ok(()) }
    };
    // Objects can overlap, so this is the position up to which replaced records were visited.
    let mut told = (Epoch::ZERO, Lsn::ZERO);
    let mut records = Records::new(&catalog.objects, timeline.id, chunks);
    let mut unreported = 0;
    loop {
        let next = records.take()?;
        while let Some(name) = lost.next_if(|name| next.is_none_or(|next| name.epoch < next.header.epoch)) {
            for record in LogChunk::read(&*catalog.objects, &timeline.id, &name)?.records() {
                let is_replaced = timeline.epoch_before(record.end()) != Some(name.epoch);
                if is_replaced && is_discarded(name.epoch, record.lsn) && (name.epoch, record.lsn) >= told {
                    told = (name.epoch, record.end());
                    tell(&record)?;
                }
            }
        }
        let Some(record) = next else { return Ok(()) };
        unreported += record.bytes.len() as u64;
        if unreported >= 1 << 20 {
            bar.inc(std::mem::take(&mut unreported));
        }
        tell(&record)?;
    }
}

/// The log objects whose ends are not part of the timeline, in the order of their epochs and LSNs.
fn replaced_objects(catalog: &Catalog, timeline: &Timeline) -> Result<Vec<LogName>> {
    if !timeline.has_lost_records() {
        return Ok(Vec::new());
    }
    let listed = catalog.objects.list(&format!("{}/log", timeline.id.folder()), "")?;
    let names = listed.iter().filter_map(|object| match names::parse(&object.name)? {
        (_, Object::Log(name)) if timeline.epoch_before(name.end) != Some(name.epoch) => Some(name),
        _ => None,
    });
    let mut names = Vec::from_iter(names);
    names.sort();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_chunks_in_which_a_slot_can_have_changed_are_fetched() {
        // A chunk of 10 bytes every 6 seconds, and an index after every tenth chunk. A failover at LSN 300.
        let chunks = Vec::from_iter((0..100).map(|at| {
            let (first, end, epoch) = (Lsn(at * 10), Lsn(at * 10 + 10), Epoch(1 + u64::from(at >= 30)));
            Chunk { name: LogName { epoch, first, end, newest_ms: at * 6000, is_open: false }, first, end }
        }));
        let indexes = Vec::from_iter((0..10).map(|at| IndexName {
            from: Lsn(at * 100),
            end: Lsn(at * 100 + 10),
            epoch: Epoch(1),
            at_ms: 0,
        }));
        let fetched = |sequence: fn(u64) -> Option<u64>| {
            let quiet = quiet_ranges(&indexes, Lsn(0)..Lsn(1000), &mut |name| Ok(sequence(name.from.0)));
            Vec::from_iter(without_quiet(&chunks, &quiet.unwrap()).iter().map(|chunk| chunk.first.0 / 10))
        };
        assert_eq!(fetched(|_| Some(0)), Vec::from_iter([0, 30].into_iter().chain(88..100)));
        let changed_once = fetched(|lsn| Some(u64::from(lsn >= 600)));
        assert_eq!(changed_once, Vec::from_iter([0, 30].into_iter().chain(48..61).chain(88..100)));
        assert_eq!(fetched(|_| None).len(), 100, "damaged indexes prove nothing");
    }
}
