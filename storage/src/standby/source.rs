//! The source's side of a standby: reads the log, and preserves the writes that a promoted standby lacks.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use holdfast_ids::{BootId, DatabaseId, Epoch, Lsn, SlotId};

use super::format::{Chunk, NO_SLOT, Position, push_item};
use crate::log::format::{SegmentHeader, Watermark};
use crate::log::segment::{file_name, offset_of};
use crate::log::truncate::unused_directory;
use crate::log::{Cursor, EpochHistory, Log, ReadError, RecordKind, RecordView, is_forgotten};
use crate::migration::missed::write_keys;
use crate::mutation::Mutation;
use crate::platform::files;
use crate::repair::start_over::first_lsn_after;
use crate::slots::Slot;
use crate::slots::notes::is_note;
use crate::slots::writers::ChangeReader;
use crate::store::Store;
use crate::types::ValueRef;

/// Bytes of log in a chunk, unless one group is longer. The standby applies a chunk under one set of locks.
const CHUNK_BYTES: usize = 256 << 10;
/// Name of what [`keep_unsent`] puts into `quarantine/`.
const NAME: &str = "unsent";
/// The file in that folder with the values of the keys that were changed.
pub const KEYS_FILE: &str = "keys.rdb";

/// The position at this LSN of a log with this history.
pub fn position_at(history: &EpochHistory, lsn: Lsn) -> Position {
    let before = history.iter().rfind(|(_, first)| *first < lsn);
    Position { lsn: lsn.0, epoch: before.map_or(0, |(epoch, _)| epoch.0) }
}

/// Whether the log, including its already deleted beginning, has exactly the records before this position. A
/// position that is older than all remembered epochs is assumed to match.
pub fn is_in_history(log: &Log, position: Position) -> bool {
    let lsn = Lsn(position.lsn);
    let history = log.epoch_history();
    // A salvage forgets all epochs, but it makes the new log begin far beyond the old log's end. That jump
    // lies before the first known epoch, and reveals the salvage.
    let known_from = history.first().map_or(log.first_lsn(), |(_, start)| start.next().min(log.first_lsn()));
    let is_salvaged = lsn > Lsn::ZERO && first_lsn_after(lsn) <= known_from;
    let fits = position_at(&history, lsn) == position || is_forgotten(&history, Epoch(position.epoch), lsn);
    lsn <= log.end().lsn && fits && !is_salvaged
}

/// The LSN up to which a log with this history and this end is known to have the same records as the logs at
/// all of these positions. If the log has gone back in time, the lowest position is not necessarily the one
/// that determines the result.
fn common_end(history: &EpochHistory, end: Lsn, positions: &[Position]) -> Lsn {
    let with = |position: &Position| {
        // A power cut may have removed the end of the position's epoch from this log. An older copy of the
        // data directory may never have had that epoch.
        let next = history.iter().position(|(epoch, _)| epoch.0 == position.epoch).map(|index| index + 1);
        let next = next.or((position.epoch == 0).then_some(0))?;
        Some(history.get(next).map_or(end, |(_, first)| *first).min(Lsn(position.lsn)))
    };
    positions.iter().map(with).min().flatten().unwrap_or_default()
}

/// Reads the records from `from` on that end at or before `up_to`. The result is invalid if the log was
/// truncated meanwhile.
///
/// # Errors
/// As [`Log::read_chunk`].
pub fn read(log: &Log, from: Lsn, up_to: Lsn, bytes_max: u64) -> Result<Vec<Chunk>, ReadError> {
    let history = log.epoch_history();
    let mut cursor = Cursor::new(from);
    let mut chunks = Vec::new();
    while cursor.lsn() < from.advance(bytes_max) && !cursor.read(log, up_to, CHUNK_BYTES)?.bytes.is_empty() {
        let mut records = Vec::with_capacity(cursor.records().bytes.len());
        for RecordView { header, body, .. } in cursor.records().iter() {
            let slot = if header.kind == RecordKind::Mutations { header.slot.number() } else { NO_SLOT };
            push_item(&mut records, header.flags, slot, &[body]);
        }
        chunks.push(Chunk {
            records,
            to: position_at(&history, cursor.lsn()),
            is_open: cursor.is_in_group(),
        });
    }
    Ok(chunks)
}

