//! A standalone node as a user sees it: restarts, configuration, transactions, expiry, saving, many clients.

use std::process::Command;
use std::time::{Duration, Instant};

use holdfast_harness::client::{Client, Reply, encode};
use holdfast_harness::process::Node;
use holdfast_test_support::needs::cannot_run;
use holdfast_test_support::wait::{TIMEOUT, wait_for, wait_until};

use crate::BINARY;

#[test]
fn the_limits_of_small_sets_can_be_configured() {
    let node = Node::temporary(BINARY, &["--set-max-listpack-entries", "2"]);
    let mut client = node.client();
    assert!(client.call(&["CONFIG", "SET", "set-max-listpack-value", "3"]).is_ok());
    for (args, encoding) in [
        (&["SADD", "small", "a", "b"][..], "listpack"),
        (&["SADD", "many", "a", "b", "c"], "hashtable"),
        (&["SADD", "long", "abcd"], "hashtable"),
    ] {
        client.call(args);
        assert_eq!(client.call(&["OBJECT", "ENCODING", args[1]]).text(), encoding, "{args:?}");
    }
}

#[test]
fn work_beyond_the_memory_margin_is_refused_and_changes_nothing() {
    let node = Node::temporary(BINARY, &["--maxmemory", "16mb"]);
    let mut client = node.client();
    let filling = "for i = 1, 10000 do redis.call('XADD', 's', i, 'f', 1) redis.call('RPUSH', 'l', 1) end";
    client.call(&["EVAL", filling, "0"]);
    client.run_all(&["SETRANGE value1 20000 x", "XGROUP CREATE s g 0"]);
    let streams: Vec<_> = (0..90).map(|number| format!("{{s}}{number}")).collect();
    streams.iter().for_each(|key| assert_eq!(client.call(&["COPY", "s", key]).integer(), 1));
    let reading = format!("XREADGROUP GROUP g c STREAMS {}{}", streams.join(" "), " >".repeat(streams.len()));
    for command in [
        "SETRANGE new 400000000 x",
        "SETBIT new 4000000000 1",
        "BITFIELD new SET u8 4000000000 1",
        "SORT l GET value* STORE new",
        &reading,
    ] {
        let reply = client.call(&Vec::from_iter(command.split(' ')));
        assert!(matches!(&reply, Reply::Error(text) if text.starts_with("OOM")), "{command}");
    }
    assert_eq!(client.call(&["XACK", &streams[0], "g", "1"]).integer(), 0);
    assert_eq!(client.call(&["SETRANGE", "new", "9000000", "x"]).integer(), 9_000_001);
}

fn fill(client: &mut Client) {
    for number in 0..300 {
        assert!(client.call(&["SET", &format!("s:{number}"), &format!("value {number}")]).is_ok());
        client.call(&["HSET", "hash", &format!("f{number}"), "v"]);
        client.call(&["RPUSH", "list", &format!("e{number}")]);
        client.call(&["SADD", "set", &format!("m{number}")]);
        client.call(&["ZADD", "zset", &number.to_string(), &format!("m{number}")]);
    }
    client.call(&["SET", "volatile", "v", "PX", "100000000"]);
    client.call(&["SPOP", "set", "7"]);
    client.call(&["INCRBYFLOAT", "float", "0.1"]);
}

#[test]
fn a_key_above_the_length_limit_is_refused_and_changes_nothing() {
    let node = Node::temporary(BINARY, &[]);
    let mut client = node.client();
    let key = "k".repeat((64 << 20) + 1);
    for command in [&["SET", &key, "v"][..], &["RENAME", "a", &key], &["MSET", "a", "1", &key, "2"]] {
        let reply = client.call(command);
        assert!(
            matches!(&reply, Reply::Error(text) if text.contains("67108864")),
            "{}: {reply:?}",
            command[0]
        );
    }
    assert_eq!(client.call(&["DBSIZE"]).integer(), 0);
    assert!(client.call(&["SET", &key[1..], "v"]).is_ok());
}

