//! A timeline is an unbroken run of a shard's log, with its indexes of slot snapshots. A master begins a new
//! timeline when it cannot continue the last one, either because it has already released log that the archive
//! lacks, or because its log differs from the archived log.
//!
//! Chunks may overlap, because an old master may still be uploading when its successor begins. Within an
//! epoch, the same LSN means the same bytes. A newer epoch takes precedence from its first LSN on, because an
//! older epoch's records beyond that LSN were lost in a way that docs/reference/guarantees.md allows. Every
//! other difference begins a new timeline (`branches.rs`).

use std::collections::{BTreeMap, BTreeSet};

use holdfast_ids::{ClusterId, Epoch, Lsn, ShardId};
use holdfast_storage::platform::sabotage::{self, Switch};

use crate::contents::{self, Complete, Index, SlotSnapshotObject};
use crate::error::{ArchiveError, Result, damaged, if_valid};
use crate::names::{self, IndexName, LogName, Object, SetupName, TimelineId};
use crate::objects::{Listed, Objects};

/// The clocks of different nodes are assumed to differ by less than this. A restore prefers to start from an
/// index that is at least this much older than the requested point in time, and pruning keeps such an index.
/// The replayed log then includes any slot migration that happened near that point in time.
pub const CLOCKS_DIFFER_MS_MAX: u64 = 60_000;

/// The uploader ends a chunk where the timestamps step back by more than this, so that a reader can find a
/// large step without reading the whole log. Smaller steps may lie inside a chunk.
pub const DISORDER_MS_MAX: u64 = 5000;

/// The valid part of a log object: the part that no other object overlaps or replaces.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Chunk {
    /// The object.
    pub name: LogName,
    /// Where the part begins.
    pub first: Lsn,
    /// Where it ends.
    pub end: Lsn,
}

impl Chunk {
    /// Whether the chunk ends before `at_ms`, or so soon after it that a clock which is only slightly wrong
    /// may still go back to that time in the next chunk.
    pub(crate) fn ends_near(&self, at_ms: u64) -> bool {
        self.name.newest_ms < at_ms.saturating_add(CLOCKS_DIFFER_MS_MAX)
    }
}

/// A timeline as found in a listing.
#[derive(Clone, Default, Debug)]
pub struct Timeline {
    /// Its name.
    pub id: TimelineId,
    /// The log, ascending, without overlaps. It has holes if objects are missing.
    pub chunks: Vec<Chunk>,
    /// The indexes that fit this log, ascending.
    pub indexes: Vec<IndexName>,
    /// How far the timeline is complete; `None` for a backup.
    pub complete: Option<Complete>,
    /// The shard's archive has forked, and the operator has chosen an older timeline over this one.
    pub is_overruled: bool,
    /// Bytes of all objects.
    pub bytes: u64,
    /// This field and the next three hold the names of all listed objects, by kind.
    pub(crate) logs: BTreeSet<LogName>,
    pub(crate) all_indexes: BTreeSet<IndexName>,
    pub(crate) snapshots: BTreeMap<(u64, u64, u64), u64>,
    pub(crate) setups: BTreeSet<SetupName>,
}

/// The timelines in a listing, ascending.
pub fn of_listing(listed: &[Listed]) -> Vec<Timeline> {
    let mut all = BTreeMap::new();
    for object in listed {
        if let Some((id, kind)) = names::parse(&object.name) {
            all.entry(id).or_insert_with(|| Timeline { id, ..Timeline::default() }).add(kind, object.bytes);
        }
    }
    all.values_mut().for_each(Timeline::put_in_order);
    all.into_values().collect()
}

/// Attaches the `complete` objects to their timelines. Adds a timeline that has no other object left.
pub(crate) fn describe(timelines: &mut Vec<Timeline>, completes: BTreeMap<TimelineId, Complete>) {
    for (id, complete) in completes {
        let at = timelines.partition_point(|timeline| timeline.id < id);
        if timelines.get(at).is_none_or(|timeline| timeline.id != id) {
            timelines.insert(at, Timeline { id, ..Timeline::default() });
        }
        timelines[at].complete = Some(complete);
    }
}

/// The stored timelines of one shard, without backups.
#[derive(Default)]
pub(crate) struct ShardListing {
    /// From old to new.
    pub(crate) timelines: Vec<Timeline>,
    /// Names of the damaged `complete` objects. Their timelines have `complete: None`.
    pub(crate) unreadable: Vec<String>,
    /// Number of listed objects.
    pub(crate) count: usize,
}

