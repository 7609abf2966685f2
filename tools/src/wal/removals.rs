//! The lines of `holdfast wal diff` for commands that remove a lot of data at once, and the commands that
//! undo them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::ops::Range;
use std::sync::Arc;

use anyhow::Result;
use holdfast_archive::catalog::Catalog;
use holdfast_archive::names::TimelineId;
use holdfast_archive::setup;
use holdfast_ids::{DatabaseId, Lsn};
use holdfast_server::acl::lines::rules_of;
use holdfast_server::platform::time::utc;
use holdfast_storage::log::{MORE_FOLLOWS, RecordView};
use holdfast_storage::mutation::Mutation;
use holdfast_storage::slots::writers::{Changes, Writer};
use holdfast_storage::standby::steps::is_replacement;

use super::history::who;
use super::story::Fate;
use crate::accident::{Kind, Place};
use crate::archives::short;
use crate::print::{counted, quoted, shell_word};

/// Limits on how many writers and commands are kept, and how many are shown.
pub(super) const ROWS_MAX: usize = 100_000;
pub(super) const ROWS_SHOWN: usize = 20;
/// If one client runs the same kind of command in different shards within this many ms, the commands are
/// shown as one.
const COMMAND_LASTS_MS_MAX: u64 = 60_000;

pub(super) type Who = Option<Arc<Writer>>;

/// Prints the undo commands. Holds the options that point these commands to the same archive and cluster,
/// wherever they are run; `None` if there is no archive.
pub(super) struct Remedy(pub Option<String>);

