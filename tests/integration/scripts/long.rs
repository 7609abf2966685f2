//! Scripts that have much to do: their time, their memory, and the ways to end them.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_harness::client::Client;
use holdfast_harness::cluster::Suite;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::wait_until;

const SUITE: Suite = crate::suite("long-scripts");
const ONE_WORKER: [&str; 4] = ["--io-threads", "1", "--busy-reply-threshold", "0"];
const ENDLESS: &str = "redis.call('incr', 'count') redis.call('lrange', 'jobs', 0, -1) while true do end";

fn eval(client: &mut Client, script: &str) -> String {
    client.call(&["EVAL", script, "0"]).flat()
}

fn add_jobs(client: &mut Client, thousands: usize) {
    let push = format!("RPUSH jobs{}", " job".repeat(1000));
    (0..thousands).for_each(|_| drop(client.say(&push)));
}

/// Starts a script, and waits until a worker other than its own says that it has run for `ms`.
fn start(node: &Node, client: &mut Client, request: &[&str], ms: u64) {
    client.send(request).expect("sent");
    wait_until("the script runs", || has_script_run_for(node, ms));
}

fn has_script_run_for(node: &Node, ms: u64) -> bool {
    // The script's worker may take this connection just before the script.
    let mut other = node.client();
    other.set_timeout(std::time::Duration::from_secs(2));
    let info = other.try_call(&["INFO", "clients"]).map(|reply| reply.text()).unwrap_or_default();
    holdfast_harness::client::field(&info, "longest_running_script_ms").and_then(|it| it.parse().ok())
        > Some(ms)
}

fn assert_killed(client: &mut Client) {
    let reply = client.read().expect("an answer").flat();
    assert!(reply.contains("killed by user") && reply.contains("rolled back"), "{reply}");
    assert_eq!(client.say("EXISTS count"), "0");
}

#[test]
fn a_script_gets_time_for_a_backlog_up_to_the_maximum() {
    let node =
        Node::temporary(SUITE.binary, &["--busy-reply-threshold", "20", "--script-rollback-threshold", "20"]);
    let mut client = node.client();
    add_jobs(&mut client, 200);
    client.say("CONFIG SET script-time-max 100");
    for _ in 0..2 {
        assert!(eval(&mut client, ENDLESS).contains("script-time-max (100 ms)"));
    }
    assert_eq!(client.info::<u64>("recent_rollbacks"), 2);
    client.say("CONFIG SET script-time-max 120000");
    assert_eq!(
        eval(&mut client, "local n = 0 while redis.call('lpop', 'jobs') do n = n + 1 end return n"),
        "200000"
    );
}

#[test]
fn a_script_may_use_the_nodes_margin_of_memory_and_no_more() {
    let node = Node::temporary(SUITE.binary, &["--maxmemory", "10mb", "--busy-reply-threshold", "0"]);
    let mut client = node.client();
    let keep = |megabytes| {
        format!("local t, s = {{}}, ('x'):rep(1000) for i = 1, {megabytes}e3 do t[i] = s .. i end")
    };
    assert_eq!(eval(&mut client, &format!("{} for i = 1, 1e5 do t[1] = i .. s end return 1", keep(50))), "1");
    // This reply comes in pieces.
    client.say("SETRANGE part 999999 x");
    let read =
        "local keys = {} for i = 1, 24 do keys[i] = 'part' end return #redis.call('mget', unpack(keys))[24]";
    assert_eq!(eval(&mut client, read), "1000000");
    for script in
        [&keep(120), "local t, s = {}, ('x'):rep(1e6) for i = 1, 120 do t[i] = s end cmsgpack.pack(t)"]
    {
        assert!(eval(&mut client, script).contains("not enough memory"), "{script}");
    }
    let push = "local t, s = {}, ('x'):rep(1e6) for i = 1, 120 do t[i] = s end redis.call('rpush', 'list', unpack(t))";
    assert!(eval(&mut client, push).contains("OOM"));
}

#[test]
fn a_client_that_sends_long_scripts_without_a_pause_does_not_starve_the_others() {
    const SCRIPT: &str = "local began = os.clock() while os.clock() - began < 0.06 do end \
                          return redis.call('llen', KEYS[1])";
    const WRITES: usize = 5;
    let node = Node::temporary(SUITE.binary, &["--io-threads", "2"]);
    let mut scripter = node.client();
    // At least one of the writers has another worker than the scripts.
    let writers = [node.client(), node.client()];
    let all_writes = (writers.len() * WRITES).to_string();
    // The first script may end before another connection has seen it, so it is repeated until one has.
    wait_until("the first script runs", || {
        scripter.send(&["EVAL", &SCRIPT.replace("0.06", "0.5"), "1", "list"]).expect("sent");
        std::thread::sleep(std::time::Duration::from_millis(50));
        let is_seen = has_script_run_for(&node, 20);
        if !is_seen {
            scripter.read().expect("the script ends");
        }
        is_seen
    });
    std::thread::scope(|scope| {
        for mut writer in writers {
            scope.spawn(move || (0..WRITES).for_each(|_| drop(writer.say("RPUSH list element"))));
        }
        scripter.read().expect("the first script ends");
        let sees_all_writes = |_| scripter.call(&["EVAL", SCRIPT, "1", "list"]).flat() == all_writes;
        assert!((0..4 * WRITES).any(sees_all_writes), "most scripts are followed by a write");
    });
}