impl ShardListing {
    /// Reads the shard's `complete` objects among `listed`, and nothing else.
    pub(crate) fn from_completes(objects: &dyn Objects, listed: &[Listed], shard: ShardId) -> Result<Self> {
        let mut listing = Self::default();
        let mut completes = BTreeMap::new();
        for Listed { name, .. } in listed {
            let Some((id, _)) = names::parse(name).filter(|(id, _)| id.shard == shard) else { continue };
            match if_valid(contents::read(objects, name))? {
                Some(complete) => drop(completes.insert(id, complete)),
                None => listing.unreadable.push(name.clone()),
            }
        }
        describe(&mut listing.timelines, completes);
        Ok(listing)
    }

    /// Reads the shard's `complete` objects and lists its folder.
    pub(crate) fn read(objects: &dyn Objects, cluster: ClusterId, shard: ShardId) -> Result<Self> {
        // Read the `complete` objects first, so that the listing has every object that they name.
        let completes = objects.list(&names::complete_folder(cluster), "")?;
        let Self { timelines: described, unreadable, .. } = Self::from_completes(objects, &completes, shard)?;
        let listed = objects.list(&format!("{cluster}/{shard}"), "")?;
        let mut timelines = of_listing(&listed);
        timelines.retain(|timeline| !timeline.id.is_backup);
        let completes = described.into_iter().filter_map(|timeline| Some((timeline.id, timeline.complete?)));
        describe(&mut timelines, completes.collect());
        Ok(Self { timelines, unreadable, count: listed.len() })
    }
}

impl Timeline {
    /// All objects of the timeline. Indexes come first, so that an interrupted deletion leaves no index with
    /// missing objects.
    pub(crate) fn objects(&self) -> impl Iterator<Item = Object> {
        let indexes = self.all_indexes.iter().map(|name| Object::Index(*name));
        let snapshots =
            self.snapshots.keys().map(|&(from, pass, number)| Object::Images(Lsn(from), pass, number));
        let logs = self.logs.iter().map(|name| Object::Log(*name));
        indexes.chain(snapshots).chain(logs).chain(self.setups.iter().map(|name| Object::Setup(*name)))
    }

    /// Treats these objects as missing.
    pub(crate) fn forget(&mut self, unwanted: impl IntoIterator<Item = Object>) {
        let mut has_changed = false;
        for object in unwanted {
            has_changed |= match object {
                Object::Log(name) => self.logs.remove(&name),
                Object::Index(name) => self.all_indexes.remove(&name),
                Object::Images(from, pass, number) => {
                    self.snapshots.remove(&(from.0, pass, number)).is_some()
                }
                Object::Setup(name) => self.setups.remove(&name),
                Object::Complete => false,
            };
        }
        if has_changed {
            self.put_in_order();
        }
    }

