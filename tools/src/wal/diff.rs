//! `holdfast wal diff`: what has changed between two moments, and who did it. It answers the first question
//! after a loss, so what deletes most comes first.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::Write;
use std::sync::Arc;

use anyhow::Result;
use clap::Args;
use holdfast_archive::catalog::Catalog;
use holdfast_archive::plan::FLUSH_LASTS_MS_MAX;
use holdfast_ids::{DatabaseId, Lsn, ShardId};
use holdfast_server::glob;
use holdfast_server::time::utc;
use holdfast_storage::log::{MORE_FOLLOWS, RecordView};
use holdfast_storage::mutation::{DeleteReason, Mutation};
use holdfast_storage::writers::{Changes, Writer, WriterNumber};

use super::history::who;
use super::sources::{Logs, Span};
use crate::archives::{DEFAULT_NODE, short};
use crate::print::{Colour, Painter, counted, grouped, quoted, table};

/// Keys are counted one by one up to about this much memory. Deleted ones get as much again.
const KEYS_BYTES_MAX: usize = 256 << 20;
/// What a key takes there besides its name.
const KEY_BYTES: usize = 128;
/// So many writers and flushes are kept, and so many of them shown.
const ROWS_MAX: usize = 100_000;
const ROWS_SHOWN: usize = 20;

/// Arguments of `holdfast wal diff`.
#[derive(Args)]
pub(super) struct DiffArguments {
    /// Only keys that match this pattern, as SCAN's MATCH
    #[arg(long)]
    pattern: Option<String>,
    /// Show at most this many keys: deleted ones first, then those that changed last
    #[arg(long, default_value_t = 20)]
    limit: usize,
    #[command(flatten)]
    span: Span,
}

type Who = Option<Arc<Writer>>;

/// A FLUSHALL, FLUSHDB or SWAPDB in one shard.
struct Flush {
    at_ms: u64,
    shard: ShardId,
    writer: Who,
    databases: BTreeSet<u8>,
    is_swap: bool,
}

#[derive(Default)]
struct OfWriter {
    changes: u64,
    deleted: u64,
    /// The times of its first and its last deletion.
    deleted_ms: Option<(u64, u64)>,
}

struct OfKey {
    changes: u64,
    at_ms: u64,
    kind: &'static str,
    writer: Who,
}

#[derive(Default)]
struct Diff {
    flushes: Vec<Flush>,
    /// The group of the last flush goes on.
    is_flush_open: bool,
    writers: BTreeMap<Who, OfWriter>,
    keys: HashMap<Vec<u8>, OfKey>,
    keys_bytes: usize,
    /// Changes of keys for which there was no room.
    uncounted: u64,
}

const DELETED: &str = "deleted";

pub(super) fn diff(arguments: &DiffArguments, out: &mut dyn Write) -> Result<()> {
    let (span, mut diff) = (&arguments.span, Diff::default());
    let logs = span.open()?;
    let lacking = logs.read(Lsn::ZERO, span.since, span.until, true, &mut |shard, record, reader| {
        let changes = reader.read(record)?;
        if span.has(record) && !WriterNumber::of(&record.header).is_move() {
            diff.add(shard, record, &changes, arguments.pattern.as_deref());
        }
        diff.is_flush_open &= record.header.flags & MORE_FOLLOWS != 0;
        Ok(())
    })?;
    // It must lead to the same archive and cluster, wherever it is run.
    let options = &span.options;
    let undo = |catalog: &Catalog| {
        let named =
            span.url().map(|url| format!(" --archive {url} --cluster {}", &catalog.cluster.to_string()[..8]));
        let node =
            options.node.as_deref().unwrap_or(if named.is_some() { "HOST:PORT" } else { DEFAULT_NODE });
        format!("{} --into {node}", named.unwrap_or_default())
    };
    diff.print_flushes(
        if let Logs::Archive(catalog) = &logs { Some(undo(catalog)) } else { None }.as_ref(),
        out,
    )?;
    diff.print_writers(out)?;
    diff.print_keys(arguments.limit, out)?;
    let more = if diff.uncounted > 0 { "more than " } else { "" };
    writeln!(
        out,
        "{more}{} keys have changed {}; --since, --until, --pattern and --limit choose",
        grouped(diff.keys.len() as u64),
        span.text()
    )?;
    Ok(lacking.iter().try_for_each(|what| writeln!(out, "note: {what}"))?)
}

