//! FORMAT: `holdfast feed`, every change in the archive as a line of JSON. Its readers cost the nodes
//! nothing.
//!
//! ```text
//! a change   {"shard", "lsn", "time_ms", "slot", "database", "writer", "more_follows", "mutation", and its fields as in `wal dump --json`}
//! a gap      {"shard", "gap": why}
//! --resume   {shard: [timeline, LSN, epoch of the record before it]}
//! ```
//!
//! The shards are merged by time. The feed moves past a migration's records only when the other shards have
//! reached the same time. So a key's changes stay in order when its slot migrates, as far as the masters'
//! clocks agree.

use std::collections::BTreeMap;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use holdfast_archive::ArchiveError;
use holdfast_archive::catalog::Catalog;
use holdfast_archive::records::Records;
use holdfast_archive::timeline::{Chunk, Timeline};
use holdfast_ids::{DatabaseId, Lsn, ShardId};
use holdfast_server::platform::{replace_file, time};
use holdfast_storage::log::MORE_FOLLOWS;
use holdfast_storage::platform::clock::wall_clock_ms;
use holdfast_storage::slots::writers::{ChangeReader, NOTE_LASTS_MS, WriterNumber};
use serde_json::json;

use crate::archives::{ArchiveOptions, short};
use crate::wal::dump::json;

/// How often the archive is listed, and the positions are saved.
const PERIOD: Duration = Duration::from_secs(2);
/// How long to wait for further uploads of a shard that has no slots any more. Its nodes may have been
/// switched off.
const GONE_TIMEOUT_MS: u64 = 120_000;

/// Arguments of `holdfast feed`.
#[derive(Args)]
pub struct FeedArguments {
    /// Store each shard's position in this file, and continue from it. After a kill some lines may come again
    #[arg(long, value_name = "FILE")]
    resume: Option<PathBuf>,
    /// Without a position: begin at this time, such as -10m; default: with the oldest change
    #[arg(long, value_parser = time::parse, allow_hyphen_values = true, value_name = "TIME")]
    since: Option<u64>,
    /// Exit at the end of the archive, instead of waiting for more
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    from: ArchiveOptions,
}

/// The timeline, the LSN, and the epoch of the record before it.
type Position = (u64, u64, u64);

/// Where the feed is in one shard.
#[derive(Default)]
struct ShardReader {
    /// The position up to which changes have been printed.
    position: Option<Position>,
    /// The next LSN to read, once it is known. Reading starts before `position`, to pick up the log entries
    /// that identify the writing clients.
    read: Option<Lsn>,
    records: Option<Records>,
    changes: ChangeReader,
    /// The shard has no more records up to this time.
    complete_ms: u64,
    /// Whether the feed has printed the gap for a shard that left without uploading everything.
    has_ended: bool,
}

/// Prints the changes.
///
/// # Errors
/// When an encryption key of the archive is wrong, or the output is closed. Other problems are not errors:
/// the feed waits for a storage that does not answer, and prints a gap for log that is missing or damaged.
pub fn feed(arguments: &FeedArguments, out: &mut dyn Write) -> Result<()> {
    let mut shard_readers = arguments.resume.as_deref().map(read_positions).transpose()?.unwrap_or_default();
    let mut archive = arguments.from.open()?;
    archive.prefer(|catalog| {
        catalog.timelines.iter().any(|timeline| shard_readers.contains_key(&timeline.id.shard))
    });
    let mut catalog = archive.into_one()?;
    ensure!(
        catalog.is_continuous(),
        "the feed needs an archive, but this location holds only a backup, or no master has finished an \
         upload to it yet"
    );
    let shards = catalog.shards();
    ensure!(
        shard_readers.is_empty() || shard_readers.keys().any(|shard| shards.contains_key(shard)),
        "the --resume file belongs to another cluster"
    );
    let (since_ms, out) =
        (arguments.since.filter(|_| shard_readers.is_empty()).unwrap_or(0), &mut BufWriter::new(out));
    loop {
        let save = |shard_readers: &BTreeMap<ShardId, ShardReader>, out: &mut dyn Write| -> Result<()> {
            out.flush()?;
            let positions: BTreeMap<_, _> = shard_readers
                .iter()
                .filter_map(|(shard, shard_reader)| Some((shard.to_string(), shard_reader.position?)))
                .collect();
            let Some(path) = &arguments.resume else { return Ok(()) };
            replace_file(path, &serde_json::to_vec(&positions)?)
                .with_context(|| format!("cannot write {}", path.display()))
        };
        let printed = print_all(&catalog, &mut shard_readers, since_ms, out, &save).and_then(|awaited| {
            save(&shard_readers, out)?;
            if !arguments.once {
                std::thread::sleep(PERIOD);
                catalog.list_new_log()?;
            } else if let Some(shard) = awaited.map(short) {
                bail!("the next change is a slot migration, and the archive of the shard {shard} does not reach that point in time yet. Run this again later, or with --without {shard}");
            }
            Ok(())
        });
        match printed {
            Err(error)
                if !arguments.once && matches!(error.downcast_ref(), Some(ArchiveError::Storage(_))) =>
            {
                eprintln!("warning: {error}; the feed tries again");
                shard_readers.values_mut().for_each(|shard_reader| shard_reader.records = None);
                std::thread::sleep(PERIOD);
            }
            Ok(()) if !arguments.once => {}
            ended => return ended,
        }
    }
}

