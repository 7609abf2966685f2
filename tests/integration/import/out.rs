//! Real servers become psync replicas of holdfast with REPLICAOF, and load what `redis-cli --rdb` has
//! fetched.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use holdfast_harness::cluster::{redis_cli, slot_of, text_of};
use holdfast_harness::peers::Family;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::long_run::is_long_run;
use holdfast_test_support::wait::wait_for;

use super::contents::{Details, assert_same};
use super::support::{
    SUITE, TIMEOUT, Writer, all_peers, details, import, lone_node, masters, newest_peer, play, server,
    target_cluster, wait_for_answer,
};

fn follow(psync_replica: &Node, node: &Node) {
    psync_replica.say(&format!("REPLICAOF 127.0.0.1 {}", node.port));
    wait_for_answer(psync_replica, "INFO replication", "master_link_status:up");
}

fn files_sent(node: &Node) -> usize {
    node.log().matches("sending all data to a psync replica").count()
}

#[test]
fn each_server_follows_random_commands_with_one_file() {
    for peer in all_peers() {
        let (node, psync_replica) = (lone_node("followed"), server(&peer, "followed", &[]));
        let details = Details { counters: true, ..details(&peer) };
        (100..108).for_each(|seed| play(&node, &peer, seed, &["flush"]));
        follow(&psync_replica, &node);
        for seed in 0..if is_long_run() { 80 } else { 20 } {
            play(&node, &peer, seed, &["flush", "swapdb"]);
            assert_same(&format!("{peer}, seed {seed}"), &[&node], &[&psync_replica], details);
            if seed % 8 == 7 {
                psync_replica.say("CLIENT KILL TYPE master");
            }
        }
        assert!(!psync_replica.log().contains("CRITICAL"), "{}", psync_replica.log());
        assert_eq!(files_sent(&node), 1, "{}", node.log());
        wait_for_answer(
            &node,
            "INFO replication",
            &format!("psync_replica0:ip=127.0.0.1,port={},state=online", psync_replica.port),
        );
        assert_eq!(node.say("WAIT 1 1"), "0");
        // A psync replica that does not support HEXPIRE must still apply the rest of the transaction.
        let script = "redis.call('FLUSHALL') redis.call('HSET', 'h', 'f', 1)";
        node.client().call(&["EVAL", script, "0"]);
        assert_same("a flush", &[&node], &[&psync_replica], details);
        node.client().call(&[
            "EVAL",
            "redis.call('HEXPIRE', 'h', 900, 'FIELDS', 1, 'f') redis.call('SET', 'k', 1)",
            "0",
        ]);
        assert_same("a field that expires", &[&node], &[&psync_replica], details);
    }
}

#[test]
fn psync_replicas_of_a_shard_go_on_after_failovers_without_a_new_file() {
    let (mut cluster, peers) = (target_cluster("failovers"), all_peers());
    let writer = Writer::start(&cluster.ports(), true);
    let shards = cluster.shards(0);
    let psync_replicas: Vec<Node> = (0..3)
        .filter_map(|shard| Some(server(peers.iter().cycle().nth(shard)?, &format!("shard{shard}"), &[])))
        .collect();
    psync_replicas
        .iter()
        .zip(&shards)
        .for_each(|(psync_replica, (master, _))| follow(psync_replica, &cluster.nodes[*master]));
    for (index, (psync_replica, &(master, replica))) in psync_replicas.iter().zip(&shards).enumerate() {
        writer.wait_for_more();
        cluster.wait_caught_up(master, replica);
        cluster.kill9(master);
        cluster.wait_until_promoted(replica);
        // The first psync replica keeps following the old master, which returns as a replica. The others are
        // pointed at the new master.
        if index > 0 {
            follow(psync_replica, &cluster.nodes[replica]);
        }
        cluster.restart(master);
        cluster.wait_until_whole();
    }
    writer.wait_for_more();
    writer.stop();
    let peer = &peers[0];
    let psync_replicas: Vec<&Node> = psync_replicas.iter().collect();
    assert_eq!(assert_same("all shards", &masters(&cluster), &psync_replicas, details(peer)), 27);
    assert_eq!(cluster.nodes.iter().map(files_sent).sum::<usize>(), 3, "{}", cluster.logs());

    // A key that has moved is at the other shard's psync replica, and only there.
    let holders =
        || psync_replicas.iter().map(|psync_replica| psync_replica.say("EXISTS list{0}")).collect::<Vec<_>>();
    let from = holders().iter().position(|count| count == "1").unwrap();
    let (to, slot) = ((from + 1) % 3, slot_of("{0}").to_string());
    let migrate = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", &slot, &slot, "NODE", &cluster.id(shards[to].1)];
    assert!(cluster.ask(shards[from].1, &migrate).is_ok());
    wait_for("one holder", TIMEOUT, || {
        Some(holders())
            .filter(|counts| counts[from] != "0" || counts[to] != "1")
            .map(|counts| counts.join(" "))
    });
}

