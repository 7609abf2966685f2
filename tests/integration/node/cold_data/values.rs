//! Whole values are on disk when memory is short.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster::ClusterUnderTest;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use super::{MB, SUITE, for_each_number, wait_for_field};
use crate::BINARY;
use crate::slot_migration::migrations::{move_slots, two_masters};
use crate::standby::support::Service;
use crate::tool::{assert_has, tool};

const OPTIONS: [&str; 4] = ["--maxmemory", "12mb", "--maxdata", "100mb"];
/// With their values, these keys take five times `maxmemory`.
const KEYS: u64 = 15_000;
const SET: &str = "redis.call('SET', 'key' .. i, v)";
const CHECK: &str = "assert(redis.call('GET', 'key' .. i) == v)";

fn assert_within_maxmemory(client: &mut Client) {
    let bytes =
        ["used_data_fixed", "used_data_movable", "cold_cached_bytes"].map(|name| client.info::<u64>(name));
    assert!(bytes.iter().sum::<u64>() < 14 * MB, "{bytes:?}");
}

#[test]
fn keys_of_five_times_maxmemory_outlast_a_start_with_less_memory_and_leave_the_disk_when_they_expire() {
    let mut node = Node::temporary(BINARY, &["--maxmemory", "200mb", "--maxdata", "200mb"]);
    let mut client = node.client();
    for_each_number(&mut client, KEYS / 2, SET);
    client.run_all(&["SAVE"]);
    for_each_number(&mut client, KEYS, SET);
    assert_eq!(client.info::<u64>("used_data_cold"), 0);
    node.kill();
    node.add_options(&OPTIONS);
    node.start();
    let mut client = node.client();
    assert_within_maxmemory(&mut client);
    for_each_number(&mut client, KEYS, CHECK);
    assert_within_maxmemory(&mut client);
    // What is in memory could be moved, so it is no reason for a warning.
    wait_for_field(&mut client, "used_data_fixed", |bytes| (5 * MB..7 * MB).contains(&bytes));

    let mget = Vec::from_iter(["MGET".to_owned()].into_iter().chain((1..=KEYS).map(|it| format!("key{it}"))));
    assert_has(&client.call(&mget).flat(), &["OOM", "in smaller parts"]);
    let in_one_script = format!(
        "for i = 1, {KEYS} do redis.call('STRLEN', 'key' .. i) end return redis.call('INFO', 'cold')"
    );
    let info = client.call(&["EVAL", &in_one_script, "0"]).text();
    assert!(
        holdfast_harness::client::field(&info, "cold_cached_bytes").unwrap().parse::<u64>().unwrap()
            < 12 * MB
    );

    for_each_number(&mut client, KEYS, "redis.call('PEXPIRE', 'key' .. i, 1)");
    wait_for_field(&mut client, "cold_file_bytes", |bytes| bytes == 0);
    wait_for_field(&mut client, "cold_cached_bytes", |bytes| bytes == 0);
}

#[test]
fn writes_are_refused_when_the_keys_alone_fill_the_memory() {
    let node = Node::temporary(BINARY, &["--maxmemory", "6mb", "--maxdata", "100mb"]);
    let mut client = node.client();
    let script = "for i = 1, 1000 do redis.call('SET', ARGV[1] .. ':' .. i, string.rep('x', 300)) end";
    let refusal = (0..100)
        .map(|round| client.call(&["EVAL", script, "0", &round.to_string()]))
        .find(|it| *it != Reply::Null);
    assert_has(&refusal.unwrap().flat(), &["OOM", "maxmemory"]);
    assert!(client.info::<u64>("used_data_cold") > 2 * MB);
    assert_eq!(client.say("STRLEN 0:1"), "300");
}

#[test]
fn an_index_is_built_over_cold_documents_and_follows_their_changes() {
    let node = Node::temporary(BINARY, &OPTIONS);
    let mut client = node.client();
    let count = KEYS / 2;
    let set = r#"redis.call('JSON.SET', 'doc' .. i, '$', '{"n":' .. i .. ',"text":"' .. v .. '"}')"#;
    for_each_number(&mut client, count, set);
    client.run_all(&["FT.CREATE index ON JSON PREFIX 1 doc SCHEMA $.n AS n NUMERIC"]);
    assert_eq!(
        client.call(&["FT.SEARCH", "index", "*", "LIMIT", "0", "0"]).array()[0].integer(),
        count as i64
    );
    let change = "if i % 2 == 0 then redis.call('DEL', 'doc' .. i) else redis.call('JSON.NUMINCRBY', 'doc' .. i, '$.n', 100000) end";
    for_each_number(&mut client, count, change);
    let check =
        "local found = redis.call('FT.SEARCH', 'index', '@n:[' .. 100000 + i .. ' ' .. 100000 + i .. ']')
        assert(found[1] == i % 2 and (i % 2 == 0 or found[3][2]:find(v, 1, true)))";
    for_each_number(&mut client, 500, check);
    assert!(client.info::<u64>("used_data_cold") > 5 * MB);
    assert_within_maxmemory(&mut client);
}