/// Durably copies the part of the log that at least one of `positions` has not reached into a folder in
/// `quarantine/`. If `positions` is empty, the whole log is copied. `holdfast wal` can read the copy, and no
/// size limit removes it. The keys that this part of the log has changed are written to [`KEYS_FILE`] in the
/// same folder. If the log no longer reaches back far enough, all keys of the changed slots are written.
/// Returns the folder, or `None` if there are no such writes. Clients must not be able to write meanwhile.
/// `is_partitioned` recognises the key of a partitioned sorted set. `libraries` are the names and code of all
/// function libraries.
///
/// # Errors
/// When the log cannot be read, the copy cannot be written, or it would take space that the node needs.
pub fn keep_unsent(
    store: &Store,
    positions: &[Position],
    is_partitioned: fn(Option<ValueRef<'_>>) -> bool,
    libraries: &[(&[u8], &[u8])],
) -> io::Result<Option<PathBuf>> {
    let log = store.log();
    let from = common_end(&log.epoch_history(), log.end().lsn, positions);
    let first_lsn = from.max(log.first_lsn());
    let end = log.positions().written_lsn();
    check_space(store, end.since(first_lsn))?;
    let folder = unused_directory(&store.directory().quarantine_dir(), NAME)?;
    let copy = || {
        let history = log.epoch_history().into_iter().filter(|(_, start)| *start < first_lsn).collect();
        let header = SegmentHeader { shard: log.owner(), first_lsn, history };
        let file = files::create_new(&folder.join(file_name(first_lsn)))?;
        let mut cursor = Cursor::new(first_lsn);
        let mut reader = ChangeReader::default();
        let mut changed = Changed { is_all: from < first_lsn || from == Lsn::ZERO, ..Changed::default() };
        while cursor.lsn() < end {
            let records = cursor.read(log, end, CHUNK_BYTES).map_err(io::Error::other)?;
            if records.bytes.is_empty() {
                return Err(io::Error::other(
                    "the log was truncated while it was being read for the standby",
                ));
            }
            file.write_all_at(records.bytes, offset_of(records.first_lsn, first_lsn))?;
            records.iter().for_each(|record| changed.add(&mut reader, &record));
        }
        file.write_all_at(
            &header.encode(&Watermark { counter: 1, durable_lsn: end, boot: BootId::default() }),
            0,
        )?;
        file.sync_all()?;
        let size = |id| {
            let is_due = |slot: &Slot| slot.holds_keys() && (slot.newest_lsn() > from || changed.has_parts);
            store.slots().with(id, |slot| is_due(slot).then(|| (id, slot.data_bytes() as u64)))
        };
        let (slots, sizes): (Vec<SlotId>, Vec<u64>) = SlotId::all().filter_map(size).unzip();
        if !changed.has_writes && (from == first_lsn || slots.is_empty()) {
            return Ok(false);
        }
        check_space(store, if changed.is_all { sizes.iter().sum() } else { 0 })?;
        let libraries =
            libraries.iter().filter(|(name, _)| changed.is_all || changed.libraries.contains(*name));
        let libraries = Vec::from_iter(libraries.map(|(_, code)| *code));
        write_keys(store, &slots, &libraries, &folder.join(KEYS_FILE), |slot, database, key, value| {
            let is_of_set = || database == DatabaseId::PARTS || is_partitioned(Some(value));
            changed.has(slot, database, key) || changed.has_parts && is_of_set()
        })?;
        files::sync_directory(&folder).map(|()| true)
    };
    let copied = copy();
    if !matches!(copied, Ok(true)) {
        files::remove_directory(&folder)?;
    }
    Ok(copied?.then_some(folder))
}

fn check_space(store: &Store, bytes: u64) -> io::Result<()> {
    let (free, needed) = store.disk_space()?;
    if free >= needed + bytes {
        return Ok(());
    }
    let text = format!(
        "{free} bytes are free on this node's disk. The quarantine needs {bytes}, and the log and the next \
         checkpoint need {needed}"
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, text))
}