#[test]
fn all_data_survive_a_stop_a_kill_and_a_save() {
    let mut node = Node::temporary(BINARY, &["--wal-segment-size", "1mb"]);
    let mut client = node.client();
    fill(&mut client);
    let digest = client.call(&["DEBUG", "DIGEST"]);
    assert!(node.terminate().success(), "{}", node.log());
    node.start();
    let mut client = node.client();
    assert_eq!(client.call(&["DEBUG", "DIGEST"]), digest, "after SIGTERM");
    assert!(client.call(&["SAVE"]).is_ok());
    client.call(&["SET", "after", "save"]);
    let digest = client.call(&["DEBUG", "DIGEST"]);
    node.kill();
    node.start();
    let mut client = node.client();
    assert_eq!(client.call(&["DEBUG", "DIGEST"]), digest, "slot snapshots and the log's tail after kill -9");
    let ttl = client.call(&["PTTL", "volatile"]).integer();
    assert!((90_000_000..=100_000_000).contains(&ttl), "{ttl}");
}

#[test]
fn a_checkpoint_lets_older_log_segments_be_removed() {
    let options = ["--wal-segment-size", "1mb", "--checkpoint-log-size", "3mb", "--wal-retain-size", "0"];
    let node = Node::temporary(BINARY, &options);
    let mut client = node.client();
    let value = "x".repeat(10_000);
    for number in 0..1_500 {
        assert!(client.call(&["SET", &format!("k{}", number % 50), &value]).is_ok());
    }
    wait_until("the log is released", || client.info::<u64>("log_first_lsn") > 3 << 20);
    assert!(client.info::<u64>("log_bytes") < 12 << 20);
}

#[test]
fn a_second_node_on_a_directory_is_refused_with_the_pid_of_the_first() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let node = Node::started(BINARY, directory.path(), &[]);
    let second = Command::new(BINARY)
        .args(["server", "--port", "0", "--dir"])
        .arg(directory.path())
        .output()
        .expect("the binary can be started");
    assert!(!second.status.success());
    let stderr = String::from_utf8_lossy(&second.stderr).into_owned();
    assert!(stderr.contains(&node.pid().to_string()), "{stderr}");
}

#[test]
fn debians_redis_conf_starts_the_node_and_a_bad_line_is_named() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("bad.conf");
    std::fs::write(&path, "port 0\n# a comment\nmaxclientz 5\n").expect("a file can be written");
    let refused = Command::new(BINARY).arg("server").arg(&path).output().expect("the binary can be started");
    assert!(!refused.status.success());
    let stderr = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(stderr.contains("bad.conf:3") || stderr.contains("line 3"), "{stderr}");
    assert!(stderr.contains("maxclientz"), "{stderr}");

    let debian = "/etc/redis/redis.conf";
    if !std::path::Path::new(debian).exists() {
        return cannot_run(format!("{debian} does not exist (package redis-server)"));
    }
    let mut node = Node::new(BINARY, directory.path(), &["--logfile", "", "--pidfile", ""]);
    node.set_config(debian);
    node.start();
    assert!(node.client().call(&["SET", "k", "v"]).is_ok());
}

