//! Replication without a cluster: REPLICAOF between two real processes.

use std::path::Path;
use std::time::{Duration, Instant};

use holdfast_tests::any_command::AnyCommand;
use holdfast_tests::client::{Client, Reply, encode};
use holdfast_tests::process::Node;

const BINARY: &str = env!("CARGO_BIN_EXE_holdfast-under-test");
const PATIENCE: Duration = Duration::from_secs(120);

struct Pair {
    one: Node,
    two: Node,
    _directory: tempfile::TempDir,
}

fn start(directory: &Path, options: &[&str]) -> Node {
    Node::started(BINARY, directory, &[&["--cluster-secret", "a secret"], options].concat())
}

fn pair(options_of_two: impl Fn(u16) -> Vec<String>) -> Pair {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let node = |name: &str, options: &[String]| {
        let mut words: Vec<&str> = vec!["--wal-segment-size", "1mb", "--repl-timeout", "3"];
        words.extend(options.iter().map(String::as_str));
        start(&directory.path().join(name), &words)
    };
    let one = node("one", &[]);
    let two = node("two", &options_of_two(one.port));
    Pair { one, two, _directory: directory }
}

fn call(node: &Node, words: &[&str]) -> Reply {
    Client::connect(node.port).expect("the node answers").call(words)
}

fn wait_for(what: &str, mut holds: impl FnMut() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < PATIENCE, "{what} does not come");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn info(node: &Node, field: &str) -> String {
    let text = call(node, &["INFO", "replication"]).text();
    let line = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    line.unwrap_or_default().trim().to_owned()
}

fn wait_until_follows(replica: &Node, master: &Node) {
    // A node never sends a reply that shows data which are just being replaced. It closes the connection
    // instead.
    let digest = |node: &Node| Client::connect(node.port).ok()?.try_call(&["DEBUG", "DIGEST"]).ok();
    wait_for("a replica that holds what its master holds", || {
        info(replica, "master_link_status") == "up"
            && digest(master).is_some_and(|of_master| digest(replica) == Some(of_master))
    });
}

fn replicaof(replica: &Node, master: &Node) -> Reply {
    call(replica, &["REPLICAOF", "127.0.0.1", &master.port.to_string()])
}

fn fill(node: &Node, prefix: &str, count: usize) {
    let mut client = Client::connect(node.port).expect("the node answers");
    for number in 0..count {
        let key = format!("{prefix}{number}");
        assert!(client.call(&["SET", &key, "value"]).is_ok());
        client.call(&["RPUSH", &format!("list{prefix}"), &key]);
    }
}

#[test]
fn replicaof_copies_the_master_and_follows_it_until_replicaof_no_one() {
    let Pair { one, two, _directory } = pair(|_| Vec::new());
    fill(&one, "before", 300);
    fill(&two, "own", 10);
    // Both commands come in one packet. If the write right behind REPLICAOF were accepted, it would be
    // acknowledged and then thrown away.
    let mut client = Client::connect(two.port).expect("the node answers");
    let follow = encode(&["REPLICAOF", "127.0.0.1", &one.port.to_string()]);
    client.send_raw(&[follow, encode(&["SET", "key", "value"])].concat()).expect("sent");
    assert!(client.read().expect("an answer").is_ok());
    let write = client.read().expect("an answer");
    assert!(write.is_error_code("READONLY"), "a write right behind REPLICAOF: {write}");
    wait_until_follows(&two, &one);
    assert_eq!(call(&two, &["EXISTS", "own1"]), Reply::Integer(0), "REPLICAOF replaces the data");
    fill(&one, "after", 300);
    assert_eq!(call(&one, &["WAIT", "1", "5000"]), Reply::Integer(1));
    wait_until_follows(&two, &one);
    assert_eq!(call(&two, &["GET", "after299"]), Reply::Bulk(b"value".to_vec()), "without READONLY");
    assert!(call(&two, &["SET", "key", "value"]).is_error_code("READONLY"));
    assert_eq!(info(&two, "master_port"), one.port.to_string());
    assert!(info(&one, "slave0").contains(&format!("port={}", two.port)), "{}", info(&one, "slave0"));
    let again = replicaof(&two, &one);
    assert_eq!(again, Reply::Simple("OK Already connected to specified master".into()));

    // Again in one packet: once REPLICAOF NO ONE is answered, writes are accepted.
    let mut client = Client::connect(two.port).expect("the node answers");
    let lead = encode(&["REPLICAOF", "NO", "ONE"]);
    client.send_raw(&[lead, encode(&["SET", "mine", "value"])].concat()).expect("sent");
    for _ in 0..2 {
        let answer = client.read().expect("an answer");
        assert!(answer.is_ok(), "{answer}");
    }
    assert_eq!(info(&two, "role"), "master");
    assert_eq!(call(&one, &["EXISTS", "mine"]), Reply::Integer(0));
    // The data of the two have diverged. What only the new replica had is removed.
    fill(&one, "elsewhere", 5);
    assert!(replicaof(&one, &two).is_ok());
    wait_until_follows(&one, &two);
    assert_eq!(call(&one, &["EXISTS", "mine", "elsewhere1"]), Reply::Integer(1));
    assert_eq!(call(&one, &["EXISTS", "before1", "after1"]), Reply::Integer(2));
}

