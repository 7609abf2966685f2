//! The logs of an archive or of several directories, read one shard after the other.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::Args;
use holdfast_archive::catalog::Catalog;
use holdfast_archive::names::TimelineId;
use holdfast_archive::records::Records;
use holdfast_ids::{Epoch, Lsn, ShardId};
use holdfast_server::platform::time::{self, utc};
use holdfast_storage::log::recovery::FoundLog;
use holdfast_storage::log::{RecordHeader, RecordView, VisitError, reader};
use holdfast_storage::slots::writers::{ChangeReader, NOTE_LASTS_MS};

use super::discarded::ShardEpochs;
use super::read_log::{self, log_directory};
use crate::archives::{Archive, ArchiveOptions, KeyOption, short};
use crate::print::{counted, shell_word};
use crate::progress::{WalkProgress, new_bar};

/// Which logs are read, and from when to when.
#[derive(Args)]
pub(super) struct Span {
    /// Directories of nodes, at least one of each shard, or the directory of `holdfast up`. Default: the
    /// archive
    #[arg(value_name = "DIR")]
    directories: Vec<PathBuf>,
    /// From this time on: '2026-12-23 14:00' (UTC, or with +01:00), or -10m for ten minutes ago
    #[arg(long, value_parser = time::parse, allow_hyphen_values = true, value_name = "TIME", default_value = "-1d")]
    pub since: u64,
    /// Before this time; default: now
    #[arg(long, value_parser = time::parse, allow_hyphen_values = true, value_name = "TIME")]
    pub until: Option<u64>,
    #[command(flatten)]
    pub options: ArchiveOptions,
}

/// The logs to read.
pub(super) enum Logs {
    /// Folders with segments, and whether damage is skipped.
    Directories(Vec<PathBuf>, bool),
    /// An archive, and whether the node that was asked belongs to the archived cluster.
    Archive(Catalog, bool),
}

