//! The archive of a replica set: restore, undo and backups, with all that a replica set can hold.

use holdfast_harness::client::Client;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use super::SUITE;
use crate::tool::tool;

/// What a node has of the keys, the partitioned set and the function.
fn contents(client: &mut Client) -> [String; 4] {
    [
        &["SELECT 3", "MGET a b"][..],
        &["SELECT 15", "LRANGE jobs 0 -1"],
        &["SELECT 0", "ZRANK board m299"],
        &["FCALL one 0"],
    ]
    .map(|lines| client.run_all(lines).flat())
}

#[test]
fn a_past_moment_comes_back_after_a_failover_whichever_member_is_named() {
    let root = tempfile::tempdir_in(SUITE.target).unwrap();
    let root = root.path().display();
    let options = ["--archive", &format!("file://{root}/archive"), "--archive-delay", "1"];
    let mut set = ReplicaSet::formed_with_witness(SUITE, "past", &options);
    let [first, _, witness]: [String; 3] = set.addresses().try_into().unwrap();
    let mut client = set.client(0);
    let library = "#!lua name=shop\nredis.register_function('one', function() return 1 end)";
    assert_eq!(client.call(&["FUNCTION", "LOAD", library]).text(), "shop");
    let members: String = (0..300).map(|number| format!(" {number} m{number}")).collect();
    client.run_all(&[
        "HF.ZPARTITION board",
        &format!("ZADD board{members}"),
        "ACL SETUSER app on >pw ~* +@all",
    ]);
    client.run_all(&["SELECT 3", "MULTI", "MSET a 1 b 1", "SELECT 15", "RPUSH jobs x y", "EXEC"]);
    let token = client.run_all(&["HF.LOCK lock first PX 600000"]).integer();
    client.run_all(&[&format!("HF.FENCED lock {token} RPUSH jobs z")]);
    let then = contents(&mut client);
    assert_eq!(then, ["1 1", "x y z", "299", "1"]);
    set.client(2).run_all(&["AUTH app pw"]);
    tool(&format!("restore-point then --node {witness}")).unwrap();
    tool(&format!("backup file://{root}/backup --node {}", set.service_address(1))).unwrap();

    set.kill9(0);
    set.wait_until_promoted(1);
    set.restart(0);
    set.wait_caught_up(1, 0);
    let mut client = set.service_client(2);
    assert_eq!(contents(&mut client), then);
    client.run_all(&["SELECT 15", &format!("HF.FENCED lock {token} SET fenced 1")]);
    client.run_all(&["SELECT 3", "MSET a 2 b 2", "FLUSHALL"]);
    let diff = tool(&format!("wal diff --limit 0 --node {witness}")).unwrap();
    let below = diff.lines().skip_while(|line| !line.contains("FLUSHALL")).nth(1);
    tool(below.and_then(|line| line.split_once("to undo it: holdfast ")).expect(&diff).1).unwrap();
    assert_eq!(contents(&mut client), ["2 2", "x y z", "299", "1"]);

    client.run_all(&["FUNCTION FLUSH", "DEL board", "ACL DELUSER app"]);
    tool(&format!("restore --until then --replace --into {first}")).unwrap();
    assert_eq!(contents(&mut client), then);
    tool(&format!("restore --until then --users --into {first}")).unwrap();
    set.client(1).run_all(&["AUTH app pw"]);
    client.run_all(&["SELECT 3", "DEL a"]);
    tool(&format!("restore --until then --into {}", set.service_address(2))).unwrap();
    assert_eq!(contents(&mut client), then);
    assert!(tool(&format!("wal history a --node {first}")).unwrap().contains("in database 3"));

    tool(&format!("restore --archive file://{root}/backup --dir {root}/old")).unwrap();
    let old = Node::started(SUITE.binary, format!("{root}/old").as_ref(), &[]);
    assert_eq!(contents(&mut old.client()), then);
    set.wait_until("status to find nothing", TIMEOUT, || {
        tool(&format!("status --port {}", set.nodes[2].port)).err()
    });
}

#[test]
fn keys_above_the_limits_for_clients_are_restored_although_the_named_master_is_killed() {
    let root = tempfile::tempdir_in(SUITE.target).unwrap();
    let backup = format!("file://{}", root.path().display());
    let limits = ["--proto-max-bulk-len", "1mb", "--client-query-buffer-limit", "1mb"];
    let mut set = ReplicaSet::formed_with_witness(SUITE, "large", &limits);
    let fill = "for i = 1, 1500 do local v = string.rep('x', 1000) .. i redis.call('RPUSH', 'l', v) redis.call('SADD', 's', v) \
        redis.call('ZADD', 'z', i, v) redis.call('HSET', 'h', i, v) redis.call('XADD', 'x', i, 'f', v) redis.call('SET', i, v) end \
        local long = string.rep('y', 1500000) redis.call('SET', 't', long, 'EX', 9000) redis.call('RPUSH', 'l', long) return 0";
    assert_eq!(set.client(0).call(&["EVAL", fill, "0"]).integer(), 0);
    let contents = |mut client: Client| {
        [
            "DBSIZE",
            "LRANGE l 0 -1",
            "SORT s ALPHA",
            "ZRANGE z 0 -1",
            "HLEN h",
            "XRANGE x - +",
            "GET t",
            "PEXPIRETIME t",
        ]
        .map(|line| client.run_all(&[line]).flat())
    };
    let (then, named) = (contents(set.client(0)), set.service_address(0));
    tool(&format!("backup {backup} --node {named}")).unwrap();
    set.client(0).run_all(&["FLUSHALL"]);
    let restore = std::thread::spawn(move || tool(&format!("restore --archive {backup} --into {named}")));
    wait_for("the first piece", TIMEOUT, || {
        Some(set.client(0).run_all(&["INFO commandstats"]).flat())
            .filter(|stats| !stats.contains("hf.restore"))
    });
    set.kill9(0);
    restore.join().unwrap().unwrap();
    set.wait_until_promoted(1);
    assert!(contents(set.service_client(1)) == then);
}
