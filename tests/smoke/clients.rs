//! What applications do beside reading and writing keys, on one node.

use holdfast_harness::client::Reply;
use holdfast_test_support::wait::wait_until;

use crate::lone_node;

#[test]
fn a_transaction_runs_unless_a_watched_key_has_changed() {
    let node = lone_node(&[]);
    let mut client = node.client();
    let transfer = ["MULTI", "DECRBY from 5", "INCRBY to 5", "EXEC"];
    client.run_all(&["SELECT 3", "WATCH from"]);
    assert_eq!(client.run_all(&transfer).flat(), "-5 5");
    client.run_all(&["WATCH from"]);
    node.client().run_all(&["SELECT 3", "SET from 100"]);
    assert_eq!(client.run_all(&transfer), Reply::Null);
    assert_eq!(client.say("MGET from to"), "100 5");
}

#[test]
fn scripts_run_and_a_function_is_there_after_a_kill() {
    let mut node = lone_node(&[]);
    let script = "return redis.call('INCRBY', KEYS[1], cjson.decode(ARGV[1]).by)";
    assert_eq!(node.client().call(&["EVAL", script, "1", "count", r#"{"by": 7}"#]).integer(), 7);
    let library = "#!lua name=shop\nredis.register_function('next', function(keys) return redis.call('INCR', keys[1]) end)";
    assert_eq!(node.client().call(&["FUNCTION", "LOAD", library]).text(), "shop");
    node.kill();
    node.start();
    assert_eq!(node.say("FCALL next 1 count"), "8");
}

#[test]
fn waiting_workers_get_the_jobs_of_a_list_and_of_a_stream() {
    let node = lone_node(&[]);
    let [mut sender, mut of_list, mut of_stream] = [(); 3].map(|()| node.client());
    sender.run_all(&["XGROUP CREATE events workers $ MKSTREAM"]);
    of_list.send_raw(b"BRPOP jobs 0\r\n").unwrap();
    of_stream.send_raw(b"XREADGROUP GROUP workers one BLOCK 0 STREAMS events >\r\n").unwrap();
    wait_until("both workers wait", || sender.info::<u32>("blocked_clients") == 2);
    sender.run_all(&["LPUSH jobs mail", "XADD events 1-1 kind order"]);
    assert_eq!(of_list.read().unwrap().flat(), "jobs mail");
    assert_eq!(of_stream.read().unwrap().flat(), "events 1-1 kind order");
    assert_eq!(of_stream.say("XACK events workers 1-1"), "1");
}

#[test]
fn a_subscriber_gets_messages_and_the_event_of_an_expired_key() {
    let node = lone_node(&["--notify-keyspace-events", "Ex"]);
    let mut subscriber = node.client();
    subscriber.run_all(&["SUBSCRIBE news", "SUBSCRIBE __keyevent@0__:expired"]);
    node.client().run_all(&["PUBLISH news hello", "SET session data PX 1"]);
    assert_eq!(subscriber.read().unwrap().flat(), "message news hello");
    assert_eq!(subscriber.read().unwrap().flat(), "message __keyevent@0__:expired session");
}

#[test]
fn a_client_side_cache_is_told_of_a_change() {
    let node = lone_node(&[]);
    let mut cache = node.client();
    cache.run_all(&["HELLO 3", "CLIENT TRACKING ON", "GET price"]);
    node.client().run_all(&["SET price 7"]);
    assert_eq!(cache.read().unwrap().flat(), "invalidate price");
}

#[test]
fn the_token_of_a_former_holder_of_a_lock_writes_nothing() {
    let mut node = lone_node(&[]);
    let old = node.say("HF.LOCK lock first PX 3600000");
    assert_eq!(node.client().call_line("HF.LOCK lock second PX 3600000"), Reply::Null);
    assert_eq!(node.say(&format!("HF.UNLOCK lock {old}")), "1");
    node.kill();
    node.start();
    let new = node.say("HF.LOCK lock second PX 3600000");
    assert!(new.parse::<u64>().unwrap() > old.parse::<u64>().unwrap());
    assert!(node.say(&format!("HF.FENCED lock {old} INCR stock")).starts_with("FENCED"));
    assert_eq!(node.say(&format!("HF.FENCED lock {new} INCR stock")), "1");
}
