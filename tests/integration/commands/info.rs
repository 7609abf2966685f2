//! The stats in INFO that exporters and dashboards use.

use holdfast_harness::client::Client;
use holdfast_harness::cluster::Suite;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::wait_until;

use crate::BINARY;

const SUITE: Suite = crate::suite("info");

fn start(options: &[&str]) -> Node {
    Node::temporary(BINARY, &[&["--wal-segment-size", "1mb"], options].concat())
}

/// Runs commands that are separated by semicolons.
fn run(client: &mut Client, commands: &str) {
    for command in commands.split("; ") {
        let reply = client.call_line(command);
        assert!(!reply.is_error_code("ERR"), "{command}: {reply}");
    }
}

/// The numbers of these fields, all from one INFO. Parts of a line, such as `avg_ttl`, count as fields.
fn stats<const N: usize>(client: &mut Client, names: [&str; N]) -> [f64; N] {
    let text = client.call(&["INFO"]).text();
    names.map(|name| {
        let value =
            text.split(['\r', '\n', ',']).find_map(|part| part.strip_prefix(name)?.strip_prefix([':', '=']));
        value
            .and_then(|value| value.parse().ok())
            .unwrap_or_else(|| panic!("INFO has no number {name}:\n{text}"))
    })
}

/// Waits until the field is above 0. `work` runs before each poll.
fn wait_for(client: &mut Client, name: &str, mut work: impl FnMut()) {
    wait_until(&format!("{name} to be above 0"), || {
        work();
        stats(client, [name])[0] > 0.0
    });
}

#[test]
fn changes_are_counted_from_the_last_checkpoint_on_also_after_a_restart() {
    const FIELDS: [&str; 3] = ["rdb_changes_since_last_save", "rdb_saves", "rdb_last_load_keys_loaded"];
    let mut node = start(&[]);
    let mut client = node.client();
    run(&mut client, "SET a 1; MSET b 1 c 1; GET a; DEL missing");
    assert_eq!(stats(&mut client, FIELDS), [3.0, 0.0, 0.0]);
    run(&mut client, "SAVE; INCR a; SET d 1");
    assert_eq!(stats(&mut client, FIELDS), [2.0, 1.0, 0.0]);
    node.kill();
    node.start();
    assert_eq!(stats(&mut node.client(), FIELDS), [2.0, 0.0, 4.0]);
}

#[test]
fn expiry_shows_in_the_average_time_to_live_and_in_the_count_of_expired_fields() {
    let node = start(&[]);
    let mut client = node.client();
    run(&mut client, "SET a 1 EX 100000; SET b 1 EX 300000; HSET h f 1 g 1 i 1; HPEXPIRE h 1 FIELDS 2 f g");
    let [ttl_ms] = stats(&mut client, ["avg_ttl"]);
    assert!((199e6..=200e6).contains(&ttl_ms), "{ttl_ms}");
    wait_for(&mut client, "expired_subkeys", || {});
    assert_eq!(stats(&mut client, ["expired_fields"]), [2.0]);
    // The cycle takes time only while keys expire.
    let mut writer = node.client();
    wait_for(&mut client, "expire_cycle_cpu_milliseconds", || {
        (0..100).for_each(|number| run(&mut writer, &format!("SET short:{number} 1 PX 1")));
    });
    run(&mut client, "CONFIG RESETSTAT");
    assert_eq!(stats(&mut client, ["expired_fields"]), [0.0]);
}

#[test]
fn the_fields_that_collectors_read_from_redis_8_and_valkey_9_have_their_values() {
    let node = start(&[]);
    let mut client = node.client();
    run(&mut client, "SET short 1 PX 1; SET key 1");
    wait_for(&mut client, "expired_keys_active", || {});
    assert!(client.call_line("RESTORE copy 0 damaged").is_error_code("ERR"));
    let names = ["dump_payload_sanitizations", "allocator_rss_ratio", "paused_timeout_milliseconds"];
    assert_eq!(stats(&mut client, names), [1.0, 1.0, 0.0]);
    run(&mut client, "CLIENT PAUSE 100000000 WRITE");
    let names = ["paused_timeout_milliseconds", "used_memory_peak_time", "server_time_usec", "lru_clock"];
    let [pause_ms, peak_at_s, now_us, lru_clock] = stats(&mut client, names);
    assert!((9e7..=1e8).contains(&pause_ms), "{pause_ms}");
    assert!(peak_at_s > 0.0 && peak_at_s <= now_us / 1e6 && lru_clock < f64::from(1 << 24));
    let text = client.call(&["INFO", "clients", "tls"]).text();
    for field in ["paused_reason:client_pause", "tls_server_cert_expires_in_seconds:0"] {
        assert!(text.contains(field), "{text}");
    }
}

#[test]
fn the_line_of_a_database_has_three_fields_until_a_field_of_a_hash_has_an_expiry_time() {
    let node = start(&[]);
    let mut client = node.client();
    run(&mut client, "HSET hash field 1");
    let text = client.call(&["INFO", "keyspace"]).text();
    assert!(text.lines().any(|line| line == "db0:keys=1,expires=0,avg_ttl=0"), "{text}");
    run(&mut client, "HEXPIRE hash 100000 FIELDS 1 field");
    assert_eq!(stats(&mut client, ["subexpiry", "keys_with_volatile_items"]), [1.0, 1.0]);
}

