//! What a full node gives up.

use holdfast_harness::client::Client;
use holdfast_harness::process::Node;
use holdfast_test_support::wait::wait_until;

fn limit_memory(client: &mut Client, policy: &str) {
    let limit = client.info::<u64>("used_memory") - 300_000;
    assert_eq!(client.say(&format!("CONFIG SET maxmemory-policy {policy} maxmemory {limit}")), "OK");
}

#[test]
fn expired_keys_and_fields_go_before_a_key_is_evicted_or_a_write_refused() {
    let node = Node::temporary(crate::BINARY, &["--enable-debug-command", "yes"]);
    let (mut client, value) = (node.client(), "v".repeat(2000));
    assert_eq!(client.say("DEBUG SET-ACTIVE-EXPIRE 0"), "OK");
    for (policy, fill, write) in [
        ("allkeys-lru", "'set', i, ARGV[1], 'px', 1", "SET new 1"),
        ("volatile-ttl", "'set', '{tag}' .. i, ARGV[1], 'px', 1", "SET new 1"),
        ("allkeys-random", "'hsetex', 'hash' .. i, 'px', 1, 'fields', 1, i, ARGV[1]", "SET new 1"),
        ("noeviction", "'set', i, ARGV[1], 'px', 1", "MULTI;SET new 1;EXEC"),
        ("noeviction", "'set', i, ARGV[1], 'px', 1", "EVAL return(redis.call('set','new',1)) 0"),
    ] {
        client.run_all(&["CONFIG SET maxmemory 0", "FLUSHALL", "SET session 1 EX 9999"]);
        client.call(&[
            "EVAL",
            &format!("redis.call('select', 3) for i = 1, 1000 do redis.call({fill}) end"),
            "0",
            &value,
        ]);
        client.say("SET last 1 PX 2");
        wait_until("all has expired", || client.say("EXISTS last") == "0");
        limit_memory(&mut client, policy);
        client.run_all(&Vec::from_iter(write.split(';')));
        assert_eq!(client.say("EXISTS session new"), "2", "{policy}");
        assert_eq!(client.info::<u64>("evicted_keys"), 0, "{policy}");
    }
}

#[test]
fn a_large_key_makes_room_before_its_memory_is_freed() {
    let node = Node::temporary(crate::BINARY, &[]);
    let mut client = node.client();
    client.call(&["EVAL", "for i = 1, 20000 do redis.call('sadd', 'large', ('x'):rep(100) .. i) end", "0"]);
    client.say("EXPIRE large 9999");
    limit_memory(&mut client, "volatile-lru");
    (0..20).for_each(|number| assert_eq!(client.say(&format!("SET {number} 1 EX 9999")), "OK"));
    assert_eq!(client.info::<u64>("evicted_keys"), 1);
}

#[test]
fn a_stored_result_keeps_the_frequency_of_its_destination() {
    let options = ["--maxmemory-policy", "allkeys-lfu", "--lfu-log-factor", "0", "--lfu-decay-time", "0"];
    let node = Node::temporary(crate::BINARY, &options);
    let mut client = node.client();
    client.run_all(&["SADD source 1", "SET result 1"]);
    (0..50).for_each(|_| assert_eq!(client.say("TOUCH result"), "1"));
    for command in ["SUNIONSTORE result source", "ZUNIONSTORE result 1 source", "SORT source STORE result"] {
        assert_eq!(client.say(command), "1");
        assert!(client.call(&["OBJECT", "FREQ", "result"]).integer() > 50, "{command}");
    }
}

#[test]
fn a_pop_is_refused_whole_if_its_elements_in_flight_would_exceed_the_margin() {
    let node = Node::temporary(crate::BINARY, &["--maxmemory", "20mb", "--at-least-once-keys", "jobs"]);
    let mut client = node.client();
    let push = format!("RPUSH jobs{}", " j".repeat(100_000));
    client.run_all(&[&*push; 10]);
    assert!(client.call_line("LPOP jobs 1000000").is_error_code("OOM"));
    assert_eq!(client.call_line("LPOP jobs 1000").array().len(), 1000);
    assert_eq!(client.say("LLEN jobs"), "999000");
}

#[test]
fn under_an_lrm_policy_changes_keep_a_key_and_reads_do_not() {
    let node =
        Node::temporary(crate::BINARY, &["--maxmemory-policy", "allkeys-lrm", "--maxmemory-samples", "64"]);
    let mut client = node.client();
    client.run_all(&["SET set 1", "SET appended 1", "HSET hash a 1", "SET expiring 1", "SET from 1"]);
    client.call(&["SET", "read", &"v".repeat(1_000_000)]);
    wait_until("a second has passed", || client.say("OBJECT IDLETIME read") != "0");
    client.run_all(&[
        "SET set 2",
        "APPEND appended 2",
        "HSET hash b 2",
        "EXPIRE expiring 9999",
        "RENAME from to",
    ]);
    client.run_all(&["STRLEN read", "TOUCH read"]);
    assert_ne!(client.say("OBJECT IDLETIME read"), "0");
    limit_memory(&mut client, "allkeys-lrm");
    wait_until("an eviction", || client.info::<u64>("evicted_keys") > 0);
    assert_eq!(client.say("EXISTS read"), "0");
    assert_eq!(client.say("EXISTS set appended hash expiring to"), "5");
}
