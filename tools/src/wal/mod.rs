//! `holdfast wal`: reads the log of a stopped or running node, or an archive, read-only.

/// Explains what damage in a log means for the node that owns the log.
mod explain;
/// Finds a log and reads it.
mod read_log;
/// Which records of a shard's logs a failover has discarded.
mod discarded;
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
/// The output of `diff` for commands that remove a lot of data at once, such as FLUSHALL.
mod removals;
/// `diff`: what has changed between two points in time.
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
    /// Show what changed between two points in time, and who changed it. FLUSHALL commands are listed first
    Diff(Box<diff::DiffArguments>),
    /// Show each change of one key: when it happened, what changed, and who changed it
    History(Box<history::HistoryArguments>),
    /// List the log's segments, with their LSN ranges, record counts, states and durable watermarks. For an
    /// archive, list the points in time that can be restored
    Ls {
        /// A node's directory, its wal/, a quarantined log, or the URL of an archive
        dir: PathBuf,
        /// Continue past damage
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
        /// Continue past damage, and report the lost parts on standard error
        #[arg(long)]
        past_damage: bool,
    },
    /// Check the log, and a node's slot snapshots; exits with 1 at the first damage and names its place
    Verify {
        /// A node's directory, its wal/, a quarantined log, or the URL of an archive
        dir: PathBuf,
    },
    /// Count records and bytes by kind of change, slot and time
    Stat {
        /// A node's directory, its wal/, a quarantined log, or the URL of an archive
        dir: PathBuf,
        /// Continue past damage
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
    use std::path::Path;
    use std::sync::Arc;

    use holdfast_ids::{Epoch, Lsn, NodeId, ShardId, SlotId, SlotSequence};
    use holdfast_storage::data_dir::DataDir;
    use holdfast_storage::log::{
        FsyncPolicy, Log, LogConfig, RecordHeader, RecordKind, RecordView, VisitError, encode_record, reader,
    };
    use holdfast_storage::mutation::{BodyBuilder, Expiry, Mutation};

    use super::*;

    fn open_log(directory: &Path) -> Arc<Log> {
        std::fs::create_dir_all(directory).unwrap();
        let config = LogConfig { segment_size: 8 << 10, fsync: FsyncPolicy::No, ..LogConfig::default() };
        let mut ignore = |_: &RecordView<'_>| Ok(());
        Log::open(directory, ShardId::default(), &config, Lsn::ZERO, Lsn::ZERO, &mut ignore).unwrap().0
    }

    /// Appends the record with this number, which sets the key `foo`.
    fn append_set(log: &Log, number: u64, value: &str) {
        let mut body = BodyBuilder::default();
        body.push(&Mutation::SetString {
            key: b"foo"[..].into(),
            value: value.as_bytes().into(),
            expiry: Expiry::Clear,
        });
        let header = RecordHeader {
            kind: RecordKind::Mutations,
            flags: 0,
            slot: SlotId::from_key(b"foo"),
            epoch: log.epoch(),
            sequence: SlotSequence(number + 1),
            wall_clock_ms: 1_700_000_000_000 + number * 1000,
        };
        let mut record = Vec::new();
        encode_record(&mut record, &header, body.finish());
        let end = log.append(&mut record).unwrap();
        log.write_up_to(end).unwrap();
    }

    fn sample() -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        let log = open_log(directory.path());
        (0..200).for_each(|number| append_set(&log, number, &format!("value \x01 {number}")));
        log.sync().unwrap();
        directory
    }

    /// Writes the logs of a dead master and of its successor into `folder`, and returns their paths. The
    /// successor sets the key `count` times.
    fn failover(folder: &Path, count: u64) -> [String; 2] {
        let paths = ["dead", "successor"].map(|name| folder.join(name));
        let [dead, successor] = paths.each_ref().map(|path| open_log(path));
        append_set(&dead, 0, "paid");
        (1..6).for_each(|number| append_set(&dead, number, "dropped"));
        append_set(&successor, 0, "paid");
        successor.start_epoch(Epoch(1), NodeId([2; 20]), 1_700_000_001_000).unwrap();
        (1..=count).for_each(|number| append_set(&successor, number, "shipped"));
        dead.sync().and_then(|_| successor.sync()).unwrap();
        paths.map(|path| path.display().to_string())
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

    fn output(args: &[&str]) -> String {
        let (result, text) = run_line(args);
        result.unwrap_or_else(|error| panic!("{args:?}: {error:#}"));
        text
    }

    /// How often each of the values of [`failover`] is shown.
    fn values(text: &str) -> [usize; 3] {
        ["\"paid", "\"dropped", "\"shipped"].map(|value| text.matches(value).count())
    }

    #[test]
    fn joined_logs_show_the_writes_of_the_successor_and_not_the_discarded_ones() {
        // After 200 writes, the successor's epoch begins in an older segment than its newest.
        for count in [1, 200] {
            let folder = tempfile::tempdir().unwrap();
            let [dead, successor] = &failover(folder.path(), count as u64);
            for [first, second] in [[dead, successor], [successor, dead]] {
                let text = output(&["history", "foo", first, second, "--since", "2023-11-14"]);
                assert_eq!(values(&text), [1, 0, count], "{text}");
                assert!(text.contains("discarded 5 records"), "{text}");
                let (_, lsn) = text.trim_end().split_once(&format!("wal dump {dead} --from ")).expect(&text);
                assert_eq!(values(&output(&["dump", dead, "--from", lsn])), [0, 5, 0]);
                let text = output(&["diff", first, second, "--since", "2023-11-14"]);
                let row = text.lines().find(|line| line.contains("foo")).expect(&text);
                assert_eq!(row.split_whitespace().nth(1), Some(&*(count + 1).to_string()), "{text}");
            }
            assert_eq!(values(&output(&["dump", folder.path().to_str().unwrap()])), [1, 0, count]);
        }
    }

    #[test]
    fn quarantined_logs_do_not_hide_each_other() {
        let folder = tempfile::tempdir().unwrap();
        let quarantine = folder.path().join(holdfast_storage::log::QUARANTINE);
        failover(&quarantine, 1);
        assert_eq!(values(&output(&["dump", quarantine.to_str().unwrap()])), [1, 5, 1]);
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
    fn damage_is_said_to_be_no_loss_only_if_snapshots_hold_all_of_it() {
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