impl Remedy {
    pub(super) fn print(&self, command: &str, out: &mut dyn Write) -> std::io::Result<()> {
        self.0.iter().try_for_each(|options| writeln!(out, "    to undo it: holdfast {command}{options}"))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Command {
    Flush,
    Swap,
    DeleteFunctions,
}

/// One shard's part of a flush, a SWAPDB, or a deletion of functions.
struct Removal {
    at_ms: u64,
    timeline: TimelineId,
    lsns: Range<Lsn>,
    writer: Who,
    databases: BTreeSet<u8>,
    libraries: BTreeSet<Vec<u8>>,
}

/// All removing commands in the logs that were read.
#[derive(Default)]
pub(super) struct Removals {
    all: Vec<(Command, Removal)>,
    /// The removals in the command or transaction that is currently being read.
    open: BTreeMap<Command, Removal>,
    /// The function libraries that the current command or transaction loads. FUNCTION LOAD REPLACE first
    /// deletes the library, which must not be shown as a removal.
    loaded: BTreeSet<Vec<u8>>,
}

impl Removals {
    /// Reads a client's record.
    pub(super) fn add(&mut self, timeline: TimelineId, record: &RecordView<'_>, changes: &Changes<'_>) {
        let mut is_replaced = false;
        for (database, mutation) in &changes.mutations {
            is_replaced |= is_replacement(*database, mutation);
            let command = match (Kind::of(*database, mutation), mutation) {
                (Some(Kind::Flush), _) if is_replaced => continue,
                (Some(Kind::Flush), _) => Command::Flush,
                (Some(Kind::Functions), _) => Command::DeleteFunctions,
                (_, Mutation::SwapDatabases { .. }) => Command::Swap,
                (_, Mutation::SetString { key, .. }) if *database == DatabaseId::SYSTEM => {
                    self.loaded.insert(key.to_vec());
                    continue;
                }
                _ => continue,
            };
            let removal = self.open.entry(command).or_insert_with(|| Removal {
                at_ms: record.header.wall_clock_ms,
                timeline,
                lsns: record.lsn..record.lsn,
                writer: changes.writer.clone(),
                databases: BTreeSet::new(),
                libraries: BTreeSet::new(),
            });
            removal.lsns.end = record.end();
            removal.databases.insert(database.0);
            removal.libraries.extend(mutation.key().map(<[u8]>::to_vec));
        }
        if record.header.flags & MORE_FOLLOWS == 0 {
            let loaded = std::mem::take(&mut self.loaded);
            for (command, mut removal) in std::mem::take(&mut self.open) {
                removal.libraries.retain(|name| !loaded.contains(name));
                if self.all.len() < ROWS_MAX
                    && (command != Command::DeleteFunctions || !removal.libraries.is_empty())
                {
                    self.all.push((command, removal));
                }
            }
        }
    }

    /// Prints one line for each command, merging its parts from all shards. The newest comes first.
    pub(super) fn print(&mut self, remedy: &Remedy, fate: Fate, out: &mut dyn Write) -> Result<()> {
        self.all.sort_by_key(|(_, removal)| removal.at_ms);
        let mut commands = Vec::<(Command, Vec<&Removal>)>::new();
        let mut last = BTreeMap::new();
        for (command, removal) in &self.all {
            let is_part = |at: &usize| {
                let parts = &commands[*at].1;
                removal.at_ms - parts[0].at_ms < COMMAND_LASTS_MS_MAX
                    && parts.iter().all(|part| part.timeline.shard != removal.timeline.shard)
            };
            match last.get(&(command, &removal.writer)).copied().filter(is_part) {
                Some(at) => commands[at].1.push(removal),
                None => {
                    last.insert((command, &removal.writer), commands.len());
                    commands.push((*command, vec![removal]));
                }
            }
        }
        for (command, parts) in commands.iter().rev().take(ROWS_SHOWN) {
            let each =
                |text: fn(&Removal) -> String| parts.iter().copied().map(text).collect::<Vec<_>>().join(" ");
            let databases: BTreeSet<_> = parts.iter().flat_map(|part| &part.databases).collect();
            let libraries: BTreeSet<_> = parts.iter().flat_map(|part| &part.libraries).collect();
            let (what, kind) = match command {
                Command::Swap => ("SWAPDB".to_owned(), None),
                Command::Flush => {
                    let numbers = Vec::from_iter(databases.into_iter().map(u8::to_string));
                    (format!("FLUSHALL or FLUSHDB of database {}", numbers.join(", ")), Some("flush"))
                }
                Command::DeleteFunctions => {
                    let names = Vec::from_iter(libraries.into_iter().map(|name| quoted(name)));
                    (
                        format!("FUNCTION DELETE or FLUSH of the functions of {}", names.join(", ")),
                        Some("functions"),
                    )
                }
            };
            writeln!(
                out,
                "{}  {}{what} by {}, in {}: {}",
                utc(parts[0].at_ms),
                fate.mark(),
                who(parts[0].writer.as_deref()),
                counted(parts.len() as u64, "shard"),
                each(|part| short(part.timeline.shard))
            )?;
            if let Some(kind) = kind {
                let places = each(|part| Place::new(part.timeline, part.lsns.clone()).to_string());
                remedy.print(&format!("undo {kind} {places}"), out)?;
            }
        }
        if commands.len() > ROWS_SHOWN {
            writeln!(
                out,
                "and {} earlier ones: --until shows them if you give it an earlier time",
                commands.len() - ROWS_SHOWN
            )?;
        }
        if !commands.is_empty() {
            writeln!(out)?;
        }
        Ok(())
    }
}

/// Prints the users that were deleted within `times`. Users are not in the log, so the time shown is that of
/// the first archived setup without the user.
pub(super) fn print_deleted_users(
    catalog: &Catalog,
    times: Range<u64>,
    remedy: &Remedy,
    out: &mut dyn Write,
) -> Result<()> {
    let mut deleted: BTreeMap<String, u64> = BTreeMap::new();
    for timeline in catalog.timelines.iter().filter(|timeline| timeline.last_ms() >= times.start) {
        let all = setup::list(&*catalog.objects, timeline.id)?;
        let first = all.iter().rposition(|entry| entry.at_ms < times.start).unwrap_or(0);
        let mut before = BTreeMap::new();
        for entry in all[first..].iter().filter(|entry| entry.at_ms < times.end) {
            let users = match entry.read(&*catalog.objects) {
                Ok(setup) => rules_of(setup.users.as_bytes()),
                Err(error) => {
                    writeln!(out, "note: deleted users may be missing here: {error}")?;
                    continue;
                }
            };
            for name in before.into_keys().filter(|name| !users.contains_key(name) && name != "default") {
                let at_ms = deleted.entry(name).or_insert(entry.at_ms);
                *at_ms = entry.at_ms.min(*at_ms);
            }
            before = users;
        }
    }
    for (name, at_ms) in deleted.iter().take(ROWS_SHOWN) {
        writeln!(
            out,
            "{}  or a little earlier: the user {} was deleted",
            utc(*at_ms),
            quoted(name.as_bytes())
        )?;
        let only = shell_word(&format!("--only={name}"));
        let until = utc(at_ms.saturating_sub(1));
        remedy.print(&format!("restore --users {only} --until {until}"), out)?;
    }
    if deleted.len() > ROWS_SHOWN {
        writeln!(out, "and {} more users", deleted.len() - ROWS_SHOWN)?;
    }
    if !deleted.is_empty() {
        writeln!(out)?;
    }
    Ok(())
}
