//! The archive, with real processes and a real S3 server: restore, undo, backups, who did what. The commands
//! are those of the book.

/// `archive-key-file`.
mod encryption;
/// Second writers, damage, and deleted values.
mod distrust;
/// `holdfast undo`, and which data a restore selects.
mod undo;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, SystemTime};

use holdfast_harness::background_writers::BackgroundWriters;
use holdfast_harness::book::pages;
use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster::{ClusterUnderTest, Suite, redis_cli, slot_of, text_of};
use holdfast_harness::cluster_view::info;
use holdfast_harness::mixed_keys::{assert_all_there, connect, write};
use holdfast_harness::operations::Operator;
use holdfast_harness::peers;
use holdfast_harness::ports::free_port;
use holdfast_harness::process::Node;
use holdfast_harness::router::Router;
use holdfast_test_support::long_run::is_long_run;
use holdfast_test_support::needs::{cannot_run, require_programs};
use holdfast_test_support::wait::{TIMEOUT, wait_for};
use serde_json::{Value, json};

use crate::tool::succeeded;

const SUITE: Suite = crate::suite("archive");
/// Sizes so small that checkpoints release log, and slot snapshots are uploaded.
const SMALL: [&str; 8] = [
    "--wal-segment-size",
    "1mb",
    "--checkpoint-log-size",
    "1mb",
    "--wal-retain-size",
    "0",
    "--archive-delay",
    "1",
];

/// MinIO, or a folder.
struct Storage {
    root: tempfile::TempDir,
    port: u16,
    program: Option<PathBuf>,
    server: Option<Child>,
}

impl Storage {
    fn folder() -> Self {
        Self { root: tempfile::tempdir_in(SUITE.target).unwrap(), port: 0, program: None, server: None }
    }

    fn s3() -> Self {
        let mut storage = Self::folder();
        let minio = peers::installed("minio", "minio");
        require_programs(&[&minio.to_string_lossy()]);
        storage.program = Some(minio);
        storage.port = free_port();
        std::fs::create_dir_all(storage.root.path().join("up/backups")).unwrap();
        storage.start();
        storage
    }

    fn url(&self) -> String {
        match self.program {
            Some(_) => "s3://backups/shop".to_owned(),
            None => format!("file://{}/up/shop", self.root.path().display()),
        }
    }