/// A master and its replica, which has all.
fn following_pair() -> Pair {
    let directory = tempfile::tempdir().expect("a temporary directory");
    // With the default `repl-timeout` a stopped replica stays connected during the test.
    let [one, two] = ["one", "two"].map(|name| start(&directory.path().join(name), &["--io-threads", "2"]));
    let pair = Pair { one, two, _directory: directory };
    assert!(call(&pair.one, &["SET", "before", "value"]).is_ok());
    assert!(replicaof(&pair.two, &pair.one).is_ok());
    wait_until_follows(&pair.two, &pair.one);
    pair
}

fn wait_for_failover_state(node: &Node, state: &str) {
    wait_for(state, || info(node, "master_failover_state") == state);
}

#[test]
fn failover_loses_no_acknowledged_write_and_takes_all_replicas_along() {
    let Pair { one, two, _directory: directory } = following_pair();
    let three = start(&directory.path().join("three"), &[]);
    assert!(replicaof(&three, &one).is_ok());
    let mut total = 0_i64;
    for (master, successor) in [(&one, &two), (&two, &one)] {
        wait_until_follows(successor, master);
        wait_until_follows(&three, master);
        let write = || {
            let mut client = master.client();
            assert!(client.call(&["CLIENT", "CAPA", "redirect"]).is_ok());
            let replies = std::iter::repeat_with(|| client.call(&["INCR", "count"])).enumerate();
            let mut refusals = replies.filter(|(_, reply)| !matches!(reply, Reply::Integer(_)));
            let (acknowledged, refusal) = refusals.next().expect("the replies have no end");
            assert_eq!(refusal, Reply::Error(format!("REDIRECT 127.0.0.1:{}", successor.port)));
            acknowledged as i64
        };
        total += std::thread::scope(|scope| {
            let writers = [(); 4].map(|()| scope.spawn(write));
            wait_for("writes", || call(master, &["INCRBY", "count", "0"]).integer() > total + 100);
            assert!(call(master, &["FAILOVER", "TO", "127.0.0.1", &successor.port.to_string()]).is_ok());
            writers.map(|writer| writer.join().expect("the writer ends")).iter().sum::<i64>()
        });
        assert_eq!(call(successor, &["INCRBY", "count", "0"]), Reply::Integer(total));
        assert_eq!(info(master, "master_failover_state"), "no-failover");
        wait_for("the other replica", || info(&three, "master_port") == successor.port.to_string());
    }
    assert!(call(&one, &["SET", "last", "value"]).is_ok());
    wait_until_follows(&two, &one);
    wait_until_follows(&three, &one);
}