#[test]
fn a_transaction_runs_whole_or_not_at_all_when_a_watched_key_changes() {
    let mut node = Node::temporary(BINARY, &[]);
    let (mut one, mut two) = (node.client(), node.client());
    one.call(&["SET", "watched", "1"]);
    assert!(one.call(&["WATCH", "watched"]).is_ok());
    assert!(one.call(&["MULTI"]).is_ok());
    assert_eq!(one.call(&["INCR", "counter"]).text(), "QUEUED");
    two.call(&["INCR", "watched"]);
    assert_eq!(one.call(&["EXEC"]), Reply::Null);
    assert_eq!(one.call(&["GET", "counter"]), Reply::Null);
    // A field expires while no client accesses it. That counts as a change only if it happens after WATCH.
    assert!(one.call(&["DEBUG", "SET-ACTIVE-EXPIRE", "0"]).is_ok());
    one.call(&["HSET", "hash", "stays", "1"]);
    for (expires_before, expected) in [(true, "1"), (false, "null")] {
        // Sleep until the field has expired. Polling the field would remove it.
        let pause = || std::thread::sleep(Duration::from_millis(130));
        wait_until("WATCH comes on the intended side of the expiry", || {
            let began = Instant::now();
            one.call(&["UNWATCH"]);
            one.call(&["HSETEX", "hash", "PX", "100", "FIELDS", "1", "field", "1"]);
            expires_before.then(pause);
            assert!(one.call(&["WATCH", "hash"]).is_ok());
            expires_before || began.elapsed() < Duration::from_millis(70)
        });
        (!expires_before).then(pause);
        one.call(&["MULTI"]);
        one.call(&["HLEN", "hash"]);
        let exec_result = match one.call(&["EXEC"]) {
            Reply::Null => "null".to_owned(),
            replies => replies.array()[0].integer().to_string(),
        };
        assert_eq!(exec_result, expected);
    }
    assert!(one.call(&["DEBUG", "SET-ACTIVE-EXPIRE", "1"]).is_ok());
    one.call(&["MULTI"]);
    one.call(&["SET", "a", "1"]);
    one.call(&["SET", "b", "2"]);
    one.call(&["LPUSH", "a", "not a list"]);
    let replies = one.call(&["EXEC"]).array();
    assert!(replies[0].is_ok() && replies[1].is_ok() && replies[2].is_error_code("WRONGTYPE"));
    one.call(&["MULTI"]);
    assert!(one.call(&["NOSUCH"]).is_error_code("ERR"));
    assert!(one.call(&["EXEC"]).is_error_code("EXECABORT"));
    node.kill();
    node.start();
    let mut client = node.client();
    assert_eq!(
        (client.call(&["GET", "a"]).text(), client.call(&["GET", "b"]).text()),
        ("1".into(), "2".into())
    );
}

#[test]
fn keys_expire_by_themselves_and_stay_gone_after_a_restart() {
    let mut node = Node::temporary(BINARY, &[]);
    let mut client = node.client();
    for number in 0..500 {
        client.call(&["SET", &format!("k{number}"), "v", "PX", "300"]);
    }
    client.call(&["SET", "stays", "v"]);
    wait_until("active expiry", || client.call(&["DBSIZE"]).integer() == 1);
    assert_eq!(client.info::<u64>("expired_keys"), 500);
    node.kill();
    node.start();
    let mut client = node.client();
    for number in 0..500 {
        assert_eq!(client.call(&["GET", &format!("k{number}")]), Reply::Null, "k{number}");
    }
    // The last removals may not have been logged, because no client waited for them. Then they are done
    // again.
    wait_until("the rest to be removed", || client.call(&["DBSIZE"]).integer() == 1);
}

#[test]
fn a_long_pipeline_is_answered_in_order_by_both_workers() {
    let node = Node::temporary(BINARY, &["--io-threads", "2"]);
    std::thread::scope(|scope| {
        for worker in 0..4 {
            let node = &node;
            scope.spawn(move || {
                let mut client = node.client();
                let key = format!("counter:{worker}");
                let mut bytes = Vec::new();
                for _ in 0..20_000 {
                    bytes.extend_from_slice(&encode(&["INCR", &key]));
                }
                let mut writer = node.client();
                drop(writer.try_call(&["PING"]).expect("the node answers"));
                client.send_raw(&bytes).expect("the node reads");
                for expected in 1..=20_000 {
                    assert_eq!(client.read().expect("the node answers").integer(), expected);
                }
            });
        }
    });
}

#[test]
fn a_client_can_be_listed_paused_and_killed() {
    let node = Node::temporary(BINARY, &["--requirepass", "secret"]);
    let mut client = node.client();
    assert!(client.call(&["GET", "k"]).is_error_code("NOAUTH"));
    assert!(client.call(&["AUTH", "wrong"]).is_error_code("WRONGPASS"));
    assert!(client.call(&["AUTH", "secret"]).is_ok());
    let mut victim = node.client();
    assert!(victim.call(&["AUTH", "default", "secret"]).is_ok());
    assert!(victim.call(&["CLIENT", "SETNAME", "victim"]).is_ok());
    let id = victim.call(&["CLIENT", "ID"]).integer().to_string();
    assert!(client.call(&["CLIENT", "LIST"]).text().contains("name=victim"));
    let started = Instant::now();
    assert!(client.call(&["CLIENT", "PAUSE", "300", "WRITE"]).is_ok());
    assert_eq!(victim.call(&["GET", "k"]), Reply::Null);
    assert!(victim.call(&["SET", "k", "v"]).is_ok());
    // The pause ends at a whole millisecond of the wall clock, so it may be a little shorter.
    assert!(started.elapsed() >= Duration::from_millis(299), "the pause held no write");
    assert_eq!(client.call(&["CLIENT", "KILL", "ID", &id]).integer(), 1);
    wait_until("the victim is gone", || victim.try_call(&["PING"]).is_err());
}