#[test]
fn a_reader_thread_fetches_a_large_value_even_for_a_client_that_has_closed_its_side() {
    let node = Node::temporary(BINARY, &OPTIONS);
    let mut client = node.client();
    for_each_number(&mut client, 100, "redis.call('SET', 'key' .. i, string.rep(v, 100))");
    let requests = (1..=100)
        .map(|number| format!("MULTI\r\nAPPEND key{number} !\r\nEXEC\r\nAPPEND key{} ?\r\n", 101 - number));
    let mut socket = TcpStream::connect(node.address()).unwrap();
    socket.write_all(String::from_iter(requests).as_bytes()).unwrap();
    socket.shutdown(Shutdown::Write).unwrap();
    socket.read_to_end(&mut Vec::new()).unwrap();
    assert!(client.info::<u64>("cold_waits") > 50);
    for_each_number(&mut client, 100, "assert(redis.call('STRLEN', 'key' .. i) == 400002)");
}

#[test]
fn a_new_member_copies_cold_values_under_writes_and_takes_over() {
    let mut set = ReplicaSet::formed(SUITE, "values", &OPTIONS);
    let mut client = set.client(0);
    for_each_number(&mut client, KEYS, "redis.call('HSET', 'job' .. i, 'data', v)");
    client.run_all(&["SAVE"]);
    set.kill9(1);
    std::fs::remove_dir_all(set.directory_of(1)).unwrap();
    std::fs::create_dir(set.directory_of(1)).unwrap();
    set.restart(1);
    set.join(1);
    for_each_number(&mut client, KEYS / 3, "redis.call('HINCRBY', 'job' .. i, 'attempts', i)");
    set.wait_until_settled();
    set.assert_equal_digests();
    (0..3).for_each(|member| assert_within_maxmemory(&mut set.client(member)));
    set.hand_over_to(1);
    let check = "local job = redis.call('HMGET', 'job' .. i, 'data', 'attempts') assert(job[1] == v and job[2] == tostring(i))";
    for_each_number(&mut set.client(1), KEYS / 3, check);
}

#[test]
fn a_slot_of_cold_values_migrates_to_another_shard_and_is_restored_from_a_backup() {
    let cluster = ClusterUnderTest::formed(SUITE, "moved-values", &OPTIONS);
    let slot = holdfast_harness::cluster::slot_of("{jobs}");
    let (one, other) = two_masters(&cluster, slot);
    for_each_number(&mut cluster.client(one), KEYS / 2, "redis.call('SET', '{jobs}' .. i, v)");
    move_slots(&cluster, one, other, slot, slot);
    cluster.assert_equal_digests();
    let (backup, node) = (cluster.directory().join("backup"), &cluster.addresses()[other]);
    tool(&format!("backup file://{} --node {node}", backup.display())).unwrap();
    cluster.client(other).run_all(&["FLUSHALL"]);
    tool(&format!("restore --archive file://{} --memory 8mb --into {node}", backup.display())).unwrap();
    for_each_number(&mut cluster.client(other), KEYS / 2, "assert(redis.call('GET', '{jobs}' .. i) == v)");
    (0..6).for_each(|node| assert_within_maxmemory(&mut cluster.client(node)));
}

