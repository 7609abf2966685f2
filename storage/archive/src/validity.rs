//! Re-reads objects, and determines which points in time of a timeline can be restored. A master's check,
//! `restore --verify`, and a restore's choice of index all use these rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast_ids::Lsn;

use crate::contents::{self, Complete, Index, LogChunk, Row, SlotSnapshotObject, Tip};
use crate::error::{ArchiveError, Result, damaged, if_valid};
use crate::names::{IndexName, LogName, Object, SetupName, TimelineId};
use crate::objects::Objects;
use crate::platform::ReadAhead;
use crate::setup::Setup;
use crate::timeline::Timeline;

/// Objects that have changed since they were written: maps the name to a description of the damage.
pub type Garbled = BTreeMap<String, String>;

/// An item to re-read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Item {
    Log(LogName),
    /// Two chunks of one epoch that overlap. The second does not begin before the first.
    Overlap(LogName, LogName),
    Index(IndexName),
    SlotSnapshots(SlotSnapshotObject),
    Setup(SetupName),
}

impl Item {
    /// Approximate size in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Self::Log(name) | Self::Overlap(_, name) => name.end.since(name.first),
            Self::Index(_) => 300 << 10,
            Self::SlotSnapshots(object) => object.bytes,
            Self::Setup(_) => 4 << 10,
        }
    }

    /// Reads and checks the item. A missing object does not count as corrupt, because it may have just been
    /// pruned.
    pub(crate) fn read(&self, objects: &dyn Objects, id: TimelineId) -> Result<Garbled> {
        let with = |name: String, check: &dyn Fn(&str, &[u8]) -> Result<()>| {
            objects.get(&name, None)?.map_or(Ok(()), |bytes| check(&name, &bytes))
        };
        let read = match *self {
            Self::Log(log) => {
                with(id.name(Object::Log(log)), &|_, bytes| LogChunk::decode(&id, &log, bytes).map(drop))
            }
            Self::Index(index) => {
                with(id.name(Object::Index(index)), &|name, bytes| Index::decode(name, bytes).map(drop))
            }
            Self::SlotSnapshots(object) => with(object.name(&id), &|name, bytes| object.check(name, bytes)),
            Self::Setup(setup) => with(id.name(Object::Setup(setup)), &|name, bytes| {
                contents::decode::<Setup>(name, bytes).map(drop)
            }),
            Self::Overlap(one, other) => {
                let wrong = |log| (id.name(Object::Log(log)), TWO_LOGS.to_owned());
                let is_same = if_valid(is_same_log(objects, id, one, other))?.unwrap_or(true);
                return Ok(if is_same { Garbled::new() } else { [one, other].map(wrong).into() });
            }
        };
        match read {
            Err(ArchiveError::Damaged { object, what }) => Ok([(object, what)].into()),
            read => read.map(|()| Garbled::new()),
        }
    }
}

pub(crate) const TWO_LOGS: &str =
    "the object does not match the neighbouring objects: two nodes have uploaded different logs";

fn is_same_log(objects: &dyn Objects, id: TimelineId, one: LogName, other: LogName) -> Result<bool> {
    let earlier = LogChunk::read(objects, &id, &one)?;
    let later = LogChunk::read(objects, &id, &other)?;
    Ok(earlier.from(other.first).iter().zip(later.from(other.first)).all(|(one, other)| one == other))
}

/// Caches, for each timeline, an index whose slot snapshots were all present, and its snapshot objects. The
/// next check then need not read that index.
pub(crate) type KnownIndexes = BTreeMap<TimelineId, (IndexName, Vec<SlotSnapshotObject>)>;

impl Complete {
    /// The earliest point in time that should be restorable at `now_ms`, given `keep_ms` and accepted losses.
    fn promised_ms(&self, now_ms: u64) -> u64 {
        let kept_ms = self.keep_ms.map_or(0, |keep_ms| now_ms.max(self.at_ms).saturating_sub(keep_ms));
        kept_ms.max(self.written_off_ms)
    }

    /// Given that the timeline of `tip` is gone, returns the time up to which points in time that should be
    /// restorable are lost. `own` is the timeline of this `complete` object. Returns `None` if the missing
    /// timeline is newer than `own`, because it was then a rejected branch. Also returns `None` if
    /// `archive-keep` is not set, because a bucket rule may then delete old timelines.
    pub(crate) fn lost_with(&self, own: TimelineId, tip: &Tip, now_ms: u64) -> Option<u64> {
        (self.keep_ms.is_some() && tip.number < own.number && tip.last_ms > self.promised_ms(now_ms))
            .then_some(tip.last_ms.saturating_add(1))
    }
}

