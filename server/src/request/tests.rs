//! Requests that run while this node's lease ends, or while its slots go to another node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_cluster::registry::change::Change;
use holdfast_ids::{SLOT_COUNT, SlotId, SlotRange};
use holdfast_protocol::command_table::CommandId;
use holdfast_protocol::resp::Protocol;
use holdfast_storage::slots::{MigrationPhase, Scratch, held_slots_walked};
use holdfast_test_support::reply::Reply;
use holdfast_test_support::wait::wait_until;

use super::Outcome;
use super::tally::note_cost;
use crate::call::Call;
use crate::client::session::QueuePosition;
use crate::node::testing::{TestClient, TestNode, block_on};
use crate::platform;

#[test]
fn a_client_is_queued_only_when_the_lease_covers_that_there_was_nothing_to_take() {
    let cluster = TestNode::cluster();
    let mut client = cluster.client();
    assert!(matches!(client.request("BLPOP list 0"), Outcome::Blocked(_)));
    cluster.end_lease();
    let other = cluster.client().session.info;
    let before = cluster.node.next_queue_number(&other);
    assert!(matches!(client.request("BLPOP list 0"), Outcome::RetryAfter(_)));
    // The client must not be queued: another worker could pop an element for it after the slot is unlocked
    // and before the request is retried.
    assert_eq!(cluster.node.next_queue_number(&other), before + 2, "the client was queued");
}

#[test]
fn a_read_waits_for_its_own_keys_but_a_sort_by_pattern_or_a_script_for_the_whole_slot() {
    let cluster = TestNode::cluster();
    let mut client = cluster.client();
    let mut held_until = |command: &str| {
        assert!(matches!(client.request(command), Outcome::Done), "{command}");
        client.output.first_held_lsn().expect("the reply is gated")
    };
    // These requests do not write the log, so it is not committed beyond its start.
    let first = held_until("RPUSH {t}list 1");
    assert_eq!(held_until("GET {t}other"), first);
    let second = held_until("SET {t}1 new");
    for command in ["GET {t}other", "LRANGE {t}list 0 -1"] {
        assert_eq!(held_until(command), first, "{command}");
    }
    let script = "EVAL return(redis.call('GET','{t}1')) 1 {t}list";
    for command in ["GET {t}1", "MGET {t}other {t}1", "SORT_RO {t}list GET {t}*", script] {
        assert_eq!(held_until(command), second, "{command}");
    }
}

#[test]
fn a_request_that_is_tried_again_leaves_no_trace() {
    let cluster = TestNode::cluster_with(&["--cluster-databases", "2"]);
    let (mut alone, mut queues) = (cluster.client(), cluster.client());
    assert_eq!(
        ["MULTI", "SELECT 1", "GET k"].map(|command| queues.call(command)),
        ["OK", "QUEUED", "QUEUED"]
    );
    cluster.end_lease();
    for (client, command) in [(&mut alone, "GET k"), (&mut queues, "EXEC")] {
        assert!(matches!(client.request(command), Outcome::RetryAfter(_)), "{command}");
        assert!(client.output.bytes.is_empty() && client.session.database().0 == 0, "{command}");
    }
    assert_eq!(queues.session.transaction.as_ref().map(|transaction| transaction.queue.len()), Some(2));
}

#[test]
fn a_client_that_was_blocked_keeps_its_position_its_timeout_and_its_arguments_without_a_lease() {
    let cluster = TestNode::cluster();
    let mut client = cluster.client();
    client.call("XADD stream 5-0 a b");
    let Outcome::Blocked(blocked) = client.request("XREAD BLOCK 60000 STREAMS stream $") else {
        panic!("there is no entry after $")
    };
    let position = blocked.queue_position();
    drop(blocked);
    cluster.end_lease();
    client.session.retry.queue_position = Some(position.clone());
    assert!(matches!(client.request("XREAD BLOCK 60000 STREAMS stream $"), Outcome::RetryAfter(_)));
    let kept = client.session.retry.queue_position.take().expect("it keeps its position");
    let shown = |QueuePosition { number, deadline_ms, arguments }| (number, deadline_ms, arguments);
    assert_eq!(shown(kept), shown(position));
}

