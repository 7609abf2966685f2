//! `holdfast wal`: reads the log of a stopped or running node, or an archive, read-only.

/// What damage means for the log's node.
mod explain;
/// Finds a log and reads it.
mod read_log;
/// The logs of an archive, or of several directories.
mod sources;
/// `dump`: records as text or JSON.
pub(crate) mod dump;
/// `ls`: the segments.
mod ls;
/// `stat`: records and bytes, by change, slot and time.
mod stat;
/// `verify`: checks every CRC, LSN and slot sequence.
mod verify;
/// `history`: the changes of one key.
mod history;
/// The lines of `diff` for commands that remove much at once.
mod removals;
/// `diff`: what has changed between two moments.
mod diff;

use std::io::Write;
use std::path::PathBuf;

use anyhow::Result;
use clap::{Args, Subcommand};

use crate::archives::KeyOption;
use read_log::log_directory;
use sources::{Logs, archive_at};

/// Arguments of `holdfast wal`.
#[derive(Args)]
pub struct WalArguments {
    #[command(subcommand)]
    verb: WalVerb,
    #[command(flatten)]
    keys: KeyOption,
}

#[derive(Subcommand)]
enum WalVerb {
    /// What has changed between two moments, and who did it; each FLUSHALL comes first
    Diff(Box<diff::DiffArguments>),
    /// Each change of one key: when, what, and who
    History(Box<history::HistoryArguments>),
    /// List the segments: LSN ranges, records, sealed or not, the durable watermark. Of an archive: its
    /// moments
    Ls {
        /// A node's directory, its wal/, a quarantined log, or the URL of an archive
        dir: PathBuf,
        /// Go on after damage
        #[arg(long)]
        past_damage: bool,
    },
    /// Print the records
    Dump {
        /// A node's directory, its wal/, a quarantined log, or the URL of an archive
        dir: PathBuf,
        /// What to print
        #[command(flatten)]
        filter: dump::Filter,
        /// Go on after damage; what is lost is reported on standard error
        #[arg(long)]
        past_damage: bool,
    },
    /// Check the log, and a node's images; exits with 1 at the first damage and names its place
    Verify {
        /// A node's directory, its wal/, a quarantined log, or the URL of an archive
        dir: PathBuf,
    },
    /// Count records and bytes by kind of change, slot and time
    Stat {
        /// A node's directory, its wal/, a quarantined log, or the URL of an archive
        dir: PathBuf,
        /// Go on after damage
        #[arg(long)]
        past_damage: bool,
    },
}

