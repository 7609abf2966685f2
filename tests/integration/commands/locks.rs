//! Locks with fencing tokens: each token is higher than all before, whatever happens to the nodes, and a
//! client that has lost its lock is refused.

use std::process::Command;

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster::{ClusterUnderTest, Suite, redis_cli};
use holdfast_harness::foreign_clients::{ioredis, python};
use holdfast_harness::process::Node;
use holdfast_harness::zeroed_log::{wait_until_log_is_durable, zero_log_tail};
use holdfast_test_support::needs::cannot_run;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use crate::tool::tool;

const SUITE: Suite = crate::suite("locks");

/// Takes a lock as a new owner.
fn lock(client: &mut Client, name: &str, owner: u32) -> Reply {
    client.call(&["HF.LOCK", name, &owner.to_string(), "PX", "600000"])
}

#[test]
fn fencing_tokens_keep_rising_across_handovers_failovers_and_restarts() {
    let mut cluster = ClusterUnderTest::formed(SUITE, "tokens", &[]);
    let mut master = cluster.master_of_slot(0, 0);
    let name = cluster.key_served_by(master, "lock");
    let (mut newest, mut owner) = (0, 0);
    let mut next = |cluster: &ClusterUnderTest, master: usize, after: &str| {
        owner += 1;
        cluster.ask(master, &["DEL", &name]);
        let token = lock(&mut cluster.client(master), &name, owner).integer();
        assert!(token > newest, "{token} after {newest}, {after}");
        newest = token;
    };
    next(&cluster, master, "at first");
    next(&cluster, master, "a moment later");
    for round in 0..2 {
        cluster.wait_replicas_caught_up();
        let replica = cluster.replica_of(master, master);
        if round == 0 {
            assert!(cluster.ask(replica, &["CLUSTER", "FAILOVER"]).is_ok());
            cluster.wait_until_promoted(replica);
        } else {
            cluster.kill9(master);
            cluster.wait_until_promoted(replica);
            next(&cluster, replica, "its master is dead");
            cluster.restart(master);
            cluster.wait_until_whole();
        }
        next(&cluster, replica, "another node leads");
        master = replica;
    }
    cluster.wait_until_whole();
    cluster.kill9_all();
    cluster.restart_all();
    cluster.wait_until_whole();
    let master = cluster.master_of_slot(0, holdfast_harness::cluster::slot_of(&name));
    next(&cluster, master, "all were started again");
}

#[test]
fn an_acknowledged_lock_survives_a_power_cut_even_with_appendfsync_no() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut node = Node::started(SUITE.binary, directory.path(), &["--appendfsync", "no"]);
    let mut rng = fastrand::Rng::with_seed(3);
    let mut newest = 0;
    for owner in 0..4 {
        let mut client = node.client();
        client.call(&["DEL", "{l}lock"]);
        let token = lock(&mut client, "{l}lock", owner).integer();
        assert!(token > newest, "{token} after {newest}");
        newest = token;
        // The log notes a little later how much of it is on the disk. Wait for that, so that only the
        // following writes can be lost.
        wait_until_log_is_durable(directory.path());
        for number in 0..200 {
            client.call(&["SET", "{l}key", &number.to_string()]);
        }
        node.kill();
        zero_log_tail(directory.path(), &mut rng);
        node.start();
        let held = node.client().call(&["HGET", "{l}lock", "token"]);
        assert_eq!(held.text(), token.to_string(), "the lock was forgotten");
    }
}