#[test]
fn the_slow_log_has_a_blocked_command_once_it_is_served_and_not_its_wait() {
    const WAIT: Duration = Duration::from_millis(200);
    let node = TestNode::open(&["--port", "0", "--slowlog-log-slower-than", "0"]);
    let (mut waits, mut pushes) = (node.client(), node.client());
    waits.call("CLIENT SETNAME waiting");
    let began = Instant::now();
    let Outcome::Blocked(_blocked) = waits.request("BLPOP list 0") else { panic!("the list is empty") };
    let logged = || {
        node.node
            .diagnostics
            .command_logs
            .slow
            .newest(9)
            .into_iter()
            .find(|command| command.arguments[0] == b"BLPOP")
    };
    assert!(logged().is_none(), "it has not ended yet");
    std::thread::sleep(WAIT);
    assert_eq!(pushes.call("RPUSH list element"), "1");
    let command = logged().expect("it was served");
    assert_eq!(
        (command.arguments.join(&b' '), command.client_name),
        (b"BLPOP list 0".to_vec(), b"waiting".to_vec())
    );
    // A busy machine may make the command slow, but then the whole test takes longer, too.
    assert!(Duration::from_micros(command.amount) + WAIT / 2 < began.elapsed(), "{} µs", command.amount);
}

#[test]
fn a_request_is_slow_from_the_thresholds_on() {
    let options = ["--slowlog-log-slower-than", "1500", "--latency-monitor-threshold", "2"];
    let test = TestNode::open(&[&["--port", "0"][..], &options].concat());
    let (node, client, id) = (&test.node, test.client(), CommandId::Get);
    let noted = |nanoseconds| {
        note_cost(node, &client.session, &Call::new(id, id.spec(), &[b"GET", b"k"]), nanoseconds, 0);
        let latest = node.diagnostics.latency.latest().pop().map(|event| (event.name, event.last_ms));
        (node.diagnostics.command_logs.slow.len(), latest)
    };
    assert_eq!(noted(1_499_999), (0, None));
    assert_eq!(noted(1_999_999), (1, None));
    assert_eq!(noted(2_000_000), (2, Some(("fast-command", 2))));
}

/// A request is checked against the routes, and then waits for its slot while the routes change.
#[test]
fn keys_are_watched_only_where_they_are_served() {
    let cluster = TestNode::cluster();
    let peers = cluster.node.replication().expect("a cluster");
    let (watched, other) = (SlotId::from_key(b"k"), SlotId::from_key(b"other"));
    // The request may be checked only after the change. Then it is tried again.
    let is_repeated = (0..20).any(|_| {
        let mut scratch = Scratch::default();
        let held = cluster.node.store.lock(&[watched], platform::wall_clock_ms(), &mut scratch);
        std::thread::scope(|scope| {
            let request =
                scope.spawn(|| matches!(cluster.client().request("WATCH k"), Outcome::RetryAfter(_)));
            std::thread::sleep(Duration::from_millis(50));
            let before = peers.view().routes.clone();
            let slots = vec![SlotRange { first: other, last: other }];
            let me = peers.view().routes.me;
            // Unassign the slot, or assign it if it is unassigned. Either changes the routes.
            let unassign = block_on(peers.propose(Change::UnassignSlots { slots: slots.clone() }));
            assert!(
                unassign.is_ok() || block_on(peers.propose(Change::AssignSlots { node: me, slots })).is_ok()
            );
            wait_until("the routes change", || !Arc::ptr_eq(&peers.view().routes, &before));
            drop(held);
            request.join().expect("the request runs")
        })
    });
    assert!(is_repeated, "WATCH has not noticed that the routes had changed");
}

/// A turn may have very many requests, so the routes can change during it.
#[test]
fn a_request_is_routed_by_what_is_known_when_it_runs_and_not_when_its_turn_began() {
    let cluster = TestNode::cluster();
    let peers = cluster.node.replication().expect("a cluster");
    let (slot, me) = (SlotId::from_key(b"k"), peers.view().routes.me);
    let slots = vec![SlotRange { first: slot, last: slot }];
    let make = |change: Change, is_served: bool| {
        block_on(peers.propose(change)).expect("the change is possible");
        wait_until("the routes change", || peers.view().routes.serves(slot) == is_served);
    };
    make(Change::UnassignSlots { slots: slots.clone() }, false);
    let mut client = cluster.client();
    assert!(client.call("GET k").starts_with("CLUSTERDOWN"));
    make(Change::AssignSlots { node: me, slots }, true);
    // If the routes change once more just now, the request is tried again.
    if let Outcome::Done = client.request_in_same_turn("GET k") {
        let reply = client.reply().to_short_text();
        assert!(!reply.starts_with("CLUSTERDOWN"), "{reply}");
    }
}