#[test]
fn memory_adds_up_and_time_above_maxmemory_is_counted() {
    let node = start(&[]);
    let mut client = node.client();
    run(&mut client, "SETRANGE long 9999999 x; EVAL return(1) 0");
    let names = ["used_memory", "used_memory_overhead", "used_memory_dataset", "used_memory_rss"];
    let [used, overhead, dataset, resident] = stats(&mut client, names);
    let names = ["total_system_memory", "allocator_active", "used_memory_lua"];
    let [machine, active, lua] = stats(&mut client, names);
    assert_eq!(used, overhead + dataset);
    assert!(
        dataset >= 1e7 && active > dataset && machine > resident && lua > 1e4,
        "{active} {machine} {lua}"
    );
    let report = client.call(&["MEMORY", "MALLOC-STATS"]).text();
    assert!(report.contains("committed"), "{report}");
    run(&mut client, "CONFIG SET maxmemory 5mb");
    wait_for(&mut client, "current_eviction_exceeded_time", || {});
}

#[test]
fn clients_that_watch_wait_or_listen_are_counted_with_their_keys() {
    const FIELDS: [&str; 6] = [
        "watching_clients",
        "total_watched_keys",
        "clients_in_timeout_table",
        "total_blocking_keys",
        "total_blocking_keys_on_nokey",
        "pubsub_clients",
    ];
    let node = start(&[]);
    let [mut client, mut pops, mut reads, mut listens] = [(); 4].map(|()| node.client());
    run(&mut client, "XGROUP CREATE s g $ MKSTREAM; WATCH a b c d");
    run(&mut listens, "SUBSCRIBE channel");
    pops.send(&["BLPOP", "l", "m", "1000"]).expect("sent");
    reads.send(&["XREADGROUP", "GROUP", "g", "c", "BLOCK", "0", "STREAMS", "s", ">"]).expect("sent");
    wait_for(&mut client, "clients_in_timeout_table", || {});
    wait_for(&mut client, "total_blocking_keys_on_nokey", || {});
    assert_eq!(stats(&mut client, FIELDS), [1.0, 4.0, 1.0, 3.0, 1.0, 1.0]);
    run(&mut client, "UNWATCH; RPUSH l x");
    pops.read().expect("the element");
    run(&mut pops, "PING");
    assert_eq!(stats(&mut client, FIELDS), [0.0, 0.0, 0.0, 1.0, 1.0, 1.0]);
}

#[test]
fn traffic_of_clients_and_of_replicas_is_counted() {
    let set = ReplicaSet::master_and_spare(SUITE, "traffic", &["--io-threads", "1"]);
    let (master, replica) = (&set.nodes[0], &set.nodes[1]);
    set.join(1);
    let (mut client, mut writer, value) = (master.client(), master.client(), "v".repeat(10_000));
    let mut write = || run(&mut writer, &format!("SET key {value}"));
    for name in [
        "total_reads_processed",
        "total_writes_processed",
        "instantaneous_input_kbps",
        "instantaneous_output_kbps",
        "instantaneous_output_repl_kbps",
        "used_cpu_user_main_thread",
    ] {
        wait_for(&mut client, name, &mut write);
    }
    wait_for(&mut replica.client(), "instantaneous_input_repl_kbps", &mut write);
    let [received] = stats(&mut replica.client(), ["total_net_repl_input_bytes"]);
    assert!(stats(&mut client, ["total_net_repl_output_bytes"])[0] >= received);
    wait_for(&mut replica.client(), "rdb_changes_since_last_save", &mut write);
}

#[test]
fn clients_and_scripts_that_a_limit_removes_are_counted() {
    let node = start(&["--client-query-buffer-limit", "1mb"]);
    let mut client = node.client();
    // The node may close the connection before it has read everything.
    let send_unfinished = |bytes| {
        let mut sender = node.client();
        sender.send_raw(&[&b"*1\r\n$9000000\r\n"[..], &vec![b'x'; bytes]].concat()).ok();
        sender
    };
    let _sender = send_unfinished(2 << 20);
    wait_for(&mut client, "client_query_buffer_limit_disconnections", || {});
    run(&mut client, "CONFIG SET maxmemory-clients 300kb");
    let _sender = send_unfinished(900 << 10);
    wait_for(&mut client, "evicted_clients", || {});
    run(&mut client, "CONFIG SET maxmemory-clients 0; SETRANGE long 999999 x");
    assert!(client.call(&["CONFIG", "SET", "client-output-buffer-limit", "normal 100kb 0 0"]).is_ok());
    assert!(node.client().try_call(&["GET", "long"]).is_err());
    wait_for(&mut client, "client_output_buffer_limit_disconnections", || {});
    (0..502).for_each(|number| run(&mut client, &format!("EVAL return({number}) 0")));
    run(&mut client, "AUTH nobody secret");
    assert_eq!(stats(&mut client, ["evicted_scripts", "acl_access_denied_auth"]), [2.0, 1.0]);
}

#[test]
fn client_list_counts_the_commands_and_bytes_of_each_client() {
    let node = Node::temporary(crate::BINARY, &[]);
    let mut client = node.client();
    client.send_raw(b"PING\r\nSET a 1\r\n").unwrap();
    (0..2).for_each(|_| drop(client.read().unwrap()));
    wait_until("the counts", || {
        node.say("CLIENT LIST").contains(" tot-net-in=15 tot-net-out=12 tot-cmds=2 ")
    });
}
