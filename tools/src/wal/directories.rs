//! Reads the logs in nodes' directories, one shard after the other. The logs of a shard's members are joined
//! into one. Discarded records come directly before the epoch that has replaced them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};

use anyhow::Result;
use holdfast_archive::names::TimelineId;
use holdfast_ids::{Epoch, LogPoint, Lsn, ShardId, SlotId};
use holdfast_server::platform::time::utc;
use holdfast_storage::log::format::HeaderFault;
use holdfast_storage::log::{OpenError, RecordKind, RecordView, VisitError};

use super::discarded::{ShardEpochs, epochs_of};
use super::folders::{
    LogFolder, has_segments, is_metadata, quarantined_from, quarantines_of, truncation_lsn,
};
use super::one_slot::{self, WriterSearch};
use super::query::{Query, Visit};
use super::read_log::{self, Pass};
use super::story::{Fate, Story};
use crate::archives::short;

/// One log of a shard.
#[derive(Clone)]
struct Log {
    path: PathBuf,
    shard: ShardId,
    first_lsn: Lsn,
    /// If the log is a quarantined tail, the LSN at which its node has truncated its own log.
    cut: Option<Lsn>,
    /// The log was found in the quarantine of a node that has since left this shard.
    is_of_former_member: bool,
}

impl Log {
    /// `None` if the log has no segment.
    fn open(path: &Path) -> Result<Option<Self>> {
        Ok(read_log::open(path)?.segments.first().map(|first| Self {
            path: path.to_owned(),
            shard: first.header.shard,
            first_lsn: first.header.first_lsn,
            cut: truncation_lsn(path),
            is_of_former_member: false,
        }))
    }

    fn is_quarantined(&self) -> bool {
        quarantined_from(&self.path).is_some()
    }

    /// Whether the log has changes that the query asks for. It reads all of them, so it also finds damage.
    fn has_changes_for(&self, query: &Query<'_>) -> Result<bool> {
        let mut has_changes = false;
        read_log(self, query, Pass::default(), &mut |RecordView { header, .. }, _| {
            has_changes |= header.kind == RecordKind::Mutations
                && query.times.contains(&header.wall_clock_ms)
                && query.key.is_none_or(|key| SlotId::from_key(key) == header.slot);
            Ok(())
        })?;
        Ok(has_changes)
    }
}

/// The end of a log, which the shard has discarded.
struct Tail {
    start: LogPoint,
    log: Log,
    /// Whether the user has asked for this log. Otherwise it was found in the quarantine of a node.
    is_named: bool,
}

/// The logs of a directory or of several directories.
pub(super) struct Directories {
    pub logs: Vec<LogFolder>,
    pub past_damage: bool,
}

impl Directories {
    /// The logs of each shard that the query needs, those that begin earlier first. Logs of the metadata
    /// group are not joined, because their LSNs differ from node to node.
    fn by_shard(&self, query: &Query<'_>, notes: &mut Vec<String>) -> Result<Vec<Vec<Log>>> {
        let mut shards = BTreeMap::<_, Vec<Log>>::new();
        for LogFolder { segments, .. } in &self.logs {
            if let Some(log) = Log::open(segments)? {
                shards.entry((log.shard, is_metadata(segments).then_some(segments))).or_default().push(log);
            }
        }
        // A node quarantines its whole log when it receives a full copy, and when it is removed. That log may
        // be the only one that reaches back far enough, or the only one of a removed shard.
        let named = Vec::from_iter(shards.values().flatten().cloned());
        for own in named.iter().filter(|log| !log.is_quarantined() && !is_metadata(&log.path)) {
            for path in &quarantines_of(&own.path)? {
                let Some(Some(mut log)) = tolerate_damage(Log::open(path), path, notes)? else { continue };
                log.is_of_former_member = log.shard != own.shard;
                // The tails of the node's present shard are found later, by `find_tails`.
                let covers = |it: &Log| it.shard == log.shard && it.first_lsn <= log.first_lsn;
                if !log.is_of_former_member && (log.cut.is_some() || named.iter().any(covers)) {
                    continue;
                }
                // Even without such changes, the log may show that another log's changes were discarded.
                let may_know_epochs = log.is_of_former_member && shards.contains_key(&(log.shard, None));
                let has_changes = tolerate_damage(log.has_changes_for(query), path, notes)?;
                if has_changes.map_or(self.past_damage, |has_changes| has_changes || may_know_epochs) {
                    shards.entry((log.shard, None)).or_default().push(log);
                }
            }
        }
        // What one log has skipped is not taken from a later one, so an undamaged log must come first.
        let is_damaged = |log: &Log| self.past_damage && log.has_changes_for(query).is_err();
        for logs in shards.values_mut().filter(|logs| logs.len() > 1) {
            logs.sort_by_cached_key(|log| (log.first_lsn, is_damaged(log)));
        }
        Ok(shards.into_values().collect())
    }

    pub fn has_several_shards(&self) -> Result<bool> {
        let shards = self.by_shard(&Query { shows_bar: false, ..Query::ALL }, &mut Vec::new())?;
        Ok(shards.iter().any(|logs| logs[0].shard != shards[0][0].shard))
    }