/// A script should name its keys, so that their slot is checked before it runs. If it does not, the slot is
/// checked when the script gets there.
#[test]
fn a_script_that_names_no_key_is_run_again_until_its_slot_has_been_handed_over() {
    const SCRIPTS: [&str; 3] = [
        "return(redis.call('INCR','count'))",
        // A script cannot catch the error and continue.
        "pcall(redis.call,'INCR','count')return(redis.call('GET','count'))",
        "return{redis.pcall('INCR','count'),'done'}",
    ];
    let cluster = TestNode::cluster();
    let (slots, slot) = (cluster.node.store.slots(), SlotId::from_key(b"count"));
    let mut client = cluster.client();
    let mut run = 0;
    for script in SCRIPTS {
        let alone = format!("EVAL {script} 0");
        for request in [alone.as_str(), "EXEC"] {
            if request == "EXEC" {
                assert_eq!(client.call("MULTI"), "OK");
                assert_eq!(client.call(&alone), "QUEUED");
            }
            slots.set_migration_phase(slot, MigrationPhase::Leaving);
            assert!(matches!(client.request(request), Outcome::RetryAfter(_)), "{request}: {script}");
            slots.set_migration_phase(slot, MigrationPhase::None);
            client.call(request);
            run += 1;
            assert_eq!(client.call("GET count"), run.to_string(), "{request}: {script}");
        }
    }
}

/// A request that runs this script. Its arguments are separated by spaces, so the script has tabs.
fn eval(script: &str, rest: &str) -> String {
    format!("EVAL {} {rest}", script.replace(' ', "\t"))
}

#[test]
fn a_script_may_use_several_slots_unless_it_has_flags_that_do_not_say_so() {
    const TWO_SLOTS: &str = "redis.call('SET', 'a', 1) return redis.call('SET', 'b', 1)";
    const NOT_SAME: &str = "ERR Script attempted to access keys that do not hash to the same slot";
    const NOT_HERE: &str = "ERR Script attempted to access a non local key in a cluster node";
    let cluster = TestNode::cluster();
    let mut client = cluster.client();
    for (first_line, script, keys, reply) in [
        ("", TWO_SLOTS, "0", "OK"),
        ("", TWO_SLOTS, "1 b", "OK"),
        ("", TWO_SLOTS, "2 a b", "CROSSSLOT"),
        ("#!lua\n", TWO_SLOTS, "0", NOT_SAME),
        ("#!lua\n", "return redis.call('SET', 'a', 1)", "1 b", NOT_SAME),
        ("#!lua\n", "redis.pcall('SET', 'b', 1) return redis.call('SET', 'a', 1)", "1 a", "OK"),
        ("#!lua flags=allow-cross-slot-keys\n", TWO_SLOTS, "0", "OK"),
        ("#!lua flags=allow-cross-slot-keys\n", TWO_SLOTS, "2 a b", "CROSSSLOT"),
        // A single command has one slot.
        ("", "return redis.call('MSET', 'a', 1, 'b', 1)", "0", NOT_HERE),
        ("#!lua flags=allow-cross-slot-keys\n", "return redis.call('MGET', 'a', 'b')", "1 a", NOT_HERE),
    ] {
        // Twice, because a script's first run locks its slots differently from later runs.
        for _ in 0..2 {
            let found = client.call(&eval(&format!("{first_line}{script}"), keys));
            assert!(found.starts_with(reply), "{first_line}{script} {keys}: {found}");
        }
    }
}

#[test]
fn scripts_in_a_cluster_take_several_slots_in_any_order_without_waiting_for_ever() {
    const TRANSFER: &str = "redis.call('DECR', ARGV[1]) return redis.call('INCR', ARGV[2]) and 'done'";
    const KEYS: usize = 7;
    let cluster = TestNode::cluster();
    std::thread::scope(|scope| {
        for number in 0..4 {
            let cluster = &cluster;
            scope.spawn(move || {
                let mut client = cluster.client();
                for time in 0..500 {
                    let (from, to) = ((time + number) % KEYS, (time * 3 + number) % KEYS);
                    assert_eq!(client.call(&eval(TRANSFER, &format!("0 {from} {to}"))), "done");
                }
            });
        }
    });
    let mut client = cluster.client();
    let sum: i64 =
        (0..KEYS).map(|key| client.call(&format!("GET {key}")).parse::<i64>().expect("a number")).sum();
    assert_eq!(sum, 0, "a transfer was executed in part");
}