    /// Treats the objects with these names as missing, if they belong to this timeline.
    pub(crate) fn forget_named<'n>(&mut self, names: impl IntoIterator<Item = &'n String>) {
        let own = self.id;
        let parsed = names.into_iter().filter_map(|name| names::parse(name));
        self.forget(parsed.filter(|(id, _)| *id == own).map(|(_, object)| object));
    }

    fn add(&mut self, object: Object, bytes: u64) {
        self.bytes += bytes;
        match object {
            Object::Log(name) => drop(self.logs.insert(name)),
            Object::Index(name) => drop(self.all_indexes.insert(name)),
            Object::Images(from, pass, number) => drop(self.snapshots.insert((from.0, pass, number), bytes)),
            Object::Setup(name) => drop(self.setups.insert(name)),
            Object::Complete => {}
        }
    }

    /// Adds the log that was uploaded since the last listing.
    ///
    /// # Errors
    /// When the storage does not answer.
    pub fn list_new_log(&mut self, objects: &dyn Objects) -> Result<()> {
        let after = self.logs.last().map(|name| self.id.name(Object::Log(*name))).unwrap_or_default();
        let listed = objects.list(&format!("{}/log", self.id.folder()), &after)?;
        for (object, (_, kind)) in
            listed.iter().filter_map(|object| Some((object, names::parse(&object.name)?)))
        {
            self.add(kind, object.bytes);
        }
        if !listed.is_empty() {
            self.put_in_order();
        }
        Ok(())
    }

    fn put_in_order(&mut self) {
        let mut chunks: Vec<Chunk> = Vec::new();
        for &name in &self.logs {
            if chunks.last().is_some_and(|last| last.name.epoch < name.epoch)
                && !sabotage::is_on(Switch::OlderEpochArchived)
            {
                chunks.truncate(chunks.partition_point(|chunk| chunk.first < name.first));
                chunks.last_mut().into_iter().for_each(|last| last.end = last.end.min(name.first));
            }
            let first = chunks.last().map_or(name.first, |last| last.end.max(name.first));
            if first < name.end {
                chunks.push(Chunk { name, first, end: name.end });
            }
        }
        // A group of records counts only once its last piece has been uploaded.
        while chunks.pop_if(|last| last.name.is_open).is_some() {}
        self.chunks = chunks;
        let fits = |index: &&IndexName| match self.epoch_before(index.end) {
            Some(epoch) => epoch == index.epoch,
            // Either the log begins after the index, or a chunk is missing. A restore finds out which is the
            // case.
            None => {
                self.chunks.last().is_none_or(|last| last.end > index.end || last.name.epoch <= index.epoch)
                    && (index.from == index.end
                        || self.chunks.last().is_some_and(|last| last.end > index.end))
            }
        };
        self.indexes = self.all_indexes.iter().filter(fits).copied().collect();
    }

    /// The chunk with the byte before this LSN.
    pub fn chunk_before(&self, lsn: Lsn) -> Option<&Chunk> {
        self.chunks
            .get(self.chunks.partition_point(|chunk| chunk.end < lsn))
            .filter(|chunk| chunk.first < lsn)
    }

    /// The epoch of the record before this LSN, if the timeline has it.
    pub fn epoch_before(&self, lsn: Lsn) -> Option<Epoch> {
        self.chunk_before(lsn).map(|chunk| chunk.name.epoch)
    }

    /// Whether the timeline has records that a newer epoch has replaced.
    pub fn has_lost_records(&self) -> bool {
        self.logs.iter().any(|name| !name.is_open && self.epoch_before(name.end) != Some(name.epoch))
    }

    /// Where its log begins.
    pub fn first(&self) -> Lsn {
        self.chunks.first().map_or_else(|| self.end(), |chunk| chunk.first)
    }

    /// Where its log ends.
    pub fn end(&self) -> Lsn {
        let of_index = self.indexes.last().map(|index| index.end);
        self.chunks.last().map(|chunk| chunk.end).max(of_index).unwrap_or_default()
    }

    /// The first point in time that the timeline can restore, ms since 1970. That is the time of the first
    /// index, unless the clock was ahead when that index was made. For example, the founder of a cluster uses
    /// its own clock until there are three voters.
    pub fn first_ms(&self) -> Option<u64> {
        let index = self.indexes.first()?;
        let of_later_log =
            self.chunks.iter().filter(|chunk| chunk.first >= index.end).map(|chunk| chunk.name.newest_ms);
        let complete = self.complete.iter().filter(|complete| Lsn(complete.lsn) >= index.end);
        let later_times = of_later_log.chain(complete.map(|complete| complete.at_ms));
        let after_step_back =
            later_times.filter(|ms| *ms > 0 && ms.saturating_add(CLOCKS_DIFFER_MS_MAX) < index.at_ms);
        Some(after_step_back.min().unwrap_or(index.at_ms))
    }

    /// The earliest point in time that the timeline could ever restore, even if since deleted; ms since 1970.
    pub(crate) fn had_ms(&self) -> Option<u64> {
        self.complete.as_ref().and_then(|complete| complete.first_ms).or(self.first_ms())
    }

    /// The first and the last point in time of each restorable span, ms since 1970. There is one span unless
    /// chunks are missing.
    pub fn spans(&self) -> Vec<(u64, u64)> {
        self.spans_from(&mut |_| true)
    }

    /// As [`Self::spans`], but a span may begin only at an index for which `is_whole` returns `true`.
    pub(crate) fn spans_from(&self, is_whole: &mut dyn FnMut(IndexName) -> bool) -> Vec<(u64, u64)> {
        let runs = self.chunks.chunk_by(|one, next| one.end == next.first);
        let mut runs: Vec<_> = runs
            .map(|run| (run[0].first, run[run.len() - 1].end, run[run.len() - 1].name.newest_ms))
            .collect();
        if runs.last().is_none_or(|(_, end, _)| *end < self.end()) {
            runs.push((self.end(), self.end(), 0));
        }
        let span = |(first, end, newest_ms): (Lsn, Lsn, u64)| {
            let mut within = self.indexes.iter().filter(|index| index.from >= first && index.end <= end);
            let index = within.find(|index| is_whole(**index))?;
            let is_first = self.indexes.first() == Some(index);
            Some((
                self.first_ms().filter(|_| is_first).unwrap_or(index.at_ms),
                if end == self.end() && self.check_end().is_ok() {
                    self.last_ms()
                } else {
                    newest_ms.saturating_sub(1).max(index.at_ms)
                },
            ))
        };
        runs.into_iter().filter_map(span).collect()
    }

    /// The last point in time up to which the timeline has all writes, ms since 1970.
    pub fn last_ms(&self) -> u64 {
        let of_log = self.chunks.last().map(|chunk| chunk.name.newest_ms.saturating_sub(1));
        let said = self.complete.as_ref().map(|complete| complete.at_ms);
        // The last record may be from a clock that was ahead, and has been corrected since.
        let is_right = |ms: &u64| !self.was_ahead(*ms);
        of_log.filter(is_right).max(said).max(self.first_ms()).unwrap_or_default()
    }

    /// Whether `record_ms` is from a clock that was ahead: the master later reported a much earlier time.
    pub(crate) fn was_ahead(&self, record_ms: u64) -> bool {
        self.complete.as_ref().is_some_and(|complete| {
            Lsn(complete.lsn) >= self.end()
                && complete.at_ms > 0
                && record_ms > complete.at_ms.saturating_add(CLOCKS_DIFFER_MS_MAX)
        })
    }

    /// The LSN up to which the log has to be read to find the records from before `until_ms`. If a clock went
    /// back, such records follow records with later times. The search for them ends at a missing object.
    pub fn end_of_time(&self, until_ms: u64) -> Lsn {
        let Some(passed) = self.chunks.iter().position(|chunk| chunk.name.newest_ms > until_ms) else {
            return self.end();
        };
        let mut runs = self.chunks[passed..].chunk_by(|one, next| one.end == next.first);
        let run = runs.next().expect("the chunk at `passed` begins a run");
        let last_near = run.iter().rposition(|chunk| chunk.ends_near(until_ms));
        run[last_near.map_or(0, |at| at + 1).min(run.len() - 1)].end
    }

    /// The log from `from` to `end`.
    ///
    /// # Errors
    /// When a part of that log is missing.
    pub fn between(&self, from: Lsn, end: Lsn) -> Result<Vec<Chunk>> {
        let mut found = Vec::new();
        let mut at = from;
        let mut rest = self.chunks[self.chunks.partition_point(|chunk| chunk.end <= from)..].iter();
        while at < end {
            let chunk = match rest.next() {
                Some(chunk) if chunk.first <= at => Chunk { first: at, end: chunk.end.min(end), ..*chunk },
                next => return Err(self.lacks(at, next.map_or(end, |chunk| chunk.first))),
            };
            found.push(chunk);
            at = chunk.end;
        }
        Ok(found)
    }

    fn lacks(&self, from: Lsn, end: Lsn) -> ArchiveError {
        damaged(
            &format!("{}/log", self.id.folder()),
            format!("the objects from LSN {from} to {end} are missing"),
        )
    }

    /// Checks that the listing contains the newest chunks.
    ///
    /// # Errors
    /// When `complete` reports more log than the listing has.
    pub fn check_end(&self) -> Result<()> {
        let (Some(said), Some(index)) = (&self.complete, self.indexes.last()) else { return Ok(()) };
        let newest = self.chunks.last().map_or(index.epoch, |chunk| chunk.name.epoch.max(index.epoch));
        if (Epoch(said.epoch), Lsn(said.lsn)) > (newest, self.end()) {
            Err(self.lacks(self.end().min(Lsn(said.lsn)), Lsn(said.lsn)))
        } else {
            Ok(())
        }
    }

    /// Reads one of its indexes.
    ///
    /// # Errors
    /// When the index is damaged, or the storage does not return it.
    pub fn read_index(&self, objects: &dyn Objects, name: IndexName) -> Result<Index> {
        let name = self.id.name(Object::Index(name));
        Index::decode(&name, &objects.read(&name, None)?)
    }

    /// Whether the listing has `object`, with the expected size.
    pub(crate) fn has_snapshots(&self, object: &SlotSnapshotObject) -> bool {
        self.snapshots.get(&object.numbers) == Some(&object.bytes)
    }

    /// Checks that the listing has all slot snapshot objects of `index`.
    ///
    /// # Errors
    /// The first object that is missing, or has another size.
    pub fn check_slot_snapshots(&self, index: &Index) -> Result<()> {
        match index.objects.iter().find(|object| !self.has_snapshots(object)) {
            Some(object) => Err(damaged(
                &object.name(&self.id),
                format!("the object is missing, was found garbled, or is not {} bytes long", object.bytes),
            )),
            None => Ok(()),
        }
    }
}
