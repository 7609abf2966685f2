//! Tests of all subcommands, on logs that are written record by record.

use std::path::Path;
use std::sync::Arc;

use holdfast_archive::contents::encode_log;
use holdfast_archive::names::{LogName, Object, TimelineId};
use holdfast_ids::{DatabaseId, Epoch, Lsn, NodeId, ShardId, SlotId, SlotSequence};
use holdfast_storage::MOVING;
use holdfast_storage::data_dir::DataDir;
use holdfast_storage::log::{
    FsyncPolicy, Log, LogConfig, RecordHeader, RecordKind, RecordView, VisitError, encode_record, reader,
};
use holdfast_storage::mutation::{BodyBuilder, DeleteReason, Expiry, Mutation};
use holdfast_storage::slots::writers::Writer;

use super::*;

/// The time of the first record: 2023-11-14T22:13:20Z.
const BEGIN_MS: u64 = 1_700_000_000_000;
const SINCE: &str = "--since=2023-11-14";
const SYSTEM: Mutation<'static> = Mutation::Database { database: DatabaseId::SYSTEM };

/// The writer numbers of `storage/src/slots/writers.rs`.
const NODE: u8 = 0;
const MIGRATION: u8 = 1;
const MOVED_HERE: u8 = 2;
const MOVED_AWAY: u8 = 3;
const CLIENT: u8 = 4;

fn open_log(directory: &Path) -> Arc<Log> {
    open_log_of(directory, ShardId::default())
}

fn open_log_of(directory: &Path, shard: ShardId) -> Arc<Log> {
    std::fs::create_dir_all(directory).unwrap();
    let config = LogConfig { segment_size: 8 << 10, fsync: FsyncPolicy::No, ..LogConfig::default() };
    let mut ignore = |_: &RecordView<'_>| Ok(());
    Log::open(directory, shard, &config, Lsn::ZERO, Lsn::ZERO, &mut ignore).unwrap().0
}

fn set<'m>(key: &'m [u8], value: &'m str) -> Mutation<'m> {
    Mutation::SetString { key: key.into(), value: value.as_bytes().into(), expiry: Expiry::Clear }
}

fn delete(key: &[u8]) -> Mutation<'_> {
    Mutation::Delete { key: key.into(), reason: DeleteReason::Command }
}

/// Appends the record with this number, which sets the key `foo`.
fn append_set(log: &Log, number: u64, value: &str) {
    append(log, "foo", number, NODE, &[set(b"foo", value)]);
}