/// A script holds the slot of its declared key, and then needs a second slot. Waiting could deadlock, because
/// another command may be waiting for the first slot.
#[test]
fn a_script_that_does_not_get_a_second_slot_is_rolled_back_and_begins_again() {
    const SCRIPT: &str = "redis.call(ARGV[1], 'a') return ARGV[2] and redis.call('GET', ARGV[2]) or 'one'";
    let cluster = TestNode::cluster();
    let mut client = cluster.client();
    client.call("SET b two");
    for (command, count) in [("GET", "nil"), ("INCR", "2")] {
        // Two texts, because the node remembers scripts by their texts.
        let script = format!("{SCRIPT} -- {command}");
        assert_eq!(client.call(&eval(&script, &format!("1 a {command}"))), "one");
        let mut scratch = Scratch::default();
        let other = cluster.node.store.lock_for_script(&[], platform::wall_clock_ms(), &mut scratch);
        let outcome = client.request(&eval(&script, &format!("1 a {command} b")));
        assert!(matches!(outcome, Outcome::RetryAfter(_)), "{command}");
        drop(other);
        assert_eq!(client.call(&eval(&script, &format!("1 a {command} b"))), "two");
        assert_eq!(client.call("GET a"), count);
    }
}

/// If all workers waited for the script's slot, none would be left to serve SCRIPT KILL.
#[test]
fn a_request_that_waits_for_a_slot_frees_its_worker_when_the_script_turns_out_to_be_long() {
    let test = TestNode::open(&["--port", "0"]);
    for request in ["GET a", "MGET a b"] {
        std::thread::scope(|scope| {
            let (store, mut scratch) = (&test.node.store, Scratch::default());
            let _script = store.lock_for_script(&[SlotId::from_key(b"a")], 1, &mut scratch);
            let worker = scope.spawn(|| matches!(test.client().request(request), Outcome::RetryAfter(_)));
            // Nothing shows that the request waits. If it comes later, it passes without having waited.
            std::thread::sleep(Duration::from_millis(100));
            let _long = test.node.lua.scripts.begin_long_work();
            wait_until("the worker is free", || worker.is_finished());
            assert!(worker.join().unwrap(), "{request}");
        });
    }
}

#[test]
fn a_script_that_has_written_outlasts_the_busy_threshold() {
    let test =
        TestNode::open(&["--port", "0", "--lua-time-limit", "1", "--script-rollback-threshold", "600000"]);
    let mut client = test.client();
    let slow = "local began = os.clock() while os.clock() < began + 0.3 do end";
    let script = format!("redis.call('decrby', 'from', 100) {slow} return redis.call('incrby', 'to', 100)");
    assert_eq!(client.call(&eval(&script, "0")), "100");
    assert!(client.call(&eval("while true do end", "0")).contains("busy-reply-threshold (1 ms)"));
}

#[test]
fn a_scripts_own_error_keeps_its_writes_whatever_it_quotes() {
    let test = TestNode::standalone();
    let (mut client, mut attempts) = (test.client(), 0);
    for words in
        ["not enough memory", "a limit of holdfast", "more than 512 MB", "resulting string too large"]
    {
        for then in [
            "return redis.error_reply(typed)",
            "error(typed)",
            "pcall(error, typed)",
            "coroutine.wrap(error)(typed)",
        ] {
            // A real limit that was caught before the first write does not count either.
            let script = format!(
                "pcall(string.rep, 'x', 1e10) local typed = '{words}' redis.call('incr', 'n') {then}"
            );
            let reply = client.call(&eval(&script, "0"));
            attempts += 1;
            assert_eq!(client.call("GET n"), attempts.to_string(), "{script}: {reply}");
        }
    }
}

#[test]
fn a_master_without_a_lease_answers_no_read_that_names_no_key() {
    let cluster = TestNode::cluster();
    let (mut client, mut queues) = (cluster.client(), cluster.client());
    client.call("FUNCTION LOAD #!lua\tname=l\nredis.register_function('f',function()return(1)end)");
    let reads = [
        "FCALL f 0",
        "FCALL_RO missing 0",
        "FUNCTION LIST",
        "FUNCTION DUMP",
        "KEYS *",
        "EVAL_RO return(redis.call('dbsize')) 0",
    ];
    for read in reads {
        assert!(matches!(client.request(read), Outcome::Done), "{read}");
    }
    assert_eq!(["MULTI", "FUNCTION LIST"].map(|command| queues.call(command)), ["OK", "QUEUED"]);
    cluster.end_lease();
    assert!(matches!(queues.request("EXEC"), Outcome::RetryAfter(_)));
    // The slots are closed while the role changes.
    for _ in ["open", "closed"] {
        for read in reads {
            assert!(matches!(client.request(read), Outcome::RetryAfter(_)), "{read}");
        }
        assert_eq!(client.call("EVAL_RO return(1) 0"), "1");
        cluster.node.store.slots().close_to_commands();
    }
}