fn read_positions(path: &Path) -> Result<BTreeMap<ShardId, ShardReader>> {
    let read = || -> Result<_> {
        let positions: BTreeMap<String, Position> = match std::fs::read(path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                // Create the file now, so that an unwritable path fails before anything is printed.
                replace_file(path, b"{}")?;
                BTreeMap::new()
            }
            bytes => serde_json::from_slice(&bytes?)?,
        };
        positions
            .into_iter()
            .map(|(shard, at)| {
                Ok((shard.parse()?, ShardReader { position: Some(at), ..ShardReader::default() }))
            })
            .collect()
    };
    read().with_context(|| format!("cannot use the saved feed positions in {}", path.display()))
}

type Save<'s> = &'s dyn Fn(&BTreeMap<ShardId, ShardReader>, &mut dyn Write) -> Result<()>;

/// Prints the changes in the catalog. Returns the shard for which a migration has to wait, if there is one.
fn print_all(
    catalog: &Catalog,
    shard_readers: &mut BTreeMap<ShardId, ShardReader>,
    since_ms: u64,
    out: &mut dyn Write,
    save: Save<'_>,
) -> Result<Option<ShardId>> {
    let (shards, mut saved) = (catalog.shards(), Instant::now());
    let mut heads = BTreeMap::new();
    for &shard in shards.keys() {
        heads.insert(shard, shard_readers.entry(shard).or_default().head(catalog, shard, since_ms, out)?);
    }
    while let Some(((at_ms, is_migration), shard)) =
        heads.iter().filter_map(|(shard, head)| Some(((*head)?, *shard))).min()
    {
        let is_behind = |(other, head): &(&ShardId, &Option<_>)| {
            // A shard that has given away its last slots may not have uploaded its last changes.
            let has_just_gone = |gone_ms: u64| {
                shard_readers[*other].complete_ms < gone_ms && wall_clock_ms() < gone_ms + GONE_TIMEOUT_MS
            };
            head.is_none()
                && shard_readers[*other].complete_ms < at_ms
                && shards[*other].is_none_or(has_just_gone)
        };
        if let Some((behind, _)) = heads.iter().find(|head| is_migration && is_behind(head)) {
            return Ok(Some(*behind));
        }
        let shard_reader = shard_readers.entry(shard).or_default();
        shard_reader.print_group(shard, since_ms, out)?;
        heads.insert(shard, shard_reader.head(catalog, shard, since_ms, out)?);
        if saved.elapsed() > PERIOD {
            save(shard_readers, out)?;
            saved = Instant::now();
        }
    }
    for (shard, shard_reader) in shard_readers.iter_mut().filter(|(_, shard_reader)| !shard_reader.has_ended)
    {
        let gone_ms =
            shards.get(shard).copied().flatten().filter(|gone_ms| shard_reader.complete_ms < *gone_ms);
        if gone_ms.is_some_and(|gone_ms| gone_ms >= since_ms && wall_clock_ms() >= gone_ms + GONE_TIMEOUT_MS)
        {
            let why = "the shard was removed before it had uploaded its last changes";
            writeln!(out, "{}", json!({ "shard": shard.to_string(), "gap": why }))?;
            shard_reader.has_ended = true;
        }
    }
    Ok(None)
}

