//! What an operator sees and does at three in the morning, with the commands of the runbook: import
//! the keys of a Redis, restore a backup, see whether a cluster is well, and find the lines of the journal
//! that matter.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use holdfast_harness::book::pages;
use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster::{ClusterUnderTest, Suite, text_of};
use holdfast_harness::cluster_pool::ClusterPool;
use holdfast_harness::cluster_view::{self, has_slot};
use holdfast_harness::mixed_keys::{connect, write};
use holdfast_harness::operations::Operator;
use holdfast_harness::ports::free_ports;
use holdfast_test_support::child::KillOnDrop;
use holdfast_test_support::files::flip;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use crate::tool::holdfast;

const SUITE: Suite = crate::suite("operator");
const OPTIONS: &[&str] = &["--wal-segment-size", "8mb"];
static CLUSTERS: ClusterPool = ClusterPool::new(SUITE, OPTIONS);

fn start(program: &str, args: &[&str]) -> KillOnDrop {
    let mut command = Command::new(program);
    KillOnDrop(command.args(args).stdout(Stdio::null()).spawn().expect("the server can be started"))
}

fn client(port: u16) -> Client {
    wait_for("the server to answer", TIMEOUT, || {
        let answer = Client::connect(port).map(|mut client| client.call(&["PING"]));
        (!matches!(&answer, Ok(reply) if reply.text() == "PONG")).then(|| format!("{answer:?}"))
    });
    Client::connect(port).expect("it has just answered")
}

/// The first and the last slot without an owner.
fn free_slots(cluster: &ClusterUnderTest, witness: usize) -> (u16, u16) {
    let nodes = cluster_view::nodes(cluster.nodes[witness].address()).expect("it answers");
    let free: Vec<u16> = (0..16384).filter(|slot| !nodes.iter().any(|node| has_slot(node, *slot))).collect();
    (free[0], free[free.len() - 1])
}

#[test]
fn a_node_does_not_start_beside_a_redis_dump_and_import_copies_its_keys() {
    let cluster = CLUSTERS.lend();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let dir = directory.path().to_str().expect("text");
    let port = free_ports(2);
    let redis = start("redis-server", &["--port", &port.to_string(), "--dir", dir, "--save", ""]);
    let mut old = client(port);
    for args in [
        &["SET", "old:text", "x\r\ny"][..],
        &["SET", "old:soon", "gone", "PX", "3600000"],
        &["HSET", "old:hash", "a", "1", "b", "2"],
        &["RPUSH", "old:list", "1", "2", "3"],
        &["SADD", "old:set", "m", "n"],
        &["ZADD", "old:scores", "1.5", "m", "-inf", "n"],
        &["XADD", "old:stream", "*", "a", "b"],
    ] {
        old.call(args);
    }
    assert!(old.call(&["SAVE"]).is_ok());
    // Start holdfast on Redis's directory, as if only the binary had been replaced.
    let output = holdfast(&["server", "--port", &(port + 1).to_string(), "--dir", dir]);
    let text = text_of(&output);
    let advice = format!("holdfast import --from '{dir}/dump.rdb' --to 127.0.0.1:{}", port + 1);
    assert!(!output.status.success() && text.contains(&advice), "{text}");
    let elsewhere = tempfile::tempdir().expect("a temporary directory");
    let mut node = holdfast_harness::process::Node::new(SUITE.binary, elsewhere.path(), &[]);
    node.set_address(std::net::Ipv4Addr::LOCALHOST, port + 1);
    node.start();
    let output = Command::new("sh").args(["-c", &advice.replacen("holdfast", SUITE.binary, 1)]).output();
    let text = text_of(&output.expect("a shell"));
    assert_eq!(node.client().call(&["DBSIZE"]).integer(), 7, "{text}");

    let to = cluster.addresses()[0].clone();
    let output = holdfast(&["import", "--from", &format!("127.0.0.1:{port}"), "--to", &to]);
    let text = text_of(&output);
    assert!(text.contains("7 keys copied") && output.status.success(), "{text}");
    let mut new = connect(&cluster.addresses());
    let mut ask = |args: &[&str]| -> String {
        let mut command = redis::cmd(args[0]);
        let value: redis::Value = command.arg(&args[1..]).query(&mut new).expect("the cluster answers");
        format!("{value:?}")
    };
    for args in [
        &["GET", "old:text"][..],
        &["HGETALL", "old:hash"],
        &["LRANGE", "old:list", "0", "-1"],
        &["ZRANGE", "old:scores", "0", "-1", "WITHSCORES"],
        &["XRANGE", "old:stream", "-", "+"],
    ] {
        let mut old =
            redis::Client::open(format!("redis://127.0.0.1:{port}/")).unwrap().get_connection().unwrap();
        let value: redis::Value = redis::cmd(args[0]).arg(&args[1..]).query(&mut old).unwrap();
        assert_eq!(ask(args), format!("{value:?}"), "{args:?}");
    }
    assert!(ask(&["PTTL", "old:soon"]).contains("35"), "the time to live was not copied");
    let again = text_of(&holdfast(&["import", "--from", &format!("127.0.0.1:{port}"), "--to", &to]));
    assert!(again.contains("0 keys copied") && again.contains("7 keys were there already"), "{again}");
    let other = cluster.addresses()[1].clone();
    let output = holdfast(&["import", "--from", &other, "--to", &to, "--replace"]);
    assert!(
        !output.status.success() && text_of(&output).contains("the same node or cluster"),
        "{}",
        text_of(&output)
    );
    assert!(ask(&["GET", "old:text"]).contains("bulk"), "the keys must still be there");
    let output = holdfast(&["import", "--from", &format!("127.0.0.1:{port}"), "--to", &to, "--replace"]);
    assert!(text_of(&output).contains("7 keys copied"), "{}", text_of(&output));
    assert!(ask(&["LLEN", "old:list"]).contains('3'));
    drop(redis);
}