fn print_table(out: &mut dyn Write, head: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Result<()> {
    let rows: Vec<Vec<_>> =
        rows.map(|row| row.into_iter().map(|cell| (cell, Colour::Plain)).collect()).collect();
    if !rows.is_empty() {
        writeln!(out, "{}", table(Painter::for_stdout(), head, &rows))?;
    }
    Ok(())
}

impl Diff {
    fn add(&mut self, shard: ShardId, record: &RecordView<'_>, changes: &Changes<'_>, pattern: Option<&str>) {
        let (at_ms, writer) = (record.header.wall_clock_ms, &changes.writer);
        for (database, mutation) in changes.mutations.iter().filter(|(database, _)| database.is_selectable())
        {
            let (kind, written) = match mutation {
                Mutation::FlushSlot | Mutation::SwapDatabases { .. } => {
                    let is_swap = *mutation != Mutation::FlushSlot;
                    if !std::mem::replace(&mut self.is_flush_open, true) && self.flushes.len() < ROWS_MAX {
                        self.flushes.push(Flush {
                            at_ms,
                            shard,
                            writer: writer.clone(),
                            databases: BTreeSet::new(),
                            is_swap,
                        });
                    }
                    self.flushes
                        .last_mut()
                        .into_iter()
                        .for_each(|flush| flush.databases.extend([database.0]));
                    continue;
                }
                Mutation::Delete { reason: DeleteReason::Command, .. } => (DELETED, None),
                Mutation::Delete { reason: DeleteReason::Expired, .. } => ("expired", None),
                Mutation::Delete { reason: DeleteReason::Evicted, .. } => ("evicted", None),
                Mutation::Rename { to, .. } => ("renamed", Some(&**to)),
                Mutation::Copy { to, .. } => ("", Some(&**to)),
                _ => (mutation.name(), None),
            };
            let own = mutation.key().filter(|_| !kind.is_empty()).map(|key| (key, kind));
            let keys = own.into_iter().chain(written.map(|key| (key, mutation.name())));
            for (key, kind) in
                keys.filter(|(key, _)| pattern.is_none_or(|pattern| glob::matches(pattern.as_bytes(), key)))
            {
                self.add_key(*database, key, OfKey { changes: 1, at_ms, kind, writer: writer.clone() });
            }
        }
    }

    fn add_key(&mut self, database: DatabaseId, key: &[u8], change: OfKey) {
        let has_room = self.writers.len() < ROWS_MAX || self.writers.contains_key(&change.writer);
        let of_writer = self.writers.entry(change.writer.clone().filter(|_| has_room)).or_default();
        of_writer.changes += 1;
        if change.kind == DELETED {
            let (first_ms, last_ms) = of_writer.deleted_ms.unwrap_or((u64::MAX, 0));
            of_writer.deleted_ms = Some((first_ms.min(change.at_ms), last_ms.max(change.at_ms)));
            of_writer.deleted += 1;
        }
        let name = [&[database.0], key].concat();
        match self.keys.get_mut(&name) {
            Some(known) if known.at_ms > change.at_ms => known.changes += 1,
            Some(known) => *known = OfKey { changes: known.changes + 1, ..change },
            None if self.keys_bytes < KEYS_BYTES_MAX << usize::from(change.kind == DELETED) => {
                self.keys_bytes += name.len() + KEY_BYTES;
                self.keys.insert(name, change);
            }
            None => self.uncounted += 1,
        }
    }

    /// One line for each command that went to the shards one after the other, and how to undo it. The newest
    /// first.
    fn print_flushes(&mut self, into: Option<&String>, out: &mut dyn Write) -> Result<()> {
        self.flushes.sort_by_key(|flush| flush.at_ms);
        let mut commands: Vec<Vec<&Flush>> = Vec::new();
        for flush in &self.flushes {
            let is_part = |parts: &&mut Vec<&Flush>| {
                flush.at_ms - parts[0].at_ms < FLUSH_LASTS_MS_MAX
                    && parts.iter().all(|part| {
                        part.shard != flush.shard
                            && part.writer == flush.writer
                            && part.is_swap == flush.is_swap
                    })
            };
            match commands.last_mut().filter(is_part) {
                Some(parts) => parts.push(flush),
                None => commands.push(vec![flush]),
            }
        }
        for parts in commands.iter().rev().take(ROWS_SHOWN) {
            let (first, shards) =
                (parts[0], parts.iter().map(|part| short(part.shard)).collect::<Vec<_>>().join(" "));
            let databases: BTreeSet<u8> = parts.iter().flat_map(|part| &part.databases).copied().collect();
            let what = match first.is_swap {
                true => "SWAPDB".to_owned(),
                false => format!(
                    "FLUSHALL or FLUSHDB of database {}",
                    databases.iter().map(u8::to_string).collect::<Vec<_>>().join(", ")
                ),
            };
            writeln!(
                out,
                "{}  {what} by {}, in {}: {shards}",
                utc(first.at_ms),
                who(first.writer.as_deref()),
                counted(parts.len() as u64, "shard")
            )?;
            if let Some(into) = into.filter(|_| !first.is_swap) {
                let into =
                    databases.iter().map(|number| format!(" --database {number}")).collect::<String>() + into;
                writeln!(
                    out,
                    "    to undo it: holdfast restore --until {} --before-flush{into}",
                    utc(first.at_ms.saturating_sub(1))
                )?;
            }
        }
        if commands.len() > ROWS_SHOWN {
            writeln!(out, "and {} earlier ones: --until shows them", commands.len() - ROWS_SHOWN)?;
        }
        if !commands.is_empty() {
            writeln!(out)?;
        }
        Ok(())
    }

    fn print_writers(&self, out: &mut dyn Write) -> Result<()> {
        let mut writers: Vec<_> = self.writers.iter().collect();
        writers.sort_by_key(|(_, of)| std::cmp::Reverse((of.deleted, of.changes)));
        let row = |(writer, of): (&Who, &OfWriter)| {
            let (first, last) =
                of.deleted_ms.map_or(("-".into(), "-".into()), |(first, last)| (utc(first), utc(last)));
            vec![who(writer.as_deref()), grouped(of.changes), grouped(of.deleted), first, last]
        };
        print_table(
            out,
            &["writer", "changes", "keys deleted", "first deletion", "last deletion"],
            writers.into_iter().take(ROWS_SHOWN).map(row),
        )
    }

    fn print_keys(&self, limit: usize, out: &mut dyn Write) -> Result<()> {
        let mut keys: Vec<_> = self.keys.iter().collect();
        keys.sort_unstable_by_key(|(name, of)| (of.kind != DELETED, std::cmp::Reverse(of.at_ms), *name));
        let row = |(name, of): (&Vec<u8>, &OfKey)| {
            let place = if name[0] == 0 { String::new() } else { format!(" in database {}", name[0]) };
            let key = quoted(&name[1..name.len().min(200)]) + &place;
            vec![key, grouped(of.changes), utc(of.at_ms), of.kind.to_owned(), who(of.writer.as_deref())]
        };
        print_table(out, &["key", "changes", "last", "what", "by"], keys.into_iter().take(limit).map(row))
    }
}
