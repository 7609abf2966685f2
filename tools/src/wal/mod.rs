//! `holdfast wal`: reads the logs of stopped or running nodes, or an archive, read-only.

/// Explains what damage in a log means for the node that owns the log.
mod explain;
/// Finds the logs in folders.
mod folders;
/// Reads one log.
mod read_log;
/// Reads the records of one slot from a log.
mod one_slot;
/// Which records of a shard's logs a failover has discarded.
mod discarded;
/// Recognises failovers and slot moves in a shard's records.
mod story;
/// Which records a view needs.
mod query;
/// Joins the logs in nodes' directories.
mod directories;
/// Reads the logs in an archive.
mod archived;
/// The input of every subcommand.
mod sources;
/// `dump`: records as text or JSON.
pub(crate) mod dump;
/// `ls`: the segments.
mod ls;
/// `stat`: records and bytes, by change, slot and time.
mod stat;
/// `verify`: checks every CRC, LSN and slot sequence.
mod verify;
/// The order of the lines of `history`.
mod history_lines;
/// `history`: the changes of one key.
mod history;
/// The output of `diff` for commands that remove a lot of data at once, such as FLUSHALL.
mod removals;
/// The output of `diff` for failovers and slot moves.
mod changes_of_shards;
/// `diff`: what has changed between two points in time.
mod diff;
#[cfg(test)]
mod tests;

use std::io::Write;

use anyhow::{Result, ensure};
use clap::{Args, Subcommand};

use crate::archives::KeyOption;
use folders::LogFolder;
use sources::{Input, Reading, Source};

/// Arguments of `holdfast wal`.
#[derive(Args)]
pub struct WalArguments {
    #[command(subcommand)]
    verb: WalVerb,
    // The option is global, so each subcommand receives its value. It is declared here so that it may also
    // precede the subcommand.
    #[command(flatten)]
    _keys: KeyOption,
}

#[derive(Subcommand)]
enum WalVerb {
    /// Show what changed between two points in time, and who changed it. FLUSHALL commands, failovers and
    /// slot moves are listed first
    Diff(Box<diff::DiffArguments>),
    /// Show each change of one key: when it happened, what changed, and who changed it. Failovers and slot
    /// moves are shown between the changes
    History(Box<history::HistoryArguments>),
    /// List the log's segments, with their LSN ranges, record counts, states and durable watermarks. For an
    /// archive, list the points in time that can be restored
    Ls(Box<Reading>),
    /// Print the records
    // Here `--key` names a key of the database, so the private key for TLS needs another name.
    #[command(mut_arg("key", |key| key.long("tls-key")))]
    Dump {
        #[command(flatten)]
        filter: dump::Filter,
        #[command(flatten)]
        reading: Box<Reading>,
    },
    /// Check the log, and a node's slot snapshots; exits with 1 if there is damage, and names its place
    Verify(Box<Input>),
    /// Count records and bytes by kind of change, slot and time
    Stat(Box<Reading>),
}

/// Runs the subcommand and prints to `out`.
///
/// # Errors
/// When there is no log, or it is damaged: the message names file, offset and slot.
pub fn wal(arguments: &WalArguments, out: &mut dyn Write) -> Result<()> {
    match &arguments.verb {
        WalVerb::Diff(arguments) => diff::diff(arguments, out),
        WalVerb::History(arguments) => history::history(arguments, out),
        WalVerb::Ls(reading) => match reading.input.open()? {
            Source::Archive(archive) => Ok(writeln!(out, "{}", archive.contents())?),
            Source::Logs(logs) => {
                for_each_log(&logs, out, |log, out| ls::ls(&log.segments, reading.past_damage, out))
            }
        },
        WalVerb::Dump { filter, reading } => dump::dump(&reading.open()?, filter, out),
        WalVerb::Verify(input) => match input.open()? {
            Source::Archive(archive) => verify::verify_archive(&archive, out),
            Source::Logs(logs) => {
                for_each_log(&logs, out, |log, out| verify::verify(&log.root, &log.segments, out))
            }
        },
        WalVerb::Stat(reading) => stat::stat(&reading.open()?, out),
    }
}

/// Runs a subcommand that looks at each log by itself. A failure does not hide the state of the other logs.
fn for_each_log(
    logs: &[LogFolder],
    out: &mut dyn Write,
    run: impl Fn(&LogFolder, &mut dyn Write) -> Result<()>,
) -> Result<()> {
    if let [only] = logs {
        return run(only, out);
    }
    let mut failed = Vec::new();
    for log in logs {
        writeln!(out, "{}:", log.root.display())?;
        if let Err(error) = run(log, out) {
            writeln!(out, "FAILED: {error:#}")?;
            failed.push(log.root.display().to_string());
        }
        writeln!(out)?;
    }
    ensure!(failed.is_empty(), "{} of {} logs have failed: {}", failed.len(), logs.len(), failed.join(", "));
    Ok(())
}