impl ShardReader {
    /// The time of the next record, and whether it belongs to a migration.
    fn head(
        &mut self,
        catalog: &Catalog,
        shard: ShardId,
        since_ms: u64,
        out: &mut dyn Write,
    ) -> Result<Option<(u64, bool)>> {
        loop {
            let mut gap = |why: &str| writeln!(out, "{}", json!({ "shard": shard.to_string(), "gap": why }));
            let damage = match self.records.as_mut().map(Records::peek).transpose() {
                Ok(Some(Some(record))) => {
                    return Ok(Some((
                        record.header.wall_clock_ms,
                        WriterNumber::of(&record.header).is_migration(),
                    )));
                }
                Ok(_) => None,
                Err(error @ ArchiveError::Damaged { .. }) => Some(error),
                Err(error) => return Err(error.into()),
            };
            self.records = None;
            let own = self.position.map(|(number, ..)| number);
            let Some(timeline) =
                catalog.of_shard(shard).find(|timeline| own.is_none_or(|own| timeline.id.number >= own))
            else {
                return Ok(None);
            };
            let from = self.place(timeline, since_ms, &mut gap)?;
            // Includes later timelines, which may have no log yet.
            self.complete_ms = catalog.of_shard(shard).map(Timeline::last_ms).max().unwrap_or_default();
            let rest = &timeline.chunks[timeline.chunks.partition_point(|chunk| chunk.end <= from)..];
            if let Some(run) = rest.chunk_by(|one, next| one.end == next.first).next() {
                match damage {
                    _ if from < run[0].first => {
                        self.skip_to(run[0].first, "their objects are missing from the archive", &mut gap)?
                    }
                    Some(error) => self.skip_to(run[0].end, &error.to_string(), &mut gap)?,
                    None => {
                        let chunks = timeline.between(from, run[run.len() - 1].end)?;
                        self.records = Some(Records::new(&catalog.objects, timeline.id, &chunks));
                    }
                }
                continue;
            }
            if let Some(said) = timeline.complete.as_ref().filter(|_| timeline.check_end().is_err()) {
                self.skip_to(Lsn(said.lsn), "their objects are missing from the archive", &mut gap)?;
            }
            let Some(next) =
                catalog.of_shard(shard).find(|next| next.id > timeline.id && !next.chunks.is_empty())
            else {
                return Ok(None);
            };
            gap("the archive has a gap here, or the shard went back to older data")?;
            *self = Self { position: Some((next.id.number, next.first().0, 0)), ..Self::default() };
        }
    }

    /// Skips to this LSN, because the log before it cannot be read. That is a gap unless the skipped log was
    /// printed already.
    fn skip_to(
        &mut self,
        lsn: Lsn,
        why: &str,
        gap: &mut dyn FnMut(&str) -> std::io::Result<()>,
    ) -> Result<()> {
        if let Some(position) = self.position.as_mut().filter(|(_, printed, _)| *printed < lsn.0) {
            gap(&format!("the changes from LSN {} to {lsn} cannot be read: {why}", position.1))?;
            *position = (position.0, lsn.0, 0);
        }
        // Reset the reader, because the skipped records may have contained newer information about the
        // writing clients.
        (self.read, self.changes) = (Some(lsn), ChangeReader::default());
        Ok(())
    }