#[test]
fn a_script_that_a_limit_of_ours_ends_leaves_nothing_also_in_a_transaction() {
    // Lua adds the halves of a number, and divides by the table's size less one. So these keys collide only
    // when the table grows to 2^17.
    const COLLIDING_NUMBERS: &str = "local t = {} for n = 1, 70000 do local high = 2^30 + n
        t[struct.unpack('<d', struct.pack('<I4I4', (n % 32768 * (2^17 - 1) - high) % 2^32, high))] = 1 end";
    let limits = ["--lua-time-limit", "1", "--script-rollback-threshold", "200", "--maxmemory", "64mb"];
    let cluster = TestNode::cluster_with(&limits);
    let mut client = cluster.client();
    client.call("SETRANGE {a}large 3999999 x");
    cluster.node.store.checkpoint().unwrap();
    client.call("SET a 100");
    let state = |client: &mut TestClient| {
        (["GET a", "DBSIZE"].map(|it| client.call(it)), cluster.node.store.log().end())
    };
    let before = state(&mut client);
    for (then, why) in [
        ("while true do end", "script-rollback-threshold (200 ms)"),
        // The script is told to end, but finishes before the next check.
        ("while not redis.pcall('ping').err do end return 1", "script-rollback-threshold"),
        ("for n = 1, 60 do redis.pcall('copy', '{a}large', '{a}' .. n) end return 1", "OOM"),
        ("redis.pcall('flushall') return 1", "accesses all slots"),
        ("string.rep('x', 1e10)", "too large"),
        ("string.find('a', string.rep('a?', 2000))", "too complex"),
        ("pcall(string.find, 'a', string.rep('a?', 2000)) return 1", "too complex"),
        ("coroutine.resume(coroutine.create(function() ('x'):rep(1e10) end)) return 1", "too large"),
        ("table.insert({}, -1e9, 1)", "out of bounds"),
        ("local t = {} for _ = 1, 300 do t = {t} end pcall(cjson.encode, t) return 1", "limit of holdfast"),
        ("cjson.decode_max_depth(5000) cjson.decode(('['):rep(2000))", "limit of holdfast"),
        ("cmsgpack.unpack(string.char(0x91):rep(300))", "limit of holdfast"),
        ("redis.pcall('migrate', 'localhost', 1, 'a', 0, 1) return 1", "not allowed from script"),
        ("local text = 'x' while true do text = text .. text end", "not enough memory"),
        ("loadstring('return ' .. ('a and '):rep(1e6) .. 'a') return 1", "more than a second to compile"),
        (&format!("{COLLIDING_NUMBERS} return 1"), "the same hash"),
    ] {
        if why == "OOM" {
            client.call("CONFIG SET script-rollback-threshold 600000");
        }
        let script = eval(&format!("redis.call('decrby', 'a', 100) redis.call('set', 'b', 1) {then}"), "1 a");
        let reply = client.call(&script);
        assert!(
            reply.contains(why) && reply.ends_with("(all its changes were rolled back)"),
            "{then}: {reply}"
        );
        let reply = aborted_transaction(&mut client, &["SET {a}first 1", &script, "SET {a}last 1"]);
        assert!(reply.contains(why), "{then}: {reply}");
        assert_eq!(state(&mut client), before, "{then}");
    }
    // As in Redis, a script's own error rolls nothing back.
    assert!(
        client.call(&eval("redis.call('incr', 'a') redis.call('lpop', 'a')", "1 a")).starts_with("WRONGTYPE")
    );
    assert_eq!(client.call("GET a"), "101");
}