#[test]
fn a_fenced_command_runs_only_while_its_token_holds_the_lock() {
    let node = Node::temporary(SUITE.binary, &["--io-threads", "2"]);
    let mut client = node.client();
    let token = lock(&mut client, "l", 1).integer().to_string();
    let mut fenced =
        |token: &str, command: &[&str]| client.call(&[&["HF.FENCED", "l", token], command].concat());
    assert_eq!(fenced(&token, &["RPUSH", "list", "a", "b"]).integer(), 2);
    assert_eq!(fenced(&token, &["LRANGE", "list", "0", "-1"]).array().len(), 2);
    assert!(fenced("0", &["RPUSH", "list", "c"]).is_error_code("FENCED"));
    assert!(fenced(&token, &["INCR", "list"]).is_error_code("WRONGTYPE"));
    for refused in [
        &["PING"][..],
        &["EVAL", "return 1", "0"],
        &["BLPOP", "list", "0"],
        &["HF.LOCK", "m", "1", "PX", "9"],
        &["GET"],
        &["NOTHING"],
    ] {
        assert!(fenced(&token, refused).is_error_code("ERR"), "{refused:?}");
    }
    // A fenced command in a transaction also serves a blocked client.
    let mut blocked = node.client();
    blocked.send(&["BLPOP", "later", "0"]).expect("sent");
    wait_for("a blocked client", TIMEOUT, || {
        let text = node.client().call(&["INFO", "clients"]).text();
        (!text.contains("blocked_clients:1")).then_some(text)
    });
    let mut client = node.client();
    for args in
        [&["MULTI"][..], &["HF.FENCED", "l", &token, "RPUSH", "later", "x"], &["HF.UNLOCK", "l", &token]]
    {
        client.call(args);
    }
    assert!(client.call(&["HF.LOCK", "m", "1", "PX", "9"]).is_error_code("ERR"), "not in MULTI");
    assert!(client.call(&["EXEC"]).is_error_code("EXECABORT"));
    for args in
        [&["MULTI"][..], &["HF.FENCED", "l", &token, "RPUSH", "later", "x"], &["HF.UNLOCK", "l", &token]]
    {
        client.call(args);
    }
    assert_eq!(client.call(&["EXEC"]).array().len(), 2);
    assert_eq!(blocked.read().expect("an answer").array().len(), 2);
    assert!(client.call(&["HF.FENCED", "l", &token, "GET", "x"]).is_error_code("FENCED"));
}

#[test]
fn the_example_programs_in_the_locks_document_work() {
    let page = holdfast_harness::book::pages(&["applications/locks"]);
    let program = |language: &str| {
        let after = page.split_once(&format!("```{language}\n")).expect("a program").1;
        after.split_once("```").expect("its end").0.to_owned()
    };
    let node = Node::temporary(SUITE.binary, &[]);
    let target = env!("CARGO_TARGET_TMPDIR");
    let mut javascript = Command::new("node");
    javascript.env("NODE_PATH", ioredis(target).unwrap_or_else(cannot_run));
    let commands = [
        (Command::new(python(target).unwrap_or_else(cannot_run)), "-c", program("python")),
        (javascript, "-e", program("javascript")),
        (Command::new("ruby"), "-e", program("ruby")),
    ];
    for (mut command, flag, program) in commands {
        let output =
            command.args([flag, &program]).env("PORT", node.port.to_string()).output().expect("it starts");
        let (stdout, errors) =
            (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert_eq!(stdout, "7 FENCED The token does not hold the lock\n", "{command:?}: {errors}");
    }
}

#[test]
fn fencing_tokens_keep_rising_when_keys_are_imported_into_a_cluster() {
    let source = Node::temporary(SUITE.binary, &[]);
    let mut client = source.client();
    let a_day_ahead = lock(&mut client, "lock", 1).integer() + 86_400_000_000;
    assert!(client.call(&["HF.ARCHIVE", "TOKENS", &a_day_ahead.to_string()]).is_ok());
    let cluster = ClusterUnderTest::formed(SUITE, "imported", &[]);
    let text = tool(&format!("import --from {} --to {}", source.address(), cluster.addresses()[0])).unwrap();
    assert!(!text.contains("warning"), "{text}");
    for (master, _) in cluster.shards(0) {
        let name = cluster.key_served_by(master, "another");
        assert!(lock(&mut cluster.client(master), &name, 2).integer() > a_day_ahead);
    }
}

#[test]
fn fencing_tokens_keep_rising_when_keys_move_through_an_rdb_file() {
    let [source, target] = [(); 2].map(|()| Node::temporary(SUITE.binary, &[]));
    let mut client = source.client();
    let a_day_ahead = lock(&mut client, "lock", 1).integer() + 86_400_000_000;
    assert!(client.call(&["HF.ARCHIVE", "TOKENS", &a_day_ahead.to_string()]).is_ok());
    let file = source.directory().join("copy.rdb").display().to_string();
    assert!(redis_cli(&["-p", &source.port.to_string(), "--rdb", &file]).status.success());
    tool(&format!("import --from {file} --to {}", target.address())).unwrap();
    assert!(lock(&mut target.client(), "another", 2).integer() > a_day_ahead);
}