    /// Visits the records. Returns a note for each known gap.
    pub fn read(&self, query: &Query<'_>, visit: Visit<'_>) -> Result<Vec<String>> {
        let mut notes = Vec::new();
        for logs in self.by_shard(query, &mut notes)? {
            let (epochs, tails) = find_tails(&logs, &mut notes)?;
            let mut joined = JoinedLog {
                query,
                past_damage: self.past_damage,
                epochs,
                discarded_from: tails.iter().map(|tail| (tail.log.path.clone(), tail.start.lsn)).collect(),
                tails,
                ends: BTreeMap::new(),
                story: Story::default(),
                visit: &mut *visit,
                notes: &mut notes,
            };
            let mut read_to = None;
            for log in &logs {
                read_to = read_to.max(Some(joined.read_kept(log, read_to)?));
            }
            joined.read_tails(None)?;
        }
        let mut seen = BTreeSet::new();
        notes.retain(|note| seen.insert(note.clone()));
        Ok(notes)
    }
}

/// Compares the logs of one shard with each other and with their quarantines. Returns the shard's epochs, and
/// the discarded tails in the order in which they were written.
fn find_tails(named: &[Log], notes: &mut Vec<String>) -> Result<(ShardEpochs, VecDeque<Tail>)> {
    // A former master that has rejoined its shard has its discarded records in its quarantine. Conversely,
    // the node's own log tells which records of a quarantined log were discarded.
    let mut related = Vec::new();
    for log in named {
        match quarantined_from(&log.path) {
            Some(own) if has_segments(&own)? => related.push(own),
            Some(_) => {}
            None => related.extend(quarantines_of(&log.path)?),
        }
    }
    let mut logs = named.to_vec();
    for path in related {
        if !logs.iter().any(|log| log.path == path) {
            let opened = tolerate_damage(Log::open(&path), &path, notes)?.flatten();
            logs.extend(opened.filter(|log| log.shard == named[0].shard));
        }
    }
    if let [Log { cut: None, .. }] = logs[..] {
        return Ok(Default::default());
    }
    let histories = Vec::from_iter(logs.iter().map(|log| epochs_of(&log.path)));
    // Of a removed shard, only the logs that its members have quarantined whole are left.
    let is_removed = logs.iter().all(Log::is_quarantined);
    let decides =
        |log: &Log| !log.is_quarantined() || (is_removed || log.is_of_former_member) && log.cut.is_none();
    let of_members = logs.iter().zip(&histories).filter(|(log, _)| decides(log));
    let epochs = ShardEpochs::of(of_members.map(|(_, history)| history.clone()).collect());
    let mut tails = Vec::new();
    for (index, (log, history)) in logs.into_iter().zip(&histories).enumerate() {
        let start = epochs.first_discarded(history, log.cut);
        tails.extend(start.map(|start| Tail { start, log, is_named: index < named.len() }));
    }
    tails.sort_by_key(|tail| tail.start);
    Ok((epochs, tails.into()))
}

/// Turns damage in a log that the user has not named into a note. A node also quarantines a log because the
/// log is damaged, and that must not make the node's good log unreadable.
fn tolerate_damage<T>(result: Result<T>, path: &Path, notes: &mut Vec<String>) -> Result<Option<T>> {
    let Err(error) = result else { return result.map(Some) };
    match error.downcast_ref() {
        Some(
            damage @ (OpenError::Corrupt { .. }
            | OpenError::Header { source: HeaderFault::Damaged(_), .. }
            | OpenError::Missing { .. }
            | OpenError::MissingNewest { .. }),
        ) => {
            notes.push(format!(
                "discarded records may be missing or unmarked here, because {} is damaged: {damage}",
                path.display()
            ));
            Ok(None)
        }
        _ => Err(error),
    }
}

/// Converts an error so that a closed standard output is still recognised as such.
fn visit_error(error: anyhow::Error) -> VisitError {
    match error.downcast::<std::io::Error>() {
        Ok(error) => error.into(),
        Err(error) => error.into(),
    }
}

/// A callback for each record of one log. It gets a search if only the records of one slot are read.
type Each<'e> = &'e mut dyn FnMut(&RecordView<'_>, Option<&mut WriterSearch>) -> Result<()>;

/// Reads what the query needs from one log, and returns the end of the log.
fn read_log(log: &Log, query: &Query<'_>, pass: Pass, each: Each<'_>) -> Result<Lsn> {
    match query.key.filter(|_| !pass.past_damage) {
        Some(key) => one_slot::read(&log.path, SlotId::from_key(key), pass, &mut |record, search| {
            each(record, Some(search)).map_err(visit_error)
        }),
        None => {
            Ok(read_log::read(&log.path, pass, &mut |record| each(record, None).map_err(visit_error))?
                .end_lsn)
        }
    }
}

/// The logs of one shard, while they are read one after the other.
struct JoinedLog<'j> {
    query: &'j Query<'j>,
    past_damage: bool,
    epochs: ShardEpochs,
    /// The tails that have not been read yet.
    tails: VecDeque<Tail>,
    /// The LSN at which the tail of each log begins.
    discarded_from: BTreeMap<PathBuf, Lsn>,
    /// How far each epoch has been read. An LSN alone does not identify a record, because a new master writes
    /// its records at the LSNs of discarded ones.
    ends: BTreeMap<Epoch, Lsn>,
    story: Story,
    visit: Visit<'j>,
    notes: &'j mut Vec<String>,
}