#[test]
fn redis_benchmark_runs_without_errors() {
    let node = Node::temporary(BINARY, &[]);
    let port = node.port.to_string();
    let run = Command::new("redis-benchmark").args(["-p", &port, "-n", "2000", "-q"]).output();
    let Ok(run) = run else {
        return cannot_run("redis-benchmark is not installed (package redis-tools)");
    };
    let output = String::from_utf8_lossy(&run.stdout).into_owned() + &String::from_utf8_lossy(&run.stderr);
    assert!(run.status.success(), "{output}");
    assert!(!output.contains("rror"), "{output}");
    assert!(output.contains("MSET"), "{output}");
}

#[test]
fn loglevel_can_be_changed_at_run_time() {
    let node = Node::temporary(BINARY, &[]);
    let mut client = node.client();
    let saves = |client: &mut Client| {
        client.call(&["SET", "key", "value"]);
        assert!(client.call(&["SAVE"]).is_ok());
        node.log().matches("checkpoint complete").count()
    };
    let before = saves(&mut client);
    assert_eq!(before, 1);
    assert!(client.call(&["CONFIG", "SET", "loglevel", "warning"]).is_ok());
    assert_eq!(saves(&mut client), before);
    assert!(client.call(&["CONFIG", "SET", "loglevel", "notice"]).is_ok());
    assert_eq!(saves(&mut client), before + 1);
}

#[test]
fn a_request_above_the_query_buffer_limit_ends_its_connection_and_debug_needs_permission() {
    let options = ["--client-query-buffer-limit", "1mb", "--enable-debug-command", "no"];
    let node = Node::temporary(BINARY, &options);
    let mut client = node.client();
    let mut long = b"*2\r\n$3\r\nGET\r\n$100000000\r\n".to_vec();
    long.resize(3 << 20, b'x');
    // The node may close the connection while the test still sends.
    client.send_raw(&long).ok();
    assert!(client.read().is_err(), "the connection is open");
    assert!(node.client().try_call(&["SET", "key", &"x".repeat(1 << 20)]).is_err(), "it is just too long");
    let mut client = node.client();
    assert!(client.call(&["SET", "key", &"x".repeat((1 << 20) - 100)]).is_ok());
    let refused = client.call(&["DEBUG", "SLEEP", "0"]).to_string();
    assert!(refused.contains("DEBUG command not allowed"), "{refused}");
}

/// A `maxmemory` that leaves `bytes` for data.
fn room_for_data(client: &mut Client, bytes: u64) -> String {
    let own: u64 = client.info("used_memory_startup");
    (own + bytes).to_string()
}