/// A callback for each record, with its timeline and the reader of that log. For a directory, only the
/// timeline's shard is known.
pub(super) type Visit<'v> = &'v mut dyn FnMut(TimelineId, &RecordView<'_>, &mut ChangeReader) -> Result<()>;

fn url_of(place: &Path) -> Option<String> {
    place.to_str().filter(|text| text.contains("://")).map(str::to_owned)
}

/// Opens the archive if `place` is a URL.
pub(super) fn archive_at(place: &Path, keys: &KeyOption) -> Result<Option<Archive>> {
    url_of(place)
        .map(|url| {
            ArchiveOptions { archive: Some(url), keys: keys.clone(), ..ArchiveOptions::default() }.open()
        })
        .transpose()
}

impl Span {
    /// The archive, if the operator has named it.
    pub(super) fn url(&self) -> Option<String> {
        self.directories.iter().find_map(|place| url_of(place)).or(self.options.archive.clone())
    }

    pub(super) fn open(&self) -> Result<Logs> {
        ensure!(
            self.until.is_none_or(|until| self.since < until),
            "--since {} is not before --until",
            utc(self.since)
        );
        let url = self.url();
        let is_one = self.directories.len() + usize::from(self.options.archive.is_some()) < 2;
        ensure!(is_one || url.is_none(), "name either data directories or one archive, not both");
        if self.directories.is_empty() || url.is_some() {
            let options = ArchiveOptions { archive: url, ..self.options.clone() };
            return Logs::for_archive(options.open()?);
        }
        let mut logs = Vec::new();
        for directory in &self.directories {
            ensure!(
                directory.exists() || !directory.to_string_lossy().contains(':'),
                "{} is not a directory; to name a running node, use --node",
                directory.display()
            );
            logs.extend(logs_at(directory)?);
        }
        Ok(Logs::Directories(logs, false))
    }

    pub(super) fn has(&self, record: &RecordView<'_>) -> bool {
        (self.since..self.until.unwrap_or(u64::MAX)).contains(&record.header.wall_clock_ms)
    }

    /// The time span as text, for the end of a report.
    pub(super) fn text(&self) -> String {
        format!("from {} to {}", utc(self.since), self.until.map_or("now".to_owned(), utc))
    }
}

/// Returns the log of `directory`. If it has none, returns the logs of its subdirectories, sorted by name.
fn logs_at(directory: &Path) -> Result<Vec<PathBuf>> {
    log_directory(directory).map(|own| vec![own]).or_else(|error| {
        let within = std::fs::read_dir(directory).into_iter().flatten().flatten();
        let mut logs: Vec<PathBuf> = within.filter_map(|entry| log_directory(&entry.path()).ok()).collect();
        logs.sort();
        if logs.is_empty() { Err(error) } else { Ok(logs) }
    })
}

impl Logs {
    fn for_archive(archive: Archive) -> Result<Self> {
        let running = archive.running;
        let catalog = archive.into_one()?;
        let is_running = running == Some(catalog.cluster);
        Ok(Self::Archive(catalog, is_running))
    }

    /// The log of one directory, the logs in a folder such as `wal/quarantine`, or an archive.
    pub(super) fn at(place: &Path, past_damage: bool, keys: &KeyOption) -> Result<Self> {
        match archive_at(place, keys)? {
            Some(archive) => Self::for_archive(archive),
            None => Ok(Self::Directories(logs_at(place)?, past_damage)),
        }
    }

    /// Prints the messages of [`Self::read`] on standard error, if several directories were joined. The log
    /// of a single directory is always shown whole.
    pub(super) fn warn_if_joined(&self, messages: &[String]) {
        if matches!(self, Self::Directories(directories, _) if directories.len() > 1) {
            messages.iter().for_each(|message| eprintln!("note: {message}"));
        }
    }

    /// Visits the records from LSN `from` on, at least those between `since_ms` and `until_ms`. Returns a
    /// message for each known gap in that time span, and for each log of which a failover has discarded
    /// records. Those records are not visited.
    pub(super) fn read(
        &self,
        from: Lsn,
        since_ms: u64,
        until_ms: Option<u64>,
        shows_bar: bool,
        visit: Visit<'_>,
    ) -> Result<Vec<String>> {
        match self {
            Self::Directories(directories, past_damage) => {
                read_directories(directories, from, *past_damage, since_ms, shows_bar, visit)
            }
            Self::Archive(catalog, _) => read_archive(catalog, from, since_ms, until_ms, shows_bar, visit),
        }
    }
}

/// The state that is kept while the logs of one shard's members are read one after the other, as one joined
/// log.
#[derive(Default)]
struct JoinedLog {
    epochs: ShardEpochs,
    /// How far each epoch has been read. An LSN alone does not identify a record, because a new master writes
    /// its records at the LSNs of discarded ones.
    ends: BTreeMap<Epoch, Lsn>,
    changes: ChangeReader,
}

fn read_directories(
    directories: &[PathBuf],
    from: Lsn,
    past_damage: bool,
    since_ms: u64,
    shows_bar: bool,
    visit: Visit<'_>,
) -> Result<Vec<String>> {
    // Ignore errors here: `read_log::read` below reports and explains them.
    let mut opened: Vec<_> =
        directories.iter().map(|directory| (reader::open_segments(directory).ok(), directory)).collect();
    opened.sort_by_key(|(found, _)| {
        found.as_ref().and_then(|found| found.segments.first()).map(|first| first.header.first_lsn)
    });
    let shard_of = |found: &Option<FoundLog>| {
        found
            .as_ref()
            .and_then(|found| found.segments.first())
            .map(|first| first.header.shard)
            .unwrap_or_default()
    };
    let mut logs_of_shards = BTreeMap::<ShardId, Vec<&Path>>::new();
    for (found, directory) in &opened {
        logs_of_shards.entry(shard_of(found)).or_default().push(directory);
    }
    let (mut shards, mut lacking) = (BTreeMap::<ShardId, JoinedLog>::new(), Vec::new());
    for (found, directory) in opened {
        let shard = shard_of(&found);
        let mut progress = found.filter(|_| shows_bar).map(|found| WalkProgress::through(&found));
        let JoinedLog { epochs, ends, changes } = shards.entry(shard).or_insert_with(|| JoinedLog {
            epochs: ShardEpochs::read(&logs_of_shards[&shard]),
            ..JoinedLog::default()
        });
        let mut is_first = true;
        let mut first_discarded = None;
        let mut discarded_count = 0;
        let mut each = |record: &RecordView<'_>| -> Result<(), VisitError> {
            progress.iter_mut().for_each(|progress| progress.reached(record.lsn));
            let RecordHeader { epoch, wall_clock_ms, .. } = record.header;
            if epochs.is_discarded(epoch, record.lsn) {
                if wall_clock_ms >= since_ms {
                    first_discarded.get_or_insert(record.lsn);
                    discarded_count += 1;
                }
                return Ok(());
            }
            if std::mem::take(&mut is_first) && wall_clock_ms > since_ms {
                let shard = short(shard);
                let time = utc(wall_clock_ms);
                match ends.values().max() {
                    None if record.lsn > from => {
                        lacking.push(format!("the log of the shard {shard} begins at {time}"));
                    }
                    Some(end) if record.lsn > *end => lacking.push(format!(
                        "the logs of the shard {shard} have a gap from LSN {end} to {}, which ends at {time}",
                        record.lsn
                    )),
                    _ => {}
                }
            }
            // Skip records that were already read from another member of this shard.
            let end = ends.entry(epoch).or_default();
            if record.lsn < *end {
                return Ok(());
            }
            *end = record.end();
            visit(TimelineId { shard, ..TimelineId::default() }, record, changes).map_err(|error| {
                match error.downcast::<std::io::Error>() {
                    Ok(error) => error.into(),
                    Err(error) => error.into(),
                }
            })
        };
        read_log::read(directory, from, past_damage, &mut each)?;
        lacking.extend(first_discarded.map(|lsn| {
            format!(
                "a failover has discarded {} of the shard {}. To see what is left out here: holdfast wal dump {} --from {lsn}",
                counted(discarded_count, "record"),
                short(shard),
                shell_word(&directory.to_string_lossy())
            )
        }));
    }
    Ok(lacking)
}