#[test]
fn import_copies_a_partitioned_sorted_set_and_the_keys_beside_it() {
    let cluster = CLUSTERS.lend();
    let (master, _) = cluster.shards(0)[0];
    let (leaderboard, text) = (cluster.key_served_by(master, "board"), cluster.key_served_by(master, "text"));
    for args in [
        &["HF.ZPARTITION", &leaderboard][..],
        &["ZADD", &leaderboard, "1", "ann", "2", "bob", "3", "eve"],
        &["SET", &text, "beside"],
    ] {
        let reply = cluster.ask(master, args);
        assert!(reply.is_ok() || reply.flat() == "3", "{args:?}: {reply}");
    }
    let directory = tempfile::tempdir().expect("a temporary directory");
    let port = free_ports(1);
    let (dir, address) = (directory.path().to_str().expect("text"), format!("127.0.0.1:{port}"));
    let _alone = start(SUITE.binary, &["server", "--port", &port.to_string(), "--dir", dir]);
    let mut alone = client(port);
    let output = holdfast(&["import", "--from", &cluster.addresses()[master], "--to", &address]);
    assert!(output.status.success(), "{}", text_of(&output));
    assert_eq!(alone.call(&["GET", &text]).text(), "beside");
    assert_eq!(alone.call(&["ZCARD", &leaderboard]).flat(), "3");
    assert_eq!(alone.call(&["ZSCORE", &leaderboard, "bob"]).text(), "2");
}