    /// Returns the LSN at which reading continues in this timeline, and reports any gap before it.
    fn place(
        &mut self,
        timeline: &Timeline,
        since_ms: u64,
        gap: &mut dyn FnMut(&str) -> std::io::Result<()>,
    ) -> Result<Lsn> {
        let notes_from = |at_ms: u64| {
            let has_notes = |chunk: &&Chunk| chunk.name.newest_ms.saturating_add(NOTE_LASTS_MS) >= at_ms;
            timeline.chunks.iter().find(has_notes).map_or(timeline.end(), |chunk| chunk.first)
        };
        let Some((number, lsn, epoch)) = self.position else {
            if timeline.chunks.is_empty() {
                // Set no position yet: it is not known where a new timeline's log will begin.
                return Ok(timeline.end());
            }
            let mut from = notes_from(since_ms);
            if from == timeline.first() {
                // Start at the first index's `from`, so that log missing after it is reported as a gap.
                let needed = timeline.indexes.first().filter(|index| index.at_ms >= since_ms);
                from = needed.map_or(from, |index| index.from.min(from));
            }
            (self.position, self.read) = (Some((timeline.id.number, from.0, 0)), Some(from));
            return Ok(from);
        };
        if number != timeline.id.number {
            gap("the archive no longer has the next changes: they are older than archive-keep, or the \
                 archive was emptied")?;
            *self = Self::default();
            return self.place(timeline, since_ms, gap);
        }
        let newer = timeline.chunks.get(timeline.chunks.partition_point(|chunk| chunk.name.epoch.0 <= epoch));
        if let Some(newer) = newer.filter(|newer| epoch > 0 && newer.first.0 < lsn) {
            gap(&format!(
                "the changes from LSN {} on, which the feed has already printed, were lost in a failover",
                newer.first
            ))?;
            (self.position, self.read) = (Some((number, newer.first.0, 0)), Some(newer.first));
            return Ok(newer.first);
        }
        let before = || {
            timeline.chunk_before(Lsn(lsn)).map_or(Lsn(lsn), |chunk| {
                notes_from(timeline.chunk_before(chunk.first).map_or(0, |before| before.name.newest_ms))
                    .min(chunk.first)
            })
        };
        Ok(*self.read.get_or_insert_with(before))
    }

    /// Prints the records of one command. Its lines are not mixed with those of another shard.
    fn print_group(&mut self, shard: ShardId, since_ms: u64, out: &mut dyn Write) -> Result<()> {
        let (Some(records), Some(position)) = (&mut self.records, &mut self.position) else { return Ok(()) };
        let (mut held, mut read) = (None, self.read);
        let is_whole = loop {
            let record = match records.take() {
                Ok(Some(record)) => record,
                Ok(None) | Err(ArchiveError::Damaged { .. }) => break false,
                Err(error) => return Err(error.into()),
            };
            read = Some(record.end());
            let (header, changes) = (record.header, self.changes.read(&record)?);
            let is_wanted = record.lsn.0 >= position.1
                && header.wall_clock_ms >= since_ms
                && !WriterNumber::of(&header).is_migration();
            for (database, mutation) in changes.mutations.iter().filter(|(database, _)| {
                is_wanted
                    && ![DatabaseId::SYSTEM, DatabaseId::IN_FLIGHT, DatabaseId::INDEXES].contains(database)
            }) {
                let mut line = json::of(mutation);
                line["shard"] = shard.to_string().into();
                line["lsn"] = record.lsn.0.into();
                line["time_ms"] = header.wall_clock_ms.into();
                line["slot"] = header.slot.number().into();
                line["database"] = database.0.into();
                line["writer"] = json::of_writer(changes.writer.as_deref());
                line["more_follows"] = true.into();
                held.replace(line).iter().try_for_each(|line| writeln!(out, "{line}"))?;
            }
            if header.flags & MORE_FOLLOWS == 0 {
                if record.end().0 > position.1 {
                    *position = (position.0, record.end().0, header.epoch.0);
                }
                break true;
            }
        };
        self.read = read;
        if !is_whole {
            // An archive object that holds part of a long group of records is missing or damaged. `head` runs
            // into it next, and reports the gap.
            self.records = None;
        }
        if let Some(mut last) = held {
            last["more_follows"] = (!is_whole).into();
            writeln!(out, "{last}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_of_version_1_are_read() {
        let (file, shard) = (tempfile::NamedTempFile::new().unwrap(), ShardId([0xab; 20]));
        std::fs::write(file.path(), format!(r#"{{"{shard}":[1,2,3]}}"#)).unwrap();
        assert_eq!(read_positions(file.path()).unwrap()[&shard].position, Some((1, 2, 3)));
    }
}