#[test]
fn a_failover_waits_for_its_replica_until_its_timeout_or_until_it_is_aborted() {
    let Pair { one, two, _directory } = following_pair();
    assert!(call(&one, &["FAILOVER", "TO", "127.0.0.1", "1"]).is_error_code("ERR"));
    assert!(call(&one, &["FAILOVER", "FORCE"]).is_error_code("ERR"));
    two.signal(libc::SIGSTOP);
    two.wait_until_stopped();
    assert!(call(&one, &["SET", "unreplicated", "value"]).is_ok());
    assert!(call(&one, &["FAILOVER"]).is_ok());
    assert_eq!(info(&one, "master_failover_state"), "waiting-for-sync");
    assert!(call(&one, &["FAILOVER"]).is_error_code("ERR"));
    assert!(replicaof(&one, &two).is_error_code("ERR"));
    let mut held = one.client();
    held.send(&["SET", "held", "value"]).expect("sent");
    wait_for("the write waits", || !call(&one, &["CLIENT", "LIST", "FLAGS", "b"]).text().is_empty());
    assert_eq!(call(&one, &["EXISTS", "held"]), Reply::Integer(0));
    assert!(call(&one, &["FAILOVER", "ABORT"]).is_ok());
    assert!(held.read().expect("an answer").is_ok());

    assert!(call(&one, &["FAILOVER", "TIMEOUT", "20"]).is_ok());
    assert!(call(&one, &["SET", "after", "value"]).is_ok(), "this node is still the master");
    two.signal(libc::SIGCONT);
    wait_until_follows(&two, &one);
}

#[test]
fn a_forced_failover_does_not_wait_for_its_replica_beyond_the_timeout() {
    let Pair { one, two, _directory } = following_pair();
    two.signal(libc::SIGSTOP);
    two.wait_until_stopped();
    assert!(call(&one, &["SET", "unreplicated", "value"]).is_ok());
    let port = two.port.to_string();
    assert!(call(&one, &["FAILOVER", "TO", "127.0.0.1", &port, "FORCE", "TIMEOUT", "20"]).is_ok());
    wait_for_failover_state(&one, "failover-in-progress");
    two.signal(libc::SIGCONT);
    wait_for_failover_state(&one, "no-failover");
    assert!(call(&two, &["SET", "after", "value"]).is_ok());
    wait_until_follows(&one, &two);
}

#[test]
fn a_replica_that_starts_as_a_master_does_not_mix_its_records_with_those_of_its_master() {
    let Pair { one, mut two, _directory } = following_pair();
    two.kill();
    assert!(call(&one, &["SET", "b", "1"]).is_ok());
    two.start();
    // The first record is as long as the other node's, so that the logs seem to fit together.
    for key in ["c", "d"] {
        assert!(call(&two, &["SET", key, "1"]).is_ok());
    }
    assert!(replicaof(&one, &two).is_ok());
    wait_until_follows(&one, &two);
}

#[test]
fn a_master_that_starts_on_an_older_directory_does_not_mix_its_records_with_those_that_its_replica_has() {
    let Pair { mut one, mut two, _directory: directory } = following_pair();
    let older = directory.path().join("older");
    assert!(one.terminate().success());
    let copied = std::process::Command::new("cp").arg("-a").arg(one.directory()).arg(&older).status();
    assert!(copied.expect("cp runs").success());
    one.start();
    assert!(call(&one, &["SET", "b", "1"]).is_ok());
    wait_until_follows(&two, &one);
    two.signal(libc::SIGSTOP);
    one.kill();
    std::fs::remove_dir_all(one.directory()).expect("it can be removed");
    std::fs::rename(older, one.directory()).expect("it can be moved");
    one.start();
    // The first record is as long as the one that only the replica has, so that the logs seem to fit
    // together.
    for key in ["c", "d"] {
        assert!(call(&one, &["SET", key, "1"]).is_ok());
    }
    two.signal(libc::SIGCONT);
    wait_until_follows(&two, &one);
    assert!(two.terminate().success());
    // Where it is depends on which of the two epochs has the higher random number.
    let dumps = ["wal/set-aside", "set-aside"].map(|folder| {
        let dump = std::process::Command::new(BINARY)
            .args(["wal", "dump"])
            .arg(two.directory().join(folder))
            .output();
        holdfast_tests::cluster::text_of(&dump.expect("the tool runs"))
    });
    assert!(dumps.concat().contains("\"b\""), "the write is not kept: {dumps:?}");
}