/// The target takes no argument longer than a megabyte. Like Redis it takes no pieces, so longer values come
/// in chunks.
#[test]
fn import_copies_long_keys_in_chunks_and_changes_nothing_when_some_are_missing() {
    const ELEMENTS: u32 = 1_000_000;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let port = free_ports(2);
    let server = |name: &str, port: u16, options: &[&str]| {
        let dir = directory.path().join(name);
        std::fs::create_dir(&dir).expect("it is not there yet");
        let (dir, port) = (dir.to_str().expect("text"), port.to_string());
        start(SUITE.binary, &[&["server", "--port", &port, "--dir", dir][..], options].concat())
    };
    let _from = server("from", port, &[]);
    let _to = server("to", port + 1, &["--proto-max-bulk-len", "1mb"]);
    let (mut from, mut to) = (client(port), client(port + 1));
    assert!(to.call(&["ACL", "SETUSER", "default", "-hf.restore"]).is_ok());
    for first in (0..ELEMENTS).step_by(1000) {
        let elements: Vec<String> = (first..first + 1000)
            .map(|number| format!("{:08x}", number.wrapping_mul(2_654_435_761)))
            .collect();
        let args: Vec<&str> =
            ["RPUSH", "long"].into_iter().chain(elements.iter().map(String::as_str)).collect();
        assert_eq!(from.call(&args).integer(), i64::from(first) + 1000);
    }
    let text = "long text ".repeat(250_000);
    assert!(from.call(&["SET", "text", &text, "PX", "3600000"]).is_ok());
    assert_eq!(from.call(&["HSET", "wide", "field", &text]).integer(), 1);
    assert!(to.call(&["SET", "long", "old"]).is_ok());
    let addresses = [port, port + 1].map(|port| format!("127.0.0.1:{port}"));
    let args = ["import", "--from", &addresses[0], "--to", &addresses[1], "--replace"];

    let begin = |to: &mut Client| {
        let mut import = Command::new(SUITE.binary);
        let import =
            import.args(args).args(["--pattern", "long"]).stdout(Stdio::piped()).stderr(Stdio::piped());
        let import = import.spawn().expect("the tool can be started");
        wait_for("the first chunks", TIMEOUT, || {
            to.call(&["KEYS", "long:*"]).flat().is_empty().then(|| "there are none".to_owned())
        });
        import
    };

    // The source loses the key before all of it was read.
    let import = begin(&mut to);
    assert!(from.call(&["RENAME", "long", "away"]).is_ok());
    let output = text_of(&import.wait_with_output().expect("it ends"));
    assert!(output.contains("0 keys copied"), "{output}");
    assert_eq!(to.call(&["GET", "long"]).text(), "old", "half a key has replaced a whole one");
    assert!(from.call(&["RENAME", "away", "long"]).is_ok());

    // The target has no room for all chunks, and evicts the first ones.
    let used = ["used_memory_startup", "used_memory_dataset"]
        .map(|name| cluster_view::info_number(port + 1, name).expect("a number"));
    let limit = (used[0] + used[1] + 3_000_000).to_string();
    let set = |to: &mut Client, limit: &str| {
        let args = ["CONFIG", "SET", "maxmemory-policy", "volatile-lru", "maxmemory", limit];
        assert!(to.call(&args).is_ok());
    };
    set(&mut to, &limit);
    let output = holdfast(&[&args[..], &["--pattern", "long"]].concat());
    assert!(
        !output.status.success() && text_of(&output).contains("removed the first"),
        "{}",
        text_of(&output)
    );
    assert_eq!(to.call(&["GET", "long"]).text(), "old", "half a key has replaced a whole one");
    assert_eq!(to.call(&["DBSIZE"]).integer(), 1);
    set(&mut to, "0");

    let mut cancelled = begin(&mut to);
    cancelled.kill().expect("it can be killed");
    cancelled.wait().expect("it was killed");
    assert_eq!(to.call(&["GET", "long"]).text(), "old", "half a key has replaced a whole one");
    let left = to.call(&["KEYS", "long:*"]).flat();
    assert!((1..=3_600_000).contains(&to.call(&["PTTL", &left]).integer()), "{left} stays for ever");

    let output = text_of(&holdfast(&args));
    assert!(output.contains("2 keys copied") && output.contains("proto-max-bulk-len"), "{output}");
    assert_eq!(to.call(&["LLEN", "long"]).integer(), i64::from(ELEMENTS));
    for index in ["0", "499999", "-1"] {
        assert_eq!(to.call(&["LINDEX", "long", index]), from.call(&["LINDEX", "long", index]), "{index}");
    }
    assert_eq!(to.call(&["PTTL", "long"]).integer(), -1);
    assert!(to.call(&["GET", "text"]).text() == text, "the text has changed");
    assert!((1..=3_600_000).contains(&to.call(&["PTTL", "text"]).integer()));
    // The only other key is the temporary key of the cancelled import, which will expire.
    assert_eq!(to.call(&["DBSIZE"]).integer(), 3);
}