#[test]
fn scripts_that_give_way_still_run_when_their_client_has_closed_its_side() {
    const SCRIPT: &str = "local began = os.clock() while os.clock() - began < 0.15 do end \
                          return redis.call('incr', KEYS[1])";
    let node = Node::temporary(SUITE.binary, &["--io-threads", "2"]);
    let mut scripter = TcpStream::connect(node.address()).unwrap();
    let is_done = AtomicBool::new(false);
    let mut replies = String::new();
    std::thread::scope(|scope| {
        for mut reader in [node.client(), node.client()] {
            let is_done = &is_done;
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    reader.say("GET count");
                }
            });
        }
        let sent = scripter
            .write_all(format!("EVAL \"{SCRIPT}\" 1 count\r\n").repeat(4).as_bytes())
            .and_then(|()| scripter.shutdown(Shutdown::Write))
            .and_then(|()| scripter.read_to_string(&mut replies));
        is_done.store(true, Ordering::Relaxed);
        sent.unwrap();
    });
    assert_eq!(replies, ":1\r\n:2\r\n:3\r\n:4\r\n");
}

#[test]
fn a_full_cache_takes_writes_while_a_long_script_holds_an_expired_key() {
    let options =
        ["--maxmemory", "6mb", "--maxmemory-policy", "allkeys-lru", "--enable-debug-command", "yes"];
    let node = Node::temporary(SUITE.binary, &[&ONE_WORKER[..], &options].concat());
    let mut runs = node.client();
    runs.run_all(&["DEBUG SET-ACTIVE-EXPIRE 0", "SET {held}old 1 PX 1"]);
    start(&node, &mut runs, &["EVAL_RO", "while true do end", "1", "held"], 100);
    let mut other = node.client();
    (0..10).for_each(|number| assert_eq!(other.say(&format!("SETRANGE {number} 999999 x")), "1000000"));
    assert_eq!(other.say("SCRIPT KILL"), "OK");
}

#[test]
fn only_a_client_that_may_kill_a_script_does_so_while_its_worker_is_busy() {
    let node = Node::temporary(SUITE.binary, &ONE_WORKER);
    let [mut runs, mut killer, mut denied, mut queues, mut in_value] = [(); 5].map(|()| node.client());
    denied.run_all(&["ACL SETUSER denied on nopass +@all -function", "AUTH denied x"]);
    queues.say("MULTI");
    in_value.send_raw(b"PING\r\n*2\r\n$4\r\nECHO\r\n$99\r\n").expect("sent");
    in_value.read().expect("PONG");
    let library = format!("#!lua name=l\nredis.register_function('f', function() {ENDLESS} end)");
    killer.call(&["FUNCTION", "LOAD", &library]);
    start(&node, &mut runs, &["FCALL", "f", "0"], 0);
    for client in [&mut denied, &mut queues, &mut in_value] {
        client.send(&["FUNCTION", "KILL"]).expect("sent");
    }
    // Each new connection takes two of the node's looks at its sockets.
    (0..2).for_each(|_| assert!(node.say("SCRIPT KILL").starts_with("BUSY")));
    assert_eq!(killer.say("FUNCTION KILL"), "OK");
    assert_killed(&mut runs);
    assert!(killer.say("FUNCTION KILL").starts_with("NOTBUSY"));
}

#[test]
fn a_script_is_killed_through_a_replicas_service_port_and_does_not_hold_up_a_stop() {
    let mut set = ReplicaSet::formed(SUITE, "kill", &ONE_WORKER);
    let (mut runs, mut old) = (set.client(0), set.service_client(1));
    let mut in_value = set.service_client(1);
    add_jobs(&mut in_value, 1);
    add_jobs(&mut old, 30);
    start(&set.nodes[0], &mut runs, &["EVAL", ENDLESS, "0"], 600);
    in_value.send_raw(b"*2\r\n$4\r\nECHO\r\n$11\r\n").expect("sent");
    // The clients of the busy worker are not idle.
    let mut direct = set.client(0);
    direct.say("PING");
    in_value.send_raw(b"script kill\r\n").expect("sent");
    for (timeout, then) in [("1", "BLPOP nothing 1.5"), ("0", "PING")] {
        // The setting holds at once, and the answer waits for the script.
        let mut administrator = set.client(0);
        administrator.send(&["CONFIG", "SET", "timeout", timeout]).expect("sent");
        wait_until("the new timeout", || direct.say("CONFIG GET timeout").ends_with(timeout));
        direct.say(then);
    }
    wait_until("a new client is served", || {
        let mut new = set.service_client(1);
        new.set_timeout(std::time::Duration::from_secs(2));
        new.try_call(&["PING"]).is_ok()
    });
    assert_eq!(old.say("SCRIPT KILL"), "OK");
    assert_killed(&mut runs);
    start(&set.nodes[0], &mut runs, &["EVAL", ENDLESS, "0"], 0);
    set.stop(0);
    assert!(
        set.nodes[0].log().contains("this master has handed over its role before stopping"),
        "{}",
        set.logs()
    );
    assert_eq!(old.say("EXISTS count"), "0");
}

#[test]
fn a_lone_node_stops_while_a_script_works() {
    let mut node = Node::temporary(SUITE.binary, &ONE_WORKER);
    let mut runs = node.client();
    add_jobs(&mut runs, 30);
    start(&node, &mut runs, &["EVAL", ENDLESS, "0"], 0);
    assert!(node.terminate().success());
}