impl Timeline {
    /// The pairs of overlapping chunks, whose bytes must agree. Such pairs result from a repeated upload, or
    /// from two writers.
    pub(crate) fn overlaps(&self) -> Vec<(LogName, LogName)> {
        let mut found = Vec::new();
        let mut longest = None::<LogName>;
        for &name in &self.logs {
            let before = longest.filter(|before| before.epoch == name.epoch);
            found.extend(before.filter(|before| name.first < before.end).map(|before| (before, name)));
            longest = before.filter(|before| before.end >= name.end).or(Some(name));
        }
        found
    }

    /// Checks that overlapping chunks between `from` and `end` hold the same bytes.
    pub(crate) fn check_overlaps(&self, objects: &dyn Objects, from: Lsn, end: Lsn) -> Result<()> {
        for (one, other) in self.overlaps() {
            // If either chunk is damaged, the two cannot be compared, and `if_valid` returns `None`. Skip
            // such a pair: code that needs the damaged chunk will notice the damage when it reads the chunk.
            if other.first < end
                && one.end.max(other.end) > from
                && if_valid(is_same_log(objects, self.id, one, other))? == Some(false)
            {
                return Err(damaged(&self.id.name(Object::Log(other)), TWO_LOGS));
            }
        }
        Ok(())
    }

    /// Reads an index. If slot snapshots are missing, takes them from the later index that the master made
    /// when it noticed the loss. This works only for slots that had no record between the two indexes.
    ///
    /// # Errors
    /// When the index is damaged, or still lacks snapshots.
    pub fn whole_index(&self, objects: &dyn Objects, name: IndexName) -> Result<Index> {
        let mut index = self.read_index(objects, name)?;
        let Err(failure) = self.check_slot_snapshots(&index) else { return Ok(index) };
        let later = &self.indexes[self.indexes.partition_point(|other| *other <= name)..];
        while let Some(&lost) = index.objects.iter().find(|object| !self.has_snapshots(object)) {
            match self.first_without(objects, later, &lost)? {
                Some(lender) => self.borrow(&mut index, &lender, &lost),
                None => return Err(failure),
            }
            if index.objects.contains(&lost) {
                return Err(failure);
            }
        }
        Ok(index)
    }

    /// The first of `indexes` that no longer refers to `lost`. A binary search works, because no later index
    /// refers to it again.
    fn first_without(
        &self,
        objects: &dyn Objects,
        mut indexes: &[IndexName],
        lost: &SlotSnapshotObject,
    ) -> Result<Option<Index>> {
        let mut found = None;
        while let Some(&middle) = indexes.get(indexes.len() / 2) {
            let is_after = |index: &Index| {
                (middle.from.0, index.began_ms) >= (lost.numbers.0, lost.made_ms())
                    && !index.objects.contains(lost)
            };
            match if_valid(self.read_index(objects, middle))?.filter(is_after) {
                Some(index) => (found, indexes) = (Some(index), &indexes[..indexes.len() / 2]),
                None => indexes = &indexes[indexes.len() / 2 + 1..],
            }
        }
        Ok(found)
    }

    /// Repairs `index`: each slot whose snapshot object is missing gets the snapshot from the index `lender`
    /// instead, if that snapshot holds the same state of the slot.
    fn borrow(&self, index: &mut Index, lender: &Index, lost: &SlotSnapshotObject) {
        let mut rows = Vec::with_capacity(index.rows.len());
        for row in &index.rows {
            let is_whole = row.parts.iter().all(|part| self.has_snapshots(&index.objects[part.object]));
            // Accept only existing or newer objects, so that the loop in `whole_index` terminates.
            let is_better = |object: &SlotSnapshotObject| self.has_snapshots(object) || object > lost;
            let is_usable = |other: &&Row| {
                !is_whole
                    && other.sequence == row.sequence
                    && other.parts.iter().all(|part| is_better(&lender.objects[part.object]))
            };
            rows.push(lender.row(row.slot).filter(is_usable).map_or((row, &*index), |other| (other, lender)));
        }
        let named = rows.iter().flat_map(|(row, of)| row.parts.iter().map(|part| of.objects[part.object]));
        let objects = Vec::from_iter(named.collect::<BTreeSet<_>>());
        let renumber = |(row, of): (&Row, &Index)| {
            let mut row = row.clone();
            for part in &mut row.parts {
                part.object = objects.partition_point(|object| *object < of.objects[part.object]);
            }
            row
        };
        let rows = rows.into_iter().map(renumber).collect();
        index.rows = rows;
        index.objects = objects;
    }

    /// As [`Self::spans`], without the points in time whose slot snapshots are missing. It reads indexes, but
    /// no snapshots.
    ///
    /// # Errors
    /// When the storage does not answer.
    pub fn whole_spans(&self, objects: &dyn Objects) -> Result<Vec<(u64, u64)>> {
        let mut failure = None;
        let spans = self.spans_from(&mut |name| match if_valid(self.whole_index(objects, name)) {
            Ok(index) => index.is_some(),
            Err(error) => failure.replace(error).is_none(),
        });
        failure.map_or(Ok(spans), Err)
    }