const MEMBERS: i64 = 600;

/// A new partitioned sorted set with [`MEMBERS`] members, whose key is on this master.
fn partitioned_set(cluster: &ClusterUnderTest, master: usize) -> String {
    let name = format!("kept{}", cluster.key_served_by(master, "set"));
    assert!(cluster.ask(master, &["HF.ZPARTITION", &name]).is_ok());
    let pairs: Vec<String> =
        (0..MEMBERS).flat_map(|number| [number.to_string(), format!("m{number}")]).collect();
    let args: Vec<&str> =
        ["ZADD", name.as_str()].into_iter().chain(pairs.iter().map(String::as_str)).collect();
    assert_eq!(cluster.ask(master, &args), Reply::Integer(MEMBERS));
    name
}

#[test]
fn backups_of_replicas_restore_flushed_keys() {
    let operator = Operator::with(SUITE.binary).reading(pages(&["operations/directories"]));
    let mut cluster = CLUSTERS.lend();
    let addresses = cluster.addresses();
    write(&mut connect(&addresses), "kept", 0..300);
    let shards = cluster.shards(0);
    let (first, last) = (shards[0].0, shards[shards.len() - 1].0);
    let (early, late) = (partitioned_set(&cluster, first), partitioned_set(&cluster, last));
    let further_name = format!("kept{}", cluster.key_served_by(last, "further"));
    assert!(cluster.ask(last, &["HF.ZPARTITION", &further_name, "ALIAS", &early]).is_ok());
    cluster.wait_replicas_caught_up();
    let backups = tempfile::tempdir().expect("a temporary directory");
    let backups = backups.path().to_str().expect("text");
    for &(_, replica) in &shards {
        cluster.stop(replica);
        let directory = cluster.directory_of(replica);
        let all = directory.parent().and_then(Path::to_str).expect("text");
        let replaced = [
            ("/var/lib/holdfast", all),
            ("7001", &replica.to_string()),
            ("-cf ", &format!("-cf {backups}/")),
        ];
        let output = operator.run("holdfast wal verify", &replaced);
        assert!(output.status.success(), "{}", text_of(&output));
        let archive = format!("{backups}/backup-{replica}.tar");
        let unpacked =
            Command::new("tar").args(["-C", backups, "-xf", &archive]).status().expect("tar can be run");
        assert!(unpacked.success());
        cluster.restart(replica);
        cluster.wait_until_whole();
    }
    for &(master, _) in &shards {
        assert!(cluster.ask(master, &["FLUSHALL"]).is_ok());
    }
    let import = |&(_, replica): &(usize, usize)| {
        let port = free_ports(1);
        let replaced = [("/restore/7001", &*format!("{backups}/{replica}")), ("7777", &port.to_string())];
        let _alone = KillOnDrop(operator.start("holdfast server --dir /restore", &replaced));
        client(port);
        let replaced = [("7777", &*port.to_string()), ("10.0.0.1:7000", &addresses[0]), ("user:", "kept")];
        let output = operator.run("holdfast import --from 127.0.0.1", &replaced);
        assert!(output.status.success(), "{}", text_of(&output));
        text_of(&output)
    };
    let told: Vec<String> = shards.iter().map(import).collect();
    holdfast_harness::mixed_keys::assert_all_there(&mut connect(&addresses), "kept", 0..300);

    // The key `early` was imported before the set's members in the other shards, and the key `late` after
    // them.
    let count = |master, name: &str| cluster.ask(master, &["ZCARD", name]);
    assert!(
        told[0].contains("parts are missing") && told[0].contains("import the backup of the shard"),
        "{told:?}"
    );
    assert!(told[told.len() - 1].contains("the set is complete"), "{told:?}");
    assert_eq!(count(first, &early), Reply::Integer(MEMBERS), "{told:?}");
    assert_eq!(count(last, &further_name), Reply::Integer(MEMBERS), "{told:?}");
    assert!(count(last, &late).is_error_code("ERR"), "a part of the members is no result: {told:?}");
    let told: Vec<String> = shards[..shards.len() - 1].iter().map(import).collect();
    assert_eq!(count(last, &late), Reply::Integer(MEMBERS), "{told:?}");
    assert_eq!(
        cluster.ask(last, &["ZRANGE", &late, "-1", "-1"]).flat(),
        cluster.ask(first, &["ZRANGE", &early, "-1", "-1"]).flat()
    );

    // Simulate a part that no backup has.
    assert!(cluster.ask(first, &["HF.ZRESTORE", &early, "PART", "7", "BEGIN", "REPLACE"]).is_ok());
    assert!(count(first, &early).is_error_code("ERR"));
    assert!(cluster.ask(first, &["HF.ZRESTORE", &early, "ACCEPTLOSS"]).is_ok());
    assert!((1..MEMBERS).contains(&count(first, &early).integer()));
}