#[test]
fn a_psync_replica_that_has_more_than_the_new_master_gets_a_new_file() {
    let peer = newest_peer();
    let (mut set, psync_replica) =
        (ReplicaSet::master_and_spare(SUITE, "behind", &[]), server(&peer, "ahead", &[]));
    set.nodes[0].say("SET k 0");
    set.join(1);
    follow(&psync_replica, &set.nodes[0]);
    set.nodes[0].say("SET k 1");
    set.wait_caught_up(0, 1);
    // The replica leaves the replica set, and its history diverges.
    set.stop(1);
    set.nodes[1].add_options(&["--replica-set", "", "--service-port", "0", "--sentinel-port", "0"]);
    set.restart(1);
    let (old, new) = (&set.nodes[0], &set.nodes[1]);
    assert_eq!(new.say("REPLICAOF NO ONE"), "OK");
    // Both streams reach the same offset, with different writes.
    assert_eq!([old.say("SET a 1"), new.say("SET b 1"), new.say("SET c 1")], ["OK"; 3]);
    wait_for_answer(&psync_replica, "GET a", "1");
    follow(&psync_replica, new);
    assert_eq!(assert_same("the new master's keys", &[new], &[&psync_replica], details(&peer)), 3);
}

#[test]
fn a_file_is_of_one_moment_and_is_read_by_the_servers_and_by_holdfast() {
    for peer in all_peers() {
        let (node, mut reader) = (lone_node("rdb"), server(&peer, "rdb", &[]));
        (0..8).for_each(|seed| play(&node, &peer, seed, &["flush"]));
        let fill = "for i = 1, 20000 do redis.call('RPUSH', 'left', i) redis.call('SET', 'filler' .. i % 500, i) end";
        node.client().call(&["EVAL", fill, "0"]);
        node.say(&format!(
            "CONFIG SET rdb-format {}",
            if peer.family == Family::Valkey { "valkey" } else { "redis" }
        ));
        let path = reader.directory().join("dump.rdb").display().to_string();
        let mut fetch_and_load = || {
            reader.kill();
            let output = redis_cli(&["-p", &node.port.to_string(), "--rdb", &path]);
            assert!(output.status.success(), "{}", text_of(&output));
            reader.start();
            ["LLEN left", "LLEN right"].map(|command| reader.say(command).parse::<u64>().unwrap())
        };
        let is_done = AtomicBool::new(false);
        let lengths = std::thread::scope(|scope| {
            let (mut client, is_done) = (node.client(), &is_done);
            scope.spawn(move || {
                (0..19_000)
                    .take_while(|_| !is_done.load(SeqCst))
                    .for_each(|_| drop(client.call(&["RPOPLPUSH", "left", "right"])))
            });
            let lengths = [fetch_and_load(), fetch_and_load(), fetch_and_load()];
            is_done.store(true, SeqCst);
            lengths
        });
        assert!(lengths.iter().all(|[left, right]| left + right == 20_000), "{lengths:?}");
        fetch_and_load();
        let again = lone_node("rdb-again");
        assert!(import(&again, &["--from", &path]).status.success());
        for other in [&reader, &again] {
            assert_same(&peer.to_string(), &[&node], &[other], Details { counters: true, ..details(&peer) });
        }
    }
}

#[test]
fn a_psync_replica_gets_a_new_file_from_a_node_that_was_restored_and_nothing_without_permission() {
    let peer = newest_peer();
    let (mut node, psync_replica) =
        (lone_node("restored"), server(&peer, "restored", &["--masteruser", "u", "--masterauth", "p"]));
    node.say("ACL SETUSER u on >p +psync +replconf +ping");
    follow(&psync_replica, &node);
    node.say("SET k 0");
    wait_for_answer(&psync_replica, "GET k", "0");
    node.terminate();
    let shell = |node: &Node, script: &str| {
        let status = std::process::Command::new("sh").args(["-ec", script]).arg(node.directory()).status();
        assert!(status.unwrap().success());
    };
    shell(&node, "rm -rf $0.backup; cp -a $0 $0.backup");
    node.start();
    node.say("SET a 1");
    wait_for_answer(&psync_replica, "GET a", "1");
    node.terminate();
    psync_replica.signal(libc::SIGSTOP);
    shell(&node, "rm -r $0; mv $0.backup $0");
    node.start();
    // Each note in the log becomes a PING in the psync stream. The restored node has not written the same
    // notes this time.
    for command in ["ACL SETUSER other", "SET b 1", "SET c 1"] {
        node.say(command);
    }
    psync_replica.signal(libc::SIGCONT);
    assert_eq!(assert_same("the backup's keys", &[&node], &[&psync_replica], details(&peer)), 3);
    node.say("ACL SETUSER u -psync");
    wait_for_answer(&psync_replica, "INFO replication", "master_link_status:down");
}

#[test]
fn a_field_that_is_saved_from_expiry_stays_at_a_psync_replica_that_is_late() {
    for peer in all_peers() {
        let (node, psync_replica) = (lone_node("saved"), server(&peer, "saved", &[]));
        follow(&psync_replica, &node);
        psync_replica.signal(libc::SIGSTOP);
        let script = "redis.call('HSET', 'h', 'a', 1, 'b', 1) redis.call('HPEXPIRE', 'h', 50, 'FIELDS', 2, 'a', 'b') \
            redis.call('HPERSIST', 'h', 'FIELDS', 1, 'a')";
        node.client().call(&["EVAL", script, "0"]);
        wait_for_answer(&node, "HLEN h", "1");
        psync_replica.signal(libc::SIGCONT);
        assert_eq!(assert_same(&peer.to_string(), &[&node], &[&psync_replica], details(&peer)), 1);
    }
}
