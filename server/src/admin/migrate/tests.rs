//! MIGRATE from a node to a real redis-server and back, and to servers that do not answer.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::thread::JoinHandle;

use holdfast_test_support::redis::{RedisClient, RedisServer};
use tokio::sync::oneshot;

use crate::lifecycle::worker_loop;
use crate::net::listener;
use crate::net::workers::Workers;
use crate::node::testing::{TestNode, free_port};

/// A node with one worker, on a thread of its own until this is dropped.
struct ServingNode {
    port: u16,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl ServingNode {
    fn start() -> Self {
        let port = free_port();
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            tokio::task::LocalSet::new().block_on(&runtime, serve(port, stopped));
        });
        Self { port, stop: Some(stop), thread: Some(thread) }
    }
}

impl Drop for ServingNode {
    fn drop(&mut self) {
        if let Some(stop) = self.stop.take() {
            stop.send(()).ok();
        }
        let ended = self.thread.take().map(JoinHandle::join);
        assert!(std::thread::panicking() || matches!(ended, Some(Ok(()))), "the node ends well");
    }
}

async fn serve(port: u16, stopped: oneshot::Receiver<()>) {
    let test = TestNode::open(&["--port", &port.to_string()]);
    let node = &test.node;
    let (workers, queues) = Workers::new(1);
    let offers = queues.into_iter().next().unwrap();
    tokio::task::spawn_local(worker_loop::run(node.clone(), offers, false));
    for listener in listener::bind(&node.config.snapshot().bind, port, 16, "port").unwrap() {
        tokio::task::spawn_local(listener::accept(node.clone(), listener, None, workers.clone()));
    }
    stopped.await.ok();
}

/// Runs one command per line, and compares its reply with the text after `=>`. `PORT` stands for the other
/// server's address.
fn run_dialogue(client: &mut RedisClient, port: u16, dialogue: &str) {
    for line in dialogue.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (command, expected) = line.split_once("=>").expect("a command and its reply");
        let command = command.replace("PORT", &format!("127.0.0.1 {port}"));
        assert_eq!(client.run(&command).to_short_text(), expected.trim(), "{command}");
    }
}

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn keys_go_to_redis_and_come_back() {
    let port = free_port();
    let _redis = RedisServer::start_at(port);
    let node = ServingNode::start();
    let (mut here, mut there) = (RedisClient::at(node.port), RedisClient::at(port));
    run_dialogue(
        &mut here,
        port,
        "
        MIGRATE PORT t 0 1000 => NOKEY
        SET t v PX 100000 => OK
        HSET h f v => 1
        RPUSH l a b => 2
        XADD x 5-1 f v => 5-1
        MIGRATE PORT t 0 1000 => OK
        EXISTS t => 0
        MIGRATE PORT '' 3 1000 COPY KEYS h l missing => OK
        EXISTS h l => 2
        MIGRATE PORT '' 3 1000 KEYS h l x => ERR Target instance replied with error: BUSYKEY Target key name already exists.
        EXISTS h l => 2
        EXISTS x => 0
        MIGRATE PORT '' 3 1000 REPLACE KEYS h l => OK
        DBSIZE => 0
        MIGRATE PORT h 0 x => ERR value is not an integer or out of range
        MIGRATE PORT h 0 1 KEYS h => ERR When using MIGRATE KEYS option, the key argument must be set to the empty string
        MIGRATE PORT h 0 1 AUTH => ERR syntax error
        SET t w => OK
        MIGRATE PORT t 99 1000 => ERR Target instance replied with error: ERR DB index is out of range
        MULTI => OK
        SET t half => QUEUED
        MIGRATE PORT t 0 1000 => QUEUED
        EXEC => EXECABORT Transaction discarded because of: ERR Command not allowed inside a transaction (all its changes were rolled back)
        GET t => w
        ",
    );
    run_dialogue(
        &mut there,
        node.port,
        "
        GET t => v
        SELECT 3 => OK
        LRANGE l 0 -1 => [a b]
        XRANGE x - + => [[5-1 [f v]]]
        MIGRATE PORT '' 0 1000 KEYS h l x => OK
        DBSIZE => 0
        SELECT 0 => OK
        MIGRATE PORT t 0 1000 => ERR Target instance replied with error: BUSYKEY Target key name already exists.
        MIGRATE PORT t 0 1000 REPLACE => OK
        CONFIG SET requirepass secret => OK
        ",
    );
    run_dialogue(
        &mut here,
        port,
        "
        HGET h f => v
        LRANGE l 0 -1 => [a b]
        XRANGE x - + => [[5-1 [f v]]]
        GET t => v
        MIGRATE PORT t 0 1000 => ERR Target instance replied with error: NOAUTH Authentication required.
        EXISTS t => 1
        MIGRATE PORT t 0 1000 AUTH secret => OK
        MIGRATE PORT h 0 1000 AUTH2 default secret => OK
        EXISTS t h => 0
        ",
    );
}

#[test]
fn an_unreachable_target_loses_no_key() {
    let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let (silent_port, node) = (silent.local_addr().unwrap().port(), ServingNode::start());
    let (mut client, mut other) = (RedisClient::at(node.port), RedisClient::at(node.port));
    run_dialogue(
        &mut client,
        free_port(),
        "
        SET t v => OK
        MIGRATE PORT t 0 500 => IOERR error or timeout connecting to the client
        ",
    );
    let waits = std::thread::spawn(move || {
        let dialogue = "MIGRATE PORT t 0 1500 => IOERR error or timeout reading to target instance";
        run_dialogue(&mut client, silent_port, dialogue);
    });
    let (_connection, _) = silent.accept().unwrap();
    run_dialogue(&mut other, 0, "GET t => v");
    waits.join().unwrap();
    run_dialogue(&mut other, 0, "GET t => v");
}

#[test]
fn a_client_is_told_of_keys_that_others_change_or_delete_while_they_are_sent() {
    let target = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let (port, node) = (target.local_addr().unwrap().port(), ServingNode::start());
    let (mut client, mut other) = (RedisClient::at(node.port), RedisClient::at(node.port));
    run_dialogue(&mut client, port, "MSET t v u v d v => OK");
    let waits =
        std::thread::spawn(move || client.run(&format!("MIGRATE 127.0.0.1 {port} '' 0 120000 KEYS t u d")));
    let (mut connection, _) = target.accept().unwrap();
    assert!(connection.read(&mut [0; 100]).unwrap() > 0, "the request has left");
    // The target answers only afterwards, so the only worker serves other clients while MIGRATE waits.
    run_dialogue(&mut other, port, "APPEND t w => 2");
    run_dialogue(&mut other, port, "DEL d => 1");
    connection.write_all(b"+OK\r\n+OK\r\n+OK\r\n").unwrap();
    let reply = waits.join().unwrap().to_short_text();
    assert!(reply.starts_with("ERR 2 of the keys were changed or deleted here"), "{reply}");
    run_dialogue(&mut other, port, "MGET t u d => [vw nil nil]");
}
