//! Imports from real servers with three real Sentinels into a replica set.

use std::fs::File;
use std::process::{Command, Stdio};

use holdfast_harness::cluster::text_of;
use holdfast_harness::operations::Operator;
use holdfast_harness::peers::Peer;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::child::KillOnDrop;
use holdfast_test_support::needs::cannot_run;
use holdfast_test_support::wait::wait_for;

use super::contents::assert_same;
use super::page::{commands_in, recipe};
use super::support::{
    Import, LONG_PAUSE, SUITE, TIMEOUT, details, directory, import, lone_node, newest_peer, server,
    wait_for_answer,
};
use crate::BINARY;
use crate::tool::{holdfast, succeeded};

/// A master, two replicas, and three Sentinels that know all of them.
struct Watched {
    servers: Vec<Node>,
    sentinels: Vec<Node>,
}

impl Watched {
    fn start(peer: &Peer, test: &str) -> Self {
        let mut servers = vec![server(peer, &format!("{test}-0"), &[])];
        let port = servers[0].port.to_string();
        for index in 1..3 {
            servers.push(server(peer, &format!("{test}-{index}"), &[]));
            servers[index].say(&format!("REPLICAOF 127.0.0.1 {port}"));
            wait_for_answer(&servers[index], "INFO replication", "master_link_status:up");
        }
        let sentinel = |index| {
            let directory = directory(test, format!("sentinel-{index}"));
            let config = directory.join("sentinel.conf");
            std::fs::write(&config, format!("sentinel monitor main 127.0.0.1 {port} 2\n")).unwrap();
            let mut sentinel = Node::from_program(&peer.command(), &directory, &["--sentinel"]);
            sentinel.set_config(config.to_str().unwrap());
            sentinel.start();
            sentinel
        };
        let sentinels: Vec<Node> = (0..3).map(sentinel).collect();
        for sentinel in &sentinels {
            wait_for_answer(sentinel, "SENTINEL MASTER main", "num-slaves 2 num-other-sentinels 2");
        }
        Self { servers, sentinels }
    }

    fn assert_forgotten(&self, sentinels: std::ops::Range<usize>) {
        for sentinel in &self.sentinels[sentinels] {
            assert_eq!(sentinel.say("SENTINEL MASTERS"), "", "it could still promote a replica");
        }
    }
}

#[test]
fn sidekiq_moves_in_as_the_recipe_says_although_both_sides_fail_over() {
    let peer = newest_peer();
    if !Command::new("ruby").args(["-e", "require 'sidekiq'"]).output().is_ok_and(|it| it.status.success()) {
        return cannot_run("there is no Sidekiq");
    }
    let mut set = ReplicaSet::formed(SUITE, "recipe", &[]);
    let old = Watched::start(&peer, "recipe");
    for database in ["0", "15"] {
        let fill = "redis.call('SELECT', ARGV[1]) redis.call('MSET', 'a', ARGV[1], 'b', 2) redis.call('RENAME', 'b', 'c')";
        old.servers[0].client().call(&["EVAL", fill, "0", database]);
    }
    // The source's failover may lose Sidekiq's keys. If they were half of all, the import would stop.
    for number in 0..50 {
        assert_eq!(old.servers[0].say(&format!("SET other:{number} v")), "OK");
    }
    let named: Vec<String> = old.sentinels.iter().map(|one| one.address().to_string()).collect();
    // The member that is named is not the master.
    let (named, member) = (named.join(","), set.addresses().remove(2));
    let [follow, switch] = commands_in(recipe()).collect::<Vec<_>>()[..] else { panic!("two commands") };
    let operator = Operator::with(BINARY).reading(recipe());
    let to = ("10.0.0.1:7000", member.as_str());
    let replaced =
        [("10.0.0.7,10.0.0.8,10.0.0.9", named.as_str()), to, ("--follow", "--follow --max-pause 20s")];
    let mut running = Import::of(&mut operator.shell(follow, &replaced));
    running.wait_for("ready:");

    let files = directory("recipe", "sidekiq");
    let ports =
        old.sentinels.iter().map(|one| one.port).chain((1..3).map(|at| set.sentinel_address(at).port()));
    let ports = ports.map(|port| port.to_string()).collect::<Vec<_>>().join(" ");
    let ruby = |args: &[&str], output: &str, errors: &str| {
        let mut ruby = Command::new("ruby");
        ruby.args(args).arg(concat!(env!("CARGO_MANIFEST_DIR"), "/clients/sidekiq_moves.rb"));
        ruby.env("SENTINELS", &ports).stdin(Stdio::piped());
        let file = |name| File::create(files.join(name)).unwrap();
        KillOnDrop(ruby.stdout(file(output)).stderr(file(errors)).spawn().unwrap())
    };
    let _worker = ruby(&["-S", "sidekiq", "--concurrency", "2", "--require"], "worker", "worker-errors");
    let mut producer = ruby(&[], "queued", "errors");
    let read = |name| std::fs::read_to_string(files.join(name)).unwrap();
    let failures = || -> Vec<String> {
        read("errors").lines().filter_map(|line| line.strip_prefix("failed: ")).map(str::to_owned).collect()
    };
    let wait_for_more_jobs = || {
        let wanted = read("queued").lines().count() + 20;
        wait_for("more jobs", TIMEOUT, || (read("queued").lines().count() < wanted).then(|| read("errors")));
    };
    wait_for_more_jobs();

    // The source's own failover may lose jobs. Only jobs sent after it are checked.
    wait_for_answer(&old.sentinels[0], "SENTINEL FAILOVER main", "OK");
    let named = || old.sentinels[0].say("SENTINEL GET-MASTER-ADDR-BY-NAME main");
    let first = format!("127.0.0.1 {}", old.servers[0].port);
    for sentinel in &old.sentinels {
        wait_for("another master", TIMEOUT, || {
            Some(sentinel.say("SENTINEL GET-MASTER-ADDR-BY-NAME main")).filter(|named| *named == first)
        });
    }
    // The Sentinels would do this ten seconds later.
    for command in [format!("REPLICAOF {}", named()), "CLIENT KILL TYPE normal".to_owned()] {
        old.servers[0].say(&command);
    }
    wait_for_more_jobs();
    let (before, failed_before) = (read("queued").lines().count(), failures().len());
    set.kill9(0);
    let master = set.master();
    wait_for_more_jobs();
    wait_for("the switch", TIMEOUT, || {
        let output = operator.shell(switch, &[to]).output().unwrap();
        (!output.status.success()).then(|| text_of(&output) + &running.screen())
    });
    let screen = running.end(true);
    assert!(
        screen.contains("in 3 databases on both sides") && screen.contains("have forgotten main"),
        "{screen}"
    );
    old.assert_forgotten(0..3);
    wait_for_more_jobs();
    drop(producer.0.stdin.take());
    assert!(producer.0.wait().unwrap().success());
    // Redis checks the write block (NOREPLICAS) before the client pause, so some writes may be refused. The
    // recipe says so.
    let refused = failures().split_off(failed_before);
    assert!(refused.iter().all(|line| line.contains("NOREPLICAS")), "{refused:?}");

    let mut client = set.service_client(master);
    assert!(client.call(&["SELECT", "15"]).is_ok() && client.call(&["MGET", "a", "c"]).flat() == "15 2");
    assert!(client.call(&["SELECT", "3"]).is_ok());
    let queued = read("queued");
    wait_for("each job to have run once, unless it was refused", TIMEOUT, || {
        let done = client.call(&["LRANGE", "done", "0", "-1"]).flat();
        let runs = |number: &str| done.split(' ').filter(|one| *one == number).count();
        let wrong = queued.lines().skip(before).find(|number| runs(number) != 1);
        let wrong =
            wrong.or(refused.iter().filter_map(|line| line.split(':').next()).find(|it| runs(it) != 0));
        wrong.map(|number| format!("job {number} has run {} times\n{screen}", runs(number)))
    });
}