/// Appends a record to the slot of `key`. Its number is also its time in seconds.
fn append(log: &Log, key: &str, number: u64, writer: u8, mutations: &[Mutation<'_>]) {
    let mut body = BodyBuilder::default();
    mutations.iter().for_each(|mutation| body.push(mutation));
    let header = RecordHeader {
        kind: RecordKind::Mutations,
        flags: writer << 1,
        slot: SlotId::from_key(key.as_bytes()),
        epoch: log.epoch(),
        sequence: SlotSequence(number + 1),
        wall_clock_ms: BEGIN_MS + number * 1000,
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

/// Inverts a bit of the record at `lsn`.
fn damage(log: &Path, lsn: Lsn) {
    let found = reader::open_segments(log).unwrap();
    let segment = found.segments.iter().rfind(|segment| segment.header.first_lsn <= lsn).unwrap();
    let mut bytes = std::fs::read(&segment.path).unwrap();
    bytes[segment.offset_of(lsn) as usize + 30] ^= 1;
    std::fs::write(&segment.path, bytes).unwrap();
}

#[test]
fn a_valid_log_is_listed_dumped_counted_and_verified() {
    let sample = sample();
    let dir = sample.path().to_str().unwrap();
    assert!(output(&["ls", dir]).contains("sealed"));
    let text = output(&["dump", dir, "--slot", "12182", "--to", "300"]);
    assert!(text.contains(r#"SetString "foo" "value \x01 2""#), "{text}");
    assert!(text.lines().count() < 10);
    let text = output(&["dump", dir, "--key", "foo", "--json"]);
    let records: Vec<serde_json::Value> =
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(records.len(), 200);
    let mutation = serde_json::json!({
        "mutation": "SetString", "key": "foo", "value": "value \u{1} 7", "expiry": "clear",
    });
    assert_eq!(records[7]["mutations"], serde_json::json!([mutation]));
    let (result, text) = run_line(&["stat", dir]);
    assert!(result.is_ok() && text.contains("SetString") && text.contains("12182"), "{text}");
    let (result, text) = run_line(&["verify", dir]);
    assert!(result.is_ok() && text.contains("200 records"), "{text}");
}

/// Runs a whole command line; returns its result and its output.
fn run_line(args: &[&str]) -> (Result<()>, String) {
    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        wal: WalArguments,
    }
    let line = <Line as clap::Parser>::try_parse_from([&["wal"], args].concat()).map_err(anyhow::Error::from);
    let mut out = Vec::new();
    (line.and_then(|line| wal(&line.wal, &mut out)), String::from_utf8(out).unwrap())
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

/// Asserts that the text has one line for each of `expected`, which contains the expected words.
#[track_caller]
fn assert_lines(text: &str, expected: &[&str]) {
    let lines = Vec::from_iter(text.lines());
    let fits =
        lines.len() == expected.len() && lines.iter().zip(expected).all(|(line, it)| line.contains(it));
    assert!(fits, "expected {expected:#?}, found:\n{text}");
}

#[test]
fn every_view_shows_a_failover_between_the_discarded_writes_and_those_of_the_successor() {
    // After 200 writes, the successor's epoch begins in an older segment than its newest.
    for count in [1, 200] {
        let folder = tempfile::tempdir().unwrap();
        let [dead, successor] = &failover(folder.path(), count as u64);
        let mut expected = vec![r#" SetString "foo" "paid""#];
        expected.extend([r#"DISCARDED SetString "foo" "dropped""#; 5]);
        expected.push("--- failover, handover or restart: node 02020202 is master");
        expected.extend(vec![r#"SetString "foo" "shipped""#; count]);
        for [first, second] in [[dead, successor], [successor, dead]] {
            let text = output(&["history", "foo", first, second, SINCE]);
            assert_lines(&text, &[&expected[..], &["lines for", "has discarded 5 changes"]].concat());
            assert!(text.contains("shard 00000000 epoch 1 LSN"), "{text}");
            for filter in [&[][..], &["--key", "foo"], &["--slot", "12182"]] {
                let text = output(&[&["dump", first, second], filter].concat());
                assert_lines(&text, &expected);
                assert_eq!(text.matches("DISCARDED").count(), 5, "{text}");
            }
            assert_eq!(output(&["dump", first, second, "--json"]).matches(r#""discarded":true"#).count(), 5);
            let text = output(&["diff", first, second, SINCE]);
            assert!(
                text.contains("shard 00000000 epoch 1  failover") && text.contains("discarded 5 records")
            );
            let rows = text.lines().filter(|line| line.contains("foo"));
            let rows =
                rows.map(|row| (row.split_whitespace().nth(1).unwrap().parse(), row.contains("DISCARDED")));
            assert!(rows.eq([(Ok(count + 1), false), (Ok(5), true)]), "{text}");
        }
    }
}

#[test]
fn an_archive_shows_the_writes_that_a_newer_epoch_has_replaced() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let timeline = TimelineId { number: 1, ..TimelineId::default() };
    std::fs::create_dir_all(archive.path().join(format!("{}/complete", timeline.cluster))).unwrap();
    std::fs::create_dir_all(archive.path().join(timeline.folder()).join("log")).unwrap();
    let [dead, successor] = &failover(folder.path(), 1);
    // The first object is replaced in part, and the second object overlaps it.
    for (log, numbers) in [(dead, 0..3), (dead, 2..6), (successor, 1..3)] {
        let mut records = Vec::new();
        let mut collect = |record: &RecordView<'_>| -> Result<(), VisitError> {
            records.push((record.lsn, record.header, record.bytes.to_vec()));
            Ok(())
        };
        reader::read(Path::new(log), Lsn::ZERO, &mut collect).unwrap();
        let records = &records[numbers];
        let bytes = Vec::from_iter(records.iter().flat_map(|(.., bytes)| bytes).copied());
        let (first, RecordHeader { epoch, .. }, _) = records[0];
        let newest_ms = records.iter().map(|(_, header, _)| header.wall_clock_ms).max().unwrap();
        let name =
            LogName { epoch, first, end: first.advance(bytes.len() as u64), newest_ms, is_open: false };
        let object = encode_log(timeline.shard, &name, Vec::new(), &bytes);
        std::fs::write(archive.path().join(timeline.name(Object::Log(name))), object).unwrap();
    }
    let text = output(&["history", "foo", archive.path().to_str().unwrap(), SINCE, "--port", "1"]);
    let last = ["failover", "shipped", "8 lines", "5 changes", "restore --lost-writes"];
    assert_lines(&text, &[&["paid"][..], &["DISCARDED"; 5], &last].concat());
}

#[test]
fn the_directory_of_a_master_that_has_rejoined_shows_its_quarantined_writes() {
    let folder = tempfile::tempdir().unwrap();
    let (log, dir) = (open_log(&folder.path().join("wal")), folder.path().to_str().unwrap());
    log.start_epoch(Epoch(1), NodeId([1; 20]), BEGIN_MS).unwrap();
    append_set(&log, 0, "paid");
    let cut = log.end().lsn;
    append_set(&log, 1, "dropped");
    let tail = log.truncate_keeping_tail(cut).unwrap();
    log.start_epoch(Epoch(2), NodeId([2; 20]), BEGIN_MS + 2000).unwrap();
    append_set(&log, 2, "shipped");
    let dropped = r#"DISCARDED SetString "foo" "dropped""#;
    let story = ["paid", dropped, "node 02020202 replaces node 01010101", "shipped"];
    assert_lines(&output(&["dump", dir, "--key", "foo"]), &story);
    assert_lines(&output(&["history", "foo", dir, SINCE]), &[&story[..], &["4 lines", "1 change"]].concat());
    assert_lines(&output(&["dump", tail.to_str().unwrap()]), &[dropped]);

    damage(&tail, cut);
    let text = output(&["history", "foo", dir, SINCE]);
    assert_lines(&text, &["paid", "replaces", "shipped", "3 lines", "discarded records may be missing"]);
}

#[test]
fn a_key_is_followed_to_another_shard_with_the_failovers_of_its_owners() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().to_str().unwrap();
    let ids = [0xaa, 0xbb, 0xcc].map(|byte| ShardId([byte; 20]));
    let [source, target, other] =
        ids.map(|id| open_log_of(&folder.path().join(format!("machine/{id}/wal")), id));
    let note = |log: &Log, at, text: &str, shard: ShardId| {
        append(log, "foo", at, MIGRATION, &[SYSTEM, set(MOVING, &format!("{text} {shard}"))]);
    };
    let end = |log: &Log, at, writer| {
        append(log, "foo", at, writer, &[Mutation::FlushSlot, SYSTEM, delete(MOVING)])
    };
    let fail_over = |epoch: u8, at: u64| {
        for log in [&source, &target, &other] {
            log.start_epoch(Epoch(epoch.into()), NodeId([epoch; 20]), BEGIN_MS + at * 1000).unwrap();
        }
    };
    fail_over(1, 0);
    fail_over(2, 1);
    append_set(&source, 2, "paid");
    note(&source, 3, "out", ids[1]);
    note(&target, 4, "in", ids[0]);
    end(&target, 5, MIGRATION);
    append(&source, "foo", 6, MIGRATION, &[SYSTEM, delete(MOVING)]);
    note(&source, 7, "out", ids[1]);
    note(&target, 8, "in", ids[0]);
    let copy = Mutation::Restore {
        key: b"foo"[..].into(),
        value: b"\x01\x00paid"[..].into(),
        expiry: Expiry::Clear,
    };
    append(&target, "foo", 9, MIGRATION, &[Mutation::FlushSlot, copy, set(b"{foo}2", "unrelated")]);
    append_set(&source, 8, "packed");
    append(&target, "foo", 10, MIGRATION, &[set(b"foo", "packed")]);
    note(&target, 10, "whole", ids[0]);
    end(&source, 11, MOVED_AWAY);
    append(&target, "foo", 12, MOVED_HERE, &[SYSTEM, delete(MOVING)]);
    fail_over(3, 13);
    append_set(&target, 14, "shipped");

    let text = output(&["history", "foo", dir, SINCE]);
    let expected = [
        "shard aaaaaaaa epoch 2 LSN 56  --- failover or handover",
        r#"SetString "foo" "paid""#,
        "slot 12182 began to move to shard bbbbbbbb",
        "slot 12182 began to arrive from shard aaaaaaaa",
        "from shard aaaaaaaa was cancelled",
        "to shard bbbbbbbb was cancelled",
        "began to move",
        r#"Restore "foo" string "paid"  copied from shard aaaaaaaa"#,
        r#""packed"  by"#,
        "began to arrive",
        "slot 12182 moved to shard bbbbbbbb",
        "slot 12182 arrived from shard aaaaaaaa",
        "shard bbbbbbbb epoch 3",
        "shipped",
        "14 lines",
        "has also copied 1 change",
    ];
    assert_lines(&text, &expected);
    let text = output(&["history", "foo", &format!("{dir}/machine/{}", ids[1]), SINCE]);
    assert!(text.contains(r#""packed"  copied from shard aaaaaaaa"#), "{text}");
    let text = output(&["dump", dir, "--key", "foo"]);
    assert!(!text.contains("unrelated"), "{text}");
    assert!(
        text.contains("shard aaaaaaaa epoch 2 --- slot move: slot 12182 moved to shard bbbbbbbb"),
        "{text}"
    );
    assert!(text.matches("failover").count() == 2 && text.contains(r#"string "paid" copied from"#), "{text}");
    assert!(output(&["dump", dir, "--json"]).contains(r#""contents":{"items":["paid"],"type":"string"}"#));
    let text = output(&["diff", dir, SINCE]);
    assert!(
        text.contains("shard bbbbbbbb epoch 2  slot move: 1 slot (12182) arrived from shard aaaaaaaa"),
        "{text}"
    );
    assert!(text.matches("failover").count() == 6 && !text.contains("FLUSHALL"), "{text}");
}

#[test]
fn history_reads_only_the_slot_of_its_key_and_still_names_the_writers() {
    let folder = tempfile::tempdir().unwrap();
    let (log, dir) = (open_log(folder.path()), folder.path().to_str().unwrap());
    let filler = "x".repeat(1000);
    let fill = |at| (0..30).for_each(|_| append(&log, "bar", at, NODE, &[set(b"bar", &filler)]));
    let mut lsns = Vec::new();
    // Two clients have the same number one after the other. Their notes are in another slot and segment.
    for (at, name) in [(100, "shop"), (200, "cron")] {
        fill(at - 50);
        lsns.push(log.end().lsn);
        fill(at - 50);
        let note = Writer { address: "::1".into(), user: "default".into(), name: name.into() }.note_key();
        append(&log, "bar", at, CLIENT, &[SYSTEM, delete(&note)]);
        fill(at);
        append(&log, "foo", at + 1, CLIENT, &[set(b"foo", name)]);
        lsns.push(log.end().lsn);
        append(&log, "foo", at + 2, CLIENT, &[set(b"foo", name)]);
    }
    fill(300);
    log.sync().unwrap();
    fill(300);
    log.sync().unwrap();
    let history = || run_line(&["history", "foo", dir, SINCE]);
    let expected = ["by shop", "by shop", "by cron", "by cron", "4 lines"];
    assert_lines(&history().1, &expected);

    // Damage shows which records are read.
    [lsns[0], lsns[2]].into_iter().for_each(|lsn| damage(folder.path(), lsn));
    assert!(run_line(&["dump", dir]).0.is_err());
    assert_lines(&history().1, &expected);
    damage(folder.path(), lsns[3]);
    assert!(format!("{:#}", history().0.unwrap_err()).contains(&format!("LSN {}", lsns[3])));
    assert!(output(&["history", "foo", dir, SINCE, "--past-damage"]).contains("3 lines"));
}

#[test]
fn history_fails_if_a_segment_is_missing() {
    let sample = tempfile::tempdir().unwrap();
    let log = open_log(sample.path());
    (0..1000).for_each(|number| append_set(&log, number, "value"));
    log.sync().unwrap();
    std::fs::remove_file(&reader::open_segments(sample.path()).unwrap().segments[2].path).unwrap();
    let (result, _) = run_line(&["history", "foo", sample.path().to_str().unwrap(), SINCE]);
    assert!(format!("{:#}", result.unwrap_err()).contains("is missing"));
}

#[test]
fn every_subcommand_accepts_several_directories_and_a_folder_of_them() {
    let folder = tempfile::tempdir().unwrap();
    let [dead, successor] = &failover(folder.path(), 200);
    let dir = folder.path().to_str().unwrap();
    for verb in [&["history", "foo", SINCE][..], &["diff", SINCE], &["dump"], &["ls"], &["stat"], &["verify"]]
    {
        assert_eq!(output(&[verb, &[dir]].concat()), output(&[verb, &[dead, successor]].concat()));
    }
    damage(Path::new(dead), Lsn::ZERO);
    let (result, text) = run_line(&["verify", dir]);
    assert!(result.unwrap_err().to_string().contains("1 of 2 logs"));
    assert!(text.contains("FAILED") && text.contains("202 records"), "{text}");

    std::fs::create_dir_all(folder.path().join("emptied/images")).unwrap();
    assert!(run_line(&["ls", dir]).0.unwrap_err().to_string().contains("emptied belongs to a node"));
}

#[test]
fn a_discarded_write_stays_marked_when_the_successors_log_is_damaged_before_its_epoch() {
    let folder = tempfile::tempdir().unwrap();
    let [dead, successor] = &failover(folder.path(), 1);
    damage(Path::new(successor), Lsn::ZERO);
    let text = output(&["history", "foo", dead, successor, SINCE, "--past-damage"]);
    assert_eq!(text.matches("DISCARDED SetString").count(), 5, "{text}");
}

#[test]
fn the_logs_of_a_removed_shard_are_found_in_the_quarantines_of_its_members_in_deep_folders() {
    let (folder, old) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    for (log, place) in failover(old.path(), 1).iter().zip(["one", "two/var/lib/holdfast/7001"]) {
        leave_shard(Path::new(log), &folder.path().join(place), "replaced-00000000000000000000");
    }
    let dir = folder.path().to_str().unwrap();
    for verb in [&["history", "foo", SINCE][..], &["dump", "--key", r#""f\x6fo""#]] {
        let text = output(&[verb, &[dir]].concat());
        assert!(values(&text) == [1, 5, 1] && text.matches("DISCARDED SetString").count() == 5, "{text}");
    }
}

/// Makes `log` the quarantined log of a node in `folder` that now belongs to another shard.
fn leave_shard(log: &Path, folder: &Path, name: &str) {
    let quarantine = folder.join("wal").join(holdfast_storage::log::QUARANTINE);
    open_log_of(&folder.join("wal"), ShardId([7; 20])).sync().unwrap();
    std::fs::create_dir_all(&quarantine).unwrap();
    std::fs::rename(log, quarantine.join(name)).unwrap();
}

#[test]
fn discarded_writes_stay_marked_after_their_shard_is_removed() {
    for has_rejoined in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let [dead, successor] = &failover(folder.path(), 1);
        leave_shard(Path::new(successor), &folder.path().join("second"), "replaced-00000000000000000000");
        if has_rejoined {
            // The tail begins after the first record, which both logs have.
            let other = tempfile::tempdir().unwrap();
            let first_record = open_log(other.path());
            append_set(&first_record, 0, "paid");
            let tail = open_log(Path::new(dead)).truncate_keeping_tail(first_record.end().lsn).unwrap();
            leave_shard(&tail, &folder.path().join("first"), tail.file_name().unwrap().to_str().unwrap());
            std::fs::remove_dir_all(dead).unwrap();
        }
        let text = output(&["history", "foo", folder.path().to_str().unwrap(), SINCE]);
        assert!(values(&text) == [1, 5, 1] && text.matches("DISCARDED SetString").count() == 5, "{text}");
    }
}

#[test]
fn a_record_that_is_damaged_in_one_log_is_read_from_another() {
    let [damaged, whole] = [sample(), sample()];
    damage(damaged.path(), Lsn::ZERO);
    let [damaged, whole] = [&damaged, &whole].map(|log| log.path().to_str().unwrap());
    let text = output(&["history", "foo", damaged, whole, SINCE, "--past-damage", "--limit=200"]);
    assert_eq!(text.matches("SetString").count(), 200, "{text}");
}

#[test]
fn a_broken_link_beside_a_log_is_not_passed_over() {
    let folder = tempfile::tempdir().unwrap();
    failover(folder.path(), 1);
    std::os::unix::fs::symlink("/not/mounted", folder.path().join("third")).unwrap();
    let error = run_line(&["verify", folder.path().to_str().unwrap()]).0.unwrap_err();
    assert!(error.to_string().contains("third is a broken link"), "{error}");
}

#[test]
fn a_history_never_goes_back_to_an_older_value_during_a_move() {
    let folder = tempfile::tempdir().unwrap();
    let ids = [0xaa, 0xbb].map(|byte| ShardId([byte; 20]));
    let [source, target] = ids.map(|id| open_log_of(&folder.path().join(id.to_string()), id));
    let restore = |value: &'static [u8]| Mutation::Restore {
        key: b"foo"[..].into(),
        value: value.into(),
        expiry: Expiry::Clear,
    };
    append(&source, "foo", 1, MIGRATION, &[SYSTEM, set(MOVING, &format!("out {}", ids[1]))]);
    append(&target, "foo", 1, MIGRATION, &[SYSTEM, set(MOVING, &format!("in {}", ids[0]))]);
    append(&source, "foo", 2, NODE, &[restore(b"\x01\x00second")]);
    append(&target, "foo", 3, MIGRATION, &[Mutation::FlushSlot, restore(b"\x01\x00first")]);
    append(&target, "foo", 5, MIGRATION, &[restore(b"\x01\x00second")]);
    append(&source, "foo", 6, MOVED_AWAY, &[Mutation::FlushSlot, SYSTEM, delete(MOVING)]);
    for (until, has_copy) in [("--until=2023-11-14T22:13:24Z", false), ("--until=2023-11-15", true)] {
        let text = output(&["history", "foo", folder.path().to_str().unwrap(), SINCE, until]);
        let (before, after) = text.split_once("second").unwrap();
        assert_eq!(before.contains("first"), has_copy, "{text}");
        assert!(!after.contains(r#""first""#) && !after.contains("second"), "{text}");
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
    let (result, _) = run_line(&["verify", sample.path().to_str().unwrap()]);
    let said = format!("{:#}", result.unwrap_err());
    assert!(said.contains("offset") && said.contains("12182") && said.contains(".wal"), "{said}");
    let count = |options: &[&str]| {
        let (result, text) = run_line(&[&["dump", sample.path().to_str().unwrap()], options].concat());
        (result.is_ok(), text.lines().count())
    };
    let (is_whole, before) = count(&[]);
    assert!(!is_whole && before < 60, "{before}");
    assert_eq!(count(&["--past-damage"]), (true, 199), "one record is lost");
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
    reader::read(&data.wal(), Lsn::ZERO, &mut visitor).unwrap();
    let flip = |at: usize| damage(&data.wal(), lsns[at]);
    let verify = || {
        let (result, _) = run_line(&["verify", root.path().to_str().unwrap()]);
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
    let (result, _) = run_line(&["ls", empty.path().to_str().unwrap()]);
    assert!(result.unwrap_err().to_string().contains("holds no log"));

    // A node's other logs do not stand in for its lost log.
    std::fs::write(empty.path().join("node"), "").unwrap();
    failover(&empty.path().join("wal/quarantine"), 1);
    for place in [empty.path().to_owned(), empty.path().join("wal")] {
        let (result, _) = run_line(&["verify", place.to_str().unwrap()]);
        assert!(result.unwrap_err().to_string().contains("holds no log"));
    }
}