#[test]
fn reading_by_a_group_does_not_disturb_a_transaction_that_watches_the_stream() {
    let node = TestNode::standalone();
    let (mut client, mut other) = (node.client(), node.client());
    let requests =
        ["XREADGROUP GROUP g c STREAMS s >", "XACK s g 1-1", "XGROUP DELCONSUMER s g c", "XADD s 2-1 a b"];
    assert_eq!(client.call("XADD s 1-1 a b"), "1-1");
    assert_eq!(client.call("XGROUP CREATE s g 0"), "OK");
    for (request, is_disturbed) in requests.iter().zip([false, false, false, true]) {
        client.call("WATCH s");
        other.call(request);
        client.call("MULTI");
        client.call("PING");
        assert_eq!(client.call("EXEC") == "nil", is_disturbed, "{request}");
    }
}

#[test]
fn a_script_in_a_cluster_may_call_commands_that_visit_no_slot() {
    const REFUSED: &str = "ERR This command accesses all slots";
    let cluster = TestNode::cluster();
    cluster.node.set_scripts_may_call_all(true);
    let mut client = cluster.client();
    for (command, answer) in [
        ("'CLUSTER', 'KEYSLOT', 'a'", "15495"),
        ("'CLUSTER', 'COUNTKEYSINSLOT', 1", REFUSED),
        ("'DEBUG', 'DIGEST'", REFUSED),
        // This is DEBUG's own answer.
        ("'DEBUG', 'SLEEP', 0", "ERR DEBUG command not allowed"),
    ] {
        let script = format!("redis.call('GET', KEYS[1]) return redis.call({command})");
        // Twice, because a script's first run locks its slots differently from later runs.
        for _ in 0..2 {
            let found = client.call(&eval(&script, "1 a"));
            assert!(found.starts_with(answer), "{command}: {found}");
        }
    }
}

#[test]
fn monitor_shows_a_script_once_that_is_run_again() {
    let cluster = TestNode::cluster();
    let (slots, slot) = (cluster.node.store.slots(), SlotId::from_key(b"count"));
    let (mut client, monitor) = (cluster.client(), cluster.client().session.info);
    cluster.node.monitors.add(&monitor);
    let script = "EVAL return(redis.call('INCR','count')) 0";
    slots.set_migration_phase(slot, MigrationPhase::Leaving);
    assert!(matches!(client.request(script), Outcome::RetryAfter(_)));
    slots.set_migration_phase(slot, MigrationPhase::None);
    for count in ["1", "2"] {
        assert_eq!(client.call(script), count);
    }
    let mut lines = Vec::new();
    monitor.mail.take(usize::MAX, Protocol::Resp2, &mut lines);
    let lines = String::from_utf8(lines).expect("text");
    let shown = ["EVAL", "INCR"].map(|name| lines.matches(&format!("\"{name}\"")).count());
    assert_eq!(shown, [2, 2], "{lines}");
}

/// The replies of a transaction with these commands.
fn transaction(client: &mut TestClient, commands: &[&str]) -> Vec<String> {
    client.call("MULTI");
    commands.iter().for_each(|command| drop(client.call(command)));
    assert!(matches!(client.request("EXEC"), Outcome::Done));
    let Reply::Array(replies) = client.reply() else { panic!("{:?}", client.reply()) };
    replies.iter().map(Reply::to_short_text).collect()
}

/// The error of a transaction with these commands, which has to be aborted.
fn aborted_transaction(client: &mut TestClient, commands: &[&str]) -> String {
    client.call("MULTI");
    commands.iter().for_each(|command| drop(client.call(command)));
    let reply = client.call("EXEC");
    assert!(reply.starts_with("EXECABORT"), "{reply}");
    reply
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "only a build with debug assertions counts the walks")]
fn no_command_of_a_transaction_or_script_walks_all_held_slots() {
    const KEYS: usize = 500;
    let node = TestNode::open(&["--port", "0", "--maxmemory", "1gb", "--notify-keyspace-events", "KEA"]);
    let mut client = node.client();
    let round = [
        "SET key#N 1",
        "SET brief#N 1 EX 1000",
        "PERSIST brief#N",
        "MSET one#N 1 other#N 2",
        "MGET key#N missing#N",
        "RENAME one#N renamed#N",
        "DEL other#N",
        "RPUSH list#N a",
        "BLPOP list#N 0",
        "DBSIZE",
    ];
    // Each of the rounds has its own keys, and leaves three of them. None of these expires: a search for
    // a key with an expiry would end at the first one.
    let commands: Vec<_> = (0..KEYS).flat_map(|n| round.map(|it| it.replace("#N", &n.to_string()))).collect();
    let commands: Vec<_> = commands.iter().map(String::as_str).collect();
    let calls =
        round.map(|it| format!("last = redis.call('{}')", it.replace(' ', "','").replace("#N", "'..n..'")));
    let script = eval(&format!("local last for n = 1, {KEYS} do {} end return last", calls.join(" ")), "0");
    let watch = (0..KEYS).fold("WATCH".to_owned(), |line, n| format!("{line} watched{n}"));
    for (database, is_script) in [(0, false), (3, false), (0, true), (3, true)] {
        client.call("FLUSHALL");
        client.call(&format!("SELECT {database}"));
        let before = held_slots_walked();
        assert_eq!(client.call(&watch), "OK");
        let size =
            if is_script { client.call(&script) } else { transaction(&mut client, &commands).pop().unwrap() };
        let walked = held_slots_walked() - before;
        assert_eq!(size, (3 * KEYS).to_string());
        // A request walks its slots a few times: to lock them, to count their keys, and to commit.
        assert!((KEYS..10 * usize::from(SLOT_COUNT)).contains(&walked), "database {database}: {walked}");
        client.call("UNWATCH");
    }
}