#[test]
fn the_switch_needs_most_sentinels_to_agree_and_leaves_them_no_server_to_promote() {
    let peer = newest_peer();
    let (mut old, target) = (Watched::start(&peer, "agree"), lone_node("agree"));
    old.servers[0].say("SET k v");
    let from = format!("sentinel://{}/main", old.sentinels[0].address());
    let start = |hook| Import::start(&from, &target, &[&["--on-switch", hook], &LONG_PAUSE[..]].concat());
    let mut running = start("exit 3");
    running.wait_for("ready:");
    let fails_with = |part: &str| {
        wait_for(part, TIMEOUT, || {
            let output = import(&target, &["--switch"]);
            assert!(!output.status.success(), "{}", text_of(&output));
            Some(text_of(&output)).filter(|text| !text.contains(part))
        });
    };
    old.sentinels[1..].iter_mut().for_each(Node::kill);
    fails_with("only 1 of 3 Sentinels answer");
    old.sentinels[1].start();
    let watch = |port: u16| {
        for command in ["SENTINEL REMOVE main".into(), format!("SENTINEL MONITOR main 127.0.0.1 {port} 2")] {
            assert_eq!(old.sentinels[1].say(&command), "OK");
        }
    };
    watch(1);
    fails_with("names 127.0.0.1:1 as the master");
    watch(old.servers[0].port);

    // The master lists neither replica: one is down, and the other cannot log in.
    old.servers[1].kill();
    old.servers[2].say("CONFIG SET masteruser nobody masterauth wrong");
    old.servers[2].say("CLIENT KILL TYPE master");
    wait_for_answer(&old.servers[0], "INFO replication", "connected_slaves:1\r");
    fails_with("--on-switch has failed");
    let screen = running.end(false);
    for warning in [
        format!("the replica {} is not write-blocked", old.servers[1].address()),
        format!("the Sentinel {} may still name", old.sentinels[2].address()),
    ] {
        assert!(screen.contains(&warning), "{screen}");
    }
    old.assert_forgotten(0..2);
    assert_eq!(old.servers[2].say("REPLICAOF NO ONE"), "OK");
    for server in [&old.servers[0], &old.servers[2]] {
        assert!(server.say("SET k w").starts_with("NOREPLICAS"));
    }
    assert!(start("echo pointed").end(true).contains("pointed"), "no Sentinel names the master any more");
}

#[test]
fn a_file_and_single_keys_reach_a_replica_set_through_any_member() {
    let peer = newest_peer();
    let (source, set) = (server(&peer, "members", &[]), ReplicaSet::master_and_spare(SUITE, "members", &[]));
    set.join(1);
    set.wait_caught_up(0, 1);
    super::support::play(&source, &peer, 1, &["expire", " px", " ex"]);
    let mut client = source.client();
    assert!(client.call(&["SELECT", "15"]).is_ok() && client.call(&["MSET", "a", "1", "b", "2"]).is_ok());
    assert_eq!(source.say("SAVE"), "OK");
    let (file, server) =
        (source.directory().join("dump.rdb").display().to_string(), source.address().to_string());
    for to in [set.nodes[1].address(), set.service_address(1)] {
        for from in [&file, &server] {
            succeeded(&holdfast(&["import", "--from", from, "--to", &to.to_string()]));
            assert!(assert_same(from, &[&source], &[&set.nodes[0]], details(&peer)) > 2);
            assert_eq!(["FLUSHALL", "FUNCTION FLUSH"].map(|command| set.nodes[0].say(command)), ["OK"; 2]);
        }
    }
}
