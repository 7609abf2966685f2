//! The source's side of a standby: reads the log, and keeps the writes that a promoted standby lacks.

use std::io;
use std::path::PathBuf;

use holdfast_ids::{BootId, DatabaseId, Lsn, SlotId};

use super::format::{Chunk, NO_SLOT, Position, push_item};
use crate::log::format::{SegmentHeader, Watermark};
use crate::log::segment::{file_name, offset_of};
use crate::log::truncate::unused_directory;
use crate::log::{EpochHistory, Log, MORE_FOLLOWS, ReadError, RecordKind, RecordView, view_checked_record};
use crate::migration::missed::quarantine;
use crate::platform::files;
use crate::slots::notes::is_note;
use crate::slots::writers::ChangeReader;
use crate::store::Store;

/// Bytes of log in a chunk, unless one group is longer. The standby applies a chunk under one set of locks.
const CHUNK_BYTES: usize = 256 << 10;
/// Name of what [`keep_unsent`] puts into `set-aside/`.
const NAME: &str = "unsent";

/// The position at this LSN of a log with this history.
pub fn position_at(history: &EpochHistory, lsn: Lsn) -> Position {
    let before = history.iter().rfind(|(_, first)| *first < lsn);
    Position { lsn: lsn.0, epoch: before.map_or(0, |(epoch, _)| epoch.0) }
}

fn records_in(mut bytes: &[u8], mut lsn: Lsn) -> impl Iterator<Item = RecordView<'_>> {
    std::iter::from_fn(move || {
        let record = (!bytes.is_empty()).then(|| view_checked_record(bytes, lsn))?;
        (lsn, bytes) = (record.end(), &bytes[record.bytes.len()..]);
        Some(record)
    })
}

/// The records from `from` on that end by `up_to`. The result is void if the log was truncated meanwhile.
///
/// # Errors
/// As [`Log::read_chunk`].
pub fn read(log: &Log, mut from: Lsn, up_to: Lsn, bytes_max: u64) -> Result<Vec<Chunk>, ReadError> {
    let (history, enough) = (log.epoch_history(), up_to.min(from.advance(bytes_max)));
    let (mut chunks, mut bytes) = (Vec::new(), Vec::new());
    while from < enough {
        bytes.clear();
        log.read_chunk(from, CHUNK_BYTES, &mut bytes)?;
        let mut chunk = Chunk { records: Vec::with_capacity(bytes.len()), ..Chunk::default() };
        for record in records_in(&bytes, from).take_while(|record| record.end() <= up_to) {
            let header = record.header;
            let slot = if header.kind == RecordKind::Mutations { header.slot.number() } else { NO_SLOT };
            push_item(&mut chunk.records, header.flags, slot, &[record.body]);
            (chunk.last_ms, chunk.is_open) = (header.wall_clock_ms, header.flags & MORE_FOLLOWS != 0);
            from = record.end();
        }
        if chunk.records.is_empty() {
            break;
        }
        chunks.push(Chunk { to: position_at(&history, from), ..chunk });
    }
    Ok(chunks)
}

/// Copies the log from `from` on into `set-aside/`, durably, where `holdfast wal` can read it and no size
/// limit removes it. If the log does not go back so far, the keys of all slots that have changed since are
/// written there too, as an RDB file. Returns the paths; none if there are no such writes. Clients must not
/// be able to write.
///
/// # Errors
/// When the log cannot be read, the copy cannot be written, or it would take space that the node needs.
pub fn keep_unsent(store: &Store, from: Position) -> io::Result<Vec<PathBuf>> {
    let log = store.log();
    // A power cut may have taken the end of that epoch, so that the log has other records before `from`.
    let next_epoch = log.epoch_history().into_iter().find(|(epoch, _)| epoch.0 > from.epoch);
    let from = next_epoch.map_or(log.end().lsn, |(_, first)| first).min(Lsn(from.lsn));
    let (first_lsn, end) = (from.max(log.first_lsn()), log.positions().written_lsn());
    let ((free, needed), keys) =
        (store.disk_space()?, if from < first_lsn { store.slots().memory_bytes() } else { 0 });
    if free < needed + keys + end.since(first_lsn) {
        let text =
            format!("{free} bytes are free on its disk, and the log and the next checkpoint need {needed}");
        return Err(io::Error::new(io::ErrorKind::StorageFull, text));
    }
    let folder = unused_directory(&store.directory().quarantine_dir(), NAME)?;
    let copy = || {
        let history = log.epoch_history().into_iter().filter(|(_, start)| *start < first_lsn).collect();
        let header = SegmentHeader { shard: log.owner(), first_lsn, history };
        let file = files::create_new(&folder.join(file_name(first_lsn)))?;
        let (mut at, mut bytes, mut reader) = (first_lsn, Vec::new(), ChangeReader::default());
        let mut has_writes = false;
        while at < end {
            bytes.clear();
            let next = log.read_chunk(at, CHUNK_BYTES, &mut bytes).map_err(io::Error::other)?;
            file.write_all_at(&bytes, offset_of(at, first_lsn))?;
            has_writes = has_writes || records_in(&bytes, at).any(|record| is_write(&mut reader, &record));
            at = next;
        }
        file.write_all_at(
            &header.encode(&Watermark { counter: 1, durable_lsn: at, boot: BootId::default() }),
            0,
        )?;
        file.sync_all()?;
        files::sync_directory(&folder).map(|()| has_writes)
    };
    let copied = copy();
    if !matches!(copied, Ok(true)) {
        files::remove_directory(&folder)?;
    }
    let mut kept = Vec::from_iter(copied?.then_some(folder));
    let has_changed =
        |id: &SlotId| store.slots().with(*id, |slot| slot.holds_keys() && slot.newest_lsn() > from);
    let changed: Vec<SlotId> = SlotId::all().filter(|id| from < first_lsn && has_changed(id)).collect();
    if !changed.is_empty() {
        kept.push(quarantine(store, &changed, &format!("{NAME}-keys"))?);
    }
    Ok(kept)
}

/// Whether the record changes keys or functions. A migration counts: it may bring the writes of a shard that
/// has been removed since.
fn is_write(reader: &mut ChangeReader, record: &RecordView<'_>) -> bool {
    let Ok(changes) = reader.read(record) else { return true };
    changes
        .mutations
        .iter()
        .any(|(database, mutation)| *database != DatabaseId::SYSTEM || !mutation.key().is_some_and(is_note))
}