#[test]
fn keys_are_evicted_at_maxmemory_only_with_an_eviction_policy() {
    let node = Node::temporary(BINARY, &["--maxmemory-policy", "allkeys-random"]);
    let mut client = node.client();
    let value = "x".repeat(1000);
    for number in 0..2000 {
        assert!(client.call(&["SET", &format!("first{number}"), &value]).is_ok());
    }
    // Leave memory for about as much again.
    let used: u64 = client.info("used_memory");
    let limit = (used.max(2_000_000) * 2).to_string();
    assert!(client.call(&["CONFIG", "SET", "maxmemory", &limit]).is_ok());
    for number in 0..10_000 {
        let reply = client.call(&["SET", &format!("then{number}"), &value]);
        assert!(reply.is_ok(), "{reply}");
    }
    let held = client.call(&["DBSIZE"]).integer();
    assert!((1000..9000).contains(&held), "{held} keys");
    assert_ne!(client.info::<u64>("evicted_keys"), 0);
    // A transaction makes room for itself, too.
    let small = room_for_data(&mut client, 500_000);
    assert!(client.call(&["CONFIG", "SET", "maxmemory", &small]).is_ok());
    assert!(client.call(&["MULTI"]).is_ok());
    client.call(&["SET", "in a transaction", &value]);
    assert!(client.call(&["EXEC"]).array()[0].is_ok());
    assert!(client.call(&["CONFIG", "SET", "maxmemory", &limit]).is_ok());
    let digest = client.call(&["DEBUG", "DIGEST"]);
    assert!(
        client.call(&["CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", "1000000"]).is_ok()
    );
    assert!(client.call(&["SET", "more", &value]).is_error_code("OOM"));
    assert!(client.call(&["CONFIG", "SET", "maxmemory-policy", "volatile-ttl"]).is_ok());
    assert!(client.call(&["SET", "more", &value]).is_error_code("OOM"), "nothing has a time to live");
    drop(client);
    let mut node = node;
    node.kill();
    node.start();
    assert_eq!(node.client().call(&["DEBUG", "DIGEST"]), digest, "evictions must be logged");
}

#[test]
fn an_lfu_policy_evicts_the_keys_that_are_used_seldom() {
    // With this factor every access increments the LFU counter.
    let options = ["--maxmemory-policy", "allkeys-lfu", "--lfu-log-factor", "0"];
    let node = Node::temporary(BINARY, &options);
    let mut client = node.client();
    let value = "x".repeat(1000);
    let often: Vec<String> = (0..100).map(|number| format!("often{number}")).collect();
    for key in &often {
        assert!(client.call(&["SET", key, &value]).is_ok());
        for _ in 0..20 {
            client.call(&["GET", key]);
        }
    }
    let frequency = client.call(&["OBJECT", "FREQ", "often7"]).integer();
    assert!(frequency >= 20, "{frequency}");
    let limit = room_for_data(&mut client, 4_000_000);
    assert!(client.call(&["CONFIG", "SET", "maxmemory", &limit]).is_ok());
    for number in 0..10_000 {
        assert!(client.call(&["SET", &format!("seldom{number}"), &value]).is_ok());
    }
    assert_ne!(client.info::<u64>("evicted_keys"), 0);
    let exists: Vec<&str> = ["EXISTS"].into_iter().chain(often.iter().map(String::as_str)).collect();
    assert_eq!(client.call(&exists).integer(), 100);
}

#[test]
fn restore_sets_how_often_and_when_a_key_was_used() {
    let node = Node::temporary(BINARY, &["--maxmemory-policy", "allkeys-lfu"]);
    let mut client = node.client();
    client.call(&["SET", "key", "value"]);
    let Reply::Bulk(payload) = client.call(&["DUMP", "key"]) else { panic!("the key exists") };
    let mut restore = |key: &str, option: &str, number: &str| {
        let args = [&b"RESTORE"[..], key.as_bytes(), b"0", &payload, option.as_bytes(), number.as_bytes()];
        assert!(client.call(&args).is_ok());
        client.call(&["OBJECT", option, key]).integer()
    };
    // The LFU counter decays by 1 when a minute ends.
    assert!((99..=100).contains(&restore("often", "FREQ", "100")));
    // This idle time is longer than the node's uptime.
    assert!((1000..1100).contains(&restore("old", "IDLETIME", "1000")));
    assert!(client.call(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]).is_ok());
    assert!(client.call(&["OBJECT", "FREQ", "often"]).is_error_code("ERR"));
}

#[test]
fn called_by_a_link_with_the_name_holdfast_server_the_program_is_a_node() {
    let directory = tempfile::tempdir().unwrap();
    let link = directory.path().join("holdfast-server");
    std::os::unix::fs::symlink(BINARY, &link).unwrap();
    // With a password among its options the program starts itself again, and has to keep its name.
    let options = ["--requirepass", "a password"];
    let mut node = Node::from_program(&[link.to_str().unwrap()], &directory.path().join("data"), &options);
    node.start();
    let mut client = node.client();
    assert!(client.call(&["AUTH", "a password"]).is_ok());
    let printed = Command::new(BINARY).arg("--version").output().unwrap().stdout;
    assert_eq!(
        String::from_utf8(printed).unwrap(),
        format!("holdfast {}\n", client.info::<String>("holdfast_version"))
    );
}