#[test]
fn commands_that_need_no_value_read_nothing_and_others_read_each_value_once() {
    let node = Node::temporary(BINARY, &["--maxdata", "100mb"]);
    let mut client = node.client();
    // Each `K` is another key.
    let without_reads = "SET K new, SET K new XX EX 9000, SETNX K new, SETEX K 9000 new, MSET K a K b, MSETNX K a, \
        DEL K, UNLINK K, EXISTS K, TOUCH K, TYPE K, TTL K, EXPIRE K 9000, PEXPIREAT K 1, PERSIST K, MOVE K 1, \
        WATCH K, DELEX K, OBJECT IDLETIME K, MEMORY USAGE K, KEYS *, SCAN 0 TYPE hash, RANDOMKEY";
    let with_reads = [("GET K", 1), ("APPEND K more", 1), ("SET K new GET", 1), ("MGET K K", 2)];
    for_each_number(&mut client, 30, SET);
    client.run_all(&["SAVE", "CONFIG SET maxmemory 1"]);
    wait_for_field(&mut client, "used_data_cold", |bytes| bytes > 30 * 3900);
    client.run_all(&["CONFIG SET maxmemory 0"]);
    let before = client.info::<u64>("cold_reads");
    client.run_all(&["RENAME key30 {key30}new"]);
    assert_eq!(client.info::<u64>("cold_reads"), before);
    let mut keys = (1..).map(|number| format!("key{number}"));
    for (command, expected) in without_reads.split(", ").map(|command| (command, 0)).chain(with_reads) {
        let words =
            command.split(' ').map(|word| if word == "K" { keys.next().unwrap() } else { word.to_owned() });
        let before = client.info::<u64>("cold_reads");
        assert!(!matches!(client.call(&Vec::from_iter(words)), Reply::Error(_)), "{command}");
        assert_eq!(client.info::<u64>("cold_reads") - before, expected, "{command}");
    }
}

#[test]
fn a_short_transaction_that_changes_many_cold_values_fits_into_a_replica_and_into_a_start() {
    let mut set = ReplicaSet::formed(SUITE, "warming", &["--maxmemory", "16mb", "--maxdata", "200mb"]);
    let mut client = set.client(0);
    // Half of the keys share one slot.
    let key = "(i % 2 == 0 and '{one}' or '') .. i";
    for_each_number(&mut client, 250, &format!("redis.call('HSET', {key}, 'data', string.rep(v, 125))"));
    set.wait_caught_up(0, 1);
    set.client(1).run_all(&["SAVE", "MEMORY PURGE"]);
    set.nodes[1].take_peak_kib();
    let allowed_kib = set.nodes[1].resident_kib() + 55_000;
    for_each_number(&mut client, 250, &format!("redis.call('HINCRBY', {key}, 'attempts', 1)"));
    set.assert_equal_digests();
    assert!(set.nodes[1].take_peak_kib() < allowed_kib);
    set.kill9(1);
    set.restart(1);
    assert!(set.nodes[1].take_peak_kib() < allowed_kib);
}

#[test]
fn a_standby_copies_a_slot_of_five_times_maxmemory() {
    let [source, standby] = [(); 2].map(|()| Node::temporary(BINARY, &OPTIONS));
    for_each_number(&mut source.client(), KEYS, "redis.call('SET', '{jobs}' .. i, v)");
    let _service = Service::follow(&source.address().to_string(), &standby.address().to_string(), &[]);
    wait_for("the copy", TIMEOUT, || Some(standby.say("DBSIZE")).filter(|size| *size != KEYS.to_string()));
    assert_within_maxmemory(&mut standby.client());
}

#[test]
fn lowering_maxmemory_cools_values_and_evicts_none() {
    let node = Node::temporary(
        BINARY,
        &["--maxmemory", "200mb", "--maxdata", "200mb", "--maxmemory-policy", "allkeys-lru"],
    );
    let mut client = node.client();
    for_each_number(&mut client, KEYS, SET);
    client.run_all(&["CONFIG SET maxmemory 12mb", "SET one more"]);
    wait_for_field(&mut client, "used_data_cold", |bytes| bytes > 50 * MB);
    assert_eq!(client.info::<u64>("evicted_keys"), 0);
}

#[test]
fn values_that_cannot_cool_are_refused_even_within_one_script() {
    let node = Node::temporary(BINARY, &OPTIONS);
    let script = "for i = 1, 10000 do redis.call('HSET', 'large', i, string.rep('x', 4000)) end";
    assert_has(&node.client().call(&["EVAL", script, "0"]).flat(), &["OOM", "maxmemory"]);
}

#[test]
fn a_search_or_sort_that_would_return_more_than_fits_into_memory_is_refused() {
    let node = Node::temporary(BINARY, &OPTIONS);
    let mut client = node.client();
    client.run_all(&["FT.CREATE index PREFIX 1 job SCHEMA number NUMERIC"]);
    let add = "redis.call('HSET', 'job' .. i, 'number', i, 'data', string.rep(v, 25)) redis.call('RPUSH', 'ids', i)";
    for_each_number(&mut client, 600, add);
    for too_long in [
        "FT.SEARCH index * LIMIT 0 600 TIMEOUT 0",
        "SORT ids GET job*->data",
        "SORT ids BY job*->data ALPHA LIMIT 0 1",
    ] {
        assert_has(&client.say(too_long), &["OOM", "in smaller parts"]);
    }
}