#[test]
fn a_flush_or_a_swap_holds_only_the_slots_with_keys_of_its_databases() {
    let node = TestNode::standalone();
    let mut client = node.client();
    (0..1000).for_each(|number| drop(client.call(&format!("SET other{number} 1"))));
    client.call("SELECT 1");
    for command in ["FLUSHDB", "SWAPDB 1 2"] {
        let script =
            eval(&format!("redis.call('SET','c',1) redis.call('{}')", command.replace(' ', "','")), "0");
        for requests in [&[command][..], &["MULTI", "SET c 1", command, "EXEC"], &[&script]] {
            client.call("MSET a 1 b 2");
            let before = held_slots_walked();
            requests.iter().for_each(|request| drop(client.call(request)));
            assert!(held_slots_walked() - before < 100, "{requests:?}");
            assert_eq!(client.call("EXISTS a b c"), "0", "{requests:?}");
            ["SELECT 2", "FLUSHDB", "SELECT 1"].iter().for_each(|request| drop(client.call(request)));
        }
    }
    assert_eq!(node.node.store.slots().key_count(), 1000);
}

#[test]
fn a_transaction_that_holds_many_slots_deletes_expired_keys_and_counts_the_keys_of_each_database() {
    let node = TestNode::standalone();
    let mut client = node.client();
    client.call("SET expired old PX 1");
    let set_at_ms = platform::wall_clock_ms();
    wait_until("the key expires", || platform::wall_clock_ms() > set_at_ms + 1);
    let dialogue = [
        ("DBSIZE", "1"),
        ("RPUSH expired new", "1"),
        ("DBSIZE", "1"),
        ("MSET a 1 b 2 c 3", "OK"),
        ("MOVE a 1", "1"),
        ("DBSIZE", "3"),
        ("SELECT 1", "OK"),
        ("DBSIZE", "1"),
        ("SWAPDB 0 1", "OK"),
        ("DBSIZE", "3"),
        ("FLUSHDB", "OK"),
        ("DBSIZE", "0"),
        ("SELECT 0", "OK"),
        ("DBSIZE", "1"),
    ];
    assert_eq!(transaction(&mut client, &dialogue.map(|it| it.0)), dialogue.map(|it| it.1));
    assert_eq!(transaction(&mut client, &["SET d 4", "DBSIZE"]), ["OK", "2"]);
}

#[test]
fn a_transaction_or_script_that_makes_much_more_data_than_maxmemory_out_of_short_commands_is_rolled_back() {
    let test = TestNode::open(&["--port", "0", "--maxmemory", "32mb"]);
    let mut client = test.client();
    client.call("SETRANGE large 999999 x");
    // Only the records grow here: each copy replaces the last one.
    assert_eq!(transaction(&mut client, &["COPY large other REPLACE"; 60]), ["1"; 60]);
    client.call("DEL other");
    // Here only the data grow.
    let commands: Vec<String> = (0..60).map(|number| format!("SETRANGE {number} 999999 x")).collect();
    let commands: Vec<&str> = ["SELECT 1"].into_iter().chain(commands.iter().map(String::as_str)).collect();
    assert!(aborted_transaction(&mut client, &commands).contains("OOM"));
    let reply = client.call(&eval("for n = 1, 60 do redis.call('copy', 'large', n) end", "0"));
    assert!(reply.starts_with("OOM"), "{reply}");
    assert_eq!((test.node.store.slots().key_count(), client.call("STRLEN large")), (1, "1000000".into()));
}