#[test]
fn the_roles_after_a_failover_and_config_rewrite_survive_a_restart() {
    let Pair { mut one, mut two, _directory: directory } = following_pair();
    let texts = [String::new(), format!("replicaof 127.0.0.1 {}\n", one.port)];
    for (node, text) in [&mut one, &mut two].into_iter().zip(texts) {
        let file = directory.path().join(format!("{}.conf", node.port));
        std::fs::write(&file, text).expect("the file can be written");
        node.set_config(file.to_str().expect("a plain name"));
        node.kill();
        node.start();
    }
    assert!(call(&one, &["SET", "restarted", "value"]).is_ok());
    wait_until_follows(&two, &one);
    wait_for("FAILOVER to be taken", || call(&one, &["FAILOVER"]).is_ok());
    wait_until_follows(&one, &two);
    for node in [&mut two, &mut one] {
        assert!(call(node, &["CONFIG", "REWRITE"]).is_ok());
        node.kill();
        node.start();
    }
    assert!(call(&two, &["SET", "after", "value"]).is_ok());
    wait_until_follows(&one, &two);
}

#[test]
fn a_failover_passes_over_a_replica_that_has_everything_but_hangs() {
    let Pair { one, two, _directory: directory } = following_pair();
    let three = start(&directory.path().join("three"), &[]);
    assert!(replicaof(&three, &one).is_ok());
    wait_until_follows(&three, &one);
    assert_eq!(call(&one, &["WAIT", "2", "0"]), Reply::Integer(2));
    let two_is_first = info(&one, "slave0").contains(&format!("port={},", two.port));
    let (hanging, living) = if two_is_first { (&two, &three) } else { (&three, &two) };
    hanging.signal(libc::SIGSTOP);
    hanging.wait_until_stopped();
    assert!(call(&one, &["FAILOVER"]).is_ok());
    wait_for_failover_state(&one, "no-failover");
    // It leads when its new epoch is on its disk.
    wait_for("the living replica to lead", || info(living, "role") == "master");
    hanging.signal(libc::SIGCONT);
}

#[test]
fn a_replica_that_was_a_master_for_a_while_follows_its_old_master_again() {
    let Pair { one, two, _directory } = pair(|_| Vec::new());
    fill(&one, "before", 20);
    assert!(replicaof(&two, &one).is_ok());
    wait_until_follows(&two, &one);
    assert!(call(&two, &["REPLICAOF", "NO", "ONE"]).is_ok());
    assert!(call(&two, &["SET", "mine", "value"]).is_ok());
    fill(&one, "after", 20);
    assert!(replicaof(&two, &one).is_ok());
    wait_until_follows(&two, &one);
    assert_eq!(call(&two, &["EXISTS", "mine", "before1", "after1"]), Reply::Integer(2));
}

#[test]
fn a_configured_replica_follows_its_master_again_after_a_kill() {
    let Pair { mut one, two, _directory } =
        pair(|port| vec!["--replicaof".into(), "127.0.0.1".into(), port.to_string()]);
    fill(&one, "before", 200);
    wait_until_follows(&two, &one);
    one.kill();
    wait_for("a link that is down", || info(&two, "master_link_status") == "down");
    assert_eq!(call(&two, &["GET", "before1"]), Reply::Bulk(b"value".to_vec()), "it must serve what it has");
    one.start();
    fill(&one, "after", 200);
    wait_until_follows(&two, &one);
    let text = call(&one, &["INFO", "stats"]).text();
    assert!(text.contains("sync_full:0"), "the replica took a full copy: {text}");
}