/// Runs the subcommand and prints to `out`.
///
/// # Errors
/// When there is no log, or it is damaged: the message names file, offset and slot.
pub fn wal(arguments: &WalArguments, out: &mut dyn Write) -> Result<()> {
    let keys = &arguments.keys;
    match &arguments.verb {
        WalVerb::Diff(arguments) => diff::diff(arguments, out),
        WalVerb::History(arguments) => history::history(arguments, out),
        WalVerb::Ls { dir, past_damage } => match archive_at(dir, keys)? {
            Some(archive) => Ok(writeln!(out, "{}", archive.contents())?),
            None => ls::ls(&log_directory(dir)?, *past_damage, out),
        },
        WalVerb::Dump { dir, filter, past_damage } => {
            dump::dump(&Logs::at(dir, *past_damage, keys)?, filter, out)
        }
        WalVerb::Verify { dir } => match archive_at(dir, keys)? {
            Some(archive) => verify::verify_archive(&archive, out),
            None => verify::verify(dir, &log_directory(dir)?, out),
        },
        WalVerb::Stat { dir, past_damage } => stat::stat(&Logs::at(dir, *past_damage, keys)?, out),
    }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::{Epoch, Lsn, ShardId, SlotId, SlotSequence};
    use holdfast_storage::data_dir::DataDir;
    use holdfast_storage::log::{
        FsyncPolicy, Log, LogConfig, RecordHeader, RecordKind, RecordView, VisitError, encode_record, reader,
    };
    use holdfast_storage::mutation::{BodyBuilder, Expiry, Mutation};

    use super::*;

    fn sample() -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        let config = LogConfig { segment_size: 8 << 10, fsync: FsyncPolicy::No, ..LogConfig::default() };
        let mut ignore = |_: &RecordView<'_>| Ok(());
        let opened =
            Log::open(directory.path(), ShardId::default(), &config, Lsn::ZERO, Lsn::ZERO, &mut ignore);
        let (log, _) = opened.unwrap();
        for number in 0..200u64 {
            let mut body = BodyBuilder::default();
            let value = format!("value \x01 {number}").into_bytes();
            body.push(&Mutation::SetString {
                key: b"foo"[..].into(),
                value: value.into(),
                expiry: Expiry::Clear,
            });
            let header = RecordHeader {
                kind: RecordKind::Mutations,
                flags: 0,
                slot: SlotId::from_key(b"foo"),
                epoch: Epoch::ZERO,
                sequence: SlotSequence(number + 1),
                wall_clock_ms: 1_700_000_000_000 + number * 1000,
            };
            let mut record = Vec::new();
            encode_record(&mut record, &header, body.finish());
            let end = log.append(&mut record).unwrap();
            log.write_up_to(end).unwrap();
        }
        log.sync().unwrap();
        directory
    }

    fn run(verb: WalVerb) -> (Result<()>, String) {
        let mut out = Vec::new();
        let result = wal(&WalArguments { verb, keys: KeyOption::default() }, &mut out);
        (result, String::from_utf8(out).unwrap())
    }

    #[test]
    fn a_valid_log_is_listed_dumped_counted_and_verified() {
        let sample = sample();
        let dir = sample.path().to_owned();
        let (result, text) = run(WalVerb::Ls { dir: dir.clone(), past_damage: false });
        assert!(result.is_ok() && text.contains("sealed"), "{text}");
        let filter = dump::Filter { slot: Some(12182), to: Some(300), ..dump::Filter::default() };
        let (result, text) = run(WalVerb::Dump { dir: dir.clone(), filter, past_damage: false });
        assert!(result.is_ok() && text.contains(r#"SetString "foo" "value \x01 2""#), "{text}");
        assert!(text.lines().count() < 10);
        let filter = dump::Filter { key: Some("foo".into()), json: true, ..dump::Filter::default() };
        let (result, text) = run(WalVerb::Dump { dir: dir.clone(), filter, past_damage: false });
        result.unwrap();
        let records: Vec<serde_json::Value> =
            text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(records.len(), 200);
        let mutation = serde_json::json!({
            "mutation": "SetString", "key": "foo", "value": "value \u{1} 7", "expiry": "clear",
        });
        assert_eq!(records[7]["mutations"], serde_json::json!([mutation]));
        let (result, text) = run(WalVerb::Stat { dir: dir.clone(), past_damage: false });
        assert!(result.is_ok() && text.contains("SetString") && text.contains("12182"), "{text}");
        let (result, text) = run(WalVerb::Verify { dir });
        assert!(result.is_ok() && text.contains("200 records"), "{text}");
    }

    /// Runs a whole command line; returns its result and its output.
    fn run_line(args: &[&str]) -> (Result<()>, String) {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            wal: WalArguments,
        }
        let line =
            <Line as clap::Parser>::try_parse_from([&["wal"], args].concat()).map_err(anyhow::Error::from);
        line.map_or_else(|error| (Err(error), String::new()), |line| run(line.wal.verb))
    }

    #[test]
    fn records_are_chosen_by_their_time() {
        // One record a second from 2023-11-14T22:13:20Z on, 200 of them.
        let sample = sample();
        let dir = sample.path().to_str().unwrap();
        let count = |options: &[&str]| {
            let (result, text) = run_line(&[&["dump", dir], options].concat());
            result.unwrap_or_else(|error| panic!("{options:?}: {error:#}"));
            text.lines().count()
        };
        assert_eq!(count(&[]), 200);
        assert_eq!(count(&["--since", "2023-11-14T22:15:00"]), 100);
        assert_eq!(count(&["--until", "2023-11-14T22:15:00"]), 100, "--until excludes the time itself");
        assert_eq!(count(&["--since", "1700000010000", "--until", "1700000013000"]), 3);
        assert_eq!(count(&["--since", "2023-11-14", "--until", "2023-11-15"]), 200);
        assert_eq!(count(&["--since", "2023-11-15"]), 0);
        assert_eq!(count(&["--until", "-10m"]), 200);
        assert_eq!(count(&["--since", "-10m"]), 0);
        let (result, _) = run_line(&["dump", dir, "--since", "yesterday"]);
        assert!(result.unwrap_err().to_string().contains("is not a valid time"));
    }

    #[test]
    fn a_flipped_byte_fails_verify_with_its_place() {
        let sample = sample();
        let mut names: Vec<_> =
            std::fs::read_dir(sample.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
        names.sort();
        let mut bytes = std::fs::read(&names[0]).unwrap();
        bytes[5000] ^= 1;
        std::fs::write(&names[0], bytes).unwrap();
        let (result, _) = run(WalVerb::Verify { dir: sample.path().to_owned() });
        let said = format!("{:#}", result.unwrap_err());
        assert!(said.contains("offset") && said.contains("12182") && said.contains(".wal"), "{said}");
        let count = |past_damage| {
            let dir = sample.path().to_owned();
            let (result, text) = run(WalVerb::Dump { dir, filter: dump::Filter::default(), past_damage });
            (result.is_ok(), text.lines().count())
        };
        let (is_whole, before) = count(false);
        assert!(!is_whole && before < 60, "{before}");
        assert_eq!(count(true), (true, 199), "one record is lost");
    }

    #[test]
    fn damage_is_said_to_be_no_loss_only_if_images_hold_all_of_it() {
        let (root, sample) = (tempfile::tempdir().unwrap(), sample());
        let data = DataDir::open_or_create(root.path(), None).unwrap();
        std::fs::rename(sample.path(), data.wal()).unwrap();
        let mut lsns = Vec::new();
        let mut visitor = |record: &RecordView<'_>| -> Result<(), VisitError> {
            lsns.push(record.lsn);
            Ok(())
        };
        let found = reader::read(&data.wal(), Lsn::ZERO, &mut visitor).unwrap();
        let flip = |at: usize| {
            let segment =
                found.segments.iter().rfind(|segment| segment.header.first_lsn <= lsns[at]).unwrap();
            let mut bytes = std::fs::read(&segment.path).unwrap();
            bytes[segment.offset_of(lsns[at]) as usize + 30] ^= 1;
            std::fs::write(&segment.path, bytes).unwrap();
        };
        let verify = || {
            let (result, _) = run(WalVerb::Verify { dir: root.path().to_owned() });
            format!("{:#}", result.unwrap_err())
        };
        flip(10);
        assert!(verify().contains("damage") && !verify().contains("nothing is lost"), "{}", verify());
        data.raise_covered_lsn(lsns[100], Default::default()).unwrap();
        assert!(verify().contains("nothing is lost"), "{}", verify());
        flip(150);
        let needed = format!("LSN {}", lsns[150]);
        assert!(verify().contains(&needed) && !verify().contains("nothing is lost"), "{}", verify());
    }

    #[test]
    fn a_directory_without_a_log_is_refused() {
        let empty = tempfile::tempdir().unwrap();
        let (result, _) = run(WalVerb::Ls { dir: empty.path().to_owned(), past_damage: false });
        assert!(result.unwrap_err().to_string().contains("holds no log"));
    }
}