/// What some records have changed.
#[derive(Default)]
struct Changed {
    /// Whether keys or functions have changed. A migration counts as a change, because it may have brought
    /// the writes of a shard that has since been removed.
    has_writes: bool,
    libraries: BTreeSet<Vec<u8>>,
    /// If set, any key of a changed slot may have changed.
    is_all: bool,
    swapped: BTreeSet<DatabaseId>,
    /// Whether parts of a partitioned sorted set have changed. Such a set can be restored only together with
    /// its key and all its other parts.
    has_parts: bool,
    keys: BTreeSet<KeyMark>,
}

/// A short fingerprint of a key. A collision only means that one additional key is quarantined.
type KeyMark = (SlotId, DatabaseId, u32);

fn mark_of(slot: SlotId, database: DatabaseId, key: &[u8]) -> KeyMark {
    (slot, database, crc32fast::hash(key))
}

impl Changed {
    fn has(&self, slot: SlotId, database: DatabaseId, key: &[u8]) -> bool {
        self.is_all || self.swapped.contains(&database) || self.keys.contains(&mark_of(slot, database, key))
    }

    fn add(&mut self, reader: &mut ChangeReader, record: &RecordView<'_>) {
        let Ok(changes) = reader.read(record) else {
            self.has_writes = true;
            self.is_all = true;
            return;
        };
        for (database, mutation) in &changes.mutations {
            let (database, key) = match mutation.destination(*database) {
                Some((there, key)) => (there, Some(key)),
                None => (*database, mutation.key()),
            };
            self.has_writes |= database != DatabaseId::SYSTEM || !key.is_some_and(is_note);
            self.libraries.extend(
                key.filter(|key| database == DatabaseId::SYSTEM && !is_note(key)).map(<[u8]>::to_vec),
            );
            self.has_parts |= database == DatabaseId::PARTS;
            if let Mutation::SwapDatabases { one, other } = mutation {
                self.swapped.extend([one, other]);
            }
            self.keys
                .extend(key.filter(|_| !self.is_all).map(|key| mark_of(record.header.slot, database, key)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::tests::{OWNER, config, open};

    #[test]
    fn a_position_stays_in_the_history_after_any_number_of_failovers_and_bytes_but_not_after_a_salvage() {
        let has = |epochs: u64, base: u64, epoch, lsn| {
            let directory = tempfile::tempdir().unwrap();
            let history = (1..=epochs).map(|number| (Epoch(number), Lsn(base + 100 * number))).collect();
            open(directory.path()).unwrap().0.reset(OWNER, Lsn(5 << 40), history).unwrap();
            let (from, mut visit) = (Lsn(5 << 40), |_: &RecordView<'_>| Ok::<_, crate::log::VisitError>(()));
            let (log, _) = Log::open(directory.path(), OWNER, &config(), from, from, &mut visit).unwrap();
            is_in_history(&log, Position { lsn, epoch })
        };
        assert!(has(400, 0, 3, 350) && has(400, 0, 399, 39_950) && has(5, 0, 0, 50));
        assert!(!has(400, 0, 3, 39_950) && !has(400, 0, 399, 350) && !has(5, 1000, 3, 350));
        assert!(!has(400, 1 << 40, 3, 350) && !has(5, 1 << 40, 0, 50));
    }

    #[test]
    fn a_position_of_an_unknown_epoch_has_nothing_in_common_with_the_log() {
        let history = vec![(Epoch(5), Lsn(100)), (Epoch(9), Lsn(200))];
        for (epoch, lsn, common) in [
            (0, 50, 50),
            (0, 150, 100),
            (5, 150, 150),
            (5, 250, 200),
            (9, 400, 300),
            (7, 250, 0),
            (11, 250, 0),
        ] {
            assert_eq!(
                common_end(&history, Lsn(300), &[Position { lsn, epoch }]),
                Lsn(common),
                "{epoch} {lsn}"
            );
        }
        let positions = [Position { lsn: 220, epoch: 9 }, Position { lsn: 250, epoch: 5 }];
        assert_eq!(common_end(&history, Lsn(300), &positions), Lsn(200));
    }
}