#[test]
fn a_commit_does_not_wake_workers_that_hold_no_reply() {
    let node = Node::temporary(BINARY, &["--io-threads", "4", "--appendfsync", "always"]);
    let mut client = node.client();
    // A thread names itself, so the node may serve before all its workers can be found.
    wait_until("four workers", || node.sleeps_of_threads("worker-").len() == 4);
    let before = node.sleeps_of_threads("worker-");
    let began = Instant::now();
    for _ in 0..400 {
        assert!(client.call(&["SET", "key", "value"]).is_ok());
    }
    // A worker's own timers wake it, too.
    let allowed = 100 + began.elapsed().as_millis() as u64 / 100;
    let after = node.sleeps_of_threads("worker-");
    let woken: Vec<_> = after.iter().zip(before).map(|(after, before)| after - before).collect();
    assert_eq!(woken.iter().filter(|&&times| times < allowed).count(), 3, "{woken:?}");
}

#[test]
fn only_a_large_node_may_use_huge_pages() {
    let may_use_them = |process: &str| {
        let status = std::fs::read_to_string(format!("/proc/{process}/status")).expect("the process runs");
        status.contains("THP_enabled:\t1")
    };
    if !may_use_them("self") {
        return eprintln!("this machine has no huge pages");
    }
    let node = Node::temporary(BINARY, &[]);
    assert!(!may_use_them(&node.pid().to_string()));
    // Fill the values with ones, because pages that hold only zeros might never become resident.
    let mut client = node.client();
    client.call(&["SETRANGE", "zeros", "10000000", "x"]);
    for number in 0..30 {
        client.call(&["BITOP", "NOT", &format!("ones:{number}"), "zeros"]);
    }
    wait_until("huge pages are allowed", || may_use_them(&node.pid().to_string()));
}

#[test]
fn memory_that_a_few_remaining_keys_pin_is_given_back() {
    let node = Node::temporary(BINARY, &["--activedefrag", "no", "--enable-debug-command", "yes"]);
    let (mut client, empty_kib) = (node.client(), node.resident_kib());
    for call in ["redis.call('set', i, string.rep('v', 1000))", "if i % 20 > 0 then redis.call('del', i) end"]
    {
        for first in (0..160_000).step_by(4000) {
            let script = format!("for i = {first}, {first} + 3999 do {call} end");
            assert_eq!(client.call(&["EVAL", &script, "0"]), Reply::Null);
        }
    }
    let digest = client.say("DEBUG DIGEST");
    assert_eq!(client.say("MEMORY PURGE"), "OK");
    let pinned_kib = node.resident_kib() - empty_kib;
    assert!(pinned_kib > 120_000, "8 MB of keys pin only {pinned_kib} KiB, so this tests nothing");
    assert_eq!(client.say("CONFIG SET activedefrag yes"), "OK");
    wait_for("the memory to be given back", TIMEOUT, || {
        let left_kib = node.resident_kib().saturating_sub(empty_kib);
        (left_kib > pinned_kib / 2).then(|| format!("{left_kib} of {pinned_kib} KiB are left"))
    });
    assert_eq!(client.say("DEBUG DIGEST"), digest);
}

#[test]
fn checkpoints_that_are_asked_for_at_once_wait_for_each_other() {
    let node = Node::temporary(BINARY, &[]);
    let mut clients = [(); 3].map(|()| node.client());
    for round in 0..10 {
        clients[0].run_all(&[&format!("SET key {round}")]);
        for (client, command) in clients.iter_mut().zip(["SAVE", "BGREWRITEAOF", "SAVE"]) {
            client.send(&[command]).expect("sent");
        }
        let replies = clients.each_mut().map(|client| client.read().expect("a reply"));
        assert!(replies[0].is_ok() && replies[2].is_ok(), "{replies:?}");
    }
    assert!(!node.log().contains("ERROR"), "{}", node.log());
}