    fn variables(&self) -> [(&'static str, String); 3] {
        let endpoint = format!("http://127.0.0.1:{}", self.port);
        [
            ("AWS_ENDPOINT_URL", endpoint),
            ("AWS_ACCESS_KEY_ID", "holdfast".into()),
            ("AWS_SECRET_ACCESS_KEY", "a-long-secret".into()),
        ]
    }

    fn start(&mut self) {
        let (up, down) = (self.root.path().join("up"), self.root.path().join("down"));
        let Some(program) = &self.program else {
            if down.exists() {
                std::fs::remove_file(&up).and_then(|()| std::fs::rename(down, up)).unwrap();
            }
            return;
        };
        let mut server = Command::new(program);
        server.args(["server", "--quiet", "--address", &format!("127.0.0.1:{}", self.port)]).arg(up);
        server.env("HOME", self.root.path()).env("MINIO_BROWSER", "off").env("MINIO_UPDATE", "off");
        // With `CI=true`, MinIO also accepts a folder on the root disk.
        server
            .env("CI", "true")
            .env("MINIO_ROOT_USER", "holdfast")
            .env("MINIO_ROOT_PASSWORD", "a-long-secret");
        self.server = Some(server.stdout(Stdio::null()).spawn().unwrap());
        wait_for("MinIO to answer", TIMEOUT, || {
            let text = text_of(&self.holdfast(&["wal", "ls", "s3://backups/nothing"]));
            (!text.contains("has no archive")).then_some(text)
        });
    }

    fn kill(&mut self) {
        let up = self.root.path().join("up");
        match self.server.take() {
            Some(mut server) => drop(server.kill().and_then(|()| server.wait())),
            // Retry, because a node may recreate the folder between the rename and the write.
            None => {
                while std::fs::rename(&up, self.root.path().join("down"))
                    .and_then(|()| std::fs::write(&up, ""))
                    .is_err()
                {
                    std::fs::remove_dir_all(&up).ok();
                    if std::fs::write(&up, "").is_ok() {
                        break;
                    }
                }
            }
        }
    }

    fn holdfast(&self, args: &[&str]) -> Output {
        Command::new(SUITE.binary).args(args).envs(self.variables()).output().unwrap()
    }

    /// Runs a command of the book's pages about the archive. It must succeed.
    fn documented(&self, begins: &str, replaced: &[(&str, &str)]) -> String {
        let tasks =
            ["archive", "restore", "backup", "history", "runbook/all-machines-lost", "runbook/deleted-data"];
        let text: String = tasks.map(|task| pages(&[&format!("operations/{task}")])).concat();
        let operator = Operator::with(SUITE.binary).reading(text.leak());
        succeeded(&operator.shell(begins, replaced).envs(self.variables()).output().unwrap())
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        if self.server.is_some() {
            self.kill();
        }
    }
}

fn failed(output: &Output) -> String {
    assert_eq!(output.status.code(), Some(1), "{}", text_of(output));
    text_of(output)
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis() as u64
}

/// A timestamp that is later than all previous writes, and earlier than all following ones.
fn moment() -> String {
    // Leave a margin: a worker's time is briefly inaccurate if it is preempted while it reads the clock.
    let pause = || std::thread::sleep(Duration::from_millis(30));
    pause();
    let at_ms = now_ms();
    pause();
    at_ms.to_string()
}

fn wait_for_state(cluster: &ClusterUnderTest, wanted: &str) {
    cluster.wait_until(&format!("archive_state:{wanted}"), TIMEOUT, || {
        let mut masters = cluster.running().into_iter().filter(|node| cluster.is_master(*node));
        masters.find_map(|node| {
            let field = |name| info(cluster.nodes[node].port, name).unwrap().unwrap();
            let is_so = field("archive_state") == wanted && field("archive_restorable_from_ms") != "0";
            (!is_so)
                .then(|| format!("node {node}: {} {}", field("archive_state"), field("archive_last_error")))
        })
    });
}

/// The members of all sets whose keys begin with `w:`.
fn numbered(cluster: &ClusterUnderTest) -> BTreeMap<String, BTreeSet<i64>> {
    let mut all = BTreeMap::new();
    for master in cluster.running().into_iter().filter(|node| cluster.is_master(*node)) {
        let mut client = cluster.client(master);
        for key in client.call(&["KEYS", "w:*"]).array().iter().map(Reply::text) {
            let members = client.call(&["SMEMBERS", &key]).array();
            all.insert(key, members.iter().map(|member| member.text().parse().unwrap()).collect());
        }
    }
    all
}

fn cluster_of_masters(name: &str, count: usize) -> ClusterUnderTest {
    let cluster = ClusterUnderTest::lone_nodes(SUITE, name, count, &SMALL);
    let addresses = cluster.addresses();
    let args =
        ["--cluster", "create", "--cluster-yes"].into_iter().chain(addresses.iter().map(String::as_str));
    succeeded(&redis_cli(&args.collect::<Vec<_>>()));
    cluster.wait_until("all nodes to serve", TIMEOUT, || {
        let is_ready = |text: String| {
            text.contains("cluster_state:ok") && text.contains(&format!("cluster_size:{count}"))
        };
        (0..count)
            .find(|node| !is_ready(cluster.ask(*node, &["CLUSTER", "INFO"]).text()))
            .map(|node| format!("node {node}"))
    });
    cluster
}

#[test]
fn a_flushall_is_undone_after_a_failover_an_outage_and_migrations() {
    let mut storage = Storage::s3();
    let url = storage.url();
    let mut cluster =
        ClusterUnderTest::stopped_nodes(SUITE, "undo", 6, &[&SMALL[..], &["--archive", &url]].concat());
    for node in &mut cluster.nodes {
        storage.variables().iter().for_each(|(name, value)| node.set_environment(name, value));
    }
    cluster.restart_all();
    cluster.form();
    write(&mut connect(&cluster.addresses()), "kept", 0..3000);
    let writers = BackgroundWriters::start(&cluster.ports(), 2, "w");
    writers.wait_for_more(200);
    wait_for_state(&cluster, "ok");

    // During the storage's outage, checkpoints would normally release the log, and a master dies. Its replica
    // must still have the log that is not archived yet.
    storage.kill();
    let (mut router, padding) = (Router::new(&cluster.ports()), "x".repeat(100_000));
    (0..120).for_each(|number| {
        assert!(router.call(&["SET", &format!("large{}", number % 30), &padding]).unwrap().is_ok())
    });
    wait_for_state(&cluster, "behind");
    let port = cluster.nodes[0].port.to_string();
    let status = failed(&storage.holdfast(&["status", "--port", &port]));
    assert!(status.contains("s behind (cannot") && status.contains("backlog used"), "{status}");
    cluster.wait_until_whole();
    cluster.wait_replicas_caught_up();
    cluster.running().into_iter().for_each(|node| drop(cluster.ask(node, &["SAVE"])));
    let in_outage = moment();
    cluster.wait_until_whole();
    let (master, replica) = cluster.shards(0)[1];
    cluster.wait_caught_up(master, replica);
    cluster.kill9(master);
    cluster.wait_until_promoted(replica);
    writers.wait_for_more(200);
    cluster.restart(master);
    // The outage is longer than the time limit of a request.
    std::thread::sleep(Duration::from_secs(if is_long_run() { 60 } else { 25 }));
    storage.start();
    cluster.wait_until_whole();
    let (from, to) = (cluster.master_of_slot(replica, 0), cluster.master_of_slot(replica, 16383));
    assert!(
        cluster
            .ask(from, &["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", "0", "2000", "NODE", &cluster.id(to)])
            .is_ok()
    );
    let in_migration = moment();
    cluster.wait_until("the slots to move", TIMEOUT, || {
        let stay = |node: &usize| [0, 2000].iter().any(|slot| cluster.master_of_slot(*node, *slot) != to);
        cluster.running().into_iter().find(stay).map(|node| format!("node {node} does not see it"))
    });
    writers.wait_for_more(200);
    let written = writers.stop();
    let (expected, before) = (numbered(&cluster), moment());
    assert_eq!(written.lost(&cluster.ports()), Vec::<String>::new());

    // A script flushes one master after the other. A write in between must come back, too.
    let masters: Vec<usize> = cluster.shards(replica).into_iter().map(|(master, _)| master).collect();
    let between = cluster.key_served_by(masters[2], "between");
    for &master in &masters {
        let mut script = cluster.client(master);
        assert!(script.call(&["CLIENT", "SETNAME", "cleanup"]).is_ok());
        assert!(master != masters[2] || script.call(&["SET", &between, "1"]).is_ok());
        assert!(script.call(&["FLUSHALL"]).is_ok());
    }
    let mut router = Router::new(&cluster.ports());
    assert!(router.call(&["SET", "large0", "written since"]).unwrap().is_ok());
    let node = &cluster.addresses()[replica];
    let found = storage.documented("holdfast wal diff --node", &[("10.0.0.1:7000", node)]);
    let lines: Vec<&str> = found.lines().collect();
    assert!(
        lines[0].contains("FLUSHDB of database 0 by cleanup (default at 127.0.0.1), in 3 shards"),
        "{found}"
    );
    let undo: Vec<&str> = lines[1].split_once("to undo it: holdfast ").expect(&found).1.split(' ').collect();
    let dry = succeeded(&storage.holdfast(&[&undo[..], &["--dry-run"]].concat()));
    assert!(dry.contains("would come back, 1 exist and stay") && numbered(&cluster).is_empty(), "{dry}");
    succeeded(&storage.holdfast(&undo));
    assert_eq!(numbered(&cluster), expected);
    assert_all_there(&mut connect(&cluster.addresses()), "kept", 0..3000);
    assert_eq!(
        ["large0", &between].map(|key| router.call(&["GET", key]).unwrap().text()),
        ["written since", "1"]
    );

    let listed = succeeded(&storage.holdfast(&["wal", "ls", &url]));
    assert_eq!(listed.matches("every point in time from").count(), 3, "no gap: {listed}");
    let verified = storage
        .documented("holdfast restore --verify", &[("s3://backups/shop", &format!("{url} --node {node}"))]);
    assert!(verified.contains("match their newest slot snapshots"), "{verified}");
    succeeded(&storage.holdfast(&["wal", "verify", &url]));
    let status = text_of(&storage.holdfast(&["status", "--port", &port]));
    assert!(status.contains("s behind, restorable to every point in time since"), "{status}");

    // A node that is removed leaves no second cluster in the archive.
    let removed =
        cluster.shards(replica).into_iter().map(|(_, one)| one).find(|one| *one != replica).unwrap();
    assert!(cluster.ask(replica, &["CLUSTER", "FORGET", &cluster.id(removed)]).is_ok());
    // Time in which the removed node must not upload anything.
    std::thread::sleep(Duration::from_millis(1500));
    succeeded(&storage.holdfast(&["restore", "--verify", "--archive", &url]));

    // The old cluster is gone. Restore each moment into a new cluster of five masters. `--memory` makes each
    // restore take several rounds.
    cluster.kill9_all();
    let new = cluster_of_masters("five", 5);
    let mut sizes = Vec::new();
    for until in [&in_outage, &in_migration, &before] {
        (0..5).for_each(|master| assert!(new.ask(master, &["FLUSHALL"]).is_ok()));
        succeeded(&storage.holdfast(&[
            "restore",
            "--archive",
            &url,
            "--until",
            until,
            "--into",
            &new.addresses()[0],
            "--memory",
            "8mb",
        ]));
        assert_all_there(&mut connect(&new.addresses()), "kept", 0..3000);
        // Each writer sends a number only after the previous one is acknowledged. So only the last few
        // numbers may have gaps, because the clocks differ.
        for writer in ["w:0:", "w:1:"] {
            let sets = numbered(&new).into_iter().filter(|(key, _)| key.starts_with(writer));
            let numbers: BTreeSet<i64> = sets.flat_map(|(_, numbers)| numbers).collect();
            let certain = numbers.last().expect("it has written") - 20;
            assert!((0..certain).all(|number| numbers.contains(&number)), "{writer} at {until}");
        }
        sizes.push(numbered(&new).values().map(BTreeSet::len).sum::<usize>());
    }
    assert!(sizes.is_sorted_by(|earlier, later| earlier < later), "{sizes:?}");
    assert_eq!(numbered(&new), expected);
}

#[test]
fn a_backup_of_a_running_cluster_is_one_moment_and_has_all_kinds_of_data() {
    let (storage, cluster) = (Storage::folder(), cluster_of_masters("backup", 3));
    let (url, node, mut router) = (storage.url(), &cluster.addresses()[0], Router::new(&cluster.ports()));
    let mut call = |line: &str| router.call(&line.split(' ').collect::<Vec<_>>()).unwrap();
    write(&mut connect(&cluster.addresses()), "kept", 0..2000);
    assert!(call("HF.ZPARTITION ranks").is_ok() && call("SET session v PX 3600000").is_ok());
    (0..200).for_each(|number| assert_eq!(call(&format!("ZADD ranks {number}.5 m{number}")).integer(), 1));
    let token = (0..5).map(|_| (call("DEL lock"), call("HF.LOCK lock me PX 100")).1.integer()).max().unwrap();
    let library = "#!lua name=shop\nredis.register_function('one', function() return 1 end)";
    (0..3).for_each(|master| assert_eq!(cluster.ask(master, &["FUNCTION", "LOAD", library]).text(), "shop"));
    let writers = BackgroundWriters::start(&cluster.ports(), 1, "w");
    writers.wait_for_more(300);
    let places = [("file:///mnt/backups", &*url), ("10.0.0.1:7000", node)];
    storage.documented("holdfast backup file:", &places);
    writers.stop();
    assert!(failed(&storage.holdfast(&["restore-point", "now", "--node", node])).contains("has no archive"));
    let by_time = failed(&storage.holdfast(&["restore", "--archive", &url, "--until", "-1s", "--verify"]));
    assert!(
        by_time.contains("To restore a backup, give its name") && by_time.contains("restore point backup-"),
        "{by_time}"
    );

    for master in 0..3 {
        assert!(
            cluster.ask(master, &["FLUSHALL"]).is_ok() && cluster.ask(master, &["FUNCTION", "FLUSH"]).is_ok()
        );
    }
    // The parts of the flushed set are deleted in the background.
    cluster.wait_until("the parts to go", TIMEOUT, || {
        (0..3)
            .map(|master| cluster.ask(master, &["HF.ZPARTS", "LIST", "0"]).flat())
            .find(|listed| listed.contains("part:"))
    });
    succeeded(&storage.holdfast(&["restore", "--archive", &url, "--into", node, "--pattern", "ra*"]));
    assert_eq!(["ZCARD ranks", "EXISTS session"].map(|line| call(line).integer()), [200, 0]);
    storage.documented("holdfast restore --archive file:", &places);
    assert_all_there(&mut connect(&cluster.addresses()), "kept", 0..2000);
    assert_eq!((call("ZSCORE ranks m7").text(), call("FCALL one 1 key").integer()), ("7.5".into(), 1));
    assert!((1..3_600_000).contains(&call("PTTL session").integer()));
    let numbers: BTreeSet<i64> = numbered(&cluster).into_values().flatten().collect();
    assert!(
        numbers.len() >= 300 && numbers.last() == Some(&(numbers.len() as i64 - 1)),
        "one writer's numbers have no hole"
    );

    // A restore must not destroy live data, even if a shard is left out or the set has been renamed since.
    let replace = ["restore", "--archive", &url, "--into", node, "--only", "ranks", "--replace"];
    let other = (0..3).find(|master| *master != cluster.master_of_slot(0, slot_of("ranks"))).unwrap();
    let shard = cluster.ask(other, &["CLUSTER", "MYSHARDID"]).text();
    assert!(
        failed(&storage.holdfast(&[&replace[..], &["--without", &shard]].concat())).contains("lacks parts")
    );
    assert_eq!(["ZCARD ranks", "EXPIRE ranks 5000"].map(|line| call(line).integer()), [200, 1]);
    succeeded(&storage.holdfast(&replace));
    assert_eq!(call("TTL ranks").integer(), -1);
    assert!(call("RENAME ranks {ranks}old").is_ok() && call("SET ranks new").is_ok());
    assert!(failed(&storage.holdfast(&replace)).contains("another name"));
    assert_eq!(call("GET ranks").text(), "new");

    let directory = storage.root.path().join("restored");
    let to_directory = ["restore", "--archive", &url, "--raise-tokens", "--dir", directory.to_str().unwrap()];
    std::fs::create_dir_all(directory.join("unfinished-restore/wal")).unwrap();
    let refused = storage.holdfast(&[
        "server",
        "--port",
        &free_port().to_string(),
        "--dir",
        directory.to_str().unwrap(),
    ]);
    assert!(failed(&refused).contains("has not finished"));
    succeeded(&storage.holdfast(&to_directory));
    assert!(failed(&storage.holdfast(&to_directory)).contains("nothing is overwritten"));
    let (served, empty) = (
        Node::started(SUITE.binary, &directory, &[]),
        Node::started(SUITE.binary, &storage.root.path().join("empty"), &[]),
    );
    let into_lone = failed(&storage.holdfast(&[
        "restore",
        "--archive",
        &url,
        "--raise-tokens",
        "--into",
        &empty.address().to_string(),
    ]));
    assert!(into_lone.contains("rejects 1 key, such as \"ranks\""), "{into_lone}");
    let cache = Node::started(
        SUITE.binary,
        &storage.root.path().join("cache"),
        &["--maxmemory-policy", "allkeys-lru"],
    );
    let used: u64 = info(cache.port, "used_memory").unwrap().unwrap().parse().unwrap();
    assert!(cache.client().call(&["CONFIG", "SET", "maxmemory", &(used + 20_000).to_string()]).is_ok());
    let evicting = failed(&storage.holdfast(&[
        "restore",
        "--archive",
        &url,
        "--pattern",
        "kept*",
        "--into",
        &cache.address().to_string(),
    ]));
    assert!(evicting.contains("has evicted") || evicting.contains("OOM"), "{evicting}");
    for mut client in [served.client(), empty.client()] {
        assert_eq!(client.call(&["KEYS", "kept*"]).array().len(), 2000);
        assert_eq!(client.call(&["FCALL", "one", "0"]).integer(), 1);
        client.call(&["DEL", "lock"]);
        assert!(client.call(&["HF.LOCK", "lock", "you", "PX", "100"]).integer() > token);
    }
}

fn files_in(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

#[test]
fn history_diff_and_feed_say_who_did_what() {
    let storage = Storage::folder();
    let (url, directory) = (storage.url(), storage.root.path().join("node"));
    let mut server = Node::started(SUITE.binary, &directory, &[]);
    let node = server.address().to_string();
    let (at, mut shop, mut purge) = ([("10.0.0.1:7000", &*node)], server.client(), server.client());
    let run = |client: &mut Client, lines: &[&str]| {
        for line in lines {
            let reply = client.call_line(line);
            assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply}");
        }
    };
    run(
        &mut shop,
        &[
            "ACL SETUSER batch on nopass ~* +@all",
            "CLIENT SETNAME shop",
            "SET user:17 Ada",
            "SET user:18 Bob",
        ],
    );
    let before = moment();
    run(&mut purge, &["AUTH batch x", "MULTI", "DEL user:17", "DEL user:18", "EXEC"]);
    let own = storage.documented(
        "holdfast wal history user:17 /var",
        &[("/var/lib/holdfast/7000", directory.to_str().unwrap())],
    );
    assert!(own.contains(r#"SetString "user:17" "Ada"  by shop (default at 127.0.0.1)"#), "{own}");
    assert!(own.contains(r#"Delete "user:17"  by batch at 127.0.0.1"#), "{own}");

    // The archive begins only now, and gets the whole log.
    assert!(failed(&storage.holdfast(&["wal", "diff", "--node", &node])).contains("has no archive"));
    assert!(shop.call(&["CONFIG", "SET", "archive", "/no/url"]).is_error_code("ERR"));
    run(&mut shop, &[&format!("CONFIG SET archive {url}")]);
    let archived = storage.documented("holdfast wal history user:17 --node", &at);
    assert_eq!(archived.lines().take(2).collect::<Vec<_>>(), own.lines().take(2).collect::<Vec<_>>());
    let diff = storage.documented("holdfast wal diff --since", &at);
    let row: Vec<&str> = diff.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!(row[..5], ["batch", "at", "127.0.0.1", "2", "2"], "{diff}");
    let until = ("'2026-12-23 14:02:59'", &*before);
    let dry = storage.documented("holdfast restore --until '2026-12-23 14:02:59'", &[until, at[0]]);
    assert!(dry.contains("2 keys match: 2 are missing now and would come back"), "{dry}");

    let positions = storage.root.path().join("positions.json");
    let feed = || -> Vec<Value> {
        let lines = storage.documented(
            "holdfast feed --resume",
            &[("positions.json", &format!("{} --once", positions.display())), at[0]],
        );
        lines.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
    };
    let (first, writer) = (feed(), json!({ "name": "shop", "user": "default", "address": "127.0.0.1" }));
    assert_eq!(
        first.iter().map(|line| line["more_follows"] == true).collect::<Vec<_>>(),
        [false, false, true, false]
    );
    let fields: Vec<&String> = first[0].as_object().unwrap().keys().collect();
    assert_eq!(
        fields,
        [
            "database",
            "expiry",
            "key",
            "lsn",
            "more_follows",
            "mutation",
            "shard",
            "slot",
            "time_ms",
            "value",
            "writer"
        ]
    );
    assert_eq!((&first[0]["value"], &first[0]["writer"]), (&json!("Ada"), &writer));
    run(&mut shop, &["SET user:17 Eve"]);
    assert_eq!(
        feed().iter().map(|line| (&line["value"], &line["writer"])).collect::<Vec<_>>(),
        [(&json!("Eve"), &writer)]
    );
    assert_eq!(feed(), Vec::<Value>::new());

    storage.documented("holdfast restore-point before-upgrade", &at);
    assert!(
        failed(&storage.holdfast(&["restore-point", "before-upgrade", "--node", &node])).contains("already")
    );
    run(&mut shop, &["SET user:17 Mallory", "SET user:19 new"]);
    storage.documented("holdfast restore --until -10m", &[("-10m", "before-upgrade"), at[0]]);
    assert_eq!(
        shop.call(&["MGET", "user:17", "user:18", "user:19"]),
        Reply::Array(vec![
            Reply::Bulk(b"Eve".into()),
            shop.call(&["GET", "none"]),
            Reply::Bulk(b"new".into())
        ])
    );

    // FLUSHDB is undone in its database only, and `wal history` accepts a key in the escaped form that the
    // tools print.
    run(&mut shop, &["SELECT 3", "SET tab\there v", "SET again old"]);
    moment();
    run(&mut shop, &["FLUSHDB", "SET again new", "SELECT 0", "DEL user:19"]);
    let (diff, kept) =
        (storage.documented("holdfast wal diff --node", &at), storage.root.path().join("kept"));
    let undo = diff.lines().nth(1).and_then(|line| line.split_once("holdfast ")).expect(&diff).1.split(' ');
    let said = succeeded(
        &storage.holdfast(&undo.chain(["--list-kept", kept.to_str().unwrap()]).collect::<Vec<_>>()),
    );
    assert!(
        said.contains("2 keys match: 1 were missing") && std::fs::read(kept).unwrap() == b"\"again\"\n",
        "{said}"
    );
    assert!(
        succeeded(&storage.holdfast(&["wal", "history", r#""tab\there""#, "--node", &node]))
            .contains("3 lines")
    );
    assert!(
        failed(&storage.holdfast(&["restore", "--only", "user:*", "--into", &node])).contains("no such key")
    );
    assert!(
        failed(&storage.holdfast(&["restore", "--until", "2999-01-01", "--into", &node]))
            .contains("in the future")
    );

    // A stop uploads the rest.
    run(&mut shop, &["SET last one"]);
    assert!(server.terminate().success());
    assert!(succeeded(&storage.holdfast(&["wal", "dump", &url, "--key", "last"])).contains("by shop"));
    let mut chunks = files_in(&storage.root.path().join("up"));
    chunks.retain(|path| path.extension().is_some_and(|extension| extension == "lz4"));
    let (chunk, unpacked) =
        (chunks.iter().min().unwrap(), storage.root.path().join("00000000000000000000.wal"));
    match Command::new("lz4").args(["-q", "-d"]).args([chunk, &unpacked]).status() {
        Ok(_) => assert!(
            succeeded(&storage.holdfast(&["wal", "dump", storage.root.path().to_str().unwrap()]))
                .contains("Ada")
        ),
        Err(_) => cannot_run("lz4 is not installed"),
    }
    std::fs::remove_file(chunk).unwrap();
    assert!(
        failed(&storage.holdfast(&["restore", "--archive", &url, "--verify"]))
            .contains("the objects from LSN 0 to")
    );
}

#[test]
fn a_storage_that_never_answers_holds_up_no_client_and_no_stop_and_its_backlog_is_bounded() {
    let (mut storage, silent) = (Storage::folder(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    storage.port = silent.local_addr().unwrap().port();
    let options = [&SMALL[..], &["--archive", "s3://backups/shop", "--archive-backlog", "4mb"]].concat();
    let mut node = Node::new(SUITE.binary, storage.root.path(), &options);
    storage.variables().iter().for_each(|(name, value)| node.set_environment(name, value));
    node.start();
    let (mut client, value) = (node.client(), "x".repeat(100_000));
    (0..200).for_each(|_| assert!(client.call(&["SET", "key", &value]).is_ok()));
    let field = |name| info(node.port, name).unwrap().unwrap();
    wait_for("the log to be released", TIMEOUT, || {
        client.call(&["SAVE"]);
        let kept: u64 = field("archive_backlog_bytes").parse().unwrap();
        (!(4 << 20..6 << 20).contains(&kept) || field("archive_state") == "ok")
            .then(|| format!("{kept} bytes, {}", field("archive_state")))
    });
    assert!(node.terminate().success());
}