#[test]
fn a_replica_comes_from_the_address_that_bind_source_addr_names() {
    let Pair { one, two, _directory } = pair(|_| vec!["--bind-source-addr".into(), "127.0.0.2".into()]);
    let seen = || info(&one, "slave0");
    assert!(replicaof(&two, &one).is_ok());
    wait_for("a replica from 127.0.0.2", || seen().starts_with("ip=127.0.0.2,"));
    assert!(call(&two, &["REPLICAOF", "NO", "ONE"]).is_ok());
    assert!(call(&two, &["CONFIG", "SET", "bind-source-addr", "127.0.0.3"]).is_ok());
    assert!(replicaof(&two, &one).is_ok());
    wait_for("a replica from 127.0.0.3", || seen().starts_with("ip=127.0.0.3,"));
}

#[test]
fn two_nodes_that_get_replicaof_each_other_keep_their_data() {
    let Pair { one, two, _directory } = pair(|_| Vec::new());
    call(&one, &["SET", "of", "one"]);
    call(&two, &["SET", "of", "two"]);
    std::thread::scope(|scope| {
        scope.spawn(|| replicaof(&one, &two));
        scope.spawn(|| replicaof(&two, &one));
    });
    // Both may have become replicas. Or one was quicker, and the other has copied it.
    wait_for("a node that has become a replica", || {
        info(&one, "role") == "slave" || info(&two, "role") == "slave"
    });
    std::thread::sleep(Duration::from_millis(1500));
    for node in [&one, &two] {
        call(node, &["REPLICAOF", "NO", "ONE"]);
        assert_ne!(call(node, &["GET", "of"]), Reply::Null);
    }
}

#[test]
fn a_former_replicaof_replica_does_not_start_in_cluster_mode() {
    let directories = [(); 2].map(|()| tempfile::tempdir().expect("a temporary directory"));
    let master = start(directories[0].path(), &[]);
    let mut node = start(directories[1].path(), &[]);
    let mut client = node.client();
    assert!(client.call(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]).is_ok());
    wait_for("a link that is up", || info(&node, "master_link_status") == "up");
    assert!(client.call(&["REPLICAOF", "NO", "ONE"]).is_ok());
    wait_for("a master", || client.call(&["SET", "k", "v"]).is_ok());
    drop(client);
    node.terminate();
    node.add_options(&["--cluster-enabled", "yes"]);
    node.spawn();
    assert!(!node.wait().success());
    assert!(node.log().contains("holdfast import"), "{}", node.log());
}

#[test]
fn replicaof_refuses_wrong_ports_and_gets_no_data_without_the_secret() {
    let Pair { one, two, _directory } = pair(|_| vec!["--cluster-secret".into(), "other".into()]);
    assert!(call(&one, &["REPLICAOF", "127.0.0.1", "0"]).to_string().contains("Invalid master port"));
    assert!(call(&one, &["REPLICAOF", "127.0.0.1", "70000"]).to_string().contains("Invalid master port"));
    // A replica that does not know the secret gets nothing.
    assert!(replicaof(&one, &two).is_ok());
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(info(&one, "master_link_status"), "down");
    assert_eq!(info(&one, "role"), "slave");
}

#[test]
fn a_node_that_becomes_a_replica_survives_a_transaction_on_expired_keys() {
    const KEYS: usize = 20_000;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let node = Node::started(BINARY, directory.path(), &["--io-threads", "2"]);
    assert!(call(&node, &["DEBUG", "SET-ACTIVE-EXPIRE", "0"]).is_ok());
    for delay_ms in [1, 2, 4, 8, 16, 32] {
        let mut client = Client::connect(node.port).expect("the node answers");
        let for_each_key = |client: &mut Client, request: &dyn Fn(&str) -> Vec<u8>| {
            let requests: Vec<u8> = (0..KEYS).flat_map(|number| request(&format!("key{number}"))).collect();
            client.send_raw(&requests).expect("sent");
            (0..KEYS).for_each(|_| drop(client.read().expect("an answer")));
        };
        for_each_key(&mut client, &|key| encode(&["SET", key, "value", "PX", "1"]));
        assert!(client.call(&["MULTI"]).is_ok());
        // RPUSH to a key with an expired string: the node has to delete the string before it makes the list.
        for_each_key(&mut client, &|key| encode(&["RPUSH", key, "value"]));
        client.send_raw(&encode(&["EXEC"])).expect("sent");
        std::thread::sleep(Duration::from_millis(delay_ms));
        assert!(call(&node, &["REPLICAOF", "127.0.0.1", "1"]).is_ok());
        assert!(call(&node, &["PING"]).is_pong());
        assert!(call(&node, &["REPLICAOF", "NO", "ONE"]).is_ok());
        wait_for("a master", || call(&node, &["FLUSHALL"]).is_ok());
    }
}