impl JoinedLog<'_> {
    /// Visits the records of `log` that the shard has kept. The previous logs reach up to `read_to`. Returns
    /// the end of this log's kept records.
    fn read_kept(&mut self, log: &Log, read_to: Option<Lsn>) -> Result<Lsn> {
        let query = self.query;
        // Quarantined logs may differ from each other at the same LSNs, so they are read whole.
        let needed_from = read_to.filter(|_| !log.is_quarantined()).unwrap_or_default();
        let pass =
            Pass { from: query.from, needed_from, past_damage: self.past_damage, shows_bar: query.shows_bar };
        let own_tail = self.discarded_from.get(&log.path).copied();
        let mut first_ms = None;
        let mut failure_in_tail = None;
        let end = read_log(log, query, pass, &mut |record, search| {
            first_ms.get_or_insert(record.header.wall_clock_ms);
            if self.epochs.is_discarded_in(log.cut, record.header.epoch, record.lsn) {
                return Ok(());
            }
            if let Err(error) = self.read_tails(Some(record.header.epoch)) {
                failure_in_tail = Some(error);
                anyhow::bail!("reading another log has failed");
            }
            self.visit_once(log, record, Fate::Kept, search)
        });
        // An error in a tail is reported with the tail's file, and not with the position in this log.
        let end = failure_in_tail.map_or(end, Err)?;
        let (shard, first_lsn) = (short(log.shard), log.first_lsn);
        match (read_to, first_ms) {
            (None, Some(at_ms)) if first_lsn > query.from && query.begins_before(at_ms) => {
                self.notes.push(format!("the log of the shard {shard} begins at {}", utc(at_ms)));
            }
            (None, None) if first_lsn > query.from && end == first_lsn && query.times.start > 0 => {
                self.notes.push(format!(
                    "the log of the shard {shard} begins at LSN {first_lsn}, and has no record yet. Earlier changes \
                     are in another member's log, or in the archive"
                ));
            }
            (Some(read_to), Some(at_ms)) if first_lsn > read_to && at_ms > query.times.start => {
                self.notes.push(format!(
                    "the logs of the shard {shard} have a gap from LSN {read_to} to {first_lsn}, which ends at {}",
                    utc(at_ms)
                ));
            }
            (Some(read_to), None) if first_lsn > read_to && end == first_lsn => {
                self.notes.push(format!(
                    "the logs of the shard {shard} lack the newest changes, from LSN {read_to} to {first_lsn}"
                ));
            }
            _ => {}
        }
        Ok(own_tail.map_or(end, |start| start.min(end)))
    }

    /// Visits the discarded records of the tails that begin in an epoch below `before`, or of all tails.
    fn read_tails(&mut self, before: Option<Epoch>) -> Result<()> {
        while self.tails.front().is_some_and(|tail| before.is_none_or(|before| tail.start.epoch < before))
            && let Some(Tail { start, log, is_named }) = self.tails.pop_front()
        {
            let query = self.query;
            let from = start.lsn.max(query.from);
            let pass = Pass { from, needed_from: from, past_damage: self.past_damage, shows_bar: false };
            let read = read_log(&log, query, pass, &mut |record, search| {
                if self.epochs.is_discarded_in(log.cut, record.header.epoch, record.lsn) {
                    self.visit_once(&log, record, Fate::Discarded, search)?;
                }
                Ok(())
            });
            if is_named {
                read?;
            } else {
                tolerate_damage(read, &log.path, self.notes)?;
            }
        }
        Ok(())
    }

    /// Visits a record, unless the same record was already read from another log.
    fn visit_once(
        &mut self,
        log: &Log,
        record: &RecordView<'_>,
        fate: Fate,
        search: Option<&mut WriterSearch>,
    ) -> Result<()> {
        let end = self.ends.entry(record.header.epoch).or_default();
        if record.lsn < *end {
            return Ok(());
        }
        *end = record.end();
        let mut entry =
            self.story.read(TimelineId { shard: log.shard, ..TimelineId::default() }, record, fate)?;
        if let Some(search) = search
            && self.query.is_in_time(&entry)
            && self.query.changes_of_key(&entry).next().is_some()
        {
            let was_damaged = search.damage.is_some();
            entry.changes.writer = search.writer_of(record)?;
            self.notes.extend(search.damage.filter(|_| !was_damaged).map(|lsn| {
                let path = log.path.display();
                format!("some writers are not known, because {path} is damaged at LSN {lsn}, in another slot")
            }));
        }
        (self.visit)(&entry)
    }
}