#[test]
fn a_transaction_that_renames_a_large_value_runs_to_its_end_but_cannot_do_that_again_and_again() {
    let test = TestNode::open(&["--port", "0", "--maxmemory", "32mb"]);
    let mut client = test.client();
    client.call("SETRANGE new 14000000 x");
    test.node.measure_memory();
    assert_eq!(transaction(&mut client, &["RENAME new live", "SET version 2"]), ["OK"; 2]);
    let back_and_forth = ["RENAME live new", "RENAME new live"];
    assert_eq!(transaction(&mut client, &back_and_forth.repeat(2)), ["OK"; 4]);
    assert!(aborted_transaction(&mut client, &back_and_forth.repeat(30)).contains("512 MB"));
}

#[test]
fn a_transaction_that_began_with_enough_memory_runs_to_its_end() {
    let test = TestNode::open(&["--port", "0", "--maxmemory", "32mb"]);
    let mut client = test.client();
    test.node.measure_memory();
    let left = (32 << 20) - test.node.used_memory_bytes();
    client.call(&format!("SETRANGE filler {} x", left - 100_000));
    let commands: Vec<String> =
        (0..30).map(|number| format!("SET {number} {}", "x".repeat(200_000))).collect();
    let commands: Vec<&str> = commands.iter().map(String::as_str).collect();
    assert_eq!(transaction(&mut client, &commands), ["OK"; 30]);
    assert!(client.call("SET more x").starts_with("OOM"));
}

#[test]
fn a_script_that_would_take_very_long_to_compile_is_refused() {
    let test = TestNode::standalone();
    let mut client = test.client();
    let script =
        |count: usize| format!("if\tnil\tthen\t{}end\treturn\t1", "elseif\tnil\tthen\t".repeat(count));
    assert_eq!(client.call(&format!("EVAL {} 0", script(2000))), "1");
    let refused = client.call(&format!("EVAL {} 0", script(1_000_000)));
    assert!(refused.starts_with("ERR Error compiling script"), "{refused}");
    let made = "return\tselect(2,loadstring('return\\t'..('a\\tor\\t'):rep(800000)..'a'))";
    let refused = client.call(&format!("EVAL {made} 0"));
    assert!(refused.contains("more than a second to compile"), "{refused}");
}

#[test]
fn in_a_cluster_the_patterns_of_sort_may_name_keys_of_the_same_slot() {
    let cluster = TestNode::cluster();
    let mut client = cluster.client();
    client.call("RPUSH {l} 1 2");
    client.call("MSET {l}w1 9 {l}w2 3 {l}n1 one {l}n2 two");
    assert_eq!(client.call("SORT {l} BY {l}w* GET {l}n* GET #"), "[two 2 one 1]");
    assert_eq!(client.call("SORT {l} BY nosort GET {l}n* STORE l"), "2");
    for option in ["BY", "GET"] {
        for pattern in ["w*", "{m}*", "*{l}", "{l*}", "{}{l}*", "?{l}*"] {
            let reply = client.call(&format!("SORT {{l}} {option} {pattern}"));
            assert!(reply.starts_with(&format!("ERR {option} option of SORT denied")), "{pattern}: {reply}");
        }
    }
}

#[test]
fn nothing_is_read_while_slots_are_loaded_again() {
    let test = TestNode::standalone();
    let mut client = test.client();
    assert_eq!(client.call("RPUSH list a"), "1");
    test.node.store.slots().reload(|| {
        for line in ["LLEN list", "KEYS *", "DBSIZE", "EVAL return(redis.call('llen','list')) 0"] {
            assert!(client.call(line).contains("LOADING"), "{line}");
        }
        assert!(client.call("PING").contains("PONG"));
    });
    assert_eq!(client.call("LLEN list"), "1");
}

#[test]
fn cjson_keeps_empty_arrays_only_in_the_script_that_asks_for_it() {
    const AGAIN: &str = "return(cjson.encode(cjson.decode('[[],{},[1,[]]]')))";
    let test = TestNode::standalone();
    let mut client = test.client();
    let mut run = |script: &str| client.call(&format!("EVAL {script} 0"));
    assert_eq!(run(&format!("cjson.decode_array_with_array_mt(true);{AGAIN}")), "[[],{},[1,[]]]");
    assert_eq!(run(AGAIN), "[{},{},[1,{}]]");
    assert_eq!(run("return(cjson.encode(setmetatable({a=1},{__is_cjson_array=true})))"), "[]");
}