#[test]
fn without_a_cluster_secret_no_node_follows_and_its_log_says_so() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let master = Node::started(BINARY, &directory.path().join("master"), &["--requirepass", "known"]);
    assert!(std::net::TcpStream::connect(("127.0.0.1", master.port + 10_000)).is_err());
    let options = ["--masterauth", "known", "--replicaof", "127.0.0.1", &master.port.to_string()];
    let replica = Node::started(BINARY, &directory.path().join("replica"), &options);
    wait_for("the advice", || replica.log().contains("this node has no cluster-secret"));
    assert_eq!(info(&replica, "master_link_status"), "down");
}

/// Whether the server flags the command as a write. A command that the server does not know changes nothing.
fn is_write(client: &mut Client, name: &str) -> bool {
    match client.call(&["COMMAND", "INFO", name]).array().into_iter().next() {
        Some(Reply::Array(row)) => {
            row[2].clone().array().iter().any(|flag| *flag == Reply::Simple("write".into()))
        }
        _ => false,
    }
}

#[test]
fn commands_without_the_write_flag_change_nothing_on_a_replica() {
    /// Commands that are not tried. They change the node's role or settings, end the node, or leave a client
    /// without answers that it can read.
    const NOT_ASKED: [&str; 9] = [
        "shutdown",
        "replicaof",
        "slaveof",
        "config|set",
        "client|reply",
        "client|pause",
        "quit",
        "sync",
        "psync",
    ];
    let Pair { one, two, _directory } = pair(|_| Vec::new());
    let mut filling = Client::connect(one.port).expect("the node answers");
    for words in [
        "SET string abc",
        "SET number 10 EX 100000",
        "RPUSH list a b 1 7 a",
        "SADD set a b 1 7",
        "ZADD zset 1 a 2 b 3 7",
        "HSET hash a 1 b 2 7 x",
    ] {
        filling.call(&words.split(' ').collect::<Vec<_>>());
    }
    assert!(replicaof(&two, &one).is_ok());
    wait_until_follows(&two, &one);
    let state = || (call(&two, &["DEBUG", "DIGEST"]).text(), info(&two, "slave_repl_offset"));
    let before = state();
    let (mut any, mut asked, mut answered) = (AnyCommand::new(1), 0, 0);
    for name in any.names() {
        if NOT_ASKED.contains(&name) || is_write(&mut Client::connect(two.port).expect("it answers"), name) {
            continue;
        }
        asked += 1;
        let mut is_answered = false;
        for round in 0..30 {
            let request = any.request(name);
            let mut client = Client::connect(two.port).expect("the replica answers");
            client.set_patience(Duration::from_secs(20));
            let in_transaction = round % 5 == 0;
            if in_transaction {
                client.call(&["MULTI"]);
            }
            // Some commands end the connection.
            let mut reply = client.try_call(&request);
            if in_transaction {
                reply = client.try_call(&["EXEC"]);
            }
            is_answered |= !in_transaction && reply.is_ok_and(|reply| !matches!(reply, Reply::Error(_)));
            assert_eq!(state(), before, "{request:?} changed the replica");
        }
        answered += usize::from(is_answered);
    }
    println!("{asked} commands asked, {answered} of them answered");
    assert!(
        answered > 80,
        "{answered} of {asked} commands were answered, the arguments of the others are wrong"
    );
    assert!(call(&one, &["SET", "string", "after"]).is_ok());
    wait_until_follows(&two, &one);
}