#[test]
fn status_names_the_problem_and_fails() {
    let mut cluster = CLUSTERS.lend_with_medium_timers();
    let port = cluster.nodes[0].port.to_string();
    let status = || {
        let output = holdfast(&["status", "--port", &port]);
        (output.status.success(), text_of(&output))
    };
    wait_for("all to be well", TIMEOUT, || {
        let (is_well, text) = status();
        (!is_well).then_some(text)
    });
    let (master, replica) = *cluster
        .shards(0)
        .iter()
        .find(|(master, replica)| *master != 0 && *replica != 0)
        .expect("a shard without node 0");
    let addresses = cluster.addresses();
    let row = |text: &str, node: usize| {
        text.lines().find(|line| line.contains(&addresses[node])).unwrap_or_default().to_owned()
    };
    cluster.pause(replica);
    let (is_well, text) = status();
    assert!(!is_well && row(&text, replica).contains("NO ANSWER"), "{text}");
    cluster.resume(replica);
    cluster.wait_until_whole();
    let json = text_of(&holdfast(&["status", "--port", &port, "--json"]));
    let json: serde_json::Value = serde_json::from_str(&json).expect("one object");
    assert_eq!(json["nodes"].as_array().map(Vec::len), Some(6), "{json}");
    // A replica lacks writes, and then its master dies. No node takes over, and `status` says why.
    cluster.pause(replica);
    let key = cluster.key_served_by(master, "late");
    assert!(cluster.ask(master, &["SET", &key, "x"]).is_ok(), "the replica is dropped and the write goes on");
    cluster.kill9(master);
    cluster.resume(replica);
    wait_for("the cause to be told", TIMEOUT, || {
        let (is_well, text) = status();
        (is_well || !row(&text, replica).contains("OUT OF SYNC")).then_some(text)
    });
    let refused = cluster.ask(replica, &["CLUSTER", "FAILOVER", "FORCE"]);
    let text = format!("{refused:?}");
    assert!(text.contains("out of sync") && text.contains(&addresses[master]), "{text}");
    cluster.restart(master);
    cluster.wait_until_whole();
    assert_eq!(cluster.ask(master, &["GET", &key]).text(), "x");
}