    /// The time from which every point in time can be restored, ms since 1970. Reads indexes, but no slot
    /// snapshots.
    pub(crate) fn whole_since_ms(
        &self,
        objects: &dyn Objects,
        known: &mut KnownIndexes,
    ) -> Result<Option<u64>> {
        let run = self.chunks.chunk_by(|one, next| one.end == next.first).next_back();
        let first =
            run.filter(|run| run[run.len() - 1].end == self.end()).map_or(self.end(), |run| run[0].first);
        let candidates = self.indexes.iter().filter(|index| index.from >= first && self.check_end().is_ok());
        let since_ms = self.first_whole(objects, candidates, known)?.filter(|_| !self.lacks_newest_setup());
        let setups = Vec::from_iter(&self.setups);
        let run = setups.chunk_by(|one, next| next.follows(one)).next_back().unwrap_or_default();
        Ok(since_ms.map(|since_ms| since_ms.max(run.first().map_or(0, |first| first.covers_from_ms()))))
    }

    fn first_whole<'i>(
        &self,
        objects: &dyn Objects,
        indexes: impl Iterator<Item = &'i IndexName>,
        known: &mut KnownIndexes,
    ) -> Result<Option<u64>> {
        for &name in indexes {
            let is_known = known.get(&self.id).is_some_and(|(own, snapshots)| {
                *own == name && snapshots.iter().all(|object| self.has_snapshots(object))
            });
            if !is_known {
                let Some(index) = if_valid(self.whole_index(objects, name))? else { continue };
                known.insert(self.id, (name, index.objects));
            }
            return Ok(Some(name.at_ms));
        }
        Ok(None)
    }

    /// Whether the copy of the users and the configuration that `complete` names is missing from the listing.
    pub(crate) fn lacks_newest_setup(&self) -> bool {
        let said = self.complete.as_ref().and_then(|complete| complete.setup);
        said.is_some_and(|said| !self.setups.contains(&said))
    }

    /// The time up to which this timeline has lost points in time that should be restorable at `now_ms`.
    /// `newest` is the shard's newest `complete`; `since_ms` is the result of [`Self::whole_since_ms`].
    pub(crate) fn lost_until_ms(
        &self,
        objects: &dyn Objects,
        since_ms: Option<u64>,
        newest: &Complete,
        now_ms: u64,
    ) -> Result<Option<u64>> {
        let Some(had_ms) = self.had_ms() else { return Ok(None) };
        let until_ms = since_ms.unwrap_or(self.last_ms().max(had_ms).saturating_add(1));
        if until_ms <= had_ms.max(newest.promised_ms(now_ms)) {
            return Ok(None);
        }
        if newest.keep_ms.is_none() {
            // Without `archive-keep`, a lifecycle rule of the bucket may delete the oldest objects. So only a
            // gap between existing objects counts as a loss.
            let has_log = |index: &&IndexName| index.from >= self.first();
            let oldest_ms =
                self.first_whole(objects, self.indexes.iter().filter(has_log), &mut KnownIndexes::new())?;
            let setup_ms = self.setups.first().map_or(0, SetupName::covers_from_ms);
            return Ok(oldest_ms.filter(|oldest_ms| setup_ms.max(*oldest_ms) < until_ms).map(|_| until_ms));
        }
        Ok(Some(until_ms))
    }

    /// Reads and checks the timeline's objects, and calls `advance` with the size of each.
    pub(crate) fn read_all(
        &self,
        objects: &Arc<dyn Objects>,
        advance: &mut dyn FnMut(u64),
    ) -> Result<Garbled> {
        let mut items: BTreeSet<Item> = self.chunks.iter().map(|chunk| Item::Log(chunk.name)).collect();
        items.extend(self.overlaps().into_iter().map(|(one, other)| Item::Overlap(one, other)));
        items.extend(self.setups.iter().copied().map(Item::Setup));
        for &name in &self.indexes {
            match if_valid(self.read_index(&**objects, name))? {
                Some(index) => {
                    let listed = index.objects.into_iter().filter(|object| self.has_snapshots(object));
                    items.extend(listed.map(Item::SlotSnapshots));
                }
                None => drop(items.insert(Item::Index(name))),
            }
        }
        let mut coming = ReadAhead::default();
        let mut garbled = Garbled::new();
        for item in items {
            let objects = objects.clone();
            let id = self.id;
            coming.push(item.bytes(), move || Ok((item.bytes(), item.read(&*objects, id)?)));
        }
        while let Some((bytes, found)) = coming.pop()? {
            advance(bytes);
            garbled.extend(found);
        }
        Ok(garbled)
    }
}