#[test]
fn a_script_that_has_written_continues_when_the_replicas_disconnect() {
    let Pair { one, mut two, _directory } =
        pair(|port| vec!["--replicaof".into(), "127.0.0.1".into(), port.to_string()]);
    wait_until_follows(&two, &one);
    let settings = ["min-replicas-to-write", "1", "busy-reply-threshold", "60000"];
    assert!(call(&one, &[&["CONFIG", "SET"], &settings[..]].concat()).is_ok());
    let script = "redis.call('SET', 'a', 'new')
        while not string.find(redis.call('INFO', 'replication'), 'connected_slaves:0') do end
        return redis.call('SET', 'b', 'new')";
    let mut client = Client::connect(one.port).expect("the node answers");
    client.send(&["EVAL", script, "0"]).expect("sent");
    wait_for("the script's first write", || {
        // No answer comes if this client has the same worker as the script.
        let mut other = Client::connect(one.port).expect("the node accepts clients");
        other.set_patience(Duration::from_secs(2));
        let statistics = other.try_call(&["INFO", "commandstats"]);
        statistics.is_ok_and(|text| text.text().contains("cmdstat_set:"))
    });
    two.kill();
    assert_eq!(client.read().expect("an answer"), Reply::Simple("OK".into()));
    assert_eq!(
        call(&one, &["MGET", "a", "b"]).array(),
        [Reply::Bulk("new".into()), Reply::Bulk("new".into())]
    );
    assert!(call(&one, &["SET", "a", "newer"]).is_error_code("NOREPLICAS"));
}

#[test]
fn client_unblock_ends_a_wait_for_replicas() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let node = Node::started(BINARY, directory.path(), &[]);
    let mut client = node.client();
    let id = client.call(&["CLIENT", "ID"]).integer().to_string();
    for (how, answer) in [("ERROR", "UNBLOCKED client unblocked via CLIENT UNBLOCK"), ("TIMEOUT", "0")] {
        client.send(&["WAIT", "1", "0"]).expect("sent");
        wait_for("the wait to begin", || call(&node, &["CLIENT", "UNBLOCK", &id, how]).integer() == 1);
        let reply = client.read().expect("an answer").to_string();
        assert!(reply.contains(answer), "{how}: {reply}");
    }
    assert_eq!(call(&node, &["CLIENT", "UNBLOCK", &id]).integer(), 0, "no client waits");
    let errors = call(&node, &["INFO", "errorstats"]).text();
    assert!(errors.contains("errorstat_UNBLOCKED:count=1"), "{errors}");
}

#[test]
fn replicaof_of_a_redis_server_says_what_to_use_instead() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let node = Node::started(BINARY, &directory.path().join("node"), &[]);
    for (number, peer) in holdfast_tests::peers::newest().iter().enumerate() {
        for options in [&[][..], &["--requirepass", "secret"]] {
            let mut other =
                Node::of_program(&peer.command(), &directory.path().join(number.to_string()), options);
            other.start();
            let reply = replicaof(&node, &other).flat();
            assert!(reply.contains("holdfast import --from"), "{peer} {options:?}: {reply}");
        }
    }
    assert_eq!(info(&node, "role"), "master");
}

#[test]
fn a_replica_says_for_how_long_its_master_has_been_silent() {
    let pair = pair(|port| {
        ["--repl-timeout", "600", "--replicaof", "127.0.0.1", &port.to_string()].map(str::to_owned).into()
    });
    wait_until_follows(&pair.two, &pair.one);
    pair.one.signal(libc::SIGSTOP);
    wait_for("a silence", || {
        info(&pair.two, "master_last_io_seconds_ago").parse().is_ok_and(|seconds: i64| seconds >= 2)
    });
    pair.one.signal(libc::SIGCONT);
    wait_for("its end", || info(&pair.two, "master_last_io_seconds_ago") == "0");
}