#[test]
fn journal_lines_have_priorities_and_name_the_client_of_a_config_change() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let log = directory.path().join("log");
    let file = File::create(&log).expect("a log");
    let meta = file.metadata().expect("it is there");
    let port = free_ports(1);
    let dir = directory.path().join("data");
    let mut command = Command::new(SUITE.binary);
    command.args(["server", "--port", &port.to_string(), "--dir", dir.to_str().expect("text")]);
    command.env("JOURNAL_STREAM", format!("{}:{}", meta.dev(), meta.ino())).stdout(file);
    let _server = KillOnDrop(command.spawn().expect("it starts"));
    assert!(client(port).call(&["CONFIG", "SET", "requirepass", "geheim"]).is_ok());
    wait_for("the line", TIMEOUT, || {
        let text = fs::read_to_string(&log).expect("it is there");
        let is_noted =
            text.contains("CONFIG SET requirepass (redacted)") && text.contains("client=127.0.0.1:");
        (!is_noted).then_some(text)
    });
    let text = fs::read_to_string(&log).expect("it is there");
    assert!(text.lines().all(|line| line.starts_with('<')) && text.contains("<6>"), "{text}");
}

/// A night with the runbook and nothing else: a client has emptied a node, a bit flips, a shard is
/// left with one damaged copy, and in the end two of three machines are lost.
#[test]
fn the_documented_commands_solve_a_series_of_incidents() {
    let operator = Operator::with(SUITE.binary);
    let options = ["--wal-segment-size", "1mb", "--checkpoint-log-size", "1gb", "--scrub-rate", "0"];
    let mut cluster = ClusterUnderTest::formed(SUITE.with_medium_timers(), "night", &options);
    let [(master, replica), (other, _), _] = cluster.shards(0)[..] else { panic!("three shards") };
    let dirs: Vec<String> =
        cluster.nodes.iter().map(|node| node.directory().to_str().expect("text").to_owned()).collect();
    let addresses = cluster.addresses();
    let ports: Vec<String> = cluster.ports().iter().map(u16::to_string).collect();
    let lost_id = cluster.id(replica);
    let run = |begins: &str, replaced: &[(&str, &str)]| {
        let output = operator.run(begins, replaced);
        (output.status.success(), text_of(&output))
    };
    let status = |of: usize| run("holdfast status", &[("status", &format!("status --port {}", ports[of]))]);
    let why_down =
        |of: usize| run("holdfast cli --node HOST:PORT cluster info", &[("HOST:PORT", &addresses[of])]).1;
    let wait_for_text = |what: &str, text: &dyn Fn() -> String| {
        wait_for(what, TIMEOUT, || Some(text()).filter(|text| !text.contains(what)));
    };
    wait_for("all to be well", TIMEOUT, || {
        Some(status(other)).filter(|(is_well, _)| !is_well).map(|(_, text)| text)
    });

    assert!(cluster.ask(master, &["FLUSHALL"]).is_ok());
    let journal = format!("cat {}/stdout.log", dirs[master]);
    let (_, output) = run("journalctl -u 'holdfast@*' | grep", &[("journalctl -u 'holdfast@*'", &journal)]);
    assert!(output.contains("FLUSHALL") && output.contains("client=127.0.0.1:"), "{output}");

    let tag = cluster.key_served_by(master, "night");
    let keys: Vec<String> = (0..300).map(|number| format!("{number}{tag}")).collect();
    let mut client = cluster.client(master);
    for key in &keys {
        assert!(client.call(&["SET", key, &"x".repeat(8000)]).is_ok());
    }
    assert_eq!(client.call(&["WAITAOF", "1", "1", "0"]).array()[1].integer(), 1);
    drop(client);
    let segment = || {
        let entries = fs::read_dir(Path::new(&dirs[master]).join("wal")).expect("a log").flatten();
        let segments =
            entries.map(|entry| entry.path()).filter(|path| path.extension().is_some_and(|end| end == "wal"));
        segments.min().expect("a segment")
    };
    flip(&segment(), 4096 + 500_000);
    assert!(cluster.ask(master, &["CONFIG", "SET", "scrub-rate", "100mb"]).is_ok());
    let scrub = || run("holdfast cli info persistence", &[("cli", &format!("cli -p {}", ports[master]))]).1;
    wait_for_text("scrub_damage_repaired:1", &scrub);

    // The disk of one member is lost, and the other copy has a flipped bit.
    cluster.kill9(master);
    cluster.kill9(replica);
    fs::remove_dir_all(&dirs[replica]).expect("it can be removed");
    flip(&segment(), 4096 + 900_000);
    wait_for_text("slot_master_failed", &|| why_down(other));
    assert!(!status(other).0);
    cluster.nodes[master].spawn();
    wait_for_text("has sent the log's lost bytes yet", &|| cluster.nodes[master].log());
    cluster.kill9(master);
    let dir = [("/var/lib/holdfast/7000", dirs[master].as_str())];
    let (is_done, output) = run("holdfast salvage /var/lib/holdfast/7000  ", &dir);
    assert!(is_done && output.contains("LOST") && output.contains("does not answer"), "{output}");
    let lost: Vec<&String> = keys.iter().filter(|key| output.contains(&format!("\"{key}\""))).collect();
    let (is_done, output) = run("holdfast salvage /var/lib/holdfast/7000 --accept-loss", &dir);
    assert!(is_done && output.contains("CLUSTER FORGET") && output.contains(&lost_id), "{output}");
    cluster.restart(master);
    let refused = cluster.ask(other, &["CLUSTER", "FORGET", &lost_id]).to_string();
    assert!(refused.contains("holdfast cluster accept-loss"), "{refused}");
    let accepted = format!("{} --yes", addresses[master]);
    cluster.wait_until("the loss to be accepted", TIMEOUT, || {
        let (is_done, output) = run("holdfast cluster accept-loss 10", &[("10.0.0.3:7002", &accepted)]);
        (!is_done).then_some(output)
    });
    cluster.wait_until("the dead member to be forgotten", TIMEOUT, || {
        let reply = cluster.ask(other, &["CLUSTER", "FORGET", &lost_id]);
        (!reply.is_ok()).then(|| reply.to_string())
    });
    cluster.wait_until("the shard to serve", TIMEOUT, || {
        let reply = cluster.ask(master, &["SET", &tag, "x"]);
        (!reply.is_ok()).then(|| reply.to_string())
    });
    assert!(!lost.is_empty(), "no key is named");
    assert_eq!(cluster.ask(master, &["GET", lost[0]]), Reply::Null, "{lost:?}");
    assert_eq!(cluster.ask(master, &["GET", &keys[0]]).text().len(), 8000);

    // In the end, the cluster is recovered from the directories of two nodes only.
    (0..6).filter(|node| ![master, replica].contains(node)).for_each(|node| cluster.kill9(node));
    wait_for_text("no_majority_of_voters_heard", &|| why_down(master));
    cluster.stop(master);
    let kept = format!("{},{}", addresses[master], addresses[other]);
    let (is_done, output) =
        run("holdfast cluster recover /var", &[dir[0], ("10.0.0.1:7000,10.0.0.1:7001", &kept)]);
    assert!(is_done, "{output}");
    let id = output.split("--into ").nth(1).and_then(|rest| rest.split_whitespace().next()).expect("an id");
    let (is_done, output) =
        run("holdfast cluster recover DIR --into", &[("DIR", &dirs[other]), ("<that id>", id)]);
    assert!(is_done, "{output}");
    cluster.restart(master);
    cluster.restart(other);
    let check = || run("redis-cli --cluster check", &[("HOST:PORT", &addresses[master])]).1;
    wait_for_text("[ERR] Not all 16384 slots are covered by nodes.", &check);
    let free = free_slots(&cluster, master);
    let args = ["CLUSTER", "ADDSLOTSRANGE", &free.0.to_string(), &free.1.to_string()];
    assert!(cluster.ask(master, &args).is_ok());
    wait_for_text("[OK] All 16384 slots covered.", &check);
    wait_for_text("cluster_state:ok", &|| why_down(other));
    assert_eq!(cluster.ask(master, &["GET", &keys[0]]).text().len(), 8000);
}