fn read_archive(
    catalog: &Catalog,
    from: Lsn,
    since_ms: u64,
    until_ms: Option<u64>,
    shows_bar: bool,
    visit: Visit<'_>,
) -> Result<Vec<String>> {
    let mut wanted = Vec::new();
    let mut lacking = Vec::new();
    for (shard, gone_ms) in catalog.shards() {
        let mut known_ms = since_ms;
        for timeline in catalog.of_shard(shard).filter(|timeline| timeline.last_ms() >= since_ms) {
            let begins_ms = if timeline.first() == Lsn::ZERO { 0 } else { timeline.id.number };
            let first_ms = timeline.first_ms().unwrap_or(begins_ms).max(begins_ms);
            if begins_ms > 0 && first_ms > known_ms && until_ms.is_none_or(|until_ms| known_ms < until_ms) {
                lacking.push(format!(
                    "the archive lacks the log of the shard {} from {} to {}",
                    short(shard),
                    utc(known_ms),
                    utc(first_ms)
                ));
            }
            known_ms = known_ms.max(timeline.last_ms());
            let first = timeline.chunks.iter().find(|chunk| {
                chunk.name.newest_ms.saturating_add(NOTE_LASTS_MS) >= since_ms && chunk.end > from
            });
            let is_last = |chunk: &&holdfast_archive::timeline::Chunk| {
                until_ms.is_some_and(|until_ms| chunk.name.newest_ms > until_ms)
            };
            let end = timeline.chunks.iter().find(is_last).map_or(timeline.end(), |chunk| chunk.end);
            wanted.extend(
                first
                    .map(|first| timeline.between(first.first, end))
                    .transpose()?
                    .map(|chunks| (timeline.id, chunks)),
            );
        }
        if gone_ms.is_none() && catalog.of_shard(shard).next().is_none() {
            lacking.push(format!("the archive contains no data of the shard {}", short(shard)));
        }
    }
    let bytes = wanted.iter().flat_map(|(_, chunks)| chunks).map(|chunk| chunk.end.since(chunk.first)).sum();
    let bar = if shows_bar { new_bar(bytes) } else { indicatif::ProgressBar::hidden() };
    for (timeline, chunks) in wanted {
        let mut records = Records::new(&catalog.objects, timeline, &chunks);
        let mut changes = ChangeReader::default();
        let mut unreported = 0;
        while let Some(record) = records.take()? {
            unreported += record.bytes.len() as u64;
            if unreported >= 1 << 20 {
                bar.inc(std::mem::take(&mut unreported));
            }
            if record.lsn >= from {
                visit(timeline, &record, &mut changes)?;
            }
        }
    }
    bar.finish_and_clear();
    Ok(lacking)
}
